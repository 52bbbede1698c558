use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, ShiftChange};
use evenkeel_core::model::{EventKind, Node, Pool, RegionName, ShiftKind};
use serde_json::json;

use super::world::World;
use crate::failover::can_shift;

fn start_world() -> World {
    let node = |id: &str, region: &str, ip: &str| json!({ "id": id, "address": format!("{ip}:80"), "region": region });
    World::new(&json!({
        "pool": [{
            "name": "web",
            "node": [node("us-1", "us", "192.0.2.1"), node("us-2", "us", "192.0.2.2"), node("eu-1", "eu", "192.0.2.3")],
        }],
    }))
}

fn set_lost(world: &mut World, is_lost: bool) {
    for address in ["192.0.2.1:80", "192.0.2.2:80"] {
        if is_lost {
            world.dead.insert(address.to_owned());
        } else {
            world.dead.remove(address);
        }
    }
}

/// The shift events: the change, the percentage of traffic that stays in the region, and the second.
fn shift_events(world: &World) -> Vec<(&'static str, u8, u64)> {
    let shift_event = |event: &evenkeel_core::model::Event| {
        let shift = match &event.happened {
            EventKind::ShiftBegun(shift) => ("begun", shift.stays_percent),
            EventKind::ShiftTurned(shift) => ("turned", shift.stays_percent),
            EventKind::ShiftEnded(_) => ("ended", 100),
            _ => return None,
        };
        Some((shift.0, shift.1, (event.at_ms - 1_700_000_000_000) / 1_000))
    };
    world.events.iter().filter_map(shift_event).collect()
}

#[test]
fn a_flapping_region_is_shifted_once() {
    let mut world = start_world();
    for round in 0..30 {
        set_lost(&mut world, round % 2 == 0);
        world.run(Duration::from_secs(20));
    }
    let events = shift_events(&world);
    assert_eq!(events, [("begun", 0, 15)], "{events:?}");
}

#[test]
fn a_short_outage_or_the_loss_of_all_regions_causes_no_shift() {
    let mut world = start_world();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(14));
    set_lost(&mut world, false);
    world.run(Duration::from_secs(60));
    assert_eq!(shift_events(&world), []);
    set_lost(&mut world, true);
    world.dead.insert("192.0.2.3:80".to_owned());
    world.run(Duration::from_secs(60));
    assert_eq!(shift_events(&world), [], "no other region can take the traffic");
}

#[test]
fn a_recovered_region_gets_its_traffic_back_in_steps() {
    let mut world = start_world();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(30));
    set_lost(&mut world, false);
    world.run(Duration::from_secs(700));
    assert_eq!(
        shift_events(&world),
        [
            ("begun", 0, 15),
            ("turned", 10, 330),
            ("turned", 25, 390),
            ("turned", 50, 450),
            ("turned", 100, 510),
            ("ended", 100, 570)
        ]
    );
    assert!(world.body.managed.shifts.is_empty());
}

#[test]
fn errors_during_recovery_shift_the_region_again() {
    let mut world = start_world();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(30));
    set_lost(&mut world, false);
    world.run(Duration::from_secs(370));
    // A quarter of the traffic is back, and every fifth response is an error; the other region has no errors.
    for second in 0..10_u64 {
        world.traffic.insert("us".to_owned(), (second * 20, second * 4));
        world.traffic.insert("eu".to_owned(), (second * 200, 0));
        world.run(Duration::from_secs(1));
    }
    let events = shift_events(&world);
    assert_eq!(
        events.last().map(|(change, stays, _)| (*change, *stays)),
        Some(("turned", 0)),
        "{events:?}"
    );
    let shift = &world.body.managed.shifts[&"us".parse::<RegionName>().unwrap()];
    assert_eq!(shift.taken_back, 1);
    assert!(shift.why.contains("20.0 %"), "{}", shift.why);
    // An error rate that is the same in every region has no effect.
    world.run(Duration::from_secs(300));
    for second in 0..100_u64 {
        world
            .traffic
            .insert("us".to_owned(), (180 + second * 20, 36 + second * 4));
        world
            .traffic
            .insert("eu".to_owned(), (1_800 + second * 200, second * 40));
        world.run(Duration::from_secs(1));
    }
    assert_eq!(
        world.body.managed.shifts[&"us".parse::<RegionName>().unwrap()].taken_back,
        1
    );
    world.until("the shift ends", |world| world.body.managed.shifts.is_empty());
}

