//! The catalog API: ETags, idempotency keys, errors, history, drains and electors.

use cluster_tests::api::{Api, ApiResponse, Request};
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::node::TestNode;
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::settings::Settings;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

const CATALOG: &str = "/api/v1/catalog";

/// A cluster of one peer whose catalog changes only through the API, and two nodes. Pool `web` has the first one.
struct SinglePeerCluster {
    peer: Peer,
    nodes: [TestNode; 2],
}

impl SinglePeerCluster {
    #[track_caller]
    fn start() -> Self {
        let nodes = [TestNode::start("a"), TestNode::start("b")];
        let settings = Settings::one("web", "http", [nodes[0].address()]);
        let peer = Peer::start_file(
            &format!("{}[catalog]\nfollow_file = false\n", settings.evenkeel_toml()),
            &[],
        );
        let cluster = Self { peer, nodes };
        wait_until("the first catalog", || cluster.get(CATALOG).json["source"] == "cluster");
        cluster
    }

    /// Sends a request to the API. If the peer has not applied a change yet, waits until it has.
    #[track_caller]
    fn send(&self, request: &Request<'_>) -> ApiResponse {
        let response = Api {
            address: self.peer.api(),
            namespace: None,
        }
        .request(request, WAIT_TIMEOUT);
        let response = response.unwrap_or_else(|error| panic!("{} {}: {error:?}", request.method, request.path));
        if response.json["applied"] == false {
            wait_until("the change to be applied", || {
                self.get(CATALOG).json["revision"] == response.json["revision"]
            });
        }
        response
    }

    #[track_caller]
    fn get(&self, path: &str) -> ApiResponse {
        self.send(&Request::get(path))
    }

    #[track_caller]
    fn write(&self, method: &str, path: &str, body: Value) -> ApiResponse {
        self.send(&Request::write(method, path, body))
    }

    #[track_caller]
    fn delete(&self, path: &str) -> ApiResponse {
        self.send(&delete_request(path))
    }

    /// Sends a PUT request with any text as its body.
    #[track_caller]
    fn send_text(&self, path: &str, body: &str) -> Response {
        let request = format!(
            "PUT {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        RawClient::connect(self.peer.api())
            .request(request)
            .expect("a response")
    }

    #[track_caller]
    fn revision(&self) -> u64 {
        self.get(CATALOG).json["revision"].as_u64().expect("a revision")
    }

    /// Returns the name of the node that serves a request.
    #[track_caller]
    fn served_by(&self) -> String {
        RawClient::connect(self.peer.listener("web"))
            .get("/")
            .text()
            .trim_end()
            .to_owned()
    }

    fn address(&self, node: usize) -> String {
        self.nodes[node].address().to_string()
    }
}

fn delete_request(path: &str) -> Request<'_> {
    Request {
        method: "DELETE",
        path,
        fields: Vec::new(),
        body: None,
    }
}

/// Checks that a write succeeded, and returns the revision of the catalog.
#[track_caller]
fn expect_success(response: &ApiResponse) -> u64 {
    assert!(matches!(response.status, 200 | 201), "{response:?}");
    assert!(response.json["applied"].is_boolean(), "{response:?}");
    response.json["revision"].as_u64().expect("a revision")
}

/// Checks that a request failed with this status and code, and returns the error. It must have a message and a hint.
#[track_caller]
fn expect_error(response: &ApiResponse, status: u16, code: &str) -> Value {
    let error = &response.json["error"];
    assert_eq!(
        (response.status, error["code"].as_str()),
        (status, Some(code)),
        "{response:?}"
    );
    assert!(
        error["message"].as_str().is_some_and(|text| !text.is_empty()),
        "{response:?}"
    );
    assert!(
        error["hint"].as_str().is_some_and(|text| !text.is_empty()),
        "{response:?}"
    );
    error.clone()
}

