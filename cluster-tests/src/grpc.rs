//! Runs gRPC servers and clients with the most widespread library (`apps/grpc_server.py`, `apps/grpc_client.py`).

use std::net::SocketAddr;
use std::path::Path;

use rustix::process::Signal;

use crate::process::Process;
use crate::{ports, python};

/// A running server. Its service `shop` is healthy and `cart` is not.
#[derive(Debug)]
pub struct Grpc {
    address: SocketAddr,
    process: Process,
}

impl Grpc {
    /// Starts a server, with TLS if a certificate and key are given.
    pub fn start(tls: Option<(&Path, &Path)>) -> Self {
        let address = ports::free();
        let tls = tls
            .into_iter()
            .flat_map(|(certificate, key)| [certificate, key])
            .map(|file| file.as_os_str().to_owned());
        let process = python::start("grpc_server.py", std::iter::once(address.to_string().into()).chain(tls));
        Self { address, process }
    }

    /// Returns the address of the server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process of the server. SIGUSR2 stops it gracefully.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Inverts the health of each service.
    pub fn invert_health(&self) {
        self.process.signal(Signal::USR1);
    }
}

/// Starts a client with a scenario of `apps/grpc_client.py`.
pub fn start_client(scenario: &str, peers: &[SocketAddr]) -> Process {
    python::start(
        "grpc_client.py",
        std::iter::once(scenario.to_owned()).chain(peers.iter().map(ToString::to_string)),
    )
}
