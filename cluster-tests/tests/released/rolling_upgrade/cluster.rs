//! The cluster that is upgraded, and the ways in which clients and operators reach it.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_tests::api::{Api, Request};
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::Peer;
use cluster_tests::process::Process;
use cluster_tests::raw::{RawClient, Response};
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use cluster_tests::{binary, ports};
use serde_json::Value;

use super::Case;

pub(super) const PEERS: usize = 3;
/// Index of the peer that follows its settings file.
pub(super) const FOLLOWER: usize = 0;
/// The field with which the test, as a trusted proxy, says that a request has arrived over HTTPS.
pub(super) const OVER_HTTPS: &str = "X-Forwarded-Proto: https\r\n";

/// The addresses of a peer, which outlast its restarts.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) index: usize,
    pub(super) api: SocketAddr,
    pub(super) web: SocketAddr,
}

impl Machine {
    /// Sends `GET` for a URL such as `shop.test/cart`, with further fields, and expects this status.
    pub(super) fn get(&self, url: &str, fields: &str, status: u16) -> Result<Response, String> {
        let (host, path) = url.split_once('/').expect("a URL has a path");
        let request = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n");
        send(self.web, &request, status).map_err(|error| format!("{url}: {error}"))
    }
}

/// Sends a request on a new connection, and expects this status.
pub(super) fn send(to: SocketAddr, request: &str, status: u16) -> Result<Response, String> {
    let mut client = RawClient::try_connect(to).map_err(|error| error.to_string())?;
    let response = client.request(request).map_err(|error| format!("{error:?}"))?;
    if response.status != status {
        return Err(format!("{} in place of {status}: {}", response.status, response.text()));
    }
    Ok(response)
}

pub(super) struct Cluster {
    pub(super) machines: Vec<Machine>,
    pub(super) peers: Vec<Peer>,
    /// The catalog in the settings files.
    pub(super) catalog: String,
    loopback: Loopback,
    sections: Vec<String>,
    /// The program and the command socket of the first peer, at which the operator works.
    operator: (PathBuf, PathBuf),
}

impl Cluster {
    pub(super) fn start(program: &Path, cases: &[&dyn Case]) -> Self {
        let machines = Vec::from_iter((0..PEERS).map(|index| Machine {
            index,
            api: ports::free(),
            web: ports::free(),
        }));
        let catalog: String = cases.iter().map(|case| case.catalog(&machines)).collect();
        let sections = Vec::from_iter(machines.iter().map(|machine| settings_of(machine, cases) + &catalog));

        // A client sends its requests after it has seen `/health`, and on a busy machine that takes time.
        let loopback = Loopback::new(PEERS).with_announce("5s");
        let spawn = |peer: usize| loopback.spawn_with_command_socket(peer, program, &sections[peer]);
        let processes = Vec::from_iter((0..PEERS).map(spawn));
        let cluster = Self {
            operator: (program.to_owned(), command_socket(&processes[0])),
            peers: processes.into_iter().map(Peer::await_ready_of).collect(),
            machines,
            catalog,
            loopback,
            sections,
        };
        cluster.wait_until_complete();
        cluster
    }

    /// Stops a peer as an operator does, and starts the program under test with its data folder.
    pub(super) fn restart_with_current_source(&mut self, peer: usize) {
        let status = self.peers[peer].process().terminate();
        assert_eq!(status.code(), Some(0), "the peer ends without an error");

        let program = binary::evenkeel();
        let process = self
            .loopback
            .spawn_with_command_socket(peer, &program, &self.sections[peer]);
        if peer == 0 {
            self.operator = (program, command_socket(&process));
        }
        self.peers[peer] = Peer::await_ready_of(process);
        self.wait_until_complete();
    }

    fn wait_until_complete(&self) {
        let is_complete = |peer: &Peer| {
            peer.json("/api/v1/cluster")["peers"]["alive"] == PEERS
                && peer.json("/api/v1/leader")["leader"]["id"].is_string()
                && peer.json("/api/v1/catalog")["revision"].is_u64()
        };
        wait_until("a complete cluster", || self.peers.iter().all(is_complete));
    }

    /// Runs a command with the program of the first peer, expects success, and returns the output.
    #[track_caller]
    pub(super) fn run(&self, arguments: &[&str]) -> String {
        let (program, socket) = &self.operator;
        let mut command = Command::new(program);
        command.args(arguments).env_clear();
        command.env("EVENKEEL_API", format!("unix:{}", socket.display()));

        let output = command.output().expect("evenkeel runs");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[track_caller]
    pub(super) fn apply(&self, catalog: &str) -> String {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        fs::write(&file, catalog).expect("can write the catalog");
        self.run(&["apply", "--yes", &file.path().display().to_string()])
    }

    /// Sends `POST` to the API of the first peer, and returns the status.
    pub(super) fn post(&self, path: &str, body: Value) -> u16 {
        let api = Api {
            address: self.machines[0].api,
            namespace: None,
        };
        let response = api.request(&Request::write("POST", path, body), WAIT_TIMEOUT);
        response.expect("a response").status
    }

    /// Waits until `health` of each peer names a problem with this code and this word, or no longer does.
    #[track_caller]
    pub(super) fn wait_for_problem(&self, code: &str, word: &str, is_expected: bool) {
        let is_it = |reason: &Value| reason["code"] == code && reason.to_string().contains(word);
        let has_problem = |peer: &Peer| {
            let health = peer.json("/api/health");
            health["reasons"].as_array().into_iter().flatten().any(is_it)
        };
        wait_until(&format!("{code} with {word} to be {is_expected}"), || {
            self.peers.iter().all(|peer| has_problem(peer) == is_expected)
        });
    }
}

fn command_socket(process: &Process) -> PathBuf {
    process.folder().join("commands.sock")
}

fn settings_of(machine: &Machine, cases: &[&dyn Case]) -> String {
    let Machine { index, api, web } = machine;
    let of_cases: String = cases.iter().map(|case| case.settings(machine)).collect();
    format!(
        "
        [api]
        listen = '{api}'

        [catalog]
        follow_file = {}
        accept_shared = true

        [[listener]]
        name = 'web'
        listen = '{web}'
        trusted_proxies = ['127.0.0.1']
        {of_cases}
        ",
        *index == FOLLOWER
    )
}
