//! Retirements of machines whose drivers run nodes, and of machines that come back.

use std::net::SocketAddr;

use cluster_tests::node::TestNode;
use cluster_tests::wait::wait_until;
use serde_json::Value;

use super::APPLIED;
use super::machine::Machine;

/// Starts a peer whose driver claims to start each node at this address.
fn install_with_driver(number: usize, node: SocketAddr) -> Machine {
    let script = format!(r#"if grep -q '"action": *"start"'; then echo '{{"address": "{node}"}}'; fi"#);
    let driver = format!("[[driver]]\nname = 'run'\ntype = 'exec'\ncommand = ['/bin/sh', '-c', {script:?}]\n");
    Machine::install(number, &(driver + APPLIED))
}

fn scaled_pool(max_nodes: u32) -> String {
    format!(
        r#"[[pool]]
name = "web"
health.interval = "200ms"
scaling = {{ driver = "run", regions = ["default"], min_nodes = 1, max_nodes = {max_nodes} }}
"#
    )
}

fn items(machine: &Machine, path: &str) -> Vec<Value> {
    machine.get(path)["items"].as_array().cloned().unwrap_or_default()
}

fn wait_for_only_node(machine: &Machine, address: SocketAddr) {
    wait_until("the node", || {
        let nodes = items(machine, "/api/v1/nodes");
        nodes.len() == 1 && nodes[0]["address"] == address.to_string() && nodes[0]["state"]["verdict"] == "up"
    });
}

#[test]
fn the_node_of_a_retired_peer_stops_only_after_another_one_works() {
    let [old, new] = ["old", "new"].map(TestNode::start);
    let first = install_with_driver(1, old.address());
    first.apply(&scaled_pool(1));
    wait_for_only_node(&first, old.address());
    let second = install_with_driver(2, new.address());
    second.join(&first.invite(), &[]).unwrap();

    let refused = second.run(&["retire", "lb-1", "--yes"], "").unwrap_err();
    assert!(refused.contains("it is the only working node"), "{refused}");
    wait_for_only_node(&second, old.address());

    second.apply(&scaled_pool(2));
    second.run(&["retire", "lb-1", "--yes"], "").unwrap();
    wait_for_only_node(&second, new.address());
    assert_eq!(second.electors(), ["lb-2"]);
}

#[test]
fn a_retired_peer_that_starts_again_is_missed_when_it_dies() {
    let [first, mut second] = [1, 2].map(|number| Machine::install(number, APPLIED));
    second.join(&first.invite(), &[]).unwrap();
    first.run(&["retire", "lb-2", "--yes"], "").unwrap();
    let peers = first.run(&["peers"], "").unwrap();
    assert!(peers.contains("alive, retired"), "{peers}");

    second.start();
    wait_until("the removal of the retirement", || {
        let entry = std::fs::read(first.path("data/secrets/retired.lb-2.json")).unwrap_or_default();
        serde_json::from_slice::<Value>(&entry).is_ok_and(|entry| entry["value"] == "")
    });
    second.kill();
    wait_until("the problem", || {
        items(&first, "/api/v1/problems")
            .iter()
            .any(|problem| problem["code"] == "peers_missing")
    });
}
