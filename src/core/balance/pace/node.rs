//! The pace of one node, as picks read it.

use std::mem::offset_of;
use std::sync::Mutex;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use super::atomics::{AtomicFloat, AtomicMoment, Moment};
use super::curve::{CurveFit, CurvePoint, LoadCurve, UNLIMITED};
use super::lingering::WatchedRequest;
use crate::sys;

/// Weight of a response in the share of failures.
const FAILURE_GAIN: f32 = 1.0 / 16.0;
/// The part of a failure that a 4xx response counts for. Most are the client's fault, but a node at its rate limit or
/// with an empty folder refuses everything at once, and would be the idlest of all.
const REFUSAL_WEIGHT: f32 = 0.25;
/// A node fails more than the others if its share of failures exceeds this multiple of theirs by this margin.
const FAILURES_TIMES: f32 = 3.0;
const FAILURES_MARGIN: f32 = 0.03;
/// The part of that excess which a single failure causes. It may be the fault of its request.
pub(super) const EXCESS_OF_ONE_FAILURE: f32 = FAILURE_GAIN - FAILURES_MARGIN;
/// Further cost of a node that fails all requests, as a multiple of its own.
pub(super) const FAILURE_COST: f32 = 8.0;
/// Multiple of the usual time by which requests are older than an answered one, if they linger.
const LINGERING_TIMES: f32 = 3.0;
/// The limit of a trial, as a part of the load at which clients gave up.
const TRIAL_PART: u32 = 8;
/// Time for which a stall is remembered, as a multiple of its length, and at most in seconds.
const STALL_MEMORY_TIMES: f32 = 15.0;
const STALL_MEMORY_MAX_S: f32 = 30.0;

/// The pace of one node. It includes what other peers of the region report.
#[derive(Debug, Default)]
// All that a pick reads comes first, and fills one cache line. With a thousand pools, no line is in the cache.
#[repr(C)]
pub struct NodePace {
    /// Requests of this peer that wait for the head of their response, without long polls.
    working: AtomicU32,
    /// The same at other peers.
    working_elsewhere: AtomicU32,
    /// Time since which the node has had requests and has responded to none.
    pub(super) owes_since: AtomicMoment,
    pub(super) watched: WatchedRequest,
    /// Time until which it is expected to stall again. Its level cannot tell, because it is fast between its stalls.
    pub(super) may_stall_until: AtomicMoment,
    /// Number of its requests that it does not owe, because it has responded to a far later one.
    lingering: AtomicU32,
    /// Logarithm of its response time without a queue, relative to the usual one.
    pub(super) level: AtomicFloat,
    /// Moving share of its responses that were failures.
    pub(super) failures: AtomicFloat,
    /// The three numbers of workers of its [`LoadCurve`]; 0: there is no such number.
    workers: AtomicU32,
    limit: AtomicU32,
    proven: AtomicU32,
    /// Number of its samples, modulo 2³².
    pub(super) samples: AtomicU32,
    /// True if further responses have confirmed the level.
    pub(super) is_settled: AtomicBool,
    /// The last response that has told its speed.
    pub(super) speed_renewal: Renewal,
    /// Moving average of the seconds that its latest responses have taken, with the wait at the node.
    pub(super) latest_time: AtomicFloat,
    /// A limit that is only tried, because nearly all clients give up, and its end.
    trial_limit: AtomicU32,
    trial_until: AtomicMoment,
    /// The last request that has told whether it fails.
    pub(super) failures_renewal: Renewal,
    /// `None` before the first sample, because most nodes of a large cluster get no requests from this peer.
    curve: Mutex<Option<Box<LoadCurve>>>,
}

const _: () = assert!(offset_of!(NodePace, is_settled) < 64);

/// The time at which a judgment was last renewed, and the number of samples that the pool had by then.
#[derive(Debug, Default)]
pub(super) struct Renewal {
    pub(super) at: AtomicMoment,
    pub(super) after: AtomicU32,
}

impl NodePace {
    /// Returns the number of requests of this peer that the node works on or has in its queue.
    pub fn working_here(&self) -> u32 {
        self.working.load(Relaxed)
    }

    /// Returns the same number for all peers that share it.
    pub fn working(&self) -> u32 {
        self.working_here().saturating_add(self.working_elsewhere.load(Relaxed))
    }

    /// Returns the number of requests that the node can work on at a time; `None` if it has shown no limit.
    pub fn limit(&self) -> Option<u32> {
        Some(self.limit.load(Relaxed)).filter(|limit| *limit > 0)
    }

    /// Returns the node's response time as a multiple of the usual one in its pool; `None` before it is measured.
    pub fn relative_time(&self) -> Option<f32> {
        (self.proven.load(Relaxed) > 0).then(|| self.level.get().exp())
    }

