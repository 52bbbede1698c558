//! One table of the failures of nodes. It runs against a listener and against calls, so that they cannot drift apart.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{Request, Response, StatusCode, Version};
use axum::routing::get;
use cluster_tests::api;
use cluster_tests::node::{FaultyServer, ResponseGate};
use cluster_tests::wait::pause_async;
use evenkeel::{CallError, Peer};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use self::ClientOutcome::{Backup, Broken, Cut, First, TimedOut, Unavailable};
use self::FirstNodeFault::{Answers503, Dies, DrainExpires, Drained, Freezes, Removed, Resets};
use self::RequestStage::{BeforeHead, BeforeRequest, InBody};
use super::joining::{call_api, wait_for_catalog};
use super::{builder, serve, wait_for_nodes, wait_until};

/// The fault of the first node of a pool, its moment, and the outcomes of a GET and of a POST request.
const TABLE: &[(FirstNodeFault, RequestStage, [ClientOutcome; 2])] = &[
    // The node refuses the connection, so it cannot have received the request.
    (Dies, BeforeRequest, [Backup, Backup]),
    (Dies, BeforeHead, [Backup, Broken]),
    (Dies, InBody, [Cut, Cut]),
    (Resets, BeforeHead, [Backup, Broken]),
    (Resets, InBody, [Cut, Cut]),
    (Freezes, BeforeHead, [Backup, TimedOut]),
    (Freezes, InBody, [Cut, Cut]),
    (Answers503, BeforeHead, [Backup, Unavailable]),
    (Drained, BeforeRequest, [Backup, Backup]),
    (Drained, BeforeHead, [First, First]),
    (Drained, InBody, [First, First]),
    (DrainExpires, BeforeHead, [Backup, TimedOut]),
    (DrainExpires, InBody, [Cut, Cut]),
    (Removed, BeforeRequest, [Backup, Backup]),
    (Removed, BeforeHead, [First, First]),
    (Removed, InBody, [First, First]),
];

