//! Starts a cluster with each peer on its own host, and nodes and clients on further hosts.
//!
//! Hosts are numbered in this order: the peers, one for each node, one for clients. All peers have the same key, seeds
//! and pool. A peer accepts traffic on port 8000 of its host, and serves its API on the loopback address of its host.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use evenkeel_core::keys::{ClusterKey, KeyRing};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::api::{Api, ApiResponse, Request};
use crate::binary;
use crate::certificates::Authority;
use crate::network::{Host, Network};
use crate::node::{self, Behavior, Command, Seen};
use crate::peer::{Peer, write_settings};
use crate::process::{Process, Spawn};
use crate::settings::{Pool, Settings};
use crate::wait::{WAIT_TIMEOUT, wait_for};

const CLUSTER_PORT: u16 = 7_940;
/// The port at which peers accept traffic.
pub const TRAFFIC_PORT: u16 = 8_000;
const NODE_PORT: u16 = 9_000;
const SPARE_PORT: u16 = 9_100;

/// The size and the common settings of a cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Number of peers.
    pub peers: u8,
    /// Number of nodes, each on its own host.
    pub nodes: u8,
    /// The cluster preset: `local`, `lan` or `wan`.
    pub preset: &'static str,
    /// The value of the pool's `health`, in TOML; `None` for the default.
    pub health: Option<&'static str>,
}

/// Optional settings of a cluster.
#[derive(Debug, Default)]
pub struct ClusterOptions {
    /// The authority that issues a certificate for each peer, instead of a cluster key.
    pub authority: Option<Authority>,
    /// Number of additional pool nodes, which run in one process on the client host and stay up.
    pub crowd: u16,
    /// Environment variables of the first peer.
    pub variables: Vec<(&'static str, OsString)>,
    /// Regions of the peers, in order; peers without an entry have the default region.
    pub peer_regions: Vec<&'static str>,
    /// Regions of the nodes, in order.
    pub node_regions: Vec<&'static str>,
    /// Additional settings of the pool.
    pub pool_lines: Vec<&'static str>,
    /// Additional settings of the listener.
    pub listener_lines: Vec<String>,
    /// True if the listener accepts IPv6 too.
    pub has_ipv6: bool,
    /// Additional settings of the nodes, in order.
    pub node_lines: Vec<&'static str>,
    /// Additional sections of the catalog.
    pub catalog: &'static str,
    /// Number of nodes outside any pool, on ports of the client host from 9100 on.
    pub spares: u16,
    /// Returns additional sections for the settings file of a peer, by its number.
    pub sections: Option<fn(usize) -> String>,
    /// Runs when the hosts and nodes exist, before the first peer starts.
    pub before_peers: Option<fn(&Cluster)>,
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    // Declared before `network`, because processes must end before their hosts are removed.
    peers: Vec<Option<Peer>>,
    nodes: Vec<Option<Process>>,
    /// Kept running as long as the cluster.
    crowd: Option<Process>,
    spares: Vec<Option<Process>>,
    shape: Shape,
    special: ClusterOptions,
    key: TempDir,
    /// Data folders of the peers, kept across restarts.
    memory: TempDir,
    network: Network,
}

impl Cluster {
    /// Starts the nodes and then all peers at once, and waits until they have formed the cluster.
    #[track_caller]
    pub fn start(shape: Shape) -> Self {
        Self::start_with_options(shape, ClusterOptions::default())
    }

    /// Starts a cluster with optional settings; see [`Self::start`].
    #[track_caller]
    pub fn start_with_options(shape: Shape, special: ClusterOptions) -> Self {
        let cluster = Self::start_unformed(shape, special);
        cluster.peers.iter().flatten().for_each(Peer::wait_for_first_commit);
        cluster
    }

    /// Starts a cluster, and waits only until each peer is ready.
    #[track_caller]
    pub fn start_unformed(shape: Shape, special: ClusterOptions) -> Self {
        // Build the programs first: processes in a namespace have no access to the network.
        binary::evenkeel();
        binary::test_node();
        let network = Network::of(shape.peers + shape.nodes + 1);
        let key = tempfile::tempdir().expect("can create a temporary folder");
        // Use memory instead of a disk if possible, so that slow disks do not affect measured times.
        let memory = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .expect("can create a temporary folder");
        let text = ClusterKey::generate().expect("can generate a cluster key").to_text();
        std::fs::write(key.path().join("cluster.key"), text.as_bytes()).expect("can write to the temporary folder");
        let mut cluster = Self {
            peers: Vec::new(),
            nodes: Vec::new(),
            crowd: None,
            spares: Vec::new(),
            shape,
            special,
            key,
            memory,
            network,
        };
        for node in 0..usize::from(cluster.shape.nodes) {
            cluster.nodes.push(None);
            cluster.start_node(node);
        }
        if let Some(more) = cluster.special.crowd.checked_sub(1) {
            let listen = SocketAddr::new(cluster.client().address(), NODE_PORT);
            cluster.crowd = Some(spawn_node(cluster.client(), "crowd", listen, more));
        }
        for spare in 0..cluster.special.spares {
            cluster.spares.push(None);
            cluster.start_spare(spare);
        }
        if let Some(prepare) = cluster.special.before_peers {
            prepare(&cluster);
        }

        let spawned: Vec<Process> = (0..usize::from(cluster.shape.peers))
            .map(|peer| cluster.spawn_peer(peer))
            .collect();
        cluster.peers = spawned
            .into_iter()
            .map(|process| Some(Peer::await_ready_of(process)))
            .collect();
        cluster
    }

