//! Joins a cluster, offers one service, and connects to another one.
#![expect(clippy::print_stdout, reason = "this program is for a terminal")]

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
