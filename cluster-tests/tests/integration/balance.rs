//! Node selection: the strategies and their weights, connection limits with their queues, and backup nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{pause, wait_until};
use cluster_tests::{procfs, report};
use evenkeel::sys;

/// Starts a peer in front of `nodes`. `lines` has further settings for each node.
fn start_peer(strategy: &str, nodes: &[TestNode], lines: &[&[&str]]) -> Peer {
    let pool = Pool::new("web").unchecked().line(format!("strategy = {strategy:?}"));
    Peer::start(&Settings::default().serve("http", with_nodes(pool, nodes, lines)))
}

fn with_nodes(pool: Pool, nodes: &[TestNode], lines: &[&[&str]]) -> Pool {
    let lines = lines.iter().copied().chain(std::iter::repeat(&[][..]));
    nodes.iter().zip(lines).fold(pool, |pool, (node, lines)| {
        pool.node(&node.address().to_string(), lines)
    })
}

fn request_counts(nodes: &[TestNode]) -> Vec<u64> {
    nodes
        .iter()
        .map(|node| node.inspect(|seen| seen.requests_total))
        .collect()
}

/// Sends at least `count` requests over `clients` connections.
fn send_requests(peer: &Peer, clients: u32, count: usize) {
    let load = Load::start(&Plan::busy(peer.listener("web"), clients));
    load.wait_for_count(count);
    assert_eq!(failures(&load.stop(), 5), [""; 0]);
}

#[test]
fn round_robin_follows_weights() {
    for strategy in ["round_robin", "weighted_round_robin"] {
        let nodes = TestNode::start_many(3);
        let peer = start_peer(strategy, &nodes, &[&["weight = 3"], &["weight = 2"]]);
        let mut client = RawClient::connect(peer.listener("web"));
        for _ in 0..600 {
            assert_eq!(client.get("/").status, 200);
        }
        report::line(&format!("{strategy}: {:?}", request_counts(&nodes)));
        for (share, expected) in request_counts(&nodes).into_iter().zip([300_u64, 200, 100]) {
            assert!(share.abs_diff(expected) <= 6, "{:?}", request_counts(&nodes));
        }
    }
}

#[test]
fn random_strategies_follow_weights_on_average() {
    for (strategy, weights, expected) in [
        ("random", [1, 1, 1], [1.0, 1.0, 1.0]),
        ("weighted", [1, 2, 5], [1.0, 2.0, 5.0]),
        ("weighted_latency", [1, 1, 1], [1.0, 1.0, 1.0]),
        ("health_score", [1, 1, 1], [1.0, 1.0, 1.0]),
        ("p2c", [1, 1, 1], [1.0, 1.0, 1.0]),
    ] {
        let nodes = TestNode::start_many(3);
        let lines: Vec<String> = weights.iter().map(|weight| format!("weight = {weight}")).collect();
        let lines: Vec<[&str; 1]> = lines.iter().map(|line| [line.as_str()]).collect();
        let peer = start_peer(
            strategy,
            &nodes,
            &lines.iter().map(<[&str; 1]>::as_slice).collect::<Vec<_>>(),
        );
        send_requests(&peer, 4, 2_000);
        let shares = request_counts(&nodes);
        report::line(&format!("{strategy} by {weights:?}: {shares:?}"));
        let (total, weight): (u64, f64) = (shares.iter().sum(), expected.iter().sum());
        for (share, expected) in shares.iter().zip(expected) {
            let (share, expected) = (*share as f64 / total as f64, expected / weight);
            // Six standard deviations of 2,000 random picks are below 0.07.
            assert!((share - expected).abs() < 0.07, "{strategy}: {shares:?}");
        }
    }
}

