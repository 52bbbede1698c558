//! The catalog document that is made from the settings file.

use evenkeel_cluster::catalog::schema::{self, UnknownKeys};
use evenkeel_cluster::catalog::{JsonObject, limit_counts};
use proptest::prelude::*;
use proptest::strategy::Strategy;
use serde_json::{Value, json};

use super::*;

/// Returns the catalog document of these settings, after a check that it gives the same catalog.
fn desired(loaded: &LoadedSettings) -> Value {
    let peer = &loaded.settings.peer;
    let first = limit_counts::complete_file(&peer.desired, &JsonObject::new());
    let parsed = schema::read_catalog(&first, UnknownKeys::Refused).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(parsed.catalog, peer.catalog);
    Value::Object((*peer.desired).clone())
}

#[test]
fn variables_of_the_failover_section_are_in_the_document() {
    let environment = [
        ("EVENKEEL_FAILOVER_AFTER", "90s"),
        ("EVENKEEL_FAILOVER_ERRORS_PERCENT", "7.5"),
    ];
    let loaded = with_environment(
        &format!(
            r#"{GOOD}[failover]
step = "2m"
"#
        ),
        &environment,
    )
    .unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(
        desired(&loaded)["failover"],
        json!({"step": "2m", "after": "90s", "errors_percent": 7.5})
    );
}

#[test]
fn the_document_keeps_values_as_they_were_written() {
    let text = r#"
[[listener]]
name = "web"
listen = "127.0.0.1:8000"
pool = "web"
[[pool]]
name = "web"
strategy = "ewma"
region_strategy = "weighted"
health.type = "http"
health.statuses = 204
  [[pool.node]]
  id = "web-1"
  address = "http://A.example"
  backup = true
[[region]]
name = "eu"
weight = 1.5
prefer = ["us"]
[[server]]
id = "s"
region = "eu"
address = "10.0.0.1"
labels = { rack = "7" }
[[route]]
name = "r"
when = { path = "/*" }
then.pool = "web"
"#;
    let expected = json!({
        "pool": [{"name": "web", "strategy": "ewma", "region_strategy": "weighted",
                  "health": {"type": "http", "statuses": 204},
                  "node": [{"id": "web-1", "address": "http://A.example", "backup": true}]}],
        "region": [{"name": "eu", "weight": 1.5, "prefer": ["us"]}],
        "server": [{"id": "s", "region": "eu", "address": "10.0.0.1", "labels": {"rack": "7"}}],
        "route": [{"name": "r", "when": {"path": "/*"}, "then": {"pool": "web"}}],
    });
    let loaded = of_text(text).unwrap();
    assert_eq!(desired(&loaded), expected);
    assert_eq!(loaded.warnings, []);
}

