//! Nodes whose host name stands for several machines.
//!
//! The health checks resolve the name and report the machines ([`Event::Endpoints`](super::Event::Endpoints)): one for
//! each address of one family, or for each SRV record. The view then has two forms of the pool. Everything that
//! operators see uses the nodes of the catalog, and such a node is the sum of its machines. Everything that sends
//! requests uses the expanded pool ([`PoolView::expanded`]): the same nodes, at the same positions, followed by the
//! machines as nodes of their own. The node itself is in no tier there. So picks, sessions, outlier detection and
//! drains know nothing of host names.
//!
//! - **Key**: a machine has a [`NodeKey`](crate::model::NodeKey) that follows from the node and its lowest address.
//!   Peers exchange votes, loads and sessions by it. A peer that does not know an address drops what others report on
//!   it. Each peer also reports on the node as a whole, for peers of earlier releases, which connect to the name. The
//!   only address of a name has such a key too ([`NodeView::address_key`]), because other peers may get another one.
//! - **Settings**: a machine has those of its node: `weight` and `max_connections` apply to each of them. An SRV record
//!   replaces the weight and the port, and makes the machine a backup if its priority is not the best.
//! - **One machine becomes several**: the one that was there keeps its verdict, its sessions and its counters, so that
//!   `max_connections` includes the requests that it has. The node gets new counters with the same totals.
//! - **Several become one**: the node takes over the counters of the machine that stays.
//! - **A machine leaves**: it loses its addresses, so it gets no new requests and no sessions. It stays in the view
//!   until its last request has ended, so that drains and counters of the node include it.
//! - **Counters**: a request is counted at its machine only. `endpoint_counts.rs` adds them up when an operator reads
//!   them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::apply_catalog::new_node;
use super::builder::ViewDraft;
use super::endpoint_counts::CollectedCounts;
use super::node_view::{EndpointState, Expansion, NodeView};
use super::peer_reports::{NodePosition, StoredReport};
use super::pick::{PickedNode, UnavailableError};
use super::snapshot::{PoolView, View};
use crate::balance::NodeActivity;
use crate::model::{AdminState, Endpoint, Health, Node, NodeId, Pool, Verdict};
use crate::sys::Rng;

/// Minimum time for which a machine that its name no longer leads to stays in the view: a worker may just be sending a
/// request there.
const LEAVING_MIN: Duration = Duration::from_secs(5);
/// Interval at which such a machine is checked for remaining requests.
pub(super) const LEAVING_STEP: Duration = Duration::from_secs(1);

impl NodeView {
    /// Returns whether the host name of the node stands for several machines, which get its requests.
    pub fn is_group(&self) -> bool {
        matches!(self.expansion, Expansion::Group)
    }

    /// Returns whether this is one of several machines behind the host name of a node.
    pub fn is_endpoint(&self) -> bool {
        self.endpoint_state().is_some()
    }

    /// Returns the address that distinguishes this machine from the others behind the same host name; `None` for a node
    /// of the catalog.
    pub fn endpoint_address(&self) -> Option<SocketAddr> {
        self.addresses.first().copied().filter(|_| self.is_endpoint())
    }

    /// Returns the addresses of this machine behind a host name, with its rank; `None` for a node of the catalog.
    pub fn to_endpoint(&self) -> Option<Endpoint> {
        Some(Endpoint { addresses: self.addresses.clone(), rank: self.endpoint_state()?.rank })
    }

