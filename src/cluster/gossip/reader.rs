//! The gossip state of other peers as events: only what changed since the last read, and nothing of outdated
//! incarnations.
//!
//! After a restart of a peer, the state of chitchat has two incarnations of it for a while, each with its keys. If
//! several incarnations have the same id, the one that is alive counts. If several are alive, the one that appeared
//! last counts: when a clock was set back, the new process has a lower number.
//!
//! Peers of another cluster are ignored. Their state arrives through peers that do not know their own cluster yet, and
//! therefore accept links to both.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use chitchat::{ChitchatId, NodeState};
use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::model::{ClusterId, NodeKey, NodeSpeed, PeerId};
use evenkeel_core::view::Event;

use super::description::PeerDescription;
use super::keys;
use super::membership::Sighting;
use super::peer_facts::PeerFacts;
use super::peer_info::ElectionReport;
use super::peer_read_state::PeerReadState;
use crate::link::PeerLink;

/// The state that was read so far.
#[derive(Debug, Default)]
pub(super) struct GossipReader {
    peers: BTreeMap<PeerId, PeerReadState>,
    /// Every incarnation in the state.
    incarnations: BTreeMap<ChitchatId, SeenIncarnation>,
    next: u64,
    /// Id of this cluster as published, once known.
    cluster: Option<String>,
    /// Incarnations in the state that belong to another cluster.
    foreign: BTreeSet<ChitchatId>,
    /// Transient peers in the state that have said goodbye, with their addresses. Nobody waits for their return.
    departed: BTreeMap<PeerId, SocketAddr>,
    /// Number of values that could not be read.
    unreadable_values_total: u64,
}

/// One run of a peer's process that has appeared in the gossip state.
#[derive(Debug)]
struct SeenIncarnation {
    /// Incarnations that appeared later have higher numbers.
    order: u64,
    /// `None` for this peer itself, and for an invalid id.
    peer: Option<PeerId>,
    /// True once the failure detector of this peer has considered it alive.
    was_alive: bool,
}

/// The result of reading the whole gossip state once.
pub(super) struct GossipUpdate {
    /// One sighting for each peer.
    pub(super) sightings: Vec<Sighting>,
    /// Changes in the state of the peers.
    pub(super) events: Vec<Event>,
    /// Changed pages of speed test results.
    pub(super) speeds: Vec<SpeedPage>,
    /// New lists of nodes by the state of their containers, each with the peer that publishes it and its key.
    pub(super) containers: Vec<(PeerId, String, BTreeSet<NodeKey>)>,
}

/// A complete page of speed test results.
pub(super) struct SpeedPage {
    /// Id of the peer that publishes the page.
    pub(super) observer: PeerId,
    /// Number of the page among those of the peer.
    pub(super) page: u8,
    /// The results; empty: the page was deleted.
    pub(super) nodes: Vec<(NodeKey, NodeSpeed)>,
}

impl GossipReader {
    /// Returns the total number of values that could not be read.
    pub(super) fn unreadable_values_total(&self) -> u64 {
        self.unreadable_values_total
    }

    /// Sets the id of this cluster.
    pub(super) fn set_cluster_id(&mut self, cluster: ClusterId) {
        self.cluster = Some(cluster.to_string());
    }

    /// Ignores the peer at an address until it restarts, because it belongs to another cluster.
    pub(super) fn ignore_peer_at(&mut self, address: SocketAddr) {
        let there = self
            .incarnations
            .keys()
            .filter(|id| id.gossip_advertise_addr == address);
        self.foreign.extend(there.cloned());
    }

    /// Returns whether an incarnation of a peer belongs to another cluster.
    pub(super) fn is_foreign(&self, peer: &PeerId, incarnation: u64) -> bool {
        self.foreign
            .iter()
            .any(|id| *id.node_id == *peer.as_str() && id.generation_id == incarnation)
    }

