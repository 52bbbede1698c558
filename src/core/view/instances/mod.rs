//! The instances of a pool. A user writes a node; an instance is one machine that gets its requests.
//!
//! Most nodes are their own only instance. A node whose host name leads to several machines has one for each address of
//! one family, or for each SRV record ([`Event::Instances`](super::Event::Instances)), and operators see it as their
//! sum. Only this module tells the two cases apart: picks, sessions, outlier detection and drains use [`Instances`].
//!
//! - **Key**: an instance has a [`NodeKey`] that follows from the node and its lowest address. Peers exchange votes,
//!   loads and sessions by it. A peer that does not know an address drops what others report on it. Each peer also
//!   reports on the node as a whole, for peers of earlier releases, which connect to the name.
//! - **Settings**: an instance has those of its node: `weight` and `max_connections` apply to each of them. An SRV
//!   record replaces the weight and the port, and makes the instance a backup if its priority is not the best.
//! - **Counters**: a request is counted at its instance only. `counts.rs` adds them up when an operator reads them.

mod changes;
mod counts;
mod reports;
mod sessions;

use std::net::SocketAddr;
use std::ops::Index;
use std::sync::Arc;
use std::time::Instant;

pub(super) use changes::{LEAVING_STEP, update_instances_from_nodes, update_nodes_from_instances};

use super::node_view::NodeView;
use crate::model::{Instance, NodeKey, ServiceRank};
use crate::sys::Rng;
use counts::CollectedCounts;

/// The instances of a pool: everything that requests are sent to.
#[derive(Clone, Debug)]
pub struct Instances {
    /// The nodes in the order of the catalog, followed by the instances of those that have several. Positions in the
    /// pool refer to this list.
    with_nodes: Arc<[Arc<NodeView>]>,
    node_count: usize,
}

impl Instances {
    pub(super) fn new(with_nodes: Vec<Arc<NodeView>>, node_count: usize) -> Self {
        Self {
            with_nodes: with_nodes.into(),
            node_count,
        }
    }

    /// Iterates over all instances, also over those that have left and only finish their requests.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<NodeView>> {
        self.with_positions().map(|(_, instance)| instance)
    }

    /// Iterates over the instances that have not left.
    pub fn current(&self) -> impl Iterator<Item = &Arc<NodeView>> {
        self.iter().filter(|instance| !instance.has_left())
    }

    /// Iterates over the current instances of a node, which may be the node itself.
    pub fn of<'v>(&'v self, node: &'v NodeView) -> impl Iterator<Item = &'v NodeView> {
        let itself = (!node.is_group()).then_some(node);
        itself.into_iter().chain(self.behind(node))
    }

    /// Iterates over the current instances behind the host name of a node; empty if it is its own instance.
    pub fn behind<'v>(&'v self, node: &'v NodeView) -> impl Iterator<Item = &'v NodeView> {
        // Callers ask for every node of a pool, and most nodes are their own instance.
        let all = if node.is_group() { self.behind_names() } else { &[] };
        all.iter()
            .map(|instance| &**instance)
            .filter(|instance| instance.settings().id == node.settings().id && !instance.has_left())
    }

    /// Returns everything that has a state and counters: the nodes, followed by the instances behind their host names.
    pub fn with_nodes(&self) -> &[Arc<NodeView>] {
        &self.with_nodes
    }

    /// Iterates over all instances with their positions.
    pub(super) fn with_positions(&self) -> impl Iterator<Item = (usize, &Arc<NodeView>)> {
        self.with_nodes.iter().enumerate().filter(|(_, node)| !node.is_group())
    }

    /// Returns the positions of the instances behind the host name of the node at this position, in the order in which
    /// a request for that node tries them; `None` if it is its own instance.
    ///
    /// The instance with the fewest requests for its weight is first; of several, a random one. An instance whose share
    /// outlier detection has reduced is last, except in its share of the picks: if it fails requests fast, it has the
    /// fewest most of the time.
    pub(super) fn least_loaded_first(&self, node_position: usize, rng: &mut Rng) -> Option<Vec<usize>> {
        struct Candidate {
            is_last: bool,
            load: f64,
            tie_breaker: f64,
            position: usize,
        }

        if !self.with_nodes.get(node_position)?.is_group() {
            return None;
        }

        let mut order = Vec::new();
        for position in self.positions_behind(node_position) {
            let instance = &self[position];
            order.push(Candidate {
                is_last: instance.share < 1.0 && rng.fraction() >= instance.share,
                load: f64::from(instance.live.load()) / instance.effective_weight,
                tie_breaker: rng.fraction(),
                position,
            });
        }

        order.sort_unstable_by(|a, b| {
            a.is_last
                .cmp(&b.is_last)
                .then(a.load.total_cmp(&b.load))
                .then(a.tie_breaker.total_cmp(&b.tie_breaker))
        });
        Some(order.into_iter().map(|candidate| candidate.position).collect())
    }

    fn behind_names(&self) -> &[Arc<NodeView>] {
        &self.with_nodes[self.node_count..]
    }

    fn positions_behind(&self, node_position: usize) -> impl Iterator<Item = usize> {
        let is_of_node = move |position: &usize| {
            self[*position]
                .instance_state()
                .is_some_and(|state| state.of == node_position)
        };
        (self.node_count..self.with_nodes.len()).filter(is_of_node)
    }
}

