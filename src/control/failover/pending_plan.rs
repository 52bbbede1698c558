//! Plans before they are committed: requests for a plan, and the search for a server.

use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{JsonObject, Plan, PlanChange, ServerSnapshot};
use evenkeel_core::model::bounds::REASON_BYTES_MAX;
use evenkeel_core::model::{
    DriverName, FailoverMode, Node, NodeId, PeerId, PlanId, PlanKind, PlanStep, Pool, PoolName, RegionName,
    ServerCandidate, ServerId,
};
use evenkeel_driver::DriverAction;

use super::constraint::find_owner;
use super::facts::Facts;
use super::output::{FailoverWrite, Output, ProbeMethod, ServerProbe};
use super::plan_steps::{drain_timeout_ms, effect_server, make_effect};
use super::server_ranking::ServerRanking;
use super::trigger::PlanReason;

/// A plan that is being prepared: its servers are probed, or it is being written.
#[derive(Clone, Debug)]
pub(super) struct PendingPlan {
    pub(super) began: Instant,
    pub(super) plan: PlanKind,
    pub(super) node: Option<NodeId>,
    pub(super) pool: PoolName,
    pub(super) region: RegionName,
    pub(super) reason: PlanReason,
    pub(super) by: String,
    pub(super) ticket: Option<u64>,
    pub(super) to: Option<ServerId>,
    pub(super) ignores_limits: bool,
    pub(super) mode: Option<FailoverMode>,
    pub(super) executor: Option<PeerId>,
    pub(super) driver: Option<DriverName>,
    /// Servers to probe for the node, and the excluded ones with the reason.
    pub(super) ranked: ServerRanking,
    /// Plan that is being written to the catalog.
    pub(super) proposed: Option<Box<Plan>>,
}

/// A request for a plan that moves, starts or stops a node.
#[derive(Clone, Debug)]
pub(super) struct PlanRequest<'a> {
    pub(super) plan: PlanKind,
    pub(super) node: Option<&'a Node>,
    pub(super) pool: &'a Pool,
    pub(super) region: &'a RegionName,
    pub(super) reason: PlanReason,
    pub(super) by: String,
    pub(super) ticket: Option<u64>,
    pub(super) to: Option<ServerId>,
    pub(super) mode: Option<FailoverMode>,
    pub(super) ignores_limits: bool,
}

impl PendingPlan {
    /// Creates the state of a requested plan whose preparation begins now.
    pub(super) fn from_request(
        request: &PlanRequest<'_>,
        driver: Option<DriverName>,
        executor: Option<PeerId>,
        ranked: ServerRanking,
        now: Instant,
    ) -> Self {
        Self {
            began: now,
            plan: request.plan,
            node: request.node.map(|node| node.id.clone()),
            pool: request.pool.name.clone(),
            region: request.region.clone(),
            reason: request.reason.clone(),
            by: request.by.clone(),
            ticket: request.ticket,
            to: request.to.clone(),
            ignores_limits: request.ignores_limits,
            mode: request.mode,
            executor,
            driver,
            ranked,
            proposed: None,
        }
    }

    pub(super) fn plan_key(&self) -> String {
        plan_key(self.plan, self.node.as_ref(), &self.pool, &self.region)
    }

    /// Notes that the plan is being written to the catalog, and returns that write.
    pub(super) fn begin_write(&mut self, preparation: u64, plan: Plan, facts: &Facts<'_>) -> Output {
        let plan = Box::new(plan);
        self.proposed = Some(plan.clone());
        let progress = PlanChange::Plan {
            plan,
            term: facts.term.get(),
        };
        Output::Write(FailoverWrite::Plan { preparation, progress })
    }

    /// Returns the server on which a node runs.
    fn find_current_server(&self, node: &Node, facts: &Facts<'_>) -> Option<ServerId> {
        if node.server.is_some() || self.driver.is_some() {
            return node.server.clone();
        }

        // Users need not write the server of a node. Without a driver, it is the one whose address the node has.
        let mut servers = facts.catalog.servers().iter();
        let server = servers.find(|server| facts.managed.address_on_server(&server.address, node) == node.address)?;
        Some(server.id.clone())
    }

    /// Creates the plan that is written to the catalog. `node` is `None` if the catalog does not have the node, as
    /// before a start. `to` is the chosen server, and `candidates` are the servers that were considered.
    pub(super) fn make_plan(
        &self,
        node: Option<&Node>,
        pool: &Pool,
        to: Option<&ServerId>,
        candidates: Vec<ServerCandidate>,
        facts: &Facts<'_>,
    ) -> Plan {
        let failover = pool.failover.clone().unwrap_or_default();
        let mode = self.mode.unwrap_or(match self.plan {
            PlanKind::Stop => FailoverMode::Graceful,
            _ => failover.mode,
        });
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (drain_ms, verify_timeout) = match (self.plan, &pool.scaling) {
            (PlanKind::Stop, Some(scaling)) => (ms(scaling.drain_timeout), scaling.verify_timeout),
            (PlanKind::Start, Some(scaling)) => (0, scaling.verify_timeout),
            _ => (drain_timeout_ms(&failover, mode), failover.verify_timeout),
        };

        let from = node.and_then(|node| self.find_current_server(node, facts));
        let snapshot = |id: &ServerId| facts.catalog.server(id).map(ServerSnapshot::of);

        Plan {
            kind: self.plan,
            // The catalog names a new node after the revision of its plan.
            node: node.map_or_else(placeholder_node_id, |node| node.id.clone()),
            pool: self.pool.clone(),
            region: self.region.clone(),
            driver: self.driver.clone(),
            executor: self.executor.clone(),
            mode,
            from: from.clone(),
            from_address: node.map(|node| node.address.to_string()),
            to: to.cloned(),
            from_server: from.as_ref().and_then(snapshot),
            to_server: to.and_then(snapshot),
            written: None,
            step: self.first_step(mode),
            address: self.new_address(node, to, facts),
            drain_timeout_ms: drain_ms,
            verify_timeout_ms: ms(verify_timeout),
            trigger: self.reason.trigger.to_owned(),
            evidence: sanitize_text(&self.reason.evidence),
            by: self.by.clone(),
            candidates,
            steps: Vec::new(),
            failure: None,
            other: JsonObject::new(),
        }
    }

