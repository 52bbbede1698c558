//! Started nodes that are down while the only peer that can stop them does not respond.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::PlanOutcome;
use evenkeel_driver::DriverAction;
use serde_json::{Value, json};

use super::world::{World, node};
use crate::failover::operation::{ManualOperation, OperationAction, OperationError, OperationResponse};

const HOUR: Duration = Duration::from_secs(3_600);

/// A region with one configured node and one that scaling started, which are all that it may have. The machine of the
/// started node is off, together with the peer that ran its driver. Another peer has the same driver.
fn start_world_with_lost_node(scaling: &Value) -> (World, String) {
    let mut world = World::new(&json!({
        "pool": [{
            "name": "exits",
            "scaling": scaling,
            "node": [{ "id": "us-1", "address": "192.0.2.1:80", "region": "us" }],
        }],
    }));
    assert!(matches!(world.operate(scale_up()), OperationResponse::Planned { .. }));
    world.until("a second node runs", |world| {
        world.node_ids().len() == 2 && world.body.managed.plans.is_empty()
    });
    let lost = world.node_ids()[1].clone();
    world.dead.insert(world.address(&lost));
    (world.hand.is_silent, world.hand.has_sibling) = (true, true);
    (world, lost)
}

fn scale_up() -> OperationAction {
    OperationAction::Scale {
        pool: "exits".parse().unwrap(),
        region: "us".parse().unwrap(),
        up: true,
    }
}

/// Returns the ended plans, each with the peer that carried it out.
fn plans(world: &World) -> Vec<String> {
    let attempts = world.body.managed.attempts.iter();
    let described = attempts.map(|attempt| {
        assert_eq!(attempt.outcome, PlanOutcome::Done);
        format!(
            "{} {}",
            attempt.plan.kind.name(),
            attempt.plan.executor.as_ref().unwrap()
        )
    });
    described.collect()
}

/// Checks that the region has two nodes from now on, at any load.
fn assert_settled(world: &mut World, expected: &[&str]) {
    assert_eq!(plans(world), expected);
    for connections in [70, 30] {
        world
            .connections
            .extend(world.node_ids().into_iter().map(|id| (id, connections)));
        world.run(HOUR);
        assert_eq!(
            plans(world),
            expected,
            "nodes are started and stopped in turn at {connections} connections"
        );
    }
    assert_eq!((world.node_ids().len(), world.node_ids()[0].as_str()), (2, "us-1"));
}

#[test]
fn another_peer_replaces_a_lost_node_until_the_first_one_returns() {
    for is_up_again in [true, false] {
        let (mut world, lost) = start_world_with_lost_node(&json!({ "driver": "vpn", "max_nodes": 2 }));
        world.connections.insert("us-1".to_owned(), 70);
        world.run(Duration::from_secs(59));
        assert_eq!(plans(&world), ["start ams-1"], "the node may restart");
        world.until("another peer has started a node", |world| {
            plans(world) == ["start ams-1", "start fra-1"]
        });
        world.run(HOUR);
        assert_eq!(world.node_ids().len(), 3);

        // The clients of the new node finish only after a while.
        let new = world.node_ids()[2].clone();
        world.connections.insert(new.clone(), 5);
        world.hand.is_silent = false;
        if is_up_again {
            world.dead.clear();
        }
        world.run(Duration::from_secs(20));
        let stopped = if is_up_again {
            assert_eq!(plans(&world).len(), 2, "a node with clients was stopped");
            world.connections.insert(new.clone(), 0);
            world.until("the new node is drained", |world| plans(world).len() == 3);
            (&new, "stop fra-1")
        } else {
            (&lost, "stop ams-1")
        };
        assert!(!world.node_ids().contains(stopped.0));
        assert_settled(&mut world, &["start ams-1", "start fra-1", stopped.1]);
    }
}

#[test]
fn a_lost_node_does_not_count_toward_min_nodes_or_prevent_stops() {
    let scaling = json!({ "driver": "vpn", "regions": ["us"], "min_nodes": 2, "max_nodes": 3 });
    let (mut world, lost) = start_world_with_lost_node(&scaling);
    world.connections.insert("us-1".to_owned(), 20);
    world.until("another peer has started a node", |world| {
        plans(world) == ["start ams-1", "start fra-1"]
    });
    world.connections.insert("us-1".to_owned(), 0);
    world.run(HOUR);
    assert_eq!(plans(&world).len(), 2, "min_nodes are left");

    let mut desired = world.body.desired.clone();
    desired["pool"][0]["scaling"]["min_nodes"] = json!(1);
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.until("the new node is stopped", |world| {
        plans(world).last().unwrap() == "stop fra-1"
    });
    assert_eq!(
        world.node_ids(),
        ["us-1", lost.as_str()],
        "only the peer of the lost node can stop it"
    );
    world.run(HOUR);
    assert_eq!(plans(&world).len(), 3);
    world.hand.is_silent = false;
    world.until("the lost node is stopped", |world| world.node_ids() == ["us-1"]);
}

