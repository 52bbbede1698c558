//! What nodes and clients get from a site, and what `apply` says about it.

use cluster_tests::node::{SeenRequest, TestNode};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};

use super::{apply, output, start_one_peer};

/// Returns the first request for a target that has reached a node.
fn wait_for_request(node: &TestNode, target: &str) -> SeenRequest {
    let line = format!("GET {target} HTTP/1.1");
    wait_for(target, WAIT_TIMEOUT, || {
        node.seen().requests.into_iter().find(|request| request.line == line)
    })
    .0
}

#[test]
fn the_check_of_a_site_looks_like_its_requests_unless_keys_are_written() {
    let node = TestNode::start("app");
    let address = node.address().to_string();
    let written = ", host = 'inner.test', request_headers.X-Forwarded-Proto = 'wss'";
    let cases = [
        (
            "host = ['*.a.test', 'a.test', 'b.test']\nhttps = true",
            "",
            "a.test",
            Some("https"),
        ),
        ("host = '*.c.test'", "", address.as_str(), Some("http")),
        ("host = 'd.test'\nhttps = true", written, "inner.test", Some("wss")),
        (
            "host = 'e.test'\nrequest_headers.set.X-Forwarded-Proto = 'https'",
            "",
            "e.test",
            Some("https"),
        ),
        (
            "host = 'f.test'\nhttps = true\n[[site.path]]\npath = '/v2'",
            "",
            "f.test",
            Some("https"),
        ),
        (
            "host = 'g.test'\nhttps = true\nhealth_like_requests = false",
            "",
            address.as_str(),
            None,
        ),
    ];

    let mut catalog = String::new();
    for (number, (site, check, ..)) in cases.iter().enumerate() {
        let health = format!("[{{ type = 'tcp' }}, {{ type = 'http', path = '/ready-{number}'{check} }}]");
        catalog += &format!(
            r"
            [[site]]
            {site}
            nodes = ['{address}']
            health = {health}
            "
        );
    }
    let _peer = start_one_peer(&catalog);

    for (number, (site, _, host, scheme)) in cases.into_iter().enumerate() {
        let check = wait_for_request(&node, &format!("/ready-{number}"));
        assert_eq!(
            (check.field("host"), check.field("x-forwarded-proto")),
            (Some(host), scheme),
            "{site}"
        );
    }
}

#[test]
fn apply_announces_changed_checks_and_never_shows_their_headers() {
    let node = TestNode::start("app");
    let site = format!(
        r"
        [[site]]
        host = 'a.test'
        nodes = ['{}']
        health.type = 'http'
        ",
        node.address()
    );
    let peer = start_one_peer(&format!("{site}health_like_requests = false"));

    let changed = apply(&peer, &site);
    assert!(
        changed.contains("write health_like_requests = false") && changed.contains("Saved as"),
        "{changed}"
    );
    assert_eq!(apply(&peer, &site), "No changes: the catalog matches the file\n");

    let added = apply(
        &peer,
        &format!("{site}health.path = '/deep'\nhealth.request_headers.X-Key = 'sesame'"),
    );
    assert!(
        added.contains("request_headers.X-Key") && !added.contains("sesame"),
        "{added}"
    );
    assert_eq!(wait_for_request(&node, "/deep").field("x-key"), Some("sesame"));

    for headers in [
        "'sesame'",
        "{ Host = 'sesame' }",
        "{ TE = 'sesame' }",
        r#"{ A = "sesame\r\nB: c" }"#,
    ] {
        let refused = apply(&peer, &format!("{site}health.request_headers = {headers}"));
        assert!(refused.contains("wrong:") && !refused.contains("sesame"), "{refused}");
    }
}

#[test]
fn apply_reads_the_standard_input_and_names_it_in_errors() {
    let peer = start_one_peer("");

    assert!(apply(&peer, "[[pool]]\nname = 'piped'").contains("Saved as"));
    assert!(apply(&peer, "").contains("it is empty"));
    let error = apply(&peer, "\n[[pol]]");
    assert!(error.contains("standard input") && error.contains("line 2"), "{error}");

    assert_eq!(peer.json("/api/v1/catalog")["desired"]["pool"][0]["name"], "piped");
}

#[test]
fn the_redirect_to_https_has_the_port_of_the_site() {
    let peer = start_one_peer(
        r"
        [[site]]
        host = 'a.test'
        https = true
        https_port = 9443
        nodes = ['127.0.0.1:9']
        ",
    );

    let request = "GET /cart?item=7 HTTP/1.1\r\nHost: a.test:9080\r\n\r\n";
    let response = RawClient::connect(peer.listener("web")).request(request).unwrap();

    assert_eq!(response.field("location"), Some("https://a.test:9443/cart?item=7"));
}

#[test]
fn a_path_without_its_last_slash_is_rewritten_unless_that_avoids_a_route() {
    let node = TestNode::start("app");
    let peer = start_one_peer(&format!(
        r"
        [[site]]
        host = 'a.test'
        nodes = ['{}']

        [[site.path]]
        path = '/wiki'
        rewrite = {{ prefix = '/wiki/', to = '/wiki/en/' }}

        [[site.path]]
        path = '/ops'
        rewrite = {{ prefix = '/ops/', to = '/secret/' }}

        [[route]]
        name = 'closed'
        when.path = '/ops/*'
        then.refuse = 403
        ",
        node.address()
    ));
    wait_until("the node", || peer.json("/api/v1/cluster")["nodes"]["usable"] == 1);

    for (sent, received) in [
        ("/wiki", "/wiki/en/"),
        ("/wiki?page=2", "/wiki/en/?page=2"),
        ("/wiki/start", "/wiki/en/start"),
        ("/wikis", "/wikis"),
        ("/ops", "/ops"),
    ] {
        RawClient::connect(peer.listener("web"))
            .request(format!("GET {sent} HTTP/1.1\r\nHost: a.test\r\n\r\n"))
            .unwrap();
        assert_eq!(
            node.seen().requests.back().unwrap().line,
            format!("GET {received} HTTP/1.1")
        );
    }
}

#[test]
fn apply_says_what_a_new_first_host_ends() {
    let site = |hosts: &str| {
        format!(
            r"
            [[site]]
            host = [{hosts}]
            nodes = ['127.0.0.1:9', '127.0.0.2:9']
            "
        )
    };
    let peer = start_one_peer(&site("'a.test', 'b.test', 'c.test'"));
    output(&peer, "drain 127.0.0.2:9 --no-wait");

    let same_name = apply(&peer, &site("'a.test', 'c.test', 'b.test'"));
    assert!(
        same_name.contains("Saved as") && !same_name.contains("warning"),
        "{same_name}"
    );

    let renamed = apply(&peer, &site("'c.test', 'a.test'"));
    assert!(
        renamed.contains("warning: site \"a.test\" becomes \"c.test\""),
        "{renamed}"
    );
    assert!(
        renamed.contains("warning: the drain of node \"a.test-127.0.0.2-9\" ends"),
        "{renamed}"
    );
    assert_eq!(renamed.matches("warning: new node").count(), 2, "{renamed}");
    assert_eq!(renamed.matches("warning").count(), 4, "{renamed}");
}
