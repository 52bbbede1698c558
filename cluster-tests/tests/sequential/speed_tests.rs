//! Tests speed tests of nodes: they are accurate and limited, one peer runs them at a time, and they reach only what
//! the settings allow.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::docker::Engine;
use cluster_tests::forward_proxies::{ForwardProxy, socks_at};
use cluster_tests::node::{Behavior, NodeResponse, TestNode, Then};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::{assert_at_least, assert_at_most};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for, wait_until};
use cluster_tests::{need, report};
use evenkeel::sys;
use serde_json::{Value, json};

/// Time limit of a request that runs a speed test, which may transfer 10 MB each way.
const TEST_TIMEOUT: Duration = Duration::from_secs(65);
/// Settings that allow speed tests to reach servers on this machine.
const LOOPBACK: &str = "[speed_test]\nnetworks = [\"127.0.0.0/8\"]\n";

fn post(api: &Api, path: &str, body: Value) -> Value {
    let response = api
        .request(&Request::write("POST", path, body), TEST_TIMEOUT)
        .expect("a response");
    assert_eq!(response.status, 200, "{}", response.json);
    response.json
}

fn api_of(peer: &Peer) -> Api {
    Api {
        address: peer.api(),
        namespace: None,
    }
}

fn number(object: &Value, key: &str) -> f64 {
    object[key].as_f64().unwrap_or_else(|| panic!("{key} of {object}"))
}

/// Starts a peer with this pool and further sections of settings.
fn peer(pool: Pool, sections: &str) -> Peer {
    let settings = Settings::default().serve("tcp", pool.unchecked());
    Peer::start_file(&format!("{}{sections}", settings.evenkeel_toml()), &[])
}

#[test]
#[ignore = "system: needs root"]
fn timed_a_speed_test_measures_the_rate_within_10_percent_and_latency_within_2_ms() {
    run_beside_others(|| {
        const MBIT: u32 = 50;
        let shape = Shape {
            peers: 1,
            nodes: 1,
            preset: "lan",
            health: None,
        };
        let pool_lines = vec![
            "speed_test = { every = \"never\", size = \"10MB\", download = \"/bytes/{bytes}\", upload = \"/digest\" }",
        ];
        let cluster = Cluster::start_with_options(
            shape,
            ClusterOptions {
                pool_lines,
                ..ClusterOptions::default()
            },
        );
        cluster.network().limit_rate(cluster.node_host(0), MBIT);
        cluster.network().limit_rate(cluster.peer_host(0), MBIT);
        let result = post(&cluster.api(0), "/api/speed-test/node/web-1", json!({}));
        assert_eq!(result["failure"], Value::Null, "{result}");
        for key in ["download_mbps", "upload_mbps"] {
            let mbps = number(&result, key);
            report::figure(&format!("{key} of a node at {MBIT} Mbit/s"), mbps);
            assert!(mbps <= 1.1 * f64::from(MBIT), "{key}: {result}");
            assert_at_least(key, mbps, 0.9 * f64::from(MBIT));
        }
        assert_at_most("latency in ms", number(&result, "latency_ms"), 2.0);
        assert_eq!(result["bytes"], 20_000_000, "{result}");
        // Every peer shows the result with the node.
        assert_eq!(
            cluster.json(0, "/api/v1/nodes/web-1")["speed"]["download_mbps"],
            result["download_mbps"]
        );
    });
}

/// Returns the median time in which a plain client opens a tunnel through a proxy.
fn measure_tunnel(proxy: SocketAddr) -> Duration {
    let mut times = Vec::new();
    for _ in 0..5 {
        let began = sys::now();
        let mut stream = TcpStream::connect(proxy).expect("the proxy listens");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a valid timeout");
        let request = b"CONNECT 192.0.2.1:443 HTTP/1.1\r\nHost: 192.0.2.1:443\r\n\r\n";
        stream.write_all(request).expect("the proxy reads");
        stream.read_exact(&mut [0]).expect("the proxy responds");
        times.push(began.elapsed());
    }

    times.sort();
    times[times.len() / 2]
}

