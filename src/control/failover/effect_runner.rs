//! Carries out the outputs of the machine. Each one runs in a task of its own, and ends within a time limit.
//!
//! An address to which a node is about to move, or has moved, is checked by a peer in its region, because a
//! private address leads nowhere from other regions, or to another machine.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::{CatalogChange, CatalogWriteError, ContainerAddressChange};
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{
    CheckTarget, DriverName, Host, Member, Members, Node, NodeAddress, PeerId, Pool, PoolName, RegionName, Server, Term,
};
use evenkeel_core::probe;
use evenkeel_core::sys::NameResolver;
use evenkeel_driver::{Effect, ExecutorRequest, ExecutorResponse};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::handle::{FailoverHandle, OrderRequest};
use super::output::{FailoverWrite, FailoverWriteError, Input, Output, ProbeMethod, ProbeResults, ServerProbe};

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
    /// and responses to operators are handled by the caller instead.
    pub(super) async fn perform(self, output: Output, term: Term) -> Option<Input> {
        match output {
            Output::Probe { preparation, probe } => Some(Input::Probed {
                preparation,
                found: self.probe_servers(probe, term).await,
            }),
            Output::ProbeRecovery { plan_id, probe } => {
                let results = self.probe_servers(probe, term).await.ok()?;
                let (server, _) = results.iter().find(|(_, result)| result.is_ok())?;
                tracing::info!(%server, "A server that counted as down has passed its probe");
                self.perform_write(FailoverWrite::EndEvacuation(plan_id), term).await
            }
            Output::Write(write) => self.perform_write(write, term).await,
            Output::Ask {
                executor,
                driver,
                effect,
            } => {
                let plan_id = effect.plan_id;
                let action = effect.action;
                let order = ExecutorRequest::Act {
                    driver,
                    effect: Box::new(effect),
                };
                let answer = self.send_order(&executor, order, term).await;
                Some(Input::Answered {
                    plan_id,
                    action,
                    answer,
                })
            }
            Output::StopCopy {
                executor,
                driver,
                effect,
            } => {
                self.stop_copy(&executor, &driver, &effect, term).await;
                None
            }
            Output::Fence {
                executor,
                plan_id,
                action,
                node,
                challenge,
            } => {
                let answer = self
                    .send_order(&executor, ExecutorRequest::Fence { node, term, challenge }, term)
                    .await;
                Some(Input::Answered {
                    plan_id,
                    action,
                    answer,
                })
            }
            Output::CountDrain { plan_id, node } => Some(Input::Drained {
                plan_id,
                left: self.handle.context().drain_left(&node).await,
            }),
            Output::Verify {
                plan_id,
                pool,
                address,
                region,
            } => {
                let found = self.handle.check_in(&region, AddressCheck { pool, address }).await;
                Some(Input::Verified { plan_id, found })
            }
            Output::Tell(_) | Output::Reply { .. } => None,
        }
    }

    /// Orders a peer to stop its leftover copy of a node, and logs the result.
    async fn stop_copy(&self, executor: &PeerId, driver: &DriverName, effect: &Effect, term: Term) {
        let stopping = self.run_effect(executor, driver, effect, term);
        let Ok(Some(result)) = timeout(EFFECT_LIMIT, stopping).await else {
            // The peer is slow or does not respond. The order is repeated if the copy keeps running.
            return;
        };

        let node = &effect.node.id;
        match result {
            Ok(_) => tracing::warn!(%node, peer = %executor, "Stopped the second copy of a node"),
            Err(why) => tracing::warn!(%node, peer = %executor, why, "Cannot stop the second copy of a node"),
        }
    }

    /// Writes to the catalog. Returns the result, if the machine waits for it.
    async fn perform_write(&self, write: FailoverWrite, term: Term) -> Option<Input> {
        match write {
            FailoverWrite::Plan { preparation, progress } => {
                let written = self.write_change(CatalogChange::Plan(progress), term).await;
                Some(Input::Planned { preparation, written })
            }
            FailoverWrite::Progress { plan_id, progress } => {
                let written = drop_revision(self.write_change(CatalogChange::Plan(progress), term).await);
                Some(Input::Progressed { plan_id, written })
            }
            FailoverWrite::Resolve {
                ticket,
                plan_id,
                progress,
            } => {
                let written = self.write_change(CatalogChange::Plan(progress), term).await.map(drop);
                Some(Input::Resolved {
                    ticket,
                    plan_id,
                    written,
                })
            }
            FailoverWrite::Shift(change) => Some(Input::Shifted {
                written: drop_revision(self.write_change(CatalogChange::Shift(change), term).await),
            }),
            FailoverWrite::Drill(change) => Some(Input::Shifted {
                written: drop_revision(self.write_change(CatalogChange::Drill(change), term).await),
            }),
            FailoverWrite::EndEvacuation(plan_id) => {
                // After a failure, the next probe repeats the write.
                let _ = self.write_change(CatalogChange::EndEvacuation(plan_id), term).await;
                None
            }
            FailoverWrite::Relocate(relocated) => {
                self.write_new_addresses(&relocated, term).await;
                None
            }
            FailoverWrite::Containers(containers) => {
                if let Err(why) = self.write_change(CatalogChange::Containers(containers), term).await {
                    // The next evaluation repeats the write.
                    tracing::debug!(%why, "The containers of nodes are not recorded yet");
                }
                None
            }
        }
    }

    async fn write_new_addresses(&self, relocated: &[ContainerAddressChange], term: Term) {
        let change = CatalogChange::Relocate(relocated.to_vec());
        if let Err(why) = self.write_change(change, term).await {
            // The next evaluation repeats the write.
            tracing::warn!(%why, "new addresses of containers are not written yet");
            return;
        }

        for ContainerAddressChange { node, from, to, .. } in relocated {
            tracing::warn!(
                %node, from, to,
                "The container of a node has a new address after a restart; updated the node"
            );
        }
    }

    async fn write_change(&self, change: CatalogChange, term: Term) -> Result<u64, FailoverWriteError> {
        let summary = change.summary();
        self.handle
            .catalog
            .write_as_leader(change, term)
            .await
            .map(|written| written.revision)
            .map_err(|refused| match refused {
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
                    if refused.is_retryable() {
                        FailoverWriteError::Unavailable(message)
                    } else {
                        FailoverWriteError::Refused(message)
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
        self.handle
            .context()
            .call(executor, OrderRequest(request), ORDER_LIMIT)
            .await
    }

    /// Probes servers. Returns the results, or the peer that was to probe them and did not respond.
    async fn probe_servers(&self, probe: ServerProbe, term: Term) -> ProbeResults {
        let ServerProbe { pool, servers, by } = probe;
        match by {
            ProbeMethod::Check(addresses) => {
                let mut checking = JoinSet::new();
                for (server, address) in servers.into_iter().zip(addresses) {
                    let handle = self.handle.clone();
                    let check = AddressCheck {
                        pool: pool.clone(),
                        address,
                    };
                    checking.spawn(async move { (server.id, handle.check_in(&server.region, check).await) });
                }
                Ok(checking.join_all().await)
            }
            ProbeMethod::Driver {
                executor,
                driver,
                effects,
            } => self.probe_with_driver(servers, executor, driver, effects, term).await,
        }
    }

    /// Lets a driver probe `servers`, which are sorted best first, until the best one that works is known. `effects`
    /// has the probe of each server. Returns the results so far, or `executor` as the error if it does not respond.
    async fn probe_with_driver(
        &self,
        servers: Vec<Server>,
        executor: PeerId,
        driver: DriverName,
        effects: Vec<Effect>,
        term: Term,
    ) -> ProbeResults {
        let permits = Arc::new(Semaphore::new(PROBES_MAX));
        let mut probing = JoinSet::new();
        for (rank, effect) in effects.into_iter().enumerate() {
            let runner = self.clone();
            let permits = Arc::clone(&permits);
            let executor = executor.clone();
            let driver = driver.clone();
            probing.spawn(async move {
                let _permit = permits.acquire().await;
                let probe = runner.run_effect(&executor, &driver, &effect, term);
                match timeout(EFFECT_LIMIT, probe).await {
                    Ok(response) => (rank, response),
                    Err(_elapsed) => (rank, Some(Err("the driver did not finish in time".to_owned()))),
                }
            });
        }

        let mut results_by_rank = vec![None; servers.len()];
        while is_best_server_undecided(&results_by_rank)
            && let Some(joined) = probing.join_next().await
        {
            let Ok((rank, response)) = joined else { continue };
            let Some(result) = response else {
                // The executor does not respond, so the other probes cannot finish either.
                return Err(executor);
            };
            results_by_rank[rank] = Some(result);
        }

        let finished = servers
            .into_iter()
            .zip(results_by_rank)
            .filter_map(|(server, result)| Some((server.id, result?)));
        Ok(finished.collect())
    }

    /// Orders an effect that belongs to no plan, and repeats the order until the effect has ended. Returns the note of
    /// the driver or the reason for the failure; `None`: the executor does not respond.
    async fn run_effect(
        &self,
        executor: &PeerId,
        driver: &DriverName,
        effect: &Effect,
        term: Term,
    ) -> Option<Result<String, String>> {
        loop {
            let order = ExecutorRequest::Act {
                driver: driver.clone(),
                effect: Box::new(effect.clone()),
            };
            match self.send_order(executor, order, term).await {
                Some(ExecutorResponse::Done(done)) => return Some(Ok(done.note)),
                Some(ExecutorResponse::Failed { why } | ExecutorResponse::Unable { why }) => return Some(Err(why)),
                Some(ExecutorResponse::NoFence { challenge }) => {
                    // The executor accepts the order only after the leader has returned its challenge.
                    let node = effect.node.id.clone();
                    self.send_order(executor, ExecutorRequest::Fence { node, term, challenge }, term)
                        .await;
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
                    // Either the executor is silent, or `send_order` could not confirm the leadership and sent nothing.
                    let is_leader = self.handle.catalog.confirm_leadership(term, AUTHORITY_LIMIT).await;
                    if is_leader {
                        return None;
                    }
                    return Some(Err("this peer may no longer be the leader".to_owned()));
                }
            }
        }
    }
}

/// Returns whether an unfinished probe (`None`) ranks before every successful probe, so its server may still be chosen.
fn is_best_server_undecided(results_by_rank: &[Option<Result<String, String>>]) -> bool {
    for result in results_by_rank {
        match result {
            None => return true,
            Some(Ok(_)) => return false,
            Some(Err(_)) => {}
        }
    }
    false
}

/// Timeout for the checks at another peer.
const CHECK_LIMIT: Duration = Duration::from_secs(15);
/// Maximum number of peers of a region that are asked in turn.
const PEERS_ASKED_MAX: usize = 2;

/// A request to run the critical checks of a pool at an address.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct AddressCheck {
    pub(super) pool: PoolName,
    pub(super) address: NodeAddress,
}

impl PeerCall for AddressCheck {
    /// The result of the checks, as text for users.
    type Response = Result<String, String>;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::CheckAddress)
    }
}

