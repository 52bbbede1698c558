//! Interface to failover for the rest of the peer. It forwards requests of operators to the leader, and handles
//! requests of other peers.

use std::time::Duration;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::link::{CallError, PeerCall};
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{Event, EventKind, PeerId, PoolName};
use evenkeel_core::sys;
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_driver::{DriverList, Executor, ExecutorRequest, ExecutorResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::facts::RequestCounts;
use super::operation::{ManualOperation, OperationError, OperationResponse};
use super::report::{PeerReport, ReportRequest, own_region_healthy_for};

/// Timeout of an operator's request to the leader, which probes servers first and commits the plan.
const OPERATE_LIMIT: Duration = Duration::from_secs(8);
/// Timeout for the failover report of another peer.
const REPORT_LIMIT: Duration = Duration::from_millis(1_500);

/// A request to another peer's executor, which runs its drivers.
#[derive(Clone, Debug)]
pub struct OrderRequest(pub ExecutorRequest);

impl PeerCall for OrderRequest {
    type Response = ExecutorResponse;

    fn query(&self) -> serde_json::Result<Query> {
        match &self.0 {
            // Any peer may request a measurement, and it takes longer than an order of the leader.
            ExecutorRequest::Measure { node, measure } => serde_json::to_vec(&(node, measure)).map(Query::Measure),
            order => serde_json::to_vec(order).map(Query::Order),
        }
    }
}

/// Handle of a peer's failover: requests operations from the leader, and carries out orders of a leader.
#[derive(Clone, Debug)]
pub struct FailoverHandle {
    pub(super) catalog: CatalogHandle,
    pub(super) executor: Executor,
    /// TLS configurations for checks of addresses.
    pub(super) tls: NodeTlsCell,
    pub(super) requests: mpsc::Sender<(ManualOperation, oneshot::Sender<OperationResponse>)>,
}

impl FailoverHandle {
    /// Returns the handle of the catalog, to which failover writes.
    pub fn catalog(&self) -> &CatalogHandle {
        &self.catalog
    }

    /// Returns the executor that runs the drivers of this peer.
    pub fn executor(&self) -> &Executor {
        &self.executor
    }

    pub(super) fn context(&self) -> &PeerContext {
        self.catalog.context()
    }

    /// Sends an operator's request to the leader, and returns the response.
    pub async fn operate(&self, operation: ManualOperation) -> OperationResponse {
        let unavailable = |message: &str| {
            OperationResponse::Refused(OperationError::Unavailable {
                message: message.to_owned(),
            })
        };
        let here = async { Some(self.operate_as_leader(operation.clone()).await) };
        match self.catalog.call_leader(&operation, OPERATE_LIMIT, here).await {
            Ok(response) => response,
            Err(CallError::NoLeader) => unavailable(
                "there is no leader, so failover and scaling are unavailable; traffic needs no leader. `evenkeel \
                    leader` shows the reason",
            ),
            Err(CallError::Request(_)) => unavailable("the request cannot be sent to the leader"),
            Err(error) if error.had_no_effect() => unavailable("the leader is unreachable; try again in a moment"),
            Err(_) => OperationResponse::Refused(OperationError::OutcomeUnknown),
        }
    }

    /// Carries out an operator's request, if this peer is the leader.
    pub async fn operate_as_leader(&self, operation: ManualOperation) -> OperationResponse {
        let (reply, answered) = oneshot::channel();
        if self.requests.send((operation, reply)).await.is_err() {
            return OperationResponse::Refused(OperationError::NotLeading);
        }
        match timeout(OPERATE_LIMIT, answered).await {
            Ok(Ok(answered)) => answered,
            Ok(Err(_)) | Err(_) => OperationResponse::Refused(OperationError::OutcomeUnknown),
        }
    }

    /// Returns the failover report of this peer for the leader.
    pub async fn report(&self) -> PeerReport {
        let executor = match self.executor.order(ExecutorRequest::Describe).await {
            ExecutorResponse::Described(described) => described,
            _ => DriverList::default(),
        };

        let view = self.context().view.load();
        let is_scaled = |pool: &PoolName| view.pool(pool).is_some_and(|pool| pool.settings().scaling.is_some());
        let mut requests = RequestCounts::new();
        for ((pool, region), traffic) in self.context().traffic.count(&view) {
            if is_scaled(&pool) {
                requests.entry(pool).or_default().insert(region, traffic.tries);
            }
        }

        let regions = self.context().traffic.count_by_region(&view);
        PeerReport {
            executor,
            regions,
            requests,
            region_healthy_for: own_region_healthy_for(&view, sys::now()),
        }
    }

    /// Returns the failover report of a peer, which may be this one; `None`: it does not respond.
    pub(super) async fn request_report(&self, peer: &PeerId) -> Option<PeerReport> {
        if *peer == self.context().own.id {
            return Some(self.report().await);
        }
        self.context().call(peer, ReportRequest, REPORT_LIMIT).await
    }

    /// Carries out an order of a leader. If the order has an outdated term, it is rejected and recorded as an event.
    pub async fn handle_order(&self, request: ExecutorRequest) -> ExecutorResponse {
        let ordered_action = match &request {
            ExecutorRequest::Act { effect, .. } => Some((effect.node.id.clone(), effect.plan_id, effect.term.get())),
            ExecutorRequest::Describe | ExecutorRequest::Fence { .. } | ExecutorRequest::Measure { .. } => None,
        };
        let answer = self.executor.order(request).await;

        if let ExecutorResponse::Stale { term: highest, .. } = &answer
            && let Some((node, plan_id, term)) = ordered_action
        {
            let highest = highest.get();
            let happened = EventKind::OrderRefused {
                node,
                intent: plan_id,
                term,
                highest,
            };
            let id = format!("{}-late-{plan_id}-{term}-{highest}", self.context().own.id);
            self.context().events.push(Event {
                id,
                at_ms: sys::wall_now_ms(),
                peer: self.context().own.id.clone(),
                happened,
            });
        }
        answer
    }
}
