//! Tests that commands still accept their released arguments and flags, because scripts depend on them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Mutex;

use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::released;
use cluster_tests::settings::Settings;
use serde_json::{Map, Value, json};

/// Sample values: every flag accepts one of them, or one of the values that its help lists.
const SAMPLES: [&str; 9] = [
    "1",
    "5s",
    "web",
    "127.0.0.1:1",
    "127.0.0.1",
    "/nowhere",
    "x: y",
    "1MB",
    "viewer",
];

#[test]
fn released_commands_and_flags_are_accepted() {
    let mut commands = Map::new();
    add_commands(&[], &mut commands);
    let samples = RefCell::new(Samples::default());
    released::compare("flags.json", &commands.into(), |released, now| {
        differences(released, now, &mut samples.borrow_mut())
    });
}

/// Adds the arguments and flags of a command and of all its subcommands, as the help lists them.
fn add_commands(words: &[&str], commands: &mut Map<String, Value>) {
    let printed = evenkeel(&[words, &["--help"]].concat(), &[]);
    assert_eq!(printed.status.code(), Some(0), "{words:?} --help: {}", printed.err);
    let help = Help::read(&printed.out);
    commands.insert(
        words.join(" "),
        json!({ "arguments": help.arguments, "flags": help.flags }),
    );
    // `help` has the same subcommands again.
    for command in help.commands.iter().filter(|name| *name != "help") {
        add_commands(&[words, &[command]].concat(), commands);
    }
}

/// Parsed help of one command.
#[derive(Default)]
struct Help {
    commands: Vec<String>,
    arguments: Vec<Value>,
    flags: Map<String, Value>,
}

impl Help {
    fn read(text: &str) -> Self {
        let mut help = Self::default();
        let mut lines = text.lines().peekable();
        let mut section = "";
        while let Some(line) = lines.next() {
            if !line.starts_with(' ') {
                // The help of the program has its commands in groups with other titles.
                let is_group = line.ends_with(':') && text.contains("\nEvery day:\n");
                section = if is_group && !["Options:", "Examples:"].contains(&line) {
                    "Commands:"
                } else {
                    line
                };
                continue;
            }
            let entry = line.trim_start();
            let indent = line.len() - entry.len();
            let names = entry.split("  ").next().unwrap_or_default();
            let mut rest = entry[names.len()..].to_owned();
            let is_entry = match section {
                "Commands:" | "Arguments:" => indent == 2,
                _ => indent <= 6 && names.starts_with('-') && !names.starts_with("-- "),
            };
            if !is_entry {
                continue;
            }
            // If the description has lines of its own, skips it, because it may mention defaults. The program puts its
            // notes on separate lines then.
            let has_own_lines = rest.is_empty();
            let mut is_listing = false;
            while let Some(more) = lines.next_if(|line| line.is_empty() || line.starts_with("        ")) {
                let more = more.trim();
                is_listing |= more == "Possible values:";
                if !has_own_lines || is_listing || more.starts_with('[') {
                    rest += " ";
                    rest += more;
                }
            }
            match section {
                "Commands:" => help.commands.push(names.to_owned()),
                "Arguments:" => help.arguments.push(without_empty(json!({
                    "required": names.starts_with('<'),
                    "several": names.ends_with("..."),
                    "values": values(&rest),
                    "default": text_in_brackets(&rest, "default: "),
                }))),
                _ => help.add_flag(names, &rest),
            }
        }
        help
    }

    /// `names`: `-h, --help`, `--api <ADDRESS>` or `--watch[=<SECONDS>]`.
    fn add_flag(&mut self, names: &str, rest: &str) {
        let (short, long) = match names.split_once(", ") {
            Some((short, long)) => (Some(short), long),
            None => (None, names),
        };
        let end = long.find([' ', '[', '=']).unwrap_or(long.len());
        let (name, value) = long.split_at(end);
        let value = match value {
            "" => "none",
            value if value.starts_with('[') => "optional",
            _ => "required",
        };
        let flag = json!({
            "short": short,
            "value": value,
            "values": values(rest),
            "default": text_in_brackets(rest, "default: "),
            "variable": text_in_brackets(rest, "env: ").map(|variable| variable.trim_end_matches('=').to_owned()),
        });
        self.flags.insert(name.to_owned(), without_empty(flag));
    }
}

/// Removes members that are null, false or an empty list.
fn without_empty(object: Value) -> Value {
    let Value::Object(members) = object else { return object };
    let says = |value: &Value| !value.is_null() && *value != false && *value != json!([]);
    members
        .into_iter()
        .filter(|(_, value)| says(value))
        .collect::<Map<_, _>>()
        .into()
}

