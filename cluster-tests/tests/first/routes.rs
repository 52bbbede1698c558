//! Tests of routes: external authorization, mirroring, fallback, redirects, and `explain`.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::node::{Behavior, NodeProcess, SeenRequest, TestNode, Then};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::{Peer, write_settings};
use cluster_tests::ports;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::settings::{Listener, Pool, Settings};
use cluster_tests::wait::wait_until;
use evenkeel::sys;
use rustix::process::Signal;
use serde_json::Value;

/// Starts a peer with the listener and pool `web`, further pools, and these routes.
fn start(web: &TestNode, more_pools: Vec<Pool>, routes: &str) -> Peer {
    let mut settings = Settings::one("web", "http", [web.address()]).listener_line("trusted_proxies = [\"127.0.0.1\"]");
    settings.pools.extend(more_pools);
    Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[])
}

fn pool(name: &str, nodes: impl IntoIterator<Item = SocketAddr>) -> Pool {
    Pool::new(name).unchecked().nodes(nodes)
}

/// Returns the last request that a node got.
fn last_request(node: &TestNode) -> SeenRequest {
    node.inspect(|seen| seen.requests.back().cloned())
        .expect("the node got a request")
}

/// Returns the values of all header fields with this name, where an underscore counts as a hyphen.
fn values_of<'r>(request: &'r SeenRequest, name: &str) -> Vec<&'r str> {
    let matches = |candidate: &str| candidate.to_ascii_lowercase().replace('_', "-") == name;
    request
        .fields
        .iter()
        .filter(|(candidate, _)| matches(candidate))
        .map(|(_, value)| value.as_str())
        .collect()
}

/// Returns a counter of failures from the metrics of a peer.
fn failures(peer: &Peer, kind: &str) -> f64 {
    let page = peer.get("/metrics").text();
    let line = page
        .lines()
        .find(|line| line.starts_with("evenkeel_failures_total") && line.contains(&format!("\"{kind}\"")));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok())
        .unwrap_or_else(|| panic!("no {kind} in {page}"))
}

