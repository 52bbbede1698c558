//! The handle of speed tests, for other parts of the peer and for requests of other peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_core::model::{NodeId, PeerId, SpeedTestResult, Term};
use evenkeel_core::sys::spawn_blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::messages::{SpeedTestRequest, SpeedTestResponse};
use super::results::Results;
use super::slots::{SlotResponse, TestTarget};

/// Maximum time for a peer to respond to a request about speed tests. For some requests, its elector must first confirm
/// that it is the leader.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// A request to the part for speed tests.
#[derive(Debug)]
pub(super) struct SpeedPartRequest {
    pub(super) request: SpeedTestRequest,
    pub(super) from: PeerId,
    pub(super) reply: oneshot::Sender<SpeedTestResponse>,
}

/// Maximum number of speed test jobs of operators that one peer runs at the same time.
const JOBS_MAX: usize = 8;

/// Handle to the speed tests of a peer.
#[derive(Clone, Debug)]
pub struct SpeedHandle {
    pub(super) catalog: CatalogHandle,
    /// Last speed test results of this peer.
    pub(super) results: Results,
    requests: mpsc::Sender<SpeedPartRequest>,
    jobs: Arc<Semaphore>,
}

impl SpeedHandle {
    pub(super) fn new(catalog: CatalogHandle, requests: mpsc::Sender<SpeedPartRequest>) -> Self {
        Self {
            catalog,
            results: Results::default(),
            requests,
            jobs: Arc::new(Semaphore::new(JOBS_MAX)),
        }
    }

    pub(super) fn own(&self) -> &PeerId {
        &self.catalog.context().own.id
    }

    /// Returns the results of speed tests from all peers, oldest first, and the peers that did not respond. With
    /// `node`, these are the results of that node; otherwise, the newest result of each node and of the path between
    /// each two peers.
    pub async fn all_results(&self, node: Option<NodeId>) -> (Vec<SpeedTestResult>, Vec<PeerId>) {
        let context = self.catalog.context();
        let request = SpeedTestRequest::Results { node };
        let here = self.request_locally(self.own().clone(), request.clone());
        let (responses, missing) = context.call_all(&request, |_| true, ANSWER_LIMIT, here).await;

        let results = responses
            .into_iter()
            .filter_map(|(_, response)| response.into_results())
            .flatten();
        let by_id: BTreeMap<_, _> = results.map(|result| (result.id.clone(), result)).collect();
        let mut found: Vec<SpeedTestResult> = by_id.into_values().collect();
        found.sort_by_key(|result| result.at_ms);
        (found, context.with_lost_peers(missing))
    }

    /// Reserves a permit for a speed test job, which must be held while the job runs. Returns `None` if too many jobs
    /// are running.
    pub fn place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.jobs).try_acquire_owned().ok()
    }

    /// Returns the newest speed test result of each node and link from a peer, which may be this one. Returns `None` if
    /// the peer does not respond.
    pub async fn results_of(&self, peer: &PeerId) -> Option<Vec<SpeedTestResult>> {
        self.send_request(peer, SpeedTestRequest::Results { node: None })
            .await?
            .into_results()
    }

    /// Sends a request about speed tests to a peer, which may be this one. Returns `None` if it does not respond.
    pub(super) async fn send_request(&self, peer: &PeerId, request: SpeedTestRequest) -> Option<SpeedTestResponse> {
        if peer == self.own() {
            return self.request_locally(self.own().clone(), request).await;
        }
        self.catalog.context().call(peer, request, ANSWER_LIMIT).await
    }

    /// Sends a request about speed tests to the leader, which may be this peer. Returns `None` if there is none or it
    /// does not respond.
    async fn request_from_leader(&self, request: SpeedTestRequest) -> Option<SpeedTestResponse> {
        let here = self.request_locally(self.own().clone(), request.clone());
        self.catalog.call_leader(&request, ANSWER_LIMIT, here).await.ok()
    }

    async fn request_locally(&self, from: PeerId, request: SpeedTestRequest) -> Option<SpeedTestResponse> {
        if let SpeedTestRequest::Results { node } = request {
            // There may be thousands of results, and selecting them here would delay the timers of this thread.
            let results = self.results.clone();
            let selected = spawn_blocking(move || results.results_for_peers(node.as_ref()));
            return selected.await.ok().map(SpeedTestResponse::Results);
        }

        let (reply, answer) = oneshot::channel();
        let exchange = async {
            self.requests
                .send(SpeedPartRequest { request, from, reply })
                .await
                .ok()?;
            answer.await.ok()
        };
        timeout(ANSWER_LIMIT, exchange).await.ok()?
    }

    /// Handles a request of another peer about speed tests, and returns the response as JSON. Returns `None` if the
    /// request is invalid or has no response.
    pub async fn handle_peer_request(&self, from: PeerId, question: &[u8]) -> Option<Vec<u8>> {
        let written = match serde_json::from_slice(question).ok()? {
            // The results may be large, and encoding them here would delay the timers of this thread.
            SpeedTestRequest::Results { node } => {
                let results = self.results.clone();
                let written = spawn_blocking(move || {
                    serde_json::to_vec(&SpeedTestResponse::Results(results.results_for_peers(node.as_ref())))
                });
                written.await.ok()?
            }
            ask => serde_json::to_vec(&self.request_locally(from, ask).await?),
        };
        written.ok()
    }

    /// Requests a slot for a speed test from the leader.
    pub(super) async fn request_slot(&self, subject: TestTarget) -> SlotResponse {
        match self.request_from_leader(SpeedTestRequest::Take(subject)).await {
            Some(SpeedTestResponse::Slot(slot)) => slot,
            _ => SlotResponse::NoLeader,
        }
    }

    /// Tells the leader that a speed test is over, so that its slot is free. If the message is lost, the slot expires
    /// by itself.
    pub(super) async fn return_slot(&self, term: Term, number: u64) {
        self.request_from_leader(SpeedTestRequest::Free { term, number }).await;
    }
}
