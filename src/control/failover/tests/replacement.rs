//! Tests of how scaling replaces nodes that are dead, slow or overloaded.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::PlanOutcome;
use evenkeel_driver::DriverAction;
use serde_json::{Value, json};

use super::scaling::{catalog, ended_plans, set_connections};
use super::world::{World, node};
use crate::failover::operation::{ManualOperation, OperationAction, OperationError, OperationResponse};

/// A pool with two nodes at most. The started one is down for good, and the other one has too many connections.
fn start_world_with_dead_node() -> World {
    let mut catalog = catalog(&json!({ "driver": "vpn", "min_nodes": 2, "max_nodes": 2 }));
    catalog["pool"][0].as_object_mut().unwrap().remove("failover");
    let mut world = World::new(&catalog);
    world.until("a second node runs", |world| {
        world.node_ids().len() == 2 && world.body.managed.plans.is_empty()
    });
    let address = world.address(&world.node_ids()[1]);
    world.dead.extend([address, "192.0.2.2:80".to_owned()]);
    world.connections.insert("us-1".to_owned(), 70);
    world
}

#[test]
fn a_node_that_is_down_for_good_makes_room_for_another_one() {
    let mut world = start_world_with_dead_node();
    let dead = world.node_ids()[1].clone();
    world.run(Duration::from_secs(59));
    assert_eq!(ended_plans(&world), ["start"], "the node may restart");
    world.until("another node runs", |world| {
        ended_plans(world) == ["start", "stop", "start"]
    });
    assert!(!world.node_ids().contains(&dead));
    let started = world.body.managed.started.values().next().unwrap();
    assert_eq!(
        started.server.as_ref().unwrap().as_str(),
        "s-1",
        "the other server is dead"
    );
    set_connections(&mut world, 70);
    world.run(Duration::from_secs(3_600));
    assert_eq!(ended_plans(&world).len(), 3, "a node that works was replaced");
}

#[test]
fn a_dead_node_that_may_not_move_again_does_not_count_for_min_nodes() {
    let mut catalog = catalog(&json!({ "driver": "vpn", "min_nodes": 1, "max_nodes": 3 }));
    let third = json!({ "id": "s-3", "region": "us", "address": "192.0.2.3:80" });
    catalog["server"].as_array_mut().unwrap().push(third);
    let mut world = World::new(&catalog);
    world.dead.insert(world.address("us-1"));
    world.until("the node is moved", |world| ended_plans(world) == ["move"]);

    world.dead.insert(world.address("us-1"));
    // The cooldown lasts five minutes.
    world.run(Duration::from_secs(60));
    assert_eq!(ended_plans(&world), ["move", "start"]);
    let started = world.body.managed.started.keys().next().unwrap();
    assert!(!world.dead.contains(&world.address(started.as_str())));
}

#[test]
fn a_node_that_is_down_stays_if_the_only_other_server_is_blacklisted() {
    let mut world = start_world_with_dead_node();
    let blacklist = CatalogChange::Blacklist {
        server: "s-1".parse().unwrap(),
        duration_ms: None,
        reason: String::new(),
    };
    world.write(blacklist).unwrap();
    world.run(Duration::from_secs(600));
    assert_eq!(ended_plans(&world), ["start"], "no other node could take its place");
}

#[test]
fn a_node_that_is_down_is_not_replaced_on_the_same_server() {
    let mut world = start_world_with_dead_node();
    assert_eq!(
        world
            .body
            .managed
            .started
            .values()
            .next()
            .unwrap()
            .server
            .as_ref()
            .unwrap()
            .as_str(),
        "s-2"
    );
    // The server accepts connections again, so its probe succeeds.
    world.dead.remove("192.0.2.2:80");
    world.until("another node runs", |world| {
        ended_plans(world) == ["start", "stop", "start"]
    });
    assert_eq!(
        world
            .body
            .managed
            .started
            .values()
            .next()
            .unwrap()
            .server
            .as_ref()
            .unwrap()
            .as_str(),
        "s-1"
    );
}

/// The write fails at once. If the leader tried again as soon as it knows that, it would do nothing else.
#[test]
fn a_stop_that_makes_room_is_not_repeated_at_once_if_it_cannot_be_written() {
    let mut world = start_world_with_dead_node();
    world.is_deposed = true;
    world.run(Duration::from_secs(90));
    assert_eq!(ended_plans(&world), ["start"]);
    world.is_deposed = false;
    world.until("another node runs", |world| {
        ended_plans(world) == ["start", "stop", "start"]
    });
}

