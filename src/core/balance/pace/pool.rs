//! The pace of one pool: what is usual for its requests, and how its nodes learn from each response.

use std::mem::offset_of;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant};

use super::Work;
use super::atomics::{AtomicFloat, AtomicMoment, Moment};
use super::choice::NOISE_MIN;
use super::curve::{CurveFit, CurvePoint};
use super::kinds::{KindLesson, KindTable, UsualTime};
use super::lingering::LingeringSigns;
use super::node::{NodePace, Renewal};
use super::overload::Overload;
use super::sharing::SampleOutbox;
use crate::model::{NodeKey, RequestKind, ResponseSample};
use crate::sys;

/// Time that is added to each response time. Smaller differences between nodes are noise, and no client feels them.
const TIME_OFFSET_S: f32 = 0.001;
/// Minimum time between two samples, which bounds the cost of learning in a busy pool.
const SAMPLE_GAP: Duration = Duration::from_micros(200);
/// Usual time in seconds below which the requests of a pool are short.
const SHORT_S: f32 = 0.005;
/// One in this many routine responses of a node is learned, once it has had twice as many.
const ROUTINE_ONE_IN: u32 = 8;
/// Number of responses over which the usual time of the pool is averaged.
const USUAL_MEMORY: u32 = 100;
/// Weight of a response in the latest time of its node.
const LATEST_GAIN: f32 = 0.25;
/// Time, and number of samples for each node of the pool, in which a judgment that is not renewed loses two thirds of
/// its weight. A node that gets no requests is tried again when its judgment has faded.
const FADE_S: f32 = 30.0;
const FADE_SAMPLES_PER_NODE: f32 = 400.0;
/// The same number for a judgment that may rest on chance.
const FADE_SAMPLES_UNSETTLED: f32 = 50.0;
/// Further seconds at a slow node from which on its judgment lasts that long, and the factor by which it fades sooner at
/// most.
const FELT_LOSS_S: f32 = 0.1;
const HASTE_MAX: f32 = 16.0;
/// Weight of a sample in the share of surprises, and the share at which half of them are taken for chance.
const SURPRISE_GAIN: f32 = 1.0 / 500.0;
const SURPRISES_BY_CHANCE: f32 = 0.004;
/// Share of surprises from which on even several in a row are no proof.
const SURPRISES_OF_LONG_TAIL: f32 = 0.007;
/// Weight of a sample in the drift, the part that remains after a sample that says nothing about it, and the drift from
/// which on all nodes are changing their speed.
const DRIFT_GAIN: f32 = 1.0 / 8.0;
const DRIFT_KEPT: f32 = 0.98;
const FLUX_DRIFT: f32 = 0.9;
/// A kind of request is a long poll if it takes this long, this multiple of the usual time, and nodes respond to later
/// requests meanwhile in this share of the cases.
const LONG_S: f32 = 0.5;
const LONG_TIMES: f32 = 8.0;
const LONG_OVERTAKEN: f32 = 0.25;
/// Maximum number of kinds that are long polls.
const LONG_KINDS_MAX: usize = 8;
/// Maximum multiple of the usual time of its kind that is normal for a request.
const LONGEST_TIMES_MAX: f32 = 4.0;
/// Number of standard deviations by which a silence has to exceed the usual time of a request to be a stall.
const STALL_SPREADS: f32 = 3.0;
/// Minimum length of a stall in seconds. A shorter one may be that of this peer, and hurts no client.
const STALL_MIN_S: f32 = 0.25;
/// Time after which a waiting request may double the limit of a node, as a multiple of the usual time.
const DOUBLING_TIMES: f32 = 6.0;
/// Number of times that a waiting request tries again in that time, and the minimum pause between them.
const LOOKS_PER_DOUBLING: u32 = 3;
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(5);

