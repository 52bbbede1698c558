//! Tests of the choice of a server for a node.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::{EventKind, PlanOutcome};
use serde_json::json;

use super::moves::{outcomes, start_world};
use super::world::{World, node};
use crate::failover::operation::{ManualOperation, OperationAction, OperationError, OperationResponse};

#[test]
fn a_node_does_not_return_to_a_server_that_it_left_as_a_remedy() {
    let move_twice = |evidence: Option<&str>| {
        let mut world = start_world(&json!({ "cooldown": "0s" }));
        let servers: Vec<String> = (1..=2)
            .map(|number| {
                let what = OperationAction::Move {
                    node: node("us-1"),
                    to: None,
                    mode: None,
                    ignores_limits: false,
                };
                world.ask_operation(ManualOperation {
                    what,
                    by: String::new(),
                    evidence: evidence.map(str::to_owned),
                });
                world.until("the node is moved", |world| outcomes(world).len() == number);
                world.server("us-1").unwrap().to_string()
            })
            .collect();
        (servers, world.body.managed.attempts[0].plan.trigger.clone())
    };
    let (servers, trigger) = move_twice(Some("alert cpu:exits:us: us-1 uses 95 % of its CPU"));
    assert_eq!(
        (servers, trigger.as_str()),
        (["s-3", "s-4"].map(str::to_owned).into(), "remedy")
    );
    let (servers, trigger) = move_twice(None);
    assert_eq!(
        (servers, trigger.as_str()),
        (["s-3", "s-1"].map(str::to_owned).into(), "forced")
    );
}

#[test]
fn a_server_whose_probe_was_not_finished_is_not_reported_as_silent() {
    let mut world = start_world(&json!({}));
    world.slow.insert("192.0.2.4:80".to_owned());
    let move_action = || OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: true,
    };
    let OperationResponse::Planned { to, candidates, .. } = world.operate(move_action()) else {
        panic!()
    };
    assert_eq!(to.unwrap().as_str(), "s-3");
    let found = |server: &str| {
        candidates
            .iter()
            .find(|of| of.server.as_str() == server)
            .unwrap()
            .found
            .clone()
    };
    assert_eq!(
        found("s-4"),
        "its probe was not finished, because a better server had responded"
    );

    // A server that refused the connection is reported as such.
    world.dead.extend(["192.0.2.1:80", "192.0.2.4:80"].map(str::to_owned));
    world.slow.clear();
    world.until("the first move ends", |world| outcomes(world).len() == 1);
    let response = world.operate(move_action());
    let OperationResponse::Refused(OperationError::Against { reason, candidates, .. }) = response else {
        panic!()
    };
    assert_eq!(reason, "no server responded");
    assert!(
        candidates
            .iter()
            .any(|of| of.server.as_str() == "s-4" && of.found == "refused"),
        "{candidates:?}"
    );
}

#[test]
fn a_server_that_leaves_the_region_during_its_probe_is_not_chosen() {
    let mut world = start_world(&json!({}));
    let mut desired = world.body.desired.clone();
    desired["server"][2]["region"] = json!("uk");
    world.change_during_probe = Some(CatalogChange::Apply { desired });
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(
        world.server("us-1").unwrap().as_str(),
        "s-4",
        "server s-3 is in another region now"
    );
}

#[test]
fn a_node_that_users_put_in_another_region_leaves_the_first_one() {
    let to_uk = |world: &World| {
        let mut desired = world.body.desired.clone();
        desired["pool"][0]["node"][0]["region"] = json!("uk");
        CatalogChange::Apply { desired }
    };
    let mut world = start_world(&json!({}));
    world.change_during_probe = Some(to_uk(&world));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(world.server("us-1").unwrap().as_str(), "far");

    let mut world = start_world(&json!({ "mode": "graceful", "driver": "vpn" }));
    world.connections.insert("us-1".to_owned(), 1);
    let move_action = OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    assert!(matches!(world.operate(move_action), OperationResponse::Planned { .. }));
    let change = to_uk(&world);
    world.write(change).unwrap();
    world.until("the plan is canceled", |world| {
        outcomes(world) == [PlanOutcome::Cancelled]
    });
    assert!(
        world.hand.starts.is_empty(),
        "the node moved within the region that it has left"
    );
}