#[test]
fn variables_of_other_systems_are_in_the_document() {
    let text = format!(
        r#"
        {GOOD}
        [[pool]]
        name = "b"
        strategy = "random"
        health = {{ type = "none" }}
        "#
    );
    let environment = [
        ("HEALTH_CHECK_INTERVAL", "30"),
        ("LOAD_BALANCER_STRATEGY", "least_conn"),
        ("LOAD_BALANCING_STRATEGY", "weighted"),
        ("REGIONAL_ENDPOINTS", "us-east:https://us.example.com,eu:10.0.0.7:81"),
    ];
    let expected = json!({"pool": [
        {"name": "web", "node": [{"id": "web-1", "address": "127.0.0.1:3000"}], "strategy": "least_connections",
         "region_strategy": "weighted", "health": {"interval": "30s"}},
        {"name": "b", "strategy": "least_connections", "health": {"type": "none"}, "region_strategy": "weighted"},
        {"name": "regions", "strategy": "least_connections", "region_strategy": "weighted", "health": {"interval": "30s"}, "host": "node", "node": [
            {"id": "us-east-1", "address": "https://us.example.com:443", "region": "us-east"},
            {"id": "eu-1", "address": "10.0.0.7:81", "region": "eu"},
        ]},
    ]});
    assert_eq!(desired(&with_environment(&text, &environment).unwrap()), expected);

    let text = format!(
        r#"
        {GOOD}
        [[pool]]
        name = "vpn"
        health = {{ fall = 9 }}
        scaling = {{ driver = "vpn", connections = {{ up = 9 }} }}
        "#
    );
    let environment = [
        ("FAILOVER_THRESHOLD", "5"),
        ("FAILOVER_ENABLED", "False"),
        ("LOAD_BALANCER_ENABLED", "True"),
        ("AUTO_SCALE_ENABLED", "false"),
        ("MAX_NODES_PER_COUNTRY", "3"),
        ("SCALE_UP_THRESHOLD", "50"),
        ("SCALE_DOWN_THRESHOLD", "10.5"),
        ("REGIONAL_ENDPOINTS", "us:us.example:80"),
    ];
    let node = json!({"id": "us-1", "address": "us.example:80", "region": "us"});
    let expected = json!({"pool": [
        {"name": "web", "node": [{"id": "web-1", "address": "127.0.0.1:3000"}], "health": {"fall": 5}},
        {"name": "vpn", "health": {"fall": 5}, "scaling": {
            "driver": "vpn", "connections": {"up": 50, "down": 10.5}, "enabled": false, "max_nodes": 3,
        }},
        {"name": "regions", "health": {"fall": 5}, "host": "node", "node": [node]},
    ], "failover": {"enabled": false}});
    assert_eq!(desired(&with_environment(&text, &environment).unwrap()), expected);

    let alone = desired(&of_environment(&[("REGIONAL_ENDPOINTS", "us:us.example:80")]).unwrap());
    let node = json!({"id": "us-1", "address": "us.example:80", "region": "us"});
    assert_eq!(
        alone,
        json!({"pool": [{"name": "regions", "host": "node", "node": [node]}]})
    );
}

#[test]
fn variables_for_checks_do_not_apply_to_pools_without_checks() {
    let text = format!(
        r#"
        {GOOD}
        [[pool]]
        name = "b"
        [[pool.health]]
        type = "none"
        "#
    );
    let environment = [("HEALTH_CHECK_INTERVAL", "30"), ("FAILOVER_THRESHOLD", "5")];
    let loaded = with_environment(&text, &environment).unwrap_or_else(|error| panic!("{error}"));
    let catalog = desired(&loaded);
    assert_eq!(catalog["pool"][0]["health"], json!({"interval": "30s", "fall": 5}));
    assert_eq!(catalog["pool"][1]["health"], json!([{"type": "none"}]));
}

#[test]
fn the_sample_file_gives_a_valid_document() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/evenkeel.toml");
    let loaded = load(&SettingsSources {
        file: Some(path.into()),
        ..SettingsSources::default()
    })
    .unwrap();
    assert_eq!(desired(&loaded)["pool"].as_array().map(Vec::len), Some(2));
    // The examples in comments are valid too.
    let text = std::fs::read_to_string(path).unwrap();
    let start = text.find("# [[region]]").expect("the sample shows a region");
    let examples: String = text[start..]
        .lines()
        .map(|line| format!("{}\n", line.trim_start_matches(['#', ' '])))
        .collect();
    let loaded = of_text(&format!("{}{examples}", &text[..start])).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(desired(&loaded)["route"].as_array().map(Vec::len), Some(12));
    // The sample shows these parts before the text that is used here.
    let expected = [
        "no [[files]] with the name \"site\"",
        "no [[files]] with the name \"site\"",
        "no [[webhook]] or [[command]] with the name \"chat\"",
        "no [[webhook]] or [[command]] with the name \"pager\"",
        "no [[oidc]] with the name \"company\"",
        "no [[jwt]] with the name \"api\"",
        "no [[listener]] with the name \"exits\"",
        "this file has no [geoip]",
        "pool \"web\" has no node in region \"eu-west\"",
        "it needs a server name, but none of its listeners has TLS",
        "no listener has `compression`",
        "no listener has an access log",
        "no pool has `scaling`",
        "no pool has `speed_test`",
    ];
    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    let is_expected = |warning: &String| expected.iter().any(|known| warning.contains(known));
    assert!(
        warnings.len() == expected.len() && warnings.iter().all(is_expected),
        "{warnings:?}"
    );
}

