//! Picks one of several candidates by a load balancing strategy, and takes a slot at it. The data for a strategy is
//! prepared with the view; a pick reads only that and the live counters, and allocates nothing.
//!
//! A strategy first proposes a few candidates. If all of them are full or unusable, which is rare, all candidates are
//! compared, so a pick fails only if no candidate is available.

use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use super::cache_padded::CachePadded;
use super::least_cost;
use super::maglev::MaglevTable;
use super::node_activity::NodeActivity;
use super::pace::{self, Contender, PaceChoice, Work};
use super::pool_activity::PoolActivity;
use super::round_robin::RoundRobinSchedule;
use super::score::HealthScore;
use super::weighted_random::AliasTable;
use crate::model::Strategy;
use crate::sys::Rng;

/// Maximum number of candidates that are all compared. Of more candidates only [`DRAWS`] are.
const EXACT_MAX: usize = 64;
/// Number of candidates that are drawn if there are too many to compare all.
const DRAWS: usize = 8;
/// Maximum number of candidates whose pace is all compared. Of more candidates only [`DRAWS`] are, as long as one is free.
const PACE_EXACT_MAX: usize = 16;
/// Maximum number of proposals of a strategy before all candidates are compared.
const PROPOSALS_MAX: usize = 16;
/// Maximum number of slots in the hash table that are tried before all candidates are compared.
const WALK_MAX: usize = 64;
/// Maximum number of comparisons of all candidates. A comparison has to be repeated if other requests take the last
/// slot of its result.
const COMPARISONS_MAX: usize = 4;
/// A node selected by hash is skipped if it has more than this many times its share of the requests in flight.
const CROWDED_FACTOR: f64 = 1.25;
/// A node with fewer requests in flight is never skipped: a browser opens six connections, and they should stay
/// together in a quiet pool.
const CROWDED_MIN: u32 = 9;
/// One of this many picks by `least_response_time` is random. Otherwise a node that was slow once would get no requests
/// and never be measured again.
const EXPLORE_ONE_IN: usize = 64;
/// Minimum latency of health checks, in ms. Below it, differences within one network are mostly noise.
const LATENCY_MS_MIN: f64 = 1.0;
/// Minimum download speed in Mbit/s, so that every share is positive.
const MBPS_MIN: f64 = 0.001;

/// A node that can be picked.
#[derive(Clone, Debug)]
pub struct PickCandidate {
    /// Its live counters.
    pub live: Arc<NodeActivity>,
    /// Hash of the node's id ([`super::hash::hash_bytes`]). Hashing strategies use it, and it identifies the candidate.
    pub key: u64,
    /// Its configured weight, which `random` divides out again.
    pub weight: f64,
    /// Its effective weight, which is positive.
    pub effective_weight: f64,
    /// Latency of the node.
    pub latency: Option<Duration>,
    /// Its download speed in Mbit/s; `None` without a recent measurement.
    pub download_mbps: Option<f64>,
    /// Its health score.
    pub score: HealthScore,
    /// Factor for its weight by outlier detection: above 0 and at most 1.
    pub share: f64,
    /// Maximum number of requests and connections at the same time.
    pub max_in_flight: u32,
}

impl PickCandidate {
    #[expect(
        clippy::float_cmp,
        reason = "asks whether anything was changed at all, not whether results agree"
    )]
    fn is_equivalent_for(&self, other: &Self, strategy: Strategy) -> bool {
        let is_measured_alike = match strategy {
            Strategy::HealthScore => self.score == other.score,
            Strategy::LeastLatency | Strategy::LeastResponseTime | Strategy::WeightedLatency => {
                self.latency == other.latency
            }
            Strategy::Fastest => self.download_mbps == other.download_mbps,
            _ => true,
        };
        Arc::ptr_eq(&self.live, &other.live)
            && self.key == other.key
            && self.weight == other.weight
            && self.effective_weight == other.effective_weight
            && self.share == other.share
            && is_measured_alike
            && self.max_in_flight == other.max_in_flight
    }
}

/// The reason why no candidate was picked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PickError {
    /// No candidate may be used.
    NoCandidate,
    /// Some candidates may be used, but all of them are full.
    Full,
    /// The request is served sooner if it waits, because the good candidates are at their learned limits.
    Busy,
}