/// The pace of one pool at this peer.
#[derive(Debug, Default)]
// All that each request uses comes first, and fills two cache lines. With a thousand pools, no line is in the cache.
#[repr(C)]
pub struct PoolPace {
    /// Moving average of the seconds that a request takes without a queue; 0: not measured yet.
    usual: AtomicFloat,
    /// Moving average of the standard deviation of the logarithms of such times.
    pub(super) spread: AtomicFloat,
    /// Number of samples, modulo 2³².
    samples: AtomicU32,
    /// True if slow and failing nodes get as many requests as others.
    is_lenient: AtomicBool,
    sampled_at: AtomicMoment,
    /// The keys of the kinds that are long polls; 0: none.
    long_kinds: [AtomicU32; LONG_KINDS_MAX],
    pub(super) lingering: LingeringSigns,
    pub(super) overload: Overload,
    pub(super) outbox: SampleOutbox,
    /// Moving share of the responses whose time was a surprise.
    surprises: AtomicFloat,
    /// Moving average of the errors, in standard deviations, of the requests that have found a free worker.
    drift: AtomicFloat,
    kinds: Mutex<KindTable>,
    /// Arrival of the oldest request that waits at another peer, and the time until which that counts.
    pub(super) oldest_elsewhere: AtomicMoment,
    pub(super) oldest_elsewhere_until: AtomicMoment,
    /// Number of other peers that send requests to the pool and share their counts.
    pub(super) partners: AtomicU32,
}

const _: () = assert!(offset_of!(PoolPace, outbox) < 128);

/// A request from the choice of its node to the head of its response.
#[derive(Debug)]
#[must_use = "the node counts the request until it is ended"]
pub struct ActiveWork {
    kind: RequestKind,
    /// Number of requests that the node had before; `None` for a long poll, which is not counted.
    ahead: Option<u16>,
    /// Seconds for which it has waited at this peer before.
    held_s: f32,
    has_found_free_worker: bool,
    is_watched: bool,
    /// True once the node does not count it any more.
    is_ended: AtomicBool,
}

impl PoolPace {
    /// Counts a request at its node.
    pub fn begin(&self, node: &NodePace, work: &Work, now: Instant) -> ActiveWork {
        let is_counted = !self.is_long(work.kind);
        let ahead = is_counted.then(|| u16::try_from(node.begin(Moment::of(now))).unwrap_or(u16::MAX));
        self.outbox.notify();
        ActiveWork {
            kind: work.kind,
            ahead,
            held_s: work.waited().as_secs_f32(),
            has_found_free_worker: work.queued_for.is_none()
                && ahead.is_some_and(|ahead| u32::from(ahead) < node.proven()),
            is_watched: is_counted && node.watched.begin(Moment::of(now)),
            is_ended: AtomicBool::new(false),
        }
    }

    /// Stops counting a request at its node, unless that has happened already.
    pub fn end(&self, node: &NodePace, work: &ActiveWork) {
        if work.ahead.is_some() && !work.is_ended() {
            node.end();
            if work.is_watched {
                node.watched.end();
            }
            self.outbox.notify();
        }
        work.is_ended.store(true, Relaxed);
    }

    /// Learns from a request that has no time to compare: its connection has failed, or its client has set the pace.
    pub fn record_status(&self, node: &NodePace, node_count: usize, status: u16, now: Instant) {
        self.samples.fetch_add(1, Relaxed);
        self.learn_status(node, node_count, status, Moment::of(now));
    }

    /// Learns from a response of the node with this key, which has `node_count` nodes in its pool.
    pub fn record_response(
        &self,
        node: &NodePace,
        key: NodeKey,
        node_count: usize,
        sample: ResponseSample,
        now: Instant,
    ) {
        let now = Moment::of(now);
        let is_due = self.sampled_at.get().plus(SAMPLE_GAP) <= now;
        if is_due || sample.is_failure() {
            self.sampled_at.set(now);
            if !self.is_routine(node, sample, now) {
                self.outbox.push(key, sample);
                self.learn(node, node_count, sample, now);
                return;
            }
            self.count_sample(node, now);
        }
        node.count_status(sample.status, 1.0);
        self.end_silence(node, sample, now);
    }

    /// Returns true if a response is not worth the CPU time that learning from it takes. Its own time hardly decides that,
    /// because a choice of the slower ones would distort all averages.
    fn is_routine(&self, node: &NodePace, sample: ResponseSample, now: Moment) -> bool {
        let count = node.samples.load(Relaxed);
        let has_turn = count < 2 * ROUTINE_ONE_IN || count.is_multiple_of(ROUTINE_ONE_IN);
        let is_node_usual = node.level.get().abs() < NOISE_MIN && node.failures.get() <= 0.0;
        let is_harmless = sample.ahead.is_some() && !sample.is_failure() && sample.seconds() < FELT_LOSS_S;
        self.has_short_requests() && !has_turn && is_node_usual && is_harmless && !self.overload.is_on(now)
    }

