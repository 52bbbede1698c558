//! Keeps the catalog from a peer's settings file, and applies its changes to the cluster if the peer follows its file.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{EntryHeader, Revision};
use evenkeel_core::sys::spawn_blocking;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::file_edit::{FileEdit, MERGED_FILE, WHOLE_FILE};
use super::handle::CatalogHandle;
use super::json::JsonObject;
use super::replicated_value::CatalogBody;
use super::site_checks::describe_changed_checks;
use super::text::{CatalogText, TEXT_NOT_STORED, TextChange};
use super::write::{Author, CatalogChange, CatalogWrite, CatalogWriteError, WriteReceipt};
use crate::election::CommittedValue;
use crate::state::State;
use crate::supervise::{ChildSpec, next_change};

/// Pause before a peer sends its settings file to the leader again.
const FOLLOW_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Longest time that a user's write waits for a leader, and then for this peer's settings file to be applied.
const FILE_WAIT: Duration = Duration::from_secs(2);
/// Longest time for which a slow disk keeps users' writes waiting. It is shorter than [`FILE_WAIT`].
const SAVE_WAIT: Duration = Duration::from_secs(1);

/// The catalog from a peer's settings file. All clones share it.
#[derive(Clone, Debug)]
pub struct CatalogFile {
    catalog: CatalogHandle,
    /// True if the changes in the file are applied at every start, and each time that it is read again.
    pub is_followed: bool,
    state: watch::Sender<FileState>,
}

#[derive(Clone, Debug)]
struct FileState {
    last_read: Arc<JsonObject>,
    /// The file whose changes the cluster has; `None`: it is not known yet.
    last_applied: Option<Arc<JsonObject>>,
    to_apply: Arc<FileVersion>,
    /// The result for `to_apply`; `None`: there is none yet.
    result: Option<FileResult>,
}

/// The content of a settings file for the leader.
#[derive(Debug)]
struct FileVersion {
    desired: Arc<JsonObject>,
    text: Option<CatalogText>,
    /// The revision that already contains `desired`, if only the text is new.
    applied_in: Option<u64>,
}

/// The revision that contains a settings file, or the reason why the leader rejected the file.
type FileResult = Result<u64, String>;

impl CatalogFile {
    /// Keeps this catalog from the settings file.
    pub fn new(catalog: CatalogHandle, desired: &Arc<JsonObject>, is_followed: bool) -> Self {
        let version = FileVersion {
            desired: Arc::clone(desired),
            text: catalog.text_at_start(),
            applied_in: None,
        };
        let state = FileState {
            last_read: Arc::clone(desired),
            last_applied: None,
            to_apply: Arc::new(version),
            result: None,
        };
        Self {
            catalog,
            is_followed,
            state: watch::Sender::new(state),
        }
    }

    /// Returns the catalog from the settings file as it was last read.
    pub fn last_read(&self) -> Arc<JsonObject> {
        Arc::clone(&self.state.borrow().last_read)
    }

    /// Returns true if this is the file that was applied last, so that it would change nothing.
    pub fn is_applied(&self, written: &JsonObject) -> bool {
        let last_applied = self.state.borrow().last_applied.clone();
        let edit = last_applied.map(|previous| FileEdit::new(previous, written));
        edit.is_some_and(|edit| edit.previous == edit.desired)
    }

    /// Returns the reason why the leader has rejected the newest file; `None`: it has not.
    pub fn rejection(&self) -> Option<String> {
        self.state.borrow().result.clone()?.err()
    }

    /// Records that the file was read again. With `applies`, its changes go to the catalog of the cluster.
    pub fn set_last_read(&self, desired: &Arc<JsonObject>, text: Option<&CatalogText>, applies: bool) {
        self.state.send_modify(|state| {
            state.last_read = Arc::clone(desired);
            if applies && !Arc::ptr_eq(&state.to_apply.desired, desired) {
                state.to_apply = Arc::new(FileVersion {
                    desired: Arc::clone(desired),
                    text: text.cloned(),
                    applied_in: None,
                });
                state.result = None;
            }
        });
    }

