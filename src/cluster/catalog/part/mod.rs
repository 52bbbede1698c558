//! The part that applies the catalog that the cluster has committed. On the leader, it also turns writes into the next
//! proposed value, one after the other. Documents are read (`read.rs`) and created (`part/propose.rs`) on other
//! threads, so that they do not block the one that keeps time.

mod propose;
mod upcoming;

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{EntryHeader, Revision, Term};
use evenkeel_core::sys::spawn_blocking;
use tokio::sync::{mpsc, oneshot};

use self::propose::{ProposalOutcome, ProposedValue, new_receipt, propose_first_catalog, propose_write};
use self::upcoming::wait_until_prepared;
use super::applied::{AppliedCatalog, CatalogSource, RejectedCatalog};
use super::file_edit::FileEdit;
use super::json::JsonObject;
use super::outdated_peers::Readers;
use super::read::{CommittedCatalog, LoadedCatalog, read_committed};
use super::replicated_value::CatalogBody;
use super::text::CatalogText;
use super::versions::VersionStore;
use super::write::{CatalogWriteError, KeyedWrite, WriteReceipt};
use crate::context::PeerContext;
use crate::election::{
    ClusterValue, CommittedValue, ElectionRequest, ElectionStatus, ElectionStore, EnqueueResult, Leadership, WriteQueue,
};
use crate::part::{Part, Step};

pub use self::upcoming::UpcomingCatalog;

/// Delay before the first catalog of a cluster is proposed again after an error.
const FIRST_CATALOG_DELAY: Duration = Duration::from_millis(200);
/// Delay before a write to the catalog is retried that the elector declined because another value is undecided.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A write to the catalog, and the channel for its result.
#[derive(Debug)]
pub(super) struct WriteRequest {
    /// The write to the catalog.
    pub write: KeyedWrite,
    /// Term in which this peer must be the leader for the write to be done. `None`: any term in which it leads.
    pub term: Option<Term>,
    /// Receives the result. If this peer is not the leader, that is [`CatalogWriteError::NotLeading`], at once.
    pub reply: WriteReplySender,
}

type WriteReplySender = oneshot::Sender<Result<WriteReceipt, CatalogWriteError>>;

/// The sources and stores of a peer's catalog.
#[derive(Clone, Debug)]
pub struct CatalogSetup {
    /// Desired state from this peer's settings file. It becomes the first catalog if this peer is the first leader.
    pub desired: Arc<JsonObject>,
    /// The text from which `desired` was read.
    pub text: Option<CatalogText>,
    /// True if the settings do not say which peers are the electors of a new cluster.
    pub default_electors: bool,
    /// The changes in the settings file that are about to be committed, if no other peer has a vote. Until then, the
    /// catalog that was committed before the start is not applied.
    pub file_first: Option<FileEdit>,
    /// Queue for requests to the elector of this peer.
    pub elector: mpsc::Sender<ElectionRequest>,
    /// Values that the elector has stored on disk.
    pub store: Arc<ElectionStore>,
    /// Desired states and texts of the last revisions, for rollbacks.
    pub versions: VersionStore,
}

impl CatalogSetup {
    /// Returns the setup of an empty catalog with all its files in one folder, for the tests of all crates.
    #[doc(hidden)]
    pub fn in_folder(folder: &std::path::Path, elector: mpsc::Sender<ElectionRequest>) -> Self {
        let store = Arc::new(ElectionStore::new(folder.to_owned()));
        let versions = VersionStore::new(folder.to_owned());
        Self {
            desired: Arc::default(),
            text: None,
            default_electors: true,
            file_first: None,
            elector,
            store,
            versions,
        }
    }
}

pub(super) struct CatalogPart {
    context: PeerContext,
    setup: CatalogSetup,
    writes: WriteQueue<Arc<KeyedWrite>, WriteReplySender>,
    /// Term in which this peer is the leader. `None` if it is not.
    leading: Option<Term>,
    /// The newest committed value, on which the next write is based.
    newest: Option<CommittedCatalog>,
    progress: WriteProgress,
    /// Metadata of the committed value that is being read.
    reading: Option<EntryHeader>,
    /// Catalog whose desired state is to be saved next, for rollbacks. `is_keeping` is true while another one is being
    /// saved.
    to_keep: Option<Arc<CatalogBody>>,
    is_keeping: bool,
}

/// Progress of the write to the catalog that is not decided yet.
enum WriteProgress {
    /// No write is in progress.
    Idle,
    /// The new value is being created, or is on its way to the elector.
    Making,
    /// The elector declined because another value is undecided. The write is retried at this time.
    Again(Instant),
    /// The new value is proposed to the cluster, and not committed yet.
    Proposed(ProposedValue),
}

