//! An upstream node for tests with configurable behavior: `test-node --name web-1 --listen 127.0.0.1:8001 [--control
//! 127.0.0.1:8002]`.
//!
//! It prints `listening ADDRESS` and `control ADDRESS`. The control port accepts one JSON command per line:
//! `{"order":{"target":"*","behaviour":{"delay_ms":50}}}` to set a behavior, `"at_ease"` to restore the default
//! behavior, `"forget"` and `"seen"`. By default, the request target selects the response: `/bytes/N`, `/chunked/N`,
//! `/status/N`, `/delay/MS`, `/echo`, `/digest`, `/upgrade`, `/freeze`, `/close`, `/reset`.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Parser;
use cluster_tests::node::{Node, serve_control};
use cluster_tests::report;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Parser)]
#[command(about = "An upstream node for tests with configurable behavior")]
struct Arguments {
    /// Name that the node sends in its responses.
    #[arg(long, default_value = "node")]
    name: String,
    /// Address for requests; port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Number of additional nodes on the ports that follow. Commands apply to the first node only.
    #[arg(long, default_value_t = 0)]
    more: u16,
    /// Address for commands; port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    control: SocketAddr,
    /// Time for which the node goes on after SIGTERM, in milliseconds.
    #[arg(long)]
    finish_ms: Option<u64>,
}

/// Waits for SIGTERM, and then for the time in which the node finishes its requests; `None`: the signal has no handler.
async fn wait_for_end(finish_ms: Option<u64>) -> std::io::Result<()> {
    let Some(finish_ms) = finish_ms else {
        return std::future::pending().await;
    };
    signal(SignalKind::terminate())?.recv().await;
    tokio::time::sleep(Duration::from_millis(finish_ms)).await;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::io::Result<()> {
    let arguments = Arguments::parse();
    let node = Node::bind(&arguments.name, arguments.listen, None).await?;
    for number in 1..=arguments.more {
        let at = SocketAddr::new(arguments.listen.ip(), arguments.listen.port() + number);
        let node = Node::bind(&format!("{}-{number}", arguments.name), at, None).await?;
        tokio::spawn(node.run(std::future::pending()));
    }
    let control = TcpListener::bind(arguments.control).await?;
    report::line(&format!("listening {}", node.address()));
    report::line(&format!("control {}", control.local_addr()?));
    let control_server = serve_control(control, &node).await;
    tokio::select! {
        () = node.run(std::future::pending()) => {}
        () = control_server => {}
        ended = wait_for_end(arguments.finish_ms) => ended?,
    }
    Ok(())
}