    /// Stores the text of a followed file whose catalog is the same as before. If users have changed the catalog of the
    /// cluster since, nothing is stored, because a comment must not undo their changes.
    pub fn set_text(&self, text: Option<&CatalogText>) {
        self.state.send_modify(|state| {
            let applied_in = match state.result {
                Some(Ok(revision)) => Some(revision),
                // The text of a rejected file describes no revision.
                Some(Err(_)) => return,
                None => state.to_apply.applied_in,
            };

            state.result = None;
            state.to_apply = Arc::new(FileVersion {
                desired: Arc::clone(&state.to_apply.desired),
                text: text.cloned(),
                applied_in,
            });
        });
    }

    /// Returns the catalog from the newest settings file if it is still to be applied; `None`: this peer already serves
    /// it, or the leader rejected it.
    pub fn pending(&self) -> Option<Arc<JsonObject>> {
        let FileState { to_apply, result, .. } = self.state.borrow().clone();
        let applied = self.catalog.applied().revision().map(Revision::get);
        let result = to_apply.applied_in.map(Ok).or(result);
        let is_pending = result.is_none_or(|result| applied < result.ok());
        is_pending.then(|| Arc::clone(&to_apply.desired))
    }

    /// Waits until this peer serves the settings file that is to be applied. If a newer file arrives meanwhile, waits
    /// for that one. If the leader rejects the file, waits until another one replaces it.
    pub async fn wait_served(self) {
        if let Some(Ok(revision)) = self.wait_for_result(Result::is_ok).await {
            self.wait_for_revision(revision).await;
        }
    }

    /// Waits like [`Self::wait_served`], but returns the reason if the leader rejects the file. Returns at once if the
    /// file is not followed.
    pub async fn wait_served_or_rejected(&self) -> Result<(), String> {
        if self.is_followed
            && let Some(result) = self.wait_for_result(|_| true).await
        {
            self.wait_for_revision(result?).await;
        }
        Ok(())
    }

    async fn wait_for_revision(&self, revision: u64) {
        // The leader has committed it. This peer applies it a moment later, or much later if it lags behind.
        self.catalog.wait_applied(revision).await;
        self.catalog.context().wait_until_view_has_catalog().await;
    }

    /// Sends a user's change of the catalog to the leader. If this peer follows its settings file, and has just started
    /// or read the file again, the file is applied first. Applied after the change, the file could undo it, although it
    /// was already confirmed to the user.
    pub async fn write_after_file(&self, write: CatalogWrite) -> Result<WriteReceipt, CatalogWriteError> {
        // The file may also be applied through another peer that knows the leader.
        if self.is_followed && timeout(FILE_WAIT, self.wait_for_result(|_| true)).await.is_err() {
            let message = "the settings file of this peer is not applied yet; see the log of the peer for the reason";
            return Err(match self.catalog.known_leader(Duration::ZERO).await {
                Some(_) => CatalogWriteError::Unavailable {
                    message: message.to_owned(),
                },
                None => CatalogWriteError::no_leader(),
            });
        }

        self.catalog.write(write).await
    }

    async fn wait_for_result(&self, is_awaited: fn(&FileResult) -> bool) -> Option<FileResult> {
        let mut states = self.state.subscribe();
        // This cannot fail, because `self` has the sender.
        let state = states.wait_for(|state| state.result.as_ref().is_some_and(is_awaited));
        state.await.ok()?.result.clone()
    }

    /// Returns the child that applies the file as soon as there is a leader; `None`: the file is not followed.
    pub fn child(&self) -> Option<ChildSpec> {
        self.is_followed
            .then(|| ChildSpec::task("follow-file", self.clone(), Self::follow))
    }

    async fn follow(self) {
        let mut states = self.state.subscribe();
        loop {
            let FileState { to_apply, result, .. } = states.borrow_and_update().clone();
            // A restarted child does not apply a finished file again, because users may have changed the catalog since.
            match result {
                Some(Ok(_)) => next_change(&mut states).await,
                // A change by users may end the conflict for which the leader has rejected the file.
                Some(Err(_)) => tokio::select! {
                    () = next_change(&mut states) => {}
                    () = self.next_change_by_users() => self.apply_with_retries(to_apply).await,
                },
                None => self.apply_with_retries(to_apply).await,
            }
        }
    }

    async fn next_change_by_users(&self) {
        let before = self.catalog.applied().last_change_number();
        let cluster_state = &self.catalog.context().state;
        cluster_state
            .wait_for(|state| state.applied.last_change_number() != before)
            .await;
    }