#[test]
fn a_stale_if_match_does_not_replace_the_catalog() {
    let cluster = SinglePeerCluster::start();
    let read = cluster.get(CATALOG);
    let etag = read.etag.clone().expect("an ETag");
    assert_eq!(etag, format!("\"{}\"", read.json["etag"].as_str().unwrap()));
    assert_eq!(read.json["file"], json!({"follow": false, "differs": false}));

    let unchanged = cluster.send(&Request::write("PUT", CATALOG, read.json.clone()).field("If-Match", &etag));
    assert_eq!(
        expect_success(&unchanged),
        read.json["revision"],
        "an unchanged catalog is accepted"
    );
    assert_eq!(unchanged.json["changed"], false);

    let mut desired = read.json["desired"].clone();
    desired["pool"][0]["strategy"] = json!("p2c");
    let body = json!({"desired": desired});
    let difference = cluster.write("POST", "/api/v1/catalog/diff", body.clone());
    assert_eq!(
        difference.json["changes"][0]["keys"][0]["key"], "strategy",
        "{difference:?}"
    );
    let put = cluster.send(&Request::write("PUT", CATALOG, body.clone()).field("If-Match", &etag));
    assert_eq!(expect_success(&put), read.json["revision"].as_u64().unwrap() + 1);
    assert_eq!(put.json["changed"], true);
    let current = cluster.get(CATALOG);
    assert_eq!((&current.json["desired"], &current.etag), (&desired, &put.etag));
    assert_eq!(current.json["file"]["differs"], true);
    assert_eq!(cluster.get("/api/v1/pools/web").json["strategy"], "p2c");

    let stale = cluster.send(&Request::write("PUT", CATALOG, read.json.clone()).field("If-Match", &etag));
    let error = expect_error(&stale, 412, "changed");
    assert_eq!(error["etag"], current.json["etag"]);
    assert!(
        error["message"]
            .as_str()
            .unwrap()
            .contains(current.etag.as_deref().unwrap()),
        "{error}"
    );
    assert_eq!(cluster.get(CATALOG).etag, current.etag);
    for (name, value) in [
        ("If-Match", "W/\"x\""),
        ("If-None-Match", "*"),
        ("If-None-Match", "\"x\""),
    ] {
        let response = cluster.send(&Request::write("PUT", CATALOG, body.clone()).field(name, value));
        expect_error(&response, 400, "bad_field");
    }
}

#[test]
fn every_kind_of_resource_can_be_created_read_updated_and_deleted() {
    let cluster = SinglePeerCluster::start();
    for (collection, id, resource, update, unknown_code) in [
        (
            "pools",
            "name",
            json!({"name": "api", "strategy": "p2c"}),
            json!({"strategy": "random"}),
            "unknown_pool",
        ),
        (
            "regions",
            "name",
            json!({"name": "eu-west", "weight": 2.0}),
            json!({"weight": 3.0}),
            "unknown_region",
        ),
        (
            "servers",
            "id",
            json!({"id": "vpn-1", "region": "eu-west", "address": "vpn-1.example"}),
            json!({"address": "vpn-2.example", "region": "eu-west"}),
            "unknown_server",
        ),
        (
            "routes",
            "name",
            json!({"name": "all", "then": {"pool": "web"}}),
            json!({"priority": 7, "then": {"pool": "web"}}),
            "unknown_route",
        ),
    ] {
        let path = format!("/api/v1/{collection}");
        let resource_path = format!("{path}/{}", resource[id].as_str().unwrap());
        let before = cluster.revision();
        let created = cluster.write("POST", &path, resource.clone());
        assert_eq!((created.status, expect_success(&created)), (201, before + 1));
        expect_error(&cluster.write("POST", &path, resource.clone()), 409, "exists");
        let read = cluster.get(&resource_path);
        let etag = read.etag.clone().expect("an ETag of one resource");
        assert_eq!(read.json[id], resource[id]);
        let listed = cluster.get(&path).json["items"].clone();
        assert!(
            listed.as_array().unwrap().iter().any(|item| item[id] == resource[id]),
            "{listed}"
        );

        let put = cluster.send(&Request::write("PUT", &resource_path, update.clone()).field("If-Match", &etag));
        assert_eq!((put.status, expect_success(&put)), (200, before + 2));
        let current = cluster.get(&resource_path);
        assert_eq!(
            put.etag, current.etag,
            "the response has the ETag for the next If-Match"
        );
        assert_eq!(
            put.etag,
            Some(format!("\"{}\"", put.json["resource_etag"].as_str().unwrap()))
        );
        let (key, value) = update.as_object().unwrap().iter().next().unwrap();
        assert_eq!(
            (&current.json[key], &current.json[id]),
            (value, &resource[id]),
            "the body may omit the name"
        );
        let stale = cluster.send(&Request::write("PUT", &resource_path, update.clone()).field("If-Match", &etag));
        let error = expect_error(&stale, 412, "changed");
        assert_eq!(
            Some(format!("\"{}\"", error["etag"].as_str().unwrap())),
            current.etag,
            "the error has the current ETag"
        );
        let stale = cluster.send(&delete_request(&resource_path).field("If-Match", &etag));
        expect_error(&stale, 412, "changed");
        let renamed = cluster.write("PUT", &resource_path, json!({id: "another"}));
        assert_eq!(expect_error(&renamed, 422, "invalid")["faults"][0]["key"], id);

        let existing = cluster.send(&Request::write("PUT", &resource_path, update.clone()).field("If-None-Match", "*"));
        expect_error(&existing, 412, "exists");
        assert_eq!(expect_success(&cluster.delete(&resource_path)), before + 3);
        // On a busy machine, the state of pools and nodes follows the catalog a little later.
        wait_until("the resource to be gone", || cluster.get(&resource_path).status == 404);
        expect_error(&cluster.get(&resource_path), 404, unknown_code);
        expect_error(&cluster.delete(&resource_path), 404, "not_found");
        let deleted = cluster.send(&Request::write("PUT", &resource_path, update.clone()).field("If-Match", &etag));
        let error = expect_error(&deleted, 412, "changed");
        assert_eq!(error["etag"], Value::Null, "{error}");
        let deleted = cluster.send(&Request::write("PUT", &resource_path, resource.clone()).field("If-Match", "*"));
        expect_error(&deleted, 412, "missing");
        let recreated =
            cluster.send(&Request::write("PUT", &resource_path, resource.clone()).field("If-None-Match", "*"));
        assert_eq!((recreated.status, expect_success(&recreated)), (201, before + 4));
        assert_eq!(
            (&recreated.json["created"], &put.json["created"]),
            (&json!(true), &json!(false))
        );
        assert_eq!(expect_success(&cluster.delete(&resource_path)), before + 5);
    }
}

