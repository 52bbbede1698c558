//! The API of a peer while other peers are unreachable: reads respond within a second and list the missing peers, and
//! writes are rejected with a reason.

use std::time::{Duration, Instant};

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::report;
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use evenkeel::sys;
use rustix::process::Signal;
use serde_json::{Value, json};

const READS: [&str; 14] = [
    "/api/v1/cluster",
    "/api/v1/peers",
    "/api/v1/leader",
    "/api/v1/pools",
    "/api/v1/nodes",
    "/api/v1/nodes/web-1",
    "/api/v1/alerts",
    "/api/v1/failover",
    "/api/v1/events",
    "/api/v1/history/samples",
    "/api/v1/speed-tests",
    "/api/v1/lb/status",
    "/api/load-balancer/stats",
    "/api/metrics/current",
];
/// Paths whose response combines the reports of several peers.
const READS_WITH_MISSING_PEERS: [&str; 6] = [
    "/api/v1/cluster",
    "/api/v1/nodes",
    "/api/v1/events",
    "/api/v1/history/samples",
    "/api/v1/speed-tests",
    "/api/v1/lb/status",
];

/// Reads all paths at a peer and returns the time of the slowest read.
fn read_all(cluster: &Cluster, peer: usize, missing: Option<usize>) -> Duration {
    let mut slowest = Duration::ZERO;
    for path in READS {
        let began: Instant = sys::now();
        let response = cluster.send(peer, &Request::get(path));
        let took = began.elapsed();
        assert_eq!(response.status, 200, "{path}: {}", response.json);
        assert_in_time(path, took, Duration::from_secs(1));
        slowest = slowest.max(took);
        if let Some(missing) = missing.filter(|_| READS_WITH_MISSING_PEERS.contains(&path)) {
            let missing_peers = response.json["missing_peers"].as_array().cloned().unwrap_or_default();
            assert!(
                missing_peers.contains(&Value::from(cluster.id(missing))),
                "{path} must list the missing peer: {missing_peers:?}"
            );
        }
    }
    slowest
}

fn sees_dead(cluster: &Cluster, observer: usize, peer: usize) -> bool {
    cluster.peer_state_at(observer, peer).as_deref() == Some("dead")
}

#[test]
#[ignore = "system: needs root"]
fn timed_reads_take_at_most_a_second_and_writes_are_rejected_while_peers_are_lost() {
    run_beside_others(|| {
        let shape = Shape {
            peers: 3,
            nodes: 1,
            preset: "lan",
            health: None,
        };
        let mut cluster = Cluster::start(shape);
        let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
        let (reader, other) = ((leader + 1) % 3, (leader + 2) % 3);

        cluster.peer(other).process().signal(Signal::STOP);
        let beside_hung_peer = read_all(&cluster, reader, None);
        wait_until("the paused peer to be dead", || sees_dead(&cluster, reader, other));
        read_all(&cluster, reader, Some(other));
        cluster.peer(other).process().signal(Signal::CONT);
        wait_until("the resumed peer to be alive", || {
            cluster.peer_state_at(reader, other).as_deref() == Some("alive")
        });

        let hosts = [leader, reader, other].map(|peer| cluster.peer_host(peer));
        cluster.network().cut(hosts[1], hosts[0]);
        cluster.network().cut(hosts[1], hosts[2]);
        let while_disconnected = read_all(&cluster, reader, None);
        wait_until("the other peers to be dead", || {
            sees_dead(&cluster, reader, leader) && sees_dead(&cluster, reader, other)
        });
        read_all(&cluster, reader, Some(leader));
        wait_for_rejected_write(&cluster, reader);
        cluster.network().heal();
        cluster.wait_for_leader(&[0, 1, 2]);

        cluster.kill_peer(leader);
        cluster.kill_peer(other);
        let after_kills = read_all(&cluster, reader, None);
        wait_for_rejected_write(&cluster, reader);
        report::figure(
            "slowest read with a hung peer, while cut off, and as the only running peer",
            format!("{beside_hung_peer:?}, {while_disconnected:?}, {after_kills:?}"),
        );
    });
}

fn wait_for_rejected_write(cluster: &Cluster, peer: usize) {
    wait_until("a write to be rejected with a reason", || {
        let request = Request::write("PUT", "/api/v1/regions/eu", json!({ "name": "eu" }));
        let response = cluster.send(peer, &request);
        let reason = response.json["error"]["message"].as_str().unwrap_or_default();
        response.status == 503 && !reason.is_empty()
    });
}
