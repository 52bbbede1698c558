//! Tests that a program that embeds a peer, written for a release, still compiles and works.
//!
//! The front page of the crate and `examples/` describe the library. Their programs are recorded for each release;
//! 712bda5 described `start` and `config::load` only, and the program in this file uses them by the names of that time.
//! 873e26b1 has the same programs as 2723688d. Only e8904392 has code in its manual.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Instant;

use cluster_tests::node::TestNode;
use cluster_tests::peer::write_settings;
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use evenkeel::api::{BoundApi, Listen};
use evenkeel::config::{
    self, Environment, Fault, Faults, Flags, Loaded, Machine, Origin, Refused, Setting, Settings, Sources, StateFolder,
    Warning,
};
use evenkeel::peer::supervise::AddError;
use evenkeel::peer::{self, BoundListener, Handles, NotReady, Peer};
use evenkeel::{Running, StartError};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The programs on the front page of the documentation of each release, with their tests.
#[rustfmt::skip]
#[path = "2723688d/snippets/tests.rs"]
mod snippets_2723688d;

// The complete programs of `examples/`. They only have to compile.
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "2723688d/cluster_in_one_process.rs"]
mod cluster_in_one_process_2723688d;
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "2723688d/embed_peer.rs"]
mod embed_peer_2723688d;
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "2723688d/mqtt_brokers.rs"]
mod mqtt_brokers_2723688d;

#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "e8904392/cluster_in_one_process.rs"]
mod cluster_in_one_process_e8904392;
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "e8904392/first_service.rs"]
mod first_service_e8904392;
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "e8904392/grpc_client.rs"]
mod grpc_client_e8904392;
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "e8904392/mqtt_brokers.rs"]
mod mqtt_brokers_e8904392;
#[allow(dead_code, reason = "nothing calls its main function")]
#[rustfmt::skip]
#[path = "e8904392/shop.rs"]
mod shop_e8904392;

#[allow(dead_code, reason = "the fragments only have to compile")]
#[rustfmt::skip]
#[path = "e8904392/manual.rs"]
mod manual_e8904392;

/// Returns the sources of the settings: a file, a variable, a flag, and a data folder.
fn sources(folder: &Path, file: PathBuf) -> Sources {
    let flags = Flags {
        id: Some("embedded".to_owned()),
        ..Flags::default()
    };
    let mut sources = Sources::of_process(Some(file), flags);
    sources.environment = [("EVENKEEL_PEER_REGION", "eu")].into_iter().collect::<Environment>();
    sources.machine = Machine {
        state: StateFolder::Own(folder.join("state")),
        ..Machine::default()
    };
    assert_eq!(sources.file(), Some(folder.join("evenkeel.toml").as_path()));
    sources
}

fn load(folder: &Path, toml: &str) -> Result<Loaded, Refused> {
    let file = write_settings(folder, toml);
    config::load(&sources(folder, file))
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

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// Returns the cause of a failed start, as a program would find it.
fn cause(error: &StartError) -> &'static str {
    fn shown(error: &dyn std::error::Error) {
        assert!(!error.to_string().is_empty());
    }
    if let StartError::Api { address, error } = error {
        let (address, error): (&Listen, &io::Error) = (address, error);
        shown(error);
        let is_socket = matches!(address, Listen::Unix(_));
        return if is_socket {
            "the socket of the API"
        } else {
            "the address of the API"
        };
    }
    if let StartError::Thread(error) = error {
        let error: &io::Error = error;
        shown(error);
        return "a thread";
    }
    if let StartError::Child(error) = error {
        let error: &AddError = error;
        shown(error);
        return if matches!(error, AddError::NotStarted { .. }) {
            "a part"
        } else {
            "the peer is stopping"
        };
    }
    if let StartError::Peer(error) = error {
        let error: &peer::StartError = error;
        shown(error);
        let causes = [
            (matches!(error, peer::StartError::Bind(_)), "the address of a listener"),
            (matches!(error, peer::StartError::Tls(_)), "TLS"),
            (matches!(error, peer::StartError::Thread(_)), "a thread"),
            (matches!(error, peer::StartError::Link(_)), "the address of the cluster"),
            (matches!(error, peer::StartError::Traces(_)), "traces"),
            (matches!(error, peer::StartError::Folder(_)), "the data folder"),
            (matches!(error, peer::StartError::NoRandom), "random numbers"),
            (matches!(error, peer::StartError::Child(_)), "a part"),
            (matches!(error, peer::StartError::Supervisor(_)), "the supervisor"),
        ];
        return causes
            .iter()
            .find(|(holds, _)| *holds)
            .map_or("another cause", |(_, cause)| cause);
    }
    "another cause"
}

/// Returns "ready" if the peer accepts traffic, and the reason otherwise.
fn readiness(handles: &Handles) -> &'static str {
    let Err(why) = handles.ready() else { return "ready" };
    let is_its_own_end = [NotReady::Starting, NotReady::Draining].contains(&why);
    if is_its_own_end || why == NotReady::PartGivenUp {
        why.name()
    } else {
        "another cause"
    }
}

fn get_json(api: SocketAddr, path: &str) -> Value {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    let response = RawClient::connect(api).request(request).expect("the API responds");
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    serde_json::from_slice(&response.body).expect("the API returns JSON")
}