/// The timeouts for a node that freezes. All other cases have to end without a timeout.
const SHORT_TIMEOUT: &str = "4s";
/// Calls have no `stream_idle_timeout` to shorten, and may take 30 s to find out that a body is frozen.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of cases that run at one peer at a time. All together would need too many file descriptors.
const ACTIVE_CASES_MAX: usize = 10;
/// Time in which a request that has to survive a change of its node could be ended by mistake.
const SURVIVAL_TIME: Duration = Duration::from_millis(1_500);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum FirstNodeFault {
    Dies,
    Resets,
    Freezes,
    Answers503,
    /// A drain without a timeout.
    Drained,
    DrainExpires,
    Removed,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum RequestStage {
    BeforeRequest,
    /// The node has read the whole request.
    BeforeHead,
    /// The client has read the first part of the body.
    InBody,
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum ClientOutcome {
    /// The whole response of the first node.
    First,
    /// The whole response of the backup node, which has received the whole request.
    Backup,
    /// The 503 of the first node.
    Unavailable,
    /// 502 from a listener, or [`CallError::Response`].
    Broken,
    /// 504 from a listener, or [`CallError::Timeout`].
    TimedOut,
    /// The first part of the body, and then an error.
    Cut,
    Other(String),
}

#[derive(Clone, Copy, Debug)]
enum RequestEngine {
    Listener,
    Calls,
}

/// One request. It has its own pool, so that it learns nothing from the failures of other requests.
#[derive(Clone)]
struct FailureCase {
    /// The name of the pool and of its route, and the id of its first node.
    name: String,
    fault: FirstNodeFault,
    stage: RequestStage,
    method: &'static str,
    gate: ResponseGate,
}

impl FailureCase {
    fn first_node(&self) -> Router {
        let case = self.clone();
        Router::new()
            .route("/health", get(async || "up"))
            .fallback(move |_: Bytes| case.clone().respond())
    }

    async fn respond(self) -> (StatusCode, Body) {
        if self.stage == BeforeHead {
            self.gate.pass().await;
        }
        if self.fault == Answers503 {
            return (StatusCode::SERVICE_UNAVAILABLE, Body::from("first is busy"));
        }

        let parts = self.gate.between("first", " to the end").map(Ok::<_, Infallible>);
        (StatusCode::OK, Body::from_stream(parts))
    }

    fn settings(&self, first: SocketAddr, backup: SocketAddr, version: Version) -> String {
        let name = &self.name;
        let is_http2 = version == Version::HTTP_2;
        let response_timeout = if self.fault == Freezes { SHORT_TIMEOUT } else { "5m" };
        // A node that holds its only request looks silent, and would lose a GET request before its fault has an effect.
        let avoids_silent_nodes = self.fault == Freezes;
        // Over HTTP/1.1, only a check tells a frozen body from a quiet one. Elsewhere, it would race with the request.
        let health = if self.freezes_in_body() {
            "type = 'http', path = '/health', interval = '1s', timeout = '5s', fall = 2"
        } else {
            "type = 'none'"
        };

        format!(
            r"
            [[route]]
            name = '{name}'
            when = {{ path = '/{name}' }}
            then = {{ pool = '{name}' }}

            [[pool]]
            name = '{name}'
            http2 = {is_http2}
            health = {{ {health} }}
            avoid_silent_nodes = {avoids_silent_nodes}
            connect_timeout = '1m'
            response_timeout = '{response_timeout}'
            node = [
                {{ id = '{name}', address = '{first}' }},
                {{ id = '{name}-backup', address = '{backup}', backup = true }},
            ]
            "
        )
    }

    fn freezes_in_body(&self) -> bool {
        self.fault == Freezes && self.stage == InBody
    }

    fn request_body(&self) -> &'static str {
        if self.method == "POST" { "order 17" } else { "" }
    }
}

/// A peer that has the pools of all cases.
struct TableRun {
    peer: Peer,
    engine: RequestEngine,
    /// Lets the cases change the catalog one at a time.
    catalog_turn: Mutex<()>,
    places: Semaphore,
}

impl TableRun {
    async fn run_case(self: Arc<Self>, case: FailureCase, mut first: FaultyServer) -> ClientOutcome {
        let _place = self.places.acquire().await.expect("the semaphore is open");
        if case.stage == BeforeRequest {
            self.cause_fault(&case, &mut first).await;
        }

        let (progress, has_body_begun) = watch::channel(false);
        let client = tokio::spawn(Arc::clone(&self).request(case.clone(), progress));

        if case.stage != BeforeRequest {
            let is_at_stage = || case.gate.waiting() > 0 && (case.stage == BeforeHead || *has_body_begun.borrow());
            wait_until(&format!("the request of {}", case.name), || {
                is_at_stage() || client.is_finished()
            })
            .await;
            self.cause_fault(&case, &mut first).await;
        }

        match timeout(OUTCOME_TIMEOUT, client).await {
            Ok(outcome) => outcome.expect("the client does not panic"),
            Err(_) => ClientOutcome::Other(format!("no end within {OUTCOME_TIMEOUT:?}")),
        }
    }

    async fn cause_fault(&self, case: &FailureCase, first: &mut FaultyServer) {
        let node = format!("/api/v1/nodes/{}", case.name);
        let drain = format!("{node}/drain");
        match case.fault {
            Dies => first.kill().await,
            Resets => first.reset().await,
            Freezes => first.freeze(),
            Answers503 => case.gate.open(),
            Drained => {
                self.change_catalog(&api::Request::write("POST", &drain, json!({})))
                    .await;
            }
            DrainExpires => {
                let request = api::Request::write("POST", &drain, json!({ "timeout": "300ms" }));
                self.change_catalog(&request).await;
            }
            Removed => {
                let request = api::Request {
                    method: "DELETE",
                    ..api::Request::get(&node)
                };
                self.change_catalog(&request).await;
            }
        }

        if matches!(case.fault, Drained | Removed) {
            wait_for_nodes(&self.peer.pool(&case.name), 1, usize::from(case.fault == Drained)).await;
            pause_async(SURVIVAL_TIME).await;
            case.gate.open();
        }
    }

    async fn change_catalog(&self, request: &api::Request<'_>) {
        let _turn = self.catalog_turn.lock().await;
        let response = call_api(&self.peer, request);
        assert!(response.status < 300, "{request:?}: {response:?}");
    }

    async fn request(self: Arc<Self>, case: FailureCase, has_body_begun: watch::Sender<bool>) -> ClientOutcome {
        let request = Request::builder()
            .method(case.method)
            .uri(format!("/{}", case.name))
            .header("host", "shop.test")
            .body(Body::from(case.request_body()))
            .expect("the request is valid");
        let sent = match self.engine {
            RequestEngine::Listener => self.send_to_listener(&case, request).await,
            RequestEngine::Calls => self.call(&case, request).await,
        };
        let response = match sent {
            Ok(response) => response,
            Err(outcome) => return outcome,
        };

        let status = response.status().as_u16();
        let mut parts = response.into_body().into_data_stream();
        let mut text = String::new();
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => text.push_str(&String::from_utf8_lossy(&part)),
                Err(_) if status == 200 && text == "first" => return Cut,
                Err(error) => return ClientOutcome::Other(format!("{status} {text:?}, and then {error}")),
            }
            has_body_begun.send_replace(true);
        }

        match status {
            200 if text == "first to the end" => First,
            200 if text == format!("backup got {}", case.request_body()) => Backup,
            503 if text == "first is busy" => Unavailable,
            _ => ClientOutcome::Other(format!("{status} {text:?}")),
        }
    }

    async fn send_to_listener(
        &self,
        case: &FailureCase,
        request: Request<Body>,
    ) -> Result<Response<Body>, ClientOutcome> {
        let name = if case.freezes_in_body() { "impatient" } else { "patient" };
        let listeners = self.peer.handles().listeners.now();
        let listener = listeners.iter().find(|listener| listener.name.as_str() == name);
        let address = listener.expect("the peer has the listener").address;

        let stream = TcpStream::connect(address).await.expect("the peer listens");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("a connection");
        tokio::spawn(connection);

        match sender.send_request(request).await {
            Ok(response) if response.status() == StatusCode::BAD_GATEWAY => Err(Broken),
            Ok(response) if response.status() == StatusCode::GATEWAY_TIMEOUT => Err(TimedOut),
            Ok(response) => Ok(response.map(Body::new)),
            Err(error) => Err(ClientOutcome::Other(error.to_string())),
        }
    }

    async fn call(&self, case: &FailureCase, request: Request<Body>) -> Result<Response<Body>, ClientOutcome> {
        match Box::pin(self.peer.pool(&case.name).http().send(request)).await {
            Ok(response) => Ok(response.map(Body::new)),
            Err(CallError::Response { node, .. }) if node.as_str() == case.name => Err(Broken),
            Err(CallError::Timeout(node)) if node.as_str() == case.name => Err(TimedOut),
            Err(error) => Err(ClientOutcome::Other(error.to_string())),
        }
    }
}