    /// Sends the changes of a file to the leader until they are applied, rejected, or replaced by a newer file.
    async fn apply_with_retries(&self, to_apply: Arc<FileVersion>) {
        let cluster_state = &self.catalog.context().state;
        loop {
            let state = cluster_state.wait_for(|state| state.committed.is_some()).await;
            let is_newest = Arc::ptr_eq(&self.state.borrow().to_apply, &to_apply);
            let Some(committed) = state.committed.clone().filter(|_| is_newest) else {
                return;
            };

            let (file, version) = (self.clone(), Arc::clone(&to_apply));
            let prepared = spawn_blocking(move || file.prepare_write(&version, &committed)).await;
            let (edit, write) = match prepared.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(prepared) => prepared,
                Err(reason) => return self.record_result(&to_apply, Err(reason)),
            };

            match self.send_until_decided(write).await {
                ApplyOutcome::Committed { revision } => {
                    self.record_as_applied(&edit.desired).await;
                    return self.record_result(&to_apply, Ok(revision));
                }
                ApplyOutcome::Rejected { reason } => return self.record_result(&to_apply, Err(reason)),
                ApplyOutcome::ChangedByUsers => {
                    let newer = cluster_state.wait_for(|now| entry_of(now) != entry_of(&state));
                    let _ = timeout(FOLLOW_AGAIN_AFTER, newer).await;
                }
                ApplyOutcome::Retry | ApplyOutcome::Unknown => self.pause_before_retry().await,
            }
        }
    }

    /// Returns the changes of a file, and the write that adds them to the `committed` catalog. Blocks.
    fn prepare_write(
        &self,
        file: &FileVersion,
        committed: &CommittedValue,
    ) -> Result<(FileEdit, CatalogWrite), String> {
        let current = CatalogBody::parse(&committed.value.body).map_err(|error| error.to_string())?;
        let last_applied = self.state.borrow().last_applied.clone();
        let edit = match last_applied {
            Some(previous) => FileEdit::new(previous, &file.desired),
            None => FileEdit::load(&file.desired, &self.catalog.versions(), &current),
        };

        let desired = edit.apply_to(&current.desired);
        let (author, text) = if desired == *edit.desired {
            (
                WHOLE_FILE,
                file.text.clone().map_or(TextChange::Remove, TextChange::Set),
            )
        } else {
            // The text of the file lacks what users have added.
            (MERGED_FILE, TextChange::Keep)
        };
        let write = CatalogWrite {
            text,
            if_match: Some(current.etag()),
            ..self
                .catalog
                .new_write(CatalogChange::Apply { desired }, Author::new(author))
        };
        Ok((edit, write))
    }

    /// Sends a write. One that may have been committed is repeated until that is known, even if a newer file waits,
    /// because that file is compared with the one that the cluster has.
    async fn send_until_decided(&self, write: CatalogWrite) -> ApplyOutcome {
        let mut may_be_committed = false;
        loop {
            match try_apply_file(&self.catalog, &write).await {
                ApplyOutcome::Unknown => may_be_committed = true,
                ApplyOutcome::Retry if may_be_committed => {}
                outcome => return outcome,
            }
            self.pause_before_retry().await;
        }
    }

    /// Makes a file the one with which later ones are compared, also after a restart.
    async fn record_as_applied(&self, desired: &Arc<JsonObject>) {
        self.state
            .send_modify(|state| state.last_applied = Some(Arc::clone(desired)));

        let (versions, desired) = (self.catalog.versions(), Arc::clone(desired));
        let saving = timeout(SAVE_WAIT, spawn_blocking(move || versions.save_followed(&desired)));
        if let Ok(Ok(Err(error))) = saving.await {
            tracing::warn!(
                error,
                "Cannot save the applied settings file; the next start applies its last changes again"
            );
        }
    }

    /// Records the result for `sent_file`.
    fn record_result(&self, sent_file: &Arc<FileVersion>, result: FileResult) {
        self.state.send_modify(|state| {
            // A newer file that has arrived during the attempt has no result yet.
            let is_newest = Arc::ptr_eq(&state.to_apply, sent_file);
            state.result = is_newest.then_some(result);
        });
    }

    /// Waits for [`FOLLOW_AGAIN_AFTER`]. If there is no leader, the pause ends as soon as one is known.
    async fn pause_before_retry(&self) {
        let has_leader = self.catalog.known_leader(Duration::ZERO).await.is_some();
        if has_leader {
            sleep(FOLLOW_AGAIN_AFTER).await;
        } else {
            self.catalog.known_leader(FOLLOW_AGAIN_AFTER).await;
        }
    }
}

