//! The inputs and outputs of the election state machine.

use std::collections::BTreeSet;

use evenkeel_core::model::bounds::ELECTORS_MAX;
use evenkeel_core::model::{ClusterId, Electors, EntryHeader, PeerId, Revision, Term, ValueHash};

use crate::election::ballot::Ballot;
use crate::wire::ElectionMessage;

pub use crate::wire::ElectorsChange;

/// An input of the election state machine.
#[expect(clippy::large_enum_variant, reason = "only one event exists at a time")]
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Event {
    /// A message arrived. The link has authenticated its sender.
    Received {
        /// Id of the peer that sent the message.
        from: PeerId,
        /// The message that arrived.
        message: ElectionMessage,
    },
    /// The link to this peer is up.
    Linked(PeerId),
    /// The link to this peer is down.
    Unlinked(PeerId),
    /// The peers toward which this peer uses the timers of `wan` have changed. Electors keep their timers among
    /// themselves.
    WanPeers(BTreeSet<PeerId>),
    /// The time of [`super::Election::next_deadline`] has come. An early event does no harm, and a late one only costs
    /// time.
    DeadlineReached,
    /// This peer got no CPU time for a while. If its host is busy, the others may have got none either.
    Paused,
    /// The ballot with this number is on disk, and so are all earlier ones.
    Persisted(u64),
    /// The ballot with this number could not be written.
    PersistFailed(u64),
    /// The value with this hash was fetched and is on disk.
    Fetched(ValueHash),
    /// The value could not be fetched from the given peer.
    FetchFailed(ValueHash),
    /// The value was fetched but could not be written to the disk of this peer.
    FetchUnwritten(ValueHash),
    /// If this peer knows no leader, it should ask another one for its committed value.
    CatchUp,
    /// The first electors of a new cluster according to the settings; `None` while they are not known.
    FirstElectors(Option<Electors>),
    /// No other founder has pools, so this peer has nobody to leave the first election to.
    NoFounderHasPools,
    /// A new value is proposed. Its bytes are on disk.
    Propose {
        /// Revision of the committed value that it was made from.
        on: Revision,
        /// Hash of the proposed value.
        value: ValueHash,
    },
    /// An elector is to be added or removed.
    Change(ElectorsChange),
    /// An operator reports that this elector and its disk are permanently lost, and that no majority is left to remove
    /// it.
    Forget(PeerId),
    /// This peer should resign, because it could not write a value.
    Resign,
    /// Other peers refuse this one because another process has its id, or they no longer do. Meanwhile it does not lead.
    IdTaken(bool),
    /// The peer is about to shut down: it resigns and does not campaign again.
    Stop,
}

/// An output of the election state machine. Outputs are executed in order.
///
/// No message is sent before the state that it depends on is on disk: the machine holds such an [`Output::Send`] back
/// until [`Event::Persisted`] confirms the ballot. So the part may send while it writes, and heartbeats do not wait
/// for a disk.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Output {
    /// Write this ballot atomically, then return [`Event::Persisted`] or [`Event::PersistFailed`]. Only one write is
    /// active at a time. All values that the ballot names are already on disk.
    Persist {
        /// Number of the ballot. It increases by one with each ballot.
        number: u64,
        /// The ballot to write.
        ballot: Ballot,
    },
    /// Send this message. It is dropped if there is no link to the peer.
    Send {
        /// Id of the peer that gets the message.
        to: PeerId,
        /// The message to send.
        message: ElectionMessage,
    },
    /// Fetch this value from a peer, verify its hash, write it, and return [`Event::Fetched`], [`Event::FetchFailed`]
    /// or [`Event::FetchUnwritten`]. It replaces an active fetch.
    Fetch {
        /// Hash of the value to fetch.
        value: ValueHash,
        /// Id of the peer that has the value.
        from: PeerId,
    },
    /// This value is committed: apply and publish it. Its revision is higher than all before.
    Committed(EntryHeader),
    /// The leader changed, or there is no leader any more.
    LeaderChanged(Leadership),
    /// The requested change was declined and has no effect.
    Declined(ProposalError),
    /// A peer belongs to another cluster with the same name. This output appears once for each such peer.
    Stranger {
        /// Id of the peer that belongs to the other cluster.
        peer: PeerId,
        /// Id of the other cluster, which has the same name.
        cluster: ClusterId,
    },
}

/// The leader, as far as this peer knows.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Leadership {
    /// There is no known leader.
    Nobody,
    /// Another peer is the leader.
    Other {
        /// Id of the peer that is the leader.
        leader: PeerId,
        /// Term in which the other peer leads.
        term: Term,
    },
    /// This peer is the leader. It may act only while [`super::Election::leader_lease`] permits it.
    Own {
        /// Term in which this peer leads.
        term: Term,
        /// True if the cluster has no value yet, so that the first one must be proposed.
        first: bool,
    },
}

/// The reason why a proposal or a change of the electors is declined.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, thiserror::Error)]
pub enum ProposalError {
    /// This peer is not the leader, or has not committed anything in its term yet.
    #[error("the leader is changing; try again in a few seconds")]
    NotLeading,
    /// Another value is proposed but not committed yet.
    #[error("another change is in progress; try again when it is complete")]
    Undecided,
    /// The proposal was made from another revision than the committed one.
    #[error("the value was changed in the meantime")]
    Outdated,
    /// The peer is already an elector.
    #[error("the peer is already an elector")]
    AlreadyElector,
    /// The peer is not an elector.
    #[error("the peer is not an elector")]
    NoElector,
    /// The peer does not respond, or has not recovered its election state yet.
    #[error(
        "the peer is not running, or cannot reach all electors; start it, or remove the lost electors, then try again"
    )]
    NotReady,
    /// The reachable electors would not be a majority after the change.
    #[error("after the change, the reachable electors would not be a majority; remove lost electors first")]
    NoMajorityAfter,
    /// There would be too many electors, or none, or the peer would forget itself.
    #[error(
        "the last elector cannot be removed, a peer cannot forget itself, and {ELECTORS_MAX} electors are the maximum"
    )]
    Count,
    /// There is a leader, so a majority can remove the elector.
    #[error("there is a leader; use `evenkeel electors remove` instead of `forget`")]
    MajorityStands,
}