/// Runs all cases side by side, with nodes that speak `version`. Returns a line for each wrong outcome.
async fn find_mismatches(engine: RequestEngine, version: Version) -> Vec<String> {
    let backup = serve(Router::new().fallback(async |body: String| format!("backup got {body}"))).await;
    let mut settings = format!(
        r"
        peer.workers = 1
        cluster.preset = 'wan'

        [[listener]]
        name = 'patient'
        listen = '127.0.0.1:0'
        pool = 'case-0'

        [[listener]]
        name = 'impatient'
        listen = '127.0.0.1:0'
        pool = 'case-0'
        stream_idle_timeout = '{SHORT_TIMEOUT}'
        "
    );

    let mut cases = Vec::new();
    for (fault, stage, outcomes) in TABLE {
        for (method, expected) in ["GET", "POST"].into_iter().zip(outcomes) {
            let case = FailureCase {
                name: format!("case-{}", cases.len()),
                fault: *fault,
                stage: *stage,
                method,
                gate: ResponseGate::default(),
            };
            let first = FaultyServer::start(case.first_node()).await;
            settings.push_str(&case.settings(first.address(), backup, version));
            cases.push((case, first, expected));
        }
    }

    let folder = tempfile::tempdir().expect("a temporary folder");
    let peer = builder("client", &[])
        .data_dir(folder.path())
        .api("127.0.0.1:0")
        .settings(settings);
    let peer = peer.start().await.expect("the settings are valid");
    wait_for_catalog(&peer).await;
    let run = Arc::new(TableRun {
        peer,
        engine,
        catalog_turn: Mutex::default(),
        places: Semaphore::new(ACTIVE_CASES_MAX),
    });

    let mut running = JoinSet::new();
    for (case, first, expected) in cases {
        wait_for_nodes(&run.peer.pool(&case.name), 2, 0).await;
        let title = format!("{:?} {:?}, {} over {version:?}", case.fault, case.stage, case.method);
        // In a task of its own, a case that panics does not hide the outcomes of the others.
        let task = tokio::spawn(Arc::clone(&run).run_case(case, first));
        running.spawn(async move {
            let outcome = task
                .await
                .unwrap_or_else(|error| ClientOutcome::Other(error.to_string()));
            (outcome != *expected).then(|| format!("{engine:?}: {title}: {outcome:?} instead of {expected:?}"))
        });
    }
    running.join_all().await.into_iter().flatten().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_failure_of_a_node_has_the_same_outcome_at_a_listener_and_in_a_call() {
    let runs = tokio::join!(
        Box::pin(find_mismatches(RequestEngine::Listener, Version::HTTP_11)),
        Box::pin(find_mismatches(RequestEngine::Listener, Version::HTTP_2)),
        Box::pin(find_mismatches(RequestEngine::Calls, Version::HTTP_11)),
        Box::pin(find_mismatches(RequestEngine::Calls, Version::HTTP_2)),
    );

    let mut mismatches = <[Vec<String>; 4]>::from(runs).concat();
    mismatches.sort();
    assert!(mismatches.is_empty(), "\n{}", mismatches.join("\n"));
}
