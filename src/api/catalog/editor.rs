//! Runs the user's editor.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use signal_hook::consts::SIGINT;
use signal_hook::flag::register_conditional_default;

use crate::api::client::CliError;
use crate::api::client::child_process::command_without_credentials;
use crate::config;

/// Shell code for the editor of a user who has chosen none.
const DEFAULT_EDITOR: &str = r#""$(command -v editor || command -v nano || echo vi)""#;
const HINT: &str = "Name your editor in VISUAL or EDITOR. With sudo, run `sudo EDITOR=nano evenkeel edit`.";

pub(super) struct TextEditor {
    /// Shell code, which may have arguments.
    command: String,
    /// While the editor is open, Ctrl-C is one of its keys, and must not end this process.
    is_closed: Arc<AtomicBool>,
}

impl TextEditor {
    pub(super) fn from_environment() -> Result<Self, CliError> {
        let command = match config::preferred_editor() {
            Some(command) => command,
            None if io::stdin().is_terminal() => DEFAULT_EDITOR.to_owned(),
            None => {
                return Err(CliError::new(
                    "There is no terminal for an editor",
                    "Use `ssh -t` or `docker exec -it`. In a script, set EDITOR to a command that changes a file.",
                ));
            }
        };

        let is_closed = Arc::new(AtomicBool::new(true));
        // Without the handler, Ctrl-C ends this process, and the draft stays.
        let _ = register_conditional_default(SIGINT, Arc::clone(&is_closed));
        Ok(Self { command, is_closed })
    }

    /// Opens a file, and blocks until the editor has ended.
    pub(super) fn open(&self, file: &Path) -> Result<(), CliError> {
        let mut shell = command_without_credentials("/bin/sh");
        shell
            .arg("-c")
            .arg(format!("trap : INT; {} \"$@\"", self.command))
            .arg("sh")
            .arg(file);
        // A program that reads the result must not get the screen of the editor.
        if !io::stdout().is_terminal() {
            shell.stdout(io::stderr());
        }

        self.is_closed.store(false, SeqCst);
        let status = shell.status();
        self.is_closed.store(true, SeqCst);

        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(CliError::new(
                format_args!("The editor has failed ({status}); nothing was changed"),
                HINT,
            )),
            Err(error) => Err(CliError::new(
                format_args!("Cannot start /bin/sh for the editor: {error}"),
                "Run the command on another machine, or use `evenkeel catalog show --source` and `evenkeel apply`.",
            )),
        }
    }
}