    /// Returns whether no peer's vote on this node counts. The last verdict then remains valid for
    /// [`HOLD`](super::verdict::HOLD).
    pub fn is_unobserved(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Returns whether no peer's vote on this node has counted for this time.
    pub fn is_unobserved_for(&self, time: Duration, now: Instant) -> bool {
        self.silent_since.is_some_and(|since| now.saturating_duration_since(since) >= time)
    }

    /// Returns the id by which a session cookie names this node. A machine behind a host name is named by its key.
    pub fn cookie_id(&self) -> NodeId {
        if self.is_endpoint() { self.key.encode_as_id() } else { self.node.id.clone() }
    }

    /// Returns the state of this machine, if it is one of several behind the host name of a node.
    pub(super) fn endpoint_state(&self) -> Option<&EndpointState> {
        if let Expansion::Endpoint(state) = &self.expansion { Some(state) } else { None }
    }

    /// Updates the key of the node's only address after its addresses have changed. Returns true if it is another one.
    pub(super) fn update_address_key(&mut self) -> bool {
        let is_one = matches!(self.expansion, Expansion::Single)
            && self.node.address.literal().is_none()
            && !self.addresses.is_empty();
        let machine = || Endpoint { addresses: self.addresses.clone(), rank: None };
        let key = is_one.then(|| machine().key(&self.node.id, &self.node.address));
        let before = std::mem::replace(&mut self.address_key, key);
        if before != key {
            self.address_reports.clear();
        }
        before != key
    }

    /// Returns whether the node is a single machine that has one of these addresses.
    fn is_single_machine_at(&self, addresses: &[SocketAddr]) -> bool {
        !self.is_group() && self.addresses.iter().any(|address| addresses.contains(address))
    }

    /// Returns whether the host name of the node no longer leads to this machine.
    pub(super) fn is_former_endpoint(&self) -> bool {
        self.endpoint_state().is_some_and(|state| state.left_at.is_some())
    }
}

impl PoolView {
    /// Returns the pool from which nodes are picked.
    pub(super) fn for_picks(self: &Arc<Self>) -> &Arc<Self> {
        self.expanded.as_ref().unwrap_or(self)
    }

    /// Returns the nodes of the catalog, followed by the machines of those whose host name stands for several.
    pub fn nodes_and_endpoints(&self) -> &[Arc<NodeView>] {
        self.expanded.as_ref().map_or(&self.nodes, |expanded| &expanded.nodes)
    }

    /// Iterates over everything that requests are sent to: each node, or each machine behind its host name.
    pub fn machines(&self) -> impl Iterator<Item = &Arc<NodeView>> {
        self.nodes_and_endpoints().iter().filter(|node| !node.is_group())
    }

    /// Iterates over the machines to which the host name of the node at this position leads; empty if it is a single
    /// machine.
    pub fn endpoints_of(&self, node_position: usize) -> impl Iterator<Item = &Arc<NodeView>> {
        let endpoints = self.nodes_and_endpoints().iter().skip(self.pool.nodes.len());
        endpoints.filter(move |endpoint| {
            endpoint.endpoint_state().is_some_and(|state| state.of == node_position && !endpoint.is_former_endpoint())
        })
    }

    /// Iterates over the machines to which the host name of this node leads; empty if it is a single machine.
    pub fn endpoints_of_node<'v>(&'v self, node: &'v NodeView) -> impl Iterator<Item = &'v Arc<NodeView>> {
        // Callers ask for every node of a pool, and most nodes are a single machine.
        let endpoints = node.is_group().then(|| self.nodes_and_endpoints().iter().skip(self.pool.nodes.len()));
        let endpoints = endpoints.into_iter().flatten();
        endpoints.filter(|endpoint| endpoint.node.id == node.node.id && !endpoint.is_former_endpoint())
    }

    /// Returns the verdict on a node for decisions of the whole cluster, such as failover. A node that is down here is
    /// only degraded if its host name leads to other addresses at another peer, which reaches it there.
    pub fn cluster_verdict(&self, node: &NodeView) -> Verdict {
        let knows = |endpoint: &Arc<NodeView>, slot| endpoint.reports.iter().any(|stored| stored.slot == slot);
        let is_elsewhere = |slot| {
            !node.has_address_report_from(slot) && !self.endpoints_of_node(node).any(|endpoint| knows(endpoint, slot))
        };
        let is_reached = |stored: &StoredReport| {
            let is_up = matches!(stored.report.vote, Some(Health::Up | Health::Degraded));
            is_up && self.observers.counting.contains(stored.slot) && is_elsewhere(stored.slot)
        };
        let has_name = node.node.address.literal().is_none();
        let is_down = node.state.verdict == Verdict::Down;
        if is_down && has_name && node.reports.iter().any(is_reached) { Verdict::Degraded } else { node.state.verdict }
    }

