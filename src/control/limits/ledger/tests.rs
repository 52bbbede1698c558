//! Simulations of peers that share limits.

use std::hash::RandomState;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU32;
use std::sync::Arc;

use evenkeel_cluster::link::PeerCall;
use evenkeel_core::model::{ConnectionLimit, Ipv6Prefix, LimitKeySource, LimitPolicy, RateLimit};
use evenkeel_core::rate_limit::{CounterScope, LimitKey};
use evenkeel_core::sys;

use super::*;
use crate::limits::LimitsRequest;

const ROUTE: CounterScope<'_> = CounterScope::Route(7);
const PER: LimitKeySource = LimitKeySource::Client(Ipv6Prefix::DEFAULT);
const SHARED: LimitPolicy = LimitPolicy {
    is_shared: true,
    ban: None,
};

fn client(number: u32) -> LimitKey<'static> {
    LimitKey::Client(IpAddr::V4(Ipv4Addr::from(number)))
}

fn limit(rate: &str, burst: u32) -> RateLimit {
    let limit = RateLimit::new(PER, rate.parse().unwrap(), NonZeroU32::new(burst).unwrap(), 429).unwrap();
    RateLimit {
        policy: SHARED,
        ..limit
    }
}

/// Three peers whose reports are spread over the interval.
struct Peers {
    limiters: [Arc<Limiter>; 3],
    ledgers: [UseLedger; 3],
    began: Instant,
    /// The peer that exchanges no reports.
    cut_off: Option<usize>,
}

impl Peers {
    fn new() -> Self {
        let began = sys::now();
        let limiters = [(); 3].map(|()| Arc::new(Limiter::new(RandomState::new(), began)));
        limiters.iter().for_each(|limiter| limiter.set_peers(3));
        Self {
            limiters,
            ledgers: Default::default(),
            began,
            cut_off: None,
        }
    }

    fn at(&self, ms: u64) -> Instant {
        self.began + Duration::from_millis(ms)
    }

    fn send_report(&mut self, from: usize, ms: u64) -> UseReport {
        let (limiter, now) = (&self.limiters[from], self.at(ms));
        let report = self.ledgers[from]
            .report(limiter, limiter.take_recent_use(), now)
            .unwrap_or_default();
        for to in (0..3).filter(|to| *to != from && self.cut_off.is_none_or(|cut| cut != from && cut != *to)) {
            self.ledgers[to].receive(
                &self.limiters[to],
                format!("p{from}").parse().unwrap(),
                report.clone(),
                now,
            );
        }
        report
    }

    /// Returns the times in milliseconds at which the requests of a client pass. `peer_at` returns the peer that gets a
    /// request at a time.
    fn run(
        &mut self,
        limit: &RateLimit,
        times: std::ops::Range<u64>,
        peer_at: impl Fn(u64) -> Option<u64>,
    ) -> Vec<u64> {
        let mut passed = Vec::new();
        for ms in times {
            for peer in (0..3).filter(|peer| ms % 200 == *peer as u64 * 70) {
                self.send_report(peer, ms);
            }
            let Some(peer) = peer_at(ms) else { continue };
            if self.limiters[(peer % 3) as usize]
                .pass(ROUTE, limit, client(1), self.at(ms))
                .is_ok()
            {
                passed.push(ms);
            }
        }
        passed
    }
}

/// Returns the least and the most requests in any period of `length` milliseconds within this range.
fn in_any(length: u64, passed: &[u64], range: std::ops::Range<u64>) -> (usize, usize) {
    let count = |from: u64| passed.partition_point(|ms| *ms < from + length) - passed.partition_point(|ms| *ms < from);
    let counts = || (range.start..=range.end - length).map(count);
    (counts().min().unwrap(), counts().max().unwrap())
}

type Pattern = fn(u64, u64) -> Option<u64>;

/// The peer that gets a request at a time, of a client with this pause between its requests.
const PATTERNS: [(&str, Pattern); 3] = [
    ("spread", |ms, pause| ms.is_multiple_of(pause).then_some(ms / pause)),
    ("one peer", |ms, pause| ms.is_multiple_of(pause).then_some(0)),
    ("changing", |ms, pause| ms.is_multiple_of(pause).then_some(ms / 1_000)),
];

