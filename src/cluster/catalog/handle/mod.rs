//! Access to the catalog for the other parts of a peer: the catalog that is applied, and writes, which are forwarded
//! to the leader.

mod electors;
mod versions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::WRITES_WAITING_MAX;
use evenkeel_core::model::{PeerId, RegionName, Revision, Term, ValueHash};
use evenkeel_core::sys::{self, Rng, spawn_blocking};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::applied::AppliedCatalog;
use super::part::{CatalogEvent, CatalogPart, CatalogSetup, WriteRequest};
use super::private_regions::check_private_region;
use super::text::{CatalogText, TEXT_NOT_STORED, TextChange, no_room_warning};
use super::versions::VersionStore;
use super::write::{Author, CatalogChange, CatalogWrite, CatalogWriteError, KeyedWrite, WriteOutcome, WriteReceipt};
use crate::context::PeerContext;
use crate::election::{ElectionRequest, IdempotencyId};
use crate::link::{CallError, Forwarded, PeerCall, PeerRequestError, slow_line_allowance};
use crate::part::Inbox;
use crate::supervise::ChildSpec;
use crate::wire::{QueryResponse, WireError};

/// Timeout of a write to the catalog, including all retries.
const WRITE_LIMIT: Duration = Duration::from_secs(5);
/// Maximum time that a write to the catalog waits for a leader. An election takes less.
const LEADER_WAIT: Duration = Duration::from_millis(1_500);
/// Time without a leader after which a request for it goes through another peer. Perhaps only the path between this
/// peer and the leader is broken.
const DIRECT_WAIT: Duration = Duration::from_millis(500);
/// Maximum time that a successful write to the catalog waits until this peer applies it.
const APPLY_WAIT: Duration = Duration::from_secs(1);
/// Delay before a write to the catalog or a change of electors is retried, at the same leader or a new one.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Longest time that a leader waits at shutdown until the other peers know that it has resigned.
const RESIGN_LIMIT: Duration = Duration::from_millis(200);

/// Handle to a peer's catalog, for reading it and for writes.
#[derive(Clone, Debug)]
pub struct CatalogHandle {
    context: PeerContext,
    setup: CatalogSetup,
    requests: mpsc::Sender<WriteRequest>,
}

impl CatalogHandle {
    /// Creates the catalog of a peer: its handle, and the child that runs it.
    pub fn new(context: &PeerContext, setup: CatalogSetup) -> (Self, ChildSpec) {
        let inbox = Inbox::default();
        let requests = inbox.add_queue(WRITES_WAITING_MAX, CatalogEvent::Write);
        let child = ChildSpec::part::<CatalogPart>(context, setup.clone(), inbox);
        let handle = Self {
            context: context.clone(),
            setup,
            requests,
        };
        (handle, child)
    }

    /// Returns the context of this peer.
    pub fn context(&self) -> &PeerContext {
        &self.context
    }

    /// Returns the catalog that this peer applies.
    pub fn applied(&self) -> Arc<AppliedCatalog> {
        Arc::clone(&self.context.state.load().applied)
    }

    /// Returns the text in the settings file with which this peer has started.
    pub(super) fn text_at_start(&self) -> Option<CatalogText> {
        self.setup.text.clone()
    }

    /// Returns the store of earlier desired states.
    pub(super) fn versions(&self) -> VersionStore {
        self.setup.versions.clone()
    }

    /// Creates a write with a new idempotency id, which is sent through this peer.
    pub fn new_write(&self, change: CatalogChange, by: Author) -> CatalogWrite {
        CatalogWrite {
            change,
            text: TextChange::Keep,
            edit: None,
            restored: None,
            sudo_user: None,
            if_match: None,
            id: IdempotencyId::random(&mut Rng::new()),
            by,
            via: self.context.own.id.clone(),
            at_ms: sys::wall_now_ms(),
        }
    }

