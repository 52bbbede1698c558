//! Calls the gRPC servers of a pool with a client that tonic has generated: here that of the standard health service.
//!
//! ```console
//! $ cargo run --example grpc_client -- stock 127.0.0.1:7940
//! stock: SERVING
//! ```

#![expect(clippy::print_stdout, reason = "this program is for a terminal")]

use std::error::Error;

use evenkeel::Peer;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [pool, seed] = &arguments[..] else {
        return Err("Usage: grpc_client POOL SEED".into());
    };
    let id = format!("client-{}", std::process::id());
    let peer = Peer::builder(id).listen("127.0.0.1:0").seeds([seed]).start().await?;

    // The service takes the place of a `tonic::transport::Channel`.
    let mut client = HealthClient::new(peer.pool(pool).grpc());
    let response = client.check(HealthCheckRequest::default()).await;
    peer.stop().await;
    println!("{pool}: {}", response?.get_ref().status().as_str_name());
    Ok(())
}
