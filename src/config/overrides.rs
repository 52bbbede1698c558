//! Environment variables and flags that override keys of the settings file.
//!
//! Other variables are no settings: those for commands, and those from the process that has started this one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use evenkeel_core::settings::{DocumentFault, DocumentReader, DocumentTable, ValueContent, ValueOrigin, find_nearest};
use zeroize::Zeroizing;

use super::compat;
use super::descriptions::descriptions;
use super::sources::{Environment, FILE_VARIABLE, SettingsSources};

/// Returns the environment variables that set `key` in `section`. A later variable overrides an earlier one. There are
/// none for repeated sections such as `[[pool]]`, for `[geoip]`, and for `[alerts]`, which all peers share.
pub(super) fn variables_of(section: &str, key: &str) -> Vec<String> {
    let is_within = |outer: &str| {
        section
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let repeated_sections = descriptions()
        .iter()
        .filter(|description| description.header.starts_with("[["))
        .map(|description| description.name.as_str());
    let mut sections_without_variables = repeated_sections.chain(["alerts", "geoip"]);
    if sections_without_variables.any(is_within) {
        return Vec::new();
    }

    let variable = format!("EVENKEEL_{}_{key}", section.replace('.', "_")).to_ascii_uppercase();
    if variable == "EVENKEEL_LOG_LEVEL" {
        vec!["LOG_LEVEL".to_owned(), variable]
    } else {
        vec![variable]
    }
}

/// Sets the keys of the document `root` that have a variable or a flag, and reports unknown variables.
pub(super) fn apply(reader: &mut DocumentReader, root: &mut DocumentTable, sources: &SettingsSources) {
    let has_empty_file = root.0.is_empty();

    let mut known = BTreeSet::from([FILE_VARIABLE.to_owned()]);
    for section in descriptions() {
        for key in &section.keys {
            for name in variables_of(&section.name, key.name) {
                if let Some(text) = sources.environment.get(&name) {
                    let origin = ValueOrigin::Environment { name: name.clone() };
                    set_key(root, &section.name, key.name, text, &origin);
                }
                known.insert(name);
            }

            // The last value counts, so a flag overrides the variables.
            if let Some((name, Some(text))) = sources.flags.get(&section.name, key.name) {
                set_key(root, &section.name, key.name, text, &ValueOrigin::Flag { name });
            }
        }
    }

    compat::apply(reader, root, &sources.environment);
    known.extend(compat::variable_names().map(str::to_owned));
    report_unknown_variables(reader, &sources.environment, &known);

    // This comes last, because a variable of another system may have added the first listener.
    if let Some(address) = &sources.flags.listen {
        set_listener_address(root, address);

        if has_empty_file {
            // With flags alone, the catalog comes from `evenkeel apply`. A restart must not replace it with an empty one.
            if root.get("pool").is_none() {
                set_catalog_default(root, "follow_file", "false");
            }
            // Flags name one listener, so all further ports come from there too.
            set_catalog_default(root, "accept_shared", "true");
        }
    }
}

/// Sets a key of `[catalog]` for a peer with `--listen`, unless a variable has set it.
fn set_catalog_default(root: &mut DocumentTable, key: &str, text: &str) {
    let catalog = root.get("catalog").and_then(|catalog| catalog.as_table());
    if catalog.is_none_or(|catalog| catalog.get(key).is_none()) {
        set_key(root, "catalog", key, text, &ValueOrigin::Flag { name: "--listen" });
    }
}

/// Sets the address of the first listener. Without any listener, adds one that serves the sites and routes over HTTP.
fn set_listener_address(root: &mut DocumentTable, address: &str) {
    let origin = ValueOrigin::Flag { name: "--listen" };

    if let Some(listeners) = compat::find_or_create_list(root, "listener", &origin)
        && listeners.is_empty()
    {
        let mut listener = DocumentTable::default();
        listener.set("name", ValueContent::from("web").at(&origin));
        listeners.push(ValueContent::Table(listener).at(&origin));
    }

    if let Some(first) = root.tables_mut("listener").first_mut() {
        first.set("listen", ValueContent::Word(address.to_owned()).at(&origin));
    }
}

/// Sets a key in a section such as `api.tls`, which is created if it is missing.
pub(super) fn set_key(root: &mut DocumentTable, section: &str, key: &str, text: &str, origin: &ValueOrigin) {
    let path: Vec<&str> = section.split('.').collect();
    for table in root.tables_at(&path, origin) {
        table.set(key, ValueContent::Word(text.to_owned()).at(origin));
    }
}

/// Creates an error in an environment variable.
pub(super) fn variable_fault(name: &str, why: impl Into<String>) -> DocumentFault {
    DocumentFault::new(ValueOrigin::Environment { name: name.to_owned() }, name, why)
}

fn report_unknown_variables(reader: &mut DocumentReader, environment: &Environment, known: &BTreeSet<String>) {
    for name in environment.names() {
        if is_for_peer(name) && !known.contains(name) {
            reader.faults.push(unknown_variable_fault(name, known));
        }
    }

    for name in environment.unreadable() {
        if is_for_peer(name) || known.contains(name) {
            let fault =
                variable_fault(name, "its value is not UTF-8").with_hint("set it to a valid value, or remove it");
            reader.faults.push(fault);
        }
    }
}

fn unknown_variable_fault(name: &str, known: &BTreeSet<String>) -> DocumentFault {
    // The value is not shown, because it may be a secret under a misspelled name.
    let fault = variable_fault(name, "there is no such setting");

    let is_of_list = ["LISTENER", "POOL", "REGION", "SERVER", "ROUTE"]
        .iter()
        .any(|list| name.trim_start_matches("EVENKEEL_").starts_with(list));
    if is_of_list {
        return fault.with_hint("listeners, pools, regions, servers and routes can only be set in the settings file");
    }

    match find_nearest(name, known.iter().map(String::as_str)) {
        Some(meant) => fault.with_hint(format!("did you mean {meant}?")),
        None => fault.with_allowed(known.iter().cloned().collect::<Vec<_>>().join(", ")),
    }
}

/// Returns true if an environment variable is a setting of a peer. Excluded are the variable for a process that
/// replaces another one, variables of our tests, variables for commands such as `evenkeel status`, because the same
/// user may also start a peer, and the addresses that Kubernetes adds to every container if there is a service with the
/// name `evenkeel`.
fn is_for_peer(name: &str) -> bool {
    if name == PREDECESSOR_VARIABLE {
        return false;
    }
    let Some(rest) = name.strip_prefix("EVENKEEL_") else {
        return false;
    };

    let of_client = VARIABLES.contains(&rest);
    let of_tests = rest == "SOAK" || rest.starts_with("TEST_");
    let port_of_service =
        rest == "PORT" || rest.ends_with("_PORT") || rest.starts_with("PORT_") || rest.contains("_PORT_");
    let of_kubernetes = port_of_service || rest == "SERVICE_HOST" || rest.ends_with("_SERVICE_HOST");
    !of_client && !of_tests && !of_kubernetes
}

/// Names of the environment variables for commands that send requests to a peer, without the prefix `EVENKEEL_`.
pub(super) const VARIABLES: [&str; 8] = [
    "API",
    "CONTEXT",
    "USER",
    "PASSWORD",
    "PASSWORD_FILE",
    "TOKEN",
    "TOKEN_FILE",
    "CA_FILE",
];

/// Returns the name of the user who runs this process, from the environment.
pub(crate) fn os_user_name() -> Option<String> {
    let environment = Environment::of_process();
    environment
        .get("LOGNAME")
        .or_else(|| environment.get("USER"))
        .map(str::to_owned)
}

/// Returns the shell command of the user's editor, from the same variables as `sudoedit`.
pub(crate) fn preferred_editor() -> Option<String> {
    let environment = Environment::of_process();
    ["SUDO_EDITOR", "VISUAL", "EDITOR"]
        .into_iter()
        .filter_map(|name| environment.get(name))
        .map(|command| command.trim().to_owned())
        .find(|command| !command.is_empty())
}

/// Returns a secret from the environment variable `EVENKEEL_` + `name`.
pub(crate) fn secret_variable(name: &str) -> Option<Zeroizing<String>> {
    Environment::of_process()
        .get(&format!("EVENKEEL_{name}"))
        .map(|secret| Zeroizing::new(secret.to_owned()))
}

/// Returns the path of a file in this user's configuration folder (XDG Base Directory Specification); `None` if there
/// is no such folder.
pub(crate) fn user_file_path(name: &str) -> Option<PathBuf> {
    let environment = Environment::of_process();
    // Relative paths must be ignored.
    let absolute = |name: &str| {
        environment
            .get(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let folder = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))?;
    Some(folder.join("evenkeel").join(name))
}

/// Environment variable with the id of the process that this one replaces.
pub(crate) const PREDECESSOR_VARIABLE: &str = "EVENKEEL_PREDECESSOR";

/// The name of the socket for commands.
pub(crate) const COMMAND_SOCKET: &str = "commands.sock";

impl Environment {
    /// Returns the name of the user who has started this process with `sudo`.
    pub(crate) fn sudo_user(&self) -> Option<&str> {
        self.get("SUDO_USER")
    }

    /// Returns true if this process replaces another one, or has the variable from a process that did.
    pub(crate) fn has_predecessor_variable(&self) -> bool {
        self.get(PREDECESSOR_VARIABLE).is_some()
    }

    /// Returns the address of the socket for notifications to systemd; `None`: systemd expects none.
    pub(crate) fn notify_socket(&self) -> Option<&str> {
        self.get("NOTIFY_SOCKET")
    }

    /// Returns the path of the socket for commands, in the folder that systemd or a container provides; `None`: there
    /// is no such folder.
    pub(crate) fn command_socket(&self) -> Option<PathBuf> {
        // systemd separates several folders with colons.
        let folder = self.get("RUNTIME_DIRECTORY")?.split(':').next()?;
        Some(Path::new(folder).join(COMMAND_SOCKET))
    }

    /// Returns true if systemd has started the process with the id `process` as the main process of a service.
    pub(crate) fn is_service(&self, process: u32) -> bool {
        self.get("SYSTEMD_EXEC_PID").and_then(|id| id.parse().ok()) == Some(process)
    }
}
