//! The examples of all doc comments, as `.ci/check-examples` writes them.

// src/core/telemetry/events.rs:150
mod example_1 {
fn main() {
async fn example(peer: &evenkeel::Peer) {
use evenkeel::model::{EventKind, Verdict};

let mut events = peer.events();
while let Some(event) = events.recv().await {
    match event.map(|event| event.happened) {
        Ok(EventKind::VerdictChanged(change)) if change.verdict == Verdict::Down => {
            println!("Node {} of pool {} is down", change.node, change.pool);
        }
        Ok(other) => println!("{other}"),
        Err(skipped) => eprintln!("{skipped}"),
    }
}
}
}
}

// src/embed/builder.rs:42
mod example_2 {
fn main() {
use evenkeel::{Peer, Preset};

async fn run() -> Result<(), Box<dyn std::error::Error>> {
let peer = Peer::builder("orders-1")
    .region("eu")
    .preset(Preset::Wan)
    .listen("0.0.0.0:7940")
    .advertise(std::env::var("POD_IP")?)
    .seeds(["peers.internal:7940"])
    .key(std::env::var("CLUSTER_KEY")?)
    .settings("peer.drain = '10s'")
    .start()
    .await?;

for warning in peer.warnings() {
    eprintln!("{warning}");
}
Ok(())
}
}
}

// src/embed/cluster.rs:19
mod example_3 {
fn main() {
fn example(peer: &evenkeel::Peer) {
let cluster = peer.cluster();
match &cluster.leader {
    Some(leader) => println!("{leader} leads {} peers", cluster.members.len()),
    None if cluster.has_joined => println!("The cluster has no leader"),
    None => println!("{} is alone", peer.id()),
}
}
}
}

// src/embed/cluster.rs:47
mod example_4 {
fn main() {
fn example(peer: &evenkeel::Peer) {
for member in peer.cluster().members {
    if member.region != *peer.region() {
        println!("{} is in {}", member.id, member.region);
    }
}
}
}
}

// src/embed/cluster.rs:86
mod example_5 {
fn main() {
async fn example() -> Result<(), evenkeel::JoinError> {
use evenkeel::Peer;

let first = Peer::builder("first").listen("127.0.0.1:0").start().await?;
let second = Peer::builder("second").listen("127.0.0.1:0").seeds(first.address()).start().await?;
Ok(())
}
}
}

// src/embed/cluster.rs:110
mod example_6 {
fn main() {
async fn example(peer: &evenkeel::Peer) {
use tokio_stream::StreamExt;

let mut changes = peer.cluster_changes();
while let Some(cluster) = changes.next().await {
    println!("{} members, leader: {:?}", cluster.members.len(), cluster.leader);
}
}
}
}

// src/embed/driver/mod.rs:48
mod example_7 {
use evenkeel::model::NodeAddress;
use evenkeel::{DriverError, DriverStep, NodeDriver, Peer};

async fn run_only_on(server: &str, _node: &str) -> Result<NodeAddress, DriverError> {
    Ok(format!("{server}:8000").parse()?)
}
struct Cloud;

impl NodeDriver for Cloud {
    async fn switch(&self, step: &DriverStep) -> Result<Option<NodeAddress>, DriverError> {
        let server = step.to.as_ref().ok_or("the plan has no server")?;
        Ok(Some(run_only_on(&server.address, step.node.as_str()).await?))
    }

    async fn undo(&self, step: &DriverStep) -> Result<Option<NodeAddress>, DriverError> {
        let server = step.from.as_ref().ok_or("the node had no server")?;
        Ok(Some(run_only_on(&server.address, step.node.as_str()).await?))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
let peer = Peer::builder("ams-1").data_dir("data").driver("cloud", Cloud).start().await?;
peer.stop().await;
Ok(())
}
}

// src/embed/driver/step.rs:16
mod example_8 {
use evenkeel::{DriverServer, DriverStep};

fn main() -> Result<(), Box<dyn std::error::Error>> {
let mut step = DriverStep::new("web-1", "web", "eu")?;
step.address = Some("10.0.1.10:8000".parse()?);
step.to = Some(DriverServer::new("host-b", "10.0.1.11")?);
drop(step);
Ok(())
}
}

// src/embed/pool.rs:29
mod example_9 {
fn main() {
async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use axum::body::Body;
use http::Request;

let stock = peer.pool("stock");
let request = Request::get("/items").body(Body::empty())?;
let response = stock.http().send(request).await?;
println!("{}", response.status());
Ok(())
}
}
}

// src/embed/pool.rs:105
mod example_10 {
fn main() {
async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use tokio::io::AsyncWriteExt;

let node = peer.pool("cache").pick().await?;
let mut stream = node.connect().await?;
match stream.write_all(b"PING\r\n").await {
    Ok(()) => node.succeeded(),
    Err(_) => node.failed(),
}
Ok(())
}
}
}

// src/embed/pool.rs:136
mod example_11 {
fn main() {
async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

let mut client = HealthClient::new(peer.pool("stock").grpc());
let response = client.check(HealthCheckRequest::default()).await?;
println!("{:?}", response.get_ref().status());
Ok(())
}
}
}

// src/embed/pool.rs:155
mod example_12 {
fn main() {
async fn example(peer: &evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
let node = peer.pool("carts").session("ada").pick().await?;
println!("Node {} has the cart of ada", node.id());
Ok(())
}
}
}

