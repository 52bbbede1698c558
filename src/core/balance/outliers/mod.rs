//! Outlier detection: finds the nodes of a pool that respond worse than the others.
//!
//! A node may pass its health check and still fail requests. Its responses are compared with those of the rest of the
//! pool, so that no node is excluded if all of them fail alike. A node that fails nearly every request is excluded for
//! a while. A node that fails more than the others, or is far slower, gets fewer requests. The weight of earlier
//! responses halves every [`HALF_LIFE`], as long as enough of them remain ([`RESPONSES_KEPT`]).
//!
//! A request has failed if it gets a 5xx status except 501, times out, or loses its connection, unless the node may
//! only have closed an idle connection. It has also failed if its client gives up after the node was silent for long
//! enough to be suspected. An excluded node keeps its sessions, and gets the requests that no other node can take.
//!
//! If all other nodes are idle backup nodes, there are no responses to compare with, so it takes 27 consecutive
//! failures to exclude a node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use crate::model::{NodeKey, RegionName};

/// Half-life of the weight of counted responses.
const HALF_LIFE: Duration = Duration::from_secs(5);
/// Average weight of the earlier responses of each node that remains, however old they are. Without it, a node with few
/// requests would never have enough responses to compare.
const RESPONSES_KEPT: f64 = 70.0;
/// Minimum number of consecutive failures to exclude a node, as in Envoy. With few responses of other nodes, it takes
/// more: see [`CHANCE_MAX`].
const FAILURES_IN_A_ROW: u32 = 5;
/// Maximum probability that consecutive failures are chance, to exclude their node: at the recent failure rate of the
/// other nodes, and at their failure rate since the first of these failures. The second one matters if all nodes begin
/// to fail together: none is excluded.
const CHANCE_MAX: f64 = 1e-8;
const CHANCE_SINCE_MAX: f64 = 1e-5;
/// Failure rate of the other nodes from which on no node is excluded.
const OTHERS_FAILURES_MAX: f64 = 0.5;
/// Number of recent responses below which the history of a backup node is cleared. An idle backup node that once failed
/// could otherwise never replace a failing node.
const BACKUP_RESPONSES_MIN: f64 = 0.1;
/// Duration of the first exclusion. The second one takes twice as long, the third one three times, and so on.
const EXCLUDED_FOR: Duration = Duration::from_secs(30);
/// Maximum duration of an exclusion. After the same time without an exclusion, durations start again with the first
/// one.
const EXCLUDED_MAX: Duration = Duration::from_secs(300);
/// Minimum number of responses of a node, and of nodes with as many, to compare the success rates of a pool, as in
/// Envoy.
const RATE_RESPONSES: f64 = 100.0;
const RATE_NODES: usize = 5;
/// Standard deviations below the mean success rate that exclude a node, as in Envoy.
const RATE_DEVIATIONS: f64 = 1.9;
/// Minimum number of failures, and minimum excess of the failure rate over that of the other nodes, to exclude a node
/// by its success rate. Without these minimums the worst of several equal nodes would be excluded.
const RATE_FAILURES: f64 = 10.0;
const RATE_EXCESS: f64 = 0.05;
/// Standard errors that are subtracted from a measured failure rate: before a node is excluded, and before it gets
/// fewer requests.
const ERRORS_EXCLUDED: f64 = 4.0;
const ERRORS_SHARE: f64 = 1.0;
/// Minimum number of failures to reduce the share of a node.
const FAILURES_MIN: f64 = 3.0;
/// Minimum number of responses of the other nodes to compare a node with them.
const OTHERS_MIN: f64 = 10.0;
/// Loss of share for each unit by which the failure rate of a node exceeds that of the others.
const LOSS: f64 = 3.5;
/// Minimum share of a node that is not excluded.
const SHARE_MIN: f64 = 0.1;
/// Minimum change of a share. Smaller changes are not worth a new distribution.
const SHARE_STEP: f64 = 0.1;
/// Minimum factor and minimum difference by which the average response time of a slow node exceeds the median of the
/// others in its region, and minimum duration of that.
const SLOW_TIMES: u32 = 3;
const SLOW_MORE: Duration = Duration::from_millis(50);
const SLOW_FOR: Duration = Duration::from_secs(30);
/// Factor for the share of a slow node.
const SLOW_SHARE: f64 = 0.5;

