use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::{EventKind, PlanOutcome, PlanStep};
use evenkeel_driver::{ContainerAddresses, DriverAction, NetworkAddress};
use serde_json::{Value, json};

use super::world::{World, node};
use crate::failover::operation::{ManualOperation, OperationAction, OperationError, OperationResponse};

/// Two nodes on servers of their own, and three more servers, one of them in another region.
pub(super) fn start_world(failover: &Value) -> World {
    let server = |id: &str, ip: &str| json!({ "id": id, "region": "us", "address": format!("{ip}:80") });
    World::new(&json!({
        "pool": [{
            "name": "exits",
            "failover": failover,
            "node": [
                { "id": "us-1", "address": "192.0.2.1:80", "region": "us", "server": "s-1" },
                { "id": "us-2", "address": "192.0.2.2:80", "region": "us", "server": "s-2" },
            ],
        }],
        "server": [
            server("s-1", "192.0.2.1"), server("s-2", "192.0.2.2"), server("s-3", "192.0.2.3"),
            server("s-4", "192.0.2.4"),
            json!({ "id": "far", "region": "uk", "address": "192.0.2.9:80" }),
        ],
    }))
}

pub(super) fn outcomes(world: &World) -> Vec<PlanOutcome> {
    world
        .body
        .managed
        .attempts
        .iter()
        .map(|attempt| attempt.outcome)
        .collect()
}

#[test]
fn a_node_of_a_dead_server_moves_to_the_best_reachable_server() {
    let mut world = start_world(&json!({}));
    world.run(Duration::from_secs(10));
    assert_eq!(
        world.revision, 1,
        "the leader changed the catalog although every node is healthy"
    );
    world
        .dead
        .extend(["192.0.2.1:80".to_owned(), "192.0.2.3:80".to_owned()]);
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(
        (world.address("us-1").as_str(), world.server("us-1").unwrap().as_str()),
        ("192.0.2.4:80", "s-4")
    );
    let attempt = &world.body.managed.attempts[0];
    let found: Vec<(&str, &str)> = attempt
        .plan
        .candidates
        .iter()
        .map(|candidate| (candidate.server.as_str(), candidate.found.as_str()))
        .collect();
    assert_eq!(found.len(), 4, "{found:?}");
    assert!(
        found.contains(&("s-3", "refused")) && found.contains(&("s-4", "chosen: connected")),
        "{found:?}"
    );
    assert_eq!(attempt.plan.trigger, "verdict_down");
    let kinds: Vec<&str> = world.events.iter().map(|event| event.happened.kind()).collect();
    assert_eq!(kinds, ["plan_begun", "plan_ended"]);
    world.run(Duration::from_secs(60));
    assert_eq!(outcomes(&world).len(), 1, "the node was moved twice");
}

#[test]
fn a_later_user_change_overrides_the_address_of_a_move() {
    let mut world = start_world(&json!({}));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(world.address("us-1"), "192.0.2.3:80");
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["node"][0]["address"] = json!("192.0.2.77:80");
    world.write(CatalogChange::Apply { desired }).unwrap();
    assert_eq!(world.address("us-1"), "192.0.2.77:80");
}

#[test]
fn a_moved_node_follows_later_changes_of_its_server() {
    let mut world = start_world(&json!({}));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(world.address("us-1"), "192.0.2.3:80");
    let mut desired = world.body.desired.clone();
    // Without a port of the server, the node has its own one.
    for (address, expected) in [("192.0.2.33:8080", "192.0.2.33:8080"), ("192.0.2.33", "192.0.2.33:80")] {
        desired["server"][2]["address"] = json!(address);
        world
            .write(CatalogChange::Apply {
                desired: desired.clone(),
            })
            .unwrap();
        assert_eq!(
            world.address("us-1"),
            expected,
            "another server may have the old address now"
        );
    }
    desired["server"][2]["region"] = json!("uk");
    world.write(CatalogChange::Apply { desired }).unwrap();
    assert_eq!(
        world.address("us-1"),
        "192.0.2.1:80",
        "the node is on a server of another region"
    );
}

