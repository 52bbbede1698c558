//! Tests that the API keeps the released error codes and their statuses, because clients depend on them.
//!
//! The test creates each situation at a running peer. A few codes need a bug, an overload, or the loss of a leader at
//! the right moment. For these it reads the list of codes in the API.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use cluster_tests::api::{Api, Request};
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};
use cluster_tests::{ports, released};
use evenkeel::api::SERVER_ERROR_CODES;
use evenkeel_core::model::bounds::API_STREAMS_MAX;
use serde_json::{Map, Value, json};
use socket2::{Domain, Socket, Type};

/// Time limit of a request. Writes wait some seconds for a leader before they fail.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit of a request whose body stops: the API waits 10 s for more of it.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn released_error_codes_keep_their_statuses() {
    let mut codes = Codes::default();
    codes.record_errors_of_one_peer();
    codes.record_listener_errors();
    codes.record_login_errors();
    codes.record_missing_copy();
    codes.record_too_many_streams();
    codes.record_missing_leader();
    let mut rare: Map<String, Value> = SERVER_ERROR_CODES
        .iter()
        .map(|(code, status)| ((*code).to_owned(), json!(status)))
        .collect();
    for situation in ["a body that stops", "a revision without a copy"] {
        let error_response = &codes.0[situation];
        rare.insert(
            error_response["code"].as_str().expect("a code").to_owned(),
            error_response["status"].clone(),
        );
    }
    let now = json!({ "situations": codes.0, "rare": rare });
    released::compare("error_codes.json", &now, |released, now| {
        let mut broken = released::changed_entries(&released["situations"], &now["situations"]);
        broken.extend(released::changed_entries(&released["rare"], &now["rare"]));
        broken
    });
}

fn api_of(peer: &Peer) -> Api {
    Api {
        address: peer.api(),
        namespace: None,
    }
}

/// Status and code of each error response, by situation.
#[derive(Default)]
struct Codes(Map<String, Value>);

impl Codes {
    fn record(&mut self, situation: &str, status: u16, body: &Value) {
        let error = &body["error"];
        for key in ["code", "message", "hint"] {
            assert!(error[key].is_string(), "{situation}: {status} without {key}: {body}");
        }
        let error_response = json!({ "status": status, "code": error["code"] });
        assert_eq!(
            self.0.insert(situation.to_owned(), error_response),
            None,
            "{situation} is recorded once"
        );
    }

    fn send(&mut self, situation: &str, api: &Api, request: &Request<'_>) {
        let response = api
            .request(request, RESPONSE_TIMEOUT)
            .unwrap_or_else(|error| panic!("{situation}: {error:?}"));
        self.record(situation, response.status, &response.json);
    }

    /// Sends a request head that ordinary clients do not send.
    fn send_head(&mut self, situation: &str, api: &Api, head: &str) {
        let response = RawClient::connect(api.address).request(format!("{head}\r\n\r\n"));
        let response = response.unwrap_or_else(|error| panic!("{situation}: {error:?}"));
        self.record(
            situation,
            response.status,
            &serde_json::from_slice(&response.body).unwrap_or_default(),
        );
    }

