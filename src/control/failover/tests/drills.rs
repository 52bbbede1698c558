use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, DrillChange, ResourceKind, ResourceName, ShiftChange};
use evenkeel_core::model::{DrillEvent, DrillOutcome, EventKind, ShiftKind};
use serde_json::{Value, json};

use super::world::World;

/// Four nodes in three regions, and this drill of region `us`. Time starts on Tuesday, 2023-11-14, at 22:13:20.
fn start_world(drill: &Value) -> World {
    let node = |id: &str, region: &str, ip: &str| json!({ "id": id, "address": format!("{ip}:80"), "region": region });
    World::new(&json!({
        "pool": [{
            "name": "web",
            "node": [
                node("us-1", "us", "192.0.2.1"),
                node("us-2", "us", "192.0.2.2"),
                node("eu-1", "eu", "192.0.2.3"),
                node("ap-1", "ap", "192.0.2.4"),
            ],
        }],
        "region": [{ "name": "us", "drill": drill }],
    }))
}

fn nightly_drill() -> Value {
    json!({ "at": "22:30", "percent": 10, "for": "5m", "to": "eu" })
}

/// The drills that have ended.
fn ended_drills(world: &World) -> Vec<DrillEvent> {
    let drill_of = |event: &evenkeel_core::model::Event| match &event.happened {
        EventKind::DrillEnded(drill) => Some(drill.clone()),
        _ => None,
    };
    world.events.iter().filter_map(drill_of).collect()
}

fn outcomes(world: &World) -> Vec<DrillOutcome> {
    ended_drills(world).iter().map(|drill| drill.outcome).collect()
}

/// Runs for some seconds in which each region sends 100 responses a second, with this many errors in `us` and `eu`.
fn run_with_traffic(world: &mut World, seconds: u64, errors: (u64, u64)) {
    for _ in 0..seconds {
        for (region, errors) in [("us", errors.0), ("eu", errors.1), ("ap", 0)] {
            let counts = world.traffic.entry(region.to_owned()).or_default();
            *counts = (counts.0 + 100, counts.1 + errors);
        }
        world.run(Duration::from_secs(1));
    }
}

/// Waits for the start of a drill of region `us`.
fn wait_for_drill(world: &mut World) {
    world.until("a drill runs", |world| !world.body.managed.shifts.is_empty());
    let (region, shift) = world.body.managed.shifts.first_key_value().unwrap();
    assert_eq!(
        (region.as_str(), shift.kind, shift.stays_percent),
        ("us", ShiftKind::Drill, 90)
    );
}

#[test]
fn a_scheduled_drill_starts_on_time_ends_and_reports() {
    let mut world = start_world(&nightly_drill());
    world.run(Duration::from_secs(1));
    world.pass(Duration::from_secs(990));
    world.run(Duration::from_secs(8));
    assert!(world.body.managed.shifts.is_empty(), "a drill started before 22:30");
    wait_for_drill(&mut world);
    assert_eq!(world.wall_ms / 1_000 % 86_400, 22 * 3_600 + 30 * 60);
    run_with_traffic(&mut world, 299, (1, 1));
    assert_eq!(outcomes(&world), []);
    run_with_traffic(&mut world, 2, (1, 1));
    assert!(world.body.managed.shifts.is_empty());
    let [drill] = &ended_drills(&world)[..] else {
        panic!("{:?}", ended_drills(&world))
    };
    assert_eq!(drill.outcome, DrillOutcome::Passed, "{drill:?}");
    assert!(
        drill.counts.answers_elsewhere > 29_000 && drill.counts.errors_elsewhere > 290,
        "{drill:?}"
    );
    // The drill runs once a night.
    for _ in 0..23 {
        world.pass(Duration::from_secs(3_600));
        world.run(Duration::from_secs(1));
    }
    assert_eq!(outcomes(&world).len(), 1);
    wait_for_drill(&mut world);
}

#[test]
fn the_removal_of_a_region_does_not_reduce_the_counts_of_a_drill() {
    let mut world = start_world(&json!({ "at": "22:30", "percent": 10, "for": "5m" }));
    run_with_traffic(&mut world, 100, (1, 1));
    wait_for_drill(&mut world);
    let name = ResourceName {
        kind: ResourceKind::Node,
        id: "ap-1".to_owned(),
    };
    world.write(CatalogChange::Delete { name }).unwrap();
    run_with_traffic(&mut world, 301, (1, 1));
    let [drill] = &ended_drills(&world)[..] else {
        panic!("{:?}", ended_drills(&world))
    };
    assert!(drill.counts.answers_elsewhere > 29_000, "{drill:?}");
}

