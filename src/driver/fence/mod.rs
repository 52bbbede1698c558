//! The fence of a node: the state that an executor keeps on disk, and the decisions that follow from it.
//!
//! [`Fence`] has the state and decides, without files, clock or drivers. [`FenceFile`] is its file. It begins with
//! eight bytes for the type and version, the length, and the first eight bytes of the SHA-256 of the rest. The rest is
//! JSON, so that a later version can add fields to results. If the file is missing, truncated or damaged, the state is
//! unknown. The executor then asks a leader, and never assumes that the node is unchanged.
//!
//! The highest term is stored apart from the plan. A request of a later term raises it even if its effect cannot start
//! yet, so that no effect of an earlier term starts after that.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use evenkeel_core::model::bounds::{HOST_BYTES_MAX, WORDS_CHARS_MAX};
use evenkeel_core::model::{NodeAddress, NodeId, PlanId, Term, ValueHash, sanitize_line};
use evenkeel_core::sys::{DurableError, DurableFile};
use serde::{Deserialize, Serialize};

use super::effect::{DriverAction, Effect, EffectError, EffectResult};
use super::order::ExecutorResponse;

/// Maximum size of an address in bytes: a scheme, a host and a port.
const ADDRESS_BYTES_MAX: usize = HOST_BYTES_MAX + 32;
/// Maximum size of the JSON part of a file, in bytes.
const BODY_BYTES_MAX: usize = 16 * 1024;

const MAGIC: [u8; 8] = *b"ekfence1";
const HEAD_BYTES: usize = MAGIC.len() + 4 + 8;

// A character has at most four bytes, also in JSON. Characters with a longer JSON form are replaced before they are
// stored.
const _: () = assert!(
    DriverAction::ALL.len() * (4 * WORDS_CHARS_MAX + ADDRESS_BYTES_MAX + 64) + 512 <= BODY_BYTES_MAX,
    "a full record fits"
);

/// The fencing state of one node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Fence {
    /// Id of the node. It detects a file that was copied to the name of another node.
    node: NodeId,
    /// The highest term of all requests.
    term: Term,
    /// The latest plan of which an effect was started.
    plan: Option<FencedPlan>,
}

/// The state of a plan on this executor.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
struct FencedPlan {
    #[serde(rename = "intent")]
    plan_id: PlanId,
    steps: BTreeMap<DriverAction, ActionStatus>,
}

/// The state of one action of a plan.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
enum ActionStatus {
    /// The driver was called, or was about to be.
    Begun,
    Done(EffectResult),
    Failed(EffectError),
}

/// The decision about a request for an effect.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FenceDecision {
    /// Call the driver, after [`Fence::record_start`] is on disk.
    Run {
        /// True if the effect was started before, and it is unknown how much of it was done.
        again: bool,
    },
    /// Send this response without calling the driver.
    Respond(ExecutorResponse),
}

/// The reason why a file has no valid fence.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum FenceError {
    /// The file has another type or version.
    #[error("it has another type or version")]
    Foreign,
    /// The size does not match the length in the file, or exceeds the maximum.
    #[error("its length of {0} bytes is wrong")]
    Length(usize),
    /// The content has changed since it was written.
    #[error("its checksum is wrong")]
    Checksum,
    /// The checksum is correct, but the content is invalid.
    #[error("its content cannot be read: {0}")]
    Content(String),
    /// The file belongs to another node.
    #[error("it belongs to node {0}")]
    Node(NodeId),
    /// The content is inconsistent.
    #[error("its content is inconsistent")]
    Contradiction,
    /// The content is too large for a file.
    #[error("it is too large: {0} bytes")]
    TooLong(usize),
}

impl Fence {
    /// Creates the fence of a node whose state is unknown, after the leader of this term has confirmed it.
    pub(crate) fn new(node: NodeId, term: Term) -> Self {
        Self { node, term, plan: None }
    }

    /// Returns the id of the node.
    pub(crate) fn node(&self) -> &NodeId {
        &self.node
    }

    /// Returns the highest term of all requests for the node.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Notes a request of this term. An earlier term changes nothing.
    pub(crate) fn raise_term(&mut self, term: Term) {
        self.term = self.term.max(term);
    }