#[test]
fn a_second_outage_and_a_leader_change_continue_the_same_shift() {
    let mut world = start_world();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(30));
    set_lost(&mut world, false);
    world.run(Duration::from_secs(310));
    set_lost(&mut world, true);
    world.run(Duration::from_secs(1));
    assert_eq!(shift_events(&world).last().unwrap().1, 0);
    set_lost(&mut world, false);
    world.elect();
    world.until("the shift ends", |world| world.body.managed.shifts.is_empty());
    assert_eq!(
        shift_events(&world)
            .iter()
            .filter(|(change, ..)| *change == "begun")
            .count(),
        1
    );
}

#[test]
fn an_operator_shift_ends_on_time_and_in_steps() {
    let mut world = start_world();
    let begin = ShiftChange::Begin {
        region: "us".parse().unwrap(),
        kind: ShiftKind::Operator,
        to: Some("eu".parse().unwrap()),
        stays_percent: 0,
        duration_ms: Some(3_600_000),
        why: "maintenance".to_owned(),
    };
    world.write(CatalogChange::Shift(begin)).unwrap();
    world.run(Duration::from_secs(3_590));
    assert_eq!(shift_events(&world).len(), 1);
    world.run(Duration::from_secs(300));
    let events = shift_events(&world);
    assert_eq!(
        events.iter().map(|(_, stays, _)| *stays).collect::<Vec<_>>(),
        [0, 10, 25, 50, 100, 100]
    );
    assert!(world.body.managed.shifts.is_empty());
}

fn operator_shift(region: &str) -> CatalogChange {
    CatalogChange::Shift(ShiftChange::Begin {
        region: region.parse().unwrap(),
        kind: ShiftKind::Operator,
        to: None,
        stays_percent: 0,
        duration_ms: Some(3_600_000),
        why: String::new(),
    })
}

#[test]
fn draining_all_nodes_of_a_region_does_not_end_its_shift() {
    let mut world = start_world();
    world.write(operator_shift("us")).unwrap();
    for node in ["us-1", "us-2"] {
        world
            .write(CatalogChange::Drain {
                node: node.parse().unwrap(),
                timeout_ms: None,
            })
            .unwrap();
    }
    world.run(Duration::from_secs(60));
    assert_eq!(shift_events(&world), [("begun", 0, 0)]);
    // The same applies to the shift of a lost region.
    let mut world = start_world();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(20));
    for node in ["us-1", "us-2"] {
        world
            .write(CatalogChange::Drain {
                node: node.parse().unwrap(),
                timeout_ms: None,
            })
            .unwrap();
    }
    world.run(Duration::from_secs(60));
    assert_eq!(shift_events(&world), [("begun", 0, 15)]);
}

#[test]
fn the_shift_of_a_region_with_only_backup_nodes_ends_on_time() {
    let mut world = World::new(&json!({
        "pool": [{
            "name": "web",
            "node": [
                { "id": "us-1", "address": "192.0.2.1:80", "region": "us" },
                { "id": "eu-1", "address": "192.0.2.3:80", "region": "eu", "backup": true },
            ],
        }],
    }));
    world.write(operator_shift("eu")).unwrap();
    world.run(Duration::from_secs(3_590));
    assert_eq!(shift_events(&world), [("begun", 0, 0)]);
    world.run(Duration::from_secs(20));
    assert_eq!(shift_events(&world), [("begun", 0, 0), ("ended", 100, 3_600)]);
}

