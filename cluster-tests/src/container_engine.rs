//! A simulated container engine. It runs nothing, and reports containers at the addresses that a test sets.
//!
//! Tests that need real containers use [`crate::docker`].

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use serde_json::{Value, json};

/// The port of every node inside its container.
const PORT: u16 = 8_000;

type Containers = Arc<Mutex<BTreeMap<String, SocketAddr>>>;

/// A container engine without containers of its own. It responds until the test process ends.
#[derive(Debug)]
pub struct ContainerEngine {
    address: SocketAddr,
    containers: Containers,
}

impl ContainerEngine {
    /// Starts an engine without containers on a free port.
    pub fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("can listen on loopback");
        let address = listener.local_addr().expect("a bound socket has an address");
        let containers = Containers::default();
        let served = Arc::clone(&containers);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let containers = Arc::clone(&served);
                // A client that closes its connection early is no error.
                thread::spawn(move || respond(stream, &containers));
            }
        });
        Self { address, containers }
    }

    /// Replaces all containers. Each one runs a node, whose port is published at this address.
    pub fn set_containers(&self, containers: &[(&str, SocketAddr)]) {
        let containers = containers.iter().map(|(node, at)| ((*node).to_owned(), *at)).collect();
        *self.containers.lock().unwrap_or_else(PoisonError::into_inner) = containers;
    }

    /// Returns the settings of a driver with this name for the containers of this engine.
    pub fn driver_toml(&self, name: &str) -> String {
        let engine = format!("http://{}", self.address);
        format!(
            r#"
            [[driver]]
            name = {name:?}
            type = "docker"
            image = "node"
            port = {PORT}
            engine = {engine:?}
            "#
        )
    }
}

fn respond(mut stream: TcpStream, containers: &Containers) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let path = request.split([' ', '?']).nth(1).unwrap_or_default();
    if path.ends_with("/events") {
        // There are never any events. The client ends the connection.
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        return stream.read(&mut [0]).map(drop);
    }
    let containers = containers.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let (status, body) = match path {
        "/_ping" => (200, Value::Null),
        path if path.ends_with("/containers/json") => (200, containers.iter().map(describe).collect()),
        _ => (404, json!({ "message": "the simulated engine has no such resource" })),
    };
    let body = body.to_string();
    let head = format!(
        "HTTP/1.1 {status} -\r\nApi-Version: 1.41\r\nContent-Length: {}\r\n",
        body.len()
    );
    write!(stream, "{head}Connection: close\r\n\r\n{body}")
}

/// Returns the entry of a container in the list of the engine.
fn describe((node, address): (&String, &SocketAddr)) -> Value {
    let port = json!({ "IP": address.ip(), "PrivatePort": PORT, "PublicPort": address.port(), "Type": "tcp" });
    // The address belongs to the ID, so a container with another address is another container.
    let id = format!(
        "{}{}",
        node.replace(|c: char| !c.is_ascii_alphanumeric(), ""),
        address.port()
    );
    let (name, labels) = (format!("/{node}"), json!({ "evenkeel.node": node }));
    json!({ "Id": id, "Names": [name], "Labels": labels, "State": "running", "Created": 1, "Ports": [port] })
}
