//! Runs `evenkeel` as users do: with a settings file, and with the addresses that it prints.

use std::io::{Seek, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use evenkeel::sys;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Process, Spawn};
use crate::raw::{RawClient, Response, ResponseError};
use crate::settings::Settings;
use crate::{binary, wait};

/// The signal that stops a peer at the end of its test. A graceful shutdown would wait for active requests, which some
/// tests leave on purpose.
const STOP_SIGNAL: Signal = Signal::KILL;
/// For settings without a number of workers. Results would otherwise depend on the number of cores.
const WORKERS: (&str, &str) = ("EVENKEEL_PEER_WORKERS", "2");

/// A running `evenkeel run`.
#[derive(Debug)]
pub struct Peer {
    process: Process,
    listeners: Vec<(String, SocketAddr)>,
    api: SocketAddr,
    ready_after: Duration,
}

/// The output and exit status of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output.
    pub out: String,
    /// The standard error.
    pub err: String,
}

impl Peer {
    /// Starts a peer and waits until it is ready.
    #[track_caller]
    pub fn start(settings: &Settings) -> Self {
        Self::start_binary(&binary::evenkeel(), settings)
    }

    /// Starts a peer from this binary and waits until it is ready.
    #[track_caller]
    pub fn start_binary(binary: &Path, settings: &Settings) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = write_settings(folder.path(), &settings.evenkeel_toml());
        let spawn = Spawn::on_core("evenkeel", binary, STOP_SIGNAL, settings.core)
            .arg("run")
            .arg("--config")
            .arg(file);
        Self::run(spawn, folder)
    }

    /// Starts a peer like [`Self::start_binary`], which cannot use openat2(2), as in the service of the package.
    #[track_caller]
    pub fn start_without_openat2(binary: &Path, settings: &Settings) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = write_settings(folder.path(), &settings.evenkeel_toml());
        let python = crate::need::program("python3");
        let spawn = Spawn::on_core("evenkeel", &python, STOP_SIGNAL, settings.core)
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/apps/without_openat2.py"))
            .arg(binary)
            .args(["run", "--config"])
            .arg(file);
        Self::run(spawn, folder)
    }

    /// Starts a peer without a settings file, configured by environment variables only.
    #[track_caller]
    pub fn start_bare(variables: &[(&str, &str)]) -> Self {
        let mut spawn = Spawn::new("evenkeel", &binary::evenkeel(), STOP_SIGNAL).arg("run");
        for (name, value) in [WORKERS].iter().chain(variables) {
            spawn = spawn.env(name, value);
        }
        Self::run(spawn, tempfile::tempdir().expect("can create a temporary folder"))
    }

    /// Starts a peer with this settings file and these environment variables.
    #[track_caller]
    pub fn start_file(toml: &str, variables: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = write_settings(folder.path(), toml);
        let mut spawn = Spawn::new("evenkeel", &binary::evenkeel(), STOP_SIGNAL)
            .arg("run")
            .arg("--config")
            .arg(file);
        for (name, value) in (!toml.contains("workers"))
            .then_some(&WORKERS)
            .into_iter()
            .chain(variables)
        {
            spawn = spawn.env(name, value);
        }
        Self::run(spawn, folder)
    }

    #[track_caller]
    fn run(spawn: Spawn, folder: TempDir) -> Self {
        let began = sys::now();
        Self::await_ready(spawn.start(folder), began)
    }

    /// Waits until the peer in this process is ready.
    #[track_caller]
    pub fn await_ready_of(process: Process) -> Self {
        Self::await_ready(process, sys::now())
    }

    #[track_caller]
    fn await_ready(mut process: Process, began: Instant) -> Self {
        process.wait_log("the line `ready`", 2 * wait::WAIT_TIMEOUT, |log| {
            log.lines().any(|line| line == "ready").then_some(())
        });
        let ready_after = began.elapsed();
        let log = process.log();
        let address = |url: &str| {
            url.split("://")
                .nth(1)
                .and_then(|address| address.trim_end_matches('/').parse().ok())
        };
        let listeners = log
            .lines()
            .filter_map(|line| line.strip_prefix("listening ")?.split_once(' '))
            .filter_map(|(name, url)| Some((name.to_owned(), address(url)?)))
            .collect();
        let api = log
            .lines()
            .find_map(|line| address(line.strip_prefix("api ")?))
            .expect("the peer prints the address of its API");
        Self {
            process,
            listeners,
            api,
            ready_after,
        }
    }

    /// Waits until the peer uses a committed catalog. The first commit needs all electors, so an earlier fault would
    /// leave the cluster without a leader.
    #[track_caller]
    pub fn wait_for_first_commit(&self) {
        // The API may need a login.
        wait::wait_until("a committed catalog", || {
            self.log().contains("Applied a revision of the catalog")
        });
    }

    /// Returns the address of a listener.
    #[track_caller]
    pub fn listener(&self, name: &str) -> SocketAddr {
        let found = self.listeners.iter().find(|(listener, _)| listener == name);
        found
            .unwrap_or_else(|| panic!("no listener {name} in {:?}", self.listeners))
            .1
    }

    /// Returns the names and addresses of all listeners.
    pub fn listeners(&self) -> &[(String, SocketAddr)] {
        &self.listeners
    }

    /// Returns the address of the API.
    pub fn api(&self) -> SocketAddr {
        self.api
    }

    /// Returns the address on which the peer answers DNS queries.
    #[track_caller]
    pub fn dns(&self) -> SocketAddr {
        let log = self.log();
        let address = log.lines().find_map(|line| line.strip_prefix("dns ")?.parse().ok());
        address.unwrap_or_else(|| panic!("the peer prints no DNS address:\n{log}"))
    }

    /// Returns the time from the start to the line `ready`.
    pub fn ready_after(&self) -> Duration {
        self.ready_after
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Returns the log so far.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Sends `GET path` to the API and returns the response.
    #[track_caller]
    pub fn get(&self, path: &str) -> Response {
        let response = self.try_send(path);
        response.unwrap_or_else(|error| panic!("GET {path} of the API: {error:?}"))
    }

    /// Sends `GET path` to the API, which may be down.
    pub fn try_send(&self, path: &str) -> Result<Response, ResponseError> {
        let mut raw = RawClient::try_connect(self.api).map_err(|_| ResponseError::Closed)?;
        raw.request(format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
        ))
    }

    /// Returns whether `/health` reports that the peer is shutting down.
    pub fn is_shutting_down(&self) -> bool {
        self.try_send("/health").is_ok_and(|response| response.status == 503)
    }

    /// Returns a failure counter of all listeners together.
    #[track_caller]
    pub fn failures(&self, kind: &str) -> u64 {
        self.json("/api/health/detailed")["counts"][kind]
            .as_u64()
            .unwrap_or_else(|| panic!("no count {kind}"))
    }

    /// Runs `evenkeel explain` with these arguments at this peer, and returns its output and its errors.
    pub fn explain(&self, arguments: &str) -> String {
        let line = format!("explain {arguments} --api {}", self.api);
        let output = evenkeel(&line.split(' ').collect::<Vec<_>>(), &[]);
        output.out + &output.err
    }

    /// Sends `GET path` to the API and returns the JSON response.
    #[track_caller]
    pub fn json(&self, path: &str) -> Value {
        let response = self.get(path);
        serde_json::from_slice(&response.body).unwrap_or_else(|error| panic!("{path}: {error}: {}", response.text()))
    }
}

