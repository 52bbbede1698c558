use evenkeel_core::model::{Member, Preset, RegionName, Revision};
use evenkeel_core::sys::Rng;
use tempfile::TempDir;

use super::super::replicated_value::WriteEffect;
use super::super::write::{Author, CatalogChange, CatalogWrite};
use super::*;
use crate::catalog::AppliedCatalog;
use crate::election::{ElectionTiming, election_child};
use crate::part::Inbox;
use crate::state::{State, StateCell};
use crate::supervise::{ChildSpec, ChildStatusBoard, Supervisor};

/// A cluster with one peer. The test decides when the catalog part receives the values that the elector commits.
struct Peer {
    _folder: TempDir,
    elector: mpsc::Sender<ElectionRequest>,
    /// The state that the elector writes.
    of_elector: StateCell,
    /// The state that the catalog reads and writes.
    of_catalog: StateCell,
    writes: mpsc::Sender<WriteRequest>,
    supervisor: Supervisor,
}

impl Peer {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let own = Member {
            id: "ams".parse().unwrap(),
            region: RegionName::default(),
        };
        let [of_elector, of_catalog] = [(); 2].map(|()| PeerContext::new(own.clone(), AppliedCatalog::default()).0);
        let store = Arc::new(ElectionStore::new(folder.path().to_path_buf()));
        let timing = ElectionTiming::from_preset(Preset::Local);
        let (elector, election) = election_child(&of_elector, timing, Arc::clone(&store), mpsc::channel(1).1);
        let setup = CatalogSetup {
            desired: Arc::new(super::super::json::parse_object(br#"{"pool":[{"name":"web"}]}"#).unwrap()),
            text: None,
            default_electors: true,
            file_first: None,
            elector: elector.clone(),
            store,
            versions: VersionStore::new(folder.path().to_path_buf()),
        };
        let inbox = Inbox::default();
        let writes = inbox.add_queue(8, CatalogEvent::Write);
        let catalog = ChildSpec::part::<CatalogPart>(&of_catalog, setup, inbox);
        let (of_elector, of_catalog) = (of_elector.state, of_catalog.state);
        let status = ChildSpec::task(
            "status",
            (of_elector.subscribe(), of_catalog.clone()),
            |(mut from, to)| async move {
                while from.changed().await.is_ok() {
                    to.update(|state| state.election = Arc::clone(&from.borrow().election));
                }
            },
        );
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
            .await
            .unwrap();
        for child in [election, catalog, status] {
            supervisor.add(child).await.unwrap();
        }
        Self {
            _folder: folder,
            elector,
            of_elector,
            of_catalog,
            writes,
            supervisor,
        }
    }

    /// Waits until this revision is committed.
    async fn wait_for_commit(&self, revision: u64) -> CommittedValue {
        let is_committed = |state: &State| {
            state
                .committed
                .as_ref()
                .is_some_and(|value| value.entry.revision.get() == revision)
        };
        self.of_elector.wait_for(is_committed).await.committed.clone().unwrap()
    }

    /// Sends a committed value to the catalog part and waits until the catalog is applied.
    async fn apply(&self, committed: CommittedValue) {
        let revision = committed.entry.revision;
        self.of_catalog.update(|state| state.committed = Some(committed));
        self.of_catalog
            .wait_for(|state| state.applied.revision() == Some(revision))
            .await;
    }

    async fn send_write(
        &self,
        id: &str,
        change: CatalogChange,
    ) -> oneshot::Receiver<Result<WriteReceipt, CatalogWriteError>> {
        let (id, by, via) = (id.parse().unwrap(), Author::new("ada"), "ams".parse().unwrap());
        let (reply, outcome) = oneshot::channel();
        let write = KeyedWrite::new(CatalogWrite {
            change,
            text: Default::default(),
            edit: None,
            restored: None,
            sudo_user: None,
            if_match: None,
            id,
            by,
            via,
            at_ms: 1,
        });
        self.writes
            .send(WriteRequest {
                write,
                term: None,
                reply,
            })
            .await
            .unwrap();
        outcome
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_compared_with_the_newest_committed_revision() {
    let peer = Peer::start().await;
    let first = peer.wait_for_commit(1).await;
    peer.apply(first.clone()).await;
    let apply_change = |text: &str| CatalogChange::Apply {
        desired: super::super::json::parse_object(text.as_bytes()).unwrap(),
    };
    // An earlier leader has committed this body, but the catalog part has not received it yet.
    let body = {
        let before = CatalogBody::parse(&first.value.body).unwrap();
        let write = CatalogWrite {
            change: apply_change(r#"{"pool":[{"name":"web"},{"name":"api"}]}"#),
            text: Default::default(),
            edit: None,
            restored: None,
            sudo_user: None,
            if_match: None,
            id: "a".parse().unwrap(),
            by: Author::new("ada"),
            via: "ams".parse().unwrap(),
            at_ms: 1,
        };
        let Ok(WriteEffect::Changed { mut body, .. }) = before.apply_write(&write, 2) else {
            panic!("expected a change")
        };
        // The numbers that users see differ from the revisions.
        body.history.last_mut().unwrap().number = Some(7);
        body.encode()
    };
    let bytes = ClusterValue {
        body,
        ..ClusterValue::default()
    }
    .encode()
    .unwrap();
    let (reply, proposed) = oneshot::channel();
    peer.elector
        .send(ElectionRequest::Propose {
            on: Revision::new(1).unwrap(),
            bytes,
            reply,
        })
        .await
        .unwrap();
    proposed.await.unwrap().unwrap();
    let second = peer.wait_for_commit(2).await;

    // This write changes nothing compared with revision 1, but it changes revision 2.
    let mut outcome = peer.send_write("b", apply_change(r#"{"pool":[{"name":"web"}]}"#)).await;
    let early_outcome = tokio::time::timeout(10 * RETRY_DELAY, &mut outcome).await;
    assert!(early_outcome.is_err(), "{early_outcome:?}");
    peer.apply(second).await;
    let third = peer.wait_for_commit(3).await;
    peer.apply(third).await;
    let receipt = outcome.await.unwrap().unwrap();
    assert_eq!(
        (receipt.revision, receipt.change_number, receipt.changed),
        (3, Some(8), true)
    );

    peer.supervisor.stop().await;
}