    /// Returns whether a link leads to a peer of another cluster.
    pub(super) fn is_foreign_link(&self, link: &PeerLink) -> bool {
        // The incarnation of a link is lower than those that the same process publishes, and higher than those of
        // previous processes.
        let is_same = |id: &ChitchatId| *id.node_id == *link.id.as_str() && id.gossip_advertise_addr == link.address;
        let is_foreign = self
            .foreign
            .iter()
            .any(|id| is_same(id) && id.generation_id > link.incarnation);
        if !is_foreign {
            return false;
        }

        // If the clock was set back, the incarnation of a new process is lower. Then the one that appeared last counts.
        let incarnations = self.incarnations.iter().filter(|(id, _)| is_same(id));
        let latest = incarnations.max_by_key(|(_, seen)| seen.order);
        latest.is_some_and(|(id, _)| self.foreign.contains(id))
    }

    /// Returns whether a transient peer has said goodbye.
    pub(super) fn has_departed(&self, peer: &PeerId) -> bool {
        self.departed.contains_key(peer)
    }

    /// Returns the addresses of the transient peers that have said goodbye.
    pub(super) fn departed_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.departed.values().copied()
    }

    /// Returns the published facts about a peer.
    pub(super) fn peer_facts(&self, peer: &PeerId) -> PeerFacts {
        self.peers
            .get(peer)
            .map(|state| state.facts.clone())
            .unwrap_or_default()
    }

    /// Returns true if a peer has published that it has no data folder.
    pub(super) fn is_transient(&self, peer: &PeerId) -> bool {
        let setup = self
            .peers
            .get(peer)
            .and_then(|state| Some(state.facts.description()?.setup));
        setup.is_some_and(|setup| setup.is_transient)
    }

    /// Returns true if a peer has published that it is quiet.
    pub(super) fn is_quiet(&self, peer: &PeerId) -> bool {
        let description = self.peers.get(peer).and_then(|state| state.facts.description());
        description.is_some_and(|description| description.is_quiet)
    }

    /// Resets the reader for a new chitchat, which has no state. Returns events that invalidate everything that was
    /// read.
    pub(super) fn reset(&mut self) -> Vec<Event> {
        self.incarnations.clear();
        std::mem::take(&mut self.peers)
            .into_keys()
            .map(|observer| Event::Forgotten { observer })
            .collect()
    }

    /// Marks reports about nodes and their load to be read again.
    pub(super) fn mark_for_reread(&mut self) {
        for peer in self.peers.values_mut() {
            peer.mark_for_reread();
        }
    }

    /// Returns a sighting of each other peer, and the changes in `states` since the last call. `live` has the
    /// incarnations that the failure detector considers alive.
    pub(super) fn read(
        &mut self,
        own: &ChitchatId,
        states: &BTreeMap<ChitchatId, NodeState>,
        live: &BTreeSet<ChitchatId>,
        now: Instant,
    ) -> GossipUpdate {
        self.record_incarnations(own, states, live);
        self.record_foreign(states);
        let incarnations = self.choose_incarnations(states, live);

        let has_departed = |state: &NodeState| state.contains_key(keys::LEAVING) && is_transient(state);
        let (departed, mut chosen): (Vec<_>, Vec<_>) =
            incarnations.into_iter().partition(|(_, id)| has_departed(&states[*id]));
        self.departed = departed
            .into_iter()
            .map(|(peer, id)| (peer, id.gossip_advertise_addr))
            .collect();

        self.limit_peers(&mut chosen, live);

        let mut update = GossipUpdate {
            sightings: Vec::new(),
            events: Vec::new(),
            speeds: Vec::new(),
            containers: Vec::new(),
        };
        let staying: BTreeSet<&PeerId> = chosen.iter().map(|(peer, _)| peer).collect();
        self.forget_other_peers(&staying, &mut update);

        for (peer, id) in chosen {
            let Some(state) = states.get(id) else { continue };
            let read_state = self
                .peers
                .entry(peer.clone())
                .or_insert_with(|| PeerReadState::new(id.clone()));
            let unreadable = read_state.read_changes(&peer, id, state, &mut update, now);
            self.unreadable_values_total = self.unreadable_values_total.saturating_add(unreadable);
            update.sightings.push(read_sighting(peer, id, state, live.contains(id)));
        }
        update
    }

    /// Removes the peers over the limit. Prefers living peers, and then known peers, so that invented names cannot
    /// displace known peers.
    fn limit_peers(&self, peers: &mut Vec<(PeerId, &ChitchatId)>, live: &BTreeSet<ChitchatId>) {
        peers.sort_by_key(|(peer, id)| {
            let is_dead = !live.contains(id);
            let is_new = !self.peers.contains_key(peer);
            // `false` sorts first.
            (is_dead, is_new)
        });
        // This peer itself counts toward the limit.
        peers.truncate(PEERS_MAX - 1);
    }

    /// Numbers the new incarnations in the order of their appearance, notes the living ones, and forgets those that are
    /// gone.
    fn record_incarnations(
        &mut self,
        own: &ChitchatId,
        states: &BTreeMap<ChitchatId, NodeState>,
        live: &BTreeSet<ChitchatId>,
    ) {
        self.incarnations.retain(|id, _| states.contains_key(id));
        for id in states.keys() {
            if !self.incarnations.contains_key(id) {
                let peer = if id.node_id == own.node_id {
                    None
                } else {
                    id.node_id.parse().ok()
                };
                let seen = SeenIncarnation {
                    order: self.next,
                    peer,
                    was_alive: false,
                };
                self.incarnations.insert(id.clone(), seen);
                self.next += 1;
            }
        }

        for (id, seen) in &mut self.incarnations {
            seen.was_alive = seen.was_alive || live.contains(id);
        }
    }

    /// Records the incarnations that publish the id of another cluster.
    fn record_foreign(&mut self, states: &BTreeMap<ChitchatId, NodeState>) {
        self.foreign.retain(|id| states.contains_key(id));

        let Some(own_cluster) = &self.cluster else { return };
        for (id, state) in states {
            if state.get(keys::CLUSTER).is_some_and(|cluster| cluster != own_cluster) {
                self.foreign.insert(id.clone());
            }
        }
    }

    /// Chooses the incarnation to read for each other peer of this cluster; a peer that has restarted has several.
    /// Prefers an incarnation that has values, then one that is alive, then the one that appeared last, unless that
    /// is from the past.
    fn choose_incarnations<'s>(
        &self,
        states: &'s BTreeMap<ChitchatId, NodeState>,
        live: &BTreeSet<ChitchatId>,
    ) -> BTreeMap<PeerId, &'s ChitchatId> {
        let rank = |id: &ChitchatId| {
            // The heartbeats of a new process can arrive before its values.
            let has_values = states[id].max_version() > 0;
            let order = self.incarnations.get(id).map(|seen| seen.order);
            (has_values, live.contains(id), !self.is_from_past(id, states), order)
        };

        let mut chosen: BTreeMap<PeerId, &ChitchatId> = BTreeMap::new();
        for id in states.keys().filter(|id| !self.foreign.contains(*id)) {
            let Some(peer) = self.incarnations.get(id).and_then(|seen| seen.peer.as_ref()) else {
                continue;
            };
            if chosen.get(peer).is_none_or(|best_so_far| rank(best_so_far) < rank(id)) {
                chosen.insert(peer.clone(), id);
            }
        }
        chosen
    }

    /// Returns true if an incarnation was never alive for this peer, and a higher one has values. A peer that has just
    /// started hears of earlier processes in any order.
    fn is_from_past(&self, id: &ChitchatId, states: &BTreeMap<ChitchatId, NodeState>) -> bool {
        if self.incarnations.get(id).is_some_and(|seen| seen.was_alive) {
            return false;
        }

        let mut of_same_peer = states.range(id..).take_while(|(other, _)| other.node_id == id.node_id);
        of_same_peer.any(|(other, state)| {
            other.generation_id > id.generation_id && state.max_version() > 0 && !self.foreign.contains(other)
        })
    }

    fn forget_other_peers(&mut self, staying: &BTreeSet<&PeerId>, update: &mut GossipUpdate) {
        let gone: Vec<PeerId> = self
            .peers
            .keys()
            .filter(|peer| !staying.contains(peer))
            .cloned()
            .collect();
        for peer in gone {
            self.peers.remove(&peer);
            update.events.push(Event::Forgotten { observer: peer });
        }
    }
}

