//! The settings of simulated peers.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use evenkeel::config::{self, Settings, SettingsSources};
use evenkeel::model::PeerId;
use evenkeel_cluster::gossip::Seed;
use evenkeel_cluster::link::{AuthorityFiles, TrustSource};

use super::machine::Machine;
use super::nodes;

/// Number of peers that are the seeds of all peers.
pub(super) const SEEDS: usize = 3;
/// Number of workers of each peer. The default would make the trace depend on the machine.
const WORKERS: usize = 2;
/// The port of the HTTP listener of a peer that has one.
pub(super) const HTTP_PORT: u16 = 80;

/// The settings in which simulations differ.
#[derive(Clone, Debug, Default)]
pub(super) struct Setup {
    pub(super) peers: usize,
    /// Further keys of `[peer]`.
    pub(super) peer: String,
    /// Further keys of `[cluster]`.
    pub(super) cluster: String,
    /// The sections of all peers. `LIST_FILE` stands for the path of the list on each machine.
    pub(super) common: String,
    /// The sections that a witness lacks.
    pub(super) serving: String,
    /// The sections that only one peer has. `WEB_ROOT` stands for the path of a folder on its machine.
    pub(super) own: BTreeMap<usize, String>,
    pub(super) witness: Option<usize>,
    /// The region of each peer.
    pub(super) regions: Vec<&'static str>,
    /// True if the peers have the preset `wan`, and not `lan`.
    pub(super) is_wan: bool,
    /// True if the peers have a cluster key. Without one, they cannot open trunks.
    pub(super) has_cluster_key: bool,
    /// The peers whose settings have no `[cluster]` at their next start.
    pub(super) alone: Vec<usize>,
    /// The seeds of the peers that do not have the usual ones.
    pub(super) seeds: BTreeMap<usize, Vec<SocketAddr>>,
    /// The machines whose peer has the id of another one, each with the number of that.
    pub(super) borrowed_ids: BTreeMap<usize, usize>,
    /// The peers that programs embed without a data folder, each with the id for its next start.
    pub(super) transient: BTreeMap<usize, PeerId>,
}

impl Setup {
    /// Returns the settings of peers that only check the nodes, which are in one pool.
    pub(super) fn with_nodes(peers: usize, nodes: usize) -> Self {
        Self {
            peers,
            common: pool_with_nodes("web", 0..nodes),
            ..Self::default()
        }
    }

    pub(super) fn settings(&self, peer: usize, machine: &Machine) -> Settings {
        let ordinary_id = || peer_id(self.borrowed_ids.get(&peer).copied().unwrap_or(peer));
        let id = self.transient.get(&peer).cloned().unwrap_or_else(ordinary_id);
        let folder = machine.data_folder();
        let common = self.common.replace("LIST_FILE", &format!("{:?}", machine.list_file()));
        let serving = if self.witness == Some(peer) { "" } else { &self.serving };
        let own = self.own.get(&peer).map_or("", String::as_str);
        let own = own.replace("WEB_ROOT", &format!("{:?}", machine.web_root()));
        let region = self.regions.get(peer).unwrap_or(&"default");
        let preset = if self.is_wan { "wan" } else { "lan" };
        let text = format!(
            r#"
            [peer]
            id = "{id}"
            data_dir = {folder:?}
            announce = "0s"
            region = "{region}"
            workers = {WORKERS}
            {}

            [cluster]
            listen = "127.0.0.1:7940"
            preset = "{preset}"
            {}
            {common}
            {serving}
            {own}
            "#,
            self.peer, self.cluster
        );
        let loaded = config::load_text(&text, &SettingsSources::default());
        let mut settings = loaded.unwrap_or_else(|error| panic!("{error}")).settings;
        (settings.peer.history, settings.peer.drivers) = Default::default();
        if self.transient.contains_key(&peer) {
            settings.peer.data_dir = PathBuf::new();
        }
        // Other addresses than loopback would need files with keys, which the simulated links do not use.
        let cluster = settings.peer.cluster.as_mut().expect("the settings have a cluster");
        (cluster.listen, cluster.advertise) = (peer_address(peer), None);
        let usual_seeds = || (0..self.peers.min(SEEDS)).map(peer_address).collect();
        let seeds = self.seeds.get(&peer).cloned().unwrap_or_else(usual_seeds);
        cluster.seeds = seeds.into_iter().map(Seed::Address).collect();
        if !self.has_cluster_key {
            // Without a cluster key, the peers have to share the key for sessions.
            let (authorities, certificate, key) = Default::default();
            cluster.trust = TrustSource::Authority(AuthorityFiles {
                authorities,
                certificate,
                key,
            });
        }
        settings.peer.cluster.take_if(|_| self.alone.contains(&peer));
        settings
    }
}

/// Returns the section of a pool with these nodes, and with default health checks.
pub(super) fn pool_with_nodes(name: &str, numbers: impl Iterator<Item = usize>) -> String {
    let node = |number| {
        format!(
            r#"
            [[pool.node]]
            id = "{}"
            address = "{}"
            "#,
            nodes::id(number),
            nodes::address(number)
        )
    };
    format!(
        r#"[[pool]]
name = "{name}"
{}"#,
        numbers.map(node).collect::<String>()
    )
}

pub(super) fn peer_id(peer: usize) -> PeerId {
    format!("p{peer:02}").parse().expect("the name is valid")
}

/// Returns the number of the peer with this id.
pub(super) fn peer_number(id: &PeerId) -> Option<usize> {
    id.as_str().strip_prefix('p')?.parse().ok()
}

/// Returns the address of a listener of a peer.
pub(super) fn listener_address(peer: usize, port: u16) -> SocketAddr {
    SocketAddr::new(peer_address(peer).ip(), port)
}

/// Returns the address of a peer, from 10.0.0.1 on.
pub(super) fn peer_address(peer: usize) -> SocketAddr {
    SocketAddr::from((
        Ipv4Addr::new(
            10,
            0,
            0,
            u8::try_from(peer + 1).expect("a cluster has fewer than 255 peers"),
        ),
        7940,
    ))
}
