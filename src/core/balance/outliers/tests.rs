use super::*;
use crate::sys::{self, Rng};

const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// Simulates a pool whose nodes get requests by their shares and fail some of them.
struct Pool {
    detector: OutlierDetector,
    nodes: Vec<Node>,
    region: RegionName,
    rng: Rng,
    is_busy: bool,
    now: Instant,
    started: Instant,
}

struct Node {
    key: NodeKey,
    failure_rate: f64,
    finished: u64,
    failed: u64,
    response_time: Duration,
    is_in_use: bool,
    is_backup: bool,
    is_suspect: bool,
    share: f64,
    excluded_until: Option<Instant>,
    exclusions: u32,
}

impl Pool {
    fn new(failure_rates: &[f64]) -> Self {
        let node = |(number, failure_rate): (usize, &f64)| Node {
            key: NodeKey::of_name(&format!("n{number}").parse().unwrap()),
            failure_rate: *failure_rate,
            finished: 0,
            failed: 0,
            response_time: Duration::from_millis(20),
            is_in_use: true,
            is_backup: false,
            is_suspect: false,
            share: 1.0,
            excluded_until: None,
            exclusions: 0,
        };
        let (nodes, now) = (failure_rates.iter().enumerate().map(node).collect(), sys::now());
        let (detector, region) = (OutlierDetector::default(), RegionName::default());
        Self {
            detector,
            nodes,
            region,
            rng: Rng::from_seed(7),
            is_busy: false,
            now,
            started: now,
        }
    }

    fn request(&mut self) {
        let is_available = |node: &Node| node.is_in_use && node.excluded_until.is_none();
        let needs_backup = !self.nodes.iter().any(|node| is_available(node) && !node.is_backup);
        let is_picked = |node: &Node| is_available(node) && node.is_backup == needs_backup;
        let sum: f64 = self
            .nodes
            .iter()
            .filter(|node| is_picked(node))
            .map(|node| node.share)
            .sum();
        let mut remaining = self.rng.fraction() * sum;
        let failure_draw = self.rng.fraction();
        let picked = self.nodes.iter_mut().filter(|node| is_picked(node)).find(|node| {
            remaining -= node.share;
            remaining < 0.0
        });
        if let Some(node) = picked {
            node.finished += 1;
            node.failed += u64::from(failure_draw < node.failure_rate);
        }
    }

    fn run(&mut self, seconds: f64, requests_a_second: f64) {
        let requests_per_update = requests_a_second * UPDATE_INTERVAL.as_secs_f64();
        let mut due = 0.0;
        let end = self.now + Duration::from_secs_f64(seconds);
        while self.now < end {
            due += requests_per_update;
            while due >= 1.0 {
                due -= 1.0;
                self.request();
            }
            self.now += UPDATE_INTERVAL;
            self.update_detector();
        }
    }

    fn update_detector(&mut self) {
        let stats: Vec<NodeStats<'_>> = (self.nodes.iter())
            .map(|node| NodeStats {
                node: node.key,
                region: &self.region,
                finished: node.finished,
                failed: node.failed,
                response_time: Some(node.response_time),
                is_in_use: node.is_in_use,
                is_backup: node.is_backup,
                is_suspect: node.is_suspect,
            })
            .collect();
        for (node, share) in self
            .nodes
            .iter_mut()
            .zip(self.detector.update(&stats, self.is_busy, self.now))
        {
            assert_eq!(node.key, share.node);
            node.exclusions += u32::from(node.excluded_until.is_none() && share.excluded_until.is_some());
            (node.share, node.excluded_until) = (share.share, share.excluded_until);
        }
    }

    fn excluded(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|at| self.nodes[*at].excluded_until.is_some())
            .collect()
    }

    /// Sends 10,000 requests and returns the fraction that a node gets.
    fn share_of_requests(&mut self, node: usize) -> f64 {
        let before: Vec<u64> = self.nodes.iter().map(|node| node.finished).collect();
        (0..10_000).for_each(|_| self.request());
        (self.nodes[node].finished - before[node]) as f64 / 10_000.0
    }
}

#[test]
fn a_node_with_30_percent_errors_gets_a_third_fewer_requests_in_5_seconds() {
    for count in [2_usize, 3, 10] {
        let mut rates = vec![0.0; count];
        rates[1] = 0.3;
        let mut pool = Pool::new(&rates);
        pool.run(5.0, 100.0);
        let (share, before) = (pool.share_of_requests(1), 1.0 / count as f64);
        assert!(
            share < before * 0.66,
            "{count} nodes: share of requests {share}, initially {before}"
        );
    }
}

#[test]
fn a_node_with_30_percent_errors_also_gets_fewer_requests_in_a_slow_pool() {
    for (requests_a_second, count, seconds) in [(2.0, 2_usize, 60.0), (2.0, 3, 60.0), (2.0, 10, 180.0), (0.5, 2, 240.0)]
    {
        let mut rates = vec![0.0; count];
        rates[1] = 0.3;
        let mut pool = Pool::new(&rates);
        pool.run(seconds, requests_a_second);
        let (share, before) = (pool.share_of_requests(1), 1.0 / count as f64);
        assert!(
            share < before * 0.66,
            "{count} nodes: share of requests {share}, initially {before}"
        );
        pool.nodes[1].failure_rate = 0.0;
        // The requests that measured the share count too.
        pool.run(seconds * 4.0, requests_a_second);
        assert_eq!(pool.nodes[1].share, 1.0, "{count} nodes: the node no longer fails");
    }
}

