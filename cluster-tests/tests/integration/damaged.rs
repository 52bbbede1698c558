//! Disks that lose, corrupt or reject the files of a peer: the peer starts, serves traffic, reports the fault, never
//! votes twice in a term, and votes again when that is safe.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use cluster_tests::api::Request;
use cluster_tests::cluster::{Cluster, Shape};
use cluster_tests::disk::Disk;
use cluster_tests::raw::get_once;
use cluster_tests::report;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_for};
use evenkeel_cluster::election::{Ballot, Vote};
use evenkeel_core::model::{PeerId, Term};
use serde_json::{Value, json};

fn start_cluster() -> Cluster {
    Cluster::start(Shape {
        peers: 3,
        nodes: 1,
        preset: "lan",
        health: None,
    })
}

fn election_folder(cluster: &Cluster, peer: usize) -> PathBuf {
    cluster.memory(peer).join("election")
}

/// Lists the files in which a peer stores accepted values.
fn value_files(cluster: &Cluster, peer: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(election_folder(cluster, peer)).expect("the election folder can be read");
    let paths = entries.map(|entry| entry.expect("the entry can be read").path());
    paths
        .filter(|path| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with("value-"))
        })
        .collect()
}

/// The votes found on the disks of peers, by peer and term.
#[derive(Default)]
struct SeenVotes(BTreeMap<(usize, Term), PeerId>);

impl SeenVotes {
    /// Reads the ballot of a peer and checks that its vote in a term has not changed.
    #[track_caller]
    fn check(&mut self, peer: usize, ballot: &Path) {
        let Ok(Ok(ballot)) = fs::read(ballot).map(|bytes| Ballot::decode(&bytes)) else {
            return;
        };
        if let Vote::For(candidate) = ballot.vote {
            let first = self.0.entry((peer, ballot.term)).or_insert_with(|| candidate.clone());
            assert_eq!(
                *first,
                candidate,
                "a second vote of p{} in term {}",
                peer + 1,
                ballot.term
            );
        }
    }
}

/// Runs `scenario` while another thread checks the ballots of all peers.
fn with_vote_checks(cluster: &mut Cluster, scenario: impl FnOnce(&mut Cluster)) {
    let ballots: Vec<PathBuf> = (0..3)
        .map(|peer| election_folder(cluster, peer).join("ballot"))
        .collect();
    let is_done = AtomicBool::new(false);
    let votes_seen = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let mut votes = SeenVotes::default();
            while !is_done.load(SeqCst) {
                ballots
                    .iter()
                    .enumerate()
                    .for_each(|(peer, ballot)| votes.check(peer, ballot));
                pause(Duration::from_millis(1));
            }
            votes.0.len()
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| scenario(cluster)));
        is_done.store(true, SeqCst);
        let votes_seen = watcher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        votes_seen
    });
    report::figure("votes seen on disks, none of them twice in a term", votes_seen);
    assert!(votes_seen > 0, "no vote was found on any disk");
}

#[track_caller]
fn assert_serves(cluster: &Cluster, peer: usize) {
    let listener = cluster.traffic(peer);
    let response = cluster.client().within(|| get_once(listener, "/"));
    assert_eq!(
        response.map(|response| response.status),
        Some(200),
        "through {}",
        cluster.id(peer)
    );
}

/// Kills the leader and restarts it, so that every peer has to vote.
fn force_election(cluster: &mut Cluster) {
    let ((leader, _), _) = cluster.wait_for_leader(&cluster.running());
    cluster.kill_peer(leader);
    let left = cluster.running();
    cluster.wait_for_leader(&left);
    cluster.restart_peer(leader);
    cluster.wait_for_leader(&[0, 1, 2]);
}

/// Adds a region to the catalog. If the outcome is unknown, sends the request again with the same key, as the API
/// advises: the change is then made only once.
#[track_caller]
fn write_region(cluster: &Cluster, peer: usize, name: &str) -> Value {
    let path = format!("/api/v1/regions/{name}");
    let mut request = Request::write("PUT", &path, json!({}));
    let written = wait_for("the region to be written", WAIT_TIMEOUT, || {
        let response = cluster.send(peer, &request);
        if let Some(key) = response.json["error"]["idempotency_key"].as_str() {
            request.fields = vec![format!("Idempotency-Key: {key}")];
            return None;
        }
        // Without a key, nothing was changed: there is no leader at the moment.
        if response.status == 503 {
            return None;
        }
        assert_eq!(response.status, 201, "{}", response.json);
        Some(response.json)
    });
    written.0
}

/// Waits until all peers use the catalog revision in `written`.
fn wait_for_revision(cluster: &Cluster, written: &Value) {
    wait_for("all peers to use the new catalog", WAIT_TIMEOUT, || {
        (0..3)
            .all(|peer| cluster.json(peer, "/api/v1/catalog")["revision"] == written["revision"])
            .then_some(())
    });
}

fn warnings(cluster: &Cluster, peer: usize) -> String {
    cluster.json(peer, "/api/v1/leader")["warnings"].to_string()
}

type Damage = fn(&Path);

const DAMAGES: [(&str, Damage); 4] = [
    ("cut off", |path| {
        let bytes = fs::read(path).expect("the file can be read");
        fs::write(path, &bytes[..bytes.len() / 2]).expect("the file can be written");
    }),
    ("flipped", |path| {
        let mut bytes = fs::read(path).expect("the file can be read");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0x10;
        fs::write(path, bytes).expect("the file can be written");
    }),
    ("emptied", |path| fs::write(path, b"").expect("the file can be written")),
    ("removed", |path| {
        fs::remove_file(path).expect("the file can be removed");
    }),
];