#[test]
fn moves_are_limited_by_hourly_count_and_cooldown() {
    let mut world = start_world(&json!({ "cooldown": "0s" }));
    let request_move = |world: &mut World, ignores_limits| {
        world.operate(OperationAction::Move {
            node: node("us-1"),
            to: None,
            mode: None,
            ignores_limits,
        })
    };
    for number in 1..=3 {
        assert!(matches!(
            request_move(&mut world, false),
            OperationResponse::Planned { .. }
        ));
        world.until("the node is moved", |world| outcomes(world).len() == number);
        world.run(Duration::from_secs(60));
    }
    let OperationResponse::Refused(OperationError::Against { constraint, reason, .. }) =
        request_move(&mut world, false)
    else {
        panic!()
    };
    assert_eq!(constraint, "moves_per_hour");
    assert!(
        reason.contains("3 times in the last hour, and 3 are allowed; possible again in 34"),
        "{reason}"
    );
    assert!(
        matches!(request_move(&mut world, true), OperationResponse::Planned { .. }),
        "an operator may ignore the limits"
    );
    world.run(Duration::from_secs(3_600));
    assert!(
        matches!(request_move(&mut world, false), OperationResponse::Planned { .. }),
        "the limit no longer applies an hour later"
    );

    let mut world = start_world(&json!({}));
    assert!(matches!(
        request_move(&mut world, false),
        OperationResponse::Planned { .. }
    ));
    world.until("the node is moved", |world| outcomes(world).len() == 1);
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = request_move(&mut world, false) else {
        panic!()
    };
    assert_eq!(constraint, "cooldown");
}

#[test]
fn the_move_of_an_operator_does_not_delay_the_move_after_a_failure() {
    let mut world = start_world(&json!({}));
    world.operate(OperationAction::Move {
        node: node("us-1"),
        to: Some("s-3".parse().unwrap()),
        mode: None,
        ignores_limits: false,
    });
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);

    world.dead.insert(world.address("us-1"));
    // The cooldown lasts five minutes.
    world.run(Duration::from_secs(60));
    assert_eq!(outcomes(&world), [PlanOutcome::Done, PlanOutcome::Done]);
    assert_ne!(world.server("us-1").unwrap().as_str(), "s-3");
}

#[test]
fn a_rolled_back_move_is_reported_as_rolled_back() {
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "5s" }));
    let request_move = |world: &mut World| {
        let action = OperationAction::Move {
            node: node("us-1"),
            to: Some("s-4".parse().unwrap()),
            mode: None,
            ignores_limits: false,
        };
        world.operate(action)
    };
    // The server accepts connections, so its probe succeeds, but it never responds.
    world.deaf.insert("192.0.2.4:80".to_owned());
    assert!(matches!(request_move(&mut world), OperationResponse::Planned { .. }));
    world.until("the move is rolled back", |world| {
        outcomes(world) == [PlanOutcome::RolledBack]
    });
    let OperationResponse::Refused(OperationError::Against { constraint, reason, .. }) = request_move(&mut world)
    else {
        panic!()
    };
    assert_eq!(constraint, "cooldown");
    assert!(
        reason.starts_with("the last move of the node, ") && reason.contains(" s ago, was rolled back ("),
        "{reason}"
    );

    world.deaf.clear();
    world.run(Duration::from_secs(300));
    assert!(matches!(request_move(&mut world), OperationResponse::Planned { .. }));
    world.until("the node is moved", |world| outcomes(world).len() == 2);
    let OperationResponse::Refused(OperationError::Against { reason, .. }) = request_move(&mut world) else {
        panic!()
    };
    assert!(reason.starts_with("the node was moved "), "{reason}");
}

