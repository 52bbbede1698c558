//! Peers learn the workers of real servers, queue for them together, and refuse only in overload.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{StopOnDrop, WAIT_TIMEOUT, pause, pause_until, wait_for};
use cluster_tests::{binary, tcp_server};
use evenkeel::sys;

/// Time for which a request occupies a worker, unless it is for `/report`.
const WORK: Duration = Duration::from_millis(50);
const REPORT_WORK: Duration = Duration::from_secs(2);
/// Time between the requests of a burst. Those of the same instant reach the threads of a server in any order, so their
/// times would not show its workers.
const BURST_GAP: Duration = Duration::from_millis(3);
/// Time after which clients give up in an overload.
const PATIENCE: Duration = Duration::from_secs(1);

/// Starts a server that works on one request at a time, also for clients that have left.
fn start_single_worker(name: &'static str) -> SocketAddr {
    let ends_at: &Mutex<_> = Box::leak(Box::new(Mutex::new(sys::now())));
    tcp_server::start(move |stream| {
        let mut lines = BufReader::new(&stream).lines();
        while let Some(request_line) = lines.next().transpose()? {
            while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
            let work = if request_line.contains("/report") {
                REPORT_WORK
            } else {
                WORK
            };
            let mut end = ends_at.lock().expect("no thread panics");
            *end = end.max(sys::now()) + work;
            let until = *end;
            drop(end);
            pause_until(until);
            (&stream).write_all(format!("HTTP/1.1 200 OK\r\nNode: {name}\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        }
        Ok(())
    })
}

/// Returns the response to a request; `None` if the client gives up.
fn send(to: SocketAddr, method: &str, target: &str, patience: Duration) -> Option<Response> {
    let mut client = RawClient::connect(to);
    client.set_timeout(patience);
    client
        .request(format!("{method} {target} HTTP/1.1\r\nHost: test\r\n\r\n"))
        .ok()
}

/// Sends requests to these addresses in turn, nearly at once. Checks that all succeed, and returns the nodes that serve them.
fn send_burst(to: &[SocketAddr], method: &str, count: usize) -> Vec<String> {
    thread::scope(|scope| {
        let addresses = to.iter().cycle().take(count);
        let clients: Vec<_> = addresses
            .map(|to| {
                pause(BURST_GAP);
                scope.spawn(|| send(*to, method, "/", WAIT_TIMEOUT))
            })
            .collect();
        let responses = clients
            .into_iter()
            .map(|client| client.join().expect("no panic").expect("a response"));
        responses
            .map(|response| response.field("node").expect("the response of a node").to_owned())
            .collect()
    })
}

fn learned_limit(peer: &Peer, node: &str) -> Option<u64> {
    peer.json(&format!("/api/v1/nodes/{node}"))["pace"]["learned_limit"].as_u64()
}

/// Sends bursts until each of the peers knows that each of the nodes has one worker.
fn teach(peers: &[Peer], nodes: &[&str], method: &str) {
    let listeners: Vec<SocketAddr> = peers.iter().map(|peer| peer.listener("web")).collect();
    wait_for("the learned limits", 3 * WAIT_TIMEOUT, || {
        for listener in &listeners {
            send_burst(&[*listener], method, 3 * nodes.len());
            // Otherwise the next peer would always count requests that have just ended, which hides a single worker.
            pause(WORK);
        }
        let has_learned = |peer: &Peer| nodes.iter().all(|node| learned_limit(peer, node) == Some(1));
        peers.iter().all(has_learned).then_some(())
    });
}

fn start_cluster(peers: usize, pool_lines: &str) -> (Loopback, Vec<Peer>) {
    let loopback = Loopback::new(peers);
    let sections = format!(
        "[api]\nlisten = \"127.0.0.1:0\"\n[[listener]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\npool = \"web\"\n[[pool]]\nname = \"web\"\n{pool_lines}"
    );
    let program = binary::evenkeel();
    let processes: Vec<_> = (0..peers)
        .map(|peer| loopback.spawn(peer, &program, &sections))
        .collect();
    let peers = processes.into_iter().map(Peer::await_ready_of).collect();
    (loopback, peers)
}

fn node_section(name: &'static str, lines: &str) -> String {
    format!(
        "[[pool.node]]\nid = \"{name}\"\naddress = \"{}\"\n{lines}\n",
        start_single_worker(name)
    )
}

#[test]
#[ignore = "system: measures time"]
fn no_peer_puts_a_request_behind_the_costly_one_of_another_peer() {
    run_alone(|| {
        let (_loopback, peers) = start_cluster(3, &["a", "b", "c"].map(|name| node_section(name, "")).concat());
        let listeners: Vec<SocketAddr> = peers.iter().map(|peer| peer.listener("web")).collect();
        teach(&peers, &["a", "b", "c"], "GET");
        // Peers announce a pool once a second.
        for _ in 0..20 {
            send_burst(&listeners, "GET", 6);
        }

        thread::scope(|scope| {
            let report = scope.spawn(|| send(listeners[0], "POST", "/report", WAIT_TIMEOUT));
            pause(2 * WORK);
            let nodes: Vec<String> = (0..4).flat_map(|_| send_burst(&listeners[1..], "GET", 4)).collect();
            let report = report.join().expect("no panic").expect("a response");
            assert!(
                nodes.iter().all(|node| Some(node.as_str()) != report.field("node")),
                "{nodes:?}"
            );
        });

        let listed = evenkeel(&["nodes", "--api", &peers[1].api().to_string()], &[]).out;
        assert!(listed.contains("WORKERS"), "{listed}");
        let metrics = peers[1].get("/metrics").text();
        let value_of = |name: &str| -> Option<f64> {
            let series = format!("{name}{{pool=\"web\",node=\"a\"}} ");
            metrics
                .lines()
                .find_map(|line| line.strip_prefix(&series)?.parse().ok())
        };
        assert_eq!(value_of("evenkeel_node_learned_limit"), Some(1.0), "{metrics}");
        let slowness = value_of("evenkeel_node_slowness_ratio");
        assert!(
            slowness.is_some_and(|ratio| (0.5..2.0).contains(&ratio)),
            "{slowness:?}"
        );
    });
}

#[test]
#[ignore = "system: measures time"]
fn a_learned_limit_fails_no_patient_client_whatever_the_queue_is() {
    run_alone(|| {
        for line in ["queue = 0", "queue = 2", "queue_timeout = \"10ms\""] {
            let (_loopback, peers) = start_cluster(
                1,
                &format!("{line}\n{}{}", node_section("a", ""), node_section("b", "")),
            );
            teach(&peers, &["a", "b"], "GET");
            assert_eq!(send_burst(&[peers[0].listener("web")], "GET", 30).len(), 30);
        }
    });
}

#[test]
#[ignore = "system: measures time"]
fn only_reads_leave_a_region_whose_nodes_are_busy() {
    run_alone(|| {
        let sections = node_section("near", "") + &node_section("far", "region = \"far\"");
        let (_loopback, peers) = start_cluster(1, &sections);
        let listener = [peers[0].listener("web")];
        teach(&peers, &["near"], "POST");

        assert_eq!(send_burst(&listener, "POST", 12), ["near"; 12]);
        assert_eq!(send_burst(&listener, "GET", 1), ["near"]);
        assert!(send_burst(&listener, "GET", 12).iter().any(|node| node == "far"));
    });
}

#[test]
#[ignore = "system: measures time"]
fn in_overload_the_excess_is_refused_early_and_health_says_so() {
    run_alone(|| {
        let peer = start_peer_of_two_workers();
        teach(std::slice::from_ref(&peer), &["web-1", "web-2"], "GET");
        expect_early_refusals(&peer);
    });
}

#[test]
#[ignore = "system: measures time"]
fn a_peer_that_starts_in_an_overload_finds_the_limits() {
    run_alone(|| {
        let peer = start_peer_of_two_workers();
        expect_early_refusals(&peer);
    });
}

fn start_peer_of_two_workers() -> Peer {
    let pool = Pool::new("web").nodes(["a", "b"].map(start_single_worker));
    Peer::start(&Settings::default().serve("http", pool))
}

/// Overloads the nodes, and checks the outcomes from the time at which `health` reports it.
fn expect_early_refusals(peer: &Peer) {
    let listener = peer.listener("web");
    let outcomes: Mutex<Vec<Option<Response>>> = Mutex::default();
    let is_over = AtomicBool::new(false);

    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        // Twice what the nodes can do.
        scope.spawn(|| {
            let mut due = sys::now();
            while !is_over.load(Relaxed) {
                scope.spawn(|| {
                    let response = send(listener, "GET", "/", PATIENCE);
                    outcomes.lock().expect("no thread panics").push(response);
                });
                due += WORK / 4;
                pause_until(due);
            }
        });

        wait_for("the problem", 3 * WAIT_TIMEOUT, || {
            let health = evenkeel(&["health", "--api", &peer.api().to_string()], &[]).out;
            health.contains("is overloaded").then_some(())
        });
        outcomes.lock().expect("no thread panics").clear();
        pause(3 * PATIENCE);
    });

    let outcomes = outcomes.into_inner().expect("no thread panics");
    let count = |status| {
        outcomes
            .iter()
            .flatten()
            .filter(|response| response.status == status)
            .count()
    };
    let (served, refused, all) = (count(200), count(503), outcomes.len());
    assert!(
        served * 100 >= all * 40 && (served + refused) * 100 >= all * 95,
        "{served} + {refused} of {all}"
    );
    let mut refusals = outcomes.iter().flatten().filter(|response| response.status == 503);
    assert!(refusals.all(|response| response.field("retry-after") == Some("1")));

    pause(2 * PATIENCE);
    assert_eq!(send_burst(&[listener], "GET", 20).len(), 20);
}