fn entry_of(state: &State) -> Option<&EntryHeader> {
    state.committed.as_ref().map(|committed| &committed.entry)
}

/// The outcome of one attempt to apply a settings file.
enum ApplyOutcome {
    /// The catalog contains the file in this revision.
    Committed { revision: u64 },
    /// The leader has rejected the file permanently.
    Rejected { reason: String },
    /// The catalog is no longer the one to which the changes of the file were added.
    ChangedByUsers,
    /// The write may still take effect.
    Unknown,
    /// The file must be sent again.
    Retry,
}

/// Sends the catalog from a settings file to the leader. Logs and returns the outcome.
async fn try_apply_file(handle: &CatalogHandle, write: &CatalogWrite) -> ApplyOutcome {
    let previous_catalog = handle.applied();
    match handle.write(write.clone()).await {
        Ok(written) if written.changed => {
            if let Some(warning) = describe_changed_checks(handle.applied().desired(), previous_catalog.desired()) {
                tracing::warn!(warning, "The settings file changes health checks");
            }

            if let Some(warning) = written
                .warnings
                .iter()
                .find(|warning| warning.starts_with(TEXT_NOT_STORED))
            {
                tracing::warn!("{warning}");
            }

            let shown_revision = written.change_number.unwrap_or(written.revision);
            tracing::info!(
                revision = shown_revision,
                "Catalog updated from the settings file of this peer"
            );
            ApplyOutcome::Committed {
                revision: written.revision,
            }
        }
        Ok(written) => ApplyOutcome::Committed {
            revision: written.revision,
        },
        Err(CatalogWriteError::Changed { .. }) => ApplyOutcome::ChangedByUsers,
        Err(CatalogWriteError::OutcomeUnknown { .. }) => ApplyOutcome::Unknown,
        Err(refused) if refused.is_retryable() => {
            tracing::debug!(%refused, "Cannot update the catalog from the settings file of this peer yet; trying \
                again");
            ApplyOutcome::Retry
        }
        Err(CatalogWriteError::Invalid { faults }) => {
            tracing::error!(
                ?faults,
                "Cannot update the catalog from the settings file of this peer: the leader found errors in it"
            );
            let first_fault = faults.first().map(|fault| format!("{}: {}", fault.key, fault.wrong));
            ApplyOutcome::Rejected {
                reason: first_fault.unwrap_or_default(),
            }
        }
        Err(refused) => {
            tracing::error!(%refused, "Cannot update the catalog from the settings file of this peer");
            ApplyOutcome::Rejected {
                reason: refused.to_string(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Member, RegionName};
    use tokio::sync::mpsc;

    use super::*;
    use crate::catalog::{AppliedCatalog, CatalogSetup};
    use crate::context::PeerContext;

    #[tokio::test]
    async fn waiting_ends_when_the_latest_file_is_applied_or_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let own = Member {
            id: "ams".parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let (catalog, _) = CatalogHandle::new(&context, CatalogSetup::in_folder(folder.path(), mpsc::channel(1).0));
        let file = CatalogFile::new(catalog, &Arc::default(), true);
        let settle = |revision| file.state.send_modify(|state| state.result = Some(revision));
        let is_decided = async || timeout(Duration::ZERO, file.wait_for_result(|_| true)).await.is_ok();
        assert!(!is_decided().await);
        settle(Ok(1));
        assert!(
            is_decided().await && file.pending().is_some(),
            "this peer has not applied revision 1"
        );
        file.set_last_read(&Arc::default(), None, true);
        assert!(!is_decided().await, "the second file is not applied yet");
        settle(Err("too new".to_owned()));
        assert_eq!(file.wait_served_or_rejected().await, Err("too new".to_owned()));
        assert!(
            is_decided().await && file.pending().is_none(),
            "the leader rejected the second file"
        );
    }
}
