//! Tests of the files for Prometheus and Grafana in `deploy/`, with a real Prometheus.

use std::fs;
use std::path::Path;
use std::process::Command;

use cluster_tests::load::{Load, Plan};
use cluster_tests::need;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::ports;
use cluster_tests::process::Spawn;
use cluster_tests::settings::Settings;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::Value;

/// Reads a file of the folder `deploy/`.
fn deployed(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns every expression of the dashboard.
fn expressions() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&deployed("grafana/evenkeel.json")).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
    let targets = panels
        .iter()
        .flat_map(|panel| panel["targets"].as_array().expect("each panel has targets"));
    let expression = |target: &Value| {
        target["expr"]
            .as_str()
            .expect("each target has an expression")
            .replace("$__rate_interval", "30s")
    };
    targets.map(expression).collect()
}

#[test]
#[ignore = "system: needs prometheus"]
fn promtool_accepts_the_settings_and_every_dashboard_panel_has_data() {
    let (prometheus, promtool) = (need::program("prometheus"), need::program("promtool"));
    let node = TestNode::start("web-1");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]));
    let load = Load::start(&Plan::get(peer.listener("web"), 50));
    let folder = tempfile::tempdir().expect("a temporary folder");
    let write =
        |file: &str, text: String| fs::write(folder.path().join(file), text).expect("a temporary folder takes a file");
    write("evenkeel.rules.yml", deployed("prometheus/evenkeel.rules.yml"));
    // The shipped settings, except for the addresses of the peers and TLS.
    let shipped = deployed("prometheus/prometheus.yml");
    let (before, _) = shipped.split_once("    scheme: https").expect("the settings use TLS");
    let targets = format!("    static_configs:\n      - targets: [\"{}\"]\n", peer.api());
    write("prometheus.yml", format!("{before}{targets}").replace("10s", "1s"));
    let check = Command::new(&promtool)
        .arg("check")
        .arg("config")
        .arg(folder.path().join("prometheus.yml"))
        .output();
    let check = check.expect("promtool runs");
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stderr));

    let listen = ports::free();
    let data = folder.path().join("data");
    let file = folder.path().join("prometheus.yml");
    let _prometheus = Spawn::new("prometheus", &prometheus, Signal::TERM)
        .arg(format!("--config.file={}", file.display()))
        .arg(format!("--storage.tsdb.path={}", data.display()))
        .arg(format!("--web.listen-address={listen}"))
        .start(tempfile::tempdir().expect("a temporary folder"));
    let run_query = |expression: &str| {
        let output = Command::new(&promtool)
            .args(["query", "instant", &format!("http://{listen}"), expression])
            .output();
        let output = output.expect("promtool runs");
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    wait_for("a rate of requests", WAIT_TIMEOUT, || {
        run_query("rate(evenkeel_listener_requests_total[30s]) > 0").filter(|result| !result.is_empty())
    });
    // A healthy cluster has no alerts.
    let may_be_empty = |expression: &str| expression.contains("evenkeel_alerts");
    for expression in expressions() {
        wait_until(&format!("data without NaN for {expression}"), || {
            let result = run_query(&expression);
            result.is_some_and(|data| (!data.is_empty() || may_be_empty(&expression)) && !data.contains("NaN"))
        });
    }
    drop(load);
}
