//! Tests that `evenkeel health` names missing nodes and peers, and that no command waits for them.

use std::time::Duration;

use cluster_tests::loopback::Loopback;
use cluster_tests::node::NodeProcess;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{wait_for, wait_until};
use cluster_tests::{binary, report};
use evenkeel::sys;
use serde_json::Value;

/// Limit of the time of a drain while a peer is dead and the node has no active requests.
const DRAIN_MAX: Duration = Duration::from_secs(2);

fn health(peer: &Peer) -> (Option<i32>, String) {
    let CommandOutput { status, out, .. } = evenkeel(&["health", "--api", &peer.api().to_string()], &[]);
    (status.code(), out)
}

/// Drains a node while the peer `dead` is not running, and checks what the command prints.
#[track_caller]
fn drain_without(dead: &str, peer: &Peer, when: &str) {
    let began_at = sys::now();
    let CommandOutput { status, out, err } = evenkeel(&["drain", "api-1", "--api", &peer.api().to_string()], &[]);
    let took = began_at.elapsed();
    report::figure(&format!("a drain {when}"), format!("{took:?}"));
    assert_eq!(
        out,
        format!(
            "Node api-1 is drained on every reachable peer. {dead} did not respond; it will drain the node when it is \
                back.\n"
        )
    );
    assert!(status.code() == Some(1) && err.contains(dead), "{err}");
    assert_in_time(&format!("a drain {when}"), took, DRAIN_MAX);
}

#[test]
#[ignore = "system: measures time"]
fn timed_missing_nodes_and_peers_are_reported_and_delay_no_command() {
    run_beside_others(|| {
        let mut nodes: Vec<NodeProcess> = ["api-1", "api-2", "api-3"].map(NodeProcess::start).into();
        let node_list = nodes.iter().enumerate();
        let node_list =
            node_list.map(|(at, node)| format!("{{ id = \"api-{}\", address = \"{}\" }}", at + 1, node.address()));
        let sections = format!(
            r#"
            [api]
            listen = "127.0.0.1:0"

            [[listener]]
            name = "api"
            listen = "127.0.0.1:0"
            pool = "api"

            [[pool]]
            name = "api"
            health = {{ type = "tcp", interval = "250ms", rise = 1, fall = 2 }}
            node = [{}]
            "#,
            node_list.collect::<Vec<_>>().join(", ")
        );
        let (loopback, program) = (Loopback::new(3).with_short_timers(), binary::evenkeel());
        let mut peers = loopback.start(&[&program, &program, &program], &sections);
        wait_until("all peers to be healthy", || {
            peers.iter().all(|peer| health(peer) == (Some(0), "healthy\n".into()))
        });

        drop(nodes.pop());
        wait_until("all peers to report the missing node", || {
            let reports_node = |(code, text): (_, String)| code == Some(1) && text.contains("is down: api-3 (");
            peers.iter().all(|peer| reports_node(health(peer)))
        });
        assert_eq!(peers[0].get("/health").status, 200, "the peer itself is healthy");

        let leader = wait_for("a leader", cluster_tests::wait::WAIT_TIMEOUT, || {
            let id = peers[0].json("/api/v1/leader")["leader"]["id"].clone();
            (0..peers.len()).find(|&peer| id == loopback.id(peer))
        });
        let dead = (0..peers.len())
            .find(|&peer| peer != leader.0)
            .expect("the cluster has three peers");
        let dead_id = loopback.id(dead);
        peers.remove(dead).process().kill();
        drain_without(&dead_id, &peers[0], "right after a peer was killed");
        let missing_peers = |peer: &Peer| peer.json("/api/v1/nodes")["missing_peers"].clone();
        wait_until("all peers to report the missing peer", || {
            peers
                .iter()
                .all(|peer| missing_peers(peer) == Value::from(vec![dead_id.clone()]))
        });
        let (code, text) = health(&peers[0]);
        assert!(
            code == Some(1) && text.contains(&format!("Peer {dead_id} has stopped or is unreachable")),
            "{text}"
        );

        let undrained = evenkeel(&["undrain", "api-1", "--api", &peers[0].api().to_string()], &[]);
        assert!(
            undrained.out.starts_with("Node api-1 is no longer draining"),
            "{}{}",
            undrained.out,
            undrained.err
        );
        drain_without(&dead_id, &peers[0], "after all peers noticed the missing peer");
    });
}

#[test]
#[ignore = "system: measures time"]
fn a_peer_that_stops_without_delay_is_not_taken_for_lost() {
    run_beside_others(|| {
        let (loopback, program) = (Loopback::new(3).with_short_timers(), binary::evenkeel());
        let mut peers = loopback.start(
            &[&program, &program, &program],
            r#"[api]
listen = "127.0.0.1:0"
"#,
        );
        wait_until("all peers to be healthy", || {
            peers.iter().all(|peer| health(peer).0 == Some(0))
        });
        assert!(peers[2].process().terminate().success());
        let count = |kind: &str| {
            peers[0].json(&format!("/api/v1/events?kind={kind}"))["items"]
                .as_array()
                .map(Vec::len)
        };
        wait_until("the other peers to know that it is gone", || {
            peers[..2]
                .iter()
                .all(|peer| peer.json("/api/v1/nodes")["missing_peers"][0] == loopback.id(2))
        });
        wait_until("the event about the shutdown", || count("peer_stopped") == Some(1));
        assert_eq!(count("peer_lost"), Some(0));
    });
}
