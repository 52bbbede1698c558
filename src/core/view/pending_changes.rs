//! Collects the events since the last view. Only the latest of each kind is kept, so the size is bounded however many
//! events arrive and however long they wait.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::event::Event;
use super::peer_reports::{FRESH_MIN, NodePosition, OWN, PeerDemand, PeerLoad};
use super::regions::Distances;
use super::snapshot::View;
use crate::model::bounds::{
    ADDRESSES_PER_NODE_MAX, HEARD_PAGES_MAX, NODES_MAX, OBSERVATIONS_PER_PAGE_MAX, PEERS_MAX, REGIONS_MAX,
};
use crate::model::{
    Catalog, Instance, Members, NodeHealthReport, NodeKey, Observation, PeerId, ReplicationState, RequestRates,
    Revision,
};

/// Events since the last view: the latest of each kind for each node, peer and page. Reports refer to nodes of the view
/// to which they were added, even if a new catalog arrived before them.
#[derive(Debug, Default)]
pub struct ViewChanges {
    pub(super) catalog: Option<Arc<Catalog>>,
    pub(super) nodes: HashMap<NodeKey, NodeChange>,
    pub(super) peers: BTreeMap<PeerId, PeerChange>,
    pub(super) own_swept: Option<Instant>,
    pub(super) members: Option<Arc<Members>>,
    pub(super) distances: Option<Distances>,
    pub(super) client_lists: Option<Arc<crate::route::ClientLists>>,
    pub(super) dropped: u64,
}

/// Changes to one node that this peer observed itself.
#[derive(Debug, Default)]
pub(super) struct NodeChange {
    pub(super) observation: Option<Observation>,
    pub(super) addresses: Option<Vec<SocketAddr>>,
    /// Instances behind the node's host name; empty if it is a single one. Set together with `addresses`.
    pub(super) instances: Vec<Instance>,
    pub(super) share: Option<f64>,
    /// The latency through the node, or `None` in it if that is no longer known.
    pub(super) latency_through: Option<Option<Duration>>,
    /// The download speed of the node, or `None` in it if that is no longer known.
    pub(super) download_mbps: Option<Option<f64>>,
    /// Revision that began the node's drain, and the earliest time since which a peer has known of it.
    pub(super) drain: Option<(Revision, Instant)>,
}

impl NodeChange {
    fn set_addresses(&mut self, mut addresses: Vec<SocketAddr>) {
        addresses.truncate(ADDRESSES_PER_NODE_MAX);
        self.addresses = Some(addresses);
        self.instances = Vec::new();
    }

    fn set_instances(&mut self, mut instances: Vec<Instance>) {
        instances.truncate(ADDRESSES_PER_NODE_MAX);
        self.addresses = Some(instance_addresses(&instances).collect());
        self.instances = instances;
    }

    /// Adds a report on the drain that the catalog revision `begun` started. The newest drain wins, and of two reports
    /// on the same drain, the report with the earlier start.
    fn merge_drain(&mut self, begun: Revision, since: Instant) {
        let replaces_pending = self.drain.is_none_or(|(pending_begun, pending_since)| {
            begun > pending_begun || (begun == pending_begun && since < pending_since)
        });
        if replaces_pending {
            self.drain = Some((begun, since));
        }
    }
}

/// Reports that arrived from another peer.
#[derive(Debug, Default)]
pub(super) struct PeerChange {
    /// Discards everything that the peer reported before.
    pub(super) forgotten: bool,
    pub(super) swept: Option<Instant>,
    /// Pages of the peer's reports, by number. The nodes of a page are sorted by their position in the view.
    pub(super) pages: BTreeMap<u16, Vec<(NodePosition, NodeHealthReport)>>,
    pub(super) load: Option<PeerLoad>,
    pub(super) demand: Option<PeerDemand>,
}

