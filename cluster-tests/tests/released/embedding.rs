//! Tests that a program that embeds a peer, written for a release, still compiles and works.
//!
//! The manual, the doc comments and `examples/` describe the library. Their programs are recorded for the release, and
//! have to compile. The documentation describes `config::load` and `start` without a program, so this file has one.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use cluster_tests::node::TestNode;
use cluster_tests::peer::write_settings;
use cluster_tests::ports;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use evenkeel::config::{
    self, DocumentFault, LoadedSettings, SettingsError, SettingsFlags, SettingsSources, ValueOrigin,
};
use evenkeel::{PeerStartError, StartError};
use serde_json::Value;
use tokio::runtime::Runtime;

#[allow(dead_code, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/cluster_in_one_process.rs"]
mod cluster_in_one_process;
#[allow(unused, unused_qualifications, clippy::all, clippy::disallowed_methods, clippy::needless_pass_by_value, clippy::print_stdout, clippy::print_stderr, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/doc_examples.rs"]
mod doc_examples;
#[allow(dead_code, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/failover_in_regions.rs"]
mod failover_in_regions;
#[allow(dead_code, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/first_service.rs"]
mod first_service;
#[allow(dead_code, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/grpc_client.rs"]
mod grpc_client;
#[allow(dead_code, clippy::print_stdout, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/manual.rs"]
mod manual;
#[allow(dead_code, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/mqtt_brokers.rs"]
mod mqtt_brokers;
#[allow(dead_code, reason = "the code only has to compile")]
#[rustfmt::skip]
#[path = "37a7f42d/shop.rs"]
mod shop;

/// Loads a settings file, with a flag and a variable.
fn load(folder: &Path, toml: &str) -> Result<LoadedSettings, SettingsError> {
    let flags = SettingsFlags {
        id: Some("embedded".to_owned()),
        data_dir: Some(folder.join("state").display().to_string()),
        ..SettingsFlags::default()
    };
    let mut sources = SettingsSources::of_process(Some(write_settings(folder, toml)), flags);
    sources.environment = [("EVENKEEL_PEER_REGION", "eu")].into_iter().collect();
    assert_eq!(sources.file(), Some(folder.join("evenkeel.toml").as_path()));
    config::load(&sources)
}

fn toml(listen: SocketAddr, api: SocketAddr, node: SocketAddr) -> String {
    format!(
        r#"
        [peer]
        announce = "0s"

        [api]
        listen = "{api}"

        [[listener]]
        name = "web"
        listen = "{listen}"
        pool = "web"

        [[pool]]
        name = "web"
        health = {{ type = "none" }}

        [[pool.node]]
        id = "web-1"
        address = "{node}"
        "#
    )
}

fn get_json(api: SocketAddr, path: &str) -> Value {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let response = RawClient::connect(api).request(request).expect("the API responds");
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    serde_json::from_slice(&response.body).expect("the API returns JSON")
}

#[test]
fn a_program_written_for_a_release_compiles_and_runs_a_peer() {
    let node = TestNode::start("web-1");
    let folder = tempfile::tempdir().unwrap();
    let listen = ports::free();

    let loaded = load(folder.path(), &toml(listen, ports::free(), node.address())).unwrap();
    assert_eq!((loaded.warnings.len(), loaded.files.len()), (0, 0));
    let id = loaded.values.iter().find(|value| value.key == "peer.id").unwrap();
    assert_eq!(id.value, "\"embedded\"");
    assert_eq!(id.origin, ValueOrigin::Flag { name: "--id" });

    let runtime = Runtime::new().unwrap();
    let peer = runtime.block_on(evenkeel::start(loaded.settings)).unwrap();
    assert_eq!((peer.id().as_str(), peer.region().as_str()), ("embedded", "eu"));
    assert_eq!(RawClient::connect(listen).get("/").text(), "web-1\n");
    let api = peer.api_address().unwrap();
    assert_eq!(get_json(api, "/api/v1/nodes")["items"][0]["id"], "web-1");

    assert!(runtime.block_on(peer.stop()), "no connection had to be closed");
    // A process that another test starts has the listening socket for a moment, too.
    wait_until("the API to end with the peer", || RawClient::try_connect(api).is_err());
}

#[test]
fn a_program_written_for_a_release_gets_the_causes_of_errors() {
    let folder = tempfile::tempdir().unwrap();
    let refused = load(folder.path(), "[peer]\nworkers = 0\n[[pool]]\nname = 'web'\n").unwrap_err();

    let [DocumentFault { origin, key, found, .. }] = refused.faults.faults.as_slice() else {
        panic!("{refused}");
    };
    assert!(
        matches!(origin, ValueOrigin::File { line: 2, path } if path.ends_with("evenkeel.toml")),
        "{origin}"
    );
    assert_eq!((key.as_str(), found.as_deref()), ("peer.workers", Some("0")));
    let warns_of_empty_pool = refused
        .warnings
        .iter()
        .any(|warning| warning.to_string().contains("web"));
    assert!(warns_of_empty_pool, "{:?}", refused.warnings);

    let node = TestNode::start("web-1");
    let runtime = Runtime::new().unwrap();
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other_program.local_addr().unwrap();
    let fail_to_start = |listen, api| {
        let loaded = load(folder.path(), &toml(listen, api, node.address())).unwrap();
        runtime.block_on(evenkeel::start(loaded.settings)).unwrap_err()
    };

    let error = fail_to_start(ports::free(), taken);
    assert!(matches!(error, StartError::Api { .. }), "{error}");
    let error = fail_to_start(taken, ports::free());
    assert!(matches!(error, StartError::Peer(PeerStartError::Bind(_))), "{error}");
}
