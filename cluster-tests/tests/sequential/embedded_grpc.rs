//! Compares `pool.grpc()` with tonic's `Channel`: the same client gets the same status at about the same time.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use cluster_tests::node::{FaultyServer, ResponseGate};
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{WAIT_TIMEOUT, pause_async, wait_until_async};
use cluster_tests::{ports, report};
use evenkeel::{Peer, PoolService, sys};
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const DEADLINE: Duration = Duration::from_millis(1_300);
/// Time for which a server holds back a response that has to arrive all the same. It is beyond the deadline.
const HOLD_TIME: Duration = Duration::from_millis(2_500);
/// Greatest difference between the times of the two transports.
const TOLERANCE: Duration = Duration::from_millis(700);
/// The default of the setting, which also applies to a pool that does not exist.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum CallKind {
    Unary,
    /// A stream whose server has not sent the head of its response.
    OpeningStream,
    /// A stream whose first message has arrived.
    OpenStream,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum GrpcFault {
    /// The server responds after the deadline.
    Deadline,
    /// The client drops the call. The time ends when the server notices.
    Canceled,
    Absent,
    /// The pool has a second node, which a `Channel` cannot have.
    AbsentWithBackup,
    Killed,
    Reset,
    /// The server sends GOAWAY, and finishes the call. Then the client makes another call.
    GoAway,
}

const FAULTS: [GrpcFault; 7] = [
    GrpcFault::Deadline,
    GrpcFault::Canceled,
    GrpcFault::Absent,
    GrpcFault::AbsentWithBackup,
    GrpcFault::Killed,
    GrpcFault::Reset,
    GrpcFault::GoAway,
];

enum HealthTransport {
    Channel(Channel),
    Pool(Box<PoolService>),
}

impl HealthTransport {
    fn channel(address: SocketAddr) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("the URL is valid");
        Self::Channel(endpoint.connect_lazy())
    }

    fn pool(peer: &Peer, name: &str) -> Self {
        Self::Pool(Box::new(peer.pool(name).grpc()))
    }

    /// Makes a call, and checks its messages. Notifies `opened` after the first message of a stream.
    async fn call(&self, kind: CallKind, deadline: Option<Duration>, opened: &Notify) -> Result<(), Status> {
        let service = if kind == CallKind::OpenStream {
            ""
        } else {
            ResponseGate::HELD_SERVICE
        };
        let mut request = Request::new(HealthCheckRequest {
            service: service.to_owned(),
        });
        if let Some(deadline) = deadline {
            request.set_timeout(deadline);
        }

        if kind == CallKind::Unary {
            let response = match self {
                Self::Channel(channel) => HealthClient::new(channel.clone()).check(request).await?,
                Self::Pool(pool) => HealthClient::new(PoolService::clone(pool)).check(request).await?,
            };
            assert_eq!(response.get_ref().status(), ServingStatus::Serving);
            return Ok(());
        }

        let mut response = match self {
            Self::Channel(channel) => HealthClient::new(channel.clone()).watch(request).await?,
            Self::Pool(pool) => HealthClient::new(PoolService::clone(pool)).watch(request).await?,
        };
        let mut statuses = Vec::new();
        while let Some(message) = response.get_mut().message().await? {
            statuses.push(message.status());
            opened.notify_one();
        }
        assert_eq!(statuses, [ServingStatus::Serving, ServingStatus::NotServing]);
        Ok(())
    }
}

/// The end of a call.
struct CallEnd {
    /// `None`: the call has not ended.
    code: Option<Code>,
    took: Duration,
}

async fn measure(call: impl Future<Output = Result<(), Status>>) -> CallEnd {
    let began = sys::now();
    let code = match timeout(WAIT_TIMEOUT, Box::pin(call)).await {
        Ok(Ok(())) => Some(Code::Ok),
        Ok(Err(status)) => Some(status.code()),
        Err(_) => None,
    };
    CallEnd {
        code,
        took: began.elapsed(),
    }
}

impl std::fmt::Display for CallEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.code {
            Some(code) => write!(f, "{code:?} ({}) after {} ms", i32::from(code), self.took.as_millis()),
            None => write!(f, "no end after {} ms", self.took.as_millis()),
        }
    }
}

