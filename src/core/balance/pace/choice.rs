//! Chooses the node at which a request is likely to end first, or lets the request wait for one.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::Work;
use super::admission::PlaceRule;
use super::atomics::Moment;
use super::node::{EXCESS_OF_ONE_FAILURE, FAILURE_COST, NodePace};
use super::pool::PoolPace;

/// Differences in speed that count as none, so that equal nodes get their weights: in standard deviations of response
/// times, and at least this logarithm.
const NOISE_SPREADS: f32 = 0.6;
pub(super) const NOISE_MIN: f32 = 0.25;
/// Further logarithm that counts as no difference while requests linger.
const NOISE_OF_LINGERING: f32 = 1.5;
/// Cost of each request at a node that has a free worker, because workers share cores and memory.
const LOAD_COST: f32 = 1.0 / 8.0;
/// Cost of a stream or long poll, as a part of that of a request.
const LASTING_COST: f32 = 1.0 / 4.0;
/// The [`FAILURE_COST`] for a request that cannot be repeated.
const FAILURE_COST_OF_WRITE: f32 = 400.0;
/// Number of responses that a node may owe by chance, and the number of its requests that are expected to yield them.
const OWED_BY_CHANCE: f32 = 3.5;
const OWING_REQUESTS_MAX: u32 = 4;
/// Minimum time in seconds for which a node is silent before that counts. Schedulers cause shorter pauses.
const SILENCE_MIN_S: f32 = 0.002;
/// Longest silence that counts, as a multiple of the usual time and in seconds. A frozen node has failed a health check by
/// then. Any other needs a request to show that it works.
const SILENCE_TIMES_MAX: f32 = 12.0;
const SILENCE_MAX_S: f32 = 1.0;
/// Factor for the slowness of a node that has stalled lately. It then gets requests only while the others have a queue.
const STALL_COST: f32 = 2.0;
/// A request waits for a busy node if the free ones are this many times slower.
const WAIT_IF_SLOWER: f32 = 1.5;

/// A node that may get the request.
#[derive(Clone, Copy, Debug)]
pub(in crate::balance) struct Contender<'n> {
    /// Its number for the caller.
    pub(in crate::balance) index: usize,
    pub(in crate::balance) pace: &'n NodePace,
    /// Its streams, long polls and connections.
    pub(in crate::balance) lasting: u32,
    /// Mean share of all nodes ÷ its own share.
    pub(in crate::balance) load_per_request: f32,
}

/// The result of comparing the pace of nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::balance) enum PaceChoice {
    Node(usize),
    /// The request is served sooner if it waits at the peer.
    Wait,
}

/// Chooses among `contenders`, of a pool with `node_count` nodes. Of equal ones, the first wins. Returns `None` if there
/// are none.
pub(in crate::balance) fn choose<'n>(
    pool: &PoolPace,
    work: &Work,
    contenders: impl Iterator<Item = Contender<'n>> + Clone,
    node_count: usize,
    now: Instant,
) -> Option<PaceChoice> {
    let now = Moment::of(now);
    let compares_two = are_two_enough(pool, contenders.clone(), now);
    let contenders = contenders.take(if compares_two { 2 } else { usize::MAX });
    let survey = Survey::of(pool, contenders.clone(), node_count, now)?;
    let admission =
        PlaceRule::of(pool, work, now).filter(|admission| survey.limit_min.is_some() || admission.is_overload);

    let mut best: Option<(f32, Contender<'n>, Judgment)> = None;
    let mut fastest_busy = f32::INFINITY;
    for contender in contenders {
        let node = contender.pace;
        let working = node.working();
        let judgment = survey.judge(node, working, work.is_read);
        let is_probed = admission.is_some_and(|admission| admission.probes(node, survey.working_max));
        if let Some(admission) = admission
            && !admission.has_room(node, working, is_probed, survey.limit_min)
        {
            fastest_busy = fastest_busy.min(if admission.is_overload {
                judgment.risk
            } else {
                judgment.slowness * judgment.risk
            });
            continue;
        }

        let stretch = if is_probed || survey.has_lingering {
            1.0
        } else {
            node.stretch(working)
        };
        let load = (working as f32 + LASTING_COST * contender.lasting as f32) * contender.load_per_request;
        let cost = judgment.slowness * judgment.risk * (stretch + LOAD_COST * load);
        if best.is_none_or(|(least, ..)| cost < least) {
            best = Some((cost, contender, judgment));
        }
    }

    let Some((_, chosen, judgment)) = best else {
        return Some(PaceChoice::Wait);
    };
    let should_wait = admission.is_some_and(|admission| {
        let is_far_worse =
            judgment.against_waiting(admission, chosen.pace) > (WAIT_IF_SLOWER + admission.waited_times) * fastest_busy;
        is_far_worse || admission.gives_precedence && chosen.pace.limit().is_some()
    });
    Some(if should_wait {
        PaceChoice::Wait
    } else {
        PaceChoice::Node(chosen.index)
    })
}

/// Returns true if only the first two contenders are compared.
fn are_two_enough<'n>(pool: &PoolPace, contenders: impl Iterator<Item = Contender<'n>>, now: Moment) -> bool {
    // All peers would rush to the node that happens to have the fewest long polls.
    let would_rush = pool.lingering.are_seen(now);
    // Where requests are short, a look at all nodes takes a notable part of their CPU time, and gains little over two good ones.
    let is_good = |Contender { pace, .. }| pace.level.get() < NOISE_MIN && pace.excess_failures(0.0) <= 0.0;
    !pool.overload.is_on(now) && (would_rush || pool.has_short_requests() && contenders.take(2).all(is_good))
}