#[test]
fn nodes_without_a_region_count_toward_the_region_of_the_leader() {
    let mut world = World::new(&json!({
        "pool": [{
            "name": "web",
            "node": [
                { "id": "here", "address": "192.0.2.1:80" },
                { "id": "xx-1", "address": "192.0.2.2:80", "region": "xx" },
                { "id": "eu-1", "address": "192.0.2.3:80", "region": "eu" },
            ],
        }],
    }));
    world.own_region = "us".parse().unwrap();
    world
        .dead
        .extend(["192.0.2.1:80".to_owned(), "192.0.2.2:80".to_owned()]);
    world.run(Duration::from_secs(30));
    let shifted: Vec<&str> = world.body.managed.shifts.keys().map(RegionName::as_str).collect();
    assert_eq!(shifted, ["us", "xx"]);
}

#[test]
fn a_lost_region_does_not_replace_an_operator_shift() {
    let mut world = start_world();
    world.write(operator_shift("us")).unwrap();
    let lost = ShiftChange::Begin {
        region: "us".parse().unwrap(),
        kind: ShiftKind::Lost,
        to: None,
        stays_percent: 0,
        duration_ms: None,
        why: String::new(),
    };
    assert!(
        world
            .write(CatalogChange::Shift(lost))
            .unwrap_err()
            .contains("already shifted")
    );
    assert_eq!(
        world.body.managed.shifts[&"us".parse::<RegionName>().unwrap()].kind,
        ShiftKind::Operator
    );
}

#[test]
fn a_new_leader_ignores_errors_from_before_its_election() {
    let mut world = start_world();
    world.traffic.insert("us".to_owned(), (1_300, 1_250));
    world.traffic.insert("eu".to_owned(), (50_000, 10));
    set_lost(&mut world, true);
    world.run(Duration::from_secs(30));
    set_lost(&mut world, false);
    world.run(Duration::from_secs(310));
    assert_eq!(shift_events(&world).last().unwrap().1, 10);
    world.elect();
    for second in 1..=600_u64 {
        world.traffic.insert("us".to_owned(), (1_300 + second * 20, 1_250));
        world.run(Duration::from_secs(1));
    }
    assert!(world.body.managed.shifts.is_empty(), "{:?}", shift_events(&world));
    assert!(
        shift_events(&world).iter().skip(1).all(|(_, stays, _)| *stays > 0),
        "{:?}",
        shift_events(&world)
    );
}

#[test]
fn a_partial_shift_recovers_in_steps_and_becomes_full_if_the_region_is_lost() {
    let mut world = start_world();
    let partial_shift = |percent: u8| {
        CatalogChange::Shift(ShiftChange::Begin {
            region: "us".parse().unwrap(),
            kind: ShiftKind::Operator,
            to: None,
            stays_percent: 100 - percent,
            duration_ms: Some(400_000),
            why: String::new(),
        })
    };
    world.write(partial_shift(30)).unwrap();
    world.run(Duration::from_secs(600));
    assert_eq!(
        shift_events(&world)
            .iter()
            .map(|(_, stays, _)| *stays)
            .collect::<Vec<_>>(),
        [70, 100, 100]
    );

    let mut world = start_world();
    world.write(partial_shift(30)).unwrap();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(20));
    assert_eq!(
        shift_events(&world)
            .iter()
            .map(|(_, stays, _)| *stays)
            .collect::<Vec<_>>(),
        [70, 0]
    );
    set_lost(&mut world, false);
    world.run(Duration::from_secs(1_000));
    assert_eq!(
        shift_events(&world)
            .iter()
            .map(|(_, stays, _)| *stays)
            .collect::<Vec<_>>(),
        [70, 0, 10, 25, 50, 100, 100]
    );

    // The region fails just before the time of the shift is over.
    let mut world = start_world();
    world.write(partial_shift(30)).unwrap();
    world.run(Duration::from_secs(395));
    set_lost(&mut world, true);
    world.run(Duration::from_secs(20));
    assert_eq!(
        shift_events(&world)
            .iter()
            .map(|(_, stays, _)| *stays)
            .collect::<Vec<_>>(),
        [70, 0]
    );

    // A partial shift by an operator returns no traffic to a lost region.
    let mut world = start_world();
    set_lost(&mut world, true);
    world.run(Duration::from_secs(20));
    world.write(partial_shift(30)).unwrap();
    assert_eq!(world.body.managed.shifts.first_key_value().unwrap().1.stays_percent, 0);
    let kinds: Vec<&str> = shift_events(&world).iter().map(|(kind, ..)| *kind).collect();
    assert_eq!(
        kinds,
        ["begun", "begun"],
        "no event says that the lost region has its traffic back"
    );
}