#[test]
fn traffic_follows_nodes_that_are_added_changed_moved_and_deleted() {
    let cluster = SinglePeerCluster::start();
    assert_eq!(cluster.served_by(), "a");
    let second = json!({"id": "web-2", "address": cluster.address(1)});
    assert_eq!(
        cluster.write("POST", "/api/v1/pools/web/nodes", second.clone()).status,
        201
    );
    expect_error(
        &cluster.write("POST", "/api/v1/pools/nope/nodes", json!({"id": "x", "address": "a:1"})),
        404,
        "not_found",
    );
    expect_error(
        &cluster.write("POST", "/api/v1/nodes", json!({"id": "x", "address": "a:1"})),
        422,
        "invalid",
    );
    expect_error(
        &cluster.write("POST", "/api/v1/nodes?pool=web", second.clone()),
        409,
        "exists",
    );
    expect_success(&cluster.delete("/api/v1/nodes/web-1"));
    assert_eq!(cluster.served_by(), "b", "a change is applied before its response");

    expect_success(&cluster.write(
        "POST",
        "/api/v1/pools",
        json!({"name": "spare", "health": {"type": "none"}}),
    ));
    let first = json!({"id": "web-1", "address": cluster.address(0)});
    assert_eq!(cluster.write("POST", "/api/v1/nodes?pool=spare", first).status, 201);
    assert_eq!(cluster.get("/api/v1/nodes/web-1").json["pool"], "spare");
    assert_eq!(cluster.served_by(), "b");
    let etag = cluster.get("/api/v1/nodes/web-1").etag.expect("an ETag");
    let move_to_web = Request::write(
        "PUT",
        "/api/v1/nodes/web-1?pool=web",
        json!({"address": cluster.address(0), "weight": 7}),
    );
    expect_success(&cluster.send(&move_to_web.field("If-Match", etag)));
    expect_success(&cluster.write(
        "PUT",
        "/api/v1/nodes/web-2?pool=spare",
        json!({"address": cluster.address(1)}),
    ));
    let node = cluster.get("/api/v1/nodes/web-1").json;
    assert_eq!((&node["pool"], &node["weight"]), (&json!("web"), &json!(7)));
    assert_eq!(cluster.served_by(), "a");
    // Change the address of the node.
    expect_success(&cluster.write("PUT", "/api/v1/nodes/web-1", json!({"address": cluster.address(1)})));
    assert_eq!(cluster.served_by(), "b");

    expect_error(
        &cluster.write(
            "PUT",
            "/api/v1/nodes/web-1?pool=nope",
            json!({"address": cluster.address(0)}),
        ),
        404,
        "not_found",
    );
    assert_eq!(
        cluster.get("/api/v1/nodes/web-1").json["pool"],
        "web",
        "a rejected request changes nothing"
    );
    expect_success(&cluster.write(
        "PUT",
        "/api/v1/pools/web",
        json!({"strategy": "random", "health": {"type": "none"}}),
    ));
    assert_eq!(
        cluster.served_by(),
        "b",
        "a PUT of a pool without nodes keeps its nodes"
    );
    expect_success(&cluster.delete("/api/v1/pools/spare"));
    expect_error(&cluster.get("/api/v1/nodes/web-2"), 404, "unknown_node");
}

