//! Peers that start with the same seed list form one cluster, notice when a peer dies and returns, and avoid nodes that
//! are down.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::load::{Load, LoadStatistics, Plan, failures};
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for};
use evenkeel::sys;

#[test]
#[ignore = "system: needs root"]
fn timed_three_peers_agree_on_peers_and_nodes_within_two_seconds() {
    run_beside_others(|| {
        let began = sys::now();
        let shape = Shape {
            peers: 3,
            nodes: 2,
            preset: "lan",
            health: None,
        };
        let cluster = Cluster::start_unformed(shape, ClusterOptions::default());
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let took = began.elapsed();
        let names = |peer: usize, path: &str| -> Vec<String> {
            let items = cluster.json(peer, path)["items"].clone();
            items
                .as_array()
                .unwrap()
                .iter()
                .map(|item| item["id"].as_str().unwrap().to_owned())
                .collect()
        };
        for peer in 0..3 {
            assert_eq!(names(peer, "/api/v1/peers"), ["p1", "p2", "p3"]);
            assert_eq!(names(peer, "/api/v1/nodes"), ["web-1", "web-2"]);
        }
        report::figure(
            "time until all peers agree, with the start of the network and the nodes",
            format!("{took:?}"),
        );
        assert_in_time("agreement", took, Duration::from_secs(2));
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_a_killed_peer_is_dead_within_a_second_and_alive_after_its_restart() {
    run_beside_others(|| {
        let shape = Shape {
            peers: 5,
            nodes: 1,
            preset: "lan",
            health: None,
        };
        let mut cluster = Cluster::start(shape);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let mut slowest = Duration::ZERO;
        for killed_peer in [4, 0, 2] {
            let killed = sys::now();
            cluster.kill_peer(killed_peer);
            for observer in cluster.running() {
                wait_for("a peer to see the killed peer as dead", WAIT_TIMEOUT, || {
                    (cluster.peer_state_at(observer, killed_peer).as_deref() == Some("dead")).then_some(())
                });
            }
            let took = killed.elapsed();
            report::figure("time until all peers see it as dead", format!("{took:?}"));
            slowest = slowest.max(took);
            for observer in cluster.running() {
                assert_eq!(
                    cluster.json(observer, "/api/v1/nodes")["missing_peers"][0],
                    cluster.id(killed_peer)
                );
            }
            let began = sys::now();
            cluster.restart_peer(killed_peer);
            cluster.wait_for_agreement(WAIT_TIMEOUT);
            report::figure(
                "time from its start until all peers see it alive",
                format!("{:?}", began.elapsed()),
            );
        }
        assert_in_time("detection of a killed peer", slowest, Duration::from_secs(1));
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_every_peer_shows_the_connections_of_all_peers_within_two_seconds() {
    run_beside_others(|| {
        let shape = Shape {
            peers: 5,
            nodes: 1,
            preset: "lan",
            health: None,
        };
        let cluster = Cluster::start(shape);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let addresses: Vec<_> = (0..5)
            .map(|peer| cluster.traffic(peer))
            .zip([170, 10, 10, 5, 5])
            .collect();
        let send_request = |address| {
            let mut client = RawClient::connect(address);
            client
                .send("GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n")
                .expect("the peer accepts the request");
            client
        };
        let clients: Vec<RawClient> = cluster.client().within(|| {
            addresses
                .iter()
                .flat_map(|&(address, count)| (0..count).map(move |_| send_request(address)))
                .collect()
        });
        let began = sys::now();
        let connection_count = |peer: usize| cluster.json(peer, "/api/v1/nodes")["items"][0]["connections"].as_u64();
        for peer in 0..5 {
            wait_for("a peer to show 200 connections", WAIT_TIMEOUT, || {
                (connection_count(peer) == Some(200)).then_some(())
            });
        }
        let took = began.elapsed();
        report::figure("time until all five peers show 200 connections", format!("{took:?}"));
        assert_in_time("the count at all peers", took, Duration::from_secs(2));
        for _ in 0..20 {
            pause(Duration::from_millis(250));
            let counts: Vec<_> = (0..5).filter_map(connection_count).collect();
            assert!(counts.iter().all(|count| (198..=202).contains(count)), "{counts:?}");
        }
        drop(clients);
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_a_killed_node_fails_no_request_and_is_down_within_half_a_second() {
    run_beside_others(|| {
        let shape = Shape {
            peers: 3,
            nodes: 3,
            preset: "lan",
            health: None,
        };
        let mut cluster = Cluster::start(shape);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let rate = 500 / 3;
        let traffic: Vec<_> = (0..3).map(|peer| cluster.traffic(peer)).collect();
        let client = cluster.client().namespace();
        let stop = AtomicBool::new(false);
        let (outcomes, detected_after) = std::thread::scope(|scope| {
            let loads: Vec<_> = traffic
                .iter()
                .map(|&address| {
                    let (client, stop) = (client.clone(), &stop);
                    scope.spawn(move || {
                        cluster_tests::network::enter(&client);
                        let load = Load::start(&Plan::get(address, rate));
                        wait_for("the end of the test", Duration::from_secs(60), || {
                            stop.load(Relaxed).then_some(())
                        });
                        load.stop()
                    })
                })
                .collect();
            pause(Duration::from_secs(2));
            let before: Vec<u64> = (0..3).map(|peer| count_own_checks(&cluster, peer)).collect();
            let killed = sys::now();
            cluster.kill_node(0);
            let is_down_everywhere = || (0..3).all(|peer| cluster.node_state_at(peer, 0).0 == "down");
            wait_for("every peer to see the node as down", WAIT_TIMEOUT, || {
                is_down_everywhere().then_some(())
            });
            let detected_after = killed.elapsed();
            pause(Duration::from_secs(1));
            for (peer, before) in before.iter().enumerate() {
                let checks = count_own_checks(&cluster, peer) - before;
                report::figure("health checks of the node by one peer", checks);
                assert!(checks <= 12, "{checks} health checks of a node that is down");
            }
            cluster.start_node(0);
            cluster.wait_for_agreement(WAIT_TIMEOUT);
            stop.store(true, Relaxed);
            let outcomes: Vec<_> = loads.into_iter().map(|load| load.join().unwrap()).collect();
            (outcomes, detected_after)
        });
        report::figure("time until every peer avoids the node", format!("{detected_after:?}"));
        for outcomes in &outcomes {
            report::figure("offered", LoadStatistics::of(outcomes));
            let failed = failures(outcomes, 10);
            assert!(failed.is_empty(), "{failed:?}");
        }
        assert_in_time("detection of a killed node", detected_after, Duration::from_millis(500));
    });
}

/// Returns how often a peer itself has checked the first node.
fn count_own_checks(cluster: &Cluster, peer: usize) -> u64 {
    let list = cluster.json(peer, "/api/v1/nodes/web-1/observations");
    let rows = list["items"].as_array().expect("the value is a list");
    let own = rows
        .iter()
        .find(|row| row["observer"] == cluster.id(peer))
        .expect("every peer observes the node");
    own["checks_total"].as_u64().expect("a peer counts its own checks")
}