    /// Picks one of the machines of the node at this position. `pick` tries the one at a position of the pool. The
    /// machine with the fewest requests for its weight is tried first; of several, a random one. A machine whose share
    /// outlier detection has reduced is tried last, except in its share of the picks: if it fails requests fast, it has
    /// the fewest most of the time.
    pub(super) fn pick_endpoint(
        self: &Arc<Self>,
        node_position: usize,
        rng: &mut Rng,
        mut pick: impl FnMut(usize, &mut Rng) -> Result<PickedNode, UnavailableError>,
    ) -> Result<PickedNode, UnavailableError> {
        let endpoints = self.nodes.iter().enumerate().skip(self.pool.nodes.len());
        let of_node =
            endpoints.filter(|(_, endpoint)| endpoint.endpoint_state().is_some_and(|state| state.of == node_position));
        let load = |endpoint: &NodeView| f64::from(endpoint.live.load_everywhere()) / endpoint.effective_weight;
        let mut order: Vec<(bool, f64, f64, usize)> = of_node
            .map(|(at, endpoint)| {
                let is_last = endpoint.share < 1.0 && rng.fraction() >= endpoint.share;
                (is_last, load(endpoint), rng.fraction(), at)
            })
            .collect();
        order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)).then(a.2.total_cmp(&b.2)));
        let mut error = UnavailableError::NoNode;
        for (.., at) in order {
            match pick(at, rng) {
                Ok(picked) => return Ok(picked),
                Err(UnavailableError::Full) => error = UnavailableError::Full,
                Err(_) => {}
            }
        }
        Err(error)
    }

    /// Returns the machine that has the sessions from the time when the node at this position was a single one.
    pub(super) fn endpoint_with_earlier_sessions(&self, node_position: usize) -> Option<usize> {
        let endpoints = self.nodes.iter().enumerate().skip(self.pool.nodes.len());
        let is_heir = |endpoint: &NodeView| {
            endpoint.endpoint_state().is_some_and(|state| state.of == node_position && state.has_earlier_sessions)
        };
        endpoints.filter(|(_, endpoint)| is_heir(endpoint) && !endpoint.is_former_endpoint()).map(|(at, _)| at).next()
    }
}

impl View {
    /// Returns whether this view has the server that `node` was in an earlier one. Health checks end when a node is
    /// removed, disabled or moved, and when its host name no longer leads to the server.
    pub fn is_still_checked(&self, node: &NodeView) -> bool {
        self.node_by_key(node.key).is_some_and(|(_, current)| {
            let is_there = current.addresses.iter().any(|address| node.addresses.contains(address));
            is_there && current.state.admin != AdminState::Disabled
        })
    }
}

impl ViewDraft<'_> {
    /// Applies the machines to which the host name of a node leads; none: it leads to a single machine with these
    /// `addresses`, or nowhere.
    pub(super) fn set_endpoints(
        &mut self,
        place: NodePosition,
        endpoints: &[Endpoint],
        addresses: &[SocketAddr],
        now: Instant,
    ) {
        let draft = &mut self.pools[place.pool];
        let node = Arc::clone(&draft.nodes[place.node]);
        if endpoints.is_empty() && !node.is_group() {
            return;
        }
        let (pool, nodes) = (&draft.pool, draft.nodes.to_mut());
        let is_of_node = |at: &usize| nodes[*at].endpoint_state().is_some_and(|state| state.of == place.node);
        let mut others: Vec<usize> = (pool.nodes.len()..nodes.len()).filter(is_of_node).collect();
        if endpoints.is_empty() {
            merge_endpoint_into_node(nodes, place.node, &others, addresses);
        }
        let mut is_taken_over = false;
        for endpoint in endpoints {
            let key = endpoint.key(&node.node.id, &node.node.address);
            if let Some(found) = others.iter().position(|at| nodes[*at].key == key) {
                let known = Arc::make_mut(&mut nodes[others.swap_remove(found)]);
                known.addresses.clone_from(&endpoint.addresses);
                if let Expansion::Endpoint(state) = &mut known.expansion {
                    (state.rank, state.left_at) = (endpoint.rank, None);
                }
            } else if self.previous.index.keys.get(&key).is_none_or(|known| known.is_address) {
                let is_same = !is_taken_over && node.is_single_machine_at(&endpoint.addresses);
                is_taken_over |= is_same;
                nodes.push(Arc::new(new_endpoint(&node, place.node, endpoint, is_same, pool, now)));
                draft.has_other_nodes = true;
                self.has_moved_nodes = true;
            }
        }
        others.into_iter().for_each(|at| mark_as_former_endpoint(&mut nodes[at], now));
        if is_taken_over {
            replace_node_counters(nodes, place.node, Arc::default());
        }
        let expansion = if endpoints.is_empty() { Expansion::Single } else { Expansion::Group };
        Arc::make_mut(&mut nodes[place.node]).expansion = expansion;
    }

    /// Adds the machines of nodes that a pool of the new catalog has kept. `nodes`: the nodes of that pool.
    pub(super) fn add_previous_endpoints(&self, pool: &Pool, nodes: &mut Vec<Arc<NodeView>>) {
        let endpoints = self.pools.iter().flat_map(|draft| {
            let of_draft = draft.nodes[draft.pool.nodes.len()..].iter();
            of_draft.filter_map(|endpoint| Some((&draft.nodes[endpoint.endpoint_state()?.of].node, endpoint)))
        });
        let mut endpoints = endpoints.peekable();
        if endpoints.peek().is_none() {
            return;
        }
        let positions: HashMap<_, _> = pool.nodes.iter().enumerate().map(|(at, node)| (&node.id, at)).collect();
        for (node, endpoint) in endpoints {
            let Some(&at) = positions.get(&node.id).filter(|at| pool.nodes[**at].address == node.address) else {
                continue;
            };
            let mut endpoint = NodeView::clone(endpoint);
            if let Expansion::Endpoint(state) = &mut endpoint.expansion {
                state.of = at;
            }
            nodes.push(Arc::new(endpoint));
        }
    }

    /// Removes machines that have left and whose last request has ended.
    pub(super) fn remove_idle_former_endpoints(&mut self, now: Instant) {
        for draft in &mut self.pools {
            let configured = draft.pool.nodes.len();
            let is_over = |node: &&Arc<NodeView>| {
                let left_at = node.endpoint_state().and_then(|state| state.left_at);
                let is_merged = node.endpoint_state().is_some_and(|state| state.is_merged);
                is_merged || left_at.is_some_and(|at| at + LEAVING_MIN <= now) && node.live.in_flight() == 0
            };
            let over: Vec<_> = draft.nodes[configured..].iter().filter(is_over).cloned().collect();
            if over.is_empty() {
                continue;
            }
            for endpoint in &over {
                if let Some(state) = endpoint.endpoint_state() {
                    state.collected.collect_from(&endpoint.live);
                }
            }
            draft.nodes.to_mut().retain(|node| over.iter().all(|over| over.key != node.key));
            draft.has_other_nodes = true;
            self.has_moved_nodes = true;
        }
    }
}