/// The properties of a request that strategies use.
#[derive(Clone, Copy, Debug)]
pub struct PickInput {
    /// The input of hashing strategies.
    pub hash: u64,
    /// The request, if the pace of the nodes can judge it.
    pub work: Option<Work>,
    /// Time of the pick.
    pub now: Instant,
}

/// A load balancing strategy, prepared for its candidates.
#[derive(Debug)]
pub struct Picker {
    strategy: Strategy,
    exact: bool,
    candidates: Vec<PickCandidate>,
    stats: Vec<CandidateStats>,
    algorithm: PickAlgorithm,
    /// True if outlier detection has reduced the share of a candidate.
    has_reduced_share: bool,
    /// The highest share of a candidate.
    share_max: f32,
    /// Position of `round_robin`. Pickers of the same pool do not share it: if they were used in turn, each would skip
    /// the same candidates all the time.
    turns: Arc<CachePadded<AtomicUsize>>,
}

/// The data of a candidate that a pick reads, close together in memory.
#[derive(Debug)]
struct CandidateStats {
    live: Arc<NodeActivity>,
    key: u64,
    max_in_flight: u32,
    /// Probability of the candidate in random draws, relative to the others.
    share: f32,
    /// Load of one request in flight: mean share ÷ share of this candidate.
    load_per_request: f32,
    /// Latency of its health checks; the mean of the others if it was never measured.
    latency_ms: f32,
    score: HealthScore,
    /// Factor for its weight by outlier detection. Without it, the fastest node of a quiet pool would get every request
    /// even if it fails them.
    outlier_factor: f32,
}

#[derive(Debug)]
enum PickAlgorithm {
    RoundRobin(RoundRobinSchedule),
    WeightedRandom(AliasTable),
    /// Draws by share, and lets a second draw relieve a busy candidate. Unlike a comparison of loads, it does not
    /// prefer a candidate with a tiny share whenever that is idle.
    RandomUnlessBusy(AliasTable),
    LeastCost {
        cost: PickCost,
        table: AliasTable,
        scope: ComparisonScope,
    },
    Hash(MaglevTable),
    /// The first candidate that may be used.
    InOrder,
}

/// The candidates that are compared.
#[derive(Clone, Copy, Debug)]
enum ComparisonScope {
    Two,
    /// All of up to [`EXACT_MAX`] candidates, [`DRAWS`] of more.
    All,
}

/// The cost that is minimized.
#[derive(Clone, Copy, Debug)]
enum PickCost {
    /// No cost: candidates are selected at random by share.
    Nothing,
    /// Requests in flight, relative to the share.
    Load,
    /// The negative health score, whatever the weight.
    Score,
    /// Latency of health checks × (1 + load).
    Latency,
    /// Time to the response head × (1 + load). The latency of health checks counts for a node that was never measured:
    /// it gets requests, but no more at the same time than that latency justifies.
    ResponseTime,
    /// Order of preference for a hash by rendezvous hashing (Thaler and Ravishankar 1998), the same on every peer.
    Hash(u64),
}