/// Counters of a node since the peer started.
#[derive(Clone, Copy, Debug)]
pub struct NodeStats<'r> {
    /// The node to which these counters belong.
    pub node: NodeKey,
    /// Its region. Response times are compared within a region, because distant nodes are slower.
    pub region: &'r RegionName,
    /// Requests that ended with a response or a failure.
    pub finished: u64,
    /// Requests that failed.
    pub failed: u64,
    /// Average time to the response head.
    pub response_time: Option<Duration>,
    /// True for a node that is enabled and up. The history of other nodes is cleared.
    pub is_in_use: bool,
    /// True for a backup node. It is never excluded, but can take the requests of an excluded node.
    pub is_backup: bool,
    /// True for a node that may be down. It is not compared until a health check has decided.
    pub is_suspect: bool,
}

/// The share of requests that a node gets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OutlierDecision {
    /// The node for which this was decided.
    pub node: NodeKey,
    /// Factor for the weight of the node.
    pub share: f64,
    /// End of its exclusion. Until then it gets requests only if no other node can take them.
    pub excluded_until: Option<Instant>,
}

/// Detects the outliers among the nodes of one pool.
#[derive(Debug, Default)]
pub struct OutlierDetector {
    nodes: HashMap<NodeKey, OutlierHistory>,
    updated_at: Option<Instant>,
    /// All responses of the pool since the peer started.
    total: ResponseCounts,
    /// The sum of [`NodeStats::finished`] at the last update, if every node had its whole share then.
    rests_at: Option<u64>,
}

#[derive(Debug)]
struct OutlierHistory {
    /// Finished and failed requests at the last update.
    seen: (u64, u64),
    recent: ResponseCounts,
    failures_in_a_row: u64,
    /// All responses of the pool before the first of these failures.
    total_before: ResponseCounts,
    slow_since: Option<Instant>,
    share: f64,
    excluded_until: Option<Instant>,
    exclusions: u32,
    /// End of the last exclusion.
    free_since: Option<Instant>,
}

/// Numbers of responses. Those of a single node lose weight with age.
#[derive(Clone, Copy, Debug, Default)]
struct ResponseCounts {
    finished: f64,
    failed: f64,
}

impl ResponseCounts {
    fn failure_rate(self) -> f64 {
        if self.finished > 0.0 {
            self.failed / self.finished
        } else {
            0.0
        }
    }

    fn add(self, other: Self) -> Self {
        Self {
            finished: self.finished + other.finished,
            failed: self.failed + other.failed,
        }
    }

    fn subtract(self, other: Self) -> Self {
        Self {
            finished: (self.finished - other.finished).max(0.0),
            failed: (self.failed - other.failed).max(0.0),
        }
    }
}

impl OutlierHistory {
    fn new(seen: (u64, u64)) -> Self {
        Self {
            seen,
            recent: ResponseCounts::default(),
            failures_in_a_row: 0,
            total_before: ResponseCounts::default(),
            slow_since: None,
            share: 1.0,
            excluded_until: None,
            exclusions: 0,
            free_since: None,
        }
    }

    /// Clears the history, except for the number of exclusions.
    fn reset(&mut self, now: Instant) {
        let free_since = if self.excluded_until.is_some() {
            Some(now)
        } else {
            self.free_since
        };
        *self = Self {
            exclusions: self.exclusions,
            free_since,
            ..Self::new(self.seen)
        };
    }

