//! Requests to the whole router, with the JSON that programs rely on, and to the API on a real socket.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::body::Body;
use axum::http::{Method, Request, StatusCode, header};
use axum::response::Response;
use evenkeel_cluster::catalog;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::{self, PeerRow};
use evenkeel_cluster::link::{
    Channel, Link, LinkCounts, LinkEvents, LinkFuture, LinkState, LinksSnapshot, MessageTarget, PeerLink,
    PeerRequestError, SeenRefusal,
};
use evenkeel_cluster::supervise::{ChildState, ChildStatus, ChildStatusBoard, Supervisor};
use evenkeel_cluster::wire::RejectReason;
use evenkeel_control::history::{History, HistorySettings};
use evenkeel_core::geo::GeoCell;
use evenkeel_core::model::bounds::{API_BODY_BYTES_MAX, API_CONNECTIONS_MAX, API_CONNECTIONS_OF_ONE_MAX};
use evenkeel_core::model::{
    Actions, AdminState, Catalog, CatalogParts, Conditions, FinalAction, Health, LimitKeySource, Member, Members, Node,
    NodeId, NodeKey, Observation, PeerId, PeerState, Pool, PoolName, PostgresRole, RateLimit, RegionName,
    ReplicationState, Route, Scaling, Weight,
};
use evenkeel_core::rate_limit::Limiter;
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::{self, Event, View, ViewCell, ViewChanges};
use evenkeel_proxy::access_log::{AccessLog, AccessLogSettings, SamplingRate};
use evenkeel_proxy::traces::{self, TraceSettings, Tracer};
use http_body_util::BodyExt;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;
use tower::ServiceExt;

use self::cluster::in_cluster;
use super::access::{Authenticator, UserList};
use super::operation::ApiState;
use super::problems::finder::Problems;
use super::server::router::router;
use crate::config::api_settings::ListenAddress;
use crate::peer::testing::idle_handles;
use crate::peer::{BoundListener, ClusterHandles, Handles};

mod addresses;
mod cluster;
mod explain_dns;
mod health;
mod metrics;
mod serving;

fn node(id: &str, port: u16) -> Node {
    Node::new(
        id.parse::<NodeId>().unwrap(),
        std::net::SocketAddr::from(([10, 0, 0, 1], port)).into(),
    )
}

fn pool(name: &str, nodes: Vec<Node>) -> Pool {
    let mut pool = Pool::new(name.parse::<PoolName>().unwrap());
    pool.nodes = nodes;
    pool
}

fn observed(node: &Node, vote: Health) -> Event {
    let observation = Observation {
        vote: Some(vote),
        reached_before: vote == Health::Up,
        latency: Some(Duration::from_micros(1_500)),
        last_result: "ok 200 in 1.5 ms".into(),
        checks_total: 7,
        checks_failed: 3,
        streak: 4,
        replication: Some(ReplicationState {
            role: PostgresRole::Replica { lag_ms: Some(1_500) },
            timeline: 3,
        }),
        ..Observation::default()
    };
    Event::Observed {
        node: NodeKey::of(&node.id, &node.address),
        observation,
    }
}

/// Returns the view of `pools` after `events`.
fn view_of(pools: Vec<Pool>, events: Vec<Event>) -> Arc<View> {
    let now = sys::now();
    let own = Member {
        id: "ams-1".parse().unwrap(),
        region: RegionName::default(),
    };
    let view = view::first_view(&Catalog::new(pools).unwrap(), Arc::new(Members::alone(own)), now);
    let mut changes = ViewChanges::default();
    for event in events {
        changes.add(&view, event);
    }
    Arc::new(view.with_changes(changes, now))
}

