//! The assessment of a node: its verdict and measurements, combined from the observations of all peers.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::node_view::NodeView;
use super::peer_reports::{NearbyObservers, ObserverSet};
use super::verdict::{HOLD, HealthVote, LastVerdict, combine_votes};
use crate::model::{Health, NodeHealthReport, Pool, PostgresRole, ReplicationState, ResourceUsage, Verdict};

/// Time without votes in which a carried node gets its last verdict back if its trunk responds. A trunk outlasts a stall
/// of a minute, and works again several seconds before gossip brings new votes.
const STALL_HOLD: Duration = Duration::from_secs(90);
/// Interval at which the trunk of such a node is looked at, because it changes without an event.
const STALL_STEP: Duration = Duration::from_millis(250);

/// Verdict and measurements of a node, combined from the observations of all peers.
#[derive(PartialEq)]
struct NodeAssessment {
    verdict: Verdict,
    latency: Option<Duration>,
    usage: ResourceUsage,
    replication: Option<ReplicationState>,
    usable_since: Option<Instant>,
    silent_since: Option<Instant>,
}

impl NodeAssessment {
    /// Returns the verdict and the measurements that a node of the view has now.
    fn from_node(node: &NodeView) -> Self {
        Self {
            verdict: node.state.verdict,
            latency: node.latency,
            usage: node.usage,
            replication: node.replication,
            usable_since: node.usable_since,
            silent_since: node.silent_since,
        }
    }

    fn apply_to(self, node: &mut NodeView) {
        let Self {
            verdict,
            latency,
            usage,
            replication,
            usable_since,
            silent_since,
        } = self;

        node.state.verdict = verdict;
        node.latency = latency;
        node.usage = usage;
        node.replication = replication;
        node.usable_since = usable_since;
        node.silent_since = silent_since;
        node.was_judged |= verdict != Verdict::Unknown;
        if silent_since.is_none() {
            node.voted_verdict = verdict;
        }
    }
}

/// Judges the nodes of one pool one after the other, with reused buffers.
pub(super) struct NodeAssessor<'p> {
    /// Observers whose votes count.
    counting: ObserverSet,
    /// Observers whose votes count for a given node, by region.
    near: &'p NearbyObservers,
    pool: &'p Pool,
    /// Buffer for the votes on the current node.
    votes: Vec<HealthVote>,
    /// Buffer for the latencies of the current node.
    times: Vec<Duration>,
    /// Buffer for the usage values of the current node.
    figures: Vec<f64>,
    /// Buffer for the replication roles of the current node.
    roles: Vec<ReplicationState>,
}

impl<'p> NodeAssessor<'p> {
    pub(super) fn new(pool: &'p Pool, counting: ObserverSet, near: &'p NearbyObservers) -> Self {
        Self {
            counting,
            near,
            pool,
            votes: Vec::new(),
            times: Vec::new(),
            figures: Vec::new(),
            roles: Vec::new(),
        }
    }

    /// Updates the verdicts and measurements of `nodes`, and marks drains that are over. `previous` has the same nodes
    /// in the previous view, if their verdicts can be reused. Returns the earliest [`next_deadline`] of all nodes.
    pub(super) fn assess_all(
        mut self,
        nodes: &mut [Arc<NodeView>],
        previous: Option<&[Arc<NodeView>]>,
        now: Instant,
    ) -> Option<Instant> {
        for (index, node) in nodes.iter_mut().enumerate() {
            let has_changed = previous.is_none_or(|previous| !Arc::ptr_eq(&previous[index], node));
            // Without votes, the verdict depends on `local_health`, which changes without an event.
            let has_no_votes = node.silent_since.is_some();
            if has_changed || has_no_votes {
                let assessment = self.assess_node(node, now);
                if assessment != NodeAssessment::from_node(node) {
                    assessment.apply_to(Arc::make_mut(node));
                }
            }

            let drain_is_over = node.drain_deadline().is_some_and(|deadline| deadline <= now);
            if node.drain_is_over != drain_is_over {
                Arc::make_mut(node).drain_is_over = drain_is_over;
            }
        }

        nodes.iter().filter_map(|node| next_deadline(node, now)).min()
    }

    /// Returns the observers whose reports on this node count.
    fn observers_of(&self, node: &NodeView) -> ObserverSet {
        let near = self.near.observers_of(node.settings(), self.pool.observe);
        // Only this peer can check a local node, so its vote always counts.
        let near = if node.settings().is_local() {
            near
        } else {
            self.counting.intersection(near)
        };
        node.deciding_observers(near, self.counting)
    }

    /// Returns what this peer knows of the node's health without any check.
    fn local_health(&self, node: &NodeView, now: Instant) -> Option<Health> {
        if node.settings().is_carried {
            if node.live.lacks_trunk() {
                None
            } else {
                health_before_stall(node, now)
            }
        } else if node.live.is_suspect() {
            Some(Health::Down)
        } else if node.settings().is_service
            && node.is_enabled_with_address()
            && let Some(health) = last_good_health(node)
        {
            // A service is listed only while its peer is heard, so overloaded observers are no reason to give it up.
            Some(health)
        } else {
            // A node without checks needs no result before it counts as up.
            (!self.pool.checks.are_periodic()).then_some(Health::Up)
        }
    }

