//! Scaling: starts nodes in a region of a pool while the load is high, and stops them after it has been low for a
//! while.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::ScalingResults;
use evenkeel_core::model::{
    AlertCondition, FailoverMode, LoadMetric, LoadThresholds, Node, NodeId, PlanKind, Pool, PoolName, RegionName,
    Remedy, Scaling,
};
use evenkeel_core::report::format_count;

use super::down_nodes::DownNodes;
use super::facts::{Facts, NodeFacts, counts_for_scaling, scaled_regions};
use super::lost_nodes::LostNodes;
use super::machine::Machine;
use super::operation::OperationError;
use super::output::Output;
use super::pending_plan::PlanRequest;
use super::pool_load::PoolLoads;
use super::server_ranking::DAY_MS;
use super::started_nodes::select_node_to_stop;
use super::trigger::{MISSING_MAX, PlanReason, VERDICT_DOWN};

/// Deviation of the load from a target that causes no scaling, as a fraction of the target.
const TOLERANCE: f64 = 0.1;
/// Minimum cooldown after scaling failed to start a node, regardless of the settings.
const COOLDOWN_MIN: Duration = Duration::from_secs(5);
/// Maximum number of times that the cooldown doubles after failed starts.
const FAILURES_COUNTED_MAX: u32 = 5;

/// Loads of scaled pools, and timers of those with a low load.
#[derive(Debug, Default)]
pub(super) struct ScalingTimers {
    low: BTreeMap<(PoolName, RegionName), LowLoadPeriod>,
    pub(super) loads: PoolLoads,
    pub(super) down: DownNodes,
}

/// Period in which the load of a pool in a region is low.
#[derive(Clone, Copy, Debug)]
struct LowLoadPeriod {
    since: Instant,
    /// Time at which the load was last measured as low.
    seen: Instant,
}

/// A pool in one of the regions in which it is scaled.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScaledPool<'a> {
    pub(super) pool: &'a Pool,
    pub(super) region: &'a RegionName,
    pub(super) scaling: &'a Scaling,
    /// Number of nodes of the pool in the region, without lost ones.
    pub(super) count: u32,
    /// Number of these nodes that are dead, and that failover cannot move.
    pub(super) ended: u32,
}

/// A request of an operator, or of an alert, to start or stop one node.
pub(super) struct ManualScaling<'a> {
    pub(super) pool: &'a Pool,
    pub(super) region: &'a RegionName,
    /// True to start a node, false to stop one.
    pub(super) up: bool,
    pub(super) ticket: u64,
    pub(super) by: String,
    pub(super) reason: PlanReason,
}

/// Scaling that the load of a pool in a region suggests.
#[derive(Clone, Debug, PartialEq)]
enum ScalingDemand {
    More(String),
    Less(String),
    Nothing,
    /// Some of the required measurements are missing at the moment.
    Unknown,
}

impl ScalingTimers {
    /// Updates the loads and timers on a peer that is not the leader.
    pub(super) fn update_timers(&mut self, facts: &Facts<'_>, now: Instant) {
        let all_scaled = scaled_pools(facts);
        self.retain_pools(&all_scaled);
        // Only the leader probes servers.
        let unreachable_servers = std::iter::empty();
        self.down.update_down_nodes(unreachable_servers, facts, now);

        for (pool, region, scaling) in &all_scaled {
            let is_held = facts.managed.shifts.contains_key(region) || facts.managed.plan_in(region).is_some();
            // Only the leader knows which nodes are lost.
            let lost = LostNodes::default();
            let count = lost.count_remaining(pool, region, facts);
            let ended = self.down.count_ended_nodes(pool, region, &lost, facts, now);
            let scaled = ScaledPool {
                pool,
                region,
                scaling,
                count,
                ended,
            };
            // This records the load. Only the leader acts on the demand that is returned.
            self.evaluate_load(scaled, is_held, facts, now);
        }
    }

