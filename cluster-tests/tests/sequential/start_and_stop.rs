//! A peer serves soon after its start, and until the end of the time for which it announces its stop.

use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use cluster_tests::load::{Load, Outcome, Plan, failures};
use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::{assert_at_most, assert_in_time};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use evenkeel::sys;
use evenkeel_core::keys::ClusterKey;
use rustix::process::Signal;

#[test]
#[ignore = "system: measures time"]
fn timed_a_peer_serves_soon_although_no_seed_and_not_every_node_responds() {
    run_beside_others(|| {
        let node = TestNode::start("a");
        // The kernel accepts connections to it, and nothing responds.
        let silent_node = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let silent_seed = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let [silent_node, seed] = [silent_node.local_addr(), silent_seed.local_addr()].map(|address| address.unwrap());
        let folder = tempfile::tempdir().unwrap();
        let key_file = folder.path().join("cluster.key");
        std::fs::write(&key_file, ClusterKey::generate().expect("a key").to_text().as_bytes()).unwrap();
        let pool = Pool::new("web").nodes([node.address(), silent_node]);
        let cluster = format!(
            r#"
            [cluster]
            listen = "127.0.0.1:0"
            preset = "local"
            seeds = ["{seed}"]
            key_file = {key_file:?}
            "#
        );
        let settings = Settings::default().serve("http", pool);
        let usual = Peer::start(&Settings::one("web", "http", [node.address()])).ready_after();
        let peer = Peer::start_file(&format!("{}{cluster}", settings.evenkeel_toml()), &[]);
        let delay = peer.ready_after().saturating_sub(usual);
        assert_in_time("delay of the start", delay, Duration::from_secs(2));
        let load = Load::start(&Plan::busy(peer.listener("web"), 4));
        wait_until("100 responses", || load.count() >= 100);
        assert_eq!(failures(&load.stop(), 5), [""; 0]);
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_no_request_fails_when_a_peer_stops_under_load() {
    run_beside_others(|| {
        let node = TestNode::start("a");
        let mut peer = Peer::start(&Settings::one("web", "http", [node.address()]).peer_line("announce = \"6s\""));
        let address = peer.listener("web");
        let mut download = RawClient::connect(address);
        download
            .send("GET /slow/6000000 HTTP/1.1\r\nHost: test\r\n\r\n")
            .unwrap();
        let (_, head) = download.read_final_head().unwrap();
        let load = Load::start(&Plan::get(address, 500));
        let slow_plan = Plan {
            request: "GET /delay/1500 HTTP/1.1\r\nHost: test\r\n\r\n".into(),
            clients: 8,
            ..Plan::get(address, 50)
        };
        let slow = Load::start(&slow_plan);
        wait_until("200 responses", || load.count() > 200);

        let signaled = sys::now();
        peer.process().signal(Signal::TERM);
        wait_until("/health to return 503", || peer.is_shutting_down());
        // A load balancer in front of the peer keeps sending requests until it notices the 503.
        let is_closing = |outcome: &&Outcome| {
            outcome.sent > signaled
                && outcome
                    .response
                    .as_ref()
                    .is_ok_and(|response| !response.head.keeps_alive())
        };
        wait_until("300 responses with `Connection: close`", || {
            load.inspect(|outcomes| outcomes.iter().filter(is_closing).count()) >= 300
        });
        // Those take 0.6 s, and the peer accepts connections for ten times as long.
        let outcomes = [load.stop(), slow.stop()].concat();
        assert_eq!(failures(&outcomes, 10), [""; 0]);
        let after_signal = outcomes
            .iter()
            .filter(|outcome| outcome.sent > signaled)
            .filter_map(|outcome| outcome.response.as_ref().ok());
        let (closing, after) = after_signal.fold((0, 0), |(closing, all), response| {
            (closing + usize::from(!response.head.keeps_alive()), all + 1)
        });
        assert_at_most(
            "responses after the signal that kept their connection",
            (after - closing) as f64,
            100.0,
        );
        report::line(&format!(
            "{} requests, {after} of them after the signal, {closing} of those with `Connection: close`",
            outcomes.len()
        ));

        let (mut received, mut difference) = (0, None);
        let body = download.body(head.response_framing("GET").unwrap(), &mut |part| {
            difference = difference.or_else(|| Pattern::shared().difference(received, part));
            received += part.len() as u64;
        });
        assert_eq!(
            (body, difference, received),
            (Ok(Vec::new()), None, 6_000_000),
            "the download completes"
        );
        assert!(peer.process().wait(WAIT_TIMEOUT).success());
        report::figure("signal to exit", format!("{:?}", signaled.elapsed()));
        assert!(RawClient::try_connect(address).is_err(), "the listener is closed");
    });
}