/// Returns a peer with the pools `web` (`web-1` is up, `web-2` down and `web-3` unknown) and `api` (`api-1` is up).
pub(crate) fn handles() -> Handles {
    let handles = empty_handles();
    let mut first = node("web-1", 8_001);
    first.weight = Weight::new(3).unwrap();
    first.region = Some("eu-west".parse::<RegionName>().unwrap());
    let web = pool("web", vec![first, node("web-2", 8_002), node("web-3", 8_003)]);
    let pools = vec![web, pool("api", vec![node("api-1", 9_001)])];
    set_catalog(
        &handles,
        catalog::CatalogSource::File {
            desired: Arc::default(),
        },
        Catalog::new(pools.clone()).unwrap(),
    );
    let view = view_of(
        pools,
        vec![
            observed(&node("web-1", 8_001), Health::Up),
            observed(&node("web-2", 8_002), Health::Down),
            observed(&node("api-1", 9_001), Health::Up),
        ],
    );
    let counts = |id: &str| {
        view.node(&id.parse().unwrap())
            .map(|(_, node)| Arc::clone(&node.live))
            .unwrap()
    };
    let first = counts("web-1");
    first.counts.requests.store(12, Relaxed);
    first.counts.answers[1].store(11, Relaxed);
    first.counts.answers[4].store(1, Relaxed);
    counts("web-2").suspect();
    handles.view.store(view);
    handles.readiness.set_ready();
    handles.children.add(child("view", ChildState::Running));
    handles
}

/// Returns the same peer, in which every node is up.
fn healthy_handles() -> Handles {
    let handles = handles();
    let (web, api) = (node("web-1", 8_001), node("api-1", 9_001));
    let votes = [&web, &api].map(|node| observed(node, Health::Up)).into();
    handles
        .view
        .store(view_of(vec![pool("web", vec![web]), pool("api", vec![api])], votes));
    handles
}

/// Returns an authenticator with these users.
pub(crate) fn gate(access: UserList) -> Authenticator {
    let settings = super::ApiSettings::new(ListenAddress::default(), None, access).unwrap();
    Authenticator::new(
        Arc::new(ArcSwap::from_pointee(settings)),
        Arc::new(Limiter::new(std::hash::RandomState::new(), sys::now())),
    )
}

/// Opens a tracer whose collector does not exist; `None`: this build does not support traces.
fn tracer() -> Option<Arc<Tracer>> {
    let settings = TraceSettings {
        to: "127.0.0.1:9".parse().unwrap(),
        sample: SamplingRate::ALL,
        follow: traces::SamplingAuthority::default(),
    };
    Tracer::open(
        settings,
        &Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        },
    )
    .ok()
}

/// Opens an access log that writes to `/dev/null`.
fn access_log() -> Arc<AccessLog> {
    let settings = AccessLogSettings {
        format: "common".parse().unwrap(),
        to: "file:/dev/null".parse().unwrap(),
        sample: SamplingRate::ALL,
        query: false,
    };
    AccessLog::open(settings).unwrap()
}

fn empty_handles() -> Handles {
    let view = ViewCell::new(Arc::unwrap_or_clone(view_of(Vec::new(), Vec::new())));
    let own = Member {
        id: "ams-1".parse().unwrap(),
        region: RegionName::default(),
    };
    let context = PeerContext {
        view: view.clone(),
        ..PeerContext::new(own, catalog::AppliedCatalog::default()).0
    };
    let dns = explain_dns::dns_handle(&context);
    let (idle, _) = idle_handles(&context, tempfile::tempdir().unwrap().path());
    idle.alerts
        .own
        .send_replace(Arc::new([("no_leader".to_owned(), no_leader_alert())].into()));
    let disk = Some((HistorySettings::default(), idle.data_folder.path().join("history")));
    Handles {
        traces: tracer(),
        history: History::new("ams-1".parse().unwrap(), context.events.clone(), disk),
        listeners: watch::channel::<Arc<[_]>>(Arc::new([BoundListener {
            name: "front".parse().unwrap(),
            connections_max: 100,
            address: "127.0.0.1:8000".parse().unwrap(),
            protocol: "http",
            pool: "web".parse().unwrap(),
            role: None,
            counts: Arc::default(),
            failures: Arc::default(),
            log: Some(access_log()),
        }]))
        .1
        .into(),
        dns: Some(dns),
        ..idle
    }
}

/// Replaces the catalog that a peer applies.
fn set_catalog(handles: &Handles, source: catalog::CatalogSource, catalog: Catalog) {
    let applied = catalog::AppliedCatalog {
        source,
        catalog: Arc::new(catalog),
        ..Default::default()
    };
    handles
        .context()
        .state
        .update(|state| state.applied = Arc::new(applied));
}

/// Returns the alert of a peer whose cluster has no leader.
fn no_leader_alert() -> catalog::ManagedAlert {
    let alert = json!({ "condition": "no_leader", "level": "critical", "summary": "nobody leads" });
    serde_json::from_value(json!({ "alert": alert, "begun": 7, "at_ms": 7 })).unwrap()
}