/// Scaling has started the only node of the region, which has no servers, so failover cannot move the node. While the
/// node is down, the traffic of the region is shifted to another one.
#[test]
fn a_started_node_whose_container_has_ended_does_not_count_toward_min_nodes() {
    for (max_nodes, expected) in [(1, ["start", "stop", "start"]), (2, ["start", "start", "stop"])] {
        let scaling = json!({ "driver": "vpn", "regions": ["us"], "min_nodes": 1, "max_nodes": max_nodes });
        let other = json!({ "id": "eu-1", "address": "192.0.2.9:80", "region": "eu" });
        let pool = json!({ "name": "exits", "failover": { "driver": "vpn" }, "scaling": scaling, "node": [other] });
        let mut world = World::new(&json!({ "pool": [pool] }));
        world.until("a node runs", |world| ended_plans(world) == ["start"]);
        let first = world.address(&world.node_ids()[1]);
        world.dead.insert(first.clone());
        world.run(Duration::from_secs(600));
        assert_eq!(
            ended_plans(&world),
            ["start"],
            "the node still runs, and may only be unreachable"
        );
        world.dead.clear();
        world.run(Duration::from_secs(1));
        assert_eq!(world.body.managed.shifts.len(), 1);
        world.ended.insert(first.clone());
        world.run(Duration::from_secs(59));
        assert_eq!(ended_plans(&world), ["start"], "the node may restart");
        world.run(Duration::from_secs(30));
        let started = &world.body.managed.started;
        assert!(
            started.values().any(|node| node.address != first),
            "the region has no working node: {started:?}"
        );
        set_connections(&mut world, 0);
        world.run(Duration::from_secs(3_600));
        assert_eq!(ended_plans(&world), expected);
    }
}

/// The region has only one server, so failover cannot move the node.
#[test]
fn a_node_whose_container_has_ended_is_replaced_on_the_only_server_of_its_region() {
    let scaling = json!({ "driver": "vpn", "regions": ["us"], "max_nodes": 1 });
    let pool = json!({ "name": "exits", "failover": { "driver": "vpn" }, "scaling": scaling });
    let server = json!({ "id": "s-1", "region": "us", "address": "192.0.2.1:80" });
    let mut world = World::new(&json!({ "pool": [pool], "server": [server] }));
    world.until("a node runs", |world| ended_plans(world) == ["start"]);
    world
        .ended
        .extend(world.body.managed.started.values().map(|node| node.address.clone()));
    world.until("another node runs", |world| {
        ended_plans(world) == ["start", "stop", "start"]
    });
    let started = world.body.managed.started.values().next().unwrap();
    assert!(!world.ended.contains(&started.address), "{started:?}");
}

/// Failover cannot move the node, because the only other server does not respond.
#[test]
fn a_node_whose_container_has_ended_is_replaced_while_all_other_servers_are_dead() {
    let pool = json!({
        "name": "exits", "failover": { "driver": "vpn" }, "scaling": { "driver": "vpn", "regions": ["us"] },
    });
    let server = |id: &str, address: &str| json!({ "id": id, "region": "us", "address": address });
    let servers = [server("s-1", "192.0.2.1:80"), server("s-2", "192.0.2.2:80")];
    let mut world = World::new(&json!({ "pool": [pool], "server": servers }));
    world.until("a node runs", |world| ended_plans(world) == ["start"]);
    world.dead.insert("192.0.2.2:80".to_owned());
    world
        .ended
        .extend(world.body.managed.started.values().map(|node| node.address.clone()));
    world.until("another node runs", |world| ended_plans(world) == ["start"; 2]);
    let mut running = world
        .body
        .managed
        .started
        .values()
        .filter(|node| !world.ended.contains(&node.address));
    assert_eq!(running.next().unwrap().server.as_ref().unwrap().as_str(), "s-1");
}

/// The machine of both nodes restarts, and does not start their containers again.
#[test]
fn nodes_whose_containers_have_ended_are_stopped_after_they_were_replaced() {
    let scaling = json!({ "driver": "vpn", "regions": ["us"], "min_nodes": 2, "max_nodes": 4 });
    let mut world = World::new(&json!({ "pool": [{ "name": "exits", "scaling": scaling }] }));
    world.until("two nodes run", |world| ended_plans(world) == ["start"; 2]);
    world
        .ended
        .extend(world.body.managed.started.values().map(|node| node.address.clone()));
    world.until("both nodes are replaced", |world| ended_plans(world) == ["start"; 4]);
    assert!(
        world.body.managed.started_loads.is_empty(),
        "the load was not the reason for a start"
    );
    world.run(Duration::from_secs(3_600));
    assert_eq!(ended_plans(&world)[4..], ["stop"; 2]);
    let started = &world.body.managed.started;
    assert!(
        started.values().all(|node| !world.ended.contains(&node.address)),
        "{started:?}"
    );
}

