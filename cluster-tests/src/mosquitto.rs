//! Runs the MQTT broker mosquitto and its clients.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

/// A running broker.
#[derive(Debug)]
pub struct Mosquitto {
    address: SocketAddr,
    websockets: SocketAddr,
    process: Process,
}

impl Mosquitto {
    /// Starts a broker without logins.
    pub fn start() -> Self {
        Self::start_with(|_| "allow_anonymous true".to_owned())
    }

    /// Starts a broker that accepts only this user.
    pub fn start_for(user: &str, password: &str) -> Self {
        let tool = need::program("mosquitto_passwd");
        Self::start_with(|folder| {
            let file = folder.join("passwords");
            let made = Command::new(tool)
                .args(["-b", "-c"])
                .arg(&file)
                .args([user, password])
                .status();
            assert!(made.expect("mosquitto_passwd runs").success());
            format!("allow_anonymous false\npassword_file {}", file.display())
        })
    }

    fn start_with(login_settings: impl FnOnce(&Path) -> String) -> Self {
        let program = need::program("mosquitto");
        for client in ["mosquitto_pub", "mosquitto_sub"] {
            need::program(client);
        }
        let (address, websockets) = (ports::free(), ports::free());
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = folder.path().join("mosquitto.conf");
        let configuration = format!(
            "listener {} {}\nlistener {} {}\nprotocol websockets\nuser root\n{}\n",
            address.port(),
            address.ip(),
            websockets.port(),
            websockets.ip(),
            login_settings(folder.path())
        );
        std::fs::write(&file, configuration).expect("can write to the temporary folder");
        let mut process = Spawn::new("mosquitto", &program, Signal::TERM)
            .arg("-v")
            .arg("-c")
            .arg(file)
            .start(folder);
        for port in [address, websockets] {
            process.wait_log("an open port", WAIT_TIMEOUT, |_| TcpStream::connect(port).ok());
        }
        Self {
            address,
            websockets,
            process,
        }
    }

    /// Returns the address for MQTT.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address for MQTT over WebSockets.
    pub fn websockets(&self) -> SocketAddr {
        self.websockets
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Prepares `mosquitto_pub` or `mosquitto_sub` for this broker, with exactly-once delivery.
pub fn client(program: &str, server: SocketAddr) -> Command {
    let mut command = Command::new(program);
    command.args([
        "-h",
        &server.ip().to_string(),
        "-p",
        &server.port().to_string(),
        "-q",
        "2",
    ]);
    command
}
