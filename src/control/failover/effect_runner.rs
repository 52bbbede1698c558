//! Carries out the outputs of the machine. Each one runs in a task of its own, and ends within a time limit.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, CatalogWriteError, ContainerAddressChange};
use evenkeel_core::model::{DriverName, PeerId, ServerId, Term};
use evenkeel_driver::{Effect, ExecutorRequest, ExecutorResponse};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::address_check::AddressCheck;
use super::handle::{FailoverHandle, OrderRequest};
use super::output::{FailoverWrite, FailoverWriteError, Input, Output, ProbeMethod, ServerProbe};

/// Timeout for the response of an executor to an order. Executors respond before their work is done.
const ORDER_LIMIT: Duration = Duration::from_secs(3);
/// Time within which the elector must confirm that this peer is the leader.
const AUTHORITY_LIMIT: Duration = Duration::from_secs(1);
/// Maximum number of servers that a driver probes at the same time for one node.
const PROBES_MAX: usize = 4;
/// Timeout for an effect that belongs to no plan: a probe of a server, or the stop of a copy.
const EFFECT_LIMIT: Duration = Duration::from_secs(15);
/// Interval of requests to a driver that is still working on such an effect.
const EFFECT_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Carries out the decisions of the leader: writes the catalog, sends orders to drivers, and checks nodes.
#[derive(Clone)]
pub(super) struct EffectRunner {
    /// Handle of this peer's failover.
    pub(super) handle: FailoverHandle,
}

/// Drops the revision from the result of a write. The machine reads the result from the catalog in any case.
fn drop_revision(written: Result<u64, FailoverWriteError>) -> Result<(), String> {
    written.map(drop).map_err(|unwritten| unwritten.to_string())
}

impl EffectRunner {
    /// Carries out an output of the failover machine as the leader of this term. Returns the input that results. Events
    /// and responses to operators are handled by the part instead.
    pub(super) async fn perform(self, output: Output, term: Term) -> Option<Input> {
        match output {
            Output::Probe(probe) => {
                let preparation = probe.preparation;
                Some(Input::Probed { preparation, found: self.probe_servers(probe, term).await })
            }
            Output::Write(FailoverWrite::Plan { preparation, progress }) => {
                let written = self.write_change(CatalogChange::Plan(progress), term).await;
                Some(Input::Planned { preparation, written })
            }
            Output::Write(FailoverWrite::Progress { intent, progress }) => {
                let written = self.write_change(CatalogChange::Plan(progress), term).await;
                Some(Input::Progressed { intent, written: drop_revision(written) })
            }
            Output::Write(FailoverWrite::Resolve { ticket, intent, progress }) => {
                let written = self.write_change(CatalogChange::Plan(progress), term).await.map(drop);
                Some(Input::Resolved { ticket, intent, written })
            }
            Output::Write(FailoverWrite::Shift(shifting)) => Some(Input::Shifted {
                written: drop_revision(self.write_change(CatalogChange::Shift(shifting), term).await),
            }),
            Output::Write(FailoverWrite::Drill(drilling)) => Some(Input::Shifted {
                written: drop_revision(self.write_change(CatalogChange::Drill(drilling), term).await),
            }),
            Output::Write(FailoverWrite::Relocate(relocated)) => {
                match self.write_change(CatalogChange::Relocate(relocated.clone()), term).await {
                    Ok(_) => relocated.iter().for_each(|ContainerAddressChange { node, from, to, .. }| {
                        tracing::warn!(%node, from, to, "The container of a node has a new address after a restart; \
                            updated the node");
                    }),
                    // The next look finds it again.
                    Err(why) => tracing::warn!(%why, "new addresses of containers are not written yet"),
                }
                None
            }
            Output::Write(FailoverWrite::Containers(containers)) => {
                if let Err(why) = self.write_change(CatalogChange::Containers(containers), term).await {
                    // The next evaluation repeats the write.
                    tracing::debug!(%why, "The containers of nodes are not recorded yet");
                }
                None
            }
            Output::Ask { executor, driver, effect } => {
                let (intent, action) = (effect.intent, effect.action);
                let answer =
                    self.send_order(&executor, ExecutorRequest::Act { driver, effect: Box::new(effect) }, term).await;
                Some(Input::Answered { intent, action, answer })
            }
            Output::StopCopy { executor, driver, effect } => {
                let (node, stopping) = (&effect.node.id, self.run_effect(&executor, &driver, &effect, term));
                match timeout(EFFECT_LIMIT, stopping).await {
                    Ok(Some(Ok(_))) => tracing::warn!(%node, peer = %executor, "Stopped the second copy of a node"),
                    Ok(Some(Err(why))) => {
                        tracing::warn!(%node, peer = %executor, why, "Cannot stop the second copy of a node");
                    }
                    // The next order gets the result.
                    Ok(None) | Err(_) => {}
                }
                None
            }
            Output::Fence { executor, intent, action, node, challenge } => {
                let answer = self.send_order(&executor, ExecutorRequest::Fence { node, term, challenge }, term).await;
                Some(Input::Answered { intent, action, answer })
            }
            Output::CountDrain { intent, node } => {
                Some(Input::Drained { intent, left: self.handle.context().drain_left(&node).await })
            }
            Output::Verify { intent, pool, address, region } => {
                let found = self.handle.check_in(&region, AddressCheck { pool, address }).await;
                Some(Input::Verified { intent, found })
            }
            Output::Tell(_) | Output::Reply { .. } => None,
        }
    }

