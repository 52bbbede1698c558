//! Tests how the other regions take over the traffic of a lost region.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster_tests::cluster::{Cluster, ClusterOptions, Shape};
use cluster_tests::environment::is_soak;
use cluster_tests::load::{Load, Outcome, Plan};
use cluster_tests::report;
use cluster_tests::time_limit::{assert_in_time, is_exact, timeout_for};
use cluster_tests::turns::{run_alone, run_beside_others};
use cluster_tests::wait::{pause, wait_for, wait_until};
use evenkeel::sys;

const HEALTH: &str =
    "{ type = \"http\", path = \"/health\", interval = \"250ms\", timeout = \"500ms\", rise = 1, fall = 2 }";
/// Requests per second to all peers together.
const RATE: u32 = 200;
/// Limit of the median time from the loss of a region until its new requests are served elsewhere.
const SERVED_WITHIN_MEDIAN: Duration = Duration::from_secs(2);
const SERVED_WITHIN_WORST: Duration = Duration::from_secs(3);
/// Slower responses do not count as served.
const PROMPT_MAX: Duration = Duration::from_secs(1);

/// The capacities of the regions, in requests per second.
const CAPACITIES: &str = r#"
    [[region]]
    name = "eu"
    capacity = "200/s"

    [[region]]
    name = "us"
    capacity = "120/s"

    [[region]]
    name = "ap"
    capacity = "120/s"
    "#;
/// Capacities with `EVENKEEL_SOAK=1`, five times as high.
const SOAK_CAPACITIES: &str = r#"
    [[region]]
    name = "eu"
    capacity = "1000/s"

    [[region]]
    name = "us"
    capacity = "600/s"

    [[region]]
    name = "ap"
    capacity = "600/s"
    "#;

/// Way in which a region is lost.
#[derive(Clone, Copy, Debug)]
enum RegionLoss {
    /// Every process in the region is killed, so connections are refused.
    Killed,
    /// The region is cut off, so connections get no response.
    CutOff,
}

/// Returns the load of clients of this region at this peer.
fn plan(cluster: &Cluster, peer: usize, region: &str, rate: u32) -> Plan {
    let request = format!("GET / HTTP/1.1\r\nHost: test\r\nX-Region: {region}\r\n\r\n");
    Plan {
        request,
        ..Plan::get(cluster.traffic(peer), rate)
    }
}

/// Returns settings that make peers read the region of a client from a header.
fn listener_lines() -> Vec<String> {
    vec![
        "trusted_proxies = [\"10.0.0.0/8\"]".to_owned(),
        "region_header = \"x-region\"".to_owned(),
    ]
}

fn requests_by_node(outcomes: &[Outcome]) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    outcomes
        .iter()
        .filter_map(Outcome::node)
        .for_each(|node| *counts.entry(node).or_default() += 1);
    counts
}

fn is_served(outcome: &Outcome) -> bool {
    outcome.is_good() && outcome.took() <= PROMPT_MAX
}

/// Returns whether the requests of about the last two seconds were all served, and were all due after `since`.
fn is_served_lately(load: &Load, since: Instant) -> bool {
    load.inspect(|outcomes| {
        let mut latest = outcomes.iter().rev().take(60);
        latest.all(|outcome| outcome.due > since && is_served(outcome))
    })
}

