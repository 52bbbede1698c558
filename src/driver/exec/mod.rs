//! A driver that runs a command for each effect. The command gets the effect as a JSON object on its standard input,
//! and prints the result as a JSON object on its standard output.
//!
//! A command that is killed halfway leaves a node half moved. So only its timeout ends it, and it keeps running when
//! its peer exits. No second command for the same node may start beside it after a restart of the peer. Therefore its
//! standard input is a file, one for each node, with an exclusive lock (flock). The lock belongs to the open file and
//! not to this process. It lasts while the command, or any process that inherited its standard input, has the file
//! open. So there is no need to store a process id, which another process could get later.
//!
//! This has consequences for commands. Processes that a command leaves running, such as a server, must have another
//! standard input, or no later command for that node can start. A shell does this for processes that it starts with
//! `&`. A command that closes or replaces its own standard input releases the lock while it is still running.
//!
//! `exec/locate.rs` asks commands that support it where their nodes are.

mod locate;

use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use evenkeel_core::model::{NodeAddress, NodeId, sanitize_line};
use evenkeel_core::sys::command::{CommandResult, Program, create_memory_file, fill_file, run_blocking};
use evenkeel_core::sys::{self, NameResolver};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::Deserialize;
use tokio::time::sleep;

use self::locate::Locator;
use super::effect::{Driver, DriverAction, Effect, EffectError, EffectResult, NodeUsage};
use super::location::ContainerLocation;
use super::server_probe::{PROBE_TIMEOUT, ProbeGuard, ServerProber};

/// Folder of the files that lock nodes, inside the data folder of a peer.
pub const NODE_LOCKS_FOLDER: &str = "driver/exec";

/// Maximum size of an effect as JSON, in bytes.
const INPUT_BYTES_MAX: usize = 256 * 1024;
/// Maximum timeout. Longer ones are reduced to this.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Interval between attempts to lock a file.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Settings of a driver that runs a command for each action.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ExecSettings {
    /// The command. If an earlier one for the same node is still running, the new one waits for up to its timeout. So
    /// an effect may take twice as long as the timeout.
    pub program: Program,
    /// True if the command supports [`DriverAction::Probe`]. Otherwise, a probe is a TCP connection to the server, if
    /// it has a port.
    pub probes: bool,
    /// True if the command supports the action `locate`, which lists the nodes that it runs with their current
    /// addresses.
    pub locates: bool,
    /// Folder of the files that commands get as their standard input. It is created when needed. Drivers with the same
    /// folder never run commands for the same node at the same time.
    pub folder: PathBuf,
}

/// Runs a command for each effect.
pub struct Exec {
    settings: ExecSettings,
    prober: ServerProber,
    locator: Locator,
}

impl fmt::Debug for Exec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

/// The output of a command, which may also be empty. Unknown fields are rejected, because a misspelled `address` would
/// be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with address, note or error")]
struct CommandOutput {
    address: Option<String>,
    note: Option<String>,
    error: Option<String>,
}

impl Exec {
    /// Creates a driver. The settings are not checked here, but by each effect and by [`Driver::usage`].
    pub fn new(mut settings: ExecSettings) -> Self {
        settings.program.timeout = settings.program.timeout.min(TIMEOUT_MAX);
        Self {
            settings,
            prober: ServerProber::new(NameResolver::from_system_files()),
            locator: Locator::default(),
        }
    }

    /// Limits the addresses to which probes connect.
    pub(crate) fn with_probe_guard(mut self, guard: Arc<ProbeGuard>) -> Self {
        self.prober.set_guard(guard);
        self
    }

    async fn run_command(&self, effect: &Effect) -> Result<EffectResult, String> {
        let program = &self.settings.program;
        program.path()?;
        let input = serde_json::to_vec(effect)
            .map_err(|error| format!("cannot encode the input of the command as JSON: {error}"))?;
        if input.len() > INPUT_BYTES_MAX {
            return Err(format!(
                "the input of the command has {} bytes; the maximum is {INPUT_BYTES_MAX}",
                input.len()
            ));
        }

        // A probe changes nothing, so it needs no lock.
        let file = match effect.action {
            DriverAction::Probe => create_memory_file()
                .map_err(|error| format!("cannot create the input of the command in memory: {error}"))?,
            _ => self.lock_node_file(&effect.node.id).await?,
        };
        let file = run_blocking(move || fill_file(file, &input))
            .await
            .map_err(|error| format!("cannot write the input of the command: {error}"))?;

        parse_outcome(&program.run(file, &[]).await?)
    }

