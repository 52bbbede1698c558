//! Changes of the instances of a node, when its host name leads to other machines.
//!
//! - **One instance becomes several**: the one that was there keeps its verdict, its sessions and its counters, so that
//!   `max_connections` includes the requests that it has. The node gets new counters with the same totals.
//! - **Several become one**: the node takes over the counters of the instance that stays.
//! - **An instance leaves**: it loses its addresses, so it gets no new requests and no sessions. It stays in the view
//!   until its last request has ended, so that drains and counters of the node include it.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::counts::CollectedCounts;
use super::{Expansion, InstanceState};
use crate::balance::NodeActivity;
use crate::model::{AdminState, Instance, Node, Pool, Verdict};
use crate::view::apply_catalog::new_node;
use crate::view::builder::ViewDraft;
use crate::view::node_view::NodeView;
use crate::view::peer_reports::NodePosition;

/// Minimum time for which an instance that its name no longer leads to stays in the view: a worker may just be sending
/// a request there.
pub(super) const LEAVING_MIN: Duration = Duration::from_secs(5);
/// Interval at which such an instance is checked for remaining requests.
pub(in crate::view) const LEAVING_STEP: Duration = Duration::from_secs(1);

impl ViewDraft<'_> {
    /// Applies the instances to which the host name of a node leads; none: it leads to a single instance with these
    /// `addresses`, or nowhere.
    pub(in crate::view) fn set_instances(
        &mut self,
        place: NodePosition,
        instances: &[Instance],
        addresses: &[SocketAddr],
        now: Instant,
    ) {
        let draft = &mut self.pools[place.pool];
        let node = Arc::clone(&draft.nodes[place.node]);
        if instances.is_empty() && !node.is_group() {
            return;
        }

        let pool = &draft.pool;
        let nodes = draft.nodes.to_mut();
        let is_of_node = |position: &usize| {
            nodes[*position]
                .instance_state()
                .is_some_and(|state| state.of == place.node)
        };
        let mut unmatched: Vec<usize> = (pool.nodes.len()..nodes.len()).filter(is_of_node).collect();
        if instances.is_empty() {
            merge_instance_into_node(nodes, place.node, &unmatched, addresses);
        }

        let mut is_taken_over = false;
        for instance in instances {
            let key = instance.key(&node.settings().id, &node.settings().address);
            if let Some(found) = unmatched.iter().position(|position| nodes[*position].key == key) {
                let known = Arc::make_mut(&mut nodes[unmatched.swap_remove(found)]);
                known.addresses.clone_from(&instance.addresses);
                if let Expansion::Instance(state) = &mut known.expansion {
                    state.rank = instance.rank;
                    state.left_at = None;
                }
            } else if self.previous.index.keys.get(&key).is_none_or(|known| known.is_address) {
                let shares_address = node
                    .addresses
                    .iter()
                    .any(|address| instance.addresses.contains(address));
                let was_single = !is_taken_over && !node.is_group() && shares_address;
                is_taken_over |= was_single;

                let added = new_instance(&node, place.node, instance, was_single, pool, now);
                nodes.push(Arc::new(added));
                draft.has_other_nodes = true;
                self.has_moved_nodes = true;
            }
        }

        for position in unmatched {
            mark_as_former_instance(&mut nodes[position], now);
        }
        if is_taken_over {
            replace_node_counters(nodes, place.node, Arc::default());
        }

        let expansion = if instances.is_empty() {
            Expansion::Single
        } else {
            Expansion::Group
        };
        Arc::make_mut(&mut nodes[place.node]).expansion = expansion;
    }

    /// Adds the instances of nodes that a pool of the new catalog has kept. `nodes`: the nodes of that pool.
    pub(in crate::view) fn add_previous_instances(&self, pool: &Pool, nodes: &mut Vec<Arc<NodeView>>) {
        let instances = self.pools.iter().flat_map(|draft| {
            let behind_names = &draft.nodes[draft.pool.nodes.len()..];
            behind_names.iter().filter_map(|instance| {
                let node_position = instance.instance_state()?.of;
                Some((draft.nodes[node_position].settings(), instance))
            })
        });
        let mut instances = instances.peekable();
        if instances.peek().is_none() {
            return;
        }

        let positions: HashMap<_, _> = pool
            .nodes
            .iter()
            .enumerate()
            .map(|(position, node)| (&node.id, position))
            .collect();
        for (node, instance) in instances {
            let Some(&position) = positions.get(&node.id) else {
                continue;
            };
            if pool.nodes[position].address != node.address {
                continue;
            }

            let mut instance = NodeView::clone(instance);
            if let Expansion::Instance(state) = &mut instance.expansion {
                state.of = position;
            }
            nodes.push(Arc::new(instance));
        }
    }

    /// Removes instances that have left and whose last request has ended.
    pub(in crate::view) fn remove_idle_former_instances(&mut self, now: Instant) {
        for draft in &mut self.pools {
            let configured = draft.pool.nodes.len();
            let is_over = |node: &&Arc<NodeView>| {
                let Some(state) = node.instance_state() else {
                    return false;
                };
                let has_waited = state.left_at.is_some_and(|left_at| left_at + LEAVING_MIN <= now);
                state.is_merged || (has_waited && node.live.in_flight() == 0)
            };
            let over: Vec<_> = draft.nodes[configured..].iter().filter(is_over).cloned().collect();
            if over.is_empty() {
                continue;
            }

            for instance in &over {
                if let Some(state) = instance.instance_state() {
                    state.collected.collect_from(&instance.live);
                }
            }

            draft
                .nodes
                .to_mut()
                .retain(|node| over.iter().all(|over| over.key != node.key));
            draft.has_other_nodes = true;
            self.has_moved_nodes = true;
        }
    }
}

