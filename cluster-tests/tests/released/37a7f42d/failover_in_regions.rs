//! Runs three peers in three regions, each with a node, and measures the nodes. Then it kills the leader and the node
//! of its region together. The Rust driver of the next leader replaces the node, and the history shows how.
//!
//! ```console
//! $ cargo run --example failover_in_regions
//! ```

#![expect(clippy::print_stdout, reason = "this program is for a terminal")]

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request};
use evenkeel::model::NodeAddress;
use evenkeel::{DriverStep, NodeDriver, Peer, Preset};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const REGIONS: [&str; 3] = ["asia", "eu", "us"];

/// Settings of all peers. Each region adds a node and a spare server.
const SETTINGS: &str = r#"
cluster.electors = ["peer-asia", "peer-eu", "peer-us"]

[[pool]]
name = "web"
health = { interval = "1s" }
failover = { driver = "tasks" }
speed_test = { download = "/" }
"#;

/// The example needs less than a minute, unless the machine is very busy.
const TIME_MAX: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs nodes as tasks. A real driver would call the API of a cloud.
struct TaskDriver {
    peer: String,
}

impl NodeDriver for TaskDriver {
    async fn switch(&self, step: &DriverStep) -> Result<Option<NodeAddress>> {
        let server = step.to.as_ref().ok_or("the plan has no server")?;
        let (address, _task) = start_node(&server.address).await?;
        println!(
            "Driver: {} starts {} on {} in term {}",
            self.peer, step.node, server.id, step.term
        );
        Ok(Some(address.into()))
    }

    async fn undo(&self, step: &DriverStep) -> Result<Option<NodeAddress>> {
        // A real driver would also remove what `switch` has created.
        println!("Driver: {} returns {} to its old address", self.peer, step.node);
        Ok(None)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    timeout(TIME_MAX, run()).await?
}

async fn run() -> Result<()> {
    let mut settings = SETTINGS.to_owned();
    let mut nodes = Vec::new();
    for (number, region) in (1..).zip(REGIONS) {
        let (address, task) = start_node(&format!("127.0.{number}.10")).await?;
        settings += &format!("[[pool.node]]\nid = 'web-{region}'\nregion = '{region}'\naddress = '{address}'\n");
        settings += &format!("[[server]]\nid = 'spare-{region}'\nregion = '{region}'\naddress = '127.0.{number}.11'\n");
        nodes.push(task);
    }

    let folder = tempfile::tempdir()?;
    let mut peers: Vec<Peer> = Vec::new();
    for region in REGIONS {
        let id = format!("peer-{region}");
        let builder = Peer::builder(&id)
            .region(region)
            .preset(Preset::Wan)
            .listen("127.0.0.1:0")
            .seeds(peers.iter().filter_map(Peer::address))
            .api("127.0.0.1:0")
            .data_dir(folder.path().join(&id))
            .settings(&settings)
            .driver("tasks", TaskDriver { peer: id });
        peers.push(builder.start().await?);
    }

    // The cluster can replace its leader once all peers have the first catalog.
    for peer in &peers {
        wait_for_event(peer, "catalog_changed").await?;
        wait_for_all_nodes(peer).await?;
    }
    print_speed_tests(&peers[0]).await?;

    // Unlike `stop`, dropping a peer with a data folder tells the other peers nothing.
    let leader = wait_for_leader(&peers).await;
    println!("Killed: {} and web-{}", peers[leader].id(), REGIONS[leader]);
    drop(peers.remove(leader));
    nodes[leader].abort();

    wait_for_event(&peers[0], "plan_ended").await?;
    wait_for_all_nodes(&peers[0]).await?;
    println!("All nodes are up again. History:");
    let history = call_api(&peers[0], Method::GET, "history/events", "").await?;
    for event in history["items"].as_array().ok_or("no events")? {
        println!(
            "{} {}: {}",
            text(&event["at"]),
            text(&event["kind"]),
            text(&event["summary"])
        );
    }

    for peer in peers {
        peer.stop().await;
    }
    Ok(())
}

/// Starts a web server that responds with a megabyte, for the speed tests.
async fn start_node(host: &str) -> Result<(SocketAddr, AbortHandle)> {
    let listener = TcpListener::bind((host, 0)).await?;
    let address = listener.local_addr()?;
    let app = Router::new().fallback(async || vec![0_u8; 1_000_000]);
    let task = tokio::spawn(axum::serve(listener, app).into_future());
    Ok((address, task.abort_handle()))
}

async fn print_speed_tests(peer: &Peer) -> Result<()> {
    let tests = call_api(peer, Method::POST, "speed-tests", r#"{ "all": true }"#).await?;
    for test in tests["results"].as_array().ok_or("no results")? {
        let node = text(&test["node"]);
        match test["download_mbps"].as_f64() {
            Some(speed) => println!("Speed: {node} sends {speed:.1} Mbit/s to {}", text(&test["peer"])),
            None => println!("Speed: {node} was not measured: {}", text(&test["failure"])),
        }
    }
    Ok(())
}

/// Waits until the peers agree on a leader, and returns its index.
async fn wait_for_leader(peers: &[Peer]) -> usize {
    let is_leader = |candidate: &Peer| {
        peers
            .iter()
            .all(|peer| peer.cluster().leader.as_ref() == Some(candidate.id()))
    };
    loop {
        if let Some(leader) = peers.iter().position(is_leader) {
            return leader;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for_all_nodes(peer: &Peer) -> Result<()> {
    let pool = peer.pool("web");
    let mut lists = pool.nodes();
    while let Some(nodes) = lists.next().await {
        if nodes?.iter().filter(|node| node.is_usable).count() == REGIONS.len() {
            break;
        }
    }
    Ok(())
}

/// Waits until the history has an event of this kind that `peer` has recorded.
async fn wait_for_event(peer: &Peer, kind: &str) -> Result<()> {
    let id = Value::from(peer.id().as_str());
    loop {
        let history = call_api(peer, Method::GET, &format!("history/events?kind={kind}"), "").await?;
        let events = history["items"].as_array().ok_or("no events")?;
        if events
            .iter()
            .filter_map(|event| event["told_by"].as_array())
            .any(|peers| peers.contains(&id))
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn call_api(peer: &Peer, method: Method, path: &str, json: &'static str) -> Result<Value> {
    let address = peer.api_address().ok_or("the API is off")?;
    let request = Request::builder()
        .method(method)
        .uri(format!("http://{address}/api/v1/{path}"))
        .header("content-type", "application/json")
        .body(Body::from(json))?;
    let client = Client::builder(TokioExecutor::new()).build_http::<Body>();

    let (head, body) = client.request(request).await?.into_parts();
    let body: Value = serde_json::from_slice(&to_bytes(Body::new(body), 1_000_000).await?)?;
    if !head.status.is_success() {
        return Err(format!("{path}: {body}").into());
    }
    Ok(body)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
