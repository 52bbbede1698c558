//! Started nodes that scaling no longer manages: those of a pool that was removed or is no longer scaled in their
//! region, and those whose machine is gone for good.

use std::collections::BTreeMap;
use std::time::Instant;

use evenkeel_cluster::catalog::StartedNode;
use evenkeel_core::model::{FailoverMode, NodeId, PeerId, PlanKind, PlanStep, Pool, RegionName, Verdict};

use super::constraint::{ONE_PLAN_IN_A_REGION, find_owner, find_unavailable_owner};
use super::down_nodes::has_failed_to_stop;
use super::facts::{Facts, scaled_regions};
use super::machine::Machine;
use super::operation::OperationError;
use super::output::Output;
use super::pending_plan::PendingPlan;
use super::server_ranking::ServerRanking;
use super::trigger::{FORGOTTEN, PlanReason};

/// A plan that stops a started node.
struct StopPlan<'a> {
    node: &'a NodeId,
    started: &'a StartedNode,
    region: &'a RegionName,
    executor: PeerId,
    reason: PlanReason,
    mode: Option<FailoverMode>,
    /// Number of the operator's request, if any.
    ticket: Option<u64>,
    /// Name of the operator.
    by: String,
}

impl Machine {
    /// Stops nodes that scaling started for a pool that has been removed, or is no longer scaled in their region.
    pub(super) fn stop_orphans(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        // Users may have put the server of a node in another region since the node started.
        let started_nodes = facts
            .catalog
            .nodes()
            .filter(|(_, node)| facts.managed.started.contains_key(&node.id));
        let current_regions: BTreeMap<&NodeId, &RegionName> = started_nodes
            .map(|(_, node)| (&node.id, facts.region_of(node)))
            .collect();

        for (id, started) in &facts.managed.started {
            let region = current_regions.get(id).copied().unwrap_or(&started.region);
            let Some(driver) = &started.driver else { continue };
            let Some(why) = orphan_reason(started, region, facts) else {
                continue;
            };

            let executor = find_owner(id, driver, facts).unwrap_or_else(|| started.executor.clone());
            let has_driver = facts
                .executors
                .get(&executor)
                .is_some_and(|peer| peer.drivers.contains_key(driver));
            if !has_driver || self.must_orphan_wait(id, started, region, facts) {
                continue;
            }

            let reason = PlanReason::new("orphaned", format!("pool \"{}\" {why}", started.pool));
            let plan = StopPlan {
                node: id,
                started,
                region,
                executor,
                reason,
                mode: None,
                ticket: None,
                by: String::new(),
            };
            self.plan_stop(plan, facts, now, out);
        }
    }

    /// Returns whether another plan or an earlier failure delays the stop of an orphaned node.
    fn must_orphan_wait(&self, id: &NodeId, started: &StartedNode, region: &RegionName, facts: &Facts<'_>) -> bool {
        let has_own_plan = facts.managed.plans.values().any(|plan| plan.node == *id);
        has_own_plan
            || self.has_plan_in(region, facts)
            || self.is_retry_delayed(PlanKind::Stop, Some(id), &started.pool, region)
            || has_failed_to_stop(id, facts)
    }

    /// Removes a started node that is down, and whose peer does not respond, for an operator.
    pub(super) fn forget_node(
        &mut self,
        id: &NodeId,
        ticket: u64,
        by: String,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let mut refuse = |error| out.push(Output::refusal(ticket, error));
        let Some(started) = facts.managed.started.get(id) else {
            return refuse(OperationError::NotFound {
                message: format!("scaling has started no node \"{id}\""),
            });
        };
        let driver = started.driver.as_ref();
        let Some(executor) = driver.and_then(|driver| find_unavailable_owner(id, driver, facts)) else {
            let reason = "the peer that started the node responds, and can stop it".to_owned();
            return refuse(OperationError::against("started", reason));
        };
        if facts.nodes.get(id).is_some_and(|node| node.verdict != Verdict::Down) {
            return refuse(OperationError::against("started", "the node is not down".to_owned()));
        }
        if self.has_plan_in(&started.region, facts) {
            let reason = format!("another plan is running in region \"{}\"", started.region);
            return refuse(OperationError::against(ONE_PLAN_IN_A_REGION, reason));
        }

        let evidence = format!("its machine is gone for good, and so is peer \"{executor}\"");
        let reason = PlanReason::new(FORGOTTEN, evidence);
        let plan = StopPlan {
            node: id,
            started,
            region: &started.region,
            executor,
            reason,
            mode: Some(FailoverMode::Immediate),
            ticket: Some(ticket),
            by,
        };
        self.plan_stop(plan, facts, now, out);
    }

    /// Writes a plan that stops a started node. Its pool may be gone.
    fn plan_stop(&mut self, request: StopPlan<'_>, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        let StopPlan {
            node: id,
            started,
            region,
            executor,
            reason,
            mode,
            ticket,
            by,
        } = request;
        self.last_preparation += 1;
        let mut pending = PendingPlan {
            began: now,
            plan: PlanKind::Stop,
            node: Some(id.clone()),
            pool: started.pool.clone(),
            region: region.clone(),
            reason,
            by,
            ticket,
            to: None,
            ignores_limits: false,
            mode,
            executor: Some(executor),
            driver: started.driver.clone(),
            ranked: ServerRanking::default(),
            proposed: None,
        };

        let empty_pool = Pool::new(started.pool.clone());
        let pool = facts.catalog.pool(&started.pool).unwrap_or(&empty_pool);
        let node = facts.node(id).map(|(_, node)| node);
        let mut plan = pending.make_plan(node, pool, None, Vec::new(), facts);
        plan.node.clone_from(id);
        if node.is_none() {
            // The node has left the catalog, so its location comes from its last move, or else from its start.
            let moved = facts.managed.nodes.get(id).and_then(|managed| managed.moved.as_ref());
            let (address, server) = match moved {
                Some(moved) => (&moved.address, &moved.server),
                None => (&started.address, &started.server),
            };
            plan.from_address = Some(address.clone());
            plan.from = server.clone();
            // The node gets no requests, so it needs no drain.
            plan.step = PlanStep::Act;
        }

        out.push(pending.begin_write(self.last_preparation, plan, facts));
        self.preparations.insert(self.last_preparation, pending);
    }
}

/// Returns why a pool does not need a node that was started for it and is in this region now; `None` if it may need the
/// node.
fn orphan_reason(started: &StartedNode, region: &RegionName, facts: &Facts<'_>) -> Option<String> {
    let Some(pool) = facts.catalog.pool(&started.pool) else {
        return Some("no longer exists".to_owned());
    };
    let Some(scaling) = &pool.scaling else {
        return Some("no longer has `scaling`".to_owned());
    };
    if !scaling.enabled {
        // Only operators stop nodes.
        return None;
    }
    let is_scaled = match &scaling.regions {
        Some(regions) => regions.contains(region),
        None => started.region == *region || scaled_regions(pool, scaling, facts).contains(region),
    };
    (!is_scaled).then(|| format!("is not scaled in region \"{region}\""))
}
