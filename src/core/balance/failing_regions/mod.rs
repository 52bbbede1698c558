//! Finds the regions of a pool that fail their requests although their nodes pass the health checks, and decides where
//! these requests go. Also finds a pool that fails as a whole.
//!
//! Failures alone do not show that a region is at fault: the release or the requests may be broken. So a region that
//! fails (`window.rs`) first sends samples of its traffic elsewhere, and loses the rest only if the samples succeed
//! (`trial.rs`). The traffic returns in the same way. Samples are ordinary requests, and are sent once.
//! `detour.rs` has the result, which `view/detours/` applies to picks.
//!
//! The backup nodes of a pool count as one more region, which gets samples last and sends none.

mod detour;
mod streak;
mod trial;
mod window;

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

pub use detour::{Detour, PoolFailures};
use streak::FailureStreak;
use trial::{DetourStage, RegionTrial};
use window::{OutcomeCounts, OutcomeWindow, WINDOW};

use super::outliers::NodeStats;
use crate::model::{NodeKey, RegionName};

/// Number of requests that stay in a region for each sample of a useless trial, before the next trial begins.
const PAUSE_PER_SAMPLE: u64 = 20;
/// Time without requests after which a pool no longer counts as failing.
const OUTAGE_FORGOTTEN_AFTER: Duration = Duration::from_secs(3_600);

/// Detects the failing regions of one pool.
#[derive(Debug, Default)]
pub struct RegionFailureDetector {
    nodes: HashMap<NodeKey, NodeOutcomes>,
    /// The regions with nodes in use.
    regions: Vec<RegionOutcomes>,
    pool: OutcomeWindow,
    streak: FailureStreak,
    /// The latest failure of a reported outage, unless a request has succeeded since.
    last_failure_at: Option<Instant>,
}

/// The requests of one node.
#[derive(Debug, Default)]
struct NodeOutcomes {
    total: OutcomeCounts,
    /// The requests of the last update in which the node had any.
    latest: OutcomeCounts,
    is_updated: bool,
    /// Positions of these requests in the windows of the region and of the pool.
    region_position: u64,
    pool_position: u64,
}

/// The requests of one region, and the decision about them.
#[derive(Debug)]
struct RegionOutcomes {
    name: RegionName,
    window: OutcomeWindow,
    streak: FailureStreak,
    survey: RegionSurvey,
    trial: Option<RegionTrial>,
    /// Position of the window at which the next trial may begin.
    next_trial_at: u64,
    /// Other regions that were seen failing during the detour.
    avoided: Vec<RegionName>,
}

/// The nodes of a region at one update.
#[derive(Debug, Default)]
struct RegionSurvey {
    new: OutcomeCounts,
    nodes: usize,
    failing_nodes: usize,
    has_working_node: bool,
    has_backup: bool,
}

impl RegionFailureDetector {
    /// Returns true if updates change nothing without new responses.
    pub fn is_at_rest(&self) -> bool {
        self.streak.is_over()
            && self.last_failure_at.is_none()
            && self
                .regions
                .iter()
                .all(|region| region.trial.is_none() && region.streak.is_over())
    }