    /// Waits until no other command uses the file of the node, and returns the locked file. Closing it releases the
    /// lock.
    async fn lock_node_file(&self, node: &NodeId) -> Result<File, String> {
        let path = node_file(&self.settings.folder, node);
        let limit = self.settings.program.timeout;
        lock_file(&path, limit).await?.ok_or_else(|| {
            format!(
                "an earlier command for this node, or a process that it started, still has {} open after {} s; \
                 no other command is started until it exits; wait, or stop it",
                path.display(),
                limit.as_secs_f32()
            )
        })
    }
}

#[async_trait]
impl Driver for Exec {
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        if effect.action == DriverAction::Probe && !self.settings.probes {
            return self.prober.probe(effect.to.as_ref(), PROBE_TIMEOUT).await;
        }
        let outcome = self.run_command(effect).await;
        if effect.action != DriverAction::Probe {
            self.locator.locate_soon();
        }
        outcome.map_err(|why| {
            let program = self.settings.program.command.first().map_or("", String::as_str);
            EffectError::new(sanitize_line(&format!(
                "command {program}, called to {} node {}: {why}",
                effect.action, effect.node.id
            )))
        })
    }

    fn secrets(&self, _: &Effect) -> Vec<String> {
        self.settings.program.environment.values().cloned().collect()
    }

    /// Checks that the command can be run, and returns the nodes that it located last.
    async fn usage(&self) -> Result<Vec<NodeUsage>, EffectError> {
        self.settings
            .program
            .check_executable()
            .await
            .map_err(|why| EffectError::new(sanitize_line(&why)))?;
        self.locator.latest_nodes()
    }

    fn can_locate(&self) -> bool {
        self.settings.locates
    }

    fn locate_soon(&self) {
        self.locator.locate_soon();
    }

    async fn watch_locations(&self, publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync)) {
        if !self.settings.locates {
            std::future::pending::<()>().await;
        }
        self.locator.watch_nodes(&self.settings.program, publish).await;
    }
}

/// Returns the path of the file that is locked during an action on a node.
pub(crate) fn node_file(folder: &Path, node: &NodeId) -> PathBuf {
    folder.join(format!("command-{node}.json"))
}

/// Waits for the lock of a file. Returns `None` if the file is still locked after `limit`.
pub(crate) async fn lock_file(path: &Path, limit: Duration) -> Result<Option<File>, String> {
    let until = sys::now() + limit;
    loop {
        let tried = path.to_owned();
        let locked = run_blocking(move || try_lock_file(&tried)).await;
        let file = locked.map_err(|error| format!("cannot lock {}: {error}", path.display()))?;
        if file.is_some() || sys::now() >= until {
            return Ok(file);
        }
        sleep(LOCK_RETRY_INTERVAL).await;
    }
}

/// Opens and locks a file. Returns `None` if another process has the lock.
fn try_lock_file(path: &Path) -> io::Result<Option<File>> {
    if let Some(folder) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    }

    // The content belongs to the process that has the lock, so it is not changed before.
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Converts the exit status and the output of a command to the result of the effect.
fn parse_outcome(ended: &CommandResult) -> Result<EffectResult, String> {
    let printed = ended.stdout.trim_ascii();
    let output = serde_json::from_slice::<CommandOutput>(printed);
    if !ended.status.success() {
        return Err(describe_failure(ended, output.ok().and_then(|output| output.error)));
    }
    if printed.is_empty() {
        return Ok(EffectResult::default());
    }

    let CommandOutput { address, note, error } =
        output.map_err(|error| format!("it succeeded, but its output is not the expected JSON: {error}"))?;
    if let Some(error) = error {
        return Err(describe_reported_error(error));
    }

    let address = address
        .map(|text| text.parse::<NodeAddress>())
        .transpose()
        .map_err(|error| format!("it succeeded, but printed an invalid address: {error}"))?;
    Ok(EffectResult {
        address: address.map(|address| address.to_string()),
        note: sanitize_line(&note.unwrap_or_default()),
    })
}

/// Describes the `error` that a command printed although its exit status is a success.
fn describe_reported_error(error: String) -> String {
    if error.trim().is_empty() {
        "it reported a failure without a reason".to_owned()
    } else {
        error
    }
}

/// Describes why a command has failed: by the `error` that it printed, or else by its last line on standard error.
fn describe_failure(ended: &CommandResult, error: Option<String>) -> String {
    let status = ended.status;
    let complaint = error.unwrap_or_else(|| ended.last_stderr_line());
    if complaint.is_empty() {
        status.to_string()
    } else {
        format!("{status}: {complaint}")
    }
}

#[cfg(test)]
mod tests;
