//! Runs a process for a test. The process is stopped with the test, however the test ends, and its log is kept until
//! then.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tempfile::TempDir;

use crate::wait::{WAIT_TIMEOUT, wait_for};
use crate::{need, report};

/// Time limit for a process to exit at the end of its test, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Environment variables that the process inherits; others could change its behavior.
const ENVIRONMENT_KEPT: [&str; 4] = ["PATH", "HOME", "TMPDIR", "RUST_BACKTRACE"];
/// Number of log lines that a failed test shows.
const TAIL_LINES: usize = 60;

/// A process to start.
#[derive(Debug)]
pub struct Spawn {
    name: String,
    command: Command,
    stop: Signal,
    unread: bool,
}

/// A running process with a temporary folder.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    stop: Signal,
    folder: Option<TempDir>,
    log: PathBuf,
}

impl Spawn {
    /// Prepares a process with this name in messages. The signal `stop` must end it cleanly.
    ///
    /// The kernel also sends `stop` when the thread that started the process ends, so that a killed test leaves no
    /// process behind.
    pub fn new(name: impl Into<String>, program: &Path, stop: Signal) -> Self {
        Self::on_core(name, program, stop, None)
    }

    /// Prepares a process that is bound to this core, if any; see [`Self::new`].
    pub fn on_core(name: impl Into<String>, program: &Path, stop: Signal, core: Option<usize>) -> Self {
        match core {
            None => Self::through(name, &[], program, stop),
            Some(core) => {
                let bound = ["taskset".into(), "--cpu-list".into(), core.to_string().into()];
                Self::through(name, &bound, program, stop)
            }
        }
    }

    /// Prepares a process that is started by another program, given by the arguments in `before`; see [`Self::new`].
    pub(crate) fn through(name: impl Into<String>, before: &[OsString], program: &Path, stop: Signal) -> Self {
        let mut words: Vec<OsString> = Vec::new();
        if let Some(setpriv) = need::find("setpriv") {
            words.extend([setpriv.into(), "--pdeathsig".into(), signal_name(stop).into()]);
        }
        words.extend_from_slice(before);
        words.push(program.into());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).env_clear();
        for kept in ENVIRONMENT_KEPT {
            command.envs(crate::environment::variable(kept).map(|value| (kept, value)));
        }
        Self {
            name: name.into(),
            command,
            stop,
            unread: false,
        }
    }

    /// Adds an argument.
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.command.arg(arg);
        self
    }

    /// Adds arguments.
    pub fn args<A: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.command.args(args);
        self
    }

    /// Sets a variable of its environment.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Closes the reading end of the process's standard output, so that every write to it fails, as after `| head -1`.
    /// The log then contains only standard error.
    pub fn unread(mut self) -> Self {
        self.unread = true;
        self
    }

    /// Starts the process. `folder` is removed with it.
    pub fn start(mut self, folder: TempDir) -> Process {
        // systemd names the folder for persistent data in this variable.
        self.command.env("STATE_DIRECTORY", folder.path().join("state"));
        let log = folder.path().join("log");
        let out = File::create(&log).expect("can create the log file");
        let err = out.try_clone().expect("can duplicate the handle of the log file");
        let out = if self.unread {
            let (_, unread) = io::pipe().expect("can create a pipe");
            Stdio::from(unread)
        } else {
            Stdio::from(out)
        };
        let child = self
            .command
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", self.name));
        Process {
            name: self.name,
            child,
            stop: self.stop,
            folder: Some(folder),
            log,
        }
    }
}

impl Process {
    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the temporary folder of the process.
    pub fn folder(&self) -> &Path {
        self.folder
            .as_ref()
            .expect("the folder exists as long as the process")
            .path()
    }

    /// Returns the output so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until `find` finds something in the log; panics with the end of the log if the process exits first.
    #[track_caller]
    pub fn wait_log<T>(&mut self, what: &str, max_wait: Duration, mut find: impl FnMut(&str) -> Option<T>) -> T {
        let what = format!("{what} of {}", self.name);
        let (found, _) = wait_for(&what, max_wait, || {
            let ended = self.exited();
            let found = find(&self.log());
            if found.is_none()
                && let Some(status) = ended
            {
                panic!("{} ended ({status}) before {what}:\n{}", self.name, tail(&self.log()));
            }
            found
        });
        found
    }

    /// Returns the exit status; `None` while the process runs.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("can get the status of the process")
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        if let Err(error) = send(&self.child, signal) {
            report::print_error(&format!("cannot send {signal:?} to {}: {error}", self.name));
        }
    }

    /// Kills the process and waits until it has ended.
    pub fn kill(&mut self) {
        if self.exited().is_none() {
            self.signal(Signal::KILL);
            let _ = self.child.wait();
        }
    }

    /// Waits until the process exits; panics after `max_wait`.
    #[track_caller]
    pub fn wait(&mut self, max_wait: Duration) -> ExitStatus {
        wait_for(&format!("the end of {}", self.name), max_wait, || self.exited()).0
    }

    /// Stops the process with SIGTERM, as a supervisor does, and waits until it exits.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait(WAIT_TIMEOUT)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            report::print_error(&format!(
                "--- last lines of the log of {} ---\n{}",
                self.name,
                tail(&self.log())
            ));
            // A crash leaves nothing in the log.
            if let Ok(Some(status)) = self.child.try_wait() {
                report::print_error(&format!("--- {} has ended: {status} ---", self.name));
            }
            if let Some(folder) = self.folder.take() {
                report::print_error(&format!("--- files are kept in {} ---", folder.keep().display()));
            }
        }
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = send(&self.child, self.stop);
            let began = evenkeel::sys::now();
            while matches!(self.child.try_wait(), Ok(None)) {
                if began.elapsed() > STOP_TIMEOUT {
                    let _ = self.child.kill();
                    let _ = self.child.wait();
                }
                crate::wait::pause(Duration::from_millis(2));
            }
        }
    }
}

fn send(child: &Child, signal: Signal) -> io::Result<()> {
    let pid = i32::try_from(child.id())
        .ok()
        .and_then(Pid::from_raw)
        .ok_or(io::ErrorKind::InvalidInput)?;
    kill_process(pid, signal)?;
    if signal == Signal::STOP {
        // On a busy machine, a thread may still answer a request after the signal was sent.
        waitid(
            WaitId::Pid(pid),
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )?;
    }
    Ok(())
}

fn signal_name(signal: Signal) -> &'static str {
    match signal {
        Signal::INT => "INT",
        Signal::QUIT => "QUIT",
        Signal::KILL => "KILL",
        _ => "TERM",
    }
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