    /// Removes the entries of pools that are not scaled any more.
    fn retain_pools(&mut self, scaled: &[(&Pool, RegionName, &Scaling)]) {
        let is_scaled = |pool: &PoolName, region: &RegionName| {
            scaled
                .iter()
                .any(|(scaled, scaled_region, _)| scaled.name == *pool && scaled_region == region)
        };
        self.low.retain(|(pool, region), _| is_scaled(pool, region));
        self.loads.retain_pools(is_scaled);
    }

    /// Adds the current load of a pool. Returns the scaling that it suggests and, if the load is low, since when.
    /// `is_held`: the region is shifted, or has a plan in progress, so that its load is low only for a while.
    fn evaluate_load(
        &mut self,
        scaled: ScaledPool<'_>,
        is_held: bool,
        facts: &Facts<'_>,
        now: Instant,
    ) -> (ScalingDemand, Option<Instant>) {
        let ScaledPool { pool, region, .. } = scaled;
        self.loads.record_load(pool, region, facts, now);
        let demand = self.demand(scaled, facts);

        let key = (pool.name.clone(), region.clone());
        let previous = self.low.remove(&key);
        let low_period = match &demand {
            ScalingDemand::Less(_) if !is_held => Some(LowLoadPeriod {
                since: previous.map_or(now, |previous| previous.since),
                seen: now,
            }),
            // A short gap in the measurements does not end a period of low load.
            ScalingDemand::Unknown => previous.filter(|low| now.saturating_duration_since(low.seen) < MISSING_MAX),
            ScalingDemand::Less(_) | ScalingDemand::More(_) | ScalingDemand::Nothing => None,
        };
        if let Some(low_period) = low_period {
            self.low.insert(key, low_period);
        }
        (demand, low_period.map(|low_period| low_period.since))
    }

    /// Returns the scaling that a pool needs. A node is not stopped if another one would soon have to start.
    fn demand(&self, scaled: ScaledPool<'_>, facts: &Facts<'_>) -> ScalingDemand {
        let ScaledPool { pool, region, .. } = scaled;
        let stopped = select_node_to_stop(pool, region, facts).map(|node| &node.id);
        let forecast = StopForecast::new(pool, region, stopped, facts);
        let is_needed = || {
            has_scaling_alert(pool, region, facts)
                || forecast.would_raise_alert(pool, facts)
                || stopped.is_some_and(|stopped| self.loads.is_node_needed(stopped, pool, region, facts))
        };
        let is_last = scaled.scaling.sleeps() && scaled.count == 1;
        match demand_by_load(&forecast, scaled) {
            // A low load is not enough for the last node, because the next request would wait for another one.
            _ if is_last && self.loads.is_unused(pool, region) => ScalingDemand::Less("no requests".to_owned()),
            ScalingDemand::Less(_) if is_last => ScalingDemand::Nothing,
            ScalingDemand::Less(_) if is_needed() => ScalingDemand::Nothing,
            demand => demand,
        }
    }
}

impl Machine {
    /// Starts or stops nodes of every pool with scaling, in each of its regions, if the load requires it.
    pub(super) fn scale_pools(&mut self, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        let all_scaled = scaled_pools(facts);
        self.scaling.retain_pools(&all_scaled);
        self.scaling
            .down
            .update_down_nodes(self.failed_probes.servers(), facts, now);
        self.lost.update_lost_nodes(&self.scaling.down, facts, now);

        for (pool, region, scaling) in &all_scaled {
            let count = self.lost.count_remaining(pool, region, facts);
            let ended = self
                .scaling
                .down
                .count_ended_nodes(pool, region, &self.lost, facts, now);
            let scaled = ScaledPool {
                pool,
                region,
                scaling,
                count,
                ended,
            };
            self.scale_pool(scaled, facts, now, out);
        }
    }

