//! The counts and samples that peers of one region send each other about a pool. With them, each peer chooses as if it
//! saw all requests. Without them, it is as good as alone.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use super::atomics::Moment;
use super::node::NodePace;
use super::pool::PoolPace;
use crate::model::{NodeKey, PaceReport, PeerId, ResponseSample};
use crate::sys;

/// Bounds of the time between two reports on a pool, and the number of reports in the usual time of a request.
const REPORT_GAP_MIN: Duration = Duration::from_millis(5);
const REPORT_GAP_MAX: Duration = Duration::from_millis(50);
const REPORTS_PER_REQUEST: u32 = 4;
/// Requests per second that a node gets from this peer, from which on its count changes between any two reports.
const BUSY_RATE: f32 = 1.0 / REPORT_GAP_MIN.as_secs_f32();
/// Maximum number of samples, and of nodes, in a report.
const SAMPLES_MAX: usize = 64;
const NODES_MAX: usize = 1_024;
/// Time for which a report counts. Its peer may be dead, and the requests that it names with it.
const COUNTED_FOR: Duration = Duration::from_millis(600);
/// Time for which the requests that wait at another peer go first, after its report.
const PRECEDENCE_FOR: Duration = Duration::from_millis(100);
/// Time after its last report for which a peer is still sent every change.
const PARTNER_FOR: Duration = Duration::from_secs(10);
/// Longest time in a report that is believed.
const REPORTED_TIME_MAX: Duration = Duration::from_secs(3_600);

/// The samples that wait for the next report of a pool.
#[derive(Default)]
// Each request reads the first field, which is on a cache line of `PoolPace` that it needs anyway.
#[repr(C)]
pub(super) struct SampleOutbox {
    is_open: AtomicBool,
    /// True if the reporter knows that there is something to report.
    is_noticed: AtomicBool,
    samples: Mutex<Vec<(NodeKey, ResponseSample)>>,
    /// The function that tells the reporter. It must not wait.
    reporter: Mutex<Option<Box<dyn Fn() + Send>>>,
}

impl fmt::Debug for SampleOutbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SampleOutbox")
            .field("is_open", &self.is_open)
            .finish_non_exhaustive()
    }
}

impl SampleOutbox {
    pub(super) fn push(&self, node: NodeKey, sample: ResponseSample) {
        if self.is_open.load(Relaxed)
            && let Ok(mut samples) = self.samples.try_lock()
            && samples.len() < SAMPLES_MAX
        {
            samples.push((node, sample));
        }
        self.notify();
    }

    /// Tells the reporter of a change, once for each report.
    pub(super) fn notify(&self) {
        let is_news =
            self.is_open.load(Relaxed) && !self.is_noticed.load(SeqCst) && !self.is_noticed.swap(true, SeqCst);
        if is_news
            && let Ok(reporter) = self.reporter.try_lock()
            && let Some(tell) = &*reporter
        {
            tell();
        }
    }
}

impl PoolPace {
    /// Returns true if reports on the pool are worth their CPU time. `rate`: the requests per second that this peer sends to
    /// an average node of it.
    pub fn is_worth_sharing(&self, rate: f32, now: Instant) -> bool {
        let Some(usual) = self.usual_time() else { return false };
        // Short requests have ended when their count arrives. At a busy peer they only seem to be longer, and reports would
        // take the CPU time that it lacks. It has enough samples of its own, too.
        let is_too_short = self.has_short_requests() || rate >= BUSY_RATE && usual < REPORT_GAP_MAX;
        !is_too_short || self.is_overloaded(now)
    }

    /// Begins to collect samples for other peers. `tell` is called at the first change after each report.
    pub fn begin_sharing(&self, tell: Box<dyn Fn() + Send>) {
        *sys::lock(&self.outbox.reporter) = Some(tell);
        self.outbox.is_noticed.store(false, SeqCst);
        self.outbox.is_open.store(true, Relaxed);
    }

    /// Reverts [`Self::begin_sharing`].
    pub fn end_sharing(&self) {
        self.outbox.is_open.store(false, Relaxed);
        *sys::lock(&self.outbox.reporter) = None;
        *sys::lock(&self.outbox.samples) = Vec::new();
    }