/// Returns a strategy for the line or an empty text.
fn optional(line: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
    proptest::option::of(line).prop_map(Option::unwrap_or_default)
}

/// Returns a strategy for the key with one of these values, or an empty text.
fn key(key: &'static str, values: &'static [&'static str]) -> impl Strategy<Value = String> {
    optional(proptest::sample::select(values).prop_map(move |value| format!("{key} = {value}\n")))
}

fn node(number: usize) -> impl Strategy<Value = String> {
    let lines = (
        proptest::sample::select(&["10.0.0.1:80", "https://a.example", "[::1]:9", "b.example:1"][..]),
        key("region", &["\"eu\"", "\"us-east\""]),
        key("weight", &["1", "0x10", "1_000"]),
        key("backup", &["true", "false"]),
        key("max_connections", &["1", "1000000"]),
    );
    lines.prop_map(move |(address, region, weight, backup, max_connections)| {
        format!(
            r#"[[pool.node]]
id = "n{number}"
address = "{address}"
{region}{weight}{backup}{max_connections}"#
        )
    })
}

fn pool(number: usize) -> impl Strategy<Value = String> {
    let lines = (
        key("strategy", &["\"p2c\"", "\"ewma\"", "'consistent_hash'"]),
        key("hash", &["\"uri\"", "\"header:X-User\"", "\"cookie:a\""]),
        key("slow_start", &["\"0s\"", "\"90s\""]),
        key("retries", &["0", "+3"]),
        key("avoid_silent_nodes", &["true", "false"]),
        key("avoid_failing_nodes", &["true", "false"]),
        key("accept_invalid_responses", &["true", "false"]),
        key("host", &["\"node\""]),
        key(
            "health",
            &[
                "{ type = \"none\" }",
                "{ type = \"http\", path = \"/a?b\", statuses = \"200-204\", interval = \"2s\" }",
                "{ send = \"PING\\r\\n\", expect = \"\\u00fc\" }",
                "{ fall = 7 }",
            ],
        ),
        proptest::collection::vec(Just(()), 0..4),
    );
    lines
        .prop_flat_map(
            move |(strategy, hash, slow, retries, silent, failing, invalid, host, health, nodes)| {
                let nodes: Vec<_> = (0..nodes.len()).map(|at| node(number * 10 + at)).collect();
                let head = format!(
                    "[[pool]]\nname = \
                    \"p{number}\"\n{strategy}{hash}{slow}{retries}{silent}{failing}{invalid}{host}{health}"
                );
                nodes.prop_map(move |nodes| format!("{head}{}", nodes.concat()))
            },
        )
        .boxed()
}

proptest! {
    #[test]
    fn the_document_gives_the_same_catalog_as_the_file(
        pools in proptest::collection::vec(Just(()), 1..4).prop_flat_map(|pools| (0..pools.len()).map(pool).collect::<Vec<_>>()),
        strategy in proptest::option::of(proptest::sample::select(&["random", "WEIGHTED"][..])),
        interval in proptest::option::of(proptest::sample::select(&["7", "250ms"][..])),
        regions in proptest::option::of(Just("us:us.example:80")),
    ) {
        let environment: Vec<(&str, &str)> =
            [("LOAD_BALANCER_STRATEGY", strategy), ("HEALTH_CHECK_INTERVAL", interval), ("REGIONAL_ENDPOINTS", regions)]
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)))
                .collect();
        let text = pools.concat();
        let loaded = with_environment(&text, &environment).unwrap_or_else(|refused| panic!("{text}\n{refused}"));
        desired(&loaded);
    }
}
