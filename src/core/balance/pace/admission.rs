//! Decides whether a node has room for a request, by its learned limit and the time that the request has waited.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::atomics::Moment;
use super::node::NodePace;
use super::pool::PoolPace;
use super::{WaitRule, Work};

/// Requests that a node gets in overload for each of its workers, so that none is idle, and the seconds of work that it
/// gets at least.
const OVERLOAD_TIMES: f32 = 1.5;
const OVERLOAD_BACKLOG_MIN_S: f32 = 0.01;
/// Part of the patience of clients from which on a node is late. Requests that this peer does not see hide the limit of a
/// node, which would then get more and more until its clients give up.
const LATE_PART: f32 = 1.0 / 3.0;
/// A limit is doubled in one of this many rounds of responses, where nothing else would show that it is too low.
const PROBE_ONE_IN: u32 = 8;
const ROUND_SAMPLES_MIN: u32 = 8;
/// Number of doublings after which a limit holds nothing back.
const DOUBLINGS_MAX: f32 = 20.0;
/// Minimum time by which a request at another peer must be older to go first. Its report is on the way for a while.
const PRECEDENCE_MIN: Duration = Duration::from_millis(10);

impl PoolPace {
    /// Returns true if a request that can only use this node has to wait for it.
    pub fn must_wait_for(&self, node: &NodePace, work: &Work, now: Instant) -> bool {
        PlaceRule::of(self, work, Moment::of(now))
            .is_some_and(|admission| !admission.has_room(node, node.working(), admission.probes(node, 0), node.limit()))
    }
}

/// The rule by which learned limits hold back one request at this moment.
#[derive(Clone, Copy)]
pub(super) struct PlaceRule {
    pub(super) is_overload: bool,
    /// Time for which the request has waited, as a multiple of the usual time.
    pub(super) waited_times: f32,
    /// True if a free worker is left to an older request at another peer.
    pub(super) gives_precedence: bool,
    /// Factor for the limits.
    times: f32,
    /// Response time in seconds from which on a node gets only one request more in overload than it has shown to work on.
    late_s: f32,
    /// Number of rounds from one probe to the next.
    probe_rounds: u32,
    now: Moment,
}

impl PlaceRule {
    /// Returns `None` if no limit holds the request back.
    pub(super) fn of(pool: &PoolPace, work: &Work, now: Moment) -> Option<Self> {
        let usual = pool.usual_seconds()?;
        let is_overload = pool.overload.is_on(now);
        let is_held = match work.wait_rule {
            // If short requests waited, the way to the node and back would leave its workers idle.
            WaitRule::Always => is_overload || !pool.has_short_requests() && !pool.lingering.are_seen(now),
            WaitRule::InOverload => is_overload,
            WaitRule::Never => false,
        };
        if !is_held {
            return None;
        }

        let doublings = work.waited().div_duration_f32(pool.doubling_time());
        let lead = Duration::from_secs_f32(usual).max(PRECEDENCE_MIN);
        let is_older_elsewhere =
            now < pool.oldest_elsewhere_until.get() && pool.oldest_elsewhere.get() < now.minus(work.waited() + lead);
        Some(Self {
            is_overload,
            late_s: LATE_PART * pool.overload.patience().as_secs_f32(),
            waited_times: work.waited().as_secs_f32() / usual,
            gives_precedence: is_older_elsewhere && !is_overload && doublings < 1.0,
            times: if is_overload {
                OVERLOAD_TIMES.max(OVERLOAD_BACKLOG_MIN_S / usual)
            } else {
                doublings.min(DOUBLINGS_MAX).exp2()
            },
            // Peers probe at times of their own, so each does it less often.
            probe_rounds: PROBE_ONE_IN * (pool.partners.load(Relaxed) + 1),
            now,
        })
    }

    /// Returns true if the limit of this node is put to the test now. Waiting requests test limits by themselves. But in
    /// overload none waits long, and beside a node that takes `working_max` requests none waits at all.
    pub(super) fn probes(self, node: &NodePace, working_max: u32) -> bool {
        let Some(limit) = node.limit() else { return false };
        let round = node.samples.load(Relaxed) / (3 * limit).max(ROUND_SAMPLES_MIN);
        if self.is_overload {
            round.is_multiple_of(self.probe_rounds)
        } else {
            working_max > 3 * (limit + 1) && round.is_multiple_of(PROBE_ONE_IN)
        }
    }

    /// Returns true if a node with `working` requests gets this one too. `limit_min`: the lowest limit of all nodes.
    pub(super) fn has_room(self, node: &NodePace, working: u32, is_probed: bool, limit_min: Option<u32>) -> bool {
        let probe_times = if is_probed { 2.0 } else { 1.0 };
        // A node without a limit would get all that the others cannot take, before its first response shows anything.
        let shown = node.proven().saturating_mul(2);
        if self.is_overload {
            // A single wrong guess would flood the node, so even one with a limit only gets about what it has shown.
            let limit = node.limit().unwrap_or(u32::MAX).min(shown);
            return match node.trial_limit(self.now) {
                Some(trial_limit) => working < trial_limit,
                None if node.latest_time.get() > self.late_s => working <= node.proven(),
                None => (working as f32) < limit as f32 * self.times * probe_times,
            };
        }

        let Some(limit_min) = limit_min else { return true };
        // One costly request blocks only a single worker's whole node. At others, a second round of requests waits little,
        // and shows at once if the node has grown.
        let limit = node
            .limit()
            .map_or(shown, |limit| if limit > 1 { 2 * limit } else { 1 });
        // Limits are rough, and a burst must not multiply their errors. So all nodes get the same number beyond them.
        let beyond = limit_min as f32 * (self.times - 1.0);
        working as f32 + 1.0 <= limit as f32 * probe_times + beyond
    }
}
