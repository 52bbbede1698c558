//! Tests a witness, which votes and has no listeners: its settings file has only `[cluster]`. Also tests a new peer
//! without pools, which takes those of the cluster.

use std::net::SocketAddr;

use cluster_tests::peer::Peer;
use cluster_tests::ports;
use cluster_tests::wait::wait_until;
use serde_json::json;

/// Number of new clusters. If the file of the witness counted as much as others, one in three would start with it.
const CLUSTERS: usize = 3;

fn settings(id: &str, listen: SocketAddr, seed: SocketAddr, serves: &str) -> String {
    format!(
        r#"
        [peer]
        id = "{id}"

        [api]
        listen = "127.0.0.1:0"

        [cluster]
        listen = "{listen}"
        preset = "wan"
        seeds = ["{seed}"]
        electors = ["a", "b", "w"]
        {serves}
        "#
    )
}

const LISTENS: &str = r#"
    [[listener]]
    name = "web"
    listen = "127.0.0.1:0"
    protocol = "http"
    pool = "web"
    "#;
const POOL: &str = r#"
    [[pool]]
    name = "web"
    health = { type = "none" }
    node = [{ id = "web-1", address = "127.0.0.1:9" }]
    "#;

#[test]
fn a_new_cluster_takes_its_catalog_from_a_serving_peer_and_the_witness_votes() {
    std::thread::scope(|scope| (0..CLUSTERS).for_each(|_| drop(scope.spawn(run_cluster))));
}

fn run_cluster() {
    let listener_and_pool = format!("{LISTENS}{POOL}");
    let seed = ports::free();
    let witness = Peer::start_file(&settings("w", ports::free(), seed, ""), &[]);
    let mut others = vec![
        Peer::start_file(&settings("a", seed, seed, &listener_and_pool), &[]),
        Peer::start_file(&settings("b", ports::free(), seed, &listener_and_pool), &[]),
    ];
    let catalog = |peer: &Peer| peer.json("/api/v1/catalog");
    wait_until("the first catalog at all peers", || {
        others
            .iter()
            .chain([&witness])
            .all(|peer| catalog(peer)["source"] == "cluster")
    });
    assert_eq!(catalog(&witness)["desired"]["pool"][0]["name"], "web");
    let new_peer = Peer::start_file(&settings("n", ports::free(), seed, LISTENS), &[]);
    wait_until("a new peer without pools to have those of the cluster", || {
        catalog(&new_peer)["source"] == "cluster" && new_peer.json("/api/v1/pools/web")["listeners"] == json!(["web"])
    });

    others.remove(0).process().kill();
    wait_until("the witness and the remaining peer to agree on a leader", || {
        let leader = |peer: &Peer| peer.json("/api/v1/leader")["leader"]["id"].clone();
        let leader_id = leader(&witness);
        leader_id == leader(&others[0]) && (leader_id == json!("b") || leader_id == json!("w"))
    });
}