    fn count_sample(&self, node: &NodePace, now: Moment) {
        self.samples.fetch_add(1, Relaxed);
        self.renew(&node.speed_renewal, now);
        node.samples.fetch_add(1, Relaxed);
    }

    /// Learns from a response to this peer or another one.
    pub(super) fn learn(&self, node: &NodePace, node_count: usize, sample: ResponseSample, now: Moment) {
        let freshness = self.freshness_of_speed(node, node_count, now);
        let silent_s = now.seconds_since(node.owes_since.get()).min(sample.seconds());
        self.learn_status(node, node_count, sample.status, now);
        self.end_silence(node, sample, now);
        node.extend_trial(2 * self.overload.grace_period(), now);
        if sample.ahead.is_some() {
            self.count_sample(node, now);
        }

        // A refusal is fast, and says nothing about the time that the work would have taken.
        if !sample.is_failure()
            && let Ok(mut kinds) = self.kinds.try_lock()
        {
            if self.is_unusual_silence(&kinds, sample, silent_s, now) {
                node.note_unusual_silence(silent_s, now);
            }
            self.learn_time(node, &mut kinds, sample, freshness, now);
        }
    }

    /// Returns true if a node was silent before this response for far longer than requests of its kind take.
    fn is_unusual_silence(&self, kinds: &KindTable, sample: ResponseSample, silent_s: f32, now: Moment) -> bool {
        let usual = || kinds.own_time(sample.kind).filter(|time| time.is_known());
        silent_s >= STALL_MIN_S
            && !self.lingering.are_seen(now)
            && usual().is_some_and(|usual| silent_s.ln() > usual.mean + STALL_SPREADS * usual.spread())
    }

    fn end_silence(&self, node: &NodePace, sample: ResponseSample, now: Moment) {
        let usual = self.usual.get();
        if !sample.is_failure() {
            self.lingering
                .compare(&node.watched, sample.seconds(), usual, self.spread.get(), now);
        }
        node.end_silence(sample.seconds(), usual, self.lingering.are_seen(now), now);
    }

    /// The earlier failures fade first. Otherwise each trial of a node would bring their whole weight back.
    fn learn_status(&self, node: &NodePace, node_count: usize, status: u16, now: Moment) {
        let has_failures = node.failures.get() > 0.0;
        let freshness = if has_failures {
            self.freshness_of_failures(node, node_count, now)
        } else {
            1.0
        };
        node.count_status(status, freshness);
        self.renew(&node.failures_renewal, now);
    }

    fn renew(&self, renewal: &Renewal, now: Moment) {
        renewal.at.set(now);
        renewal.after.store(self.samples.load(Relaxed), Relaxed);
    }

    fn learn_time(&self, node: &NodePace, kinds: &mut KindTable, sample: ResponseSample, freshness: f32, now: Moment) {
        let seconds = sample.seconds();
        let log_time = (seconds + TIME_OFFSET_S).ln();
        let stretch = sample.ahead.map_or(1.0, |ahead| node.stretch(ahead.into()));

        if sample.ahead.is_some() {
            node.latest_time.approach(seconds, LATEST_GAIN);
        }

        let is_in_trial = node.trial_limit(now).is_some();
        // The first requests of a costly kind are a surprise at any node.
        let is_familiar = kinds.own_time(sample.kind).is_some_and(UsualTime::is_known);
        let credibility = f32::from(is_familiar) / (1.0 + (self.surprises.get() / SURPRISES_BY_CHANCE).powi(4));
        let mut error = None;
        if let Some(ahead) = sample.ahead
            && let Some(usual) = kinds.usual_time(sample.kind)
            && let Some(fit) = node.add_point(CurvePoint {
                ahead: ahead.into(),
                excess: log_time - usual.mean,
                shift: kinds.shift(),
                spread: usual.spread(),
                credibility,
                freshness,
                is_in_flux: self.drift.get().abs() > FLUX_DRIFT && !is_in_trial,
                is_in_trial,
                has_long_tail: self.surprises.get() > SURPRISES_OF_LONG_TAIL,
            })
        {
            error = Some(fit.error);
            self.update_drift(fit, usual.spread());
            self.surprises.approach(f32::from(fit.is_first_surprise), SURPRISE_GAIN);
            self.spread.approach(usual.spread(), self.usual_gain(&self.spread));
        }

        let lesson = KindLesson {
            log_time: log_time - stretch.ln(),
            error,
            was_overtaken: sample.was_overtaken,
        };
        let of_kind = kinds.add(sample.kind, lesson);
        self.update_long_kinds(sample.kind, &of_kind);
        if !self.is_long(sample.kind) {
            let usual = self.usual.get();
            let bounded = if usual > 0.0 {
                (seconds / stretch).min(LONG_TIMES * usual)
            } else {
                seconds
            };
            self.usual.set(usual + (bounded - usual) * self.usual_gain(&self.usual));
        }
    }

