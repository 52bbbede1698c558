//! Tests of plans whose executor fails, rejects them or does not respond.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::{PlanOutcome, PlanStep};
use evenkeel_driver::DriverAction;
use serde_json::json;

use super::moves::{outcomes, start_world};
use super::world::{World, node};
use crate::failover::operation::{OperationAction, OperationError, OperationResponse};

/// Starts a world in which a server has failed, and the driver can neither move its node nor move it back.
fn start_world_with_failing_rollback() -> World {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.hand.failing.extend([DriverAction::Switch, DriverAction::Undo]);
    world.dead.insert("192.0.2.1:80".to_owned());
    world
}

#[test]
fn a_failed_rollback_is_retried_for_ten_minutes() {
    let mut world = start_world_with_failing_rollback();
    world.until("the rollback starts", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Undo)
    });
    world.run(Duration::from_secs(30));
    assert_eq!(outcomes(&world), []);
    world.hand.failing.clear();
    world.until("the plan is rolled back", |world| {
        outcomes(world) == [PlanOutcome::RolledBack]
    });

    // A rollback that keeps failing is given up, and the plan has failed.
    let mut world = start_world_with_failing_rollback();
    world.until("the plan is abandoned", |world| {
        outcomes(world) == [PlanOutcome::Failed]
    });
    let attempt = &world.body.managed.attempts[0];
    assert!(attempt.ended_ms - attempt.plan.at_ms() >= 600_000);
}

#[test]
fn leader_changes_do_not_extend_a_failed_rollback() {
    let mut world = start_world_with_failing_rollback();
    world.until("the rollback starts", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Undo)
    });
    for _ in 0..4 {
        assert_eq!(outcomes(&world), []);
        world.run(Duration::from_secs(180));
        world.elect();
    }
    assert_eq!(outcomes(&world), [PlanOutcome::Failed]);
}

#[test]
fn an_executor_without_a_fence_learns_that_an_action_may_have_started() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.hand.slow = u32::MAX;
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the executor runs the plan", |world| {
        world.body.managed.plans.values().any(|plan| plan.step == PlanStep::Act)
    });
    world.run(Duration::from_secs(2));
    (world.hand.slow, world.hand.has_no_fence) = (0, true);
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    let switches = world
        .hand
        .effects
        .iter()
        .filter(|effect| effect.action == DriverAction::Switch);
    assert_eq!(switches.map(|effect| effect.again).collect::<Vec<_>>(), [true]);
    // An executor that has not started an action does not get the flag.
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.hand.has_no_fence = true;
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert!(world.hand.effects.iter().all(|effect| !effect.again));
}

#[test]
fn a_plan_of_a_silent_executor_is_abandoned_then_resumed_or_resolved() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.hand.slow = u32::MAX;
    world.until("the executor runs the plan", |world| {
        world.body.managed.plans.values().any(|plan| plan.step == PlanStep::Act)
    });
    world.hand.is_silent = true;
    world.run(Duration::from_secs(590));
    let step = |world: &World| world.body.managed.plans.values().next().unwrap().step;
    assert_eq!(step(&world), PlanStep::Act);
    world.run(Duration::from_secs(30));
    assert_eq!(step(&world), PlanStep::Abandoned);
    let id = *world.body.managed.plans.keys().next().unwrap();
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) = world.operate(OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: true,
    }) else {
        panic!()
    };
    assert_eq!(constraint, "abandoned");
    // The executor responds again.
    (world.hand.is_silent, world.hand.slow) = (false, 0);
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(world.hand.starts[&(id, DriverAction::Switch)], 1);

    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.hand.slow = u32::MAX;
    world.until("the executor runs the plan", |world| {
        world.body.managed.plans.values().any(|plan| plan.step == PlanStep::Act)
    });
    world.hand.is_silent = true;
    world.until("the plan is abandoned", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Abandoned)
    });
    let id = *world.body.managed.plans.keys().next().unwrap();
    assert_eq!(
        world.operate(OperationAction::Resolve { plan_id: id }),
        OperationResponse::Resolved { plan_id: id }
    );
    assert_eq!(outcomes(&world), [PlanOutcome::Resolved]);
}