#[test]
fn servers_that_failed_are_chosen_last() {
    let mut world = start_world(&json!({ "cooldown": "0s" }));
    // The servers accept connections, so their probes succeed, but they never respond.
    for (failing, next) in [
        ("192.0.2.1:80", "s-3"),
        ("192.0.2.3:80", "s-4"),
        ("192.0.2.4:80", "s-1"),
    ] {
        if next == "s-1" {
            // All other servers have failed, so the first one is used again.
            world.deaf.remove("192.0.2.1:80");
        }
        world.deaf.insert(failing.to_owned());
        let before = outcomes(&world).len();
        world.until("the node is moved", |world| outcomes(world).len() > before);
        assert_eq!(world.server("us-1").unwrap().as_str(), next, "{failing} failed");
    }
}

#[test]
fn a_node_keeps_its_own_port_after_it_was_on_a_server_with_another_one() {
    let mut world = start_world(&json!({ "cooldown": "0s" }));
    let mut desired = world.body.desired.clone();
    desired["server"][2]["address"] = json!("192.0.2.3:8080");
    desired["server"][3]["address"] = json!("192.0.2.4");
    world.write(CatalogChange::Apply { desired }).unwrap();
    for (failing, next) in [("192.0.2.1:80", "192.0.2.3:8080"), ("192.0.2.3:8080", "192.0.2.4:80")] {
        world.dead.insert(failing.to_owned());
        let before = outcomes(&world).len();
        world.until("the node is moved", |world| outcomes(world).len() > before);
        assert_eq!(world.address("us-1"), next);
    }
}

#[test]
fn a_node_does_not_return_to_a_failed_server_that_users_have_not_written() {
    let mut world = start_world(&json!({ "cooldown": "0s" }));
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["node"][0].as_object_mut().unwrap().remove("server");
    world.write(CatalogChange::Apply { desired }).unwrap();
    for (failing, next) in [("192.0.2.1:80", "192.0.2.3:80"), ("192.0.2.3:80", "192.0.2.4:80")] {
        // The server that failed before works again.
        world.dead = [failing.to_owned()].into();
        let before = outcomes(&world).len();
        world.until("the node is moved", |world| outcomes(world).len() > before);
        assert_eq!(world.address("us-1"), next);
    }
}

#[test]
fn a_blacklisted_server_is_not_chosen_until_the_entry_expires() {
    let mut world = start_world(&json!({}));
    let s3 = || "s-3".parse().unwrap();
    let blacklist = |server, seconds: Option<u64>| CatalogChange::Blacklist {
        server,
        duration_ms: seconds.map(|seconds| seconds * 1_000),
        reason: "slow".to_owned(),
    };
    world.write(blacklist(s3(), Some(100))).unwrap();
    world.write(blacklist("s-4".parse().unwrap(), None)).unwrap();
    world.dead.insert("192.0.2.1:80".to_owned());
    world.run(Duration::from_secs(90));
    assert_eq!(world.address("us-1"), "192.0.2.1:80");
    let EventKind::PlanRefused {
        constraint, candidates, ..
    } = &world.happened[0]
    else {
        panic!()
    };
    assert_eq!(constraint, "candidates");
    assert!(
        candidates
            .iter()
            .any(|candidate| candidate.server.as_str() == "s-3" && candidate.found == "blacklisted: slow"),
        "{candidates:?}"
    );
    let OperationResponse::Refused(OperationError::Against { reason, .. }) = world.operate(OperationAction::Move {
        node: node("us-1"),
        to: Some(s3()),
        mode: None,
        ignores_limits: true,
    }) else {
        panic!()
    };
    assert!(
        reason.contains("s-3"),
        "the refusal names the blacklisted server: {reason}"
    );
    world.until("the node is moved", |world| outcomes(world).len() == 1);
    assert_eq!(world.server("us-1").unwrap().as_str(), "s-3");
}

