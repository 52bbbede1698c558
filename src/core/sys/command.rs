//! External commands that the settings of a peer name: running them, reading their output and terminating them. Health
//! checks, drivers and notifications use them.
//!
//! They run without a shell and without the environment of the peer. Each has a process group of its own, so a command
//! that takes too long or prints too much is terminated with all its child processes.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustix::fs::{Access, MemfdFlags, access, memfd_create};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::{sleep, sleep_until, timeout};

use super::blocking::spawn_blocking;
use super::priority::with_usual_priority;
use crate::model::bounds::{DRIVER_TEXT_BYTES_MAX, DRIVER_TEXTS_MAX};
use crate::model::{CommandName, sanitize_line};
use crate::settings::{
    DurationRange, ListOf, SectionReader, SettingType, Text, TextTable, ValueError, check_length, section,
};
use crate::sys;

/// Maximum bytes that a command may print, for standard output and standard error each.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// Interval between checks whether a terminated process group is gone.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time between SIGTERM and SIGKILL for a command that takes too long.
pub const ENDS_WITHIN: Duration = Duration::from_secs(5);
/// The longest timeout that the settings of a command can have.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// Maximum time to wait for the exit of a killed process group.
const KILL_TIME_MAX: Duration = Duration::from_secs(1);
/// Time for which output is still read after a command has exited, if a child process keeps the output open.
const READ_AFTER_END_FOR: Duration = Duration::from_millis(250);
/// The `PATH` of commands, unless their settings have another one.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

section! {
    /// A program with its arguments, environment and timeout.
    #[derive(Clone, Eq, PartialEq)]
    pub struct Program {
        /// Absolute path of a program, and its arguments. They are not interpreted by a shell.
        command: Vec<String> = Self::WORDS.default_empty(),
        /// Environment variables, in addition to `PATH`.
        environment: BTreeMap<String, String> = Self::ENVIRONMENT.default_empty(),
        /// Maximum run time of the command. After that, it is terminated with all processes that it started. Health
        /// checks also have their own `timeout`; the shorter one applies.
        timeout: Duration = DurationRange(Duration::from_millis(100), TIMEOUT_MAX).default("30s"),
    }
    check: Self::check
}

impl Program {
    /// Setting type for a command with its arguments, and for other lists of texts.
    pub const WORDS: ListOf<Text<String>> = ListOf(
        Text::new(
            "strings of at most 4096 bytes",
            |text| {
                if text.contains('\0') {
                    Err(ValueError::new("it contains a NUL character"))
                } else {
                    Ok(check_length(text, 0, DRIVER_TEXT_BYTES_MAX)?.to_owned())
                }
            },
            |text| format!("{text:?}"),
        ),
        DRIVER_TEXTS_MAX,
    );

    /// Setting type for environment variables.
    pub const ENVIRONMENT: TextTable<String> =
        TextTable::new("{ TOKEN = \"...\" }", DRIVER_TEXTS_MAX, DRIVER_TEXT_BYTES_MAX).secret();

    /// Checks the path of the program, which is in the key `command`.
    pub fn check(&self, s: &mut SectionReader<'_>) {
        let hint = "write command = [\"/usr/local/bin/program\", \"argument\"]";
        match self.command.first().map_or("", String::as_str) {
            "" => s.error("command", "it is missing", hint),
            path if !path.starts_with('/') => s.error("command", "the path of the program must be absolute", hint),
            path if !Path::new(path).is_file() => {
                s.warn(
                    "command",
                    format!("{path} does not exist, so every use of this command will fail"),
                );
            }
            _ => {}
        }
    }
}

/// Shows neither arguments nor values of environment variables, because they may be secret.
impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program")
            .field("path", &self.command.first())
            .field("environment", &self.environment.keys().collect::<Vec<_>>())
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// The reason why a command has no exit status.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CommandError {
    /// The command took longer than its timeout.
    #[error("it did not finish within {} s and was terminated", .0.as_secs_f32())]
    TimedOut(Duration),
    /// Any other failure, such as a program that cannot be started.
    #[error("{0}")]
    Failed(String),
}