#[test]
fn a_move_that_ends_while_its_node_drains_does_not_count() {
    let mut world = start_world(&json!({ "driver": "vpn", "mode": "graceful" }));
    world.connections.insert("us-1".to_owned(), 1);
    let move_action = OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    };
    let OperationResponse::Planned { plan_id, .. } = world.operate(move_action) else {
        panic!()
    };
    world.hand.is_silent = true;
    assert_eq!(
        world.operate(OperationAction::Resolve { plan_id }),
        OperationResponse::Resolved { plan_id }
    );
    assert_eq!(outcomes(&world), [PlanOutcome::Resolved]);
    assert!(
        world.body.managed.nodes[&node("us-1")].moves_ms.is_empty(),
        "the node was not touched"
    );
}

#[test]
fn a_plan_that_its_executor_always_rejects_is_resumed_less_and_less_often() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    // The executor has orders of a later term, because the cluster was founded again.
    world.hand.highest = 1_000;
    let is_abandoned = |world: &World| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Abandoned)
    };
    world.until("the plan is abandoned", is_abandoned);
    world.run(Duration::from_secs(25));
    assert!(
        is_abandoned(&world),
        "there is no time for an alert, and for other plans in the region"
    );
    world.run(Duration::from_secs(7_200));
    let steps = &world.body.managed.plans.values().next().unwrap().steps;
    assert!(steps.len() < 18, "{} steps", steps.len());
}

/// Starts a world in which the peer that moves a node has failed, while another peer has the same driver.
fn start_world_without_executor() -> World {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.hand.slow = u32::MAX;
    world.until("the executor runs the plan", |world| {
        world.body.managed.plans.values().any(|plan| plan.step == PlanStep::Act)
    });
    (world.hand.is_silent, world.hand.has_sibling, world.hand.slow) = (true, true, 0);
    world
}

#[test]
fn another_peer_moves_a_node_whose_peer_failed_during_a_move() {
    let mut world = start_world_without_executor();
    world.run(Duration::from_secs(600));
    assert_eq!(outcomes(&world), [], "the executor may return");
    world.run(Duration::from_secs(40));
    assert_eq!(outcomes(&world), [PlanOutcome::Resolved, PlanOutcome::Done]);
    let plan = &world.body.managed.attempts[1].plan;
    assert_eq!(plan.executor.as_ref().unwrap().as_str(), "fra-1");
    assert_eq!(world.address("us-1"), "192.0.2.3:80");
}

#[test]
fn an_abandoned_move_does_not_end_while_an_operator_drains_the_node() {
    let mut world = start_world_without_executor();
    world
        .write(CatalogChange::Drain {
            node: node("us-1"),
            timeout_ms: None,
        })
        .unwrap();
    world.run(Duration::from_secs(900));
    assert_eq!(outcomes(&world), [], "no other peer would move the node");
    world.write(CatalogChange::Undrain { node: node("us-1") }).unwrap();
    world.until("the node is moved", |world| {
        outcomes(world) == [PlanOutcome::Resolved, PlanOutcome::Done]
    });
}

#[test]
fn only_one_abandoned_plan_of_a_region_resumes_at_a_time() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world
        .dead
        .extend(["192.0.2.1:80".to_owned(), "192.0.2.2:80".to_owned()]);
    // The executor rejects the plans of both nodes.
    world.hand.highest = 1_000;
    world.until("both plans are abandoned", |world| {
        let plans = &world.body.managed.plans;
        plans.len() == 2 && plans.values().all(|plan| plan.step == PlanStep::Abandoned)
    });
    // The next leader finds that both are due.
    (world.hand.highest, world.hand.slow) = (0, 20);
    world.pass(Duration::from_secs(600));
    world.elect();
    world.look();
    let running = world
        .body
        .managed
        .plans
        .values()
        .filter(|plan| plan.is_under_way())
        .count();
    assert_eq!(running, 1);
    world.until("both nodes are moved", |world| {
        outcomes(world) == [PlanOutcome::Done; 2]
    });
}

