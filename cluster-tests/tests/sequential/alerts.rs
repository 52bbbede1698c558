//! Alerts: the leader sends one notification when a condition is raised, and one when it is cleared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::node::{Behavior, NodeResponse, Then};
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use serde_json::{Value, json};

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"2s\", rise = 1, fall = 2 }";

/// Number of nodes. The webhook runs on the first spare server, whose address depends on this number.
const NODES: u8 = 4;
const CATALOG: &str = r#"
    [alerts]
    notify = ["hook"]
    down_for = "1s"
    clear_after = "2s"
    "#;

/// Returns the webhook's settings for the third peer only: the other peers send their notifications through it.
fn webhook_section(peer: usize) -> String {
    let section = r#"
        [[webhook]]
        name = "hook"
        url = "http://10.77.0.8:9100/hook"
        "#;
    if peer == 2 { section.to_owned() } else { String::new() }
}

fn start_cluster() -> Cluster {
    let shape = Shape {
        peers: 3,
        nodes: NODES,
        preset: "lan",
        health: Some(HEALTH),
    };
    // The nodes have no region, so alerts must not depend on the region of the leader.
    let peer_regions = vec!["here", "there", "elsewhere"];
    let special = ClusterOptions {
        catalog: CATALOG,
        spares: 1,
        sections: Some(webhook_section),
        peer_regions,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start_with_options(shape, special);
    cluster.wait_for_leader(&[0, 1, 2]);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

/// Counts the notifications about a condition that the webhook received, by state: `raised` or `cleared`. A leader that
/// dies before it records a notification leaves the next leader to send it again. Such a repetition has the same id and
/// counts once.
fn count_notifications(cluster: &Cluster, condition: &str) -> BTreeMap<String, usize> {
    let requests = cluster.spare_record(0).requests;
    let ids = requests.iter().map(|request| {
        request
            .field("idempotency-key")
            .expect("a notification has an id")
            .to_owned()
    });
    let ids: BTreeSet<String> = ids.filter(|id| id.starts_with(condition)).collect();
    let mut counts = BTreeMap::new();
    for id in ids {
        *counts
            .entry(id.rsplit('-').next().unwrap_or_default().to_owned())
            .or_default() += 1;
    }
    counts
}

fn find_alert(cluster: &Cluster, peer: usize, condition: &str) -> Option<Value> {
    let alerts = cluster.json(peer, "/api/v1/alerts");
    let alerts = alerts["items"].as_array().cloned().expect("the value is a list");
    alerts.into_iter().find(|alert| alert["condition"] == condition)
}

fn list_events(cluster: &Cluster, peer: usize, kind: &str, condition: &str) -> Vec<Value> {
    let events = cluster.json(peer, &format!("/api/v1/events?kind={kind}"));
    let events = events["items"].as_array().cloned().expect("the value is a list");
    events
        .into_iter()
        .filter(|event| event["condition"] == condition)
        .collect()
}

#[test]
#[ignore = "system: needs root"]
fn an_alert_is_raised_and_cleared_once_although_the_leader_dies() {
    run_beside_others(|| {
        let mut cluster = start_cluster();
        // Kills the leader below, unless it is the peer with the webhook.
        let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
        (0..2).for_each(|node| cluster.kill_node(node));
        let (alerts, took) = wait_for("the alert at every peer", WAIT_TIMEOUT, || {
            // The alert may begin with one of the nodes.
            let find_whole = |peer| find_alert(&cluster, peer, "node_down").filter(|alert| alert["count"] == 2);
            (0..3).map(find_whole).collect::<Option<Vec<_>>>()
        });
        report::figure(
            "time from the death of half of the nodes to the alert at every peer",
            format!("{took:?}"),
        );
        assert_eq!(alerts[0]["of"], json!(["web-1", "web-2"]), "{}", alerts[0]);
        let summary = alerts[0]["summary"].as_str().unwrap_or_default();
        assert!(
            summary.starts_with("2 of 4 nodes of pool web are down: web-1"),
            "{summary}"
        );
        wait_until("the notification about the alert", || {
            count_notifications(&cluster, "node_down").contains_key("raised")
        });

        let peers: Vec<usize> = if leader == 2 {
            vec![0, 1, 2]
        } else {
            (0..3).filter(|peer| *peer != leader).collect()
        };
        if leader != 2 {
            cluster.kill_peer(leader);
            cluster.wait_for_leader(&peers);
        }
        (0..2).for_each(|node| cluster.start_node(node));
        let (_, took) = wait_for("the end of the alert", 2 * WAIT_TIMEOUT, || {
            peers
                .iter()
                .all(|&peer| find_alert(&cluster, peer, "node_down").is_none())
                .then_some(())
        });
        report::figure(
            "time from the restart of the nodes to the end of the alert",
            format!("{took:?}"),
        );
        wait_until("the notification about the end of the alert", || {
            count_notifications(&cluster, "node_down").contains_key("cleared")
        });
        for &peer in &peers {
            for kind in ["alert_raised", "alert_cleared"] {
                wait_until("one event of each kind", || {
                    list_events(&cluster, peer, kind, "node_down").len() == 1
                });
            }
        }
        if leader != 2 {
            // A lost peer is an alert of its own, which is cleared when the peer is back.
            wait_until("the notification about the lost peer", || {
                count_notifications(&cluster, "peer_lost").contains_key("raised")
            });
            cluster.restart_peer(leader);
            let is_cleared = || {
                count_notifications(&cluster, "peer_lost")
                    .contains_key("cleared")
                    .then_some(())
            };
            wait_for(
                "the notification about the return of the peer",
                2 * WAIT_TIMEOUT,
                is_cleared,
            );
        }
        assert_eq!(
            count_notifications(&cluster, "node_down"),
            BTreeMap::from([("cleared".into(), 1), ("raised".into(), 1)])
        );
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_missing_leader_raises_an_alert_and_unsent_alerts_follow() {
    run_beside_others(|| {
        let mut cluster = start_cluster();
        cluster.kill_spare(0);
        cluster.kill_node(3);
        let raised_at = |peer: usize, condition: &str| find_alert(&cluster, peer, condition).is_some();
        wait_until("the alert", || raised_at(2, "node_down"));
        [0, 1].into_iter().for_each(|peer| cluster.kill_peer(peer));
        let (alert, took) = wait_for(
            "the last peer to raise an alert without a leader",
            4 * WAIT_TIMEOUT,
            || find_alert(&cluster, 2, "no_leader"),
        );
        report::figure(
            "time from the death of two of three peers to the alert",
            format!("{took:?}"),
        );
        assert_eq!(alert["level"], "critical");
        assert!(
            find_alert(&cluster, 2, "node_down").is_some(),
            "the last peer must still show the alerts of the former leader"
        );
        cluster.start_spare(0);
        wait_for("the notification about the missing leader", 2 * WAIT_TIMEOUT, || {
            count_notifications(&cluster, "no_leader")
                .contains_key("raised")
                .then_some(())
        });
        // The peer that sent this notification has to send the next one too, although it restarts in between.
        cluster.restart_peer(2);
        cluster.restart_peer(0);
        wait_for("a leader to clear the alert", 2 * WAIT_TIMEOUT, || {
            find_alert(&cluster, 2, "no_leader").is_none().then_some(())
        });
        wait_for(
            "the notifications that were not delivered before",
            4 * WAIT_TIMEOUT,
            || {
                let is_cleared = count_notifications(&cluster, "no_leader").contains_key("cleared");
                (is_cleared && count_notifications(&cluster, "node_down").contains_key("raised")).then_some(())
            },
        );
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_node_whose_score_is_critical_is_moved_once() {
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
        /// A long timeout and a high `fall` keep the node up while its connection is bad, so that only its score can
        /// move it.
        const CHECK: &str = "{ type = \"http\", path = \"/load\", interval = \"250ms\", timeout = \"9s\", fall = 200 }";
        let special = ClusterOptions {
            node_lines: vec!["server = \"s-0\""],
            pool_lines: vec!["failover = { hot_for = \"1s\", cpu_percent = \"never\", memory_mb = 20000 }"],
            catalog: SERVERS,
            spares: 1,
            ..ClusterOptions::default()
        };
        let shape = Shape {
            peers: 3,
            nodes: 1,
            preset: "lan",
            health: Some(CHECK),
        };
        let cluster = Cluster::start_with_options(shape, special);
        cluster.wait_for_agreement(WAIT_TIMEOUT);
        let body = r#"{"cpu_percent":100,"memory_mb":9000}"#;
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        cluster.set_node_behavior(
            0,
            "/load",
            Behavior::from(NodeResponse::Raw {
                bytes: response,
                then: Then::Keep,
            }),
        );
        // Active requests are part of the score, too.
        let clients: Vec<RawClient> = cluster.client().within(|| {
            let send_request = |_| {
                let mut client = RawClient::connect(cluster.traffic(0));
                client
                    .send("GET /delay/600000 HTTP/1.1\r\nHost: a\r\n\r\n")
                    .expect("the peer accepts the request");
                client
            };
            (0..25).map(send_request).collect()
        });
        let node = || cluster.json(1, "/api/v1/nodes/web-1");
        wait_until("the load of the node at another peer", || {
            node()["cpu_percent"] == 100.0 && node()["connections"].as_u64() >= Some(20)
        });
        assert_eq!(node()["server"], "s-0", "load alone must not be critical: {}", node());
        // Connections that lose their first packet take one second longer.
        (0..3).for_each(|peer| {
            cluster
                .network()
                .lose(cluster.peer_host(peer), cluster.node_host(0), 25);
        });
        let (_, took) = wait_for("the node on its other server", 6 * WAIT_TIMEOUT, || {
            (node()["server"] == "s-1").then_some(())
        });
        report::figure(
            "time from the start of packet loss until the node is on another server",
            format!("{took:?}"),
        );
        drop(clients);
        let (status, _) = wait_for("the plan to end", WAIT_TIMEOUT, || {
            let status = cluster.send(2, &Request::get("/api/v1/failover")).json;
            let is_over = status["plans"] == json!([]) && status["attempts"] != json!([]);
            is_over.then_some(status)
        });
        let attempts = status["attempts"].as_array().expect("the value is a list");
        assert_eq!(
            (attempts.len(), &attempts[0]["trigger"], &attempts[0]["outcome"]),
            (1, &json!("score_critical"), &json!("done")),
            "{status}"
        );
        cluster_tests::wait::pause(Duration::from_secs(2));
        assert_eq!(
            cluster.json(0, "/api/v1/failover")["attempts"].as_array().map(Vec::len),
            Some(1),
            "the node must not move again"
        );
    });
}