    /// Adds the responses since the last update to the recent counts, and returns the added counts. The earlier counts
    /// are first multiplied by `decay`.
    fn add_responses(&mut self, stats: &NodeStats<'_>, decay: f64) -> ResponseCounts {
        let (finished_before, failed_before) = self.seen;
        let finished = stats.finished.saturating_sub(finished_before);
        let failed = stats.failed.saturating_sub(failed_before);
        self.seen = (stats.finished, stats.failed);

        let new_responses = ResponseCounts {
            finished: finished as f64,
            failed: failed as f64,
        };
        self.recent.finished *= decay;
        self.recent.failed *= decay;
        self.recent = self.recent.add(new_responses);

        let has_any_succeeded = finished > failed;
        if has_any_succeeded {
            self.failures_in_a_row = 0;
        } else {
            self.failures_in_a_row = self.failures_in_a_row.saturating_add(failed);
        }
        new_responses
    }

    fn exclude(&mut self, now: Instant) {
        self.free_since = None;
        self.exclusions = self.exclusions.saturating_add(1);
        self.excluded_until = Some(now + EXCLUDED_FOR.saturating_mul(self.exclusions).min(EXCLUDED_MAX));
    }

    /// Resets the count of exclusions once the node has gone without an exclusion for [`EXCLUDED_MAX`].
    fn forget_old_exclusions(&mut self, now: Instant) {
        let free_for = self.free_since.map(|since| now.saturating_duration_since(since));
        if free_for.is_some_and(|time| time >= EXCLUDED_MAX) {
            self.exclusions = 0;
            self.free_since = None;
        }
    }

    /// Sets the share of the node. It is reduced if the node fails more than the others, or has been slow for long.
    fn update_share(&mut self, other_nodes: ResponseCounts, is_slow: bool, now: Instant) {
        self.slow_since = if is_slow { self.slow_since.or(Some(now)) } else { None };
        let is_slow_for_long = self
            .slow_since
            .is_some_and(|since| now.saturating_duration_since(since) >= SLOW_FOR);

        let excess_failure_rate = self.excess_failure_rate(other_nodes, ERRORS_SHARE);
        let mut share = (1.0 - LOSS * excess_failure_rate).max(SHARE_MIN);
        if is_slow_for_long {
            share *= SLOW_SHARE;
        }

        // A small change is not worth a new distribution, except for the last step back to the whole share.
        let is_whole_again = share >= 1.0 && self.share < 1.0;
        if is_whole_again || (share - self.share).abs() >= SHARE_STEP {
            self.share = share;
        }
    }

    /// Returns true if the consecutive failures cannot be chance. `other_nodes`: recent responses of the other nodes;
    /// `total`: all responses of the pool.
    fn fails_beyond_chance(&self, other_nodes: ResponseCounts, total: ResponseCounts) -> bool {
        let row = u32::try_from(self.failures_in_a_row).unwrap_or(u32::MAX);
        // One failure and one success are added, so that a few successes do not imply that nothing ever fails.
        let chance =
            |other_nodes: ResponseCounts| ((other_nodes.failed + 1.0) / (other_nodes.finished + 2.0)).powf(row.into());
        let own = ResponseCounts {
            finished: row.into(),
            failed: row.into(),
        };
        let others_since = total.subtract(self.total_before).subtract(own);

        row >= FAILURES_IN_A_ROW
            && [other_nodes, others_since]
                .iter()
                .all(|other_nodes| other_nodes.failure_rate() < OTHERS_FAILURES_MAX)
            && chance(other_nodes) < CHANCE_MAX
            && chance(others_since) < CHANCE_SINCE_MAX
    }

    /// Returns true if the failure rate is above `rate_max`, rests on enough responses, and clearly exceeds the rate of
    /// the other nodes.
    fn fails_significantly_above(&self, rate_max: f64, other_nodes: ResponseCounts) -> bool {
        self.recent.failure_rate() > rate_max
            && self.recent.finished >= RATE_RESPONSES
            && self.recent.failed >= RATE_FAILURES
            && self.excess_failure_rate(other_nodes, ERRORS_EXCLUDED) >= RATE_EXCESS
    }

