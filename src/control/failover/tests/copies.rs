//! Nodes that run twice, because their machine was cut off while another peer moved them.

use std::time::Duration;

use evenkeel_core::model::{PeerId, PlanOutcome};
use evenkeel_driver::{ContainerAddresses, DriverAction};
use serde_json::json;

use super::moves::{outcomes, start_world};
use super::world::{World, hand, node, sibling};
use crate::failover::operation::{OperationAction, OperationError, OperationResponse};

fn only_at(address: &str) -> ContainerAddresses {
    ContainerAddresses {
        networks: Vec::new(),
        published: vec![address.parse().unwrap()],
    }
}

/// Starts a world in which the executor has located node `us-1`, and another peer has the same driver.
fn start_world_with_located_node() -> World {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    (world.lists_nodes, world.hand.has_sibling) = (true, true);
    world.containers.insert("us-1".to_owned(), only_at("192.0.2.1:80"));
    world.run(Duration::from_secs(5));
    assert_eq!(world.body.managed.containers[&node("us-1")].executor, hand());
    world
}

fn former_peers(world: &World) -> Vec<PeerId> {
    world.body.managed.containers[&node("us-1")]
        .former
        .keys()
        .cloned()
        .collect()
}

#[test]
fn a_peer_that_returns_stops_a_node_that_was_moved_meanwhile() {
    let mut world = start_world_with_located_node();
    world.hand.is_silent = true;
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("another peer has moved the node", |world| {
        outcomes(world) == [PlanOutcome::Done]
    });
    world
        .sibling_containers
        .insert("us-1".to_owned(), only_at("192.0.2.3:80"));
    world.run(Duration::from_secs(900));
    assert_eq!(
        (world.stopped_copies.len(), former_peers(&world)),
        (0, vec![hand()]),
        "the machine stays away"
    );

    world.hand.is_silent = false;
    world.dead.clear();
    world.run(Duration::from_secs(8));
    assert_eq!(
        world.stopped_copies.len(),
        0,
        "the container may have a new address that is not in the catalog yet"
    );
    world.run(Duration::from_secs(12));
    let orders = world.stopped_copies.iter().map(|(peer, effect)| {
        (
            peer.clone(),
            effect.action,
            effect.node.id.as_str(),
            effect.node.address.as_deref().unwrap_or_default(),
        )
    });
    assert_eq!(
        orders.collect::<Vec<_>>(),
        [(hand(), DriverAction::Stop, "us-1", "192.0.2.1:80")]
    );
    world.run(Duration::from_secs(20));
    assert_eq!(
        world.stopped_copies.len(),
        2,
        "the order is repeated while the copy runs"
    );

    world.containers.clear();
    world.run(Duration::from_secs(20));
    assert_eq!(
        former_peers(&world),
        [hand()],
        "the driver may not have found its nodes yet"
    );
    world.run(Duration::from_secs(20));
    assert_eq!((world.stopped_copies.len(), former_peers(&world)), (2, Vec::new()));
    assert_eq!(
        (outcomes(&world).len(), world.address("us-1").as_str()),
        (1, "192.0.2.3:80")
    );
}

#[test]
fn a_container_that_two_peers_reach_is_no_copy() {
    let mut world = start_world_with_located_node();
    world.hand.is_silent = true;
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("another peer has moved the node", |world| {
        outcomes(world) == [PlanOutcome::Done]
    });
    world
        .sibling_containers
        .insert("us-1".to_owned(), only_at("192.0.2.3:80"));
    world.run(Duration::from_secs(5));
    // The first report of the peer is older than the move.
    world.hand.is_silent = false;
    world.run(Duration::from_secs(5));
    world.containers.insert("us-1".to_owned(), only_at("192.0.2.3:80"));
    world.run(Duration::from_secs(60));
    assert_eq!((world.stopped_copies.len(), former_peers(&world)), (0, Vec::new()));
}

/// Users may run a node on several machines, and select one of them by its address.
#[test]
fn a_container_that_users_no_longer_use_keeps_running() {
    let mut world = start_world_with_located_node();
    world
        .sibling_containers
        .insert("us-1".to_owned(), only_at("192.0.2.77:80"));
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["node"][0]["address"] = json!("192.0.2.77:80");
    world
        .write(evenkeel_cluster::catalog::CatalogChange::Apply { desired })
        .unwrap();
    world.run(Duration::from_secs(60));
    assert_eq!(world.body.managed.containers[&node("us-1")].executor, sibling());
    assert_eq!((world.stopped_copies.len(), former_peers(&world)), (0, Vec::new()));
}

#[test]
fn a_node_that_works_does_not_move_while_its_peer_is_unreachable() {
    let mut world = start_world_with_located_node();
    world.hand.is_silent = true;
    let action = OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: true,
    };
    let refused = world.operate(action);
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(constraint, "owner");
}

#[test]
fn another_peer_probes_the_servers_if_the_executor_has_just_failed() {
    for (is_down, expected) in [(true, vec![PlanOutcome::Done]), (false, Vec::new())] {
        let mut world = start_world_with_located_node();
        world.hand.is_dying = true;
        if is_down {
            world.dead.insert("192.0.2.1:80".to_owned());
            world.run(Duration::from_secs(2));
            assert_eq!(world.body.managed.attempts[0].plan.executor, Some(sibling()));
        } else {
            let to = Some("s-4".parse().unwrap());
            let action = OperationAction::Move {
                node: node("us-1"),
                to,
                mode: None,
                ignores_limits: true,
            };
            let refused = world.operate(action);
            assert!(
                matches!(&refused, OperationResponse::Refused(OperationError::Against { constraint, .. })
                    if constraint == "owner"),
                "the node would run twice: {refused:?}"
            );
        }
        assert_eq!(outcomes(&world), expected);
    }
}
