//! Tests traffic through other peers, between three distant regions that are private and have the same range.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::grpc::{self, Grpc};
use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::mosquitto::{self, Mosquitto};
use cluster_tests::pattern::Pattern;
use cluster_tests::postgres::Postgres;
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::regions::{POOL, REGIONS, Regions, SECRET, WEB};
use cluster_tests::time_limit::{assert_in_time, timeout_for};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{StopOnDrop, WAIT_TIMEOUT, pause, wait_until};
use cluster_tests::websocket::WebSocket;
use cluster_tests::{report, tcp_server};
use evenkeel::sys;
use rustix::process::Signal;
use serde_json::json;

const SIX: [&str; 6] = ["eu-1", "us-1", "ap-1", "eu-2", "us-2", "ap-2"];
const CARRY_TO: &str = "carry_to = [\"10.99.0.0/24\"]\n";
const LISTENER: &str = r#"[[listener]]
name = "web"
listen = "127.0.0.1:8000"
pool = "web"
"#;
const API: Api = Api {
    address: SocketAddr::new(WEB.ip(), 8_080),
    namespace: None,
};
const LOSS: f64 = 0.01;
/// The longest time for which a request may wait when the peer in between fails.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Returns the catalog, in which `/eu/…` has to be served in `eu`, and so on.
fn catalog() -> String {
    let of_region = |name| {
        format!(
            "[[region]]\nname = {name:?}\nprivate = true\n[[route]]\nname = {name:?}\nwhen = {{ path = \"/{name}/*\" }}\n\
             then = {{ pool = \"web\", region = {name:?}, strict = true }}\n"
        )
    };
    REGIONS.map(of_region).concat() + POOL
}

fn start(loss: f64, ids: &[&str]) -> Regions {
    let mut regions = Regions::new(loss);
    regions.start(ids, |_| format!("{CARRY_TO}{LISTENER}{}", catalog()));
    wait_for_paths(&regions, ids);
    regions
}

/// Waits until each peer has a path to all peers of other regions, and can use their nodes.
fn wait_for_paths(regions: &Regions, ids: &[&str]) {
    let served: BTreeSet<&str> = ids.iter().map(|id| &id[..2]).collect();
    for id in ids {
        regions.wait_for_nodes(id, 2 * served.len());
        let far = ids.iter().filter(|other| other[..2] != id[..2]).count();
        wait_until("paths to all other regions", || regions.paths(id).len() == far);
    }
}

fn load(regions: &Regions, id: &str, line: &str, rate: u32) -> Load {
    let request = format!("{line} HTTP/1.1\r\nHost: test\r\nCookie: {SECRET}\r\nContent-Length: 4\r\n\r\nbody");
    let _there = regions.visit(id);
    let load = Load::start(&Plan {
        request,
        ..Plan::get(WEB, rate)
    });
    wait_until("traffic", || load.count() >= 20);
    load
}

/// Asserts that all requests were served, and returns the longest time that one has taken.
#[track_caller]
fn assert_served(outcomes: &[Outcome]) -> Duration {
    assert_eq!(
        failures(outcomes, 5),
        Vec::<String>::new(),
        "of {} requests",
        outcomes.len()
    );
    outcomes.iter().map(Outcome::took).max().unwrap_or_default()
}

