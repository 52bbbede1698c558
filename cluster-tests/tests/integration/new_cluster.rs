//! A new cluster elects its first leader when all of its electors are reachable, and reports missing ones until then.

use cluster_tests::binary;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::wait::wait_until;

#[test]
fn a_new_cluster_reports_the_missing_elector() {
    let cluster = Loopback::new(3);
    // Peers without pools would leave the first election to others for a while.
    let sections = r#"
        electors = ["p1", "p2", "p3"]

        [api]
        listen = "127.0.0.1:0"

        [[pool]]
        name = 'web'
        nodes = ['127.0.0.1:9']
        health.type = 'none'
        "#;
    let start = |peer| Peer::await_ready_of(cluster.spawn(peer, &binary::evenkeel(), sections));
    let running = [0, 1].map(start);
    for peer in &running {
        let waits_for = || {
            peer.json("/api/v1/leader")["waits_for"]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        wait_until("the peer to report that p3 is missing", || {
            waits_for().contains("p3 cannot be reached")
        });
        let health = evenkeel(&["health", "--api", &peer.api().to_string()], &[]);
        assert_eq!(health.status.code(), Some(1), "{}", health.out);
        assert!(
            health.out.starts_with("degraded") && health.out.contains("p3 cannot be reached"),
            "{}",
            health.out
        );
    }
    let _third = start(2);
    wait_until("a leader", || {
        running
            .iter()
            .all(|peer| peer.json("/api/v1/leader")["leader"].is_object())
    });
}
