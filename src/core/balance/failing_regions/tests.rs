//! Tests of the decisions, with simulated traffic and time.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::*;
use crate::balance::NodeCounts;
use crate::sys::{self, Rng};

struct SimulatedNode {
    key: NodeKey,
    region: RegionName,
    failure_rate: f64,
    is_in_use: bool,
    counts: NodeCounts,
}

/// A pool whose clients are in the region of its first node.
struct SimulatedPool {
    nodes: Vec<SimulatedNode>,
    detector: RegionFailureDetector,
    failures: PoolFailures,
    may_move: bool,
    /// The fraction of the requests that fail everywhere.
    bad_requests: f64,
    rng: Rng,
    now: Instant,
}

#[derive(Debug, Default)]
struct Served {
    failed: u32,
    away: u32,
    was_moved: bool,
    was_reported: bool,
}

impl SimulatedPool {
    /// Creates a node for each letter, which names its region.
    fn new(regions: &str, seed: u64) -> Self {
        let nodes = regions.chars().enumerate().map(|(number, region)| SimulatedNode {
            key: NodeKey::of(&format!("n{number}").parse().unwrap(), &"192.0.2.1:80".parse().unwrap()),
            region: region.to_string().parse().unwrap(),
            failure_rate: 0.0,
            is_in_use: true,
            counts: NodeCounts::default(),
        });
        Self {
            nodes: nodes.collect(),
            detector: RegionFailureDetector::default(),
            failures: PoolFailures::default(),
            may_move: true,
            bad_requests: 0.0,
            rng: Rng::from_seed(seed),
            now: sys::now(),
        }
    }

    fn with_moved_region(regions: &str) -> Self {
        let mut pool = Self::new(regions, 1);
        pool.fail("a", 1.0);
        assert!(pool.run(5, 20).was_moved);
        pool
    }

    fn fail(&mut self, regions: &str, rate: f64) {
        for node in self
            .nodes
            .iter_mut()
            .filter(|node| regions.contains(node.region.as_str()))
        {
            node.failure_rate = rate;
        }
    }

    fn run(&mut self, seconds: u32, rate: u32) -> Served {
        let mut served = Served::default();
        for _ in 0..seconds * 2 {
            for _ in 0..rate / 2 {
                self.send(&mut served);
            }
            self.update();
            served.was_moved |= self.failures.moved_regions().next().is_some();
            served.was_reported |= self.failures.are_all_failing;
        }
        served
    }

    fn send(&mut self, served: &mut Served) {
        let mut region = &self.nodes[0].region;
        let mut side = None;
        if let Some(detour) = self.failures.detour(region) {
            side = Some(&*detour.counts.home);
            if detour.take_turn() {
                region = &self
                    .nodes
                    .iter()
                    .find(|node| !detour.avoided.contains(&node.region))
                    .unwrap()
                    .region;
                side = Some(&*detour.counts.away);
                served.away += 1;
            }
        }

        let nodes: Vec<_> = self.nodes.iter().filter(|node| node.region == *region).collect();
        let node = nodes[self.rng.below(nodes.len())];
        let fails = self.rng.fraction() < self.bad_requests || self.rng.fraction() < node.failure_rate;
        served.failed += u32::from(fails);
        for counts in side.into_iter().chain([&node.counts]) {
            counts.requests.fetch_add(1, Relaxed);
            counts.answers[if fails { 4 } else { 1 }].fetch_add(1, Relaxed);
        }
    }

    fn update(&mut self) {
        self.now += Duration::from_millis(500);
        let stats = self.nodes.iter().map(|node| {
            let (finished, failed) = node.counts.finished_and_failed_requests();
            NodeStats {
                node: node.key,
                region: &node.region,
                finished,
                failed,
                response_time: None,
                is_in_use: node.is_in_use,
                is_backup: false,
                is_suspect: false,
            }
        });
        self.failures = self
            .detector
            .update(&stats.collect::<Vec<_>>(), self.may_move, self.now);
    }
}

#[test]
fn a_failing_region_loses_its_requests_within_five_seconds_and_gets_them_back() {
    let large = "a".repeat(50) + "b";
    for (regions, rate) in [("aabb", 20), ("ab", 20), (large.as_str(), 20), ("aabb", 2_000)] {
        for seed in 0..10 {
            let mut pool = SimulatedPool::new(regions, seed);
            assert_eq!(pool.run(5, rate).away, 0);

            pool.fail("a", 1.0);
            assert!(!pool.run(5, rate).was_reported);
            let moved = pool.run(10, rate);
            assert!(moved.failed <= (rate * 3 / 10).min(22), "{regions} {rate}: {moved:?}");
            assert!(pool.detector.is_judged_as_whole(&pool.nodes[0].region));

            pool.fail("a", 0.0);
            pool.run(7, rate);
            assert_eq!(pool.run(5, rate).away, 0, "{regions} {rate}");
            assert!(pool.detector.is_at_rest());
        }
    }
}

#[test]
fn light_traffic_moves_and_returns_too() {
    let mut pool = SimulatedPool::new("aabb", 1);
    pool.fail("a", 1.0);
    assert!(pool.run(21, 2).was_moved);
    assert!(pool.run(500, 2).failed <= 55);

    pool.fail("a", 0.0);
    pool.run(32, 2);
    assert!(pool.failures.detours.is_empty());
}

