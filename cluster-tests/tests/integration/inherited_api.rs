//! The APIs of the systems that Evenkeel replaces: their `curl` commands work at a follower and return the fields that
//! those systems returned.

use std::process::Command;
use std::thread;

use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::need;
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::get_once;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use serde_json::{Value, json};

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"2s\", rise = 1, fall = 2 }";

const SERVERS: &str = "
[[server]]
id = \"s-us\"
region = \"us\"
address = \"10.77.0.4:9000\"
[[server]]
id = \"s-us-2\"
region = \"us\"
address = \"10.77.0.6:9100\"
[[server]]
id = \"s-uk\"
region = \"uk\"
address = \"10.77.0.5:9000\"
";

fn driver(_: usize) -> String {
    r#"
    [[driver]]
    name = "starts"
    type = "exec"
    command = ["/bin/true"]
    "#
    .to_owned()
}

/// A `curl` command, the expected status, and a check of the response.
type ApiCase = (&'static str, u16, fn(&Value) -> bool);

const API_CASES: &[ApiCase] = &[
    (
        "curl -u admin:password http://localhost:8080/api/load-balancer/stats",
        200,
        |response| {
            let us = &response["countries"]["us"];
            let node = &us["nodes"][0];
            us["node_count"] == 1
                && us["total_connections"].is_u64()
                && us["avg_connections_per_node"].is_f64()
                && node["id"] == "web-1"
                && node["server"] == "s-us"
                && node["tailscale_ip"] == "100.73.33.15"
                && node["connections"].is_u64()
                && node["health_score"].is_f64()
                && node.get("cpu_percent").is_some()
                && response["round_robin_counters"]["us"].is_u64()
                && response["strategies"]
                    .as_array()
                    .is_some_and(|all| all.contains(&"weighted_latency".into()))
        },
    ),
    (
        "curl -u admin:password http://localhost:8080/api/load-balancer/best-node/us",
        200,
        |response| {
            let node = &response["selected_node"];
            response["country"] == "us"
                && response["strategy"] == "round_robin"
                && (&node["id"], &node["country"], &node["server"]) == (&"web-1".into(), &"us".into(), &"s-us".into())
                && node["tailscale_ip"] == "100.73.33.15"
                && node["health_score"].is_f64()
        },
    ),
    (
        "curl -u admin:password http://localhost:8080/api/load-balancer/strategies",
        200,
        |response| {
            response["strategies"][0]["name"] == "round_robin" && response["strategies"][0]["description"].is_string()
        },
    ),
    (
        "curl -u admin:password http://localhost:8080/api/speed-test/summary",
        200,
        |response| response["nodes"].is_array(),
    ),
    (
        "curl -u admin:password http://localhost:8080/api/metrics/current",
        200,
        |response| response["nodes"]["web-2"]["connections"].is_u64(),
    ),
    (
        "curl -u admin:password http://localhost:8080/api/nodes/list",
        200,
        |response| {
            response
                .as_array()
                .is_some_and(|nodes| nodes.len() == 2 && nodes.iter().all(|node| node["status"] == "running"))
        },
    ),
    (
        "curl -u admin:password http://localhost:8080/api/config",
        200,
        |response| {
            response["load_balancer"]["strategy"] == "round_robin"
                && response["settings"].as_array().is_some_and(|all| all.len() > 20)
        },
    ),
    (
        "curl -X PUT -u admin:password http://localhost:8080/api/load-balancer/strategy/us -H \"Content-Type: \
            application/json\" -d '{\"strategy\": \"health_score\"}'",
        200,
        |response| response["country"] == "us" && response["strategy"] == "health_score",
    ),
    (
        "curl -X POST http://localhost:8080/api/load-balancer/rebalance/us",
        200,
        |response| response["country"] == "us" && response["rebalanced_connections"] == 0,
    ),
    (
        "curl -X POST http://localhost:8080/api/load-balancer/scale-up/uk",
        202,
        |response| response["node"].is_string(),
    ),
    (
        "curl -X POST http://localhost:8080/api/failover/force/web-1",
        202,
        |response| response["node"] == "web-1",
    ),
    (
        "curl -u admin:password http://localhost:8080/api/failover/status",
        200,
        |response| response["plans"].is_array(),
    ),
    (
        "curl -X POST -u admin:password http://localhost:8080/api/speed-test/node/web-2",
        200,
        |response| response["node"] == "web-2",
    ),
    (
        "curl -X POST -u admin:password http://localhost:8080/api/speed-test/run-all",
        200,
        |response| response["results"].is_array(),
    ),
    (
        "curl -X POST http://localhost:8080/api/load-balancer/rules -d '{\"name\": \"Streaming\", \"condition\": \
            {\"source_device\": \"iPhone\", \"domain\": \"*.streaming.com\", \"time_range\": \"09:00-17:00\", \
            \"client_ip_range\": \"192.168.1.0/24\"}, \"action\": {\"country\": \"us\"}, \"priority\": 10}'",
        201,
        |response| {
            response["status"] == "rule_created"
                && response["rule"]["id"] == "streaming"
                && response["rule"]["enabled"] == true
        },
    ),
    ("curl http://localhost:8080/api/load-balancer/rules", 200, |response| {
        response[0]["condition"]["domain"] == "*.streaming.com" && response[0]["action"]["country"] == "us"
    }),
    (
        "curl -X DELETE http://localhost:8080/api/load-balancer/rules/streaming",
        200,
        |response| response["status"] == "rule_deleted",
    ),
    (
        "curl http://localhost:8080/api/load-balancer/prediction/us?hours=1",
        200,
        |response| response["country"] == "us",
    ),
    (
        "curl http://localhost:8080/api/load-balancer/report?hours=24",
        200,
        |response| {
            response["period_hours"].as_f64() == Some(24.0)
                && response["by_country"].is_object()
                && response["recommendations"].is_array()
        },
    ),
    ("curl http://localhost:8080/api/v1/lb/status", 200, |response| {
        response["status"] == "healthy"
    }),
    (
        "curl -X PUT http://localhost:8080/api/v1/lb/strategy -H \"Content-Type: application/json\" -d '{\"strategy\": \
         \"least_latency\", \"parameters\": {}}'",
        200,
        |response| response["strategy"] == "least_latency",
    ),
    (
        "curl -X POST http://localhost:8080/api/v1/lb/regions -d '{\"region\": \"us-west\", \"endpoint\": \
         \"https://us-west.example.com\", \"weight\": 1.0}'",
        201,
        |response| response["region"] == "us-west" && response["node"] == "us-west-1",
    ),
    ("curl http://localhost:8080/api/v1/lb/regions", 200, |response| {
        response["regions"]
            .as_array()
            .is_some_and(|regions| regions.iter().any(|region| region["region"] == "us-west"))
    }),
    (
        "curl -X DELETE http://localhost:8080/api/v1/lb/regions/us-west",
        200,
        |response| response["removed_endpoints"] == 1,
    ),
    (
        "curl -X POST http://localhost:8080/api/v1/lb/health/check -d '{\"region\": \"uk\"}'",
        200,
        |response| response["items"].as_array().is_some_and(|rows| !rows.is_empty()),
    ),
    (
        "curl http://localhost:8080/api/v1/lb/health/history?region=us",
        200,
        |response| response["items"].is_array(),
    ),
    (
        "curl -X POST http://localhost:8080/api/v1/lb/failover/trigger -d '{\"from_region\": \"us\", \"to_region\": \
            \"uk\"}'",
        200,
        |response| response["changed"] == true,
    ),
    (
        "curl http://localhost:8080/api/v1/lb/failover/status",
        200,
        |response| response.is_object(),
    ),
    (
        "curl -s -m 10 http://localhost:8080/api/health/detailed",
        200,
        |response| response["status"].is_string() && response["uptime_seconds"].is_u64(),
    ),
    ("curl http://localhost:8080/api/health/websocket", 200, |response| {
        response["active_connections"] == 0
            && response["max_connections"].is_u64()
            && response["connection_ratio"].is_f64()
    }),
];

#[test]
#[ignore = "system: needs curl"]
fn curl_commands_of_replaced_systems_work_at_a_follower() {
    need::program("curl");
    let special = ClusterOptions {
        node_lines: vec![
            "server = \"s-us\"\nlabels = { tailscale_ip = \"100.73.33.15\" }",
            "server = \"s-uk\"",
        ],
        node_regions: vec!["us", "uk"],
        pool_lines: vec![
            "failover = { driver = \"static\", cooldown = \"0s\" }",
            "scaling = { driver = \"starts\", max_nodes = 5 }",
        ],
        catalog: SERVERS,
        spares: 1,
        sections: Some(driver),
        ..ClusterOptions::default()
    };
    let shape = Shape {
        peers: 3,
        nodes: 2,
        preset: "wan",
        health: Some(HEALTH),
    };
    let cluster = Cluster::start_with_options(shape, special);
    let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    let peer = (leader + 1) % 3;
    let api = cluster.api(peer).address.to_string();
    for (command, status, is_right) in API_CASES {
        let script = format!("{} -s -w '\\n%{{http_code}}'", command.replace("localhost:8080", &api));
        let host = cluster.network().host(cluster.peer_host(peer));
        let output = host.within(|| {
            Command::new("sh")
                .arg("-c")
                .arg(&script)
                .output()
                .expect("a shell runs")
        });
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let (body, printed_status) = printed.rsplit_once('\n').unwrap_or(("", &printed));
        assert_eq!(printed_status, status.to_string(), "{command}: {body}");
        let json: Value = serde_json::from_str(body).unwrap_or_else(|error| panic!("{command}: {error}: {body}"));
        assert!(is_right(&json), "{command}: {json:#}");
    }
}

/// Adds an endpoint to a region.
fn add_endpoint(api: &Api, region: &str) -> ApiResponse {
    let endpoint = json!({ "region": region, "endpoint": "http://127.0.0.1:9", "weight": 2.0 });
    api.request(&Request::write("POST", "/api/v1/lb/regions", endpoint), WAIT_TIMEOUT)
        .expect("a response")
}

#[test]
fn deleting_endpoints_leaves_the_catalog_as_it_was() {
    let pool = Pool::new("web").unchecked().node("127.0.0.1:9", &["region = \"eu\""]);
    let settings = Settings::default().serve("http", pool).evenkeel_toml();
    let peer = Peer::start_file(
        &format!(
            r#"
            {settings}

            [[region]]
            name = "us"
            weight = 3
            "#
        ),
        &[],
    );
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let desired = || peer.json("/api/v1/catalog")["desired"].clone();
    let before = desired();
    assert!(before.is_object(), "{before}");
    for region in ["eu", "us", "mars"] {
        assert_eq!(add_endpoint(&api, region).status, 201);
        assert_eq!(
            peer.json(&format!("/api/v1/regions/{region}"))["weight"].as_f64(),
            Some(2.0)
        );
        let path = format!("/api/v1/lb/regions/{region}");
        let deleted = api
            .request(
                &Request {
                    method: "DELETE",
                    ..Request::get(&path)
                },
                WAIT_TIMEOUT,
            )
            .expect("a response");
        assert_eq!(
            (deleted.status, &deleted.json["removed_endpoints"]),
            (200, &json!(1)),
            "{}",
            deleted.json
        );
        assert_eq!(desired(), before, "{region}");
        let again = api
            .request(
                &Request {
                    method: "DELETE",
                    ..Request::get(&path)
                },
                WAIT_TIMEOUT,
            )
            .expect("a response");
        assert_eq!(
            (again.status, desired()),
            (404, before.clone()),
            "{region}: {}",
            again.json
        );
    }
}

#[test]
fn a_rule_that_is_created_twice_is_stored_once() {
    let peer = Peer::start(&Settings::default().serve("http", Pool::new("web").unchecked().node("127.0.0.1:9", &[])));
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let desired = || peer.json("/api/v1/catalog")["desired"].clone();
    let before = desired();
    let rule = json!({ "name": "Phones", "condition": { "source_device": "iPhone" }, "action": { "pool": "web" } });
    for _ in 0..2 {
        let request = Request::write("POST", "/api/load-balancer/rules", rule.clone());
        let created = api.request(&request, WAIT_TIMEOUT).expect("a response");
        assert_eq!(
            (created.status, &created.json["rule"]["id"]),
            (201, &json!("phones")),
            "{}",
            created.json
        );
    }
    let deletion = Request {
        method: "DELETE",
        ..Request::get("/api/load-balancer/rules/phones")
    };
    assert_eq!(api.request(&deletion, WAIT_TIMEOUT).expect("a response").status, 200);
    assert_eq!(desired(), before);
    assert_eq!(api.request(&deletion, WAIT_TIMEOUT).expect("a response").status, 404);
}

#[test]
fn a_duplicate_endpoint_is_stored_once_and_deleted_with_its_pool() {
    let node = TestNode::start("web-1");
    let peer = Peer::start(&Settings::default().serve("http", Pool::new("web").node(&node.address().to_string(), &[])));
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let first = add_endpoint(&api, "mars");
    let warnings = first.json["warnings"].to_string();
    assert!(
        warnings.contains("gets no requests") && warnings.contains("regions"),
        "{warnings}"
    );
    assert_eq!(add_endpoint(&api, "mars").json["node"], first.json["node"]);
    assert_eq!(peer.json("/api/v1/nodes")["items"].as_array().map(Vec::len), Some(2));
    let deletion = Request {
        method: "DELETE",
        ..Request::get("/api/v1/lb/regions/mars")
    };
    assert_eq!(api.request(&deletion, WAIT_TIMEOUT).expect("a response").status, 200);
    let pools = peer.json("/api/v1/pools")["items"].clone();
    let names: Vec<&Value> = pools
        .as_array()
        .expect("pools")
        .iter()
        .map(|pool| &pool["name"])
        .collect();
    assert_eq!(names, ["web"]);
}

#[test]
fn an_endpoint_in_the_pool_of_a_listener_gets_requests() {
    let nodes = ["web-1", "mars"].map(TestNode::start);
    let pool = Pool::new("web")
        .line("region_strategy = \"round_robin\"")
        .line("slow_start = \"0s\"");
    let peer = Peer::start(&Settings::default().serve("http", pool.unchecked().nodes([nodes[0].address()])));
    let api = Api {
        address: peer.api(),
        namespace: None,
    };
    let endpoint = json!({ "region": "mars", "endpoint": nodes[1].address().to_string() });
    let request = Request::write("POST", "/api/v1/lb/regions?pool=web", endpoint);
    let added = api.request(&request, WAIT_TIMEOUT).expect("a response").json;
    assert!(
        added["node"] == "mars-1" && !added["warnings"].to_string().contains("gets no requests"),
        "{added}"
    );
    wait_until("a request to the new endpoint", || {
        get_once(peer.listener("web"), "/").expect("a response");
        nodes[1].inspect(|seen| seen.requests_total) > 0
    });
    let delete = |path: &str| {
        let deletion = Request {
            method: "DELETE",
            ..Request::get(path)
        };
        api.request(&deletion, WAIT_TIMEOUT).expect("a response").status
    };
    let paths = ["/api/v1/lb/regions/mars", "/api/v1/lb/regions/mars?pool=web"];
    assert_eq!(paths.map(delete), [404, 200]);
    assert_eq!(peer.json("/api/v1/nodes")["items"].as_array().map(Vec::len), Some(1));
}

#[test]
fn concurrent_additions_of_endpoints_succeed_right_after_the_start() {
    const REGIONS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    const STARTS: usize = 8;
    for start in 1..=STARTS {
        let settings = Settings::default().serve("http", Pool::new("web").unchecked().node("127.0.0.1:9", &[]));
        let peer = Peer::start(&settings);
        let api = Api {
            address: peer.api(),
            namespace: None,
        };
        thread::scope(|scope| {
            let additions = REGIONS.map(|region| scope.spawn(|| add_endpoint(&api, region)));
            for response in additions.map(|addition| addition.join().expect("the request is sent")) {
                assert_eq!(response.status, 201, "{}", response.json);
            }
        });
        let regions = peer.json("/api/v1/lb/regions")["regions"].clone();
        let has = |region: &&str| {
            regions
                .as_array()
                .is_some_and(|all| all.iter().any(|of| of["region"] == **region))
        };
        assert!(REGIONS.iter().all(has), "start {start}: {regions}");
    }
}

#[test]
fn backups_are_listed_only_while_no_other_node_is_up() {
    let nodes = [TestNode::start("main"), TestNode::start("spare")];
    let address = |node: &TestNode| node.address().to_string();
    let pool = Pool::new("web")
        .checked_fast()
        .node(&address(&nodes[0]), &[])
        .node(&address(&nodes[1]), &["backup = true"]);
    let peer = Peer::start(&Settings::default().serve("http", pool));
    let is_listed = |id: &str| {
        let items = peer.json("/api/v1/endpoints?pool=web")["items"].clone();
        items
            .as_array()
            .is_some_and(|items| items.len() == 1 && items[0]["id"] == id)
    };
    wait_until("only the primary node to be listed", || is_listed("web-1"));
    nodes[0].set_behavior("/health", Behavior::status(503));
    wait_until("only the backup to be listed", || is_listed("web-2"));
}
