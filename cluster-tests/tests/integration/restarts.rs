//! Starts of a peer: its first requests go only to nodes that may get them.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use cluster_tests::api::Request;
use cluster_tests::binary;
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::peer::write_settings;
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use rustix::process::Signal;
use serde_json::json;

/// A DNS query for the IPv4 addresses of `web.example` (RFC 1035 section 4.1).
const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x07example\0\0\x01\0\x01";

#[test]
#[ignore = "system: needs root"]
fn the_first_requests_of_a_peer_avoid_nodes_that_are_down_or_drained() {
    let health = "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"3s\", rise = 1, fall = 2 }";
    let shape = Shape {
        peers: 3,
        nodes: 3,
        preset: "lan",
        health: Some(health),
    };
    let mut cluster = Cluster::start(shape);
    cluster.wait_for_agreement(WAIT_TIMEOUT);

    // The third peer does not run meanwhile, so its data folder has the catalog from before the drain.
    cluster.kill_peer(2);
    let drained = cluster.send(0, &Request::write("POST", "/api/v1/nodes/web-2/drain", json!({})));
    assert_eq!(drained.status, 200, "{}", drained.json);
    cluster.kill_node(2);
    wait_until("the killed node to be down", || cluster.node_state_at(0, 2).0 == "down");

    let starting = cluster.start_peer(2);
    let address = cluster.traffic(2);
    let outcomes = cluster.client().within(|| {
        wait_until("the listener of the peer", || RawClient::try_connect(address).is_ok());
        let load = Load::start(&Plan::busy(address, 8));
        load.wait_for_count(1_000);
        load.stop()
    });
    cluster.await_peer(2, starting);
    assert_eq!(failures(&outcomes, 5), [""; 0]);
    assert!(outcomes.iter().all(|outcome| outcome.node() == Some("web-1")));
    // The peer would send a failed request to another node, so the responses alone prove nothing.
    for node in ["web-2", "web-3"] {
        let totals = &cluster.json(2, &format!("/api/v1/nodes/{node}"))["totals"];
        assert_eq!(
            (&totals["requests"], &totals["connect_failures"]),
            (&json!(0), &json!(0)),
            "{node}"
        );
    }
}

#[test]
fn the_first_dns_answer_of_a_peer_has_no_node_that_is_down() {
    let node = TestNode::start("a");
    // It lets the peer wait as long as it ever does. Nothing listens at the third address.
    let silent_node = TcpListener::bind("127.0.0.2:0").expect("a free port");
    let nodes = [
        node.address(),
        silent_node.local_addr().unwrap(),
        SocketAddr::from(([127, 0, 0, 3], 1)),
    ];
    let settings = Settings::default()
        .serve("http", Pool::new("web").nodes(nodes))
        .evenkeel_toml();
    let dns = r#"
        [dns]
        listen = "127.0.0.1:0"

        [[dns.name]]
        name = "web.example"
        pool = "web"
        count = 3
        "#;
    let folder = tempfile::tempdir().unwrap();
    let file = write_settings(folder.path(), &format!("{settings}{dns}"));
    let spawn = Spawn::new("evenkeel", &binary::evenkeel(), Signal::KILL)
        .arg("run")
        .arg("--config")
        .arg(file);
    let mut peer = spawn.start(folder);
    let server: SocketAddr = peer.wait_log("the address of the DNS server", WAIT_TIMEOUT, |log| {
        log.lines().find_map(|line| line.strip_prefix("dns ")?.parse().ok())
    });

    let client = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    client.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    client.send_to(QUERY, server).unwrap();
    let mut response = [0; 512];
    let length = client.recv(&mut response).expect("an answer");
    let has_address = |last: u8| response[..length].windows(4).any(|bytes| bytes == [127, 0, 0, last]);
    assert!(has_address(1) && !has_address(3), "{:?}", &response[..length]);
}