#[test]
fn a_move_rolls_back_early_when_the_new_container_exits() {
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "60s" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.ended.insert("192.0.2.3:80".to_owned());
    world.until("the move is being verified", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Verify)
    });
    world.run(Duration::from_secs(4));
    assert_eq!(
        outcomes(&world),
        [],
        "the plan did not wait for a restart of the container"
    );
    world.run(Duration::from_secs(4));
    assert_eq!(outcomes(&world), [PlanOutcome::RolledBack]);
    let reported = world.happened.iter().map(ToString::to_string).collect::<String>();
    let ended = world
        .events
        .iter()
        .map(|event| event.happened.to_string())
        .collect::<String>();
    assert!((reported + &ended).contains("has exited"));
}

#[test]
fn a_plan_requested_by_an_alert_names_the_alert() {
    let mut world = start_world(&json!({}));
    let evidence = "alert memory:exits:us: us-1 uses 900 MB";
    for evidence in [Some(evidence), None] {
        let action = OperationAction::Move {
            node: node("us-1"),
            to: None,
            mode: None,
            ignores_limits: true,
        };
        let by = evidence.map_or("ada", |_| "alert memory:exits:us").to_owned();
        let before = outcomes(&world).len();
        world.ask_operation(ManualOperation {
            what: action,
            by,
            evidence: evidence.map(str::to_owned),
        });
        world.until("the node is moved", |world| outcomes(world).len() > before);
    }
    let reported: Vec<&str> = (world.events.iter())
        .filter_map(|event| match &event.happened {
            EventKind::PlanBegun(plan) => Some(plan.evidence.as_str()),
            _ => None,
        })
        .collect();
    assert_eq!(reported, [evidence, "requested by an operator"]);
}

#[test]
fn only_an_operator_moves_a_drained_node() {
    let mut world = start_world(&json!({}));
    world
        .write(CatalogChange::Drain {
            node: node("us-1"),
            timeout_ms: None,
        })
        .unwrap();
    let what = || OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    let evidence = Some("alert latency:exits:us: us-1".to_owned());
    world.ask_operation(ManualOperation {
        what: what(),
        by: "alert latency:exits:us".to_owned(),
        evidence,
    });
    let Some(OperationResponse::Refused(OperationError::Against { constraint, .. })) = world.replies.pop() else {
        panic!()
    };
    assert_eq!(constraint, "operator");
    assert!(matches!(world.operate(what()), OperationResponse::Planned { .. }));
}

#[test]
fn a_second_move_waits_for_the_cooldown_and_is_reported_once() {
    let mut world = start_world(&json!({}));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world).len() == 1);
    world.dead.insert("192.0.2.3:80".to_owned());
    world.run(Duration::from_secs(120));
    assert_eq!(
        world
            .refusals()
            .iter()
            .map(|(constraint, _)| constraint.as_str())
            .collect::<Vec<_>>(),
        ["cooldown"]
    );
    world.until("the node is moved again", |world| outcomes(world).len() == 2);
    assert_eq!(world.address("us-1"), "192.0.2.4:80");
}

#[test]
fn a_failed_switch_or_verification_is_rolled_back() {
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "10s" }));
    world.hand.failing.insert(DriverAction::Switch);
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the plan is rolled back", |world| {
        outcomes(world) == [PlanOutcome::RolledBack]
    });
    assert_eq!(world.address("us-1"), "192.0.2.1:80");
    let attempt = &world.body.managed.attempts[0];
    assert_eq!(attempt.plan.failure.as_deref(), Some("the driver failed"));
    assert_eq!(world.hand.starts[&(attempt.id, DriverAction::Undo)], 1);

    // The switch succeeds, but the new server does not respond.
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "10s" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.deaf.insert("192.0.2.3:80".to_owned());
    world.until("the plan is rolled back", |world| {
        outcomes(world) == [PlanOutcome::RolledBack]
    });
    let attempt = &world.body.managed.attempts[0];
    assert!(
        attempt
            .plan
            .failure
            .as_ref()
            .unwrap()
            .contains("not up at 192.0.2.3:80 within 10 s: refused"),
        "{attempt:?}"
    );
    assert_eq!(world.address("us-1"), "192.0.2.1:80");
    assert_eq!(world.hand.starts[&(attempt.id, DriverAction::Undo)], 1);
    // The next plan uses a server without failed plans.
    world.until("the node is moved", |world| outcomes(world).len() == 2);
    assert_eq!(world.server("us-1").unwrap().as_str(), "s-4");
}