    /// Starts or stops a node of one pool in one region, if the load or `max_nodes` requires it.
    fn scale_pool(&mut self, scaled: ScaledPool<'_>, facts: &Facts<'_>, now: Instant, out: &mut Vec<Output>) {
        let ScaledPool { region, scaling, .. } = scaled;
        // During a traffic shift or a plan, the load may be low only for a while.
        let must_keep_nodes = facts.managed.shifts.contains_key(region) || self.has_plan_in(region, facts);
        let (demand, low_since) = self.scaling.evaluate_load(scaled, must_keep_nodes, facts, now);
        let low_for = low_since.map(|since| now.saturating_duration_since(since));

        match demand {
            ScalingDemand::More(evidence) => self.start_node_if_due(scaled, evidence, facts, now, out),
            ScalingDemand::Less(evidence) => {
                if let Some(low_for) = low_for
                    && low_for >= scaling.down_for
                {
                    let evidence = format!("{evidence}, for {} s", low_for.as_secs());
                    self.stop_idle_node(scaled, evidence, facts, now, out);
                }
            }
            ScalingDemand::Unknown | ScalingDemand::Nothing => {}
        }

        // Look for a plan again, because the scaling above may just have requested one.
        if !must_keep_nodes && !self.has_plan_in(region, facts) {
            self.stop_surplus_node(scaled, facts, now, out);
        }
    }

    /// Starts a node of a pool that needs one, unless a cooldown, a retry delay or another plan is in the way.
    fn start_node_if_due(
        &mut self,
        scaled: ScaledPool<'_>,
        evidence: String,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let ScaledPool {
            pool, region, scaling, ..
        } = scaled;
        let has_cooled_down = is_cooldown_over(pool, region, scaling.cooldown_out, &[PlanKind::Start], facts);
        let is_delayed = self.is_retry_delayed(PlanKind::Start, None, &pool.name, region);
        // A plan in progress may solve the problem, so this is not recorded as a rejection.
        if has_cooled_down && !is_delayed && !self.has_plan_in(region, facts) {
            self.start_node_or_make_room(pool, region, evidence, facts, now, out);
        }
    }

    /// Stops a node of a pool whose load has been low for long enough.
    fn stop_idle_node(
        &mut self,
        scaled: ScaledPool<'_>,
        evidence: String,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let ScaledPool {
            pool,
            region,
            scaling,
            count,
            ..
        } = scaled;
        let plans = [PlanKind::Start, PlanKind::Stop];
        if !is_cooldown_over(pool, region, scaling.cooldown_in, &plans, facts) {
            return;
        }
        // A stop below `min_nodes` is not even requested, because its rejection would be reported to users.
        if count <= scaling.min_nodes {
            return;
        }
        let Some(node) = select_node_to_stop(pool, region, facts) else {
            return;
        };
        if self.is_stop_delayed(&node.id, pool, region, facts) {
            return;
        }

        let reason = if self.scaling.down.has_ended_for_good(node, pool, region, facts, now) {
            // With this trigger, other nodes that have ended do not prevent the stop.
            let evidence = format!("its container has ended, and the load is low: {evidence}");
            PlanReason::new(VERDICT_DOWN, evidence)
        } else {
            PlanReason::new("load_low", evidence)
        };
        let request = scaling_request(PlanKind::Stop, Some(node), pool, region, reason);
        self.request_plan(&request, facts, now, out);
    }

    /// Starts or stops one node of a pool for an operator.
    pub(super) fn scale_manually(
        &mut self,
        request: ManualScaling<'_>,
        facts: &Facts<'_>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        let ManualScaling {
            pool,
            region,
            up,
            ticket,
            by,
            reason,
        } = request;
        let mut refuse = |constraint: &str, message: String| {
            out.push(Output::refusal(ticket, OperationError::against(constraint, message)));
        };

        let Some(scaling) = &pool.scaling else {
            let add = "add [pool.scaling] with a driver that starts nodes";
            let message = format!("pool \"{}\" has no `scaling`; {add}", pool.name);
            return refuse("enabled", message);
        };
        // A node in another region would serve clients who expect the regions of the pool.
        if up && !scaled_regions(pool, scaling, facts).contains(region) {
            let message = format!(
                "pool \"{}\" is not scaled in region \"{region}\"; add the region to `scaling.regions`",
                pool.name
            );
            return refuse("regions", message);
        }

