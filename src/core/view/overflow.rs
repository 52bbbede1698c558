//! Distributes requests that exceed the capacity of their region. Every peer uses the same arithmetic, and requests
//! that no region can serve are rejected.
//!
//! A region gets its own requests up to its capacity, scaled by the weight of its usable nodes relative to all its
//! nodes. It accepts guests only until it is nine tenths full. Each peer measures the demand for each region and
//! reports it to the others; each then gets its share of every region's capacity. Pure.
//!
//! `within_capacity/` leads a request through the regions by these limits. The writer of the view measures the demand
//! and updates the shares (`peer_load.rs`). The demand of the other peers arrives by gossip, as `Event::Demand`. If no
//! region has a configured capacity, none of this runs.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Fraction of a region's capacity up to which it accepts guests.
const GUESTS_UP_TO: f64 = 0.9;
/// Requests per second that are added to the demand of every peer, so that a peer without any demand so far also gets a
/// share.
const LEAST_PER_SECOND: f64 = 0.5;
/// Time constant of the moving average of a region's request rate.
const MEMORY: Duration = Duration::from_secs(1);
/// Rate, in requests per second, below which a measured rate counts as zero.
const RATE_LEAST: f64 = 0.01;
/// Minimum burst of requests from a peer to a region: those of this time may arrive at once.
const BURST_MIN: Duration = Duration::from_millis(50);
/// Minimum burst of requests from a peer to a region, because browsers request the parts of a page at once. Limited to
/// the requests of `BURST_MAX`.
const BURST_REQUESTS: u64 = 16;
/// Maximum burst of requests from a peer to a region. If a peer's share is only a few requests per second, the bursts
/// of all peers together would otherwise far exceed the region's capacity.
const BURST_MAX: Duration = Duration::from_secs(1);

/// Demand for a region, and its capacity, in requests per second.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RegionDemand {
    /// Current capacity: zero without a usable node, infinite if none is configured.
    pub(super) capacity: f64,
    /// Demand at each peer, the local peer first: requests for which this region is the first choice.
    pub(super) by_peer: Vec<f64>,
}

impl RegionDemand {
    /// Returns the demand at all peers together.
    fn total_demand(&self) -> f64 {
        self.by_peer.iter().sum()
    }

    /// Returns the fraction of the demand that exceeds the capacity.
    fn excess_fraction(&self) -> f64 {
        let total = self.total_demand();
        if total > self.capacity {
            (total - self.capacity) / total
        } else {
            0.0
        }
    }

    /// Returns the load of the region relative to its capacity.
    pub(super) fn load(&self) -> RegionLoad {
        let demand = self.total_demand();
        let capacity = self.capacity;
        let accepts_guests = demand < GUESTS_UP_TO * capacity;
        RegionLoad {
            excess: self.excess_fraction(),
            accepts_guests,
            demand,
            capacity,
        }
    }
}

/// Load of a region relative to its capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RegionLoad {
    /// Fraction of the region's own requests that it cannot serve, from 0 to 1.
    pub excess: f64,
    /// True if the region has capacity left for requests of other regions.
    pub accepts_guests: bool,
    /// Requests per second for which the region is the first choice.
    pub demand: f64,
    /// Requests per second that the region can serve with its usable nodes; infinite if no capacity is configured.
    pub capacity: f64,
}

/// Requests per second that this peer may send to a region; infinite if there is no limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RegionQuota {
    /// Limit for requests for which the region is the first choice.
    pub(super) own: f64,
    /// Limit for requests that cannot stay in another region.
    pub(super) guests: f64,
}

