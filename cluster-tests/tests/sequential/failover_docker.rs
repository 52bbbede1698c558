//! Failover and scaling of nodes that are containers of a real engine.

use std::fmt::Write as _;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::docker::Engine;
use cluster_tests::load::{Load, Plan, failures};
use cluster_tests::peer::Peer;
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use serde_json::{Value, json};

/// Maximum time for a plan: a busy machine starts containers slowly.
const PLAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the settings of a peer whose nodes are containers of this image, followed by the lines in `more`.
fn settings(image: &str, pool: Pool, more: &str) -> String {
    let mut text = Settings::default().serve("http", pool).evenkeel_toml();
    write!(
        text,
        r#"
        [[driver]]
        name = "exits"
        type = "docker"
        image = {image:?}
        port = 8000
        publish = "127.0.0.1"
        stop_timeout = "1s"
        command = ["--name", "{{node}}.{{intent}}", "--listen", "0.0.0.0:8000"]
        {more}
        "#
    )
    .expect("writing to a string cannot fail");
    text
}

fn start_peer(text: &str) -> Peer {
    Peer::start_file(text, &[])
}

fn post(peer: &Peer, path: &str, body: Value) -> (u16, Value) {
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let response = api
        .request(&Request::write("POST", path, body), WAIT_TIMEOUT)
        .expect("the API responds");
    (response.status, response.json)
}

/// Waits until at least `count` plans are finished and none is active, and returns the finished ones, newest first.
fn wait_for_attempts(peer: &Peer, count: usize) -> Vec<Value> {
    let finished_attempts = || {
        let status = peer.json("/api/v1/failover");
        let attempts = status["attempts"].as_array()?.clone();
        (attempts.len() >= count && status["plans"].as_array()?.is_empty()).then_some(attempts)
    };
    wait_for("the plan to end", PLAN_TIMEOUT, finished_attempts).0
}

/// Returns the address of a container that the test started itself.
fn address_of(engine: &Engine, container: &str) -> String {
    let ip = engine.inspect(container)["NetworkSettings"]["IPAddress"]
        .as_str()
        .expect("the container has an address")
        .to_owned();
    format!("{ip}:8000")
}

#[test]
#[ignore = "system: needs docker"]
fn a_node_moves_to_another_server_when_its_container_dies() {
    run_beside_others(|| {
        let engine = Engine::here();
        let id = format!("us-{}", std::process::id());
        let first = engine.run_first(&id, engine.image(), &[]);
        let mut pool = Pool::new("exits")
            .checked_fast()
            .line("failover = { driver = \"exits\", cooldown = \"0s\" }");
        pool = pool.node(&address_of(&engine, &first), &["region = \"us\"", "server = \"us-a\""]);
        pool.nodes[0].id.clone_from(&id);
        let servers = ["us-a", "us-b"].map(|server| {
            format!(
                r#"
                [[server]]
                id = "{server}"
                region = "us"
                address = "{server}.example"
                "#
            )
        });
        let more = format!(
            "environment = {{ VPN_SERVER = \"{{server.host}}\" }}\n{}",
            servers.concat()
        );
        let peer = start_peer(&settings(engine.image(), pool, &more));
        let node = format!("/api/v1/nodes/{id}");
        wait_until("the node to be up", || peer.json(&node)["state"]["verdict"] == "up");
        wait_until("the driver to be known to the leader", || {
            let (_, response) = post(&peer, &format!("{node}/move"), json!({ "to": "us-a" }));
            response["error"]["against"]["constraint"] == "candidates"
        });
        engine.kill(&first);
        let attempts = wait_for_attempts(&peer, 1);
        assert_eq!(attempts[0]["outcome"], "done", "{}", attempts[0]);
        assert_eq!(
            (&attempts[0]["from"], &attempts[0]["to"]),
            (&json!("us-a"), &json!("us-b"))
        );
        let response = peer.json(&node);
        assert_eq!(
            (&response["server"], &response["state"]["verdict"]),
            (&json!("us-b"), &json!("up")),
            "{response}"
        );
        let plan_id = attempts[0]["intent"].as_str().expect("a plan has an id");
        assert_eq!(
            engine.states(&id),
            format!("{id}.{plan_id} running"),
            "only the new container may remain"
        );
        let load = Load::start(&Plan::get(peer.listener("exits"), 50));
        wait_until("traffic", || load.count() > 50);
        assert_eq!(failures(&load.stop(), 5), [""; 0]);
        report::figure("steps of the plan", &attempts[0]["steps"]);
    });
}