#[test]
fn a_client_at_twice_its_limit_gets_its_rate() {
    for (rate, burst) in [(10, 10), (10, 5), (100, 100), (100, 50)] {
        for (name, pattern) in PATTERNS {
            let limit = limit(&format!("{rate}/s"), burst);
            let passed = Peers::new().run(&limit, 0..40_000, |ms| pattern(ms, 500 / rate as u64));
            let ((least, most), (_, peak)) = (
                in_any(10_000, &passed, 2_000..40_000),
                in_any(1_000, &passed, 2_000..40_000),
            );
            let is_near = least >= rate * 9 && most <= rate * 11 && peak <= rate + burst as usize;
            assert!(
                is_near,
                "{rate}/s, burst {burst}, {name}: {least} to {most} in 10 s, {peak} in 1 s"
            );
        }
    }
}

#[test]
fn a_client_below_its_limit_loses_no_request() {
    for (name, pattern) in PATTERNS {
        let passed = Peers::new().run(&limit("100/s", 50), 0..22_000, |ms| pattern(ms, 11));
        assert_eq!(passed.len(), 2_000, "{name}");
    }
}

#[test]
fn no_pattern_exceeds_the_documented_bound() {
    let (rate, burst, seconds) = (10, 10, 60);
    let bound = rate * seconds + 3 * burst + 2 * (rate / 5 + 1);
    // A client sends a volley to each peer after each pause, so that its first request is not reported.
    for (pause, volley) in [
        (3, 1),
        (301, 2),
        (400, 2),
        (500, 3),
        (700, 3),
        (1_000, 5),
        (3_300, 20),
        (10_000, 90),
    ] {
        let pattern = |ms: u64| (ms % pause < 3 * volley).then_some(ms % pause);
        let passed = Peers::new().run(&limit("10/s", 10), 0..60_000, pattern).len();
        assert!(
            passed <= bound,
            "{volley} every {pause} ms: {passed} of at most {bound}"
        );
    }
}

#[test]
fn each_side_of_a_partition_has_the_whole_limit() {
    let (mut peers, limit) = (Peers::new(), limit("100/s", 100));
    let spread = |ms| PATTERNS[0].1(ms, 5);
    peers.run(&limit, 0..5_000, spread);
    peers.cut_off = Some(2);
    let apart = in_any(10_000, &peers.run(&limit, 5_000..30_000, spread), 6_000..30_000);
    assert!(1_600 <= apart.0 && apart.1 <= 2_000, "{apart:?}");
    peers.cut_off = None;
    let passed = peers.run(&limit, 30_000..45_000, spread);
    assert!(in_any(10_000, &passed, 32_000..45_000).1 <= 1_100);
}

#[test]
fn the_clients_of_a_dead_peer_lose_no_request_at_another() {
    let (mut peers, limit) = (Peers::new(), limit("100/s", 100));
    let at = |peer: u64| move |ms: u64| ms.is_multiple_of(11).then_some(peer);
    assert_eq!(peers.run(&limit, 0..5_500, at(2)).len(), 500);
    peers.cut_off = Some(2);
    assert_eq!(peers.run(&limit, 5_500..16_500, at(0)).len(), 1_000);
}

#[test]
fn an_idle_peer_reports_nothing() {
    let (mut peers, limit) = (Peers::new(), limit("10/s", 10));
    (0..2).for_each(|_| peers.limiters[0].pass(ROUTE, &limit, client(1), peers.at(1)).unwrap());
    let (limiter, now) = (Arc::clone(&peers.limiters[0]), peers.at(2));
    let reports = (0..9).map_while(|_| peers.ledgers[0].report(&limiter, limiter.take_recent_use(), now));
    assert_eq!(
        reports.map(|report| report.rates.len()).collect::<Vec<_>>(),
        [1, 0, 0, 0, 0, 0]
    );
}