        let request = if up {
            scaling_request(PlanKind::Start, None, pool, region, reason)
        } else if let Some(node) = select_node_to_stop(pool, region, facts) {
            scaling_request(PlanKind::Stop, Some(node), pool, region, reason)
        } else {
            let message = format!(
                "pool \"{}\" has no node in region \"{region}\" that scaling started; other nodes are not stopped",
                pool.name
            );
            return refuse("started", message);
        };
        let request = PlanRequest {
            by,
            ticket: Some(ticket),
            ..request
        };
        self.request_plan(&request, facts, now, out);
    }
}

pub(super) fn scaling_request<'a>(
    plan: PlanKind,
    node: Option<&'a Node>,
    pool: &'a Pool,
    region: &'a RegionName,
    reason: PlanReason,
) -> PlanRequest<'a> {
    PlanRequest {
        plan,
        node,
        pool,
        region,
        reason,
        by: String::new(),
        ticket: None,
        to: None,
        mode: (plan == PlanKind::Stop).then_some(FailoverMode::Graceful),
        ignores_limits: false,
    }
}

/// Returns all pools with automatic scaling, once for each region in which they are scaled.
fn scaled_pools<'a>(facts: &Facts<'a>) -> Vec<(&'a Pool, RegionName, &'a Scaling)> {
    let pools = facts.catalog.pools().iter();
    let enabled = pools.filter_map(|pool| Some((pool, pool.scaling.as_ref().filter(|scaling| scaling.enabled)?)));
    let regions = enabled.flat_map(|(pool, scaling)| {
        scaled_regions(pool, scaling, facts)
            .into_iter()
            .map(move |region| (pool, region, scaling))
    });
    regions.collect()
}

/// Returns the scaling that the load of a pool's usable nodes in a region suggests.
fn demand_by_load(forecast: &StopForecast<'_>, scaled: ScaledPool<'_>) -> ScalingDemand {
    let ScaledPool {
        scaling, count, ended, ..
    } = scaled;
    if count < scaling.min_nodes {
        let nodes = format_count(count, "node");
        return ScalingDemand::More(format!("the pool has {nodes}, and min_nodes is {}", scaling.min_nodes));
    }
    if count.saturating_sub(ended) < scaling.min_nodes {
        let least = scaling.min_nodes;
        return ScalingDemand::More(format!(
            "{ended} of {count} nodes are dead and cannot be moved, and min_nodes is {least}"
        ));
    }

    // Without usable nodes the load is unknown. A move or another region has to help.
    if forecast.usable.is_empty() {
        return ScalingDemand::Nothing;
    }
    match scaling.target {
        Some(target) => demand_by_target(forecast, target.load, target.value),
        None => demand_by_thresholds(forecast, scaling),
    }
}

/// Returns the scaling that brings the mean load of the nodes closer to a target.
fn demand_by_target(forecast: &StopForecast<'_>, load: LoadMetric, target: f64) -> ScalingDemand {
    let Some(mean) = forecast.current_mean(load) else {
        return ScalingDemand::Unknown;
    };
    let ratio = mean / target;
    let usable = forecast.usable.len() as f64;
    let needed = (usable * ratio).ceil();

    let reason = || format!("{}: {mean:.1} per node, and the target is {target}", load.name());
    if ratio > 1.0 + TOLERANCE && needed > usable {
        ScalingDemand::More(reason())
    } else if ratio < 1.0 - TOLERANCE && needed < usable {
        ScalingDemand::Less(reason())
    } else {
        ScalingDemand::Nothing
    }
}

