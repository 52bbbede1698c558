//! Default location of a peer's data folder.

use std::path::{Path, PathBuf};

use evenkeel_core::model::PeerId;

use super::sources::Environment;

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
        let own = environment.get("STATE_DIRECTORY").and_then(|folders| folders.split(':').find(|of| !of.is_empty()));
        if let Some(own) = own {
            return Self::Own(PathBuf::from(own));
        }
        if is_writable(Path::new(OF_MACHINE)) {
            return Self::Shared(PathBuf::from(OF_MACHINE));
        }
        // Relative paths must be ignored (XDG Base Directory Specification).
        let absolute = |name: &str| environment.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let of_user = absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")));
        of_user.map_or(Self::Beside, |of_user| Self::Shared(of_user.join("evenkeel")))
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
    fn the_first_suitable_state_folder_is_used() {
        let user = [("XDG_STATE_HOME", "/home/a/state"), ("HOME", "/home/a")];
        for (variables, is_writable, expected) in [
            (&[("STATE_DIRECTORY", "/var/lib/ek:/var/lib/other"), user[0]][..], true, "/var/lib/ek"),
            (&user[..], true, "/var/lib/evenkeel/ams-1"),
            (&user[..], false, "/home/a/state/evenkeel/ams-1"),
            (&user[1..], false, "/home/a/.local/state/evenkeel/ams-1"),
            (&[("XDG_STATE_HOME", "relative"), user[1]][..], false, "/home/a/.local/state/evenkeel/ams-1"),
            (&[("STATE_DIRECTORY", ":"), ("HOME", "")][..], false, "evenkeel-ams-1"),
        ] {
            let environment: Environment = variables.iter().copied().collect();
            let state_folder = StateFolder::from_environment(&environment, |_| is_writable);
            assert_eq!(state_folder.of(&"ams-1".parse().unwrap()), Path::new(expected));
        }
    }
}