    /// Sends a write to the leader and retries it if necessary. The write takes effect only once, however often it is
    /// sent under its idempotency ID.
    pub async fn write(&self, write: CatalogWrite) -> Result<WriteReceipt, CatalogWriteError> {
        let deadline = sys::now() + WRITE_LIMIT + self.slow_line_allowance();
        let mut may_be_committed = false;
        let mut last_error = CatalogWriteError::no_leader();
        // The write fails earlier if no leader is found for some time.
        let mut leader_search_deadline = sys::now() + LEADER_WAIT;

        while sys::now() < deadline.min(leader_search_deadline) {
            let time_left = deadline.saturating_duration_since(sys::now());
            let leader = self.known_leader(DIRECT_WAIT.min(time_left)).await;
            let answer = self.attempt_write(leader.as_ref(), &write, deadline).await;

            // Without a known leader, the write goes through another peer. Any answer but `NotLeading` counts as a sign
            // that a leader exists.
            let has_found_leader = leader.is_some() || answer != Err(CatalogWriteError::NotLeading);
            if has_found_leader {
                leader_search_deadline = sys::now() + LEADER_WAIT;
            }
            match answer {
                Ok(mut written) => {
                    written.applied = self.wait_applied_with_timeout(written.revision).await;
                    self.warn_of_missing_text(&write, &mut written);
                    return Ok(written);
                }
                Err(CatalogWriteError::OutcomeUnknown { .. }) => may_be_committed = true,
                Err(CatalogWriteError::NotLeading) => {}
                Err(error) if error.is_retryable() => last_error = error,
                Err(error) => return Err(error),
            }
            sleep(RETRY_DELAY).await;
        }

        if may_be_committed {
            Err(CatalogWriteError::OutcomeUnknown { id: write.id })
        } else {
            Err(last_error)
        }
    }

    /// Adds the warning for a text that the leader has not seen, because the query for a very large catalog leaves it
    /// out.
    fn warn_of_missing_text(&self, write: &CatalogWrite, receipt: &mut WriteReceipt) {
        let TextChange::Set(text) = &write.text else { return };
        if receipt
            .warnings
            .iter()
            .any(|warning| warning.starts_with(TEXT_NOT_STORED))
        {
            return;
        }

        let history = self.history();
        let entry = history.iter().rfind(|entry| entry.revision <= receipt.revision);
        if receipt.applied && entry.is_some_and(|entry| entry.text != Some(text.hash())) {
            receipt.warnings.push(no_room_warning());
        }
    }

    /// Makes the region of the peer `joiner` private, until a catalog has `private = false` for it. Fails with
    /// [`CatalogWriteError::Conflict`] if the region exists and is public.
    pub async fn make_region_private(
        &self,
        region: RegionName,
        joiner: &PeerId,
        by: Author,
    ) -> Result<(), CatalogWriteError> {
        let state = self.context.state.load();

        // A region that a file has made private is recorded too, because the next file may lack it. But that must not
        // keep a peer from joining.
        if state.applied.catalog.is_private(&region) && state.leader().is_none() {
            return Ok(());
        }

        check_private_region(&state, &region, joiner)?;
        self.write(self.new_write(CatalogChange::PrivateRegion(region), by))
            .await?;
        Ok(())
    }

    /// Sends a write once. Its outcome is unknown if the deadline passes or the leader changes before the response.
    async fn attempt_write(
        &self,
        leader: Option<&PeerId>,
        write: &CatalogWrite,
        deadline: Instant,
    ) -> Result<WriteReceipt, CatalogWriteError> {
        // If another peer becomes the leader, do not wait until the link to the previous one is reported as lost.
        let leader_changed = self
            .context
            .state
            .wait_for(|state| state.leader().is_some_and(|current| Some(current) != leader));
        let time_left = deadline.saturating_duration_since(sys::now());
        let answer = tokio::select! {
            answer = timeout(time_left, self.send_write(leader, write)) => answer.ok(),
            _ = leader_changed => None,
        };
        answer.unwrap_or_else(|| Err(CatalogWriteError::OutcomeUnknown { id: write.id.clone() }))
    }