/// Handles a host name that led to several instances and now leads only to the instance at `addresses`: the node takes
/// over the counters and the health reports of that instance. Does nothing if no instance has one of the addresses.
fn merge_instance_into_node(
    nodes: &mut [Arc<NodeView>],
    node_position: usize,
    instance_positions: &[usize],
    addresses: &[SocketAddr],
) {
    let has_address = |position: &usize| {
        nodes[*position]
            .addresses
            .iter()
            .any(|address| addresses.contains(address))
    };
    let Some(survivor) = instance_positions.iter().copied().find(has_address) else {
        return;
    };

    let counters = Arc::clone(&nodes[survivor].live);
    if let Expansion::Instance(state) = &mut Arc::make_mut(&mut nodes[survivor]).expansion {
        state.collected.add_other_totals_to(&counters);
        state.is_merged = true;
    }

    let key = nodes[survivor].key;
    let reports = nodes[survivor].reports.clone();
    let node = Arc::make_mut(&mut nodes[node_position]);
    node.address_key = Some(key);
    node.address_reports = reports;
    replace_node_counters(nodes, node_position, counters);
}

/// Replaces the counters of the node at `node_position`, to which those of its instances are added.
fn replace_node_counters(nodes: &mut [Arc<NodeView>], node_position: usize, live: Arc<NodeActivity>) {
    for instance in &*nodes {
        let Some(state) = instance.instance_state() else {
            continue;
        };
        if state.of != node_position || state.is_merged {
            continue;
        }

        state.collected.switch_to_counters(&live);
        if Arc::ptr_eq(&instance.live, &nodes[node_position].live) {
            state.collected.collect_from(&instance.live);
        }
    }

    live.set_address_stale(nodes[node_position].live.is_address_stale());
    Arc::make_mut(&mut nodes[node_position]).live = live;
}

/// Creates the [`NodeView`] for an instance behind the host name of `node`.
///
/// `was_single` is true if the host name led only to this instance until now. Then the instance inherits the health
/// state, the sessions and the counters of the node. Otherwise it starts like a new node.
fn new_instance(
    node: &NodeView,
    node_position: usize,
    instance: &Instance,
    was_single: bool,
    pool: &Pool,
    now: Instant,
) -> NodeView {
    let settings = instance.settings(node.settings());
    let fresh = new_node(&settings, pool, now);
    let state = InstanceState {
        of: node_position,
        rank: instance.rank,
        collected: Arc::new(CollectedCounts::new(&node.live)),
        left_at: None,
        has_earlier_sessions: was_single,
        is_merged: false,
    };

    let base = if was_single {
        NodeView {
            reports: node.address_reports.clone(),
            ..node.clone()
        }
    } else {
        NodeView {
            // Only instances from the first DNS response can have sessions from before this peer started.
            is_from_start: node.is_from_start && node.addresses.is_empty(),
            ..fresh
        }
    };

    NodeView {
        node: settings,
        key: instance.key(&node.settings().id, &node.settings().address),
        addresses: instance.addresses.clone(),
        address_key: None,
        address_reports: Vec::new(),
        expansion: Expansion::Instance(state),
        drain: node.drain,
        ..base
    }
}