const AUTH_ROUTE: &str = "
[[route]]
name = \"private\"
when = { path = \"/private/*\" }
then = { check = { pool = \"auth\", path = \"/verify\", timeout = \"3s\", copy = [\"x-user\"] }, pool = \"web\" }
";

#[test]
fn an_authorized_request_is_forwarded_with_fields_of_the_authorization_server() {
    let (web, auth) = (TestNode::start("web"), TestNode::start("auth"));
    let approval = "HTTP/1.1 204 No Content\r\nX-User: ann\r\nX-Other: 1\r\nSet-Cookie: login=8; \
        HttpOnly\r\nset-cookie: part=2\r\n\r\n";
    auth.set_behavior("/verify", Behavior::raw(approval, Then::Keep));
    let peer = start(&web, vec![pool("auth", [auth.address()])], AUTH_ROUTE);
    let mut client = RawClient::connect(peer.listener("web"));
    let response = client
        .request(
            "POST /private/digest?a=1 HTTP/1.1\r\nHost: shop.example\r\nCookie: id=7\r\nX-User: root\r\nX_User: \
                root\r\nX-Original-URI: /public\r\nX_Original_URI: /public\r\nX-Forwarded-Uri: \
                /public\r\nX-Forwarded-Host: public.example\r\nIf-None-Match: \"a\"\r\nContent-Length: \
                5\r\n\r\nhello",
        )
        .unwrap();
    assert_eq!(response.status, 200);
    let cookies: Vec<&str> = response.head.all("set-cookie").collect();
    assert_eq!(
        cookies,
        ["login=8; HttpOnly", "part=2"],
        "the client gets its renewed login"
    );
    assert!(
        response.head.lists("cache-control", "private"),
        "no cache gives the login to other clients"
    );

    let auth_request = last_request(&auth);
    assert_eq!(auth_request.line, "GET /verify HTTP/1.1");
    for (name, value) in [
        ("host", Some("shop.example")),
        ("cookie", Some("id=7")),
        ("x-original-method", Some("POST")),
        ("x-original-uri", Some("/private/digest?a=1")),
        ("x-original-url", Some("http://shop.example/private/digest?a=1")),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-forwarded-method", Some("POST")),
        ("x-forwarded-proto", Some("http")),
        ("content-length", None),
        ("if-none-match", None),
    ] {
        assert_eq!(auth_request.field(name), value, "{name}");
    }
    assert_eq!(values_of(&auth_request, "x-original-uri"), ["/private/digest?a=1"]);
    assert_eq!(values_of(&auth_request, "x-forwarded-uri"), ["/private/digest?a=1"]);
    assert_eq!(
        values_of(&auth_request, "x-forwarded-host"),
        ["shop.example"],
        "the host that the route applies to"
    );
    let forwarded = last_request(&web);
    assert_eq!((forwarded.body_bytes, forwarded.whole), (5, true));
    assert_eq!(
        values_of(&forwarded, "x-user"),
        ["ann"],
        "the client's own X-User is removed"
    );
    assert_eq!(forwarded.field("x-other"), None, "only configured fields are copied");
    assert_eq!(forwarded.field("if-none-match"), Some("\"a\""));

    // A trailer cannot add the field either.
    let chunked = "POST /private/digest HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \
        chunked\r\n\r\n2\r\nhi\r\n0\r\nX-User: root\r\n\r\n";
    assert_eq!(client.request(chunked).unwrap().status, 200);
    let forwarded = last_request(&web);
    assert_eq!((forwarded.body_bytes, forwarded.trailers), (2, Vec::new()));

    // The authorization request has the same path that the node gets.
    for (sent, normalized) in [
        ("/private/public/../secret?a=../b", "/private/secret?a=../b"),
        ("/x/..%2fprivate/a", "/private/a"),
        ("/private//a%20b", "/private//a%20b"),
    ] {
        assert_eq!(
            client
                .request(format!("GET {sent} HTTP/1.1\r\nHost: a\r\n\r\n"))
                .unwrap()
                .status,
            200
        );
        assert_eq!(
            values_of(&last_request(&auth), "x-original-uri"),
            [normalized],
            "{sent}"
        );
        assert_eq!(last_request(&web).line, format!("GET {normalized} HTTP/1.1"));
    }

    let (requests_before, connections) = auth.inspect(|seen| (seen.requests_total, seen.connections));
    assert_eq!(client.get("/open").text(), "web\n");
    assert_eq!(
        auth.inspect(|seen| seen.requests_total),
        requests_before,
        "requests of other routes need no authorization"
    );
    assert_eq!(client.get("/private/").status, 200);
    assert_eq!(
        auth.inspect(|seen| seen.connections),
        connections,
        "the connection to the authorization server is reused"
    );
}

#[test]
fn the_scheme_of_a_request_is_the_one_that_a_trusted_proxy_reports() {
    let web = TestNode::start("web");
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let pool = pool("web", [web.address()]).line("sticky = { by = \"cookie\", name = \"SID\", ttl = \"1h\" }");
    let settings = Settings::default()
        .serve("http", pool)
        .listener_line("trusted_proxies = [\"127.0.0.1\"]")
        .listener_line("security_headers = \"basic\"")
        .listener_line(format!(
            "access_log = {{ to = \"file:{}\", format = \"{{scheme}}\" }}",
            log.display()
        ));
    let routes = "
[[route]]
name = \"here\"
when = { path = \"/here\" }
then = { redirect = { to = \"{scheme}://{host}/there\", status = 302 } }

[[route]]
name = \"to-https\"
when = { scheme = \"http\" }
then = { redirect = { to = \"https://{host}{target}\", status = 301 } }
";
    let peer = Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[]);
    let mut client = RawClient::connect(peer.listener("web"));
    for (scheme, status) in [("https", 200), ("http", 301)] {
        let mut get = |path: &str| {
            let head = format!("GET {path} HTTP/1.1\r\nHost: shop.example\r\nX-Forwarded-Proto: {scheme}\r\n\r\n");
            client.request(head).unwrap()
        };
        let response = get("/cart");
        assert_eq!(response.status, status, "{scheme}");
        assert_eq!(response.field("strict-transport-security").is_some(), scheme == "https");
        let cookie = response.field("set-cookie").map(|cookie| cookie.ends_with("; Secure"));
        assert_eq!(cookie, (scheme == "https").then_some(true));
        assert_eq!(
            get("/here").field("location"),
            Some(format!("{scheme}://shop.example/there").as_str())
        );
    }
    wait_until("the log", || {
        fs::read_to_string(&log).is_ok_and(|log| log == "https\nhttps\nhttp\nhttp\n")
    });
}

#[test]
fn an_unauthorized_request_gets_the_response_of_the_authorization_server() {
    let (web, auth) = (TestNode::start("web"), TestNode::start("auth"));
    let denial = "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"a\"\r\nVary: Cookie\r\nX-Reason: \
        1\r\nContent-Length: 4\r\n\r\nwho?";
    let peer = start(&web, vec![pool("auth", [auth.address()])], AUTH_ROUTE);
    let mut client = RawClient::connect(peer.listener("web"));
    auth.set_behavior("/verify", Behavior::raw(denial, Then::Keep));
    let response = client
        .request("POST /private/a HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
        .unwrap();
    assert_eq!((response.status, response.text().as_str()), (401, "who?"));
    assert_eq!(response.field("www-authenticate"), Some("Basic realm=\"a\""));
    assert_eq!(
        response.field("vary"),
        Some("Cookie"),
        "caches must not give the response to other clients"
    );
    assert_eq!(response.field("x-reason"), Some("1"));

    let redirect = "HTTP/1.1 302 Found\r\nLocation: https://login.example/\r\nSet-Cookie: a=1\r\nSet-Cookie: \
        b=2\r\nContent-Length: 0\r\n\r\n";
    auth.set_behavior("/verify", Behavior::raw(redirect, Then::Keep));
    let response = client.get("/private/a");
    assert_eq!(
        (response.status, response.field("location")),
        (302, Some("https://login.example/"))
    );
    let cookies = response
        .head
        .fields
        .iter()
        .filter(|(name, _)| name.eq_ignore_ascii_case("set-cookie"))
        .count();
    assert_eq!(cookies, 2);

    let forbidden = format!(
        "HTTP/1.1 403 Forbidden\r\nContent-Length: 100000\r\n\r\n{}",
        "a".repeat(100_000)
    );
    auth.set_behavior("/verify", Behavior::raw(forbidden, Then::Keep));
    let response = client.get("/private/a");
    assert_eq!(
        (response.status, response.body.len()),
        (403, 0),
        "a large body is not forwarded"
    );
    assert_eq!(web.inspect(|seen| seen.requests_total), 0);
    assert_eq!(client.get("/").text(), "web\n", "the connection stays open");
}

#[test]
fn requests_are_rejected_when_the_authorization_server_fails() {
    let (web, auth) = (TestNode::start("web"), TestNode::start("auth"));
    let mut dead = NodeProcess::start("dead");
    let closed_port = dead.address();
    dead.kill();
    let peer = start(&web, vec![pool("auth", [closed_port, auth.address()])], AUTH_ROUTE);
    let get = || RawClient::connect(peer.listener("web")).get("/private/a").status;
    for _ in 0..6 {
        assert_eq!(get(), 200, "another authorization server is tried");
    }
    let web_before = web.inspect(|seen| seen.requests_total);
    auth.set_behavior("/verify", Behavior::status(500));
    assert_eq!(get(), 503);
    auth.set_behavior("/verify", Behavior::raw("no HTTP\r\n\r\n", Then::Close));
    assert_eq!(get(), 503);
    auth.set_behavior("/verify", Behavior::freeze());
    let start_time = sys::now();
    assert_eq!(get(), 503);
    let duration = start_time.elapsed();
    assert!(duration >= Duration::from_millis(2_900), "{duration:?}");
    assert_eq!(web.inspect(|seen| seen.requests_total), web_before);
    assert_eq!(failures(&peer, "checks_failed"), 3.0);
    assert!(RawClient::connect(peer.listener("web")).get("/").status == 200);
}

const MIRROR_ROUTE: &str = "
[[route]]
name = \"copies\"
then = { mirror = { pool = \"shadow\" }, request_headers = { set = { \"X-Tier\" = \"new\" } }, pool = \"web\" }
";

#[test]
fn requests_are_mirrored_without_delaying_clients() {
    let (web, shadow) = (TestNode::start("web"), TestNode::start("shadow"));
    let peer = start(&web, vec![pool("shadow", [shadow.address()])], MIRROR_ROUTE);
    let mut client = RawClient::connect(peer.listener("web"));
    let copies = || shadow.inspect(|seen| seen.requests.iter().cloned().collect::<Vec<_>>());

    assert_eq!(client.get("/a?b=1").text(), "web\n");
    wait_until("the mirrored request", || copies().len() == 1);
    let copy = copies().remove(0);
    assert_eq!(
        (copy.line.as_str(), copy.field("x-tier")),
        ("GET /a?b=1 HTTP/1.1", Some("new"))
    );
    assert_eq!(copy.field("host"), Some("test"));

    // Bodies with Content-Length and with chunked encoding.
    let body = Pattern::shared().body(60_000);
    client
        .send(b"POST /digest HTTP/1.1\r\nHost: a\r\nContent-Length: 60000\r\n\r\n")
        .unwrap();
    client.send(&body).unwrap();
    assert_eq!(client.read_response("POST").unwrap().status, 200);
    client
        .send(
            b"PUT /digest HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n6\r\n \
        world\r\n0\r\n\r\n",
        )
        .unwrap();
    assert_eq!(client.read_response("PUT").unwrap().status, 200);
    wait_until("the mirrored bodies", || {
        copies().len() == 3 && copies().iter().all(|copy| copy.whole)
    });
    let bodies = |node: &TestNode| {
        node.inspect(|seen| {
            seen.requests
                .iter()
                .map(|request| (request.body_bytes, request.body_digest))
                .collect::<BTreeSet<_>>()
        })
    };
    assert_eq!(bodies(&shadow), bodies(&web));

    // Requests with a large body and WebSockets are not mirrored.
    client
        .send(b"POST /digest HTTP/1.1\r\nHost: a\r\nContent-Length: 70000\r\n\r\n")
        .unwrap();
    client.send(Pattern::shared().body(70_000)).unwrap();
    assert_eq!(client.read_response("POST").unwrap().status, 200);
    let mut socket = RawClient::connect(peer.listener("web"));
    socket
        .send(b"GET /upgrade HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
        .unwrap();
    assert_eq!(socket.read_final_head().unwrap().1.status(), Ok(101));

    // A mirror that never responds does not delay clients.
    shadow.set_behavior("/", Behavior::freeze());
    for _ in 0..50 {
        assert_eq!(client.get("/").text(), "web\n");
    }
    wait_until("all mirrored requests", || copies().len() == 53);
    assert_eq!(
        failures(&peer, "mirrors_failed"),
        0.0,
        "no client has waited for the timeout of its copy"
    );

    // Neither does one that is down. Failed and dropped copies are counted.
    drop(shadow);
    for _ in 0..5 {
        assert_eq!(client.get("/b").text(), "web\n");
    }
    wait_until("the failures to be counted", || {
        failures(&peer, "mirrors_failed") + failures(&peer, "mirrors_dropped") >= 5.0
    });
}

const ROUTES: &str = "
[[route]]
name = \"beta\"
priority = 1
when = { any = [{ header = { name = \"x-beta\", value = \"1\" } }, { cookie = { name = \"beta\", value = \"1\" } }], not = [{ path = \"/stable/*\" }] }
then = { pool = \"beta\" }

[[route]]
name = \"api\"
priority = 10
when = { host = \"*.example.com\", path = \"/api/*\", method = [\"GET\", \"POST\"] }
then = { pool = \"api\", rewrite = { prefix = \"/api\", to = \"/v1\" } }

[[route]]
name = \"near\"
priority = 20
when = { client = [\"198.51.100.0/24\"] }
then = { node = \"beta-1\" }

[[route]]
name = \"old\"
priority = 30
when = { path = \"/old/*\" }
then = { redirect = { to = \"https://{host}/new\", status = 301 } }

[[route]]
name = \"closed\"
priority = 40
when = { query = { name = \"debug\", value = \"1\" } }
then = { refuse = 403 }
";

#[test]
fn explain_matches_the_actual_routing() {
    let nodes = ["web", "api", "beta"].map(TestNode::start);
    let more_pools = vec![pool("api", [nodes[1].address()]), pool("beta", [nodes[2].address()])];
    let peer = start(&nodes[0], more_pools, ROUTES);
    for (method, host, target, fields, expected) in [
        ("GET", "a.example.com", "/api/users", &[][..], "api"),
        ("POST", "a.example.com", "/api/users", &[], "api"),
        ("DELETE", "a.example.com", "/api/users", &[], "web"),
        ("GET", "example.com", "/api/users", &[], "web"),
        ("GET", "a.example.com", "/api/users", &[("X-Beta", "1")], "beta"),
        ("GET", "a.example.com", "/x", &[("Cookie", "a=2; beta=1")], "beta"),
        ("GET", "a.example.com", "/stable/x", &[("X-Beta", "1")], "web"),
        ("GET", "a.example.com", "/%73table/x", &[("X-Beta", "1")], "web"),
        (
            "GET",
            "example.com",
            "/",
            &[("X-Forwarded-For", "198.51.100.7")],
            "beta",
        ),
        ("GET", "example.com", "/", &[("X-Forwarded-For", "203.0.113.7")], "web"),
        ("GET", "example.com", "/old/page", &[], "301"),
        ("GET", "example.com", "/?debug=1", &[], "403"),
        ("GET", "example.com", "/?debug=0", &[], "web"),
        ("OPTIONS", "example.com", "/", &[("Max-Forwards", "0")], "200"),
    ] {
        let description = format!("{method} {host}{target} {fields:?}");
        let lines: String = fields
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .collect();
        let request = format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n");
        let response = RawClient::connect(peer.listener("web")).request(request).unwrap();
        let outcome = if response.status == 200 && method != "OPTIONS" {
            response.text().trim().to_owned()
        } else {
            response.status.to_string()
        };
        assert_eq!(outcome, expected, "{description}");

        let encode = |text: &str| {
            text.replace('%', "%25")
                .replace('&', "%26")
                .replace('?', "%3F")
                .replace('=', "%3D")
                .replace(' ', "%20")
                .replace(';', "%3B")
        };
        let headers: String = fields
            .iter()
            .map(|(name, value)| format!("&header={name}:{}", encode(value)))
            .collect();
        let explanation = peer.json(&format!(
            "/api/v1/explain?method={method}&url=http://{host}{}&from=127.0.0.1{headers}",
            encode(target)
        ));
        let end = &explanation["end"];
        match end["action"].as_str() {
            Some("forward") => assert_eq!(end["pool"], expected, "{description}: {explanation}"),
            _ => assert_eq!(end["status"].to_string(), expected, "{description}: {explanation}"),
        }
        if let Some(location) = response.field("location") {
            assert_eq!(end["location"], location, "{description}");
        }
    }
    let sent = nodes[1]
        .inspect(|seen| seen.requests.back().cloned())
        .expect("the node got a request");
    assert_eq!(sent.line, "POST /v1/users HTTP/1.1");
    let log = peer.log();
    assert!(
        !log.contains("no listener or route uses this pool"),
        "a pool that only routes use causes no warning: {log}"
    );
}

#[test]
fn a_replaced_geoip_file_changes_the_regions_of_clients() {
    let (web, german) = (TestNode::start("web"), TestNode::start("german"));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("countries.mmdb");
    let first = fs::read("../src/core/geo/fixture.mmdb").unwrap();
    fs::write(&file, &first).unwrap();
    let routes = format!(
        r#"
        [geoip]
        file = {file:?}

        [[region]]
        name = "de"
        countries = ["DE"]

        [[region]]
        name = "fr"
        countries = ["FR"]

        [[route]]
        name = "german"
        when = {{ region = "de" }}
        then = {{ pool = "german" }}
        "#
    );
    let peer = start(&web, vec![pool("german", [german.address()])], &routes);
    let get = |client: &str| -> Response {
        let request = format!("GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: {client}\r\n\r\n");
        RawClient::connect(peer.listener("web")).request(request).unwrap()
    };
    let region = |client: &str| -> Value {
        peer.json(&format!("/api/v1/explain?url=http://a/&from={client}"))["client_region"].clone()
    };
    assert_eq!(
        (get("203.0.113.7").text().as_str(), region("203.0.113.7")),
        ("german\n", "de".into())
    );
    assert_eq!(
        get("192.0.2.1").text(),
        "web\n",
        "the country of this client belongs to no region"
    );

    // A damaged file is rejected with an error, and the old one stays in use.
    replace(&file, b"not a database");
    wait_until("the error message", || peer.log().contains("countries.mmdb"));
    assert_eq!(get("203.0.113.7").text(), "german\n");

    // In this format, a string of two letters begins with 0x42.
    let at = first
        .windows(3)
        .position(|bytes| bytes == b"\x42DE")
        .expect("the file has the country");
    let mut second = first.clone();
    second[at + 1..at + 3].copy_from_slice(b"FR");
    replace(&file, &second);
    wait_until("the new file", || region("203.0.113.7") == "fr");
    assert_eq!(get("203.0.113.7").text(), "web\n");
}

/// Replaces a file atomically, as programs that update such files do.
fn replace(file: &std::path::Path, bytes: &[u8]) {
    let next = file.with_extension("next");
    fs::write(&next, bytes).expect("a temporary folder takes a file");
    fs::rename(&next, file).expect("a file can be renamed");
}

#[test]
fn routes_change_without_failing_requests() {
    let nodes = ["web", "other"].map(TestNode::start);
    let mut peer = start(&nodes[0], vec![pool("other", [nodes[1].address()])], "");
    let base = {
        let mut settings =
            Settings::one("web", "http", [nodes[0].address()]).listener_line("trusted_proxies = [\"127.0.0.1\"]");
        settings.pools.push(pool("other", [nodes[1].address()]));
        settings.evenkeel_toml()
    };
    wait_until("the first catalog", || {
        peer.json("/api/v1/catalog")["source"] == "cluster"
    });
    let mut client = RawClient::connect(peer.listener("web"));
    for round in 0..10 {
        let expected = if round % 2 == 0 { "other" } else { "web" };
        let route = format!(
            r#"
            [[route]]
            name = "all"
            then = {{ pool = "{expected}" }}
            "#
        );
        write_settings(peer.process().folder(), &format!("{base}{route}"));
        peer.process().signal(Signal::HUP);
        wait_until("the new route", || client.get("/").text() == format!("{expected}\n"));
    }
}

const REJECTING_ROUTES: &str = "
[[route]]
name = \"closed\"
priority = 1
when = { path = \"/admin/*\" }
then = { refuse = 403 }

[[route]]
name = \"secret\"
priority = 1
when = { host = \"*.secret.example\" }
then = { refuse = 403 }

[[route]]
name = \"tenant\"
when = { host = \"a.example\" }
then = { rewrite = { prefix = \"/\", to = \"/tenant-a/\" }, request_headers = { set = { \"X-Role\" = \"guest\" }, remove = [\"x-internal\"] }, pool = \"web\" }

[[route]]
name = \"stripped\"
when = { host = \"c.example\" }
then = { rewrite = { prefix = \"/api\", to = \"/v1/\" }, pool = \"web\" }

[[route]]
name = \"forbidden\"
when = { header = { name = \"x-forbidden\" } }
then = { refuse = 403 }
";

#[test]
fn other_spellings_do_not_bypass_a_route() {
    let web = TestNode::start("web");
    let peer = start(&web, Vec::new(), REJECTING_ROUTES);
    let mut client = RawClient::connect(peer.listener("web"));
    let mut send = |host: &str, target: &str| {
        web.forget();
        let request = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\nX_Role: admin\r\nX_Internal: 1\r\n\r\n");
        let status = client.request(request).unwrap().status;
        (status, web.inspect(|seen| seen.requests.back().cloned()))
    };
    for target in [
        "/admin/x",
        "//admin/x",
        "/%61dmin/x",
        "/x/../admin/x",
        "/x/%2e%2e/admin/x",
        "/admin%2fx",
        "/x%2f..%2fadmin%2fx",
    ] {
        assert_eq!(send("b.example", target).0, 403, "{target}");
    }
    for name in ["X-Forbidden", "x_forbidden", "X_FORBIDDEN"] {
        let request = format!("GET / HTTP/1.1\r\nHost: b.example\r\n{name}: 1\r\n\r\n");
        assert_eq!(
            RawClient::connect(peer.listener("web"))
                .request(request)
                .unwrap()
                .status,
            403,
            "{name}"
        );
    }
    for host in ["www.secret.example", "WWW.Secret.Example:80", "www.secret.example."] {
        assert_eq!(send(host, "/").0, 403, "{host}");
    }
    let line = |seen: (u16, Option<SeenRequest>)| seen.1.map(|seen| seen.line);
    // The node gets the normalized path, which the routes matched.
    for (host, target, sent) in [
        ("b.example", "/admin/x/../../open?a=../b", "/open?a=../b"),
        ("b.example", "/admin/x%2f..%2f..%2fopen", "/open"),
        ("b.example", "/a%2Fb//c?d", "/a%2Fb//c?d"),
        ("a.example", "/x", "/tenant-a/x"),
        ("a.example", "/../tenant-b/x", "/tenant-a/tenant-b/x"),
        ("a.example", "/x/..%2f..%2ftenant-b/x?y", "/tenant-a/tenant-b/x?y"),
        ("a.example", "/x/%2e%2E/%20y", "/tenant-a/%20y"),
        ("a.example", "///evil//x", "/tenant-a/evil//x"),
        ("c.example", "/api/x", "/v1/x"),
        ("c.example", "/api../admin/x", "/api../admin/x"),
    ] {
        assert_eq!(
            line(send(host, target)),
            Some(format!("GET {sent} HTTP/1.1")),
            "{host}{target}"
        );
    }
    let (_, seen) = send("a.example", "/x");
    let seen = seen.expect("the node got the request");
    assert_eq!(values_of(&seen, "x-role"), ["guest"]);
    assert_eq!(values_of(&seen, "x-internal"), [""; 0]);
    drop(client);
    for host in [
        format!("{}.secret.example", "a".repeat(300)),
        "a..secret.example".to_owned(),
        "www.secret.example..".to_owned(),
    ] {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(
            RawClient::connect(peer.listener("web"))
                .request(request)
                .unwrap()
                .status,
            400,
            "{host}"
        );
    }
}

#[test]
fn only_eligible_failures_use_the_fallback_pool() {
    let (web, spare) = (TestNode::start("web"), TestNode::start("spare"));
    let mut dead = NodeProcess::start("dead");
    let closed_port = dead.address();
    dead.kill();
    let more_pools = vec![
        pool("spare", [spare.address()]),
        pool("gone", [closed_port]),
        Pool::new("slow")
            .unchecked()
            .line("response_timeout = \"500ms\"")
            .nodes([web.address()]),
    ];
    let route = |name: &str, path: &str, pool: &str, on: &str| {
        format!(
            r#"
            [[route]]
            name = "{name}"
            when = {{ path = "{path}/*" }}
            then = {{ pool = "{pool}", fallback = {{ pool = "spare"{on} }} }}
            "#
        )
    };
    let routes = [
        route("gone", "/gone", "gone", ""),
        route("slow", "/late", "slow", ""),
        route("some", "/status", "web", ", on = [500, \"503-504\"]"),
    ];
    let peer = start(&web, more_pools, &routes.concat());
    let send = |request: &str| {
        let response = RawClient::connect(peer.listener("web")).request(request).unwrap();
        (response.status, response.text())
    };
    let from_spare = (200, "spare\n".to_owned());
    assert_eq!(send("GET /gone/x HTTP/1.1\r\nHost: a\r\n\r\n"), from_spare);
    assert_eq!(
        send("POST /gone/x HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi"),
        from_spare,
        "no node got the request before"
    );
    assert_eq!(
        spare.inspect(|seen| seen.requests.back().map(|seen| seen.body_bytes)),
        Some(2)
    );
    web.set_behavior("/late/x", Behavior::freeze());
    assert_eq!(send("GET /late/x HTTP/1.1\r\nHost: a\r\n\r\n"), from_spare);
    assert_eq!(
        send("POST /late/x HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi").0,
        504,
        "the node may have processed the request"
    );
    for (status, uses_spare) in [
        (200, false),
        (404, false),
        (500, true),
        (502, false),
        (503, true),
        (504, true),
    ] {
        let request = format!("GET /status/{status} HTTP/1.1\r\nHost: a\r\n\r\n");
        // By default, the spare node would respond to this path with that status too.
        spare.set_behavior(&format!("/status/{status}"), Behavior::default());
        let (actual, text) = send(&request);
        assert_eq!(
            (actual, text == "spare\n"),
            (if uses_spare { 200 } else { status }, uses_spare),
            "{status}"
        );
    }
}

#[test]
fn a_new_listener_never_responds_without_its_routes() {
    let web = TestNode::start("web");
    let (web_address, new_address) = (ports::free(), ports::free());
    let settings_text = |has_new_listener: bool| {
        let mut settings = Settings::one("web", "http", [web.address()]);
        settings.listeners[0].listen = web_address;
        if has_new_listener {
            let first = settings.listeners[0].clone();
            settings.listeners.push(Listener {
                name: "pub".to_owned(),
                listen: new_address,
                ..first
            });
            let route = r#"
                [[route]]
                name = "guard"
                when = { listener = "pub" }
                then = { refuse = 403 }
                "#;
            return format!("{}{route}", settings.evenkeel_toml());
        }
        settings.evenkeel_toml()
    };
    let mut peer = Peer::start_file(&settings_text(false), &[]);
    for round in 0..5 {
        write_settings(peer.process().folder(), &settings_text(true));
        peer.process().signal(Signal::HUP);
        let mut responses = 0;
        wait_until("twenty responses", || {
            // The listener may not be bound yet.
            if let Ok(mut raw) = RawClient::try_connect(new_address) {
                assert_eq!(raw.get("/").status, 403, "round {round}, response {responses}");
                responses += 1;
            }
            responses >= 20
        });
        write_settings(peer.process().folder(), &settings_text(false));
        peer.process().signal(Signal::HUP);
        wait_until("the listener to close", || RawClient::try_connect(new_address).is_err());
    }
    assert_eq!(web.inspect(|seen| seen.requests_total), 0);
}

#[test]
fn a_redirect_to_the_host_needs_a_valid_host_field() {
    let web = TestNode::start("web");
    let routes = r#"
        [[route]]
        name = "moved"
        then = { redirect = { to = "https://{host}{target}" } }
        "#;
    let peer = start(&web, Vec::new(), routes);
    for (request, status, location) in [
        (
            "GET /a?b HTTP/1.1\r\nHost: x.example:80\r\n\r\n",
            302,
            Some("https://x.example/a?b"),
        ),
        (
            "OPTIONS * HTTP/1.1\r\nHost: x.example\r\n\r\n",
            302,
            Some("https://x.example"),
        ),
        ("GET /a HTTP/1.0\r\n\r\n", 400, None),
        ("GET /a HTTP/1.1\r\nHost:\r\n\r\n", 400, None),
    ] {
        let response = RawClient::connect(peer.listener("web")).request(request).unwrap();
        assert_eq!(
            (response.status, response.field("location")),
            (status, location),
            "{request:?}"
        );
    }
}
