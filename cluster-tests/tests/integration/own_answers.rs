//! Responses and headers that the peer creates itself: the health endpoint, error pages and security headers.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use cluster_tests::certificates::Authority;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use rustix::process::Signal;

fn health(listener: SocketAddr) -> (u16, String) {
    let response = RawClient::connect(listener).get("/healthz");
    assert_eq!(response.field("content-type"), Some("application/json"));
    (response.status, response.text())
}

#[test]
fn the_health_path_reports_whether_a_listener_can_serve_requests() {
    let node = TestNode::start("a");
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let settings = Settings::default()
        .serve("http", Pool::new("web").checked_fast().nodes([node.address()]))
        .listener_line("health_path = \"/healthz\"")
        .listener_line(format!(
            "access_log = {{ to = \"file:{}\", format = \"{{target}}\" }}",
            log.display()
        ))
        .peer_line("announce = \"5s\"");
    let mut peer = Peer::start(&settings);
    let web = peer.listener("web");
    assert_eq!(
        health(web),
        (
            200,
            "{\"status\":\"ok\",\"pool\":\"web\",\"nodes\":1,\"usable\":1}\n".to_owned()
        )
    );
    let mut client = RawClient::connect(web);
    let head = client.request("HEAD /healthz HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    assert_eq!((head.status, head.body.len()), (200, 0));
    assert_eq!(
        client
            .request("POST /healthz HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
            .unwrap()
            .text(),
        "a\n",
        "a POST request goes to the node"
    );
    assert_eq!(client.get("/healthz/").text(), "a\n");

    node.set_behavior("/health", Behavior::status(500));
    wait_until("the health path to return 503", || health(web).0 == 503);
    assert!(health(web).1.starts_with("{\"status\":\"no_node\""));
    node.set_behavior("/health", Behavior::default());
    wait_until("the health path to return 200", || health(web).0 == 200);

    peer.process().signal(Signal::TERM);
    wait_until("the health path to report the drain", || {
        health(web).1.starts_with("{\"status\":\"draining\"")
    });
    assert_eq!(peer.process().wait(WAIT_TIMEOUT).code(), Some(0));
    assert_eq!(
        fs::read_to_string(&log).unwrap(),
        "/healthz\n/healthz/\n",
        "requests to the health path are not logged"
    );
}

#[test]
fn errors_use_the_configured_pages_or_json() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let (page, missing) = (folder.path().join("50x.html"), folder.path().join("404.txt"));
    fs::write(&page, "<h1>We will be back</h1>").unwrap();
    fs::write(&missing, "not here\n").unwrap();
    let pages = |intercept: bool| {
        format!(
            "error_pages = {{ intercept = {intercept}, page = [{{ status = [\"500-599\", 429], file = {page:?} }}, {{ \
                status = 404, file = {missing:?} }}] }}"
        )
    };
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line(pages(false))
        .serve("http", Pool::new("all").unchecked().nodes([node.address()]))
        .listener_line(pages(true))
        .serve("http", Pool::new("none").unchecked())
        .listener_line(pages(false));
    let mut peer = Peer::start(&settings);
    let response = RawClient::connect(peer.listener("none")).get("/");
    assert_eq!(
        (response.status, response.text().as_str()),
        (503, "<h1>We will be back</h1>")
    );
    assert_eq!(response.field("content-type"), Some("text/html; charset=utf-8"));
    assert_eq!(
        response.field("retry-after"),
        Some("1"),
        "the page keeps the other headers"
    );
    assert_eq!(
        response.field("vary"),
        Some("Accept"),
        "a cache must not give the page to a client that wants JSON"
    );
    let json_request = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json\r\n\r\n";
    let response = RawClient::connect(peer.listener("none")).request(json_request).unwrap();
    assert_eq!(response.field("content-type"), Some("application/problem+json"));
    assert_eq!(response.field("vary"), Some("Accept"));
    let problem: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(
        (&problem["status"], &problem["detail"]),
        (&503.into(), &"no upstream server is available".into())
    );

    let retry = "HTTP/1.1 429 Slow Down\r\nRetry-After: 7\r\nContent-Length: 4\r\n\r\nslow";
    node.set_behavior("/slow", Behavior::raw(retry, Then::Keep));
    let unauthorized = "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic\r\nContent-Length: 3\r\n\r\nwho";
    node.set_behavior("/who", Behavior::raw(unauthorized, Then::Keep));
    let mut plain = RawClient::connect(peer.listener("web"));
    assert_eq!(
        plain.get("/slow").text(),
        "slow",
        "without `intercept`, responses of nodes are not replaced"
    );
    let mut all = RawClient::connect(peer.listener("all"));
    let response = all.get("/slow");
    assert_eq!((response.status, response.field("retry-after")), (429, Some("7")));
    assert_eq!(response.text(), "<h1>We will be back</h1>");
    assert_eq!(all.get("/status/404").text(), "not here\n");
    assert_eq!(
        all.get("/status/403").text(),
        "",
        "no page is configured for this status"
    );
    assert_eq!(all.get("/who").text(), "who");
    assert_eq!(all.get("/").text(), "a\n");

    // A reload reads changed pages.
    fs::write(&page, "<h1>Soon</h1>").unwrap();
    peer.process().signal(Signal::HUP);
    wait_until("the new page", || {
        RawClient::connect(peer.listener("none")).get("/").text() == "<h1>Soon</h1>"
    });
}

#[test]
fn a_replaced_response_leaves_the_connection_to_its_node_open() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let missing = folder.path().join("404.txt");
    fs::write(&missing, "not here\n").unwrap();
    let pages = format!("error_pages = {{ intercept = true, page = [{{ status = 404, file = {missing:?} }}] }}");
    let peer = Peer::start(&Settings::one("web", "http", [node.address()]).listener_line(pages));
    let response = |fields: &str, body: &str| format!("HTTP/1.1 404 Not Found\r\n{fields}\r\n\r\n{body}");
    node.set_behavior(
        "/counted",
        Behavior::raw(response("Content-Length: 4", "none"), Then::Keep),
    );
    node.set_behavior(
        "/chunked",
        Behavior::raw(
            response("Transfer-Encoding: chunked", "4\r\nnone\r\n0\r\n\r\n"),
            Then::Keep,
        ),
    );
    let long = "x".repeat(100_000);
    node.set_behavior(
        "/long",
        Behavior::raw(response("Content-Length: 100000", &long), Then::Keep),
    );
    let mut client = RawClient::connect(peer.listener("web"));
    for (path, connections) in [
        ("/counted", 1),
        ("/chunked", 1),
        ("/counted", 1),
        ("/long", 1),
        ("/counted", 2),
    ] {
        assert_eq!(client.get(path).text(), "not here\n", "{path}");
        assert_eq!(node.seen().connections, connections, "{path}");
    }
    assert_eq!(client.get("/").text(), "a\n");
}

