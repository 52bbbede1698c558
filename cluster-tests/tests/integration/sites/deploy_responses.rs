//! `evenkeel deploy` of a site with the default check, whose new version accepts connections in any case.

use std::time::Duration;
use std::{fs, thread};

use cluster_tests::node::{Behavior, TestNode};
use cluster_tests::peer::{CommandOutput, Peer, evenkeel};
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::{pause, wait_until};

use super::{output, start_one_peer};

/// Names its node in a file of the folder `$0`, and waits until the test has changed the node.
const SCRIPT: &str = r#"touch "$0/$EVENKEEL_PORT"; while [ -e "$0/$EVENKEEL_PORT" ]; do sleep 0.05; done"#;

/// Starts a peer with the site `a.test` at two nodes. `lines` follow the keys of that site.
fn start_site(lines: &str) -> (Vec<TestNode>, Peer) {
    let nodes = TestNode::start_many(2);
    let [first, second] = [0, 1].map(|position| nodes[position].address());
    let site = format!("[[site]]\nhost = 'a.test'\nhttps = false\nnodes = ['{first}', '{second}']");

    let peer = start_one_peer(&format!("{site}\n{lines}"));
    wait_until("the nodes", || {
        let counts = &peer.json("/api/v1/cluster")["nodes"];
        counts["usable"] == counts["total"]
    });
    (nodes, peer)
}

fn visit(peer: &Peer, host: &str, path: &str) -> Response {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
    RawClient::connect(peer.listener("web"))
        .request(request)
        .expect("a response")
}

/// Deploys a version that responds to `path` in this way. Returns the result, and the number of changed nodes.
fn deploy(
    peer: &Peer,
    nodes: &[TestNode],
    path: &str,
    behavior: &Behavior,
    has_visitors: bool,
) -> (CommandOutput, usize) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let api = peer.api().to_string();
    let folder_name = folder.path().display().to_string();
    let arguments = [
        "deploy",
        "a.test",
        "--check-timeout",
        "30s",
        "--api",
        &api,
        "--",
        "/bin/sh",
        "-c",
        SCRIPT,
        &folder_name,
    ];

    thread::scope(|scope| {
        let running = scope.spawn(|| evenkeel(&arguments, &[]));
        let mut changed = 0;
        while !running.is_finished() {
            for node in nodes {
                let file = folder.path().join(node.address().port().to_string());
                if file.exists() {
                    node.set_behavior(path, behavior.clone());
                    fs::remove_file(file).expect("the file exists");
                    changed += 1;
                }
            }
            if has_visitors {
                visit(peer, "a.test", path);
            }
            pause(Duration::from_millis(10));
        }
        (running.join().expect("the command runs"), changed)
    })
}

#[test]
fn without_visitors_a_broken_start_page_stops_the_deployment_at_its_first_node() {
    let (nodes, peer) = start_site("");

    let (result, changed) = deploy(&peer, &nodes, "/", &Behavior::status(500), false);

    assert!(result.err.contains("responds to GET / with status 500"), "{result:?}");
    assert_eq!((result.status.code(), changed), (Some(1), 1));
    assert_eq!(visit(&peer, "a.test", "/").status, 200);
    let mut requests = nodes.iter().flat_map(|node| node.seen().requests);
    assert!(requests.all(|request| request.field("host") == Some("a.test")));
}

#[test]
fn errors_of_visitors_stop_the_deployment_and_drain_the_node_again() {
    let (nodes, peer) = start_site("strategy = 'round_robin'");

    let (result, changed) = deploy(&peer, &nodes, "/cart", &Behavior::status(500), true);

    assert!(
        result.err.contains("of its first") && result.err.contains("stays drained"),
        "{result:?}"
    );
    assert_eq!((result.status.code(), changed), (Some(1), 1));
    wait_until("the drain", || output(&peer, "nodes").matches("draining").count() == 1);
}

#[test]
fn a_start_page_that_the_old_version_lacks_too_stops_no_deployment() {
    let (nodes, peer) = start_site("");
    for node in &nodes {
        node.set_behavior("/", Behavior::status(500));
    }

    let (result, changed) = deploy(&peer, &nodes, "/api", &Behavior::status(204), true);

    assert!(
        result.status.success() && result.err.contains("no start page that works"),
        "{result:?}"
    );
    assert_eq!(changed, 2);
}

#[test]
fn a_pool_of_another_protocol_gets_no_http_request() {
    let node = TestNode::start("queue");
    let listener = "[[listener]]\nname = 'queue'\nlisten = '127.0.0.1:0'\nprotocol = 'tcp'\npool = 'queue'";
    let peer = start_one_peer(&format!(
        "{listener}\n[[pool]]\nname = 'queue'\nnodes = ['{}']",
        node.address()
    ));

    output(&peer, "deploy queue --force -- /bin/true");

    assert_eq!(node.seen().requests_total, 0);
}

#[test]
fn a_deployment_purges_its_own_site_and_no_other() {
    let other = TestNode::start("other");
    let cache = "cache = { default = '1h' }";
    let (nodes, peer) = start_site(&format!(
        "{cache}\n[[site]]\nhost = 'b.test'\nhttps = false\nnodes = ['{}']\n{cache}",
        other.address()
    ));
    let visit_both = || ["a.test", "b.test"].map(|host| visit(&peer, host, "/page").status);
    assert_eq!(visit_both(), [200, 200]);
    other.set_behavior("/page", Behavior::status(410));

    let (result, _) = deploy(&peer, &nodes, "/page", &Behavior::status(410), false);

    assert!(result.status.success() && result.err.contains("purged"), "{result:?}");
    assert_eq!(visit_both(), [410, 200]);
}