    /// Records the errors of a single peer that allows everything to everybody.
    fn record_errors_of_one_peer(&mut self) {
        let node = TestNode::start("web-1");
        let down = Pool::new("down")
            .checked_fast()
            .node(&ports::free().to_string(), &["region = \"us\""]);
        let settings = Settings::one("web", "http", [node.address()])
            .serve("http", down)
            .peer_line("id = \"ams-1\"");
        let peer = Peer::start_file(
            &format!("{}\n[catalog]\nfollow_file = false\n", settings.evenkeel_toml()),
            &[],
        );
        wait_until("the first catalog", || peer.json("/api/v1/catalog")["revision"] == 1);
        wait_until("a dead node", || {
            peer.json("/api/v1/nodes/down-1")["state"]["verdict"] == "down"
        });
        let api = &api_of(&peer);
        let mut stopped_client = RawClient::connect(api.address);
        stopped_client.set_timeout(BODY_TIMEOUT);
        let head = "POST /api/v1/pools HTTP/1.1\r\nHost: localhost\r\nContent-Length: 300\r\n\r\n{";
        stopped_client.send(head).expect("the API accepts part of a body");

        for (situation, path) in [
            ("unknown path", "/api/v1/none"),
            ("unknown pool", "/api/v1/pools/none"),
            ("unknown node", "/api/v1/nodes/none"),
            ("unknown peer", "/api/v1/peers/none"),
            ("unknown region", "/api/v1/regions/none/forecast"),
            ("unknown route", "/api/v1/routes/none"),
            ("unknown server", "/api/v1/servers/none/blacklist"),
            ("unknown revision", "/api/v1/catalog/history/99"),
            ("unknown listener", "/api/v1/explain?listener=none"),
            ("unknown parameter", "/api/v1/nodes?colour=red"),
            ("wrong value of a parameter", "/api/v1/nodes?limit=0"),
            ("a path that is no text", "/api/v1/nodes/%ff"),
            ("no healthy node", "/api/load-balancer/best-node/us?pool=down"),
        ] {
            self.send(situation, api, &Request::get(path));
        }

        let pool = || json!({ "name": "web" });
        let other_pool = || json!({ "name": "other" });
        let write = Request::write;
        for (situation, request) in [
            (
                "unknown plan",
                write("POST", "/api/v1/failover/plans/none/resolve", json!({})),
            ),
            (
                "a plan that is not there",
                write("POST", "/api/v1/failover/plans/i99/resolve", json!({})),
            ),
            (
                "no server to move a node to",
                write("POST", "/api/v1/nodes/web-1/move", json!({})),
            ),
            (
                "the last elector removed",
                write("DELETE", "/api/v1/electors/ams-1", json!({})),
            ),
            ("method not allowed", write("DELETE", "/api/v1/catalog", json!({}))),
            ("a body without its field", write("PUT", "/api/v1/catalog", json!({}))),
            (
                "a resource with a fault",
                write("PUT", "/api/v1/pools/web", json!({ "retries": 99 })),
            ),
            ("a new resource that exists", write("POST", "/api/v1/pools", pool())),
            (
                "If-None-Match: * and it exists",
                write("PUT", "/api/v1/pools/web", pool()).field("If-None-Match", "*"),
            ),
            (
                "If-Match: * and it is missing",
                write("PUT", "/api/v1/pools/other", other_pool()).field("If-Match", "*"),
            ),
            (
                "a resource deleted that is missing",
                write("DELETE", "/api/v1/regions/none", json!({})),
            ),
            (
                "a wrong field",
                write("POST", "/api/v1/pools", other_pool()).field("If-Match", "none"),
            ),
            (
                "a page of another site",
                write("POST", "/api/v1/pools", pool()).field("Origin", "http://evil.example"),
            ),
        ] {
            self.send(situation, api, &request);
        }

        let catalog = api
            .request(&Request::get("/api/v1/catalog"), RESPONSE_TIMEOUT)
            .expect("the catalog");
        let etag = catalog.etag.expect("the catalog has an ETag");
        let keyed = |pool: Value| write("POST", "/api/v1/pools", pool).field("Idempotency-Key", "one-and-the-same");
        let response = api.request(&keyed(other_pool()), RESPONSE_TIMEOUT).expect("a response");
        assert_eq!(response.status, 201, "{}", response.json);
        self.send(
            "an Idempotency-Key of another write",
            api,
            &keyed(json!({ "name": "third" })),
        );
        let desired = json!({ "desired": catalog.json["desired"] });
        self.send(
            "an ETag of before",
            api,
            &write("PUT", "/api/v1/catalog", desired).field("If-Match", &etag),
        );
        let large = json!({ "desired": { "pool": [{ "name": "a".repeat(4 * 1024 * 1024) }] } });
        self.send(
            "a catalog that is too large",
            api,
            &write("PUT", "/api/v1/catalog", large),
        );

        let put = "PUT /api/v1/catalog HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000000";
        self.send_head("a body that is too large", api, put);
        self.send_head(
            "the name of another host",
            api,
            "GET /api/v1/nodes HTTP/1.1\r\nHost: evil.example",
        );
        self.send_head("no Host", api, "GET /api/v1/nodes HTTP/1.0");
        let error_response = stopped_client.read_response("POST").expect("an error response");
        self.record(
            "a body that stops",
            error_response.status,
            &serde_json::from_slice(&error_response.body).unwrap_or_default(),
        );
    }

