//! Decides to which nodes and addresses this peer carries the connections of others. Only its own settings file
//! permits any, so that whoever writes the catalog opens no network. Pure.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_core::balance::NodeActivity;
use evenkeel_core::model::{Host, Node, NodeKey, NodeScope};
use evenkeel_core::view::{NodeView, PoolView, View};

use crate::catalog::Discovered;
use crate::guard::CarryRule;

/// A node to which this peer carries connections.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) host: Host,
    /// The permitted addresses, in the order in which they are tried.
    pub(super) addresses: Vec<SocketAddr>,
    /// True if the addresses are several machines, which take turns.
    pub(super) takes_turns: bool,
    /// False if the checks of this peer do not reach the node, so that other carriers are better.
    pub(super) works: bool,
    /// True for the containers and services of this peer, which need no rule.
    pub(super) is_own: bool,
    pub(super) live: Arc<NodeActivity>,
}

/// The nodes to which this peer carries connections.
pub(super) type Targets = HashMap<NodeKey, Target>;

/// The addresses of a node to which this peer may carry connections.
#[derive(Clone, Copy)]
enum Permission<'a> {
    /// All addresses, because the node is a container or service of this peer.
    OwnNode,
    /// The addresses that one of these rules permits.
    Rules(&'a [CarryRule]),
}

/// Returns the private nodes to which this peer carries the connections of other peers:
///
/// - the containers and services that this peer has discovered as its own, which need no rule;
/// - the nodes of its private region, at the addresses that `rules` permit.
pub(super) fn find_targets(view: &View, rules: &[CarryRule], discovered: &Discovered) -> Targets {
    let own_id = &view.members().own().id;
    let own_scope = NodeScope::Peer(own_id.clone());
    let is_on_duty = view.members().is_on_duty(own_id);

    // A node counts as own only at its discovered address. Otherwise a move in the catalog could bypass the rules.
    let own_addresses: HashMap<_, _> = discovered
        .nodes
        .iter()
        .filter(|(_, node)| node.scope == own_scope || (is_on_duty && discovered.own_services.contains(&node.id)))
        .map(|(_, node)| (&node.id, &node.address))
        .collect();

    let mut targets = Targets::new();
    for pool in view.pools() {
        for node in &pool.nodes {
            let settings: &Node = node.settings();
            let is_in_private_region = settings.scope == NodeScope::Region && settings.region.is_some();
            let is_private = settings.scope == own_scope || is_in_private_region;
            // This peer reaches a carried node only through another peer.
            if !is_private || settings.is_carried {
                continue;
            }

            let permission = if own_addresses.get(&settings.id) == Some(&&settings.address) {
                Permission::OwnNode
            } else if is_in_private_region && is_on_duty {
                Permission::Rules(rules)
            } else {
                continue;
            };
            if let Some(target) = build_target(pool, node, permission) {
                targets.insert(node.key, target);
            }
        }
    }
    targets
}

/// Returns a target with the permitted addresses of a node, or `None` if no address is permitted.
fn build_target(pool: &PoolView, node: &NodeView, permission: Permission<'_>) -> Option<Target> {
    let host = &node.settings().address.host;
    let machines = best_machines(pool, node);
    let addresses: Vec<SocketAddr> = machines
        .iter()
        .flat_map(|machine| &machine.addresses)
        .copied()
        .filter(|address| match permission {
            Permission::OwnNode => true,
            Permission::Rules(rules) => rules.iter().any(|rule| rule.permits(host, *address)),
        })
        .collect();
    if addresses.is_empty() {
        return None;
    }

    Some(Target {
        host: host.clone(),
        addresses,
        takes_turns: machines.len() > 1,
        works: node.may_work(),
        is_own: matches!(permission, Permission::OwnNode),
        live: Arc::clone(&node.live),
    })
}

/// Returns the machines of a node that get its connections. The entry does not know those behind a host name, so a
/// PostgreSQL primary among them gets all.
fn best_machines<'v>(pool: &'v PoolView, node: &'v NodeView) -> Vec<&'v NodeView> {
    let is_primary = |machine: &NodeView| pool.primary().is_some_and(|primary| primary.key == machine.key);
    let order = |machine: &NodeView| (!is_primary(machine), machine.rank());
    let best = pool.instances.of(node).map(order).min();
    pool.instances
        .of(node)
        .filter(|machine| Some(order(machine)) == best)
        .collect()
}
