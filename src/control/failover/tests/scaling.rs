use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, ShiftChange};
use evenkeel_core::model::{PlanKind, PlanOutcome, PlanStep, ShiftKind};
use evenkeel_driver::DriverAction;
use serde_json::{Value, json};

use super::world::World;
use crate::failover::constraint::{PlanProposal, find_violation};
use crate::failover::lost_nodes::LostNodes;
use crate::failover::operation::{OperationAction, OperationError, OperationResponse};
use crate::failover::trigger::VERDICT_DOWN;

fn start_world(scaling: &Value) -> World {
    World::new(&catalog(scaling))
}

pub(super) fn catalog(scaling: &Value) -> Value {
    json!({
        "pool": [{
            "name": "exits",
            "failover": { "driver": "vpn" },
            "scaling": scaling,
            "node": [{ "id": "us-1", "address": "192.0.2.1:80", "region": "us", "server": "s-1" }],
        }],
        "server": [
            { "id": "s-1", "region": "us", "address": "192.0.2.1:80" },
            { "id": "s-2", "region": "us", "address": "192.0.2.2:80" },
        ],
    })
}

/// Sets the number of connections of every node.
pub(super) fn set_connections(world: &mut World, connections: u32) {
    for id in world.node_ids() {
        world.connections.insert(id, connections);
    }
}

pub(super) fn ended_plans(world: &World) -> Vec<&str> {
    world
        .body
        .managed
        .attempts
        .iter()
        .map(|attempt| attempt.plan.kind.name())
        .collect()
}

#[test]
fn scaling_follows_the_connections_per_node() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    set_connections(&mut world, 50);
    world.run(Duration::from_secs(10));
    assert_eq!(world.node_ids().len(), 1);
    for _ in 0..600 {
        set_connections(&mut world, 51);
        world.look();
    }
    world.run(Duration::from_secs(120));
    set_connections(&mut world, 51);
    world.run(Duration::from_secs(120));
    let ids = world.node_ids();
    assert_eq!(ids.len(), 3, "{ids:?}");
    let last = ids[2].clone();
    set_connections(&mut world, 9);
    world.run(Duration::from_secs(299));
    assert_eq!(world.node_ids().len(), 3);
    world.until("a node drains", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Drain)
    });
    let plan = world.body.managed.plans.values().next().unwrap();
    assert_eq!(plan.node.as_str(), last, "the node that was started last stops first");
    world.run(Duration::from_secs(30));
    assert!(
        !world
            .hand
            .starts
            .keys()
            .any(|(_, action)| *action == DriverAction::Stop),
        "a node with connections was stopped"
    );
    set_connections(&mut world, 0);
    world.until("the node is stopped", |world| world.node_ids().len() == 2);
    world.until("all started nodes are stopped", |world| world.node_ids().len() == 1);
    world.run(Duration::from_secs(1_000));
    assert_eq!(world.node_ids(), ["us-1"], "a configured node was stopped");
    for (action, count) in [(DriverAction::Start, 2), (DriverAction::Stop, 2)] {
        assert_eq!(
            world.hand.starts.keys().filter(|(_, of)| *of == action).count(),
            count,
            "{action}"
        );
    }
}

#[test]
fn scaling_in_does_not_cause_scaling_out() {
    let mut world = start_world(
        &json!({ "driver": "vpn", "connections": { "up": 50, "down": 40 }, "down_for": "60s", "cooldown_in": "0s" }),
    );
    set_connections(&mut world, 70);
    world.until("a second node runs", |world| world.node_ids().len() == 2);
    set_connections(&mut world, 35);
    world.run(Duration::from_secs(600));
    assert_eq!(
        world.node_ids().len(),
        2,
        "the remaining node would have 70 connections"
    );
    set_connections(&mut world, 22);
    world.until("a node drains", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Drain)
    });
}

