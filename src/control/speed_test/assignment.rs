//! Decides which speed tests a peer schedules, and how each node is measured, based on the view. No I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_core::model::{
    AdminState, Member, Members, NodeId, NodeKey, PeerId, Pool, RegionName, SpeedTestPath, SpeedTestPeers,
    SpeedTestSize, SpeedTestSubject, Strategy,
};
use evenkeel_core::report::format_count;
use evenkeel_core::view::observers::ObservedNode;
use evenkeel_core::view::{NodeView, PoolView, View};

use super::node_test::{NodeEndpoint, NodeTestPlan};
use super::schedule::RegularTest;
use super::slots::TestTarget;

/// Percentage of `max_connections` of a node above which no speed test measures it, so that a test does not slow down
/// requests. The peer that has most connections to the node counts.
const BUSY_PERCENT: u64 = 70;
/// Maximum number of other nodes of a pool through which a speed test checks if endpoints are reachable at all.
const OTHERS_MAX: usize = 2;

/// Returns the speed tests that this peer runs regularly. `peers_every` is the interval for tests of links to other
/// peers.
pub(super) fn list_regular_tests(view: &View, peers_every: Option<Duration>) -> Vec<RegularTest> {
    let mut tests = list_regular_node_tests(view);
    if let Some(every) = peers_every {
        for peer in select_link_peers(view, &view.members().own().id) {
            tests.push(RegularTest {
                subject: TestTarget::Peer(peer.clone()),
                placement: None,
                steers_traffic: false,
                every,
            });
        }
    }
    tests
}

/// Returns true for a test of the line to a quiet carrier, such as a machine at home. It runs only on request, because
/// hourly tests from both ends send 48 MB a day.
pub(super) fn may_be_metered(target: &TestTarget, members: &Members, peers: &[PeerRow]) -> bool {
    let TestTarget::Peer(peer) = target else { return false };
    let has_carrier = members.is_guarded(peer) || members.is_guarded(&members.own().id);
    has_carrier && peers.iter().any(|row| row.id == *peer && row.has_wan_timers)
}

/// Returns the speed tests of nodes that this peer runs regularly.
fn list_regular_node_tests(view: &View) -> Vec<RegularTest> {
    let own_id = &view.members().own().id;
    let mut tests = Vec::new();
    for pool in view.pools() {
        let Some(testing) = &pool.settings().speed_test else {
            continue;
        };
        let Some(every) = testing.every else { continue };

        let nodes_to_test = pool
            .nodes
            .iter()
            .filter(|node| node.settings().admin != AdminState::Disabled && !node.settings().is_carried)
            .filter(|node| {
                testing.from == SpeedTestPeers::Every || select_measuring_peer(view, pool.settings(), node) == own_id
            });
        tests.extend(nodes_to_test.map(|node| RegularTest {
            subject: TestTarget::Node(node.settings().id.clone()),
            placement: Some(placement_key(node)),
            steers_traffic: pool.settings().uses_strategy(Strategy::Fastest),
            every,
        }));
    }
    tests
}

/// Returns the peer that runs the speed tests of a node if its pool wants only one peer to do so. It stays the same
/// when the node moves to another server, so that results before and after the move are comparable.
pub(super) fn select_measuring_peer<'v>(view: &'v View, pool: &Pool, node: &NodeView) -> &'v PeerId {
    let key = NodeKey::of_name(&node.settings().id);
    &ObservedNode {
        key,
        ..ObservedNode::new(node.settings(), pool.observe)
    }
    .responsible_peer(view.members())
    .id
}

pub(super) fn placement_key(node: &NodeView) -> NodeKey {
    NodeKey::of_placement(
        &node.settings().id,
        &node.settings().address,
        node.settings().server.as_ref(),
    )
}

/// Returns the peers to which `from` measures the speed of the link: in each region the next one by name, so that each
/// peer is measured by at least one other.
pub(super) fn select_link_peers<'v>(view: &'v View, from: &PeerId) -> Vec<&'v PeerId> {
    let other_members = || view.members().iter().filter(|member| member.id != *from);
    let regions: BTreeSet<&RegionName> = other_members().map(|member| &member.region).collect();
    let next = |region: &RegionName| {
        let there = || {
            other_members()
                .filter(|member| member.region == *region)
                .map(|member| &member.id)
        };
        there().find(|id| *id > from).or_else(|| there().next())
    };
    regions.into_iter().filter_map(next).collect()
}