    /// Returns the network, to inject faults.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the host number of a peer.
    pub fn peer_host(&self, peer: usize) -> usize {
        peer
    }

    /// Returns the host number of a node.
    pub fn node_host(&self, node: usize) -> usize {
        usize::from(self.shape.peers) + node
    }

    /// Returns the client host.
    pub fn client(&self) -> &Host {
        self.network.host(usize::from(self.shape.peers + self.shape.nodes))
    }

    /// Returns the ID of a peer.
    pub fn id(&self, peer: usize) -> String {
        format!("p{}", peer + 1)
    }

    /// Returns the address on which a peer accepts traffic.
    pub fn traffic(&self, peer: usize) -> SocketAddr {
        (self.address(peer), TRAFFIC_PORT).into()
    }

    /// Returns the address on which a peer accepts other peers.
    pub fn cluster_address(&self, peer: usize) -> SocketAddr {
        (self.address(peer), CLUSTER_PORT).into()
    }

    /// Returns the authority of the peers' certificates; panics if the cluster uses a key.
    #[track_caller]
    pub fn authority(&self) -> &Authority {
        self.special
            .authority
            .as_ref()
            .expect("the cluster was started with an authority")
    }

    fn address(&self, host: usize) -> IpAddr {
        self.network.host(host).address()
    }

    fn spawn_peer(&self, peer: usize) -> Process {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = write_settings(folder.path(), &self.toml(peer));
        let mut spawn = self
            .network
            .host(peer)
            .spawn(format!("evenkeel {}", self.id(peer)), &binary::evenkeel(), Signal::KILL)
            .arg("run")
            .arg("--config")
            .arg(file);
        for (name, value) in self.special.variables.iter().filter(|_| peer == 0) {
            spawn = spawn.env(name, value);
        }
        spawn.start(folder)
    }

    /// Returns the cluster key.
    pub fn key_ring(&self) -> KeyRing {
        let text = std::fs::read_to_string(self.key.path().join("cluster.key")).expect("can read the key file");
        KeyRing::parse(&text).expect("the key is valid")
    }

    /// Writes the cluster key or the certificates of a peer, and returns the settings that name the files.
    fn write_credentials(&self, peer: usize) -> String {
        let Some(authority) = &self.special.authority else {
            return format!("key_file = {:?}\n", self.key.path().join("cluster.key"));
        };
        let (certificate, key) = authority.issue(&certificate_names(&self.id(peer)).each_ref().map(String::as_str));
        let files = [
            ("authority_file", authority.pem()),
            ("certificate_file", certificate),
            ("certificate_key_file", key),
        ];
        let write = |(name, pem): (&str, String)| {
            let file = self.key.path().join(format!("{name}.{peer}.pem"));
            std::fs::write(&file, pem).expect("can write to the temporary folder");
            format!("{name} = {file:?}\n")
        };
        files.map(write).concat()
    }