    /// Returns the response to a request that is too old.
    pub(crate) fn stale_response(&self) -> ExecutorResponse {
        ExecutorResponse::Stale {
            term: self.term,
            plan_id: self.plan.as_ref().map(|plan| plan.plan_id),
        }
    }

    /// Decides about an effect. Call [`Fence::raise_term`] before. `is_busy` is true if an effect is running that
    /// excludes this one.
    ///
    /// Even then, a known result is returned, but nothing is started.
    pub(crate) fn decide_effect(&self, effect: &Effect, is_busy: bool) -> FenceDecision {
        let is_late = self.plan.as_ref().is_some_and(|plan| effect.plan_id < plan.plan_id);
        if effect.term < self.term || is_late {
            return FenceDecision::Respond(self.stale_response());
        }

        let plan = self.plan.as_ref().filter(|plan| plan.plan_id == effect.plan_id);
        if let Some(response) = plan.and_then(|plan| plan.known_response(effect.action)) {
            return FenceDecision::Respond(response);
        }
        if is_busy {
            return FenceDecision::Respond(ExecutorResponse::Running);
        }
        FenceDecision::Run {
            again: plan.is_some_and(|plan| plan.steps.contains_key(&effect.action)),
        }
    }

    /// Notes that the driver is about to be called. A later plan replaces the previous one. Probes are not noted,
    /// because they change nothing and may be repeated.
    pub(crate) fn record_start(&mut self, plan_id: PlanId, action: DriverAction) {
        if action == DriverAction::Probe {
            return;
        }
        let plan = self.plan.take().filter(|plan| plan.plan_id == plan_id);
        let mut plan = plan.unwrap_or(FencedPlan {
            plan_id,
            steps: BTreeMap::new(),
        });
        plan.steps.insert(action, ActionStatus::Begun);
        self.plan = Some(plan);
    }

    /// Notes the result of an action.
    pub(crate) fn record_result(
        &mut self,
        plan_id: PlanId,
        action: DriverAction,
        outcome: &Result<EffectResult, EffectError>,
    ) {
        let step = match outcome {
            Ok(done) => ActionStatus::Done(done.clone()),
            Err(failed) => ActionStatus::Failed(failed.clone()),
        };
        let fenced_plan = self.plan.as_mut().filter(|plan| plan.plan_id == plan_id);
        // A probe was not noted at its start, so its result is not noted either.
        if let Some(recorded) = fenced_plan.and_then(|plan| plan.steps.get_mut(&action)) {
            *recorded = step;
        }
    }

    /// Returns true if a plan started the node and it no longer exists. Its id is never used again, so the file can be
    /// removed: a late request then finds no fence, and is rejected unless its sender is still the leader.
    fn is_removable(&self) -> bool {
        let Some(plan) = &self.plan else { return false };
        let is_done = |action| matches!(plan.steps.get(&action), Some(ActionStatus::Done(_)));
        is_done(DriverAction::Stop) || (plan.steps.contains_key(&DriverAction::Start) && is_done(DriverAction::Undo))
    }

    fn is_consistent(&self) -> bool {
        let whole = |plan: &FencedPlan| !plan.steps.is_empty() && !plan.steps.contains_key(&DriverAction::Probe);
        self.plan.as_ref().is_none_or(whole)
    }

    /// Encodes the content of the file.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, FenceError> {
        Self::add_header(&serde_json::to_vec(self).map_err(|error| FenceError::Content(error.to_string()))?)
    }

    /// Adds the header with the length and checksum to a body.
    pub(crate) fn add_header(body: &[u8]) -> Result<Vec<u8>, FenceError> {
        let length = match u32::try_from(body.len()) {
            Ok(length) if body.len() <= BODY_BYTES_MAX => length,
            _ => return Err(FenceError::TooLong(body.len())),
        };
        Ok([&MAGIC[..], &length.to_be_bytes(), &checksum(body), body].concat())
    }

    /// Decodes the file of this node.
    pub(crate) fn decode(node: &NodeId, file: &[u8]) -> Result<Self, FenceError> {
        let Some((head, body)) = file.split_at_checked(HEAD_BYTES) else {
            return Err(FenceError::Length(file.len()));
        };
        if !head.starts_with(&MAGIC) {
            return Err(FenceError::Foreign);
        }

        let (stored_length, stored_checksum) = head[MAGIC.len()..].split_at(size_of::<u32>());
        let length = u32::try_from(body.len()).unwrap_or(0);
        if body.len() > BODY_BYTES_MAX || *stored_length != length.to_be_bytes() {
            return Err(FenceError::Length(file.len()));
        }
        if *stored_checksum != checksum(body) {
            return Err(FenceError::Checksum);
        }

        let fence: Self = serde_json::from_slice(body).map_err(|error| FenceError::Content(error.to_string()))?;
        if fence.node != *node {
            Err(FenceError::Node(fence.node))
        } else if !fence.is_consistent() {
            Err(FenceError::Contradiction)
        } else {
            Ok(fence)
        }
    }
}

