//! `kill -9` in a loop under load: each start is healthy and serves requests at once.

use std::time::{Duration, Instant};

use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Outcome, Plan};
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::turns::run_alone;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use evenkeel::sys;

/// Number of requests that each start must answer before the next kill.
const REQUESTS_PER_START: usize = 40;

/// Waits until this start has answered enough requests that were sent after `ready`.
fn wait_for_traffic(peer: &Peer, load: &Load, ready: Instant) {
    wait_until("traffic through this start", || {
        let is_answered = |outcome: &&Outcome| outcome.is_good() && outcome.sent >= ready;
        load.inspect(|outcomes| {
            outcomes
                .iter()
                .rev()
                .filter(is_answered)
                .take(REQUESTS_PER_START)
                .count()
                == REQUESTS_PER_START
        })
    });
    let count = &peer.json("/api/health/detailed")["listeners"][0]["counts"]["requests_total"];
    assert!(
        count.as_u64() >= Some(REQUESTS_PER_START as u64),
        "the peer must count its own requests, not {count}"
    );
}

/// Waits until the peer is healthy, and asserts that none of its tasks was restarted and that its log has no error.
fn assert_healthy(peer: &mut Peer) {
    let (health, _) = wait_for("a healthy peer", WAIT_TIMEOUT, || {
        let health = peer.json("/api/health/detailed");
        (health["status"] == "healthy" && health["reasons"] == serde_json::json!([])).then_some(health)
    });
    let children = health["children"].as_array().expect("the value is a list");
    assert!(!children.is_empty());
    for child in children {
        assert_eq!(
            (&child["state"], &child["restarts"]),
            (&"running".into(), &0.into()),
            "{child}"
        );
    }
    let log = peer.process().log();
    let errors: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("ERROR") || line.contains("panicked"))
        .collect();
    assert_eq!(errors, [""; 0]);
    assert!(
        log.contains(" INFO "),
        "the log must have the usual format, or the search for errors finds nothing:\n{log}"
    );
}

#[test]
#[ignore = "system: creates load"]
fn a_killed_peer_restarts_healthy_and_serves_at_once() {
    run_alone(|| {
        let nodes = TestNode::start_many(3);
        let pool = Pool::new("web")
            .checked_fast()
            .nodes(nodes.iter().map(TestNode::address));
        let memory = tempfile::tempdir().unwrap();
        let settings = Settings::default()
            .with_data_folder(memory.path())
            .serve("http", pool)
            .with_fixed_ports();
        let mut peer = Peer::start(&settings);
        let mut ready = sys::now();
        let address = peer.listener("web");
        let load = Load::start(&Plan::get(address, 400));
        let mut downtimes = Vec::new();
        let mut slowest = Duration::ZERO;
        let kills: usize = if is_soak() { 20 } else { 6 };
        for _ in 0..kills {
            wait_for_traffic(&peer, &load, ready);
            assert_healthy(&mut peer);
            let killed = sys::now();
            peer.process().kill();
            peer = Peer::start(&settings);
            ready = sys::now();
            assert_eq!(peer.listener("web"), address);
            assert_eq!(
                RawClient::connect(address).get("/").status,
                200,
                "the first request after `ready` must succeed"
            );
            slowest = slowest.max(peer.ready_after());
            downtimes.push((killed, ready));
        }
        wait_for_traffic(&peer, &load, ready);
        assert_healthy(&mut peer);
        let outcomes = load.stop();
        let failed: Vec<_> = outcomes.iter().filter(|outcome| !outcome.is_good()).collect();
        let unexpected = failed.iter().filter(|outcome| {
            // A request that was active when the peer died was sent before the kill, and may end after the next start.
            !downtimes
                .iter()
                .any(|&(killed, ready)| outcome.sent <= ready && outcome.ended >= killed)
        });
        assert_eq!(unexpected.count(), 0, "no request may fail while the peer runs");
        assert!(peer.process().terminate().success());
        report::figure("kills", kills);
        report::figure("slowest start to ready", format!("{slowest:?}"));
        report::line(&format!(
            "{} of {} requests failed, all while the peer was down",
            failed.len(),
            outcomes.len()
        ));
    });
}