pub(super) enum CatalogEvent {
    Write(WriteRequest),
    /// A committed value was read.
    Read(EntryHeader, Arc<ClusterValue>, Result<LoadedCatalog, String>),
    /// A write was turned into a value and sent to the elector.
    Made {
        term: Term,
        made: ProposalOutcome,
    },
    Saved(Result<(), String>),
}

impl Part for CatalogPart {
    const NAME: &'static str = "catalog";
    const ENDS_WITH_CLUSTER: bool = true;
    type Setup = CatalogSetup;
    type Event = CatalogEvent;

    async fn start(context: PeerContext, setup: CatalogSetup) -> Result<Self, String> {
        Ok(Self {
            context,
            setup,
            writes: WriteQueue::new(),
            leading: None,
            newest: None,
            progress: WriteProgress::Idle,
            reading: None,
            to_keep: None,
            is_keeping: false,
        })
    }

    fn on_wake(&mut self, step: &mut Step<CatalogEvent>) {
        self.start_reading_committed(step);
        self.update_leadership(&step.state.election);
    }

    fn on_event(&mut self, event: CatalogEvent, step: &mut Step<CatalogEvent>) {
        match event {
            CatalogEvent::Write(request) => self.enqueue_write(request),
            CatalogEvent::Read(slot, value, read) => {
                if self.reading.as_ref() == Some(&slot) {
                    self.reading = None;
                    self.apply_committed(slot, value, read);
                }
            }
            CatalogEvent::Made { term, made } => {
                // An outcome from an earlier term is ignored, because its callers already have a response.
                let is_awaited = self.leading == Some(term) && matches!(self.progress, WriteProgress::Making);
                if is_awaited {
                    self.handle_proposal_outcome(made, step.now);
                }
            }
            CatalogEvent::Saved(result) => {
                if let Err(error) = result {
                    tracing::warn!(
                        error,
                        "Cannot save a revision of the catalog. To roll back to it, this peer would need a copy from \
                            another peer."
                    );
                }
                self.is_keeping = false;
            }
        }
    }

    fn advance(&mut self, step: &mut Step<CatalogEvent>) -> Option<Instant> {
        self.save_next_version(step);
        self.start_next_write(step);

        match self.progress {
            WriteProgress::Again(retry_at) if retry_at > step.now => Some(retry_at),
            _ => None,
        }
    }
}

impl CatalogPart {
    /// Updates whether this peer is the leader. If it no longer is, all open writes fail.
    fn update_leadership(&mut self, status: &ElectionStatus) {
        let leading = match status.leadership {
            Leadership::Own { term, first } if status.takes_changes || first => Some(term),
            _ => None,
        };
        if self.leading.is_some() && leading != self.leading {
            self.fail_all_writes();
        }
        self.leading = leading;
    }

    fn fail_all_writes(&mut self) {
        let id = self.writes.undecided().map(|write| write.key().id.clone());
        let is_begun = matches!(self.progress, WriteProgress::Making | WriteProgress::Proposed(_));

        let (undecided, waiting) = self.writes.remove_all();
        for reply in undecided {
            let error = match &id {
                Some(id) if is_begun => CatalogWriteError::OutcomeUnknown { id: id.clone() },
                _ => CatalogWriteError::NotLeading,
            };
            send_reply(reply, Err(error));
        }
        for reply in waiting {
            send_reply(reply, Err(CatalogWriteError::NotLeading));
        }

        self.progress = WriteProgress::Idle;
    }

    /// Starts to read a newer committed catalog.
    fn start_reading_committed(&mut self, step: &mut Step<CatalogEvent>) {
        let Some(committed) = &step.state.committed else { return };
        let is_read = self
            .newest
            .as_ref()
            .is_some_and(|newest| newest.slot == committed.entry);
        let is_being_read = self.reading.as_ref() == Some(&committed.entry);
        if is_read || is_being_read {
            return;
        }

        let CommittedValue { entry: slot, value } = committed.clone();
        self.reading = Some(slot.clone());
        let file = self.setup.file_first.clone();

        let read_catalog = {
            let slot = slot.clone();
            let value = Arc::clone(&value);
            move || read_committed(&slot, &value, file.as_ref())
        };
        let context = self.context.clone();
        step.spawn(async move {
            let loaded = match spawn_blocking(read_catalog).await {
                Ok(loaded) => loaded,
                Err(task_error) => Err(task_error.to_string()),
            };
            if let Ok(loaded) = &loaded {
                wait_until_prepared(&context, &loaded.applied).await;
            }
            // An unreadable value is not retried: this peer keeps the previous catalog.
            CatalogEvent::Read(slot, value, loaded)
        });
    }