#[test]
fn scaling_by_memory_does_not_oscillate() {
    let mut world = start_world(
        &json!({ "driver": "vpn", "memory": { "up": 400, "down": 250 }, "down_for": "60s", "cooldown_in": "0s" }),
    );
    let set_total = |world: &mut World, total: f64| {
        let ids = world.node_ids();
        let each = total / ids.len() as f64;
        world.memory.extend(ids.into_iter().map(|id| (id, each)));
    };
    set_total(&mut world, 430.0);
    world.until("a second node runs", |world| world.node_ids().len() == 2);
    set_total(&mut world, 430.0);
    world.run(Duration::from_secs(600));
    assert_eq!(world.node_ids().len(), 2, "the remaining node would use 430 MB");
    set_total(&mut world, 350.0);
    world.until("a node drains", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Drain)
    });
}

#[test]
fn scaling_in_does_not_raise_an_alert_that_scales_out() {
    let scaling =
        json!({ "driver": "vpn", "connections": { "up": 50, "down": 40 }, "down_for": "60s", "cooldown_in": "0s" });
    let mut catalog = catalog(&scaling);
    catalog["pool"][0]["alerts"] = json!({ "connections": 30, "remedies": { "connections": "scale" } });
    let mut world = World::new(&catalog);
    set_connections(&mut world, 70);
    world.until("a second node runs", |world| world.node_ids().len() == 2);
    set_connections(&mut world, 20);
    world.run(Duration::from_secs(600));
    assert_eq!(
        world.node_ids().len(),
        2,
        "the remaining node would have 40 connections, and the alert starts at 30"
    );
    set_connections(&mut world, 13);
    world.until("a node drains", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Drain)
    });
}

#[test]
fn a_full_pool_is_reported_once_an_hour() {
    let mut world = start_world(&json!({ "driver": "vpn", "max_nodes": 1, "connections": { "up": 50, "down": 10 } }));
    for round in 0..200 {
        set_connections(&mut world, if round % 2 == 0 { 60 } else { 45 });
        world.run(Duration::from_secs(3));
    }
    assert_eq!(world.refusals().len(), 1, "{:?}", world.refusals());
    // An hour later it is reported again.
    set_connections(&mut world, 45);
    world.run(Duration::from_secs(3_600));
    set_connections(&mut world, 60);
    world.run(Duration::from_secs(3));
    assert_eq!(world.refusals().len(), 2);
}

#[test]
fn a_leader_change_does_not_delay_scaling_in() {
    let mut world = start_world(&json!({ "driver": "vpn", "down_for": "300s" }));
    set_connections(&mut world, 51);
    world.until("a second node runs", |world| world.node_ids().len() == 2);
    world.run(Duration::from_secs(400));
    set_connections(&mut world, 0);
    world.run(Duration::from_secs(200));
    world.elect();
    world.run(Duration::from_secs(99));
    assert_eq!(world.node_ids().len(), 2);
    world.run(Duration::from_secs(10));
    assert_eq!(world.node_ids().len(), 1);
}

#[test]
fn a_failed_start_is_rolled_back_and_doubles_the_cooldown() {
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "10s" }));
    world.hand.failing.insert(DriverAction::Start);
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    let outcomes: Vec<PlanOutcome> = world
        .body
        .managed
        .attempts
        .iter()
        .map(|attempt| attempt.outcome)
        .collect();
    assert_eq!(outcomes, [PlanOutcome::RolledBack]);
    assert_eq!(world.node_ids().len(), 1);
    world.run(Duration::from_secs(105));
    assert_eq!(
        world.body.managed.attempts.len(),
        1,
        "the first failure doubles the cooldown of one minute"
    );
    world.run(Duration::from_secs(10));
    assert_eq!(world.body.managed.attempts.len(), 2);
    world.run(Duration::from_secs(230));
    assert_eq!(
        world.body.managed.attempts.len(),
        2,
        "the second failure doubles the cooldown again"
    );
    world.run(Duration::from_secs(20));
    assert_eq!(world.body.managed.attempts.len(), 3);
}

