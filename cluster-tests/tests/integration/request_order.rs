//! The order in which a request meets bans, limits, maintenance, refusals, logins and checks.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::ports;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::settings::Settings;
use cluster_tests::wait::wait_until;

const PASSWORD: &str = "correct horse battery";

/// Two requests an hour, for one path.
const LIMIT: &str = r#"
[[route]]
name = "limit"
when.path = "/digest"
then.rate_limit = { rate = "1/h", burst = 2 }
"#;

/// The routes are not in the order of their steps, so that their order cannot explain a result.
const PROTECTIONS: &str = r#"
[[route]]
name = "a-check"
then.check = { pool = "auth", path = "/verify" }

[[route]]
name = "b-login"
when.host = ["open.test", "closed.test"]
then.login.users = "ada"

[[route]]
name = "c-size"
then.max_body = "1KB"

[[route]]
name = "d-limit"
when.header = { name = "x-limited", value = "true" }
then.rate_limit = { rate = "1/h", burst = 1 }

[[route]]
name = "e-hidden"
when.path = "/hidden"
then.refuse = 404

[[route]]
name = "f-refusal"
when.header = { name = "x-refused", value = "true" }
then.refuse = 451
"#;

/// The properties of a request for which the steps reject it.
struct Request {
    is_limited: bool,
    host: &'static str,
    is_refused: bool,
    path: &'static str,
    body_bytes: usize,
    has_password: bool,
}

impl Request {
    /// Sends the request as a trusted proxy that has ended TLS.
    fn send(&self, peer: &Peer) -> Response {
        let mut lines = vec![
            format!("POST {} HTTP/1.1", self.path),
            format!("Host: {}", self.host),
            "X-Forwarded-For: 192.0.2.1".to_owned(),
            "X-Forwarded-Proto: https".to_owned(),
            format!("X-Limited: {}", self.is_limited),
            format!("X-Refused: {}", self.is_refused),
            format!("Content-Length: {}", self.body_bytes),
        ];
        if self.has_password {
            let credentials = STANDARD.encode(format!("ada:{PASSWORD}"));
            lines.push(format!("Authorization: Basic {credentials}"));
        }

        let message = format!("{}\r\n\r\n{}", lines.join("\r\n"), "x".repeat(self.body_bytes));
        RawClient::connect(peer.listener("web"))
            .request(message)
            .expect("a response")
    }
}

/// Runs a command that has to succeed.
#[track_caller]
fn run(peer: &Peer, arguments: &[&str]) {
    let output = evenkeel(arguments, &[("EVENKEEL_API", &peer.api().to_string())]);
    assert!(output.status.success(), "{arguments:?}: {}{}", output.out, output.err);
}

fn status_of(peer: &Peer, path: &str) -> u16 {
    RawClient::connect(peer.listener("web")).get(path).status
}

#[test]
fn the_earliest_step_that_rejects_a_request_gives_the_reply() {
    let node = TestNode::start("a");
    let auth = TestNode::start("auth");
    auth.set_behavior("/verify", Behavior::status(402));

    let settings = Settings::one("web", "http", [node.address()]).listener_line("trusted_proxies = ['127.0.0.1']");
    let auth_pool = format!("[[pool]]\nname = 'auth'\nnodes = ['{}']\n", auth.address());
    let peer = Peer::start_file(&format!("{}{auth_pool}{PROTECTIONS}", settings.evenkeel_toml()), &[]);
    peer.wait_for_first_commit();
    assert!(peer.users(&["set", "ada"], PASSWORD).status.success());

    // Each paragraph adds a reason for rejecting the request, and keeps all earlier reasons.
    let mut request = Request {
        is_limited: false,
        host: "open.test",
        is_refused: false,
        path: "/page",
        body_bytes: 0,
        has_password: true,
    };
    wait_until("the rejection by the check", || request.send(&peer).status == 402);

    request.has_password = false;
    assert_eq!(request.send(&peer).status, 401, "the login precedes the check");

    request.body_bytes = 2_000;
    assert_eq!(request.send(&peer).status, 413, "the size precedes the login");

    request.path = "/hidden;a";
    assert_eq!(request.send(&peer).status, 400, "an ambiguous path precedes the size");

    request.is_refused = true;
    assert_eq!(request.send(&peer).status, 451, "a refusal precedes an ambiguous path");

    request.host = "closed.test";
    run(&peer, &["maintenance", "closed.test", "--for", "10m"]);
    wait_until("maintenance to precede the refusal", || {
        request.send(&peer).status == 503
    });

    request.is_limited = true;
    assert_eq!(request.send(&peer).status, 503, "the limit permits one request");
    assert_eq!(request.send(&peer).status, 429, "the limit precedes maintenance");

    run(&peer, &["bans", "add", "192.0.2.1"]);
    wait_until("the ban to precede the limit", || {
        request.send(&peer).text().contains("this address is banned")
    });
}

#[test]
fn a_limit_counts_each_request_of_its_route_once() {
    let node = TestNode::start("a");
    let settings = Settings::one("web", "http", [node.address()]);
    let peer = Peer::start_file(&(settings.evenkeel_toml() + LIMIT), &[]);
    peer.wait_for_first_commit();

    let statuses = ["/", "/digest", "/", "/digest", "/digest", "/"].map(|path| status_of(&peer, path));
    assert_eq!(statuses, [200, 200, 200, 200, 429, 200]);
}

#[test]
fn a_request_counts_once_if_its_pool_is_renamed_while_it_waits() {
    let node = TestNode::start("a");
    let address = ports::free();
    let settings_with_pool = |pool: &str| {
        let mut settings = Settings::one(pool, "http", [node.address()]);
        settings.listeners[0].listen = address;
        settings.listeners[0].name = "web".to_owned();
        settings.evenkeel_toml() + LIMIT
    };
    let mut peer = Peer::start_file(&settings_with_pool("first"), &[]);
    peer.wait_for_first_commit();

    // The peer asks for the body after it has applied the limits, and before it picks a node.
    let head = "POST /digest HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n";
    let mut upload = RawClient::connect(address);
    upload.send(head).expect("the peer reads the head");
    assert_eq!(upload.head().expect("an interim response").status(), Ok(100));

    write_settings(peer.process().folder(), &settings_with_pool("second"));
    wait_until("the renamed pool", || {
        peer.get("/api/v1/pools/first").status == 404 && status_of(&peer, "/") == 200
    });

    upload.send("hello").expect("the peer reads the body");
    assert_eq!(upload.read_response("POST").expect("a response").status, 200);
    assert_eq!(status_of(&peer, "/digest"), 200, "the upload has counted only once");
    assert_eq!(status_of(&peer, "/digest"), 429, "the upload has counted");
}