#[test]
#[ignore = "system: needs docker"]
fn a_pool_scales_out_under_load_and_in_when_idle() {
    run_beside_others(|| {
        let engine = Engine::here();
        let id = format!("sc-{}", std::process::id());
        let first = engine.run_first(&id, engine.image(), &[]);
        let pool_name = format!("scaled-{}", std::process::id());
        let mut pool = Pool::new(&pool_name).checked_fast();
        pool = pool.line(
            "scaling = { driver = \"exits\", max_nodes = 2, connections = { up = 4, down = 1 }, down_for = \"2s\", \
            cooldown_out = \"1s\", cooldown_in = \"1s\", drain_timeout = \"20s\" }",
        );
        pool = pool.node(&address_of(&engine, &first), &["region = \"us\""]);
        pool.nodes[0].id.clone_from(&id);
        let peer = start_peer(&settings(engine.image(), pool, ""));
        let node_count = || {
            let list = peer.json("/api/v1/nodes");
            list["items"].as_array().map_or(0, Vec::len)
        };
        wait_until("the node to be up", || {
            peer.json(&format!("/api/v1/nodes/{id}"))["state"]["verdict"] == "up"
        });
        // Each request takes one second, so eight requests per second are eight active ones.
        let slow = "GET /delay/1000 HTTP/1.1\r\nHost: test\r\n\r\n".to_owned();
        let plan = |rate| Plan {
            request: slow.clone(),
            clients: 16,
            ..Plan::get(peer.listener(&pool_name), rate)
        };
        let load = Load::start(&plan(8));
        wait_for("a second node", PLAN_TIMEOUT, || (node_count() == 2).then_some(()));
        let started = wait_for_attempts(&peer, 1).remove(0);
        assert_eq!(
            (&started["plan"], &started["outcome"]),
            (&json!("start"), &json!("done")),
            "{started}"
        );
        assert_eq!(started["trigger"], "load_high");
        let path = format!("/api/v1/nodes/{}", started["node"].as_str().expect("a plan has a node"));
        let api = Api {
            address: peer.api(),
            namespace: None,
        };
        let response = api
            .request(
                &Request {
                    method: "DELETE",
                    ..Request::get(&path)
                },
                WAIT_TIMEOUT,
            )
            .expect("the API responds");
        assert_eq!(
            (response.status, response.json["error"]["code"].as_str()),
            (409, Some("refused")),
            "{}",
            response.json
        );
        assert_eq!(failures(&load.stop(), 5), [""; 0]);
        wait_for("the second node to be stopped", PLAN_TIMEOUT, || {
            (node_count() == 1).then_some(())
        });
        let stopped = wait_for_attempts(&peer, 2).remove(0);
        assert_eq!(
            (&stopped["plan"], &stopped["outcome"]),
            (&json!("stop"), &json!("done")),
            "{stopped}"
        );
        let steps: Vec<&str> = stopped["steps"]
            .as_array()
            .expect("a finished plan has steps")
            .iter()
            .filter_map(|step| step["step"].as_str())
            .collect();
        assert_eq!(steps, ["drain", "act"], "the node must be drained before it is stopped");
        let stopped_node = started["node"].as_str().expect("a plan has a node");
        assert_eq!(engine.states(stopped_node), "");
        assert_eq!(
            engine.states(&id).matches("running").count(),
            1,
            "the node from the settings must remain"
        );
    });
}
