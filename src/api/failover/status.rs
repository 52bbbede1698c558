//! Status of failover: active plans and the results of recent ones, shifted regions, and moved, started and blacklisted
//! nodes and servers.

use std::collections::{BTreeMap, BTreeSet};

use evenkeel_cluster::catalog::{ManagedDrill, ManagedShift, ManagedState, Plan, PlanAttempt};
use evenkeel_core::model::{
    Catalog, DrillCounts, DrillOutcome, FailoverDriver, FailoverMode, NodeId, PeerId, PlanId, PlanKind, PlanOutcome,
    PlanStep, PlanStepRecord, Pool, PoolName, RegionName, ScheduledDrill, ServerCandidate, ServerId, ShiftKind, Term,
};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::servers::BlacklistEntry;
use crate::api::operation::{ApiError, ApiRoute, Call, Open, Operation, rfc3339_from_ms};

#[derive(Deserialize, JsonSchema, Serialize)]
pub(crate) struct GetFailover {}

impl Operation for GetFailover {
    const ROUTE: ApiRoute = ApiRoute::get(
        "/api/v1/failover",
        "Get the failover status: plans, shifted regions and recent results",
    );
    type Response = FailoverStatus;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let applied = call.handles.catalog.applied();
        let election = call.handles.election_status();
        let catalog = &applied.catalog;
        let unmanaged = ManagedState::default();
        let managed = applied.managed().unwrap_or(&unmanaged);
        let now_ms = sys::wall_now_ms();

        let blacklisted = managed.servers.iter().filter(|(_, entry)| entry.is_blacklisted(now_ms));

        Ok(FailoverStatus {
            leader: election.leader(&call.handles.id).cloned(),
            term: election.term,
            plans: managed
                .plans
                .iter()
                .map(|(id, plan)| PlanStatus::new(*id, plan.clone()))
                .collect(),
            attempts: managed.attempts.iter().rev().map(describe_ended_plan).collect(),
            attempts_failed: managed
                .attempts
                .iter()
                .filter(|attempt| attempt.outcome != PlanOutcome::Done)
                .count(),
            shifts: managed
                .shifts
                .iter()
                .map(|(region, shift)| ShiftStatus::new(region, shift))
                .collect(),
            shifts_enabled: catalog.region_failover_policy().enabled,
            drills: list_drills(catalog, managed, now_ms),
            moved: list_moved_nodes(managed),
            started: list_started_nodes(managed),
            blacklisted: blacklisted
                .map(|(id, entry)| BlacklistEntry::new(id.clone(), Some(entry)))
                .collect(),
            pools: catalog.pools().iter().filter_map(PoolAutomation::new).collect(),
            as_of: rfc3339_from_ms(now_ms),
        })
    }
}

fn describe_ended_plan(attempt: &PlanAttempt) -> EndedPlan {
    EndedPlan {
        plan: PlanStatus::new(attempt.id, attempt.plan.clone()),
        outcome: attempt.outcome.into(),
        ended: rfc3339_from_ms(attempt.ended_ms),
    }
}

fn list_moved_nodes(managed: &ManagedState) -> Vec<MovedNodeStatus> {
    let nodes = managed.nodes.iter().filter_map(|(id, node)| {
        let moved = node.moved.clone()?;
        Some(MovedNodeStatus {
            node: id.clone(),
            server: moved.server,
            address: moved.address,
            plan_id: moved.plan_id,
        })
    });
    nodes.collect()
}