    /// Makes a change to the catalog as the leader of this term. Fails if this peer is no longer that leader; no other
    /// peer makes the change instead.
    pub async fn write_as_leader(&self, change: CatalogChange, term: Term) -> Result<WriteReceipt, CatalogWriteError> {
        let write = self.new_write(change, Author::new(""));
        let keyed =
            spawn_blocking(move || KeyedWrite::new(write))
                .await
                .map_err(|error| CatalogWriteError::Unavailable {
                    message: format!("the change could not be checked: {error}"),
                })?;
        let written = self.submit_write(keyed, Some(term)).await?;
        let applied = self.wait_applied_with_timeout(written.revision).await;
        Ok(WriteReceipt { applied, ..written })
    }

    /// Returns the encoded value with this hash, if this peer's elector has stored it.
    pub async fn read_value(&self, hash: ValueHash) -> Option<Vec<u8>> {
        let store = Arc::clone(&self.setup.store);
        spawn_blocking(move || store.bytes(hash)).await.ok()?.ok()?
    }

    /// Handles a write that another peer forwarded to this peer as the leader. Returns the outcome as JSON.
    pub async fn handle_forwarded_write(&self, write: Vec<u8>) -> Option<Vec<u8>> {
        let read = move || serde_json::from_slice::<CatalogWrite>(&write).map(KeyedWrite::new);
        let outcome = match spawn_blocking(read).await {
            Ok(Ok(write)) => self.submit_user_write(write).await,
            Ok(Err(error)) => Err(CatalogWriteError::Unavailable {
                message: format!("the leader cannot read the change: {error}; check whether it runs an older version"),
            }),
            Err(error) => {
                tracing::error!(%error, "Internal error while checking a change from another peer");
                return None;
            }
        };
        Some(WriteOutcome::from(outcome).encode())
    }

    /// Returns the leader. If there is none, waits for one up to `wait`.
    pub async fn known_leader(&self, wait: Duration) -> Option<PeerId> {
        timeout(wait, self.context.state.wait_for(|state| state.leader().is_some()))
            .await
            .ok()?
            .leader()
            .cloned()
    }

    /// Returns true if this peer is the leader of this term at this moment. A majority of electors confirms it.
    pub async fn confirm_leadership(&self, term: Term, limit: Duration) -> bool {
        let (reply, lease) = oneshot::channel();
        let confirmed = async {
            self.setup.elector.send(ElectionRequest::Authority(reply)).await.ok()?;
            lease.await.ok()?
        };
        timeout(limit, confirmed)
            .await
            .ok()
            .flatten()
            .is_some_and(|lease| lease.term == term)
    }

    /// Resigns if this peer is the leader, so that the other peers need not wait for an election timeout.
    pub async fn resign(&self) {
        let (reply, done) = oneshot::channel();
        if self.setup.elector.try_send(ElectionRequest::Stop(reply)).is_ok() {
            let _ = timeout(RESIGN_LIMIT, done).await;
        }
    }

    async fn send_write(
        &self,
        leader: Option<&PeerId>,
        write: &CatalogWrite,
    ) -> Result<WriteReceipt, CatalogWriteError> {
        if leader == Some(&self.context.own.id) {
            return self.write_locally(write.clone()).await;
        }
        match self.call_remote_leader(leader, write, WRITE_LIMIT).await {
            Ok(outcome) => outcome.into(),
            Err(CallError::Request(WireError::TooLong { length, .. })) => Err(CatalogWriteError::TooLarge { length }),
            Err(error) if error.had_no_effect() => Err(CatalogWriteError::NotLeading),
            Err(_) => Err(CatalogWriteError::OutcomeUnknown { id: write.id.clone() }),
        }
    }

    async fn write_locally(&self, write: CatalogWrite) -> Result<WriteReceipt, CatalogWriteError> {
        match spawn_blocking(move || KeyedWrite::new(write)).await {
            Ok(write) => self.submit_user_write(write).await,
            Err(error) => {
                tracing::error!(%error, "Internal error while checking a change of the catalog");
                Err(CatalogWriteError::Unavailable {
                    message: "the change could not be checked because of an internal error; see the log of the leader"
                        .to_owned(),
                })
            }
        }
    }