impl Picker {
    /// Prepares `strategy`. `exact`: `health_score` picks the best score of all candidates instead of comparing two
    /// random ones.
    pub fn new(strategy: Strategy, exact: bool, candidates: Vec<PickCandidate>) -> Self {
        let mean_mbps = mean(candidates.iter().filter_map(|candidate| candidate.download_mbps)).unwrap_or(1.0);
        let shares: Vec<f64> = candidates
            .iter()
            .map(|candidate| weight_for_draws(strategy, exact, candidate, mean_mbps))
            .collect();

        let keys = || candidates.iter().map(|candidate| candidate.key).collect::<Vec<u64>>();
        let least = |cost| PickAlgorithm::LeastCost {
            cost,
            table: AliasTable::new(&shares),
            scope: ComparisonScope::All,
        };
        let better_of_two = |cost| PickAlgorithm::LeastCost {
            cost,
            table: AliasTable::new(&shares),
            scope: ComparisonScope::Two,
        };

        let algorithm = match strategy {
            Strategy::RoundRobin => PickAlgorithm::RoundRobin(RoundRobinSchedule::new(&shares)),
            Strategy::Random | Strategy::Weighted | Strategy::WeightedLatency => {
                PickAlgorithm::WeightedRandom(AliasTable::new(&shares))
            }
            Strategy::Fastest => PickAlgorithm::RandomUnlessBusy(AliasTable::new(&shares)),
            Strategy::HealthScore if exact => least(PickCost::Score),
            Strategy::HealthScore | Strategy::PowerOfTwo => better_of_two(PickCost::Load),
            Strategy::LeastConnections => least(PickCost::Load),
            Strategy::LeastLatency => least(PickCost::Latency),
            Strategy::LeastResponseTime => least(PickCost::ResponseTime),
            Strategy::IpHash | Strategy::ConsistentHash => PickAlgorithm::Hash(MaglevTable::new(&keys(), &shares)),
        };

        let stats = prepare_candidates(&candidates, &shares);
        let has_reduced_share = candidates.iter().any(|candidate| candidate.share < 1.0);
        Self {
            strategy,
            exact,
            candidates,
            share_max: stats.iter().map(|candidate| candidate.share).fold(0.0, f32::max),
            stats,
            algorithm,
            has_reduced_share,
            turns: Arc::default(),
        }
    }

    /// Continues the turns of `round_robin` where `previous` is, which this picker replaces.
    pub fn with_turns_of(mut self, previous: &Self) -> Self {
        self.turns = Arc::clone(&previous.turns);
        self
    }

    /// Makes the order of the candidates decide, in place of the strategy.
    pub fn in_order(mut self) -> Self {
        self.algorithm = PickAlgorithm::InOrder;
        self
    }

    /// Returns true if the order of the candidates decides.
    pub fn is_in_order(&self) -> bool {
        matches!(self.algorithm, PickAlgorithm::InOrder)
    }

    /// Returns true if a candidate has this key.
    pub fn has_candidate(&self, key: u64) -> bool {
        self.stats.iter().any(|candidate| candidate.key == key)
    }

    /// Returns the strategy.
    pub fn strategy(&self) -> Strategy {
        self.strategy
    }

    /// Returns true if it was prepared for exactly this strategy and these candidates.
    pub fn is_prepared_for(&self, strategy: Strategy, exact: bool, candidates: &[PickCandidate]) -> bool {
        self.strategy == strategy
            && self.exact == exact
            && self.candidates.len() == candidates.len()
            && self
                .candidates
                .iter()
                .zip(candidates)
                .all(|(old, new)| old.is_equivalent_for(new, strategy))
    }

    /// Picks a candidate and takes a slot at it, which the caller releases with [`PoolActivity::release_slot`].
    /// `is_allowed` decides by key and counters if a candidate can be used.
    pub fn pick(
        &self,
        pool: &PoolActivity,
        input: &PickInput,
        rng: &mut Rng,
        is_allowed: impl Fn(u64, &NodeActivity) -> bool,
    ) -> Result<usize, PickError> {
        if self.stats.is_empty() {
            return Err(PickError::NoCandidate);
        }

        let pick = Pick {
            stats: &self.stats,
            pool,
            may: is_allowed,
        };
        if let Some(work) = &input.work
            && let Some(table) = self.table_for_pace()
            && !pool.pace.is_long(work.kind)
        {
            return pick.pick_by_pace(table, self.share_max, work, input.now, rng);
        }

        let hash = input.hash;
        let quick_pick = match &self.algorithm {
            PickAlgorithm::RoundRobin(rotation) => {
                pick.pick_first_free((0..PROPOSALS_MAX).map_while(|_| rotation.next(&self.turns)))
            }
            PickAlgorithm::WeightedRandom(table) => {
                pick.pick_first_free((0..PROPOSALS_MAX).map_while(|_| table.draw(rng)))
            }
            PickAlgorithm::RandomUnlessBusy(table) => pick.pick_random_unless_busy(table, rng),
            PickAlgorithm::LeastCost { cost, table, scope } => pick.explore(*cost, table, rng).or_else(|| {
                if self.has_reduced_share {
                    pick.pick_least_by_share(*cost, table, *scope, rng)
                } else {
                    pick.pick_least_of_drawn(*cost, table, *scope, rng)
                }
            }),
            PickAlgorithm::Hash(maglev) => pick.pick_not_overloaded(maglev.candidates_for(hash).take(WALK_MAX)),
            PickAlgorithm::InOrder => return pick.pick_first_allowed(),
        };
        if let Some(index) = quick_pick {
            return Ok(index);
        }

        // The quick attempt has not taken a slot, so compare all candidates.
        let cost = match self.algorithm {
            PickAlgorithm::LeastCost { cost, .. } => cost,
            PickAlgorithm::Hash(_) => PickCost::Hash(hash),
            _ => PickCost::Nothing,
        };
        pick.pick_least_of_all(cost, rng)
    }

