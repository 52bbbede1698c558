//! `[[driver]]`: methods by which this peer moves, starts and stops nodes. The catalog uses them by name only; the
//! commands and engines are set in the file of the machine that runs them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use evenkeel_core::model::{DriverName, FailoverDriver};
use evenkeel_core::settings::{Bool, OneOf, SectionReader, SettingType, duration, inline, is_one_of, section};
use evenkeel_core::sys::command::Program;
use evenkeel_driver::{DriverSettings, ExecSettings, NODE_LOCKS_FOLDER};

const TYPE: OneOf = OneOf(if cfg!(feature = "docker") {
    &["exec", "docker"]
} else {
    &["exec"]
});
const EXEC: &str = "type = \"exec\"";

section! {
    /// The keys of `[[driver]]`.
    struct DriverKeys {
        /// Name of the driver, unique in the peer. Pools refer to it.
        name: DriverName = DriverName::SETTING.required("exits").unique(),
        /// `exec`: a command that gets its task as JSON, see docs/reference/drivers.md. `docker`: one container for
        /// each node, found by its label `evenkeel.node`.
        kind: &'static str = TYPE.required("exec").named("type"),
        /// For `exec`: the absolute path of a program, and its arguments; they are not interpreted by a shell. For
        /// `docker`: the command of the containers, with placeholders as in `environment`; empty: that of the image.
        command: Vec<String> = Program::WORDS.default_empty(),
        /// Environment variables. For `exec`, in addition to `PATH`. For `docker`, with the placeholders
        /// `{server.address}`, `{server.host}`, `{server.port}`, `{server.id}`, `{server.labels.NAME}`, `{node}`,
        /// `{pool}`, `{region}` and `{intent}`.
        environment: BTreeMap<String, String> = Program::ENVIRONMENT.default_empty(),
        /// Maximum run time of the command. After that, it is terminated with all processes that it started, and the
        /// task has failed.
        timeout: Duration = duration("1s", "1h").default("1m").only_with(EXEC, is_one_of(kind, &["exec"])),
        /// Set to `true` if the command supports the action `probe`. Otherwise, a server is probed by a TCP connection,
        /// if it has a port.
        probes: bool = Bool.default(false).only_with(EXEC, is_one_of(kind, &["exec"])),
        /// Set to `true` if the command supports the action `locate`. Then requests to its nodes stop when another node
        /// gets their address, for example after a restart of the machine, and continue at the new address.
        locates: bool = Bool.default(false).only_with(EXEC, is_one_of(kind, &["exec"])),
        docker: Option<DriverSettings> = inline(|s| read_docker(s, command.clone(), environment.clone()))
            .only_with("type = \"docker\"", is_one_of(kind, &["docker"])),
    }
}

/// Reads a driver. `data_dir` is the data folder of the peer.
pub(super) fn read_driver(s: &mut SectionReader<'_>, data_dir: &Path) -> Option<(DriverName, DriverSettings)> {
    let DriverKeys {
        name,
        kind,
        command,
        environment,
        timeout,
        probes,
        locates,
        docker,
    } = DriverKeys::read(s)?;

    if name.as_str() == FailoverDriver::STATIC {
        s.error(
            "name",
            "this name is reserved for moves without a driver",
            "choose another name",
        );
    }

    if kind == "docker" {
        return Some((name, docker?));
    }

    let program = Program {
        command,
        environment,
        timeout,
    };
    program.check(s);

    let settings = ExecSettings {
        program,
        probes,
        locates,
        folder: data_dir.join(NODE_LOCKS_FOLDER),
    };
    Some((name, DriverSettings::Exec(settings)))
}

/// Reads the keys of a Docker driver. `command` and `environment` are already read, and are `None` if they are invalid.
///
/// The outer `Option` is `None` if a key is invalid. The inner one is the value for `DriverKeys::docker`.
#[cfg(feature = "docker")]
fn read_docker(
    s: &mut SectionReader<'_>,
    command: Option<Vec<String>>,
    environment: Option<BTreeMap<String, String>>,
) -> Option<Option<DriverSettings>> {
    use evenkeel_core::sys::NamedFile;
    use evenkeel_driver::DockerSettings;

    let docker_keys = DockerSettings::read(s)?;
    let settings = DockerSettings {
        command: command?,
        environment: environment?,
        ..docker_keys
    };
    if !s.is_checking() {
        // The keys have no effect, for example because the driver has another type.
        return Some(None);
    }

    for fault in settings.faults() {
        s.report(s.fault(&fault.key, fault.why));
    }
    if let Some(path) = &settings.registry_login_file {
        // Only checks that the file can be read.
        NamedFile::new("registry_login_file", path).read_secret(s)?;
    }

    Some(Some(DriverSettings::Docker(settings)))
}

#[cfg(not(feature = "docker"))]
fn read_docker(
    _: &mut SectionReader<'_>,
    _: Option<Vec<String>>,
    _: Option<BTreeMap<String, String>>,
) -> Option<Option<DriverSettings>> {
    Some(None)
}
