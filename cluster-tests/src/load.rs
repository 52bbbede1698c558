//! Generates load and records the outcome of every request.
//!
//! [`Pace::PerSecond`] is an open loop: request `n` is due `n / rate` seconds after the start, whether or not earlier
//! requests are complete, and a new client starts if none is free. So a slow proxy gets more concurrent requests, as
//! with real clients, and not fewer. The response time of a request counts from the time it was due.
//!
//! A client never retries. Before it sends, it checks whether its kept connection is still open, as every client does.
//! If a connection closes during a request, the request has failed.

use std::net::SocketAddr;
use std::sync::atomic::{
    AtomicU64, AtomicUsize,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use evenkeel::sys;

use crate::raw::{End, RawClient, Response, ResponseError, TlsClient};
use crate::wait::wait_until;

/// Greatest number of clients. If they are all busy, requests are sent late, which [`LoadStatistics`] shows.
const CLIENTS_MAX: usize = 1_000;
/// Panic message for a poisoned lock.
const POISONED: &str = "no client panics while holding a lock";

/// The outcome of a request.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The time at which the request was due.
    pub due: Instant,
    /// The time at which the client started to send it.
    pub sent: Instant,
    /// The time at which the response was complete or had failed.
    pub ended: Instant,
    /// The response.
    pub response: Result<Response, ResponseError>,
    /// Whether the client had to reconnect because its kept connection was closed before it sent anything.
    pub reconnected: bool,
}

/// The parameters of a load.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The address to connect to.
    pub to: SocketAddr,
    /// The request rate.
    pub pace: Pace,
    /// Number of clients at the start. Each keeps one connection as long as the server does.
    pub clients: u32,
    /// The request.
    pub request: String,
    /// TLS settings; `None` for plain TCP.
    pub tls: Option<TlsClient>,
}

/// The request rate.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Pace {
    /// Requests per second of all clients together, however fast the responses are.
    PerSecond(u32),
    /// Each client sends its next request when it has received a response.
    ClosedLoop,
}

/// Statistics on how requests were sent.
#[derive(Clone, Copy, Debug)]
pub struct LoadStatistics {
    /// Number of requests sent.
    pub requests: usize,
    /// Time between the first and the last request.
    pub over: Duration,
    /// The greatest delay between the time at which a request was due and the time at which it was sent.
    pub late_max: Duration,
}

/// A running load.
#[derive(Debug)]
pub struct Load(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    plan: Plan,
    began: Instant,
    /// Number of the next request.
    next: AtomicU64,
    /// Number of clients that wait until their request is due.
    waiting: AtomicUsize,
    stopped: Mutex<bool>,
    stopping: Condvar,
    outcomes: Mutex<Vec<Outcome>>,
    clients: Mutex<Vec<JoinHandle<()>>>,
}

impl Plan {
    /// Sends `GET /` at `rate` requests per second with 16 clients, or more if needed.
    pub fn get(to: SocketAddr, rate: u32) -> Self {
        let request = "GET / HTTP/1.1\r\nHost: test\r\n\r\n".to_owned();
        Self {
            to,
            pace: Pace::PerSecond(rate),
            clients: 16,
            request,
            tls: None,
        }
    }

    /// Uses TLS.
    pub fn over_tls(self, client: TlsClient) -> Self {
        Self {
            tls: Some(client),
            ..self
        }
    }

    fn connect(&self) -> std::io::Result<RawClient> {
        match &self.tls {
            None => RawClient::try_connect(self.to),
            Some(client) => RawClient::try_connect_tls(self.to, client),
        }
    }

    /// Sends `GET /` with this number of clients, each as soon as it has received a response.
    pub fn busy(to: SocketAddr, clients: u32) -> Self {
        Self {
            pace: Pace::ClosedLoop,
            clients,
            ..Self::get(to, 1)
        }
    }
}

impl Load {
    /// Starts the load.
    pub fn start(plan: &Plan) -> Self {
        let shared = Arc::new(Shared {
            plan: plan.clone(),
            began: sys::now(),
            next: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            stopped: Mutex::new(false),
            stopping: Condvar::new(),
            outcomes: Mutex::default(),
            clients: Mutex::default(),
        });
        for _ in 0..plan.clients {
            shared.start_client();
        }
        Self(shared)
    }

