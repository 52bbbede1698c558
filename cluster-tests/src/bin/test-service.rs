//! A service with an embedded peer: `test-service ID POOL ADDRESS SETTINGS`. It stops on SIGTERM.
//!
//! It responds with its id. For `/stock` it calls that pool with the same method and body, and responds with both ids.
//! `/links` has the id, the sent bytes and the received bytes of each link, as JSON.

#![expect(clippy::print_stdout, reason = "tests read its output")]

use std::error::Error;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Request, StatusCode};
use axum::routing::any;
use evenkeel::{Peer, PoolService};
use evenkeel_cluster::link::Link;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [id, pool, address, settings] = &arguments[..] else {
        return Err("it takes four arguments".into());
    };
    let mut terminated = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(address.parse::<SocketAddr>()?).await?;
    let (address, before) = (listener.local_addr()?, threads_and_files()?);
    let peer = Peer::builder(id).settings(settings).start().await?;

    let (own, stock) = (id.clone(), peer.pool("stock").http());
    let call = async move |method: Method, body: Bytes| match call(&stock, method, body).await {
        Ok(other) => (StatusCode::OK, format!("{own} {other}")),
        // Nobody repeats a request after this status.
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{own}: {error}")),
    };
    let own = id.clone();
    // A strong reference would keep the socket open after the stop.
    let link = peer
        .handles()
        .cluster
        .as_ref()
        .map(|cluster| Arc::downgrade(&cluster.link));
    let links = move || std::future::ready(describe_links(link.as_ref()));
    let app = Router::new()
        .route("/stock", any(call))
        .route("/links", any(links))
        .fallback(async move |_: Bytes| format!("{own}\n"));
    tokio::spawn(axum::serve(listener, app).into_future());
    let _registration = peer.register(pool, address.port()).address(address.ip()).await?;
    println!("Serving at {address}");

    terminated.recv().await;
    let is_drained = peer.stop().await;
    // Its own connections close when their tasks run.
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    println!(
        "Stopped: drained {is_drained}, threads and files before {before:?}, after {:?}",
        threads_and_files()?
    );
    Ok(())
}

async fn call(stock: &PoolService, method: Method, body: Bytes) -> Result<String, Box<dyn Error + Send + Sync>> {
    let response = stock
        .send(Request::builder().method(method).body(Body::from(body))?)
        .await?;
    Ok(String::from_utf8(
        to_bytes(Body::new(response.into_body()), 1_024).await?.into(),
    )?)
}

fn describe_links(link: Option<&Weak<dyn Link>>) -> String {
    let links = link
        .and_then(Weak::upgrade)
        .map(|link| link.known().peers)
        .unwrap_or_default();
    let rows = links
        .iter()
        .map(|link| serde_json::json!([link.id.as_str(), link.bytes_sent, link.bytes_received]));
    rows.collect::<serde_json::Value>().to_string()
}

fn threads_and_files() -> std::io::Result<[usize; 2]> {
    Ok([
        std::fs::read_dir("/proc/self/task")?.count(),
        std::fs::read_dir("/proc/self/fd")?.count(),
    ])
}
