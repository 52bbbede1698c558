//! Learns the speed of a node and the number of its workers from its response times.
//!
//! A node with `w` workers responds in its own time as long as it has at most `w` requests, and beyond that in
//! proportion to their number. Each possible `w` is a hypothesis that predicts the next response time, and collects
//! doubt when others predict it better.
//!
//! A node whose database becomes slow also has more requests and longer times. So each hypothesis follows the level of
//! the latest times, and only what happens between requests of nearly the same moment counts as evidence. Doubt does not
//! fade with time: a limit that is kept prevents the very responses that would confirm it.

use std::sync::LazyLock;

/// The numbers of workers that are told apart. The last one stands for a node without a limit.
const WORKERS: [u32; 24] = [
    1, 2, 3, 4, 5, 6, 8, 10, 12, 16, 20, 24, 32, 40, 48, 64, 96, 128, 192, 256, 384, 512, 768, UNLIMITED,
];
/// The number of workers of a node that has shown no limit.
pub(super) const UNLIMITED: u32 = u32::MAX;
static LOG_WORKERS: LazyLock<[f32; WORKERS.len()]> = LazyLock::new(|| WORKERS.map(|workers| (workers as f32).ln()));

/// Doubt, in squared standard deviations, from which on a hypothesis is refuted.
const REFUTED: f32 = 10.0;
/// Doubt up to which a hypothesis is as good as the best.
const PLAUSIBLE: f32 = 2.0;
/// Maximum doubt, so that a node can get other workers, however long it had the former ones.
const DOUBT_MAX: f32 = 30.0;
/// Number of responses over which the level of an idle node is averaged.
const MEMORY: f32 = 16.0;
/// Number of responses that the assumption counts for that a new node is as fast as usual.
const FIRST_WEIGHT: f32 = 3.0;
/// Number of standard deviations from which on a time is a surprise.
const SURPRISE: f32 = 2.5;
/// Further standard deviations from which on a single surprise counts. One time in eighty is a small one by chance.
const LARGE_SURPRISE: f32 = 0.75;
/// Number of responses that have to confirm a leap of the level.
const SETTLED_AFTER: u8 = 2;

/// A response time as the curve needs it.
#[derive(Clone, Copy, Debug)]
pub(super) struct CurvePoint {
    /// Number of requests that the node had when it got this one.
    pub(super) ahead: u32,
    /// Logarithm of the time, relative to the usual time of its kind.
    pub(super) excess: f32,
    /// The [shift](super::kinds::KindTable::shift) of the usual times so far.
    pub(super) shift: f32,
    /// Standard deviation of such logarithms.
    pub(super) spread: f32,
    /// Probability that a single surprise means that the node has changed.
    pub(super) credibility: f32,
    /// Fraction of the earlier responses that still count, after the time without any.
    pub(super) freshness: f32,
    /// True if all nodes of the pool are changing their speed, which their load only follows.
    pub(super) is_in_flux: bool,
    /// True if the load of the node was lowered on purpose, so that no earlier evidence explains the time away.
    pub(super) is_in_trial: bool,
    /// True if surprises are so common in the pool that even several in a row may be chance.
    pub(super) has_long_tail: bool,
}

/// The relation between a response time and the expectation.
#[derive(Clone, Copy, Debug)]
pub(super) struct CurveFit {
    /// Difference from the expected logarithm.
    pub(super) error: f32,
    /// True if the time is a large surprise, and the response before it was as expected.
    pub(super) is_first_surprise: bool,
    /// True if the request has certainly found a free worker.
    pub(super) was_unqueued: bool,
}

/// The response times of one node by its load.
#[derive(Debug)]
pub(super) struct LoadCurve {
    /// The logarithm of the node's own time under each hypothesis, relative to the usual one.
    levels: [f32; WORKERS.len()],
    doubts: [f32; WORKERS.len()],
    /// Number of responses on which the levels rest.
    weight: f32,
    /// The part of the last error that was a surprise.
    last_surprise: f32,
    /// Number of responses since the levels last leaped.
    since_leap: u8,
    /// The shift of the usual times to which the levels refer; `None` before the first response.
    shift: Option<f32>,
}

impl Default for LoadCurve {
    fn default() -> Self {
        Self {
            levels: [0.0; WORKERS.len()],
            doubts: [0.0; WORKERS.len()],
            weight: FIRST_WEIGHT,
            last_surprise: 0.0,
            since_leap: 0,
            shift: None,
        }
    }
}

