//! Fleets in which more plans end within an hour than the catalog lists.

use std::time::Duration;

use evenkeel_core::model::PlanOutcome;
use evenkeel_core::model::bounds::ATTEMPTS_MAX;
use evenkeel_driver::DriverAction;
use serde_json::{Value, json};

use super::world::{World, node};
use crate::failover::operation::{OperationAction, OperationError, OperationResponse};

/// Number of regions. Each one has a node on its first server, and another server. The first region also has a third
/// server, with a node of another pool.
const REGIONS: usize = 70;

fn address(region: usize, server: usize) -> String {
    format!("10.0.{region}.{server}:80")
}

fn start_fleet(failover: &Value) -> World {
    let node = |id: &str, region: usize, server: usize| {
        let (name, server_id) = (format!("r{region}"), format!("r{region}-{server}"));
        json!({ "id": id, "address": address(region, server), "region": name, "server": server_id })
    };
    let exits: Vec<Value> = (0..REGIONS)
        .map(|region| node(&format!("exit-{region}"), region, 1))
        .collect();
    let servers = (0..REGIONS).flat_map(|region| {
        let count = if region == 0 { 3 } else { 2 };
        (1..=count).map(move |server| {
            let (id, address) = (format!("r{region}-{server}"), address(region, server));
            json!({ "id": id, "region": format!("r{region}"), "address": address, "pools": ["exits", "web"] })
        })
    });
    World::new(&json!({
        "pool": [
            {
                "name": "exits", "failover": failover, "node": exits,
                "scaling": { "driver": "vpn", "regions": ["r0"], "max_nodes": 2 },
            },
            { "name": "web", "node": [node("web-0", 0, 3)] },
        ],
        "server": servers.collect::<Vec<Value>>(),
    }))
}

/// Moves the nodes of all regions but the first, so that the catalog lists only their plans.
fn move_others(world: &mut World) {
    world.dead.extend((1..REGIONS).map(|region| address(region, 1)));
    world.until("all nodes have left their servers", |world| {
        let has_left = |region: usize| world.address(&format!("exit-{region}")) != address(region, 1);
        world.body.managed.plans.is_empty() && (1..REGIONS).all(has_left)
    });
    let attempts = &world.body.managed.attempts;
    assert_eq!(attempts.len(), ATTEMPTS_MAX);
    assert!(
        attempts.iter().all(|attempt| attempt.plan.region.as_str() != "r0"),
        "the first region is still listed"
    );
}

#[test]
fn a_failed_server_stays_the_last_choice_after_many_other_plans() {
    let mut world = start_fleet(&json!({ "cooldown": "0s" }));
    // The servers accept connections, so their probes succeed, but they never respond.
    world.deaf.insert(address(0, 1));
    world.until("the node is moved", |world| world.address("exit-0") == address(0, 2));
    world.until("the plan ends", |world| world.body.managed.plans.is_empty());
    move_others(&mut world);
    assert_eq!(world.body.managed.earlier.servers["r0-1"].count, 1);
    world.deaf.insert(address(0, 2));
    world.until("the node is moved again", |world| {
        world.address("exit-0") != address(0, 2)
    });
    assert_eq!(
        world.server("exit-0").unwrap().as_str(),
        "r0-3",
        "the node returned to the server that failed"
    );
}

#[test]
fn a_failed_start_and_a_failed_move_are_remembered_after_many_other_plans() {
    let mut world = start_fleet(&json!({ "driver": "vpn", "verify_timeout": "2s", "cooldown": "600s" }));
    let starts = |world: &World| {
        world
            .hand
            .starts
            .keys()
            .filter(|(_, action)| *action == DriverAction::Start)
            .count()
    };
    world.hand.failing.insert(DriverAction::Start);
    world.connections.insert("exit-0".to_owned(), 60);
    world.until("a start fails", |world| world.body.managed.attempts.len() == 1);
    let move_node = || OperationAction::Move {
        node: node("exit-0"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    world.deaf.extend([address(0, 2), address(0, 3)]);
    assert!(matches!(world.operate(move_node()), OperationResponse::Planned { .. }));
    world.until("the move is rolled back", |world| {
        world.body.managed.attempts.len() == 2
    });
    assert_eq!(world.body.managed.attempts[1].outcome, PlanOutcome::RolledBack);
    move_others(&mut world);

    assert_eq!(starts(&world), 1);
    world.pass(Duration::from_secs(30));
    world.run(Duration::from_secs(3));
    assert_eq!(starts(&world), 1, "the cooldown after the failed start was forgotten");
    world.pass(Duration::from_secs(90));
    world.run(Duration::from_secs(3));
    assert_eq!(starts(&world), 2);
    let OperationResponse::Refused(OperationError::Against { reason, .. }) = world.operate(move_node()) else {
        panic!()
    };
    assert!(reason.contains("was rolled back"), "{reason}");
}
