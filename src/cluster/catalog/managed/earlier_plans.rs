//! Results of ended plans on which later decisions depend: failed servers, and starts and stops of nodes. In a large
//! fleet, more plans end within an hour than [`ManagedState::attempts`] lists.

use std::collections::{BTreeMap, BTreeSet};

use evenkeel_core::model::bounds::ATTEMPTS_MAX;
use evenkeel_core::model::{Catalog, NodeId, PlanKind, PlanOutcome, PoolName, RegionName, ServerId};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;
use super::{ManagedState, Plan, PlanAttempt};

const DAY_MS: u64 = 24 * 3_600_000;

/// Results of the plans that [`ManagedState::attempts`] no longer lists.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct EarlierPlans {
    /// Failures of servers within the last day.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: BTreeMap<ServerId, ServerFailures>,
    /// Starts and stops of nodes, by pool and region.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scaling: BTreeMap<PoolName, BTreeMap<RegionName, ScalingResults>>,
    /// Last moves of nodes that failed, within the last day.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_moves: BTreeMap<NodeId, FailedMove>,
    /// Last failed stops of nodes, within the last day, each with the time when it ended, in milliseconds since 1970,
    /// by the clock of the leader.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_stops: BTreeMap<NodeId, u64>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// Failures of a server: plans that failed there, and nodes that left it because of a problem.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ServerFailures {
    /// Number of remembered failures of the server.
    pub count: u32,
    /// Time of the last failure, in milliseconds since 1970, by the clock of the leader.
    pub last_ms: u64,
}

/// Results of plans that started and stopped nodes of a pool in a region. Times are in milliseconds since 1970, by the
/// clocks of the leaders.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ScalingResults {
    /// Time when the last plan to start a node ended, successful or not. 0: there was none.
    #[serde(default)]
    pub started_ms: u64,
    /// Time when the last plan to stop a node ended, successful or not. 0: there was none.
    #[serde(default)]
    pub stopped_ms: u64,
    /// Number of starts that have failed since the last successful one.
    #[serde(default)]
    pub failed_starts: u32,
}

/// A failed move of a node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct FailedMove {
    /// Time when the move began, in milliseconds since 1970, by the clock of the leader.
    pub at_ms: u64,
    /// Result with which the failed move ended.
    pub outcome: PlanOutcome,
    /// Reason why the move failed, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl PlanAttempt {
    /// Returns the servers that failed according to this plan: the one that the node left because of a problem, and the
    /// one on which the plan failed. A move that an operator requested is no failure of the server that the node left.
    pub fn failed_servers(&self) -> impl Iterator<Item = &ServerId> {
        let plan = &self.plan;
        let had_problem = match plan.kind {
            PlanKind::Move => plan.trigger != Plan::FORCED,
            // The node was stopped because another one takes its place, which needs a server that works.
            PlanKind::Stop => [Plan::VERDICT_DOWN, Plan::REMEDY].contains(&plan.trigger.as_str()),
            PlanKind::Start | PlanKind::Unknown => false,
        };
        let has_left = had_problem && self.outcome != PlanOutcome::Cancelled;
        let has_failed = matches!(self.outcome, PlanOutcome::RolledBack | PlanOutcome::Failed);

        let source = if has_left { plan.from.as_ref() } else { None };
        let target = if has_failed { plan.to.as_ref() } else { None };
        source.into_iter().chain(target)
    }

    /// Returns true if the plan was to stop a node, and failed.
    fn is_failed_stop(&self) -> bool {
        self.plan.kind == PlanKind::Stop && self.outcome == PlanOutcome::Failed
    }

    /// Returns the move, if it failed.
    fn failed_move(&self) -> Option<FailedMove> {
        let has_failed =
            self.plan.kind == PlanKind::Move && matches!(self.outcome, PlanOutcome::RolledBack | PlanOutcome::Failed);
        has_failed.then(|| FailedMove {
            at_ms: self.plan.at_ms(),
            outcome: self.outcome,
            failure: self.plan.failure.clone(),
        })
    }
}

impl ServerFailures {
    fn add(&mut self, attempt: &PlanAttempt) {
        self.count = self.count.saturating_add(1);
        self.last_ms = later_plausible_ms(self.last_ms, attempt.ended_ms);
    }
}

impl ScalingResults {
    fn add(&mut self, attempt: &PlanAttempt) {
        match attempt.plan.kind {
            PlanKind::Start => {
                self.started_ms = later_plausible_ms(self.started_ms, attempt.ended_ms);
                let has_failed = attempt.outcome != PlanOutcome::Done;
                self.failed_starts = if has_failed {
                    self.failed_starts.saturating_add(1)
                } else {
                    0
                };
            }
            PlanKind::Stop => self.stopped_ms = later_plausible_ms(self.stopped_ms, attempt.ended_ms),
            PlanKind::Move | PlanKind::Unknown => {}
        }
    }
}