impl From<String> for CommandError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl From<CommandError> for String {
    fn from(unended: CommandError) -> Self {
        unended.to_string()
    }
}

/// The exit status and the output of a command.
#[derive(Debug)]
pub struct CommandResult {
    /// Exit status of the command.
    pub status: ExitStatus,
    /// Bytes that the command wrote to standard output.
    pub stdout: Vec<u8>,
    /// Bytes that the command wrote to standard error.
    pub stderr: Vec<u8>,
}

impl CommandResult {
    /// Returns the last line of standard error that is not empty.
    pub fn last_stderr_line(&self) -> String {
        last_line(&self.stderr)
    }

    /// Returns the first line of standard output that is not empty.
    pub fn first_stdout_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.stdout);
        sanitize_line(text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default())
    }
}

impl Program {
    /// Returns the path of the program, or an error if there is none or it is not absolute.
    pub fn path(&self) -> Result<&str, String> {
        match self.command.first() {
            None => Err("no command is set".to_owned()),
            Some(program) if !program.starts_with('/') => Err(format!(
                "the command {program:?} is not an absolute path; write the full path of the program"
            )),
            Some(program) => Ok(program),
        }
    }

    /// Runs the program with `input` as its standard input, until it exits or its timeout ends it. `variables` has
    /// additional environment variables.
    ///
    /// If the future is dropped, the program keeps running, so that it does not leave its work half done.
    pub async fn run(&self, input: File, variables: &[(&str, &str)]) -> Result<CommandResult, CommandError> {
        wait_with_limits(self.start(input, variables)?, self.timeout).await
    }

    fn start(&self, input: File, variables: &[(&str, &str)]) -> Result<Child, String> {
        let mut command = Command::new(self.path()?);
        command
            .args(&self.command[1..])
            .env_clear()
            .env("PATH", PATH)
            .envs(variables.iter().copied())
            .envs(&self.environment)
            .current_dir("/")
            .process_group(0)
            .stdin(Stdio::from(input))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        let child =
            with_usual_priority(|| command.spawn()).map_err(|error| format!("it cannot be started: {error}"))?;
        // The command holds a copy of the input file, and with it any lock on that file.
        drop(command);
        Ok(child)
    }

    /// Runs the program with these bytes as its standard input. `variables` has additional environment variables; those
    /// of the settings take precedence.
    ///
    /// If the future is dropped, the program is killed with its process group, because nothing needs its result.
    pub async fn run_with(&self, input: Vec<u8>, variables: &[(&str, &str)]) -> Result<CommandResult, CommandError> {
        let file = run_blocking(move || fill_file(create_memory_file()?, &input)).await;
        let file = file.map_err(|error| format!("its input cannot be written: {error}"))?;

        let child = self.start(file, variables)?;
        let mut kill_on_drop = KillOnDrop(process_group(&child));
        let ended = wait_with_limits(child, self.timeout).await;
        kill_on_drop.0 = None;
        ended
    }

    /// Checks that the program exists and is executable.
    pub async fn check_executable(&self) -> Result<(), String> {
        let path = self.path()?.to_owned();
        let shown = path.clone();
        let access_check = run_blocking(move || {
            if Path::new(&path).is_dir() {
                return Err(Errno::ISDIR.into());
            }
            access(path, Access::EXEC_OK).map_err(io::Error::from)
        });
        access_check
            .await
            .map_err(|error| format!("{shown} cannot be run: {error}"))
    }
}

/// The commands in the settings of a peer. All clones share the same commands, and a reload replaces them.
#[derive(Clone, Debug, Default)]
pub struct Commands(Arc<ArcSwap<BTreeMap<CommandName, Program>>>);

impl Commands {
    /// Replaces all commands.
    pub fn set(&self, commands: BTreeMap<CommandName, Program>) {
        self.0.store(Arc::new(commands));
    }

