//! Exact numbers of active requests and connections at nodes. The load (`load.rs`) has only the busiest nodes, with
//! rounded numbers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use evenkeel_core::model::NodeKey;
use serde::{Deserialize, Serialize};

use super::keys::CONNECTION_PAGES;
use super::value_budget::ByteAllowance;
use super::value_pages::{PageValue, SentPages};

/// The number of active requests and connections at a node.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct ConnectionCount(pub(super) u32);

impl PageValue for ConnectionCount {
    const PAGES: u8 = CONNECTION_PAGES;
    const BYTES_MAX: usize = 5;
}

/// The numbers that this peer sends.
#[derive(Debug, Default)]
pub(super) struct OwnConnections {
    counts: BTreeMap<NodeKey, ConnectionCount>,
    sent: SentPages<ConnectionCount>,
    /// True if other peers may have other numbers.
    may_have_unsent: bool,
}

impl OwnConnections {
    /// Sets the numbers. All other nodes have no connections.
    pub(super) fn set(&mut self, counts: &[(NodeKey, u32)]) {
        let mut counts = counts.to_vec();
        if counts.len() > ConnectionCount::NODES_MAX {
            counts.sort_unstable_by_key(|(_, count)| Reverse(*count));
            counts.truncate(ConnectionCount::NODES_MAX);
        }
        let counts = counts
            .into_iter()
            .map(|(node, count)| (node, ConnectionCount(count)))
            .collect();
        self.may_have_unsent |= self.counts != counts;
        self.counts = counts;
    }

    /// Returns the number and text of the page to send now, and charges the text to `allowance`. The counts that differ
    /// most from their last sent values go first.
    pub(super) fn take_page(&mut self, allowance: &mut ByteAllowance) -> Option<(u8, String)> {
        let nodes_max = allowance.affordable_nodes(ConnectionCount::TEXT_BYTES_MAX);
        if !self.may_have_unsent || nodes_max == 0 {
            return None;
        }

        let mut changed = self.nodes_with_unsent_count();
        self.may_have_unsent = !changed.is_empty();
        changed.truncate(nodes_max);

        let current_count = |node: &NodeKey| self.counts.get(node).copied().unwrap_or_default();
        let (page, text) = self.sent.write_page(&changed, current_count)?;
        allowance.spend(&text);
        Some((page, text))
    }

    /// Returns the nodes whose count differs from the last sent count, with the largest difference first.
    fn nodes_with_unsent_count(&self) -> Vec<NodeKey> {
        let newly_idle_nodes = self.sent.nodes().filter(|node| !self.counts.contains_key(node));
        let mut differences: Vec<(u32, NodeKey)> = Vec::new();
        for node in self.counts.keys().chain(newly_idle_nodes) {
            let ConnectionCount(current) = self.counts.get(node).copied().unwrap_or_default();
            let ConnectionCount(sent) = self.sent.get(*node);
            if current != sent {
                differences.push((current.abs_diff(sent), *node));
            }
        }
        differences.sort_unstable_by_key(|(difference, node)| (Reverse(*difference), *node));
        differences.into_iter().map(|(_, node)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_core::sys;

    use super::super::value_budget::ValueBudget;
    use super::super::value_pages::ReceivedPages;
    use super::*;

    /// Time between two writes of the gossip state.
    const WRITE_INTERVAL: Duration = Duration::from_millis(100);

    fn key(number: u16) -> NodeKey {
        let [high, low] = number.to_be_bytes();
        NodeKey::from_bytes([low, high, 0, 0, 0, 0])
    }

    /// A peer that sends its numbers to others, of which one is examined.
    struct Peers {
        own: OwnConnections,
        budget: ValueBudget,
        received: ReceivedPages<ConnectionCount>,
        readers: usize,
        writes: u32,
        bytes: usize,
    }

    impl Peers {
        fn new(readers: usize) -> Self {
            let (own, budget, received) = (
                OwnConnections::default(),
                ValueBudget::default(),
                ReceivedPages::default(),
            );
            Self {
                own,
                budget,
                received,
                readers,
                writes: 0,
                bytes: 0,
            }
        }

        fn write(&mut self, start: std::time::Instant) {
            self.budget.refill(self.readers, start + WRITE_INTERVAL * self.writes);
            self.writes += 1;
            if let Some((page, text)) = self.own.take_page(&mut self.budget.connections) {
                self.bytes += text.len();
                assert!(self.received.read_page(page, &text, self.writes.into()));
            }
        }

        fn received_counts(&self) -> Vec<(NodeKey, u32)> {
            let counts = self.received.iter().map(|(node, (count, _))| (node, count.0));
            counts.filter(|(_, count)| *count > 0).collect()
        }
    }

    #[test]
    fn many_connections_are_known_exactly_within_a_second() {
        let start = sys::now();
        // 170 connections at 40 nodes of a small cluster, and at 170 of many nodes of a large one.
        for (readers, nodes) in [(4, 40), (19, 170)] {
            let mut peers = Peers::new(readers);
            let mut counts: Vec<(NodeKey, u32)> = (0..nodes).map(|node| (key(node), u32::from(170 / nodes))).collect();
            counts[0].1 += u32::from(170 % nodes);
            counts.sort_unstable();
            peers.own.set(&counts);
            (0..10).for_each(|_| peers.write(start));
            assert_eq!(peers.received_counts(), counts, "with {readers} other peers");
            // All of them end at once.
            peers.own.set(&[]);
            (0..300).for_each(|_| peers.write(start));
            assert_eq!(peers.received_counts(), []);
        }
    }

    #[test]
    fn one_new_connection_costs_few_bytes_however_many_nodes_have_some() {
        let start = sys::now();
        let mut peers = Peers::new(1);
        let mut counts: Vec<(NodeKey, u32)> = (0..1_000).map(|node| (key(node), 1)).collect();
        peers.own.set(&counts);
        (0..10).for_each(|_| peers.write(start));
        peers.bytes = 0;
        for round in 0..1_000 {
            counts[round * 7 % 1_000].1 += 1;
            peers.own.set(&counts);
            peers.write(start);
        }
        counts.sort_unstable();
        assert_eq!(peers.received_counts(), counts);
        // A page with all numbers has about 10,000 bytes.
        assert!(peers.bytes < 1_000 * 100, "{} bytes for 1,000 connections", peers.bytes);
    }

    #[test]
    fn the_largest_differences_are_sent_first() {
        let start = sys::now();
        let mut peers = Peers::new(99);
        let mut counts: Vec<(NodeKey, u32)> = (0..1_000).map(|node| (key(node), 1)).collect();
        counts.push((key(1_000), 170));
        peers.own.set(&counts);
        peers.write(start);
        assert!(peers.received_counts().contains(&(key(1_000), 170)));
        assert!(peers.received_counts().len() < 1_000);
    }
}