fn child(name: &str, state: ChildState) -> ChildStatus {
    let failed = matches!(state, ChildState::Restarting | ChildState::GivenUp);
    let last_failure = failed.then(|| "out of ideas".to_owned());
    ChildStatus {
        state,
        last_failure,
        longest_step_ms: Some(1.5),
        events: Some(7),
        queue: Some(2),
        ..ChildStatus::starting(name, name == "view")
    }
}

async fn ask(handles: &Handles, request: Request<Body>) -> Response {
    router(handles.clone(), gate(UserList::default()))
        .oneshot(request)
        .await
        .unwrap()
}

fn get(path: &str) -> Request<Body> {
    Request::get(path)
        .header(header::HOST, "localhost:8080")
        .body(Body::empty())
        .unwrap()
}

async fn body(response: Response) -> String {
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Returns the status and the JSON of a response, with `now` in place of times, and only the code and the message of
/// each reason.
async fn json_of(handles: &Handles, path: &str) -> (StatusCode, Value) {
    let response = ask(handles, get(path)).await;
    let status = response.status();
    let mut value: Value = serde_json::from_str(&body(response).await).unwrap();
    for time in ["as_of", "started_at", "timestamp"] {
        if let Some(time) = value.get_mut(time) {
            assert!(time.as_str().is_some_and(|text| text.ends_with('Z')), "{time}");
            *time = json!("now");
        }
    }
    for reason in value
        .get_mut("reasons")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        assert!(
            reason["since"].as_str().is_some_and(|text| text.ends_with('Z')),
            "{reason}"
        );
        *reason = json!({ "code": reason["code"], "message": reason["message"] });
    }
    (status, value)
}

async fn ids(handles: &Handles, path: &str) -> (Vec<String>, Value) {
    let (status, list) = json_of(handles, path).await;
    assert_eq!(status, StatusCode::OK, "{path}: {list}");
    let ids = list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["id"].as_str().unwrap().to_owned());
    (ids.collect(), list["next"].clone())
}

#[tokio::test]
async fn a_node_has_the_expected_json() {
    let (status, node) = json_of(&handles(), "/api/v1/nodes/web-1").await;
    assert_eq!(status, StatusCode::OK);
    let expected = json!({
        "id": "web-1", "pool": "web", "region": "eu-west", "address": "10.0.0.1:8001", "addresses": ["10.0.0.1:8001"],
        "private": false, "server": null,
        "source": {"kind": "catalog", "peer": null, "local": false, "until": null},
        "weight": 3, "effective_weight": 3.0, "backup": false,
        "state": {"admin": "enabled", "run": "running", "verdict": "up", "local": "admitted"},
        "health_score": 100.0, "band": "excellent", "latency_ms": 1.5, "response_ms": null,
        "connections": 0, "max_connections": 1024, "max_connections_total": null,
        "in_flight": 0, "cpu_percent": null, "memory_mb": null, "speed": null,
        "labels": {},
        "role": "replica", "former_primary": false, "timeline": 3, "replication_lag_ms": 1500,
        "totals": {
            "requests": 12, "answers": {"1xx": 0, "2xx": 11, "3xx": 0, "4xx": 0, "5xx": 1}, "connections": 0,
            "connect_failures": 0, "exchange_failures": 0, "timeouts": 0, "bytes_sent": 0, "bytes_received": 0
        },
        "per_address": [], "drain": null, "desired": null, "pace": null
    });
    assert_eq!(node, expected);
    let (_, down) = json_of(&handles(), "/api/v1/nodes/web-2").await;
    assert_eq!(
        down["state"],
        json!({"admin": "enabled", "run": "running", "verdict": "down", "local": "ejected"})
    );
    assert_eq!(
        (&down["health_score"], &down["band"]),
        (&json!(50.0), &json!("critical"))
    );
    assert_eq!(
        down["region"], "default",
        "a node without a region is in the region of the peer"
    );
}

#[tokio::test]
async fn failed_connections_count_as_requests_and_as_errors() {
    let handles = handles();
    let view = handles.view.load();
    view.node(&"web-1".parse().unwrap())
        .unwrap()
        .1
        .live
        .counts
        .connect_failures
        .store(5, Relaxed);
    let (_, metrics) = json_of(&handles, "/api/metrics/current").await;
    let node = &metrics["nodes"]["web-1"];
    assert_eq!(
        (&node["requests_total"], &node["errors_total"]),
        (&json!(17), &json!(6))
    );
}

