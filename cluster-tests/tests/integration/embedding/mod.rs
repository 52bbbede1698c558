//! Tests the library with peers in this process: `joining.rs` their start, `services.rs` their registrations, and
//! `calls.rs` the requests that they send.

mod calls;
mod cluster;
mod debug_output;
mod drivers;
mod failing_regions;
mod joining;
mod keys;
mod node_failures;
mod postgres_roles;
mod rebuilt_cluster;
mod services;

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use cluster_tests::wait::WAIT_TIMEOUT;
use evenkeel::{CallError, Peer, PeerBuilder, Pool, PoolNode, PoolService, Registration};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;

/// Returns the builder of a peer on loopback, with these seeds.
pub(crate) fn builder(id: &str, seeds: &[&Peer]) -> PeerBuilder {
    Peer::builder(id)
        .listen("127.0.0.1:0")
        .seeds(seeds.iter().map(|seed| address_of(seed)))
}

pub(crate) fn address_of(peer: &Peer) -> SocketAddr {
    peer.handles()
        .cluster
        .as_ref()
        .expect("the peer is in a cluster")
        .advertise
}

/// Serves HTTP/1.1 and HTTP/2 on a free port, until the test ends.
pub(crate) async fn serve(app: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("its address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (server, service) = (
                auto::Builder::new(TokioExecutor::new()),
                TowerToHyperService::new(app.clone()),
            );
            tokio::spawn(async move { server.serve_connection(TokioIo::new(stream), service).await });
        }
    });
    address
}

/// Registers a server that responds with this name.
async fn offer(peer: &Peer, pool: &str, name: &'static str) -> Registration {
    let port = serve(Router::new().fallback(async move || name)).await.port();
    peer.register(pool, port).await.expect("the service is valid")
}

/// Sends a request, and returns the status and the body of its response.
async fn send(service: &PoolService, request: Request<Body>) -> Result<(u16, String), CallError> {
    let (head, body) = service.send(request).await?.into_parts();
    let body = to_bytes(Body::new(body), usize::MAX).await.expect("the body arrives");
    Ok((head.status.as_u16(), String::from_utf8_lossy(&body).into_owned()))
}

async fn get(service: &PoolService, path: &str) -> String {
    let request = Request::get(path).body(Body::empty()).expect("the path is valid");
    send(service, request).await.expect("a node responds").1
}

/// Waits until this many nodes of a pool are usable and this many are not, and returns them.
async fn wait_for_nodes(pool: &Pool, usable: usize, others: usize) -> Vec<PoolNode> {
    let mut lists = pool
        .nodes()
        .filter_map(Result::ok)
        .filter(|nodes| (nodes.iter().filter(|node| node.is_usable).count(), nodes.len()) == (usable, usable + others));
    let found = timeout(WAIT_TIMEOUT, lists.next()).await;
    found
        .unwrap_or_else(|_| panic!("no {usable} + {others} nodes"))
        .expect("the peer runs")
}

async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, polling)
        .await
        .unwrap_or_else(|_| panic!("timeout while waiting for {what}"));
}