#[test]
#[ignore = "system: measures time"]
fn timed_the_latency_through_a_proxy_includes_the_whole_path() {
    run_beside_others(|| {
        const DELAY_MS: u64 = 25;
        let proxy = TestNode::start("slow-proxy");
        let response = NodeResponse::Raw {
            bytes: "HTTP/1.1 200 OK\r\n\r\n".to_owned(),
            then: Then::Hang,
        };
        proxy.set_behavior(
            "*",
            Behavior {
                delay_ms: DELAY_MS,
                response,
                ..Behavior::default()
            },
        );
        let testing = "speed_test = { every = \"never\", way = \"http_proxy\", endpoints = [\"https://192.0.2.1\"] }";
        let peer = peer(Pool::new("exits").line(testing).nodes([proxy.address()]), "");
        let result = post(&api_of(&peer), "/api/speed-test/node/exits-1", json!({}));
        let latency_ms = number(&result, "latency_ms");
        report::figure(
            &format!("latency of a path with a delay of {DELAY_MS} ms"),
            format!("{latency_ms} ms"),
        );
        assert!(latency_ms >= DELAY_MS as f64 - 2.0, "{result}");
        // The timer of the proxy rounds its delay up twice, each time by up to a millisecond.
        let reference_ms = measure_tunnel(proxy.address()).as_secs_f64() * 1_000.0;
        report::figure("the same for a plain client", format!("{reference_ms:.3} ms"));
        assert_at_most("ms more than a plain client", latency_ms - reference_ms, 2.0);
        assert_eq!(result["reaches_endpoints"], true);
        // It becomes the latency of the node, which is otherwise the time to connect to the proxy.
        let node = || peer.json("/api/v1/nodes/exits-1");
        wait_until("the latency of the node", || {
            node()["latency_ms"]
                .as_f64()
                .is_some_and(|ms| (ms - latency_ms).abs() < 0.1)
        });
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_speed_test_stops_at_its_size_and_at_its_timeout() {
    run_beside_others(|| {
        let node = TestNode::start("endless");
        let pool = |name: &str, more: &str| {
            let testing = format!("speed_test = {{ every = \"never\", {more} }}");
            Pool::new(name).line(testing).unchecked().nodes([node.address()])
        };
        let settings = Settings::default()
            .serve("tcp", pool("large", "download = \"/chunked/4000000000\""))
            .serve(
                "tcp",
                pool(
                    "slow",
                    "size = \"100MB\", timeout = \"1s\", download = \"/slow/4000000000\"",
                ),
            );
        let peer = Peer::start(&settings);
        let large = post(&api_of(&peer), "/api/speed-test/node/large-1", json!({}));
        let bytes = large["bytes"].as_u64().expect("bytes");
        assert!(
            (1_000_000..1_070_000).contains(&bytes) && large["failure"].is_null(),
            "{large}"
        );
        let slow = post(&api_of(&peer), "/api/speed-test/node/slow-1", json!({}));
        let took_ms = slow["took_ms"].as_u64().expect("a time");
        report::figure(
            "duration of a test with a timeout of 1 s at a server that sends endlessly",
            format!("{took_ms} ms"),
        );
        assert!(took_ms >= 900, "{slow}");
        assert_at_most("ms after the timeout", took_ms as f64 - 1_000.0, 300.0);
        assert!(
            slow["failure"]
                .as_str()
                .is_some_and(|why| why.contains("stopped at the timeout")),
            "{slow}"
        );
        assert!(
            number(&slow, "download_mbps") > 1.0,
            "the bytes before the timeout count: {slow}"
        );
        wait_until("the speed tests to close their connections", || {
            node.inspect(|seen| seen.connections_open) == 0
        });
    });
}

#[test]
#[ignore = "system: measures time"]
fn a_speed_test_stops_when_its_client_disconnects() {
    run_beside_others(|| {
        let node = TestNode::start("slow");
        let testing = "speed_test = { every = \"never\", size = \"100MB\", download = \"/slow/100000000\" }";
        let peer = peer(Pool::new("web").line(testing).nodes([node.address()]), "");
        let mut stream = TcpStream::connect(peer.api()).expect("the API");
        let body = r#"{"nodes":["web-1"]}"#;
        let head = format!(
            "POST /api/v1/speed-tests?follow=true HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(head.as_bytes()).expect("the API accepts a request");
        stream
            .set_read_timeout(Some(WAIT_TIMEOUT))
            .expect("the read timeout is set");
        let mut received = String::new();
        while !received.contains("\"stage\":\"download\"") {
            let mut bytes = [0; 4_096];
            let read = stream.read(&mut bytes).expect("the response continues");
            assert!(read > 0, "{received}");
            received += &String::from_utf8_lossy(&bytes[..read]);
        }
        assert_eq!(node.inspect(|seen| seen.in_flight), 1);
        drop(stream);
        let took = wait_until("the end of the test", || {
            node.inspect(|seen| seen.connections_open) == 0
        });
        report::figure(
            "time from the disconnect of the client to the end of the test",
            format!("{took:?}"),
        );
    });
}

#[test]
#[ignore = "system: needs tinyproxy"]
fn speed_tests_work_through_real_proxies_and_report_a_wrong_password() {
    run_beside_others(|| {
        let server = TestNode::start("server");
        let at = server.address();
        let (ann, bob) = (Some(("ann", "pw-of-ann")), Some(("bob", "pw-of-bob")));
        let http = ForwardProxy::http(ann, None);
        // This proxy allows CONNECT to port 443 only, as many do, and forwards complete requests to other ports.
        let requests_only = ForwardProxy::http(None, Some(443));
        let socks = ForwardProxy::socks(bob);
        let pool = |name: &str, way: &str, login: &str, node: &ForwardProxy| {
            let testing = format!(
                "speed_test = {{ every = \"never\", way = \"{way}\", endpoints = [\"http://{at}\"], \
             download = \"http://{at}/bytes/{{bytes}}\", upload = \"http://{at}/digest\"{login} }}"
            );
            Pool::new(name).line(testing).unchecked().nodes([node.address()])
        };
        let (ann, bob) = (
            ", user = \"ann\", password = \"pw-of-ann\"",
            ", user = \"bob\", password = \"pw-of-bob\"",
        );
        let settings = Settings::default()
            .serve("tcp", pool("http", "http_proxy", ann, &http))
            .serve("tcp", pool("plain", "http_proxy", "", &requests_only))
            .serve("tcp", pool("socks", "socks5", bob, &socks))
            .serve("tcp", pool("wrong", "socks5", ann, &socks))
            .serve("tcp", pool("nobody", "http_proxy", "", &http));
        let peer = Peer::start_file(&format!("{}{LOOPBACK}", settings.evenkeel_toml()), &[]);
        for node in ["http-1", "plain-1", "socks-1"] {
            let result = post(&api_of(&peer), &format!("/api/speed-test/node/{node}"), json!({}));
            assert_eq!(result["failure"], Value::Null, "{result}");
            assert_eq!(
                (&result["reaches_endpoints"], &result["bytes"]),
                (&json!(true), &json!(2_000_000)),
                "{result}"
            );
            report::figure(
                &format!("{node}: download, upload"),
                format!("{} {}", result["download_mbps"], result["upload_mbps"]),
            );
            assert!(
                number(&result, "download_mbps") > 0.0 && number(&result, "upload_mbps") > 0.0,
                "{result}"
            );
        }
        for (node, why) in [("wrong-1", "user"), ("nobody-1", "407")] {
            let result = post(&api_of(&peer), &format!("/api/speed-test/node/{node}"), json!({}));
            assert!(
                result["failure"].as_str().is_some_and(|failure| failure.contains(why)),
                "{result}"
            );
            assert_eq!(
                result["reaches_endpoints"],
                Value::Null,
                "the result does not tell whether endpoints are reachable"
            );
        }
        for shown in [
            peer.log(),
            peer.json("/api/v1/speed-tests").to_string(),
            peer.json("/api/v1/pools").to_string(),
        ] {
            assert!(!shown.contains("pw-of"), "no password is shown");
        }
    });
}

#[test]
#[ignore = "system: needs docker"]
fn timed_a_speed_test_in_a_container_uses_the_network_of_the_container() {
    run_beside_others(|| {
        const SIZE: u64 = 1_000_000;
        let engine = Engine::here();
        need::program("curl");
        let server = TestNode::start("server");
        let at = server.address();
        let testing = format!(
            "speed_test = {{ every = \"never\", way = \"container\", endpoints = [\"http://{at}\"], \
         download = \"http://{at}/chunked/4000000\", upload = \"http://{at}/digest\" }}"
        );
        let mut pool = Pool::new("exits").line(testing).unchecked();
        // The first container uses the network of this machine, and the second has no network.
        for (number, network) in [(0, "host"), (1, "none")] {
            let id = format!("inside-{}-{network}", std::process::id());
            let (label, name) = (format!("evenkeel.node={id}"), format!("{id}-first"));
            let words = [
                "run",
                "--detach",
                "--name",
                &name,
                "--label",
                &label,
                "--network",
                network,
                engine.image(),
            ];
            engine.run(words.into_iter().chain(["--listen", "127.0.0.1:0"]));
            pool = pool.node(&format!("127.0.0.1:{}", 8_000 + number), &[]);
            pool.nodes[number].id = id;
        }
        let ids: Vec<String> = pool.nodes.iter().map(|node| node.id.clone()).collect();
        let driver = format!(
            r#"
            [[driver]]
            name = "exits"
            type = "docker"
            image = {:?}
            port = 8000
            "#,
            engine.image()
        );
        let peer = peer(pool, &format!("{LOOPBACK}{driver}"));
        let result = post(&api_of(&peer), &format!("/api/speed-test/node/{}", ids[0]), json!({}));
        assert_eq!(
            (&result["failure"], &result["reaches_endpoints"]),
            (&Value::Null, &json!(true)),
            "{result}"
        );
        assert_at_most("latency in ms", number(&result, "latency_ms"), 50.0);
        let bytes = result["bytes"].as_u64().expect("bytes");
        assert!(
            (2 * SIZE..2 * SIZE + 200_000).contains(&bytes),
            "a test stops reading at its size: {result}"
        );
        report::figure(
            "download, upload from inside",
            format!("{} {}", result["download_mbps"], result["upload_mbps"]),
        );
        assert!(
            number(&result, "download_mbps") > 0.0 && number(&result, "upload_mbps") > 0.0,
            "{result}"
        );

        let result = post(&api_of(&peer), &format!("/api/speed-test/node/{}", ids[1]), json!({}));
        assert_eq!(result["reaches_endpoints"], false, "{result}");
        engine.kill(&format!("{}-first", ids[0]));
        let result = post(&api_of(&peer), &format!("/api/speed-test/node/{}", ids[0]), json!({}));
        assert!(
            result["failure"]
                .as_str()
                .is_some_and(|why| why.contains("no reachable peer")),
            "{result}"
        );
        assert_eq!(
            result["reaches_endpoints"],
            Value::Null,
            "the result does not tell whether endpoints are reachable"
        );
    });
}

#[test]
fn speed_test_results_survive_a_killed_peer() {
    let (node, folder) = (
        TestNode::start("node"),
        tempfile::tempdir().expect("a temporary folder"),
    );
    let testing = "speed_test = { every = \"never\", download = \"/bytes/{bytes}\" }";
    let pool = Pool::new("web").line(testing).unchecked().nodes([node.address()]);
    let settings = Settings::default().serve("tcp", pool).with_data_folder(folder.path());
    let mut peer = Peer::start(&settings);
    let result = post(&api_of(&peer), "/api/speed-test/node/web-1", json!({}));
    let past = |peer: &Peer| peer.json("/api/v1/history/speed-tests")["items"][0].clone();
    wait_until("the test in the history", || past(&peer)["at"] == result["at"]);
    // The result is written immediately, but a crash of the machine may lose the last seconds.
    pause(Duration::from_secs(2));
    peer.process().kill();
    let peer = Peer::start(&settings);
    wait_until("the test in the list of the latest tests", || {
        peer.json("/api/v1/speed-tests")["items"][0]["at"] == result["at"]
    });
    assert_eq!(past(&peer)["download_mbps"], result["download_mbps"]);
}

#[test]
#[ignore = "system: needs microsocks"]
fn speed_tests_reach_only_networks_that_the_settings_allow() {
    run_beside_others(|| {
        let secret = TestNode::start("secret");
        let socks = ForwardProxy::socks(None);
        let port = secret.address().port();
        let endpoints: Vec<String> = [
            format!("http://127.0.0.1:{port}"),
            format!("http://localhost:{port}"),
            format!("http://[::1]:{port}"),
            format!("http://[::ffff:127.0.0.1]:{port}"),
            format!("http://[::127.0.0.1]:{port}"),
            format!("http://[2002:7f00:1::]:{port}"),
            format!("http://[64:ff9b::7f00:1]:{port}"),
            format!("http://0.0.0.0:{port}"),
            "http://169.254.169.254".to_owned(),
            "http://[fd00:ec2::254]".to_owned(),
            "http://169.254.1.1".to_owned(),
            "http://224.0.0.1".to_owned(),
        ]
        .into();
        let testing = |endpoints: &[String]| {
            format!("speed_test = {{ every = \"never\", way = \"socks5\", endpoints = {endpoints:?} }}")
        };
        let pool = || Pool::new("exits").nodes([socks.address()]);
        let closed = peer(pool().line(testing(&endpoints)), "");
        let result = post(&api_of(&closed), "/api/speed-test/node/exits-1", json!({}));
        let endpoint_results = result["endpoints"].as_array().expect("a list");
        assert_eq!(endpoint_results.len(), endpoints.len());
        assert!(
            endpoint_results
                .iter()
                .all(|endpoint| endpoint["failure"].as_str().is_some_and(|why| why.contains("networks"))),
            "{result}"
        );
        assert_eq!(secret.inspect(|seen| seen.connections), 0, "no connection was opened");
        // Disguised addresses that a check of the network would miss are rejected with the settings.
        for disguised in [
            "http://2130706433/",
            "http://0177.0.0.1/",
            "http://0x7f000001/",
            "ftp://a.example/",
            "file:///etc/passwd",
        ] {
            let text = json!({ "name": "x", "speed_test": { "way": "socks5", "endpoints": [disguised] } });
            let response = api_of(&closed)
                .request(&Request::write("POST", "/api/v1/pools", text), WAIT_TIMEOUT)
                .expect("a response");
            assert_eq!(response.status, 422, "{disguised}: {}", response.json);
        }

        // If loopback is allowed, speed tests still do not reach the peer itself.
        let open = peer(pool().line(testing(&[format!("http://127.0.0.1:{port}")])), LOOPBACK);
        let result = post(&api_of(&open), "/api/speed-test/node/exits-1", json!({}));
        assert_eq!(result["reaches_endpoints"], true, "{result}");
        let own_endpoints = [
            format!("http://{}", open.api()),
            format!("http://{}", open.listener("exits")),
        ];
        let own = json!({ "way": "socks5", "endpoints": own_endpoints });
        let body = json!({
            "name": "own",
            "health": { "type": "none" },
            "speed_test": own,
            "node": [{ "id": "own-1", "address": socks.address().to_string() }]
        });
        let response = api_of(&open)
            .request(&Request::write("POST", "/api/v1/pools", body), WAIT_TIMEOUT)
            .expect("a response");
        assert!(response.status < 300, "{}", response.json);
        let result = post(&api_of(&open), "/api/speed-test/node/own-1", json!({}));
        let endpoint_results = result["endpoints"].as_array().expect("a list");
        assert!(
            endpoint_results.iter().all(|endpoint| endpoint["failure"]
                .as_str()
                .is_some_and(|why| why.contains("this peer itself"))),
            "{result}"
        );
    });
}

#[test]
#[ignore = "system: needs microsocks"]
fn a_speed_test_follows_redirects_only_to_allowed_hosts() {
    run_beside_others(|| {
        let (server, other) = (TestNode::start("server"), TestNode::start("other"));
        let socks = ForwardProxy::socks(None);
        let redirect_to = |at: SocketAddr, host: &str| {
            let location = format!("Location: http://{host}:{}/bytes/1000000\r\n", at.port());
            Behavior::raw(
                format!("HTTP/1.1 302 Found\r\n{location}Content-Length: 0\r\n\r\n"),
                Then::Keep,
            )
        };
        server.set_behavior("/elsewhere", redirect_to(other.address(), "localhost"));
        server.set_behavior("/near", redirect_to(server.address(), "127.0.0.1"));
        server.set_behavior(
            "/file",
            Behavior::raw(
                "HTTP/1.1 302 Found\r\nLocation: file:///etc/passwd\r\nContent-Length: 0\r\n\r\n",
                Then::Keep,
            ),
        );
        server.set_behavior("/round", redirect_to(server.address(), "127.0.0.1/round?"));
        let pool = |name: &str| {
            let download = format!("http://{}/{name}", server.address());
            let testing = format!("speed_test = {{ every = \"never\", way = \"socks5\", download = \"{download}\" }}");
            Pool::new(name).line(testing).unchecked().nodes([socks.address()])
        };
        let settings = ["elsewhere", "near", "file"]
            .into_iter()
            .fold(Settings::default(), |all, name| all.serve("tcp", pool(name)));
        let start = |more: &str| Peer::start_file(&format!("{}{LOOPBACK}{more}", settings.evenkeel_toml()), &[]);
        let peer = start("");
        let test_node =
            |peer: &Peer, node: &str| post(&api_of(peer), &format!("/api/speed-test/node/{node}"), json!({}));
        assert_eq!(test_node(&peer, "near-1")["bytes"], 1_000_000);
        for node in ["elsewhere-1", "file-1"] {
            let result = test_node(&peer, node);
            assert!(
                result["failure"]
                    .as_str()
                    .is_some_and(|why| why.contains("cannot follow the redirect")),
                "{result}"
            );
        }
        assert_eq!(other.inspect(|seen| seen.connections), 0, "no connection was opened");
        let allowed = start("hosts = [\"localhost\"]\n");
        assert_eq!(test_node(&allowed, "elsewhere-1")["bytes"], 1_000_000);
    });
}

/// Starts three peers and a node.
fn start_three_peers(special: ClusterOptions) -> Cluster {
    let shape = Shape {
        peers: 3,
        nodes: 1,
        preset: "wan",
        health: Some("{ type = \"none\" }"),
    };
    let cluster = Cluster::start_with_options(shape, special);
    cluster.wait_for_leader(&[0, 1, 2]);
    cluster
}

/// Returns the start and the end of a test, in milliseconds of the month. All peers run on one machine and share its
/// clock.
fn began_and_ended(result: &Value) -> (u64, u64) {
    let at = result["at"].as_str().expect("a time");
    let part = |from: usize, to: usize| at[from..to].parse::<u64>().expect("a time as RFC 3339 has it");
    let began = (((part(8, 10) * 24 + part(11, 13)) * 60 + part(14, 16)) * 60 + part(17, 19)) * 1_000 + part(20, 23);
    (began, began + result["took_ms"].as_u64().expect("a time"))
}

/// Checks that no two tests overlap. The active requests at the node would not show this, because it notices late that
/// a client has disconnected.
#[track_caller]
fn assert_no_overlap(responses: &[Value]) {
    let results = responses
        .iter()
        .flat_map(|response| response["results"].as_array().expect("a list"));
    let mut times: Vec<(u64, u64)> = results.map(began_and_ended).collect();
    times.sort_unstable();
    times.dedup();
    assert!(times.windows(2).all(|two| two[0].1 <= two[1].0), "{times:?}");
}

#[test]
#[ignore = "system: needs root"]
fn one_peer_at_a_time_tests_a_node_even_when_the_leader_restarts() {
    run_beside_others(|| {
        let pool_lines = vec![
            // Each test takes half a second.
            "speed_test = { every = \"never\", from = \"every\", download = \"/slow/{bytes}\" }",
        ];
        let mut cluster = start_three_peers(ClusterOptions {
            pool_lines,
            ..ClusterOptions::default()
        });
        let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
        let others: Vec<usize> = (0..3).filter(|&peer| peer != leader).collect();
        let run_tests = |api: Api| move || post(&api, "/api/v1/speed-tests", json!({ "all": true }));
        let apis: Vec<Api> = (0..3).map(|peer| cluster.api(peer)).collect();
        // Makes all three peers run tests at the same time.
        let responses: Vec<Value> = std::thread::scope(|scope| {
            let threads: Vec<_> = apis.iter().map(|api| scope.spawn(run_tests(api.clone()))).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("a response"))
                .collect()
        });
        let tests: usize = responses
            .iter()
            .map(|response| response["results"].as_array().map_or(0, Vec::len))
            .sum();
        assert_eq!(tests, 9, "{responses:?}");
        assert_no_overlap(&responses);

        // The leader restarts during the tests. Until it is back, no other peer knows what it was testing.
        let responses: Vec<Value> = std::thread::scope(|scope| {
            let threads: Vec<_> = others
                .iter()
                .map(|&peer| scope.spawn(run_tests(apis[peer].clone())))
                .collect();
            wait_until("a test", || cluster.node_record(0).in_flight == 1);
            cluster.restart_peer(leader);
            threads
                .into_iter()
                .map(|thread| thread.join().expect("a response"))
                .collect()
        });
        for response in &responses {
            assert!(
                response["results"].as_array().expect("a list").len() >= 2,
                "the other peers ran tests: {response}"
            );
        }
        assert_no_overlap(&responses);
    });
}

#[test]
#[ignore = "system: needs microsocks"]
fn a_node_that_reaches_no_endpoint_is_moved_once() {
    run_beside_others(|| {
        const SERVERS: &str = "
[[server]]
id = \"s-0\"
region = \"default\"
address = \"10.77.0.4:9000\"
[[server]]
id = \"s-1\"
region = \"default\"
address = \"10.77.0.5:9100\"
";
        let socks = need::program("microsocks");
        let special = ClusterOptions {
            node_lines: vec!["server = \"s-0\""],
            pool_lines: vec![
                "failover = { cooldown = \"0s\" }",
                "speed_test = { way = \"socks5\", endpoints = [\"http://10.77.0.5:9101\"] }",
            ],
            catalog: SERVERS,
            spares: 2,
            ..ClusterOptions::default()
        };
        let mut cluster = start_three_peers(special);
        // The node and the first spare are proxies instead of servers.
        cluster.kill_node(0);
        cluster.kill_spare(0);
        let _exits = [
            socks_at(cluster.network().host(cluster.node_host(0)), &socks, 9_000),
            socks_at(cluster.client(), &socks, 9_100),
        ];
        let run_test = |peer: usize| post(&cluster.api(peer), "/api/speed-test/node/web-1", json!({}));
        let result = run_test(0);
        assert_eq!(result["reaches_endpoints"], true, "{result}");
        // From now on the node cannot reach the endpoint, while the peers and the other server can.
        cluster.network().cut(cluster.node_host(0), usize::from(3_u8) + 1);
        let result = run_test(1);
        assert_eq!(result["reaches_endpoints"], false, "{result}");
        let (_, took) = wait_for("the node on its other server", WAIT_TIMEOUT, || {
            (0..3)
                .all(|peer| cluster.json(peer, "/api/v1/nodes/web-1")["server"] == "s-1")
                .then_some(())
        });
        report::figure(
            "time from a test without a reachable endpoint until the node is on another server",
            format!("{took:?}"),
        );
        // The node is tested on the new server automatically, and stays there.
        let (speed, _) = wait_for("a test on the other server", 2 * WAIT_TIMEOUT, || {
            let speed = cluster.json(2, "/api/v1/nodes/web-1")["speed"].clone();
            (!speed.is_null()).then_some(speed)
        });
        assert_eq!(speed["reaches_endpoints"], true, "{speed}");
        let status = cluster.json(0, "/api/v1/failover");
        let attempts = status["attempts"].as_array().expect("a list");
        assert_eq!(
            (attempts.len(), &attempts[0]["trigger"], &attempts[0]["outcome"]),
            (1, &json!("endpoints_unreachable"), &json!("done")),
            "{status}"
        );
        assert_eq!(status["plans"], json!([]));
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_every_peer_shows_the_speed_between_regions_as_a_matrix() {
    run_beside_others(|| {
        let peer_regions = vec!["eu", "eu", "us"];
        let cluster = start_three_peers(ClusterOptions {
            peer_regions,
            ..ClusterOptions::default()
        });
        let leader_before = cluster.leader_at(0);
        for peer in 0..3 {
            cluster.network().limit_rate(cluster.peer_host(peer), 20);
        }
        let result = post(&cluster.api(0), "/api/v1/speed-tests", json!({ "peers": true }));
        assert_eq!(
            result["results"].as_array().map(Vec::len),
            Some(5),
            "each peer tests one peer in each region: {result}"
        );
        for peer in 0..3 {
            let matrix = cluster.json(peer, "/api/v1/speed-tests/matrix");
            let items = matrix["items"].as_array().expect("a list");
            let pairs: Vec<(&str, &str)> = items
                .iter()
                .filter_map(|pair| Some((pair["from"].as_str()?, pair["to"].as_str()?)))
                .collect();
            assert_eq!(pairs, [("eu", "eu"), ("eu", "us"), ("us", "eu")], "{matrix}");
            for pair in items {
                let (round_trip_ms, mbps) = (number(pair, "round_trip_ms"), number(pair, "mbps"));
                report::figure(
                    &format!("{} to {} at 20 Mbit/s", pair["from"], pair["to"]),
                    format!("{round_trip_ms} ms, {mbps} Mbit/s"),
                );
                // Packet headers take 5 percent of the rate, and the peers share two cores with everything else.
                assert_at_least("Mbit/s", mbps, 16.0);
                // If the receipt that begins the measurement is handled late, the rate seems higher.
                assert_at_most("Mbit/s above the rate of the line", mbps - 20.0, 1.0);
            }
        }
        assert_eq!(
            cluster.leader_at(0),
            leader_before,
            "the leader and its term stay the same"
        );
    });
}

#[test]
fn the_speed_test_command_prints_tables_and_json() {
    let node = TestNode::start("node");
    let testing = "speed_test = { every = \"never\", download = \"/bytes/{bytes}\" }";
    let peer = peer(Pool::new("web").line(testing).nodes([node.address()]), "");
    let api = peer.api().to_string();
    let run = |arguments: &[&str]| {
        let printed = evenkeel(&[&["speed-test"], arguments, &["--api", &api]].concat(), &[]);
        assert!(
            printed.status.success(),
            "{arguments:?}: {}{}",
            printed.out,
            printed.err
        );
        printed.out
    };
    let output = run(&["run", "--all"]);
    assert!(
        output.contains("web-1") && output.contains("Mbit/s") && !output.contains('\u{1b}'),
        "{output}"
    );
    let result: Value = serde_json::from_str(&run(&["run", "web-1", "--size", "10MB", "--json"])).expect("JSON");
    assert_eq!(
        (&result["items"][0]["bytes"], &result["items"][0]["size"]),
        (&json!(10_000_000), &json!("10MB"))
    );
    assert!(run(&["summary"]).contains("web-1"));
    assert_eq!(run(&["history", "web-1"]).lines().count(), 3);
    assert!(run(&["matrix"]).contains("--peers"));
    let rejected = evenkeel(&["speed-test", "run", "web-9", "--api", &api], &[]);
    assert!(
        !rejected.status.success() && rejected.err.contains("web-1"),
        "{}",
        rejected.err
    );
}
