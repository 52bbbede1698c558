//! Nodes run in their own region, even if users change the region of a server later.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogChange;
use evenkeel_core::model::{EventKind, PlanOutcome, RegionName};
use serde_json::json;

use super::moves::{outcomes, start_world};
use super::world::{World, node};
use crate::failover::operation::{ManualOperation, OperationAction, OperationError, OperationResponse};

const MISPLACED: &str = "server \"s-3\" is in region \"uk\", and the node in region \"us\"";

/// Changes the region of the server at this place of the settings.
fn set_server_region(world: &mut World, server: usize, region: &str) {
    let mut desired = world.body.desired.clone();
    desired["server"][server]["region"] = json!(region);
    world.write(CatalogChange::Apply { desired }).unwrap();
}

fn region(world: &World, id: &str) -> String {
    let catalog = world.body.resolve().unwrap().catalog;
    let (_, found) = catalog.nodes().find(|(_, of)| of.id == node(id)).unwrap();
    found.region.as_ref().unwrap().to_string()
}

/// A pool that needs two nodes in the US, and has one. The settings have no server, and the peer with the driver is in
/// Singapore.
fn start_world_without_servers() -> World {
    let scaling = json!({ "driver": "vpn", "min_nodes": 2 });
    let node = json!({ "id": "us-1", "address": "192.0.2.1:80", "region": "us" });
    let mut world = World::new(&json!({ "pool": [{ "name": "exits", "scaling": scaling, "node": [node] }] }));
    world.executor_region = "sg".parse().unwrap();
    world
}

#[test]
fn a_peer_of_another_region_starts_no_node_without_a_server() {
    let mut world = start_world_without_servers();
    world.run(Duration::from_secs(60));
    let refusals = world.refusals();
    let [(constraint, reason)] = &refusals[..] else {
        panic!("{refusals:?}")
    };
    assert_eq!(constraint, "executor_in_region");
    assert!(
        reason.starts_with("region \"us\" has no [[server]], and all peers with a working driver"),
        "{reason}"
    );
    for evidence in [None, Some("too many connections".to_owned())] {
        let what = OperationAction::Scale {
            pool: "exits".parse().unwrap(),
            region: "us".parse().unwrap(),
            up: true,
        };
        world.ask_operation(ManualOperation {
            what,
            by: String::new(),
            evidence,
        });
        let Some(OperationResponse::Refused(OperationError::Against { constraint, .. })) = world.replies.pop() else {
            panic!("a peer in Singapore starts a node for the US")
        };
        assert_eq!(constraint, "executor_in_region");
    }
    assert!(world.hand.starts.is_empty());

    world.executor_region = "us".parse().unwrap();
    world.until("a peer of the region starts a node", |world| {
        world.body.managed.started.len() == 1
    });
}

#[test]
fn a_peer_without_a_region_starts_nodes_of_all_regions() {
    let mut world = start_world_without_servers();
    world.executor_region = RegionName::default();
    world.until("a node is started", |world| world.body.managed.started.len() == 1);
}

/// Programs, and containers that connect to a VPN server of the region.
#[test]
fn a_driver_that_considers_the_region_starts_nodes_of_all_regions() {
    let mut world = start_world_without_servers();
    world.ignores_regions = false;
    world.until("a node is started", |world| world.body.managed.started.len() == 1);
}

#[test]
fn a_peer_of_another_region_starts_a_node_that_uses_a_server() {
    let mut world = start_world_without_servers();
    let mut desired = world.body.desired.clone();
    desired.insert(
        "server".to_owned(),
        json!([{ "id": "s-1", "region": "us", "address": "192.0.2.9:80" }]),
    );
    world.write(CatalogChange::Apply { desired }).unwrap();
    world.until("a node is started", |world| world.body.managed.started.len() == 1);
    let started = world.body.managed.started.values().next().unwrap();
    assert_eq!(started.server.as_ref().unwrap().as_str(), "s-1");
}

/// Starts a world in which a driver has moved a node to server `s-3`.
fn start_world_with_moved_node() -> World {
    let mut world = start_world(&json!({ "driver": "vpn", "cooldown": "0s" }));
    world.dead.insert("192.0.2.1:80".to_owned());
    world.until("the node is moved", |world| outcomes(world) == [PlanOutcome::Done]);
    assert_eq!(
        (world.server("us-1").unwrap().as_str(), region(&world, "us-1").as_str()),
        ("s-3", "us")
    );
    world
}