    /// Records the errors for listeners that do not exist or use another protocol.
    fn record_listener_errors(&mut self) {
        let peer = Peer::start(&Settings::one("mqtt", "tcp", []));
        let api = &api_of(&peer);
        self.send(
            "no listener takes it",
            api,
            &Request::get("/api/v1/explain?url=http://shop.example/"),
        );
        let other = Request::get("/api/v1/explain?listener=mqtt&url=http://shop.example/");
        self.send("a listener of another protocol", api, &other);
    }

    fn record_login_errors(&mut self) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = folder.path().join("token").display().to_string();
        let user = evenkeel(&["token", "ci", &file, "--role", "viewer"], &[]).out;
        let token = std::fs::read_to_string(&file).expect("the token");
        let peer = Peer::start_file(
            &format!("{}\n{user}", Settings::one("web", "http", []).evenkeel_toml()),
            &[],
        );
        let api = &api_of(&peer);
        self.send("not logged in", api, &Request::get("/api/v1/nodes"));
        let viewer = Request::write("DELETE", "/api/v1/pools/web", json!({}));
        self.send(
            "the role is too low",
            api,
            &viewer.field("Authorization", format!("Bearer {}", token.trim())),
        );
        let guess = || Request::get("/api/v1/nodes").field("Authorization", "Bearer guess");
        // The limit may allow another guess a moment later.
        let (limited, _) = wait_for("guesses to be limited", WAIT_TIMEOUT, || {
            api.request(&guess(), RESPONSE_TIMEOUT)
                .ok()
                .filter(|response| response.status == 429)
        });
        self.record("too many guesses", limited.status, &limited.json);
    }

    /// Records the error for an earlier catalog whose copy on disk was removed.
    fn record_missing_copy(&mut self) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let peer = Peer::start(&Settings::one("web", "http", []).with_data_folder(folder.path()));
        let (api, first) = (&api_of(&peer), Request::get("/api/v1/catalog/history/1"));
        let is_there = || {
            api.request(&first, RESPONSE_TIMEOUT)
                .is_ok_and(|response| response.status == 200)
        };
        wait_until("the first revision", is_there);
        let copies = folder.path().join("state/catalog");
        // The peer serves the revision from memory until its copy is written.
        wait_until("the copies to be gone", || {
            remove_copies(&copies);
            !is_there()
        });
        self.send("a revision without a copy", api, &first);
    }

    /// Records the error for one event stream more than a peer serves. The streams come from two addresses, because the
    /// number of connections per address is limited.
    fn record_too_many_streams(&mut self) {
        let peer = Peer::start(&Settings::one("web", "http", []));
        let addresses = [Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 3)]
            .into_iter()
            .cycle();
        let streams: Vec<TcpStream> = addresses
            .take(API_STREAMS_MAX)
            .map(|from| event_stream(from, peer.api()))
            .collect();
        let another = Request::get("/api/v1/events").field("Accept", "text/event-stream");
        self.send("too many event streams", &api_of(&peer), &another);
        drop(streams);
    }

    fn record_missing_leader(&mut self) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let key = folder.path().join("cluster.key").display().to_string();
        assert_eq!(evenkeel(&["keygen", &key], &[]).status.code(), Some(0));
        let (own, others) = (ports::free(), [ports::free(), ports::free()]);
        let cluster = format!(
            r#"
            [cluster]
            listen = "{own}"
            seeds = ["{own}", "{}", "{}"]
            preset = "local"
            key_file = {key:?}
            "#,
            others[0], others[1]
        );
        let peer = Peer::start_file(
            &format!("{}{cluster}", Settings::one("web", "http", []).evenkeel_toml()),
            &[],
        );
        let write = Request::write("POST", "/api/v1/pools", json!({ "name": "other" }));
        self.send("nobody leads", &api_of(&peer), &write);
    }
}

/// Removes the copies that are there now. The peer may write others at the same moment.
fn remove_copies(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("desired-") {
            let _ = std::fs::remove_file(&path);
        }
    }
}

/// Opens an event stream from this address, and returns it once the API has begun its response.
fn event_stream(from: Ipv4Addr, api: SocketAddr) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket
        .bind(&SocketAddr::from((from, 0)).into())
        .expect("an address of this machine");
    socket.connect(&api.into()).expect("the API listens");
    let mut stream = TcpStream::from(socket);
    stream
        .set_read_timeout(Some(RESPONSE_TIMEOUT))
        .expect("a time-out above zero");
    let head = "GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n";
    stream.write_all(head.as_bytes()).expect("the API reads");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("the API responds");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}