#[test]
fn concurrent_requests_count_at_all_peers() {
    let limit = ConnectionLimit {
        per: PER,
        max: NonZeroU32::new(9).unwrap(),
        status: 429,
        policy: SHARED,
    };
    let mut peers = Peers::new();
    let mut enter = |peer: usize, count: usize| {
        for from in [0, 1, 2].repeat(3) {
            peers.send_report(from, 0);
        }
        (0..count)
            .map_while(|_| peers.limiters[peer].enter(ROUTE, &limit, client(1)).ok())
            .collect::<Vec<_>>()
    };
    let (first, second) = (enter(0, 2), enter(1, 4));
    let third = enter(2, 9);
    assert_eq!(
        (first.len(), second.len(), third.len(), enter(0, 1).len()),
        (2, 4, 3, 0)
    );
    drop((first, second));
    assert_eq!(enter(0, 9).len(), 6);
}

#[test]
fn of_a_million_clients_only_those_near_their_limit_are_reported() {
    let (mut peers, limit) = (Peers::new(), limit("10/s", 10));
    let (limiter, now) = (Arc::clone(&peers.limiters[0]), peers.at(1));
    for number in (0..1_000_000).chain(0..10_000) {
        limiter.pass(ROUTE, &limit, client(number), now).unwrap();
    }
    let bytes = LimitsRequest::Use(peers.send_report(0, 1))
        .query()
        .unwrap()
        .encode()
        .unwrap()
        .len();
    // The table forgets a few clients while it is this full.
    assert!((95_000..=100_100).contains(&bytes), "{bytes}");
    assert!(
        peers.limiters[1].bytes() < 9 << 20,
        "the others keep only these: {}",
        peers.limiters[1].bytes()
    );
}

/// Lets three peers report ten times, each before it hears the others. `load` returns the active and the waiting
/// requests of a peer with this use. Returns their places.
fn settle(total: u32, uses: &mut [PlaceUse; 3], load: impl Fn(usize, PlaceUse) -> (u32, u32)) -> [u32; 3] {
    for _ in 0..10 {
        let heard = *uses;
        for own in 0..3 {
            let (mut known, (in_use, waiting)) = (heard, load(own, heard[own]));
            known[own] = heard[own].with_load(in_use, waiting);
            uses[own] = divide(total, &known, own, rounding_of(0, 1));
        }
        let taken: u32 = uses.iter().map(|of| of.in_use.max(of.granted)).sum();
        assert!(taken <= total.max(3), "{uses:?}");
    }
    uses.map(|of| of.granted)
}

#[test]
fn places_follow_the_demand_and_never_exceed_the_total() {
    for (total, demands, expected) in [
        (30, [0, 0, 0], [10, 10, 10]),
        (30, [500, 0, 0], [28, 1, 1]),
        (30, [199, 99, 0], [19, 10, 1]),
        (20, [500, 500, 500], [7, 6, 7]),
        (4, [0, 9, 0], [1, 2, 1]),
        (2, [50, 0, 0], [1, 1, 1]),
    ] {
        let mut uses = [PlaceUse::default(); 3];
        settle(total, &mut uses, |_, _| (0, 0));
        let load = |peer: usize, of: PlaceUse| {
            let in_use = of.granted.min(demands[peer]);
            (in_use, demands[peer] - in_use)
        };
        assert_eq!(settle(total, &mut uses, load), expected, "{total} {demands:?}");
    }
}

#[test]
fn a_peer_waits_until_the_connections_of_another_have_ended() {
    let mut uses = [PlaceUse::default(); 3];
    settle(
        30,
        &mut uses,
        |peer, of| if peer == 0 { (of.granted, 500) } else { (0, 0) },
    );
    assert_eq!(settle(30, &mut uses, |peer, _| [(28, 0), (1, 500), (0, 0)][peer])[1], 1);
    assert_eq!(
        settle(30, &mut uses, |peer, _| [(0, 0), (1, 500), (0, 0)][peer]),
        [1, 28, 1]
    );
}

#[test]
fn equally_busy_peers_get_equal_numbers_of_places_in_a_pool() {
    let uses = [PlaceUse::default().with_load(1, 50); 3];
    for node_count in [3, 6, 9, 30] {
        let places_of = |peer| -> u32 {
            let roundings = (0..node_count).map(|position| rounding_of(position, node_count));
            roundings.map(|rounding| fair_share(4, &uses, peer, rounding)).sum()
        };
        assert_eq!(
            [0, 1, 2].map(places_of),
            [u32::try_from(node_count * 4 / 3).unwrap(); 3]
        );
    }
}