/// One call over one transport, with a server of its own.
struct FaultyCall {
    fault: GrpcFault,
    kind: CallKind,
    gate: ResponseGate,
    server: FaultyServer,
}

impl FaultyCall {
    async fn prepare(fault: GrpcFault, kind: CallKind) -> Self {
        let gate = ResponseGate::default();
        let server = FaultyServer::start(gate.health_service()).await;
        Self {
            fault,
            kind,
            gate,
            server,
        }
    }

    fn pool_name(&self) -> String {
        format!("{:?}-{:?}", self.fault, self.kind).to_lowercase()
    }

    fn pool_settings(&self, backup: SocketAddr) -> String {
        let name = self.pool_name();
        let mut nodes = format!("{{ id = '{name}', address = '{}' }}", self.server.address());
        if self.fault == GrpcFault::AbsentWithBackup {
            nodes = format!("{nodes}, {{ id = '{name}-backup', address = '{backup}', backup = true }}");
        }
        // With this `queue_timeout`, a call that wrongly waits for a node gets no status at all.
        format!(
            r"
            [[pool]]
            name = '{name}'
            http2 = true
            queue_timeout = '1m'
            health = {{ type = 'none' }}
            node = [{nodes}]
            "
        )
    }

    async fn run(mut self, transport: HealthTransport) -> Result<(), Status> {
        let kind = self.kind;
        let opened = Notify::new();
        if matches!(self.fault, GrpcFault::Absent | GrpcFault::AbsentWithBackup) {
            self.server.kill().await;
            return transport.call(kind, None, &opened).await;
        }

        let deadline = (self.fault == GrpcFault::Deadline).then_some(DEADLINE);
        let mut call = Box::pin(transport.call(kind, deadline, &opened));
        tokio::select! {
            result = &mut call => return result,
            () = self.cause_fault(&opened) => {}
        }

        if self.fault == GrpcFault::Canceled {
            drop(call);
            wait_until_async("the server to notice the end of the call", || self.gate.waiting() == 0).await;
            return Err(Status::cancelled("the server has dropped the call"));
        }
        call.await?;

        // A `Channel` may fail a call that begins just as its connection closes.
        if self.fault == GrpcFault::GoAway && matches!(transport, HealthTransport::Pool(_)) {
            transport.call(kind, None, &opened).await?;
        }
        Ok(())
    }

    /// Waits until the server holds the call, and then does the server's part of the fault.
    async fn cause_fault(&mut self, opened: &Notify) {
        wait_until_async("the call at the server", || self.gate.waiting() == 1).await;
        if self.kind == CallKind::OpenStream {
            opened.notified().await;
        }

        match self.fault {
            GrpcFault::Killed => self.server.kill().await,
            GrpcFault::Reset => self.server.reset().await,
            GrpcFault::GoAway => self.server.go_away(),
            GrpcFault::Deadline | GrpcFault::Canceled | GrpcFault::Absent | GrpcFault::AbsentWithBackup => {}
        }
        if matches!(self.fault, GrpcFault::Deadline | GrpcFault::GoAway) {
            pause_async(HOLD_TIME).await;
            self.gate.open();
        }
    }
}

/// Runs a case over a `Channel` and over its pool at the same time, and returns the ends in this order.
async fn run_over_both(peer: &Peer, over_pool: FaultyCall) -> (CallEnd, CallEnd) {
    let over_channel = FaultyCall::prepare(over_pool.fault, over_pool.kind).await;
    let channel = HealthTransport::channel(over_channel.server.address());
    let pool = HealthTransport::pool(peer, &over_pool.pool_name());
    tokio::join!(
        measure(Box::pin(over_channel.run(channel))),
        measure(Box::pin(over_pool.run(pool)))
    )
}

