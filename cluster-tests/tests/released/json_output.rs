//! Tests that `--json` output and API responses keep their released fields.
//!
//! The test creates a cluster in which each response contains data. Fields may be added, and texts may change.

use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{CommandOutput, Peer, evenkeel, write_settings};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{binary, ports, released};
use serde_json::{Map, Value};
use tempfile::TempDir;

/// Time limit of a request, because speed tests take longer than others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings with two regions with a node each, servers for moves, and short intervals. Words between `@` are replaced.
const SECTIONS: &str = r#"
[api]
listen = "127.0.0.1:0"
[history]
interval = "1s"
[speed_test]
networks = ["127.0.0.0/8"]
[alerts]
down_for = "0s"
[[driver]]
name = "vms"
type = "exec"
command = ["/bin/sh", "-c", "cat > /dev/null; echo '{ \"address\": \"@node-3@\" }'"]
[[listener]]
name = "web"
listen = "127.0.0.1:0"
pool = "web"
[[server]]
id = "s-1"
region = "eu"
address = "@node-1@"
[[server]]
id = "s-2"
region = "eu"
address = "@node-3@"
[[region]]
name = "eu"
prefer = ["us"]
capacity = "1000/s"
[[route]]
name = "beta"
when = { header = { name = "x-beta" } }
then = { pool = "web" }
[[pool]]
name = "gone"
health = { type = "tcp", interval = "250ms", rise = 1, fall = 1 }
[[pool.node]]
id = "gone-1"
region = "eu"
address = "@nobody@"
[[pool]]
name = "web"
health = { type = "http", path = "/health", interval = "250ms" }
failover = { cooldown = "0s" }
scaling = { driver = "vms", regions = ["eu"] }
[[pool.node]]
id = "web-1"
region = "eu"
server = "s-1"
address = "@node-1@"
labels = { provider = "acme" }
[[pool.node]]
id = "web-2"
region = "us"
address = "@node-2@"
"#;

/// Commands that change nothing. `@file@` is a catalog that differs from that of the cluster, and `@revision@` is one
/// of its revisions.
const READING_COMMANDS: [&str; 33] = [
    "status",
    "top",
    "pools",
    "nodes",
    "peers",
    "leader",
    "electors",
    "alerts",
    "events --kind plan_ended",
    "history events --kind plan_ended",
    "history samples --node web-1",
    "history samples --resolution all",
    "history speed-tests",
    "speed-test summary",
    "speed-test history web-1",
    "speed-test matrix",
    "health",
    "endpoints",
    "report",
    "forecast eu",
    "failover",
    "explain http://shop.example/ --header x-beta:1",
    "check-node web-2 --from every",
    "catalog show",
    "catalog diff @file@",
    "catalog history",
    "catalog history @revision@",
    "apply @file@ --dry-run",
    "context",
    "bans",
    "users",
    "certificates",
    "addresses",
];

/// Commands that change something, in this order. Each has the number of finished plans after it.
const CHANGING_COMMANDS: [(&str, usize); 20] = [
    ("catalog rollback 1 --yes", 0),
    ("drain web-2", 0),
    ("undrain web-2", 0),
    ("failover move web-1 --to s-2", 1),
    ("failover scale web eu up", 2),
    ("speed-test run web-1 web-2", 2),
    ("speed-test run --peers", 2),
    ("rebalance eu", 2),
    ("failover blacklist s-1 --reason slow", 2),
    ("failover allow s-1", 2),
    ("failover blacklist s-1 --reason slower", 2),
    ("failover drill us", 2),
    ("failover restore us", 2),
    ("failover trigger --from us --percent 10 --reason test", 2),
    ("electors remove p2", 2),
    ("electors add p2", 2),
    ("catalog rollback 1 --yes --dry-run", 2),
    ("bans add 192.0.2.1", 2),
    ("bans remove 192.0.2.1", 2),
    ("bans add 192.0.2.2 --for 1h --reason scans", 2),
];

/// Region that the writes below create and delete. The other region keeps the pool that contains both.
const DELETED_REGION: &str = "asia";