impl ViewChanges {
    /// Adds an event. Drops and counts reports about nodes that `view` does not have, and those that exceed a limit.
    pub fn add(&mut self, view: &View, event: Event) {
        match event {
            Event::Catalog(catalog) => self.catalog = Some(catalog),
            Event::OwnSwept { at } => self.own_swept = self.own_swept.max(Some(at)),
            Event::Members(members) => self.members = Some(members),
            Event::Distances(distances) => self.distances = Some(distances),
            Event::ClientLists(lists) => self.client_lists = Some(lists),

            Event::Observed { node, observation } => {
                self.update_node(view, node, |change| change.observation = Some(observation));
            }
            Event::Resolved { node, addresses } => {
                self.update_node(view, node, |change| change.set_addresses(addresses));
            }
            Event::Instances { node, instances } => {
                self.update_node(view, node, |change| change.set_instances(instances));
            }
            Event::DrainKnown { node, begun, since } => {
                self.update_node(view, node, |change| change.merge_drain(begun, since));
            }
            Event::Share { node, share } => self.update_node(view, node, |change| change.share = Some(share)),
            Event::DownloadSpeed { node, mbps } => {
                self.update_node(view, node, |change| change.download_mbps = Some(mbps));
            }
            Event::LatencyThrough { node, latency } => {
                self.update_node(view, node, |change| change.latency_through = Some(latency));
            }

            Event::Heard { observer, page, nodes } => self.add_page(view, observer, page, nodes),
            Event::Load {
                observer,
                at,
                in_flight,
            } => self.add_load(view, observer, at, in_flight),
            Event::Demand { observer, at, demand } => self.add_demand(view, observer, at, demand),
            Event::Swept { observer, at } => {
                if let Some(peer) = self.peer_change(view, observer) {
                    peer.swept = peer.swept.max(Some(at));
                }
            }
            Event::Forgotten { observer } => {
                if let Some(peer) = self.peer_change(view, observer) {
                    *peer = PeerChange {
                        forgotten: true,
                        ..PeerChange::default()
                    };
                }
            }
        }
    }

    /// Updates the collected changes of a node. If `view` does not have the node, counts a dropped report instead.
    fn update_node(&mut self, view: &View, node: NodeKey, update: impl FnOnce(&mut NodeChange)) {
        if view.index.keys.contains_key(&node) {
            update(self.nodes.entry(node).or_default());
        } else {
            self.dropped += 1;
        }
    }

    /// Stores one page of the health reports of another peer.
    fn add_page(&mut self, view: &View, observer: PeerId, page: u16, nodes: Vec<(NodeKey, NodeHealthReport)>) {
        if usize::from(page) >= HEARD_PAGES_MAX {
            self.dropped += nodes.len().max(1) as u64;
            return;
        }

        let nodes = self.keys_to_positions(view, nodes, OBSERVATIONS_PER_PAGE_MAX);
        if let Some(peer) = self.peer_change(view, observer) {
            peer.pages.insert(page, nodes);
        }
    }

    /// Stores the number of requests that another peer has in flight at each node.
    fn add_load(&mut self, view: &View, observer: PeerId, at: Instant, in_flight: Vec<(NodeKey, u32)>) {
        let in_flight = self.keys_to_positions(view, in_flight, NODES_MAX);
        if let Some(peer) = self.peer_change(view, observer) {
            peer.load = Some(PeerLoad {
                reported_at: at,
                in_flight,
            });
        }
    }

    /// Stores the request rates of another peer.
    fn add_demand(&mut self, view: &View, observer: PeerId, at: Instant, demand: RequestRates) {
        let by_region = demand.by_region.into_iter().take(REGIONS_MAX).collect();
        if let Some(peer) = self.peer_change(view, observer) {
            peer.demand = Some(PeerDemand {
                reported_at: at,
                by_region,
                guests: demand.guests,
            });
        }
    }

    /// Returns whether no event was added since the last view.
    pub fn is_empty(&self) -> bool {
        self.catalog.is_none()
            && self.nodes.is_empty()
            && self.peers.is_empty()
            && self.own_swept.is_none()
            && self.members.is_none()
            && self.distances.is_none()
            && self.client_lists.is_none()
    }

    /// Replaces the keys of nodes by their places in the view, sorted and without duplicates. Drops unknown nodes and
    /// all entries after the first `max`.
    fn keys_to_positions<T>(&mut self, view: &View, entries: Vec<(NodeKey, T)>, max: usize) -> Vec<(NodePosition, T)> {
        let total = entries.len();
        let of_known = |(key, value): (NodeKey, T)| view.index.keys.get(&key).map(|place| (*place, value));
        let mut placed: Vec<(NodePosition, T)> = entries.into_iter().take(max).filter_map(of_known).collect();
        placed.sort_by_key(|(place, _)| *place);
        placed.dedup_by_key(|(place, _)| *place);
        self.dropped += (total - placed.len()) as u64;
        placed
    }

