//! Nodes that sleep instead of working, and clients that send on a schedule, however slow the responses are.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use evenkeel::sys::{self, Rng};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::scenarios::{BalanceScenario, COSTLY_TIMES, DURATION, FAULT_AT, ScenarioFault};

/// A request of a client. Its work belongs to it, so that a retry is never luckier.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedRequest {
    pub(super) at: Duration,
    pub(super) work: Duration,
    pub(super) is_costly: bool,
    is_post: bool,
    /// A random number, which selects the balancer.
    draw: usize,
}

/// Draws the requests of a scenario.
pub(super) fn plan_requests(scenario: &BalanceScenario, seed: u64) -> Vec<PlannedRequest> {
    let mut rng = Rng::from_seed(seed);
    let mut requests = Vec::new();
    let mut at = Duration::ZERO;
    while at < DURATION {
        at += Duration::from_secs_f64(-(1.0 - rng.fraction()).ln() / scenario.rate_at(at));
        // Box and Muller (1958).
        let normal = (-2.0 * (1.0 - rng.fraction()).ln()).sqrt() * (std::f64::consts::TAU * rng.fraction()).cos();
        let times = (scenario.spread * (normal - scenario.spread / 2.0)).exp();
        let is_costly = rng.fraction() < scenario.costly;
        requests.push(PlannedRequest {
            at,
            work: scenario
                .mean_work
                .mul_f64(if is_costly { times * COSTLY_TIMES } else { times }),
            is_costly,
            is_post: rng.below(10) == 0,
            draw: rng.below(usize::MAX),
        });
    }
    requests
}

/// A node of a scenario.
struct SleepingNode {
    scenario: BalanceScenario,
    is_first: bool,
    workers: Semaphore,
    /// The start of the traffic.
    began: Arc<OnceLock<Instant>>,
}

/// Starts the nodes of a scenario on the current runtime, and returns their addresses.
pub(super) async fn start_nodes(scenario: &BalanceScenario, began: &Arc<OnceLock<Instant>>) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for number in 0..scenario.nodes {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        addresses.push(listener.local_addr().expect("an address"));
        let node = Arc::new(SleepingNode {
            scenario: *scenario,
            is_first: number == 0,
            workers: Semaphore::new(if scenario.is_unlimited {
                Semaphore::MAX_PERMITS
            } else {
                scenario.workers
            }),
            began: Arc::clone(began),
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&node).serve(stream));
            }
        });
    }
    addresses
}

impl SleepingNode {
    async fn serve(self: Arc<Self>, stream: TcpStream) -> std::io::Result<()> {
        let mut stream = BufReader::new(stream);
        while let Some(request_line) = read_head(&mut stream).await? {
            // The path ends with the work in microseconds, unless it is that of the health check.
            let work_us = request_line.split(['/', ' ']).find_map(|part| part.parse().ok());
            let status = match work_us {
                Some(work_us) => self.work(Duration::from_micros(work_us)).await,
                None => 200,
            };
            stream
                .write_all(format!("HTTP/1.1 {status} \r\nContent-Length: 0\r\n\r\n").as_bytes())
                .await?;
        }
        Ok(())
    }

    async fn work(&self, work: Duration) -> u16 {
        let time = || {
            self.began
                .get()
                .map_or(Duration::ZERO, |began| sys::now().saturating_duration_since(*began))
        };
        let fault = || (self.is_first && time() >= FAULT_AT).then_some(self.scenario.fault);
        if matches!(fault(), Some(ScenarioFault::FailingNode(share)) if Rng::new().fraction() < share) {
            return 500;
        }

        let _worker = self.workers.acquire().await;
        let slowness = match fault() {
            Some(ScenarioFault::SlowNode(times)) => times,
            _ => self.scenario.common_slowness_at(time()),
        };
        sleep(work.mul_f64(slowness)).await;
        200
    }
}

/// Reads the head of a message, and returns its first line; `None` if the connection ends before.
async fn read_head(stream: &mut BufReader<TcpStream>) -> std::io::Result<Option<String>> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Ok(None);
        }
    }
    Ok(head.lines().next().map(str::to_owned))
}

/// Sends the requests, each to one of the balancers. Returns each with the time until its success; `None` if it failed.
pub(super) async fn send_requests(
    requests: Vec<PlannedRequest>,
    balancers: Vec<SocketAddr>,
    patience: Duration,
    began: Instant,
) -> Vec<(PlannedRequest, Option<Duration>)> {
    let mut clients = JoinSet::new();
    for request in requests {
        let due = began + request.at;
        let balancer = balancers[request.draw % balancers.len()];
        sleep_until(due.into()).await;
        clients.spawn(async move {
            let status_line = timeout_at((due + patience).into(), send_request(request, balancer)).await;
            let has_succeeded = matches!(status_line, Ok(Ok(Some(line))) if line.starts_with("HTTP/1.1 200"));
            (request, has_succeeded.then(|| sys::now() - due))
        });
    }
    clients.join_all().await
}

async fn send_request(request: PlannedRequest, balancer: SocketAddr) -> std::io::Result<Option<String>> {
    let method = if request.is_post { "POST" } else { "GET" };
    let page = if request.is_costly { "report" } else { "page" };
    let work_us = request.work.as_micros();
    let head = format!("{method} /{page}/{work_us} HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n");

    let mut stream = BufReader::new(TcpStream::connect(balancer).await?);
    stream.write_all(head.as_bytes()).await?;
    read_head(&mut stream).await
}