/// Returns the text in brackets after `word`.
fn text_in_brackets(text: &str, word: &str) -> Option<String> {
    let (_, rest) = text.split_once(&format!("[{word}"))?;
    Some(rest.split(']').next().unwrap_or_default().to_owned())
}

/// Returns the possible values, from `[possible values: up, down]` or from a list with descriptions.
fn values(text: &str) -> Vec<String> {
    if let Some(listed) = text_in_brackets(text, "possible values: ") {
        return listed.split(", ").map(str::to_owned).collect();
    }
    let Some((_, listed)) = text.split_once("Possible values:") else {
        return Vec::new();
    };
    let words = listed.split(" - ").skip(1);
    words
        .filter_map(|word| Some(word.split([':', ' ']).next()?.trim().to_owned()))
        .collect()
}

fn differences(released: &Value, now: &Value, samples: &mut Samples) -> Vec<String> {
    let mut differences = Vec::new();
    for (command, recorded) in released.as_object().expect("commands by their names") {
        let words: Vec<&str> = command.split_whitespace().collect();
        let command = format!("evenkeel {command}");
        if let Err(error) = check_command_line(&words, &[]) {
            differences.push(format!("{command} is rejected: {error}"));
            continue;
        }
        // The command may still accept flags that its help no longer lists.
        let help = now.get(words.join(" "));
        let flags = recorded["flags"].as_object().expect("flags by their names");
        let are_accepted = samples
            .combine(flags)
            .is_some_and(|flags| check_command_line(&words, &flags).is_ok());
        for (name, flag) in flags {
            let accepted = if are_accepted {
                Ok(())
            } else {
                samples.try_flag(&words, name, flag)
            };
            if let Err(error) = accepted {
                differences.push(format!("{command} {name} is rejected: {error}"));
            } else if let Some(shown) = help.and_then(|help| help["flags"].get(name)) {
                let changed = ["default", "variable"].iter().filter(|key| flag[**key] != shown[**key]);
                differences.extend(
                    changed.map(|key| format!("{command} {name}: {key} was {} and is {}", flag[key], shown[key])),
                );
            }
        }
        let (arguments, shown) = (&recorded["arguments"], help.map(|help| &help["arguments"]));
        differences.extend(
            shown
                .and_then(|shown| find_broken_argument(arguments, shown))
                .map(|what| format!("{command}: {what}")),
        );
    }
    differences
}

/// Returns the first difference that makes released arguments invalid.
fn find_broken_argument(released: &Value, now: &Value) -> Option<String> {
    let (released, now) = (released.as_array()?, now.as_array()?);
    if released.len() > now.len() {
        return Some(format!(
            "it accepted {} arguments and now accepts {}",
            released.len(),
            now.len()
        ));
    }
    let is_required = |argument: &Value| argument["required"] == true;
    let words = |argument: &Value| argument["values"].as_array().cloned().unwrap_or_default();
    for (at, argument) in now.iter().enumerate() {
        match released.get(at) {
            None if is_required(argument) => return Some(format!("argument {} is new and required", at + 1)),
            Some(before) if is_required(argument) && !is_required(before) => {
                return Some(format!("argument {} is now required", at + 1));
            }
            Some(before) if before["several"] == true && argument["several"] != true => {
                return Some(format!("argument {} can no longer be repeated", at + 1));
            }
            Some(before) if before["default"] != argument["default"] => {
                return Some(format!("the default of argument {} was {}", at + 1, before["default"]));
            }
            Some(before) => {
                let accepted = words(argument);
                let gone = words(before)
                    .into_iter()
                    .find(|word| !accepted.is_empty() && !accepted.contains(word));
                if let Some(gone) = gone {
                    return Some(format!("argument {} no longer accepts {gone}", at + 1));
                }
            }
            None => {}
        }
    }
    None
}

/// Valid flags with their values, by name. Many commands share flags, and each attempt starts a process.
#[derive(Default)]
struct Samples(BTreeMap<String, String>);

impl Samples {
    /// Returns all flags of a command for one attempt, if each was tried before. Flags with listed values are tried one
    /// by one.
    fn combine(&self, flags: &Map<String, Value>) -> Option<Vec<&str>> {
        let sample = |(name, flag): (&String, &Value)| {
            self.0
                .get(name)
                .map(String::as_str)
                .filter(|_| flag["values"].is_null())
        };
        // `--help` ends the parsing, and `takes` adds it at the end anyway.
        flags.iter().filter(|(name, _)| *name != "--help").map(sample).collect()
    }

