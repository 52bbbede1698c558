//! Tests that a node moves only to servers of its own application, and that catalogs which leave that unclear are found.

use std::time::Duration;

use evenkeel_cluster::catalog::find_unclear_spares;
use serde_json::{Value, json};

use super::world::World;

/// Returns a catalog with the pools `wiki` and `crm`, each with a node and a spare. The spare of `crm` is listed first.
fn two_applications() -> Value {
    let server = |id: &str, host: u8| json!({ "id": id, "region": "us", "address": format!("192.0.2.{host}:80") });
    let pool = |name: &str, host: u8| {
        let address = format!("192.0.2.{host}:80");
        let node = json!({ "id": name, "region": "us", "address": address, "server": format!("{name}-a") });
        json!({ "name": name, "failover": { "cooldown": "0s" }, "node": [node] })
    };
    json!({
        "pool": [pool("wiki", 3), pool("crm", 1)],
        "server": [server("crm-a", 1), server("crm-b", 2), server("wiki-a", 3), server("wiki-b", 4)],
    })
}

/// Lets the first server of `wiki` fail. Returns the server of its node afterwards, and the identities of the hazards.
fn fail_wiki(catalog: &Value) -> (String, Vec<String>) {
    let mut world = World::new(catalog);
    let hazards = find_unclear_spares(&world.catalog);
    world.dead.insert("192.0.2.3:80".to_owned());
    world.run(Duration::from_secs(20));
    let server = world.server("wiki").unwrap().to_string();
    (server, hazards.into_iter().map(|hazard| hazard.identity).collect())
}

#[test]
fn no_node_moves_to_a_spare_that_may_run_another_application() {
    let mut catalog = two_applications();
    let (server, hazards) = fail_wiki(&catalog);
    assert_eq!(server, "wiki-a");
    assert_eq!(hazards, ["wiki in us", "crm in us"]);

    // A pool without failover may have spares too, for a move by hand.
    catalog["pool"][1].as_object_mut().unwrap().remove("failover");
    assert_eq!(
        fail_wiki(&catalog),
        ("wiki-a".to_owned(), vec!["wiki in us".to_owned()])
    );
}

#[test]
fn a_node_moves_to_a_spare_that_names_its_pool_and_back() {
    let mut catalog = two_applications();
    catalog["server"][1]["pools"] = json!(["crm"]);
    assert_eq!(fail_wiki(&catalog).1.len(), 2, "the other spare is still unclear");
    catalog["server"][3]["pools"] = json!(["wiki"]);
    assert_eq!(fail_wiki(&catalog), ("wiki-b".to_owned(), vec![]));

    let mut world = World::new(&catalog);
    for (failed, next) in [("192.0.2.3:80", "wiki-b"), ("192.0.2.4:80", "wiki-a")] {
        world.dead = [failed.to_owned()].into();
        world.run(Duration::from_secs(20));
        assert_eq!(world.server("wiki").unwrap().as_str(), next);
    }
}

#[test]
fn no_node_moves_to_the_address_of_another_pool_that_uses_no_servers() {
    let mut catalog = two_applications();
    catalog["pool"][1] = json!({ "name": "crm", "node": [{ "id": "crm", "address": "192.0.2.1:80" }] });
    catalog["server"].as_array_mut().unwrap().remove(1);
    assert_eq!(fail_wiki(&catalog), ("wiki-b".to_owned(), vec![]));
}

#[test]
fn pools_with_different_ports_share_servers_without_a_port() {
    let mut catalog = two_applications();
    for (at, host) in (1..=4).enumerate() {
        catalog["server"][at]["address"] = json!(format!("192.0.2.{host}"));
    }
    assert_eq!(fail_wiki(&catalog).0, "wiki-a");
    catalog["pool"][1]["node"][0]["address"] = json!("192.0.2.1:81");
    assert_eq!(fail_wiki(&catalog), ("crm-b".to_owned(), vec![]));
}

#[test]
fn servers_without_pools_are_left_to_drivers() {
    let mut catalog = two_applications();
    catalog["pool"][1]["failover"]["driver"] = json!("vpn");
    assert_eq!(
        fail_wiki(&catalog),
        ("wiki-a".to_owned(), vec!["wiki in us".to_owned()])
    );
    catalog["server"][2]["pools"] = json!(["wiki"]);
    catalog["server"][3]["pools"] = json!(["wiki"]);
    assert_eq!(fail_wiki(&catalog), ("wiki-b".to_owned(), vec![]));

    catalog["server"].as_array_mut().unwrap().remove(1);
    let mut world = World::new(&catalog);
    world.dead.insert("192.0.2.1:80".to_owned());
    world.run(Duration::from_secs(20));
    assert_eq!(world.hand.effects.len(), 0, "a driver gets no server of another pool");
}