impl FencedPlan {
    /// Returns the response for an action that must not run again. Returns `None` if the action may run, or is running.
    fn known_response(&self, action: DriverAction) -> Option<ExecutorResponse> {
        if let Some(why) = self.exclusion_reason(action) {
            return Some(ExecutorResponse::Failed {
                why: format!("{why}, so it is too late for action {action} of plan {}", self.plan_id),
            });
        }
        match self.steps.get(&action)? {
            ActionStatus::Begun => None,
            ActionStatus::Done(done) => Some(ExecutorResponse::Done(done.clone())),
            ActionStatus::Failed(_) if is_retryable(action) => None,
            ActionStatus::Failed(failed) => Some(ExecutorResponse::Failed {
                why: failed.why.clone(),
            }),
        }
    }

    /// Returns the reason why an action is no longer possible, because another action of the plan excludes it. A
    /// delayed request may arrive after that.
    fn exclusion_reason(&self, action: DriverAction) -> Option<&'static str> {
        let was_requested = |action| self.steps.contains_key(&action);
        let is_known = |step: &ActionStatus| *step != ActionStatus::Begun;
        match action {
            DriverAction::Switch | DriverAction::Start | DriverAction::Finish if was_requested(DriverAction::Undo) => {
                Some("the plan was rolled back")
            }
            DriverAction::Start if was_requested(DriverAction::Stop) => Some("the node was stopped"),
            DriverAction::Switch
                if was_requested(DriverAction::Finish) && !self.steps.get(&action).is_some_and(is_known) =>
            {
                Some("the plan was finished")
            }
            DriverAction::Undo if matches!(self.steps.get(&DriverAction::Finish), Some(ActionStatus::Done(_))) => {
                Some("the plan was finished")
            }
            _ => None,
        }
    }
}

/// Returns true if an action may be retried after a failure. A failed change needs a new plan. A cleanup must succeed
/// at some point, and only does what was already decided.
pub(crate) fn is_retryable(action: DriverAction) -> bool {
    matches!(action, DriverAction::Undo | DriverAction::Finish | DriverAction::Stop)
}

/// Prepares the result of a driver for storage and responses: texts become a single line of limited length without
/// secrets, and the address must be valid.
pub(crate) fn sanitize_result(
    outcome: Result<EffectResult, EffectError>,
    secrets: &[String],
) -> Result<EffectResult, EffectError> {
    let sanitize = |text: &str| sanitize_line(&remove_secrets(text, secrets));
    match outcome {
        Ok(EffectResult { address, note }) => {
            let address = address.map(|text| normalize_node_address(&text)).transpose()?;
            Ok(EffectResult {
                address,
                note: sanitize(&note),
            })
        }
        Err(EffectError { why }) => Err(EffectError::new(sanitize(&why))),
    }
}

/// Replaces secrets in a text, beginning with the longest, because one may contain another. Very short secrets stay,
/// because they would match parts of common words.
pub(crate) fn remove_secrets(text: &str, secrets: &[String]) -> String {
    const SECRET_BYTES_MIN: usize = 6;
    let mut secrets: Vec<&String> = secrets
        .iter()
        .filter(|secret| secret.len() >= SECRET_BYTES_MIN)
        .collect();
    secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.iter().fold(text.to_owned(), |text, secret| {
        text.replace(secret.as_str(), "(secret)")
    })
}