/// Returns the requests per second that this peer, one of `peer_count` peers, may send to each region.
///
/// A guest is a request that goes to another region than its first choice. `guest_rates` has the measured rate of
/// guests at each peer, the local peer first. The peers divide an overloaded region in proportion to their demand for
/// it, and the spare capacity of a region in proportion to their guests.
pub(super) fn region_quotas(regions: &[RegionDemand], guest_rates: &[f64], peer_count: usize) -> Vec<RegionQuota> {
    // Every peer counts with a little extra demand, so that an idle peer also gets a share.
    let added_for_all_peers = LEAST_PER_SECOND * peer_count.max(guest_rates.len()) as f64;
    let local_share = |local: f64, total: f64| ((local + LEAST_PER_SECOND) / (total + added_for_all_peers)).min(1.0);

    // The measurement lags behind, so the overflow predicted from the current demand counts if it is higher.
    let mut guests_by_peer = guest_rates
        .iter()
        .enumerate()
        .map(|(peer, &measured)| expected_overflow(regions, peer).max(measured));
    let local_guests = guests_by_peer.next().unwrap_or_default();
    let all_guests = guests_by_peer.fold(local_guests, |sum, guests| sum + guests);
    let guest_share = local_share(local_guests, all_guests);

    let quota = |demand: &RegionDemand| {
        let total = demand.total_demand();
        let local = demand.by_peer.first().copied().unwrap_or_default();
        let first_choice_quota = if total > demand.capacity {
            demand.capacity * local_share(local, total)
        } else {
            f64::INFINITY
        };

        let spare_capacity = (GUESTS_UP_TO * demand.capacity - total.min(demand.capacity)).max(0.0);
        let guest_quota = if spare_capacity.is_finite() {
            spare_capacity * guest_share
        } else {
            f64::INFINITY
        };
        RegionQuota {
            own: first_choice_quota,
            guests: guest_quota,
        }
    };
    regions.iter().map(quota).collect()
}

/// Returns the requests per second at one peer that the regions of their first choice cannot serve.
fn expected_overflow(regions: &[RegionDemand], peer: usize) -> f64 {
    regions
        .iter()
        .map(|demand| demand.excess_fraction() * demand.by_peer.get(peer).copied().unwrap_or_default())
        .sum()
}

/// Counts requests and measures their rate. Workers count, and the view's writer measures.
#[derive(Debug, Default)]
pub(super) struct RateMeter {
    count: AtomicU64,
    /// Value of `count` at the last measurement.
    measured: AtomicU64,
    /// Requests per second, as the bits of an `f64`.
    per_second: AtomicU64,
}

impl RateMeter {
    /// Counts one request for the measured rate.
    pub(super) fn count_request(&self) {
        self.count.fetch_add(1, Relaxed);
    }

    /// Updates the rate of requests. `elapsed`: time since the last measurement.
    pub(super) fn update_rate(&self, elapsed: Duration) {
        if elapsed.is_zero() {
            return;
        }
        let count = self.count.load(Relaxed);
        let new = count.wrapping_sub(self.measured.swap(count, Relaxed));
        let rate = new as f64 / elapsed.as_secs_f64();
        let keeps = (-elapsed.div_duration_f64(MEMORY)).exp();
        let average = f64::from_bits(self.per_second.load(Relaxed)) * keeps + rate * (1.0 - keeps);
        self.per_second.store(average.to_bits(), Relaxed);
    }

    /// Returns the requests per second, rounded as they are reported to other peers.
    pub(super) fn per_second(&self) -> f64 {
        round_for_report(f64::from_bits(self.per_second.load(Relaxed)))
    }
}

/// Counters and limits of one region at this peer. Workers count requests and check the limits; the view's writer
/// measures demand and sets the limits.
#[derive(Debug)]
pub(super) struct RegionCounters {
    began: Instant,
    /// Requests for which this region is the first choice.
    demand: RateMeter,
    own: Allowance,
    guests: Allowance,
}