// src/embed/pool.rs:175
mod example_13 {
fn main() {
async fn example(peer: &evenkeel::Peer) {
use tokio_stream::StreamExt;

let mut lists = peer.pool("stock").nodes().filter_map(Result::ok);
while let Some(nodes) = lists.next().await {
    for node in nodes.iter().filter(|node| node.is_usable) {
        println!("{}: weight {}, version {:?}", node.id, node.weight, node.labels.get("version"));
    }
}
}
}
}

// src/embed/registration.rs:57
mod example_14 {
fn main() {
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

async fn example(peer: evenkeel::Peer, is_warm: Arc<AtomicBool>) -> Result<(), evenkeel::RegisterError> {
let registration = peer
    .register("stock", 8000)
    .http2()
    .weight(3)
    .label("version", "1.4.2")
    .ready_when(move || is_warm.load(Ordering::Relaxed))
    .await?;
println!("Registered as {}", registration.id());
Ok(())
}
}
}

// src/lib.rs:6
mod example_15 {
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let peer = evenkeel::Peer::builder("orders-1")
        .region("eu")
        .listen("0.0.0.0:7940")
        .seeds(["10.0.0.1:7940"])
        .key_file("cluster.key")
        .start()
        .await?;
    let _registration = peer.register("orders", 8000).await?; // Traffic until it is drained or dropped.

    let stock = peer.pool("stock");
    let _service = stock.grpc(); // A tower Service, as in `StockClient::new(service)`: each call is balanced.
    let node = stock.pick().await?; // Or any protocol of your own,
    let _stream = node.connect().await?; // also into a private region.
    println!("Connected to {}", node.id());

    peer.stop().await;
    Ok(())
}
}

// src/lib.rs:102
mod example_16 {
fn main() -> Result<(), impl std::fmt::Debug> {
use evenkeel::model::NodeId;

let node: NodeId = "web-1".parse()?;
assert_eq!(node.as_str(), "web-1");
Ok::<(), evenkeel::model::IdError>(())
}
}

// src/peer/leases.rs:25
mod example_17 {
fn main() {
async fn example(peer: evenkeel::Peer, shutdown: impl Future<Output = ()>) -> Result<(), Box<dyn std::error::Error>> {
let listener = tokio::net::TcpListener::bind("0.0.0.0:8000").await?;
let app = axum::Router::new().fallback(async || "in stock");
let server = tokio::spawn(async move { axum::serve(listener, app).await });
let registration = peer.register("stock", 8000).await?;

shutdown.await;
if !registration.drain().await {
    eprintln!("Some requests did not finish in time");
}
server.abort();
Ok(())
}
}
}

// src/proxy/call/error.rs:15
mod example_18 {
fn main() {
async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use evenkeel::CallError;

let order = http::Request::post("/orders").body(String::from("2 chairs"))?;
match peer.pool("orders").http().send(order).await {
    Ok(response) => println!("{}", response.status()),
    Err(CallError::NoNode(_) | CallError::Busy(_)) => println!("Not sent; try again later"),
    Err(CallError::Timeout(node)) => println!("{node} may have taken the order"),
    Err(error) => return Err(error.into()),
}
Ok(())
}
}
}

// src/proxy/call/pick.rs:257
mod example_19 {
fn main() {
async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use tokio::io::AsyncWriteExt;

let node = peer.pool("logs").pick().await?;
let mut stream = node.connect().await?;
match stream.write_all(b"started\n").await {
    Ok(()) => node.succeeded(),
    Err(_) => node.failed(),
}
Ok(())
}
}
}

// src/proxy/call/responding_node.rs:18
mod example_20 {
fn main() {
async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
let request = http::Request::get("/items").body(String::new())?;
let response = peer.pool("stock").http().send(request).await?;

if let Some(node) = response.extensions().get::<evenkeel::RespondingNode>() {
    println!("{} from {}", response.status(), node.id());
}
Ok(())
}
}
}

// src/proxy/call/service.rs:43
mod example_21 {
fn main() {
async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use axum::body::{Body, to_bytes};

let stock = peer.pool("stock").http();
let response = stock.send(http::Request::get("/items").body(Body::empty())?).await?;
let items = to_bytes(Body::new(response.into_body()), 1_000_000).await?;
println!("{} bytes", items.len());
Ok(())
}
}
}

// src/proxy/call/service.rs:57
mod example_22 {
fn main() {
async fn example(peer: evenkeel::Peer) -> Result<(), Box<dyn std::error::Error>> {
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

let mut client = HealthClient::new(peer.pool("stock").grpc());
let response = client.check(HealthCheckRequest::default()).await?;
println!("{:?}", response.get_ref());
Ok(())
}
}
}

// src/start.rs:61
mod example_23 {
fn main() {
async fn run() -> Result<(), Box<dyn std::error::Error>> {
let peer = evenkeel::Peer::builder("orders-1")
    .listen("0.0.0.0:7940")
    .seeds(["10.0.0.1:7940"])
    .key_file("cluster.key")
    .start()
    .await?;
let _registration = peer.register("orders", 8000).await?;

tokio::signal::ctrl_c().await?;
if !peer.stop().await {
    eprintln!("Some requests did not finish in time");
}
Ok(())
}
}
}
