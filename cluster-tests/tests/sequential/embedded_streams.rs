//! Tests quiet gRPC streams of embedded peers: they end if their server freezes, and otherwise last.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use cluster_tests::environment::is_soak;
use cluster_tests::grpc::Grpc;
use cluster_tests::node::{FaultyServer, ResponseGate};
use cluster_tests::regions::Regions;
use cluster_tests::report;
use cluster_tests::time_limit::{assert_in_time, is_exact, timeout_for};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until_async};
use evenkeel::{Peer, Registration, sys};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status, Streaming};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

const FROZEN_STREAM_MAX: Duration = Duration::from_secs(30);
const FROZEN_NODE_LEFT_WITHIN: Duration = Duration::from_secs(5);

/// A stream whose first message has arrived.
struct QuietStream {
    pool: &'static str,
    messages: Streaming<HealthCheckResponse>,
}

impl QuietStream {
    async fn open(peer: &Peer, pool: &'static str) -> Self {
        wait_for_usable_node(peer, pool).await;
        let mut client = HealthClient::new(peer.pool(pool).grpc());
        let request = HealthCheckRequest {
            service: "shop".to_owned(),
        };
        let response = Box::pin(client.watch(request)).await.expect("the stream opens");

        let mut stream = Self {
            pool,
            messages: response.into_inner(),
        };
        stream.assert_delivers(ServingStatus::Serving).await;
        stream
    }

    async fn assert_delivers(&mut self, status: ServingStatus) {
        let next = timeout(WAIT_TIMEOUT, self.messages.message()).await;
        let is_delivered = matches!(&next, Ok(Ok(Some(message))) if message.status() == status);
        assert!(is_delivered, "{}: {next:?} instead of {status:?}", self.pool);
    }

    async fn assert_lasts(&mut self, time: Duration) {
        let began = sys::now();
        let next = timeout(time, self.messages.message()).await;
        assert!(next.is_err(), "{}: {next:?} after {:?}", self.pool, began.elapsed());
    }

    async fn assert_fails_in_time(&mut self, frozen_at: Instant) {
        let pool = self.pool;
        let next = timeout(timeout_for(FROZEN_STREAM_MAX), self.messages.message()).await;
        let took = frozen_at.elapsed();
        let Ok(Err(status)) = &next else {
            panic!("{pool}: {next:?} after {took:?}")
        };

        report::figure(
            &format!("stream from a frozen server, {pool}"),
            format!("{:?} after {took:.1?}", status.code()),
        );
        // A `Channel` with keep-alive pings reports this code too.
        assert_eq!(status.code(), Code::Unavailable, "{pool}: {status:?}");
        assert_in_time(pool, took, FROZEN_STREAM_MAX);
    }
}

async fn wait_for_usable_node(peer: &Peer, name: &str) {
    let pool = peer.pool(name);
    let mut lists = pool
        .nodes()
        .filter_map(Result::ok)
        .filter(|nodes| nodes.iter().any(|node| node.is_usable));
    let found = timeout(3 * WAIT_TIMEOUT, lists.next()).await;
    assert!(matches!(found, Ok(Some(_))), "pool {name} has no usable node");
}

async fn register(peer: &Peer, pool: &str, server: &FaultyServer) -> Registration {
    let address = server.address();
    let service = peer.register(pool, address.port()).address(address.ip()).http2();
    service.await.expect("the service is valid")
}

fn pool_with_tcp_check(name: &str, node: SocketAddr) -> String {
    format!("[[pool]]\nname = '{name}'\nhttp2 = true\nhealth = {{ type = 'tcp' }}\nnodes = ['{node}']\n")
}

/// Opens a stream whose server sends no head until its gate is open.
async fn open_held_stream(
    peer: &Peer,
    pool: &str,
    deadline: Option<Duration>,
) -> Result<Streaming<HealthCheckResponse>, Status> {
    let mut request = Request::new(HealthCheckRequest {
        service: ResponseGate::HELD_SERVICE.to_owned(),
    });
    if let Some(deadline) = deadline {
        request.set_timeout(deadline);
    }

    let mut client = HealthClient::new(peer.pool(pool).grpc());
    Ok(Box::pin(client.watch(request)).await?.into_inner())
}

/// Freezes a server that waits at its gate, and checks the code: `Unavailable` before the head, `Unknown` in a message.
async fn assert_freeze_gives(code: Code, peer: &Peer, pool: &str, app: fn(&ResponseGate) -> Router) {
    let gate = ResponseGate::default();
    let server = FaultyServer::start(app(&gate)).await;
    let _registration = register(peer, pool, &server).await;
    wait_for_usable_node(peer, pool).await;

    let call = async {
        let mut stream = open_held_stream(peer, pool, None).await?;
        let early = timeout(Duration::from_secs(2), stream.message()).await;
        assert!(early.is_err(), "{pool}: {early:?} from half of a message");
        server.freeze();
        stream.message().await
    };
    let freeze_before_head = async {
        if code == Code::Unavailable {
            wait_until_async("the call at the server", || gate.waiting() > 0).await;
            server.freeze();
        }
    };
    let began = sys::now();
    let (end, ()) = tokio::join!(timeout(timeout_for(FROZEN_STREAM_MAX), call), freeze_before_head);
    assert!(
        matches!(&end, Ok(Err(status)) if status.code() == code),
        "{pool}: {end:?}"
    );
    assert_in_time(pool, began.elapsed(), FROZEN_STREAM_MAX);
}