    /// Returns true if the node fails clearly more of its requests than these other nodes do.
    pub fn fails_more_than<'n>(&self, others: impl Iterator<Item = &'n Self>) -> bool {
        let (sum, count) = others.fold((0.0, 0.0), |(sum, count), other| {
            (sum + other.failures.get(), count + 1.0)
        });
        self.excess_failures(sum / f32::max(count, 1.0)) > 0.0
    }

    /// Returns the factor by which failures and refusals raise the cost of the node. They end at once, so that the node
    /// has less load than one that does its work.
    pub(in crate::balance) fn failure_cost(&self) -> f32 {
        1.0 + FAILURE_COST * self.failures.get()
    }

    /// Forgets what was learned about a node that was away, because it may be another process now.
    pub fn forget(&self) {
        *sys::lock(&self.curve) = None;
        self.level.set(0.0);
        self.failures.set(0.0);
        self.speed_renewal.at.set(Moment::LONG_AGO);
        self.may_stall_until.set(Moment::LONG_AGO);
        for number in [&self.workers, &self.limit, &self.proven] {
            number.store(0, Relaxed);
        }
    }

    /// Returns the share of failures that those of the other nodes do not explain.
    pub(super) fn excess_failures(&self, mean_of_others: f32) -> f32 {
        (self.failures.get() - FAILURES_TIMES * mean_of_others - FAILURES_MARGIN).max(0.0)
    }

    /// Returns the number of requests that the node has shown to work on at a time.
    pub(super) fn proven(&self) -> u32 {
        self.proven.load(Relaxed).max(1)
    }

    /// Returns the limit that is being tried.
    pub(super) fn trial_limit(&self, now: Moment) -> Option<u32> {
        (now < self.trial_until.get()).then(|| self.trial_limit.load(Relaxed))
    }

    /// Tries whether the node is faster with far fewer requests than `ahead`. The trial lasts for `duration` from the time
    /// at which the node has worked off the rest.
    pub(super) fn try_fewer_requests(&self, ahead: u32, duration: Duration, now: Moment) {
        if let Some(limit) = self.trial_limit(now) {
            if self.working() > limit.saturating_mul(2) {
                self.trial_until.set(now.plus(duration));
            }
        } else if ahead >= TRIAL_PART {
            self.trial_limit.store(ahead / TRIAL_PART, Relaxed);
            self.trial_until.set(now.plus(duration));
        }
    }

    /// Keeps a trial going while the node works off the requests from before it.
    pub(super) fn extend_trial(&self, duration: Duration, now: Moment) {
        self.try_fewer_requests(0, duration, now);
    }

    /// Returns the factor by which a request takes longer if it finds this many at the node.
    pub(super) fn stretch(&self, ahead: u32) -> f32 {
        match self.workers.load(Relaxed) {
            0 => 1.0,
            workers => ((ahead as f32 + 1.0) / workers as f32).max(1.0),
        }
    }

    /// Counts a request, and returns the number of those that the node has already.
    pub(super) fn begin(&self, now: Moment) -> u32 {
        let here = self.working.fetch_add(1, Relaxed);
        let ahead = here.saturating_add(self.working_elsewhere.load(Relaxed));
        if ahead == 0 {
            self.owes_since.set(now);
        }
        ahead
    }

    pub(super) fn end(&self) {
        // Like the release of a slot, this must be ordered before the look at the queue.
        self.working.fetch_sub(1, SeqCst);
    }

    pub(super) fn set_working_elsewhere(&self, count: u32, now: Moment) {
        if self.working() == 0 {
            self.owes_since.set(now);
        }
        self.working_elsewhere.store(count, SeqCst);
    }

    /// Returns the number of requests to which the node should respond soon.
    pub(super) fn owed_requests(&self, working: u32) -> u32 {
        working.saturating_sub(self.lingering.load(Relaxed))
    }

    /// Records a response that took `time_s`. `usual_s`: the usual time in the pool. `may_linger`: the pool has lingering
    /// requests.
    pub(super) fn end_silence(&self, time_s: f32, usual_s: f32, may_linger: bool, now: Moment) {
        let others = self.working().saturating_sub(1);
        // A prompt response in a long silence shows that the node works, and that the other requests wait for an event.
        let has_overtaken = now.seconds_since(self.owes_since.get()) > time_s + LINGERING_TIMES * usual_s;
        if has_overtaken || may_linger || others < self.lingering.load(Relaxed) {
            self.lingering.store(others, Relaxed);
        }
        self.owes_since.set(now);
    }

    /// Remembers a stall if the node has had several requests at work during this silence. One alone may have been costly.
    pub(super) fn note_unusual_silence(&self, silent_s: f32, now: Moment) {
        if self.working().min(self.proven()) > 1 {
            let memory_s = (STALL_MEMORY_TIMES * silent_s).min(STALL_MEMORY_MAX_S);
            self.may_stall_until.set(now.plus(Duration::from_secs_f32(memory_s)));
        }
    }

    /// Counts the outcome of a request. `freshness`: the weight that the earlier ones still have.
    pub(super) fn count_status(&self, status: u16, freshness: f32) {
        let failure = match status {
            ..400 | 501 => 0.0,
            400..=499 => REFUSAL_WEIGHT,
            _ => 1.0,
        };
        self.failures.set(self.failures.get() * freshness);
        self.failures.approach(failure, FAILURE_GAIN);
    }

    /// Adds a response time. Returns `None` if another thread adds one at this moment.
    pub(super) fn add_point(&self, point: CurvePoint) -> Option<CurveFit> {
        let mut curve = self.curve.try_lock().ok()?;
        let curve = curve.get_or_insert_default();
        let fit = curve.add(point);

        let known = |workers| if workers == UNLIMITED { 0 } else { workers };
        self.level.set(curve.level());
        self.is_settled
            .store(curve.is_settled() && !point.has_long_tail, Relaxed);
        self.workers.store(known(curve.workers()), Relaxed);
        self.limit.store(known(curve.limit()), Relaxed);
        self.proven.store(curve.proven(), Relaxed);
        Some(fit)
    }
}