#[test]
fn no_node_is_excluded_if_all_fail_at_the_same_rate() {
    for (rate, requests) in [(0.3, 100.0), (0.05, 500.0), (0.3, 5.0), (1.0, 200.0), (0.0, 100.0)] {
        for count in [2, 3, 10] {
            let mut pool = Pool::new(&vec![rate; count]);
            pool.run(600.0, requests);
            let exclusions: u32 = pool.nodes.iter().map(|node| node.exclusions).sum();
            assert_eq!(
                exclusions, 0,
                "{count} nodes, failure rate {rate}, {requests} requests per second"
            );
        }
    }
}

#[test]
fn no_node_is_excluded_if_all_start_to_fail() {
    for count in [2, 3, 10] {
        for requests in [2.0, 10.0, 100.0, 1_000.0] {
            let mut pool = Pool::new(&vec![0.0; count]);
            pool.run(20.0, requests);
            pool.nodes.iter_mut().for_each(|node| node.failure_rate = 1.0);
            pool.run(60.0, requests);
            let exclusions: u32 = pool.nodes.iter().map(|node| node.exclusions).sum();
            assert_eq!(exclusions, 0, "{count} nodes, {requests} requests per second");
        }
    }
}

#[test]
fn an_exclusion_ends_if_the_other_nodes_fail() {
    let pool_with_exclusion = || {
        let mut pool = Pool::new(&[1.0, 0.0]);
        pool.run(5.0, 100.0);
        assert_eq!(pool.excluded(), [0]);
        pool
    };
    let mut pool = pool_with_exclusion();
    (pool.nodes[0].failure_rate, pool.nodes[1].failure_rate) = (0.0, 1.0);
    pool.run(1.0, 100.0);
    assert_eq!(pool.nodes[0].excluded_until, None, "the other node fails now");
    let mut pool = pool_with_exclusion();
    pool.nodes[0].is_suspect = true;
    pool.update_detector();
    pool.nodes[0].is_suspect = false;
    pool.update_detector();
    assert_eq!(pool.excluded(), [0], "a disproved suspicion does not end the exclusion");
}

#[test]
fn a_full_pool_takes_back_only_a_node_that_serves_most_of_its_requests() {
    for (failure_rate, expected) in [(0.25, &[][..]), (1.0, &[0])] {
        let mut pool = Pool::new(&[failure_rate, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0]);
        pool.run(10.0, 1_000.0);
        assert_eq!(pool.excluded(), [0], "{failure_rate}");

        pool.is_busy = true;
        pool.update_detector();
        assert_eq!(pool.excluded(), expected, "{failure_rate}");
    }
}

#[test]
fn a_failing_node_is_excluded_for_longer_each_time() {
    let mut pool = Pool::new(&[0.0, 0.0, 0.0]);
    pool.run(20.0, 100.0);
    pool.nodes[2].failure_rate = 1.0;
    pool.run(1.0, 100.0);
    assert_eq!(pool.excluded(), [2]);
    let mut durations = Vec::new();
    for _ in 0..3 {
        let until = pool.nodes[2].excluded_until.unwrap();
        durations.push((until - pool.now).as_secs_f64().round());
        while pool.nodes[2].excluded_until == Some(until) {
            pool.run(0.5, 100.0);
        }
        pool.run(2.0, 100.0);
        assert_eq!(pool.excluded(), [2], "after {} s", (pool.now - pool.started).as_secs());
    }
    assert!(
        durations[0] <= 30.0 && (58.0..=60.0).contains(&durations[1]) && (88.0..=90.0).contains(&durations[2]),
        "{durations:?}"
    );
    pool.nodes[2].failure_rate = 0.0;
    pool.run(125.0, 100.0);
    assert_eq!((pool.excluded().len(), pool.nodes[2].share), (0, 1.0));
    pool.run(301.0, 100.0);
    pool.nodes[2].failure_rate = 1.0;
    pool.run(1.0, 100.0);
    let duration = pool.nodes[2].excluded_until.unwrap() - pool.now;
    assert!(
        duration <= EXCLUDED_FOR,
        "the duration is reset after a long time without errors: {duration:?}"
    );
}

#[test]
fn the_number_of_exclusions_is_limited_and_one_node_always_stays() {
    for (count, failing, excluded) in [(1, 1, 0), (2, 1, 1), (3, 2, 1), (9, 4, 3)] {
        let mut rates = vec![0.0; count];
        rates[..failing].fill(1.0);
        let mut pool = Pool::new(&rates);
        pool.run(10.0, 1_000.0);
        assert_eq!(
            pool.excluded().len(),
            excluded,
            "{failing} of {count} nodes fail all requests"
        );
    }
    let mut pool = Pool::new(&[1.0, 0.0]);
    pool.run(5.0, 100.0);
    assert_eq!(pool.excluded(), [0]);
    pool.nodes[1].is_in_use = false;
    pool.update_detector();
    assert_eq!(pool.excluded(), [0; 0], "the other node is no longer in use");
}