fn list_started_nodes(managed: &ManagedState) -> Vec<StartedNodeStatus> {
    let nodes = managed.started.iter().map(|(id, started)| {
        let (address, peer) = managed.locate_started_node(id, started);
        StartedNodeStatus {
            node: id.clone(),
            pool: started.pool.clone(),
            region: started.region.clone(),
            address: address.to_owned(),
            peer: peer.clone(),
            at: rfc3339_from_ms(started.at_ms),
        }
    });
    nodes.collect()
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct FailoverStatus {
    /// `null` if the peer that responds knows no leader.
    pub(super) leader: Option<PeerId>,
    pub(super) term: Term,
    /// The active plans.
    pub(super) plans: Vec<PlanStatus>,
    /// The recent plans, the newest first.
    pub(super) attempts: Vec<EndedPlan>,
    attempts_failed: usize,
    pub(super) shifts: Vec<ShiftStatus>,
    /// True if the leader shifts the traffic of a lost region by itself.
    shifts_enabled: bool,
    pub(super) drills: Vec<DrillStatus>,
    pub(super) moved: Vec<MovedNodeStatus>,
    pub(super) started: Vec<StartedNodeStatus>,
    pub(super) blacklisted: Vec<BlacklistEntry>,
    pools: Vec<PoolAutomation>,
    as_of: String,
}

/// One move, start or stop of a node.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct PlanStatus {
    /// The id of the plan.
    #[serde(rename = "intent")]
    pub(super) plan_id: PlanId,
    pub(super) plan: Open<PlanKind>,
    pub(super) node: NodeId,
    pub(super) pool: PoolName,
    pub(super) region: RegionName,
    pub(super) step: Open<PlanStep>,
    pub(super) mode: Open<FailoverMode>,
    pub(super) driver: String,
    /// The peer that carries out the steps.
    pub(super) executor: Option<PeerId>,
    pub(super) from: Option<ServerId>,
    pub(super) from_address: Option<String>,
    pub(super) to: Option<ServerId>,
    pub(super) address: Option<String>,
    pub(super) trigger: String,
    pub(super) evidence: String,
    pub(super) by: String,
    pub(super) candidates: Vec<ServerCandidate>,
    pub(super) steps: Vec<StepStatus>,
    pub(super) failure: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct StepStatus {
    step: PlanStep,
    at: String,
    term: u64,
}

impl PlanStatus {
    fn new(id: PlanId, plan: Plan) -> Self {
        let step = |record: &PlanStepRecord| StepStatus {
            step: record.step,
            at: rfc3339_from_ms(record.at_ms),
            term: record.term,
        };
        Self {
            plan_id: id,
            plan: plan.kind.into(),
            node: plan.node,
            pool: plan.pool,
            region: plan.region,
            step: plan.step.into(),
            mode: plan.mode.into(),
            driver: plan
                .driver
                .as_ref()
                .map_or(FailoverDriver::STATIC, |driver| driver.as_str())
                .to_owned(),
            executor: plan.executor,
            from: plan.from,
            from_address: plan.from_address,
            to: plan.to,
            address: plan.address,
            trigger: plan.trigger,
            evidence: plan.evidence,
            by: plan.by,
            candidates: plan.candidates,
            steps: plan.steps.iter().map(step).collect(),
            failure: plan.failure,
        }
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct EndedPlan {
    #[serde(flatten)]
    pub(super) plan: PlanStatus,
    pub(super) outcome: Open<PlanOutcome>,
    pub(super) ended: String,
}

/// A region whose traffic goes elsewhere.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct ShiftStatus {
    pub(super) region: RegionName,
    pub(super) kind: Open<ShiftKind>,
    pub(super) to: Option<RegionName>,
    pub(super) stays_percent: u8,
    /// True if the traffic returns in steps.
    pub(super) returning: bool,
    /// The number of times that the return was interrupted.
    pub(super) taken_back: u32,
    pub(super) since: String,
    pub(super) step_since: String,
    pub(super) until: Option<String>,
    pub(super) by: String,
    pub(super) why: String,
}

impl ShiftStatus {
    fn new(region: &RegionName, shift: &ManagedShift) -> Self {
        Self {
            region: region.clone(),
            kind: shift.kind.into(),
            to: shift.to.clone(),
            stays_percent: shift.stays_percent,
            returning: shift.is_returning,
            taken_back: shift.taken_back,
            since: rfc3339_from_ms(shift.at_ms),
            step_since: rfc3339_from_ms(shift.step_ms),
            until: shift.until_ms.map(rfc3339_from_ms),
            by: shift.by.clone(),
            why: shift.why.clone(),
        }
    }
}

/// The next and the latest drill of a region.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct DrillStatus {
    pub(super) region: RegionName,
    pub(super) next: Option<String>,
    pub(super) last: Option<LastDrill>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct LastDrill {
    /// `null` if it was skipped.
    pub(super) began: Option<String>,
    pub(super) by: String,
    /// `null` while it runs.
    pub(super) outcome: Option<Open<DrillOutcome>>,
    #[serde(flatten)]
    pub(super) end: Option<DrillResult>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct DrillResult {
    pub(super) ended: String,
    pub(super) why: String,
    #[serde(flatten)]
    pub(super) counts: DrillCounts,
}

/// Lists the regions that have a schedule or have had a drill.
fn list_drills(catalog: &Catalog, managed: &ManagedState, now_ms: u64) -> Vec<DrillStatus> {
    let scheduled: BTreeMap<&RegionName, &ScheduledDrill> = catalog
        .regions()
        .iter()
        .filter_map(|region| Some((&region.name, region.drill.as_ref()?)))
        .collect();
    let names: BTreeSet<&RegionName> = scheduled.keys().copied().chain(managed.drills.keys()).collect();

    let describe = |name: &RegionName| DrillStatus {
        region: name.clone(),
        next: scheduled.get(name).and_then(|drill| next_drill_time(drill, now_ms)),
        last: managed.drills.get(name).map(describe_last_drill),
    };
    names.into_iter().map(describe).collect()
}

/// Returns the next start of a scheduled drill, in the format of RFC 3339.
fn next_drill_time(drill: &ScheduledDrill, now_ms: u64) -> Option<String> {
    let now = jiff::Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?;
    let next = drill.at.next(now)?;
    u64::try_from(next.as_millisecond()).ok().map(rfc3339_from_ms)
}

fn describe_last_drill(drill: &ManagedDrill) -> LastDrill {
    LastDrill {
        began: drill.begun.map(|_| rfc3339_from_ms(drill.at_ms)),
        by: drill.by.clone(),
        outcome: drill.ended.as_ref().map(|end| end.outcome.into()),
        end: drill.ended.clone().map(|end| DrillResult {
            ended: rfc3339_from_ms(end.at_ms),
            why: end.why,
            counts: end.counts,
        }),
    }
}

/// A node that runs on another server than the catalog says.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct MovedNodeStatus {
    pub(super) node: NodeId,
    pub(super) server: Option<ServerId>,
    pub(super) address: String,
    #[serde(rename = "intent")]
    pub(super) plan_id: PlanId,
}

/// A node that scaling has started.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(super) struct StartedNodeStatus {
    pub(super) node: NodeId,
    pub(super) pool: PoolName,
    pub(super) region: RegionName,
    pub(super) address: String,
    pub(super) peer: PeerId,
    pub(super) at: String,
}

/// A pool whose nodes the leader moves, starts or stops.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct PoolAutomation {
    pool: PoolName,
    failover: Option<MoveLimits>,
    scaling: Option<ScalingLimits>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct MoveLimits {
    enabled: bool,
    driver: String,
    mode: Open<FailoverMode>,
    moves_per_hour: u32,
    cooldown_s: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
struct ScalingLimits {
    enabled: bool,
    driver: String,
    min_nodes: u32,
    max_nodes: u32,
}

impl PoolAutomation {
    fn new(pool: &Pool) -> Option<Self> {
        let failover = pool.failover.as_ref().map(|failover| MoveLimits {
            enabled: failover.enabled,
            driver: failover.by.name().to_owned(),
            mode: failover.mode.into(),
            moves_per_hour: failover.moves_per_hour,
            cooldown_s: failover.cooldown.as_secs(),
        });
        let scaling = pool.scaling.as_ref().map(|scaling| ScalingLimits {
            enabled: scaling.enabled,
            driver: scaling.driver.to_string(),
            min_nodes: scaling.min_nodes,
            max_nodes: scaling.max_nodes,
        });

        if failover.is_none() && scaling.is_none() {
            return None;
        }
        Some(Self {
            pool: pool.name.clone(),
            failover,
            scaling,
        })
    }
}
