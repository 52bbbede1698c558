//! Reads and writes the fences of nodes on disk, and removes the files of nodes that no longer exist.

use std::time::Duration;

use evenkeel_core::model::{NodeId, Term};
use evenkeel_core::sys::{self, spawn_blocking};

use super::super::fence::{Fence, FenceFile, remove_files_of_gone_nodes};
use super::super::order::ExecutorResponse;
use super::nodes::{ExecutorNodeState, FenceState};
use super::{ExecutorInner, unable_response};

/// Interval of the cleanup, and minimum age of the files that it removes. They belong to nodes that were started by a
/// plan and removed again.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
const GONE_FOR: Duration = Duration::from_secs(3_600);

impl ExecutorInner {
    /// Returns the fence of a node: its record of the latest term and plan. Reads the file on first use.
    ///
    /// If the file is missing or damaged, returns [`ExecutorResponse::NoFence`] with a random challenge, which the
    /// leader must send back to create a new fence. `effect_term` is `None` unless the request is for an effect.
    pub(super) async fn load_fence<'a>(
        &self,
        state: &'a mut ExecutorNodeState,
        id: &NodeId,
        effect_term: Option<Term>,
    ) -> Result<&'a Fence, ExecutorResponse> {
        if matches!(state.memory, FenceState::Unread) {
            state.memory = self.read_fence_file(id).await?;
        }
        if let Some(term) = effect_term {
            self.update_challenge(&mut state.memory, term);
        }

        // Repeats a write that has failed. Its error was already logged then.
        if let FenceState::Whole { fence, on_disk: false } = &state.memory {
            let fence = fence.clone();
            let _ = self.save_fence(state, fence).await;
        }

        match &state.memory {
            FenceState::Unread => Err(unable_response(
                "the plan state of this node is not loaded yet; try again".to_owned(),
            )),
            FenceState::Lost { challenge, .. } => Err(ExecutorResponse::NoFence { challenge: *challenge }),
            FenceState::Whole { fence, .. } => Ok(fence),
        }
    }

    /// Reads the fence of a node from disk. If the file is missing or damaged, returns `Lost` with a new challenge.
    async fn read_fence_file(&self, id: &NodeId) -> Result<FenceState, ExecutorResponse> {
        let file = FenceFile::new(&self.folder, id);
        let stored_fence = run_blocking(move || file.read()).await.map_err(unable_response)?;
        Ok(match stored_fence {
            Some(fence) => FenceState::Whole { fence, on_disk: true },
            None => FenceState::Lost {
                challenge: sys::lock(&self.rng).bits(),
                challenged_term: None,
            },
        })
    }

    /// Records that the leader of `term` receives the challenge of a lost fence. A later term gets a new challenge, so
    /// that the leader of an earlier term can no longer create the fence. Does nothing unless the fence is lost.
    fn update_challenge(&self, fence_state: &mut FenceState, term: Term) {
        let FenceState::Lost {
            challenge,
            challenged_term,
        } = fence_state
        else {
            return;
        };
        match *challenged_term {
            None => *challenged_term = Some(term),
            Some(previous_term) if previous_term < term => {
                *challenge = sys::lock(&self.rng).bits();
                *challenged_term = Some(term);
            }
            Some(_) => {}
        }
    }

    /// Writes the fence to disk if it has changed.
    pub(super) async fn save_fence_if_changed(
        &self,
        state: &mut ExecutorNodeState,
        previous: &Fence,
        fence: Fence,
    ) -> Result<(), String> {
        if *previous == fence {
            Ok(())
        } else {
            self.save_fence(state, fence).await
        }
    }

    pub(super) async fn save_fence(&self, state: &mut ExecutorNodeState, fence: Fence) -> Result<(), String> {
        let file = FenceFile::new(&self.folder, fence.node());
        let written = fence.clone();
        run_blocking(move || file.write(&written)).await?;
        state.memory = FenceState::Whole { fence, on_disk: true };
        Ok(())
    }

    /// Removes the files of nodes that were started by a plan and removed again. Runs at most once per
    /// [`CLEANUP_INTERVAL`].
    pub(super) fn clean_up_files_if_due(&self) {
        let now = sys::now();
        {
            let mut cleaned = sys::lock(&self.cleaned);
            if cleaned.is_some_and(|at| now.saturating_duration_since(at) < CLEANUP_INTERVAL) {
                return;
            }
            *cleaned = Some(now);
        }

        let folder = self.folder.clone();
        spawn_blocking(move || {
            let removed = remove_files_of_gone_nodes(&folder, GONE_FOR, &[folder.join("exec")]);
            if removed > 0 {
                tracing::info!(removed, "Removed the plan state of nodes that no longer exist");
            }
        });
    }
}

/// Runs blocking work on a thread that may block.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(format!("the disk access failed unexpectedly: {error}")))
}
