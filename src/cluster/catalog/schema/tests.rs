//! Tests of the catalog schema: keys, defaults, bounds and error messages.

use evenkeel_core::model::{HashKey, HostHeaderSource, NodeId, Strategy};
use evenkeel_core::settings::ValueOrigin;
use serde_json::json;

use super::*;

fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(object) => object,
        other => panic!("{other} is not an object"),
    }
}

fn read_errors(value: Value) -> DocumentError {
    read_catalog(&object(value), UnknownKeys::Refused).expect_err("the catalog is invalid")
}

#[test]
fn a_catalog_has_the_keys_of_the_settings_file() {
    let ParsedCatalog { catalog, warnings, .. } = read_catalog(
        &object(json!({
            "pool": [{
                "name": "web",
                "strategy": "p2c",
                "host": "node",
                "accept_invalid_responses": true,
                "health": {"type": "http", "path": "/health", "statuses": 204},
                "node": [{"id": "web-1", "address": "10.0.0.1:80", "weight": 3}, {"id": "web-2", "address": "https://b"}],
            }],
        })),
        UnknownKeys::Refused,
    )
    .unwrap();
    assert_eq!(warnings, []);
    let [pool] = catalog.pools() else {
        panic!("expected one pool")
    };
    assert_eq!(
        (pool.strategy, pool.host_sent, pool.nodes.len()),
        (Strategy::PowerOfTwo, HostHeaderSource::Node, 2)
    );
    assert!(pool.accept_invalid_responses);
    assert_eq!(pool.nodes[0].weight.get(), 3);
    assert_eq!(pool.nodes[1].id, "web-2".parse::<NodeId>().unwrap());
}

#[test]
fn an_empty_document_is_a_catalog_without_pools() {
    let ParsedCatalog { catalog, warnings, .. } = read_catalog(&Map::new(), UnknownKeys::Refused).unwrap();
    assert_eq!((catalog, warnings), (Catalog::default(), vec![]));
}

