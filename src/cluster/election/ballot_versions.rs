//! The ballots on disk and on their way there, and the messages that wait for them.

use std::time::Instant;

use evenkeel_core::model::bounds::HELD_ANSWERS_MAX;
use evenkeel_core::model::{PeerId, ValueHash};

use crate::election::ballot::Ballot;
use crate::wire::ElectionMessage;

/// The ballot in three versions: on disk, being written, and latest. Decisions use the latest version, so that nothing
/// is promised twice. Other peers learn only what is on disk.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct BallotVersions {
    durable: Ballot,
    writing: Option<(u64, Ballot)>,
    pub(super) latest: Ballot,
    last: u64,
    held_messages: Vec<(u64, PeerId, ElectionMessage)>,
    pub(super) retry_at: Option<Instant>,
}

impl BallotVersions {
    pub(super) fn new(durable: Ballot) -> Self {
        Self {
            latest: durable.clone(),
            durable,
            writing: None,
            last: 0,
            held_messages: Vec::new(),
            retry_at: None,
        }
    }

    pub(super) fn durable(&self) -> &Ballot {
        &self.durable
    }

    /// Returns all values named by any version of the ballot.
    pub(super) fn values(&self) -> impl Iterator<Item = ValueHash> {
        let writing = self.writing.iter().flat_map(|(_, ballot)| ballot.values());
        self.durable.values().chain(writing).chain(self.latest.values())
    }

    /// Holds `message` back until the latest ballot is on disk. Returns false if it can be sent at once. If
    /// too many messages wait, it is dropped, which has the same effect as a lost packet.
    pub(super) fn hold_if_ballot_pending(&mut self, to: PeerId, message: ElectionMessage) -> bool {
        let Some(number) = self.pending_write_number() else {
            return false;
        };
        let entry = (number, to, message);
        // A peer that repeats its request before the disk has finished gets one response.
        if self.held_messages.len() < HELD_ANSWERS_MAX && !self.held_messages.contains(&entry) {
            self.held_messages.push(entry);
        }
        true
    }

    /// Returns the number of the ballot that puts the latest ballot on disk; `None` if it is there already.
    pub(super) fn pending_write_number(&self) -> Option<u64> {
        match &self.writing {
            Some((number, ballot)) if *ballot == self.latest => Some(*number),
            Some((number, _)) => Some(number + 1),
            None if self.latest == self.durable => None,
            None => Some(self.last + 1),
        }
    }

    /// Begins the next write, if one is needed and none is in progress. Returns its number and the ballot to write.
    pub(super) fn start_next_write(&mut self) -> Option<(u64, Ballot)> {
        if self.writing.is_some() || self.latest == self.durable || self.retry_at.is_some() {
            return None;
        }
        self.last += 1;
        self.writing = Some((self.last, self.latest.clone()));
        self.writing.clone()
    }

    /// Records that a ballot is on disk. Returns the messages that may be sent now.
    pub(super) fn on_written(&mut self, number: u64) -> Vec<(PeerId, ElectionMessage)> {
        match self.writing.take() {
            Some((writing, ballot)) if writing == number => self.durable = ballot,
            other => {
                self.writing = other;
                return Vec::new();
            }
        }

        let (released, still_held): (Vec<_>, Vec<_>) = std::mem::take(&mut self.held_messages)
            .into_iter()
            .partition(|(due, ..)| *due <= number);
        self.held_messages = still_held;
        released.into_iter().map(|(_, to, message)| (to, message)).collect()
    }

    /// Records that a ballot could not be written. The write is repeated at `retry_at`, with the ballot that is the
    /// latest then. Returns false if the number is not that of the current write.
    pub(super) fn on_write_failed(&mut self, number: u64, retry_at: Instant) -> bool {
        let is_current = self.writing.as_ref().is_some_and(|(writing, _)| *writing == number);
        if is_current {
            // The number is used again, so that messages keep waiting for it.
            self.writing = None;
            self.last = number - 1;
            self.retry_at = Some(retry_at);
        }
        is_current
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{MinElectionTimeout, Term};

    use super::*;
    use crate::wire::Message;

    fn message(term: u64) -> ElectionMessage {
        ElectionMessage {
            cluster: None,
            electors: None,
            term: Term::new(term).unwrap(),
            content: Message::Resign,
        }
    }

    fn peer() -> PeerId {
        "a".parse().unwrap()
    }

    #[test]
    fn messages_wait_until_their_ballot_is_on_disk() {
        let mut ballots = BallotVersions::new(Ballot::lost(MinElectionTimeout::default()));
        assert!(
            !ballots.hold_if_ballot_pending(peer(), message(0)),
            "a message must not wait if there is nothing to write"
        );
        ballots.latest.term = Term::new(1).unwrap();
        assert!(ballots.hold_if_ballot_pending(peer(), message(1)));
        assert_eq!(ballots.start_next_write().unwrap().0, 1);
        assert!(
            ballots.hold_if_ballot_pending(peer(), message(1)),
            "the write has started but not finished"
        );
        ballots.latest.term = Term::new(2).unwrap();
        assert!(ballots.hold_if_ballot_pending(peer(), message(2)));
        assert_eq!(
            ballots.start_next_write(),
            None,
            "there must be only one write at a time"
        );
        assert_eq!(
            ballots.on_written(1),
            [(peer(), message(1))],
            "repeated messages must be sent only once"
        );
        assert_eq!(ballots.start_next_write().unwrap().1.term, Term::new(2).unwrap());
        assert_eq!(ballots.on_written(7), [], "an unknown write must release no messages");
        assert_eq!(ballots.on_written(2), [(peer(), message(2))]);
        assert_eq!(ballots.durable().term, Term::new(2).unwrap());
        assert_eq!(ballots.start_next_write(), None);
    }

    #[test]
    fn after_a_write_error_messages_wait_for_the_retry() {
        let mut ballots = BallotVersions::new(Ballot::lost(MinElectionTimeout::default()));
        ballots.latest.term = Term::new(1).unwrap();
        assert!(ballots.hold_if_ballot_pending(peer(), message(1)));
        assert_eq!(ballots.start_next_write().unwrap().0, 1);
        let now = evenkeel_core::sys::now();
        assert!(ballots.on_write_failed(1, now) && !ballots.on_write_failed(1, now));
        assert_eq!(ballots.start_next_write(), None, "the retry must wait");
        ballots.retry_at = None;
        assert_eq!(ballots.start_next_write().unwrap().0, 1);
        assert_eq!(ballots.on_written(1), [(peer(), message(1))]);
    }

    #[test]
    fn the_number_of_waiting_messages_is_limited() {
        let mut ballots = BallotVersions::new(Ballot::lost(MinElectionTimeout::default()));
        ballots.latest.term = Term::new(1).unwrap();
        for term in 0..2 * HELD_ANSWERS_MAX as u64 {
            assert!(ballots.hold_if_ballot_pending(peer(), message(term)));
        }
        let number = ballots.start_next_write().unwrap().0;
        assert_eq!(ballots.on_written(number).len(), HELD_ANSWERS_MAX);
    }
}
