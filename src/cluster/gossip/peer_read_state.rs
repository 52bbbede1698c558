//! The changes in the published state of one peer, as events.

use std::collections::BTreeSet;
use std::time::Instant;

use chitchat::{ChitchatId, NodeState, VersionedValue};
use evenkeel_core::model::bounds::GOSSIP_KEYS_PER_PEER_MAX;
use evenkeel_core::model::{NodeHealthReport, NodeKey, PeerId, RequestRates};
use evenkeel_core::view::Event;

use super::connection_counts::ConnectionCount;
use super::exact_values::Figures;
use super::peer_facts::PeerFacts;
use super::reader::{GossipUpdate, SpeedPage};
use super::value_pages::ReceivedPages;
use super::{keys, load, observation_pages, reported_containers, request_rates, speed_test_pages};

/// The published state of one peer, as it was last read.
#[derive(Debug)]
pub(super) struct PeerReadState {
    id: ChitchatId,
    max_version: u64,
    /// Version up to which chitchat no longer knows which keys were deleted.
    last_gc_version: u64,
    /// True if reports about nodes and their load are to be read again although they have not changed.
    must_reread: bool,
    /// The rounded load at its last read, and the version of its key.
    load: Vec<(NodeKey, u32)>,
    load_version: u64,
    /// The load in the last event.
    reported_load: Option<Vec<(NodeKey, u32)>>,
    connections: ReceivedPages<ConnectionCount>,
    figures: ReceivedPages<Figures>,
    pub(super) facts: PeerFacts,
}

impl PeerReadState {
    pub(super) fn new(id: ChitchatId) -> Self {
        Self {
            id,
            max_version: 0,
            last_gc_version: 0,
            must_reread: false,
            load: Vec::new(),
            load_version: 0,
            reported_load: None,
            connections: ReceivedPages::default(),
            figures: ReceivedPages::default(),
            facts: PeerFacts::default(),
        }
    }

    /// Marks reports about nodes and their load to be read again.
    pub(super) fn mark_for_reread(&mut self) {
        self.must_reread = true;
        self.reported_load = None;
    }

    /// Adds the changes since the last read to `update`. `id` is the current incarnation of the peer. Returns the
    /// number of values that could not be read.
    pub(super) fn read_changes(
        &mut self,
        peer: &PeerId,
        id: &ChitchatId,
        state: &NodeState,
        update: &mut GossipUpdate,
        at: Instant,
    ) -> u64 {
        let has_restarted = self.id != *id;
        if has_restarted || self.was_reset(state) {
            // Forget all that was read: current keys arrive again, and other keys may have vanished without a deletion.
            *self = Self::new(id.clone());
            update.events.push(Event::Forgotten { observer: peer.clone() });
        }

        self.last_gc_version = state.last_gc_version();
        let must_reread = std::mem::take(&mut self.must_reread);
        let last_read_version = self.max_version;
        self.max_version = state.max_version();
        if self.max_version == last_read_version && !must_reread {
            return 0;
        }

        let has_too_many_keys = state
            .key_values_including_deleted()
            .nth(GOSSIP_KEYS_PER_PEER_MAX)
            .is_some();
        // All keys over the limit together count as one unreadable value.
        let mut unreadable = u64::from(has_too_many_keys);
        unreadable += self.read_observations(peer, state, last_read_version, must_reread, update);
        for (key, value) in readable_values(state).filter(|(_, value)| value.version > last_read_version) {
            let is_valid = self.read_value(peer, key, value, update, at);
            unreadable += u64::from(!is_valid);
        }

        self.report_load(peer, must_reread, update, at);
        unreadable
    }

    /// Returns whether chitchat has discarded its copy of the peer's state and started over since the last read.
    fn was_reset(&self, state: &NodeState) -> bool {
        let has_version_decreased = state.max_version() < self.max_version;

        // chitchat also starts over if the peer has garbage-collected deletions that we have not seen, for example
        // because our process was paused for minutes. In that case the version need not decrease.
        let was_read_before = self.max_version > 0;
        let newest_seen_version = self.max_version.max(self.last_gc_version);
        let has_missed_deletions = was_read_before && state.last_gc_version() > newest_seen_version;

        has_version_decreased || has_missed_deletions
    }

    /// Adds an event to `update` for each page of health observations that has changed since `last_read_version`, or
    /// whose nodes have new exact measurements (figures). With `must_reread`, adds an event for every page. Returns the
    /// number of pages that could not be read.
    fn read_observations(
        &mut self,
        peer: &PeerId,
        state: &NodeState,
        last_read_version: u64,
        must_reread: bool,
        update: &mut GossipUpdate,
    ) -> u64 {
        // Read the exact figures first, because `decode_page` puts them in place of the rounded values.
        let (nodes_with_new_figures, mut unreadable) = self.read_figures(state, last_read_version);

        for (key, value) in readable_values(state) {
            let must_report_page = value.version > last_read_version || must_reread;
            if !must_report_page && nodes_with_new_figures.is_empty() {
                // Nothing can affect this page, so do not even decode it.
                continue;
            }
            let Some(page) = keys::parse_observation_page_key(key) else {
                continue;
            };
            let Some(nodes) = self.decode_page(peer, page, value) else {
                unreadable += 1;
                continue;
            };

            // Skip unaffected pages, because each event costs a comparison with the view.
            let has_new_figures = || nodes.iter().any(|(node, _)| nodes_with_new_figures.contains(node));
            if must_report_page || has_new_figures() {
                update.events.push(Event::Heard {
                    observer: peer.clone(),
                    page,
                    nodes,
                });
            }
        }
        unreadable
    }