impl FailoverHandle {
    /// Asks the peers of a region in turn to check an address, and then a fallback peer unless the region is private.
    /// Returns the report of the passed check, or the reason for the failure.
    pub(super) async fn check_in(&self, region: &RegionName, check: AddressCheck) -> Result<String, String> {
        let context = self.context();
        let state = context.state.load();
        let members = &state.members;
        let is_private = state.applied.catalog.is_private(region);

        // Guarded peers may refuse to connect to the address, so they come last. Otherwise this peer comes first.
        let mut peers: Vec<_> = members.iter().filter(|peer| peer.region == *region).collect();
        peers.sort_by_key(|peer| (members.is_guarded(&peer.id), peer.id != context.own.id));
        peers.truncate(PEERS_ASKED_MAX);
        if !is_private {
            peers.push(select_fallback_peer(members));
        }

        let mut failure = format!(
            "no peer of the {}region {region} responds",
            if is_private { "private " } else { "" }
        );
        for peer in peers {
            let response = if peer.id == context.own.id {
                Some(self.check_here(&check).await)
            } else {
                context.call(&peer.id, check.clone(), CHECK_LIMIT).await
            };
            match response {
                // A guarded peer may only have refused to connect to the address, so the next peer is asked.
                Some(Err(reason)) if members.is_guarded(&peer.id) => failure = reason,
                Some(result) => return result,
                None => {}
            }
        }
        Err(failure)
    }

