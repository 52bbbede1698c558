//! The requests and connections of programs.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{Request, StatusCode};
use axum::routing::any;
use cluster_tests::node::{Behavior, NodeProcess};
use cluster_tests::wait::WAIT_TIMEOUT;
use cluster_tests::{api, ports};
use evenkeel::{CallError, Peer, PoolService, RespondingNode, sys};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::joining::call_api;
use super::{get, offer, send, serve, wait_for_nodes, wait_until};

/// Starts a peer with the pool `web`, whose requests go to `first` and only then to `backup`.
async fn with_backup(first: SocketAddr, backup: SocketAddr, lines: &str) -> Peer {
    let nodes =
        format!("[{{ id = 'first', address = '{first}' }}, {{ id = 'backup', address = '{backup}', backup = true }}]");
    let pool = format!(
        r"
        [[pool]]
        name = 'web'
        health = {{ type = 'none' }}
        avoid_failing_nodes = false
        node = {nodes}
        {lines}
        "
    );
    Peer::builder("client")
        .api("127.0.0.1:0")
        .settings(pool)
        .start()
        .await
        .expect("the settings are valid")
}

fn request(method: &str, path: &str, body: Body) -> Request<Body> {
    Request::builder()
        .method(method)
        .uri(path)
        .body(body)
        .expect("the request is valid")
}

/// Returns a body of this many parts with 1,000 bytes each, whose length is not known in advance.
fn parts(count: usize) -> Body {
    Body::from_stream(tokio_stream::iter(
        (0..count).map(|_| Ok::<_, Infallible>(vec![b'a'; 1_000])),
    ))
}

