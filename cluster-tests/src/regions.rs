//! Three distant regions with the same private range, each with two peers and two nodes.
//!
//! The round trips are 40 ms between `eu` and `us`, 80 ms between `eu` and `ap`, and 150 ms between `us` and `ap`.
//! A region is a router with a bridge, and a host for each peer. Its nodes are on the router, at `10.99.0.11` and
//! `10.99.0.12`. Peer N of region R has `10.99.0.N`, and `198.18.R.N` unless it is behind NAT. The routers are
//! connected only to `apps/distance.py`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use evenkeel_core::keys::ClusterKey;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::network::{Isolation, Namespace};
use crate::node::TestNode;
use crate::peer::{CommandOutput, Peer, evenkeel};
use crate::process::Process;
use crate::process::Spawn;
use crate::wait::wait_for;
use crate::{binary, need, python};

/// The names of the regions.
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];
/// The address of the listener `web` on the host of each peer.
pub const WEB: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 8_000);
/// The text whose appearance between the regions [`Regions::has_shown_secret`] reports.
pub const SECRET: &str = "session=secret";
/// The pool `web` with all nodes.
pub const POOL: &str = r#"
[[pool]]
name = "web"
health = { type = "http", path = "/health", interval = "1s" }
nodes = { eu = ["10.99.0.11:9000", "10.99.0.12:9000"], us = ["10.99.0.11:9000", "10.99.0.12:9000"], ap = ["10.99.0.11:9000", "10.99.0.12:9000"] }
"#;
/// Time for a cluster to form.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The network of the regions, with the processes in it.
#[derive(Debug)]
pub struct Regions {
    /// The addresses that peers advertise instead of their own.
    pub advertised: BTreeMap<&'static str, &'static str>,
    peers: BTreeMap<String, Peer>,
    /// The nodes by their names, such as `eu-n1`. A node that is removed refuses connections.
    pub nodes: BTreeMap<String, TestNode>,
    /// The processes that have replaced others in restarts.
    successors: Vec<u64>,
    distance: Process,
    /// The routers by the names of their regions, and the hosts by those of their peers.
    hosts: BTreeMap<String, Namespace>,
    folder: TempDir,
}