#[test]
fn a_node_still_uses_tls_after_a_driver_has_moved_it_or_moved_it_back() {
    for (scheme, is_deaf, expected) in [
        ("", false, "https://192.0.2.3:80"),
        ("", true, "https://192.0.2.1:443"),
        // The driver says that the node does not use TLS there.
        ("http://", false, "192.0.2.3:80"),
    ] {
        let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "5s" }));
        world.hand.scheme = scheme;
        let mut desired = world.body.desired.clone();
        desired["pool"][0]["node"][0]["address"] = json!("https://192.0.2.1:443");
        world.write(CatalogChange::Apply { desired }).unwrap();
        if is_deaf {
            world.deaf.insert("https://192.0.2.3:80".to_owned());
        }
        let to = Some("s-3".parse().unwrap());
        let move_action = OperationAction::Move {
            node: node("us-1"),
            to,
            mode: None,
            ignores_limits: true,
        };
        assert!(matches!(world.operate(move_action), OperationResponse::Planned { .. }));
        world.until("the plan ends", |world| outcomes(world).len() == 1);
        assert_eq!(world.address("us-1"), expected);
    }
}

#[test]
fn a_graceful_move_waits_for_connections_until_the_drain_timeout() {
    let move_action = || OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    let graceful = json!({ "mode": "graceful", "drain_timeout": "30s", "driver": "vpn" });
    let mut world = start_world(&graceful);
    world.connections.insert("us-1".to_owned(), 2);
    assert!(matches!(
        world.operate(move_action()),
        OperationResponse::Planned { .. }
    ));
    world.run(Duration::from_secs(20));
    let plan = world.body.managed.plans.values().next().unwrap();
    assert_eq!(plan.step, PlanStep::Drain);
    let catalog = world.body.resolve().unwrap().catalog;
    assert_eq!(
        catalog
            .nodes()
            .find(|(_, of)| of.id == node("us-1"))
            .unwrap()
            .1
            .admin
            .name(),
        "draining"
    );
    assert!(world.hand.starts.is_empty());
    world.connections.clear();
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    let catalog = world.body.resolve().unwrap().catalog;
    assert_eq!(
        catalog
            .nodes()
            .find(|(_, of)| of.id == node("us-1"))
            .unwrap()
            .1
            .admin
            .name(),
        "enabled"
    );

    let mut world = start_world(&graceful);
    world.connections.insert("us-1".to_owned(), 2);
    assert!(matches!(
        world.operate(move_action()),
        OperationResponse::Planned { .. }
    ));
    world.run(Duration::from_secs(29));
    assert!(world.hand.starts.is_empty());
    world.run(Duration::from_secs(5));
    assert_eq!(outcomes(&world), [PlanOutcome::Done]);
}

#[test]
fn a_leader_change_does_not_extend_a_long_drain() {
    let mut world = start_world(&json!({ "mode": "graceful", "drain_timeout": "1h", "driver": "vpn" }));
    world.connections.insert("us-1".to_owned(), 2);
    let move_action = OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    assert!(matches!(world.operate(move_action), OperationResponse::Planned { .. }));
    world.run(Duration::from_secs(3_000));
    world.elect();
    world.run(Duration::from_secs(590));
    assert_eq!(outcomes(&world), []);
    world.run(Duration::from_secs(20));
    assert_eq!(outcomes(&world), [PlanOutcome::Done]);
}

