//! Rented machines whose peers start by flags alone. Each has a private address, and a public one with the default
//! route. The last host has no peer: it is for nodes and clients.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::binary;
use cluster_tests::network::{Host, Network};
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::wait::wait_for;
use evenkeel_core::keys::ClusterKey;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

/// Time for peers to meet and to elect a leader, also on busy cores.
pub(super) const FORMED_WITHIN: Duration = Duration::from_secs(90);
const REGIONS: [&str; 3] = ["eu", "us", "ap"];

pub(super) struct Fleet {
    pub(super) peers: BTreeMap<usize, Peer>,
    /// Further variables of the peers that start from now on.
    pub(super) variables: Vec<(&'static str, &'static str)>,
    network: Network,
    machines: usize,
    preset: &'static str,
    folder: TempDir,
}

pub(super) fn id_of(machine: usize) -> String {
    format!("lb-{machine}")
}

impl Fleet {
    pub(super) fn new(machines: u8, preset: &'static str) -> Self {
        // Processes in a namespace have no access to the network, which cargo may need.
        binary::evenkeel();
        let network = Network::of(machines + 1);
        for machine in 0..usize::from(machines) {
            let host = network.host(machine);
            // Otherwise, counters would take a batch of packets for one packet.
            host.ip("link set wire gso_max_segs 1");
            host.ip(&format!("address add 198.18.0.{}/24 dev wire", machine + 1));
            host.ip("route add default via 198.18.0.254");
        }

        let folder = tempfile::tempdir().expect("can create a folder");
        let key = ClusterKey::generate().expect("can generate a key").to_text();
        fs::write(folder.path().join("cluster.key"), key.as_bytes()).expect("can write the key");
        Self {
            peers: BTreeMap::new(),
            variables: vec![("EVENKEEL_PEER_WORKERS", "1"), ("EVENKEEL_PEER_ANNOUNCE", "0s")],
            network,
            machines: machines.into(),
            preset,
            folder,
        }
    }

    pub(super) fn host(&self, machine: usize) -> &Host {
        self.network.host(machine)
    }

    pub(super) fn clients(&self) -> &Host {
        self.network.host(self.machines)
    }

    pub(super) fn address(&self, machine: usize, port: u16) -> SocketAddr {
        SocketAddr::new(self.host(machine).address(), port)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts the peer of a machine, with the private addresses of these machines as its seeds.
    pub(super) fn start(&mut self, machine: usize, seeds: &[usize]) {
        self.start_as(machine, &id_of(machine), seeds);
    }

    /// Like [`Fleet::start`], with any id.
    pub(super) fn start_as(&mut self, machine: usize, id: &str, seeds: &[usize]) {
        let seeds: Vec<String> = seeds
            .iter()
            .map(|seed| self.host(*seed).address().to_string())
            .collect();
        let mut spawn = self
            .host(machine)
            .spawn(id_of(machine), &binary::evenkeel(), Signal::KILL)
            .args([
                "run",
                "--id",
                id,
                "--region",
                REGIONS[machine % 3],
                "--preset",
                self.preset,
            ])
            .args([
                "--listen",
                "0.0.0.0:80",
                "--cluster-listen",
                "0.0.0.0:7940",
                "--seeds",
                &seeds.join(","),
            ])
            .arg("--key-file")
            .arg(self.path("cluster.key"))
            .arg("--data-dir")
            .arg(self.path(&id_of(machine)));
        for (name, value) in &self.variables {
            spawn = spawn.env(name, value);
        }
        let process = spawn.start(tempfile::tempdir().expect("can create a folder"));
        self.peers.insert(machine, Peer::await_ready_of(process));
    }

    #[track_caller]
    pub(super) fn json(&self, machine: usize, path: &str) -> Value {
        self.host(machine).within(|| self.peers[&machine].json(path))
    }

    /// Returns the items of a list of the API.
    #[track_caller]
    pub(super) fn items(&self, machine: usize, path: &str) -> Vec<Value> {
        self.json(machine, path)["items"].as_array().expect("a list").clone()
    }

    /// Runs a command on a machine without any option for the connection, and returns all that it has printed.
    pub(super) fn run(&self, machine: usize, arguments: &[&str]) -> Result<String, String> {
        let output = self.host(machine).within(|| evenkeel(arguments, &[]));
        let printed = output.out + &output.err;
        if output.status.success() {
            Ok(printed)
        } else {
            Err(printed)
        }
    }

    #[track_caller]
    pub(super) fn apply(&self, machine: usize, catalog: &str) {
        let file = self.path("catalog.toml");
        fs::write(&file, catalog).expect("can write the catalog");
        let file = file.to_str().expect("the path is UTF-8");
        self.run(machine, &["apply", "--yes", file])
            .expect("the catalog is applied");
    }

    /// Returns the state in which one peer sees another.
    pub(super) fn state_at(&self, by: usize, of: usize) -> Option<String> {
        let peers = self.items(by, "/api/v1/peers?limit=200");
        let row = peers.iter().find(|row| row["id"] == id_of(of))?;
        row["state"].as_str().map(str::to_owned)
    }

    /// Waits until all peers know the same leader and have a catalog. Returns its machine, and the time that took.
    #[track_caller]
    pub(super) fn wait_for_leader(&self) -> (usize, Duration) {
        wait_for("one leader at all peers", FORMED_WITHIN, || {
            let leader_at = |machine: &usize| {
                let status = self.json(*machine, "/api/v1/leader");
                status["committed_revision"].as_u64()?;
                status["leader"]["id"].as_str()?.strip_prefix("lb-")?.parse().ok()
            };
            let leader: usize = leader_at(self.peers.keys().next()?)?;
            let is_known = self.peers.keys().all(|machine| leader_at(machine) == Some(leader));
            (is_known && self.peers.contains_key(&leader)).then_some(leader)
        })
    }
}
