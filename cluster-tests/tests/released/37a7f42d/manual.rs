//! The fragments of `docs/manual/embedding.md`, and the calls that its text names, with the least code around them. Its
//! complete program is `first_service.rs`, and so is that of the front page. Its driver is in `doc_examples.rs`.

use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use evenkeel::{CallError, Peer, PoolNode, SkippedError};
use tokio_stream::StreamExt;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient as StockClient;

struct Database;

impl Database {
    fn is_connected(&self) -> bool {
        true
    }
}

async fn start(path: &Path) -> Result<Router, Box<dyn Error>> {
    let builder = Peer::builder("orders-1").settings("cluster.preset = 'wan'").api("127.0.0.1:8080").data_dir(path);
    let peer = builder.start().await?;
    let _: Vec<String> = peer.warnings().iter().map(ToString::to_string).collect();
    Ok(peer.api_router()?)
}

async fn watch_the_cluster(peer: &Peer) {
    println!("{} listens on {:?}", peer.id(), peer.address());
    let mut changes = peer.cluster_changes();
    while let Some(cluster) = changes.next().await {
        println!("{} members, leader {:?}, joined: {}", cluster.members.len(), cluster.leader, cluster.has_joined);
    }
}

fn replace_the_key(peer: &Peer, text: &str) -> bool {
    peer.set_key(text).is_ok()
}

async fn offer_a_service(peer: Peer, database: Database, ip: IpAddr) -> Result<(), Box<dyn Error>> {
    let registration = peer.register("stock", 8000).http2().ready_when(move || database.is_connected()).await?;

    let _elsewhere = peer.register("stock", 8001).address(ip).await?;
    let _: bool = registration.drain().await;
    let _: bool = peer.stop().await;
    Ok(())
}

async fn call_a_service(peer: &Peer) -> Result<(), Box<dyn Error>> {
    let stock = peer.pool("stock");
    let response = stock.http().send(Request::get("/items").body(Body::empty())?).await?;
    let mut client = StockClient::new(stock.grpc());

    hyper::upgrade::on(response).await?;
    if let Err(status) = client.check(HealthCheckRequest::default()).await {
        let _: Option<&CallError> = status.source().and_then(|error| error.downcast_ref());
    }
    Ok(())
}

async fn pick_a_node(peer: &Peer, user_id: &str) -> Result<Option<SocketAddr>, CallError> {
    let node = peer.pool("stock").session(user_id).pick().await?;
    match node.connect().await {
        Ok(_) => node.succeeded(),
        Err(_) => node.failed(),
    }
    Ok(node.address())
}

async fn watch(peer: &Peer) {
    let _: Option<Result<Vec<PoolNode>, SkippedError>> = peer.pool("stock").nodes().next().await;
    let mut events = peer.events();
    let _: Option<Result<evenkeel::model::Event, SkippedError>> = events.recv().await;
}

/// Programs share these values between their tasks.
fn share() {
    fn shared<T: Send + Sync + 'static>() {}
    fn cloned<T: Clone + Send + Sync + 'static>() {}

    shared::<(Peer, evenkeel::Registration, evenkeel::Node, CallError)>();
    cloned::<(evenkeel::PeerBuilder, evenkeel::Pool, evenkeel::PoolService)>();
}
