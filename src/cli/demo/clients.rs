//! Light traffic for the demo, which shows whether clients notice a failure.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use evenkeel_core::http_client::{self, BoxError};
use evenkeel_core::sys;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time after which a request counts as failed. It also limits the number of active requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// Numbers of finished requests since the start of the demo.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestTally {
    pub(super) answered: u64,
    pub(super) failed: u64,
}

/// Clients that send their requests to the peers in turn.
#[derive(Default)]
pub(super) struct DemoClients {
    turn: usize,
    answered: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

impl DemoClients {
    /// Sends one request in the background, to one of these listeners.
    pub(super) fn send_request(&mut self, mut listeners: Vec<SocketAddr>) {
        self.turn = (self.turn + 1) % listeners.len().max(1);
        listeners.rotate_left(self.turn);

        let answered = Arc::clone(&self.answered);
        let failed = Arc::clone(&self.failed);
        sys::spawn(async move {
            let counter = match timeout(REQUEST_TIMEOUT, is_answered(listeners)).await {
                Ok(true) => answered,
                Ok(false) | Err(_) => failed,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        });
    }

    pub(super) fn tally(&self) -> RequestTally {
        RequestTally {
            answered: self.answered.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
        }
    }
}

/// Returns true if the first listener that responds reports success. Like a browser, the client tries the next address
/// only if its connection fails.
async fn is_answered(listeners: Vec<SocketAddr>) -> bool {
    for listener in listeners {
        if let Ok(status) = request_status(listener).await {
            return status.is_success();
        }
    }
    false
}

async fn request_status(listener: SocketAddr) -> Result<StatusCode, BoxError> {
    let stream = TcpStream::connect(listener).await?;
    let request = Request::builder()
        .header(HOST, listener.to_string())
        .body(Full::default())?;
    let response = http_client::send_request(Box::new(stream), request).await?;

    let status = response.status();
    response.into_body().read_to_end(RESPONSE_BYTES_MAX).await?;
    Ok(status)
}
