//! Reports that each peer sends to the leader, as JSON, and the facts that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::ManagedState;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::state::State;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{AdminState, Node, NodeId, PeerId, Pool, RegionName, ResourceUsage, Verdict};
use evenkeel_core::report::{Counters, Traffic};
use evenkeel_core::view::{NodeView, PoolView, View};
use evenkeel_driver::{ContainerAddresses, DriverList, NodeUsage};
use serde::{Deserialize, Serialize};

use super::facts::{ExecutorFacts, NodeFacts, RegionFacts, RequestCounts};

/// Failover report of a peer: its drivers, and its traffic.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct PeerReport {
    /// Drivers of the peer, with the nodes that they run.
    #[serde(default)]
    pub executor: DriverList,
    /// Traffic of the peer by region of the nodes.
    #[serde(default)]
    pub regions: BTreeMap<RegionName, Traffic>,
    /// Requests and new connections of the peer to the nodes of scaled pools.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: RequestCounts,
    /// Time for which the region of the peer has been healthy without a break, as the peer sees it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region_healthy_for: Option<Duration>,
}

/// A request for the failover report of a peer.
#[derive(Clone, Copy, Debug)]
pub struct ReportRequest;

impl PeerCall for ReportRequest {
    type Response = PeerReport;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::Report)
    }
}

/// Returns the facts about every region that has nodes: the state of the nodes as this peer sees it, and the traffic
/// of all peers.
pub(super) fn region_facts(
    view: &View,
    managed: &ManagedState,
    tally: &TrafficTally,
) -> BTreeMap<RegionName, RegionFacts> {
    let mut regions: BTreeMap<RegionName, RegionFacts> = BTreeMap::new();
    for node in view.pools().flat_map(|pool| &pool.nodes) {
        let region = view.region_of(node.settings());
        regions
            .entry(region.clone())
            .or_default()
            .count_node(node.settings(), node.is_usable(), managed);
    }
    for (region, facts) in &mut regions {
        facts.traffic = tally.regions.get(region).copied().unwrap_or_default();
    }
    regions
}

/// Returns the time for which half of the nodes in the region of this peer have been usable.
pub(super) fn own_region_healthy_for(view: &View, now: Instant) -> Option<Duration> {
    let is_counted = |node: &Node| {
        !node.backup && node.admin == AdminState::Enabled && *view.region_of(node) == view.members().own().region
    };
    let nodes = view
        .pools()
        .flat_map(|pool| &pool.nodes)
        .filter(|node| is_counted(node.settings()));
    let mut times: Vec<Option<Duration>> = nodes
        .map(|node| node.usable_since.map(|since| now.saturating_duration_since(since)))
        .collect();
    times.sort_unstable();
    *times.get(times.len() / 2)?
}

/// Returns the facts about the nodes of pools that have failover, scaling, or a plan in progress. The function
/// `reaches` returns whether a test endpoint is reachable through a node, if a speed test has found that out.
/// `has_exits` returns whether the nodes of a pool are exits.
pub(super) fn node_facts(
    view: &View,
    managed: &ManagedState,
    reports: &BTreeMap<PeerId, (Instant, PeerReport)>,
    reaches: &dyn Fn(&Node) -> Option<bool>,
    has_exits: &dyn Fn(&Pool) -> bool,
) -> BTreeMap<NodeId, NodeFacts> {
    let drivers = reports.values().flat_map(|(_, report)| &report.executor.drivers);
    let usage: BTreeMap<&NodeId, &NodeUsage> = drivers
        .flat_map(|driver| &driver.nodes)
        .map(|usage| (&usage.node, usage))
        .collect();

    let has_plan = |pool: &Pool| managed.plans.values().any(|plan| plan.pool == pool.name);
    let pools = view.pools().filter(|pool| {
        pool.settings().failover.is_some() || pool.settings().scaling.is_some() || has_plan(pool.settings())
    });

    let mut nodes = BTreeMap::new();
    for pool in pools {
        let is_exit = has_exits(pool.settings());
        for node in &pool.nodes {
            let id = &node.settings().id;
            let driver_usage = usage.get(id).copied();
            nodes.insert(
                id.clone(),
                facts_of_node(view, pool, node, driver_usage, reaches, is_exit),
            );
        }
    }
    nodes
}

/// Returns the facts about one node. `driver_usage` is preferred to the usage from gossip, because it is newer.
fn facts_of_node(
    view: &View,
    pool: &PoolView,
    node: &NodeView,
    driver_usage: Option<&NodeUsage>,
    reaches: &dyn Fn(&Node) -> Option<bool>,
    is_exit: bool,
) -> NodeFacts {
    let verdict = pool.cluster_verdict(node);
    let has_measurements = node.usage != ResourceUsage::default();
    let has_speed_test = pool.settings().speed_test.is_some();
    NodeFacts {
        address: node.settings().address.clone(),
        verdict,
        is_usable: node.is_usable(),
        has_address: !node.addresses.is_empty(),
        connections: node.live.in_flight_everywhere(),
        cpu_percent: driver_usage
            .and_then(|usage| usage.cpu_percent)
            .or(node.usage.cpu_percent),
        memory_mb: driver_usage.and_then(|usage| usage.memory_mb).or(node.usage.memory_mb),
        is_exit,
        score: has_measurements.then(|| node.measured_score()),
        // If speed tests were turned off for the pool, the last result is stale and must not count.
        reaches_endpoints: if has_speed_test { reaches(node.settings()) } else { None },
        down_because: if verdict == Verdict::Down {
            view.verdict_reason(pool, node)
        } else {
            String::new()
        },
    }
}