impl RegionCounters {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began: now,
            demand: RateMeter::default(),
            own: Allowance::unlimited(),
            guests: Allowance::unlimited(),
        }
    }

    /// Returns an independent copy of the region's current limits, with a new meter.
    pub(super) fn copy_limits(&self) -> Self {
        let Self {
            began,
            demand: _,
            own,
            guests,
        } = self;
        Self {
            began: *began,
            demand: RateMeter::default(),
            own: own.copy(),
            guests: guests.copy(),
        }
    }

    /// Counts a request for which this region is the first choice.
    pub(super) fn count_request(&self) {
        self.demand.count_request();
    }

    /// Returns whether another request may be sent to this region. If so, the request is counted against the limit.
    pub(super) fn try_admit(&self, is_guest: bool, now: Instant) -> bool {
        let allowance = if is_guest { &self.guests } else { &self.own };
        allowance.try_take(now.saturating_duration_since(self.began))
    }

    /// Counts a request against the limit for the region's own requests without checking the limit, because no other
    /// region can serve it.
    pub(super) fn charge(&self, now: Instant) {
        self.own.charge(now.saturating_duration_since(self.began));
    }

    /// Updates the measured demand for this region. `elapsed`: time since the last measurement.
    pub(super) fn update_demand(&self, elapsed: Duration) {
        self.demand.update_rate(elapsed);
    }

    /// Returns the demand at this peer, in requests per second, rounded as it is reported to other peers.
    pub(super) fn local_demand(&self) -> f64 {
        self.demand.per_second()
    }

    /// Sets the limits for requests to this region that apply from `now` on.
    pub(super) fn set_quota(&self, quota: RegionQuota, now: Instant) {
        let elapsed = now.saturating_duration_since(self.began);
        self.own.set_rate(quota.own, elapsed);
        self.guests.set_rate(quota.guests, elapsed);
    }
}

/// Rounds a rate for reports to other peers: to three digits, and to tenths below 100, so that small changes cause few
/// new reports. Always rounds up: if less were reported, other peers would send more than the region can serve.
fn round_for_report(rate: f64) -> f64 {
    if rate < RATE_LEAST {
        return 0.0;
    }
    // A rounded rate stays the same when it is rounded again, in spite of floating-point errors.
    let up = |parts: f64| (parts - 1e-9).ceil();
    if rate < 100.0 {
        return up(rate * 10.0) / 10.0;
    }
    let step = 10_f64.powf(rate.log10().floor() - 2.0);
    up(rate / step) * step
}

/// Rate limit that stores only the time at which the next request is due (generic cell rate algorithm, ITU-T I.371
/// annex A).
#[derive(Debug)]
struct Allowance {
    /// Nanoseconds between two requests; `u64::MAX`: no request is allowed; 0: no limit.
    interval_ns: AtomicU64,
    /// Time at which the next request is due, in nanoseconds since the region's counters were created.
    due_ns: AtomicU64,
}

impl Allowance {
    fn unlimited() -> Self {
        Self {
            interval_ns: AtomicU64::new(0),
            due_ns: AtomicU64::new(0),
        }
    }

    fn copy(&self) -> Self {
        let copy = |number: &AtomicU64| AtomicU64::new(number.load(Relaxed));
        Self {
            interval_ns: copy(&self.interval_ns),
            due_ns: copy(&self.due_ns),
        }
    }

