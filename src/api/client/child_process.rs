//! Starts programs for commands, without the credentials that these commands have for the API.
//!
//! A deployment script or an editor runs code of others, and may log its environment or pass it on to other machines.
//! The commands in the settings of a peer get no environment at all: see `core/sys/command.rs`.

use std::ffi::OsStr;
use std::process::Command;

/// The variables that hold a secret. Those that name a file stay, because the program can read that file anyway.
const CREDENTIALS: [&str; 2] = ["EVENKEEL_TOKEN", "EVENKEEL_PASSWORD"];

/// Returns a command that inherits the environment of this process, except for its credentials.
pub(crate) fn command_without_credentials(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in CREDENTIALS {
        command.env_remove(name);
    }
    command
}
