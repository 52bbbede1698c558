//! Peers that send their alerts to one receiver. Each has its own loopback address, in a network namespace of the test.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use cluster_tests::binary;
use cluster_tests::network::{self, Isolation};
use cluster_tests::peer::{CommandOutput, Peer};
use cluster_tests::process::{Process, Spawn};
use cluster_tests::receiver::{WebhookServer, open_alerts};
use cluster_tests::time_limit::timeout_for;
use cluster_tests::wait::pause;
use evenkeel::sys;
use evenkeel_core::keys::ClusterKey;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::REPORTED_WITHIN;

/// The peers that found the cluster.
pub(super) const SEEDS: [usize; 3] = [0, 1, 2];
pub(super) const HTTP_PORT: u16 = 80;
pub(super) const HTTPS_PORT: u16 = 443;
pub(super) const CLUSTER_PORT: u16 = 7_940;
const API_PORT: u16 = 8_080;
/// Pause between two checks of a condition. Most of them run a command at each peer.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(400);

pub(super) fn peer_id(peer: usize) -> String {
    format!("lb-{}", peer + 1)
}

pub(super) fn address(peer: usize, port: u16) -> SocketAddr {
    let host = 11 + u8::try_from(peer).expect("a test has few peers");
    SocketAddr::from(([127, 0, 0, host], port))
}

pub(super) fn http_listener(peer: usize) -> String {
    format!("[[listener]]\nname = 'web'\nlisten = '{}'\n", address(peer, HTTP_PORT))
}

pub(super) struct Machines {
    pub(super) peers: BTreeMap<usize, Peer>,
    receiver: WebhookServer,
    folder: TempDir,
    _isolation: Isolation,
}

impl Machines {
    /// Moves the test into its network namespace. No peer runs yet.
    pub(super) fn new() -> Self {
        let isolation = network::isolate();
        // A slow disk must not affect the measured times.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let machines = Self {
            peers: BTreeMap::new(),
            receiver: WebhookServer::start(),
            folder: folder.expect("a temporary folder"),
            _isolation: isolation,
        };
        machines.write("cluster.key", &ClusterKey::generate().expect("a key").to_text());
        machines
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Replaces a file in one step, so that no peer reads a part of it. Only its owner can read it.
    pub(super) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("can create the folder");