#[tokio::test]
async fn the_best_node_is_a_backup_only_if_there_is_no_other() {
    let handles = handles();
    let (first, mut backup) = (node("web-1", 8_001), node("web-2", 8_002));
    backup.backup = true;
    for (vote, expected) in [(Health::Up, "web-1"), (Health::Down, "web-2")] {
        let votes = vec![observed(&first, vote), observed(&backup, Health::Up)];
        handles
            .view
            .store(view_of(vec![pool("web", vec![first.clone(), backup.clone()])], votes));
        let (_, best) = json_of(&handles, "/api/load-balancer/best-node/default").await;
        assert_eq!(best["selected_node"]["id"], expected, "{best}");
    }
}

#[tokio::test]
async fn a_scaled_country_is_known_before_its_first_node_has_started() {
    let handles = handles();
    let scaling = Scaling {
        regions: Some(vec!["us".parse().unwrap()]),
        ..Scaling::new("exits".parse().unwrap())
    };
    let exits = Pool {
        scaling: Some(scaling),
        ..pool("exits", Vec::new())
    };
    handles.view.store(view_of(
        vec![exits, pool("web", vec![node("web-1", 8_001)])],
        Vec::new(),
    ));
    let (_, stats) = json_of(&handles, "/api/load-balancer/stats").await;
    assert_eq!(stats["countries"]["us"]["node_count"], 0, "{stats}");
    let (status, error) = json_of(&handles, "/api/load-balancer/best-node/us").await;
    assert_eq!(
        (status, &error["error"]["code"]),
        (StatusCode::NOT_FOUND, &json!("no_healthy_node"))
    );
    assert!(
        error["error"]["hint"]
            .as_str()
            .is_some_and(|hint| hint.contains("scale-up/us ")),
        "{error}"
    );
    let (_, regions) = json_of(&handles, "/api/v1/lb/regions").await;
    assert_eq!(regions["regions"].as_array().map(Vec::len), Some(1), "{regions}");
}

#[tokio::test]
async fn pools_and_observations_have_the_expected_json() {
    let (_, pools) = json_of(&handles(), "/api/v1/pools").await;
    let idle = json!({"primary": null, "in_flight": 0, "waiting": 0, "retries_total": 0, "retries_refused_total": 0});
    let mut expected = json!({
        "items": [
            {"name": "api", "strategy": "health_score", "check": "tcp", "checks": ["tcp"], "listeners": [],
             "nodes": {"total": 1, "usable": 1, "up": 1, "degraded": 0, "down": 0, "unknown": 0}},
            {"name": "web", "strategy": "health_score", "check": "tcp", "checks": ["tcp"], "listeners": ["front"],
             "nodes": {"total": 3, "usable": 1, "up": 1, "degraded": 0, "down": 1, "unknown": 1}},
        ],
        "next": null, "as_of": "now", "missing_peers": []
    });
    for pool in expected["items"].as_array_mut().unwrap() {
        pool.as_object_mut().unwrap().extend(idle.as_object().unwrap().clone());
    }
    assert_eq!(pools, expected);

    let (_, seen) = json_of(&handles(), "/api/v1/nodes/web-2/observations").await;
    let observation = json!({
        "observer": "ams-1", "node": "web-2", "vote": "down", "reached_before": false, "ejected": true, "latency_ms": 1.5,
        "role": "replica", "timeline": 3, "replication_lag_ms": 1500,
        "in_flight": 0, "fresh": true, "doubtful": false, "near": true, "last_result": "ok 200 in 1.5 ms", "checks_total": 7, "streak": 4
    });
    assert_eq!(
        seen,
        json!({"items": [observation], "next": null, "as_of": "now", "missing_peers": []})
    );
    let (_, unseen) = json_of(&handles(), "/api/v1/nodes/web-3/observations").await;
    assert_eq!(unseen["items"][0]["vote"], Value::Null);
    assert_eq!(unseen["items"][0]["latency_ms"], Value::Null);
}