#[test]
fn security_headers_do_not_replace_those_of_nodes_and_routes() {
    let node = TestNode::start("a");
    node.set_behavior(
        "/own",
        Behavior::raw(
            "HTTP/1.1 200 OK\r\nx-frame-options: ALLOWALL\r\nContent-Length: 0\r\n\r\n",
            Then::Keep,
        ),
    );
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let file = authority.issue_in_one(folder.path(), &["shop.example"]);
    let settings = Settings::one("web", "http", [node.address()])
        .listener_line("security_headers = \"basic\"")
        .serve("http", Pool::new("tls").unchecked().nodes([node.address()]))
        .listener_line("security_headers = \"basic\"")
        .over_tls(&file);
    let routes = r#"
        [[route]]
        name = "strict"
        when = { path = "/strict" }
        then = { security_headers = "strict", pool = "web" }

        [[route]]
        name = "off"
        when = { path = "/off" }
        then = { security_headers = "off", refuse = 403 }

        [[route]]
        name = "closed"
        when = { path = "/closed" }

        [route.then]
        refuse = 403
        answer_headers = { remove = ["Referrer-Policy"], set = { "X-Frame-Options" = "DENY" } }
        "#;
    let peer = Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[]);
    let mut web = RawClient::connect(peer.listener("web"));
    let fields = |response: &cluster_tests::raw::Response| {
        [
            "x-content-type-options",
            "x-frame-options",
            "referrer-policy",
            "content-security-policy",
            "strict-transport-security",
        ]
        .map(|name| response.head.all(name).collect::<Vec<_>>().join("|"))
    };
    let basic = ["nosniff", "SAMEORIGIN", "strict-origin-when-cross-origin", "", ""];
    assert_eq!(fields(&web.get("/")), basic);
    assert_eq!(
        fields(&web.get("/own")),
        ["nosniff", "ALLOWALL", "strict-origin-when-cross-origin", "", ""]
    );
    assert_eq!(fields(&web.get("/strict"))[1..3], ["DENY", "no-referrer"]);
    assert!(fields(&web.get("/strict"))[3].starts_with("default-src 'self'"));
    assert_eq!(
        fields(&web.get("/closed")),
        ["nosniff", "DENY", "", "", ""],
        "the headers of a route take precedence"
    );
    assert_eq!(fields(&web.get("/off")), [""; 5]);
    let mut tls = RawClient::connect_tls(peer.listener("tls"), &authority.client("shop.example"));
    assert_eq!(fields(&tls.get("/"))[4], "max-age=31536000");
}

