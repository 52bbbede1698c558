//! Hints to other peers that a node has just failed, so that they check it too. A peer sends hints only about
//! failures that it saw itself, at most one a second for each node, and collects them for a moment into one message
//! for each peer. While so many nodes are down that most of them are checked rarely, a node that responds again causes
//! a hint too.
//!
//! This module does no IO. It knows nodes by number. The recipients are chosen when the message is made, so that they
//! are the peers that are alive then.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::HINT_NODES_MAX;
use evenkeel_core::model::{NodeId, PeerId};

/// Time for which a message waits for further nodes: nodes on one server fail together.
const GATHER: Duration = Duration::from_millis(20);
/// Minimum time between two hints about the same node.
const PAUSE: Duration = Duration::from_secs(1);

/// A hint to one peer about nodes that have just failed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Hint {
    /// Peer that gets the hint.
    pub to: PeerId,
    /// Nodes that this peer saw fail: 1 to [`HINT_NODES_MAX`].
    pub nodes: Vec<NodeId>,
    /// The subset of `nodes` that accept requests and respond to none of them.
    pub silent: Vec<NodeId>,
}

/// Hints that have not been sent yet.
#[derive(Debug, Default)]
pub(super) struct HintQueue {
    gathered: Vec<usize>,
    /// The subset of `gathered` that respond to no request.
    silent: BTreeSet<usize>,
    send_at: Option<Instant>,
    /// Time of the last hint about each node, for the last second. It never has more entries than there are nodes.
    last: HashMap<usize, Instant>,
}

impl HintQueue {
    /// Adds a hint about a node that this peer saw fail. `is_silent`: the node accepts requests and responds to none.
    /// Returns whether the hint will be sent.
    pub(super) fn add_hint(&mut self, node: usize, is_silent: bool, now: Instant) -> bool {
        if self
            .last
            .get(&node)
            .is_some_and(|last| now.saturating_duration_since(*last) < PAUSE)
        {
            return false;
        }

        self.last.insert(node, now);
        self.gathered.push(node);
        if is_silent {
            self.silent.insert(node);
        }
        self.send_at.get_or_insert(now + GATHER);
        true
    }

    /// Drops the hints about a removed node.
    pub(super) fn remove_node(&mut self, node: usize) {
        self.gathered.retain(|gathered| *gathered != node);
        self.silent.remove(&node);
        self.last.remove(&node);
    }

    /// Returns the time at which [`HintQueue::take_due_hints`] has messages.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.send_at
    }

    /// Returns the messages that are due. `recipients` returns the id of a node, and the peers that get hints about it.
    pub(super) fn take_due_hints(
        &mut self,
        now: Instant,
        recipients: impl Fn(usize) -> (NodeId, Vec<PeerId>),
    ) -> Vec<Hint> {
        if self.send_at.is_none_or(|at| now < at) {
            return Vec::new();
        }

        self.send_at = None;
        self.last.retain(|_, last| now.saturating_duration_since(*last) < PAUSE);
        let silent = std::mem::take(&mut self.silent);
        let mut by_peer: BTreeMap<PeerId, Vec<(NodeId, bool)>> = BTreeMap::new();
        for number in self.gathered.drain(..) {
            let (node, peers) = recipients(number);
            for peer in peers {
                by_peer
                    .entry(peer)
                    .or_default()
                    .push((node.clone(), silent.contains(&number)));
            }
        }

        let mut hints = Vec::new();
        for (peer, nodes) in by_peer {
            for chunk in nodes.chunks(HINT_NODES_MAX) {
                let silent_nodes = chunk.iter().filter(|(_, is_silent)| *is_silent);
                hints.push(Hint {
                    to: peer.clone(),
                    nodes: chunk.iter().map(|(node, _)| node.clone()).collect(),
                    silent: silent_nodes.map(|(node, _)| node.clone()).collect(),
                });
            }
        }
        hints
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn node(number: usize) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    fn peer(text: &str) -> PeerId {
        text.parse().unwrap()
    }

    #[test]
    fn hints_are_batched_per_peer() {
        let now = sys::now();
        let mut hints = HintQueue::default();
        assert!(hints.add_hint(1, false, now) && hints.add_hint(2, true, now + 15 * MS));
        assert_eq!(hints.next_due(), Some(now + GATHER));
        let observers = |number| match number {
            1 => (node(1), vec![peer("a"), peer("b")]),
            _ => (node(2), vec![peer("b")]),
        };
        assert!(hints.take_due_hints(now + 19 * MS, observers).is_empty());
        let sent = hints.take_due_hints(now + 20 * MS, observers);
        let expected = [
            Hint {
                to: peer("a"),
                nodes: vec![node(1)],
                silent: Vec::new(),
            },
            Hint {
                to: peer("b"),
                nodes: vec![node(1), node(2)],
                silent: vec![node(2)],
            },
        ];
        assert_eq!(sent, expected);
        assert_eq!(
            (hints.next_due(), hints.take_due_hints(now + 99 * MS, observers)),
            (None, Vec::new())
        );
    }

    #[test]
    fn a_node_is_hinted_at_most_once_a_second() {
        let now = sys::now();
        let mut hints = HintQueue::default();
        let accepted = (0..3_000).filter(|ms| hints.add_hint(7, false, now + *ms * MS)).count();
        assert_eq!(accepted, 3);
    }

    proptest! {
        #[test]
        fn hints_are_bounded_and_each_is_sent_once(
            events in prop::collection::vec((0_usize..300, 0_u64..40), 0..600),
        ) {
            let began = sys::now();
            let mut now = began;
            let mut hints = HintQueue::default();
            let mut sent_at: HashMap<NodeId, Vec<Instant>> = HashMap::new();
            let mut accepted = 0;
            for (number, wait_ms) in events {
                now += Duration::from_millis(wait_ms);
                let sent = hints.take_due_hints(now, |number| (node(number), vec![peer("a")]));
                for hint in sent {
                    prop_assert!((1..=HINT_NODES_MAX).contains(&hint.nodes.len()));
                    hint.nodes.into_iter().for_each(|node| sent_at.entry(node).or_default().push(now));
                }
                accepted += usize::from(hints.add_hint(number, number.is_multiple_of(3), now));
                prop_assert!(hints.last.len() <= 300 && hints.gathered.len() <= 300);
                prop_assert!(hints.next_due().is_none_or(|at| at <= now + GATHER));
            }
            now += GATHER;
            for hint in hints.take_due_hints(now, |number| (node(number), vec![peer("a")])) {
                hint.nodes.into_iter().for_each(|node| sent_at.entry(node).or_default().push(now));
            }
            prop_assert_eq!(sent_at.values().map(Vec::len).sum::<usize>(), accepted);
            let max_hints = (now - began).div_duration_f64(PAUSE) + 2.0;
            for times in sent_at.values() {
                prop_assert!(times.len() as f64 <= max_hints, "{} hints", times.len());
            }
        }
    }
}