    /// Returns the shares of the candidates, if the strategy chooses among them by their pace.
    fn table_for_pace(&self) -> Option<&AliasTable> {
        match &self.algorithm {
            PickAlgorithm::LeastCost { table, .. } if self.strategy == Strategy::HealthScore && !self.exact => {
                Some(table)
            }
            _ => None,
        }
    }

    /// Returns the candidate that the strategy prefers, for a client that connects by itself. Takes no slot, and
    /// ignores the limits of this peer. `turn`: the position of `round_robin`.
    pub fn recommend(&self, turn: usize, hash: u64, rng: &mut Rng) -> Option<usize> {
        let stats = &self.stats;
        if stats.is_empty() {
            return None;
        }

        match &self.algorithm {
            PickAlgorithm::RoundRobin(rotation) => rotation.next(&AtomicUsize::new(turn)),
            PickAlgorithm::WeightedRandom(table) => table.draw(rng),
            PickAlgorithm::RandomUnlessBusy(table) => {
                Some(first_unless_busy(stats, table.draw(rng)?, table.draw(rng)?))
            }
            PickAlgorithm::LeastCost { cost, table, scope } => {
                let cost_of = |index: usize| stats[index].cost(*cost, stats[index].live.slots_in_use());
                match scope {
                    ComparisonScope::Two => least_cost::least_of_drawn::<2>(table, rng, cost_of),
                    ComparisonScope::All => {
                        least_cost::least_of_all(stats.len(), rng, |index| stats[index].share, cost_of)
                    }
                }
            }
            PickAlgorithm::Hash(maglev) => maglev.candidates_for(hash).next(),
            PickAlgorithm::InOrder => Some(0),
        }
    }
}

/// A pick in progress.
struct Pick<'a, May> {
    stats: &'a [CandidateStats],
    pool: &'a PoolActivity,
    may: May,
}