    /// Returns true if the node fails most requests.
    fn is_failing(&self) -> bool {
        self.failures_in_a_row >= FAILURES_IN_A_ROW.into() || self.recent.failure_rate() >= OTHERS_FAILURES_MAX
    }

    /// Returns true if the node has its whole share, and none of its timers is running.
    fn is_at_rest(&self) -> bool {
        self.share >= 1.0 && self.excluded_until.is_none() && self.free_since.is_none() && self.slow_since.is_none()
    }

    /// Returns the excess of its failure rate over that of the others, less this number of standard errors; at least 0.
    fn excess_failure_rate(&self, other_nodes: ResponseCounts, standard_errors: f64) -> f64 {
        if self.recent.failed < FAILURES_MIN || other_nodes.finished < OTHERS_MIN {
            return 0.0;
        }
        let rate = self.recent.failure_rate();
        let standard_error = (rate * (1.0 - rate) / self.recent.finished).sqrt();
        (rate - other_nodes.failure_rate() - standard_errors * standard_error).max(0.0)
    }
}

impl OutlierDetector {
    /// Returns true if every node had its whole share at the last update, so that updates change nothing without new
    /// responses.
    pub fn is_at_rest(&self) -> bool {
        self.rests_at.is_some()
    }

    /// Returns true if an update would change nothing: every node has its whole share, and there are no responses since
    /// the last update. `finished`: the sum of [`NodeStats::finished`].
    pub fn needs_no_update(&self, finished: u64) -> bool {
        self.rests_at == Some(finished)
    }