    /// Returns the command with this name.
    pub fn get(&self, name: &str) -> Option<Program> {
        self.0.load().get(name).cloned()
    }
}

/// Creates an anonymous file in memory, which is freed when its last descriptor is closed.
pub fn create_memory_file() -> io::Result<File> {
    Ok(File::from(memfd_create(c"evenkeel-input", MemfdFlags::CLOEXEC)?))
}

/// Replaces the content of a file and rewinds the file for reading. It is written in place, so that a lock on it stays.
pub fn fill_file(mut file: File, content: &[u8]) -> io::Result<File> {
    file.set_len(0)?;
    file.rewind()?;
    file.write_all(content)?;
    file.rewind()?;
    Ok(file)
}

/// Kills the process group of a command when it is dropped, unless the group was taken out before.
struct KillOnDrop(Option<Pid>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may be gone already. Its id is not reused before the process has been waited for.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

fn process_group(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw)
}

/// Waits for a command to exit, and terminates it if it takes too long or prints too much.
async fn wait_with_limits(mut child: Child, limit: Duration) -> Result<CommandResult, CommandError> {
    let group = process_group(&child);
    let mut stdout = OutputReader::new(child.stdout.take());
    let mut stderr = OutputReader::new(child.stderr.take());
    let mut deadline = sys::now() + limit;
    let mut status = None;

    let outcome = loop {
        tokio::select! {
            read = stdout.read_some() => if read.is_err() { break Err(output_limit_error("standard output")) },
            read = stderr.read_some() => if read.is_err() { break Err(output_limit_error("standard error")) },
            ended = child.wait(), if status.is_none() => {
                status = Some(ended.map_err(|error| format!("its exit status cannot be read: {error}"))?);
                // A process that the command started may keep the output open, so read only a little longer.
                deadline = sys::now() + READ_AFTER_END_FOR;
            }
            () = sleep_until(deadline.into()) => match status {
                Some(status) => break Ok(status),
                None => break Err(CommandError::TimedOut(limit)),
            },
        }

        let is_output_closed = stdout.stream.is_none() && stderr.stream.is_none();
        if is_output_closed && let Some(status) = status {
            break Ok(status);
        }
    };

    match outcome {
        Ok(status) => Ok(CommandResult {
            status,
            stdout: stdout.read,
            stderr: stderr.read,
        }),
        Err(exceeded_limit) => {
            terminate_group(&mut child, group, stdout, stderr).await;
            Err(exceeded_limit)
        }
    }
}

fn output_limit_error(stream: &str) -> CommandError {
    CommandError::Failed(format!(
        "it wrote more than {} KiB to {stream} and was terminated",
        OUTPUT_BYTES_MAX / 1024
    ))
}

/// Terminates the process group of a command with SIGTERM, and kills it after [`ENDS_WITHIN`] if it is still there.
async fn terminate_group(
    child: &mut Child,
    group: Option<Pid>,
    mut stdout: OutputReader<ChildStdout>,
    mut stderr: OutputReader<ChildStderr>,
) {
    let Some(group) = group else { return };
    let _ = kill_process_group(group, Signal::TERM);

    let until = sys::now() + ENDS_WITHIN;
    // The output is read while the command shuts down. Otherwise the command could block on a full pipe.
    let discard_output_forever = async { tokio::join!(stdout.discard_all(), stderr.discard_all()) };
    let ended_in_time = tokio::select! {
        () = wait_group_ended(child, group) => true,
        _ = discard_output_forever => false,
        () = sleep_until(until.into()) => false,
    };

    if !ended_in_time {
        let _ = kill_process_group(group, Signal::KILL);
        let _ = timeout(KILL_TIME_MAX, wait_group_ended(child, group)).await;
    }
}