    async fn submit_user_write(&self, write: KeyedWrite) -> Result<WriteReceipt, CatalogWriteError> {
        if write.write().change.is_of_leader() {
            // The change comes from a peer that is no longer the leader.
            return Err(CatalogWriteError::Unavailable {
                message: "only the leader itself can make this change".to_owned(),
            });
        }
        self.submit_write(write, None).await
    }

    async fn submit_write(&self, write: KeyedWrite, term: Option<Term>) -> Result<WriteReceipt, CatalogWriteError> {
        let id = write.key().id.clone();
        let (reply, outcome) = oneshot::channel();
        let sent = timeout(WRITE_LIMIT, self.requests.send(WriteRequest { write, term, reply })).await;
        sent.ok().and_then(Result::ok).ok_or(CatalogWriteError::NotLeading)?;

        // Without a response the outcome is unknown: the part may have proposed the write before it ended.
        timeout(WRITE_LIMIT, outcome)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or(Err(CatalogWriteError::OutcomeUnknown { id }))
    }

    /// Returns the time that is added to timeouts if the line to the leader is slow.
    fn slow_line_allowance(&self) -> Duration {
        let Some(link) = &self.context.link else {
            return Duration::ZERO;
        };
        let state = self.context.state.load();
        let links = link.known().peers;
        let to_leader = links.iter().find(|link| Some(&link.id) == state.leader());
        slow_line_allowance(to_leader.and_then(|link| link.rtt).unwrap_or_default())
    }

    /// Returns true if this peer applies this revision of the catalog or a later one within [`APPLY_WAIT`].
    async fn wait_applied_with_timeout(&self, revision: u64) -> bool {
        timeout(APPLY_WAIT + self.slow_line_allowance(), self.wait_applied(revision))
            .await
            .is_ok()
    }

    /// Waits until this peer applies this revision of the catalog or a later one.
    pub async fn wait_applied(&self, revision: u64) {
        self.context
            .state
            .wait_for(|state| state.applied.revision().map(Revision::get) >= Some(revision))
            .await;
    }
}

impl CatalogHandle {
    /// Sends a request to the leader and returns its response. If this peer is the leader, returns the result of the
    /// future `local_response`, which is `None` if this peer cannot handle the request now. Waits for a leader if there
    /// is none.
    pub async fn call_leader<C: PeerCall>(
        &self,
        request: &C,
        limit: Duration,
        local_response: impl Future<Output = Option<C::Response>>,
    ) -> Result<C::Response, CallError> {
        self.call_leader_until(sys::now() + LEADER_WAIT, request, limit, local_response)
            .await
    }

    async fn call_leader_until<C: PeerCall>(
        &self,
        deadline: Instant,
        request: &C,
        limit: Duration,
        local_response: impl Future<Output = Option<C::Response>>,
    ) -> Result<C::Response, CallError> {
        loop {
            let leader = self.known_leader(DIRECT_WAIT).await;
            if leader.as_ref() == Some(&self.context.own.id) {
                return local_response.await.ok_or(CallError::Link(PeerRequestError::NotTaken));
            }
            match self.call_remote_leader(leader.as_ref(), request, limit).await {
                Err(CallError::NoLeader) if sys::now() < deadline => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    }

    /// Sends a request to another peer that is the leader. If this peer knows no leader, another one forwards it.
    async fn call_remote_leader<C: PeerCall>(
        &self,
        leader: Option<&PeerId>,
        request: &C,
        limit: Duration,
    ) -> Result<C::Response, CallError> {
        let link = self.context.link.as_ref().ok_or(CallError::NoLeader)?;
        if let Some(leader) = leader {
            return link.call(leader, request, limit).await;
        }
        self.context
            .call_any(&Forwarded(request), limit)
            .await
            .unwrap_or(Err(CallError::NoLeader))
    }

    /// Forwards the request of a peer that knows no leader to the leader, which does not forward it again. Returns
    /// `None` if it certainly had no effect.
    pub async fn forward_to_leader(&self, request: Vec<u8>) -> Option<QueryResponse> {
        let leader = self
            .context
            .state
            .load()
            .leader()
            .filter(|leader| **leader != self.context.own.id)?
            .clone();
        self.context.pass_on(leader, request.into()).await
    }
}