    /// Checks an address from this peer with the critical checks of the pool.
    pub async fn check_here(&self, check: &AddressCheck) -> Result<String, String> {
        /// Maximum number of addresses to check. A further address hardly improves the chance of a response.
        const ADDRESSES_MAX: usize = 2;
        let pool = self
            .context()
            .view
            .load()
            .pool(&check.pool)
            .map(|pool| Arc::clone(pool.settings()))
            .ok_or_else(|| "its pool no longer exists".to_owned())?;

        let address = &check.address;
        let ips = match &address.host {
            Host::Ip(ip) => vec![*ip],
            Host::Name(name) => {
                NameResolver::from_system_files()
                    .resolve(name)
                    .await
                    .map_err(|error| error.to_string())?
                    .addresses
            }
        };

        let mut failures = Vec::new();
        for ip in ips.into_iter().take(ADDRESSES_MAX) {
            match self
                .check_socket_address(&pool, address, SocketAddr::new(ip, address.port))
                .await
            {
                Ok(report) => return Ok(report),
                Err(why) => failures.push(why),
            }
        }
        Err(failures.join("; "))
    }

    /// Runs the critical checks of a pool against `resolved`, as if a node were there. Returns the reports of all
    /// checks, or the first failure.
    async fn check_socket_address(
        &self,
        pool: &Pool,
        address: &NodeAddress,
        resolved: SocketAddr,
    ) -> Result<String, String> {
        // Nodes can override the port of the first check. If any node does, the right port for `address` is unknown,
        // so the first check is skipped.
        let check_port = pool.nodes.iter().find_map(|node| node.check_port);
        let node = Node::new("probed".parse().map_err(|_| String::new())?, address.clone());
        let node = Node { check_port, ..node };

        let mut reports = Vec::new();
        for check in &pool.checks_of(&node) {
            let is_port_known = check_port.is_none() || check.name != pool.checks.first().name;
            let should_run = check.critical && check.kind.connects() && is_port_known;
            if !should_run {
                continue;
            }

            let target = CheckTarget {
                node: node.id.clone(),
                address: check.target_address(resolved),
                transport: pool.transport_of(&node, check),
                proxy_protocol: check.proxy_protocol,
                host: address.host.clone(),
                authority: check.authority(address).into(),
            };
            let guard = self.context().state.load().connection_guard();
            guard
                .check(&target.host, target.address)
                .map_err(|error| error.to_string())?;

            let report = probe::run_check(&target, check, &self.tls.load()).await;
            match &report.outcome {
                Ok(_) => reports.push(report.to_string()),
                // The check expects the id of the placeholder node, which no server has. A response is enough.
                Err(error) if error.is_other_server() => reports.push("it responds".to_owned()),
                Err(_) => return Err(report.to_string()),
            }
        }
        Ok(reports.join("; "))
    }
}

/// Returns the peer that checks an address if no peer of its region does: this peer, unless it is guarded and another
/// peer is not.
fn select_fallback_peer(members: &Members) -> &Member {
    let mut peers = std::iter::once(members.own()).chain(members.others());
    peers
        .find(|peer| !members.is_guarded(&peer.id))
        .unwrap_or(members.own())
}
