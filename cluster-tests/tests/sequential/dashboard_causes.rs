//! Finds the cause of a failure as a new user does: with the dashboard alone, by the link beside the sentence at the
//! top of the overview. The limit is three page views, and two are enough.

use cluster_tests::chromium::Chromium;
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::load::{Load, Plan};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::WAIT_TIMEOUT;
use serde_json::json;

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"500ms\", rise = 1, fall = 2 }";

/// Starts three peers and three nodes in two regions, each on a host of its own.
fn start_cluster() -> Cluster {
    let shape = Shape {
        peers: 3,
        nodes: 3,
        preset: "lan",
        health: Some(HEALTH),
    };
    let options = ClusterOptions {
        peer_regions: vec!["eu", "eu", "us"],
        node_regions: vec!["eu", "eu", "us"],
        listener_lines: vec![
            "trusted_proxies = [\"10.0.0.0/8\"]".to_owned(),
            "region_header = \"x-region\"".to_owned(),
        ],
        catalog: r#"
            [[region]]
            name = "eu"
            capacity = "20/s"
            "#,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start_with_options(shape, options);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    cluster
}

/// Opens the overview of a peer, which must show a problem with this key that begins with this text, and follows its
/// link. The second page must show these texts about the cause.
#[track_caller]
fn find_cause(cluster: &Cluster, peer: usize, (key, text): (&str, &str), causes: &[&str]) {
    let address = cluster.api(peer).address;
    // The API of a peer is reachable only from its own host.
    cluster.network().host(peer).within(|| {
        let browser = Chromium::start();
        let tab = browser.open(&format!("http://{address}/ui/"));
        tab.wait_for_text(text);
        tab.click(&format!(".problems li[data-key={}] > a", json!(key)));
        tab.wait_for_script("the page about the cause", "location.pathname !== '/ui/'");
        causes.iter().for_each(|cause| tab.wait_for_text(cause));
    });
}

#[test]
#[ignore = "system: needs root"]
fn the_cause_of_a_dead_node_is_on_the_second_page() {
    run_beside_others(|| {
        let mut cluster = start_cluster();
        cluster.kill_node(0);
        let problem = ("nodes_missing:web:eu", "1 of 2 nodes of pool web in eu is down: web-1");
        find_cause(&cluster, 0, problem, &["connect: refused", "Health checks by peer"]);
        // Also at a peer in another region.
        find_cause(&cluster, 2, problem, &["connect: refused"]);
    });
}

#[test]
#[ignore = "system: needs root"]
fn the_load_and_the_limit_of_a_full_region_are_on_the_second_page() {
    run_beside_others(|| {
        let cluster = start_cluster();
        let request = "GET / HTTP/1.1\r\nHost: test\r\nX-Region: eu\r\n\r\n".to_owned();
        let plan = Plan {
            request,
            ..Plan::get(cluster.traffic(0), 60)
        };
        let load = cluster.client().within(|| Load::start(&plan));
        find_cause(
            &cluster,
            1,
            ("region_full:eu", "Region eu is full"),
            &["The region is full: it gets", "and can serve 20\u{a0}requests/s"],
        );
        load.stop();
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_that_is_cut_off_is_found_from_both_sides() {
    run_beside_others(|| {
        let cluster = start_cluster();
        cluster.network().cut(2, 0);
        cluster.network().cut(2, 1);
        let problem = ("peers_missing", "Peer p3 has stopped or is unreachable");
        find_cause(&cluster, 0, problem, &["This peer has not heard from it for"]);
        let causes = [
            "This peer has not heard from it for",
            "whether the machines reach each other",
        ];
        find_cause(
            &cluster,
            2,
            ("nobody_leads", "2 peers have stopped or are unreachable"),
            &causes,
        );
    });
}
