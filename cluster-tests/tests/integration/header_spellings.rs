//! Request headers that a node would read as another page, or as another header.

use cluster_tests::node::{SeenRequest, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;

fn start_peer(node: &TestNode, route_lines: &str) -> Peer {
    let settings = format!(
        r"
        api.listen = '127.0.0.1:0'
        listener = [
            {{ name = 'open', listen = '127.0.0.1:0', pool = 'web' }},
            {{ name = 'behind', listen = '127.0.0.1:0', pool = 'web', trusted_proxies = ['127.0.0.1'] }},
        ]
        pool = [{{ name = 'web', nodes = ['{}'] }}]

        [[route]]
        name = 'tool'
        when.path = '/tool'
        {route_lines}
        ",
        node.address()
    );
    Peer::start_file(&settings, &[])
}

fn send(peer: &Peer, listener: &str, path: &str, fields: &str) -> u16 {
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\n{fields}\r\n");
    let response = RawClient::connect(peer.listener(listener)).request(request);
    response.expect("the peer responds").status
}

fn last_request(node: &TestNode, path: &str) -> SeenRequest {
    let mut requests = node.seen().requests.into_iter();
    requests
        .rfind(|request| request.line.split(' ').nth(1) == Some(path))
        .expect("the node got the request")
}

#[test]
fn only_a_route_can_choose_another_page_at_the_node() {
    let node = TestNode::start("web");
    let peer = start_peer(&node, "then.request_headers.set.SCRIPT_NAME = '/tool'");
    let names = [
        "SCRIPT_NAME",
        "Script-Name",
        "X-Script-Name",
        "path_info",
        "Path.Info",
        "X-Original-URL",
        "x_original_url",
        "X-Rewrite-Url",
    ];
    let fields = names.map(|name| format!("{name}: /private\r\n")).concat() + "Client_Build: 7\r\n";

    for listener in ["open", "behind"] {
        assert_eq!(send(&peer, listener, "/docs", &fields), 200);
        let seen = last_request(&node, "/docs");
        assert_eq!(names.map(|name| seen.field(name)), [None; 8], "{listener}");
        assert_eq!(seen.field("client_build"), Some("7"));

        send(&peer, listener, "/tool", &fields);
        assert_eq!(last_request(&node, "/tool").field("script_name"), Some("/tool"));
    }
}

#[test]
fn a_route_can_pass_the_original_url_on_to_an_authorization_server() {
    let node = TestNode::start("web");
    let peer = start_peer(
        &node,
        "then.request_headers.set.X-Original-URL = '{header:x-original-url}'",
    );

    send(&peer, "behind", "/tool", "X-Original-URL: https://wiki.test/a\r\n");
    let seen = last_request(&node, "/tool");
    assert_eq!(seen.field("x-original-url"), Some("https://wiki.test/a"));
}

#[test]
fn an_underscore_does_not_replace_the_header_of_a_proxy_or_avoid_a_limit() {
    let node = TestNode::start("web");
    let peer = start_peer(&node, "then.rate_limit = { per = 'header:x-account', rate = '1/h' }");

    send(&peer, "behind", "/docs", "X_Staff_Id: 1\r\nX-Staff-Id: 52\r\n");
    let seen = last_request(&node, "/docs");
    assert_eq!([seen.field("x-staff-id"), seen.field("x_staff_id")], [Some("52"), None]);

    let with_decoy = |decoy| {
        send(
            &peer,
            "open",
            "/tool",
            &format!("X-Account: {decoy}\r\nX_Account: 9\r\n"),
        )
    };
    assert_eq!([1, 2].map(with_decoy), [200, 429]);
}