impl<May: Fn(u64, &NodeActivity) -> bool> Pick<'_, May> {
    fn is_allowed(&self, index: usize) -> bool {
        let candidate = &self.stats[index];
        (self.may)(candidate.key, &candidate.live)
    }

    /// Takes a slot at a candidate, if it may be used and is not full.
    fn try_take_slot(&self, index: usize) -> bool {
        let candidate = &self.stats[index];
        self.is_allowed(index) && self.pool.try_take_slot(&candidate.live, candidate.max_in_flight)
    }

    /// Takes a slot at the candidate with the best pace.
    ///
    /// A draw by share wins among equals, so that an idle pool follows its shares. Each other candidate challenges it
    /// only in proportion to its share: one with a tiny share is mostly idle, and would win far too often.
    fn pick_by_pace(
        &self,
        table: &AliasTable,
        share_max: f32,
        work: &Work,
        now: Instant,
        rng: &mut Rng,
    ) -> Result<usize, PickError> {
        let count = self.stats.len();
        let drawn = table.draw(rng).ok_or(PickError::NoCandidate)?;
        let from = |start: usize| (start..count).chain(0..start);

        let share_min = f64::from(share_max) * rng.fraction();
        let challenges = |index: &usize| *index != drawn && f64::from(self.stats[*index].share) > share_min;
        let first_choice = if count <= PACE_EXACT_MAX {
            self.choose_by_pace(once(drawn).chain(from(rng.below(count)).filter(challenges)), work, now)
        } else {
            let others: [usize; DRAWS] = std::array::from_fn(|_| table.draw(rng).unwrap_or(drawn));
            self.choose_by_pace(once(drawn).chain(others.into_iter().filter(challenges)), work, now)
        };
        if let Some(PaceChoice::Node(index)) = first_choice
            && self.try_take_slot(index)
        {
            return Ok(index);
        }

        // No request waits beside a free node, whatever its share is.
        match self.choose_by_pace(from(drawn), work, now) {
            Some(PaceChoice::Node(index)) if self.try_take_slot(index) => Ok(index),
            Some(PaceChoice::Wait) => Err(PickError::Busy),
            _ => self.pick_least_of_all(PickCost::Load, rng),
        }
    }

    /// Compares the pace of those of these candidates that may be used and are not full.
    fn choose_by_pace(
        &self,
        indices: impl Iterator<Item = usize> + Clone,
        work: &Work,
        now: Instant,
    ) -> Option<PaceChoice> {
        let contenders = indices.filter_map(|index| {
            let CandidateStats {
                live,
                max_in_flight,
                load_per_request,
                ..
            } = &self.stats[index];
            (live.has_free_slot(*max_in_flight) && self.is_allowed(index)).then(|| Contender {
                index,
                pace: &live.pace,
                lasting: live.load().saturating_sub(live.pace.working_here()),
                load_per_request: *load_per_request,
            })
        });
        pace::choose(&self.pool.pace, work, contenders, self.stats.len(), now)
    }

    /// Takes a slot at the first candidate that may be used. If it is full, no other one takes its place: two databases
    /// must not get writes at the same time.
    fn pick_first_allowed(&self) -> Result<usize, PickError> {
        let first = (0..self.stats.len()).find(|&index| self.is_allowed(index));
        match first {
            Some(index) if self.try_take_slot(index) => Ok(index),
            Some(_) => Err(PickError::Full),
            None => Err(PickError::NoCandidate),
        }
    }

    fn pick_first_free(&self, mut proposals: impl Iterator<Item = usize>) -> Option<usize> {
        proposals.find(|&index| self.try_take_slot(index))
    }

    /// Takes a slot at one of two available candidates that are drawn by share. Both may be the same, so that no
    /// candidate gets more than twice its share of the picks.
    fn pick_random_unless_busy(&self, table: &AliasTable, rng: &mut Rng) -> Option<usize> {
        let mut available = (0..PROPOSALS_MAX)
            .map_while(|_| table.draw(rng))
            .filter(|&index| self.cost_if_available(index, PickCost::Nothing).is_finite());
        let first = available.next()?;
        let second = available.next().unwrap_or(first);

        let picked = first_unless_busy(self.stats, first, second);
        self.try_take_slot(picked).then_some(picked)
    }

    /// Returns the first candidate that is not overloaded, or if all are, the first one with a free slot.
    fn pick_not_overloaded(&self, proposals: impl Iterator<Item = usize>) -> Option<usize> {
        let mean = f64::from(self.pool.in_flight_everywhere()) / self.stats.len() as f64;
        let mut crowded = None;
        for index in proposals {
            let candidate = &self.stats[index];
            let in_flight = candidate.live.load_everywhere();
            let bound = CROWDED_FACTOR * mean / f64::from(candidate.load_per_request) + 1.0;
            if in_flight >= CROWDED_MIN && f64::from(in_flight) > bound {
                if crowded.is_none() && candidate.live.has_free_slot(candidate.max_in_flight) && self.is_allowed(index)
                {
                    crowded = Some(index);
                }
            } else if self.try_take_slot(index) {
                return Some(index);
            }
        }
        crowded.filter(|&index| self.try_take_slot(index))
    }

    /// Returns a random candidate in one of [`EXPLORE_ONE_IN`] picks by response time.
    fn explore(&self, cost: PickCost, table: &AliasTable, rng: &mut Rng) -> Option<usize> {
        let is_random = matches!(cost, PickCost::ResponseTime) && rng.below(EXPLORE_ONE_IN) == 0;
        if is_random {
            table.draw(rng).filter(|&index| self.try_take_slot(index))
        } else {
            None
        }
    }

    /// Returns the best of a few random candidates; `None` if the caller has to compare all.
    fn pick_least_of_drawn(
        &self,
        cost: PickCost,
        table: &AliasTable,
        scope: ComparisonScope,
        rng: &mut Rng,
    ) -> Option<usize> {
        let cost = |index: usize| self.cost_if_available(index, cost);
        let least = match scope {
            ComparisonScope::Two => least_cost::least_of_drawn::<2>(table, rng, cost),
            ComparisonScope::All if self.stats.len() > EXACT_MAX => {
                least_cost::least_of_drawn::<DRAWS>(table, rng, cost)
            }
            ComparisonScope::All => None,
        };
        least.filter(|&index| self.try_take_slot(index))
    }

    /// Takes a slot at the cheapest candidate, in a pool where outlier detection has reduced some shares. `None`: no
    /// slot was taken, and the caller has to compare all candidates.
    ///
    /// A node that fails requests fast is mostly idle, so it would win most comparisons. Therefore a candidate with a
    /// reduced share competes only if a draw by weight makes it the challenger.
    fn pick_least_by_share(
        &self,
        cost: PickCost,
        table: &AliasTable,
        scope: ComparisonScope,
        rng: &mut Rng,
    ) -> Option<usize> {
        let challenger = table.draw(rng)?;
        let is_reduced = |index: usize| self.stats[index].outlier_factor < 1.0;
        let cost_of = |index: usize| self.cost_if_available(index, cost);
        let cost_unless_reduced = |index: usize| {
            if is_reduced(index) {
                f32::INFINITY
            } else {
                cost_of(index)
            }
        };

        let best_unreduced = match scope {
            ComparisonScope::Two => least_cost::least_of_drawn::<2>(table, rng, cost_unless_reduced),
            ComparisonScope::All if self.stats.len() > EXACT_MAX => {
                least_cost::least_of_drawn::<DRAWS>(table, rng, cost_unless_reduced)
            }
            ComparisonScope::All => least_cost::least_of_all(
                self.stats.len(),
                rng,
                |index| self.stats[index].share,
                cost_unless_reduced,
            ),
        }?;

        let picked = if is_reduced(challenger) && cost_of(challenger) <= cost_of(best_unreduced) {
            challenger
        } else {
            best_unreduced
        };
        self.try_take_slot(picked).then_some(picked)
    }

    /// Returns the cost of a candidate; infinite if it may not be used or is full.
    fn cost_if_available(&self, index: usize, cost: PickCost) -> f32 {
        let candidate = &self.stats[index];
        let in_flight = candidate.live.slots_in_use();
        if in_flight < candidate.live.slots_max(candidate.max_in_flight) && self.is_allowed(index) {
            candidate.cost(cost, in_flight)
        } else {
            f32::INFINITY
        }
    }

    /// Takes a slot at the cheapest of all candidates that are allowed and not full, and returns its index.
    fn pick_least_of_all(&self, cost: PickCost, rng: &mut Rng) -> Result<usize, PickError> {
        for _ in 0..COMPARISONS_MAX {
            let index = self.find_least_of_all(cost, rng)?;
            // Another request may take the last slot between the comparison and this attempt.
            let has_taken_slot = self.try_take_slot(index);
            if has_taken_slot {
                return Ok(index);
            }
        }

        // Other requests have won every race for the best candidate, so take any free slot, from a random start.
        let start = rng.below(self.stats.len());
        let all = (start..self.stats.len()).chain(0..start);
        self.pick_first_free(all).ok_or(PickError::Full)
    }

    /// Returns the index of the cheapest of all candidates that are allowed and not full. Takes no slot.
    #[inline]
    fn find_least_of_all(&self, cost: PickCost, rng: &mut Rng) -> Result<usize, PickError> {
        // `cost_of` also notes whether an allowed candidate is full, which decides the error below.
        let mut is_any_full = false;
        let cost_of = |index: usize| {
            let candidate = &self.stats[index];
            let in_flight = candidate.live.slots_in_use();
            let is_allowed = self.is_allowed(index);
            let has_room = in_flight < candidate.live.slots_max(candidate.max_in_flight);
            // `&` instead of `&&` avoids a branch for each candidate.
            is_any_full |= is_allowed & !has_room;
            if is_allowed & has_room {
                candidate.cost(cost, in_flight)
            } else {
                f32::INFINITY
            }
        };
        let least = least_cost::least_of_all(self.stats.len(), rng, |index| self.stats[index].share, cost_of);

        match least {
            Some(index) => Ok(index),
            None if is_any_full => Err(PickError::Full),
            None => Err(PickError::NoCandidate),
        }
    }
}

