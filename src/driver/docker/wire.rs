//! Transport for requests to a Docker engine, with a new connection for each request.
//!
//! Connections are not reused: a new one to a socket of the same machine costs nothing, and cannot have failed
//! unnoticed.

use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::http_client::{self, BoxError, BoxedStream, ResponseBody};
use evenkeel_core::sys::NameResolver;
use http_body_util::Full;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, Response};
use serde_json::Value;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream};

use super::settings::EngineAddress;

/// Time without data after which the kernel checks whether an engine on another machine still responds.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);
/// Time between two of these checks. After nine without a response, the connection fails.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Transport for requests to one engine.
pub(super) struct DockerTransport {
    pub(super) engine: EngineAddress,
    names: NameResolver,
}

/// The reason why a request to an engine failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum EngineError {
    /// The engine is unreachable, or this process has no access to it.
    #[error("cannot be reached: {0}; check that it is running and that this process may connect to it")]
    Unreachable(String),
    /// The engine did not respond in time.
    #[error("did not respond within {} s", .0.as_secs_f32().ceil())]
    TimedOut(Duration),
    /// The engine responded with an error.
    #[error("responded with {status}: {message}")]
    Answered {
        /// Status code with which the engine responded.
        status: u16,
        /// Error message of the engine.
        message: String,
    },
    /// The Docker engine sent an invalid or incomplete response.
    #[error("sent an unexpected response: {0}")]
    Odd(String),
}

impl DockerTransport {
    pub(super) fn new(engine: EngineAddress, names: NameResolver) -> Self {
        Self { engine, names }
    }

    /// Sends a request with a JSON body or none, and returns the response with any status. `login` is for the registry
    /// from which the engine pulls an image.
    pub(super) async fn send_request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        login: Option<&str>,
    ) -> Result<Response<ResponseBody>, BoxError> {
        let unreachable = |error: BoxError| EngineError::Unreachable(error.to_string());
        let (stream, host): (BoxedStream, _) = match &self.engine {
            EngineAddress::Socket(path) => {
                let stream = UnixStream::connect(path)
                    .await
                    .map_err(|error| unreachable(error.into()))?;
                (Box::new(stream), "docker".to_owned())
            }
            EngineAddress::Http(address) => {
                let stream = http_client::connect(&address.host, address.port, &self.names).await;
                let stream = stream.map_err(|error| unreachable(error.into()))?;
                if let Some(socket) = stream.kernel() {
                    enable_keepalive(socket);
                }
                (Box::new(stream), address.authority())
            }
        };

        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, host)
            .header(CONNECTION, "close")
            .header(USER_AGENT, http_client::USER_AGENT)
            .header(CONTENT_TYPE, "application/json");
        if let Some(login) = login {
            request = request.header("X-Registry-Auth", login);
        }
        let request = request.body(Full::new(body.map_or_else(Bytes::new, |body| body.to_string().into())))?;
        Ok(http_client::send_request(stream, request).await?)
    }
}

/// Lets a connection fail if the other machine is gone. The stream of events has no data for days, and would not notice
/// a crash of the machine, or a firewall that has forgotten the connection.
fn enable_keepalive(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIME)
        .with_interval(KEEPALIVE_INTERVAL);
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_kernel_checks_a_silent_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        enable_keepalive(&stream);
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        let times = (
            socket.tcp_keepalive_time().unwrap(),
            socket.tcp_keepalive_interval().unwrap(),
        );
        assert_eq!(times, (KEEPALIVE_TIME, KEEPALIVE_INTERVAL));
    }
}