/// The nodes that are compared, as a whole.
struct Survey<'p> {
    pool: &'p PoolPace,
    node_count: usize,
    now: Moment,
    /// The level of the fastest node.
    best_level: f32,
    noise: f32,
    has_lingering: bool,
    /// Sum of the shares of failures, and number of nodes.
    failures: f32,
    count: f32,
    /// The lowest learned limit.
    limit_min: Option<u32>,
    /// The highest number of requests at one node.
    working_max: u32,
}

/// The factors by which a node is worse than the best.
#[derive(Clone, Copy)]
struct Judgment {
    slowness: f32,
    /// Factor for its failures and for responses that it owes.
    risk: f32,
}

impl Judgment {
    /// Returns the factor that counts for whether a request waits. In overload, even a slow node adds capacity.
    fn against_waiting(self, admission: PlaceRule, node: &NodePace) -> f32 {
        if admission.is_overload || !node.is_settled.load(Relaxed) {
            self.risk
        } else {
            self.slowness * self.risk
        }
    }
}

impl<'p> Survey<'p> {
    fn of<'n>(
        pool: &'p PoolPace,
        contenders: impl Iterator<Item = Contender<'n>>,
        node_count: usize,
        now: Moment,
    ) -> Option<Self> {
        let has_lingering = pool.lingering.are_seen(now);
        let noise = (NOISE_SPREADS * pool.spread.get()).max(NOISE_MIN);
        let mut survey = Self {
            pool,
            node_count,
            now,
            best_level: f32::INFINITY,
            noise: if has_lingering {
                noise + NOISE_OF_LINGERING
            } else {
                noise
            },
            has_lingering,
            failures: 0.0,
            count: 0.0,
            limit_min: None,
            working_max: 0,
        };
        for Contender { pace, .. } in contenders {
            survey.best_level = survey.best_level.min(pace.level.get());
            survey.failures += pace.failures.get();
            survey.count += 1.0;
            survey.limit_min = survey.limit_min.into_iter().chain(pace.limit()).min();
            survey.working_max = survey.working_max.max(pace.working());
        }
        (survey.count > 0.0).then_some(survey)
    }

    fn judge(&self, node: &NodePace, working: u32, is_read: bool) -> Judgment {
        let mut judgment = Judgment {
            slowness: 1.0,
            risk: 1.0,
        };
        if !self.pool.avoids_worse_nodes() {
            return judgment;
        }
        judgment.risk = (self.owed_responses(node, working) / OWED_BY_CHANCE).max(1.0);

        let lag = node.level.get() - self.best_level;
        let failures = node.excess_failures((self.failures - node.failures.get()) / (self.count - 1.0).max(1.0));
        if lag > self.noise {
            let freshness = self.pool.freshness_of_speed(node, self.node_count, self.now);
            judgment.slowness = (lag * freshness - self.noise).max(0.0).exp();
        }
        if self.now < node.may_stall_until.get() {
            judgment.slowness *= STALL_COST;
        }
        if failures > 0.0 {
            let freshness = self.pool.freshness_of_failures(node, self.node_count, self.now);
            // The judgment fades sooner for reads, so that it is one of them that tries a failing node again.
            let mut cost = FAILURE_COST * failures * freshness.powi(16);
            if !is_read {
                cost = cost.max(FAILURE_COST_OF_WRITE * (failures - EXCESS_OF_ONE_FAILURE) * freshness.powi(4));
            }
            judgment.risk *= 1.0 + (cost - 0.01).max(0.0);
        }
        judgment
    }

    /// Returns the number of responses that the node should have sent since its last one.
    fn owed_responses(&self, node: &NodePace, working: u32) -> f32 {
        let Some(usual) = self.pool.usual_seconds().filter(|_usual| working > 0) else {
            return 0.0;
        };
        let silent_s = self.now.seconds_since(node.owes_since.get());
        if silent_s > (SILENCE_TIMES_MAX * usual).max(SILENCE_MAX_S) {
            return 0.0;
        }
        let owed = node
            .owed_requests(working)
            .min(node.limit().unwrap_or(u32::MAX))
            .min(OWING_REQUESTS_MAX);
        silent_s * owed as f32 / usual.max(SILENCE_MIN_S)
    }
}
