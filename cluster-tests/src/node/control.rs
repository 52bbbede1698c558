//! Controls a node in another process: each line is a JSON command, and each response a JSON line.

use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::behavior::Behavior;
use super::record::Record;
use super::server::Node;

/// A command to a node.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Set the behavior for requests with this target; `*` applies to all targets without their own behavior.
    #[serde(rename = "order")]
    SetBehavior {
        /// The exact request target.
        target: String,
        /// The behavior.
        #[serde(rename = "behaviour")]
        behavior: Behavior,
    },
    /// Restore the default behavior for all targets.
    #[serde(rename = "at_ease")]
    ResetBehavior,
    /// Forget the recorded requests.
    Forget,
    /// Return what the node recorded, as a [`super::Seen`].
    Seen,
}

/// Returns the control address that a node printed.
pub(crate) fn control_of(log: &str) -> Option<SocketAddr> {
    log.lines().find_map(|line| line.strip_prefix("control ")?.parse().ok())
}

/// Sends a command to a node and returns the response.
pub(crate) fn send_command(control: SocketAddr, command: &Command) -> serde_json::Value {
    let mut stream = std::net::TcpStream::connect(control).expect("can connect to the control port of the node");
    let line = serde_json::to_string(command).expect("a command can be written as JSON");
    stream
        .write_all(format!("{line}\n").as_bytes())
        .expect("can send a command to the node");
    let mut reply = String::new();
    std::io::BufReader::new(stream)
        .read_line(&mut reply)
        .expect("the node responds to a command");
    let reply: serde_json::Value = serde_json::from_str(&reply).expect("the node responds with JSON");
    assert!(reply.get("error").is_none(), "the node refused {line}: {reply}");
    reply
}

/// Accepts commands for `node` on `listener` until the future is dropped.
pub async fn serve_control(listener: TcpListener, node: &Node) -> impl Future<Output = ()> + use<> {
    let record = node.record();
    async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_commands(stream, Arc::clone(&record)));
        }
    }
}

async fn serve_commands(stream: TcpStream, record: Arc<Record>) -> std::io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut lines = BufReader::new(read).lines();
    while let Some(line) = lines.next_line().await? {
        let reply = match serde_json::from_str(&line) {
            Ok(command) => execute(command, &record),
            Err(error) => serde_json::json!({ "error": error.to_string() }),
        };
        write.write_all(format!("{reply}\n").as_bytes()).await?;
    }
    Ok(())
}

fn execute(command: Command, record: &Record) -> serde_json::Value {
    match command {
        Command::SetBehavior { target, behavior } => record.set_behavior(&target, behavior),
        Command::ResetBehavior => record.reset_behavior(),
        Command::Forget => record.forget(),
        Command::Seen => return serde_json::json!(record.seen()),
    }
    serde_json::json!({ "done": true })
}