pub(super) fn container_locations(
    reports: &BTreeMap<PeerId, (Instant, PeerReport)>,
) -> BTreeMap<NodeId, Vec<(PeerId, ContainerAddresses)>> {
    let mut locations: BTreeMap<NodeId, Vec<(PeerId, ContainerAddresses)>> = BTreeMap::new();
    for (peer, (_, report)) in reports {
        for node in report.executor.drivers.iter().flat_map(|driver| &driver.nodes) {
            let node_locations = locations.entry(node.node.clone()).or_default();
            if let Some(location) = &node.location {
                node_locations.push((peer.clone(), location.clone()));
            }
        }
    }
    locations
}

/// Returns the live peers with a recent failover report, and their working drivers. This peer must be the leader.
pub(super) fn executor_facts(
    reports: &BTreeMap<PeerId, (Instant, PeerReport)>,
    state: &State,
) -> BTreeMap<PeerId, ExecutorFacts> {
    let members = &state.members;
    let mut executors = BTreeMap::new();
    for member in members.iter() {
        let Some((received_at, report)) = reports.get(&member.id) else {
            continue;
        };
        let healthy_since = report.region_healthy_for.and_then(|time| received_at.checked_sub(time));
        let mut facts = ExecutorFacts {
            is_leader: member.id == members.own().id,
            is_retired: state.is_retired(&member.id),
            region: member.region.clone(),
            region_healthy: healthy_since.map(|since| since..*received_at),
            ..ExecutorFacts::default()
        };

        for driver in &report.executor.drivers {
            if let Some(error) = &driver.failing {
                facts.failing.insert(driver.name.clone(), error.clone());
            } else {
                let nodes: BTreeSet<NodeId> = driver.nodes.iter().map(|usage| usage.node.clone()).collect();
                facts.drivers.insert(driver.name.clone(), nodes);
            }
            if driver.cannot_locate {
                facts.cannot_locate.insert(driver.name.clone());
            }
            if driver.ignores_regions {
                facts.ignoring_regions.insert(driver.name.clone());
            }
        }
        executors.insert(member.id.clone(), facts);
    }
    executors
}

/// Traffic of all peers, each counted since this peer got their first report. Peers count from their own start, so only
/// the difference between two reports is recent.
#[derive(Clone, Debug, Default)]
pub(super) struct TrafficTally {
    last_reports: BTreeMap<PeerId, (BTreeMap<RegionName, Traffic>, RequestCounts)>,
    regions: BTreeMap<RegionName, Traffic>,
    /// Requests to the nodes of scaled pools.
    pub(super) requests: RequestCounts,
}

impl TrafficTally {
    /// Adds the traffic in the report of a peer.
    pub(super) fn add_report(&mut self, peer: &PeerId, report: &PeerReport) {
        let last_report = (report.regions.clone(), report.requests.clone());
        if let Some((regions, requests)) = self.last_reports.insert(peer.clone(), last_report) {
            self.regions.add_increase(&regions, &report.regions);
            self.requests.add_increase(&requests, &report.requests);
        }
    }

    /// Forgets the last reports of the other peers. Their traffic stays in the sums.
    pub(super) fn retain_peers(&mut self, is_known: impl Fn(&PeerId) -> bool) {
        self.last_reports.retain(|peer, _| is_known(peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_report_is_a_baseline_and_a_restarted_peer_counts_from_zero() {
        let mut tally = TrafficTally::default();
        let mut report = |peer: &str, tries: u64, errors: u64| {
            let region: RegionName = "us".parse().unwrap();
            let requests = [("exits".parse().unwrap(), [(region.clone(), tries)].into())].into();
            let regions = [(region, Traffic { tries, errors })].into();
            tally.add_report(
                &peer.parse().unwrap(),
                &PeerReport {
                    regions,
                    requests,
                    ..PeerReport::default()
                },
            );
            let all = tally.regions.get("us").copied().unwrap_or_default();
            assert_eq!(
                tally.requests.get("exits").map_or(0, |regions| regions["us"]),
                all.tries
            );
            (all.tries, all.errors)
        };
        assert_eq!(report("p1", 1_000, 900), (0, 0));
        assert_eq!(report("p1", 1_010, 901), (10, 1));
        assert_eq!(report("p2", 5_000, 0), (10, 1));
        assert_eq!(report("p2", 5_100, 2), (110, 3));
        assert_eq!(report("p1", 30, 0), (140, 3), "a restarted peer counts from zero");
        assert_eq!(report("p1", 35, 1), (145, 4));
    }
}