#[test]
fn a_dead_node_that_cannot_be_stopped_does_not_block_its_region() {
    let mut world = start_world_with_dead_node();
    world.hand.failing.insert(DriverAction::Stop);
    world.until("the stop has failed", |world| ended_plans(world) == ["start", "stop"]);
    assert_eq!(world.body.managed.attempts[1].outcome, PlanOutcome::Failed);
    world.run(Duration::from_secs(3_500));
    assert!(
        world.body.managed.plans.is_empty() && ended_plans(&world).len() == 2,
        "the stop is repeated too soon"
    );
    world.hand.failing.clear();
    world.until("another node runs", |world| {
        ended_plans(world) == ["start", "stop", "stop", "start"]
    });
}

/// Requests a move as the remedy of an alert, until the request is no longer rejected because the region is busy.
fn run_failover_remedy(world: &mut World, id: &str) -> OperationResponse {
    let what = OperationAction::Move {
        node: node(id),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    let evidence = Some(format!("alert speed:exits:us: node {id} is slow"));
    let operation = ManualOperation {
        what,
        by: "alert speed:exits:us".to_owned(),
        evidence,
    };
    for _ in 0..30 {
        world.ask_operation(operation.clone());
        let response = world.replies.pop().expect("a response");
        if !matches!(&response, OperationResponse::Refused(refused) if refused.is_region_busy()) {
            return response;
        }
        world.run(Duration::from_secs(2));
    }
    panic!("the region is always busy");
}

#[test]
fn a_slow_only_node_stays_until_another_one_has_started() {
    let only_started = |max_nodes: u32| {
        let mut world = World::new(&json!({
            "pool": [{
                "name": "exits",
                "failover": { "driver": "vpn" },
                "scaling": { "driver": "vpn", "regions": ["us"], "max_nodes": max_nodes },
            }],
            "server": [
                { "id": "s-1", "region": "us", "address": "192.0.2.1:80" },
                { "id": "s-2", "region": "us", "address": "192.0.2.2:80" },
            ],
        }));
        world.until("the first node runs", |world| world.body.managed.started.len() == 1);
        world
    };
    let plans = |world: &World| {
        let attempts = world.body.managed.attempts.iter();
        attempts
            .map(|attempt| (attempt.plan.kind.name(), attempt.outcome))
            .collect::<Vec<_>>()
    };

    let mut world = only_started(3);
    let slow = world.node_ids()[0].clone();
    world.hand.slow = 20;
    assert!(matches!(
        run_failover_remedy(&mut world, &slow),
        OperationResponse::Planned { .. }
    ));
    world.run(Duration::from_secs(30));
    let done = |kind| (kind, PlanOutcome::Done);
    assert_eq!(plans(&world), ["start", "start", "stop"].map(done));
    assert!(
        world.node_ids().len() == 1 && world.node_ids()[0] != slow,
        "{:?}",
        world.node_ids()
    );

    let mut world = only_started(3);
    let slow = world.node_ids()[0].clone();
    world.hand.failing.insert(DriverAction::Start);
    let refused = run_failover_remedy(&mut world, &slow);
    assert!(
        matches!(refused, OperationResponse::Refused(OperationError::Against { .. })),
        "{refused:?}"
    );
    assert_eq!(
        (plans(&world).len(), world.node_ids()),
        (2, vec![slow]),
        "a failed start is not repeated"
    );

    for mut world in [only_started(1), World::new(&without_scaling())] {
        let slow = world.node_ids()[0].clone();
        let before = plans(&world).len();
        let OperationResponse::Refused(OperationError::Against { constraint, .. }) =
            run_failover_remedy(&mut world, &slow)
        else {
            panic!()
        };
        assert_eq!((constraint.as_str(), plans(&world).len()), ("only_node", before));
        // A node that is down interrupts nobody.
        world.dead.insert(world.address(&slow));
        assert!(matches!(
            run_failover_remedy(&mut world, &slow),
            OperationResponse::Planned { .. }
        ));
    }
}

#[test]
fn an_overloaded_only_node_moves() {
    let mut world = World::new(&without_scaling());
    let busy = world.node_ids()[0].clone();
    let alert = json!({ "condition": "cpu", "level": "warning", "of": [&busy], "summary": "95 %" });
    let alerts = json!({ "cpu:exits:us": { "begun": 1, "at_ms": 1, "alert": alert } });
    world.body.managed.alerts = serde_json::from_value(alerts).unwrap();
    assert!(matches!(
        run_failover_remedy(&mut world, &busy),
        OperationResponse::Planned { .. }
    ));
}

fn without_scaling() -> Value {
    let mut catalog = catalog(&Value::Null);
    catalog["pool"][0].as_object_mut().unwrap().remove("scaling");
    catalog
}