/// Runs two peers and two nodes in `eu`, and one peer and two nodes in `us`. Then removes one region, and returns the
/// time until the peers of the other one serve all new requests of both.
fn takeover_time(loss: RegionLoss, region: &str) -> Duration {
    let shape = Shape {
        peers: 3,
        nodes: 4,
        preset: "lan",
        health: Some(HEALTH),
    };
    let special = ClusterOptions {
        peer_regions: vec!["eu", "eu", "us"],
        node_regions: vec!["eu", "eu", "us", "us"],
        listener_lines: listener_lines(),
        pool_lines: vec!["connect_timeout = \"500ms\""],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start_with_options(shape, special);
    cluster.wait_for_leader(&[0, 1, 2]);
    let (lost_peers, remaining_peers): (Vec<usize>, Vec<usize>) =
        (0..3).partition(|&peer| (peer == 2) == (region == "us"));
    let lost_nodes = if region == "us" { [2, 3] } else { [0, 1] };
    let loads: Vec<(usize, Load)> = cluster.client().within(|| {
        let start_loads =
            |peer: usize| ["eu", "us"].map(|region| (peer, Load::start(&plan(&cluster, peer, region, RATE / 6))));
        (0..3).flat_map(start_loads).collect()
    });
    wait_until("traffic in both regions", || {
        loads.iter().all(|(_, load)| load.count() > 60)
    });
    let lost_at = sys::now();
    match loss {
        RegionLoss::Killed => {
            lost_nodes.iter().for_each(|&node| cluster.kill_node(node));
            lost_peers.iter().for_each(|&peer| cluster.kill_peer(peer));
        }
        RegionLoss::CutOff => {
            let lost_hosts = lost_peers.iter().map(|&peer| cluster.peer_host(peer));
            let lost_hosts: Vec<usize> = lost_hosts
                .chain(lost_nodes.map(|node| cluster.node_host(node)))
                .collect();
            let remaining_hosts = remaining_peers.iter().map(|&peer| cluster.peer_host(peer));
            let remaining_nodes = (0..4)
                .filter(|node| !lost_nodes.contains(node))
                .map(|node| cluster.node_host(node));
            for remaining_host in remaining_hosts.chain(remaining_nodes) {
                lost_hosts
                    .iter()
                    .for_each(|&host| cluster.network().cut(host, remaining_host));
            }
        }
    }
    // Until then, the nodes of the region may still respond.
    let all_lost_at = sys::now();
    let mut outcomes = Vec::new();
    pause(Duration::from_secs(6));
    wait_for(
        "prompt responses in the remaining region",
        timeout_for(SERVED_WITHIN_WORST),
        || {
            let mut remaining = loads.iter().filter(|(peer, _)| remaining_peers.contains(peer));
            remaining
                .all(|(_, load)| is_served_lately(load, all_lost_at))
                .then_some(())
        },
    );
    for (peer, load) in loads {
        let peer_outcomes = load.stop();
        if remaining_peers.contains(&peer) {
            outcomes.extend(peer_outcomes);
        }
    }
    let new = outcomes.iter().filter(|outcome| outcome.due > lost_at);
    let not_served = new.filter(|outcome| !is_served(outcome));
    let last = not_served
        .map(|outcome| outcome.due.saturating_duration_since(lost_at))
        .max()
        .unwrap_or_default();
    let served_from = all_lost_at.max(lost_at + last);
    let after: Vec<Outcome> = outcomes
        .iter()
        .filter(|outcome| outcome.due > served_from)
        .cloned()
        .collect();
    assert!(after.len() > 100, "{} requests", after.len());
    let lost_names: Vec<String> = lost_nodes.iter().map(|node| format!("web-{}", node + 1)).collect();
    assert!(
        requests_by_node(&after)
            .keys()
            .all(|node| !lost_names.iter().any(|name| name == node)),
        "{:?}",
        requests_by_node(&after)
    );
    last
}

fn measure_takeovers(region: &str, leadership: &str) {
    for loss in [RegionLoss::Killed, RegionLoss::CutOff] {
        let count = if is_soak() { 10 } else { 1 };
        let mut times = Vec::new();
        for _ in 0..count {
            let time = takeover_time(loss, region);
            times.push(time);
        }
        times.sort_unstable();
        let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
        report::line(&format!(
            "{region} {loss:?}, {leadership}: median {median:.2?}, worst {worst:.2?} of {count}"
        ));
        assert_in_time(&format!("median takeover after {loss:?}"), median, SERVED_WITHIN_MEDIAN);
        assert_in_time(&format!("worst takeover after {loss:?}"), worst, SERVED_WITHIN_WORST);
    }
}

#[test]
#[ignore = "system: needs root"]
fn timed_the_other_region_takes_over_within_two_seconds_with_a_leader() {
    run_beside_others(|| {
        measure_takeovers("us", "with a leader");
    });
}

#[test]
#[ignore = "system: needs root"]
fn timed_the_other_region_takes_over_within_two_seconds_without_a_leader() {
    run_beside_others(|| {
        measure_takeovers("eu", "without a leader");
    });
}

/// Returns the number of successful requests to a node in each second between two times.
fn per_second(outcomes: &[Outcome], node: &str, from: Instant, to: Instant) -> Vec<usize> {
    let seconds = usize::try_from((to - from).as_secs()).expect("a test takes few seconds");
    let mut counts = vec![0; seconds];
    for outcome in outcomes
        .iter()
        .filter(|outcome| outcome.is_good() && outcome.node() == Some(node))
    {
        let second = outcome.due.checked_duration_since(from).map(|since| since.as_secs());
        if let Some(count) = second.and_then(|second| counts.get_mut(usize::try_from(second).ok()?)) {
            *count += 1;
        }
    }
    counts
}

#[test]
#[ignore = "system: needs root"]
fn timed_a_lost_region_fills_the_others_to_90_percent_and_the_rest_gets_retry_after() {
    run_alone(|| {
        // The rates are low because peers, nodes and load share the cores of one machine.
        let factor: u32 = if is_soak() { 5 } else { 1 };
        let shape = Shape {
            peers: 3,
            nodes: 3,
            preset: "lan",
            health: Some(HEALTH),
        };
        let special = ClusterOptions {
            peer_regions: vec!["eu", "us", "ap"],
            node_regions: vec!["eu", "us", "ap"],
            listener_lines: listener_lines(),
            catalog: if is_soak() { SOAK_CAPACITIES } else { CAPACITIES },
            ..ClusterOptions::default()
        };
        let mut cluster = Cluster::start_with_options(shape, special);
        let loads: Vec<Load> = cluster.client().within(|| {
            let of = |peer: usize| {
                [("eu", 67), ("us", 8), ("ap", 12)]
                    .map(|(region, rate)| Load::start(&plan(&cluster, peer, region, factor * rate)))
            };
            (0..3).flat_map(of).collect()
        });
        // Peers measure the request rate as an average over about a second.
        pause(Duration::from_secs(6));
        let full = sys::now();
        cluster.kill_node(0);
        let killed = sys::now();
        pause(Duration::from_secs(12));
        let outcomes: Vec<Outcome> = loads.into_iter().flat_map(Load::stop).collect();
        let before = per_second(&outcomes, "web-1", full - Duration::from_secs(3), full);
        let (from, to) = (killed + Duration::from_secs(2), killed + Duration::from_secs(11));
        let mean = |node: &str| {
            let counts = per_second(&outcomes, node, from, to);
            (counts.iter().sum::<usize>() as f64 / counts.len() as f64, counts)
        };
        let ((us, us_seconds), (ap, ap_seconds)) = (mean("web-2"), mean("web-3"));
        let rejected: Vec<&Outcome> = outcomes
            .iter()
            .filter(|outcome| (from..to).contains(&outcome.due) && !outcome.is_good())
            .collect();
        let rejected_rate = rejected.len() as f64 / (to - from).as_secs_f64();
        report::line(&format!(
            "eu before: {before:?} a second; after: us {us:.0} {us_seconds:?}, ap {ap:.0} {ap_seconds:?}, rejected \
                {rejected_rate:.0} a second"
        ));
        for outcome in &rejected {
            let response = outcome.response.as_ref().expect("a response, not a broken connection");
            assert_eq!(
                (response.status, response.field("retry-after")),
                (503, Some("1")),
                "{}",
                response.text()
            );
        }
        // One request per peer may fall on either side of the start and the end of the period.
        let factor = f64::from(factor);
        let max = 108.0 * factor + 3.0 / (to - from).as_secs_f64();
        // After a pause, each peer may also send its burst of 16 requests to a region.
        let max_with_bursts = max + 3.0 * 16.0 * factor / (to - from).as_secs_f64();
        let limit = if is_exact() { max } else { max_with_bursts };
        assert!(
            us.max(ap) <= limit,
            "a region is above 90 percent of its capacity: {us:.1} and {ap:.1}"
        );
        assert!(
            us >= 96.0 * factor && ap >= 96.0 * factor,
            "each region is filled to about 90 percent"
        );
        assert!(
            (30.0 * factor..=60.0 * factor).contains(&rejected_rate),
            "{rejected_rate}"
        );
    });
}