#[test]
#[ignore = "system: measures time"]
fn load_aware_strategies_avoid_a_slow_node() {
    for strategy in [
        "least_connections",
        "least_conn",
        "p2c",
        "health_score",
        "least_response_time",
        "ewma",
    ] {
        let nodes = TestNode::start_many(3);
        nodes[0].set_behavior("*", Behavior::delayed(500));
        let peer = start_peer(strategy, &nodes, &[]);
        send_requests(&peer, 12, 1_000);
        let shares = request_counts(&nodes);
        report::line(&format!("{strategy} with a slow first node: {shares:?}"));
        let total: u64 = shares.iter().sum();
        assert!(shares[0] * 5 < total, "{strategy}: {shares:?}");
        // With least_response_time (ewma), one node may be the fastest every time and get all requests.
        let may_prefer_one = matches!(strategy, "least_response_time" | "ewma");
        let is_balanced = may_prefer_one || (shares[1] * 8 > total && shares[2] * 8 > total);
        assert!(is_balanced, "{strategy}: {shares:?}");
    }
}

#[test]
fn latency_and_hash_strategies_serve_requests() {
    for strategy in ["least_latency", "ip_hash", "consistent_hash"] {
        let nodes = TestNode::start_many(3);
        let peer = start_peer(strategy, &nodes, &[]);
        send_requests(&peer, 4, 200);
        assert!(request_counts(&nodes).iter().sum::<u64>() >= 200);
    }
}

/// Returns the request of a client, given its number.
type MakeRequest = fn(u32) -> String;

#[test]
fn requests_with_the_same_hash_key_go_to_the_same_node() {
    let requests: [(&str, MakeRequest); 4] = [
        ("uri", |number| format!("GET /{number} HTTP/1.1\r\nHost: test\r\n\r\n")),
        ("header:x-user", |number| {
            format!("GET / HTTP/1.1\r\nHost: test\r\nX-User: {number}\r\n\r\n")
        }),
        ("cookie:user", |number| {
            format!("GET / HTTP/1.1\r\nHost: test\r\nCookie: a=b; user={number}; c=d\r\n\r\n")
        }),
        ("query:user", |number| {
            format!("GET /?a=b&user={number} HTTP/1.1\r\nHost: test\r\n\r\n")
        }),
    ];
    for (hash, request) in requests {
        let nodes = TestNode::start_many(5);
        let pool = Pool::new("web")
            .unchecked()
            .line("strategy = \"consistent_hash\"")
            .line(format!("hash = {hash:?}"));
        let peer = Peer::start(&Settings::default().serve("http", with_nodes(pool, &nodes, &[])));
        let mut picked: BTreeMap<u32, String> = BTreeMap::new();
        for _ in 0..3 {
            let mut client = RawClient::connect(peer.listener("web"));
            for number in 0..100 {
                let node = client
                    .request(request(number))
                    .unwrap()
                    .field("node")
                    .unwrap()
                    .to_owned();
                let expected = picked.entry(number).or_insert_with(|| node.clone());
                assert_eq!(*expected, node, "{hash} {number} always goes to the same node");
            }
        }
        let shares = request_counts(&nodes);
        report::line(&format!("consistent_hash by {hash}: {shares:?}"));
        assert!(shares.iter().all(|&share| share >= 15), "{hash}: {shares:?} of 300");
    }
    let nodes = TestNode::start_many(5);
    let peer = start_peer("ip_hash", &nodes, &[]);
    for _ in 0..20 {
        assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
    }
    assert_eq!(
        request_counts(&nodes).iter().filter(|&&share| share > 0).count(),
        1,
        "all requests of one client go to one node"
    );
}