#[test]
fn a_moved_node_returns_from_a_server_that_users_put_in_another_region() {
    let mut world = start_world_with_moved_node();
    set_server_region(&mut world, 2, "uk");
    assert_eq!(
        region(&world, "us-1"),
        "uk",
        "the requests of the node leave from there"
    );
    world.until("the node is moved again", |world| {
        outcomes(world) == [PlanOutcome::Done; 2]
    });
    assert_eq!(
        (world.server("us-1").unwrap().as_str(), region(&world, "us-1").as_str()),
        ("s-4", "us")
    );
    let plan = &world.body.managed.attempts[1].plan;
    assert_eq!(
        (plan.trigger.as_str(), plan.evidence.as_str()),
        ("server_region", MISPLACED)
    );
}

#[test]
fn a_moved_node_serves_the_region_of_its_server_while_its_own_region_has_no_other_one() {
    let mut world = start_world_with_moved_node();
    for server in ["s-1", "s-2", "s-4"] {
        let server = server.parse().unwrap();
        world
            .write(CatalogChange::Blacklist {
                server,
                duration_ms: None,
                reason: String::new(),
            })
            .unwrap();
    }
    set_server_region(&mut world, 2, "uk");
    world.run(Duration::from_secs(60));
    assert_eq!(region(&world, "us-1"), "uk");
    let refused = world.happened.iter().find_map(|happened| match happened {
        EventKind::PlanRefused {
            constraint, evidence, ..
        } => Some((constraint.as_str(), evidence.as_str())),
        _ => None,
    });
    assert_eq!(refused, Some(("candidates", MISPLACED)));

    set_server_region(&mut world, 2, "us");
    assert_eq!(region(&world, "us-1"), "us");
    world.run(Duration::from_secs(60));
    assert_eq!(outcomes(&world), [PlanOutcome::Done], "the node moved without a reason");
}

/// Starts a world in which scaling has started a node on server `s-1`. Returns its id, too.
fn start_world_with_started_node() -> (World, String) {
    let server = |id: &str, address: &str| json!({ "id": id, "region": "us", "address": address });
    let scaling = json!({ "driver": "vpn", "regions": ["us"], "min_nodes": 1 });
    let mut world = World::new(&json!({
        "pool": [{ "name": "exits", "scaling": scaling }],
        "server": [server("s-1", "192.0.2.1:80"), server("s-2", "192.0.2.2:80")],
    }));
    world.until("a node is started", |world| world.body.managed.started.len() == 1);
    let started = world.node_ids().remove(0);
    assert_eq!(
        (
            world.server(&started).unwrap().as_str(),
            region(&world, &started).as_str()
        ),
        ("s-1", "us")
    );
    (world, started)
}

#[test]
fn a_started_node_is_replaced_if_users_put_its_server_in_another_region() {
    let (mut world, first) = start_world_with_started_node();
    set_server_region(&mut world, 0, "uk");
    assert_eq!(
        region(&world, &first),
        "uk",
        "the requests of the node leave from there"
    );
    world.until("the node is replaced", |world| {
        outcomes(world) == [PlanOutcome::Done; 3]
    });
    let plans = world.body.managed.attempts.iter().map(|attempt| &attempt.plan);
    let plans: Vec<(&str, &str)> = plans.map(|plan| (plan.kind.name(), plan.region.as_str())).collect();
    assert_eq!(plans, [("start", "us"), ("stop", "uk"), ("start", "us")]);
    let second = world.node_ids().remove(0);
    assert_eq!(
        (
            world.server(&second).unwrap().as_str(),
            region(&world, &second).as_str()
        ),
        ("s-2", "us")
    );
}

#[test]
fn a_started_node_stays_if_users_rename_its_region() {
    let (mut world, started) = start_world_with_started_node();
    let mut desired = world.body.desired.clone();
    desired["pool"][0]["scaling"]["regions"] = json!(["us-east"]);
    for server in desired["server"].as_array_mut().unwrap() {
        server["region"] = json!("us-east");
    }
    world.write(CatalogChange::Apply { desired }).unwrap();
    assert_eq!(region(&world, &started), "us-east");
    world.run(Duration::from_secs(120));
    assert_eq!(
        (outcomes(&world), world.node_ids()),
        (vec![PlanOutcome::Done], vec![started])
    );
}