/// Suggests another node if any metric is high, and one less if all of them are low.
fn demand_by_thresholds(forecast: &StopForecast<'_>, scaling: &Scaling) -> ScalingDemand {
    let bands = [
        (LoadMetric::Connections, scaling.connections),
        (LoadMetric::Cpu, scaling.cpu),
        (LoadMetric::Memory, scaling.memory),
    ];
    let mut low_findings = Vec::new();
    let mut is_node_needed = false;
    let mut is_measurement_missing = false;
    for (metric, band) in bands {
        let Some(LoadThresholds { up, down }) = band else {
            continue;
        };
        // A missing measurement is no reason to start a node, and none to stop one.
        let Some(mean) = forecast.current_mean(metric) else {
            is_measurement_missing = true;
            continue;
        };
        if mean > up {
            return ScalingDemand::More(format!("{}: {mean:.1} per node, more than {up}", metric.name()));
        }
        // Stopping one node may raise the load of the others so much that it would be started again at once.
        if mean < down && !forecast.would_exceed(metric, up) {
            low_findings.push(format!("{}: {mean:.1} per node, less than {down}", metric.name()));
        } else {
            is_node_needed = true;
        }
    }

    if is_node_needed {
        return ScalingDemand::Nothing;
    }
    if is_measurement_missing {
        return ScalingDemand::Unknown;
    }
    if low_findings.is_empty() {
        // The pool has no thresholds.
        return ScalingDemand::Nothing;
    }
    ScalingDemand::Less(low_findings.join(", "))
}

/// Returns whether `cooldown` has passed, by the wall clock, since a plan of any kind in `plans` last ended for a pool
/// in a region.
pub(super) fn is_cooldown_over(
    pool: &Pool,
    region: &RegionName,
    cooldown: Duration,
    plans: &[PlanKind],
    facts: &Facts<'_>,
) -> bool {
    let ScalingResults {
        started_ms,
        stopped_ms,
        failed_starts,
    } = facts.managed.scaling_results(&pool.name, region);
    let end_times_ms = plans.iter().map(|plan| {
        if *plan == PlanKind::Start {
            started_ms
        } else {
            stopped_ms
        }
    });
    // An earlier leader with a wrong clock may have recorded the end. Ignore times a day or more in the future.
    let last_end_ms = end_times_ms
        .filter(|ended_ms| ended_ms.saturating_sub(facts.wall_now_ms) < DAY_MS)
        .max();

    // Each start that failed since the last successful one doubles the cooldown.
    let backoff_factor = 1_u32 << failed_starts.min(FAILURES_COUNTED_MAX);
    let cooldown = match plans {
        [PlanKind::Start] if failed_starts > 0 => cooldown.max(COOLDOWN_MIN) * backoff_factor,
        _ => cooldown,
    };
    let cooldown_ms = u64::try_from(cooldown.as_millis()).unwrap_or(u64::MAX);
    last_end_ms.is_none_or(|last_end_ms| facts.wall_now_ms.saturating_sub(last_end_ms) >= cooldown_ms)
}

/// Part of a limit that a predicted load may reach. The load varies, and should not exceed the limit soon after.
const REACHED_MAX: f64 = 0.9;

/// The usable nodes of a pool in a region, and the one that would be stopped next.
#[derive(Debug)]
struct StopForecast<'a> {
    usable: Vec<(&'a NodeId, &'a NodeFacts)>,
    stopped: Option<&'a NodeId>,
}

impl<'a> StopForecast<'a> {
    fn new(pool: &'a Pool, region: &RegionName, stopped: Option<&'a NodeId>, facts: &'a Facts<'_>) -> Self {
        let nodes = pool.nodes.iter().filter(|node| counts_for_scaling(node, region, facts));
        let with_facts = nodes.filter_map(|node| Some((&node.id, facts.nodes.get(&node.id)?)));
        Self {
            usable: with_facts.filter(|(_, facts)| facts.is_usable).collect(),
            stopped,
        }
    }

    /// Returns the mean load of the usable nodes now; `None`: it is not known for any of them.
    fn current_mean(&self, load: LoadMetric) -> Option<f64> {
        mean_load(load, self.usable.iter().map(|(_, node)| *node))
    }