#[test]
fn a_node_that_fails_all_requests_is_excluded_after_few_failures() {
    for (requests_a_second, expected) in [(2.0, 5..=8), (50.0, 9..=16)] {
        let count_failures = |seed| {
            let mut pool = Pool::new(&[0.0, 0.0]);
            pool.rng = Rng::from_seed(seed);
            pool.run(30.0, requests_a_second);
            pool.nodes[1].failure_rate = 1.0;
            while pool.excluded().is_empty() && pool.nodes[1].failed < 100 {
                pool.run(0.5, requests_a_second);
            }
            pool.nodes[1].failed
        };
        let mut failed: Vec<u64> = (0..20).map(count_failures).collect();
        failed.sort_unstable();
        let is_expected = failed.iter().all(|failed| expected.contains(failed));
        assert!(
            is_expected,
            "{requests_a_second} requests a second: {failed:?} failures"
        );
    }
}

#[test]
fn a_failing_node_is_excluded_if_the_only_other_node_is_a_backup() {
    let pool_with_backup = |failure_rates: &[f64]| {
        let mut pool = Pool::new(failure_rates);
        pool.nodes[1].is_backup = true;
        pool
    };
    let mut pool = pool_with_backup(&[1.0, 0.0]);
    pool.run(2.0, 40.0);
    assert_eq!(pool.excluded(), [0]);
    let failed = pool.nodes[0].failed;
    pool.run(10.0, 40.0);
    assert_eq!(
        (pool.excluded(), pool.nodes[0].failed),
        (vec![0], failed),
        "the backup node takes all requests"
    );
    pool.nodes[1].failure_rate = 1.0;
    pool.run(10.0, 40.0);
    assert_eq!(pool.excluded(), [0; 0], "the backup node fails too");
    pool.nodes[1].failure_rate = 0.0;
    pool.run(120.0, 40.0);
    assert_eq!(
        pool.excluded(),
        [0],
        "an earlier failure of the backup node is forgotten"
    );

    let mut pool = pool_with_backup(&[1.0, 0.0]);
    pool.nodes[1].is_in_use = false;
    pool.run(20.0, 40.0);
    assert_eq!(pool.excluded(), [0; 0], "the backup node is down");
    let mut pool = pool_with_backup(&[0.3, 0.0]);
    pool.run(60.0, 40.0);
    assert_eq!(
        pool.nodes[0].exclusions, 0,
        "a node that fails some requests keeps serving"
    );
}

#[test]
fn the_node_with_the_lowest_success_rate_is_excluded() {
    let mut pool = Pool::new(&[0.01, 0.01, 0.01, 0.2, 0.01]);
    pool.run(30.0, 200.0);
    assert_eq!(pool.excluded(), [3]);
}

#[test]
fn a_node_that_returns_is_not_judged_by_earlier_errors() {
    let mut pool = Pool::new(&[0.0, 1.0, 0.0]);
    pool.run(2.0, 100.0);
    assert_eq!(pool.excluded(), [1]);
    (pool.nodes[1].is_in_use, pool.nodes[1].failure_rate) = (false, 0.0);
    pool.update_detector();
    pool.nodes[1].is_in_use = true;
    pool.update_detector();
    assert_eq!(
        (pool.excluded().len(), pool.nodes[1].share),
        (0, 1.0),
        "health checks marked the node as down, then as up"
    );
}

#[test]
fn a_slow_node_gets_half_its_share_after_30_seconds() {
    let mut pool = Pool::new(&[0.0; 3]);
    pool.nodes[0].response_time = Duration::from_millis(100);
    pool.run(29.0, 50.0);
    assert_eq!(pool.nodes[0].share, 1.0);
    pool.run(2.0, 50.0);
    assert_eq!(
        pool.nodes.iter().map(|node| node.share).collect::<Vec<_>>(),
        [0.5, 1.0, 1.0]
    );
    pool.nodes[0].response_time = Duration::from_millis(60);
    pool.run(1.0, 50.0);
    assert_eq!(
        pool.nodes[0].share, 1.0,
        "60 ms is three times as slow, but the difference is only 40 ms"
    );
}

#[test]
fn the_median_leaves_out_the_given_response_time() {
    let ms = |times: &[u64]| times.iter().map(|ms| Duration::from_millis(*ms)).collect::<Vec<_>>();
    for (times, without, median) in [
        (&[7][..], 7, None),
        (&[5, 7], 7, Some(5)),
        (&[5, 7], 5, Some(7)),
        (&[1, 2, 3, 4], 2, Some(3)),
        (&[1, 2, 3], 3, Some(1)),
    ] {
        let median = median.map(Duration::from_millis);
        assert_eq!(
            median_without(&ms(times), Duration::from_millis(without)),
            median,
            "{times:?} without {without}"
        );
    }
}