#[test]
fn requests_that_fail_everywhere_stay_at_home() {
    for bad_requests in [0.8, 0.9, 0.95, 1.0] {
        for seed in 0..20 {
            let mut pool = SimulatedPool::new("aabb", seed);
            pool.bad_requests = bad_requests;
            let served = pool.run(600, 20);
            assert!(
                !served.was_moved && served.away <= 600,
                "{bad_requests} {seed}: {served:?}"
            );
        }
    }
}

#[test]
fn the_successes_of_other_clients_elsewhere_move_nothing() {
    let mut pool = SimulatedPool::new("aab", 1);
    pool.bad_requests = 1.0;
    for _ in 0..60 {
        pool.nodes[2].counts.answers[1].fetch_add(1_000, Relaxed);
        assert!(!pool.run(1, 20).was_moved);
    }
}

#[test]
fn bad_requests_neither_end_a_move_nor_prevent_the_return() {
    let mut pool = SimulatedPool::with_moved_region("aabb");
    pool.bad_requests = 0.8;
    assert!(pool.run(100, 20).away >= 1_940);

    pool.fail("a", 0.0);
    pool.run(300, 20);
    assert!(!pool.run(60, 20).was_moved);
}

#[test]
fn a_few_successes_do_not_keep_or_bring_back_the_traffic() {
    let mut pool = SimulatedPool::new("aabb", 1);
    pool.fail("a", 0.95);
    assert!(pool.run(10, 20).was_moved);
    assert!(pool.run(600, 20).failed < 600);
}

#[test]
fn one_working_node_keeps_the_requests_in_its_region() {
    let mut pool = SimulatedPool::new(&("a".repeat(20) + "b"), 1);
    pool.fail("a", 1.0);
    pool.nodes[0].failure_rate = 0.0;
    let served = pool.run(10, 1_000);
    assert_eq!((served.away, served.was_reported), (0, false));
}

#[test]
fn requests_pass_a_second_failing_region_and_return_if_all_fail() {
    let mut pool = SimulatedPool::with_moved_region("aabbcc");
    pool.fail("b", 1.0);
    pool.run(2, 20);
    assert!(pool.run(100, 20).failed <= 51);

    pool.fail("c", 1.0);
    pool.run(7, 20);
    let served = pool.run(100, 20);
    assert!(!served.was_moved && served.away <= 100, "{served:?}");

    let mut pool = SimulatedPool::new("aabbcc", 1);
    pool.fail("ab", 1.0);
    assert!(pool.run(45, 20).was_moved);
}

#[test]
fn a_move_ends_without_requests_without_another_region_or_with_the_setting() {
    let mut pool = SimulatedPool::with_moved_region("aab");
    pool.run(59, 0);
    assert_eq!(pool.failures.moved_regions().count(), 1);
    pool.run(1, 0);
    assert!(pool.detector.is_at_rest());

    let mut pool = SimulatedPool::with_moved_region("aab");
    pool.nodes[2].is_in_use = false;
    assert!(!pool.run(1, 0).was_moved);

    let mut pool = SimulatedPool::with_moved_region("aab");
    pool.may_move = false;
    assert!(!pool.run(1, 0).was_moved);
}

#[test]
fn a_pool_that_fails_all_requests_is_reported_until_they_succeed_or_stop() {
    for (regions, failing, may_move) in [("a", "a", true), ("aabb", "ab", true), ("aabb", "a", false)] {
        let mut pool = SimulatedPool::new(regions, 1);
        pool.may_move = may_move;
        pool.fail(failing, 1.0);
        assert!(!pool.run(9, 2).was_reported, "too few requests");
        assert!(pool.run(1, 2).was_reported);

        pool.fail(failing, 0.0);
        pool.run(2, 2);
        assert!(!pool.run(30, 2).was_reported);

        pool.fail(failing, 1.0);
        assert!(pool.run(10, 2).was_reported);
        pool.run(3_599, 0);
        assert!(pool.failures.are_all_failing);
        pool.run(1, 0);
        assert!(!pool.failures.are_all_failing && pool.detector.is_at_rest());
    }
}

#[test]
fn a_pool_whose_nodes_are_down_is_not_reported() {
    let mut pool = SimulatedPool::new("a", 1);
    pool.fail("a", 1.0);
    assert!(pool.run(9, 20).was_reported);
    pool.nodes[0].is_in_use = false;
    assert!(!pool.run(10, 20).was_reported);
}

#[test]
fn a_burst_of_failures_is_not_reported() {
    for seconds in [1, 7] {
        let mut pool = SimulatedPool::new("a", 1);
        pool.bad_requests = 1.0;
        assert!(!pool.run(seconds, 20).was_reported);
        assert!(!pool.run(30, 0).was_reported);
        assert!(pool.failures.failing_regions.is_empty());
    }
}

#[test]
fn a_region_that_keeps_failing_is_reported_while_others_work() {
    let mut pool = SimulatedPool::new("aab", 1);
    pool.may_move = false;
    pool.fail("a", 1.0);
    for _ in 0..9 {
        assert!(pool.failures.failing_regions.is_empty());
        pool.nodes[2].counts.answers[1].fetch_add(1_000, Relaxed);
        assert!(!pool.run(1, 20).was_reported);
    }
    assert_eq!(pool.failures.failing_regions, [pool.nodes[0].region.clone()]);

    pool.fail("a", 0.0);
    pool.run(1, 20);
    assert!(pool.failures.failing_regions.is_empty());
}