    fn update_drift(&self, fit: CurveFit, spread: f32) {
        let drift = self.drift.get();
        self.drift.set(if fit.was_unqueued {
            drift + ((fit.error / spread).clamp(-2.5, 2.5) - drift) * DRIFT_GAIN
        } else {
            drift * DRIFT_KEPT
        });
    }

    fn usual_gain(&self, average: &AtomicFloat) -> f32 {
        let count = if average.get() > 0.0 {
            self.samples.load(Relaxed)
        } else {
            1
        };
        1.0 / count.clamp(1, USUAL_MEMORY) as f32
    }

    fn update_long_kinds(&self, kind: RequestKind, time: &UsualTime) {
        let usual = self.usual.get();
        let is_slow = usual > 0.0 && time.mean.exp() >= LONG_S.max(LONG_TIMES * usual);
        let is_long = is_slow && time.count >= 2 && time.overtaken >= LONG_OVERTAKEN;
        let key = kind.exact_key();
        let holds = |key: u32| self.long_kinds.iter().find(|place| place.load(Relaxed) == key);
        match holds(key) {
            Some(place) if !is_long => place.store(0, Relaxed),
            None if is_long => holds(0)
                .unwrap_or(&self.long_kinds[key as usize % LONG_KINDS_MAX])
                .store(key, Relaxed),
            _ => {}
        }
    }

    /// Returns true if requests of this kind are long polls, which occupy no worker while they wait.
    pub fn is_long(&self, kind: RequestKind) -> bool {
        self.long_kinds.iter().any(|key| key.load(Relaxed) == kind.exact_key())
    }

    /// Returns the time within which nearly all requests like this one end; zero if that is unknown. It takes a lock, so
    /// use it only for requests that have waited for long.
    pub fn longest_usual_time(&self, work: &ActiveWork) -> Duration {
        let kinds = sys::lock(&self.kinds);
        let time = kinds.own_time(work.kind).filter(|time| time.count >= 2);
        time.map_or(Duration::ZERO, |time| {
            Duration::from_secs_f32(time.mean.exp() * (3.0 * time.spread()).exp().min(LONGEST_TIMES_MAX))
        })
    }

    /// Returns the weight that the judgment of a node's speed still has, from 0 to 1. The less time a client loses at the
    /// node, the sooner one tries it again. So a hiccup of the machine does not take the share of a fast node away.
    pub(super) fn freshness_of_speed(&self, node: &NodePace, node_count: usize, now: Moment) -> f32 {
        let lost_s = self.usual.get() * node.level.get().exp_m1().abs();
        let haste = (FELT_LOSS_S / lost_s).clamp(1.0, HASTE_MAX);
        let per_node = if node.is_settled.load(Relaxed) {
            FADE_SAMPLES_PER_NODE
        } else {
            FADE_SAMPLES_UNSETTLED
        };
        self.freshness(&node.speed_renewal, per_node * node_count as f32 / haste, now)
    }

    /// Returns the weight that the failures of a node still have, from 0 to 1.
    pub(super) fn freshness_of_failures(&self, node: &NodePace, node_count: usize, now: Moment) -> f32 {
        self.freshness(&node.failures_renewal, FADE_SAMPLES_PER_NODE * node_count as f32, now)
    }

    fn freshness(&self, renewal: &Renewal, fade_samples: f32, now: Moment) -> f32 {
        let samples = self.samples.load(Relaxed).wrapping_sub(renewal.after.load(Relaxed));
        let by_time = now.seconds_since(renewal.at.get()) / FADE_S;
        (-(samples as f32 / fade_samples).max(by_time)).exp()
    }

    /// Returns the time that a request usually takes without a queue; `None` before the first response.
    pub fn usual_time(&self) -> Option<Duration> {
        self.usual_seconds().map(Duration::from_secs_f32)
    }

    pub(super) fn usual_seconds(&self) -> Option<f32> {
        Some(self.usual.get()).filter(|seconds| *seconds > 0.0)
    }