/// Writes whose responses have no fields in the OpenAPI document: method, path and body.
const WRITES: [(&str, &str, &str); 10] = [
    ("PUT", "/api/v1/lb/strategy", r#"{ "strategy": "nearest" }"#),
    (
        "POST",
        "/api/v1/lb/regions",
        r#"{ "region": "africa", "endpoint": "http://@node-3@" }"#,
    ),
    (
        "POST",
        "/api/v1/lb/regions",
        r#"{ "region": "asia", "endpoint": "http://@node-3@" }"#,
    ),
    ("DELETE", "/api/v1/lb/regions/asia", ""),
    (
        "PUT",
        "/api/load-balancer/strategy/eu?pool=web",
        r#"{ "strategy": "random" }"#,
    ),
    ("POST", "/api/load-balancer/rebalance/eu?pool=web", ""),
    (
        "POST",
        "/api/load-balancer/rules",
        r#"{ "name": "phones", "condition": { "source_device": "iPhone" }, "action": { "pool": "web" } }"#,
    ),
    ("DELETE", "/api/load-balancer/rules/phones", ""),
    ("POST", "/api/speed-test/node/web-1", "{}"),
    ("POST", "/api/speed-test/run-all", "{}"),
];

/// Running cluster, with the shapes of its responses so far.
struct Cluster {
    peers: Vec<Peer>,
    _loopback: Loopback,
    nodes: Vec<TestNode>,
    folder: TempDir,
    /// Revision that the first change created.
    revision: String,
    shapes: Map<String, Value>,
}

impl Cluster {
    fn start() -> Self {
        let nodes = TestNode::start_many(3);
        let words = ["@node-1@", "@node-2@", "@node-3@"]
            .into_iter()
            .zip(nodes.iter().map(TestNode::address));
        let words = words.chain([("@nobody@", ports::free())]);
        let sections = words.fold(SECTIONS.to_owned(), |text, (word, address)| {
            text.replace(word, &address.to_string())
        });
        let (program, loopback) = (binary::evenkeel(), Loopback::new(2));
        let peers = loopback.start(&[&program, &program], &sections);
        let folder = tempfile::tempdir().expect("a temporary folder");
        write_settings(
            folder.path(),
            &sections.replace("name = \"gone\"", "name = \"gone\"\nretries = 1"),
        );
        let (revision, shapes) = (String::new(), Map::new());
        let cluster = Self {
            peers,
            _loopback: loopback,
            nodes,
            folder,
            revision,
            shapes,
        };
        wait_until("nodes to be up", || {
            let nodes = cluster.json("/api/v1/pools/web/nodes");
            nodes["items"]
                .as_array()
                .is_some_and(|all| all.iter().all(|node| node["state"]["verdict"] == "up"))
        });
        // Alerts change the catalog too, and must not do so during other changes.
        wait_until("alerts", || {
            cluster.json("/api/v1/alerts")["items"]
                .as_array()
                .is_some_and(|all| all.len() == 2)
        });
        cluster
    }

    fn json(&self, path: &str) -> Value {
        self.peers[0].json(path)
    }

    /// Runs a command that must print one JSON value. Repeats it while there is no leader, because it has no effect
    /// then.
    fn run(&self, command: &str) -> Value {
        let file = self.folder.path().join("evenkeel.toml").display().to_string();
        let (api, home) = (
            self.peers[0].api().to_string(),
            self.folder.path().display().to_string(),
        );
        let words = command.split_whitespace();
        let words: Vec<String> = words
            .map(|word| word.replace("@file@", &file).replace("@revision@", &self.revision))
            .collect();
        let words: Vec<&str> = words.iter().map(String::as_str).chain(["--json"]).collect();
        let print = || {
            let CommandOutput { out, err, .. } =
                evenkeel(&words, &[("EVENKEEL_API", &api), ("XDG_CONFIG_HOME", &home)]);
            let printed = serde_json::from_str::<Value>(&out);
            assert!(printed.is_ok() || err.contains("leader"), "{command}: {out}{err}");
            printed.ok()
        };
        wait_for(command, WAIT_TIMEOUT, print).0
    }

    fn record(&mut self, what: &str, response: &Value) {
        self.shapes.insert(what.to_owned(), shape(response));
    }

    fn wait_plans(&self, finished: usize) {
        wait_until("the plans to finish", || {
            let status = self.json("/api/v1/failover");
            let count = |key: &str| status[key].as_array().map_or(0, Vec::len);
            count("plans") == 0 && count("attempts") >= finished
        });
    }

    /// Runs the commands and writes that change something, so that later responses contain data.
    fn run_changes(&mut self) {
        for _ in 0..20 {
            assert_eq!(RawClient::connect(self.peers[0].listener("web")).get("/").status, 200);
        }
        let applied = self.run("apply @file@ --yes");
        self.record("apply @file@ --yes", &applied);
        self.revision = applied["written"]["revision"].to_string();
        for (command, plans) in CHANGING_COMMANDS {
            let printed = self.run(command);
            self.record(command, &printed);
            self.wait_plans(plans);
        }
        let api = Api {
            address: self.peers[0].api(),
            namespace: None,
        };
        for (method, path, body) in WRITES {
            // Uses the address of a running node, because a node that is down might raise an alert.
            let body = serde_json::from_str(&body.replace("@node-3@", &self.nodes[2].address().to_string())).ok();
            let response = api
                .request(
                    &Request {
                        method,
                        body,
                        ..Request::get(path)
                    },
                    RESPONSE_TIMEOUT,
                )
                .expect("a response");
            assert!(
                (200..300).contains(&response.status),
                "{method} {path}: {}",
                response.json
            );
            self.record(&format!("{method} {path}"), &response.json);
        }
        self.run_without_peer();
    }

    /// Runs commands that do not connect to a peer.
    fn run_without_peer(&mut self) {
        let (folder, home) = (self.folder.path().to_owned(), self.folder.path().display().to_string());
        let faulty = r#"[peer]
workers = 0
[[pool]]
name = "web"
"#;
        std::fs::write(folder.join("faulty.toml"), faulty).expect("a temporary folder takes a file");
        for file in ["evenkeel.toml", "faulty.toml"] {
            let checked = evenkeel(
                &["check", &folder.join(file).display().to_string(), "--values", "--json"],
                &[],
            );
            self.record(
                &format!("check {file}"),
                &serde_json::from_str(&checked.out).expect("the command prints JSON"),
            );
        }
        let set = ["context", "set", "prod", "--api", "127.0.0.1:1", "--user", "ada"];
        assert_eq!(evenkeel(&set, &[("XDG_CONFIG_HOME", &home)]).status.code(), Some(0));
    }

    /// Reads every path that has a `GET`. The results are keyed by `GET` and the path in the document.
    fn read(&self) -> impl Iterator<Item = (String, Value)> {
        let document = self.json("/api/openapi.json");
        let paths = document["paths"].as_object().expect("paths").clone();
        // Other tests cover these two paths.
        let is_read = |path: &str| !matches!(path, "/metrics" | "/api/openapi.json");
        let read = paths
            .into_iter()
            .filter(move |(path, methods)| methods["get"].is_object() && is_read(path));
        read.map(|(path, _)| {
            let path_with_values = PARAMETERS
                .iter()
                .fold(path.clone(), |path, (word, name)| path.replace(word, name));
            let query = match path.as_str() {
                "/api/v1/explain" => format!("{path_with_values}?url=http://shop.example/"),
                "/api/v1/events" | "/api/v1/history/events" => format!("{path_with_values}?kind=plan_ended"),
                _ => path_with_values.replace("{revision}", &self.revision),
            };
            (format!("GET {path}"), self.json(&query))
        })
    }
}

/// Values for the parameters of paths.
const PARAMETERS: [(&str, &str); 7] = [
    ("{id}", "p1"),
    ("{pool}", "web"),
    ("{node}", "web-1"),
    ("{region}", "eu"),
    ("{country}", "eu"),
    ("{server}", "s-1"),
    ("{route}", "beta"),
];

/// Returns the shape of a response. Replaces the name of the node that the cluster started, which contains a different
/// revision in each run.
fn shape(response: &Value) -> Value {
    fn rename(shape: Value) -> Value {
        match shape {
            Value::Object(members) => {
                // Reports may contain the deleted region, if anything was measured there.
                let lasting = members.into_iter().filter(|(name, _)| name != DELETED_REGION);
                let renamed = lasting.map(|(name, shape)| {
                    let is_started = name
                        .strip_prefix("web-i")
                        .is_some_and(|rest| rest.parse::<u64>().is_ok());
                    (if is_started { "web-i*".to_owned() } else { name }, rename(shape))
                });
                Value::Object(renamed.collect())
            }
            Value::Array(items) => items.into_iter().map(rename).collect(),
            other => other,
        }
    }
    rename(released::shape(response))
}

#[test]
fn released_fields_of_json_output_and_api_responses_are_kept() {
    let mut cluster = Cluster::start();
    cluster.run_changes();
    let collect_shapes = || {
        let printed = READING_COMMANDS
            .iter()
            .map(|command| ((*command).to_owned(), cluster.run(command)));
        let shapes = printed
            .chain(cluster.read())
            .map(|(what, response)| (what, shape(&response)));
        Value::Object(cluster.shapes.clone().into_iter().chain(shapes).collect())
    };
    released::compare_in_time("json_output.json", collect_shapes, |released, now| {
        let recorded = released.as_object().expect("shapes by command or request");
        recorded
            .iter()
            .flat_map(|(what, shape)| released::broken_shape(&format!("{what}: "), shape, &now[what]))
            .collect()
    });
}
