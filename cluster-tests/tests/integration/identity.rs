//! Addresses that move from one node to another: requests for one node never reach the other.

use std::net::{Ipv4Addr, SocketAddr};

use cluster_tests::dns::NameServer;
use cluster_tests::node::{Behavior, TestNode, Then};
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::wait_until;

/// One route to each of the two nodes, without a fallback to other nodes.
const ROUTES: &str = "
[[route]]
name = \"french\"
when = { path = \"/fr\" }
then = { node = \"exits-1\", strict = true }
[[route]]
name = \"german\"
when = { path = \"/de\" }
then = { node = \"exits-2\", strict = true }
";

/// Requests `path`, and returns the status and the name of the server that responded.
fn get(peer: &Peer, path: &str) -> (u16, String) {
    let response = RawClient::connect(peer.listener("exits")).get(path);
    (response.status, response.text().trim().to_owned())
}

fn is_from(peer: &Peer, path: &str, server: &str) -> bool {
    get(peer, path) == (200, server.to_owned())
}

#[test]
#[ignore = "system: needs root"]
fn a_node_with_a_stale_dns_address_gets_no_requests() {
    let dns = NameServer::start();
    let (one, other) = (Ipv4Addr::new(127, 0, 0, 1), Ipv4Addr::new(127, 0, 0, 2));
    let paris = TestNode::start("paris");
    let port = paris.address().port();
    let _berlin = TestNode::start_at("berlin", SocketAddr::from((other, port)));
    // The peer caches the address of the French node for a minute.
    dns.set("fr.test", one, 60);
    dns.set("de.test", other, 1);
    let pool = Pool::new("exits").checked_fast();
    let pool = pool
        .node(&format!("fr.test:{port}"), &[])
        .node(&format!("de.test:{port}"), &[]);
    let peer = dns.start_peer(&format!(
        "{}{ROUTES}",
        Settings::default().serve("http", pool).evenkeel_toml()
    ));
    wait_until("both nodes to respond", || {
        is_from(&peer, "/fr", "paris") && is_from(&peer, "/de", "berlin")
    });

    // The servers swap their addresses, but DNS has only the new address of the German node.
    dns.set("de.test", one, 1);
    wait_until("the German node to respond at its new address", || {
        is_from(&peer, "/de", "paris")
    });
    wait_until("requests to the French node to fail", || get(&peer, "/fr").0 == 503);
    let observations = peer.json("/api/v1/nodes/exits-1/observations").to_string();
    assert!(observations.contains("is now that of node"), "{observations}");
    for _ in 0..20 {
        assert_eq!(get(&peer, "/fr").0, 503);
    }

    // The peer uses the new address before the old one expires.
    dns.set("fr.test", other, 60);
    wait_until("the French node to respond at its new address", || {
        is_from(&peer, "/fr", "berlin")
    });
    assert!(is_from(&peer, "/de", "paris"));
}

/// Makes a server respond to health checks with the ID of `node`.
fn identify(server: &TestNode, node: &str) {
    let response = format!("HTTP/1.1 200 OK\r\nX-Node: {node}\r\nContent-Length: 0\r\n\r\n");
    server.set_behavior("/health", Behavior::raw(response, Then::Keep));
}

/// The catalog stores the addresses of nodes that a command started. After a restart of their machine, the addresses
/// may belong to other servers.
#[test]
fn a_server_that_identifies_as_another_node_gets_no_requests() {
    let (paris, berlin) = (TestNode::start("paris"), TestNode::start("berlin"));
    identify(&paris, "exits-1");
    identify(&berlin, "exits-2");
    let health =
        "{ type = \"http\", path = \"/health\", header = \"x-node: {node}\", interval = \"100ms\", fall = 255 }";
    let pool = Pool::new("exits")
        .checked(health)
        .nodes([paris.address(), berlin.address()]);
    let toml = format!("{}{ROUTES}", Settings::default().serve("http", pool).evenkeel_toml());
    let peer = Peer::start_file(&toml, &[]);
    wait_until("both nodes to respond", || {
        is_from(&peer, "/fr", "paris") && is_from(&peer, "/de", "berlin")
    });

    identify(&paris, "exits-2");
    identify(&berlin, "exits-1");
    let verdict = |peer: &Peer, node: &str| peer.json(&format!("/api/v1/nodes/{node}"))["state"]["verdict"].clone();
    let are_down = |peer: &Peer| ["exits-1", "exits-2"].iter().all(|node| verdict(peer, node) == "down");
    wait_until("both nodes to be down", || are_down(&peer));
    assert_eq!((get(&peer, "/fr").0, get(&peer, "/de").0), (503, 503));
    drop(peer);

    let peer = Peer::start_file(&toml, &[]);
    assert_eq!((get(&peer, "/fr").0, get(&peer, "/de").0), (503, 503));
    wait_until("both nodes to be down after the restart", || are_down(&peer));

    identify(&paris, "exits-1");
    identify(&berlin, "exits-2");
    wait_until("both nodes to respond", || {
        is_from(&peer, "/fr", "paris") && is_from(&peer, "/de", "berlin")
    });
}