impl Index<usize> for Instances {
    type Output = Arc<NodeView>;

    fn index(&self, position: usize) -> &Self::Output {
        &self.with_nodes[position]
    }
}

/// Iterates over the instances in a list that will become [`Instances`].
pub(super) fn instances_in(with_nodes: &mut [Arc<NodeView>]) -> impl Iterator<Item = &mut Arc<NodeView>> {
    with_nodes.iter_mut().filter(|node| !node.is_group())
}

/// Relation between a node and its instances.
#[derive(Clone, Debug, Default)]
pub(super) enum Expansion {
    /// A node that is its own instance.
    #[default]
    Single,
    /// A node with instances behind its host name, which get its requests.
    Group,
    /// One of these instances.
    Instance(InstanceState),
}

/// State of an instance behind the host name of a node.
#[derive(Clone, Debug)]
pub(super) struct InstanceState {
    /// Position of the node in the pool.
    of: usize,
    rank: Option<ServiceRank>,
    collected: Arc<CollectedCounts>,
    /// Time at which the host name stopped leading to the instance; `None`: it still does.
    left_at: Option<Instant>,
    /// True if the node was this instance alone before, so that its sessions belong here.
    has_earlier_sessions: bool,
    /// True if the node is this instance alone now and has its counters.
    is_merged: bool,
}

impl NodeView {
    /// Returns the address that tells this instance from the others of its node, for messages; `None` for a node.
    pub fn instance_address(&self) -> Option<SocketAddr> {
        self.instance_state().and(self.addresses.first().copied())
    }

    /// Returns the addresses and the rank of an instance behind a host name; `None` for a node.
    pub fn to_instance(&self) -> Option<Instance> {
        Some(Instance {
            addresses: self.addresses.clone(),
            rank: self.instance_state()?.rank,
        })
    }

    /// Iterates over the keys by which peers report on this node or instance.
    pub fn keys(&self) -> impl Iterator<Item = NodeKey> {
        std::iter::once(self.key).chain(self.address_key)
    }

    /// Returns whether this is an instance to which the host name of its node no longer leads.
    pub(super) fn has_left(&self) -> bool {
        self.instance_state().is_some_and(|state| state.left_at.is_some())
    }

    fn is_group(&self) -> bool {
        matches!(self.expansion, Expansion::Group)
    }

    fn instance_state(&self) -> Option<&InstanceState> {
        if let Expansion::Instance(state) = &self.expansion {
            Some(state)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests;
