//! The services that programs register.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use axum::Router;
use cluster_tests::api::Request;
use cluster_tests::binary;
use cluster_tests::process::Spawn;
use cluster_tests::wait::pause;
use evenkeel::{Peer, RegisterError};
use rustix::process::Signal;
use serde_json::json;
use tokio::net::TcpListener;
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
    let request = http::Request::post("/slow").body(axum::body::Body::empty()).unwrap();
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
