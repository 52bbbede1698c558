//! Traffic for the demo, which shows what clients notice.

use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::http_client::{self, BoxError};
use evenkeel_core::sys;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::LOOK_INTERVAL;

/// Time after which a request counts as failed. It also limits the number of active requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of times that the load is doubled. That is more than the servers can do.
const DOUBLINGS_MAX: u32 = 3;

/// Numbers of finished requests since the start of the demo.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestTally {
    pub(super) answered: u64,
    pub(super) failed: u64,
}

/// The end of one request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum ClientOutcome {
    /// This node has served it in this time.
    Served {
        node: String,
        time: Duration,
    },
    /// A peer has answered 503.
    Refused,
    Failed,
}

/// Clients that send their requests to the peers in turn.
#[derive(Default)]
pub(super) struct DemoClients {
    turn: usize,
    doublings: u32,
    requests: JoinSet<ClientOutcome>,
    tally: RequestTally,
}

impl DemoClients {
    /// Sends the requests of one [`LOOK_INTERVAL`] in the background, each to one of these listeners.
    pub(super) fn send_requests(&mut self, listeners: &[SocketAddr]) {
        let count = 1 << self.doublings;
        for number in 0..count {
            self.turn = (self.turn + 1) % listeners.len().max(1);
            let mut listeners = listeners.to_vec();
            listeners.rotate_left(self.turn);
            self.requests.spawn(async move {
                sleep(LOOK_INTERVAL * number / count).await;
                let outcome = timeout(REQUEST_TIMEOUT, visit(listeners)).await;
                outcome.unwrap_or(ClientOutcome::Failed)
            });
        }
    }

    /// Doubles the load, or returns to the first one after the highest. Returns the line for that.
    pub(super) fn double_load(&mut self) -> String {
        self.doublings = (self.doublings + 1) % (DOUBLINGS_MAX + 1);
        let rate = (1 << self.doublings) * 1_000 / LOOK_INTERVAL.as_millis();
        match self.doublings {
            0 => format!("Returned to {rate} requests a second."),
            DOUBLINGS_MAX => format!("Doubled the load to {rate} requests a second: an overload. Press d to end it."),
            _ => format!("Doubled the load to {rate} requests a second."),
        }
    }

    /// Returns the outcomes of the requests that have ended since the last call.
    pub(super) fn take_outcomes(&mut self) -> Vec<ClientOutcome> {
        let ended = std::iter::from_fn(|| self.requests.try_join_next());
        let outcomes: Vec<ClientOutcome> = ended.map(|task| task.unwrap_or(ClientOutcome::Failed)).collect();
        for outcome in &outcomes {
            match outcome {
                ClientOutcome::Served { .. } => self.tally.answered += 1,
                ClientOutcome::Refused | ClientOutcome::Failed => self.tally.failed += 1,
            }
        }
        outcomes
    }

    pub(super) fn tally(&self) -> RequestTally {
        self.tally
    }
}

/// Asks the first listener that responds. Like a browser, the client tries the next address only if its connection fails.
async fn visit(listeners: Vec<SocketAddr>) -> ClientOutcome {
    let began = sys::now();
    for listener in listeners {
        let Ok((status, page)) = request_page(listener).await else {
            continue;
        };
        return match status {
            StatusCode::OK => ClientOutcome::Served {
                node: page.split(' ').next().unwrap_or_default().to_owned(),
                time: sys::now().saturating_duration_since(began),
            },
            StatusCode::SERVICE_UNAVAILABLE => ClientOutcome::Refused,
            _ => ClientOutcome::Failed,
        };
    }
    ClientOutcome::Failed
}

async fn request_page(listener: SocketAddr) -> Result<(StatusCode, String), BoxError> {
    let stream = TcpStream::connect(listener).await?;
    let request = Request::builder()
        .header(HOST, listener.to_string())
        .body(Full::default())?;
    let response = http_client::send_request(Box::new(stream), request).await?;

    let status = response.status();
    let page = response.into_body().read_to_end(RESPONSE_BYTES_MAX).await?;
    Ok((status, String::from_utf8_lossy(&page).into_owned()))
}