#[tokio::test]
async fn lists_are_sorted_filtered_and_paginated() {
    let handles = handles();
    assert_eq!(
        ids(&handles, "/api/v1/nodes").await.0,
        ["api-1", "web-1", "web-2", "web-3"]
    );
    assert_eq!(
        ids(&handles, "/api/v1/nodes?pool=web").await.0,
        ["web-1", "web-2", "web-3"]
    );
    let (page, next) = ids(&handles, "/api/v1/nodes?limit=3").await;
    assert_eq!((page.len(), next), (3, json!("web-2")));
    let (page, next) = ids(&handles, "/api/v1/nodes?limit=3&after=web-2").await;
    assert_eq!((page, next), (vec!["web-3".to_owned()], Value::Null));
    let (page, next) = ids(&handles, "/api/v1/nodes?limit=4").await;
    assert_eq!((page.len(), next), (4, Value::Null));
    assert_eq!(ids(&handles, "/api/v1/nodes?after=zzz").await.0, [""; 0]);
}

#[tokio::test]
async fn invalid_requests_get_an_error_code_and_a_hint() {
    let handles = handles();
    for (path, status, code, hint) in [
        ("/api/v1/node", 404, "no_path", "Did you mean /api/v1/nodes?"),
        ("/", 404, "no_path", "/api/openapi.json lists all paths"),
        ("/api/v1/nodes/web-9", 404, "unknown_node", "Did you mean web-"),
        (
            "/api/v1/nodes/Nothing%20like%20it",
            404,
            "unknown_node",
            "`evenkeel nodes` or GET /api/v1/nodes lists all nodes",
        ),
        (
            "/api/v1/regions/nowhere/forecast",
            404,
            "unknown_region",
            "`evenkeel nodes` or GET /api/v1/nodes shows the region of each node",
        ),
        ("/api/v1/nodes?pool=wep", 404, "unknown_pool", "Did you mean web?"),
        ("/api/v1/nodes?pol=web", 400, "unknown_query", "Did you mean pool?"),
        (
            "/api/v1/nodes?color=red",
            400,
            "unknown_query",
            "Query parameters of this path: after, limit, pool",
        ),
        (
            "/metrics?x",
            400,
            "unknown_query",
            "Query parameters of this path: short",
        ),
        (
            "/health?x=1",
            400,
            "unknown_query",
            "Query parameters of this path: none",
        ),
        ("/api/v1/nodes?limit=0", 400, "bad_query", "Use 1 to 1000"),
        ("/api/v1/nodes?limit=1001", 400, "bad_query", "Use 1 to 1000"),
        ("/api/v1/nodes?limit=ten", 400, "bad_query", "Use 1 to 1000"),
        ("/api/v1/nodes?limit=1&limit=2", 400, "bad_query", "Send it once"),
        (
            "/api/v1/history/events?since=yesterday",
            400,
            "bad_query",
            "Use a time such as 2026-11-21T03:00:00Z",
        ),
        (
            "/api/v1/history/events?since=-1h&until=-2h",
            400,
            "bad_query",
            "Use an earlier start (since)",
        ),
        (
            "/api/v1/history/events?kind=death",
            400,
            "bad_query",
            "Use one of plan_begun",
        ),
        (
            "/api/v1/history/events?after=x",
            400,
            "bad_query",
            "Use the value of `next`",
        ),
        (
            "/api/v1/history/samples?node=Web%201",
            400,
            "bad_query",
            "'W' is not allowed in a name",
        ),
        (
            "/api/v1/history/samples?resolution=1s",
            400,
            "bad_query",
            "Use one of measured, 5m, 1h, all",
        ),
        (
            "/api/v1/history/samples?peer=ams-2",
            404,
            "unknown_peer",
            "Did you mean ams-1?",
        ),
        (
            "/api/v1/lb/health/history?resolution=all",
            400,
            "bad_query",
            "Use measured, 5m or 1h",
        ),
        (
            "/api/v1/nodes/%ff",
            400,
            "bad_request",
            "Check the method, the path and the headers",
        ),
    ] {
        let (actual, error) = json_of(&handles, path).await;
        assert_eq!(actual.as_u16(), status, "{path}: {error}");
        assert_eq!(error["error"]["code"], code, "{path}");
        assert!(
            error["error"]["hint"].as_str().unwrap().starts_with(hint),
            "{path}: {error}"
        );
        assert!(!error["error"]["message"].as_str().unwrap().is_empty());
    }
}