#[test]
fn operators_and_alerts_can_replace_a_lost_node() {
    for evidence in [None, Some("too many connections".to_owned())] {
        let scaling = json!({ "driver": "vpn", "max_nodes": 2, "enabled": false });
        let (mut world, _) = start_world_with_lost_node(&scaling);
        let start = |world: &mut World| {
            let operation = ManualOperation {
                what: scale_up(),
                by: "operator".to_owned(),
                evidence: evidence.clone(),
            };
            world.ask_operation(operation);
            world.replies.pop().expect("a response")
        };
        let OperationResponse::Refused(OperationError::Against { constraint, .. }) = start(&mut world) else {
            panic!("the node may restart");
        };
        assert_eq!(constraint, "max_nodes");
        world.run(Duration::from_secs(75));
        assert!(matches!(start(&mut world), OperationResponse::Planned { .. }));
        world.until("another peer has started a node", |world| {
            plans(world) == ["start ams-1", "start fra-1"]
        });
        assert!(
            matches!(start(&mut world), OperationResponse::Refused(_)),
            "the region has two working nodes"
        );
    }
}

#[test]
fn nodes_above_a_lowered_maximum_are_drained_one_by_one() {
    let (mut world, _) = start_world_with_lost_node(&json!({ "driver": "vpn", "max_nodes": 3 }));
    world.hand.is_silent = false;
    world.dead.clear();
    assert!(matches!(world.operate(scale_up()), OperationResponse::Planned { .. }));
    world.until("three nodes run", |world| {
        world.node_ids().len() == 3 && world.body.managed.plans.is_empty()
    });
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["scaling"]["max_nodes"] = json!(1);
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.connections.insert("us-1".to_owned(), 170);
    world.until("one node is stopped", |world| world.node_ids().len() == 2);
    world.run(Duration::from_secs(290));
    assert_eq!(world.node_ids().len(), 2, "cooldown_in is not over");
    world.until("only the configured node is left", |world| world.node_ids() == ["us-1"]);
}

#[test]
fn a_new_leader_keeps_the_node_that_replaced_a_lost_one() {
    for is_drained in [false, true] {
        let scaling =
            json!({ "driver": "vpn", "regions": ["us"], "min_nodes": 2, "max_nodes": 2, "cooldown_in": "5s" });
        let (mut world, lost) = start_world_with_lost_node(&scaling);
        if is_drained {
            world
                .write(CatalogChange::Drain {
                    node: node(&lost),
                    timeout_ms: None,
                })
                .unwrap();
        }
        world.until("another peer has started a node", |world| {
            plans(world) == ["start ams-1", "start fra-1"]
        });
        world.run(Duration::from_secs(60));
        world.elect();
        world.run(HOUR);
        assert_eq!(plans(&world), ["start ams-1", "start fra-1"], "drained: {is_drained}");
    }
}

#[test]
fn an_operator_can_remove_a_node_whose_machine_is_gone_for_good() {
    let (mut world, lost) = start_world_with_lost_node(&json!({ "driver": "vpn", "max_nodes": 2 }));
    let forget = |id: &str| OperationAction::Forget { node: node(id) };
    assert!(matches!(
        world.operate(forget("us-1")),
        OperationResponse::Refused(OperationError::NotFound { .. })
    ));
    world.run(Duration::from_secs(20));
    assert!(matches!(
        world.operate(forget(&lost)),
        OperationResponse::Planned { .. }
    ));
    world.until("the node is removed", |world| world.node_ids() == ["us-1"]);
    assert_eq!(plans(&world).last().unwrap(), "stop ams-1");
    assert!(
        !world
            .hand
            .effects
            .iter()
            .any(|effect| effect.action == DriverAction::Stop),
        "no driver gets a command"
    );

    assert!(matches!(world.operate(scale_up()), OperationResponse::Planned { .. }));
    world.until("a node runs", |world| {
        world.node_ids().len() == 2 && world.body.managed.plans.is_empty()
    });
    let running = world.node_ids()[1].clone();
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = world.operate(forget(&running)) else {
        panic!("a working node was removed");
    };
    assert_eq!(constraint, "started");
}