#[test]
fn a_node_that_recovers_while_draining_is_not_moved() {
    let mut world = start_world(&json!({ "mode": "graceful", "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.connections.insert("us-1".to_owned(), 1);
    world.until("the node drains", |world| !world.body.managed.plans.is_empty());
    world.dead.clear();
    world.until("the plan is canceled", |world| {
        outcomes(world) == [PlanOutcome::Cancelled]
    });
    assert!(world.hand.starts.is_empty());
}

#[test]
fn a_region_runs_one_plan_at_a_time() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.hand.slow = 20;
    world
        .dead
        .extend(["192.0.2.1:80".to_owned(), "192.0.2.2:80".to_owned()]);
    let mut most_plans = 0;
    for _ in 0..400 {
        world.look();
        most_plans = most_plans.max(world.body.managed.plans.len());
    }
    assert_eq!((most_plans, outcomes(&world).len()), (1, 2));
    assert_eq!(
        world.refusals(),
        [],
        "a plan that waits for another one is not reported"
    );
    // An operator gets the reason.
    world.hand.slow = 20;
    let move_action = |id: &str| OperationAction::Move {
        node: node(id),
        to: None,
        mode: None,
        ignores_limits: true,
    };
    assert!(matches!(
        world.operate(move_action("us-1")),
        OperationResponse::Planned { .. }
    ));
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = world.operate(move_action("us-2"))
    else {
        panic!()
    };
    assert_eq!(constraint, "one_plan_in_a_region");
    // The remedy of an alert is requested again and again, so its rejection is no event.
    let (refusals, by) = (world.refusals().len(), "alert cpu:exits:us".to_owned());
    world.ask_operation(ManualOperation {
        what: move_action("us-2"),
        evidence: Some(by.clone()),
        by,
    });
    let Some(OperationResponse::Refused(refused)) = world.replies.last() else {
        panic!()
    };
    assert!(refused.is_region_busy(), "{refused}");
    assert_eq!(world.refusals().len(), refusals);
}

#[test]
fn a_plan_rolls_back_without_its_servers_and_is_canceled_by_a_blacklist() {
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "5s" }));
    world.hand.slow = 8;
    world.dead.insert("192.0.2.1:80".to_owned());
    world.deaf.insert("192.0.2.3:80".to_owned());
    world.until("the executor runs the plan", |world| {
        world.body.managed.plans.values().any(|plan| plan.step == PlanStep::Act)
    });
    let mut desired = world.body.desired.clone();
    desired["server"] = json!([]);
    for node in desired["pool"][0]["node"].as_array_mut().unwrap() {
        node.as_object_mut().unwrap().remove("server");
    }
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.until("the plan is rolled back", |world| {
        outcomes(world) == [PlanOutcome::RolledBack]
    });
    let undo = world
        .hand
        .effects
        .iter()
        .find(|effect| effect.action == DriverAction::Undo)
        .unwrap();
    let address_of =
        |server: &Option<evenkeel_driver::EffectServer>| server.as_ref().map(|server| server.address.clone());
    assert_eq!(
        (address_of(&undo.from), address_of(&undo.to)),
        (Some("192.0.2.1:80".to_owned()), Some("192.0.2.3:80".to_owned()))
    );

    let mut world = start_world(&json!({ "driver": "vpn", "mode": "graceful", "cooldown": "0s" }));
    world.connections.insert("us-1".to_owned(), 1);
    let move_action = OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    let OperationResponse::Planned { to: Some(to), .. } = world.operate(move_action) else {
        panic!()
    };
    world
        .write(CatalogChange::Blacklist {
            server: to,
            duration_ms: None,
            reason: String::new(),
        })
        .unwrap();
    world.until("the plan is canceled", |world| {
        outcomes(world) == [PlanOutcome::Cancelled]
    });
    assert!(world.hand.starts.is_empty());
    assert!(
        world.body.managed.nodes[&node("us-1")].moves_ms.is_empty(),
        "a canceled plan does not count as a move"
    );
}

#[test]
fn each_node_without_a_server_is_reported_once() {
    let nodes: Vec<Value> = (0..30)
        .map(
            |number| json!({ "id": format!("us-{number}"), "address": format!("192.0.2.{number}:80"), "region": "us" }),
        )
        .collect();
    let mut world = World::new(&json!({ "pool": [{ "name": "exits", "failover": {}, "node": nodes }] }));
    world.dead.extend((0..30).map(|number| format!("192.0.2.{number}:80")));
    world.run(Duration::from_secs(120));
    assert_eq!(world.refusals().len(), 30);
}

