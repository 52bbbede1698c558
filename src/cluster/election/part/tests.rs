use std::time::Duration;

use evenkeel_core::model::{Member, Preset, RegionName, Revision};
use tempfile::TempDir;

use super::*;
use crate::catalog::AppliedCatalog;
use crate::election::ballot::{Ballot, samples};
use crate::election::completed_writes::ClusterValue;
use crate::election::event::{Leadership, ProposalError};
use crate::state::{State, StateCell};
use crate::supervise::{ChildStatusBoard, Supervisor};

struct Peer {
    requests: mpsc::Sender<ElectionRequest>,
    state: StateCell,
    supervisor: Supervisor,
}

/// Starts a cluster of one peer, with its files in this folder.
async fn start(folder: &TempDir) -> Peer {
    start_with_id(folder, "ams").await
}

async fn start_with_id(folder: &TempDir, id: &str) -> Peer {
    let own = Member {
        id: id.parse().unwrap(),
        region: RegionName::default(),
    };
    let (context, _) = PeerContext::new(own, AppliedCatalog::default());
    let store = Arc::new(ElectionStore::new(folder.path().to_path_buf()));
    let (requests, child) = election_child(
        &context,
        ElectionTiming::from_preset(Preset::Local),
        store,
        mpsc::channel(1).1,
    );
    let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
        .await
        .unwrap();
    supervisor.add(child).await.unwrap();
    Peer {
        requests,
        state: context.state,
        supervisor,
    }
}

impl Peer {
    async fn wait_until_leader(&self, first: bool) {
        let is_leader = |status: &Arc<ElectionStatus>| {
            matches!(status.leadership, Leadership::Own { first: is_first, .. } if is_first == first)
                && (first || status.takes_changes)
        };
        self.wait_for_status(is_leader).await;
    }

    async fn propose(&self, on: u64, body: &[u8]) -> Result<ValueHash, ElectionRequestError> {
        let bytes = ClusterValue {
            body: body.to_vec(),
            ..ClusterValue::default()
        }
        .encode()
        .unwrap();
        let (reply, response) = oneshot::channel();
        let on = Revision::new(on).unwrap();
        self.requests
            .send(ElectionRequest::Propose { on, bytes, reply })
            .await
            .unwrap();
        response.await.unwrap()
    }

    async fn committed(&self, revision: u64) -> Arc<ClusterValue> {
        let is_it = |state: &State| {
            state
                .committed
                .as_ref()
                .is_some_and(|value| value.entry.revision.get() == revision)
        };
        Arc::clone(&self.state.wait_for(is_it).await.committed.as_ref().unwrap().value)
    }

    fn status(&self) -> Arc<ElectionStatus> {
        Arc::clone(&self.state.load().election)
    }

    async fn wait_for_status(&self, holds: impl Fn(&Arc<ElectionStatus>) -> bool) {
        self.state.wait_for(|state| holds(&state.election)).await;
    }