fn counted(regions: &Regions, id: &str, metric: &str) -> Vec<String> {
    let _there = regions.visit(id);
    let mut client = RawClient::connect(API.address);
    let page = client
        .request("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .expect("the API responds")
        .text();
    page.lines()
        .filter(|line| line.starts_with(metric))
        .map(str::to_owned)
        .collect()
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn the_nearest_region_takes_over_and_nothing_is_readable_on_the_way() {
    run_beside_others(|| {
        let mut regions = start(LOSS, &SIX);
        let (gets, posts) = (
            load(&regions, "us-1", "GET /", 60),
            load(&regions, "us-2", "GET /us/data", 20),
        );
        regions.nodes.retain(|name, _| !name.starts_with("us"));
        let killed = sys::now();
        pause(Duration::from_secs(6));
        let (gets, strict) = (gets.stop(), posts.stop());
        assert_served(&gets);
        let spilled: Vec<_> = gets
            .iter()
            .filter(|of| of.sent > killed)
            .filter_map(Outcome::node)
            .collect();
        let nearest = spilled.iter().filter(|node| node.starts_with("eu")).count();
        report::figure(
            "spilled to the nearest region",
            format!("{nearest} of {}", spilled.len()),
        );
        assert!(
            spilled.len() > 200 && 100 * nearest >= 95 * spilled.len(),
            "{nearest} of {}",
            spilled.len()
        );
        assert!(
            strict
                .iter()
                .filter(|of| of.is_good())
                .all(|of| of.node().is_some_and(|node| node.starts_with("us")))
        );
        assert!(strict.last().is_some_and(|last| !last.is_good()));

        // Both regions have their nodes at the addresses of the dead ones, and of each other.
        for (id, region) in [("eu-1", "ap"), ("ap-1", "eu"), ("ap-1", "us"), ("eu-2", "us")] {
            let _there = regions.visit(id);
            let response = get_once(WEB, &format!("/{region}/data")).unwrap();
            let is_right = if region == "us" {
                response.status >= 502
            } else {
                response.text().starts_with(region)
            };
            assert!(is_right, "{region} at {id}: {response:?}");
        }
        assert!(!regions.has_shown_secret());
        let seen = regions.nodes["eu-n1"].seen();
        assert!(
            seen.requests
                .iter()
                .all(|request| request.field("x-forwarded-for") == Some("127.0.0.1"))
        );
        let explained = regions.command("us-1", "explain http://test/").out;
        assert!(explained.contains("this time, through peer eu-"), "{explained}");
        let peers = regions.command("us-1", "peers").out;
        assert!(
            peers.contains("Traffic through eu-1: ") && peers.contains("Traffic for ap-2: "),
            "{peers}"
        );
        // Four metrics for both directions to four peers.
        assert_eq!(counted(&regions, "us-1", "evenkeel_path").len(), 32);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_the_first_spilled_request_takes_one_round_trip() {
    run_beside_others(|| {
        let mut regions = start(0.0, &SIX[..3]);
        regions.nodes.retain(|name, _| name.starts_with("ap"));
        regions.wait_for_nodes("us-1", 2);
        let _there = regions.visit("us-1");
        let post = "POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 4\r\n\r\nbody";
        for request in ["GET / HTTP/1.1\r\nHost: test\r\n\r\n", post] {
            let (mut client, began) = (RawClient::connect(WEB), sys::now());
            assert_eq!(client.request(request).unwrap().status, 200);
            let took = began.elapsed();
            report::figure("first request over 150 ms", format!("{took:.1?}"));
            assert_in_time("the first request", took, Duration::from_millis(170));
        }
        // The peer in between finds one node dead before anybody else, and the other one gets these requests once.
        pause(Duration::from_millis(200));
        regions.nodes.remove("ap-n1");
        let body = Pattern::shared().body(60_000);
        let post = [
            b"POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 60000\r\n\r\n",
            &body[..],
        ]
        .concat();
        regions.nodes["ap-n2"].forget();
        thread::scope(|scope| {
            for _ in 0..6 {
                scope.spawn(|| assert_eq!(RawClient::connect(WEB).request(&post).unwrap().status, 200));
            }
        });
        let digests: Vec<u64> = regions.nodes["ap-n2"]
            .seen()
            .requests
            .iter()
            .map(|of| of.body_digest)
            .collect();
        assert_eq!(digests, [Pattern::shared().digest(60_000); 6]);
    });
}

#[test]
#[ignore = "system: needs root, network namespaces, gRPC, Mosquitto and PostgreSQL"]
fn other_protocols_pass_unchanged() {
    run_beside_others(|| {
        let mut regions = Regions::new(LOSS);
        let there = regions.visit("ap-1");
        let (grpc, broker, postgres) = (Grpc::start(None), Mosquitto::start(), Postgres::start());
        // It responds only when the client has closed its side.
        let counter = tcp_server::start(|mut stream| {
            let count = stream.read_to_end(&mut Vec::new())?;
            write!(stream, "{count}")
        });
        drop(there);
        let services = [
            ("grpc", "http", grpc.address(), "http2 = true"),
            ("mqtt", "tcp", broker.address(), "health = { type = \"mqtt\" }"),
            ("postgres", "tcp", postgres.address(), ""),
            ("counter", "tcp", counter, ""),
        ];
        let sections = services
            .iter()
            .zip(8_001..)
            .map(|((name, protocol, node, line), port)| {
                format!(
                    r#"
                    [[listener]]
                    name = {name:?}
                    protocol = {protocol:?}
                    listen = "127.0.0.1:{port}"
                    pool = {name:?}

                    [[pool]]
                    name = {name:?}
                    nodes = {{ ap = ["{node}"] }}
                    {line}
                    "#
                )
            });
        let sections: String = sections.collect();
        let carry_to = "carry_to = [\"10.99.0.0/24\", \"127.0.0.1\"]";
        regions.start(&["eu-1", "ap-1"], |_| {
            format!("{carry_to}\n{LISTENER}{}{sections}", catalog())
        });
        regions.wait_for_nodes("eu-1", 8);
        let _there = regions.visit("eu-1");
        let at = |port: u16| SocketAddr::new(WEB.ip(), port);

        let mut calls = grpc::start_client("streams", &[at(8_001)]);
        let log = calls.wait_log("the last call", WAIT_TIMEOUT, |log| {
            log.contains("end: ").then(|| log.to_owned())
        });
        assert!(log.contains("large: True\nserver stream: 20\nend: b'ABC'"), "{log}");

        let publish = mosquitto::client("mosquitto_pub", at(8_002))
            .args(["-t", "a", "-r", "-m", SECRET])
            .status();
        assert!(publish.unwrap().success());
        let received = mosquitto::client("mosquitto_sub", at(8_002))
            .args(["-t", "a", "-C", "1", "-W", "20"])
            .output();
        assert_eq!(received.unwrap().stdout.trim_ascii(), SECRET.as_bytes());

        let rows = postgres
            .client("psql", at(8_003))
            .args(["-XtA", "-c", "SELECT generate_series(1, 50000)"])
            .output();
        assert_eq!(
            String::from_utf8(rows.unwrap().stdout).unwrap().lines().last(),
            Some("50000")
        );

        for length in [0, 5, 1_000_000] {
            let mut client = RawClient::connect(at(8_004));
            client.send(Pattern::shared().body(length)).unwrap();
            client.shutdown_write();
            assert_eq!(client.read_to_end(), Ok(length.to_string().into_bytes()));
        }

        regions.nodes.retain(|name, _| name.starts_with("ap"));
        assert_open(&mut open_tunnel(&regions, "eu-1"));
        let download = get_once(WEB, "/bytes/3000000").unwrap().body;
        assert_eq!(
            (download.len(), Pattern::shared().difference(0, &download)),
            (3_000_000, None)
        );
        assert!(!regions.has_shown_secret());
    });
}

fn open_tunnel(regions: &Regions, id: &str) -> RawClient {
    let _there = regions.visit(id);
    let mut tunnel = RawClient::connect(WEB);
    assert_eq!(
        WebSocket::handshake(&mut tunnel, "/upgrade", "").map(|response| response.status),
        Ok(101)
    );
    tunnel
}

#[track_caller]
fn assert_open(tunnel: &mut RawClient) {
    tunnel.send(SECRET).expect("the tunnel is open");
    assert_eq!(tunnel.bytes(SECRET.len()), Ok(SECRET.into()));
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_requests_survive_a_peer_in_between_that_is_frozen_cut_off_or_killed() {
    run_beside_others(|| {
        let mut regions = start(LOSS, &SIX);
        let gets = load(&regions, "us-1", "GET /ap/data", 50);
        let _there = regions.visit("us-1");
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let _stop = StopOnDrop(&is_over);
            let post = |number| {
                let request = format!("POST /ap/{number} HTTP/1.1\r\nHost: test\r\nContent-Length: 1\r\n\r\nx");
                // It cannot be repeated, so it waits until its path has been silent for 10 s.
                let mut client = RawClient::connect(WEB);
                client.set_timeout(WAIT_TIMEOUT);
                client.request(request).is_ok()
            };
            for first in 0..4 {
                let numbers = (first..).step_by(4).take_while(|_| !is_over.load(Ordering::Relaxed));
                scope.spawn(move || assert!(numbers.into_iter().all(post)));
            }
            let wait_for_carriers = |regions: &Regions, expected: &[&str]| {
                let is_used = |(id, connections): &(String, u64)| id.starts_with("ap") && *connections > 0;
                let used = || regions.paths("us-1").into_iter().filter(is_used).map(|(id, _)| id);
                wait_until(&format!("traffic through {expected:?}"), || {
                    used().eq(expected.iter().copied())
                });
                pause(Duration::from_secs(1));
            };
            wait_for_carriers(&regions, &["ap-1", "ap-2"]);
            regions.peer("ap-1").process().signal(Signal::STOP);
            wait_for_carriers(&regions, &["ap-2"]);
            regions.peer("ap-1").process().signal(Signal::CONT);
            wait_until("the return of the path", || regions.paths("us-1").contains_key("ap-1"));
            regions.set_plugged("ap-2", false);
            wait_for_carriers(&regions, &["ap-1"]);
            regions.set_plugged("ap-2", true);
            wait_until("the return of the path", || regions.paths("us-1").contains_key("ap-2"));
            regions.peer("ap-1").process().kill();
            wait_for_carriers(&regions, &["ap-2"]);
        });
        let longest = assert_served(&gets.stop());
        report::figure("longest request", format!("{longest:.2?}"));
        assert_in_time("the longest request", longest, WAIT_MAX);
        let seen = regions.nodes.values().flat_map(|node| node.seen().requests);
        let posts: Vec<String> = seen
            .map(|request| request.line)
            .filter(|line| line.starts_with("POST"))
            .collect();
        assert_eq!(
            posts.iter().collect::<BTreeSet<_>>().len(),
            posts.len(),
            "a POST was sent twice"
        );
        assert_no_node_is_blamed(&regions);
    });
}

#[track_caller]
fn assert_no_node_is_blamed(regions: &Regions) {
    assert_zero_for_all_nodes(regions, &FAILURES);
    assert_zero_for_all_nodes(regions, &["ejected"]);
}

const FAILURES: [&str; 3] = ["connect_failures", "exchange_failures", "timeouts"];

#[track_caller]
fn assert_zero_for_all_nodes(regions: &Regions, metrics: &[&str]) {
    let blamed = Vec::from_iter(
        metrics
            .iter()
            .flat_map(|of| counted(regions, "us-1", &format!("evenkeel_node_{of}"))),
    );
    assert!(
        !blamed.is_empty() && blamed.iter().all(|line| line.ends_with(" 0.0")),
        "{blamed:#?}"
    );
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn slow_requests_blame_no_node_for_a_frozen_peer_in_between() {
    run_alone(|| {
        let (mut regions, ids) = (Regions::new(0.0), ["us-1", "ap-1", "ap-2"]);
        let pool = r#"
            [[pool]]
            name = "web"
            response_timeout = "3s"
            nodes = { ap = ["10.99.0.11:9000"] }
            "#;
        regions.start(&ids, |_| {
            format!(
                r#"
                {CARRY_TO}
                {LISTENER}

                [[region]]
                name = "ap"
                private = true
                {pool}
                "#
            )
        });
        regions.wait_for_nodes("us-1", 1);
        wait_until("both paths", || regions.paths("us-1").len() == 2);
        let _there = regions.visit("us-1");
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| assert_eq!(get_once(WEB, "/delay/2500").unwrap().status, 200));
            }
            pause(Duration::from_millis(2_200));
            let (used, _) = regions
                .paths("us-1")
                .into_iter()
                .max_by_key(|(_, connections)| *connections)
                .unwrap();
            regions.peer(&used).process().signal(Signal::STOP);
            wait_until("the silence of the path", || {
                // A node that responds to nothing for 2.5 s is avoided during its checks, also without a frozen peer.
                assert_zero_for_all_nodes(&regions, &FAILURES);
                !regions.paths("us-1").contains_key(&used)
            });
        });
        assert_no_node_is_blamed(&regions);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_restarts_at_both_ends_fail_no_request() {
    run_beside_others(|| {
        let ids = &SIX[..3];
        let mut regions = start(LOSS, ids);
        regions.nodes.retain(|name, _| name.starts_with("ap"));
        regions.wait_for_nodes("us-1", 2);
        let posts = load(&regions, "us-1", "POST /", 40);
        for id in ["ap-1", "us-1"] {
            let mut tunnel = open_tunnel(&regions, "us-1");
            regions.restart(id);
            pause(Duration::from_secs(3));
            assert_open(&mut tunnel);
            assert_eq!(regions.peer(id).process().exited(), None);
            drop(tunnel);
            // It ends long before its time for the drain is over.
            assert!(regions.peer(id).process().wait(Duration::from_secs(10)).success());
        }
        let longest = assert_served(&posts.stop());
        assert_in_time("the longest request", longest, WAIT_MAX);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_two_peers_behind_nat_serve_a_site_through_the_others() {
    run_beside_others(|| {
        let mut regions = Regions::new(LOSS);
        regions.put_behind_nat("ap");
        regions.nodes.retain(|name, _| name.starts_with("ap"));
        let ids = ["eu-1", "us-1", "eu-2", "ap-1", "ap-2"];
        regions.start(&ids, |id| {
            format!(
                "{}{}",
                if id.starts_with("ap") { CARRY_TO } else { LISTENER },
                catalog()
            )
        });
        regions.wait_for_nodes("us-1", 2);
        wait_until("both paths", || regions.paths("us-1").len() == 2);
        let (gets, mut tunnel) = (load(&regions, "us-1", "GET /", 40), open_tunnel(&regions, "us-1"));
        regions.forget_mappings("ap");
        // The side that notices first replaces the link, and then the other side logs no loss.
        let mut has_lost = |id: &str| regions.peer(id).log().contains("lost the link");
        wait_until("the loss of the links", || {
            ["us-1", "ap-1", "ap-2"].into_iter().any(&mut has_lost)
        });
        assert_open(&mut tunnel);
        // The paths of the old process have arrived at its port.
        regions.restart("us-1");
        assert_open(&mut tunnel);
        wait_until("both paths", || regions.paths("us-1").len() == 2);
        regions.peer("ap-1").process().kill();
        wait_until("one path", || regions.paths("us-1").len() == 1);
        pause(Duration::from_secs(1));
        let longest = assert_served(&gets.stop());
        assert_in_time("the longest request", longest, WAIT_MAX);

        // If it leads through this peer, the shutdown waits for it.
        drop(tunnel);
        assert!(regions.peer("ap-2").process().terminate().success());
        let health = || {
            regions
                .command("us-1", "health")
                .out
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        };
        wait_until("the problem", || {
            health().contains("no peer of this private region is alive")
        });
        let _there = regions.visit("us-1");
        assert_eq!(get_once(WEB, "/ap/data").unwrap().status, 503);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn timed_a_server_at_home_is_reached_despite_other_mistakes_until_the_port_is_blocked() {
    run_beside_others(|| {
        let mut regions = Regions::new(0.0);
        regions.put_behind_nat("ap");
        // The address of a cloud machine that does not know its public one.
        regions.advertised.insert("us-1", "10.99.0.250");
        let never_checked = r#"
            [[pool]]
            name = "other"
            health = { type = "exec", command = "missing" }
            nodes = { ap = ["10.99.0.11:9001"] }
            "#;
        let own = |id: &str| if id == "ap-1" { CARRY_TO } else { LISTENER };
        regions.start(&["us-1", "ap-1"], |id| {
            format!("{}{}{never_checked}", own(id), catalog())
        });
        let _there = regions.visit("us-1");
        wait_until("a response", || {
            get_once(WEB, "/ap/data").is_some_and(|response| response.status == 200)
        });

        let rejected_within = Duration::from_secs(12);
        let began = sys::now();
        regions.block_sent_traffic("us-1");
        let mut client = RawClient::connect(WEB);
        client.set_timeout(timeout_for(rejected_within));
        let response = client.request("GET /ap/data HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
        assert_eq!(response.status, 503);
        // There is no other way, so the request waits until the path has been silent for 10 s.
        let took = began.elapsed();
        assert!(took >= Duration::from_secs(8), "{took:?}");
        assert_in_time("the 503", took, rejected_within);
        let problems = || regions.json("us-1", "/api/v1/problems").to_string();
        wait_until("the problem", || problems().contains("Open UDP port 7941 at this peer"));
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn problems_name_the_missing_settings() {
    run_beside_others(|| {
        let mut regions = Regions::new(0.0);
        let node =
            |region, address| format!("{{ id = \"{region}\", region = \"{region}\", address = \"{address}:9000\" }}");
        // Only the hosts of `ap` have a route to its node.
        let nodes = [node("eu", "10.99.0.11"), node("ap", "10.99.0.13")].join(", ");
        let catalog = format!(
            r#"[[region]]
name = "eu"
private = true
[[pool]]
name = "web"
# A node would not notice the default check.
health = {{ type = "http" }}
node = [{nodes}]
"#
        );
        let there = regions.visit("ap");
        assert!(
            std::process::Command::new("ip")
                .args("address add 10.99.0.13/24 dev lan".split(' '))
                .status()
                .unwrap()
                .success()
        );
        let _node = cluster_tests::node::TestNode::start_at("ap-n3", ([10, 99, 0, 13], 9_000).into());
        drop(there);
        regions.start(&SIX[..3], |_| format!("{LISTENER}{catalog}"));
        let problems = |regions: &Regions| regions.json("us-1", "/api/v1/problems").to_string();
        wait_until("the missing rule", || {
            problems(&regions).contains("peer eu-1 carries no connections to 10.99.0.11:9000")
        });
        wait_until("the unreachable region", || {
            problems(&regions).contains("Set `private = true` in [[region]] ap")
        });
        assert_eq!(regions.nodes["us-n1"].seen().connections, 0, "a stranger was checked");

        let file = regions.peer("eu-1").process().folder().join("evenkeel.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, text.replace("[peer]\n", &format!("[peer]\n{CARRY_TO}"))).unwrap();
        wait_until("the path", || {
            !problems(&regions).contains("path_missing") && regions.paths("us-1").len() == 1
        });
        let _there = regions.visit("us-1");
        assert_eq!(get_once(WEB, "/").unwrap().text(), "eu-n1\n");
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn transfers_that_fill_all_cores_cause_no_election() {
    run_alone(|| {
        let options = ClusterOptions {
            peer_regions: vec!["ap", "eu", "eu"],
            node_regions: vec!["ap"],
            catalog: r#"
                [[region]]
                name = "ap"
                private = true
                "#,
            variables: vec![("EVENKEEL_PEER_CARRY_TO", "10.77.0.0/24".into())],
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start_with_options(
            Shape {
                peers: 3,
                nodes: 1,
                preset: "lan",
                health: None,
            },
            options,
        );
        let (leader, _) = cluster.wait_for_leader(&[0, 1, 2]);
        let loads = cluster.client().within(|| {
            [1, 2].map(|peer| {
                wait_until("a path", || {
                    get_once(cluster.traffic(peer), "/").is_some_and(|of| of.status == 200)
                });
                let request = "GET /bytes/2000000 HTTP/1.1\r\nHost: test\r\n\r\n".to_owned();
                Load::start(&Plan {
                    request,
                    ..Plan::busy(cluster.traffic(peer), 8)
                })
            })
        });
        pause(Duration::from_secs(5));
        let outcomes = loads.map(Load::stop).concat();
        assert_served(&outcomes);
        report::figure("MB through a peer in 5 s", 2 * outcomes.len());
        assert!(outcomes.len() >= 16, "{} downloads", outcomes.len());
        assert_eq!(cluster.wait_for_leader(&[0, 1, 2]).0, leader);
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn discovered_nodes_may_have_the_same_address_in_two_regions() {
    run_beside_others(|| {
        let mut regions = Regions::new(0.0);
        let source = r#"
            [[command]]
            name = "list"
            command = ["/bin/echo", '["10.99.0.11:9000"]']

            [[discover]]
            from = "exec"
            command = "list"
            pool = "web"
            "#;
        let catalog = catalog().replace(POOL, "[[pool]]\nname = \"web\"\n");
        let ids = ["eu-1", "ap-1"];
        regions.start(&ids, |_| format!("{CARRY_TO}{LISTENER}{source}{catalog}"));
        for id in ids {
            let _there = regions.visit(id);
            let request = Request::write(
                "PUT",
                "/api/v1/pools/web/nodes/self",
                json!({ "address": "10.99.0.12", "port": 9_000, "ttl": "5m" }),
            );
            assert_eq!(API.request(&request, WAIT_TIMEOUT).unwrap().status, 200);
        }
        wait_for_paths(&regions, &ids);
        for (id, region) in [("eu-1", "ap"), ("eu-1", "eu"), ("ap-1", "eu")] {
            let (_there, mut names) = (regions.visit(id), BTreeSet::new());
            wait_until("both nodes", || {
                names.insert(get_once(WEB, &format!("/{region}/data")).unwrap().text());
                names.len() == 2
            });
            assert_eq!(Vec::from_iter(names), [1, 2].map(|n| format!("{region}-n{n}\n")));
        }
    });
}