impl CandidateStats {
    /// Returns the cost of a candidate. `in_flight`: requests from this peer, to which those from other peers are
    /// added. Connection limits apply to each peer separately.
    fn cost(&self, cost: PickCost, in_flight: u32) -> f32 {
        let in_flight = in_flight.saturating_add(self.live.lasting_elsewhere());
        let load = in_flight as f32 * self.load_per_request;
        match cost {
            PickCost::Nothing => 0.0,
            PickCost::Load => load,
            PickCost::Score => -self.score.for_connections(in_flight) * self.outlier_factor,
            PickCost::Latency => self.latency_ms * (1.0 + load) / self.outlier_factor,
            PickCost::ResponseTime => match self.live.response_us() {
                0 => self.latency_ms * (1.0 + load) / self.outlier_factor,
                us => us as f32 / 1_000.0 * self.live.pace.failure_cost() * (1.0 + load) / self.outlier_factor,
            },
            PickCost::Hash(hash) => (super::hash::combine_hashes(self.key, hash) >> 40) as f32,
        }
    }
}

/// Returns `first`, unless its load is higher than that of `second` would be with half a request more. With a whole
/// request, an idle candidate would never relieve a slightly faster one that has a single request.
fn first_unless_busy(stats: &[CandidateStats], first: usize, second: usize) -> usize {
    let load = |index: usize| stats[index].live.load() as f32 * stats[index].load_per_request;
    let is_busy = load(first) > load(second) + stats[second].load_per_request / 2.0;
    // A node that fails its requests fast only looks idle.
    let is_second_failing = stats[second].outlier_factor < 1.0;
    if is_busy && !is_second_failing { second } else { first }
}

