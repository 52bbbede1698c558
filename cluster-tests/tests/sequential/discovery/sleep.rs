//! Pools that have no node while they get no requests.

use std::time::Duration;

use cluster_tests::cluster::ClusterOptions;
use cluster_tests::raw::RawClient;
use cluster_tests::report;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{pause, wait_until};
use evenkeel::sys;

use super::{file, get, items, start_cluster, write_file};

const SCALING: &str = "scaling = { driver = \"apps\", regions = [\"default\"], min_nodes = 0, down_for = \"4s\", \
    cooldown_in = \"0s\", wake_page = true }";
/// Routes that refuse requests. The host of the client has the spare nodes.
const ROUTES: &str = r#"
[[pool]]
name = "auth"
nodes = ["10.77.0.4:9101"]
[[route]]
name = "limit"
when = { host = "limited" }
then = { rate_limit = { rate = "1/h", burst = 1 } }
[[route]]
name = "free"
when = { path = "/free" }
then = { answer = { status = 200 } }
[[route]]
name = "login"
when = { host = "private" }
then = { check = { pool = "auth", path = "/status/401" } }
[[route]]
name = "other-hosts-are-open"
then = { second_way = true }
"#;

/// Returns the settings of a driver that takes a second for a start, and records each one.
fn driver(_: usize) -> String {
    let start = format!(
        "echo start >> {:?}; sleep 1; echo '{{\"address\": \"10.77.0.4:9100\"}}'",
        file("starts")
    );
    let script = write_file(
        "driver",
        &format!("#!/bin/sh\nif grep -q '\"action\": *\"start\"'; then {start}; fi\n"),
    );
    format!(
        r#"
        [[driver]]
        name = "apps"
        type = "exec"
        command = [{script:?}]
        "#
    )
}

fn count_starts() -> usize {
    std::fs::read_to_string(file("starts"))
        .unwrap_or_default()
        .lines()
        .count()
}

#[test]
#[ignore = "system: needs root"]
fn requests_at_all_peers_start_one_node() {
    run_beside_others(|| {
        let (sections, pool_lines) = (Some(driver as fn(usize) -> String), vec![SCALING]);
        let options = ClusterOptions {
            sections,
            pool_lines,
            catalog: ROUTES,
            spares: 2,
            ..ClusterOptions::default()
        };
        let cluster = start_cluster(3, options);
        for (target, host, status) in [("/free", "limited", 200), ("/", "limited", 429), ("/", "private", 401)] {
            assert_eq!(get(&cluster, 0, target, &format!("Host: {host}")).status, status);
        }
        pause(Duration::from_secs(1));
        assert_eq!(
            (count_starts(), &cluster.json(0, "/api/health")["status"]),
            (0, &"healthy".into())
        );

        let (peers, began) = ([0, 1, 2].map(|peer| cluster.traffic(peer)), sys::now());
        cluster.client().within(|| {
            let mut clients: Vec<_> = peers
                .iter()
                .cycle()
                .take(200)
                .map(|peer| RawClient::connect(*peer))
                .collect();
            clients
                .iter_mut()
                .for_each(|client| client.send("GET / HTTP/1.1\r\nHost: test\r\n\r\n").unwrap());
            clients
                .iter_mut()
                .for_each(|client| assert_eq!(client.read_response("GET").unwrap().status, 200));
        });
        report::figure(
            "until 200 requests are answered, if a start takes 1 s",
            format!("{:.2?}", sys::now() - began),
        );
        // A few requests keep the node, however low the load is.
        for _ in 0..12 {
            assert_eq!(get(&cluster, 1, "/", "Host: test").status, 200);
            pause(Duration::from_millis(500));
        }
        assert_eq!(count_starts(), 1);

        wait_until("no node", || {
            (0..3).all(|peer| items(&cluster, peer, "/api/v1/pools/web/nodes").is_empty())
        });
        let load_page = || get(&cluster, 2, "/", "Host: test\r\nAccept: text/html,*/*");
        let page = load_page();
        assert_eq!((page.status, page.field("refresh")), (503, Some("2")));
        assert!(page.text().contains("<h1>The service is starting</h1>"));
        wait_until("the page", || load_page().status == 200);
        assert_eq!(count_starts(), 2);
    });
}