impl Regions {
    /// Creates the network and starts the nodes. `loss`: the share of packets that are lost between the regions.
    pub fn new(loss: f64) -> Self {
        need::root();
        for program in ["ip", "nft", "nsenter", "unshare"] {
            need::program(program);
        }
        // Processes in a namespace have no access to the network, which cargo may need.
        binary::evenkeel();
        let namespace = || Namespace::new().expect("can create a network namespace");
        let between = namespace();
        let distance = {
            let _there = between.visit();
            python::start(
                "distance.py",
                [&loss.to_string(), SECRET, "1-2=40", "1-3=80", "2-3=150"],
            )
        };
        let (mut hosts, mut nodes) = (BTreeMap::new(), BTreeMap::new());
        for (region, r) in REGIONS.into_iter().zip(1..) {
            let router = namespace();
            ip(&between, &format!("link set wan{r} netns {}", router.pid()));
            let addresses = [
                format!("198.18.{r}.254"),
                "10.99.0.254".into(),
                "10.99.0.11".into(),
                "10.99.0.12".into(),
            ];
            let addresses = addresses
                .map(|address| format!("address add {address}/24 dev lan\n"))
                .concat();
            // Without an address of its own, a bridge has the lowest one of its ports. Unplugging that port would then
            // disconnect the other host too, until its ARP entries have expired.
            ip(
                &router,
                &format!("link add name lan address 02:00:00:00:00:0{r} type bridge"),
            );
            ip(&router, &format!("link set lo up\n{addresses}link set lan up"));
            ip(
                &router,
                &format!("link set wan{r} txqueuelen 5000 up\nroute add default dev wan{r}"),
            );
            router
                .within(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
                .expect("the router can forward");
            for n in 1..=2 {
                let (id, host) = (format!("{region}-{n}"), namespace());
                ip(
                    &router,
                    &format!("link add name {id} type veth peer name wire netns {}", host.pid()),
                );
                ip(&router, &format!("link set {id} master lan up"));
                ip(
                    &host,
                    &format!("address add 10.99.0.{n}/24 dev wire\naddress add 198.18.{r}.{n}/24 dev wire"),
                );
                ip(
                    &host,
                    &format!("link set lo up\nlink set wire up\nroute add default via 198.18.{r}.254"),
                );
                hosts.insert(id, host);
                let name = format!("{region}-n{n}");
                let node = router.within(|| TestNode::start_at(&name, ([10, 99, 0, 10 + n], 9_000).into()));
                nodes.insert(name, node);
            }
            hosts.insert(region.to_owned(), router);
        }
        // Use memory instead of a disk if possible, so that slow disks do not affect measured times.
        let folder = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .expect("can create a folder");
        let key = ClusterKey::generate().expect("can generate a cluster key").to_text();
        std::fs::write(folder.path().join("cluster.key"), key.as_bytes()).expect("can write to the temporary folder");
        Self {
            advertised: BTreeMap::new(),
            peers: BTreeMap::new(),
            nodes,
            successors: Vec::new(),
            distance,
            hosts,
            folder,
        }
    }

    /// Takes the public addresses from the peers of a region. Their packets get that of the router.
    pub fn put_behind_nat(&self, region: &str) {
        for id in [1, 2].map(|n| format!("{region}-{n}")) {
            ip(
                &self.hosts[&id],
                "address flush dev wire to 198.18.0.0/16\nroute replace default via 10.99.0.254",
            );
        }
        let chain = "type nat hook postrouting priority 100; oifname \"wan*\" masquerade random;";
        let rules = format!("table ip nat {{\nchain out {{ {chain} }}\n}}\n");
        self.hosts[region]
            .run("nft", &["-f", "-"], &rules)
            .expect("the router accepts the rules");
    }

    /// Makes the NAT of a region forget all of its mappings, as the kernel does with those of a device that goes down.
    pub fn forget_mappings(&self, region: &str) {
        let device = format!("wan{}", number_of(region));
        ip(
            &self.hosts[region],
            &format!("link set {device} down\nlink set {device} up\nroute add default dev {device}"),
        );
    }

    /// Makes a host drop the packets that its peer or its service sends from or to a port for traffic.
    pub fn block_sent_traffic(&self, id: &str) {
        let rules = "table ip filter {\nchain out {\ntype filter hook output priority 0\n\
            udp sport { 7941, 7951 } drop\nudp dport { 7941, 7951 } drop\n}\n}\n";
        self.hosts[id]
            .run("nft", &["-f", "-"], rules)
            .expect("the host accepts the rules");
    }

    /// Disconnects the host of a peer, or connects it again.
    pub fn set_plugged(&self, id: &str, is_plugged: bool) {
        ip(
            &self.hosts[&id[..2]],
            &format!("link set {id} {}", if is_plugged { "master lan" } else { "nomaster" }),
        );
    }

    /// Starts peers, and waits for their first leader. The first three are the electors. The function `settings` returns
    /// the further lines of `[peer]` for a peer, and the sections that follow, with the catalog.
    pub fn start(&mut self, ids: &[&str], settings: impl Fn(&str) -> String) {
        let electors = &ids[..ids.len().min(3)];
        let seeds: Vec<String> = electors
            .iter()
            .map(|id| format!("198.18.{}.{}:7940", number_of(id), &id[3..]))
            .collect();
        for id in ids {
            let (region, data, key) = (
                &id[..2],
                self.folder.path().join(id),
                self.folder.path().join("cluster.key"),
            );
            let advertise = self
                .advertised
                .get(*id)
                .map(|ip| format!("advertise = {ip:?}\n"))
                .unwrap_or_default();
            let toml = format!(
                r#"[api]
listen = "127.0.0.1:8080"
[cluster]
listen = "0.0.0.0:7940"
seeds = {seeds:?}
electors = {electors:?}
preset = "wan"
key_file = {key:?}
{advertise}[peer]
id = {id:?}
region = {region:?}
data_dir = {data:?}
{}"#,
                settings(id)
            );
            let _there = self.visit(id);
            self.peers.insert((*id).to_owned(), Peer::start_file(&toml, &[]));
        }
        let has_leader = |id: &&str| self.json(id, "/api/v1/leader")["leader"].is_object();
        wait_for("a leader", START_TIMEOUT, || ids.iter().all(has_leader).then_some(()));
    }

    /// Returns the file with the cluster key.
    pub fn key_file(&self) -> PathBuf {
        self.folder.path().join("cluster.key")
    }

    /// Gives a host another address, at which the host `from` in its region reaches it.
    pub fn add_address(&self, host: &str, from: &str, address: &str) {
        ip(&self.hosts[host], &format!("address add {address}/32 dev wire"));
        ip(&self.hosts[from], &format!("route add {address}/32 dev wire"));
    }

    /// Starts `test-service` on a host, at port 8100 of its private address. Its seed is the peer `eu-1`.
    pub fn start_service(&self, host: &str, id: &str, pool: &str) -> Process {
        let (region, key) = (&host[..2], self.key_file());
        let cluster = format!("listen = '0.0.0.0:7950', seeds = ['198.18.1.1:7940'], key_file = {key:?}");
        let settings = format!("peer.region = {region:?}\ncluster = {{ {cluster} }}");
        let spawn = Spawn::new(id, &binary::test_service(), Signal::KILL);
        let _there = self.visit(host);
        let spawn = spawn.args([id, pool, &format!("10.99.0.{}:8100", &host[3..]), &settings]);
        spawn.start(tempfile::tempdir().expect("can create a temporary folder"))
    }

    /// Waits until a peer can use this number of nodes.
    #[track_caller]
    pub fn wait_for_nodes(&self, id: &str, count: usize) {
        wait_for(&format!("{count} usable nodes at {id}"), START_TIMEOUT, || {
            let nodes = self.json(id, "/api/v1/nodes");
            let is_usable = |node: &&Value| node["state"]["verdict"] == "up" && node["state"]["local"] == "admitted";
            (nodes["items"].as_array()?.iter().filter(is_usable).count() == count).then_some(())
        });
    }

    /// Returns the peers through which a peer has paths that are not silent, with the number of connections on them.
    pub fn paths(&self, id: &str) -> BTreeMap<String, u64> {
        let peers = self.json(id, "/api/v1/peers");
        let mut found = BTreeMap::new();
        for peer in peers["items"].as_array().into_iter().flatten() {
            for path in peer["paths"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|path| path["direction"] == "out" && path["silent_ms"].is_null())
            {
                let id = peer["id"].as_str().unwrap_or_default().to_owned();
                *found.entry(id).or_default() += path["connections"].as_u64().unwrap_or_default();
            }
        }
        found
    }

    /// Moves the calling thread to the host of a peer, or to the router of a region, until the result is dropped.
    pub fn visit(&self, host: &str) -> Isolation {
        self.hosts[host].visit()
    }

    /// Returns a peer.
    pub fn peer(&mut self, id: &str) -> &mut Peer {
        self.peers.get_mut(id).expect("the peer was started")
    }

    /// Sends `GET path` to the API of a peer and returns the JSON response.
    #[track_caller]
    pub fn json(&self, id: &str, path: &str) -> Value {
        let _there = self.visit(id);
        self.peers[id].json(path)
    }

    /// Runs a command on the host of a peer.
    pub fn command(&self, id: &str, arguments: &str) -> CommandOutput {
        let _there = self.visit(id);
        evenkeel(&arguments.split(' ').collect::<Vec<_>>(), &[])
    }

    /// Replaces the process of a peer by a new one.
    #[track_caller]
    pub fn restart(&mut self, id: &str) {
        let output = self.command(id, "restart");
        self.successors
            .extend(self.json(id, "/api/v1/restart")["process"].as_u64());
        assert!(output.status.success(), "{output:?}");
    }

    /// Returns true if a packet between the regions has contained [`SECRET`].
    pub fn has_shown_secret(&self) -> bool {
        self.distance.log().contains("readable")
    }
}

impl Drop for Regions {
    fn drop(&mut self) {
        // Only the last process of a peer still has its id for certain, and each earlier one ends by itself.
        for (id, peer) in &self.peers {
            let _there = self.visit(id);
            let status = peer
                .try_send("/api/v1/restart")
                .ok()
                .filter(|_| !self.successors.is_empty());
            let process = status.and_then(|of| serde_json::from_slice::<Value>(&of.body).ok()?["process"].as_u64());
            let process = process.filter(|process| self.successors.contains(process));
            let _ = process
                .and_then(|id| Pid::from_raw(id.try_into().ok()?))
                .map(|id| kill_process(id, Signal::KILL));
        }
    }
}

/// Returns the number of the region of a peer.
fn number_of(id: &str) -> usize {
    1 + REGIONS
        .iter()
        .position(|region| id.starts_with(region))
        .expect("the id begins with its region")
}

/// Runs these lines of `ip` in a namespace.
#[track_caller]
pub(crate) fn ip(namespace: &Namespace, lines: &str) {
    namespace
        .run("ip", &["-batch", "-"], &format!("{lines}\n"))
        .unwrap_or_else(|error| panic!("{lines}: {error}"));
}
