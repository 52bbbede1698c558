//! The certificate authority of a simulation.

use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::http_client::BoxError;
use hyper::{Request, Response};
use tokio::time::sleep;

const RESPONSE_TIME: Duration = Duration::from_millis(20);

/// An ACME server. The fake is an `Arc<dyn SimulatedAuthority>`.
pub trait SimulatedAuthority: Send + Sync {
    /// Returns the response to a request; `None`: the peer does not reach the authority.
    fn respond(&self, request: &Request<Bytes>) -> Option<Response<Bytes>>;
}

impl dyn SimulatedAuthority {
    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, BoxError> {
        let response = self.respond(&request);
        sleep(RESPONSE_TIME).await;
        Ok(response.ok_or("it cannot be reached")?)
    }
}