/// Gives the counters of the machine that has one of these addresses to its node, which is this machine alone from now
/// on. `endpoints`: the positions of the machines.
fn merge_endpoint_into_node(
    nodes: &mut [Arc<NodeView>],
    node_position: usize,
    endpoints: &[usize],
    addresses: &[SocketAddr],
) {
    let is_it = |at: &&usize| nodes[**at].addresses.iter().any(|address| addresses.contains(address));
    let Some(&single) = endpoints.iter().find(is_it) else { return };
    let live = Arc::clone(&nodes[single].live);
    if let Expansion::Endpoint(state) = &mut Arc::make_mut(&mut nodes[single]).expansion {
        state.collected.add_other_totals_to(&live);
        state.is_merged = true;
    }
    let (key, reports) = (nodes[single].key, nodes[single].reports.clone());
    let node = Arc::make_mut(&mut nodes[node_position]);
    (node.address_key, node.address_reports) = (Some(key), reports);
    replace_node_counters(nodes, node_position, live);
}

/// Replaces the counters of the node at `node_position`, to which those of its machines are added.
fn replace_node_counters(nodes: &mut [Arc<NodeView>], node_position: usize, live: Arc<NodeActivity>) {
    let states =
        nodes.iter().filter_map(|node| Some((node, node.endpoint_state().filter(|state| state.of == node_position)?)));
    for (endpoint, state) in states.filter(|(_, state)| !state.is_merged) {
        state.collected.switch_to_counters(&live);
        if Arc::ptr_eq(&endpoint.live, &nodes[node_position].live) {
            state.collected.collect_from(&endpoint.live);
        }
    }
    live.set_address_stale(nodes[node_position].live.is_address_stale());
    Arc::make_mut(&mut nodes[node_position]).live = live;
}

/// Creates the node of the view for a machine. `was_single`: the node was this machine alone before, which keeps its
/// state and its counters.
fn new_endpoint(
    node: &NodeView,
    node_position: usize,
    endpoint: &Endpoint,
    was_single: bool,
    pool: &Pool,
    now: Instant,
) -> NodeView {
    let settings = endpoint.settings(&node.node);
    let new = new_node(&settings, pool, now);
    let state = EndpointState {
        of: node_position,
        rank: endpoint.rank,
        collected: Arc::new(CollectedCounts::new(&node.live)),
        left_at: None,
        has_earlier_sessions: was_single,
        is_merged: false,
    };
    let base = if was_single {
        NodeView { reports: node.address_reports.clone(), ..node.clone() }
    } else {
        NodeView { is_from_start: node.is_from_start && node.addresses.is_empty(), ..new }
    };
    NodeView {
        node: settings,
        key: endpoint.key(&node.node.id, &node.node.address),
        addresses: endpoint.addresses.clone(),
        address_key: None,
        address_reports: Vec::new(),
        expansion: Expansion::Endpoint(state),
        drain: node.drain,
        ..base
    }
}