    fn remaining_nodes(&self) -> impl Iterator<Item = &'a NodeFacts> {
        let stopped = self.stopped;
        self.usable
            .iter()
            .filter(move |(id, _)| Some(*id) != stopped)
            .map(|(_, node)| *node)
    }

    /// Returns the mean load of the remaining nodes; `None`: no node remains, or the load is unknown. They take over
    /// the connections of the stopped node with their CPU load, and at most its memory: how much of that belongs to
    /// connections is unknown.
    fn mean_after_stop(&self, load: LoadMetric) -> Option<f64> {
        let remaining = self.remaining_nodes().count();
        if remaining == 0 {
            return None;
        }
        Some(self.current_mean(load)? * self.usable.len() as f64 / remaining as f64)
    }

    /// Returns the load of the busiest remaining node, if the shares of the nodes stay the same.
    fn highest_after_stop(&self, load: LoadMetric) -> Option<f64> {
        let mean_after = self.mean_after_stop(load)?;
        let mean_now = mean_load(load, self.remaining_nodes()).filter(|mean| *mean > 0.0);
        let highest_now = self
            .remaining_nodes()
            .filter_map(|node| node_load(load, node))
            .reduce(f64::max);
        Some(
            mean_now
                .zip(highest_now)
                .map_or(mean_after, |(mean, highest)| highest * mean_after / mean),
        )
    }

    /// Returns whether the mean load of the remaining nodes would be so high that scaling soon starts a node again.
    fn would_exceed(&self, load: LoadMetric, threshold: f64) -> bool {
        self.mean_after_stop(load)
            .is_none_or(|mean| mean > threshold * REACHED_MAX)
    }

    /// Returns whether a remaining node would soon raise an alert whose remedy is to start a node.
    fn would_raise_alert(&self, pool: &Pool, facts: &Facts<'_>) -> bool {
        let policy = facts.catalog.alerts_of(pool);
        let limits = [
            (
                LoadMetric::Connections,
                AlertCondition::Connections,
                policy.limits.connections,
            ),
            (LoadMetric::Cpu, AlertCondition::Cpu, policy.limits.cpu_percent),
            (LoadMetric::Memory, AlertCondition::Memory, policy.limits.memory_mb),
        ];

        for (load, condition, limit) in limits {
            if policy.remedies.get(&condition) == Some(&Remedy::Scale)
                && let Some(limit) = limit
                && self
                    .highest_after_stop(load)
                    .is_some_and(|highest| highest > limit * REACHED_MAX)
            {
                return true;
            }
        }
        false
    }
}

/// Returns whether an alert of the pool is active whose remedy is to start a node. Its remedy must not be undone.
fn has_scaling_alert(pool: &Pool, region: &RegionName, facts: &Facts<'_>) -> bool {
    let remedies = &facts.catalog.alerts_of(pool).remedies;
    let active = facts.managed.alerts.values().filter(|alert| alert.cleared_ms.is_none());
    active.map(|alert| &alert.alert.subject).any(|subject| {
        subject.pool.as_ref() == Some(&pool.name)
            && subject.region.as_ref().is_none_or(|affected| affected == region)
            && remedies.get(&subject.condition) == Some(&Remedy::Scale)
    })
}

fn mean_load<'a>(load: LoadMetric, nodes: impl Iterator<Item = &'a NodeFacts>) -> Option<f64> {
    let loads: Vec<f64> = nodes.filter_map(|node| node_load(load, node)).collect();
    (!loads.is_empty()).then(|| loads.iter().sum::<f64>() / loads.len() as f64)
}

fn node_load(load: LoadMetric, node: &NodeFacts) -> Option<f64> {
    match load {
        LoadMetric::Connections => Some(f64::from(node.connections)),
        LoadMetric::Cpu => node.cpu_percent,
        LoadMetric::Memory => node.memory_mb,
    }
}
