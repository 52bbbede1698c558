use std::collections::BTreeSet;
use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::{FailoverMode, PlanId, PlanOutcome, PlanStep, Term};
use evenkeel_driver::{DriverAction, Effect, EffectNode, ExecutorResponse};
use serde_json::json;

use super::world::{World, node};
use crate::failover::operation::{OperationAction, OperationError, OperationResponse};

fn start_world() -> World {
    let server = |id: &str, ip: &str| json!({ "id": id, "region": "us", "address": format!("{ip}:80") });
    World::new(&json!({
        "pool": [{
            "name": "exits",
            "failover": { "driver": "vpn", "mode": "graceful", "verify_timeout": "5s" },
            "node": [{ "id": "us-1", "address": "192.0.2.1:80", "region": "us", "server": "s-1" }],
        }],
        "server": [server("s-1", "192.0.2.1"), server("s-2", "192.0.2.2"), server("s-3", "192.0.2.3")],
    }))
}

/// Runs one move with a fault. The leader fails before or after the output with the given number.
fn run_move(leader_failure: Option<(u32, bool)>, inject_fault: impl Fn(&mut World)) -> World {
    let mut world = start_world();
    inject_fault(&mut world);
    world.dies = leader_failure;
    let operation = OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: Some(FailoverMode::Graceful),
        ignores_limits: true,
    };
    world.hand.slow = 2;
    // An operator repeats the request if the leader failed before it made a plan.
    for _ in 0..3 {
        let operation = super::super::operation::ManualOperation {
            what: operation.clone(),
            by: "operator".to_owned(),
            evidence: None,
        };
        world.ask_operation(operation);
        world.run(Duration::from_secs(30));
        if !world.body.managed.attempts.is_empty() {
            break;
        }
    }
    world
}

/// Checks that every action started at most once, that the plan has ended, and that the address of the node matches the
/// outcome of the last plan.
fn assert_consistent(world: &World, leader_failure: (u32, bool), expected: PlanOutcome) {
    let managed = &world.body.managed;
    assert!(managed.plans.is_empty(), "{leader_failure:?}: {managed:#?}");
    assert!(!managed.attempts.is_empty(), "{leader_failure:?}");
    for ((plan_id, action), starts) in &world.hand.starts {
        assert_eq!(*starts, 1, "{leader_failure:?}: {action} of {plan_id}");
    }
    let completed: BTreeSet<(PlanId, DriverAction)> = world.hand.did.keys().copied().collect();
    for attempt in &managed.attempts {
        let has = |action| completed.contains(&(attempt.id, action));
        match attempt.outcome {
            PlanOutcome::Done => {
                assert!(
                    has(DriverAction::Switch) && has(DriverAction::Finish) && !has(DriverAction::Undo),
                    "{leader_failure:?}: {completed:?}"
                );
            }
            PlanOutcome::RolledBack => {
                assert!(
                    has(DriverAction::Undo) && !has(DriverAction::Finish),
                    "{leader_failure:?}: {completed:?}"
                );
            }
            outcome => panic!("{leader_failure:?}: {outcome:?}"),
        }
        assert_eq!(attempt.outcome, expected, "{leader_failure:?}");
    }
    let is_moved = managed
        .attempts
        .last()
        .is_some_and(|attempt| attempt.outcome == PlanOutcome::Done);
    assert_eq!(world.address("us-1") != "192.0.2.1:80", is_moved, "{leader_failure:?}");
}

#[test]
fn each_action_runs_at_most_once_wherever_the_leader_fails() {
    let mut leader_failures = 0;
    for (inject_fault, expected) in [
        ((|_| ()) as fn(&mut World), PlanOutcome::Done),
        (
            |world| _ = world.hand.failing.insert(DriverAction::Switch),
            PlanOutcome::RolledBack,
        ),
        (|world| world.hand.has_no_fence = true, PlanOutcome::Done),
    ] {
        let without_failure = run_move(None, inject_fault);
        assert_consistent(&without_failure, (0, false), expected);
        assert!(without_failure.performed > 10, "{}", without_failure.performed);
        for number in 1..=without_failure.performed {
            for after in [false, true] {
                let world = run_move(Some((number, after)), inject_fault);
                assert_consistent(&world, (number, after), expected);
                leader_failures += world.deaths;
            }
        }
    }
    assert!(leader_failures > 60, "only {leader_failures} leaders failed");
}

#[test]
fn a_late_action_of_an_earlier_leader_is_rejected() {
    let mut world = run_move(None, |_| ());
    world.elect();
    let attempt = world.body.managed.attempts[0].clone();
    let effect = |term| Effect {
        action: DriverAction::Undo,
        plan_id: attempt.id,
        term: Term::new(term).unwrap(),
        node: EffectNode {
            id: node("us-1"),
            pool: "exits".parse().unwrap(),
            region: "us".parse().unwrap(),
            address: None,
        },
        from: None,
        to: None,
        again: false,
    };
    // The new leader has moved the node again.
    world.operate(OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: true,
    });
    world.run(Duration::from_secs(10));
    assert_eq!(world.body.managed.attempts.len(), 2);
    assert!(matches!(world.ask(&effect(1)), Some(ExecutorResponse::Stale { .. })));
    assert!(!world.hand.did.contains_key(&(attempt.id, DriverAction::Undo)));
}

#[test]
fn an_outage_of_all_peers_does_not_undo_a_move() {
    for (is_restarting, new_address) in [(true, "192.0.2.2:80"), (false, "192.0.2.1:80")] {
        let mut world = start_world();
        let mut desired = world.body.desired.clone();
        for server in desired["server"].as_array_mut().unwrap() {
            server["address"] = json!(new_address);
        }
        world.write(CatalogChange::Apply { desired }).unwrap();
        world.deaf.insert(new_address.to_owned());
        world.operate(OperationAction::Move {
            node: node("us-1"),
            to: None,
            mode: None,
            ignores_limits: true,
        });
        let is_verifying = |world: &World| {
            world
                .body
                .managed
                .plans
                .values()
                .any(|plan| plan.step == PlanStep::Verify)
        };
        world.until("the node is verified", is_verifying);
        // The outage is longer than `verify_timeout`.
        world.pass(Duration::from_secs(600));
        world.elect();
        world.deaf.clear();
        if is_restarting {
            world.is_restarting = true;
            world.run(Duration::from_secs(2));
            assert!(is_verifying(&world), "the plan ended before any node was checked");
            world.is_restarting = false;
        }
        world.until("the plan ends", |world| !world.body.managed.attempts.is_empty());
        assert_eq!(
            world.body.managed.attempts[0].outcome,
            PlanOutcome::Done,
            "at {new_address}"
        );
    }
}

#[test]
fn a_plan_that_fails_because_of_an_election_is_unavailable_and_not_rejected() {
    let mut world = start_world();
    let request = || OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: true,
    };
    world.is_deposed = true;
    let response = world.operate(request());
    let unavailable = OperationError::Unavailable {
        message: "no leader".to_owned(),
    };
    assert_eq!(response, OperationResponse::Refused(unavailable));
    world.is_deposed = false;
    assert!(matches!(world.operate(request()), OperationResponse::Planned { .. }));
}