#[test]
fn a_silent_plan_is_abandoned_despite_leader_changes_and_can_be_resolved_early() {
    let with_silent_executor = || {
        let mut world = start_world(&json!({ "driver": "vpn" }));
        world.dead.insert("192.0.2.1:80".to_owned());
        world.hand.slow = u32::MAX;
        let is_acting = |world: &World| world.body.managed.plans.values().any(|plan| plan.step == PlanStep::Act);
        world.until("the executor runs the plan", is_acting);
        world.run(Duration::from_secs(1));
        world.hand.is_silent = true;
        world
    };
    let mut world = with_silent_executor();
    for _ in 0..21 {
        world.elect();
        world.run(Duration::from_secs(30));
    }
    assert!(
        world
            .body
            .managed
            .plans
            .values()
            .all(|plan| plan.step == PlanStep::Abandoned)
    );

    let mut world = with_silent_executor();
    world.run(Duration::from_secs(10));
    let id = *world.body.managed.plans.keys().next().unwrap();
    assert_eq!(
        world.operate(OperationAction::Resolve { plan_id: id }),
        OperationResponse::Resolved { plan_id: id }
    );
    assert_eq!(outcomes(&world), [PlanOutcome::Resolved]);

    let mut world = with_silent_executor();
    world.hand.is_silent = false;
    let id = *world.body.managed.plans.keys().next().unwrap();
    let OperationResponse::Refused(OperationError::Against { constraint, .. }) =
        world.operate(OperationAction::Resolve { plan_id: id })
    else {
        panic!()
    };
    assert_eq!(
        constraint, "under_way",
        "a plan of a responsive executor cannot be resolved"
    );
}

#[test]
fn a_plan_is_not_abandoned_while_its_executor_starts_after_a_long_outage() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.hand.slow = u32::MAX;
    let step = |world: &World| world.body.managed.plans.values().next().map(|plan| plan.step);
    world.until("the executor runs the plan", |world| step(world) == Some(PlanStep::Act));
    world.run(Duration::from_secs(1));
    // For a while there is no leader, and the executor starts after the next one.
    world.pass(Duration::from_secs(900));
    world.elect();
    world.hand.is_silent = true;
    world.run(Duration::from_secs(15));
    assert_eq!(step(&world), Some(PlanStep::Act));
    world.run(Duration::from_secs(15));
    assert_eq!(step(&world), Some(PlanStep::Abandoned));
}

#[test]
fn a_leader_with_a_wrong_clock_waits_for_an_executor_as_long_as_any_other() {
    for wrong_by_s in [-5_400, 0, 1_100] {
        let mut world = start_world(&json!({ "driver": "vpn" }));
        world.dead.insert("192.0.2.1:80".to_owned());
        world.hand.slow = u32::MAX;
        let step = |world: &World| world.body.managed.plans.values().next().map(|plan| plan.step);
        world.until("the executor runs the plan", |world| step(world) == Some(PlanStep::Act));
        world.hand.is_silent = true;
        world.run(Duration::from_secs(90));
        world.elect();
        world.wall_ms = world.wall_ms.saturating_add_signed(wrong_by_s * 1_000);
        world.run(Duration::from_secs(480));
        assert_eq!(step(&world), Some(PlanStep::Act), "{wrong_by_s} s");
        world.run(Duration::from_secs(60));
        assert_eq!(step(&world), Some(PlanStep::Abandoned), "{wrong_by_s} s");
    }
}

#[test]
fn resolving_an_abandoned_finish_keeps_the_node_on_its_new_server() {
    let mut world = start_world(&json!({ "driver": "vpn" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.hand.failing.insert(DriverAction::Finish);
    world.until("the last step begins", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Finish)
    });
    world.hand.is_silent = true;
    world.until("the plan is abandoned", |world| {
        world
            .body
            .managed
            .plans
            .values()
            .any(|plan| plan.step == PlanStep::Abandoned)
    });
    assert_eq!(world.address("us-1"), "192.0.2.3:80");
    let id = *world.body.managed.plans.keys().next().unwrap();
    assert_eq!(
        world.operate(OperationAction::Resolve { plan_id: id }),
        OperationResponse::Resolved { plan_id: id }
    );
    assert_eq!(world.address("us-1"), "192.0.2.3:80");
}