#[test]
fn scaling_in_waits_until_a_failed_node_is_moved() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    assert_eq!(world.node_ids().len(), 2);
    set_connections(&mut world, 0);
    world
        .dead
        .extend(["192.0.2.1:80".to_owned(), "192.0.2.2:80".to_owned()]);
    world.run(Duration::from_secs(900));
    assert!(
        !world
            .hand
            .starts
            .keys()
            .any(|(_, action)| *action == DriverAction::Stop)
    );
    world.dead.remove("192.0.2.2:80");
    world.until("a node is moved and another one stopped", |world| {
        world.node_ids().len() == 1
    });
    let plans: Vec<&str> = world
        .body
        .managed
        .attempts
        .iter()
        .map(|attempt| attempt.plan.kind.name())
        .collect();
    assert_eq!(plans, ["start", "move", "stop"]);
}

#[test]
fn target_tracking_scales_out_and_ignores_small_deviations() {
    let mut world = start_world(&json!({ "driver": "vpn", "max_nodes": 10, "target": { "of": "cpu", "value": 50.0 } }));
    world.cpu.insert("us-1".to_owned(), 54.0);
    world.run(Duration::from_secs(60));
    assert_eq!(world.node_ids().len(), 1);
    world.cpu.insert("us-1".to_owned(), 90.0);
    world.until("a node is started", |world| world.node_ids().len() == 2);
    for id in world.node_ids() {
        world.cpu.insert(id, 46.0);
    }
    world.run(Duration::from_secs(900));
    assert_eq!(world.node_ids().len(), 2);
}

#[test]
fn an_operator_can_scale_within_the_limits() {
    let mut world = start_world(&json!({ "driver": "vpn", "max_nodes": 2, "enabled": false }));
    let scale = |world: &mut World, up| {
        world.operate(OperationAction::Scale {
            pool: "exits".parse().unwrap(),
            region: "us".parse().unwrap(),
            up,
        })
    };
    let constraint = |response| match response {
        OperationResponse::Refused(OperationError::Against { constraint, .. }) => constraint,
        other => panic!("{other:?}"),
    };
    assert_eq!(constraint(scale(&mut world, false)), "started");
    assert!(matches!(scale(&mut world, true), OperationResponse::Planned { .. }));
    world.until("the new node runs", |world| {
        world.node_ids().len() == 2 && world.body.managed.plans.is_empty()
    });
    assert_eq!(constraint(scale(&mut world, true)), "max_nodes");
    assert!(matches!(scale(&mut world, false), OperationResponse::Planned { .. }));
    world.until("the new node is stopped", |world| world.node_ids().len() == 1);
}

#[test]
fn a_started_node_uses_tls_like_the_others() {
    let mut catalog = catalog(&json!({ "driver": "vpn", "min_nodes": 2 }));
    catalog["pool"][0]["node"][0]["address"] = json!("https://192.0.2.1:443");
    let mut world = World::new(&catalog);
    world.until("a second node runs", |world| {
        world.node_ids().len() == 2 && world.body.managed.plans.is_empty()
    });
    let address = world.address(&world.node_ids()[1]);
    assert!(address.starts_with("https://198.51.100."), "{address}");
}

#[test]
fn a_pool_starts_no_node_in_a_region_of_another_pool() {
    let mut catalog = catalog(&json!({ "driver": "vpn" }));
    let swedish = json!({ "id": "se-1", "address": "192.0.2.8:80", "region": "se", "server": "s-8" });
    catalog["pool"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "nordics", "node": [swedish] }));
    for (id, address) in [("s-8", "192.0.2.8:80"), ("s-9", "192.0.2.9:80")] {
        let server = json!({ "id": id, "region": "se", "address": address });
        catalog["server"].as_array_mut().unwrap().push(server);
    }
    let mut world = World::new(&catalog);
    let up = |pool: &str, region: &str| OperationAction::Scale {
        pool: pool.parse().unwrap(),
        region: region.parse().unwrap(),
        up: true,
    };
    for (pool, region, expected) in [("exits", "se", "regions"), ("nordics", "se", "enabled")] {
        let OperationResponse::Refused(OperationError::Against { constraint, .. }) = world.operate(up(pool, region))
        else {
            panic!("{pool} started a node in {region}")
        };
        assert_eq!(constraint, expected, "{pool} in {region}");
    }
    let OperationResponse::Planned { to, .. } = world.operate(up("exits", "us")) else {
        panic!()
    };
    assert_eq!(
        to.unwrap().as_str(),
        "s-2",
        "a node starts only on a server of its own region"
    );
}

