//! Applies the start, the progress and the end of plans to the managed state.

use evenkeel_core::model::bounds::{CANDIDATES_TOLD_MAX, MOVES_KEPT_MAX, PLANS_MAX};
use evenkeel_core::model::{
    Catalog, NodeId, PlanId, PlanKind, PlanOutcome, PlanStep, PlanStepRecord, PoolName, RegionName, ServerId,
};

use super::plan::DesiredPlacement;
use super::{ManagedState, NodeLoad, NodeMove, Plan, PlanAttempt, PlanChange, StartedNode};
use crate::catalog::write::{CatalogWrite, CatalogWriteError};

impl ManagedState {
    /// Returns the plan that is running in a region, if any.
    pub fn plan_in(&self, region: &RegionName) -> Option<PlanId> {
        let mut plans = self.plans.iter();
        plans
            .find(|(_, plan)| plan.region == *region && plan.is_under_way())
            .map(|(id, _)| *id)
    }

    /// Records the start, a new step or the end of a plan. `catalog` is the desired state before the change, with the
    /// nodes that the cluster started.
    pub(in super::super) fn apply_plan_change(
        &mut self,
        progress: &PlanChange,
        revision: u64,
        write: &CatalogWrite,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        match progress {
            PlanChange::Plan { plan, term } => self.add_plan(plan, *term, revision, write, catalog),
            PlanChange::Step {
                plan_id: id,
                from,
                to,
                address,
                failure,
                term,
            } => {
                if *from == PlanStep::Abandoned {
                    // Another plan may have begun, or resumed, since the leader found the region free.
                    let region = self.plan_at_step(*id, *from)?.region.clone();
                    self.check_no_plan_in(&region)?;
                }

                let plan = self.plan_at_step(*id, *from)?;
                plan.step = *to;
                plan.address = address.clone().or(plan.address.take());
                plan.failure = failure.clone().or(plan.failure.take());
                plan.steps.push(PlanStepRecord {
                    step: *to,
                    at_ms: write.at_ms,
                    term: *term,
                });
                Ok(())
            }
            PlanChange::End {
                plan_id: id,
                from,
                outcome,
                address,
                failure,
                load,
            } => {
                let plan = self.plan_at_step(*id, *from)?;
                if *outcome == PlanOutcome::RolledBack {
                    plan.address.clone_from(address);
                }
                plan.failure = failure.clone().or(plan.failure.take());
                self.end_plan(*id, *outcome, *load, write);
                Ok(())
            }
        }
    }

    fn check_no_plan_in(&self, region: &RegionName) -> Result<(), CatalogWriteError> {
        let Some(other) = self.plan_in(region) else {
            return Ok(());
        };
        let message = format!("plan {other} is already running in region \"{region}\"");
        Err(CatalogWriteError::Conflict { message })
    }

    fn plan_at_step(&mut self, id: PlanId, step: PlanStep) -> Result<&mut Plan, CatalogWriteError> {
        let plan = self.plans.get_mut(&id);
        let plan = plan.ok_or_else(|| CatalogWriteError::NotFound {
            message: format!("there is no plan {id}"),
        })?;
        if plan.step == step {
            return Ok(plan);
        }
        let message = format!("plan {id} is at step {}, not at {}", plan.step.name(), step.name());
        Err(CatalogWriteError::Conflict { message })
    }

    /// Adds a plan under an ID made from `revision`. Fails if its region or its node already has a plan, or if there
    /// are too many plans.
    fn add_plan(
        &mut self,
        plan: &Plan,
        term: u64,
        revision: u64,
        write: &CatalogWrite,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        self.check_no_plan_in(&plan.region)?;

        let id = PlanId::of_revision(revision);
        let mut plan = plan.clone();
        if plan.kind == PlanKind::Start {
            plan.node = new_node_id(&plan.pool, id, "");
            // A node from a backup is named after a plan of another cluster, which may have had the same ID.
            if self.started.contains_key(&plan.node) {
                plan.node = new_node_id(&plan.pool, id, "b");
            }
        } else {
            self.check_no_plan_for(&plan.node)?;

            // A node that the cluster started can be stopped even if users have removed its pool from the catalog.
            let stops_started_node = plan.kind == PlanKind::Stop && self.started.contains_key(&plan.node);
            if !stops_started_node {
                plan.written = Some(find_desired_placement(&plan.node, catalog)?);
            }
        }

        if self.plans.len() >= PLANS_MAX {
            let has_made_room = self.end_one_abandoned_plan(id, write);
            if !has_made_room {
                let message = format!("the limit of {PLANS_MAX} running plans is reached");
                return Err(CatalogWriteError::Conflict { message });
            }
        }

        plan.candidates.truncate(CANDIDATES_TOLD_MAX);
        plan.steps = vec![PlanStepRecord {
            step: plan.step,
            at_ms: write.at_ms,
            term,
        }];

        if plan.kind == PlanKind::Move {
            self.count_move(&plan.node, write.at_ms);
        }

        self.plans.insert(id, plan);
        Ok(())
    }

    /// Fails if a plan for this node has not ended.
    fn check_no_plan_for(&self, node: &NodeId) -> Result<(), CatalogWriteError> {
        if let Some((id, _)) = self.plans.iter().find(|(_, plan)| plan.node == *node) {
            let message = format!("plan {id} for node \"{node}\" has not ended");
            return Err(CatalogWriteError::Conflict { message });
        }
        Ok(())
    }

