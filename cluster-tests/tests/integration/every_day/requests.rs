//! `evenkeel requests` names the cause of requests that were made before anybody looked.

use cluster_tests::binary;
use cluster_tests::certificates::Authority;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::process::Spawn;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{PORTS, get, output, run, start_three_peers};

#[test]
fn any_peer_names_the_cause_of_a_crash_a_slow_node_a_limit_and_a_login() {
    let nodes = TestNode::start_many(2);
    for node in &nodes {
        node.set_behavior("/crash?token=secret", Behavior::raw("", Then::Reset));
        node.set_behavior(
            "/cut",
            Behavior::raw("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf", Then::Close),
        );
        node.set_behavior("/slow", Behavior::delayed(2_300));
        node.set_behavior("/error", Behavior::status(500));
    }
    let (_cluster, peers) = start_three_peers(&format!(
        r"
        [alerts]
        response_ms = 2000

        [[pool]]
        name = 'shop'
        avoid_silent_nodes = false
        node = [{{ id = 'shop-1', address = '{}' }}, {{ id = 'shop-2', address = '{}' }}]

        [[site]]
        host = 'shop.test'
        pool = 'shop'
        https = true

        [[site.path]]
        path = '/search'
        rate_limit = {{ rate = '1/h', burst = 1 }}

        [[site.path]]
        path = '/admin'
        login = {{ users = ['ada'] }}
        ",
        nodes[0].address(),
        nodes[1].address()
    ));
    let [first, second] = [0, 1].map(|peer| peers[peer].listener("web"));
    let crash = get(
        first,
        "shop.test/crash?token=secret",
        "X-Forwarded-For: 203.0.113.7\r\n",
    );
    let id = crash.field("evenkeel-request-id").unwrap();
    assert_eq!(
        (crash.status, crash.text().lines().last()),
        (502, Some(&*format!("Request id: {id}")))
    );
    assert_eq!(get(second, "shop.test/slow", "").status, 200);
    assert_eq!(get(second, "shop.test/error", "").status, 500);
    assert!(
        RawClient::connect(first)
            .request("GET /cut HTTP/1.1\r\nHost: shop.test\r\nX-Forwarded-Proto: https\r\n\r\n")
            .is_err()
    );
    assert_eq!(
        get(first, "shop.test/admin", "Authorization: Basic YWRhOndyb25n\r\n").status,
        401
    );
    assert_eq!(get(first, "shop.test/good", "").status, 200);
    let mut flood = RawClient::connect(first);
    for number in 0..2_500 {
        let request = format!("GET /search/{number} HTTP/1.1\r\nHost: shop.test\r\nX-Forwarded-Proto: https\r\n\r\n");
        assert_eq!(flood.request(request).unwrap().status == 429, number > 0);
    }

    let text = output(&peers[2], "requests");
    for expected in [
        "  502  GET shop.test/crash  ",
        "\n  node shop-1: the connection to the upstream server was lost",
        "\n  node shop-2: the connection to the upstream server was lost",
        "\n  the response was slow (route shop.test",
        "\n  the node responded with an error",
        "  200  GET shop.test/cut  ",
        "\n  too many requests (route shop.test_search__rate_limit",
        "\n  wrong user name or password (route shop.test_admin__login",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert!(!text.contains("secret") && !text.contains("/good"), "{text}");
    let list = |filter: &str| -> Value {
        serde_json::from_str(&output(&peers[2], &format!("requests --json {filter}"))).unwrap()
    };
    let paths = |filter: &str| {
        Value::from_iter(
            list(filter)["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|of| of["path"].clone()),
        )
    };
    assert_eq!(paths(id), json!(["/crash"]));
    assert_eq!(paths("--client 203.0.113.0/24"), json!(["/crash"]));
    assert_eq!(paths("--site SHOP.test --status 5xx"), json!(["/error", "/crash"]));
    assert_eq!(paths("--site wiki.test"), json!([]));
    assert!(output(&peers[2], "requests --site shop.tset").contains("Check the filter"));
    let slow = &list("--status 200")["items"][1];
    assert!(
        slow["peer"] == "p2" && slow["attempts"][0]["wait_ms"].as_f64() >= Some(2_250.0),
        "{slow}"
    );
    assert!(run(&peers[2], "requests --status 50x").err.contains("5xx"));

    let counters = peers[2].json("/api/v1/requests/counters")["items"].clone();
    let of_site = |peer: usize| {
        json!([
            counters[peer]["sites"]["shop.test"],
            counters[peer]["site_errors"]["shop.test"]
        ])
    };
    assert_eq!([of_site(0), of_site(1)], [json!([2_504, 2]), json!([2, 1])]);
}

#[test]
fn each_new_request_is_followed_once_and_stays_text() {
    let (_cluster, peers) = start_three_peers("");
    let spawn = Spawn::new("requests", &binary::evenkeel(), Signal::KILL);
    let to = peers[0].listener("web");
    assert_eq!(get(to, "shop.test/earlier", "").status, 404);
    let mut follower = spawn
        .args(["requests", "--follow", "--api", &peers[1].api().to_string()])
        .start(tempfile::tempdir().unwrap());
    let mut wait_for =
        |text: &str| follower.wait_log(text, WAIT_TIMEOUT, |log| log.contains(text).then(|| log.to_owned()));
    wait_for("/earlier");
    // Terminals take U+009B for the start of a command. Heads with ESC are refused before they are read.
    for path in ["<script>alert(1)</script>", "\u{9b}2J", "\u{1b}[2J"] {
        assert!(get(to, &format!("shop.test/{path}"), "User-Agent: <script>\r\n").status >= 400);
    }
    wait_for("(unreadable)");
    get(to, "shop.test/last", "");
    let log = wait_for("/last");
    assert!(
        log.matches("  id ").count() == 5 && !log.contains(['\u{1b}', '\u{9b}']),
        "{log}"
    );
    wait_until("the page", || peers[2].get("/ui/requests").text().contains("/last"));
    let page = peers[2].get("/ui/requests").text();
    assert!(
        page.contains("/&lt;script&gt;alert(1)") && !page.contains("<script>"),
        "{page}"
    );
}

#[test]
fn failed_handshakes_are_listed_with_their_site_and_cause() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start("a");
    let address = node.address();
    let authority = Authority::new();
    let (certificate, key) = authority.issue_to(folder.path(), "wiki", &["wiki.test"]);
    let settings = format!(
        r"{PORTS}
        [[listener]]
        name = 'https'
        listen = '127.0.0.1:0'
        tls.certificates = [{{ certificate_file = {certificate:?}, key_file = {key:?} }}]

        [[site]]
        host = ['shop.test', '*.shop.test']
        nodes = ['{address}']
        "
    );
    let peer = Peer::start_file(&settings, &[]);
    let to = peer.listener("https");

    // Neither a TCP health check nor a successful handshake is listed.
    drop(RawClient::connect(to));
    let _served = RawClient::connect_tls(to, &authority.client("wiki.test"));
    assert!(RawClient::try_connect_tls(to, &authority.client("www.shop.test")).is_err());
    assert!(RawClient::try_connect_tls(to, &Authority::named("other").client("wiki.test")).is_err());
    assert!(RawClient::connect(to).request("GET / HTTP/1.1\r\n\r\n").is_err());
    wait_until("all failures", || {
        output(&peer, "requests").matches("  TLS ").count() >= 3
    });

    let text = output(&peer, "requests");
    assert_eq!(text.matches("handshake at listener https failed").count(), 3, "{text}");
    assert!(text.contains("it may use plain HTTP"), "{text}");
    assert!(
        output(&peer, "requests --site wiki.test").contains("does not trust the issuer"),
        "{text}"
    );

    let of_site = output(&peer, "requests --site shop.test");
    assert!(of_site.contains("  TLS www.shop.test  "), "{text}");
    assert!(of_site.contains("no certificate has this name"), "{text}");
}

#[test]
fn a_node_that_expects_tls_is_told_from_one_that_crashes() {
    let node = TestNode::start("a");
    node.set_behavior("/close", Behavior::raw("", Then::Close));
    node.set_behavior("/alert", Behavior::raw("\x15\x03\x03\x00\x02\x02\x32", Then::Close));
    let site = format!("[[site]]\nhost = 'shop.test'\nnodes = ['{}']", node.address());
    let peer = Peer::start_file(&format!("{PORTS}{site}"), &[]);
    let describe = |place: &str| {
        let response = get(peer.listener("web"), place, "");
        assert!(response.status == 502 && !response.text().contains("TLS"));
        let id = response.field("evenkeel-request-id").unwrap();
        output(&peer, &format!("requests {id}"))
    };

    assert!(describe("shop.test/close").contains("was lost; if the node expects TLS, write https://"));
    assert_eq!(get(peer.listener("web"), "shop.test/", "").status, 200);
    assert!(!describe("shop.test/close").contains("TLS"));
    assert!(describe("shop.test/alert").contains(": the node expects TLS; write https://"));
}

#[test]
fn explain_refuses_a_body_over_the_limit_of_its_route_or_pool() {
    let catalog = r"
        [[pool]]
        name = 'web'
        max_body = 10

        [[route]]
        name = 'upload'
        when.path = '/upload'
        then = { pool = 'web', max_body = 20 }
        ";
    let peer = Peer::start_file(&format!("{PORTS}pool = 'web'{catalog}"), &[]);

    for (path, length, is_refused) in [
        ("", 10, false),
        ("", 11, true),
        ("upload", 20, false),
        ("upload", 21, true),
    ] {
        let text = peer.explain(&format!(
            "http://shop.test/{path} --header Content-Length:{length} --json"
        ));
        assert_eq!(text.contains(r#""status":413"#), is_refused, "{text}");
    }
}
