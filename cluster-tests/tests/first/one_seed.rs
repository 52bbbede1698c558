//! Clusters whose peers have flags only, and the address of the first peer as their only seed.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::process::Spawn;
use cluster_tests::raw::get_once;
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, need, network, ports};
use rustix::process::Signal;
use tempfile::TempDir;

/// The addresses and data folders of the peers `p0` to `p4`, which are in the regions `r0` to `r4`.
struct FivePeers {
    addresses: [SocketAddr; 5],
    folder: TempDir,
    /// The number of peers that are seeds.
    seeds: usize,
}

impl FivePeers {
    fn new() -> Self {
        Self {
            addresses: [(); 5].map(|()| ports::free()),
            seeds: 1,
            folder: tempfile::tempdir().expect("a temporary folder"),
        }
    }

    fn start(&self, number: usize) -> Peer {
        let seeds: Vec<String> = self.addresses[..self.seeds].iter().map(ToString::to_string).collect();
        let id = format!("p{number}");
        let data_dir = self.folder.path().join(&id);
        let spawn = Spawn::new(&id, &binary::evenkeel(), Signal::KILL)
            .args(["run", "--id", &id, "--region", &format!("r{number}")])
            .args(["--listen", "127.0.0.1:0", "--api-listen", "127.0.0.1:0"])
            .args(["--cluster-listen", &self.addresses[number].to_string()])
            .args(["--seeds", &seeds.join(",")])
            .arg("--data-dir")
            .arg(&data_dir)
            .env("EVENKEEL_CLUSTER_TRAFFIC_PORT", ports::free().port().to_string())
            // A busy machine must cause no election.
            .env("EVENKEEL_CLUSTER_ELECTION_TIMEOUT", "1s");

        let peer = Peer::await_ready_of(spawn.start(tempfile::tempdir().expect("a temporary folder")));
        wait_until("the data folder in the log", || {
            peer.log().contains(&data_dir.display().to_string())
        });
        wait_until("the catalog of the cluster", || {
            let awaits_seed = number + 1 < self.seeds;
            awaits_seed || peer.json("/api/v1/catalog")["source"] == "cluster"
        });
        peer
    }

    fn apply(&self, peer: &Peer, catalog: &str) {
        let file = self.folder.path().join("catalog.toml");
        fs::write(&file, catalog).expect("the folder is writable");
        let api = peer.api().to_string();
        let applied = evenkeel(&["apply", "--yes", &file.display().to_string(), "--api", &api], &[]);
        assert!(applied.status.success(), "{applied:?}");
    }
}

fn leader(peer: &Peer) -> Option<String> {
    peer.json("/api/v1/leader")["leader"]["id"].as_str().map(str::to_owned)
}

/// Waits until the leader has finished adding electors, and returns their ids.
fn final_electors(peer: &Peer) -> Vec<String> {
    wait_until("the leader to add electors", || {
        peer.json("/api/v1/catalog")["managed"]["target_electors"].is_null()
    });

    let status = peer.json("/api/v1/leader");
    let electors = status["electors"].as_array().expect("a list of electors");
    electors
        .iter()
        .map(|elector| elector["id"].as_str().expect("an id").to_owned())
        .collect()
}

#[test]
fn five_peers_survive_the_death_of_the_first() {
    let cluster = FivePeers::new();
    let mut first = cluster.start(0);
    let mut others = [1, 2, 3, 4].map(|number| cluster.start(number));
    for peer in &others {
        assert_eq!(final_electors(peer).len(), 3);
    }

    first.process().kill();
    wait_until("a new leader", || {
        others.iter().all(|peer| leader(peer).is_some_and(|id| id != "p0"))
    });

    // A peer finds the cluster again, although its only seed is dead.
    others[3].process().kill();
    others[3] = cluster.start(4);
    wait_until("the restarted peer to know the leader", || leader(&others[3]).is_some());

    let node = TestNode::start("app");
    let catalog = format!(
        "pool = [{{ name = 'app', nodes = ['{}'] }}]\nroute = [{{ name = 'all', then.pool = 'app' }}]",
        node.address()
    );
    cluster.apply(&others[3], &catalog);

    let first = cluster.start(0);
    for peer in others.iter().chain([&first]) {
        wait_until("a response of the node", || {
            get_once(peer.listener("web"), "/").is_some_and(|response| response.field("node") == Some("app"))
        });
    }
}

#[test]
fn two_seeds_get_a_third_elector() {
    let cluster = FivePeers {
        seeds: 2,
        ..FivePeers::new()
    };
    let peers = [0, 1, 2].map(|number| cluster.start(number));
    assert_eq!(final_electors(&peers[2]), ["p0", "p1", "p2"]);
}

#[test]
fn a_restarted_founder_adds_only_peers_outside_private_regions() {
    let cluster = FivePeers::new();
    let mut first = cluster.start(0);
    cluster.apply(
        &first,
        "region = [{ name = 'r1', private = true }, { name = 'r2', private = true }]",
    );
    first.process().kill();

    let peers = [0, 1, 2, 3, 4].map(|number| cluster.start(number));
    assert_eq!(final_electors(&peers[0]), ["p0", "p3", "p4"]);
}

#[test]
#[ignore = "system: needs root"]
fn peers_that_the_leader_cannot_dial_do_not_become_electors() {
    let _isolation = network::isolate();
    let cluster = FivePeers::new();

    // As behind NAT, p1 and p2 get packets only from the ports to which they send.
    let [p0, p1, p2, p3, p4] = cluster.addresses.map(|address| address.port());
    let rules = format!(
        "add table ip home; add chain ip home input {{ type filter hook input priority 0; }}; \
         add rule ip home input udp dport {{ {p1}, {p2} }} udp sport != {{ {p0}, {p1}, {p2}, {p3}, {p4} }} drop"
    );
    assert!(
        Command::new(need::program("nft"))
            .arg(rules)
            .status()
            .unwrap()
            .success()
    );

    let peers = [0, 1, 2, 3, 4].map(|number| cluster.start(number));
    assert_eq!(final_electors(&peers[0]), ["p0", "p3", "p4"]);
}
