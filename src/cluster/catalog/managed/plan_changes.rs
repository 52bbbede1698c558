//! Applies the start, the progress and the end of plans to the managed state.

use evenkeel_core::model::bounds::{CANDIDATES_TOLD_MAX, INTENTS_MAX, MOVES_KEPT_MAX};
use evenkeel_core::model::{
    Catalog, NodeId, PlanId, PlanKind, PlanOutcome, PlanStep, PlanStepRecord, PoolName, RegionName, ServerId,
};

use super::plan::DesiredPlacement;
use super::{Intent, ManagedState, NodeLoad, NodeMove, PlanAttempt, PlanChange, StartedNode};
use crate::catalog::write::{CatalogWrite, CatalogWriteError};

impl ManagedState {
    /// Returns the plan that is running in a region, if any.
    pub fn plan_in(&self, region: &RegionName) -> Option<PlanId> {
        let mut intents = self.intents.iter();
        intents
            .find(|(_, intent)| intent.region == *region && intent.is_under_way())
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
            PlanChange::Plan { intent, term } => self.add_plan(intent, *term, revision, write, catalog),
            PlanChange::Step {
                intent: id,
                from,
                to,
                address,
                failure,
                term,
            } => {
                if *from == PlanStep::Abandoned {
                    // Another plan may have begun, or resumed, since the leader found the region free.
                    let region = self.intent_at_step(*id, *from)?.region.clone();
                    self.check_no_plan_in(&region)?;
                }

                let intent = self.intent_at_step(*id, *from)?;
                intent.step = *to;
                intent.address = address.clone().or(intent.address.take());
                intent.failure = failure.clone().or(intent.failure.take());
                intent.steps.push(PlanStepRecord {
                    step: *to,
                    at_ms: write.at_ms,
                    term: *term,
                });
                Ok(())
            }
            PlanChange::End {
                intent: id,
                from,
                outcome,
                address,
                failure,
                load,
            } => {
                let intent = self.intent_at_step(*id, *from)?;
                if *outcome == PlanOutcome::RolledBack {
                    intent.address.clone_from(address);
                }
                intent.failure = failure.clone().or(intent.failure.take());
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

    fn intent_at_step(&mut self, id: PlanId, step: PlanStep) -> Result<&mut Intent, CatalogWriteError> {
        let intent = self.intents.get_mut(&id);
        let intent = intent.ok_or_else(|| CatalogWriteError::NotFound {
            message: format!("there is no plan {id}"),
        })?;
        if intent.step == step {
            return Ok(intent);
        }
        let message = format!("plan {id} is at step {}, not at {}", intent.step.name(), step.name());
        Err(CatalogWriteError::Conflict { message })
    }

    fn add_plan(
        &mut self,
        intent: &Intent,
        term: u64,
        revision: u64,
        write: &CatalogWrite,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        let conflict = |message: String| Err(CatalogWriteError::Conflict { message });
        self.check_no_plan_in(&intent.region)?;

        let id = PlanId::of_revision(revision);
        let mut intent = intent.clone();
        if intent.plan == PlanKind::Start {
            intent.node = new_node_id(&intent.pool, id);
        } else if let Some((other, _)) = self.intents.iter().find(|(_, other)| other.node == intent.node) {
            return conflict(format!("plan {other} for node \"{}\" has not ended", intent.node));
        } else if intent.plan == PlanKind::Stop && self.started.contains_key(&intent.node) {
            // The node may belong to a pool that users have removed.
        } else {
            intent.written = Some(find_desired_placement(&intent.node, catalog)?);
        }

        let has_room = self.intents.len() < INTENTS_MAX || self.end_one_abandoned_plan(id, write);
        if !has_room {
            return conflict(format!("the limit of {INTENTS_MAX} running plans is reached"));
        }

        intent.candidates.truncate(CANDIDATES_TOLD_MAX);
        intent.steps = vec![PlanStepRecord {
            step: intent.step,
            at_ms: write.at_ms,
            term,
        }];

        if intent.plan == PlanKind::Move {
            let moves = &mut self.nodes.entry(intent.node.clone()).or_default().moves_ms;
            moves.push(write.at_ms);
            let excess = moves.len().saturating_sub(MOVES_KEPT_MAX);
            moves.drain(..excess);
        }

        self.intents.insert(id, intent);
        Ok(())
    }

    /// Ends an abandoned plan, so that there is room for the plan `new_plan`. Its node stays as it is, as if an
    /// operator had resolved the plan. Returns false if no plan is abandoned.
    fn end_one_abandoned_plan(&mut self, new_plan: PlanId, write: &CatalogWrite) -> bool {
        let abandoned = self.intents.iter_mut().filter(|(_, intent)| !intent.is_under_way());
        // The oldest one ends first. A node that may still start counts for the size of its pool, so starts come last.
        let oldest = abandoned.min_by_key(|(id, intent)| (intent.plan == PlanKind::Start, **id));
        let Some((id, intent)) = oldest else { return false };

        let reason = format!("plan {new_plan} took its place, because there were {INTENTS_MAX} plans");
        intent.failure = Some(match intent.failure.take() {
            Some(before) => format!("{before}; then: {reason}"),
            None => reason,
        });
        let id = *id;
        self.end_plan(id, PlanOutcome::Resolved, None, write);
        true
    }

    fn record_move(&mut self, id: PlanId, intent: &Intent, server: Option<ServerId>) {
        let Some(written) = &intent.written else { return };
        let Some(address) = &intent.address else { return };

        self.nodes.entry(intent.node.clone()).or_default().moved = Some(NodeMove {
            server,
            address: address.clone(),
            from: written.server.clone(),
            from_address: written.address.clone(),
            executor: intent.executor.clone(),
            intent: id,
        });
    }

    fn record_start(&mut self, id: PlanId, intent: &Intent, load: Option<NodeLoad>, at_ms: u64) {
        let Some(address) = &intent.address else { return };
        let Some(executor) = &intent.executor else { return };

        let started = StartedNode {
            pool: intent.pool.clone(),
            region: intent.region.clone(),
            server: intent.to.clone(),
            address: address.clone(),
            executor: executor.clone(),
            driver: intent.driver.clone(),
            intent: id,
            at_ms,
        };
        self.started.insert(intent.node.clone(), started);
        if let Some(load) = load {
            self.started_loads.insert(intent.node.clone(), load);
        }
    }

    fn end_plan(&mut self, id: PlanId, outcome: PlanOutcome, load: Option<NodeLoad>, write: &CatalogWrite) {
        let Some(intent) = self.intents.remove(&id) else { return };

        match (intent.plan, outcome) {
            (PlanKind::Move, PlanOutcome::Done) => {
                // Has no effect if users have changed the server or address of the node in the meantime.
                self.record_move(id, &intent, intent.to.clone());
            }
            (PlanKind::Move, PlanOutcome::Resolved) if intent.last_active_step() == Some(PlanStep::Finish) => {
                self.record_move(id, &intent, intent.to.clone());
            }
            (PlanKind::Move, PlanOutcome::RolledBack) if intent.address != intent.from_address => {
                self.record_move(id, &intent, intent.from.clone());
            }
            (PlanKind::Start, PlanOutcome::Done) => self.record_start(id, &intent, load, write.at_ms),
            (PlanKind::Stop, PlanOutcome::Done) => {
                self.started.remove(&intent.node);
                self.started_loads.remove(&intent.node);
            }
            _ => {}
        }

        if intent.plan == PlanKind::Move
            && intent.step == PlanStep::Drain
            && let Some(managed) = self.nodes.get_mut(&intent.node)
        {
            // The node was not touched, so the move does not count.
            managed.moves_ms.retain(|at_ms| *at_ms != intent.at_ms());
        }

        let intent = Intent {
            from_server: None,
            to_server: None,
            ..intent
        };
        self.add_attempt(PlanAttempt {
            id,
            outcome,
            ended_ms: write.at_ms,
            intent,
        });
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
fn new_node_id(pool: &PoolName, id: PlanId) -> NodeId {
    /// Maximum length of the pool's name in the ID, so that the ID is valid even with the longest plan number.
    const POOL_BYTES_MAX: usize = 40;
    let pool: String = pool.as_str().chars().take(POOL_BYTES_MAX).collect();
    // Cannot fail: both parts contain only characters that are allowed in a name, and their length is limited.
    format!("{pool}-{id}")
        .parse()
        .expect("a part of a name and an intent are a name")
}