fn are_codes_right(fault: GrpcFault, channel: Option<Code>, pool: Option<Code>) -> bool {
    match fault {
        GrpcFault::AbsentWithBackup => channel == Some(Code::Unavailable) && pool == Some(Code::Ok),
        GrpcFault::Absent => channel == Some(Code::Unavailable) && pool == channel,
        GrpcFault::GoAway => channel == Some(Code::Ok) && pool == channel,
        GrpcFault::Deadline | GrpcFault::Canceled | GrpcFault::Killed | GrpcFault::Reset => {
            channel.is_some() && pool == channel
        }
    }
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_tonic_client_gets_the_same_status_at_the_same_time_as_over_a_channel() {
    run_alone(|| {
        let runtime = &Runtime::new().unwrap();
        let open_gate = ResponseGate::default();
        open_gate.open();
        let backup = runtime.block_on(FaultyServer::start(open_gate.health_service()));

        let mut cases = Vec::new();
        for fault in FAULTS {
            for kind in [CallKind::Unary, CallKind::OpeningStream, CallKind::OpenStream] {
                cases.push(runtime.block_on(FaultyCall::prepare(fault, kind)));
            }
        }
        let pools: String = cases.iter().map(|case| case.pool_settings(backup.address())).collect();
        let peer = &runtime
            .block_on(Peer::builder("client").settings(pools).start())
            .unwrap();

        let mut mismatches = Vec::new();
        thread::scope(|scope| {
            let mut running = Vec::new();
            for case in cases {
                running.push((
                    case.fault,
                    case.kind,
                    scope.spawn(move || runtime.block_on(run_over_both(peer, case))),
                ));
            }

            for (fault, kind, thread) in running {
                let title = format!("{fault:?}, {kind:?}");
                let Ok((channel, pool)) = thread.join() else {
                    mismatches.push(format!("{title}: panicked"));
                    continue;
                };

                let ends = format!("Channel {channel}, grpc() {pool}");
                report::figure(&title, &ends);
                assert_in_time(
                    &format!("difference of {title} ({ends})"),
                    channel.took.abs_diff(pool.took),
                    TOLERANCE,
                );
                if !are_codes_right(fault, channel.code, pool.code) {
                    mismatches.push(format!("{title}: {ends}"));
                }
            }
        });
        assert!(mismatches.is_empty(), "\n{}", mismatches.join("\n"));
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_call_without_a_node_waits_for_the_queue_timeout_or_its_deadline() {
    run_beside_others(|| {
        Runtime::new().unwrap().block_on(async {
            let absent = ports::free();
            let peer = Peer::builder("client").settings(format!(
                r"
                [[pool]]
                name = 'empty'
                queue_timeout = '2s'

                [[pool]]
                name = 'patient'
                queue_timeout = '1m'

                [[pool]]
                name = 'absent'
                nodes = ['{absent}']
                "
            ));
            let peer = Box::pin(peer.start()).await.unwrap();

            let check = async |pool: &str, kind: CallKind, deadline: Option<Duration>, code: Code, due: Duration| {
                let transport = HealthTransport::pool(&peer, pool);
                let opened = Notify::new();
                let end = measure(Box::pin(transport.call(kind, deadline, &opened))).await;

                let title = format!("{pool} pool, {kind:?}, deadline {deadline:?}");
                report::figure(&title, &end);
                assert!(end.code == Some(code) && end.took >= due, "{title}: {end}");
                assert_in_time(&format!("delay of {title}"), end.took - due, TOLERANCE);
            };
            let call_absent_server_twice = async {
                let transport = HealthTransport::pool(&peer, "absent");
                let opened = Notify::new();
                // Once the node is known to have failed, a call waits for a better one.
                for title in ["first call to an absent server", "second call to an absent server"] {
                    let end = measure(Box::pin(transport.call(CallKind::Unary, None, &opened))).await;
                    report::figure(title, &end);
                    assert_eq!(end.code, Some(Code::Unavailable), "{title}: {end}");
                    assert_in_time(
                        &format!("delay of the {title}"),
                        end.took.saturating_sub(QUEUE_TIMEOUT),
                        TOLERANCE,
                    );
                }
            };
            tokio::join!(
                call_absent_server_twice,
                check("missing", CallKind::Unary, None, Code::Unavailable, QUEUE_TIMEOUT),
                check(
                    "missing",
                    CallKind::OpeningStream,
                    None,
                    Code::Unavailable,
                    QUEUE_TIMEOUT
                ),
                check("missing", CallKind::Unary, Some(DEADLINE), Code::Unavailable, DEADLINE),
                check("patient", CallKind::Unary, Some(DEADLINE), Code::Unavailable, DEADLINE),
                check(
                    "empty",
                    CallKind::Unary,
                    None,
                    Code::Unavailable,
                    Duration::from_secs(2)
                ),
            );
        });
    });
}