/// A world with one configured node and one started node.
fn start_scaled_world(scaling: &Value) -> World {
    let mut world = start_world(scaling);
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    assert_eq!(world.node_ids().len(), 2);
    assert!(world.body.managed.plans.is_empty());
    world
}

fn count_stops(world: &World) -> usize {
    world
        .hand
        .starts
        .keys()
        .filter(|(_, action)| *action == DriverAction::Stop)
        .count()
}

fn begin_shift(world: &mut World) {
    let begin = ShiftChange::Begin {
        region: "us".parse().unwrap(),
        kind: ShiftKind::Operator,
        to: None,
        stays_percent: 0,
        duration_ms: Some(7_200_000),
        why: String::new(),
    };
    world.write(CatalogChange::Shift(begin)).unwrap();
}

fn end_shift(world: &mut World) {
    let end = ShiftChange::End {
        region: "us".parse().unwrap(),
        begun: None,
    };
    world.write(CatalogChange::Shift(end)).unwrap();
}

/// Scaling requests no stop during a shift. This is for a shift that begins after the request.
#[test]
fn a_shift_forbids_a_requested_stop_unless_the_node_is_down() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
    let started = world.node_ids()[1].parse().unwrap();
    let violated_constraint = |world: &mut World, trigger| {
        world.with_facts(|_, facts, _| {
            let pool = &facts.catalog.pools()[0];
            let stop = PlanProposal {
                plan: PlanKind::Stop,
                node: Some(&started),
                pool,
                region: &"us".parse().unwrap(),
                driver: pool.scaling.as_ref().map(|scaling| &scaling.driver),
                trigger,
                ignores_limits: true,
                lost: &LostNodes::default(),
            };
            find_violation(&stop, facts).map(|violation| violation.constraint)
        })
    };
    assert_eq!(violated_constraint(&mut world, "load_low"), None);

    begin_shift(&mut world);
    assert_eq!(violated_constraint(&mut world, "load_low"), Some("region_is_whole"));
    assert_eq!(violated_constraint(&mut world, VERDICT_DOWN), None);
}

#[test]
fn a_shifted_region_is_not_scaled_in() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
    begin_shift(&mut world);
    set_connections(&mut world, 0);
    world.run(Duration::from_secs(1_800));
    assert_eq!(count_stops(&world), 0);
    end_shift(&mut world);
    world.run(Duration::from_secs(290));
    assert_eq!(count_stops(&world), 0, "the load must be low for 300 s");
    world.until("the started node is stopped", |world| world.node_ids().len() == 1);
}

#[test]
fn only_the_peer_that_runs_a_node_stops_it() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
    (world.hand.is_silent, world.hand.has_sibling) = (true, true);
    set_connections(&mut world, 0);
    world.run(Duration::from_secs(1_000));
    assert!(world.body.managed.plans.is_empty() && world.node_ids().len() == 2);
    assert_eq!(world.refusals().last().unwrap().0, "owner");
    let id = world.node_ids()[1].parse().unwrap();
    let move_action = OperationAction::Move {
        node: id,
        to: None,
        mode: None,
        ignores_limits: true,
    };
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = world.operate(move_action) else {
        panic!()
    };
    assert_eq!(constraint, "owner", "a move by another peer would run the node twice");
    world.hand.is_silent = false;
    world.until("the node is stopped", |world| world.node_ids().len() == 1);
    assert_eq!(
        world
            .body
            .managed
            .attempts
            .last()
            .unwrap()
            .plan
            .executor
            .as_ref()
            .unwrap()
            .as_str(),
        "ams-1"
    );
}