fn normalize_node_address(text: &str) -> Result<String, EffectError> {
    match text.parse::<NodeAddress>() {
        Ok(address) => Ok(address.to_string()),
        Err(error) => Err(EffectError::new(sanitize_line(&format!(
            "the driver returned an invalid address: {error}"
        )))),
    }
}

/// The file with the fence of a node. Its methods block, so call them on a thread that may block.
#[derive(Debug)]
pub(crate) struct FenceFile {
    node: NodeId,
    folder: PathBuf,
    file: DurableFile,
}

impl FenceFile {
    /// Returns the file of a node in this folder.
    ///
    /// All names have the same ending. So the temporary or damaged file of node `a` is never that of a node `a.new`.
    pub(crate) fn new(folder: &Path, node: &NodeId) -> Self {
        let file = DurableFile::new(folder, &format!("fence-{node}.record"), HEAD_BYTES + BODY_BYTES_MAX);
        Self {
            node: node.clone(),
            folder: folder.to_owned(),
            file,
        }
    }

    /// Reads the fence. Returns `None` if there is no file, or if it was damaged and has been renamed.
    ///
    /// An error means that the disk fails, or that no file descriptor is free. It says nothing about the content.
    pub(crate) fn read(&self) -> Result<Option<Fence>, String> {
        let damage = match self.file.read() {
            Ok(None) => return Ok(None),
            Ok(Some(bytes)) => match Fence::decode(&self.node, &bytes) {
                Ok(fence) => return Ok(Some(fence)),
                Err(error) => error.to_string(),
            },
            Err(error @ DurableError::TooLong { .. }) => error.to_string(),
            Err(error) => {
                return Err(format!(
                    "{error}; if this error persists, remove the file, and this peer gets its content from the leader"
                ));
            }
        };

        let mut aside = self.file.path().as_os_str().to_owned();
        aside.push(".damaged");
        let moved = fs::rename(self.file.path(), &aside);
        tracing::error!(
            node = %self.node,
            file = %self.file.path().display(),
            damage,
            put_aside = moved.is_ok(),
            "The plan state of a node is damaged. This peer gets the current term from the leader."
        );
        Ok(None)
    }

    /// Writes the fence. It is on disk when this returns.
    pub(crate) fn write(&self, fence: &Fence) -> Result<(), String> {
        let bytes = fence
            .encode()
            .map_err(|error| format!("{}: {error}", self.file.path().display()))?;
        // If the folder cannot be created, the write reports the error.
        let _ = DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
        self.file.replace(&bytes).map_err(|error| error.to_string())
    }
}

fn checksum(body: &[u8]) -> [u8; 8] {
    let mut first = [0; 8];
    first.copy_from_slice(&ValueHash::of(body).bytes()[..8]);
    first
}

/// Removes the files of nodes that a plan started and that no longer exist, if they are older than `older_than`. Also
/// removes their command files in `command_folders`. Returns the number of nodes. This blocks.
pub(crate) fn remove_files_of_gone_nodes(folder: &Path, older_than: Duration, command_folders: &[PathBuf]) -> usize {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };

    let mut removed = 0;
    for entry in entries.filter_map(Result::ok) {
        let path = entry.path();
        let Some(node) = node_of_fence_file(&path) else {
            continue;
        };
        if !is_unmodified_for(&path, older_than) {
            continue;
        }
        let is_removable = matches!(FenceFile::new(folder, &node).read(), Ok(Some(fence)) if fence.is_removable());
        if !is_removable {
            continue;
        }
        let Ok(()) = fs::remove_file(&path) else { continue };
        removed += 1;

        for command_folder in command_folders {
            // The file exists only if a command has run for the node.
            let _ = fs::remove_file(command_folder.join(format!("command-{node}.json")));
        }
    }
    removed
}

/// Returns the node of a file named `fence-NODE.record`, or `None` for any other file.
fn node_of_fence_file(path: &Path) -> Option<NodeId> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix("fence-")?.strip_suffix(".record")?.parse().ok()
}

/// Returns true if the file was last modified at least `min_age` ago, and false if its age is unknown.
fn is_unmodified_for(path: &Path, min_age: Duration) -> bool {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age >= min_age))
}

#[cfg(test)]
pub(crate) mod samples;
#[cfg(test)]
mod tests;