    fn toml(&self, peer: usize) -> String {
        let nodes =
            (0..usize::from(self.shape.nodes)).map(|node| (self.address(self.node_host(node)), NODE_PORT).into());
        let extra_nodes = (0..self.special.crowd).map(|at| SocketAddr::new(self.client().address(), NODE_PORT + at));
        let mut pool = Pool::new("web")
            .line("strategy = \"round_robin\"")
            .nodes(nodes.chain(extra_nodes));
        for (node, region) in pool.nodes.iter_mut().zip(&self.special.node_regions) {
            node.lines.push(format!("region = {region:?}"));
        }
        for (node, lines) in pool.nodes.iter_mut().zip(&self.special.node_lines) {
            node.lines.push((*lines).to_owned());
        }
        pool.lines
            .extend(self.special.pool_lines.iter().map(|&line| line.to_owned()));
        if let Some(health) = self.shape.health {
            pool = pool.checked(health);
        }
        let mut settings = Settings::default()
            .peer_line(format!("id = \"{}\"", self.id(peer)))
            .with_data_folder(&self.memory.path().join(self.id(peer)))
            .serve("http", pool);
        if let Some(region) = self.special.peer_regions.get(peer) {
            settings = settings.peer_line(format!("region = {region:?}"));
        }
        let any = if self.special.has_ipv6 {
            IpAddr::from([0_u16; 8])
        } else {
            IpAddr::from([0_u8; 4])
        };
        settings.listeners[0].listen = (any, TRAFFIC_PORT).into();
        settings.listeners[0]
            .lines
            .extend(self.special.listener_lines.iter().cloned());
        let seeds: Vec<String> = (0..usize::from(self.shape.peers))
            .map(|peer| format!("\"{}:{CLUSTER_PORT}\"", self.address(peer)))
            .collect();
        format!(
            r#"{}{}{}[cluster]
listen = "{}:{CLUSTER_PORT}"
seeds = [{}]
preset = "{}"
{}"#,
            settings.evenkeel_toml(),
            self.special.catalog,
            self.special.sections.map(|section| section(peer)).unwrap_or_default(),
            self.address(peer),
            seeds.join(", "),
            self.shape.preset,
            self.write_credentials(peer),
        )
    }

    /// Returns a running peer.
    #[track_caller]
    pub fn peer(&mut self, peer: usize) -> &mut Peer {
        self.peers[peer].as_mut().expect("the peer is running")
    }

    /// Returns the log of a running peer.
    #[track_caller]
    pub fn log(&self, peer: usize) -> String {
        self.peers[peer].as_ref().expect("the peer is running").log()
    }

    /// Sends `GET path` to the API of a peer and returns the JSON response.
    #[track_caller]
    pub fn json(&self, peer: usize, path: &str) -> Value {
        let running = self.peers[peer].as_ref().expect("the peer is running");
        self.network.host(peer).within(|| running.json(path))
    }

    /// Returns the API of a running peer.
    #[track_caller]
    pub fn api(&self, peer: usize) -> Api {
        let running = self.peers[peer].as_ref().expect("the peer is running");
        Api {
            address: running.api(),
            namespace: Some(self.network.host(peer).namespace()),
        }
    }

    /// Sends a request to the API of a peer.
    #[track_caller]
    pub fn send(&self, peer: usize, request: &Request<'_>) -> ApiResponse {
        let response = self.api(peer).request(request, WAIT_TIMEOUT);
        response.unwrap_or_else(|error| panic!("{} {} at {}: {error:?}", request.method, request.path, self.id(peer)))
    }

    /// Returns the leader and its term according to this peer; `None` if it knows no leader.
    #[track_caller]
    pub fn leader_at(&self, peer: usize) -> Option<(usize, u64)> {
        let response = self.json(peer, "/api/v1/leader");
        let id = response["leader"]["id"].as_str()?;
        let leader = (0..self.peers.len()).find(|&peer| self.id(peer) == id)?;
        Some((leader, response["term"].as_u64()?))
    }

    /// Waits until all these peers, including the leader itself, agree on the leader.
    #[track_caller]
    pub fn wait_for_leader(&self, peers: &[usize]) -> ((usize, u64), Duration) {
        wait_for("all peers to agree on a leader", WAIT_TIMEOUT, || {
            let first = self.leader_at(*peers.first()?)?;
            let all = peers.iter().all(|&peer| self.leader_at(peer) == Some(first)) && peers.contains(&first.0);
            all.then_some(first)
        })
    }

    /// Returns the data folder of a peer.
    pub fn memory(&self, peer: usize) -> PathBuf {
        self.memory.path().join(self.id(peer)).join("state")
    }

    /// Starts a killed peer without waiting until it is ready.
    pub fn start_peer(&self, peer: usize) -> Process {
        self.spawn_peer(peer)
    }

    /// Waits until a peer started with [`Cluster::start_peer`] is ready.
    #[track_caller]
    pub fn await_peer(&mut self, peer: usize, process: Process) {
        self.peers[peer] = Some(Peer::await_ready_of(process));
    }

    /// Returns the running peers.
    pub fn running(&self) -> Vec<usize> {
        (0..self.peers.len())
            .filter(|&peer| self.peers[peer].is_some())
            .collect()
    }

    /// Kills a peer immediately.
    pub fn kill_peer(&mut self, peer: usize) {
        if let Some(mut running) = self.peers[peer].take() {
            running.process().kill();
        }
    }

    /// Restarts a peer and waits until it is ready.
    #[track_caller]
    pub fn restart_peer(&mut self, peer: usize) {
        self.kill_peer(peer);
        self.peers[peer] = Some(Peer::await_ready_of(self.spawn_peer(peer)));
    }

