//! Two axum services that find each other: `orders` asks `stock`, in its own region if one runs there.
//!
//! ```console
//! $ cargo run --example shop -- stock us 127.0.0.1:7950 8001
//! $ cargo run --example shop -- orders eu 127.0.0.1:7960 8002 127.0.0.1:7950
//! $ curl localhost:8002
//! Ordered in eu, from the stock in us
//! ```
//!
//! Start another `stock` in `eu`, and `orders` uses that one. Stop it with Ctrl-C, and no request fails.

#![expect(clippy::print_stdout, reason = "this program is for a terminal")]

use std::error::Error;
use std::net::SocketAddr;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use axum::routing::get;
use evenkeel::{Peer, PoolService};
use tokio::net::TcpListener;

const USAGE: &str = "Usage: shop orders|stock REGION CLUSTER_ADDRESS HTTP_PORT [SEED]...";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [service, region, listen, port, seeds @ ..] = &arguments[..] else {
        return Err(USAGE.into());
    };
    let region = region.clone();
    let listen: SocketAddr = listen.parse()?;
    // Beyond loopback, add `.key_file("cluster.key")`.
    let id = format!("{region}-{}", std::process::id());
    let peer = Peer::builder(id)
        .region(&region)
        .listen(listen)
        .seeds(seeds)
        .start()
        .await?;

    let stock = peer.pool("stock").http();
    let app = match service.as_str() {
        "stock" => Router::new().route("/items", get(async move || format!("the stock in {region}"))),
        "orders" => Router::new().route(
            "/",
            get(async move || match ask_stock(&stock).await {
                Ok(stock) => (StatusCode::OK, format!("Ordered in {region}, from {stock}\n")),
                Err(error) => (StatusCode::BAD_GATEWAY, format!("{error}\n")),
            }),
        ),
        _ => return Err(USAGE.into()),
    };
    let listener = TcpListener::bind((listen.ip(), port.parse()?)).await?;
    let address = listener.local_addr()?;
    let _registration = peer.register(service, address.port()).await?;
    tokio::spawn(axum::serve(listener, app).into_future());
    println!("Serving {service} at {address}");

    tokio::signal::ctrl_c().await?;
    // This drains the registration, so the server has to run until it returns.
    peer.stop().await;
    Ok(())
}

async fn ask_stock(stock: &PoolService) -> Result<String, Box<dyn Error + Send + Sync>> {
    let response = stock.send(Request::get("/items").body(Body::empty())?).await?;
    let body = to_bytes(Body::new(response.into_body()), 1024).await?;
    Ok(String::from_utf8(body.into())?)
}