    /// Returns the step at which the plan begins.
    fn first_step(&self, mode: FailoverMode) -> PlanStep {
        match (self.plan, mode, &self.driver) {
            (PlanKind::Move | PlanKind::Stop, FailoverMode::Graceful, _) => PlanStep::Drain,
            // Without a driver, the same write also moves the node.
            (PlanKind::Move, FailoverMode::Immediate, None) => PlanStep::Verify,
            _ => PlanStep::Act,
        }
    }

    /// Returns the address that `node` gets on server `to`, if that is known before the plan runs.
    fn new_address(&self, node: Option<&Node>, to: Option<&ServerId>, facts: &Facts<'_>) -> Option<String> {
        if self.driver.is_some() {
            // The driver reports the address later.
            return None;
        }
        let server = facts.catalog.server(to?)?;
        Some(facts.managed.address_on_server(&server.address, node?).to_string())
    }
}

fn placeholder_node_id() -> NodeId {
    "starting".parse().expect("`starting` is a legal name")
}

pub(super) fn plan_key(plan: PlanKind, node: Option<&NodeId>, pool: &PoolName, region: &RegionName) -> String {
    match node {
        Some(node) => format!("{} {node}", plan.name()),
        None => format!("{} {pool} {region}", plan.name()),
    }
}

/// Selects the peer whose driver carries out a requested plan: the one that runs the node, else one that is not
/// retired, else one in the region, else one without a region in its settings, else the one with the fewest plans and
/// nodes. A node can be stopped only by the peer that runs it, if that is known.
pub(super) fn select_executor(driver: &DriverName, request: &PlanRequest<'_>, facts: &Facts<'_>) -> Option<PeerId> {
    let owner = request.node.and_then(|node| find_owner(&node.id, driver, facts));
    if request.plan == PlanKind::Stop && owner.is_some() {
        return owner;
    }

    let with_driver = facts
        .executors
        .iter()
        .filter(|(_, executor)| executor.drivers.contains_key(driver));
    let best = with_driver.min_by_key(|(peer, executor)| {
        let is_owner = owner.as_ref() == Some(*peer);
        let is_outside = executor.is_outside(request.region);
        let is_in_region = executor.region == *request.region;
        // If the peers of the region have just failed, other peers with a report may have failed too. Only the leader
        // is certainly alive.
        let is_remote_substitute = is_outside && !executor.is_leader;
        // The smallest key wins, and `false` is less than `true`. A peer without a configured region never counts as
        // outside.
        (
            !is_owner,
            executor.is_retired,
            is_outside,
            !is_in_region,
            count_nodes_and_plans(peer, facts),
            is_remote_substitute,
            (*peer).clone(),
        )
    });
    best.map(|(peer, _)| peer.clone())
}

/// Counts the started nodes that a peer runs, plus the plans that it carries out.
fn count_nodes_and_plans(peer: &PeerId, facts: &Facts<'_>) -> usize {
    let managed = facts.managed;
    let nodes = managed.started.iter().filter(|(id, node)| {
        let (_address, executor) = managed.locate_started_node(id, node);
        executor == peer
    });
    let plans = managed
        .plans
        .values()
        .filter(|plan| plan.executor.as_ref() == Some(peer));
    nodes.count() + plans.count()
}

/// Creates the probe of the candidate servers for a plan.
pub(super) fn make_probe(node: Option<&Node>, pool: &Pool, pending: &PendingPlan, facts: &Facts<'_>) -> ServerProbe {
    let servers = pending.ranked.best.clone();
    let by = match (&pending.driver, &pending.executor, node) {
        (Some(driver), Some(executor), _) => {
            let plan = pending.make_plan(node, pool, None, Vec::new(), facts);
            let effects = servers.iter().map(|server| {
                // A probe belongs to no plan. Its id is higher than those of all existing plans, and lower than the
                // next one.
                let effect = make_effect(PlanId::of_revision(facts.revision), &plan, DriverAction::Probe, facts);
                evenkeel_driver::Effect {
                    to: Some(effect_server(server)),
                    ..effect
                }
            });
            ProbeMethod::Driver {
                executor: executor.clone(),
                driver: driver.clone(),
                effects: effects.collect(),
            }
        }
        (_, _, Some(node)) => ProbeMethod::Check(
            servers
                .iter()
                .map(|server| facts.managed.address_on_server(&server.address, node))
                .collect(),
        ),
        (_, _, None) => ProbeMethod::Check(Vec::new()),
    };

    ServerProbe {
        pool: pool.name.clone(),
        servers,
        by,
    }
}

/// Removes control characters from a text, and shortens it to the limit of the catalog.
pub(super) fn sanitize_text(words: &str) -> String {
    let mut cut = String::new();
    for c in words.chars().map(|c| if c.is_control() { ' ' } else { c }) {
        if cut.len() + c.len_utf8() > REASON_BYTES_MAX {
            break;
        }
        cut.push(c);
    }
    cut
}