#[test]
fn a_repeated_idempotency_key_changes_the_catalog_once() {
    let cluster = SinglePeerCluster::start();
    let post = Request::write("POST", "/api/v1/pools", json!({"name": "api"})).field("Idempotency-Key", "order-66");
    let first = cluster.send(&post);
    let (revision, repeated) = (expect_success(&first), cluster.send(&post));
    assert_eq!(
        (repeated.status, expect_success(&repeated)),
        (201, revision),
        "not 409, although the pool exists now"
    );
    assert_eq!(
        (&repeated.json["etag"], &repeated.json["resource_etag"]),
        (&Value::Null, &Value::Null),
        "a repeated response has no ETags, because they may be stale"
    );
    assert_eq!(cluster.revision(), revision);

    let read = cluster.get(CATALOG);
    let mut desired = read.json["desired"].clone();
    desired["pool"][0]["strategy"] = json!("random");
    let put = Request::write("PUT", CATALOG, json!({"desired": desired}))
        .field("If-Match", read.etag.unwrap())
        .field("Idempotency-Key", "f81d4fae-7dec-11d0-a765-00a0c91e6bf6");
    let revision = expect_success(&cluster.send(&put));
    let latest = expect_success(&cluster.delete("/api/v1/pools/api"));
    assert_eq!(latest, revision + 1);
    assert_eq!(
        expect_success(&cluster.send(&put)),
        revision,
        "not 412, although the catalog has changed since"
    );
    assert_eq!(
        cluster.revision(),
        latest,
        "the repeated request undoes no later change"
    );

    let drain = Request::write("POST", "/api/v1/nodes/web-1/drain", json!({})).field("Idempotency-Key", "d");
    assert_eq!(
        expect_success(&cluster.send(&drain)),
        expect_success(&cluster.send(&drain))
    );
    let revision = cluster.revision();
    let reused = Request::write("POST", "/api/v1/nodes/web-1/undrain", json!({})).field("Idempotency-Key", "d");
    expect_error(&cluster.send(&reused), 422, "idempotency_key_reused");
    let reused = Request::write("POST", "/api/v1/pools", json!({"name": "db"})).field("Idempotency-Key", "order-66");
    expect_error(&cluster.send(&reused), 422, "idempotency_key_reused");
    let two_keys = Request::write("POST", "/api/v1/pools", json!({"name": "db"}));
    expect_error(
        &cluster.send(&two_keys.field("Idempotency-Key", "a").field("Idempotency-Key", "b")),
        400,
        "bad_field",
    );
    assert_eq!(cluster.revision(), revision);
    let too_long = "x".repeat(129);
    for invalid_key in ["", "two words", too_long.as_str()] {
        let response =
            cluster.send(&Request::write("POST", "/api/v1/pools", json!({})).field("Idempotency-Key", invalid_key));
        expect_error(&response, 400, "bad_field");
    }
}

