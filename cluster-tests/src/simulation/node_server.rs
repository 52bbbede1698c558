//! The process of a simulated node: an HTTP server with a number of workers, each of which serves one request at a time.

use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use evenkeel::sys::Rng;
use evenkeel::sys::simulation::{SimulatedListener, SimulatedStream};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::bodies::{MessageBody, whole_body};
use super::{lock, random_time};

/// The path of HTTP health checks. They wait for a worker like other requests, and then need no time.
pub(super) const HEALTH_PATH: &str = "/health";

/// What the nodes of a scenario do with requests.
pub(super) trait Application: Debug + Send + Sync {
    /// Carries out a request whose body has arrived, at the moment at which a worker takes it.
    fn perform(&self, node: usize, sender: SocketAddr, request: &Request<Bytes>) -> Performed;
}

/// The result of a request.
pub(super) struct Performed {
    pub(super) response: Response<MessageBody>,
    /// The time that its worker needs; `None`: the usual time of the node.
    pub(super) time: Option<Duration>,
}

/// How much a node can do.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeCapacity {
    pub(super) workers: usize,
    /// Shortest and longest time for a request.
    pub(super) request_ms: (usize, usize),
}

impl Default for NodeCapacity {
    fn default() -> Self {
        Self {
            workers: 16,
            request_ms: (5, 30),
        }
    }
}

/// A running server. Dropping it kills it.
#[derive(Debug)]
pub(super) struct NodeServer(Arc<ServerProcess>);

#[derive(Debug)]
struct ServerProcess {
    node: usize,
    capacity: NodeCapacity,
    application: Option<Arc<dyn Application>>,
    free_workers: Semaphore,
    is_frozen: watch::Sender<bool>,
    is_killed: watch::Sender<bool>,
    rng: Mutex<Rng>,
}

impl NodeServer {
    /// Starts the server on the current runtime.
    pub(super) fn start(
        node: usize,
        listener: Arc<dyn SimulatedListener>,
        capacity: NodeCapacity,
        application: Option<Arc<dyn Application>>,
        rng: Rng,
    ) -> Self {
        let process = Arc::new(ServerProcess {
            node,
            capacity,
            application,
            free_workers: Semaphore::new(capacity.workers),
            is_frozen: watch::Sender::new(false),
            is_killed: watch::Sender::new(false),
            rng: Mutex::new(rng),
        });
        process.spawn(Arc::clone(&process).accept_connections(listener));
        Self(process)
    }

    pub(super) fn set_frozen(&self, is_frozen: bool) {
        self.0.is_frozen.send_replace(is_frozen);
    }
}

impl Drop for NodeServer {
    fn drop(&mut self) {
        self.0.is_killed.send_replace(true);
    }
}

impl ServerProcess {
    /// Starts a task that is not polled again once the process is killed.
    fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<Option<T>> {
        let mut is_killed = self.is_killed.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_killed.wait_for(|is_killed| *is_killed) => None,
                output = task => Some(output),
            }
        })
    }

    async fn accept_connections(self: Arc<Self>, listener: Arc<dyn SimulatedListener>) {
        loop {
            let (stream, sender) = poll_fn(|cx| listener.poll_accept(cx)).await;
            self.spawn(Arc::clone(&self).serve_connection(stream, sender));
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: Box<dyn SimulatedStream>, sender: SocketAddr) {
        let service = service_fn(move |request| {
            // As in a real server, the work goes on if its sender has left.
            let work = self.spawn(Arc::clone(&self).serve_request(sender, request));
            async { work.await?.ok_or(io::ErrorKind::ConnectionAborted)? }
        });
        // Hyper would take the date from the real clock, which stands still.
        let serving = http1::Builder::new()
            .auto_date_header(false)
            .serve_connection(TokioIo::new(stream), service);
        // Faults break connections.
        let _ = serving.await;
    }

    async fn serve_request(
        self: Arc<Self>,
        sender: SocketAddr,
        request: Request<Incoming>,
    ) -> io::Result<Response<MessageBody>> {
        let _worker = self.free_workers.acquire().await.map_err(io::Error::other)?;
        self.wait_while_frozen().await;
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await.map_err(io::Error::other)?.to_bytes());

        // With `OPTIONS *`, a peer tests whether a node is frozen whose check only opens a connection.
        let is_check = [HEALTH_PATH, "*"].contains(&request.uri().path());
        let application = match &self.application {
            Some(application) if !is_check => application,
            _ => return Ok(Response::new(whole_body(Bytes::new()))),
        };
        let performed = application.perform(self.node, sender, &request);

        let usual_time = random_time(&mut lock(&self.rng), self.capacity.request_ms);
        sleep(performed.time.unwrap_or(usual_time)).await;
        self.wait_while_frozen().await;
        Ok(performed.response)
    }

    async fn wait_while_frozen(&self) {
        // This cannot fail, because `self` has the sender.
        let _ = self.is_frozen.subscribe().wait_for(|is_frozen| !is_frozen).await;
    }
}