    /// Adds the responses since the last update, and returns the decisions. Without `may_move`, no request moves.
    pub fn update(&mut self, all_stats: &[NodeStats<'_>], may_move: bool, now: Instant) -> PoolFailures {
        self.forget_stale_trials(now);
        self.collect_outcomes(all_stats);

        let mut new = OutcomeCounts::default();
        for region in &mut self.regions {
            region.window.add(region.survey.new, now);
            new = new.plus(region.survey.new);
        }
        self.pool.add(new, now);
        let has_working_node = self.survey_nodes(all_stats);
        self.judge_pool(new, has_working_node, now);

        let may_move = may_move && self.regions.len() > 1;
        let mut failing_regions = Vec::new();
        for region in &mut self.regions {
            if region.name == *RegionName::backups() {
                continue;
            }
            if may_move {
                region.advance(now);
            } else {
                region.trial = None;
            }

            let survey = &region.survey;
            region
                .streak
                .update(&region.window, survey.new, survey.has_working_node, now);
            if region.streak.is_reported {
                failing_regions.push(region.name.clone());
            }
        }
        PoolFailures {
            detours: self.plan_detours(now),
            are_all_failing: self.is_pool_failing(),
            failing_regions,
        }
    }

    /// Returns true if a region fails as a whole, so that outlier detection has to leave its nodes alone. Exclusions
    /// would move the traffic without a trial, and keep the samples from its nodes.
    pub fn is_judged_as_whole(&self, name: &RegionName) -> bool {
        let Some(region) = self.regions.iter().find(|region| region.name == *name) else {
            return false;
        };

        // Idle nodes and backup nodes get their chance only through exclusions.
        let have_all_failed = region.is_failing() && region.survey.failing_nodes == region.survey.nodes;
        self.regions.len() > 1 && !region.survey.has_backup && (have_all_failed || region.is_moved())
    }

    fn forget_stale_trials(&mut self, now: Instant) {
        for region in self.regions.iter_mut().filter(|region| region.window.is_stale(now)) {
            region.trial = None;
            region.next_trial_at = 0;
        }
    }

    /// Sums up the new responses by region, and forgets the nodes and regions that are gone.
    fn collect_outcomes(&mut self, all_stats: &[NodeStats<'_>]) {
        for region in &mut self.regions {
            region.survey = RegionSurvey::default();
        }

        for stats in all_stats {
            let node = self.nodes.entry(stats.node).or_default();
            let total = OutcomeCounts::new(stats.finished, stats.failed);
            let new = total.since(node.total);
            node.total = total;
            node.is_updated = new.finished() > 0;
            if !stats.is_in_use {
                node.latest = OutcomeCounts::default();
                continue;
            }
            if node.is_updated {
                node.latest = new;
            }

            let survey = &mut find_or_add(&mut self.regions, group_of(stats)).survey;
            survey.new = survey.new.plus(new);
            survey.nodes += 1;
            if stats.is_backup {
                find_or_add(&mut self.regions, stats.region).survey.has_backup = true;
            }
        }

        self.regions.retain(|region| region.survey.nodes > 0);
        if self.nodes.len() > all_stats.len() {
            let present: HashSet<NodeKey> = all_stats.iter().map(|stats| stats.node).collect();
            self.nodes.retain(|node, _| present.contains(node));
        }
    }

    /// Finds the failing and the working nodes of each region. Returns true if any node of the pool works.
    ///
    /// Old successes do not count, because a strategy may send a node no further requests.
    fn survey_nodes(&mut self, all_stats: &[NodeStats<'_>]) -> bool {
        let mut has_working_node = false;
        for stats in all_stats.iter().filter(|stats| stats.is_in_use) {
            let node = self.nodes.entry(stats.node).or_default();
            let region = find_or_add(&mut self.regions, group_of(stats));
            if node.is_updated {
                node.region_position = region.window.position();
                node.pool_position = self.pool.position();
            }

            if node.latest.succeeded > node.latest.failed {
                region.survey.has_working_node |= region.window.includes(node.region_position);
                has_working_node |= self.pool.includes(node.pool_position);
            } else if node.latest.failed > 0 {
                region.survey.failing_nodes += 1;
            }
        }
        has_working_node
    }

    fn judge_pool(&mut self, new: OutcomeCounts, has_working_node: bool, now: Instant) {
        // A pool without usable nodes has another problem.
        if self.regions.is_empty() {
            self.pool.clear();
        }

        self.streak.update(&self.pool, new, has_working_node, now);

        // Visitors who stay away are no sign of a repair.
        let is_forgotten = self
            .last_failure_at
            .is_some_and(|at| now.saturating_duration_since(at) >= OUTAGE_FORGOTTEN_AFTER);
        if new.succeeded > 0 || self.regions.is_empty() || is_forgotten {
            self.last_failure_at = None;
        } else if new.failed > 0 && self.is_pool_failing() {
            self.last_failure_at = Some(now);
        }
    }

    fn is_pool_failing(&self) -> bool {
        self.streak.is_reported || self.last_failure_at.is_some()
    }

    /// Returns the detour of each region with a trial. It leads past other failing regions while a region is left.
    fn plan_detours(&mut self, now: Instant) -> Vec<Detour> {
        let mut detours = Vec::new();
        for index in 0..self.regions.len() {
            let region = &self.regions[index];
            let Some(trial) = &region.trial else { continue };

            let is_ruled_out = |other: &RegionOutcomes| other.name == region.name || other.is_moved();
            let has_failed = |other: &RegionOutcomes| other.is_failing() || region.avoided.contains(&other.name);
            let is_any_left = self
                .regions
                .iter()
                .any(|other| !is_ruled_out(other) && !has_failed(other));
            let mut avoided = Vec::new();
            for other in &self.regions {
                if is_ruled_out(other) || is_any_left && has_failed(other) {
                    avoided.push(other.name.clone());
                }
            }

            detours.push(trial.to_detour(&region.name, avoided.as_slice().into(), now));
            self.regions[index].avoided = avoided;
        }
        detours
    }
}

impl RegionOutcomes {
    fn is_failing(&self) -> bool {
        self.window.is_failing() && !self.survey.has_working_node
    }

    fn is_moved(&self) -> bool {
        self.trial.as_ref().is_some_and(RegionTrial::is_moved)
    }

    /// Begins, continues or ends the detour of the region.
    fn advance(&mut self, now: Instant) {
        let Some(mut trial) = self.trial.take() else {
            self.begin_trial_if_due(now);
            return;
        };

        trial.collect_outcomes(now);
        if trial.latest_requests > 0 {
            self.window.keep_fresh(now);
        }

        let is_needless = !trial.is_moved() && self.window.has_recovered();
        let next_stage = if is_needless { None } else { trial.next_stage(now) };
        match next_stage {
            Some(stage) if stage == trial.stage => self.trial = Some(trial),
            Some(stage) => self.trial = Some(RegionTrial::new(stage, trial.latest_requests, now)),
            None if trial.is_moved() => self.window.clear(),
            None => self.next_trial_at = self.window.position() + trial.samples().finished() * PAUSE_PER_SAMPLE,
        }
    }

    fn begin_trial_if_due(&mut self, now: Instant) {
        // The pause belongs to failures that are over, and must not delay the reaction to new ones.
        if self.window.counts().succeeded == WINDOW {
            self.next_trial_at = 0;
        }

        if self.is_failing() && self.window.position() >= self.next_trial_at {
            self.avoided.clear();
            self.trial = Some(RegionTrial::new(DetourStage::Leaving, self.survey.new.finished(), now));
        }
    }
}

fn group_of<'r>(stats: &NodeStats<'r>) -> &'r RegionName {
    if stats.is_backup {
        RegionName::backups()
    } else {
        stats.region
    }
}

fn find_or_add<'r>(regions: &'r mut Vec<RegionOutcomes>, name: &RegionName) -> &'r mut RegionOutcomes {
    let index = regions
        .iter()
        .position(|region| region.name == *name)
        .unwrap_or(regions.len());
    if index == regions.len() {
        regions.push(RegionOutcomes {
            name: name.clone(),
            window: OutcomeWindow::default(),
            streak: FailureStreak::default(),
            survey: RegionSurvey::default(),
            trial: None,
            next_trial_at: 0,
            avoided: Vec::new(),
        });
    }
    &mut regions[index]
}

#[cfg(test)]
mod tests;