fn read_sighting(peer: PeerId, id: &ChitchatId, state: &NodeState, is_alive: bool) -> Sighting {
    Sighting {
        id: peer,
        incarnation: id.generation_id,
        address: id.gossip_advertise_addr,
        region: state.get(keys::REGION).and_then(|region| region.parse().ok()),
        is_alive,
        heartbeat: state.heartbeat().into(),
        is_transient: is_transient(state),
        leaving: state.contains_key(keys::LEAVING),
        restarting: state.contains_key(keys::RESTARTING),
        election: state.get(keys::ELECTION).and_then(ElectionReport::parse),
    }
}

/// Reads the words, because they are quicker to parse than JSON, and each round reads them.
fn is_transient(state: &NodeState) -> bool {
    let description = state.get(keys::LEVEL).and_then(PeerDescription::from_words);
    description.is_some_and(|description| description.setup.is_transient)
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;
    use crate::link::LinkState;

    const OWN: ClusterId = ClusterId([1; 16]);
    const OTHER: ClusterId = ClusterId([2; 16]);

    /// Returns an incarnation of a peer. The last byte of its address is `host`.
    fn incarnation(peer: &str, generation: u64, host: u8) -> ChitchatId {
        ChitchatId::new(peer, generation, ([192, 0, 2, host], 7_940).into())
    }

    fn state(cluster: Option<ClusterId>) -> NodeState {
        let mut state = NodeState::for_test();
        cluster
            .into_iter()
            .for_each(|cluster| state.set(keys::CLUSTER, cluster));
        state.set(keys::SWEEP, 1);
        state
    }

    /// Reads a state in which all peers are alive, and returns the ids and addresses of the peers.
    fn read(reader: &mut GossipReader, states: &BTreeMap<ChitchatId, NodeState>) -> Vec<(String, SocketAddr)> {
        let live = states.keys().cloned().collect();
        let update = reader.read(&incarnation("own", 1, 1), states, &live, sys::now());
        update
            .sightings
            .into_iter()
            .map(|sighting| (sighting.id.to_string(), sighting.address))
            .collect()
    }

    #[test]
    fn peers_of_another_cluster_are_ignored_once_the_own_one_is_known() {
        let (same, new) = (incarnation("a", 10, 2), incarnation("new", 10, 3));
        // The other cluster also has a peer with the id "a", which appeared later.
        let (rival, other_peer) = (incarnation("a", 20, 4), incarnation("b", 10, 5));
        let states = BTreeMap::from([
            (same.clone(), state(Some(OWN))),
            (new.clone(), state(None)),
            (rival.clone(), state(Some(OTHER))),
            (other_peer.clone(), state(Some(OTHER))),
        ]);
        let mut reader = GossipReader::default();
        let seen = |id: &ChitchatId| (id.node_id.to_string(), id.gossip_advertise_addr);
        assert_eq!(
            read(&mut reader, &states),
            [seen(&rival), seen(&other_peer), seen(&new)]
        );
        reader.set_cluster_id(OWN);
        assert_eq!(read(&mut reader, &states), [seen(&same), seen(&new)]);
        assert!(reader.is_foreign(&"b".parse().unwrap(), 10) && !reader.is_foreign(&"a".parse().unwrap(), 10));

        reader.ignore_peer_at(new.gossip_advertise_addr);
        assert_eq!(read(&mut reader, &states), [seen(&same)]);
        // The peer has restarted, and belongs to this cluster now.
        let restarted = incarnation("new", 30, 3);
        let states = BTreeMap::from([(new, state(None)), (restarted.clone(), state(Some(OWN)))]);
        assert_eq!(read(&mut reader, &states), [seen(&restarted)]);
    }

    #[test]
    fn a_restart_lasts_until_the_new_process_has_sent_values() {
        let (mut reader, mut restarting) = (GossipReader::default(), state(None));
        restarting.set(keys::RESTARTING, true);
        let (old, new) = (incarnation("a", 10, 2), incarnation("a", 20, 2));
        for (of_new, expected) in [(NodeState::for_test(), (10, true)), (state(None), (20, false))] {
            let states = BTreeMap::from([(old.clone(), restarting.clone()), (new.clone(), of_new)]);
            let update = reader.read(&incarnation("own", 1, 1), &states, &[new.clone()].into(), sys::now());
            assert_eq!(
                (update.sightings[0].incarnation, update.sightings[0].restarting),
                expected
            );
        }
    }

    /// Lets incarnations of one peer appear one after the other, each alive or not. Returns the one that is read once
    /// all are dead.
    fn incarnation_after_death(appearances: &[(u64, bool)]) -> u64 {
        let own = incarnation("own", 1, 1);
        let mut reader = GossipReader::default();
        let mut states = BTreeMap::new();
        for (generation, is_alive) in appearances {
            let id = incarnation("a", *generation, 2);
            states.insert(id.clone(), state(None));
            reader.read(&own, &states, &BTreeSet::from_iter(is_alive.then_some(id)), sys::now());
        }
        reader.read(&own, &states, &BTreeSet::new(), sys::now()).sightings[0].incarnation
    }

    #[test]
    fn a_dead_peer_is_described_by_its_last_process() {
        assert_eq!(incarnation_after_death(&[(10, true), (20, true)]), 20);
        // The new process has died before it counted as alive.
        assert_eq!(incarnation_after_death(&[(10, true), (20, false)]), 20);
        // Others tell this peer of a process that had ended before its own start.
        assert_eq!(incarnation_after_death(&[(20, true), (10, false)]), 20);
        assert_eq!(incarnation_after_death(&[(20, false), (10, false)]), 20);
        // The clock of the peer was set back.
        assert_eq!(incarnation_after_death(&[(20, true), (10, true)]), 10);
    }

    #[test]
    fn only_the_links_of_the_process_in_another_cluster_are_foreign() {
        let other_peer = incarnation("b", 10, 5);
        let link = |id: &str, incarnation| PeerLink {
            id: id.parse().unwrap(),
            region: "eu-west".parse().unwrap(),
            address: other_peer.gossip_advertise_addr,
            remote: None,
            incarnation,
            software: String::new(),
            state: LinkState::Up,
            since: sys::now(),
            dropped: 0,
            rtt: None,
            min_rtt: None,
            bytes_sent: 0,
            bytes_received: 0,
            datagrams_received: 0,
            heard_at: None,
            dial_refusal: None,
        };
        let mut reader = GossipReader::default();
        reader.set_cluster_id(OWN);
        read(&mut reader, &BTreeMap::from([(other_peer.clone(), state(Some(OTHER)))]));
        assert!(reader.is_foreign_link(&link("b", 9)));
        assert!(!reader.is_foreign_link(&link("b", 11)), "the process has restarted");
        assert!(!reader.is_foreign_link(&link("c", 9)));
        // The process has restarted in this cluster, and its clock was set back.
        let restarted = incarnation("b", 5, 5);
        read(
            &mut reader,
            &BTreeMap::from([(other_peer.clone(), state(Some(OTHER))), (restarted, state(Some(OWN)))]),
        );
        assert!(!reader.is_foreign_link(&link("b", 4)));
    }

    #[test]
    fn a_transient_peer_that_says_goodbye_is_forgotten_and_an_ordinary_one_is_not() {
        let mut states = BTreeMap::from([
            (incarnation("lb", 1, 2), state(None)),
            (incarnation("replica", 1, 3), state(None)),
        ]);
        states
            .values_mut()
            .zip(["2 lan empty", "2 lan empty transient"])
            .for_each(|(of, text)| of.set(keys::LEVEL, text));
        let mut reader = GossipReader::default();
        assert_eq!(read(&mut reader, &states).len(), 2);
        states.values_mut().for_each(|state| state.set(keys::LEAVING, true));
        assert_eq!(
            read(&mut reader, &states),
            [("lb".to_owned(), ([192, 0, 2, 2], 7_940).into())]
        );
        assert_eq!(
            Vec::from_iter(reader.departed_addresses()),
            [([192, 0, 2, 3], 7_940).into()]
        );
        assert!(reader.has_departed(&"replica".parse().unwrap()) && reader.peers.len() == 1);
    }

    #[test]
    fn dead_peers_make_room_for_a_living_one() {
        let dead = (0..PEERS_MAX).map(|number| (incarnation(&format!("dead-{number}"), 1, 2), state(None)));
        let (mut states, mut reader, new) = (
            BTreeMap::from_iter(dead),
            GossipReader::default(),
            incarnation("new", 1, 3),
        );
        read(&mut reader, &states);
        states.insert(new.clone(), state(None));
        let update = reader.read(&incarnation("own", 1, 1), &states, &[new].into(), sys::now());
        assert!(matches!(update.events[0], Event::Forgotten { .. }));
        assert_eq!(
            (update.sightings[0].id.as_str(), reader.peers.len()),
            ("new", PEERS_MAX - 1)
        );
    }
}
