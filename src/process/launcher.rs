//! Starts the new process of a peer through another one that ends at once.
//!
//! So the new process is no child of the old one: systemd adopts it, as it adopts all processes of its services.
//! systemd does not wait for a main process that was the child of another one when it stops the service, and does not
//! notice that it has ended.
//!
//! The process in between runs the program file of the old one, even if a new version is installed. So only the new
//! process can have another version.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::{self, ExitCode};

use evenkeel_core::sys::send_message;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::process::Command;

use super::handover::HandoverMessage;
use crate::config::PREDECESSOR_VARIABLE;

/// Name by which the process in between is called.
const LAUNCHER: &str = "evenkeel-launcher";
/// The program file of the current process. It can be started for as long as the process runs, also after an upgrade
/// has replaced it.
const OWN_PROGRAM: &str = "/proc/self/exe";

/// Starts a program that replaces this process, with one end of a message channel as its standard input. The other end
/// then has the message [`HandoverMessage::Started`], or the reason why the program cannot be started.
pub(crate) async fn start_through_launcher(
    program: &OsStr,
    arguments: impl Iterator<Item = OsString>,
    channel: OwnedFd,
) -> io::Result<()> {
    let mut launcher = Command::new(OWN_PROGRAM);
    launcher.arg0(LAUNCHER).arg(program).args(arguments);
    launcher
        .env(PREDECESSOR_VARIABLE, process::id().to_string())
        .stdin(channel)
        .kill_on_drop(true);
    launcher.status().await?;
    Ok(())
}

/// Returns true if a command line is that of the process in between.
pub(crate) fn is_launcher(args: &[OsString]) -> bool {
    args.first().is_some_and(|name| name == LAUNCHER)
}

/// Runs the process in between: starts the program in its arguments, and reports that.
pub(crate) fn run_launcher(args: &[OsString]) -> ExitCode {
    let [_, program, arguments @ ..] = args else {
        return ExitCode::FAILURE;
    };
    let reported = match start(program, arguments) {
        Ok((process, handle)) => report(&HandoverMessage::Started { process }, &[handle.as_fd()]),
        Err(error) => {
            let reason = format!("cannot start {}: {error}", Path::new(program).display());
            report(&HandoverMessage::failed(&reason), &[])
        }
    };

    if reported.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Starts a program. Returns its id, and a file that refers to the process even if another one gets the same id.
fn start(program: &OsStr, arguments: &[OsString]) -> io::Result<(u32, OwnedFd)> {
    let mut process = process::Command::new(program).args(arguments).spawn()?;
    // No other process can have its id yet, because this one is its parent.
    match pidfd_open(Pid::from_child(&process), PidfdFlags::empty()) {
        Ok(handle) => Ok((process.id(), handle)),
        Err(error) => {
            process.kill()?;
            Err(io::Error::other(format!(
                "the system has no files that refer to processes: {error}"
            )))
        }
    }
}

/// Sends a message to the old process.
fn report(message: &HandoverMessage, files: &[BorrowedFd<'_>]) -> io::Result<()> {
    send_message(io::stdin(), &serde_json::to_vec(message)?, files)
}