#[test]
fn an_invalid_catalog_is_rejected_with_all_errors_and_hints() {
    let cluster = SinglePeerCluster::start();
    let before = cluster.revision();
    let invalid = json!({"desired": {
        "pool": [
            {"name": "web", "strategy": "rond_robin", "node": [{"id": "web-1", "address": "10.0.0.1"}]},
            {"name": "web"},
            {"name": "api", "retires": 3},
        ],
        "route": [{"name": "r", "then": {"pool": "wbe"}}],
        "regoin": [],
    }});
    let response = cluster.write("PUT", CATALOG, invalid);
    let error = expect_error(&response, 422, "invalid");
    let faults = error["faults"].as_array().unwrap();
    let keys: Vec<String> = faults
        .iter()
        .map(|fault| fault["key"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(
        error["message"],
        format!("The catalog would have {} errors. Nothing was changed.", faults.len())
    );
    for key in ["strategy", "address", "retires", "then.pool", "regoin"] {
        assert!(keys.iter().any(|found| found.contains(key)), "{key}: {error:#}");
    }
    assert!(
        faults
            .iter()
            .any(|fault| fault["wrong"].as_str().unwrap().contains("twice") || fault["key"] == "pool \"web\" name"),
        "the second pool `web` is an error: {error:#}"
    );
    let with_help = faults
        .iter()
        .filter(|fault| fault["hint"].is_string() || fault["allowed"].is_string())
        .count();
    assert_eq!(
        with_help,
        faults.len(),
        "each error has the allowed values or a hint: {error:#}"
    );
    let strategy = faults
        .iter()
        .find(|fault| fault["key"].as_str().unwrap().ends_with("strategy"))
        .unwrap();
    assert!(strategy["found"].as_str().unwrap().contains("rond_robin"), "{strategy}");

    let node = cluster.write(
        "PUT",
        "/api/v1/nodes/web-1",
        json!({"address": "10.0.0.1:80", "weight": 0, "wait": 1}),
    );
    assert_eq!(
        expect_error(&node, 422, "invalid")["faults"].as_array().unwrap().len(),
        2
    );
    let without_desired = cluster.write("PUT", CATALOG, json!({"pool": []}));
    expect_error(&without_desired, 422, "bad_body");
    let with_extra_key = cluster.write("PUT", CATALOG, json!({"desired": {}, "pool": []}));
    expect_error(&with_extra_key, 422, "bad_body");
    assert_eq!(cluster.revision(), before);
}

#[test]
fn invalid_and_oversized_bodies_are_rejected() {
    let cluster = SinglePeerCluster::start();
    let before = cluster.revision();
    let deep = format!("{{\"desired\":{}1{}}}", "[".repeat(200_000), "]".repeat(200_000));
    let large = format!("{{\"desired\":{{\"x\":\"{}\"}}}}", "x".repeat(4 << 20));
    for (body, status, code) in [
        ("", 422, "bad_body"),
        ("{", 422, "bad_body"),
        ("[]", 422, "bad_body"),
        ("null", 422, "bad_body"),
        ("\u{1}", 422, "bad_body"),
        ("{\"desired\":{}} {}", 422, "bad_body"),
        (
            "{\"desired\":{\"pool\":[{\"name\":\"a\",\"name\":\"b\"}]}}",
            422,
            "bad_body",
        ),
        ("{\"desired\":{},\"desired\":{}}", 422, "bad_body"),
        (deep.as_str(), 422, "bad_body"),
        (large.as_str(), 413, "catalog_too_large"),
    ] {
        let response = cluster.send_text(CATALOG, body);
        let start: String = body.chars().take(40).collect();
        let json: Value =
            serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("{start}: {}", response.text()));
        assert_eq!(
            (response.status, json["error"]["code"].as_str()),
            (status, Some(code)),
            "{start}: {json}"
        );
        assert!(json["error"]["hint"].is_string());
    }
    let duplicate_key = cluster
        .send_text(CATALOG, "{\"desired\":{\"pool\":[{\"name\":\"a\",\"name\":\"b\"}]}}")
        .text();
    assert!(
        duplicate_key.contains("name"),
        "the error names the duplicate key: {duplicate_key}"
    );

    // A body over the limit is rejected because of its Content-Length, before it is sent.
    let mut client = RawClient::connect(cluster.peer.api());
    let head = format!(
        "PUT {CATALOG} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        5 << 20
    );
    let response = client.request(head).unwrap();
    assert_eq!(response.status, 413, "{}", response.text());
    assert!(response.text().contains("\"hint\""), "{}", response.text());
    assert_eq!(cluster.revision(), before);
}

#[test]
fn cross_origin_writes_are_rejected() {
    let cluster = SinglePeerCluster::start();
    let before = cluster.revision();
    for origin in [
        "https://evil.example",
        "null",
        "http://localhost.evil.example",
        "http://localhost:3000",
    ] {
        for (method, path) in [
            ("POST", "/api/v1/pools"),
            ("POST", "/api/v1/nodes/web-1/drain"),
            ("PUT", CATALOG),
        ] {
            let response = cluster.send(&Request::write(method, path, json!({"name": "x"})).field("Origin", origin));
            expect_error(&response, 403, "foreign_origin");
        }
        expect_error(
            &cluster.send(&delete_request("/api/v1/pools/web").field("Origin", origin)),
            403,
            "foreign_origin",
        );
    }
    assert_eq!(cluster.revision(), before);
    let same_origin = Request::write("POST", "/api/v1/pools", json!({"name": "x"})).field("Origin", "http://localhost");
    assert_eq!(cluster.send(&same_origin).status, 201);
}

#[test]
fn the_history_names_authors_and_any_revision_can_be_restored() {
    let cluster = SinglePeerCluster::start();
    let first = cluster.get(CATALOG).json;
    let first_revision = first["revision"].as_u64().unwrap();
    let add = Request::write("POST", "/api/v1/pools", json!({"name": "api"})).field("Evenkeel-User", "ada");
    expect_success(&cluster.send(&add));
    let deleted = cluster.delete("/api/v1/pools/web");
    expect_success(&deleted);
    let warnings = deleted.json["warnings"].to_string();
    assert!(
        warnings.contains("Listener web of this peer rejects all requests that no route handles"),
        "{warnings}"
    );
    let reasons = cluster.get("/api/health").json["reasons"].clone();
    assert!(
        reasons
            .as_array()
            .unwrap()
            .iter()
            .any(|reason| reason["code"] == "listener_without_pool"),
        "{reasons}"
    );
    assert_eq!(
        RawClient::connect(cluster.peer.listener("web")).get("/").status,
        503,
        "the pool of the listener is deleted"
    );
    // The peer may write this line after it has sent the response.
    wait_until("the warning in the log", || {
        cluster
            .peer
            .log()
            .contains("requests that no route handles are rejected")
    });

    let history = cluster.get("/api/v1/catalog/history").json["items"].clone();
    let changes: Vec<_> = history
        .as_array()
        .unwrap()
        .iter()
        .map(|record| record["what"].as_str().unwrap())
        .collect();
    assert_eq!(changes, ["delete pool \"web\"", "create pool \"api\"", "first catalog"]);
    assert_eq!(
        (&history[1]["by"], &history[0]["by"]),
        (&json!("ada"), &json!("127.0.0.1"))
    );
    assert!(history[0]["at"].as_str().unwrap().ends_with('Z'), "{history}");

    let first_record = cluster.get(&format!("/api/v1/catalog/history/{first_revision}")).json;
    assert_eq!(first_record["desired"], first["desired"]);
    assert_eq!(
        first_record["difference"],
        Value::Null,
        "the first revision has no difference"
    );
    let second_record = cluster
        .get(&format!("/api/v1/catalog/history/{}", first_revision + 1))
        .json;
    let changes = second_record["difference"]["changes"].as_array().unwrap();
    assert_eq!(
        (changes.len(), &changes[0]["operation"], &changes[0]["id"]),
        (1, &json!("add"), &json!("api")),
        "{second_record}"
    );
    assert_eq!(
        first_record["rollback_difference"]["changes"].as_array().unwrap().len(),
        3,
        "{first_record}"
    );
    for unknown in ["99", "nope", "-1"] {
        expect_error(
            &cluster.get(&format!("/api/v1/catalog/history/{unknown}")),
            404,
            "unknown_revision",
        );
    }
    expect_error(
        &cluster.write("POST", "/api/v1/catalog/rollback", json!({"revision": 99})),
        404,
        "unknown_revision",
    );
    expect_error(
        &cluster.write("POST", "/api/v1/catalog/rollback", json!({"revison": 1})),
        422,
        "bad_body",
    );

    let rollback = cluster.write("POST", "/api/v1/catalog/rollback", json!({"revision": first_revision}));
    assert_eq!(
        expect_success(&rollback),
        first_revision + 3,
        "a rollback is a change like any other"
    );
    let current = cluster.get(CATALOG).json;
    assert_eq!(
        (&current["desired"], &current["etag"]),
        (&first["desired"], &first["etag"])
    );
    assert_eq!(cluster.served_by(), "a");
    let newest = cluster.get("/api/v1/catalog/history").json["items"][0]["what"].clone();
    assert_eq!(newest, format!("rollback to revision {first_revision}"));
}

#[test]
fn draining_the_last_node_of_a_pool_returns_a_warning() {
    let cluster = SinglePeerCluster::start();
    let second = json!({"id": "web-2", "address": cluster.address(1)});
    assert_eq!(cluster.write("POST", "/api/v1/pools/web/nodes", second).status, 201);
    for (node, is_warned) in [("web-1", false), ("web-2", true)] {
        let drained = cluster.write("POST", &format!("/api/v1/nodes/{node}/drain"), json!({}));
        assert_eq!(drained.status, 200, "{}", drained.json);
        let warning = drained.json["warnings"][0].as_str().unwrap_or_default();
        let expected = "Pool web has no usable node left. New requests are rejected.";
        assert_eq!(warning == expected, is_warned, "{node}: {warning}");
    }
}

#[test]
fn unknown_nodes_and_invalid_parameters_are_rejected() {
    let cluster = SinglePeerCluster::start();
    let before = cluster.revision();
    expect_error(
        &cluster.write("POST", "/api/v1/nodes/web-9/drain", json!({})),
        404,
        "not_found",
    );
    expect_error(
        &cluster.write("POST", "/api/v1/nodes/web-9/undrain", json!({})),
        404,
        "not_found",
    );
    expect_error(
        &cluster.write("POST", "/api/v1/nodes/web-1/drain", json!({"timeout": "soon"})),
        422,
        "bad_body",
    );
    expect_error(
        &cluster.write("POST", "/api/v1/nodes/web-1/drain", json!({"timeuot": "1s"})),
        422,
        "bad_body",
    );
    expect_error(&cluster.get("/api/v1/catalog?all=true"), 400, "unknown_query");
    expect_error(
        &cluster.write("PUT", "/api/v1/regions/eu?pool=web", json!({})),
        400,
        "unknown_query",
    );
    expect_error(&cluster.delete("/api/v1/catalog"), 405, "method_not_allowed");
    expect_error(
        &cluster.write("POST", "/api/v1/electors", json!({"id": "ams-2"})),
        409,
        "declined",
    );
    assert_eq!(cluster.revision(), before);
}

/// Starts three peers in front of one node, and returns them with the index of the leader.
fn start_three_peers() -> (Cluster, usize) {
    let cluster = Cluster::start(Shape {
        peers: 3,
        nodes: 1,
        preset: "wan",
        health: None,
    });
    let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
    cluster.wait_for_agreement(WAIT_TIMEOUT);
    wait_until("the first catalog", || {
        (0..3).all(|peer| cluster.json(peer, CATALOG)["source"] == "cluster")
    });
    (cluster, leader)
}

#[test]
#[ignore = "system: needs root"]
fn followers_accept_writes_like_the_leader() {
    let (cluster, leader) = start_three_peers();
    let (follower, other_follower) = ((leader + 1) % 3, (leader + 2) % 3);
    let read = cluster.send(follower, &Request::get(CATALOG));
    let post = Request::write("POST", "/api/v1/pools", json!({"name": "api"})).field("Idempotency-Key", "once");
    let revision = expect_success(&cluster.send(follower, &post));
    for peer in [follower, other_follower, leader] {
        let repeated = cluster.send(peer, &post);
        assert_eq!(
            (repeated.status, expect_success(&repeated)),
            (201, revision),
            "every peer knows the idempotency key"
        );
    }
    let stale = Request::write("PUT", CATALOG, read.json.clone()).field("If-Match", read.etag.as_deref().unwrap());
    let error = expect_error(&cluster.send(other_follower, &stale), 412, "changed");
    assert_eq!(error["etag"], cluster.json(leader, CATALOG)["etag"]);
    expect_error(
        &cluster.send(
            other_follower,
            &Request::write("POST", "/api/v1/pools", json!({"name": "api"})),
        ),
        409,
        "exists",
    );
    let error = expect_error(
        &cluster.send(
            follower,
            &Request::write("PUT", "/api/v1/pools/api", json!({"retires": 1, "strategy": "x"})),
        ),
        422,
        "invalid",
    );
    assert_eq!(
        error["faults"].as_array().unwrap().len(),
        2,
        "the follower returns all errors of the leader: {error}"
    );
    let latest_record = || cluster.json(other_follower, "/api/v1/catalog/history")["items"][0].clone();
    wait_until("the revision in the history of the other follower", || {
        latest_record()["revision"] == revision
    });
    assert_eq!(latest_record()["via"], cluster.id(follower));

    let rollback = json!({"revision": read.json["revision"]});
    expect_success(&cluster.send(
        other_follower,
        &Request::write("POST", "/api/v1/catalog/rollback", rollback),
    ));
    for peer in 0..3 {
        wait_until("the rollback on every peer", || {
            cluster.json(peer, CATALOG)["etag"] == read.json["etag"]
        });
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_drain_ends_when_no_peer_has_active_requests_on_the_node() {
    let (cluster, leader) = start_three_peers();
    let (first, second, third) = (leader, (leader + 1) % 3, (leader + 2) % 3);
    let drain = |body: Value| cluster.send(third, &Request::write("POST", "/api/v1/nodes/web-1/drain", body));
    let node = || cluster.json(third, "/api/v1/nodes/web-1");
    // A missing peer may still have active requests.
    let is_drained = || {
        let drain = node()["drain"].clone();
        drain["in_flight"] == 0 && drain["missing_peers"] == json!([])
    };
    let client = cluster.client();
    let get = |peer: usize, path: &str| client.within(|| RawClient::connect(cluster.traffic(peer)).get(path).status);
    let send = |peer: usize, request: &str| {
        client.within(|| {
            let mut client = RawClient::connect(cluster.traffic(peer));
            client.send(request).unwrap();
            client
        })
    };
    let in_flight = |peer: usize| cluster.json(peer, "/api/v1/nodes/web-1")["in_flight"].clone();

    let incomplete =
        "POST /digest HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\nIncremental: ?1\r\n\r\n5\r\nhell";
    let mut uploads = [send(first, incomplete), send(second, incomplete)];
    wait_until("the uploads to reach the node", || {
        in_flight(first) == 1 && in_flight(second) == 1
    });
    expect_success(&drain(json!({"timeout": "60s"})));
    let (progress, _) = wait_for("every peer to know of the drain", WAIT_TIMEOUT, || {
        Some(node()["drain"].clone()).filter(|drain| drain["missing_peers"] == json!([]) && drain["in_flight"] == 2)
    });
    let one_request = |peer| json!({"peer": cluster.id(peer), "in_flight": 1, "cut": 0});
    let mut by_peer = [one_request(first), one_request(second)];
    by_peer.sort_by_key(|entry| entry["peer"].to_string());
    assert_eq!(progress["by_peer"], json!(by_peer), "{progress}");
    assert_eq!(progress["timeout_ms"], 60_000);
    assert!(
        progress["cut_in_ms"].as_u64().is_some_and(|ms| ms <= 60_000),
        "{progress}"
    );
    assert_eq!(node()["state"]["admin"], "draining");
    wait_until("every peer to stop sending requests to the node", || {
        (0..3).all(|peer| get(peer, "/") == 503)
    });
    for client in &mut uploads {
        client.send("o\r\n0\r\n\r\n").unwrap();
        assert_eq!(
            client
                .read_response("POST")
                .expect("a drain does not abort the request")
                .status,
            200
        );
    }
    wait_until("the end of the active requests to be known", is_drained);

    let undrain = Request::write("POST", "/api/v1/nodes/web-1/undrain", json!({}));
    expect_success(&cluster.send(second, &undrain));
    wait_until("the node to get requests again", || {
        (0..3).all(|peer| get(peer, "/") == 200)
    });
    assert_eq!(node()["drain"], Value::Null);

    let mut frozen_client = send(second, "GET /freeze HTTP/1.1\r\nHost: test\r\n\r\n");
    wait_until("the frozen request to reach the node", || in_flight(second) == 1);
    expect_success(&drain(json!({"timeout": "300ms"})));
    wait_until("the drain timeout", is_drained);
    wait_until("the drain to count the aborted request", || node()["drain"]["cut"] == 1);
    let response = frozen_client.read_response("GET");
    assert!(
        response.as_ref().map_or(true, |response| response.status >= 500),
        "{response:?}"
    );
    // A second drain request replaces the timeout. Without one, the drain waits for ever.
    expect_success(&drain(json!({})));
    wait_until("the drain without a timeout", || {
        let drain = node()["drain"].clone();
        drain.is_object() && drain["timeout_ms"].is_null()
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_drain_is_incomplete_while_a_peer_is_unreachable() {
    let (mut cluster, leader) = start_three_peers();
    let (follower, frozen) = ((leader + 1) % 3, (leader + 2) % 3);
    let drain = |cluster: &Cluster| cluster.json(follower, "/api/v1/nodes/web-1")["drain"].clone();
    cluster.peer(frozen).process().signal(Signal::STOP);
    expect_success(&cluster.send(
        follower,
        &Request::write("POST", "/api/v1/nodes/web-1/drain", json!({})),
    ));
    let missing = json!([cluster.id(frozen)]);
    wait_until("the other peers to know of the drain", || {
        drain(&cluster)["missing_peers"] == missing
    });
    wait_until("the frozen peer to be marked dead", || {
        cluster.peer_state_at(follower, frozen).as_deref() == Some("dead")
    });
    assert_eq!(
        drain(&cluster)["missing_peers"],
        missing,
        "a dead peer may still serve clients"
    );
    cluster.peer(frozen).process().signal(Signal::CONT);
    wait_until("every peer to know of the drain", || {
        drain(&cluster)["missing_peers"] == json!([])
    });
}

#[test]
#[ignore = "system: needs root"]
fn electors_can_be_removed_and_added_and_unknown_ones_are_rejected() {
    let (cluster, _) = start_three_peers();
    let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
    let (follower, removed_peer) = ((leader + 1) % 3, (leader + 2) % 3);
    let ids = |response: &Value| -> Vec<String> {
        response
            .as_array()
            .unwrap()
            .iter()
            .map(|id| id.as_str().or(id["id"].as_str()).unwrap().to_owned())
            .collect()
    };
    let all = vec![cluster.id(0), cluster.id(1), cluster.id(2)];
    for peer in 0..3 {
        let response = cluster.json(peer, "/api/v1/leader");
        assert_eq!(
            (&response["leader"]["id"], &response["quorum"]),
            (&json!(cluster.id(leader)), &json!(2)),
            "{response}"
        );
        assert_eq!(
            (ids(&response["electors"]), &response["waits_for"]),
            (all.clone(), &Value::Null),
            "{response}"
        );
        assert!(
            response["electors"]
                .as_array()
                .unwrap()
                .iter()
                .all(|elector| elector["state"] == "alive"),
            "{response}"
        );
        assert_eq!(ids(&cluster.json(peer, "/api/v1/electors")["items"]), all);
    }
    let add = |id: &str| cluster.send(follower, &Request::write("POST", "/api/v1/electors", json!({"id": id})));
    expect_error(&add("p9"), 409, "declined");
    expect_error(&add(&cluster.id(removed_peer)), 409, "declined");
    expect_error(&add("no id"), 422, "bad_body");
    let declined = expect_error(
        &cluster.send(follower, &delete_request("/api/v1/electors/p9")),
        409,
        "declined",
    );
    assert!(
        declined["message"]
            .as_str()
            .unwrap()
            .starts_with("p9 is not an elector"),
        "{declined}"
    );
    expect_error(
        &cluster.send(follower, &delete_request("/api/v1/electors/p3?forget=maybe")),
        400,
        "bad_query",
    );

    let path = format!("/api/v1/electors/{}", cluster.id(removed_peer));
    let removed = cluster.send(follower, &delete_request(&path));
    assert_eq!(removed.status, 200, "{removed:?}");
    let remaining: Vec<String> = all
        .iter()
        .filter(|id| **id != cluster.id(removed_peer))
        .cloned()
        .collect();
    assert_eq!(ids(&removed.json["electors"]), remaining);
    assert!(
        removed.json["warning"].is_string(),
        "two electors cause a warning: {removed:?}"
    );
    for peer in 0..3 {
        wait_until("every peer to know the electors", || {
            ids(&cluster.json(peer, "/api/v1/leader")["electors"]) == remaining
        });
    }
    // A peer that is not an elector still accepts writes.
    expect_success(&cluster.send(
        removed_peer,
        &Request::write("POST", "/api/v1/pools", json!({"name": "api"})),
    ));
    let added = add(&cluster.id(removed_peer));
    assert_eq!(
        (added.status, ids(&added.json["electors"])),
        (201, all.clone()),
        "{added:?}"
    );
    assert_eq!(added.json["warning"], Value::Null);
    for peer in 0..3 {
        wait_until("every peer to know the electors", || {
            ids(&cluster.json(peer, "/api/v1/leader")["electors"]) == all
        });
    }
}