/// Pool `exits` has nodes in region `us` only, so its clients cannot be served elsewhere.
#[test]
fn a_lost_region_is_not_shifted_if_no_pool_has_nodes_in_another_one() {
    let node = |id: &str, region: &str, ip: &str| json!({ "id": id, "address": format!("{ip}:80"), "region": region });
    let exits = json!({ "name": "exits", "node": [node("us-1", "us", "192.0.2.1"), node("us-2", "us", "192.0.2.2")] });
    let web = json!({ "name": "web", "node": [node("eu-1", "eu", "192.0.2.3")] });
    let mut world = World::new(&json!({ "pool": [exits, web] }));
    set_lost(&mut world, true);
    world.run(Duration::from_secs(600));
    assert_eq!(shift_events(&world), []);
}

#[test]
fn a_region_can_be_shifted_if_a_pool_has_nodes_there_and_elsewhere() {
    let name = |text: &str| text.parse::<RegionName>().unwrap();
    let pool = |regions: &[Option<&str>]| {
        let mut pool = Pool::new("web".parse().unwrap());
        pool.nodes = (1..)
            .zip(regions)
            .map(|(number, region)| {
                let id = format!("web-{number}").parse().unwrap();
                Node {
                    region: region.map(name),
                    ..Node::new(id, "192.0.2.1:80".parse().unwrap())
                }
            })
            .collect();
        pool
    };
    let (us, eu) = (name("us"), name("eu"));
    let can_shift = |pools: &[Pool], peers: &[&RegionName]| can_shift(&us, pools, &peers.iter().copied().collect());
    assert!(can_shift(&[pool(&[Some("us"), Some("eu")])], &[&us]));
    assert!(!can_shift(&[pool(&[Some("us"), Some("us")])], &[&us, &eu]));
    assert!(
        !can_shift(&[pool(&[Some("us")]), pool(&[Some("eu")])], &[&us]),
        "each pool has only one region"
    );
    // A node without a region is in the region of each peer.
    assert!(!can_shift(&[pool(&[None, None])], &[&us, &eu]));
    assert!(!can_shift(&[pool(&[Some("us"), None])], &[&us]));
    assert!(can_shift(&[pool(&[Some("us"), None])], &[&us, &eu]));
}

#[test]
fn a_region_that_was_only_cut_off_gets_its_traffic_back_at_once() {
    // The outage lasts from second 10 to 50. The third report is from before it.
    for (region, (from, to), ends_at) in [
        ("us", (0, 50), 50),
        ("us", (49, 50), 590),
        ("us", (0, 10), 590),
        ("eu", (0, 50), 590),
    ] {
        let mut world = start_world();
        let healthy = world.now + Duration::from_secs(from)..world.now + Duration::from_secs(to);
        world.run(Duration::from_secs(10));
        set_lost(&mut world, true);
        world.run(Duration::from_secs(40));
        set_lost(&mut world, false);
        (world.executor_region, world.executor_region_healthy) = (region.parse().unwrap(), Some(healthy));
        world.run(Duration::from_secs(600));
        let events = shift_events(&world);
        assert_eq!(
            (events[0], events.last()),
            (("begun", 0, 25), Some(&("ended", 100, ends_at))),
            "{region} {to}"
        );
    }
}