    async fn write_change(&self, change: CatalogChange, term: Term) -> Result<u64, FailoverWriteError> {
        let summary = change.summary();
        self.handle.catalog.write_as_leader(change, term).await.map(|written| written.revision).map_err(|refused| {
            match refused {
                CatalogWriteError::OutcomeUnknown { .. } => FailoverWriteError::Unknown,
                CatalogWriteError::NotLeading => {
                    FailoverWriteError::Unavailable("the leader is changing, so the change was not made".to_owned())
                }
                refused => {
                    tracing::warn!(
                        %term,
                        what = summary,
                        %refused,
                        "Cannot save a change that failover made to the catalog"
                    );
                    let message = refused.to_string();
                    match refused.is_retryable() {
                        true => FailoverWriteError::Unavailable(message),
                        false => FailoverWriteError::Refused(message),
                    }
                }
            }
        })
    }

    /// Sends an order to an executor, after the elector has confirmed that this peer is still the leader.
    async fn send_order(&self, executor: &PeerId, request: ExecutorRequest, term: Term) -> Option<ExecutorResponse> {
        if !self.handle.catalog.confirm_leadership(term, AUTHORITY_LIMIT).await {
            return None;
        }
        if *executor == self.handle.context().own.id {
            return Some(self.handle.executor.order(request).await);
        }
        self.handle.context().call(executor, OrderRequest(request), ORDER_LIMIT).await
    }

    /// Probes servers. Returns the results, or the peer that was to probe them and did not respond.
    async fn probe_servers(
        &self,
        probe: ServerProbe,
        term: Term,
    ) -> Result<Vec<(ServerId, Result<String, String>)>, PeerId> {
        let ServerProbe { pool, servers, by, .. } = probe;
        match by {
            ProbeMethod::Check(addresses) => {
                let mut checking = JoinSet::new();
                for (server, address) in servers.into_iter().zip(addresses) {
                    let (handle, check) = (self.handle.clone(), AddressCheck { pool: pool.clone(), address });
                    checking.spawn(async move { (server.id, handle.check_in(&server.region, check).await) });
                }
                Ok(checking.join_all().await)
            }
            ProbeMethod::Driver { executor, driver, effects } => {
                let places = Arc::new(Semaphore::new(PROBES_MAX));
                let mut probing = JoinSet::new();
                for (at, effect) in effects.into_iter().enumerate() {
                    let (runner, places) = (self.clone(), Arc::clone(&places));
                    let (executor, driver) = (executor.clone(), driver.clone());
                    probing.spawn(async move {
                        let _place = places.acquire().await;
                        let probing = runner.run_effect(&executor, &driver, &effect, term);
                        let answered = timeout(EFFECT_LIMIT, probing).await;
                        (at, answered.unwrap_or_else(|_| Some(Err("the driver did not finish in time".to_owned()))))
                    });
                }
                let mut answers: Vec<Option<Result<String, String>>> = vec![None; servers.len()];
                // The best server that responds is chosen, so the results of those behind it are not needed.
                let is_known = |answers: &[Option<Result<String, String>>]| {
                    let first = answers.iter().position(|answer| !matches!(answer, Some(Err(_))));
                    first.is_none_or(|first| answers[first].is_some())
                };
                while !is_known(&answers)
                    && let Some(answered) = probing.join_next().await
                {
                    match answered {
                        Ok((_, None)) => return Err(executor),
                        Ok((at, answer)) => answers[at] = answer,
                        Err(_) => {}
                    }
                }
                let found = servers.into_iter().zip(answers);
                Ok(found.filter_map(|(server, answer)| Some((server.id, answer?))).collect())
            }
        }
    }

    /// Orders an effect that belongs to no plan, and waits for its result; `None`: the executor does not respond.
    async fn run_effect(
        &self,
        executor: &PeerId,
        driver: &DriverName,
        effect: &Effect,
        term: Term,
    ) -> Option<Result<String, String>> {
        loop {
            let order = ExecutorRequest::Act { driver: driver.clone(), effect: Box::new(effect.clone()) };
            match self.send_order(executor, order, term).await {
                Some(ExecutorResponse::Done(done)) => return Some(Ok(done.note)),
                Some(ExecutorResponse::Failed { why } | ExecutorResponse::Unable { why }) => return Some(Err(why)),
                Some(ExecutorResponse::NoFence { challenge }) => {
                    let node = effect.node.id.clone();
                    self.send_order(executor, ExecutorRequest::Fence { node, term, challenge }, term).await;
                }
                Some(ExecutorResponse::Stale { term, .. }) => {
                    return Some(Err(format!("another leader was elected in the meantime (term {term})")));
                }
                Some(
                    ExecutorResponse::Running
                    | ExecutorResponse::Fenced
                    | ExecutorResponse::Described(_)
                    | ExecutorResponse::Measured(_),
                ) => {
                    sleep(EFFECT_AGAIN_AFTER).await;
                }
                None => {
                    let is_leader = self.handle.catalog.confirm_leadership(term, AUTHORITY_LIMIT).await;
                    return (!is_leader).then(|| Err("this peer may no longer be the leader".to_owned()));
                }
            }
        }
    }
}
