//! The slots for speed tests, which the leader grants so that no two peers measure the same target at the same time. No
//! I/O.
//!
//! A slot is held until it is returned, or until its test must be over. A new leader does not know the slots of earlier
//! leaders. So it asks every peer for its running test, and grants nothing until all have responded or all earlier
//! slots have expired. A peer that has responded to a leader no longer accepts a slot of an earlier one
//! ([`SlotFence`]), so its response stays true.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_core::model::{NodeId, PeerId, SpeedTestSettings, Term};
use serde::{Deserialize, Serialize};

/// Lifetime of a slot for a speed test, from the request for it: the longest test, plus the maximum time to wait for
/// the response.
pub(super) const SLOT_LASTS: Duration = SpeedTestSettings::TIMEOUT_MAX.saturating_add(Duration::from_secs(5));

/// The target of a speed test.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TestTarget {
    /// A node, or the endpoints behind it.
    Node(NodeId),
    /// The link to a peer.
    Peer(PeerId),
}

impl TestTarget {
    /// Returns true if two speed tests must not run at the same time: tests of the same node, and tests of links that
    /// share a peer.
    fn conflicts_with(&self, by: &PeerId, other: &Self, other_by: &PeerId) -> bool {
        match (self, other) {
            (Self::Node(node), Self::Node(other)) => node == other,
            (Self::Peer(to), Self::Peer(other)) => [to, by].iter().any(|end| [other, other_by].contains(end)),
            (Self::Node(_), Self::Peer(_)) | (Self::Peer(_), Self::Node(_)) => false,
        }
    }
}

/// The response to a request for a speed test slot.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SlotResponse {
    /// The slot is granted.
    Given {
        /// Term of the leader that grants the slot.
        term: Term,
        /// Number of the slot, with which it is returned. So a late return cannot release a newer slot.
        number: u64,
    },
    /// Another peer measures the target, so the slot is not granted.
    Taken {
        /// The peer that holds the slot.
        by: PeerId,
    },
    /// The leader is new, and does not know all running speed tests yet.
    Unsettled,
    /// The peer that received the request is not the leader, or there is none.
    NoLeader,
}

/// All slots for speed tests that a leader has granted.
#[derive(Clone, Debug)]
pub(super) struct SpeedTestSlots {
    term: Term,
    given: BTreeMap<TestTarget, GrantedSlot>,
    /// Peers that have not reported their running speed test yet.
    unheard: BTreeSet<PeerId>,
    /// Time at which all speed test slots of earlier leaders have expired.
    settled_at: Instant,
    numbers: u64,
}

#[derive(Clone, Debug)]
struct GrantedSlot {
    to: PeerId,
    until: Instant,
    /// Number of the slot; `None` if an earlier leader granted it.
    number: Option<u64>,
}

impl SpeedTestSlots {
    /// Creates the speed test slots of a new leader. `unheard` are all peers that may hold a slot of an earlier leader.
    pub(super) fn new(term: Term, unheard: impl Iterator<Item = PeerId>, now: Instant) -> Self {
        Self {
            term,
            given: BTreeMap::new(),
            unheard: unheard.collect(),
            settled_at: now + SLOT_LASTS,
            numbers: 0,
        }
    }

    /// Returns the term of the leader that grants these slots.
    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Returns the peers that have not reported their running speed test yet.
    pub(super) fn unreported_peers(&mut self, now: Instant) -> impl Iterator<Item = &PeerId> {
        if self.settled_at <= now {
            self.unheard.clear();
        }
        self.unheard.iter()
    }

    /// Handles the report of a peer: its running speed tests, each with the maximum time that it still takes.
    pub(super) fn add_report(&mut self, peer: &PeerId, measures: Vec<(TestTarget, Duration)>, now: Instant) {
        if self.unheard.remove(peer) {
            for (subject, left) in measures {
                let until = now + left.min(SLOT_LASTS);
                self.given.insert(
                    subject,
                    GrantedSlot {
                        to: peer.clone(),
                        until,
                        number: None,
                    },
                );
            }
        }
    }