#[test]
fn a_region_that_returns_during_a_drill_does_not_add_its_earlier_traffic() {
    let mut world = start_world(&json!({ "at": "22:30", "percent": 10, "for": "5m" }));
    run_with_traffic(&mut world, 100, (1, 1));
    let desired = world.body.desired.clone();
    let name = ResourceName {
        kind: ResourceKind::Node,
        id: "ap-1".to_owned(),
    };
    world.write(CatalogChange::Delete { name }).unwrap();
    wait_for_drill(&mut world);
    world.write(CatalogChange::Apply { desired }).unwrap();
    run_with_traffic(&mut world, 301, (1, 1));
    let [drill] = &ended_drills(&world)[..] else {
        panic!("{:?}", ended_drills(&world))
    };
    assert!((58_000..61_000).contains(&drill.counts.answers_elsewhere), "{drill:?}");
}

#[test]
fn a_drill_without_traffic_is_inconclusive() {
    let mut world = start_world(&nightly_drill());
    wait_for_drill(&mut world);
    world.run(Duration::from_secs(302));
    assert_eq!(outcomes(&world), [DrillOutcome::Inconclusive]);
}

#[test]
fn a_drill_stops_when_other_regions_have_more_errors() {
    let mut world = start_world(&nightly_drill());
    wait_for_drill(&mut world);
    run_with_traffic(&mut world, 60, (10, 10));
    assert_eq!(outcomes(&world), [], "the error rate is the same in both regions");
    run_with_traffic(&mut world, 60, (0, 40));
    assert_eq!(outcomes(&world), [DrillOutcome::Stopped]);
    assert!(world.body.managed.shifts.is_empty());
    let why = &ended_drills(&world)[0].why;
    assert!(
        why.contains("the other regions had more errors") && why.contains("in other regions"),
        "{why}"
    );
    world.run(Duration::from_secs(3_600));
    assert_eq!(outcomes(&world).len(), 1, "the drill ran again in the same night");
}

#[test]
fn a_drill_stops_when_any_region_is_lost() {
    for (dead_addresses, shifted) in [
        (&["192.0.2.3:80"][..], Some("eu")),
        (&["192.0.2.1:80", "192.0.2.2:80"], Some("us")),
        (&["192.0.2.4:80"], Some("ap")),
        (&["192.0.2.1:80"], None),
    ] {
        let mut world = start_world(&nightly_drill());
        wait_for_drill(&mut world);
        world
            .dead
            .extend(dead_addresses.iter().map(|address| (*address).to_owned()));
        world.run(Duration::from_secs(1));
        match shifted {
            Some(shifted) => {
                assert_eq!(outcomes(&world), [DrillOutcome::Stopped], "{dead_addresses:?}");
                world.run(Duration::from_secs(20));
                let shifts: Vec<_> = world
                    .body
                    .managed
                    .shifts
                    .iter()
                    .map(|(name, shift)| (name.as_str(), shift.kind))
                    .collect();
                assert_eq!(shifts, [(shifted, ShiftKind::Lost)], "{dead_addresses:?}");
            }
            None => assert_eq!(outcomes(&world), [], "a region with half of its nodes is not lost"),
        }
    }
}

#[test]
fn a_blocked_drill_starts_late_or_is_skipped_with_the_reason() {
    let mut late = start_world(&nightly_drill());
    late.dead.insert("192.0.2.3:80".to_owned());
    late.run(Duration::from_secs(1_020));
    // Region `eu` stays shifted until it was healthy for 300 s and got its traffic back in four steps.
    late.dead.clear();
    late.run(Duration::from_secs(420));
    assert_eq!(outcomes(&late), []);
    wait_for_any_drill(&mut late);

    let mut skipped = start_world(&nightly_drill());
    skipped.dead.insert("192.0.2.3:80".to_owned());
    skipped.run(Duration::from_secs(1_000 + 905));
    let [drill] = &ended_drills(&skipped)[..] else {
        panic!("{:?}", ended_drills(&skipped))
    };
    assert_eq!(drill.outcome, DrillOutcome::Skipped);
    assert!(drill.why.contains("region \"eu\""), "{}", drill.why);
    assert!(drill.begun.is_none() && drill.by.is_empty());
    skipped.dead.clear();
    skipped.run(Duration::from_secs(600));
    skipped.pass(Duration::from_secs(3_600));
    skipped.run(Duration::from_secs(60));
    assert_eq!(outcomes(&skipped).len(), 1, "the next drill is due tomorrow");
}

