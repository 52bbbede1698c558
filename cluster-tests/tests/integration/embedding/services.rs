//! The services that programs register.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use cluster_tests::api::Request;
use cluster_tests::binary;
use cluster_tests::process::Spawn;
use cluster_tests::wait::pause;
use evenkeel::{CallError, Peer, Preset, RegisterError};
use rustix::process::Signal;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::block_in_place;

use super::joining::{call_api, wait_for_catalog};
use super::{WAIT_TIMEOUT, address_of, builder, get, offer, send, serve, wait_for_nodes, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_closure_that_panics_or_hangs_makes_only_its_service_unready() {
    let peer = builder("server", &[]).start().await.unwrap();
    let client = builder("client", &[&peer]).start().await.unwrap();
    let (pool, mode) = (client.pool("stock"), Arc::new(AtomicU8::new(0)));
    let read = Arc::clone(&mode);
    let is_ready = move || {
        while read.load(SeqCst) == 3 {
            pause(Duration::from_millis(20));
        }
        if read.load(SeqCst) == 4 {
            pause(Duration::from_millis(2_100));
            return true;
        }
        assert_ne!(read.load(SeqCst), 2, "the closure panics on purpose");
        read.load(SeqCst) == 0
    };
    let port = serve(Router::new().fallback(async || "asked")).await.port();
    let _registrations = [
        peer.register("stock", port).ready_when(is_ready).await.unwrap(),
        offer(&peer, "stock", "other").await,
    ];
    // It says no, panics, is slow, and hangs.
    for unready in [1, 2, 4, 3] {
        mode.store(0, SeqCst);
        wait_for_nodes(&pool, 2, 0).await;
        mode.store(unready, SeqCst);
        wait_for_nodes(&pool, 1, 1).await;
        for _ in 0..if unready == 4 { 150 } else { 20 } {
            assert_eq!(get(&pool.http(), "/").await, "other");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    assert!(peer.stop().await, "the closure still hangs");
    wait_for_nodes(&pool, 0, 0).await;
    mode.store(0, SeqCst);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_waits_for_the_requests_of_other_peers() {
    let peer = builder("server", &[])
        .settings("cluster.preset = \"wan\"")
        .start()
        .await
        .unwrap();
    let client = builder("client", &[&peer]).start().await.unwrap();
    let (arrived, release) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let gates = (Arc::clone(&arrived), Arc::clone(&release));
    let slow = async move || {
        gates.0.add_permits(1);
        drop(gates.1.acquire().await);
        "slow"
    };
    // Checks get a response, and a POST cannot leave for another node.
    let app = Router::new().route("/slow", axum::routing::post(slow));
    let registration = peer.register("stock", serve(app).await.port()).await.unwrap();
    let (pool, service) = (client.pool("stock"), client.pool("stock").http());
    let request = http::Request::post("/slow").body(Body::empty()).unwrap();
    let call = tokio::spawn(async move { send(&service, request).await.unwrap().1 });
    drop(arrived.acquire().await);
    let drain = tokio::spawn(registration.drain());
    wait_for_nodes(&pool, 0, 1).await;
    let _other = offer(&peer, "stock", "other").await;
    wait_for_nodes(&pool, 1, 1).await;
    assert_eq!(
        (get(&pool.http(), "/").await.as_str(), drain.is_finished()),
        ("other", false)
    );
    release.add_permits(1);
    assert_eq!((call.await.unwrap().as_str(), drain.await.unwrap()), ("slow", true));
    wait_for_nodes(&pool, 1, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_that_times_out_ends_the_streams_of_other_peers() {
    let peer = builder("server", &[])
        .preset(Preset::Wan)
        .settings(r#"peer.drain = "1s""#)
        .start()
        .await
        .unwrap();
    let client = builder("client", &[&peer]).preset(Preset::Wan).start().await.unwrap();
    let endless = async || Body::from_stream(tokio_stream::pending::<std::io::Result<String>>());
    let port = serve(Router::new().route("/watch", axum::routing::get(endless)))
        .await
        .port();
    let registration = peer.register("mail", port).http2().await.unwrap();
    let pool = client.pool("mail");
    wait_for_nodes(&pool, 1, 0).await;

    let request = http::Request::get("/watch").body(Body::empty()).unwrap();
    let response = pool.http().send(request).await.unwrap();
    assert!(!registration.drain().await);

    let rest = to_bytes(Body::new(response.into_body()), usize::MAX);
    let outcome = tokio::time::timeout(WAIT_TIMEOUT, rest).await.unwrap();
    assert!(outcome.is_err(), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_closure_for_readiness_can_use_the_runtime_of_its_program() {
    let peer = builder("server", &[]).start().await.unwrap();
    let port = serve(Router::new()).await.port();
    let is_ready = || Handle::current().block_on(tokio::spawn(async {})).is_ok();
    let _registration = peer.register("mail", port).ready_when(is_ready).await.unwrap();
    wait_for_nodes(&peer.pool("mail"), 1, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_pool_keeps_its_settings_and_the_api_creates_none() {
    let folder = tempfile::tempdir().unwrap();
    let settings = r#"
        cluster.preset = "wan"

        [[pool]]
        name = "declared"
        retries = 7
        "#;
    let seed = builder("seed", &[])
        .data_dir(folder.path())
        .api("127.0.0.1:0")
        .settings(settings)
        .start()
        .await
        .unwrap();
    wait_for_catalog(&seed).await;
    let peer = builder("replica", &[&seed]).start().await.unwrap();
    let port = serve(Router::new()).await.port();
    let _both = [
        peer.register("declared", port).http2().await.unwrap(),
        peer.register("new", port).http2().await.unwrap(),
    ];
    for (name, expected) in [("declared", (7, false)), ("new", (2, true))] {
        wait_for_nodes(&seed.pool(name), 1, 0).await;
        let view = seed.handles().view.load();
        assert_eq!(
            view.pool(&name.parse().unwrap())
                .map(|of| (of.settings().retries, of.settings().http2)),
            Some(expected)
        );
    }
    let refused = call_api(
        &seed,
        &Request::write("PUT", "/api/v1/pools/unknown/nodes/self", json!({ "port": port })),
    );
    assert_eq!(refused.status, 404);

    assert!(matches!(
        peer.register("new", port).await,
        Err(RegisterError::Duplicate(_))
    ));
    let link_local = peer.register("new", 80).address([169, 254, 0, 1]);
    for invalid in [peer.register("No pool", 80), peer.register("new", 0), link_local] {
        assert!(matches!(invalid.await, Err(RegisterError::Invalid(_))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_gone_with_its_process_also_if_another_program_takes_its_port() {
    let seed = builder("seed", &[]).start().await.unwrap();
    let _third = builder("third", &[&seed]).start().await.unwrap();
    let (mut process, address) = start_service(&seed);
    wait_for_nodes(&seed.pool("stock"), 1, 0).await;
    process.kill();
    let _stranger = TcpListener::bind(address).await.unwrap();
    wait_for_nodes(&seed.pool("stock"), 0, 0).await;
    wait_until("the end of the pool", || {
        seed.handles().view.load().pools().next().is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_peer_leaves_no_thread_no_socket_and_no_file() {
    let seed = builder("seed", &[]).start().await.unwrap();
    let (mut process, _) = start_service(&seed);
    wait_for_nodes(&seed.pool("stock"), 1, 0).await;
    process.signal(Signal::TERM);
    assert!(block_in_place(|| process.wait(WAIT_TIMEOUT)).success());
    let log = process.log();
    let counts = log
        .split_once("drained true, threads and files before ")
        .and_then(|(_, of)| of.trim().split_once(", after "));
    assert!(
        counts.is_some_and(|(before, after)| before == after) && !log.contains("ERROR"),
        "{log}"
    );
    assert_eq!(std::fs::read_dir(process.folder()).unwrap().count(), 1, "only the log");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_owner_of_a_port_gets_no_call_even_as_a_last_resort() {
    let folder = tempfile::tempdir().unwrap();
    let seed = builder("seed", &[])
        .preset(Preset::Wan)
        .data_dir(folder.path())
        .settings(r#"pool = [{ name = "stock", panic = "open", queue_timeout = "2s" }]"#)
        .start()
        .await
        .unwrap();
    wait_for_catalog(&seed).await;
    let pool = seed.pool("stock");
    let (mut process, address) = start_service(&seed);
    wait_for_nodes(&pool, 1, 0).await;

    let post = async || send(&pool.http(), http::Request::post("/").body("order".into()).unwrap()).await;
    process.kill();
    assert!(post().await.is_err());

    let stranger = TcpListener::bind(address).await.unwrap();
    tokio::spawn(axum::serve(stranger, Router::new().fallback(async || "stranger")).into_future());
    let outcome = post().await;
    assert!(matches!(outcome, Err(CallError::NoNode(_))), "{outcome:?}");

    // The seed is alone, and the port accepts its checks.
    wait_for_nodes(&pool, 0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_registers_before_it_listens_gets_calls() {
    let peer = builder("server", &[]).preset(Preset::Wan).start().await.unwrap();
    let client = builder("client", &[&peer]).preset(Preset::Wan).start().await.unwrap();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let registration = peer
        .register("mail", socket.local_addr().unwrap().port())
        .await
        .unwrap();

    let awaits_report = |caller: &Peer| {
        let view = caller.handles().view.load();
        view.node(registration.id())
            .is_some_and(|(_, node)| node.live.awaits_report())
    };
    wait_until("a refusal", || awaits_report(&client)).await;

    let listener = socket.listen(128).unwrap();
    tokio::spawn(axum::serve(listener, Router::new().fallback(async || "late")).into_future());
    for caller in [&client, &peer] {
        wait_until("a new report", || !awaits_report(caller)).await;
        wait_for_nodes(&caller.pool("mail"), 1, 0).await;
        assert_eq!(get(&caller.pool("mail").http(), "/").await, "late");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_restarts_alone_with_another_key_drops_the_services_of_the_old_one() {
    let folder = tempfile::tempdir().unwrap();
    let with_key = |builder: evenkeel::PeerBuilder, letter: &str| {
        builder
            .preset(Preset::Wan)
            .key(format!("evenkeel-key-1:{}", letter.repeat(43)))
    };
    let seed = with_key(builder("seed", &[]), "E")
        .data_dir(folder.path())
        .start()
        .await
        .unwrap();
    let peer = with_key(builder("server", &[&seed]), "E").start().await.unwrap();
    let _registration = offer(&peer, "mail", "locked out").await;

    let saved = || std::fs::read_to_string(folder.path().join("discovered.json")).unwrap_or_default();
    wait_until("the saved service", || saved().contains("peer_address")).await;
    seed.stop().await;

    let seed = with_key(builder("seed", &[]), "Q")
        .data_dir(folder.path())
        .start()
        .await
        .unwrap();
    wait_for_nodes(&seed.pool("mail"), 1, 0).await;
    wait_for_nodes(&seed.pool("mail"), 0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_peers_apply_the_weight_and_show_the_labels_of_a_service() {
    let folder = tempfile::tempdir().unwrap();
    let seed = builder("seed", &[])
        .preset(Preset::Wan)
        .data_dir(folder.path())
        .api("127.0.0.1:0")
        .settings(r#"pool = [{ name = "mail", strategy = "round_robin", slow_start = "0s" }]"#)
        .start()
        .await
        .unwrap();
    wait_for_catalog(&seed).await;

    let peer = builder("server", &[&seed]).preset(Preset::Wan).start().await.unwrap();
    let port = serve(Router::new()).await.port();
    let labeled = peer
        .register("mail", port)
        .label("rack", "a")
        .label("rack", "b")
        .label("canary", "");
    let heavy = labeled.weight(4).await.unwrap();
    let _light = offer(&peer, "mail", "light").await;
    let pool = seed.pool("mail");
    wait_for_nodes(&pool, 2, 0).await;

    let node = call_api(&seed, &Request::get(&format!("/api/v1/nodes/{}", heavy.id()))).json;
    assert_eq!(node["weight"], 4);
    assert_eq!(node["labels"], json!({ "canary": "", "rack": "b" }));

    let mut heavy_picks = 0;
    for _ in 0..500 {
        if pool.pick().await.unwrap().id() == heavy.id() {
            heavy_picks += 1;
        }
    }
    assert!((380..=420).contains(&heavy_picks), "{heavy_picks}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_of_a_registration_names_its_cause() {
    let peer = builder("server", &[]).start().await.unwrap();
    let port = serve(Router::new()).await.port();
    let mail = || peer.register("mail", port);
    let with_labels =
        |count: u8, bytes| (0..count).fold(mail(), |mail, key| mail.label(key.to_string(), "x".repeat(bytes)));

    for (invalid, expected) in [
        (mail().weight(0), "its weight is 0; use 1 to 1000"),
        (mail().weight(1_001), "its weight is 1001"),
        (mail().weight(65_537), "its weight is 65537"),
        (mail().label("", "a"), r#"the key of its label """#),
        (mail().label("rack", "a\nb"), "control character"),
        (with_labels(1, 257), r#"the value of its label "0""#),
        (with_labels(33, 1), "33 labels; use at most 32"),
        (with_labels(4, 256), "1028 bytes together; use at most 1024"),
    ] {
        let error = invalid.await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let _largest = with_labels(4, 255).weight(1_000).await.unwrap();

    let error = RegisterError::from(std::io::Error::other("no tasks left"));
    assert_eq!(error.source().unwrap().to_string(), "no tasks left");
}

fn start_service(seed: &Peer) -> (cluster_tests::process::Process, std::net::SocketAddr) {
    let settings = format!(
        "cluster = {{ listen = \"127.0.0.1:0\", seeds = [\"{}\"] }}",
        address_of(seed)
    );
    let (address, folder) = (
        cluster_tests::ports::free(),
        tempfile::tempdir().expect("a temporary folder"),
    );
    let spawn = Spawn::new("service", &binary::test_service(), Signal::KILL).env("HOME", folder.path());
    (
        spawn
            .args(["service", "stock", &address.to_string(), &settings])
            .start(folder),
        address,
    )
}