    /// Grants a slot for a speed test if the target is free.
    pub(super) fn grant_slot(&mut self, subject: &TestTarget, requester: &PeerId, now: Instant) -> SlotResponse {
        self.given.retain(|_, given| given.until > now);
        for (other_subject, given) in &self.given {
            if given.to != *requester && subject.conflicts_with(requester, other_subject, &given.to) {
                return SlotResponse::Taken { by: given.to.clone() };
            }
        }
        if self.unreported_peers(now).next().is_some() {
            return SlotResponse::Unsettled;
        }

        // A peer runs one test at a time. If it asks again, the response to its last request was lost, and it does not
        // use that slot.
        self.given.retain(|_, given| given.to != *requester);
        self.numbers += 1;
        let number = self.numbers;
        self.given.insert(
            subject.clone(),
            GrantedSlot {
                to: requester.clone(),
                until: now + SLOT_LASTS,
                number: Some(number),
            },
        );
        SlotResponse::Given {
            term: self.term,
            number,
        }
    }

    /// Releases the slot of a speed test. Slots of earlier leaders expire by themselves.
    pub(super) fn release_slot(&mut self, number: u64) {
        self.given.retain(|_, given| given.number != Some(number));
    }
}

/// The highest term of a leader to which this peer has reported its running speed test.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlotFence(Option<Term>);

impl SlotFence {
    /// Records that this peer has reported its running speed test to a leader of this term.
    pub(super) fn raise_term(&mut self, term: Term) {
        self.0 = self.0.max(Some(term));
    }