#[test]
fn a_program_written_for_a_release_compiles_and_runs_a_peer() {
    let (node, folder) = (
        TestNode::start("web-1"),
        tempfile::tempdir().expect("a temporary folder"),
    );
    let loaded: Loaded =
        load(folder.path(), &toml(free_address(), free_address(), node.address())).expect("settings without a fault");
    let Loaded {
        settings,
        warnings,
        values,
        files,
        ..
    } = loaded;
    assert_eq!((warnings.as_slice(), files.len()), (&[] as &[Warning], 0));
    let id = values
        .iter()
        .find(|value| value.key == "peer.id")
        .expect("the list contains every setting with its origin");
    let Setting { value, origin, .. } = id;
    assert_eq!(
        (value.as_str(), origin),
        ("\"embedded\"", &Origin::Flag { name: "--id" })
    );
    assert_eq!(
        (settings.peer.id.as_str(), settings.peer.region.as_str()),
        ("embedded", "eu")
    );
    assert!(matches!(settings.api.listen(), Listen::Ip(address) if address.ip().is_loopback()));

    let runtime = Runtime::new().expect("a runtime");
    let running: Running = runtime.block_on(evenkeel::start(settings.clone())).expect("a peer");
    let (handles, peer, api): (&Handles, &Peer, &BoundApi) = (running.handles(), running.peer(), running.api());
    runtime.block_on(handles.readiness.settled());
    assert_eq!(
        (readiness(handles), peer.handles().id.as_str(), handles.region.as_str()),
        ("ready", "embedded", "eu")
    );
    let started: Instant = handles.started;
    assert!(started.elapsed().as_nanos() > 0 && handles.cluster.is_none());

    let listeners = handles.listeners.now();
    let BoundListener {
        name,
        address,
        protocol,
        pool,
        ..
    } = &listeners[0];
    assert_eq!((name.as_str(), *protocol, pool.as_str()), ("web", "http", "web"));
    assert_eq!(RawClient::connect(*address).get("/").text(), "web-1\n");

    let api_address: SocketAddr = running.api_address().expect("the API has an address");
    assert_eq!(
        (api.address(), api.url(), api.is_open()),
        (Some(api_address), format!("http://{api_address}"), true)
    );
    api.tell(values);
    assert_eq!(get_json(api_address, "/api/v1/nodes")["items"][0]["id"], "web-1");
    assert!(
        get_json(api_address, "/api/config").to_string().contains("embedded"),
        "the API shows the settings"
    );

    reload(&running, &folder, &settings, node.address());
    assert!(runtime.block_on(running.stop()), "no connection had to be closed");
    // A process that another test starts has the listening socket for a moment, too.
    wait_until("the API to end with the peer", || {
        RawClient::try_connect(api_address).is_err()
    });
}

/// Applies a changed settings file while the peer runs, as `evenkeel run` does on SIGHUP.
fn reload(running: &Running, folder: &TempDir, before: &Settings, node: SocketAddr) {
    let more = r#"
        [[listener]]
        name = "more"
        listen = "127.0.0.1:0"
        pool = "web"
        "#;
    let loaded = load(
        folder.path(),
        &format!("{}{more}", toml(free_address(), free_address(), node)),
    )
    .expect("settings without a fault");
    let (peer, settings) = (running.peer(), loaded.settings);
    assert_ne!(&settings, before);
    let listeners = peer.bind(&settings.peer.proxy.listeners).expect("free ports");
    peer.listen(&listeners, false);
    peer.set_profiles(&settings.peer.tls)
        .expect("TLS profiles are optional");
    peer.set_drivers(settings.peer.drivers);
    peer.set_receivers(settings.peer.receivers);
    peer.set_geo(settings.peer.geo);
    peer.set_speed(settings.peer.speed);
    peer.file_was_read(&settings.peer.desired, settings.peer.follow_file);
    running
        .api()
        .set(&settings.api)
        .expect("an API of this machine needs no user");
    peer.reopen_logs();
    let more = || {
        running
            .handles()
            .listeners
            .now()
            .iter()
            .find(|of| of.name.as_str() == "more")
            .map(|of| of.address)
    };
    wait_until("the new listener", || more().is_some());
    assert_eq!(
        RawClient::connect(more().expect("the listener exists")).get("/").status,
        200
    );
}

#[test]
fn a_program_written_for_a_release_gets_the_causes_of_errors() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let refused: Refused = load(
        folder.path(),
        r#"[peer]
workers = 0
[[pool]]
name = "web"
"#,
    )
    .expect_err("a fault");
    let Refused {
        faults,
        warnings,
        files,
        ..
    } = &refused;
    let Faults {
        faults,
        unlisted,
        shape_only,
        ..
    } = faults;
    assert_eq!(
        (faults.len(), *unlisted, *shape_only, files.len()),
        (1, 0, false, 0),
        "{refused}"
    );
    let Fault {
        origin,
        key,
        found,
        wrong,
        allowed,
        hint,
        ..
    } = &faults[0];
    assert!(
        matches!(origin, Origin::File { line: 2, path } if path.ends_with("evenkeel.toml")),
        "{origin}"
    );
    assert_eq!(
        (key.as_str(), found.as_deref(), wrong.is_empty()),
        ("peer.workers", Some("0"), false)
    );
    let _: (&Option<String>, &Option<String>) = (allowed, hint);
    let shown: Vec<String> = warnings.iter().map(|warning: &Warning| warning.to_string()).collect();
    assert!(
        shown.iter().any(|warning| warning.contains("web")),
        "a pool without nodes causes a warning: {shown:?}"
    );

    let (node, runtime) = (TestNode::start("web-1"), Runtime::new().expect("a runtime"));
    let taken = TcpListener::bind(free_address()).expect("a free port");
    let taken = taken.local_addr().expect("its address");
    for (listen, api, expected) in [
        (free_address(), taken, "the address of the API"),
        (taken, free_address(), "the address of a listener"),
    ] {
        let loaded = load(folder.path(), &toml(listen, api, node.address())).expect("settings without a fault");
        let error = runtime
            .block_on(evenkeel::start(loaded.settings))
            .expect_err("the address is in use");
        assert_eq!(cause(&error), expected, "{error}");
    }
}