    /// Queues a write. Replies at once instead if this peer is not the leader, the same write was done before, its
    /// idempotency ID belongs to a different write, or the queue is full.
    fn enqueue_write(&mut self, request: WriteRequest) {
        let WriteRequest {
            write,
            term: required_term,
            reply,
        } = request;
        let leads_in_term = self
            .leading
            .is_some_and(|current_term| required_term.is_none_or(|required| required == current_term));
        if !leads_in_term {
            return send_reply(reply, Err(CatalogWriteError::NotLeading));
        }
        let Some(newest) = &self.newest else {
            return send_reply(reply, Err(CatalogWriteError::NotLeading));
        };

        let key = write.key().clone();
        let completed = &newest.value.outcomes;
        match self
            .writes
            .enqueue(Some(key.clone()), Arc::new(write), reply, completed)
        {
            EnqueueResult::Waits => {}
            EnqueueResult::Done(revision, reply) => {
                send_reply(reply, Ok(new_receipt(newest, revision, None, key.id)));
            }
            EnqueueResult::Other(reply) => send_reply(reply, Err(CatalogWriteError::OtherWrite { id: key.id })),
            EnqueueResult::Full(reply) => send_reply(reply, Err(CatalogWriteError::Busy)),
        }
    }

    /// Starts the next write to the catalog if this peer is the leader and no other write is in progress.
    fn start_next_write(&mut self, step: &mut Step<CatalogEvent>) {
        match self.progress {
            WriteProgress::Idle => {}
            WriteProgress::Again(retry_at) if retry_at <= step.now => {}
            _ => return,
        }
        let Some(term) = self.leading else { return };

        match self.newest.clone() {
            Some(newest) => self.start_queued_write(newest, term, step),
            None => self.start_first_catalog(term, step),
        }
    }

    /// Proposes the first catalog, if this peer is the first leader of the cluster.
    fn start_first_catalog(&mut self, term: Term, step: &mut Step<CatalogEvent>) {
        if !matches!(step.state.election.leadership, Leadership::Own { first: true, .. }) {
            return;
        }

        self.progress = WriteProgress::Making;
        let desired = Arc::clone(&self.setup.desired);
        let text = self.setup.text.clone();
        let own_id = self.context.own.id.clone();
        let electors = step.state.election.electors.clone();
        let founders = electors.filter(|electors| self.setup.default_electors && electors.len() < 3);
        let proposing = propose_first_catalog(desired, text, own_id, founders, self.setup.elector.clone());
        step.spawn(async move {
            CatalogEvent::Made {
                term,
                made: proposing.await,
            }
        });
    }

    /// Proposes the undecided write again, or else the next one in the queue.
    fn start_queued_write(&mut self, newest: CommittedCatalog, term: Term, step: &mut Step<CatalogEvent>) {
        // A newer committed catalog is being read. Wait for it, because the write must build on that catalog.
        if self.reading.is_some() {
            return;
        }

        if self.writes.undecided().is_none() {
            self.writes.start_next();
        }
        let Some(write) = self.writes.undecided().cloned() else {
            self.progress = WriteProgress::Idle;
            return;
        };

        self.progress = WriteProgress::Making;
        let discovered = Arc::clone(&step.state.discovered);
        let readers = Readers::from_state(&step.state);
        let proposing = propose_write(newest, write, discovered, readers, self.setup.elector.clone());
        step.spawn(async move {
            CatalogEvent::Made {
                term,
                made: proposing.await,
            }
        });
    }

    fn handle_proposal_outcome(&mut self, outcome: ProposalOutcome, now: Instant) {
        match outcome {
            ProposalOutcome::Proposed(proposed) => {
                self.progress = WriteProgress::Proposed(proposed);
                self.complete_write_if_committed();
            }
            ProposalOutcome::Done(written) => self.complete_write(&Ok(written)),
            ProposalOutcome::Refused(refused) if self.writes.undecided().is_none() => {
                tracing::error!(%refused, "Cannot create the first catalog of the cluster; trying again");
                self.progress = WriteProgress::Again(now + FIRST_CATALOG_DELAY);
            }
            ProposalOutcome::Refused(refused) => self.complete_write(&Err(refused)),
            ProposalOutcome::Again => self.progress = WriteProgress::Again(now + RETRY_DELAY),
            ProposalOutcome::NotLeading => {
                self.fail_all_writes();
                self.progress = WriteProgress::Again(now + RETRY_DELAY);
            }
        }
    }