fn send_half_of_a_message(gate: &ResponseGate) -> Router {
    let gate = gate.clone();
    Router::new().fallback(move || {
        let parts = gate.between("\0\0\0\0\x02\x08", "\x01").map(Ok::<_, Infallible>);
        std::future::ready(Body::from_stream(parts))
    })
}

/// The default of `response_timeout` is one minute, which only the `quiet_time` of a soak exceeds.
async fn assert_only_a_declared_pool_times_out(peer: &Peer, quiet_time: Duration) {
    wait_for_usable_node(peer, "impatient").await;
    let (declared, undeclared) = tokio::join!(
        timeout(quiet_time, open_held_stream(peer, "impatient", None)),
        timeout(quiet_time, open_held_stream(peer, "healthy", None)),
    );
    assert!(
        matches!(&declared, Ok(Err(status)) if status.code() == Code::Unavailable),
        "{declared:?}"
    );
    assert!(undeclared.is_err(), "{undeclared:?}");
}

async fn assert_short_calls_leave_a_frozen_node_but_not_a_slow_one() {
    let open_gate = ResponseGate::default();
    open_gate.open();
    let backup = FaultyServer::start(open_gate.health_service()).await;
    let first = FaultyServer::start(ResponseGate::default().health_service()).await;
    let settings = format!(
        r"
        [[pool]]
        name = 'hasty'
        http2 = true
        health = {{ type = 'tcp' }}
        node = [{{ id = 'first', address = '{}' }}, {{ id = 'backup', address = '{}', backup = true }}]
        ",
        first.address(),
        backup.address()
    );
    let peer = Box::pin(Peer::builder("hasty").settings(settings).start())
        .await
        .expect("the settings are valid");
    // Only the backup responds in time.
    let reaches_backup = async || {
        open_held_stream(&peer, "hasty", Some(Duration::from_millis(200)))
            .await
            .is_ok()
    };
    wait_for_usable_node(&peer, "hasty").await;
    let began = sys::now();
    while reaches_backup().await {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the first node gets no call");
    }

    let mut stream = QuietStream::open(&peer, "hasty").await;
    // On a busy machine, a slow node can seem frozen for a moment.
    let slow_since = sys::now();
    let mut stayed = 0;
    while stayed < 15 {
        if reaches_backup().await {
            let may_leave = !is_exact() && slow_since.elapsed() < WAIT_TIMEOUT;
            assert!(may_leave, "a call has left a slow node");
            stayed = 0;
        } else {
            stayed += 1;
        }
    }
    stream.assert_lasts(Duration::from_millis(100)).await;

    // This makes sure that the frozen node has an open connection.
    drop(QuietStream::open(&peer, "hasty").await);
    drop(stream);
    first.freeze();
    let frozen_at = sys::now();
    let mut in_a_row = 0;
    while in_a_row < 20 {
        in_a_row = if reaches_backup().await { in_a_row + 1 } else { 0 };
        assert!(
            frozen_at.elapsed() < timeout_for(FROZEN_NODE_LEFT_WITHIN),
            "the calls stay at a frozen node"
        );
    }
    let took = frozen_at.elapsed();
    assert_in_time("leaving a frozen node", took, FROZEN_NODE_LEFT_WITHIN);
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_stream_from_a_frozen_server_ends_within_30_seconds_and_a_quiet_one_lasts() {
    run_beside_others(|| {
        // Unlike hyper, this server closes the connection of a client that sends too many pings.
        let strict = Grpc::start(None);
        let quiet_time = Duration::from_secs(if is_soak() { 150 } else { 32 });

        Runtime::new().unwrap().block_on(async {
            let gate = ResponseGate::default();
            let frozen = FaultyServer::start(gate.health_service()).await;
            let healthy = FaultyServer::start(gate.health_service()).await;
            let full = FaultyServer::start(gate.health_service()).await;
            let pools = [
                pool_with_tcp_check("full", full.address()),
                pool_with_tcp_check("impatient", healthy.address()),
                "response_timeout = '3s'\n".to_owned(),
                pool_with_tcp_check("catalog", frozen.address()),
                pool_with_tcp_check("strict", strict.address()),
            ];
            let peer = Box::pin(Peer::builder("client").settings(pools.concat()).start())
                .await
                .unwrap();
            let _lasting = [
                register(&peer, "registered", &frozen).await,
                register(&peer, "healthy", &healthy).await,
            ];
            let ending = register(&peer, "removed", &frozen).await;

            let mut from_catalog = QuietStream::open(&peer, "catalog").await;
            let mut from_registered = QuietStream::open(&peer, "registered").await;
            let mut from_removed = QuietStream::open(&peer, "removed").await;
            let mut from_healthy = QuietStream::open(&peer, "healthy").await;
            let mut from_strict = QuietStream::open(&peer, "strict").await;
            let mut from_full = QuietStream::open(&peer, "full").await;

            full.stop_accepting();
            frozen.freeze();
            let frozen_at = sys::now();
            // The cluster removes a service whose peer has frozen with it.
            drop(ending);
            tokio::join!(
                from_catalog.assert_fails_in_time(frozen_at),
                from_registered.assert_fails_in_time(frozen_at),
                from_removed.assert_fails_in_time(frozen_at),
                from_healthy.assert_lasts(quiet_time),
                from_strict.assert_lasts(quiet_time),
                from_full.assert_lasts(quiet_time),
                Box::pin(assert_freeze_gives(
                    Code::Unavailable,
                    &peer,
                    "headless",
                    ResponseGate::health_service
                )),
                Box::pin(assert_freeze_gives(
                    Code::Unknown,
                    &peer,
                    "halved",
                    send_half_of_a_message
                )),
                Box::pin(assert_only_a_declared_pool_times_out(&peer, quiet_time)),
                Box::pin(assert_short_calls_leave_a_frozen_node_but_not_a_slow_one()),
            );

            gate.open();
            from_healthy.assert_delivers(ServingStatus::NotServing).await;
            from_full.assert_delivers(ServingStatus::NotServing).await;
            strict.invert_health();
            from_strict.assert_delivers(ServingStatus::NotServing).await;
        });
    });
}

/// Starts a transient peer on a host. The threads of the returned runtime stay on that host.
fn start_on_host(regions: &Regions, host: &str) -> (Runtime, Peer) {
    let _there = regions.visit(host);
    let runtime = Runtime::new().expect("a runtime");
    let builder = Peer::builder(host)
        .region(&host[..2])
        .listen("0.0.0.0:7950")
        .seeds(["198.18.1.1:7940"])
        .key_file(regions.key_file())
        .settings("cluster.preset = 'wan'");
    let peer = runtime.block_on(builder.start()).expect("the peer joins");
    (runtime, peer)
}

#[derive(Clone, Copy)]
enum CarriedStreamEvent {
    Stall(Duration),
    NodeRemoved,
}

fn assert_carried_stream_survives(event: CarriedStreamEvent) {
    let mut regions = Regions::new(0.0);
    // The first call waits for its path for as long as for a node.
    let catalog = r"
        [[region]]
        name = 'eu'

        [[region]]
        name = 'us'
        private = true

        [[pool]]
        name = 'stock'
        http2 = true
        health = { type = 'tcp', interval = '1s' }
        queue_timeout = '30s'
        ";
    regions.start(&["eu-1"], |_| catalog.to_owned());
    let (service_runtime, service) = start_on_host(&regions, "us-1");
    let (client_runtime, client) = start_on_host(&regions, "eu-2");

    let gate = ResponseGate::default();
    let at_service = regions.visit("us-1");
    let private_address = SocketAddr::from(([10, 99, 0, 1], 8_100));
    let server = service_runtime.block_on(FaultyServer::start_at(private_address, gate.health_service()));
    let registration = service_runtime.block_on(register(&service, "stock", &server));
    drop(at_service);

    let _at_client = regions.visit("eu-2");
    client_runtime.block_on(async {
        let mut stream = QuietStream::open(&client, "stock").await;
        // A request that begins at the same moment as a stall counts as new, and waits for only 10 s.
        stream.assert_lasts(Duration::from_secs(2)).await;

        match event {
            CarriedStreamEvent::Stall(stall) => {
                regions.set_plugged("us-1", false);
                stream.assert_lasts(stall).await;
                regions.set_plugged("us-1", true);
                // The time of the stall must not count against the server once the path is back.
                stream.assert_lasts(stall / 4).await;
            }
            CarriedStreamEvent::NodeRemoved => {
                drop(registration);
                stream.assert_lasts(Duration::from_secs(24)).await;
            }
        }

        gate.open();
        stream.assert_delivers(ServingStatus::NotServing).await;
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn a_quiet_stream_from_a_private_region_lasts_through_a_stall_of_16_seconds() {
    run_beside_others(|| {
        // This is longer than the lease of a service, and than gossip takes to declare its peer dead.
        assert_carried_stream_survives(CarriedStreamEvent::Stall(Duration::from_secs(16)));
    });
}

#[test]
#[ignore = "system: needs root and network namespaces"]
fn a_quiet_stream_from_a_private_region_outlasts_the_removal_of_its_node() {
    run_beside_others(|| {
        assert_carried_stream_survives(CarriedStreamEvent::NodeRemoved);
    });
}

#[test]
#[ignore = "soak: waits for over a minute"]
fn soak_a_quiet_stream_from_a_private_region_lasts_through_a_stall_of_45_seconds() {
    run_beside_others(|| {
        assert_carried_stream_survives(CarriedStreamEvent::Stall(Duration::from_secs(45)));
    });
}
