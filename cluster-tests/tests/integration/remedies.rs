//! Remedies of alerts, with an `exec` driver.

use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for};
use serde_json::{Value, json};

/// Both alerts begin at the same time, but only one plan at a time can be in progress in a region.
#[test]
fn each_pool_of_a_country_gets_its_remedy() {
    let nodes = ["cph-1", "aar-1", "started"].map(TestNode::start);
    let [copenhagen, aarhus, started] = nodes.each_ref().map(|node| node.address().to_string());
    let pool = |name: &str, address: &str| {
        let pool = Pool::new(name).checked_fast().node(address, &["region = \"dk\""]);
        let alerts = "alerts = { latency_ms = 0.0001, lasts_for = \"3s\", remedies = { latency = \"scale\" } }";
        pool.line("scaling = { driver = \"vpn\" }").line(alerts)
    };
    let settings = Settings::default()
        .serve("http", pool("cph", &copenhagen))
        .serve("http", pool("aar", &aarhus));
    let script = format!("sleep 1; echo '{}'", json!({ "address": started }));
    let driver = format!(
        r#"
        [[driver]]
        name = "vpn"
        type = "exec"
        command = ["/bin/sh", "-c", {script:?}]
        "#
    );
    let peer = Peer::start_file(&format!("{}\n{driver}", settings.evenkeel_toml()), &[]);

    // The alerts and the two plans follow each other. On busy cores, alerts are evaluated only every 5 s.
    wait_for("a second node in each pool", 3 * WAIT_TIMEOUT, || {
        let nodes = peer.json("/api/v1/nodes")["items"].clone();
        let count = |pool: &str| {
            nodes
                .as_array()
                .into_iter()
                .flatten()
                .filter(|node| node["pool"] == pool)
                .count()
        };
        (["cph", "aar"].map(count) == [2, 2]).then_some(())
    });
    let plans = peer.json("/api/v1/events")["items"].clone();
    let is_refusal = |event: &&Value| event["kind"] == "plan_refused";
    assert_eq!(
        plans.as_array().into_iter().flatten().find(is_refusal),
        None,
        "a remedy that waits is not rejected"
    );
}