    /// Stores the pages of exact measurements that have changed since `last_read_version`. Returns the nodes on these
    /// pages, and the number of pages that could not be read.
    fn read_figures(&mut self, state: &NodeState, last_read_version: u64) -> (BTreeSet<NodeKey>, u64) {
        let mut unreadable = 0;
        let mut nodes: BTreeSet<NodeKey> = BTreeSet::new();
        for (key, value) in readable_values(state).filter(|(_, value)| value.version > last_read_version) {
            let Some(page) = keys::parse_figures_key(key) else {
                continue;
            };
            let is_valid = self.figures.read_page(page, text_of(value), value.version);
            unreadable += u64::from(!is_valid);
            nodes.extend(self.figures.page_nodes(page));
        }
        (nodes, unreadable)
    }

    /// Adds an event with the load of the peer, if that differs from the last event.
    fn report_load(&mut self, peer: &PeerId, must_reread: bool, update: &mut GossipUpdate, at: Instant) {
        let loads = load::replace_rounded_counts(&self.load, self.load_version, &self.connections);
        let is_new = match &self.reported_load {
            Some(reported) => *reported != loads,
            None => must_reread || !loads.is_empty(),
        };

        if is_new {
            self.reported_load = Some(loads.clone());
            update.events.push(Event::Load {
                observer: peer.clone(),
                at,
                in_flight: loads,
            });
        }
    }

    /// Reads a changed value that is not about the health of nodes. Returns false if it is invalid.
    fn read_value(
        &mut self,
        peer: &PeerId,
        key: &str,
        value: &VersionedValue,
        update: &mut GossipUpdate,
        at: Instant,
    ) -> bool {
        match key {
            keys::SWEEP => update.events.push(Event::Swept {
                observer: peer.clone(),
                at,
            }),
            keys::LOAD => {
                self.load_version = value.version;
                let Some(loads) = decode_or_empty_if_deleted(value, load::decode) else {
                    return false;
                };
                self.load = loads;
            }
            keys::DEMAND => {
                let Some(demand) = decode_or_empty_if_deleted::<RequestRates>(value, request_rates::decode) else {
                    return false;
                };
                update.events.push(Event::Demand {
                    observer: peer.clone(),
                    at,
                    demand,
                });
            }
            _ => return self.read_other_value(peer, key, value, update),
        }
        true
    }

    /// Reads a fact about the peer, a list of containers, or a page of connection counts or speed test results. Returns
    /// false if it is invalid.
    fn read_other_value(
        &mut self,
        peer: &PeerId,
        key: &str,
        value: &VersionedValue,
        update: &mut GossipUpdate,
    ) -> bool {
        let text = text_of(value);
        // Try each kind of key in turn. A parser returns `None` for keys of another kind.
        if let Some(is_valid) = self.facts.read(key, text) {
            return is_valid;
        }
        if let Some(page) = keys::parse_connections_key(key) {
            return self.connections.read_page(page, text, value.version);
        }

        if let Some(nodes_if_valid) = reported_containers::parse_if_container_list(key, text) {
            let Some(nodes) = nodes_if_valid else { return false };
            update.containers.push((peer.clone(), key.to_owned(), nodes));
            return true;
        }

        if let Some(page) = keys::parse_speed_key(key) {
            let Some(nodes) = decode_or_empty_if_deleted(value, speed_test_pages::decode_page) else {
                return false;
            };
            update.speeds.push(SpeedPage {
                observer: peer.clone(),
                page,
                nodes,
            });
            return true;
        }

        // An unknown key is not an error: a later version may have added it.
        true
    }

    /// Decodes a page of observations, and replaces rounded values with exact ones.
    fn decode_page(
        &self,
        peer: &PeerId,
        page: u16,
        value: &VersionedValue,
    ) -> Option<Vec<(NodeKey, NodeHealthReport)>> {
        if value.is_deleted() {
            return Some(Vec::new());
        }

        match observation_pages::decode_page(&value.value) {
            Ok(mut nodes) => {
                for (node, report) in &mut nodes {
                    if let Some((figures, version)) = self.figures.get(*node) {
                        figures.replace_rounded_values(report, version > value.version);
                    }
                }
                Some(nodes)
            }
            Err(error) => {
                tracing::debug!(%peer, page, %error, "Cannot decode the health observations of another peer");
                None
            }
        }
    }
}

/// Returns the keys and values of a peer up to their limit, including deleted ones.
fn readable_values(state: &NodeState) -> impl Iterator<Item = (&str, &VersionedValue)> {
    state.key_values_including_deleted().take(GOSSIP_KEYS_PER_PEER_MAX)
}