#[test]
fn servers_with_failed_plans_or_probes_are_chosen_last_even_if_empty() {
    let mut world = start_world(&json!({ "driver": "vpn", "verify_timeout": "5s", "cooldown": "0s" }));
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["node"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "id": "us-4", "address": "192.0.2.4:80", "region": "us", "server": "s-4" }));
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.dead.insert("192.0.2.1:80".to_owned());
    world.deaf.insert("192.0.2.3:80".to_owned());
    world.until("the node is moved", |world| {
        outcomes(world) == [PlanOutcome::RolledBack, PlanOutcome::Done]
    });
    assert_eq!(world.body.managed.attempts[1].plan.to.as_ref().unwrap().as_str(), "s-2");

    // Three dead, empty servers do not prevent the probe of the fourth.
    let mut world = start_world(&json!({}));
    let mut desired = world.body.desired.clone();
    for (server, ip) in [("s-5", "192.0.2.5"), ("s-6", "192.0.2.6")] {
        let server = json!({ "id": server, "region": "us", "address": format!("{ip}:80") });
        desired["server"].as_array_mut().unwrap().push(server);
        world.dead.insert(format!("{ip}:80"));
    }
    desired["pool"][0]["node"][1]["server"] = json!("s-4");
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.dead.extend([
        "192.0.2.1:80".to_owned(),
        "192.0.2.2:80".to_owned(),
        "192.0.2.3:80".to_owned(),
    ]);
    world.until("the node is moved", |world| {
        world.server("us-1").is_some_and(|server| server.as_str() == "s-4")
    });
}

#[test]
fn a_working_server_is_found_behind_many_dead_ones() {
    let mut world = start_world(&json!({}));
    let mut desired = world.body.desired.clone();
    let servers = desired["server"].as_array_mut().unwrap();
    for number in 0..=100 {
        let address = format!("10.0.0.{number}:80");
        servers.push(json!({ "id": format!("more-{number}"), "region": "us", "address": address }));
        world.dead.insert(address);
    }
    world.dead.remove("10.0.0.100:80");
    world
        .dead
        .extend(["192.0.2.1:80", "192.0.2.3:80", "192.0.2.4:80"].map(str::to_owned));
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.run(Duration::from_secs(900));
    assert_eq!(
        world.server("us-1").unwrap().as_str(),
        "more-100",
        "only the first servers are probed again and again"
    );
}

#[test]
fn a_plan_lists_a_bounded_number_of_candidates() {
    let mut world = start_world(&json!({ "cooldown": "0s", "moves_per_hour": 60 }));
    let mut desired = world.body.desired.clone();
    for number in 0..3_000_u32 {
        let address = format!("10.0.{}.{}:80", number / 250, number % 250);
        let server = json!({ "id": format!("many-{number}"), "region": "us", "address": address });
        desired["server"].as_array_mut().unwrap().push(server);
    }
    world.write(CatalogChange::Apply { desired }).unwrap();
    for number in 1..=3 {
        let move_action = OperationAction::Move {
            node: node("us-1"),
            to: None,
            mode: None,
            ignores_limits: true,
        };
        assert!(matches!(world.operate(move_action), OperationResponse::Planned { .. }));
        world.until("the node is moved", |world| outcomes(world).len() == number);
    }
    assert!(
        world
            .body
            .managed
            .attempts
            .iter()
            .all(|attempt| attempt.plan.candidates.len() <= 24)
    );
}

#[test]
fn a_node_that_brings_its_load_along_tries_each_server_once() {
    let failover = json!({ "driver": "vpn", "hot_for": "60s", "cooldown": "0s", "moves_per_hour": 10 });
    let mut world = start_world(&failover);
    world.cpu.insert("us-1".to_owned(), 95.0);
    world.run(Duration::from_secs(1_800));
    let left: Vec<String> = world
        .body
        .managed
        .attempts
        .iter()
        .map(|attempt| attempt.plan.from.as_ref().unwrap().to_string())
        .collect();
    assert_eq!(
        (left.join(" ").as_str(), world.server("us-1").unwrap().as_str()),
        ("s-1 s-3 s-4", "s-2")
    );
    // The load was low for some time, so the server may be the cause of the new one.
    world.cpu.insert("us-1".to_owned(), 10.0);
    world.run(Duration::from_secs(1_200));
    world.cpu.insert("us-1".to_owned(), 95.0);
    world.until("the node is moved again", |world| outcomes(world).len() == 4);
}