impl Peer {
    /// Runs `evenkeel users` at this peer, with `input` as its standard input.
    pub fn users(&self, arguments: &[&str], input: &str) -> CommandOutput {
        let mut stdin = tempfile::tempfile().expect("can create a temporary file");
        stdin
            .write_all(input.as_bytes())
            .and_then(|()| stdin.rewind())
            .expect("can write to a temporary file");
        let mut command = Command::new(binary::evenkeel());
        run_to_end(
            command
                .arg("users")
                .args(arguments)
                .args(["--api", &self.api().to_string()])
                .env_clear()
                .stdin(stdin),
        )
    }
}

/// Runs `evenkeel` with these arguments and waits until it exits.
pub fn evenkeel(arguments: &[&str], variables: &[(&str, &str)]) -> CommandOutput {
    let mut command = Command::new(binary::evenkeel());
    run_to_end(command.args(arguments).env_clear().envs(variables.iter().copied()))
}

fn run_to_end(command: &mut Command) -> CommandOutput {
    let output = command.output().expect("evenkeel runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    CommandOutput {
        status: output.status,
        out: text(&output.stdout),
        err: text(&output.stderr),
    }
}

/// Writes `evenkeel.toml` into a folder.
pub fn write_settings(folder: &Path, toml: &str) -> PathBuf {
    let file = folder.join("evenkeel.toml");
    std::fs::write(&file, toml).expect("can write to the temporary folder");
    file
}
