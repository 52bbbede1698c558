//! Tests that metrics keep their released names, types and labels, because dashboards and alerting rules depend on
//! them.

use std::collections::BTreeMap;

use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::postgres::Postgres;
use cluster_tests::raw::RawClient;
use cluster_tests::{binary, ports, released};
use serde_json::{Value, json};

/// Settings that enable further metrics beside those of listeners, pools and nodes. `@log@`, `@collector@` and
/// `@nobody@` are replaced.
const SECTIONS: &str = r#"
[api]
listen = "127.0.0.1:0"
[traces]
to = "http://@collector@"
[alerts]
down_for = "0s"
[[listener]]
name = "web"
listen = "127.0.0.1:0"
pool = "web"
access_log = { to = "file:@log@" }
[[route]]
name = "limited"
then = { pool = "web", rate_limit = { rate = "100/s" }, connection_limit = { max = 100 } }
[[pool]]
name = "gone"
health = { type = "tcp", interval = "250ms", rise = 1, fall = 1 }
[[pool.node]]
id = "gone-1"
address = "@nobody@"
"#;

#[test]
fn released_metrics_keep_their_names_types_and_labels() {
    // A recording needs the labels of all metrics.
    compare_metrics(&if released::recording().is_some() {
        start_databases()
    } else {
        Vec::new()
    });
}

#[test]
#[ignore = "system: needs postgresql"]
fn released_metrics_of_databases_keep_their_labels() {
    compare_metrics(&start_databases());
}

fn start_databases() -> Vec<Postgres> {
    let primary = Postgres::start();
    vec![primary.replica(), primary]
}

/// Compares the metrics of a peer with the recorded ones. Without databases, the labels of theirs are not compared.
fn compare_metrics(databases: &[Postgres]) {
    let (node, folder) = (
        TestNode::start("web-1"),
        tempfile::tempdir().expect("a temporary folder"),
    );
    let mut pools = pool(
        "web",
        "type = \"http\", path = \"/health\"",
        &node.address().to_string(),
    );
    for (at, database) in databases.iter().enumerate() {
        pools += &pool(
            &format!("db-{at}"),
            "type = \"postgres\", user = \"postgres\"",
            &database.address().to_string(),
        );
    }
    let sections = SECTIONS
        .replace("@log@", &folder.path().join("access.log").display().to_string())
        .replace("@collector@", &ports::free().to_string())
        .replace("@nobody@", &ports::free().to_string());
    let evenkeel = binary::evenkeel();
    let cluster = Loopback::new(2);
    let peers = cluster.start(&[&evenkeel, &evenkeel], &(sections + &pools));
    for _ in 0..5 {
        assert_eq!(RawClient::connect(peers[0].listener("web")).get("/").status, 200);
    }
    released::compare_in_time(
        "metrics.json",
        || metrics(&peers[0]),
        |released, now| {
            let recorded = released.as_object().expect("metrics by their names");
            recorded
                .iter()
                .flat_map(|(name, metric)| find_difference(name, metric, &now[name], !databases.is_empty()))
                .collect()
        },
    );
}

fn pool(name: &str, health: &str, node: &str) -> String {
    format!(
        r#"
        [[pool]]
        name = "{name}"
        health = {{ {health}, interval = "250ms" }}

        [[pool.node]]
        id = "{name}-1"
        address = "{node}"
        "#
    )
}

fn find_difference(name: &str, released: &Value, now: &Value, has_database: bool) -> Option<String> {
    if now.is_null() {
        return Some(format!("{name} is gone"));
    }
    let is_of_database = name.contains("primary") || name.contains("replication");
    let is_compared = !released["labels"].is_null() && (has_database || !is_of_database);
    let same = released["type"] == now["type"] && (!is_compared || released["labels"] == now["labels"]);
    (!same).then(|| format!("{name} was {released} and is {now}"))
}

/// Returns every metric of a peer with its type and the names of its labels, which are `null` if it has no sample.
fn metrics(peer: &Peer) -> Value {
    let page = peer.get("/metrics").text();
    let mut types: BTreeMap<&str, &str> = BTreeMap::new();
    let mut labels: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in page.lines() {
        if let Some((family, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
            types.insert(family, kind);
        } else if !line.starts_with('#') {
            let name = line.split(['{', ' ']).next().unwrap_or_default();
            labels.entry(name).or_insert_with(|| label_names(line));
        }
    }
    let shown = types.iter().map(|(family, kind)| {
        let sample = match *kind {
            "counter" => format!("{family}_total"),
            "histogram" => format!("{family}_count"),
            _ => (*family).to_owned(),
        };
        let name = if *kind == "counter" { &sample } else { *family };
        (
            name.to_owned(),
            json!({ "type": kind, "labels": labels.get(sample.as_str()) }),
        )
    });
    shown.collect::<serde_json::Map<_, _>>().into()
}

/// Returns the names in `name{first="...",second="..."} 1`. A value may contain any character, and quotes only if they
/// are escaped.
fn label_names(sample: &str) -> Vec<&str> {
    let Some((_, mut rest)) = sample.split_once('{') else {
        return Vec::new();
    };
    let mut names = Vec::new();
    while let Some((name, value)) = rest.split_once("=\"") {
        names.push(name.trim_start_matches(','));
        let end = value.char_indices().scan(false, |is_escaped, (at, letter)| {
            let ends = letter == '"' && !*is_escaped;
            *is_escaped = letter == '\\' && !*is_escaped;
            Some((at, ends))
        });
        let end = end
            .filter(|(_, ends)| *ends)
            .map(|(at, _)| at)
            .next()
            .unwrap_or(value.len() - 1);
        rest = &value[end + 1..];
    }
    names
}
