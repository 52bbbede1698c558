//! Sources of settings: the file, the environment, flags, and defaults from the machine. Only the `of_process`
//! functions here read those of the real process.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use evenkeel_core::model::PeerId;

/// Environment variable with the path of the settings file.
pub(super) const FILE_VARIABLE: &str = "EVENKEEL_CONFIG";

/// All sources of settings. The default has none, not even the real machine; see [`SettingsSources::of_process`].
#[derive(Clone, Debug, Default)]
pub struct SettingsSources {
    /// Path of the settings file. `None`: the path in `EVENKEEL_CONFIG`, if it is set.
    pub file: Option<PathBuf>,
    /// Environment variables, which override the file.
    pub environment: Environment,
    /// Command-line flags, which override the environment and the file.
    pub flags: SettingsFlags,
    /// Defaults that depend on the machine.
    pub machine: MachineDefaults,
}

impl SettingsSources {
    /// Returns the sources of settings for this process: its environment and its machine, with this file and these
    /// flags.
    pub fn of_process(file: Option<PathBuf>, flags: SettingsFlags) -> Self {
        let environment = Environment::of_process();
        let machine = MachineDefaults::of_process(&environment);
        Self {
            file,
            environment,
            flags,
            machine,
        }
    }

    /// Returns the path of the settings file, if there is one.
    pub fn file(&self) -> Option<&Path> {
        self.file
            .as_deref()
            .or_else(|| self.environment.get(FILE_VARIABLE).map(Path::new))
    }
}

/// Options that override the settings file, as written on the command line
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub struct SettingsFlags {
    /// Name of the peer, unique in the cluster; overrides peer.id
    #[cfg_attr(feature = "cli", arg(long))]
    pub id: Option<String>,
    /// Region of the peer; overrides peer.region
    #[cfg_attr(feature = "cli", arg(long))]
    pub region: Option<String>,
    /// Folder for the votes, catalog and history of this peer; overrides peer.data_dir
    #[cfg_attr(feature = "cli", arg(long, value_name = "FOLDER"))]
    pub data_dir: Option<String>,
    /// Address for client traffic, such as 0.0.0.0:8000; overrides that of the first listener, or adds the HTTP
    /// listener "web" if there is none
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    pub listen: Option<String>,
    /// Address for the API, such as 127.0.0.1:8080; overrides api.listen
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    pub api_listen: Option<String>,
    /// Log level: trace, debug, info, warn or error; overrides log.level
    #[cfg_attr(feature = "cli", arg(long, value_name = "LEVEL"))]
    pub log_level: Option<String>,
    /// UDP address to listen on for other peers; overrides cluster.listen
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    pub cluster_listen: Option<String>,
    /// UDP address at which other peers reach this one, such as behind NAT; overrides cluster.advertise
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESS"))]
    pub advertise: Option<String>,
    /// Peers to contact first, separated by commas: 10.0.0.1:7940,10.0.0.2:7940; overrides cluster.seeds
    #[cfg_attr(feature = "cli", arg(long, value_name = "ADDRESSES"))]
    pub seeds: Option<String>,
    /// Distance between the peers: lan, or wan for several regions; overrides cluster.preset
    #[cfg_attr(feature = "cli", arg(long, value_name = "PRESET"))]
    pub preset: Option<String>,
    /// File with the cluster key; overrides cluster.key_file
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    pub key_file: Option<String>,
}

impl SettingsFlags {
    /// Returns the name of the command-line flag that overrides a setting, and its value if it was given; `None` if
    /// there is no such flag.
    pub(super) fn get(&self, section: &str, key: &str) -> Option<(&'static str, Option<&str>)> {
        let (name, value) = match (section, key) {
            ("peer", "id") => ("--id", &self.id),
            ("peer", "region") => ("--region", &self.region),
            ("peer", "data_dir") => ("--data-dir", &self.data_dir),
            ("api", "listen") => ("--api-listen", &self.api_listen),
            ("log", "level") => ("--log-level", &self.log_level),
            ("cluster", "listen") => ("--cluster-listen", &self.cluster_listen),
            ("cluster", "advertise") => ("--advertise", &self.advertise),
            ("cluster", "seeds") => ("--seeds", &self.seeds),
            ("cluster", "preset") => ("--preset", &self.preset),
            ("cluster", "key_file") => ("--key-file", &self.key_file),
            _ => return None,
        };
        Some((name, value.as_deref()))
    }
}

/// Environment variables. Those with an empty value count as not set, because templates without a value produce them.
#[derive(Clone, Default)]
pub struct Environment {
    values: BTreeMap<String, String>,
    unreadable: BTreeSet<String>,
}

/// Leaves out the variables, because any of them may be a secret.
impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment")
            .field("variables", &self.values.len())
            .finish_non_exhaustive()
    }
}