/// Waits for the start of a drill, with or without other shifts.
fn wait_for_any_drill(world: &mut World) {
    world.until("a drill runs", |world| {
        world
            .body
            .managed
            .shifts
            .values()
            .any(|shift| shift.kind == ShiftKind::Drill)
    });
}

#[test]
fn a_new_leader_finishes_a_running_drill_and_starts_no_other() {
    let mut world = start_world(&nightly_drill());
    wait_for_drill(&mut world);
    run_with_traffic(&mut world, 100, (0, 0));
    world.elect();
    run_with_traffic(&mut world, 205, (0, 0));
    assert_eq!(outcomes(&world), [DrillOutcome::Passed]);
    world.elect();
    world.run(Duration::from_secs(600));
    assert_eq!(outcomes(&world).len(), 1);
}

#[test]
fn an_operator_can_start_and_stop_a_drill() {
    let mut world = start_world(&json!({ "at": "03:00" }));
    let manual_drill = |region: &str, percent: u8| {
        CatalogChange::Drill(DrillChange::Begin {
            region: region.parse().unwrap(),
            to: None,
            percent,
            duration_ms: 60_000,
            scheduled_ms: None,
        })
    };
    world.write(manual_drill("eu", 10)).unwrap();
    for (region, percent, reason) in [("us", 10, "shifted"), ("us", 0, "shifted"), ("mars", 10, "no region")] {
        let error = world.write(manual_drill(region, percent)).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    run_with_traffic(&mut world, 61, (0, 0));
    assert_eq!(outcomes(&world), [DrillOutcome::Passed]);
    for percent in [0, 51, 255] {
        let error = world.write(manual_drill("eu", percent)).unwrap_err();
        assert!(error.contains("1 to 50"), "{error}");
    }
    world.write(manual_drill("us", 50)).unwrap();
    world
        .write(CatalogChange::Shift(ShiftChange::End {
            region: "us".parse().unwrap(),
            begun: None,
        }))
        .unwrap();
    let drills = ended_drills(&world);
    assert_eq!(drills[1].outcome, DrillOutcome::Stopped);
    assert!(drills[1].why.contains("operator"), "{}", drills[1].why);
}

#[test]
fn an_operator_shift_replaces_a_drill() {
    let mut world = start_world(&nightly_drill());
    wait_for_drill(&mut world);
    let begin = ShiftChange::Begin {
        region: "us".parse().unwrap(),
        kind: ShiftKind::Operator,
        to: None,
        stays_percent: 0,
        duration_ms: Some(60_000),
        why: "maintenance".to_owned(),
    };
    world.write(CatalogChange::Shift(begin)).unwrap();
    world.run(Duration::from_secs(10));
    assert_eq!(outcomes(&world), [DrillOutcome::Stopped]);
    assert_eq!(
        world.body.managed.shifts.first_key_value().unwrap().1.kind,
        ShiftKind::Operator
    );
}

#[test]
fn a_manual_drill_that_outlasts_the_next_scheduled_one_is_reported() {
    let mut world = start_world(&nightly_drill());
    world.pass(Duration::from_secs(980));
    let manual_drill = DrillChange::Begin {
        region: "us".parse().unwrap(),
        to: None,
        percent: 10,
        duration_ms: 3_600_000,
        scheduled_ms: None,
    };
    world.write(CatalogChange::Drill(manual_drill)).unwrap();
    run_with_traffic(&mut world, 1_900, (0, 0));
    assert_eq!(outcomes(&world), []);
    world
        .write(CatalogChange::Shift(ShiftChange::End {
            region: "us".parse().unwrap(),
            begun: None,
        }))
        .unwrap();
    run_with_traffic(&mut world, 10, (0, 0));
    assert_eq!(outcomes(&world), [DrillOutcome::Stopped]);
}
