//! The event stream of the API, and rebalancing of open connections.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use cluster_tests::api::{Api, Request};
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use serde_json::{Value, json};

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"2s\", rise = 1, fall = 2 }";

/// A stream of server-sent events from a peer.
struct EventStream(BufReader<TcpStream>);

impl EventStream {
    fn open(api: &Api, query: &str, last: Option<&str>) -> Self {
        let connect = || TcpStream::connect(api.address).expect("the API listens");
        let mut stream = match &api.namespace {
            Some(namespace) => std::thread::scope(|scope| {
                let connecting = scope.spawn(|| {
                    cluster_tests::network::enter(namespace);
                    connect()
                });
                connecting.join().expect("the thread connects")
            }),
            None => connect(),
        };
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the timeout is set");
        let last = last.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        let head =
            format!("GET /api/v1/events{query} HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n{last}\r\n");
        stream.write_all(head.as_bytes()).expect("the request is sent");
        Self(BufReader::new(stream))
    }

    /// Returns the ID and the data of the next event that matches, and skips the events before it.
    fn next(&mut self, matches: impl Fn(&Value) -> bool) -> (String, Value) {
        let (mut id, mut line) = (String::new(), String::new());
        loop {
            line.clear();
            let read = self.0.read_line(&mut line).expect("the stream can be read");
            assert!(read > 0, "the stream ended");
            if let Some(value) = line.trim_end().strip_prefix("id: ") {
                id = value.to_owned();
            }
            if let Some(data) = line.trim_end().strip_prefix("data: ") {
                let data: Value = serde_json::from_str(data).expect("data is JSON");
                if matches(&data) {
                    return (id, data);
                }
            }
        }
    }
}

#[test]
#[ignore = "system: needs root"]
fn an_event_stream_resumes_after_the_last_event_id() {
    let shape = Shape {
        peers: 2,
        nodes: 2,
        preset: "lan",
        health: Some(HEALTH),
    };
    let mut cluster = Cluster::start(shape);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    let down = |node: &'static str| {
        move |event: &Value| event["kind"] == "verdict_changed" && event["node"] == node && event["verdict"] == "down"
    };
    let api = cluster.api(1);
    let mut stream = EventStream::open(&api, "?kind=verdict_changed", None);
    cluster.kill_node(0);
    let (id, event) = stream.next(down("web-1"));
    assert!(
        event["summary"]
            .as_str()
            .is_some_and(|summary| summary.contains("web-1")),
        "{event}"
    );
    drop(stream);
    cluster.kill_node(1);
    wait_until("the event that web-2 is down", || {
        cluster.json(0, "/api/v1/events?kind=verdict_changed&node=web-2")["items"]
            .to_string()
            .contains("\"down\"")
    });
    let mut resumed = EventStream::open(&api, "?kind=verdict_changed", Some(&id));
    // Peers may disagree about the first node for a moment, which causes more events.
    let (_, next) = resumed.next(|next| next["id"] == event["id"] || down("web-2")(next));
    assert!(down("web-2")(&next), "only events after the last one are sent: {next}");
}

#[test]
fn rebalancing_closes_no_connections_of_an_ip_hash_pool() {
    let nodes = [TestNode::start("a"), TestNode::start("b")];
    let pool = Pool::new("broker")
        .unchecked()
        .line("strategy = \"ip_hash\"")
        .nodes(nodes.iter().map(TestNode::address));
    let peer = Peer::start(&Settings::default().serve("tcp", pool));
    let connect = |_| TcpStream::connect(peer.listener("broker")).expect("the listener accepts the connection");
    let _clients: Vec<TcpStream> = (0..6).map(connect).collect();
    let connections =
        || ["broker-1", "broker-2"].map(|node| peer.json(&format!("/api/v1/nodes/{node}"))["connections"].as_u64());
    wait_until("all connections to be at one node", || connections().contains(&Some(6)));
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let request = Request::write("POST", "/api/load-balancer/rebalance/default", json!({}));
    let response = api.request(&request, WAIT_TIMEOUT).expect("a response");
    assert_eq!(
        (response.status, &response.json["rebalanced_connections"]),
        (200, &json!(0)),
        "{}",
        response.json
    );
    assert!(connections().contains(&Some(6)));
}

#[test]
fn rebalancing_closes_connections_on_an_overloaded_node() {
    let nodes = [TestNode::start("a"), TestNode::start("b")];
    let pool = Pool::new("broker")
        .unchecked()
        .line("strategy = \"least_connections\"")
        .nodes(nodes.iter().map(TestNode::address));
    let peer = Peer::start(&Settings::default().serve("tcp", pool));
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let post = |path: &str| {
        api.request(&Request::write("POST", path, json!({})), WAIT_TIMEOUT)
            .expect("a response")
    };
    assert_eq!(post("/api/v1/nodes/broker-2/drain").status, 200);
    let connect = |_| TcpStream::connect(peer.listener("broker")).expect("the listener accepts the connection");
    let clients: Vec<TcpStream> = (0..10).map(connect).collect();
    let connections = |node: &str| peer.json(&format!("/api/v1/nodes/{node}"))["connections"].as_u64();
    wait_until("ten connections to broker-1", || connections("broker-1") == Some(10));
    assert_eq!(post("/api/v1/nodes/broker-2/undrain").status, 200);
    let response = post("/api/load-balancer/rebalance/default");
    assert_eq!(
        (response.status, &response.json["rebalanced_connections"]),
        (200, &json!(5)),
        "{}",
        response.json
    );
    wait_until("five connections to broker-1", || connections("broker-1") == Some(5));
    clients
        .iter()
        .for_each(|client| client.set_nonblocking(true).expect("a socket"));
    let is_closed = |client: &&TcpStream| {
        let received = client.peek(&mut [0]);
        !received.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    wait_until("five closed connections", || {
        clients.iter().filter(is_closed).count() == 5
    });
    let reconnected: Vec<TcpStream> = (0..5).map(connect).collect();
    wait_until("five connections to broker-2", || connections("broker-2") == Some(5));
    assert_eq!(
        post("/api/load-balancer/rebalance/default").json["rebalanced_connections"],
        0,
        "the connections are balanced"
    );
    drop(reconnected);
}
