//! Runs a test node in its own process, so that it can be killed and restarted at the same address.

use std::net::SocketAddr;

use rustix::process::Signal;

use super::behavior::Behavior;
use super::control::{Command, control_of, send_command};
use super::record::Seen;
use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;
use crate::{binary, ports};

/// A `test-node` process.
#[derive(Debug)]
pub struct NodeProcess {
    name: String,
    address: SocketAddr,
    control: SocketAddr,
    process: Process,
}

impl NodeProcess {
    /// Starts a node on a free port, which stays reserved for it after a kill.
    pub fn start(name: &str) -> Self {
        Self::start_at(name, ports::free())
    }

    fn start_at(name: &str, address: SocketAddr) -> Self {
        let mut process = Spawn::new(format!("test-node {name}"), &binary::test_node(), Signal::TERM)
            .args(["--name", name, "--listen", &address.to_string()])
            .start(tempfile::tempdir().expect("can create a temporary folder"));
        let control = process.wait_log("the control address", WAIT_TIMEOUT, control_of);
        Self {
            name: name.to_owned(),
            address,
            control,
            process,
        }
    }

    /// Returns the address on which the node listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Kills the node immediately.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Restarts the node at the same address after [`Self::kill`].
    pub fn restart(&mut self) {
        *self = Self::start_at(&self.name, self.address);
    }

    /// Suspends the process: its kernel still accepts connections, but nothing responds.
    pub fn freeze(&self) {
        self.process.signal(Signal::STOP);
    }

    /// Resumes the process after [`Self::freeze`].
    pub fn thaw(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Sets the behavior for requests with this target; `*` applies to all targets without their own behavior.
    pub fn set_behavior(&self, target: &str, behavior: impl Into<Behavior>) {
        self.send(&Command::SetBehavior {
            target: target.to_owned(),
            behavior: behavior.into(),
        });
    }

    /// Returns what the node has received since its start.
    pub fn seen(&self) -> Seen {
        serde_json::from_value(self.send(&Command::Seen)).expect("the node returns what it received")
    }

    fn send(&self, command: &Command) -> serde_json::Value {
        send_command(self.control, command)
    }
}
