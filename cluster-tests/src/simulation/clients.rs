//! The HTTP clients of simulated peers. They keep their connections for a while, and never repeat a request.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use evenkeel::sys;
use evenkeel::sys::simulation::SimulatedTcp;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::bodies::MessageBody;
use super::lock;
use super::sockets::{MachineSockets, Sockets};

/// The address of all clients.
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
/// The time after which a client gives up.
pub(super) const PATIENCE: Duration = Duration::from_secs(70);
/// The time for which a client keeps an unused connection.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// How a request uses its connection.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum ConnectionUse {
    /// HTTP/1.1, with a connection for each request.
    Once,
    /// HTTP/1.1, with one request after the other.
    KeepAlive,
    Http2,
}

/// The reason why a client has no complete response.
#[derive(Debug)]
pub(super) enum NoResponse {
    /// The connection was refused or has broken, as the text says.
    Broken(String),
    GaveUp,
}

/// The end of a request.
#[derive(Debug)]
pub(super) struct ClientOutcome {
    pub(super) took: Duration,
    pub(super) response: Result<Response<Bytes>, NoResponse>,
}

/// All clients. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct HttpClients {
    sockets: MachineSockets,
    runtime: Handle,
    kept: Arc<Mutex<KeptConnections>>,
}

/// The connections that can take a request, each with the time of its last use.
type KeptConnections = BTreeMap<(SocketAddr, ConnectionUse), Vec<(RequestSender, Instant)>>;

#[derive(Debug)]
enum RequestSender {
    Http1(http1::SendRequest<MessageBody>),
    Http2(http2::SendRequest<MessageBody>),
}

impl HttpClients {
    pub(super) fn new(sockets: &Sockets, runtime: Handle) -> Self {
        Self {
            sockets: sockets.on(ADDRESS),
            runtime,
            kept: Arc::default(),
        }
    }

    /// Sends a request in the next step. Its URL has to name the host.
    pub(super) fn send(
        &self,
        to: SocketAddr,
        how: ConnectionUse,
        request: Request<MessageBody>,
    ) -> oneshot::Receiver<ClientOutcome> {
        let (report, outcome) = oneshot::channel();
        let clients = self.clone();
        self.runtime.spawn(async move {
            let began = sys::now();
            let response = match timeout(PATIENCE, clients.exchange(to, how, request)).await {
                Ok(result) => result.map_err(|error| NoResponse::Broken(error.to_string())),
                Err(_) => Err(NoResponse::GaveUp),
            };
            // The scenario may have ended.
            let _ = report.send(ClientOutcome {
                took: sys::now() - began,
                response,
            });
        });
        outcome
    }

    /// Closes the connections that wait for another request.
    pub(super) fn close_unused_connections(&self) {
        lock(&self.kept).clear();
    }

    async fn exchange(
        &self,
        to: SocketAddr,
        how: ConnectionUse,
        mut request: Request<MessageBody>,
    ) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
        let mut sender = match self.take_connection(to, how) {
            Some(kept) => kept,
            None => self.connect(to, how).await?,
        };

        let response = match &mut sender {
            RequestSender::Http1(sender) => {
                // Hyper sends the URL as it is, and only a proxy gets one with a host.
                let url = request.uri().clone();
                request
                    .headers_mut()
                    .insert("host", url.host().unwrap_or_default().parse()?);
                *request.uri_mut() = url.path().parse()?;
                sender.send_request(request).await?
            }
            RequestSender::Http2(sender) => {
                self.keep_connection(to, how, RequestSender::Http2(sender.clone()));
                sender.send_request(request).await?
            }
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await?.to_bytes();

        if how == ConnectionUse::KeepAlive {
            self.keep_connection(to, how, sender);
        }
        Ok(Response::from_parts(head, body))
    }

    async fn connect(&self, to: SocketAddr, how: ConnectionUse) -> Result<RequestSender, Box<dyn Error + Send + Sync>> {
        let stream = TokioIo::new(self.sockets.connect(to).await?);
        if how == ConnectionUse::Http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            tokio::spawn(connection);
            return Ok(RequestSender::Http2(sender));
        }

        let (sender, connection) = http1::handshake(stream).await?;
        tokio::spawn(connection);
        Ok(RequestSender::Http1(sender))
    }

    fn take_connection(&self, to: SocketAddr, how: ConnectionUse) -> Option<RequestSender> {
        let mut kept = lock(&self.kept);
        let connections = kept.get_mut(&(to, how))?;
        connections.retain(|(sender, used)| {
            let is_ready = match sender {
                RequestSender::Http1(sender) => sender.is_ready(),
                RequestSender::Http2(sender) => sender.is_ready(),
            };
            is_ready && sys::now() - *used < IDLE_MAX
        });
        connections.pop().map(|(sender, _)| sender)
    }

    fn keep_connection(&self, to: SocketAddr, how: ConnectionUse, sender: RequestSender) {
        lock(&self.kept)
            .entry((to, how))
            .or_default()
            .push((sender, sys::now()));
    }
}