#[test]
#[ignore = "system: needs root"]
fn a_peer_with_damaged_election_files_serves_and_votes_again() {
    let mut cluster = start_cluster();
    with_vote_checks(&mut cluster, |cluster| {
        for (index, (damage_name, damage)) in DAMAGES.into_iter().enumerate() {
            for damages_ballot in [true, false] {
                let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
                let victim = (leader + 1 + index % 2) % 3;
                cluster.kill_peer(victim);
                let written = write_region(cluster, leader, &format!("while-down-{index}-{damages_ballot}"));
                if damages_ballot {
                    damage(&election_folder(cluster, victim).join("ballot"));
                } else {
                    value_files(cluster, victim).iter().for_each(|value| damage(value));
                }
                cluster.restart_peer(victim);
                assert_serves(cluster, victim);
                // A missing ballot causes no warning, because a new peer has none either.
                let file_name = if damages_ballot { "ballot" } else { "value-" };
                if damage_name != "removed" || !damages_ballot {
                    // On a busy machine, the peer may have recovered before this request.
                    let warnings = warnings(cluster, victim) + &cluster.log(victim);
                    assert!(
                        warnings.contains("damaged") && warnings.contains(file_name),
                        "{damage_name}: {warnings}"
                    );
                }
                wait_for_revision(cluster, &written);
                // The next majority needs the damaged peer, so it has to vote again.
                force_election(cluster);
            }
            report::figure("recovered from files that were", damage_name);
        }
    });
}

#[test]
#[ignore = "system: needs root"]
fn forgetting_electors_that_lost_their_disks_restores_a_leader() {
    let mut cluster = start_cluster();
    with_vote_checks(&mut cluster, |cluster| {
        let written = write_region(cluster, 0, "kept");
        wait_for_revision(cluster, &written);
        for victim in [1, 2] {
            cluster.kill_peer(victim);
        }
        for victim in [1, 2] {
            fs::remove_dir_all(election_folder(cluster, victim)).expect("the folder can be removed");
            cluster.restart_peer(victim);
        }
        for peer in 0..3 {
            assert_serves(cluster, peer);
        }
        wait_for("the peer that kept its disk to stop leading", WAIT_TIMEOUT, || {
            cluster.leader_at(0).is_none().then_some(())
        });
        let remedy = "2 of 3 electors lost the record of votes (p2, p3). Run `evenkeel electors forget p3` on p1.";
        for peer in 0..3 {
            wait_for("each peer to name the remedy", WAIT_TIMEOUT, || {
                let waits_for = cluster.json(peer, "/api/v1/leader")["waits_for"].clone();
                waits_for
                    .as_str()
                    .is_some_and(|reason| reason.contains(remedy))
                    .then_some(())
            });
        }
        let request = Request {
            method: "DELETE",
            path: "/api/v1/electors/p3?forget=true",
            fields: Vec::new(),
            body: None,
        };
        let response = cluster.send(0, &request);
        assert_eq!(
            (response.status, &response.json["here_alone"]),
            (200, &json!(true)),
            "{}",
            response.json
        );
        cluster.wait_for_leader(&[0, 1, 2]);
        let response = cluster.send(0, &request);
        assert_eq!(response.status, 409, "there is a leader: {}", response.json);
        wait_for("the peer to be an elector again", WAIT_TIMEOUT, || {
            let request = Request::write("POST", "/api/v1/electors", json!({ "id": "p3" }));
            (cluster.send(0, &request).status == 201).then_some(())
        });
        let written_after = write_region(cluster, 2, "after");
        wait_for_revision(cluster, &written_after);
        assert!(
            cluster.json(1, "/api/v1/catalog").to_string().contains("kept"),
            "committed changes are kept"
        );
    });
}

#[test]
#[ignore = "system: needs root"]
fn a_peer_with_a_full_or_read_only_disk_serves_and_recovers() {
    let mut cluster = start_cluster();
    with_vote_checks(&mut cluster, |cluster| {
        let ((leader, _), _) = cluster.wait_for_leader(&[0, 1, 2]);
        let victim = (leader + 1) % 3;
        cluster.kill_peer(victim);
        let disk = Disk::mount(&cluster.memory(victim), 256);
        // The kernel refuses a read-only remount while the history has a file open, so the history gets no folder.
        fs::write(cluster.memory(victim).join("history"), "").unwrap();
        for disk_state in ["full", "read-only", "full from its start"] {
            match disk_state {
                "full" => {
                    cluster.restart_peer(victim);
                    wait_for_revision(cluster, &write_region(cluster, leader, "before"));
                    disk.fill();
                }
                "read-only" => disk.remount("ro"),
                _ => {
                    cluster.kill_peer(victim);
                    disk.fill();
                    cluster.restart_peer(victim);
                }
            }
            let written = write_region(cluster, leader, &format!("while-{}", disk_state.replace(' ', "-")));
            assert_serves(cluster, victim);
            wait_for("a warning that the disk fails", WAIT_TIMEOUT, || {
                warnings(cluster, victim)
                    .contains("cannot write to its disk")
                    .then_some(())
            });
            let reasons = cluster.json(victim, "/api/health")["reasons"].to_string();
            assert!(reasons.contains("disk_failing"), "{reasons}");
            match disk_state {
                "read-only" => disk.remount("rw"),
                _ => disk.empty(),
            }
            wait_for_revision(cluster, &written);
            wait_for("the warning to disappear", WAIT_TIMEOUT, || {
                (!warnings(cluster, victim).contains("does not vote")).then_some(())
            });
            force_election(cluster);
            report::figure("recovered from a disk that was", disk_state);
        }
        cluster.kill_peer(victim);
        drop(disk);
    });
}