    /// Sets the requests per second. Converts the used part of the burst to the new rate, so that it stays the same
    /// number of requests.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "not negative, and the cast saturates"
    )]
    fn set_rate(&self, per_second: f64, elapsed: Duration) {
        const UNLIMITED: u64 = 0;
        const BLOCKED: u64 = u64::MAX;

        let interval_ns = if per_second.is_infinite() {
            UNLIMITED
        } else if per_second < RATE_LEAST {
            BLOCKED
        } else {
            (1e9 / per_second).max(1.0) as u64
        };

        let old_interval_ns = self.interval_ns.swap(interval_ns, Relaxed);
        if old_interval_ns == interval_ns || matches!(interval_ns, UNLIMITED | BLOCKED) {
            return;
        }

        // Each admitted request moves `due_ns` one interval into the future. Keep that number of intervals: 30 ms ahead
        // at an interval of 10 ms becomes 60 ms ahead at an interval of 20 ms.
        let now_ns = nanoseconds(elapsed);
        let convert_to_new_rate = |due_ns: u64| {
            let ahead_ns = due_ns.checked_sub(now_ns)?;
            let scaled_ns = match old_interval_ns {
                UNLIMITED | BLOCKED => ahead_ns,
                _ => (ahead_ns as f64 / old_interval_ns as f64 * interval_ns as f64) as u64,
            };
            // After a sharp drop of the rate, the scaled time would block requests for long, so it is capped.
            let max_ahead_ns = max_burst_ns(interval_ns) + nanoseconds(BURST_MAX);
            Some(now_ns + scaled_ns.min(max_ahead_ns))
        };

        // If the next request is not due in the future, there is nothing to convert.
        let _ = self.due_ns.fetch_update(Relaxed, Relaxed, convert_to_new_rate);
    }

    /// Counts a request to a region and returns true, if the region's limit allows one now.
    fn try_take(&self, elapsed: Duration) -> bool {
        let interval_ns = self.interval_ns.load(Relaxed);
        if matches!(interval_ns, 0 | u64::MAX) {
            return interval_ns == 0;
        }

        let now_ns = nanoseconds(elapsed);
        let burst_ns = max_burst_ns(interval_ns);
        let next = |due_ns: u64| {
            let due_ns = due_ns.max(now_ns).checked_add(interval_ns)?;
            (due_ns - now_ns <= burst_ns).then_some(due_ns)
        };
        self.due_ns.fetch_update(Relaxed, Relaxed, next).is_ok()
    }

    /// Counts a request that is sent even if the limit does not allow it.
    fn charge(&self, elapsed: Duration) {
        let interval_ns = self.interval_ns.load(Relaxed);
        if matches!(interval_ns, 0 | u64::MAX) {
            return;
        }

        let now_ns = nanoseconds(elapsed);
        let burst_ns = max_burst_ns(interval_ns);
        let next = |due_ns: u64| {
            let charged_ns = due_ns.max(now_ns).saturating_add(interval_ns);
            let capped_ns = charged_ns.min(now_ns + burst_ns);
            Some(capped_ns.max(due_ns))
        };
        let _ = self.due_ns.fetch_update(Relaxed, Relaxed, next);
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the maximum burst as a time: how far in the future the next request may be due.
fn max_burst_ns(interval_ns: u64) -> u64 {
    let requests_ns = interval_ns.saturating_mul(BURST_REQUESTS).min(nanoseconds(BURST_MAX));
    requests_ns.max(nanoseconds(BURST_MIN)).max(interval_ns)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sys;

    /// Returns a region with this capacity and the requests per second of each peer.
    fn region_demand(capacity: f64, demand: &[f64]) -> RegionDemand {
        RegionDemand {
            capacity,
            by_peer: demand.into(),
        }
    }

    #[test]
    fn guests_of_a_dead_region_fill_others_to_90_percent() {
        let dead_region = || region_demand(0.0, &[1_000.0]);
        let quotas_with = |b: f64, c: f64| {
            region_quotas(
                &[dead_region(), region_demand(600.0, &[b]), region_demand(600.0, &[c])],
                &[0.0],
                1,
            )
        };
        let idle = quotas_with(0.0, 0.0);
        assert!(idle[1].guests > 539.0 && idle[1].guests <= 540.0, "{idle:?}");
        let busy = quotas_with(200.0, 400.0);
        assert!(
            (busy[1].guests - 340.0).abs() < 1.0 && (busy[2].guests - 140.0).abs() < 1.0,
            "{busy:?}"
        );
        assert_eq!((busy[0].guests, busy[1].own), (0.0, f64::INFINITY));
        let full = quotas_with(550.0, 600.0);
        assert_eq!((full[1].guests, full[2].guests), (0.0, 0.0));
    }

    #[test]
    fn the_load_of_a_region_shows_its_excess_and_room_for_guests() {
        for (capacity, asked, excess, accepts_guests) in [
            (100.0, 50.0, 0.0, true),
            (100.0, 95.0, 0.0, false),
            (100.0, 200.0, 0.5, false),
            (0.0, 10.0, 1.0, false),
            (0.0, 0.0, 0.0, false),
            (f64::INFINITY, 1e9, 0.0, true),
        ] {
            let load = region_demand(capacity, &[asked / 2.0, asked / 2.0]).load();
            assert_eq!(
                load,
                RegionLoad {
                    excess,
                    accepts_guests,
                    demand: asked,
                    capacity
                },
                "{asked} of {capacity}"
            );
        }
    }

    #[test]
    fn an_overloaded_region_keeps_requests_up_to_its_capacity() {
        let full = region_demand(1_000.0, &[500.0, 400.0, 600.0]);
        let shares = region_quotas(&[full, region_demand(f64::INFINITY, &[10.0, 0.0, 0.0])], &[0.0; 3], 3);
        assert!((shares[0].own - 333.5).abs() < 1.0, "{shares:?}");
        assert_eq!((shares[0].guests, shares[1].guests), (0.0, f64::INFINITY));
    }

    #[test]
    fn the_peer_with_guests_gets_the_spare_capacity() {
        // The home region has spare capacity, but no usable nodes in one pool. Its requests go to another region.
        let regions = |demand: &[f64]| [region_demand(100.0, demand), region_demand(100.0, &[0.0; 3])];
        let with_guests = region_quotas(&regions(&[60.0, 0.0, 0.0]), &[60.0, 0.0, 0.0], 3);
        assert!(with_guests[1].guests > 88.0, "{with_guests:?}");
        let without_guests = region_quotas(&regions(&[0.0, 60.0, 0.0]), &[0.0, 60.0, 0.0], 3);
        assert!(
            without_guests[1].guests < 1.0 && without_guests[1].guests > 0.5,
            "{without_guests:?}"
        );
    }

    proptest! {
        /// Checks that the quotas of all peers together never exceed the capacity of a region.
        #[test]
        fn quotas_of_all_peers_never_exceed_the_capacity(
            capacities in prop::collection::vec(prop_oneof![Just(0.0), 1.0..2_000.0], 2..6),
            demand in prop::collection::vec(prop::collection::vec(0.0..1_000.0, 6), 1..5),
            guests in prop::collection::vec(prop_oneof![Just(0.0), 0.0..1_000.0], 5),
        ) {
            let total = |region: usize| demand.iter().map(|peer| peer[region]).sum::<f64>();
            let of_peer = |peer: usize| {
                let peers = demand.len();
                let order = || (0..peers).map(move |at| (at + peer) % peers);
                let of_region = |region: usize| order().map(|peer| demand[peer][region]).collect::<Vec<_>>();
                let regions =
                    capacities.iter().enumerate().map(|(at, &capacity)| region_demand(capacity, &of_region(at)));
                let guests: Vec<f64> = order().map(|peer| guests[peer]).collect();
                region_quotas(&regions.collect::<Vec<_>>(), &guests, demand.len())
            };
            let all: Vec<Vec<RegionQuota>> = (0..demand.len()).map(of_peer).collect();
            for (at, &capacity) in capacities.iter().enumerate() {
                let guests: f64 = all.iter().map(|peer| peer[at].guests).sum();
                let own = total(at).min(capacity);
                prop_assert!(guests <= 1e-6 || guests + own <= GUESTS_UP_TO * capacity + 1e-6);
                if total(at) > capacity {
                    prop_assert!(all.iter().map(|peer| peer[at].own).sum::<f64>() <= capacity + 1e-6);
                }
            }
        }
    }

    /// Returns counters of a region to which this peer may send so many guests per second.
    fn guests(per_second: f64) -> RegionCounters {
        let region = RegionCounters::new(sys::now());
        region.set_quota(
            RegionQuota {
                own: f64::INFINITY,
                guests: per_second,
            },
            region.began,
        );
        region
    }

    #[test]
    fn a_quota_admits_its_rate() {
        let region = guests(340.0);
        let count_admitted = |offered: u64, seconds: u64| {
            let step = Duration::from_secs(1) / u32::try_from(offered).unwrap();
            (0..offered * seconds)
                .filter(|&at| region.try_admit(true, region.began + step * u32::try_from(at).unwrap()))
                .count()
        };
        let admitted = count_admitted(1_000, 10);
        assert!((3_380..=3_420).contains(&admitted), "{admitted}");
        let later = region.began + Duration::from_secs(1_000);
        region.set_quota(
            RegionQuota {
                own: f64::INFINITY,
                guests: 0.0,
            },
            later,
        );
        assert!(!region.try_admit(true, later));
        assert!(region.try_admit(false, region.began));
    }

    #[test]
    fn a_higher_quota_takes_effect_at_once() {
        let region = guests(0.05);
        let at = |ms: u64| region.began + Duration::from_millis(ms);
        assert!(
            region.try_admit(true, at(0)),
            "the first request is admitted, the next one only after 20 seconds"
        );
        assert!(!region.try_admit(true, at(250)));
        region.set_quota(
            RegionQuota {
                own: f64::INFINITY,
                guests: 90.0,
            },
            at(250),
        );
        let admitted = (0..100)
            .filter(|step| region.try_admit(true, at(250 + step * 10)))
            .count();
        assert!((88..=106).contains(&admitted), "{admitted} admitted in the next second");
        // The same applies to requests of clients of the region.
        region.set_quota(RegionQuota { own: 0.05, guests: 0.0 }, at(2_000));
        assert!(region.try_admit(false, at(2_000)) && !region.try_admit(false, at(2_001)));
        region.set_quota(
            RegionQuota {
                own: 100.0,
                guests: 0.0,
            },
            at(2_002),
        );
        assert!(region.try_admit(false, at(2_002)));
    }

    #[test]
    fn a_fluctuating_quota_admits_its_average_rate() {
        let region = guests(100.0);
        let mut admitted = 0;
        for ms in 0..20_000_u32 {
            if ms % 250 == 0 {
                let guests = if ms % 500 == 0 { 100.0 } else { 10.0 };
                let quota = RegionQuota {
                    own: f64::INFINITY,
                    guests,
                };
                region.set_quota(quota, region.began + Duration::from_millis(ms.into()));
            }
            admitted += u32::from(region.try_admit(true, region.began + Duration::from_millis(ms.into())));
        }
        // The rate is 100 per second half of the time and 10 otherwise, plus one burst.
        assert!((1_080..=1_116 + 10).contains(&admitted), "{admitted}");
    }

    #[test]
    fn a_quota_admits_bursts_up_to_a_limit() {
        // Ten requests arrive at once each second; the quota is 90 per second.
        let region = guests(90.0);
        let rejected =
            (0..200_u32).filter(|at| !region.try_admit(true, region.began + Duration::from_secs((at / 10).into())));
        assert_eq!(rejected.count(), 0);

        for (rate, offered) in [
            (90.0, 90),
            (90.0, 400),
            (20.0, 20),
            (20.0, 200),
            (2.0, 30),
            (540.0, 1_000),
        ] {
            let region = guests(rate);
            let mut rng = sys::Rng::from_seed(7);
            // Requests arrive at random times, and every fifth arrival is a batch of five.
            let mut admitted: Vec<Duration> = Vec::new();
            let mut now = Duration::ZERO;
            let seconds = 60;
            while now < Duration::from_secs(seconds) {
                let batch = if rng.fraction() < 0.2 { 5 } else { 1 };
                admitted.extend(
                    (0..batch)
                        .filter(|_| region.try_admit(true, region.began + now))
                        .map(|_| now),
                );
                now += Duration::from_secs_f64(-(1.0 - rng.fraction()).ln() * 1.8 / f64::from(offered));
            }
            let burst = (rate * 0.05_f64).max(16.0_f64.min(rate)).max(1.0);
            let before = |end: Duration| admitted.partition_point(|at| *at < end);
            let within = |from: &Duration| before(*from + Duration::from_secs(1)) - before(*from);
            let most = admitted.iter().map(within).max().unwrap_or_default();
            assert!(
                most as f64 <= rate + burst + 1.0,
                "{most} in one second, with a rate of {rate} and a burst of {burst}"
            );
            let used = admitted.len() as f64 / seconds as f64;
            let least = 0.8 * rate.min(f64::from(offered));
            assert!(
                used >= least,
                "{used} per second admitted of {offered} offered, with a rate of {rate}"
            );
        }
    }

    #[test]
    fn reported_rates_are_rounded_up_to_three_digits() {
        let region = RegionCounters::new(sys::now());
        for _ in 0..40 {
            (0..25).for_each(|_| region.count_request());
            region.update_demand(Duration::from_millis(250));
        }
        assert_eq!(region.local_demand(), 100.0);
        for (rate, reported) in [
            (0.001, 0.0),
            (0.04, 0.1),
            (0.26, 0.3),
            (2.3, 2.3),
            (7.36, 7.4),
            (23.41, 23.5),
            (99.99, 100.0),
            (104.5, 105.0),
            (1_231.0, 1_240.0),
            (1_240.0, 1_240.0),
        ] {
            assert_eq!(round_for_report(rate), reported, "{rate}");
            assert_eq!(round_for_report(reported), reported);
            assert!(reported.to_string().len() <= 6, "{reported}");
        }
    }
}