    /// Starts a node.
    #[track_caller]
    pub fn start_node(&mut self, node: usize) {
        let host = self.network.host(self.node_host(node));
        let process = spawn_node(
            host,
            &format!("web-{}", node + 1),
            SocketAddr::new(host.address(), NODE_PORT),
            0,
        );
        self.nodes[node] = Some(process);
    }

    /// Sets the behavior of a node for requests with this target; `*` applies to all targets without their own
    /// behavior.
    #[track_caller]
    pub fn set_node_behavior(&self, node: usize, target: &str, behavior: impl Into<Behavior>) {
        let process = self.nodes[node].as_ref().expect("the node is running");
        let control = node::control_of(&process.log()).expect("the node prints its control address");
        let command = Command::SetBehavior {
            target: target.to_owned(),
            behavior: behavior.into(),
        };
        self.network
            .host(self.node_host(node))
            .within(|| node::send_command(control, &command));
    }

    /// Returns the requests and connections that a node has received.
    pub fn node_record(&self, node: usize) -> Seen {
        let process = self.nodes[node].as_ref().expect("the node is running");
        let control = node::control_of(&process.log()).expect("the node prints its control address");
        let seen = self
            .network
            .host(self.node_host(node))
            .within(|| node::send_command(control, &Command::Seen));
        serde_json::from_value(seen).expect("the node returns what it received")
    }

    /// Starts a node outside any pool.
    #[track_caller]
    pub fn start_spare(&mut self, spare: u16) {
        let listen = SocketAddr::new(self.client().address(), SPARE_PORT + spare);
        let process = spawn_node(self.client(), &format!("spare-{spare}"), listen, 0);
        self.spares[usize::from(spare)] = Some(process);
    }

    /// Kills a node outside any pool immediately.
    pub fn kill_spare(&mut self, spare: u16) {
        if let Some(mut process) = self.spares[usize::from(spare)].take() {
            process.kill();
        }
    }

    /// Kills a node immediately.
    pub fn kill_node(&mut self, node: usize) {
        if let Some(mut process) = self.nodes[node].take() {
            process.kill();
        }
    }

    /// Returns how peer `by` sees peer `of`: `alive`, `suspect` or `dead`; `None` if it does not know it.
    #[track_caller]
    pub fn peer_state_at(&self, by: usize, of: usize) -> Option<String> {
        let list = self.json(by, "/api/v1/peers");
        let row = list["items"]
            .as_array()?
            .iter()
            .find(|row| row["id"] == self.id(of))?
            .clone();
        Some(row["state"].as_str()?.to_owned())
    }

    /// Returns a peer's verdict on a node, and the state from the peer's own traffic and checks: `("up", "admitted")`.
    #[track_caller]
    pub fn node_state_at(&self, by: usize, node: usize) -> (String, String) {
        let shown = self.json(by, &format!("/api/v1/nodes/web-{}", node + 1));
        let word = |word: &Value| word.as_str().unwrap_or_default().to_owned();
        (word(&shown["state"]["verdict"]), word(&shown["state"]["local"]))
    }

    /// Waits until every running peer sees all running peers as alive and all nodes as up.
    #[track_caller]
    pub fn wait_for_agreement(&self, max_wait: Duration) -> Duration {
        let running = self.running();
        let agreed = || {
            running.iter().all(|&by| {
                let list = self.json(by, "/api/v1/peers");
                let rows = list["items"].as_array().expect("the response contains a list");
                let is_alive = |id: String| rows.iter().any(|row| row["id"] == id && row["state"] == "alive");
                running.iter().all(|&of| is_alive(self.id(of)))
                    && (0..self.nodes.len()).all(|node| self.node_state_at(by, node).0 == "up")
            })
        };
        wait_for("all peers to see all peers alive and all nodes up", max_wait, || {
            agreed().then_some(())
        })
        .1
    }
}

fn spawn_node(host: &Host, name: &str, listen: SocketAddr, more: u16) -> Process {
    let spawn: Spawn = host.spawn(format!("test-node {name}"), &binary::test_node(), Signal::TERM);
    let mut process = spawn
        .args([
            "--name",
            name,
            "--listen",
            &listen.to_string(),
            "--more",
            &more.to_string(),
        ])
        .start(tempfile::tempdir().expect("can create a temporary folder"));
    process.wait_log("the control address", WAIT_TIMEOUT, |log| {
        log.contains("control ").then_some(())
    });
    process
}

/// Returns the names in the certificate of a peer.
pub fn certificate_names(id: &str) -> [String; 2] {
    [format!("{id}.peer.evenkeel"), "evenkeel.cluster.evenkeel".to_owned()]
}
