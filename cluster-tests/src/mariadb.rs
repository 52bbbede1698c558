//! Runs a MariaDB server with its own databases for one test.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use crate::process::{Process, Spawn};
use crate::{need, ports};

/// Time limit for a server to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Everyone on loopback may connect as `root`.
#[derive(Debug)]
pub struct MariaDb {
    address: SocketAddr,
    client: PathBuf,
    process: Process,
}

impl MariaDb {
    /// Starts a server.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server with these further arguments.
    pub fn start_with(arguments: &[&str]) -> Self {
        let (server, client) = (need::program("mariadbd"), need::program("mariadb"));
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let mut own = vec![
            "--no-defaults".to_owned(),
            format!("--datadir={}", folder.path().join("data").display()),
        ];
        if rustix::process::geteuid().is_root() {
            own.push("--user=root".to_owned());
        }
        let mut install = Command::new(need::program("mariadb-install-db"));
        let made = install
            .args(&own)
            .args(["--auth-root-authentication-method=normal", "--skip-test-db"])
            .output();
        let made = made.expect("mariadb-install-db runs");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let address = ports::free();
        let mut process = Spawn::new("mariadb", &server, Signal::TERM)
            .args(&own)
            .args(arguments)
            .arg(format!("--socket={}", folder.path().join("socket").display()))
            .args([
                format!("--bind-address={}", address.ip()),
                format!("--port={}", address.port()),
            ])
            .start(folder);
        process.wait_log("readiness", START_TIMEOUT, |log| {
            log.contains("ready for connections").then_some(())
        });
        Self {
            address,
            client,
            process,
        }
    }

    /// Returns the address of the server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Runs statements as `root`, and returns the output, with tabs between columns.
    #[track_caller]
    pub fn query(&self, statements: &str) -> String {
        self.query_at(self.address, statements)
    }

    /// Runs statements like [`Self::query`], over a proxy at this address.
    #[track_caller]
    pub fn query_at(&self, address: SocketAddr, statements: &str) -> String {
        let mut client = Command::new(&self.client);
        client.args([
            "--no-defaults",
            "--protocol=tcp",
            "--user=root",
            "--skip-column-names",
            "--batch",
        ]);
        client.args([format!("--host={}", address.ip()), format!("--port={}", address.port())]);
        let output = client.arg("--execute").arg(statements).output().expect("mariadb runs");
        assert!(
            output.status.success(),
            "{statements}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }
}