/// Returns the plan for a speed test of a node, with the key of its current address and server. Returns the reason if
/// the node cannot be measured now.
pub(super) fn plan_node_test(
    view: &View,
    id: &NodeId,
    test_id: String,
    size: Option<SpeedTestSize>,
    own: &Member,
) -> Result<(NodeTestPlan, NodeKey), String> {
    let (pool, node) = view.node(id).ok_or_else(|| format!("node {id} no longer exists"))?;
    check_testable(view, id, node)?;

    let testing = pool.settings().speed_test.clone().unwrap_or_default();
    // If no endpoint is reachable through a proxy node, the test tries other proxies to tell if this node is at fault.
    let is_proxy_pool = matches!(testing.way, SpeedTestPath::HttpProxy | SpeedTestPath::Socks5);
    let other_nodes = if is_proxy_pool {
        other_usable_nodes(pool, id)
    } else {
        Vec::new()
    };

    let plan = NodeTestPlan {
        id: test_id,
        own: own.clone(),
        of: SpeedTestSubject::Node {
            node: id.clone(),
            pool: pool.settings().name.clone(),
            server: node.settings().server.clone(),
        },
        region: view.region_of(node.settings()).clone(),
        node: node_endpoint(pool, node).ok_or_else(|| format!("the host name of node {id} has no IP address"))?,
        size: size.unwrap_or(testing.size),
        testing,
        other_nodes,
    };
    Ok((plan, placement_key(node)))
}

/// Returns an error if the node is disabled, only reachable through another peer, or too busy for a speed test.
fn check_testable(view: &View, id: &NodeId, node: &NodeView) -> Result<(), String> {
    if node.settings().admin == AdminState::Disabled {
        return Err(format!("node {id} is disabled"));
    }
    if node.settings().is_carried {
        return Err(format!(
            "this peer does not connect to node {id} by itself; a peer of its region has to test it"
        ));
    }

    // `max_connections` applies to each peer separately.
    let in_flight = u64::from(view.highest_in_flight_at_one_peer(node));
    let max_connections = u64::from(node.settings().max_connections.get());
    if in_flight * 100 > BUSY_PERCENT * max_connections {
        return Err(format!(
            "node {id} is busy with {in_flight} of {}; nodes are not tested above {BUSY_PERCENT} %",
            format_count(max_connections, "connection")
        ));
    }
    Ok(())
}

/// Returns up to `OTHERS_MAX` usable nodes of the pool, other than node `id`, to which this peer connects directly.
fn other_usable_nodes(pool: &PoolView, id: &NodeId) -> Vec<NodeEndpoint> {
    pool.nodes
        .iter()
        .filter(|other| other.settings().id != *id && other.is_usable() && !other.settings().is_carried)
        .filter_map(|other| node_endpoint(pool, other))
        .take(OTHERS_MAX)
        .collect()
}

/// Returns how to connect to a node, or `None` if its host name has no IP address.
fn node_endpoint(pool: &PoolView, node: &NodeView) -> Option<NodeEndpoint> {
    Some(NodeEndpoint {
        address: node.settings().address.clone(),
        at: *node.addresses.first()?,
        transport: pool.settings().transport(node.settings()),
    })
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Members, Node};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn a_node_is_busy_if_one_peer_uses_most_of_its_connections() {
        let id: NodeId = "web-1".parse().unwrap();
        let mut node = Node::new(id.clone(), "192.0.2.1:80".parse().unwrap());
        node.max_connections = NonZeroU32::new(100).unwrap();
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes.push(node);
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        };
        let members = Arc::new(Members::alone(own.clone()));
        let view = first_view(&Catalog::new(vec![pool]).unwrap(), members, sys::now());
        let live = &view.node(&id).unwrap().1.live;
        let plan_test = || plan_node_test(&view, &id, "ams-1-7".to_owned(), None, &own).map(drop);
        live.add_in_flight_without_slot(70);
        live.set_in_flight_at_other_peers(300, Duration::ZERO);
        assert_eq!(
            plan_test(),
            Ok(()),
            "the connections of all peers together do not count"
        );
        live.add_in_flight_without_slot(1);
        let busy = "node web-1 is busy with 71 of 100 connections; nodes are not tested above 70 %";
        assert_eq!(plan_test(), Err(busy.to_owned()));
    }

    #[test]
    fn only_the_line_to_a_quiet_carrier_may_be_metered() {
        let other: PeerId = "other".parse().unwrap();
        let target = TestTarget::Peer(other.clone());
        for (carrier, has_wan_timers, expected) in [
            ("own", true, true),
            ("other", true, true),
            ("other", false, false),
            ("third", true, false),
        ] {
            let own = Member {
                id: "own".parse().unwrap(),
                region: RegionName::default(),
            };
            let members = Members::alone(own).with_guarded(BTreeSet::from([carrier.parse().unwrap()]));
            let row = PeerRow {
                has_wan_timers,
                ..PeerRow::new(other.clone(), ([192, 0, 2, 9], 7_940).into(), sys::now())
            };
            assert_eq!(may_be_metered(&target, &members, &[row]), expected, "{carrier}");
        }
    }
}