/// Takes the addresses from an instance to which its host name no longer leads.
fn mark_as_former_instance(instance: &mut Arc<NodeView>, now: Instant) {
    if !instance.has_left() {
        let instance = Arc::make_mut(instance);
        instance.addresses.clear();
        if let Expansion::Instance(state) = &mut instance.expansion {
            state.left_at = Some(now);
        }
    }
}

/// Applies the settings, the state and the drain of each node to its instances. `configured`: the number of nodes in
/// the catalog. Returns whether any instance is about to leave.
pub(in crate::view) fn update_instances_from_nodes(
    nodes: &mut [Arc<NodeView>],
    configured: usize,
    now: Instant,
) -> bool {
    let (nodes, instances) = nodes.split_at_mut(configured);
    let mut is_any_leaving = false;
    for instance in instances {
        let Some(&InstanceState { of: position, rank, .. }) = instance.instance_state() else {
            continue;
        };
        let node = &nodes[position];
        if node.settings().admin == AdminState::Disabled {
            // The health checks do not resolve its name any more.
            mark_as_former_instance(instance, now);
            if node.is_group() {
                Arc::make_mut(&mut nodes[position]).expansion = Expansion::Single;
            }
        }

        let node = &nodes[position];
        let found = Instance {
            addresses: instance.addresses.clone(),
            rank,
        };
        let settings = Node {
            address: instance.settings().address.clone(),
            ..found.settings(node.settings())
        };
        let is_current = *instance.settings() == settings
            && instance.state.admin == node.state.admin
            && instance.state.run == node.state.run
            && instance.download_mbps == node.download_mbps
            && instance.drain == node.drain;
        if !is_current {
            let instance = Arc::make_mut(instance);
            instance.node = settings;
            instance.drain = node.drain;
            instance.download_mbps = node.download_mbps;
            instance.state.admin = node.state.admin;
            instance.state.run = node.state.run;
        }

        is_any_leaving |= instance.has_left();
    }
    is_any_leaving
}

/// Summary of the instances of a node.
#[derive(Default)]
struct GroupSummary {
    usable: usize,
    /// Number of instances that are degraded or down.
    impaired: usize,
    weight: f64,
    usable_since: Option<Instant>,
}

/// Derives the verdict on each node with several instances, and its weight, from those of the instances. It is degraded
/// if only some of them are up.
pub(in crate::view) fn update_nodes_from_instances(nodes: &mut [Arc<NodeView>], configured: usize) {
    let (nodes, instances) = nodes.split_at_mut(configured);
    let mut groups: HashMap<usize, GroupSummary> = HashMap::new();
    for instance in instances.iter().filter(|instance| !instance.has_left()) {
        let Some(state) = instance.instance_state() else {
            continue;
        };
        let group = groups.entry(state.of).or_default();
        let verdict = instance.state.verdict;
        group.usable += usize::from(matches!(verdict, Verdict::Up | Verdict::Degraded));
        group.impaired += usize::from(matches!(verdict, Verdict::Degraded | Verdict::Down));
        group.weight += instance.effective_weight;
        group.usable_since = [group.usable_since, instance.usable_since].into_iter().flatten().min();
    }

    for (position, group) in groups {
        let verdict = match group {
            GroupSummary {
                usable: 0, impaired: 0, ..
            } => nodes[position].state.verdict,
            GroupSummary { usable: 0, .. } => Verdict::Down,
            GroupSummary { impaired: 0, .. } => Verdict::Up,
            GroupSummary { .. } => Verdict::Degraded,
        };

        let node = &nodes[position];
        let is_same = node.state.verdict == verdict
            && node.usable_since == group.usable_since
            && (node.effective_weight - group.weight).abs() <= f64::EPSILON
            && node.replication.is_none();
        if !is_same {
            let node = Arc::make_mut(&mut nodes[position]);
            node.state.verdict = verdict;
            node.usable_since = group.usable_since;
            node.effective_weight = group.weight;
            // Roles belong to the instances.
            node.replication = None;
            node.was_judged |= verdict != Verdict::Unknown;
        }
    }
}