    /// Runs a command with each form of a flag that a release accepted.
    fn try_flag(&mut self, words: &[&str], name: &str, flag: &Value) -> Result<(), String> {
        if let Some(short) = flag["short"].as_str() {
            let value = (flag["value"] == "required").then_some(SAMPLES[0]);
            check_command_line(words, &[&[short], value.as_slice()].concat())?;
        }
        let named: Vec<&str> = flag["values"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        if flag["value"] != "required" {
            check_command_line(words, &[name])?;
            self.0.insert(name.to_owned(), name.to_owned());
        }
        if flag["value"] == "none" {
            return Ok(());
        }
        if !named.is_empty() {
            return named
                .iter()
                .try_for_each(|value| check_command_line(words, &[&format!("{name}={value}")]));
        }
        // The format of the value is not recorded, so one of the samples must be valid.
        let mut last_error = String::new();
        for value in SAMPLES {
            let sample = format!("{name}={value}");
            match check_command_line(words, &[&sample]) {
                Ok(()) => {
                    self.0.insert(name.to_owned(), sample);
                    return Ok(());
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

/// Checks that the command line is valid. `--help` at its end keeps the command from doing anything.
fn check_command_line(words: &[&str], flags: &[&str]) -> Result<(), String> {
    // Releases have most command lines in common, and each attempt starts a process.
    static VALID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let arguments = [words, flags, &["--help"]].concat();
    let line = format!("{arguments:?}");
    let mut valid = VALID.lock().expect("no thread panics with it");
    if valid.contains(&line) {
        return Ok(());
    }

    let printed = evenkeel(&arguments, &[]);
    if !printed.status.success() {
        return Err(printed.err.lines().next().unwrap_or_default().to_owned());
    }
    valid.insert(line);
    Ok(())
}

#[test]
fn released_variables_select_the_api_and_the_user_of_commands() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (token_file, password_file, home) = (path("token"), path("password"), path("home"));
    let token_user = evenkeel(&["token", "ci", &token_file, "--role", "viewer"], &[]).out;
    fs::write(&password_file, "correct horse battery\n").expect("a temporary folder takes a file");
    let token = fs::read_to_string(&token_file).expect("the token");
    let password_user = released::user_with_password("ada", "correct horse battery");
    let node = TestNode::start("web-1");
    let toml = Settings::one("web", "http", [node.address()]).evenkeel_toml();
    let peer = Peer::start_file(&format!("{toml}\n{token_user}{password_user}"), &[]);
    let api = peer.api().to_string();

    let context = ["context", "set", "prod", "--api", &api, "--token-file", &token_file];
    assert_eq!(evenkeel(&context, &[("XDG_CONFIG_HOME", &home)]).status.code(), Some(0));
    let other = ["context", "set", "other", "--api", "127.0.0.1:1"];
    assert_eq!(evenkeel(&other, &[("XDG_CONFIG_HOME", &home)]).status.code(), Some(0));
    assert_eq!(
        evenkeel(&["context", "use", "other"], &[("XDG_CONFIG_HOME", &home)])
            .status
            .code(),
        Some(0)
    );

    let run_status = |variables: &[(&str, &str)]| evenkeel(&["status"], variables).status.code();
    let address = ("EVENKEEL_API", api.as_str());
    assert_eq!(run_status(&[address]), Some(1), "the API requires a login");
    for variables in [
        &[address, ("EVENKEEL_TOKEN", token.trim())][..],
        &[address, ("EVENKEEL_TOKEN_FILE", &token_file)],
        &[
            address,
            ("EVENKEEL_USER", "ada"),
            ("EVENKEEL_PASSWORD", "correct horse battery"),
        ],
        &[
            address,
            ("EVENKEEL_USER", "ada"),
            ("EVENKEEL_PASSWORD_FILE", &password_file),
        ],
        &[("XDG_CONFIG_HOME", &home), ("EVENKEEL_CONTEXT", "prod")],
    ] {
        assert_eq!(
            run_status(variables),
            Some(0),
            "{:?}",
            variables.iter().map(|(name, _)| name).collect::<Vec<_>>()
        );
    }

    let authority = Authority::new();
    let (both, ca_file) = (
        authority.issue_in_one(folder.path(), &["localhost"]),
        authority.write(folder.path()),
    );
    let peer = Peer::start_file(
        &format!("{toml}[api.tls]\ncertificates = {{ certificate_file = {both:?} }}\n"),
        &[],
    );
    let api = format!("https://localhost:{}", peer.api().port());
    assert_eq!(
        run_status(&[("EVENKEEL_API", &api)]),
        Some(1),
        "the machine does not trust the test authority"
    );
    let ca_file = ca_file.display().to_string();
    assert_eq!(
        run_status(&[("EVENKEEL_API", &api), ("EVENKEEL_CA_FILE", &ca_file)]),
        Some(0)
    );
}