/// Returns the later one of the times at which two plans ended, the second one after the first. If the first one is
/// more than a day later nevertheless, the clock of its leader was wrong.
fn later_plausible_ms(first_ms: u64, second_ms: u64) -> u64 {
    if first_ms.saturating_sub(second_ms) < DAY_MS {
        first_ms.max(second_ms)
    } else {
        second_ms
    }
}

impl EarlierPlans {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a plan that will no longer be listed.
    pub(super) fn add(&mut self, attempt: &PlanAttempt, now_ms: u64) {
        let is_recent = |at_ms: u64| now_ms.abs_diff(at_ms) < DAY_MS;
        self.servers.retain(|_, failures| is_recent(failures.last_ms));
        self.failed_moves.retain(|_, failed| is_recent(failed.at_ms));
        self.failed_stops.retain(|_, ended_ms| is_recent(*ended_ms));

        for server in attempt.failed_servers() {
            self.servers.entry(server.clone()).or_default().add(attempt);
        }

        let Plan {
            kind,
            node,
            pool,
            region,
            ..
        } = &attempt.plan;
        if attempt.is_failed_stop() {
            self.failed_stops.insert(node.clone(), attempt.ended_ms);
        }
        match kind {
            PlanKind::Start | PlanKind::Stop => {
                let regions = self.scaling.entry(pool.clone()).or_default();
                regions.entry(region.clone()).or_default().add(attempt);
            }
            PlanKind::Move => {
                self.failed_moves.remove(node);
                if let Some(failed) = attempt.failed_move() {
                    self.failed_moves.insert(node.clone(), failed);
                }
            }
            PlanKind::Unknown => {}
        }
    }

    /// Removes entries for servers and pools that no longer exist in the catalog.
    pub(super) fn prune(&mut self, catalog: &Catalog) {
        if !self.servers.is_empty() {
            let servers: BTreeSet<&ServerId> = catalog.servers().iter().map(|server| &server.id).collect();
            self.servers.retain(|id, _| servers.contains(id));
        }
        self.scaling.retain(|pool, _| catalog.pool(pool).is_some());
    }
}

impl ManagedState {
    /// Lists a plan that has just ended. Of plans that are no longer listed, only the results are kept.
    pub(super) fn add_attempt(&mut self, attempt: PlanAttempt) {
        let now_ms = attempt.ended_ms;
        self.attempts.push(attempt);

        let excess = self.attempts.len().saturating_sub(ATTEMPTS_MAX);
        for attempt in self.attempts.drain(..excess) {
            self.earlier.add(&attempt, now_ms);
        }
    }

    /// Returns the failures of a server that are remembered.
    pub fn server_failures(&self, server: &ServerId) -> ServerFailures {
        let mut failures = self.earlier.servers.get(server).copied().unwrap_or_default();
        for attempt in &self.attempts {
            if attempt.failed_servers().any(|failed| failed == server) {
                failures.add(attempt);
            }
        }
        failures
    }

    /// Returns the results of earlier plans that started and stopped nodes of a pool in a region.
    pub fn scaling_results(&self, pool: &PoolName, region: &RegionName) -> ScalingResults {
        let earlier = self.earlier.scaling.get(pool).and_then(|regions| regions.get(region));
        let mut results = earlier.copied().unwrap_or_default();
        for attempt in &self.attempts {
            if attempt.plan.pool == *pool && attempt.plan.region == *region {
                results.add(attempt);
            }
        }
        results
    }

    /// Returns the time when the last failed stop of a node ended, in milliseconds since 1970; `None`: no stop of the
    /// node that is remembered has failed.
    pub fn failed_stop_ms(&self, node: &NodeId) -> Option<u64> {
        let mut attempts = self.attempts.iter().rev();
        let listed = attempts.find(|attempt| attempt.plan.node == *node && attempt.is_failed_stop());
        listed
            .map(|attempt| attempt.ended_ms)
            .or_else(|| self.earlier.failed_stops.get(node).copied())
    }

    /// Returns the move of a node that began at this time, if it failed.
    pub fn failed_move(&self, node: &NodeId, begun_ms: u64) -> Option<FailedMove> {
        let is_this_move = |attempt: &&PlanAttempt| {
            attempt.plan.kind == PlanKind::Move && attempt.plan.node == *node && attempt.plan.at_ms() == begun_ms
        };
        match self.attempts.iter().rev().find(is_this_move) {
            Some(attempt) => attempt.failed_move(),
            None => self
                .earlier
                .failed_moves
                .get(node)
                .filter(|failed| failed.at_ms == begun_ms)
                .cloned(),
        }
    }
}