    /// Adds the new responses to the history of each node, and forgets what has expired.
    fn update_histories(&mut self, all_stats: &[NodeStats<'_>], now: Instant) {
        let previous_update = self.updated_at.replace(now);
        let elapsed = previous_update.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let decay = self.decay_factor(all_stats, elapsed);

        for stats in all_stats {
            self.update_node_history(stats, decay, now);
        }

        let has_removed_nodes = self.nodes.len() > all_stats.len();
        if has_removed_nodes {
            let present: HashSet<NodeKey> = all_stats.iter().map(|stats| stats.node).collect();
            self.nodes.retain(|node, _| present.contains(node));
        }

        // If a node begins to fail now, it is compared with the responses of the pool from this point on.
        for record in self.nodes.values_mut().filter(|record| record.failures_in_a_row == 0) {
            record.total_before = self.total;
        }
    }

    /// Adds the new responses of one node to its history and to the total of the pool. Resets the history if the node
    /// is out of use or an idle backup, or if its exclusion has ended.
    fn update_node_history(&mut self, stats: &NodeStats<'_>, decay: f64, now: Instant) {
        let seen = (stats.finished, stats.failed);
        let record = self
            .nodes
            .entry(stats.node)
            .or_insert_with(|| OutlierHistory::new(seen));
        if stats.is_suspect {
            // The node may be down, so skip its responses until a health check has decided.
            record.seen = seen;
            return;
        }

        let new_responses = record.add_responses(stats, decay);
        self.total = self.total.add(new_responses);

        let is_idle_backup = stats.is_backup && record.recent.finished < BACKUP_RESPONSES_MIN;
        let has_exclusion_ended = record.excluded_until.is_some_and(|until| until <= now);
        if !stats.is_in_use || is_idle_backup || has_exclusion_ended {
            record.reset(now);
        }
        record.forget_old_exclusions(now);
    }

    /// Returns the factor by which earlier responses lose weight in `elapsed`. All nodes use the same factor, so that
    /// their counts cover the same period.
    fn decay_factor(&self, all_stats: &[NodeStats<'_>], elapsed: Duration) -> f64 {
        // The average node keeps at least `RESPONSES_KEPT` responses, or all of them if it has fewer.
        let decay_min = RESPONSES_KEPT / self.average_responses(all_stats).max(RESPONSES_KEPT);
        let half_lives = elapsed.as_secs_f64() / HALF_LIFE.as_secs_f64();
        0.5_f64.powf(half_lives).max(decay_min)
    }

    /// Updates the counters and returns the new share of each node. `is_busy`: every node that works at all is
    /// needed, so only those that fail most requests are excluded.
    pub fn update(&mut self, all_stats: &[NodeStats<'_>], is_busy: bool, now: Instant) -> Vec<OutlierDecision> {
        self.update_histories(all_stats, now);

        let is_compared = |stats: &&NodeStats<'_>| stats.is_in_use && !stats.is_suspect;
        let mut compared: Vec<&NodeStats<'_>> = all_stats.iter().filter(is_compared).collect();
        self.exclude_outliers(&compared, is_busy, now);
        compared.retain(|stats| !stats.is_backup);
        self.update_shares(&compared, now);

        // While all nodes are at rest, `needs_no_update` lets the caller skip updates until this sum changes.
        let finished = all_stats.iter().map(|stats| stats.finished).sum();
        self.rests_at = self.nodes.values().all(OutlierHistory::is_at_rest).then_some(finished);

        all_stats
            .iter()
            .map(|stats| {
                let record = self.nodes.get(&stats.node);
                OutlierDecision {
                    node: stats.node,
                    share: record.map_or(1.0, |record| record.share),
                    excluded_until: record.and_then(|record| record.excluded_until),
                }
            })
            .collect()
    }

    /// Returns the average weight of the recent responses of a node that is no backup.
    fn average_responses(&self, figures: &[NodeStats<'_>]) -> f64 {
        let count = figures
            .iter()
            .filter(|figures| figures.is_in_use && !figures.is_backup)
            .count();
        self.nodes.values().map(|record| record.recent.finished).sum::<f64>() / count.max(1) as f64
    }

    /// Excludes the nodes that fail far more than the others, up to [`Self::exclusion_limit`].
    fn exclude_outliers(&mut self, in_use: &[&NodeStats<'_>], is_busy: bool, now: Instant) {
        let excluded_max = self.exclusion_limit(in_use);
        if is_busy {
            for record in self.nodes.values_mut() {
                if record.excluded_until.is_some() && !record.is_failing() {
                    record.reset(now);
                }
            }
        }

        let mut excluded: Vec<(Instant, NodeKey)> = in_use
            .iter()
            .filter_map(|stats| Some((self.nodes.get(&stats.node)?.excluded_until?, stats.node)))
            .collect();
        // The limit may have dropped, for example because nodes have left. End the exclusions that expire first.
        excluded.sort_unstable();
        let too_many = excluded.len().saturating_sub(excluded_max);
        for (_, node) in excluded.drain(..too_many) {
            if let Some(record) = self.nodes.get_mut(&node) {
                record.reset(now);
            }
        }

        let mut outliers: Vec<NodeKey> = self.find_outliers(in_use);
        outliers.retain(|node| !is_busy || self.nodes.get(node).is_some_and(OutlierHistory::is_failing));
        outliers.truncate(excluded_max - excluded.len());
        for node in outliers {
            if let Some(record) = self.nodes.get_mut(&node) {
                record.exclude(now);
            }
        }
    }

    /// Returns how many nodes may be excluded at a time: a third of the main nodes, but at least one if another node,
    /// even a backup node, can take the requests.
    fn exclusion_limit(&self, in_use: &[&NodeStats<'_>]) -> usize {
        let main_node_count = in_use.iter().filter(|stats| !stats.is_backup).count();
        let records = in_use.iter().filter_map(|stats| self.nodes.get(&stats.node));
        let mut serving = records.filter(|record| record.excluded_until.is_none());
        // An exclusion is useless if the remaining nodes fail too, or if none remains.
        let are_others_failing = serving.all(OutlierHistory::is_failing);
        if in_use.len() < 2 || are_others_failing {
            0
        } else {
            (main_node_count / 3).max(1)
        }
    }

    /// Returns the nodes to exclude, the worst first.
    fn find_outliers(&self, in_use: &[&NodeStats<'_>]) -> Vec<NodeKey> {
        let serving_record = |node: NodeKey| self.nodes.get(&node).filter(|record| record.excluded_until.is_none());
        let serving = || in_use.iter().filter_map(|stats| serving_record(stats.node));
        let all_responses = serving().fold(ResponseCounts::default(), |sum, record| sum.add(record.recent));

        let rates: Vec<f64> = serving()
            .filter(|record| record.recent.finished >= RATE_RESPONSES)
            .map(|record| record.recent.failure_rate())
            .collect();
        let rate_max = Self::usual_failure_rate_max(&rates);

        let mut outliers: Vec<(f64, NodeKey)> = Vec::new();
        for stats in in_use.iter().filter(|stats| !stats.is_backup) {
            let Some(record) = serving_record(stats.node) else {
                continue;
            };
            let other_nodes = all_responses.subtract(record.recent);
            let has_unusual_rate = rate_max.is_some_and(|limit| record.fails_significantly_above(limit, other_nodes));
            if has_unusual_rate || record.fails_beyond_chance(other_nodes, self.total) {
                outliers.push((record.recent.failure_rate(), stats.node));
            }
        }

        outliers
            .sort_unstable_by(|(rate_a, node_a), (rate_b, node_b)| rate_b.total_cmp(rate_a).then(node_a.cmp(node_b)));
        outliers.into_iter().map(|(_, node)| node).collect()
    }

    /// Returns the failure rate above which a node stands out from these; `None`: they are too few to tell.
    fn usual_failure_rate_max(rates: &[f64]) -> Option<f64> {
        if rates.len() < RATE_NODES {
            return None;
        }
        let mean = rates.iter().sum::<f64>() / rates.len() as f64;
        let variance = rates.iter().map(|rate| (rate - mean).powi(2)).sum::<f64>() / rates.len() as f64;
        Some(mean + RATE_DEVIATIONS * variance.sqrt())
    }

    /// Sets the share of each node by its failures and its response time.
    fn update_shares(&mut self, in_use: &[&NodeStats<'_>], now: Instant) {
        let recent = |node: &NodeKey| self.nodes.get(node).map(|record| record.recent).unwrap_or_default();
        let all_responses = in_use
            .iter()
            .fold(ResponseCounts::default(), |sum, stats| sum.add(recent(&stats.node)));

        let mut times: BTreeMap<&RegionName, Vec<Duration>> = BTreeMap::new();
        for stats in in_use {
            times.entry(stats.region).or_default().extend(stats.response_time);
        }
        for region_times in times.values_mut() {
            region_times.sort_unstable();
        }

        for stats in in_use {
            let Some(record) = self.nodes.get_mut(&stats.node) else {
                continue;
            };

            let is_slow = stats
                .response_time
                .is_some_and(|time| is_far_above_median(time, &times[stats.region]));
            let other_nodes = all_responses.subtract(record.recent);
            record.update_share(other_nodes, is_slow, now);
        }
    }
}

/// Returns true if `time`, which is one of `sorted_times`, is far above the median of the other times.
fn is_far_above_median(time: Duration, sorted_times: &[Duration]) -> bool {
    median_without(sorted_times, time).is_some_and(|median| time > (median * SLOW_TIMES).max(median + SLOW_MORE))
}

/// Returns the lower median of sorted times without one time of value `without`; `None` if there is no other time.
fn median_without(times: &[Duration], without: Duration) -> Option<Duration> {
    let others = times.len().checked_sub(2)?;
    let middle = others / 2;
    let skipped = times.partition_point(|time| *time < without);
    times.get(if middle < skipped { middle } else { middle + 1 }).copied()
}

#[cfg(test)]
mod tests;
