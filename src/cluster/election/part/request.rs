//! The requests of the rest of the peer to its elector, and how the part handles them.

use std::sync::Arc;

use evenkeel_core::model::{Electors, PeerId, Revision, ValueHash};
use evenkeel_core::sys;
use tokio::sync::oneshot;

use super::tasks::ElectionTaskResult;
use super::{Elector, ElectorEvent, ElectorStep, now, send_reply};
use crate::election::event::{ElectorsChange, Event, ProposalError};
use crate::election::lease::LeaderLease;

/// A request of the rest of the peer to its elector.
#[derive(Debug)]
pub enum ElectionRequest {
    /// Proposes a new value that was made from the committed one. The reply comes when the value is proposed or
    /// declined; its commit shows in the committed value.
    Propose {
        /// Revision of the committed value that it was made from.
        on: Revision,
        /// The new value, encoded.
        bytes: Vec<u8>,
        /// Receives the hash of the proposed value.
        reply: oneshot::Sender<Result<ValueHash, ElectionRequestError>>,
    },
    /// Adds or removes one elector. The reply comes when the change is committed.
    Change {
        /// The elector to add or remove.
        change: ElectorsChange,
        /// Receives the electors after the change, or the reason why they did not change.
        reply: oneshot::Sender<Result<Electors, ElectionRequestError>>,
    },
    /// Removes an elector that is lost permanently, and with it the majority.
    Forget {
        /// Id of the elector that is lost.
        peer: PeerId,
        /// Receives the result once it is on disk. It is dropped if the disk fails, because the removal may still
        /// happen.
        reply: oneshot::Sender<Result<(), ElectionRequestError>>,
    },
    /// Returns the permission to act as the leader now; `None` if this peer does not have it.
    Authority(oneshot::Sender<Option<LeaderLease>>),
    /// Gives up a cluster that nobody has used, unless it has changed since this revision. The peer can then join
    /// another one.
    AbandonUnused(Revision),
    /// Prepares the shutdown of the peer. The reply comes when the other peers were notified.
    Stop(oneshot::Sender<()>),
}

/// The reason why a request failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ElectionRequestError {
    /// The request was declined and has no effect.
    #[error(transparent)]
    Declined(#[from] ProposalError),
    /// The value could not be written to the disk of this peer. The request has no effect.
    #[error("the value cannot be written to this peer's disk: {0}")]
    Disk(String),
    /// The result is unknown: another leader may complete the change, or it may be lost.
    #[error("this peer is no longer the leader, and the result of the change is unknown")]
    Unknown,
}

impl Elector {
    /// Handles a request to the elector. A request that needs a write to the disk or a commit gets its reply later.
    pub(super) fn on_request(&mut self, request: ElectionRequest, step: &mut ElectorStep) {
        match request {
            ElectionRequest::Propose { on, bytes, reply } => self.start_storing_proposal(on, bytes, reply, step),
            ElectionRequest::Change { change, reply } => self.start_electors_change(change, reply, step),
            ElectionRequest::Forget { peer, reply } => self.start_forgetting(peer, reply, step),
            ElectionRequest::Authority(reply) => send_reply(reply, self.machine.leader_lease(now())),
            ElectionRequest::AbandonUnused(revision) => self.abandon_unused(revision, step),
            ElectionRequest::Stop(reply) => {
                self.handle_event(Event::Stop, step);
                send_reply(reply, ());
            }
        }
    }

    /// Starts to write a value to the disk. Once stored, the value is proposed as the successor of revision `on`.
    fn start_storing_proposal(
        &mut self,
        on: Revision,
        bytes: Vec<u8>,
        reply: oneshot::Sender<Result<ValueHash, ElectionRequestError>>,
        step: &mut ElectorStep,
    ) {
        let store = Arc::clone(&self.store);
        self.value_write_began.get_or_insert_with(sys::now);
        // The name of the file is its hash, so a late write does no harm, and a restart need not wait.
        step.compute(move || {
            let hash = ValueHash::of(&bytes);
            ElectorEvent::Task(ElectionTaskResult::Stored {
                on,
                hash,
                reply,
                stored: store.write(hash, &bytes),
            })
        });
    }

    /// Proposes a change of the electors, and keeps `reply` until the change is committed.
    fn start_electors_change(
        &mut self,
        change: ElectorsChange,
        reply: oneshot::Sender<Result<Electors, ElectionRequestError>>,
        step: &mut ElectorStep,
    ) {
        // Only one change can wait for its reply. The machine alone would accept the next change too early: as soon
        // as the previous change is committed, and before its reply is sent.
        if self.changing.is_some() {
            send_reply(reply, Err(ProposalError::Undecided.into()));
            return;
        }

        match self.try_handle_event(Event::Change(change.clone()), step) {
            Ok(()) => self.changing = Some((change, reply)),
            Err(declined) => send_reply(reply, Err(declined.into())),
        }
    }

    /// Removes a lost elector from the ballot, and keeps `reply` until that ballot is on disk.
    fn start_forgetting(
        &mut self,
        peer: PeerId,
        reply: oneshot::Sender<Result<(), ElectionRequestError>>,
        step: &mut ElectorStep,
    ) {
        if self.forgetting.is_some() {
            send_reply(reply, Err(ProposalError::Undecided.into()));
            return;
        }

        match self.try_handle_event(Event::Forget(peer), step) {
            Ok(()) => {
                let ballot_number = self.machine.pending_ballot_number().unwrap_or_default();
                self.forgetting = Some((ballot_number, reply));
            }
            Err(declined) => send_reply(reply, Err(declined.into())),
        }
    }
}