/// Returns the text of a value; empty if it was deleted.
fn text_of(value: &VersionedValue) -> &str {
    if value.is_deleted() { "" } else { &value.value }
}

/// Decodes a value; `None` if its text is invalid. A deleted value is valid and empty.
fn decode_or_empty_if_deleted<T: Default>(value: &VersionedValue, decode: impl FnOnce(&str) -> Option<T>) -> Option<T> {
    if value.is_deleted() {
        Some(T::default())
    } else {
        decode(&value.value)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_core::model::{Health, ResourceUsage};
    use evenkeel_core::sys;

    use super::super::publisher::Publisher;
    use super::*;

    /// A peer that publishes its state, and its state as another peer reads it.
    struct Peers {
        publisher: Publisher,
        state: NodeState,
        read: PeerReadState,
        now: Instant,
    }

    impl Peers {
        fn new() -> Self {
            let id = ChitchatId::new("b", 1, ([192, 0, 2, 7], 7_940).into());
            let (publisher, state) = (Publisher::default(), NodeState::for_test());
            Self {
                publisher,
                state,
                read: PeerReadState::new(id),
                now: sys::now(),
            }
        }

        /// Publishes the changes 100 ms after the last ones, and returns the events of the other peer.
        fn exchange(&mut self) -> Vec<Event> {
            self.now += Duration::from_millis(100);
            self.publisher.write_changes(&mut self.state, 4, self.now);
            let mut update = GossipUpdate {
                sightings: Vec::new(),
                events: Vec::new(),
                speeds: Vec::new(),
                containers: Vec::new(),
            };
            let id = self.read.id.clone();
            assert_eq!(
                self.read
                    .read_changes(&"b".parse().unwrap(), &id, &self.state, &mut update, self.now),
                0
            );
            update.events
        }
    }

    #[test]
    fn other_peers_never_see_a_rounded_measurement() {
        let mut peers = Peers::new();
        for (round, memory_mb) in [490.0, 500.0, 700.0, 1_100.0, 512.0].into_iter().enumerate() {
            for node in 0..20 {
                let usage = ResourceUsage {
                    cpu_percent: Some(12.3),
                    memory_mb: Some(memory_mb),
                };
                let latency = Some(Duration::from_micros(7_777));
                let report = NodeHealthReport {
                    vote: Some(Health::Up),
                    latency,
                    usage,
                    ..NodeHealthReport::default()
                };
                peers
                    .publisher
                    .set_report(NodeKey::from_bytes([node; 6]), Some(&report));
                let events = peers.exchange();
                let reports = events.iter().filter_map(|event| match event {
                    Event::Heard { nodes, .. } => nodes.iter().find(|(key, _)| key.to_bytes()[0] == node),
                    _ => None,
                });
                let reports: Vec<&NodeHealthReport> = reports.map(|(_, report)| report).collect();
                assert_eq!(reports, [&report], "node {node} in round {round}");
            }
        }
    }

    /// Returns a state as chitchat sends it to a peer that has missed deletions: without the deleted keys.
    fn without_deleted_keys(state: &NodeState) -> NodeState {
        let mut json = serde_json::to_value(state).unwrap();
        json["last_gc_version"] = state.max_version().into();
        json["key_values"]
            .as_object_mut()
            .unwrap()
            .retain(|_, value| value["status"] == "Set");
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn values_that_were_deleted_while_this_peer_was_paused_are_forgotten() {
        let mut peers = Peers::new();
        let demand = RequestRates {
            by_region: vec![("eu".parse().unwrap(), 500.0)],
            guests: 0.0,
        };
        peers.publisher.set_demand(demand.clone());
        let (observer, at) = ("b".parse::<PeerId>().unwrap(), peers.now + Duration::from_millis(100));
        assert_eq!(
            peers.exchange(),
            [Event::Demand {
                observer: observer.clone(),
                at,
                demand
            }]
        );

        peers.publisher.set_demand(RequestRates::default());
        peers.publisher.write_changes(&mut peers.state, 4, peers.now);
        peers.state = without_deleted_keys(&peers.state);
        assert_eq!(peers.exchange(), [Event::Forgotten { observer }]);
        assert_eq!(peers.exchange(), []);
    }

    #[test]
    fn other_peers_know_each_number_of_connections_at_the_next_exchange() {
        let mut peers = Peers::new();
        // They are counted every 500 ms. The rounded load is published every second time.
        for round in 0..20 {
            let counts: Vec<(NodeKey, u32)> = (0..40)
                .map(|node| (NodeKey::from_bytes([node; 6]), u32::from(node) * round % 17))
                .collect();
            let counts: Vec<(NodeKey, u32)> = counts.into_iter().filter(|(_, count)| *count > 0).collect();
            peers.publisher.set_load(counts.clone());
            let loads = peers.exchange().into_iter().find_map(|event| match event {
                Event::Load {
                    in_flight: mut loads, ..
                } => {
                    loads.sort_unstable();
                    Some(loads)
                }
                _ => None,
            });
            assert_eq!(loads.unwrap_or_default(), counts, "round {round}");
            (0..4).for_each(|_| assert_eq!(peers.exchange(), []));
        }
    }
}