/// Waits until no process of a command's group is left. Its id is not reused before.
async fn wait_group_ended(child: &mut Child, group: Pid) {
    while test_kill_process_group(group) != Err(Errno::SRCH) {
        let _ = child.try_wait();
        // The first process of a container inherits the others when the command has ended, and has to reap them too.
        while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
        sleep(EXIT_CHECK_INTERVAL).await;
    }
}

/// The output of a command so far.
struct OutputReader<T> {
    /// The open stream; `None` after it was closed.
    stream: Option<T>,
    read: Vec<u8>,
}

impl<T: AsyncRead + Unpin> OutputReader<T> {
    fn new(stream: Option<T>) -> Self {
        Self {
            stream,
            read: Vec::new(),
        }
    }

    /// Waits for output and appends it. Returns an error if the output exceeds its limit. Safe to cancel.
    async fn read_some(&mut self) -> Result<(), ()> {
        let Some(stream) = &mut self.stream else {
            return std::future::pending().await;
        };
        let mut buffer = [0; 4 * 1024];
        match stream.read(&mut buffer).await {
            Ok(0) | Err(_) => self.stream = None,
            Ok(length) => self.read.extend_from_slice(&buffer[..length]),
        }
        if self.read.len() > OUTPUT_BYTES_MAX {
            Err(())
        } else {
            Ok(())
        }
    }

    /// Reads and discards all output. Never returns.
    async fn discard_all(&mut self) {
        loop {
            self.read.clear();
            let _ = self.read_some().await;
        }
    }
}

/// Returns the last line that is not empty.
fn last_line(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    sanitize_line(
        text.lines()
            .rev()
            .find(|line| !line.trim().is_empty())
            .unwrap_or_default(),
    )
}

/// Runs blocking work on a thread that may block.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(script: &str, timeout: Duration) -> Program {
        let command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        Program {
            command,
            environment: [("OWN".to_owned(), "1".to_owned())].into(),
            timeout,
        }
    }

    #[tokio::test]
    async fn a_command_gets_its_input_and_only_its_own_environment() {
        let script = "cat; echo \"$OWN $MORE ${CARGO_PKG_NAME:-none}\"; echo no >&2; exit 3";
        let more = [("MORE", "2"), ("OWN", "weaker")];
        let output = program(script, Duration::from_secs(60))
            .run_with(b"in ".to_vec(), &more)
            .await
            .unwrap();
        assert_eq!(
            (output.first_stdout_line().as_str(), output.last_stderr_line().as_str()),
            ("in 1 2 none", "no")
        );
        assert_eq!(output.status.code(), Some(3));
    }

    #[tokio::test]
    async fn a_command_is_stopped_after_its_timeout() {
        let slow = program("sleep 600 & sleep 600", Duration::from_millis(50));
        let error = slow.run_with(Vec::new(), &[]).await.unwrap_err();
        assert_eq!(error, CommandError::TimedOut(Duration::from_millis(50)));
    }

    #[tokio::test]
    async fn a_canceled_command_is_killed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("id");
        let slow = program(
            &format!("echo $$ > {}; sleep 600", file.display()),
            Duration::from_secs(600),
        );
        let started = async {
            while !std::fs::read_to_string(&file).is_ok_and(|id| id.ends_with('\n')) {
                sleep(EXIT_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            output = slow.run_with(Vec::new(), &[]) => panic!("{output:?}"),
            () = started => {}
        }
        let id = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
        let group = Pid::from_raw(id).unwrap();
        while test_kill_process_group(group) != Err(Errno::SRCH) {
            sleep(EXIT_CHECK_INTERVAL).await;
        }
    }

    #[tokio::test]
    async fn invalid_programs_are_detected_before_they_run() {
        let program_at = |path: &str| Program {
            command: vec![path.to_owned()],
            ..program("", Duration::ZERO)
        };
        assert_eq!(program_at("/bin/sh").check_executable().await, Ok(()));
        for (path, expected) in [
            ("sh", "not an absolute path"),
            ("/no/such", "cannot be run"),
            ("/tmp", "cannot be run"),
        ] {
            let error = program_at(path).check_executable().await.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