#[tokio::test]
async fn errors_of_the_router_have_the_same_format() {
    let handles = handles();
    let request = Request::post("/api/v1/peers")
        .header(header::HOST, "localhost")
        .body(Body::empty())
        .unwrap();
    let response = ask(&handles, request).await;
    assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(response.headers()[header::ALLOW], "GET,HEAD");
    let error: Value = serde_json::from_str(&body(response).await).unwrap();
    let expected = json!({
        "code": "method_not_allowed", "message": "Method POST is not allowed for /api/v1/peers", "hint": "Use GET or \
            HEAD."
    });
    assert_eq!(error["error"], expected);

    let request = Request::get("/health")
        .header(header::HOST, "localhost")
        .header(header::CONTENT_LENGTH, (API_BODY_BYTES_MAX + 1).to_string());
    let response = ask(&handles, request.body(Body::empty()).unwrap()).await;
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
    assert!(body(response).await.contains("\"body_too_large\""));
}

#[tokio::test]
async fn requests_for_another_host_are_rejected() {
    let handles = handles();
    for (host, status) in [
        ("evil.example", 403),
        ("evil.example:8080", 403),
        ("127.0.0.1:8080", 200),
        ("[::1]", 200),
    ] {
        let request = Request::get("/health")
            .header(header::HOST, host)
            .body(Body::empty())
            .unwrap();
        assert_eq!(ask(&handles, request).await.status().as_u16(), status, "{host}");
    }
    let absolute = Request::get("http://evil.example/health").header(header::HOST, "localhost");
    assert_eq!(
        ask(&handles, absolute.body(Body::empty()).unwrap()).await.status(),
        StatusCode::FORBIDDEN
    );
    let without_host = ask(&handles, Request::get("/health").body(Body::empty()).unwrap()).await;
    assert_eq!(without_host.status(), StatusCode::BAD_REQUEST);
    assert!(body(without_host).await.contains("\"no_host\""));
}

#[tokio::test]
async fn head_gets_the_response_to_get_without_its_body() {
    let mut request = get("/api/v1/nodes");
    *request.method_mut() = Method::HEAD;
    let response = ask(&handles(), request).await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(body(response).await, "");
}

/// Returns the state of the API of a peer that a program embeds.
pub(crate) fn api_state(handles: Handles) -> ApiState {
    ApiState::new(Problems::new(handles), Arc::default(), Arc::default())
}

/// Reads a response from the fields that matter in a test. The other required fields get the simplest valid value.
pub(crate) fn complete<T: DeserializeOwned + JsonSchema>(fields: &Value) -> T {
    fn fill(value: &mut Value, schema: &Value) {
        // Of the forms that an optional value can have, the first one is not `null`.
        let schema = if schema["anyOf"][1]["type"] == "null" {
            &schema["anyOf"][0]
        } else {
            schema
        };
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| fill(item, &schema["items"])),
            Value::Object(fields) if schema["anyOf"].is_null() || !schema["properties"].is_null() => {
                for name in schema["required"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str)
                {
                    fields
                        .entry(name)
                        .or_insert_with(|| simplest(&schema["properties"][name]));
                }
                fields
                    .iter_mut()
                    .for_each(|(name, field)| fill(field, &schema["properties"][name]));
            }
            _ => {}
        }
    }
    fn simplest(schema: &Value) -> Value {
        let named = [
            &schema["enum"][0],
            &schema["oneOf"][0]["const"],
            &schema["oneOf"][0]["enum"][0],
            &schema["examples"][0],
        ];
        named
            .into_iter()
            .find(|value| !value.is_null())
            .cloned()
            .unwrap_or_else(|| match schema["type"].as_str() {
                Some("string") if schema["format"] == "ip" => json!("192.0.2.1"),
                Some("string") => json!("x"),
                Some("integer" | "number") => json!(0),
                Some("boolean") => json!(false),
                Some("array") => json!([]),
                _ => json!({}),
            })
    }
    let settings = SchemaSettings::draft2020_12()
        .for_deserialize()
        .with(|of| of.inline_subschemas = true);
    let mut value = fields.clone();
    fill(&mut value, T::json_schema(&mut settings.into_generator()).as_value());
    serde_path_to_error::deserialize(&value).unwrap_or_else(|error| panic!("{error} in {value}"))
}
