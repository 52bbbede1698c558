//! The signals that interrupt a deployment, and the end of its command.
//!
//! The command stays in the process group of `deploy`, so that it can ask for a password at the terminal. That group
//! may include the caller of `deploy`, so the processes of the command are found by their parents.

use std::time::Duration;
use std::{fs, io};

use evenkeel_core::sys;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::sleep;

/// Time for a command to clean up after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Handlers for Ctrl-C, SIGTERM and a closed terminal.
pub(super) struct Interruptions {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` under `nohup`, where the deployment has to outlive its terminal.
    hangup: Option<unix::Signal>,
}

impl Interruptions {
    pub(super) fn install() -> io::Result<Self> {
        let hangup = if is_hangup_ignored() {
            None
        } else {
            Some(signal(SignalKind::hangup())?)
        };
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for one of the signals.
    pub(super) async fn next(&mut self) -> Signal {
        let hangup = async { self.hangup.as_mut()?.recv().await };

        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            Some(()) = hangup => Signal::HUP,
        }
    }
}

fn is_hangup_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .unwrap_or_default();

    // SIGHUP is signal 1, and has the lowest bit.
    u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 == 1)
}

/// Stops a command and the processes that it has started, after `deploy` has received the signal `cause`.
pub(super) async fn stop_command(command: &Child, cause: Signal) {
    let Some(first) = command.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) else {
        return;
    };
    let mut processes = vec![first];

    // The terminal has sent Ctrl-C to the command too, and a second signal would cut its cleanup short.
    if cause == Signal::INT {
        add_descendants(&mut processes);
        wait_for_end(&mut processes).await;
    }

    for signal in [Signal::TERM, Signal::KILL] {
        add_descendants(&mut processes);
        for process in &processes {
            // It may have ended by now, or belong to another user.
            let _ = kill_process(*process, signal);
        }
        wait_for_end(&mut processes).await;
    }
}

/// Waits until the processes have ended or the time is over. Leaves those in the list that still run.
async fn wait_for_end(processes: &mut Vec<Pid>) {
    let deadline = sys::now() + STOP_TIMEOUT;

    while !processes.is_empty() && sys::now() < deadline {
        sleep(POLL_INTERVAL).await;
        processes.retain(|process| parent_of_running(*process).is_some());
    }
}

/// Adds children after their parents, so that a shell gets a signal before it can start its next program.
fn add_descendants(processes: &mut Vec<Pid>) {
    let Ok(entries) = fs::read_dir("/proc") else { return };
    let all = entries.filter_map(|entry| Pid::from_raw(entry.ok()?.file_name().to_str()?.parse().ok()?));
    let parents: Vec<(Pid, Pid)> = all
        .filter_map(|process| Some((process, parent_of_running(process)?)))
        .collect();

    let mut visited = 0;
    while let Some(&current) = processes.get(visited) {
        for (child, parent) in &parents {
            if *parent == current && !processes.contains(child) {
                processes.push(*child);
            }
        }
        visited += 1;
    }
}

/// Returns the parent of a process; `None` if the process has ended.
fn parent_of_running(process: Pid) -> Option<Pid> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero())).ok()?;

    // The state and the parent follow the name of the program, which may contain parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let is_zombie = fields.next()? == "Z";
    if is_zombie {
        return None;
    }

    Pid::from_raw(fields.next()?.parse().ok()?)
}