    /// Responds to the undecided write if the newest committed value is the proposed one.
    fn complete_write_if_committed(&mut self) {
        let (WriteProgress::Proposed(proposed), Some(newest)) = (&self.progress, &self.newest) else {
            return;
        };
        if newest.slot.hash != proposed.hash {
            return;
        }

        let Some(write) = &proposed.write else {
            self.progress = WriteProgress::Idle;
            return;
        };
        if let Some(written) = proposed.committed_receipt(write, newest) {
            self.complete_write(&Ok(written));
        }
    }

    fn complete_write(&mut self, outcome: &Result<WriteReceipt, CatalogWriteError>) {
        self.progress = WriteProgress::Idle;
        for reply in self.writes.finish_undecided() {
            send_reply(reply, outcome.clone());
        }
    }

    /// Applies a committed catalog if it can be read. Otherwise this peer keeps the previous one.
    fn apply_committed(&mut self, slot: EntryHeader, value: Arc<ClusterValue>, loaded: Result<LoadedCatalog, String>) {
        let revision = slot.revision;
        match loaded {
            Ok(LoadedCatalog {
                content,
                applied,
                is_of_file,
            }) => {
                let body = Arc::clone(&content.body);
                // Save the version before the revision is visible and before its author gets a response, because
                // either can lead to an immediate rollback.
                self.setup.versions.add(content.etag, &body);
                self.newest = Some(CommittedCatalog {
                    slot,
                    value,
                    content: Ok(content),
                });

                self.switch_to_catalog(applied, revision, is_of_file);
                self.to_keep = Some(body);
            }
            Err(why) => {
                self.newest = Some(CommittedCatalog {
                    slot,
                    value,
                    content: Err(why.as_str().into()),
                });
                self.reject_catalog(RejectedCatalog { revision, why });
            }
        }
        self.complete_write_if_committed();
    }

    /// Makes a committed catalog the one that this peer serves, unless it has errors or the settings file is about to
    /// replace it. `equals_file` is true if `committed` has the changes of the settings file.
    fn switch_to_catalog(&mut self, committed: AppliedCatalog, revision: Revision, equals_file: bool) {
        let served = Arc::clone(&self.context.state.load().applied);
        // Log the number that users see in the history. Unlike `revision`, it does not count the leader's own changes.
        let change_number = committed.change_number_at(revision);

        // The file has priority only over the first catalog that is read.
        let file_has_priority = self.setup.file_first.take().is_some();
        let serves_file = matches!(served.source, CatalogSource::File { .. });
        if file_has_priority && serves_file && !equals_file {
            tracing::debug!(
                revision = %change_number,
                "The settings file of this peer is newer than the saved catalog of the cluster, which is not applied"
            );
            return;
        }
        if let Some(rejected) = committed.behind {
            self.reject_catalog(rejected);
            return;
        }

        if served.last_change_number() != Some(change_number) {
            tracing::info!(revision = %change_number, "Applied a revision of the catalog");
        }
        self.context.state.update(|state| state.apply_catalog(committed));
        self.context.applied_revisions.send_replace(());
    }

    /// Saves revisions for rollbacks, one after the other, so that no task removes what a later one has saved.
    fn save_next_version(&mut self, step: &mut Step<CatalogEvent>) {
        if self.is_keeping {
            return;
        }
        let Some(body) = self.to_keep.take() else { return };

        self.is_keeping = true;
        let versions = self.setup.versions.clone();
        step.write(move || {
            let etags_in_history = body.history.iter().map(|record| record.etag).collect();
            let saved_states = versions.save_and_prune(&etags_in_history);
            let saved_texts = versions.save_and_prune_texts(&body.history);
            CatalogEvent::Saved(saved_states.and(saved_texts))
        });
    }

    fn reject_catalog(&self, rejected: RejectedCatalog) {
        let why = &rejected.why;
        tracing::error!(
            why,
            "Cannot apply the latest revision of the catalog; this peer keeps the previous one"
        );
        self.context
            .state
            .update(|state| Arc::make_mut(&mut state.applied).behind = Some(rejected));
    }
}

/// Sends the result of a write to its caller. The caller may have gone away, which is not an error.
fn send_reply(reply: WriteReplySender, result: Result<WriteReceipt, CatalogWriteError>) {
    let _ = reply.send(result);
}

#[cfg(test)]
mod tests;