fn counting() -> Router {
    Router::new().fallback(async |body: Bytes| body.len().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_repeated_only_if_it_may_be_and_its_body_is_unread_or_kept() {
    let unavailable = Router::new().fallback(async |_: Bytes| StatusCode::SERVICE_UNAVAILABLE);
    let (unavailable, counting) = (serve(unavailable).await, serve(counting()).await);
    for version in ["", "http2 = true"] {
        let peer = with_backup(unavailable, counting, version).await;
        let cases = [
            ("GET", Body::empty(), (200, "0")),
            ("PUT", Body::from("small"), (200, "5")),
            ("PUT", parts(60), (200, "60000")),
            ("PUT", parts(70), (503, "")),
            ("POST", Body::from("small"), (503, "")),
        ];
        for (method, body, (status, text)) in cases {
            let response = send(&peer.pool("web").http(), request(method, "/", body))
                .await
                .unwrap();
            assert_eq!(response, (status, text.to_owned()), "{method} {version}");
        }
        let peer = with_backup(ports::free(), counting, version).await;
        assert_eq!(
            send(&peer.pool("web").http(), request("POST", "/", parts(500)))
                .await
                .unwrap()
                .1,
            "500000"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_whose_connection_breaks_reaches_another_node_only_if_it_is_idempotent() {
    let closing = cluster_tests::tcp_server::start(|mut stream| io::Read::read(&mut stream, &mut [0; 1_024]).map(drop));
    let peer = with_backup(closing, serve(counting()).await, "").await;
    let service = peer.pool("web").http();
    assert_eq!(
        send(&service, request("PUT", "/", Body::from("small")))
            .await
            .unwrap()
            .1,
        "5"
    );
    let peer = with_backup(closing, serve(counting()).await, "").await;
    let error = send(&peer.pool("web").http(), request("POST", "/", Body::empty()))
        .await
        .unwrap_err();
    assert!(
        matches!(&error, CallError::Response { node, .. } if node.as_str() == "first"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_read_reaches_another_node_after_a_timeout() {
    let hanging = serve(Router::new().fallback(std::future::pending::<()>)).await;
    for (method, is_retried) in [("OPTIONS", true), ("PUT", false), ("DELETE", false)] {
        let peer = with_backup(hanging, serve(counting()).await, "response_timeout = '700ms'").await;
        let result = send(&peer.pool("web").http(), request(method, "/", Body::empty())).await;
        match result {
            Ok(response) => assert!(is_retried, "{method}: {response:?}"),
            Err(error) => assert!(
                !is_retried && matches!(error, CallError::Timeout(_)),
                "{method}: {error}"
            ),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_calls_of_a_killed_node_reach_another_one() {
    let (mut node, backup) = (NodeProcess::start("node"), serve(counting()).await);
    node.set_behavior("/", Behavior::freeze());
    let peer = with_backup(node.address(), backup, "avoid_silent_nodes = false").await;
    let call = |service: PoolService| async move { send(&service, request("PUT", "/", Body::from("small"))).await };
    let calls: JoinSet<_> = (0..40).map(|_| call(peer.pool("web").http())).collect();
    wait_until("all calls at the node", || node.seen().requests_total == 40).await;
    node.kill();
    let responses: Vec<_> = calls.join_all().await.into_iter().map(Result::unwrap).collect();
    assert_eq!(responses, vec![(200, "5".to_owned()); 40]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_response_timeout_begins_after_the_upload_and_a_failed_body_is_no_fault_of_the_node() {
    let app = counting().route("/hang", any(std::future::pending::<()>));
    let peer = with_backup(serve(app).await, serve(counting()).await, "response_timeout = '1s'").await;
    let service = peer.pool("web").http();
    let slow = tokio_stream::iter(0..2).then(async |_| {
        sleep(Duration::from_millis(1_200)).await;
        Ok::<_, Infallible>("part")
    });
    assert_eq!(
        send(&service, request("POST", "/", Body::from_stream(slow)))
            .await
            .unwrap()
            .1,
        "8"
    );
    let broken = Body::from_stream(tokio_stream::iter([Ok("part"), Err(io::Error::other("no more"))]));
    let error = send(&service, request("PUT", "/", broken)).await.unwrap_err();
    assert!(matches!(error, CallError::RequestBody(_)), "{error}");
    let first = Arc::clone(
        &peer
            .handles()
            .view
            .load()
            .node(&"first".parse().unwrap())
            .unwrap()
            .1
            .live,
    );
    assert_eq!(first.counts.finished_and_failed_requests(), (1, 0));

    assert!(matches!(
        send(&service, request("POST", "/hang", Body::empty())).await,
        Err(CallError::Timeout(_))
    ));
    assert_eq!(get(&service, "/hang").await, "0");
    assert_eq!(
        (first.counts.finished_and_failed_requests(), first.in_flight()),
        ((3, 2), 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_share_connections_and_have_the_host_of_the_program_or_of_the_node() {
    let app = Router::new().fallback(async |request: Request<Body>| {
        format!(
            "{:?} {} {:?}",
            request.version(),
            request.uri(),
            request.headers().get("host")
        )
    });
    let address = serve(app).await;
    let peer = with_backup(address, ports::free(), "").await;
    let (http, grpc) = (peer.pool("web").http(), peer.pool("web").grpc());
    for _ in 0..20 {
        assert_eq!(get(&http, "/a?b").await, format!("HTTP/1.1 /a?b Some(\"{address}\")"));
        assert_eq!(get(&http, "http://shop.test").await, "HTTP/1.1 / Some(\"shop.test\")");
        assert_eq!(get(&grpc, "/a").await, format!("HTTP/2.0 http://{address}/a None"));
    }
    let view = peer.handles().view.load();
    let counts = &view.node(&"first".parse().unwrap()).unwrap().1.live.counts;
    assert_eq!(counts.requests.load(SeqCst), 60);
    // A connection may not be ready yet when the request after its response begins.
    assert!(counts.connections.load(SeqCst) <= 5, "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_tonic_balances_each_call_and_receives_streams() {
    let peer = Peer::builder("alone").start().await.unwrap();
    let mut kept = Vec::new();
    for status in [ServingStatus::Serving, ServingStatus::NotServing] {
        let (reporter, server) = tonic_health::server::health_reporter();
        reporter.set_service_status("", status).await;
        let port = serve(Router::new().fallback_service(server)).await.port();
        kept.push((reporter, peer.register("health", port).http2().await.unwrap()));
    }
    wait_for_nodes(&peer.pool("health"), 2, 0).await;
    let (mut client, mut seen) = (HealthClient::new(peer.pool("health").grpc()), BTreeSet::new());
    for _ in 0..1_000 {
        seen.insert(
            client
                .check(HealthCheckRequest::default())
                .await
                .unwrap()
                .get_ref()
                .status,
        );
    }
    assert_eq!(seen.len(), 2);
    let unknown = client
        .check(HealthCheckRequest {
            service: "other".to_owned(),
        })
        .await
        .unwrap_err();
    assert_eq!(unknown.code(), tonic::Code::NotFound);
    let mut changes = client.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    changes.next().await.unwrap().unwrap();
    for (reporter, _) in &kept {
        reporter.set_service_status("", ServingStatus::Unknown).await;
    }
    assert_eq!(changes.next().await.unwrap().unwrap().status, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_stays_at_its_node_and_only_those_of_a_removed_node_move() {
    let peer = Peer::builder("alone").start().await.unwrap();
    let pool = peer.pool("stock");
    let mut kept = vec![
        offer(&peer, "stock", "a").await,
        offer(&peer, "stock", "b").await,
        offer(&peer, "stock", "c").await,
    ];
    wait_for_nodes(&pool, 3, 0).await;
    let homes = async || {
        let mut homes = Vec::new();
        for key in 0..60_u8 {
            homes.push(get(&pool.session([key]).http(), "/").await);
        }
        homes
    };
    let before = homes().await;
    assert_eq!((BTreeSet::from_iter(&before).len(), &homes().await), (3, &before));
    kept.pop();
    wait_for_nodes(&pool, 2, 0).await;
    assert!(
        homes()
            .await
            .iter()
            .zip(&before)
            .all(|(now, before)| (now == before) == (before != "c"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_fails_its_calls_is_excluded() {
    let (peer, failed) = (
        Peer::builder("alone").start().await.unwrap(),
        Arc::new(AtomicUsize::new(0)),
    );
    let counter = Arc::clone(&failed);
    let failing = Router::new().fallback(async move || {
        (
            StatusCode::INTERNAL_SERVER_ERROR,
            counter.fetch_add(1, SeqCst).to_string(),
        )
    });
    let bad = peer.register("stock", serve(failing).await.port()).await.unwrap();
    let _good = [offer(&peer, "stock", "a").await, offer(&peer, "stock", "b").await];
    let pool = peer.pool("stock");
    wait_for_nodes(&pool, 3, 0).await;
    tokio::spawn(async move {
        for key in 0_u32.. {
            get(&pool.session(key.to_le_bytes()).http(), "/").await;
            sleep(Duration::from_millis(2)).await;
        }
    });
    let view = &peer.handles().view;
    wait_until("the exclusion", || {
        view.load().node(bad.id()).unwrap().1.live.is_excluded()
    })
    .await;
    assert!(failed.load(SeqCst) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_picked_node_counts_until_its_stream_ends_and_a_loop_over_failed_nodes_needs_no_pause() {
    let peer = with_backup(ports::free(), serve(counting()).await, "").await;
    let pool = peer.pool("web");
    assert!(matches!(
        pool.pick().await.unwrap().connect().await,
        Err(CallError::Connect { .. })
    ));
    let node = pool.pick().await.unwrap();
    let live = Arc::clone(&peer.handles().view.load().node(node.id()).unwrap().1.live);
    let (mut stream, mut response) = (node.connect().await.unwrap(), String::new());
    node.succeeded();
    assert_eq!(node.id().as_str(), "backup");
    drop(node);
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    assert_eq!(
        (live.in_flight(), live.counts.finished_and_failed_requests()),
        (1, (1, 0))
    );
    drop(stream);
    assert_eq!(live.in_flight(), 0);

    let peer = with_backup(ports::free(), ports::free(), "").await;
    let (began, mut attempts) = (sys::now(), 0);
    while began.elapsed() < Duration::from_secs(2) {
        peer.pool("web").pick().await.unwrap().connect().await.unwrap_err();
        attempts += 1;
    }
    assert!(attempts <= 5, "{attempts}");
    assert!(matches!(peer.pool("No pool").pick().await, Err(CallError::Name(_))));
    assert!(matches!(peer.pool("unknown").pick().await, Err(CallError::NoPool(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_avoid_a_frozen_service_and_those_that_may_be_repeated_leave_it() {
    for (method, is_grpc) in [("GET", false), ("POST", false), ("POST", true)] {
        let seed = super::builder("seed", &[]).start().await.unwrap();
        // The system accepts its connections, and nobody reads them.
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let frozen = seed.register("web", socket.local_addr().unwrap().port()).await.unwrap();
        let _working = offer(&seed, "web", "working").await;
        let client = super::builder("client", &[&seed]).start().await.unwrap();
        let pool = client.pool("web");
        wait_for_nodes(&pool, 2, 0).await;
        let service = if is_grpc { pool.grpc() } else { pool.http() };
        let live = Arc::clone(&client.handles().view.load().node(frozen.id()).unwrap().1.live);
        let mut waiting = Vec::new();
        while live.in_flight() == 0 {
            waiting.push(tokio::spawn(service.send(request(method, "/", Body::empty()))));
            sleep(Duration::from_millis(20)).await;
        }
        wait_until("the suspicion", || live.is_silent()).await;
        for _ in 0..20 {
            assert_eq!(
                send(&service, request(method, "/", Body::empty())).await.unwrap().1,
                "working"
            );
        }
        // With HTTP/2, nothing is sent before the node has begun the protocol.
        if method == "POST" && !is_grpc {
            assert!(waiting.iter().any(|call| !call.is_finished()));
            continue;
        }
        wait_until("the other responses", || waiting.iter().all(JoinHandle::is_finished)).await;
        for call in waiting {
            let response = call.await.unwrap().unwrap();
            assert_eq!(response.status(), 200);
            assert_eq!(response.headers().get("grpc-status"), None);
        }
    }
}

/// Returns the calls that `evenkeel requests` lists for a path, each with its status and the nodes that it has tried.
fn listed(peer: &Peer, path: &str) -> Vec<String> {
    let response = call_api(peer, &api::Request::get("/api/v1/requests"));
    let calls = response.json["items"].as_array().expect("a list");

    let mut lines = Vec::new();
    for call in calls.iter().filter(|call| call["path"] == path) {
        let text = |key: &str| call[key].as_str().expect("a text").to_owned();
        let attempts = call["attempts"].as_array().expect("a list");
        let nodes: Vec<_> = attempts.iter().filter_map(|attempt| attempt["node"].as_str()).collect();
        lines.push(format!(
            "{} {} {} [{}]",
            text("method"),
            text("host"),
            call["status"],
            nodes.join(" ")
        ));
    }
    lines
}

fn with_deadline(path: &str, time: &str) -> Request<Body> {
    Request::post(path)
        .header("grpc-timeout", time)
        .body(Body::empty())
        .expect("the request is valid")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_names_its_node_and_failed_calls_are_listed_with_their_attempts() {
    let first = serve(Router::new().fallback(async || StatusCode::BAD_GATEWAY)).await;
    let backup = serve(counting()).await;
    let peer = with_backup(first, backup, "avoid_silent_nodes = false").await;
    let service = peer.pool("web").http();

    for (method, path, id, address, line) in [
        ("POST", "/pay", "first", first, "POST web 502 [first]"),
        ("GET", "/cart", "backup", backup, "GET web 200 [first backup]"),
    ] {
        let response = service
            .send(request(method, &format!("{path}?token=1"), Body::empty()))
            .await
            .unwrap();
        let node = response.extensions().get::<RespondingNode>().unwrap();
        assert_eq!(node.id().as_str(), id);
        assert_eq!(node.address(), Some(address));
        assert_eq!(listed(&peer, path), [line]);
    }

    let response = peer
        .pool("absent")
        .grpc()
        .send(with_deadline("/lost", "30m"))
        .await
        .unwrap();
    assert_eq!(response.headers()["grpc-status"], "14");
    assert_eq!(response.extensions().get::<RespondingNode>(), None);
    assert_eq!(listed(&peer, "/lost"), ["POST absent 503 []"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_source_of_an_error_is_its_cause() {
    let peer = with_backup(ports::free(), ports::free(), "").await;
    let error = send(&peer.pool("web").http(), request("GET", "/", Body::empty()))
        .await
        .unwrap_err();
    let cause = error.source().unwrap().downcast_ref::<io::Error>().unwrap();
    assert_eq!(cause.kind(), io::ErrorKind::ConnectionRefused);
}

/// Serves HTTP/2 with three streams on each connection. No body ends, and `/hang` gets no response.
async fn serve_three_streams() -> SocketAddr {
    let endless = async || Body::from_stream(tokio_stream::pending::<io::Result<Bytes>>());
    let app = Router::new()
        .route("/hang", any(std::future::pending::<()>))
        .fallback(endless);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("its address");

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            server.max_concurrent_streams(3_u32);
            tokio::spawn(server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(app.clone())));
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_over_the_limit_of_a_node_get_further_connections_and_a_deadline_harms_none() {
    let lines = "avoid_silent_nodes = false\nconnect_timeout = '1m'";
    let peer = with_backup(serve_three_streams().await, ports::free(), lines).await;
    let service = peer.pool("web").grpc();
    let view = peer.handles().view.load();
    let live = &view.node(&"first".parse().unwrap()).unwrap().1.live;
    let open = async |count: usize| {
        let calls: JoinSet<_> = (0..count)
            .map(|_| service.send(request("POST", "/", Body::empty())))
            .collect();
        timeout(WAIT_TIMEOUT, calls.join_all()).await.unwrap()
    };

    let mut streams = open(10).await;
    assert_eq!(live.counts.connections.load(SeqCst), 4);

    let late = service.send(with_deadline("/hang", "150m")).await.unwrap();
    assert_eq!(late.headers()["grpc-status"], "1");
    streams.extend(open(2).await);
    assert_eq!(live.counts.connections.load(SeqCst), 4);
    assert_eq!(live.counts.finished_and_failed_requests(), (0, 0));
    assert_eq!(live.in_flight(), 12);

    drop(streams);
    assert_eq!(live.in_flight(), 0);
}