    /// Returns true if requests usually take so little time that a better choice could save their clients hardly any.
    pub(super) fn has_short_requests(&self) -> bool {
        self.usual_seconds().is_some_and(|usual| usual < SHORT_S)
    }

    /// Returns the time after which a waiting request may double the limit of a node.
    pub fn doubling_time(&self) -> Duration {
        Duration::from_secs_f32(DOUBLING_TIMES * self.usual.get())
    }

    /// Sets whether slow and failing nodes get fewer requests than others.
    pub fn set_avoids_worse_nodes(&self, avoids: bool) {
        self.is_lenient.store(!avoids, Relaxed);
    }

    pub(super) fn avoids_worse_nodes(&self) -> bool {
        !self.is_lenient.load(Relaxed)
    }

    /// Returns true if the clients of the pool are giving up.
    pub fn is_overloaded(&self, now: Instant) -> bool {
        self.overload.is_on(Moment::of(now))
    }

    /// Returns the time for which this peer has kept refusing requests because of overload; zero if it does not now.
    pub fn refusing_for(&self, now: Instant) -> Duration {
        Duration::from_secs_f32(self.overload.seconds_so_far(Moment::of(now)))
    }

    /// Returns true if a request has waited far longer than an overload allows, as those from before it have. Even a free
    /// worker is better spent on another one.
    pub fn is_too_late(&self, waited: Duration, now: Instant) -> bool {
        self.is_overloaded(now) && waited >= 2 * self.overload.wait_max()
    }

    /// Decides on a request that is still in the queue after `waited`. Returns the time after which a learned limit may
    /// have yielded to it, or `None` if it is refused.
    pub fn keep_or_refuse(&self, waited: Duration, now: Instant) -> Option<Duration> {
        let pause = (self.doubling_time() / LOOKS_PER_DOUBLING).max(LOOK_PAUSE_MIN);
        if !self.is_overloaded(now) {
            return Some(pause);
        }

        let left = self.overload.wait_max().saturating_sub(waited);
        if left.is_zero() {
            self.overload.count_refusal(Moment::of(now));
            return None;
        }
        Some(left.min(pause))
    }

    /// Counts a client that has got its response.
    pub fn count_served(&self, work: &ActiveWork, now: Instant) {
        self.overload.count_served(work.has_found_free_worker, Moment::of(now));
    }

    /// Counts a client that has given up after `waited`, while its request was in the queue of this peer.
    pub fn count_departure_from_queue(&self, waited: Duration, now: Instant) {
        let was_queued = true;
        self.overload.count_departure(waited, was_queued, Moment::of(now));
        self.outbox.notify();
    }

    /// Counts a client that has given up when its request had been at this node for `time`. `is_in_line`: the node has
    /// responded to earlier requests meanwhile, and to no later one. Otherwise the request was in no queue there, but is
    /// a long poll, for example.
    pub fn count_departure_from_node(
        &self,
        node: &NodePace,
        work: &ActiveWork,
        time: Duration,
        is_in_line: bool,
        now: Instant,
    ) {
        let held = Duration::from_secs_f32(work.held_s);
        let was_held = held > time;
        let Some(ahead) = work.ahead.map(u32::from) else { return };
        if !was_held && !is_in_line {
            return;
        }

        let has_found_queue = node.limit().is_some_and(|limit| ahead >= limit.saturating_mul(2));
        let now = Moment::of(now);
        let has_collapsed = self
            .overload
            .count_departure(held + time, was_held || has_found_queue, now);
        if has_collapsed {
            node.try_fewer_requests(ahead, 2 * self.overload.grace_period(), now);
        }
        self.outbox.notify();
    }

    /// Lets the other peers know that a request has begun to wait, or waits no longer.
    pub fn note_changed_queue(&self) {
        self.outbox.notify();
    }
}

impl ActiveWork {
    /// Returns true if the node does not count the request any more.
    pub fn is_ended(&self) -> bool {
        self.is_ended.load(Relaxed)
    }

    /// Describes the response to the request. `was_overtaken`: its node has responded to a later request before.
    pub fn sample(&self, status: u16, time: Duration, was_overtaken: bool) -> ResponseSample {
        ResponseSample {
            kind: self.kind,
            ahead: self.ahead,
            time_us: u32::try_from(time.as_micros()).unwrap_or(u32::MAX),
            status,
            was_overtaken,
        }
    }
}