    /// Returns the time that a change of the pool with these nodes may wait for its report. Each message costs more CPU
    /// time than a request, and only a single worker is blocked by one request that was sent on an old count.
    pub fn report_gap<'n>(&self, mut nodes: impl Iterator<Item = &'n NodePace>) -> Duration {
        if nodes.any(|node| node.limit() == Some(1)) {
            return REPORT_GAP_MIN;
        }
        (self.usual_time().unwrap_or_default() / REPORTS_PER_REQUEST).clamp(REPORT_GAP_MIN, REPORT_GAP_MAX)
    }

    /// Returns true if the pool has changed since its last report.
    pub fn has_news(&self) -> bool {
        self.outbox.is_noticed.load(SeqCst)
    }

    /// Returns the next report on the pool with these nodes. `held_since`: the arrival of its oldest waiting request.
    pub fn take_report<'n>(
        &self,
        nodes: impl Iterator<Item = (NodeKey, &'n NodePace)>,
        held_since: impl FnOnce() -> Option<Instant>,
        now: Instant,
    ) -> PaceReport {
        // A change from here on is either in this report or causes another one.
        self.outbox.is_noticed.store(false, SeqCst);
        let counts = nodes.map(|(key, pace)| (key, pace.working_here()));
        PaceReport {
            working: counts.filter(|(_, count)| *count > 0).take(NODES_MAX).collect(),
            samples: std::mem::take(&mut sys::lock(&self.outbox.samples)),
            longest_wait: held_since().map(|since| now.saturating_duration_since(since)),
            patience: self.overload.own_report(Moment::of(now)),
            has_lingering: self.lingering.are_seen_here(Moment::of(now)),
        }
    }
}

/// The latest reports of other peers on one pool.
#[derive(Debug, Default)]
pub struct SharedPace {
    partners: BTreeMap<PeerId, PartnerReport>,
}

#[derive(Debug)]
struct PartnerReport {
    heard_at: Instant,
    /// The number of its message. Messages can overtake each other.
    number: u64,
    working: Vec<(NodeKey, u32)>,
    held_since: Option<Moment>,
}

impl SharedPace {
    /// Learns from the report in message `number` of a peer. [`Self::publish`] makes its counts take effect.
    pub fn receive<'n>(
        &mut self,
        pool: &PoolPace,
        (from, number, report): (&PeerId, u64, PaceReport),
        find_node: impl Fn(NodeKey) -> Option<&'n NodePace>,
        node_count: usize,
        now: Instant,
    ) {
        let moment = Moment::of(now);
        for (key, sample) in report.samples.into_iter().take(SAMPLES_MAX) {
            if let Some(node) = find_node(key) {
                pool.learn(node, node_count, sample, moment);
            }
        }

        // A peer that has restarted begins to count again.
        let is_outdated = |known: &PartnerReport| number < known.number && now < known.heard_at + COUNTED_FOR;
        if self.partners.get(from).is_some_and(is_outdated) {
            return;
        }
        if let Some(patience) = report.patience {
            pool.overload
                .adopt(patience.min(REPORTED_TIME_MAX), moment.plus(COUNTED_FOR), moment);
        }
        if report.has_lingering {
            pool.lingering.adopt(moment.plus(COUNTED_FOR));
        }
        let latest = PartnerReport {
            heard_at: now,
            number,
            working: report.working,
            held_since: report
                .longest_wait
                .map(|wait| moment.minus(wait.min(REPORTED_TIME_MAX))),
        };
        self.partners.insert(from.clone(), latest);
    }

    /// Gives the pool and its nodes the counts of the reports that are still recent.
    pub fn publish<'n>(&mut self, pool: &PoolPace, nodes: impl Iterator<Item = (NodeKey, &'n NodePace)>, now: Instant) {
        self.partners.retain(|_, report| now < report.heard_at + PARTNER_FOR);
        pool.partners
            .store(u32::try_from(self.partners.len()).unwrap_or(0), Relaxed);

        let recent = || {
            self.partners
                .values()
                .filter(|report| now < report.heard_at + COUNTED_FOR)
        };
        let mut sums: BTreeMap<NodeKey, u32> = BTreeMap::new();
        for (node, count) in recent().flat_map(|report| &report.working) {
            let sum = sums.entry(*node).or_default();
            *sum = sum.saturating_add(*count);
        }
        for (key, node) in nodes {
            node.set_working_elsewhere(sums.get(&key).copied().unwrap_or_default(), Moment::of(now));
        }

        let waiting = recent().filter(|report| now < report.heard_at + PRECEDENCE_FOR);
        let oldest = waiting
            .filter_map(|report| Some((report.held_since?, report.heard_at)))
            .min();
        let until = oldest.map_or(Moment::LONG_AGO, |(_, heard_at)| Moment::of(heard_at + PRECEDENCE_FOR));
        pool.oldest_elsewhere
            .set(oldest.map_or(Moment::LONG_AGO, |(since, _)| since));
        pool.oldest_elsewhere_until.set(until);
    }

    /// Returns true if this peer has reported on the pool lately, and so has a use for reports.
    pub fn is_partner(&self, peer: &PeerId) -> bool {
        self.partners.contains_key(peer)
    }

    /// Returns true if no peer has reported on the pool lately.
    pub fn is_empty(&self) -> bool {
        self.partners.is_empty()
    }
}
