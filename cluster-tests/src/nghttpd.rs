//! Runs nghttpd, the server of nghttp2, as a node that speaks only HTTP/2.

use std::net::SocketAddr;
use std::path::Path;

use rustix::process::Signal;

use crate::pattern::Pattern;
use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

/// A running nghttpd.
#[derive(Debug)]
pub struct Nghttpd {
    address: SocketAddr,
    _process: Process,
}

impl Nghttpd {
    /// Starts a node with these further arguments, with TLS if a file with certificate and key is given, and bound to a
    /// core if one is given. It has the files `/health`, `/small` (128 bytes), `/1m` (the shared pattern) and
    /// `/call.grpc` (one message of gRPC).
    pub fn start(arguments: &[&str], tls: Option<&Path>, core: Option<usize>) -> Self {
        let program = need::program("nghttpd");
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        for (file, content) in [
            ("health", b"up\n".to_vec()),
            ("small", vec![b'n'; 128]),
            ("1m", Pattern::shared().body(1 << 20)),
            ("call.grpc", grpc_message()),
            ("types", b"application/grpc grpc\n".to_vec()),
        ] {
            std::fs::write(folder.path().join(file), content).expect("can write to the temporary folder");
        }
        let address = ports::free();
        let spawn = Spawn::on_core("nghttpd", &program, Signal::TERM, core)
            .arg(format!("--address={}", address.ip()))
            .arg(format!("--htdocs={}", folder.path().display()))
            .arg(format!("--mime-types-file={}", folder.path().join("types").display()));
        let spawn = spawn.args(arguments).arg(address.port().to_string());
        let mut process = match tls {
            Some(file) => spawn.arg(file).arg(file),
            None => spawn.arg("--no-tls"),
        }
        .start(folder);
        process.wait_log("an open port", WAIT_TIMEOUT, |_| {
            std::net::TcpStream::connect(address).ok()
        });
        Self {
            address,
            _process: process,
        }
    }

    /// Returns the address of the node.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Returns a gRPC message of 128 bytes, with its prefix.
pub fn grpc_message() -> Vec<u8> {
    [&[0, 0, 0, 0, 128][..], &[b'n'; 128]].concat()
}