#[test]
fn a_backup_gets_requests_only_after_all_other_nodes_fail() {
    let mut nodes = TestNode::start_many(3);
    let pool = Pool::new("web").checked_fast().line("strategy = \"round_robin\"");
    let pool = with_nodes(pool, &nodes, &[&[], &[], &["backup = true"]]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    let mut client = RawClient::connect(peer.listener("web"));
    for _ in 0..50 {
        assert_eq!(client.get("/").status, 200);
    }
    assert_eq!(request_counts(&nodes)[2], 0);
    for node in nodes.drain(..2) {
        drop(node);
    }
    for _ in 0..50 {
        assert_eq!(
            client.get("/").field("node"),
            Some("node-3"),
            "no request fails during the switch to the backup"
        );
    }
}

#[test]
fn a_node_gets_no_requests_while_it_is_down() {
    let nodes = TestNode::start_many(2);
    nodes[0].set_behavior("/health", Behavior::status(503));
    let pool = Pool::new("web").checked_fast().line("strategy = \"round_robin\"");
    let peer = Peer::start(&Settings::default().serve("http", with_nodes(pool, &nodes, &[])));
    wait_until("the node to be marked down", || {
        let nodes = peer.json("/api/v1/nodes")["items"].clone();
        nodes
            .as_array()
            .is_some_and(|nodes| nodes.iter().any(|node| node["state"]["verdict"] == "down"))
    });
    let mut client = RawClient::connect(peer.listener("web"));
    for _ in 0..50 {
        assert_eq!(client.get("/").field("node"), Some("node-2"));
    }
    nodes[0].reset_behavior();
    wait_until("the recovered node to get requests", || {
        client.get("/").field("node") == Some("node-1")
    });
    nodes[0].set_behavior("/health", Behavior::status(503));
    wait_until("the node to get no more requests", || {
        let before = request_counts(&nodes)[0];
        (0..20).for_each(|_| assert_eq!(client.get("/").status, 200));
        request_counts(&nodes)[0] == before
    });
}

#[test]
fn queued_requests_use_little_cpu_and_delay_no_other_pool() {
    let (near, far, other) = (
        TestNode::start("near"),
        TestNode::start("far"),
        TestNode::start("other"),
    );
    let pool = Pool::new("web")
        .unchecked()
        .line("queue_timeout = \"2s\"")
        .line("region_strategy = \"nearest\"")
        .node(&near.address().to_string(), &["region = \"eu\"", "max_connections = 1"])
        .node(&far.address().to_string(), &["region = \"us\""]);
    let settings = ["region = \"eu\"", "workers = 1"]
        .into_iter()
        .fold(Settings::default(), Settings::peer_line);
    let settings = settings
        .serve("http", pool)
        .serve("http", Pool::new("other").unchecked().nodes([other.address()]));
    let capacity = r#"
        [[region]]
        name = "us"
        capacity = "1/s"
        "#;
    let peer = Peer::start_file(&format!("{}{capacity}", settings.evenkeel_toml()), &[]);
    let send = |path: &str| {
        let mut client = RawClient::connect(peer.listener("web"));
        client
            .send(format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n"))
            .expect("the request is sent");
        client
    };
    let active = send("/freeze");
    wait_until("the near node to be full", || {
        near.inspect(|seen| seen.requests_total) == 1
    });
    let waiting: Vec<RawClient> = (0..8).map(|_| send("/")).collect();
    let cpu_before = procfs::cpu_time(peer.pid());
    let began = sys::now();
    for _ in 0..10 {
        assert_eq!(
            RawClient::connect(peer.listener("other")).get("/").status,
            200,
            "the same worker serves another pool"
        );
    }
    pause(Duration::from_millis(500).saturating_sub(began.elapsed()));
    let cpu_share = (procfs::cpu_time(peer.pid()) - cpu_before).as_secs_f64() / began.elapsed().as_secs_f64();
    report::figure(
        "CPU time with eight queued requests, in percent of a core",
        format!("{:.0}", 100.0 * cpu_share),
    );
    assert!(cpu_share < 0.5, "queued requests use little CPU: {cpu_share}");
    let statuses: Vec<u16> = waiting
        .into_iter()
        .map(|mut client| client.read_response("GET").expect("a response").status)
        .collect();
    assert!(
        statuses.iter().all(|status| matches!(status, 200 | 503)),
        "{statuses:?}"
    );
    assert!(
        statuses.contains(&200),
        "the far region serves some requests: {statuses:?}"
    );
    active.reset();
}

/// Sends one request on each of `count` connections at once, and returns the statuses of the responses.
fn send_at_once(peer: &Peer, count: usize) -> Vec<u16> {
    let mut clients: Vec<RawClient> = (0..count).map(|_| RawClient::connect(peer.listener("web"))).collect();
    for client in &mut clients {
        client
            .send("GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            .expect("the request is sent");
    }
    clients
        .iter_mut()
        .map(|client| client.read_response("GET").expect("a response").status)
        .collect()
}

#[test]
fn requests_above_max_connections_are_queued() {
    let nodes = TestNode::start_many(2);
    nodes
        .iter()
        .for_each(|node| node.set_behavior("*", Behavior::delayed(200)));
    let peer = start_peer(
        "least_connections",
        &nodes,
        &[&["max_connections = 2"], &["max_connections = 3"]],
    );
    assert_eq!(send_at_once(&peer, 40), [200; 40]);
    for (node, max_connections) in nodes.iter().zip([2, 3]) {
        let seen = node.seen();
        assert_eq!(
            seen.in_flight_max,
            max_connections,
            "{} gets as many concurrent requests as allowed, and no more",
            node.name()
        );
    }
}

#[test]
fn requests_get_503_if_the_queue_is_full_or_times_out() {
    // By default, requests wait for five seconds.
    for (lines, waits) in [
        (["queue = 0", "queue_timeout = \"1m\""], Duration::ZERO),
        (
            ["queue = 100", "queue_timeout = \"5500ms\""],
            Duration::from_millis(5_400),
        ),
    ] {
        let nodes = TestNode::start_many(1);
        let pool = lines
            .iter()
            .fold(Pool::new("web").unchecked().line("buffer = 0"), |pool, line| {
                pool.line(*line)
            });
        let pool = with_nodes(pool, &nodes, &[&["max_connections = 1"]]);
        let peer = Peer::start(&Settings::default().serve("http", pool));
        let mut active = RawClient::connect(peer.listener("web"));
        let incomplete =
            "POST /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\nIncremental: ?1\r\n\r\n5\r\nhell";
        active.send(incomplete).expect("the request is sent");
        wait_until("the node to be full", || nodes[0].inspect(|seen| seen.in_flight) == 1);
        let began = sys::now();
        assert_eq!(send_at_once(&peer, 4), [503; 4], "{lines:?}");
        assert!(began.elapsed() >= waits, "{lines:?}: {:?}", began.elapsed());
        active.send("o\r\n0\r\n\r\n").expect("the rest of the request is sent");
        assert_eq!(
            active.read_response("POST").expect("a response").status,
            200,
            "{lines:?}"
        );
    }
}

#[test]
fn a_queue_full_of_requests_for_one_node_does_not_block_the_others() {
    let nodes = TestNode::start_many(2);
    let lines = [
        "sticky = { by = \"cookie\", name = \"SID\", ttl = \"1h\" }",
        "queue = 1",
        "queue_timeout = \"1m\"",
        "avoid_silent_nodes = false",
    ];
    let pool = lines
        .iter()
        .fold(Pool::new("web").unchecked(), |pool, line| pool.line(*line));
    let pool = with_nodes(pool, &nodes, &[&["max_connections = 1"], &["max_connections = 1"]]);
    // With one worker, the slot of a request is free when the next one arrives.
    let peer = Peer::start(&Settings::default().serve("http", pool).peer_line("workers = 1"));
    let connect = || RawClient::connect(peer.listener("web"));
    let first = connect().get("/");
    let cookie = first
        .field("set-cookie")
        .and_then(|cookie| cookie.split(';').next())
        .expect("a cookie");
    let get_in_session = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: test\r\nCookie: {cookie}\r\n\r\n");

    let (mut active, mut queued) = (connect(), connect());
    active
        .send(get_in_session("/delay/60000"))
        .expect("the request is sent");
    wait_until("the request at its node", || {
        nodes.iter().any(|node| node.inspect(|seen| seen.in_flight) == 1)
    });
    queued.send(get_in_session("/")).expect("the request is sent");
    wait_until("the queue length", || {
        peer.json("/api/health/detailed")["pools"][0]["waiting"] == 1
    });
    for _ in 0..5 {
        let response = connect().get("/");
        assert_eq!(response.status, 200, "the other node has a free slot");
        assert_ne!(response.field("node"), first.field("node"));
    }
    let next_in_session = connect().request(get_in_session("/")).expect("a response");
    assert_eq!(
        next_in_session.status, 503,
        "the node of the session is full, and so is the queue"
    );
}
