//! Compares the requests that stay in a failing region with those that leave it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::detour::{Detour, DetourCounts};
use super::window::OutcomeCounts;
use crate::balance::NodeCounts;
use crate::model::RegionName;

/// Minimum number of requests for each sample, while the traffic may leave or return.
const SAMPLE_INTERVAL: u64 = 4;
/// The same while the traffic is moved, when samples are likely to fail.
const MOVED_INTERVAL: u64 = 40;
/// The same after [`SAMPLE_OVERDUE`] without a sample, so that light traffic returns soon too.
const OVERDUE_INTERVAL: u64 = 10;
const SAMPLE_OVERDUE: Duration = Duration::from_secs(10);
/// Number of samples after which an attempt to leave or return is given up.
const SAMPLES_MAX: u64 = 16;
/// Number of failed samples from which on such an attempt may be given up earlier.
const FAILED_SAMPLES_MIN: u64 = 3;
/// Time without the outcome of a sample after which it is given up too.
const STALLED_AFTER: Duration = Duration::from_secs(120);
/// Minimum number of successful samples to leave or return.
const SUCCESSES_MIN: u64 = 5;
/// Minimum log-likelihood ratio (G-test) to leave. Five successes elsewhere against 15 failures at home reach it.
const EVIDENCE_MIN: f64 = 11.0;
/// Minimum success rate at home to return, as a fraction of that of the moved requests.
const RETURN_FACTOR: f64 = 0.8;
/// Number of consecutive failures of moved requests after which the move is useless.
const MOVED_FAILURES_MAX: u64 = 100;

/// The stage of a detour.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum DetourStage {
    /// Samples go to other regions.
    Leaving,
    /// The requests go to other regions, except for rare samples.
    Moved,
    /// One of these samples has succeeded, so more of them stay.
    Returning,
}

/// One stage of a detour, with the outcomes of its requests.
#[derive(Debug)]
pub(super) struct RegionTrial {
    pub(super) stage: DetourStage,
    counts: Arc<DetourCounts>,
    home: OutcomeCounts,
    away: OutcomeCounts,
    away_failures_in_a_row: u64,
    /// Number of requests between the last two updates.
    pub(super) latest_requests: u64,
    sampled_at: Instant,
}

impl RegionTrial {
    pub(super) fn new(stage: DetourStage, latest_requests: u64, now: Instant) -> Self {
        Self {
            stage,
            counts: Arc::default(),
            home: OutcomeCounts::default(),
            away: OutcomeCounts::default(),
            away_failures_in_a_row: 0,
            latest_requests,
            sampled_at: now,
        }
    }

    pub(super) fn is_moved(&self) -> bool {
        self.stage != DetourStage::Leaving
    }

    pub(super) fn samples(&self) -> OutcomeCounts {
        if self.is_moved() { self.home } else { self.away }
    }

    /// Reads the outcomes that were counted since the last update.
    pub(super) fn collect_outcomes(&mut self, now: Instant) {
        let home = read_outcomes(&self.counts.home);
        let away = read_outcomes(&self.counts.away);
        let new_away = away.since(self.away);
        self.latest_requests = home.since(self.home).plus(new_away).finished();
        if new_away.succeeded > 0 {
            self.away_failures_in_a_row = 0;
        } else {
            self.away_failures_in_a_row += new_away.failed;
        }

        let samples_before = self.samples();
        self.home = home;
        self.away = away;
        if self.samples() != samples_before {
            self.sampled_at = now;
        }
    }

    /// Returns the stage that the outcomes call for; `None`: all requests stay in their region.
    pub(super) fn next_stage(&self, now: Instant) -> Option<DetourStage> {
        if self.away_failures_in_a_row >= MOVED_FAILURES_MAX {
            return None;
        }
        match self.stage {
            DetourStage::Leaving if self.is_better_away() => Some(DetourStage::Moved),
            DetourStage::Leaving if self.is_hopeless(now) => None,
            DetourStage::Moved if self.home.succeeded > 0 => Some(DetourStage::Returning),
            DetourStage::Returning if self.is_as_good_at_home() => None,
            DetourStage::Returning if self.is_hopeless(now) => Some(DetourStage::Moved),
            stage => Some(stage),
        }
    }

    fn is_better_away(&self) -> bool {
        let together = self.home.plus(self.away);
        let evidence = log_likelihood(self.home) + log_likelihood(self.away) - log_likelihood(together);
        self.home.have_nearly_all_failed()
            && self.away.succeeded >= SUCCESSES_MIN.max(self.away.failed)
            && evidence >= EVIDENCE_MIN
    }

    fn is_as_good_at_home(&self) -> bool {
        self.home.succeeded >= SUCCESSES_MIN && self.home.success_rate() >= RETURN_FACTOR * self.away.success_rate()
    }

    /// Returns true if further samples are not worth their risk.
    fn is_hopeless(&self, now: Instant) -> bool {
        let samples = self.samples();
        // Requests that fail everywhere must not keep the traffic from returning.
        let expected_rate = if self.is_moved() { self.away.success_rate() } else { 1.0 };
        let are_failing = samples.failed >= FAILED_SAMPLES_MIN && samples.success_rate() < expected_rate / 2.0;

        // Timeouts on one side arrive long after the successes on the other.
        let has_comparison = self.home.plus(self.away).finished() >= SAMPLES_MAX * SAMPLE_INTERVAL;
        let are_used_up = samples.finished() >= SAMPLES_MAX && has_comparison;
        are_failing || are_used_up || now.saturating_duration_since(self.sampled_at) >= STALLED_AFTER
    }

    /// Returns the instructions for picks until the next update. Heavy traffic needs no more samples than light
    /// traffic, so their interval grows with it.
    pub(super) fn to_detour(&self, region: &RegionName, avoided: Arc<[RegionName]>, now: Instant) -> Detour {
        let is_overdue = now.saturating_duration_since(self.sampled_at) >= SAMPLE_OVERDUE;
        let (sample_interval, samples_max) = match self.stage {
            DetourStage::Moved if is_overdue => (OVERDUE_INTERVAL.max(self.latest_requests * 4), u64::MAX),
            DetourStage::Moved => (MOVED_INTERVAL.max(self.latest_requests), u64::MAX),
            DetourStage::Leaving | DetourStage::Returning => {
                (SAMPLE_INTERVAL.max(self.latest_requests / SAMPLES_MAX), SAMPLES_MAX)
            }
        };
        Detour {
            region: region.clone(),
            is_moved: self.is_moved(),
            sample_interval,
            samples_max,
            avoided,
            counts: Arc::clone(&self.counts),
        }
    }
}

fn read_outcomes(counts: &NodeCounts) -> OutcomeCounts {
    let (finished, failed) = counts.finished_and_failed_requests();
    OutcomeCounts::new(finished, failed)
}

/// Returns the logarithm of the probability of these outcomes at their own success rate.
fn log_likelihood(counts: OutcomeCounts) -> f64 {
    let term = |count: u64| match count {
        0 => 0.0,
        _ => count as f64 * (count as f64 / counts.finished() as f64).ln(),
    };
    term(counts.succeeded) + term(counts.failed)
}
