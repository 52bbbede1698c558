//! Measures the time until a peer with many nodes is ready, with every node checked.

use std::time::Duration;

use cluster_tests::environment::is_soak;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::{assert_in_time, is_exact};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use cluster_tests::{need, report};

/// Numbers of nodes: in the soak tier, which has an optimized build, and in the system tier.
const NODES: (usize, usize) = (1_000, 300);
const READY_MAX: Duration = Duration::from_secs(1);

#[test]
#[ignore = "system: needs thousands of open files"]
fn timed_a_peer_checks_many_nodes_and_is_ready_within_a_second() {
    run_beside_others(|| {
        let count = if is_soak() || is_exact() { NODES.0 } else { NODES.1 };
        need::open_files(8_192);
        let nodes = TestNode::start_many(count);
        let health = "{ type = \"http\", path = \"/health\" }";
        let pool = Pool::new("web")
            .checked(health)
            .line("strategy = \"round_robin\"")
            // Otherwise a node whose first check comes late gets a smaller share.
            .line("slow_start = \"0s\"")
            .nodes(nodes.iter().map(TestNode::address));
        let settings = Settings::default().serve("http", pool);
        let peer = Peer::start(&settings);
        if peer.ready_after() > READY_MAX {
            // After a second, a peer is ready without all checks.
            wait_until("every node to be up", || {
                peer.json("/api/v1/cluster")["nodes"]["up"] == count
            });
        }
        let checked = nodes.iter().filter(|node| node.inspect(|seen| seen.checks) > 0).count();
        report::figure(
            &format!("time from start to ready, {count} nodes"),
            format!("{:?}", peer.ready_after()),
        );
        assert_eq!(checked, count, "every node was checked before the peer was ready");
        let response = peer.json("/api/v1/nodes?limit=1000");
        let up = response["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|node| node["state"]["verdict"] == "up")
            .count();
        assert_eq!(up, count, "every node is up");

        let mut client = RawClient::connect(peer.listener("web"));
        for _ in 0..count {
            assert_eq!(client.get("/").status, 200);
        }
        let used = nodes
            .iter()
            .filter(|node| node.inspect(|seen| seen.requests_total) > 0)
            .count();
        assert!(used > count * 9 / 10, "only {used} nodes got one of {count} requests");
        assert_in_time("the start", peer.ready_after(), READY_MAX);
    });
}