    async fn stop(self) {
        self.supervisor.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_peer_leads_and_keeps_its_values_over_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let peer = start(&folder).await;
    peer.wait_until_leader(true).await;
    assert!(peer.status().needs_all_electors, "the cluster is new");
    peer.propose(0, b"first").await.unwrap();
    assert_eq!(peer.committed(1).await.body, b"first");
    peer.wait_until_leader(false).await;
    assert!(!peer.status().needs_all_electors);
    assert_eq!(
        peer.propose(0, b"stale").await,
        Err(ElectionRequestError::Declined(ProposalError::Outdated))
    );
    peer.propose(1, b"second").await.unwrap();
    assert_eq!(peer.committed(2).await.body, b"second");
    let (reply, response) = oneshot::channel();
    peer.requests.send(ElectionRequest::Authority(reply)).await.unwrap();
    assert!(response.await.unwrap().is_some());
    let before = peer.status().term;
    peer.stop().await;

    let peer = start(&folder).await;
    assert_eq!(
        peer.committed(2).await.body,
        b"second",
        "committed values must be available before there is a leader"
    );
    peer.wait_until_leader(false).await;
    assert!(peer.status().term > before);
    peer.propose(2, b"third").await.unwrap();
    assert_eq!(peer.committed(3).await.body, b"third");
    peer.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_single_peer_leads_after_its_id_has_changed() {
    let folder = tempfile::tempdir().unwrap();
    let peer = start(&folder).await;
    peer.wait_until_leader(true).await;
    peer.propose(0, b"first").await.unwrap();
    assert_eq!(peer.committed(1).await.body, b"first");
    peer.stop().await;

    let peer = start_with_id(&folder, "waw").await;
    let is_leader = tokio::time::timeout(Duration::from_secs(60), peer.wait_until_leader(false)).await;
    is_leader.expect("the renamed peer leads");
    peer.propose(1, b"second").await.unwrap();
    assert_eq!(peer.committed(2).await.body, b"second");
    peer.stop().await;
}

#[tokio::test(start_paused = true)]
async fn obsolete_values_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let peer = start(&folder).await;
    peer.wait_until_leader(true).await;
    for revision in 0..10 {
        peer.propose(revision, format!("body {revision}").as_bytes())
            .await
            .unwrap();
        peer.committed(revision + 1).await;
        peer.wait_until_leader(false).await;
    }
    let values = || {
        let names = std::fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        names
            .filter(|name| name.to_string_lossy().starts_with("value-"))
            .count()
    };
    // The clock is virtual, so a sleep lets the other tasks run.
    let removed = async {
        while values() > 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), removed)
        .await
        .expect("obsolete values are removed");
    peer.stop().await;
    let peer = start(&folder).await;
    assert_eq!(peer.committed(10).await.body, b"body 9");
    peer.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_becomes_leader_only_if_its_disk_is_writable() {
    let folder = tempfile::tempdir().unwrap();
    // A folder in place of the temporary file makes the write fail, even for root.
    std::fs::create_dir(folder.path().join("ballot.new")).unwrap();
    let peer = start(&folder).await;
    peer.wait_for_status(|status| status.disk_failing.is_some()).await;
    assert_eq!(peer.status().leadership, Leadership::Nobody);
    std::fs::remove_dir(folder.path().join("ballot.new")).unwrap();
    peer.wait_until_leader(true).await;
    peer.stop().await;
}

/// Writes the ballot of a peer that has one other elector.
fn write_ballot_with_two_electors(folder: &TempDir) {
    let store = ElectionStore::new(folder.path().to_path_buf());
    let bytes = ClusterValue {
        body: b"body".to_vec(),
        ..ClusterValue::default()
    }
    .encode()
    .unwrap();
    let hash = ValueHash::of(&bytes);
    store.write(hash, &bytes).unwrap();
    let electors = Electors::new(["ams", "waw"].map(|id| id.parse().unwrap())).unwrap();
    let entry = EntryHeader {
        hash,
        electors,
        ..samples::full_ballot().accepted.unwrap()
    };
    let ballot = Ballot {
        accepted: Some(entry.clone()),
        committed: Some(entry),
        founding: None,
        ..samples::full_ballot()
    };
    store.write_ballot(&ballot).unwrap();
}

#[tokio::test(start_paused = true)]
async fn forgetting_an_elector_updates_the_ballot_and_the_status() {
    let folder = tempfile::tempdir().unwrap();
    write_ballot_with_two_electors(&folder);
    let peer = start(&folder).await;
    let forget = async |id: &str| {
        let (reply, response) = oneshot::channel();
        peer.requests
            .send(ElectionRequest::Forget {
                peer: id.parse().unwrap(),
                reply,
            })
            .await
            .unwrap();
        response.await
    };
    assert_eq!(
        forget("lon").await.unwrap(),
        Err(ElectionRequestError::Declined(ProposalError::NoElector))
    );
    std::fs::create_dir(folder.path().join("ballot.new")).unwrap();
    assert!(
        forget("waw").await.is_err(),
        "a disk error leaves the result open, so there must be no response"
    );
    std::fs::remove_dir(folder.path().join("ballot.new")).unwrap();
    peer.stop().await;

    let folder = tempfile::tempdir().unwrap();
    write_ballot_with_two_electors(&folder);
    let peer = start(&folder).await;
    let (reply, response) = oneshot::channel();
    peer.requests
        .send(ElectionRequest::Forget {
            peer: "waw".parse().unwrap(),
            reply,
        })
        .await
        .unwrap();
    assert_eq!(response.await.unwrap(), Ok(()));
    let alone = Electors::alone("ams".parse().unwrap());
    assert_eq!(peer.status().electors.as_ref(), Some(&alone));
    let on_disk = ElectionStore::new(folder.path().to_path_buf()).load().ballot;
    assert_eq!(on_disk.committed.map(|entry| entry.electors), Some(alone));
    peer.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_is_not_reported_as_leader() {
    let folder = tempfile::tempdir().unwrap();
    let peer = start(&folder).await;
    peer.wait_until_leader(true).await;
    peer.propose(0, b"first").await.unwrap();
    peer.wait_for_status(|status| status.takes_changes && status.committed.is_some())
        .await;
    peer.supervisor.kill("election").await;
    // The restart follows later than this.
    tokio::time::sleep(Duration::from_millis(10)).await;
    let status = peer.status();
    assert_eq!((&status.leadership, status.takes_changes), (&Leadership::Nobody, false));
    assert!(status.committed.is_some(), "the committed value must stay");
}

/// The hanging disk is a named pipe in place of a temporary file. It cannot be opened before another process reads it.
#[tokio::test(start_paused = true)]
async fn a_leader_resigns_if_its_disk_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let peer = start(&folder).await;
    peer.wait_until_leader(true).await;
    peer.propose(0, b"first").await.unwrap();
    peer.committed(1).await;
    peer.wait_until_leader(false).await;
    let bytes = ClusterValue {
        body: b"second".to_vec(),
        ..ClusterValue::default()
    }
    .encode()
    .unwrap();
    let file = folder.path().join(format!("value-{}.new", ValueHash::of(&bytes)));
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&file)
            .status()
            .unwrap()
            .success()
    );
    let (reply, _response) = oneshot::channel();
    let on = Revision::new(1).unwrap();
    peer.requests
        .send(ElectionRequest::Propose { on, bytes, reply })
        .await
        .unwrap();
    // Virtual time does not advance by itself while a write is active.
    for _ in 0..1_000 {
        if peer.status().disk_failing.is_some() {
            break;
        }
        tokio::time::advance(Duration::from_millis(10)).await;
    }
    let status = peer.status();
    spawn_blocking(move || std::fs::read(file)).await.unwrap().unwrap();
    peer.stop().await;
    assert_eq!(
        (status.disk_failing.is_some(), &status.leadership),
        (true, &Leadership::Nobody)
    );
}
