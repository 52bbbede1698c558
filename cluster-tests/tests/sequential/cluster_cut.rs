//! Network failures between a peer and a node, between peers, in one direction, and intermittent ones. Every peer
//! serves clients through the nodes that it reaches, and all peers agree soon after the network is healed.

use std::time::Duration;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::raw::get_once;
use cluster_tests::report;
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_until, wait_for};
use evenkeel::sys;
use serde_json::json;

/// Frequent health checks, so that a test need not wait for the default interval of five seconds.
const HEALTH: &str = "{ type = \"http\", path = \"/health\", interval = \"500ms\", timeout = \"300ms\", fall = 2 }";

/// Maximum time until all peers agree after the network is healed.
const AGREED_MAX: Duration = Duration::from_secs(2);

fn start_five_peers(nodes: u8) -> Cluster {
    let cluster = Cluster::start(Shape {
        peers: 5,
        nodes,
        preset: "lan",
        health: Some(HEALTH),
    });
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

/// Every link between the first two peers and the other three.
const LINKS_BETWEEN_SIDES: [(usize, usize); 6] = [(0, 2), (0, 3), (0, 4), (1, 2), (1, 3), (1, 4)];

fn partition(cluster: &Cluster) {
    for (one, other) in LINKS_BETWEEN_SIDES {
        cluster.network().cut(one, other);
    }
}

/// Heals the network and asserts that all peers agree soon.
#[track_caller]
fn heal_and_expect_agreement(cluster: &Cluster, figure: &str) {
    cluster.network().heal();
    let took = cluster.wait_for_agreement(WAIT_TIMEOUT);
    report::figure(figure, format!("{took:?}"));
    assert_in_time(figure, took, AGREED_MAX);
}

/// Asserts that a client gets a response through each of these peers.
#[track_caller]
fn assert_peers_serve(cluster: &Cluster, peers: impl IntoIterator<Item = usize>) {
    for peer in peers {
        let address = cluster.traffic(peer);
        let response = cluster.client().within(|| get_once(address, "/"));
        assert_eq!(
            response.map(|response| response.status),
            Some(200),
            "through {}",
            cluster.id(peer)
        );
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_node_is_down_only_if_a_majority_cannot_reach_it() {
    run_beside_others(|| {
        let cluster = start_five_peers(3);
        let node = cluster.node_host(0);
        cluster.network().cut(0, node);
        wait_for("the disconnected peer to eject the node", WAIT_TIMEOUT, || {
            (cluster.node_state_at(0, 0).1 == "ejected").then_some(())
        });
        pause(Duration::from_secs(2));
        for peer in 0..5 {
            let (verdict, local) = cluster.node_state_at(peer, 0);
            assert_eq!(
                (verdict.as_str(), local.as_str()),
                ("up", if peer == 0 { "ejected" } else { "admitted" })
            );
        }
        assert_peers_serve(&cluster, 0..5);

        cluster.network().cut(1, node);
        pause(Duration::from_secs(2));
        for peer in 0..5 {
            assert_eq!(
                cluster.node_state_at(peer, 0).0,
                "up",
                "two of five peers must not take a node down"
            );
        }
        cluster.network().cut(2, node);
        let cut = sys::now();
        for peer in 0..5 {
            wait_for("every peer to see the node as down", WAIT_TIMEOUT, || {
                (cluster.node_state_at(peer, 0).0 == "down").then_some(())
            });
        }
        report::figure(
            "time until all five peers avoid the node",
            format!("{:?}", cut.elapsed()),
        );
        assert_peers_serve(&cluster, 0..5);
        cluster.network().heal();
        report::figure(
            "time until all peers agree again",
            format!("{:?}", cluster.wait_for_agreement(WAIT_TIMEOUT)),
        );
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_partitioned_peers_serve_clients_and_agree_within_two_seconds_after_healing() {
    run_beside_others(|| {
        let cluster = start_five_peers(2);
        partition(&cluster);
        wait_for("both sides to see each other as dead", WAIT_TIMEOUT, || {
            let dead = |by: usize, of: usize| cluster.peer_state_at(by, of).as_deref() == Some("dead");
            LINKS_BETWEEN_SIDES
                .iter()
                .all(|&(one, other)| dead(one, other) && dead(other, one))
                .then_some(())
        });
        assert_peers_serve(&cluster, 0..5);
        heal_and_expect_agreement(&cluster, "all agree after the cut is healed");
    });
}

#[test]
#[ignore = "soak: needs root"]
fn soak_timed_more_lost_peers_than_parallel_dials_reconnect_within_two_seconds() {
    run_alone(|| {
        // Longer than the timeout of a dial and the pause after it, so that dials are in progress when the network is
        // healed.
        const PARTITIONED_FOR: Duration = Duration::from_secs(7);
        let shape = Shape {
            peers: 10,
            nodes: 1,
            preset: "lan",
            health: Some(HEALTH),
        };
        let cluster = Cluster::start(shape);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        for (one, other) in (0..5).flat_map(|one| (5..10).map(move |other| (one, other))) {
            cluster.network().cut(one, other);
        }
        pause(PARTITIONED_FOR);
        assert_eq!(cluster.peer_state_at(0, 9).as_deref(), Some("dead"));
        heal_and_expect_agreement(&cluster, "all ten agree after the cut is healed");
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_a_one_way_network_failure_marks_no_peer_dead() {
    run_beside_others(|| {
        let cluster = start_five_peers(2);
        cluster.network().cut_one_way(0, 1);
        pause(Duration::from_secs(3));
        for observer in 0..5 {
            for peer in 0..5 {
                let state = cluster.peer_state_at(observer, peer);
                assert_ne!(
                    state.as_deref(),
                    Some("dead"),
                    "{} must be alive through other peers at {}",
                    cluster.id(peer),
                    cluster.id(observer)
                );
            }
        }
        assert_peers_serve(&cluster, 0..5);
        heal_and_expect_agreement(&cluster, "all agree after a cut one way is healed");
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_without_a_path_to_the_leader_gets_changes_and_accepts_writes() {
    run_beside_others(|| {
        const REGION: &str = "/api/v1/regions/eu";
        let cluster = Cluster::start(Shape {
            peers: 5,
            nodes: 1,
            preset: "wan",
            health: None,
        });
        let ((leader, term), _) = cluster.wait_for_leader(&[0, 1, 2, 3, 4]);
        let (behind, third) = ((leader + 1) % 5, (leader + 2) % 5);
        cluster.network().cut_one_way(leader, behind);
        wait_for("the peer to lose the leader", WAIT_TIMEOUT, || {
            cluster.leader_at(behind).is_none().then_some(())
        });

        let put = |peer: usize, capacity: &str| {
            let response = cluster.send(peer, &Request::write("PUT", REGION, json!({ "capacity": capacity })));
            assert!(matches!(response.status, 200 | 201), "{}", response.json);
            response.json["revision"].as_u64().expect("a write has a revision")
        };
        let first = put(third, "7/s");
        wait_for("the change to arrive", WAIT_TIMEOUT, || {
            (cluster.json(behind, REGION)["capacity"] == "7/s").then_some(())
        });
        assert_eq!(put(behind, "8/s"), first + 1);
        assert_eq!(cluster.json(leader, REGION)["capacity"], "8/s");
        assert_eq!(
            cluster.leader_at(third),
            Some((leader, term)),
            "one broken path must not cost a leader its role"
        );
        cluster.network().heal();
        assert_eq!(cluster.wait_for_leader(&[0, 1, 2, 3, 4]).0, (leader, term));
        cluster.wait_for_agreement(WAIT_TIMEOUT);
    });
}

#[test]
#[ignore = "soak: takes a minute"]
fn soak_timed_peers_agree_within_two_seconds_after_a_flapping_partition() {
    run_beside_others(|| {
        let cluster = start_five_peers(2);
        let began = sys::now();
        let mut next_change = began;
        while began.elapsed() < Duration::from_secs(60) {
            partition(&cluster);
            assert_peers_serve(&cluster, 0..5);
            next_change += Duration::from_secs(2);
            pause_until(next_change);
            cluster.network().heal();
            assert_peers_serve(&cluster, 0..5);
            next_change += Duration::from_secs(2);
            pause_until(next_change);
        }
        let took = cluster.wait_for_agreement(WAIT_TIMEOUT);
        report::figure(
            "time until all peers agree after the flapping ends",
            format!("{took:?}"),
        );
        assert_in_time("agreement", took, AGREED_MAX);
        for peer in 0..5 {
            let children = cluster.json(peer, "/api/health/detailed")["children"].clone();
            assert!(
                children.as_array().unwrap().iter().all(|child| child["restarts"] == 0),
                "{children}"
            );
        }
    });
}

#[test]
#[ignore = "soak: the simulation has these faults"]
fn soak_ten_percent_packet_loss_marks_no_peer_dead() {
    run_beside_others(|| {
        let cluster = start_five_peers(2);
        // Peers that start at the same time may miss each other for a moment.
        let log_lengths: Vec<usize> = (0..5).map(|peer| cluster.log(peer).len()).collect();
        for one in 0..5 {
            for other in one + 1..5 {
                cluster.network().lose(one, other, 10);
            }
        }
        let began = sys::now();
        let mut checks = 0;
        while began.elapsed() < Duration::from_secs(60) {
            for observer in 0..5 {
                for peer in 0..5 {
                    assert_ne!(
                        cluster.peer_state_at(observer, peer).as_deref(),
                        Some("dead"),
                        "after {:?}",
                        began.elapsed()
                    );
                }
                checks += 1;
            }
            assert_peers_serve(&cluster, 0..5);
            pause(Duration::from_millis(500));
        }
        report::figure("checks in which all peers were alive", checks);
        for (peer, log_length) in log_lengths.into_iter().enumerate() {
            let log = cluster.log(peer);
            assert!(!log[log_length..].contains("peer is dead"), "{log}");
        }
    });
}
