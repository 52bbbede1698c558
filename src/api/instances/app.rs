//! The app that `evenkeel register` runs, with the processes that it starts.

use std::ffi::{OsStr, OsString};
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, test_kill_process_group, waitpgid};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use crate::api::client::child_process::command_without_credentials;
use crate::signals::StopSignals;

const GROUP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A running app.
pub(crate) struct App {
    child: Child,
    /// The id of its first process, and of its process group.
    id: Pid,
    hangups: unix::Signal,
}

impl App {
    pub(crate) fn start(program: &OsStr, arguments: &[OsString]) -> io::Result<Self> {
        // In a process group of its own, the app does not get the Ctrl-C that begins its drain.
        let child = Command::from(command_without_credentials(program))
            .args(arguments)
            .process_group(0)
            .spawn()?;
        let id = child
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?))
            .ok_or(io::ErrorKind::NotFound)?;

        // With an earlier handler, the app would not inherit that `nohup` ignores this signal.
        Ok(Self {
            child,
            id,
            hangups: unix::signal(SignalKind::hangup())?,
        })
    }

    /// Waits until the first process ends, and passes SIGHUP on to it.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            tokio::select! {
                status = self.child.wait() => return status,
                Some(()) = self.hangups.recv() => kill_process(self.id, Signal::HUP)?,
            }
        }
    }

    /// Asks the first process to end, so that it can stop its workers in its own way, and waits for that. Each further
    /// signal goes to all processes.
    pub(crate) async fn stop(&mut self, signals: &mut StopSignals) -> io::Result<ExitStatus> {
        kill_process(self.id, Signal::TERM)?;
        loop {
            tokio::select! {
                status = self.child.wait() => return status,
                () = signals.next_deliberate() => kill_process_group(self.id, Signal::TERM)?,
            }
        }
    }

    /// Stops the processes that outlive the first one, such as the server that a script has started without `exec`.
    pub(crate) async fn stop_orphans(self) {
        let mut has_processes = kill_process_group(self.id, Signal::TERM).is_ok();
        while has_processes {
            sleep(GROUP_CHECK_INTERVAL).await;
            // The first process of a container inherits them, and they count until it has read their status.
            let _ = waitpgid(self.id, WaitOptions::NOHANG);
            has_processes = test_kill_process_group(self.id).is_ok();
        }
    }
}