    /// Returns the collected reports of this peer; `None` if it is the local peer, or if there are too many peers.
    fn peer_change(&mut self, view: &View, id: PeerId) -> Option<&mut PeerChange> {
        let is_room = self.peers.len() < PEERS_MAX || self.peers.contains_key(&id);
        if id == view.members.own().id || !is_room {
            self.dropped += 1;
            return None;
        }
        Some(self.peers.entry(id).or_default())
    }
}

fn instance_addresses(instances: &[Instance]) -> impl Iterator<Item = SocketAddr> {
    instances.iter().flat_map(|instance| instance.addresses.iter().copied())
}

/// Returns the part of a PostgreSQL server's status that must take effect at once: whether it accepts writes, and its
/// timeline.
fn role_and_timeline(state: Option<ReplicationState>) -> Option<(bool, u32)> {
    state.map(|state| (state.is_primary(), state.timeline))
}

impl View {
    /// Returns whether an event changes which nodes get requests, and not only displayed values or weights.
    pub fn affects_picks(&self, event: &Event) -> bool {
        let find_node = |key: &NodeKey| self.node_by_key(*key).map(|(_, node)| node);
        match event {
            Event::Catalog(_) | Event::Distances(_) | Event::ClientLists(_) => true,
            Event::Observed { node, observation } => find_node(node).is_some_and(|current| {
                let before = &current.observation;
                // A negative streak counts failed checks. Requests that the node has lost are retried only after the
                // first failed check.
                let begins_to_fail = observation.streak < 0 && before.streak >= 0;
                observation.vote != before.vote
                    || begins_to_fail
                    || observation.system_id != before.system_id
                    || role_and_timeline(observation.replication) != role_and_timeline(before.replication)
            }),
            Event::DrainKnown { node, begun, since } => {
                let drain = find_node(node).and_then(|current| current.drain);
                drain.is_some_and(|drain| drain.with_earlier_start(*begun, *since).is_some())
            }
            Event::Resolved { node, addresses } => {
                find_node(node).is_some_and(|current| *addresses != current.addresses)
            }
            Event::Instances { node, instances } => find_node(node)
                .is_some_and(|current| !instance_addresses(instances).eq(current.addresses.iter().copied())),
            Event::Heard { observer, page, nodes } => self.page_affects_picks(observer, *page, nodes),
            Event::OwnSwept { at } => self.renews_reports(OWN, *at),
            Event::Swept { observer, at } => self
                .observers
                .find(observer)
                .is_none_or(|slot| self.renews_reports(slot, *at)),
            Event::Members(members) => *members != self.members,
            Event::Forgotten { observer } => self.observers.find(observer).is_some(),
            Event::Share { .. }
            | Event::LatencyThrough { .. }
            | Event::DownloadSpeed { .. }
            | Event::Load { .. }
            | Event::Demand { .. } => false,
        }
    }

    /// Returns whether a page of another peer's health reports changes a vote or a database role, has fewer reports
    /// than the page that it replaces, or comes from a new observer.
    fn page_affects_picks(&self, observer: &PeerId, page: u16, reports: &[(NodeKey, NodeHealthReport)]) -> bool {
        let Some(slot) = self.observers.find(observer) else {
            return true;
        };

        let changes_vote_or_role = |(key, report): &(NodeKey, NodeHealthReport)| {
            let Some((_, node)) = self.node_by_key(*key) else {
                return false;
            };
            // A node is also found by the key of the only address behind its host name.
            let is_on_address = node.key != *key;
            let stored_reports = node.stored_reports(is_on_address);
            let stored = stored_reports.iter().find(|stored| stored.slot == slot);
            let previous = stored.map(|stored| stored.report).unwrap_or_default();
            previous.vote != report.vote
                || role_and_timeline(previous.replication) != role_and_timeline(report.replication)
        };
        let withdraws_reports = reports.len() < self.observers.page_nodes(slot, page).len();
        withdraws_reports || reports.iter().any(changes_vote_or_role)
    }

    /// Returns whether this sweep, in which an observer ran its checks, makes its reports valid again that may have
    /// become stale.
    fn renews_reports(&self, slot: usize, at: Instant) -> bool {
        let swept = self.observers.get(slot).and_then(|observer| observer.swept);
        swept.is_none_or(|swept| at.saturating_duration_since(swept) >= FRESH_MIN)
    }
}