#[test]
fn all_errors_are_reported_at_once_with_their_keys() {
    let errors = read_errors(json!({
        "pools": [],
        "pool": [
            {"name": "web", "retries": "2", "queue": null, "node": [{"id": "web-1", "address": "a:80", "weigth": 3}]},
            {"name": "web", "node": [7]},
            {"name": "short", "nodes": ["10.0.0.1:80"]},
        ],
    }));
    let expected = [
        (r#"pool "web" retries"#, "write it without quotes"),
        (r#"pool "web" queue"#, "leave the key out"),
        (r#"pool "web" node "web-1" weigth"#, "did you mean weight?"),
        (r#"pool "web" node"#, "write \"node\": [{ ... }]"),
        (r#"pool "web" name"#, "this name is already used at the catalog"),
        (r#"pool "short" nodes"#, "in the API, each node is an element of `node`"),
        ("pools", "did you mean pool?"),
    ];
    assert_eq!(errors.count(), expected.len(), "{errors}");
    for (fault, (key, hint)) in errors.faults.iter().zip(expected) {
        assert_eq!((fault.key.as_str(), &fault.origin), (key, &ValueOrigin::Catalog));
        assert!(fault.hint.as_ref().is_some_and(|found| found.contains(hint)), "{fault}");
    }
}

#[test]
fn unknown_keys_are_kept_from_newer_peers_and_rejected_from_users() {
    let newer = json!({
        "pool": [{"name": "web", "tracing": {}, "shards": 3, "node": [
            {"id": "a", "address": "10.0.0.1:80", "zone": "x"},
            {"id": "b", "address": "10.0.0.2:80", "zone": "x"},
            {"id": "c", "address": "10.0.0.3:80", "zone": "x"},
            {"id": "d", "address": "10.0.0.4:80", "zone": "x"},
        ]}],
        "policy": {},
    });
    let ParsedCatalog { catalog, warnings, .. } = read_catalog(&object(newer.clone()), UnknownKeys::Kept).unwrap();
    assert_eq!(catalog.nodes().count(), 4);
    let messages: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        messages,
        [
            "the catalog: this version does not know policy, pool \"web\" node \"a\" zone, pool \"web\" node \"b\" \
                zone, pool \"web\" node \"c\" zone, pool \"web\" node \"d\" zone and 2 more; they are kept and have \
                no effect here"
        ]
    );
    assert_eq!(read_errors(newer).count(), 7);
    // Keys that this version knows must still be valid.
    assert!(
        read_catalog(
            &object(json!({"pool": [{"name": "web", "retries": 99}]})),
            UnknownKeys::Kept
        )
        .is_err()
    );
}

#[test]
fn a_protection_with_a_key_of_a_later_version_refuses_its_requests() {
    let newer = json!({ "route": [
        { "name": "admin", "when": { "path": "/admin/*" }, "then": { "login": { "users": "ada" }, "later": true } },
        { "name": "bots", "when": { "later": true }, "then": { "refuse": 403 } },
    ] });
    let catalog = read_catalog(&object(newer), UnknownKeys::Kept).unwrap().catalog;
    let [admin, bots] = catalog.routes() else {
        panic!("both routes are kept");
    };

    assert!(admin.enabled);
    assert_eq!(admin.then.end, Some(FinalAction::Refuse(503)));
    assert!(!bots.enabled, "without its condition, it would refuse everybody");
}

#[test]
fn regions_servers_and_routes_are_read_without_warnings() {
    let ParsedCatalog { catalog, warnings, .. } = read_catalog(
        &object(json!({
            "pool": [{"name": "web", "node": [{"id": "web-1", "address": "10.0.0.1:80"}]}],
            "region": [
                {"name": "eu-west", "prefer": ["us-east", "ap"], "capacity": "1000/s", "weight": 1.5},
                {"name": "us-east", "weight": 2},
            ],
            "server": [
                {"id": "vpn-1", "region": "eu-west", "address": "10.0.0.9", "labels": {"provider": "acme", "rack.u": "7"}},
                {"id": "vpn-2", "region": "us-east", "address": "vpn-2.example:51820"},
            ],
            "route": [
                {"name": "api", "priority": 10, "when": {"path": ["/api/*", "/v1/*"], "method": "GET", "host": "*.example.com",
                 "listener": ["web"]}, "then": {"pool": "web"}},
                {"name": "rest", "enabled": false, "then": {"pool": "web"}},
            ],
        })),
        UnknownKeys::Refused,
    )
    .unwrap_or_else(|error| panic!("{error}"));
    let messages: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(messages, [""; 0]);
    let [eu, us] = catalog.regions() else {
        panic!("expected two regions")
    };
    assert_eq!(
        (eu.name.as_str(), eu.prefer.len(), eu.weight.get()),
        ("eu-west", 2, 1.5)
    );
    assert_eq!(eu.capacity.map(|capacity| capacity.0.get()), Some(1_000));
    assert_eq!((us.capacity, us.weight.get(), us.prefer.len()), (None, 2.0, 0));
    let [first, second] = catalog.servers() else {
        panic!("expected two servers")
    };
    assert_eq!(
        (first.id.as_str(), first.address.to_string(), &*first.labels["rack.u"]),
        ("vpn-1", "10.0.0.9".into(), "7")
    );
    assert_eq!(
        (second.address.to_string(), second.labels.len()),
        ("vpn-2.example:51820".into(), 0)
    );
    let [api, rest] = catalog.routes() else {
        panic!("expected two routes")
    };
    assert_eq!((api.priority, api.enabled), (10, true));
    assert_eq!(api.then, Actions::to_pool("web".parse().unwrap()));
    assert_eq!(
        (api.when.paths.len(), api.when.methods.len(), api.when.hosts.len()),
        (2, 1, 1)
    );
    assert_eq!(api.when.listeners[0].as_str(), "web");
    assert_eq!(
        (rest.priority, rest.enabled, &rest.when),
        (100, false, &evenkeel_core::model::Conditions::default())
    );
}

#[test]
fn a_pool_has_one_health_check_or_several_with_unique_names() {
    let pool = |health: Value| json!({"pool": [{"name": "web", "health": health, "node": [{"id": "a", "address": "10.0.0.1:80"}]}]});
    let several = json!([
        {"type": "http", "path": "/health"},
        {"type": "http", "name": "queue", "port": 9000, "critical": false, "tls": true},
        {"type": "grpc", "service": "shop", "tls": "inner"},
    ]);
    let ParsedCatalog { catalog, .. } =
        read_catalog(&object(pool(several)), UnknownKeys::Refused).unwrap_or_else(|error| panic!("{error}"));
    let checks: Vec<String> = catalog.pools()[0]
        .checks
        .iter()
        .map(|check| {
            format!(
                "{} {:?} {} {:?}",
                check.name, check.port, check.critical, check.transport
            )
        })
        .collect();
    let expected = [
        "http None true None",
        "queue Some(9000) false Some(Tls)",
        "grpc None true Some(Profile(\"inner\"))",
    ];
    assert_eq!(checks, expected);
    for (health, message) in [
        (
            json!([{"type": "http"}, {"type": "http"}]),
            "two checks have the name http",
        ),
        (
            json!([{"type": "none"}, {"type": "http"}]),
            "a check of type \"none\" cannot be combined with others",
        ),
        (json!([]), "it has 0 elements, but 1 to 8 are allowed"),
        (json!({"type": "docker"}), "it is missing"),
    ] {
        let errors = read_errors(pool(health));
        assert_eq!(
            (errors.count(), errors.faults[0].wrong.as_str()),
            (1, message),
            "{errors}"
        );
    }
}

#[test]
fn exact_has_an_effect_if_one_region_uses_health_scores() {
    let warnings = |in_eu: &str| {
        let node = json!({"id": "a", "address": "10.0.0.1:80"});
        let pool =
            json!({"name": "web", "strategy": "random", "strategies": {"eu": in_eu}, "exact": true, "node": [node]});
        let document = object(json!({"pool": [pool]}));
        read_catalog(&document, UnknownKeys::Refused)
            .unwrap_or_else(|error| panic!("{error}"))
            .warnings
            .len()
    };
    assert_eq!((warnings("health_score"), warnings("least_connections")), (0, 1));
}

#[test]
fn sticky_sessions_accept_a_fallback_if_requests_may_lack_the_key() {
    let pool = |sticky: Value| json!({"pool": [{"name": "web", "sticky": sticky, "node": [{"id": "a", "address": "10.0.0.1:80"}]}]});
    for by in ["cookie", "cookie:app", "header:x-user", "session:sid"] {
        let document = object(pool(json!({"by": by, "fallback": ["query:user", "header:X-Id"]})));
        let ParsedCatalog { catalog, .. } =
            read_catalog(&document, UnknownKeys::Refused).unwrap_or_else(|error| panic!("{by}: {error}"));
        let expected = [HashKey::Query("user".into()), HashKey::Header("x-id".into())];
        assert_eq!(catalog.pools()[0].sticky_fallback(), expected, "{by}");
    }
    for (by, fallback, message) in [
        ("client_ip", json!("query:user"), "it has an effect only with"),
        ("mqtt_client_id", json!("query:user"), "it has an effect only with"),
        ("cookie", json!("client_ip"), "it is not one of the allowed values"),
        ("cookie", json!("query"), "it is not one of the allowed values"),
        ("cookie", json!([]), "it is an empty list"),
    ] {
        let errors = read_errors(pool(json!({"by": by, "fallback": fallback})));
        assert_eq!(
            (errors.count(), errors.faults[0].key.as_str()),
            (1, "pool \"web\" sticky.fallback"),
            "{errors}"
        );
        assert!(errors.faults[0].wrong.contains(message), "{errors}");
    }
}

#[test]
fn errors_in_regions_servers_and_routes_name_the_key_and_the_reason() {
    let pool = json!([{"name": "web", "node": [{"id": "web-1", "address": "10.0.0.1:80"}]}]);
    for (section, element, key, reason) in [
        (
            "region",
            json!({"name": "eu", "prefer": ["eu"]}),
            "region \"eu\" prefer",
            "the region itself",
        ),
        (
            "region",
            json!({"name": "eu", "prefer": ["us", "us"]}),
            "region \"eu\" prefer",
            "twice",
        ),
        (
            "region",
            json!({"name": "eu", "capacity": "1000"}),
            "region \"eu\" capacity",
            "followed by /s",
        ),
        (
            "region",
            json!({"name": "eu", "capacity": "0/s"}),
            "region \"eu\" capacity",
            "followed by /s",
        ),
        (
            "region",
            json!({"name": "eu", "capacity": "fast/s"}),
            "region \"eu\" capacity",
            "whole number",
        ),
        (
            "region",
            json!({"name": "eu", "weight": 0}),
            "region \"eu\" weight",
            "out of range",
        ),
        (
            "region",
            json!({"name": "eu", "weight": "1.5"}),
            "region \"eu\" weight",
            "not a number",
        ),
        (
            "server",
            json!({"id": "s", "address": "a"}),
            "server \"s\" region",
            "it is missing",
        ),
        (
            "server",
            json!({"id": "s", "region": "eu", "address": "http://a"}),
            "server \"s\" address",
            "scheme",
        ),
        (
            "server",
            json!({"id": "s", "region": "eu", "address": "a", "labels": {"rack": 7}}),
            "server \"s\" labels",
            "\"rack\": it is a whole number",
        ),
        (
            "route",
            json!({"name": "r"}),
            "route \"r\" then",
            "it is missing or empty",
        ),
        (
            "route",
            json!({"name": "r", "then": {"pool": "none"}}),
            "route \"r\" then.pool",
            "no such pool",
        ),
        (
            "route",
            json!({"name": "r", "priority": 65_536, "then": {"pool": "web"}}),
            "route \"r\" priority",
            "it is more than 65535",
        ),
        (
            "route",
            json!({"name": "r", "when": {"path": []}, "then": {"pool": "web"}}),
            "route \"r\" when.path",
            "an empty list",
        ),
        (
            "route",
            json!({"name": "r", "when": {"method": "get"}, "then": {"pool": "web"}}),
            "route \"r\" when.method",
            "not a valid method",
        ),
        (
            "route",
            json!({"name": "r", "then": {"pool": "web", "rate_limit": {}}}),
            "route \"r\" then.rate_limit.rate",
            "it is missing",
        ),
    ] {
        let errors = read_errors(json!({"pool": pool, section: [element]}));
        assert_eq!((errors.count(), errors.faults[0].key.as_str()), (1, key), "{errors}");
        assert!(errors.faults[0].wrong.contains(reason), "{errors}");
    }
    for (section, element) in [
        ("region", json!({"name": "a"})),
        ("server", json!({"id": "a", "region": "eu", "address": "a"})),
        ("route", json!({"name": "a", "then": {"pool": "web"}})),
    ] {
        let errors = read_errors(json!({"pool": pool, section: [element, element]}));
        assert_eq!(errors.count(), 1, "{errors}");
        assert!(errors.faults[0].wrong.ends_with("is defined twice"), "{errors}");
    }
}

#[test]
fn too_many_elements_are_rejected_with_their_number() {
    let pools = |count: usize| (0..count).map(|n| json!({"name": format!("p{n}")})).collect::<Vec<_>>();
    assert!(read_catalog(&object(json!({"pool": pools(1_024)})), UnknownKeys::Refused).is_ok());
    assert_eq!(
        read_errors(json!({"pool": pools(1_025)})).faults[0].wrong,
        "1025 pools exceed the limit of 1024"
    );
    assert_eq!(
        read_errors(json!({"region": pools(257)})).faults[0].wrong,
        "257 regions exceed the limit of 256"
    );
    let servers: Vec<_> = (0..10_001)
        .map(|n| json!({"id": format!("s{n}"), "region": "eu", "address": "10.0.0.1"}))
        .collect();
    assert_eq!(
        read_errors(json!({"server": servers})).faults[0].wrong,
        "10001 servers exceed the limit of 10000"
    );
}

#[test]
fn error_messages_for_malformed_catalogs_are_bounded() {
    let deep = (0..100).fold(json!(1), |inside, _| json!({"health": [inside]}));
    for value in [
        json!({"pool": 1}),
        json!({"pool": {"name": "web"}}),
        json!({"pool": [[]]}),
        json!({"pool": [deep]}),
    ] {
        let errors = read_errors(value);
        assert!(errors.count() > 0 && errors.to_string().len() < 4_000, "{errors}");
    }
    let long = "x".repeat(1_000_000);
    let errors = read_errors(json!({"pool": [{"name": long, &long: long}]}));
    assert!(errors.to_string().len() < 4_000);
}

#[test]
fn the_reference_lists_every_accepted_health_status() {
    let code = include_str!("../../../core/probe/reported_health.rs");
    let health = SECTIONS.iter().find(|section| section.name == "pool.health").unwrap();
    let doc = health.keys.iter().find(|key| key.name == "json").unwrap().doc;
    for (constant, description) in [("const WELL:", "mean up"), ("const DEGRADED:", "mean degraded")] {
        let line = code
            .lines()
            .find(|line| line.contains(constant))
            .expect("the constant lists the accepted values");
        let accepted: Vec<&str> = line.split('"').skip(1).step_by(2).collect();
        let clause = doc
            .split([':', ';'])
            .find(|clause| clause.contains(description))
            .expect("the description names the accepted values");
        let named: Vec<&str> = clause.split('`').skip(1).step_by(2).collect();
        assert_eq!(named, accepted, "{doc}");
    }
}
