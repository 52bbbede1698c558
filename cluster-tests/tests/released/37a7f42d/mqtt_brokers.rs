//! Picks brokers for an MQTT client that connects to them itself, without a proxy in between.
//!
//! The settings have a pool `mqtt` with the brokers. The peer checks their health, and the strategy of the pool picks
//! one. If the connection fails, the client reports that, and connects to another one.
//!
//! ```console
//! $ cat > brokers.toml <<END
//! [[pool]]
//! name = "mqtt"
//! health = { type = "mqtt" }
//! node = [
//!     { id = "mqtt-1", address = "10.0.0.1:1883" },
//!     { id = "mqtt-2", address = "10.0.0.2:1883" },
//! ]
//! END
//! $ cargo run --example mqtt_brokers -- brokers.toml
//! ```

#![expect(clippy::print_stdout, reason = "this program is for a terminal")]

use std::error::Error;

use evenkeel::{Peer, Pool};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let file = std::env::args_os().nth(1).ok_or("Usage: mqtt_brokers FILE")?;
    let peer = Peer::builder("mqtt-client")
        .settings(std::fs::read_to_string(file)?)
        .start()
        .await?;
    let brokers = peer.pool("mqtt");
    loop {
        if let Err(error) = use_broker(&brokers).await {
            println!("{error}");
        }
    }
}

/// Connects to a broker, and uses it until the connection fails.
async fn use_broker(brokers: &Pool) -> Result<(), Box<dyn Error>> {
    let broker = brokers.pick().await?;
    let mut stream = broker.connect().await?;
    println!("Using broker {}", broker.id());
    // An MQTT client would run here.
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    broker.failed();
    Err(format!("Broker {} has closed the connection", broker.id()).into())
}
