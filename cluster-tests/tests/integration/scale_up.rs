//! Requests to start a node in a country: only the pool that serves the country may start it.

use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use serde_json::json;

#[test]
fn a_country_is_not_scaled_with_the_pool_and_driver_of_another_country() {
    let [swedish, japanese, started] = ["se-1", "jp-1", "started"].map(TestNode::start);
    let node = |pool: Pool, node: &TestNode, region: &str| {
        pool.checked_fast()
            .node(&node.address().to_string(), &[&format!("region = {region:?}")])
    };
    let nordics = node(Pool::new("nordics"), &swedish, "se");
    let asia = node(Pool::new("asia"), &japanese, "jp").line("scaling = { driver = \"vpn\" }");
    let answer = json!({ "address": started.address().to_string() });
    let mut text = Settings::default()
        .serve("http", nordics)
        .serve("http", asia)
        .evenkeel_toml();
    text += &format!(
        r#"
        [[driver]]
        name = "vpn"
        type = "exec"
        command = ["/bin/echo", '{answer}']
        "#
    );
    let peer = Peer::start_file(&text, &[]);
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let post = |path: &str, body| -> ApiResponse {
        api.request(&Request::write("POST", path, body), WAIT_TIMEOUT)
            .expect("the API responds")
    };
    wait_until("a leader", || peer.json("/api/v1/leader")["leader"].is_object());
    wait_until("both nodes to be up", || {
        ["nordics-1", "asia-1"]
            .iter()
            .all(|id| peer.json(&format!("/api/v1/nodes/{id}"))["state"]["verdict"] == "up")
    });

    // A leader that has just been elected may not know yet what it needs for a decision.
    wait_until("a leader that decides", || {
        post("/api/load-balancer/scale-up/se?pool=asia", json!({})).status == 409
    });

    let scale = json!({ "region": "se", "direction": "up" });
    for (path, body, reason) in [
        ("/api/load-balancer/scale-up/se", json!({}), "Pool \"nordics\""),
        (
            "/api/load-balancer/scale-up/se?pool=asia",
            json!({}),
            "is not scaled in region \"se\"",
        ),
        ("/api/v1/pools/asia/scale", scale, "is not scaled in region \"se\""),
    ] {
        let response = post(path, body);
        assert_eq!(response.status, 409, "{path}: {}", response.json);
        let message = response.json["error"]["message"].as_str().unwrap_or_default();
        assert!(message.contains(reason), "{path}: {message}");
    }
    let status = peer.json("/api/v1/failover");
    assert_eq!(
        (&status["plans"], &status["attempts"]),
        (&json!([]), &json!([])),
        "a node was started"
    );

    // The same driver starts a node in the country of its pool.
    let (response, _) = wait_for("the driver to be known to the leader", WAIT_TIMEOUT, || {
        Some(post("/api/load-balancer/scale-up/jp", json!({}))).filter(|response| response.status == 202)
    });
    let path = format!(
        "/api/v1/nodes/{}",
        response.json["node"].as_str().expect("a plan has a node")
    );
    wait_until("the started node to be up", || peer.get(&path).status == 200);
    assert_eq!(peer.json(&path)["region"], "jp");
}