#[test]
fn started_nodes_stop_when_their_pool_or_its_scaling_is_removed() {
    for is_gone in [true, false] {
        let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
        let mut desired = world.body.desired.clone();
        if is_gone {
            desired["pool"] = json!([]);
        } else {
            desired["pool"][0].as_object_mut().unwrap().remove("scaling");
            set_connections(&mut world, 0);
        }
        world.write(CatalogChange::Apply { desired }).unwrap();
        assert_eq!(world.body.managed.started.len(), 1);
        world.until("the node is stopped", |world| world.body.managed.started.is_empty());
        let attempt = world.body.managed.attempts.last().unwrap();
        assert_eq!(
            (attempt.plan.trigger.as_str(), attempt.outcome),
            ("orphaned", PlanOutcome::Done)
        );
        assert_eq!(count_stops(&world), 1);
        assert_eq!(world.node_ids().len(), usize::from(!is_gone));
    }
}

#[test]
fn a_moved_node_of_a_removed_pool_is_stopped_where_it_runs() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
    set_connections(&mut world, 0);
    // The machine of the started node fails, and another peer takes the node over.
    let started = world.node_ids()[1].clone();
    let first_address = world.address(&started);
    world.dead.insert(first_address.clone());
    (world.hand.is_silent, world.hand.has_sibling) = (true, true);
    world.until("the node is moved", |world| ended_plans(world) == ["start", "move"]);
    let address = world.address(&started);
    assert_ne!(address, first_address);

    world.hand.is_silent = false;
    let mut desired = world.body.desired.clone();
    desired["pool"] = json!([]);
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.until("the node is stopped", |world| world.body.managed.started.is_empty());
    let plan = &world.body.managed.attempts.last().unwrap().plan;
    assert_eq!(
        plan.executor.as_ref().unwrap().as_str(),
        "fra-1",
        "the first peer does not run the node any more"
    );
    assert_eq!(
        (plan.from_address.as_ref(), plan.from.as_ref().unwrap().as_str()),
        (Some(&address), "s-1")
    );
}

#[test]
fn started_nodes_stop_when_their_region_is_no_longer_scaled() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn", "min_nodes": 0, "regions": ["us"] }));
    set_connections(&mut world, 0);
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["scaling"]["regions"] = json!(["uk"]);
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.until("the node is stopped", |world| world.body.managed.started.is_empty());
    let plan = &world.body.managed.attempts.last().unwrap().plan;
    let expected = ("orphaned", "pool \"exits\" is not scaled in region \"us\"");
    assert_eq!((plan.trigger.as_str(), plan.evidence.as_str()), expected);
    assert_eq!((count_stops(&world), world.node_ids()), (1, vec!["us-1".to_owned()]));
}

/// Without `regions`, a pool is scaled only where it has a node in the catalog.
#[test]
fn an_operator_can_stop_a_node_whose_region_is_no_longer_scaled() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
    set_connections(&mut world, 0);
    let mut desired = world.body.desired.clone();
    desired["pool"][0].as_object_mut().unwrap().remove("node");
    world.write(CatalogChange::Apply { desired }).unwrap();
    assert_eq!(world.node_ids().len(), 1);
    let stop = OperationAction::Scale {
        pool: "exits".parse().unwrap(),
        region: "us".parse().unwrap(),
        up: false,
    };
    assert!(matches!(world.operate(stop), OperationResponse::Planned { .. }));
    world.until("the node is stopped", |world| world.body.managed.started.is_empty());
}

#[test]
fn the_driver_that_started_a_node_stops_it_after_the_pool_got_another_one() {
    let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
    set_connections(&mut world, 0);
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["scaling"]["driver"] = json!("cloud");
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.until("the node is stopped", |world| world.node_ids().len() == 1);
    let plan = &world.body.managed.attempts.last().unwrap().plan;
    assert_eq!(
        (plan.driver.as_ref().unwrap().as_str(), count_stops(&world)),
        ("vpn", 1)
    );
}

