//! The problems that follow the move of a failed node, and their end.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use serde_json::{Value, json};

use super::world::{World, node};
use crate::failover::operation::OperationAction;
use crate::problems::ProblemCode::{NoSpareServer, ServerDown};
use crate::problems::Severity::{Notice, Warning};
use crate::problems::{Problem, ProblemCode, Severity, server_problems};

const FIRST_ADDRESS: &str = "192.0.2.1:80";

/// Returns a catalog with the servers `s-N`, and a node on each server in `used`.
fn catalog(driver: &str, servers: &[u8], used: &[u8]) -> Value {
    let server = |n: &u8| json!({ "id": format!("s-{n}"), "region": "us", "address": format!("192.0.2.{n}:80") });
    let mut nodes = Vec::new();
    for (index, n) in used.iter().enumerate() {
        let mut node = server(n);
        node["server"] = node["id"].take();
        node["id"] = json!(format!("us-{}", index + 1));
        nodes.push(node);
    }
    json!({
        "pool": [{ "name": "app", "failover": { "driver": driver }, "node": nodes }],
        "server": Vec::from_iter(servers.iter().map(server)),
    })
}

fn after_failure(catalog: &Value) -> World {
    let mut world = World::new(catalog);
    world.dead.insert(FIRST_ADDRESS.to_owned());
    world.until("the node is moved", |world| !world.body.managed.attempts.is_empty());
    world
}

fn problems(world: &World) -> Vec<Problem> {
    server_problems(&world.catalog, &world.body.managed, &world.own_region, world.wall_ms)
}

fn codes(world: &World) -> Vec<(ProblemCode, Severity)> {
    problems(world)
        .iter()
        .map(|problem| (problem.code, problem.severity))
        .collect()
}

#[test]
fn a_server_is_down_until_it_passes_a_probe_of_any_leader() {
    for (driver, interval_s, probes) in [("static", 5, 21), ("vpn", 60, 2)] {
        let mut world = after_failure(&catalog(driver, &[1, 2], &[1]));
        world.run(Duration::from_secs(122));
        assert_eq!(world.recovery_probes, probes, "{driver}");

        world.elect();
        world.run(Duration::from_secs(30));
        assert_eq!(codes(&world), [(ServerDown, Warning), (NoSpareServer, Warning)]);
        let found = problems(&world);
        assert!(
            found[0]
                .message
                .starts_with("Node us-1 of pool app failed on server s-1, and was moved to s-2.")
        );
        assert!(found.iter().all(|problem| problem.of == ["s-1"]), "{found:?}");

        world.dead.clear();
        world.run(Duration::from_secs(interval_s + 1));
        assert_eq!(codes(&world), [], "{driver}");
    }
}

#[test]
fn a_move_is_reported_even_if_the_server_is_back_at_once() {
    let mut world = after_failure(&catalog("static", &[1, 2, 3], &[1]));
    world.dead.clear();
    world.run(Duration::from_secs(19));
    assert_eq!(codes(&world), [(ServerDown, Warning)]);
    world.run(Duration::from_secs(2));
    assert_eq!(codes(&world), []);
}

#[test]
fn a_move_is_reported_even_if_the_node_had_no_server() {
    let mut desired = catalog("static", &[2], &[1]);
    desired["pool"][0]["node"][0].as_object_mut().unwrap().remove("server");
    let mut world = after_failure(&desired);
    world.run(Duration::from_secs(19));
    assert_eq!(
        problems(&world)[0].message,
        "Node us-1 of pool app failed, and was moved to server s-2."
    );
    world.run(Duration::from_secs(2));
    assert_eq!(codes(&world), [(NoSpareServer, Warning)]);
}

#[test]
fn a_removed_server_is_no_longer_down() {
    let mut world = after_failure(&catalog("static", &[1, 2], &[1]));
    world.run(Duration::from_secs(30));
    let desired = catalog("static", &[2], &[2]).as_object().cloned().unwrap();
    world.write(CatalogChange::Apply { desired }).unwrap();
    assert_eq!(codes(&world), [(NoSpareServer, Notice)]);
    world.run(Duration::from_secs(6));
    assert_eq!(world.body.managed.evacuations, []);
}

#[test]
fn only_a_driver_can_move_a_node_to_the_server_of_its_neighbor() {
    assert_eq!(codes(&World::new(&catalog("vpn", &[1, 2], &[1, 2]))), []);

    let world = World::new(&catalog("static", &[1, 2], &[1, 2]));
    assert_eq!(codes(&world), [(NoSpareServer, Notice)]);
    assert_eq!(problems(&world)[0].health, None);
}

#[test]
fn the_actions_of_an_operator_cause_no_warning() {
    let mut world = World::new(&catalog("static", &[1, 2], &[1]));
    world.operate(OperationAction::Move {
        node: node("us-1"),
        to: None,
        mode: None,
        ignores_limits: false,
    });
    world.until("the node is moved", |world| !world.body.managed.attempts.is_empty());
    assert_eq!(codes(&world), []);

    let blacklist = CatalogChange::Blacklist {
        server: "s-1".parse().unwrap(),
        duration_ms: None,
        reason: String::new(),
    };
    world.write(blacklist).unwrap();
    assert_eq!(codes(&world), [(NoSpareServer, Notice)]);
}

#[test]
fn a_pool_with_its_own_alerts_has_its_own_problem() {
    let mut desired = catalog("static", &[1, 2], &[1]);
    assert_eq!(problems(&after_failure(&desired))[0].key(), "server_down:us");

    desired["pool"][0]["alerts"] = json!({ "lasts_for": "1m" });
    assert_eq!(problems(&after_failure(&desired))[0].key(), "server_down:app:us");
}