    /// Returns true if a speed test slot that was granted in this term may be used.
    pub(super) fn accepts_term(self, term: Term) -> bool {
        self.0.is_none_or(|highest| highest <= term)
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn peer(id: &str) -> PeerId {
        id.parse().unwrap()
    }

    fn node(id: &str) -> TestTarget {
        TestTarget::Node(id.parse().unwrap())
    }

    fn term(number: u64) -> Term {
        Term::new(number).unwrap()
    }

    fn slot_number(slot: &SlotResponse) -> Option<u64> {
        match slot {
            SlotResponse::Given { number, .. } => Some(*number),
            _ => None,
        }
    }

    #[test]
    fn a_slot_is_exclusive_until_it_is_released_or_expires() {
        let now = sys::now();
        let mut slots = SpeedTestSlots::new(term(1), std::iter::empty(), now);
        let first = slot_number(&slots.grant_slot(&node("n"), &peer("a"), now)).unwrap();
        assert_eq!(
            slots.grant_slot(&node("n"), &peer("b"), now),
            SlotResponse::Taken { by: peer("a") }
        );
        assert!(slot_number(&slots.grant_slot(&node("m"), &peer("b"), now)).is_some());
        assert_eq!(
            slots.grant_slot(&node("n"), &peer("b"), now),
            SlotResponse::Taken { by: peer("a") }
        );
        let later = now + SLOT_LASTS;
        assert_eq!(
            slots.grant_slot(&node("n"), &peer("b"), later - Duration::from_millis(1)),
            SlotResponse::Taken { by: peer("a") }
        );
        let second = slot_number(&slots.grant_slot(&node("n"), &peer("b"), later)).unwrap();
        // A late release of the expired slot has no effect.
        slots.release_slot(first);
        assert_eq!(
            slots.grant_slot(&node("n"), &peer("c"), later),
            SlotResponse::Taken { by: peer("b") }
        );
        slots.release_slot(second);
        assert!(slot_number(&slots.grant_slot(&node("n"), &peer("c"), later)).is_some());
    }

    #[test]
    fn a_new_leader_grants_slots_after_all_reports_or_a_timeout() {
        let now = sys::now();
        let other_peers = || ["a", "b"].map(peer).into_iter();
        let mut slots = SpeedTestSlots::new(term(2), other_peers(), now);
        assert_eq!(slots.grant_slot(&node("n"), &peer("c"), now), SlotResponse::Unsettled);
        slots.add_report(&peer("a"), vec![(node("n"), Duration::from_secs(10))], now);
        assert_eq!(
            slots.grant_slot(&node("n"), &peer("c"), now),
            SlotResponse::Taken { by: peer("a") }
        );
        assert_eq!(
            slots.grant_slot(&node("m"), &peer("c"), now),
            SlotResponse::Unsettled,
            "peer b has not reported yet"
        );
        slots.add_report(&peer("b"), vec![], now);
        assert!(slot_number(&slots.grant_slot(&node("m"), &peer("c"), now)).is_some());
        assert!(slot_number(&slots.grant_slot(&node("n"), &peer("b"), now + Duration::from_secs(10))).is_some());

        let mut slots = SpeedTestSlots::new(term(3), other_peers(), now);
        slots.add_report(&peer("a"), vec![], now);
        let over = now + SLOT_LASTS;
        assert_eq!(
            slots.grant_slot(&node("n"), &peer("c"), over - Duration::from_millis(1)),
            SlotResponse::Unsettled
        );
        assert!(
            slot_number(&slots.grant_slot(&node("n"), &peer("c"), over)).is_some(),
            "the slots of the silent peer b have expired"
        );
    }

    #[test]
    fn a_repeated_request_replaces_the_earlier_slot() {
        let now = sys::now();
        let mut slots = SpeedTestSlots::new(term(1), std::iter::empty(), now);
        slots.grant_slot(&node("n"), &peer("a"), now);
        assert!(slot_number(&slots.grant_slot(&node("n"), &peer("a"), now)).is_some());
        assert!(slot_number(&slots.grant_slot(&node("m"), &peer("a"), now)).is_some());
        assert!(slot_number(&slots.grant_slot(&node("n"), &peer("b"), now)).is_some());
    }

    #[test]
    fn slots_of_an_earlier_term_are_rejected() {
        let mut fence = SlotFence::default();
        assert!(fence.accepts_term(term(1)));
        fence.raise_term(term(3));
        fence.raise_term(term(2));
        assert!(!fence.accepts_term(term(2)) && fence.accepts_term(term(3)) && fence.accepts_term(term(4)));
    }

    /// The target of a running test, the time when its slot expires, and the slot.
    type RunningTest = (TestTarget, Instant, (Term, u64));

    /// Simulates random requests, lost responses, failures and leader changes.
    #[test]
    fn concurrent_tests_never_share_a_node_or_a_peer() {
        for seed in 0..300 {
            let mut rng = sys::Rng::from_seed(seed);
            let mut now = sys::now();
            let peers = ["a", "b", "c"].map(peer);
            // The running test of each peer.
            let mut running: [Option<RunningTest>; 3] = [const { None }; 3];
            let mut fences = [SlotFence::default(); 3];
            let mut number = 1;
            let mut slots = SpeedTestSlots::new(term(number), peers.iter().cloned(), now);
            let mut responses: Vec<(usize, TestTarget, Instant, SlotResponse)> = Vec::new();
            for _ in 0..400 {
                now += Duration::from_millis(rng.below(3_000) as u64);
                for test in &mut running {
                    test.take_if(|(_, until, _)| *until <= now);
                }
                let peer_index = rng.below(3);
                match rng.below(12) {
                    0 => {
                        number += 1;
                        slots = SpeedTestSlots::new(term(number), peers.iter().cloned(), now);
                    }
                    1..=4 => {
                        fences[peer_index].raise_term(term(number));
                        let report = running[peer_index]
                            .iter()
                            .map(|(subject, until, _)| (subject.clone(), *until - now));
                        slots.add_report(&peers[peer_index], report.collect(), now);
                    }
                    5..=8
                        if running[peer_index].is_none()
                            && responses.iter().all(|(requester, ..)| *requester != peer_index) =>
                    {
                        let to = &peers[(peer_index + 1 + rng.below(2)) % 3];
                        let subject = [node("n"), node("m"), TestTarget::Peer(to.clone())][rng.below(3)].clone();
                        responses.push((
                            peer_index,
                            subject.clone(),
                            now,
                            slots.grant_slot(&subject, &peers[peer_index], now),
                        ));
                    }
                    9 => {
                        if let Some((_, _, (given_in, slot))) = running[peer_index].take()
                            && given_in == slots.term()
                        {
                            slots.release_slot(slot);
                        }
                    }
                    _ => {}
                }
                // A response arrives at once, late, or too late.
                responses.retain(|(requester, subject, requested_at, slot)| {
                    if rng.below(3) == 0 {
                        return true;
                    }
                    let is_in_time = now - *requested_at <= Duration::from_secs(5);
                    if let SlotResponse::Given { term, number } = slot
                        && is_in_time
                        && fences[*requester].accepts_term(*term)
                    {
                        running[*requester] =
                            Some((subject.clone(), now + SpeedTestSettings::TIMEOUT_MAX, (*term, *number)));
                    }
                    false
                });
                let mut busy = Vec::new();
                for (by, (subject, ..)) in peers
                    .iter()
                    .zip(&running)
                    .filter_map(|(by, test)| Some((by, test.as_ref()?)))
                {
                    busy.push(subject.clone());
                    busy.extend(matches!(subject, TestTarget::Peer(_)).then(|| TestTarget::Peer(by.clone())));
                }
                let distinct: BTreeSet<&TestTarget> = busy.iter().collect();
                assert_eq!(busy.len(), distinct.len(), "seed {seed}: {running:?}");
            }
        }
    }
}