        let file = tempfile::NamedTempFile::new_in(&self.folder).expect("a temporary file");
        fs::write(&file, text).expect("can write the file");
        file.persist(path).expect("can rename the file");
    }

    pub(super) fn cluster_section(&self, peer: usize) -> String {
        format!(
            "[cluster]\nlisten = '{}'\nseeds = {:?}\npreset = 'wan'\nkey_file = {:?}\n",
            address(peer, CLUSTER_PORT),
            SEEDS.map(|seed| address(seed, CLUSTER_PORT).to_string()),
            self.path("cluster.key")
        )
    }

    /// Writes the settings of a member of the cluster. `more` can begin with keys of `[peer]`.
    pub(super) fn configure(&self, peer: usize, more: &str) {
        self.configure_alone(peer, &format!("{more}\n{}", self.cluster_section(peer)));
    }

    /// Writes the settings of a peer that was just installed.
    pub(super) fn configure_alone(&self, peer: usize, more: &str) {
        let id = peer_id(peer);
        let settings = format!(
            r"
            [api]
            listen = '{}'

            [[webhook]]
            name = 'ops'
            url = '{}'

            [peer]
            id = '{id}'
            workers = 1
            announce = '0s'
            data_dir = {:?}
            {more}
            ",
            address(peer, API_PORT),
            self.receiver.url("/"),
            self.path(&format!("{id}/data"))
        );
        self.write(&format!("{id}/evenkeel.toml"), &settings);
    }

    /// Starts peers, and waits until they are ready.
    pub(super) fn start(&mut self, peers: &[usize]) {
        let processes: Vec<Process> = peers.iter().map(|peer| self.spawn(*peer)).collect();
        for (peer, process) in peers.iter().zip(processes) {
            self.peers.insert(*peer, Peer::await_ready_of(process));
        }
    }

    fn spawn(&self, peer: usize) -> Process {
        let folder = self.path(&peer_id(peer));
        Spawn::new(peer_id(peer), &binary::evenkeel(), Signal::KILL)
            .env("RUNTIME_DIRECTORY", &folder)
            .args(["run", "--config"])
            .arg(folder.join("evenkeel.toml"))
            .start(tempfile::tempdir().expect("a temporary folder"))
    }

    /// Shuts a peer down gracefully.
    pub(super) fn stop(&mut self, peer: usize) {
        let mut running = self.peers.remove(&peer).expect("the peer runs");
        assert!(running.process().terminate().success());
    }

    /// Starts the seeds, applies a catalog with these keys of `[alerts]`, and waits until all peers are healthy.
    pub(super) fn found_cluster(&mut self, timers: &str, catalog: &str) {
        self.start(&SEEDS);
        self.peers.values().for_each(Peer::wait_for_first_commit);

        // The latency of nodes depends on the other work of this machine.
        let alerts = format!("[alerts]\nnotify = ['ops']\nlatency_ms = 'never'\nresponse_ms = 'never'\n{timers}");
        self.write("catalog.toml", &format!("{catalog}\n{alerts}"));
        self.succeed(0, "apply --yes catalog.toml");

        let revision = |peer: &Peer| peer.json("/api/v1/leader")["committed_revision"].as_u64();
        let applied = revision(&self.peers[&0]);
        self.wait_until("the catalog", || {
            self.peers.values().all(|peer| revision(peer) >= applied)
        });
        self.wait_until("healthy peers", || self.are_healthy());
    }

    /// Prepares a command on the machine of a peer.
    pub(super) fn command(&self, peer: usize, line: &str) -> Command {
        let folder = self.path(&peer_id(peer));
        let mut command = Command::new(binary::evenkeel());
        command.args(line.split(' ')).current_dir(&self.folder).env_clear();
        command.env("EVENKEEL_API", format!("unix:{}/commands.sock", folder.display()));
        command.env("EVENKEEL_CONFIG", folder.join("evenkeel.toml"));
        command
    }

    pub(super) fn run(&self, peer: usize, line: &str) -> CommandOutput {
        let output = self.command(peer, line).output().expect("evenkeel runs");
        CommandOutput {
            status: output.status,
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a command that has to succeed, and returns its output.
    #[track_caller]
    pub(super) fn succeed(&self, peer: usize, line: &str) -> String {
        let output = self.run(peer, line);
        assert!(output.status.success(), "{line}: {output:?}");
        output.out
    }

    pub(super) fn are_healthy(&self) -> bool {
        self.peers.keys().all(|peer| self.run(*peer, "health").status.success())
    }

    /// Returns true if `evenkeel health` at each peer fails, and prints all of these words.
    pub(super) fn all_report(&self, words: &[String]) -> bool {
        self.peers.keys().all(|peer| {
            let health = self.run(*peer, "health");
            !health.status.success() && words.iter().all(|word| health.out.contains(word))
        })
    }

    pub(super) fn notifications(&self) -> Vec<Value> {
        self.receiver.notifications()
    }

    /// Returns true if the receiver has learned of the end of each alert.
    pub(super) fn are_alerts_resolved(&self) -> bool {
        open_alerts(&self.notifications()).is_empty()
    }

    /// Waits for a condition. If it fails, it prints what the peers and the receiver know.
    #[track_caller]
    pub(super) fn wait_until(&self, what: &str, holds: impl Fn() -> bool) {
        let deadline = sys::now() + timeout_for(REPORTED_WITHIN);
        while !holds() {
            assert!(sys::now() < deadline, "waited in vain for {what}\n{}", self.describe(0));
            pause(POLL_INTERVAL);
        }
    }

    /// Returns the output of `evenkeel health` at each peer, and the notifications from this number on.
    pub(super) fn describe(&self, first_notification: usize) -> String {
        let mut lines = Vec::new();
        for peer in self.peers.keys() {
            lines.push(format!(
                "{}: {:.1500}",
                peer_id(*peer),
                self.run(*peer, "health").out.trim_end()
            ));
        }
        for notification in self.notifications().iter().skip(first_notification).take(10) {
            lines.push(format!("{} {}", notification["id"], notification["text"]));
        }
        lines.join("\n")
    }
}

impl Drop for Machines {
    /// Kills the processes that have replaced those which the test has started.
    fn drop(&mut self) {
        for process in self.peers.values().filter_map(find_successor) {
            _ = kill_process(process, Signal::KILL);
        }
    }
}

fn find_successor(peer: &Peer) -> Option<Pid> {
    let response = peer.try_send("/api/v1/restart").ok()?;
    let status: Value = serde_json::from_slice(&response.body).ok()?;
    let process = status["process"].as_u64().filter(|id| *id != u64::from(peer.pid()))?;
    Pid::from_raw(process.try_into().ok()?)
}