    /// Passes the outcomes so far to `read`, in the order in which the requests ended.
    pub fn inspect<T>(&self, read: impl FnOnce(&[Outcome]) -> T) -> T {
        read(&self.0.outcomes())
    }

    /// Returns the number of requests that have ended.
    pub fn count(&self) -> usize {
        self.inspect(<[Outcome]>::len)
    }

    /// Waits until this number of requests have ended. The time limit applies to each hundred, so that a stall fails
    /// the test, and a busy machine does not.
    #[track_caller]
    pub fn wait_for_count(&self, count: usize) {
        while self.count() < count {
            let next = count.min(self.count() + 100);
            wait_until(&format!("{next} of {count} responses"), || self.count() >= next);
        }
    }

    /// Stops the clients after their current requests, and returns all outcomes in the order in which the requests
    /// ended.
    #[track_caller]
    pub fn stop(self) -> Vec<Outcome> {
        let shared = &self.0;
        shared.stop_clients();
        loop {
            // A client may start another one before it ends, so the list is read again each time.
            let Some(client) = shared.clients.lock().expect(POISONED).pop() else {
                break;
            };
            client.join().expect("the client does not panic");
        }
        std::mem::take(&mut shared.outcomes())
    }
}

/// Also ends the clients of a test that has failed: they would disturb all following tests.
impl Drop for Load {
    fn drop(&mut self) {
        self.0.stop_clients();
    }
}

impl Shared {
    /// Ends all clients after their current requests.
    fn stop_clients(&self) {
        *self.stopped.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.stopping.notify_all();
    }

    fn outcomes(&self) -> MutexGuard<'_, Vec<Outcome>> {
        self.outcomes.lock().expect(POISONED)
    }

    fn start_client(self: &Arc<Self>) {
        let mut clients = self.clients.lock().expect(POISONED);
        if clients.len() < CLIENTS_MAX {
            let shared = Arc::clone(self);
            clients.push(std::thread::spawn(move || shared.client()));
        }
    }

    fn client(self: &Arc<Self>) {
        let mut connection = None;
        while let Some(due) = self.next_due() {
            let sent = sys::now();
            let (response, reconnected) = send_request(&self.plan, &mut connection);
            let outcome = Outcome {
                due,
                sent,
                ended: sys::now(),
                response,
                reconnected,
            };
            self.outcomes().push(outcome);
        }
    }

    /// Takes the next request and waits until it is due; returns `None` when the load stops.
    fn next_due(self: &Arc<Self>) -> Option<Instant> {
        let Pace::PerSecond(rate) = self.plan.pace else {
            return (!*self.stopped.lock().expect(POISONED)).then(sys::now);
        };
        let number = self.next.fetch_add(1, Relaxed);
        let due = self.began + Duration::from_nanos(number * 1_000_000_000 / u64::from(rate));
        self.waiting.fetch_add(1, SeqCst);
        let stopped = self.stopped.lock().expect(POISONED);
        let wait = due.saturating_duration_since(sys::now());
        let (stopped, _) = self
            .stopping
            .wait_timeout_while(stopped, wait, |stopped| !*stopped)
            .expect(POISONED);
        let (is_stopped, was_last) = (*stopped, self.waiting.fetch_sub(1, SeqCst) == 1);
        drop(stopped);
        if is_stopped {
            return None;
        }
        if was_last {
            // All other clients are busy, and the next request must not wait for them.
            self.start_client();
        }
        Some(due)
    }
}

impl Outcome {
    /// Returns whether the response had status 200.
    pub fn is_good(&self) -> bool {
        self.response.as_ref().is_ok_and(|response| response.status == 200)
    }

    /// Returns the name of the node that responded.
    pub fn node(&self) -> Option<&str> {
        self.response.as_ref().ok()?.field("node")
    }

    /// Returns the time since the request was due.
    pub fn took(&self) -> Duration {
        self.ended.saturating_duration_since(self.due)
    }
}

impl LoadStatistics {
    /// Computes the statistics of these requests.
    pub fn of(outcomes: &[Outcome]) -> Self {
        let sent = || outcomes.iter().map(|outcome| outcome.sent);
        let over = sent().min().zip(sent().max()).map(|(first, last)| last - first);
        let late = outcomes
            .iter()
            .map(|outcome| outcome.sent.saturating_duration_since(outcome.due))
            .max();
        Self {
            requests: outcomes.len(),
            over: over.unwrap_or_default(),
            late_max: late.unwrap_or_default(),
        }
    }