/// Takes the addresses from a machine to which its host name no longer leads.
fn mark_as_former_endpoint(endpoint: &mut Arc<NodeView>, now: Instant) {
    if !endpoint.is_former_endpoint() {
        let endpoint = Arc::make_mut(endpoint);
        endpoint.addresses.clear();
        if let Expansion::Endpoint(state) = &mut endpoint.expansion {
            state.left_at = Some(now);
        }
    }
}

/// Applies the settings, the state and the drain of each node to its machines. `configured`: the number of nodes in the
/// catalog. Returns whether any machine is about to leave.
pub(super) fn update_endpoints_from_nodes(nodes: &mut [Arc<NodeView>], configured: usize, now: Instant) -> bool {
    let (nodes, endpoints) = nodes.split_at_mut(configured);
    let mut is_any_leaving = false;
    for endpoint in endpoints {
        let Some(EndpointState { of, rank, .. }) = endpoint.endpoint_state().cloned() else { continue };
        let node = &nodes[of];
        if node.node.admin == AdminState::Disabled {
            // The health checks do not resolve its name any more.
            mark_as_former_endpoint(endpoint, now);
            if node.is_group() {
                Arc::make_mut(&mut nodes[of]).expansion = Expansion::Single;
            }
        }
        let node = &nodes[of];
        let machine = Endpoint { addresses: endpoint.addresses.clone(), rank };
        let settings = Node { address: endpoint.node.address.clone(), ..machine.settings(&node.node) };
        let (admin, run) = (node.state.admin, node.state.run);
        if endpoint.node != settings
            || (endpoint.state.admin, endpoint.state.run) != (admin, run)
            || endpoint.drain != node.drain
        {
            let endpoint = Arc::make_mut(endpoint);
            (endpoint.node, endpoint.drain) = (settings, node.drain);
            (endpoint.state.admin, endpoint.state.run) = (admin, run);
        }
        is_any_leaving |= endpoint.is_former_endpoint();
    }
    is_any_leaving
}

/// Summary of the machines of a node.
#[derive(Default)]
struct GroupSummary {
    usable: usize,
    /// Number of machines that are degraded or down.
    impaired: usize,
    weight: f64,
    usable_since: Option<Instant>,
}

/// Derives the verdict on each node with several machines, and its weight, from those of the machines. It is degraded
/// if only some of them are up.
pub(super) fn update_nodes_from_endpoints(nodes: &mut [Arc<NodeView>], configured: usize) {
    let (nodes, endpoints) = nodes.split_at_mut(configured);
    let mut groups: HashMap<usize, GroupSummary> = HashMap::new();
    for endpoint in endpoints.iter().filter(|endpoint| !endpoint.is_former_endpoint()) {
        let Some(state) = endpoint.endpoint_state() else { continue };
        let group = groups.entry(state.of).or_default();
        let verdict = endpoint.state.verdict;
        group.usable += usize::from(matches!(verdict, Verdict::Up | Verdict::Degraded));
        group.impaired += usize::from(matches!(verdict, Verdict::Degraded | Verdict::Down));
        group.weight += endpoint.effective_weight;
        group.usable_since = [group.usable_since, endpoint.usable_since].into_iter().flatten().min();
    }
    for (at, group) in groups {
        let verdict = match group {
            GroupSummary { usable: 0, impaired: 0, .. } => nodes[at].state.verdict,
            GroupSummary { usable: 0, .. } => Verdict::Down,
            GroupSummary { impaired: 0, .. } => Verdict::Up,
            GroupSummary { .. } => Verdict::Degraded,
        };
        let node = &nodes[at];
        let is_same = node.state.verdict == verdict
            && node.usable_since == group.usable_since
            && (node.effective_weight - group.weight).abs() <= f64::EPSILON
            && node.replication.is_none();
        if !is_same {
            let node = Arc::make_mut(&mut nodes[at]);
            (node.state.verdict, node.usable_since) = (verdict, group.usable_since);
            // Roles belong to the machines.
            (node.effective_weight, node.replication) = (group.weight, None);
            node.was_judged |= verdict != Verdict::Unknown;
        }
    }
}

#[cfg(test)]
mod tests;
