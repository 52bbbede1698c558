//! The election of a leader, and consensus about one value, as a pure state machine.
//!
//! It is Raft with a log of one entry. The entry is the value of the cluster (the catalog). The machine knows only its
//! [`EntryHeader`](evenkeel_core::model::EntryHeader): the term of the leader that proposed it, its revision, its hash
//! and the electors. Every peer has two of them: *accepted*, which may be lost, and *committed*, which a majority has
//! accepted and which is never lost.
//!
//! Invariants, which the model checker and the simulation verify:
//!
//! 1. A term has at most one leader. A vote is on disk before it is sent, and there is only one in each term.
//! 2. On a disk, the term never decreases, and a vote never changes within its term.
//! 3. A committed value stays: every later leader has accepted it or a successor of it. A candidate gets a vote only if
//!    its accepted value is at least as new. A new leader first proposes its accepted value again. Two lists of
//!    electors that can be in force at the same time differ by one peer.
//! 4. Committed revisions increase by one, and each revision has one value.
//! 5. At any moment, at most one peer may act as the leader ([`Election::leader_lease`]).
//! 6. A peer that forgot its promises (a lost disk) makes none until it has a status of every peer to which it may have
//!    made some.
//! 7. Until a cluster has committed its first value, every decision needs all electors. So a peer that has accepted
//!    nothing proves that nothing was committed, and peers that lost their disks meanwhile may start again with it.
//!
//! Time and random numbers are arguments, and nothing is executed here: the input is an [`Event`], the result an
//! [`Output`]. `part/` executes the outputs.
//!
//! `machine.rs` has the state and passes each event on: to `follower.rs`, `voter.rs`, `candidate.rs` or `leader.rs` by
//! role, to `recovery.rs` if the peer has no ballot (a lost disk, a new peer or a new cluster), and to
//! `membership_change.rs` for changes of the electors. `lease.rs` decides whether the leader may act, `founders.rs`
//! which peers are the first electors, and `quorum.rs` counts votes. `ballot.rs` is the state on disk, and
//! `ballot_versions.rs` has the ballots on their way there and the messages that wait for them. Beside the machine are
//! `write_queue.rs` with the writes that wait, `completed_writes.rs` with the results of earlier ones, `store.rs` with
//! the files, and `status.rs` with the status for the rest of the peer. `heartbeat_schedule.rs` has the timers of the
//! leader, and `folder_origin.rs` decides whether the files are this peer's own or a copy.
//!
//! The machine is tested in three ways:
//!
//! - `transcripts/*.txt` are stories for people to read. `ELECTION_TRANSCRIPTS=write` writes them again; then read the
//!   difference.
//! - `simulation.rs` runs random stories from a seed (`ELECTION_SEED`, `ELECTION_STORIES`).
//! - `model_check/` goes through all orders of events within bounds.

mod ballot;
mod ballot_versions;
mod candidate;
mod clock;
mod completed_writes;
mod event;
mod folder_origin;
mod follower;
mod founders;
mod founding;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod heartbeat_schedule;
mod leader;
mod lease;
mod machine;
mod membership_change;
#[cfg(test)]
mod model_check;
mod part;
mod quorum;
mod recovery;
#[cfg(test)]
mod released;
mod safety_rules;
mod settings;
#[cfg(test)]
mod simulation;
mod status;
mod store;
#[cfg(test)]
mod test_cluster;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timer_tests;
#[cfg(test)]
mod transcripts;
mod voter;
mod write_queue;

pub use ballot::{BALLOT_FILE_BYTES_MAX, Ballot, BallotError, Vote};
pub use clock::{BootTime, ClockReading};
pub use completed_writes::{
    ClusterValue, ClusterValueError, CompletedWrite, IdempotencyId, IdempotencyIdError, WriteFingerprint, WriteKey,
    WriteOutcomes,
};
pub use event::{ElectorsChange, Event, Leadership, Output, ProposalError};
pub use folder_origin::{DisownReason, FolderOrigin};
pub use founders::{Founders, FoundersError, SeedReport};
pub(crate) use founding::SeedResolver;
pub use founding::founding_child;
pub use lease::LeaderLease;
pub use machine::Election;
pub use part::{ElectionRequest, ElectionRequestError, election_child};
pub use settings::{ElectionSettings, ElectionTiming};
pub use status::{CommittedValue, ElectionStatus};
pub use store::{ElectionStore, StoredState, ValuePin};
pub use write_queue::{EnqueueResult, WriteQueue};