#[test]
fn a_request_in_a_loop_of_peers_gets_508_when_it_comes_back_for_the_third_time() {
    let (first, second) = (ports::free(), ports::free());
    let peers = [(first, second), (second, first)].map(|(own, other)| {
        let mut settings = Settings::one("web", "http", [other]);
        settings.listeners[0].listen = own;
        Peer::start(&settings)
    });
    assert_eq!(RawClient::connect(first).get("/").status, 508);
    let requests = peers.each_ref().map(|peer| {
        let metrics = peer.get("/metrics").text();
        let of_listener = "evenkeel_listener_requests_total{listener=\"web\"} ";
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(of_listener).map(str::to_owned))
    });
    assert_eq!(requests, [Some("4.0".to_owned()), Some("3.0".to_owned())]);
}

#[test]
fn errors_in_listener_settings_name_the_allowed_values() {
    let folder = tempfile::tempdir().unwrap();
    let check = |name: &Path, lines: &str| {
        let settings = Settings::one("web", "http", []).listener_line(lines);
        let file = write_settings(name, &settings.evenkeel_toml());
        evenkeel(&["check", file.to_str().unwrap()], &[])
    };
    for (lines, key, allowed) in [
        ("access_log = { format = \"xml\" }", "access_log.format", "json"),
        (
            "access_log = { format = \"{cookies}\" }",
            "access_log.format",
            "is not a placeholder",
        ),
        (
            "access_log = { format = \"{header:Cookie}\" }",
            "access_log.format",
            "secret",
        ),
        ("access_log = { to = \"stderr\" }", "access_log.to", "stdout"),
        ("access_log = { sample = 0 }", "access_log.sample", "above 0"),
        ("access_log = { sample = 2 }", "access_log.sample", "at most 1"),
        (
            "access_log = { facility = \"local8\" , to = \"syslog\" }",
            "access_log.facility",
            "local7",
        ),
        (
            "access_log = { facility = \"local1\" }",
            "access_log.facility",
            "only syslog",
        ),
        ("access_log = { query = \"yes\" }", "access_log.query", "true or false"),
        ("access_log = { lines = 5 }", "lines", "sample"),
        (
            "compression = { algorithms = [\"deflate\"] }",
            "compression.algorithms",
            "zstd",
        ),
        (
            "compression = { algorithms = [] }",
            "compression.algorithms",
            "nothing would be compressed",
        ),
        ("compression = { types = [\"html\"] }", "compression.types", "text/"),
        ("compression = { level = 10 }", "compression.level", "1 to 9"),
        ("compression = { min_size = -1 }", "compression.min_size", "bytes"),
        ("security_headers = \"hard\"", "security_headers", "strict"),
        ("health_path = \"health\"", "health_path", "path"),
        ("error_pages = { }", "error_pages.page", "missing"),
        (
            "error_pages = { page = { status = 200, file = \"/a.html\" } }",
            "status",
            "400 to 599",
        ),
        (
            "error_pages = { page = { status = 500, file = \"/nowhere.html\" } }",
            "file",
            "no such file",
        ),
        (
            "error_pages = { page = { status = 500, file = \"/etc/hostname\" } }",
            "file",
            "content_type",
        ),
        ("protocol_of = 1", "protocol_of", "protocol"),
    ] {
        let printed = check(folder.path(), lines);
        assert!(!printed.status.success(), "{lines}");
        let output = format!("{}{}", printed.out, printed.err);
        assert!(output.contains(key) && output.contains(allowed), "{lines}: {output}");
    }
    let tcp = Settings::one("web", "tcp", []).listener_line("compression = { }");
    let file = write_settings(folder.path(), &tcp.evenkeel_toml());
    let output = evenkeel(&["check", file.to_str().unwrap()], &[]);
    assert!(
        output.err.contains("only with protocol = \"http\"") || output.out.contains("only with protocol = \"http\""),
        "{}",
        output.err
    );
}