    /// Combines the reports on a node into one verdict and the medians of its measurements.
    fn assess_node(&mut self, node: &NodeView, now: Instant) -> NodeAssessment {
        let counting = self.observers_of(node);
        let reports = || node.reports_from(counting).map(|(_, report)| report);

        self.votes.clear();
        self.votes.extend(reports().filter_map(|report| {
            Some(HealthVote {
                health: report.vote?,
                reached_before: report.reached_before,
            })
        }));

        self.times.clear();
        self.times.extend(reports().filter_map(|report| report.latency));
        let reported_latency = node.latency_through.or_else(|| median(&mut self.times, Ord::cmp));
        let reported_usage = self.median_usage(node, counting);
        let replication = self.assess_replication(node, counting);

        // While no observer votes, the node keeps its last measurements.
        let is_silent = self.votes.is_empty();
        let silent_since = is_silent.then(|| node.silent_since.unwrap_or(now));
        let (latency, usage) = if is_silent {
            (reported_latency.or(node.latency), node.usage)
        } else {
            (reported_latency, reported_usage)
        };

        let last_verdict = silent_since.map(|since| LastVerdict {
            verdict: node.state.verdict,
            silent: now.saturating_duration_since(since),
        });
        let verdict = combine_votes(&self.votes, last_verdict, self.local_health(node, now));
        let usable = matches!(verdict, Verdict::Up | Verdict::Degraded);
        NodeAssessment {
            verdict,
            latency,
            usage,
            replication,
            usable_since: usable.then(|| node.usable_since.unwrap_or(now)),
            silent_since,
        }
    }

    /// Returns the medians of the CPU and memory usage that these observers report for a node.
    fn median_usage(&mut self, node: &NodeView, observers: ObserverSet) -> ResourceUsage {
        let mut median_of = |figure: fn(NodeHealthReport) -> Option<f64>| {
            let reports = node.reports_from(observers).map(|(_, report)| report);
            self.figures.clear();
            self.figures.extend(reports.filter_map(figure));
            median(&mut self.figures, f64::total_cmp)
        };
        ResourceUsage {
            cpu_percent: median_of(|report| report.usage.cpu_percent),
            memory_mb: median_of(|report| report.usage.memory_mb),
        }
    }

    /// Returns the replication state of a node, combined from the reports of these observers.
    fn assess_replication(&mut self, node: &NodeView, observers: ObserverSet) -> Option<ReplicationState> {
        let states = node
            .reports_from(observers)
            .filter_map(|(_, report)| report.replication);
        self.roles.clear();
        self.roles.extend(states);
        let reported = combine_replication(&mut self.roles);

        if self.pool.checks.postgres().is_some() {
            // A server that is down keeps its last role, so that a server of an earlier timeline does not replace it.
            reported.or(node.replication)
        } else {
            reported
        }
    }
}

/// Returns the last health of a carried node that was usable until its votes stopped, less than [`STALL_HOLD`] ago.
fn health_before_stall(node: &NodeView, now: Instant) -> Option<Health> {
    if !node.settings().is_carried || now >= node.silent_since? + STALL_HOLD {
        return None;
    }

    last_good_health(node)
}

/// Returns the health of a node by its last votes; `None` if it was not usable.
fn last_good_health(node: &NodeView) -> Option<Health> {
    match node.voted_verdict {
        Verdict::Up => Some(Health::Up),
        Verdict::Degraded => Some(Health::Degraded),
        Verdict::Down | Verdict::Unknown => None,
    }
}

/// Returns the next time after `now` at which a node has to be assessed even without an event: its drain times out, its
/// last verdict expires after [`HOLD`] without votes, or its trunk may have returned.
fn next_deadline(node: &NodeView, now: Instant) -> Option<Instant> {
    let follows_trunk = node.is_unobserved_for(HOLD, now) && health_before_stall(node, now).is_some();
    let verdict_expires_at = if follows_trunk {
        Some(now + STALL_STEP)
    } else {
        node.silent_since.map(|since| since + HOLD)
    };

    let deadlines = [verdict_expires_at, node.drain_deadline()].into_iter().flatten();
    deadlines.filter(|&deadline| now < deadline).min()
}

/// Returns the lower median of the values that observers measured. If two observers differ, the lower latency counts,
/// because the nearer observer sends the traffic.
fn median<T: Copy>(all: &mut [T], order: impl FnMut(&T, &T) -> Ordering) -> Option<T> {
    let middle = all.len().checked_sub(1)? / 2;
    Some(*all.select_nth_unstable_by(middle, order).1)
}

/// Combines the reports of all observers on the role of a PostgreSQL server. A promotion begins a new timeline, so only
/// reports with the newest timeline count. Of those the majority decides. A tie means replica: no write goes to a
/// server that only half of the observers consider a primary.
fn combine_replication(states: &mut Vec<ReplicationState>) -> Option<ReplicationState> {
    let timeline = states.iter().map(|state| state.timeline).max()?;
    states.retain(|state| state.timeline == timeline);

    let primaries = states.iter().filter(|state| state.is_primary()).count();
    if primaries * 2 > states.len() {
        return Some(ReplicationState {
            role: PostgresRole::Primary,
            timeline,
        });
    }

    let mut lags: Vec<u32> = states
        .iter()
        .filter_map(|state| match state.role {
            PostgresRole::Primary => None,
            PostgresRole::Replica { lag_ms } => lag_ms,
        })
        .collect();
    Some(ReplicationState {
        role: PostgresRole::Replica {
            lag_ms: median(&mut lags, Ord::cmp),
        },
        timeline,
    })
}
