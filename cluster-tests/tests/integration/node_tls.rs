//! TLS to nodes: a pool names a TLS profile, which each peer defines in its own settings file.

use std::path::Path;
use std::process::Command;

use cluster_tests::certificates::{Authority, server_of_files};
use cluster_tests::grpc::Grpc;
use cluster_tests::need;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, write_settings};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::wait::wait_until;

/// A health check that marks a node down two seconds after its first failure. Requests reach the node until then.
const HEALTH: &str = "{ type = \"http\", path = \"/health\", interval = \"1s\", timeout = \"5s\", rise = 1, fall = 3 }";

/// Returns settings with a pool `web` that uses the TLS profile `inner`, followed by `lines`.
fn settings(node: &TestNode, lines: &str) -> String {
    let pool = Pool::new("web")
        .checked(HEALTH)
        .line("tls = \"inner\"")
        .line("retries = 0")
        .nodes([node.address()]);
    format!("{}{lines}", Settings::default().serve("http", pool).evenkeel_toml())
}

fn status(peer: &Peer) -> u16 {
    RawClient::connect(peer.listener("web")).get("/").status
}

#[test]
fn changes_of_a_tls_profile_apply_to_connections_to_nodes() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
    // The node has a certificate for `db.test` and requires client certificates.
    let node = TestNode::start_tls("a", &authority.server_asking_clients(&["db.test"]));
    let ca = authority.write(folder.path());
    let (certificate, key) = authority.issue_to(folder.path(), "client", &["client.test"]);
    let profile = |ca: &Path, server_name: &str| {
        format!(
            r#"
            [[tls]]
            name = "inner"
            ca_file = {ca:?}
            certificate_file = {certificate:?}
            key_file = {key:?}
            server_name = "{server_name}"
            "#
        )
    };
    let mut peer = Peer::start_file(&settings(&node, &profile(&ca, "db.test")), &[]);
    wait_until("a successful health check over TLS", || {
        peer.json("/api/v1/nodes/web-1")["state"]["verdict"] == "up"
    });
    assert_eq!(status(&peer), 200);

    // After a change of the server name or the authority, the peer must not reuse open connections.
    write_settings(peer.process().folder(), &settings(&node, &profile(&ca, "other.test")));
    wait_until("requests with the wrong server name to fail", || status(&peer) == 502);
    write_settings(peer.process().folder(), &settings(&node, &profile(&ca, "db.test")));
    wait_until("requests with the right server name to succeed", || {
        status(&peer) == 200
    });
    let other_ca = folder.path().join("stranger.pem");
    std::fs::write(&other_ca, Authority::new().pem()).expect("a file");
    write_settings(
        peer.process().folder(),
        &settings(&node, &profile(&other_ca, "db.test")),
    );
    wait_until("requests with the wrong authority to fail", || status(&peer) == 502);
    wait_until("health checks with the wrong authority to fail", || {
        peer.json("/api/v1/nodes/web-1")["state"]["verdict"] == "down"
    });
    // Only the content of the authority file changes, not the settings.
    std::fs::write(&other_ca, authority.pem()).expect("a file");
    wait_until("requests with the right authority to succeed", || status(&peer) == 200);
}

#[test]
fn a_peer_without_the_tls_profile_sends_nothing_to_nodes() {
    let node = TestNode::start("a");
    let file = settings(
        &node,
        r#"
        [cluster]
        listen = "127.0.0.1:0"
        preset = "local"
        "#,
    );
    let peer = Peer::start_file(&file, &[]);
    assert_eq!(status(&peer), 503);
    let health = peer.json("/api/health/detailed");
    let reasons = health["reasons"].as_array().expect("a list");
    assert!(
        reasons.iter().any(|reason| reason["code"] == "pool_without_tls"),
        "{health}"
    );
    wait_until("a warning in the log", || {
        peer.log().contains("does not use the nodes of the pool")
    });
    wait_until("a health check to report the missing profile", || {
        peer.get("/api/v1/nodes/web-1/observations").text().contains("[[tls]]")
    });
    let seen = node.seen();
    assert_eq!(
        (seen.connections, seen.checks),
        (0, 0),
        "no connection without TLS was opened"
    );
}

#[test]
#[ignore = "system: needs openssl"]
fn the_suggested_openssl_command_creates_a_certificate_that_can_be_trusted() {
    need::program("openssl");
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
    let ca = authority.write(folder.path());
    let start = |node: &TestNode, ca: &Path| {
        let profile = format!(
            r#"
            [[tls]]
            name = "inner"
            ca_file = {ca:?}
            server_name = "db.test"
            "#
        );
        Peer::start_file(&settings(node, &profile), &[])
    };
    let observations = |peer: &Peer| peer.get("/api/v1/nodes/web-1/observations").text();
    let old = TestNode::start_tls("old", &authority.server(&["old.test"]));
    let peer = start(&old, &ca);
    wait_until("a health check to suggest the command", || {
        observations(&peer).contains("`openssl req ")
    });
    let printed = observations(&peer);
    let command = printed.split('`').nth(1).expect("a command between backticks");

    // Running the command twice creates two certificates for one name. The peer trusts only the one in its settings.
    let [trusted_folder, other_folder] = ["named", "other"].map(|name| {
        let folder = folder.path().join(name);
        std::fs::create_dir(&folder).expect("a folder");
        let output = Command::new("sh")
            .args(["-c", command])
            .current_dir(&folder)
            .output()
            .expect("a shell runs");
        assert!(output.status.success(), "{command}: {output:?}");
        folder
    });
    let serve = |folder: &Path| {
        TestNode::start_tls(
            "new",
            &server_of_files(&folder.join("new.pem"), &folder.join("new.key")),
        )
    };
    let (trusted, untrusted) = (serve(&trusted_folder), serve(&other_folder));
    let peer = start(&trusted, &trusted_folder.join("new.pem"));
    wait_until("a response from the node", || status(&peer) == 200);
    let peer = start(&untrusted, &trusted_folder.join("new.pem"));
    wait_until("a health check to reject the other certificate", || {
        observations(&peer).contains("UnknownIssuer")
    });
    assert_ne!(status(&peer), 200);
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_tcp_listener_forwards_grpc_calls_to_nodes_with_tls() {
    let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
    let (certificate, key) = authority.issue_to(folder.path(), "grpc", &["127.0.0.1"]);
    let server = Grpc::start(Some((&certificate, &key)));
    let pool = |name: &str| Pool::new(name).checked("{ type = \"grpc\", interval = \"100ms\", rise = 1 }");
    let calls = pool("shop").line("tls = \"inner\"").nodes([server.address()]);
    let profile = format!(
        r#"
        [[tls]]
        name = "inner"
        ca_file = {:?}
        "#,
        authority.write(folder.path())
    );
    let peer = Peer::start_file(
        &(Settings::default().serve("tcp", calls).evenkeel_toml() + &profile),
        &[],
    );

    // The health checks of another peer are gRPC calls without TLS.
    let client = Peer::start(&Settings::default().serve("tcp", pool("front").nodes([peer.listener("shop")])));
    wait_until("a response to a gRPC call", || {
        client.json("/api/v1/nodes/front-1")["state"]["verdict"] == "up"
    });
}
