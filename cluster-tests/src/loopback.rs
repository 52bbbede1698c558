//! Starts a cluster on loopback addresses. Each peer can run a different program, and no test network is needed.
//!
//! To inject network faults or use separate addresses, use [`crate::cluster::Cluster`], where each peer has a host.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use chitchat::{ChitchatMessage, Deserializable};
use evenkeel_cluster::link::{
    self, Channel, Link, LinkTiming, MessageTarget, PeerIdentity, Protocols, QuicLink, TrustSource,
};
use evenkeel_core::keys::{ClusterKey, KeyRing};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::peer::{Peer, write_settings};
use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

/// The settings that all peers of a cluster share.
#[derive(Debug)]
pub struct Loopback {
    /// The cluster address of each peer.
    addresses: Vec<SocketAddr>,
    /// The ID of each peer, and its region if it has one.
    members: Vec<(String, Option<&'static str>)>,
    /// The cluster key and the data folders of the peers, kept across restarts.
    folder: TempDir,
    /// The setting `peer.announce`.
    announce: &'static str,
    /// Further lines of the section `[peer]`.
    peer_lines: &'static str,
    preset: &'static str,
    /// The number of peers, from the first one, that are seeds.
    seeds: usize,
}

impl Loopback {
    /// Prepares a cluster with this number of peers, none of which runs yet. It has the timers for distant peers, so
    /// that a busy machine causes no election.
    pub fn new(peers: usize) -> Self {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let key = ClusterKey::generate().expect("can generate a cluster key").to_text();
        std::fs::write(folder.path().join("cluster.key"), key.as_bytes()).expect("can write to the temporary folder");
        let members = (1..=peers).map(|peer| (format!("p{peer}"), None)).collect();
        Self {
            addresses: (0..peers).map(|_| ports::free()).collect(),
            members,
            folder,
            announce: "0s",
            peer_lines: "workers = 2\n",
            preset: "wan",
            seeds: peers,
        }
    }

    /// Makes only the first peers seeds, and so electors.
    #[must_use]
    pub fn with_seeds(self, seeds: usize) -> Self {
        Self { seeds, ..self }
    }

    /// Sets the ID and the region of each peer.
    pub fn with_members(self, members: &[(&str, &'static str)]) -> Self {
        Self {
            members: members
                .iter()
                .map(|(id, region)| ((*id).to_owned(), Some(*region)))
                .collect(),
            ..self
        }
    }

    /// Sets the time for which a peer that is told to stop reports that at `/health` before it stops to accept
    /// connections.
    pub fn with_announce(self, announce: &'static str) -> Self {
        Self { announce, ..self }
    }

    /// Sets further lines of the section `[peer]`, in place of the number of workers.
    #[must_use]
    pub fn with_peer_lines(self, peer_lines: &'static str) -> Self {
        Self { peer_lines, ..self }
    }

    /// Uses the timers for peers in one network, to test how soon they notice something.
    #[must_use]
    #[track_caller]
    pub fn with_short_timers(self) -> Self {
        need::system_tier("measures time");
        Self { preset: "lan", ..self }
    }

    /// Returns the ID of a peer.
    pub fn id(&self, peer: usize) -> String {
        self.members[peer].0.clone()
    }

    /// Returns the data folder of a peer.
    pub fn data_folder(&self, peer: usize) -> PathBuf {
        self.folder.path().join(self.id(peer))
    }

    /// Returns everything that a running peer knows by gossip, as it tells it to a new peer.
    pub fn gossip_state(&self, peer: usize) -> String {
        let key = std::fs::read_to_string(self.folder.path().join("cluster.key")).expect("the key can be read");
        let [cluster, id, region] = ["evenkeel", "observer", "default"];
        let settings = link::LinkSettings {
            own: PeerIdentity {
                cluster: cluster.parse().expect("a name"),
                id: id.parse().expect("a name"),
                region: region.parse().expect("a name"),
                incarnation: 1,
            },
            listen: ports::free(),
            advertise: None,
            trust: TrustSource::Keys(KeyRing::parse(&key).expect("a key")),
            timing: LinkTiming::LAN,
            protocols: Protocols::OWN,
        };
        // The first message of chitchat: its magic number, version and type, an empty digest, and the cluster's name.
        let request = [&[0x53, 0xb0, 0, 0, 0, 0, 8, 0], cluster.as_bytes()].concat();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let (link, mut inboxes) = QuicLink::start(&settings).expect("the link starts");
            link.send(
                MessageTarget::Address(self.addresses[peer]),
                Channel::Gossip,
                request.into(),
            );
            let response = tokio::time::timeout(WAIT_TIMEOUT, inboxes.gossip.recv()).await;
            let response = response.ok().flatten().expect("the peer responds");
            format!(
                "{:?}",
                ChitchatMessage::deserialize(&mut &response.bytes[..]).expect("a message of chitchat")
            )
        })
    }

    /// Returns the settings file of a peer with these additional sections, which must not contain `[peer]` or
    /// `[cluster]`.
    pub fn toml(&self, peer: usize, sections: &str) -> String {
        let region = self.members[peer]
            .1
            .map(|region| format!("region = {region:?}\n"))
            .unwrap_or_default();
        format!(
            r#"[peer]
id = "{}"
announce = "{}"
data_dir = {:?}
{}{region}[cluster]
listen = "{}"
seeds = {:?}
preset = {:?}
key_file = {:?}
{sections}"#,
            self.id(peer),
            self.announce,
            self.data_folder(peer),
            self.peer_lines,
            self.addresses[peer],
            self.addresses
                .iter()
                .take(self.seeds)
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            self.preset,
            self.folder.path().join("cluster.key"),
        )
    }

    /// Returns the settings with which a program joins the cluster.
    pub fn settings_of_transient_peer(&self) -> String {
        let (seed, key) = (self.addresses[0], self.folder.path().join("cluster.key"));
        format!(
            r"
            [cluster]
            listen = '127.0.0.1:0'
            seeds = ['{seed}']
            preset = {:?}
            key_file = {key:?}
            ",
            self.preset
        )
    }

    /// Starts a peer from this program without waiting until it is ready, because that may require other peers.
    pub fn spawn(&self, peer: usize, program: &Path, sections: &str) -> Process {
        let (spawn, folder) = self.prepare(peer, program, sections);
        spawn.start(folder)
    }

    /// Starts a peer like [`Self::spawn`], with the socket `commands.sock` in the folder of its process.
    pub fn spawn_with_command_socket(&self, peer: usize, program: &Path, sections: &str) -> Process {
        let (spawn, folder) = self.prepare(peer, program, sections);
        spawn.env("RUNTIME_DIRECTORY", folder.path()).start(folder)
    }

    fn prepare(&self, peer: usize, program: &Path, sections: &str) -> (Spawn, TempDir) {
        let folder = tempfile::tempdir().expect("can create a temporary folder");
        let file = write_settings(folder.path(), &self.toml(peer, sections));
        let spawn = Spawn::new(format!("evenkeel {}", self.id(peer)), program, Signal::KILL);
        (spawn.arg("run").arg("--config").arg(file), folder)
    }

    /// Starts one peer from each program, all with the same sections, and waits until they are ready.
    #[track_caller]
    pub fn start(&self, programs: &[&Path], sections: &str) -> Vec<Peer> {
        let spawned: Vec<Process> = programs
            .iter()
            .enumerate()
            .map(|(peer, program)| self.spawn(peer, program, sections))
            .collect();
        spawned.into_iter().map(Peer::await_ready_of).collect()
    }
}