#[test]
fn a_failed_stop_leaves_the_region_to_other_plans_for_an_hour() {
    for is_orphaned in [true, false] {
        let mut world = start_scaled_world(&json!({ "driver": "vpn" }));
        if is_orphaned {
            let mut desired = world.body.desired.clone();
            desired["pool"][0].as_object_mut().unwrap().remove("scaling");
            world.write(CatalogChange::Apply { desired }).unwrap();
        }
        set_connections(&mut world, 0);
        world.hand.failing.insert(DriverAction::Stop);
        world.until("the stop has failed", |world| ended_plans(world) == ["start", "stop"]);
        assert_eq!(world.body.managed.attempts[1].outcome, PlanOutcome::Failed);
        world.run(Duration::from_secs(3_500));
        assert!(
            world.body.managed.plans.is_empty() && ended_plans(&world).len() == 2,
            "orphaned: {is_orphaned}"
        );
        world.hand.failing.clear();
        world.until("the node is stopped", |world| world.body.managed.started.is_empty());
    }
}

#[test]
fn an_abandoned_start_counts_toward_the_limit_and_failed_nodes_stop_first() {
    let mut world = start_world(&json!({ "driver": "vpn", "max_nodes": 2 }));
    world.hand.slow = u32::MAX;
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    (world.hand.is_silent, world.hand.has_sibling) = (true, true);
    for _ in 0..4_000 {
        set_connections(&mut world, 60);
        world.look();
    }
    let steps: Vec<PlanStep> = world.body.managed.plans.values().map(|plan| plan.step).collect();
    assert_eq!(
        steps,
        [PlanStep::Abandoned],
        "a replacement was started although the abandoned node may run"
    );

    let mut world = start_world(&json!({ "driver": "vpn" }));
    for _ in 0..2_000 {
        set_connections(&mut world, 60);
        world.look();
    }
    assert_eq!(world.node_ids().len(), 3);
    let broken = world.node_ids()[1].clone();
    set_connections(&mut world, 0);
    let mut desired = world.body.desired.clone();
    desired["pool"][0].as_object_mut().unwrap().remove("failover");
    world.write(CatalogChange::Apply { desired }).unwrap();
    let address = world.address(&broken);
    world.dead.insert(address);
    world.until("the node is stopped", |world| !world.node_ids().contains(&broken));
}

#[test]
fn a_corrected_clock_does_not_block_scaling_out() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.wall_ms += 30 * 24 * 3_600_000;
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    assert_eq!(world.node_ids().len(), 2);
    world.wall_ms -= 30 * 24 * 3_600_000;
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    assert_eq!(world.node_ids().len(), 3);
}

#[test]
fn nodes_start_only_on_reachable_and_allowed_servers() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    let mut desired = world.body.desired.clone();
    let more = json!({ "id": "s-3", "region": "us", "address": "192.0.2.3:80" });
    desired["server"].as_array_mut().unwrap().push(more);
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.dead.insert("192.0.2.2:80".to_owned());
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    let started = world.body.managed.started.values().next().unwrap();
    assert_eq!(started.server.as_ref().unwrap().as_str(), "s-3");
    let candidates = &world.body.managed.attempts[0].plan.candidates;
    assert!(
        candidates
            .iter()
            .any(|of| of.server.as_str() == "s-2" && of.found == "refused"),
        "{candidates:?}"
    );

    let mut world = start_world(&json!({ "driver": "vpn" }));
    for server in ["s-1", "s-2"] {
        let server = server.parse().unwrap();
        world
            .write(CatalogChange::Blacklist {
                server,
                duration_ms: None,
                reason: String::new(),
            })
            .unwrap();
    }
    for _ in 0..40 {
        set_connections(&mut world, 60);
        world.look();
    }
    assert_eq!(world.node_ids().len(), 1);
    assert_eq!(
        world
            .refusals()
            .iter()
            .map(|(constraint, _)| constraint.as_str())
            .collect::<Vec<_>>(),
        ["candidates"]
    );
}