impl Environment {
    /// Reads the environment of this process.
    #[expect(clippy::disallowed_methods, reason = "the one place that reads the environment")]
    pub fn of_process() -> Self {
        let mut environment = Self::default();
        for (name, value) in std::env::vars_os() {
            // Our names are ASCII, so a name that is not UTF-8 is not one of them.
            let Ok(name) = name.into_string() else { continue };
            match value.into_string() {
                Ok(value) => {
                    environment.values.insert(name, value);
                }
                Err(_) => {
                    environment.unreadable.insert(name);
                }
            }
        }
        environment
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the names of all environment variables that are set, in alphabetical order.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.values
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, _)| name.as_str())
    }

    /// Returns the names of environment variables whose values are not UTF-8.
    pub(super) fn unreadable(&self) -> impl Iterator<Item = &str> {
        self.unreadable.iter().map(String::as_str)
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Environment {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(variables: I) -> Self {
        let values = variables
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        Self {
            values,
            unreadable: BTreeSet::new(),
        }
    }
}

/// Defaults that depend on the machine. The default value has the id `peer`, one core, all addresses and no state
/// folder.
#[derive(Clone, Debug)]
pub struct MachineDefaults {
    /// Peer id, derived from the host name.
    pub peer_id: PeerId,
    /// Number of CPU cores that this process can use.
    pub cores: NonZeroUsize,
    /// Location of the data folders.
    pub state: StateFolder,
    /// Returns true if no interface of the machine has an address.
    pub lacks_address: fn(IpAddr) -> bool,
}

impl MachineDefaults {
    /// Reads the defaults from the machine of this process and this environment.
    pub fn of_process(environment: &Environment) -> Self {
        // If the file does not exist, the id is "peer", which settings can override.
        let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self {
            peer_id: peer_id_from_host_name(&host_name),
            cores: std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN),
            state: StateFolder::from_environment(environment, is_writable),
            lacks_address: evenkeel_core::sys::is_missing_address,
        }
    }
}

impl Default for MachineDefaults {
    fn default() -> Self {
        Self {
            peer_id: peer_id_from_host_name(""),
            cores: NonZeroUsize::MIN,
            state: StateFolder::Beside,
            lacks_address: |_| false,
        }
    }
}

/// Returns true if this user can write to the folder or create it.
fn is_writable(folder: &Path) -> bool {
    use rustix::fs::{Access, access};
    let place = if folder.exists() { Some(folder) } else { folder.parent() };
    place.is_some_and(|place| access(place, Access::WRITE_OK | Access::EXEC_OK).is_ok())
}

/// Derives a peer id from a host name: the part before the first dot, in lower case, with `-` for other characters.
fn peer_id_from_host_name(host_name: &str) -> PeerId {
    let label = host_name.trim().split('.').next().unwrap_or_default();
    let id: String = label
        .chars()
        .map(|c| c.to_ascii_lowercase())
        .map(|c| {
            if c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' {
                c
            } else {
                '-'
            }
        })
        .take(evenkeel_core::model::bounds::ID_BYTES_MAX)
        .collect();

    let id = id.trim_matches(['-', '_']);
    id.parse().or_else(|_| "peer".parse()).expect("`peer` is a legal id")
}

/// Standard location of the data folders of services that are installed from packages.
const OF_MACHINE: &str = "/var/lib/evenkeel";

/// Location of the data folders on a machine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StateFolder {
    /// This folder belongs to one peer only, as set by its service manager, such as systemd.
    Own(PathBuf),
    /// This folder is shared: each peer has a subfolder with its id.
    Shared(PathBuf),
    /// No location is known: the peer uses the folder `evenkeel-<id>` in the current directory.
    Beside,
}

impl StateFolder {
    /// Determines the location of the data folders from the environment variables. The function `is_writable` returns
    /// true if a folder can be written or created.
    pub(super) fn from_environment(environment: &Environment, is_writable: impl Fn(&Path) -> bool) -> Self {
        // systemd separates several folders with colons. The first one belongs to the service.
        let own = environment
            .get("STATE_DIRECTORY")
            .and_then(|folders| folders.split(':').find(|folder| !folder.is_empty()));
        if let Some(own) = own {
            return Self::Own(PathBuf::from(own));
        }

        if is_writable(Path::new(OF_MACHINE)) {
            return Self::Shared(PathBuf::from(OF_MACHINE));
        }

        // Relative paths must be ignored (XDG Base Directory Specification).
        let absolute = |name: &str| {
            environment
                .get(name)
                .map(PathBuf::from)
                .filter(|path| path.is_absolute())
        };
        let state_home = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
        match state_home {
            Some(folder) => Self::Shared(folder.join("evenkeel")),
            None => Self::Beside,
        }
    }

    /// Returns the data folder of the peer with this id.
    pub fn of(&self, id: &PeerId) -> PathBuf {
        match self {
            Self::Own(folder) => folder.clone(),
            Self::Shared(folder) => folder.join(id.as_str()),
            Self::Beside => PathBuf::from(format!("evenkeel-{id}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_are_converted_to_valid_peer_ids() {
        for (host_name, id) in [
            ("Ams-1\n", "ams-1"),
            ("web_7.internal.example", "web_7"),
            ("büro", "b-ro"),
            ("---", "peer"),
            ("", "peer"),
            (&"x".repeat(100), &"x".repeat(63)),
        ] {
            assert_eq!(peer_id_from_host_name(host_name).as_str(), id);
        }
    }

    #[test]
    fn the_first_suitable_state_folder_is_used() {
        let user = [("XDG_STATE_HOME", "/home/a/state"), ("HOME", "/home/a")];
        for (variables, is_writable, expected) in [
            (
                &[("STATE_DIRECTORY", "/var/lib/ek:/var/lib/other"), user[0]][..],
                true,
                "/var/lib/ek",
            ),
            (&user[..], true, "/var/lib/evenkeel/ams-1"),
            (&user[..], false, "/home/a/state/evenkeel/ams-1"),
            (&user[1..], false, "/home/a/.local/state/evenkeel/ams-1"),
            (
                &[("XDG_STATE_HOME", "relative"), user[1]][..],
                false,
                "/home/a/.local/state/evenkeel/ams-1",
            ),
            (&[("STATE_DIRECTORY", ":"), ("HOME", "")][..], false, "evenkeel-ams-1"),
        ] {
            let environment: Environment = variables.iter().copied().collect();
            let state_folder = StateFolder::from_environment(&environment, |_| is_writable);
            assert_eq!(state_folder.of(&"ams-1".parse().unwrap()), Path::new(expected));
        }
    }
}