/// Returns the probability of a candidate in random draws, relative to the others. `exact`: see [`Picker::new`].
/// `mean_mbps` counts for a candidate without a measured speed.
fn weight_for_draws(strategy: Strategy, exact: bool, candidate: &PickCandidate, mean_mbps: f64) -> f64 {
    match strategy {
        Strategy::Random => candidate.effective_weight / candidate.weight,
        Strategy::WeightedLatency => {
            candidate.effective_weight * (200.0 - candidate.latency.map_or(LATENCY_MS_MIN, milliseconds)).max(1.0)
        }
        Strategy::HealthScore if !exact => candidate.effective_weight * candidate.score.weight_factor(),
        Strategy::Fastest => candidate.effective_weight * candidate.download_mbps.unwrap_or(mean_mbps).max(MBPS_MIN),
        _ => candidate.effective_weight,
    }
}

/// Returns the data that a pick reads of each candidate. `shares[i]` is the weight of candidate `i` in random draws.
#[expect(
    clippy::cast_possible_truncation,
    reason = "what is compared in a pick needs no more than 24 bits"
)]
fn prepare_candidates(candidates: &[PickCandidate], shares: &[f64]) -> Vec<CandidateStats> {
    let mean_share = mean(shares.iter().copied()).unwrap_or(1.0);
    let latencies = candidates.iter().filter_map(|candidate| candidate.latency);
    let mean_latency_ms = mean(latencies.map(milliseconds));
    let latency_ms = |candidate: &PickCandidate| {
        candidate
            .latency
            .map(milliseconds)
            .or(mean_latency_ms)
            .unwrap_or(LATENCY_MS_MIN)
    };

    candidates
        .iter()
        .zip(shares)
        .map(|(candidate, &share)| CandidateStats {
            live: Arc::clone(&candidate.live),
            key: candidate.key,
            max_in_flight: candidate.max_in_flight,
            share: share as f32,
            load_per_request: (mean_share / share) as f32,
            latency_ms: latency_ms(candidate).max(LATENCY_MS_MIN) as f32,
            score: candidate.score,
            outlier_factor: candidate.share as f32,
        })
        .collect()
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0_u32), |(sum, count), value| (sum + value, count + 1));
    (count > 0).then(|| sum / f64::from(count))
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}