    /// Returns the actual request rate per second.
    pub fn rate(&self) -> f64 {
        self.requests.saturating_sub(1) as f64 / self.over.as_secs_f64()
    }
}

impl std::fmt::Display for LoadStatistics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            requests,
            over,
            late_max,
        } = self;
        write!(
            f,
            "{requests} requests over {over:.1?}, {:.1} a second, the latest {late_max:.1?} late",
            self.rate()
        )
    }
}

/// Describes up to `max` requests that did not get status 200, one per line.
pub fn failures(outcomes: &[Outcome], max: usize) -> Vec<String> {
    let failed = outcomes.iter().filter(|outcome| !outcome.is_good());
    let lines = failed.map(|outcome| match &outcome.response {
        Ok(response) => format!(
            "{} after {:?}: {}",
            response.head.start,
            outcome.took(),
            response.text().trim()
        ),
        Err(broken) => format!("{broken:?} after {:?}", outcome.took()),
    });
    lines.take(max).collect()
}

/// Sends one request, on the kept connection if it is still open. The second value is true if the client had to
/// reconnect.
fn send_request(plan: &Plan, connection: &mut Option<RawClient>) -> (Result<Response, ResponseError>, bool) {
    let (mut raw, reconnected) = match connection.take().map(|mut kept| (kept.state(), kept)) {
        Some((End::Open, kept)) => (kept, false),
        Some((End::Bytes(bytes), _)) => {
            return (
                Err(ResponseError::Malformed(format!("{} unexpected bytes", bytes.len()))),
                false,
            );
        }
        ended => match plan.connect() {
            Ok(raw) => (raw, ended.is_some()),
            Err(error) => return (Err(ResponseError::NotConnected(error.to_string())), ended.is_some()),
        },
    };
    let response = raw.request(&plan.request);
    if response.as_ref().is_ok_and(|response| response.head.keeps_alive()) {
        *connection = Some(raw);
    }
    (response, reconnected)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::node::{Behavior, TestNode};
    use crate::time_limit::assert_at_most;
    use crate::turns::run_beside_others;
    use crate::wait::wait_until;

    #[test]
    #[ignore = "system: measures time"]
    fn timed_a_slow_node_does_not_reduce_the_request_rate() {
        run_beside_others(|| {
            let node = TestNode::start("slow");
            node.set_behavior("*", Behavior::delayed(400));
            let load = Load::start(&Plan {
                clients: 2,
                ..Plan::get(node.address(), 200)
            });
            wait_until("100 responses", || load.count() >= 100);
            let outcomes = load.stop();
            assert_eq!(failures(&outcomes, 5), [""; 0]);
            assert!(
                node.seen().in_flight_max >= 60,
                "200 requests per second that take 400 ms mean 80 concurrent requests"
            );
            let offered = LoadStatistics::of(&outcomes);
            assert_at_most(
                &format!("deviation from the rate, with {offered}"),
                (offered.rate() - 200.0).abs(),
                10.0,
            );
        });
    }

    #[test]
    fn only_a_connection_closed_during_a_request_fails_the_request() {
        const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let plan = Plan {
            clients: 1,
            ..Plan::get(listener.local_addr().unwrap(), 1)
        };
        let server = std::thread::spawn(move || {
            // The first connection closes after its response, the second one after the next request.
            for gets_second_request in [false, true] {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = [0; 1024];
                assert!(stream.read(&mut request).unwrap() > 0);
                stream.write_all(RESPONSE).unwrap();
                if gets_second_request {
                    assert!(stream.read(&mut request).unwrap() > 0);
                }
            }
            listener
        });
        let mut connection = None;
        let status =
            |outcome: (Result<Response, ResponseError>, bool)| (outcome.0.map(|response| response.status), outcome.1);
        assert_eq!(status(send_request(&plan, &mut connection)), (Ok(200), false));
        let kept: &mut RawClient = connection.as_mut().unwrap();
        wait_until("the other side to close", || kept.state() != End::Open);
        assert_eq!(
            status(send_request(&plan, &mut connection)),
            (Ok(200), true),
            "the client must reconnect before it sends"
        );
        assert_eq!(
            status(send_request(&plan, &mut connection)),
            (Err(ResponseError::Closed), false)
        );
        let listener = server.join().unwrap();
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "the client must not retry");
    }
}
