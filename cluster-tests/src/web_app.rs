//! Runs a web app with WebSockets that uses only Python's standard library (`apps/web_app.py`): an upstream node whose
//! HTTP server is not our own.

use std::net::SocketAddr;

use rustix::process::Signal;

use crate::process::{Process, Spawn};
use crate::raw::RawClient;
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/apps/web_app.py");

/// A running app.
#[derive(Debug)]
pub struct WebApp {
    name: String,
    address: SocketAddr,
    process: Process,
}

impl WebApp {
    /// Starts an app with this name.
    pub fn start(name: &str) -> Self {
        let program = need::program("python3");
        let address = ports::free();
        let mut process = Spawn::new(format!("web app {name}"), &program, Signal::TERM)
            .arg(PROGRAM)
            .args([name, &address.ip().to_string(), &address.port().to_string()])
            .start(tempfile::tempdir().expect("can create a temporary folder"));
        process.wait_log("readiness", WAIT_TIMEOUT, |log| {
            log.lines().any(|line| line == "ready").then_some(())
        });
        Self {
            name: name.to_owned(),
            address,
            process,
        }
    }

    /// Starts an app for each name.
    pub fn start_each<const N: usize>(names: [&str; N]) -> [Self; N] {
        names.map(Self::start)
    }

    /// Returns the name, which responses contain in the field `Node`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the address of the app.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the status of responses for this path.
    #[track_caller]
    pub fn set_status(&self, path: &str, status: u16) {
        let request = format!("PUT /order/{status}{path} HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n");
        let response = RawClient::connect(self.address)
            .request(request)
            .expect("the app accepts a new status");
        assert_eq!(response.status, 200, "{path}");
    }

    /// Kills the app immediately.
    pub fn kill(&mut self) {
        self.process.kill();
    }
}