impl LoadCurve {
    pub(super) fn add(&mut self, point: CurvePoint) -> CurveFit {
        self.follow_usual_times(point.shift);
        let log_load = (point.ahead as f32 + 1.0).ln();
        let log_workers = &*LOG_WORKERS;
        let errors: [f32; WORKERS.len()] =
            std::array::from_fn(|index| point.excess - (log_load - log_workers[index]).max(0.0) - self.levels[index]);
        let error = errors[self.highest_within(PLAUSIBLE)];

        let bound = SURPRISE * point.spread;
        // Behind other requests, a time may only show that one of those was costly.
        let was_unqueued = point.ahead < self.proven() && !point.is_in_trial;
        let surprise = self.surprise(&errors, bound);
        let is_evidence = !point.is_in_flux && (surprise == 0.0 || !was_unqueued);
        let surprise = if was_unqueued { surprise } else { 0.0 };
        let is_confirmed = surprise * self.last_surprise > 0.0;
        let is_large = surprise.abs() > LARGE_SURPRISE * point.spread;
        let credibility = if is_confirmed {
            1.0
        } else {
            f32::from(is_large) * point.credibility
        };
        self.last_surprise = surprise;

        if is_evidence {
            self.weigh_hypotheses(&errors, point.spread);
        }

        // A busy node ends its short requests first, so the level has to span all that it has at a time.
        let memory = if point.is_in_flux {
            FIRST_WEIGHT
        } else {
            MEMORY + 2.0 * point.ahead as f32
        };
        self.weight = (self.weight * point.freshness + 1.0).clamp(2.0, memory);
        for (level, error) in self.levels.iter_mut().zip(errors) {
            *level += error.clamp(-bound, bound) / self.weight + surprise * credibility;
        }
        // After a leap, the next responses correct the level quickly.
        let leap = (surprise * credibility / point.spread).powi(2);
        self.weight = 1.0 / (1.0 / self.weight + leap).min(1.0);
        self.since_leap = if leap > 1.0 {
            0
        } else {
            self.since_leap.saturating_add(1)
        };

        CurveFit {
            error,
            was_unqueued,
            is_first_surprise: is_large && !is_confirmed,
        }
    }

    /// Keeps the levels at the same times while the usual times move. At a peer that starts in an overload, those rise
    /// with the queues, and would hide that each further request makes the node slower.
    fn follow_usual_times(&mut self, shift: f32) {
        let moved = shift - self.shift.replace(shift).unwrap_or(shift);
        for level in &mut self.levels {
            *level -= moved;
        }
    }

    /// Returns by how much the time lies outside of what any hypothesis expects that is not refuted.
    fn surprise(&self, errors: &[f32; WORKERS.len()], bound: f32) -> f32 {
        let possible = errors.iter().zip(self.doubts).filter(|(_, doubt)| *doubt < REFUTED);
        let (lowest, highest) = possible.fold((f32::MAX, f32::MIN), |(lowest, highest), (error, _)| {
            (lowest.min(*error), highest.max(*error))
        });
        (lowest - bound).max(0.0) + (highest + bound).min(0.0)
    }

    fn weigh_hypotheses(&mut self, errors: &[f32; WORKERS.len()], spread: f32) {
        for (doubt, error) in self.doubts.iter_mut().zip(errors) {
            // Far errors count in proportion, not squared, so that a single response proves little (Huber 1964).
            let deviations = error.abs() / spread;
            let near = deviations.min(SURPRISE);
            *doubt += near * (2.0 * deviations - near);
        }
        let least = self.doubts.iter().copied().fold(f32::MAX, f32::min);
        for doubt in &mut self.doubts {
            *doubt = (*doubt - least).min(DOUBT_MAX);
        }
    }

    fn highest_within(&self, doubt_max: f32) -> usize {
        self.doubts.iter().rposition(|doubt| *doubt < doubt_max).unwrap_or(0)
    }

    /// Returns the logarithm of the node's own time, relative to the usual one.
    pub(super) fn level(&self) -> f32 {
        self.levels[self.highest_within(PLAUSIBLE)]
    }

    /// Returns true if the level rests on more than one or two responses, which may have been costly requests.
    pub(super) fn is_settled(&self) -> bool {
        self.since_leap >= SETTLED_AFTER
    }

    /// Returns the most likely number of workers.
    pub(super) fn workers(&self) -> u32 {
        WORKERS[self.highest_within(PLAUSIBLE)]
    }

    /// Returns the highest number of workers that the node may have.
    pub(super) fn limit(&self) -> u32 {
        WORKERS[self.highest_within(REFUTED)]
    }

    /// Returns the number of workers that the node has at least.
    pub(super) fn proven(&self) -> u32 {
        WORKERS[self.doubts.iter().position(|doubt| *doubt < REFUTED).unwrap_or(0)]
    }
}