#[test]
fn a_node_with_lasting_high_cpu_is_moved() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.cpu.insert("us-1".to_owned(), 95.0);
    world.run(Duration::from_secs(299));
    assert!(world.body.managed.plans.is_empty() && world.body.managed.attempts.is_empty());
    world.run(Duration::from_secs(5));
    assert_eq!(world.body.managed.attempts[0].plan.trigger, "cpu");
}

#[test]
fn a_leader_change_does_not_restart_the_high_cpu_timer() {
    let mut world = start_world(&json!({ "driver": "vpn", "hot_for": "100s" }));
    world.cpu.insert("us-1".to_owned(), 95.0);
    world.run(Duration::from_secs(70));
    world.elect();
    world.run(Duration::from_secs(29));
    assert!(world.body.managed.plans.is_empty() && world.body.managed.attempts.is_empty());
    world.run(Duration::from_secs(5));
    assert_eq!(world.body.managed.attempts[0].plan.trigger, "cpu");
}

#[test]
fn a_node_with_high_cpu_must_be_busy_on_its_new_server_for_as_long() {
    let mut world = start_world(&json!({ "driver": "vpn", "hot_for": "1000s", "cooldown": "300s" }));
    world.cpu.insert("us-1".to_owned(), 95.0);
    world.run(Duration::from_secs(1_990));
    assert_eq!(outcomes(&world), [PlanOutcome::Done]);
    world.run(Duration::from_secs(30));
    assert_eq!(outcomes(&world), [PlanOutcome::Done; 2]);
}

/// The catalog has not recorded yet that a driver locates these nodes.
#[test]
fn nodes_that_have_swapped_their_addresses_get_the_new_ones() {
    let (fr, de) = ("10.0.0.1:80", "10.0.0.2:80");
    let mut world = World::new(&json!({
        "pool": [{ "name": "exits", "node": [{ "id": "fr", "address": fr }, { "id": "de", "address": de }] }],
    }));
    let only_at = |address: &str| ContainerAddresses {
        networks: Vec::new(),
        published: vec![address.parse().unwrap()],
    };
    world.containers = [("fr".to_owned(), only_at(de)), ("de".to_owned(), only_at(fr))].into();
    world.run(Duration::from_secs(5));
    assert_eq!(
        (
            world.address("fr").as_str(),
            world.address("de").as_str(),
            world.revision
        ),
        (de, fr, 2)
    );
}

#[test]
fn a_node_follows_its_container_to_a_new_address_in_its_network() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    let container_at = |ip: &str| {
        let network = NetworkAddress {
            ip: ip.parse().unwrap(),
            prefix: 24,
            gateway: "192.0.2.254".parse().ok(),
        };
        ContainerAddresses {
            networks: vec![network],
            published: Vec::new(),
        }
    };
    let before = world.address("us-1");
    world.containers.insert("us-1".to_owned(), container_at("192.0.2.1"));
    world.run(Duration::from_secs(5));
    assert_eq!(
        (world.address("us-1"), world.revision),
        (before, 1),
        "the address changed although the container did not move"
    );

    world.containers.insert("us-1".to_owned(), container_at("192.0.2.77"));
    world.run(Duration::from_secs(5));
    assert_eq!((world.address("us-1"), world.revision), ("192.0.2.77:80".to_owned(), 2));
    assert_eq!(
        world.server("us-1"),
        Some("s-1".parse().unwrap()),
        "the node left its server"
    );
    world.containers.insert("us-1".to_owned(), container_at("198.51.100.1"));
    world.run(Duration::from_secs(5));
    assert_eq!(
        world.revision, 2,
        "the node got an address outside of the networks of its container"
    );
}

#[test]
fn reverting_a_user_change_does_not_restore_an_old_move() {
    let mut world = start_world(&json!({}));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    let before = world.body.desired.clone();
    let mut desired = before.clone();
    desired["pool"][0]["node"][0]["server"] = json!("s-4");
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.dead.clear();
    world.write(CatalogChange::Apply { desired: before }).unwrap();
    assert_eq!(world.address("us-1"), "192.0.2.1:80");
}