    /// Adds `at_ms` to the times of the recent moves of a node, and keeps the newest [`MOVES_KEPT_MAX`] times.
    fn count_move(&mut self, node: &NodeId, at_ms: u64) {
        let moves = &mut self.nodes.entry(node.clone()).or_default().moves_ms;
        moves.push(at_ms);
        let excess = moves.len().saturating_sub(MOVES_KEPT_MAX);
        moves.drain(..excess);
    }

    /// Ends an abandoned plan, so that there is room for the plan `new_plan`. Its node stays as it is, as if an
    /// operator had resolved the plan. Returns false if no plan is abandoned.
    fn end_one_abandoned_plan(&mut self, new_plan: PlanId, write: &CatalogWrite) -> bool {
        let abandoned = self.plans.iter_mut().filter(|(_, plan)| !plan.is_under_way());
        // The oldest one ends first. A node that may still start counts for the size of its pool, so starts come last.
        let oldest = abandoned.min_by_key(|(id, plan)| (plan.kind == PlanKind::Start, **id));
        let Some((id, plan)) = oldest else { return false };

        let reason = format!("plan {new_plan} took its place, because there were {PLANS_MAX} plans");
        plan.failure = Some(match plan.failure.take() {
            Some(before) => format!("{before}; then: {reason}"),
            None => reason,
        });
        let id = *id;
        self.end_plan(id, PlanOutcome::Resolved, None, write);
        true
    }

    pub(super) fn record_move(&mut self, id: PlanId, plan: &Plan, server: Option<ServerId>) {
        let Some(written) = &plan.written else { return };
        let Some(address) = &plan.address else { return };

        self.nodes.entry(plan.node.clone()).or_default().moved = Some(NodeMove {
            server,
            address: address.clone(),
            from: written.server.clone(),
            from_address: written.address.clone(),
            executor: plan.executor.clone(),
            plan_id: id,
        });
    }

    fn record_start(&mut self, id: PlanId, plan: &Plan, load: Option<NodeLoad>, at_ms: u64) {
        let Some(address) = &plan.address else { return };
        let Some(executor) = &plan.executor else { return };

        let started = StartedNode {
            pool: plan.pool.clone(),
            region: plan.region.clone(),
            server: plan.to.clone(),
            address: address.clone(),
            executor: executor.clone(),
            driver: plan.driver.clone(),
            plan_id: id,
            at_ms,
        };
        self.started.insert(plan.node.clone(), started);
        if let Some(load) = load {
            self.started_loads.insert(plan.node.clone(), load);
        }
    }

    /// Removes a running plan, records its lasting effect on the node, and adds the plan to the finished attempts.
    fn end_plan(&mut self, id: PlanId, outcome: PlanOutcome, load: Option<NodeLoad>, write: &CatalogWrite) {
        let Some(plan) = self.plans.remove(&id) else { return };

        match (plan.kind, outcome) {
            (PlanKind::Move, _) => self.end_move(id, &plan, outcome),
            (PlanKind::Start, PlanOutcome::Done) => self.record_start(id, &plan, load, write.at_ms),
            (PlanKind::Stop, PlanOutcome::Done) => {
                self.started.remove(&plan.node);
                self.started_loads.remove(&plan.node);
            }
            _ => {}
        }

        if outcome == PlanOutcome::Done && plan.is_evacuation() {
            self.record_evacuation(id, &plan, write.at_ms);
        }

        // A finished attempt keeps only the IDs of its servers, without their snapshots.
        let plan = Plan {
            from_server: None,
            to_server: None,
            ..plan
        };
        self.add_attempt(PlanAttempt {
            id,
            outcome,
            ended_ms: write.at_ms,
            plan,
        });
    }

    /// Records where the node is after a move that ended with `outcome`.
    fn end_move(&mut self, id: PlanId, plan: &Plan, outcome: PlanOutcome) {
        match outcome {
            PlanOutcome::Done => {
                // Has no effect if users have changed the server or address of the node in the meantime.
                self.record_move(id, plan, plan.to.clone());
            }
            PlanOutcome::Resolved if plan.last_active_step() == Some(PlanStep::Finish) => {
                // The node was already healthy on the new server; only the cleanup was left.
                self.record_move(id, plan, plan.to.clone());
            }
            PlanOutcome::RolledBack if plan.address != plan.from_address => {
                // The node is back on its previous server, but may have a new address there.
                self.record_move(id, plan, plan.from.clone());
            }
            _ => {}
        }

        if plan.step == PlanStep::Drain
            && let Some(managed) = self.nodes.get_mut(&plan.node)
        {
            // The plan ended before it touched the node, so undo `count_move`.
            managed.moves_ms.retain(|at_ms| *at_ms != plan.at_ms());
        }
    }
}

/// Returns the server and the address that a node has in the catalog.
fn find_desired_placement(id: &NodeId, catalog: &Catalog) -> Result<DesiredPlacement, CatalogWriteError> {
    let Some((_, node)) = catalog.nodes().find(|(_, node)| node.id == *id) else {
        let message = format!("there is no node \"{id}\"");
        return Err(CatalogWriteError::NotFound { message });
    };
    Ok(DesiredPlacement {
        server: node.server.clone(),
        address: node.address.to_string(),
    })
}

/// Returns the ID for a node that a plan starts.
fn new_node_id(pool: &PoolName, id: PlanId, suffix: &str) -> NodeId {
    /// Maximum length of the pool's name in the ID, so that the ID is valid even with the longest plan number.
    const POOL_BYTES_MAX: usize = 40;
    let pool: String = pool.as_str().chars().take(POOL_BYTES_MAX).collect();
    // Cannot fail: all parts contain only characters that are allowed in a name, and their length is limited.
    format!("{pool}-{id}{suffix}")
        .parse()
        .expect("a part of a name and the id of a plan are a name")
}
