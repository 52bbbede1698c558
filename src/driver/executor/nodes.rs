//! The nodes that requests were about recently: their state in memory, and the results that wait for a caller.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use evenkeel_core::model::{NodeId, Term};
use evenkeel_core::sys;
use tokio::sync::Mutex;

use super::super::fence::Fence;
use super::running_effect::{EffectKey, RunningEffect};

/// Maximum number of nodes whose state is kept in memory.
pub(super) const NODES_REMEMBERED_MAX: usize = 1_024;
/// Maximum number of results per node that wait to be returned once.
pub(super) const UNDELIVERED_MAX: usize = 16;
/// Time for which these results are kept. An older probe says nothing about the current state.
pub(super) const UNDELIVERED_FOR: Duration = Duration::from_secs(30);

/// The state of recently used nodes, each with the number of the last request for it.
#[derive(Debug, Default)]
pub(super) struct ExecutorNodeStates {
    pub(super) nodes: BTreeMap<NodeId, (u64, Arc<Mutex<ExecutorNodeState>>)>,
    orders: u64,
}

/// The state of one node. Its lock is held while a request for the node is processed.
#[derive(Debug, Default)]
pub(super) struct ExecutorNodeState {
    pub(super) memory: FenceState,
    pub(super) current: Option<Arc<RunningEffect>>,
    pub(super) probes: Vec<Arc<RunningEffect>>,
    pub(super) undelivered: VecDeque<Arc<RunningEffect>>,
}

#[derive(Debug, Default)]
pub(super) enum FenceState {
    /// The file was not read yet.
    #[default]
    Unread,
    /// There is no readable file.
    Lost {
        challenge: u64,
        /// The highest term that received the challenge. A later term gets a new one.
        challenged_term: Option<Term>,
    },
    /// The fence. `on_disk` is false if its last change could not be written.
    Whole { fence: Fence, on_disk: bool },
}

impl ExecutorNodeStates {
    /// Returns the state of a node. If there are too many, the least recently used one is removed. Returns `None` if
    /// all of them are still needed.
    pub(super) fn get_or_create(&mut self, id: &NodeId) -> Option<Arc<Mutex<ExecutorNodeState>>> {
        self.orders += 1;
        let request_number = self.orders;
        if let Some((last_request, node)) = self.nodes.get_mut(id) {
            *last_request = request_number;
            return Some(Arc::clone(node));
        }

        if self.nodes.len() >= NODES_REMEMBERED_MAX {
            let idle = self
                .nodes
                .iter()
                .filter(|(_, (_, shared))| ExecutorNodeState::may_be_forgotten(shared));
            let oldest = idle
                .min_by_key(|(_, (last_request, _))| *last_request)
                .map(|(id, _)| id.clone())?;
            self.nodes.remove(&oldest);
        }

        let node = Arc::default();
        self.nodes.insert(id.clone(), (request_number, Arc::clone(&node)));
        Some(node)
    }
}

impl ExecutorNodeState {
    /// Returns true if the state is completely on disk and not in use. A request in progress and a running effect hold
    /// a clone.
    fn may_be_forgotten(shared: &Arc<Mutex<Self>>) -> bool {
        let is_on_disk = |state: &Self| !matches!(state.memory, FenceState::Whole { on_disk: false, .. });
        Arc::strong_count(shared) == 1 && shared.try_lock().is_ok_and(|state| is_on_disk(&state))
    }

    /// Returns the result of such an effect that was not returned to a caller yet.
    pub(super) fn undelivered_result(&mut self, key: &EffectKey) -> Option<Arc<RunningEffect>> {
        let now = sys::now();
        let is_recent = |ended: &Instant| now.saturating_duration_since(*ended) < UNDELIVERED_FOR;
        self.undelivered.retain(|running_effect| {
            !running_effect.is_delivered.load(Ordering::Acquire) && running_effect.ended.get().is_some_and(is_recent)
        });
        self.undelivered
            .iter()
            .find(|running_effect| running_effect.key == *key)
            .cloned()
    }
}
