//! Errors and response times of the recent traffic of all peers. Each peer counts from its start; the leader requests
//! these counts regularly and adds up the differences.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use evenkeel_core::balance::PoolActivity;
use evenkeel_core::model::{Alert, PeerId, PoolName, RegionName};
use evenkeel_core::report::{Counters, Traffic};
use evenkeel_core::view::{TrafficSums, View};
use serde::{Deserialize, Serialize};

/// The period over which traffic is added up.
const WINDOW: Duration = Duration::from_secs(60);
/// The length of one part of that period.
const PART: Duration = Duration::from_secs(5);
/// Time without rejections after which a pool has room again, so that its earlier ones no longer count.
pub(super) const ROOM_AFTER: Duration = Duration::from_secs(15);

/// A peer's report for the leader.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct PeerStatusReport {
    /// The traffic since the peer started, by pool. Pools without traffic are left out.
    #[serde(default)]
    pub pools: BTreeMap<PoolName, PoolTraffic>,
    /// True if the peer cannot write its history.
    #[serde(default)]
    pub history_failing: bool,
    /// PostgreSQL pools whose primary has a listener on this peer.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub writer_pools: BTreeSet<PoolName>,
    /// Certificates of the peer that have expired or expire soon, by their purpose, each with its end in milliseconds
    /// since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expiring_certificates: BTreeMap<String, u64>,
    /// Certificates of the catalog that are late, by their first name, each with the description of its problem.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub late_certificates: BTreeMap<String, String>,
    /// Description of the first source of nodes that fails at the peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_source: Option<String>,
    /// If the peer leads: the active alerts with their current values, for the other peers. Otherwise: the active
    /// alerts that it raised itself, because there is no leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<Alert>,
}

/// Errors and response times of the traffic of one pool.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct PoolTraffic {
    /// The traffic by region of the nodes.
    #[serde(default)]
    pub regions: BTreeMap<RegionName, Traffic>,
    /// A histogram of response times, as [`evenkeel_core::balance::response_times`] counts them.
    #[serde(default)]
    pub times: Vec<u64>,
    /// Requests and connections that no node could take.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub turned_away: u64,
    /// The same by cause. Peers of earlier releases do not report it.
    #[serde(default, skip_serializing_if = "RejectionCauses::is_unknown")]
    pub turned_away_by: RejectionCauses,
}

/// Number of rejected requests and connections by cause.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct RejectionCauses {
    /// Every region was at its `capacity`.
    pub over_capacity: u64,
    /// Every node had `max_connections`, and the queue was full.
    pub queue_full: u64,
    /// Every node had `max_connections` for longer than `queue_timeout`.
    pub queue_timeout: u64,
    /// There was no PostgreSQL primary, and the queue for it was full.
    pub no_primary: u64,
    /// No node was usable.
    #[serde(skip_serializing_if = "is_zero")]
    pub no_node: u64,
    /// The nodes were at their learned limits, and clients were giving up.
    #[serde(skip_serializing_if = "is_zero")]
    pub overload: u64,
}

impl RejectionCauses {
    fn from_counters(live: &PoolActivity) -> Self {
        Self {
            over_capacity: live.turned_away_over_capacity.load(Relaxed),
            queue_full: live.turned_away_queue_full.load(Relaxed),
            queue_timeout: live.turned_away_queue_timeout.load(Relaxed),
            no_primary: live.turned_away_no_primary.load(Relaxed),
            no_node: live.without_node.load(Relaxed),
            overload: live.turned_away_overload.load(Relaxed),
        }
    }

    /// Returns true if no cause is known.
    fn is_unknown(&self) -> bool {
        *self == Self::default()
    }
}

impl Counters for RejectionCauses {
    fn add_increase(&mut self, before: &Self, now: &Self) {
        self.over_capacity
            .add_increase(&before.over_capacity, &now.over_capacity);
        self.queue_full.add_increase(&before.queue_full, &now.queue_full);
        self.queue_timeout
            .add_increase(&before.queue_timeout, &now.queue_timeout);
        self.no_primary.add_increase(&before.no_primary, &now.no_primary);
        self.no_node.add_increase(&before.no_node, &now.no_node);
        self.overload.add_increase(&before.overload, &now.overload);
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl PeerStatusReport {
    /// Creates the report of this peer.
    pub(super) fn new(view: &View, sums: TrafficSums, history_failing: bool, writer_pools: BTreeSet<PoolName>) -> Self {
        let mut pools: BTreeMap<PoolName, PoolTraffic> = BTreeMap::new();
        for ((pool, region), traffic) in sums.into_iter().filter(|(_, traffic)| traffic.tries > 0) {
            pools.entry(pool).or_default().regions.insert(region, traffic);
        }

        for pool in view.pools() {
            let name = &pool.settings().name;
            let causes = RejectionCauses::from_counters(&pool.live);
            let turned_away = pool.live.turned_away.load(Relaxed) + causes.no_node;
            if turned_away > 0 {
                let traffic = pools.entry(name.clone()).or_default();
                traffic.turned_away = turned_away;
                traffic.turned_away_by = causes;
            }
            if let Some(traffic) = pools.get_mut(name) {
                traffic.times = pool.live.times.counts().to_vec();
            }
        }

        Self {
            pools,
            history_failing,
            writer_pools,
            ..Self::default()
        }
    }
}

impl Counters for PoolTraffic {
    fn add_increase(&mut self, before: &Self, now: &Self) {
        self.regions.add_increase(&before.regions, &now.regions);
        self.turned_away.add_increase(&before.turned_away, &now.turned_away);
        self.turned_away_by
            .add_increase(&before.turned_away_by, &now.turned_away_by);
        // After a restart, some buckets may already have more responses than before, but not all together.
        let is_restarted = now.times.iter().sum::<u64>() < before.times.iter().sum::<u64>();
        let before: &[u64] = if is_restarted { &[] } else { &before.times };
        self.times.resize(self.times.len().max(now.times.len()), 0);
        for (bucket, count) in now.times.iter().enumerate() {
            self.times[bucket] += count.saturating_sub(before.get(bucket).copied().unwrap_or(0));
        }
    }
}

/// The merged reports that a leader requests from every peer.
#[derive(Debug, Default)]
pub(super) struct ClusterReport {
    /// Errors and response times of the traffic of all peers within the last minute, by pool.
    pub pools: BTreeMap<PoolName, PoolTraffic>,
    /// True if the leader was elected less than a minute ago, so that a part of this traffic is missing.
    pub is_partial: bool,
    /// Peers that cannot write their history.
    pub history_failing: BTreeSet<PeerId>,
    /// PostgreSQL pools whose primary has a listener on any peer.
    pub writer_pools: BTreeSet<PoolName>,
    /// Peers with certificates that have expired or expire soon, as each of them reports them.
    pub expiring_certificates: BTreeMap<PeerId, BTreeMap<String, u64>>,
    /// Certificates of the catalog that are late, each with the description of its problem.
    pub late_certificates: BTreeMap<String, String>,
    /// Peers at which a source of nodes fails, each with the description of its problem.
    pub failing_sources: BTreeMap<PeerId, String>,
}

/// The recent traffic of all peers.
#[derive(Debug, Default)]
pub(super) struct TrafficWindow {
    /// The last report of each peer, and when it arrived.
    reports: BTreeMap<PeerId, (Instant, PeerStatusReport)>,
    parts: VecDeque<(Instant, BTreeMap<PoolName, PoolTraffic>)>,
    /// Time of the first report.
    began: Option<Instant>,
}

impl TrafficWindow {
    /// Adds the report of a peer. The first report of a peer only serves as the baseline for the next one, and so does
    /// one after a long silence: most of the traffic since the last report is older than the period.
    pub(super) fn add_report(&mut self, peer: &PeerId, report: PeerStatusReport, now: Instant) {
        self.began.get_or_insert(now);
        let before = self.reports.insert(peer.clone(), (now, report));
        let before = before.filter(|(at, _)| now.saturating_duration_since(*at) <= WINDOW);
        let Some((_, before)) = before else { return };
        if self
            .parts
            .back()
            .is_none_or(|(started, _)| now.saturating_duration_since(*started) >= PART)
        {
            self.parts.push_back((now, BTreeMap::new()));
        }
        if let Some((_, part)) = self.parts.back_mut() {
            part.add_increase(&before.pools, &self.reports[peer].1.pools);
        }
    }

    /// Removes the reports of peers that are no longer members.
    pub(super) fn retain_members(&mut self, is_member: impl Fn(&PeerId) -> bool) {
        self.reports.retain(|peer, _| is_member(peer));
    }

    /// Merges the latest reports, and adds up the traffic of the last minute.
    pub(super) fn cluster_report(&mut self, now: Instant) -> ClusterReport {
        let mut merged = ClusterReport {
            pools: self.sum_traffic_in_window(now),
            is_partial: self
                .began
                .is_none_or(|began| now.saturating_duration_since(began) <= WINDOW),
            ..ClusterReport::default()
        };

        for (peer, (_, report)) in &self.reports {
            merged.writer_pools.extend(report.writer_pools.iter().cloned());
            merged.late_certificates.extend(report.late_certificates.clone());
            if report.history_failing {
                merged.history_failing.insert(peer.clone());
            }
            if let Some(problem) = &report.failing_source {
                merged.failing_sources.insert(peer.clone(), problem.clone());
            }
            if !report.expiring_certificates.is_empty() {
                merged
                    .expiring_certificates
                    .insert(peer.clone(), report.expiring_certificates.clone());
            }
        }
        merged
    }

    /// Drops the traffic that is older than `WINDOW`, and adds up the rest. Rejections count only while they go on.
    fn sum_traffic_in_window(&mut self, now: Instant) -> BTreeMap<PoolName, PoolTraffic> {
        while self
            .parts
            .front()
            .is_some_and(|(started, _)| now.saturating_duration_since(*started) > WINDOW)
        {
            self.parts.pop_front();
        }

        let mut pools: BTreeMap<PoolName, PoolTraffic> = BTreeMap::new();
        for (_, part) in &self.parts {
            // The increase over empty counters is the whole traffic of the part.
            pools.add_increase(&BTreeMap::new(), part);
        }

        // If a pool has rejected no client within `ROOM_AFTER`, its older rejections no longer count.
        for (name, traffic) in &mut pools {
            if !self.has_recent_rejections(name, now) {
                traffic.turned_away = 0;
                traffic.turned_away_by = RejectionCauses::default();
            }
        }
        pools
    }

    fn has_recent_rejections(&self, pool: &PoolName, now: Instant) -> bool {
        self.parts
            .iter()
            .filter(|(started, _)| now.saturating_duration_since(*started) <= ROOM_AFTER)
            .filter_map(|(_, part)| part.get(pool))
            .any(|traffic| traffic.turned_away > 0)
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn report(tries: u64, errors: u64) -> PeerStatusReport {
        let traffic = PoolTraffic {
            regions: [("eu".parse().unwrap(), Traffic { tries, errors })].into(),
            times: vec![tries],
            turned_away: tries,
            turned_away_by: RejectionCauses {
                queue_full: errors,
                ..RejectionCauses::default()
            },
        };
        PeerStatusReport {
            pools: [("web".parse().unwrap(), traffic)].into(),
            ..PeerStatusReport::default()
        }
    }

    #[test]
    fn only_the_last_minute_counts_and_restarted_peers_lose_nothing() {
        let (begin, mut window) = (sys::now(), TrafficWindow::default());
        let mut at = |peer: &str, second: u64, (all, errors)| {
            let now = begin + Duration::from_secs(second);
            window.add_report(&peer.parse().unwrap(), report(all, errors), now);
            let totals = window.cluster_report(now).pools;
            let counts = |totals: &PoolTraffic| {
                assert_eq!(totals.turned_away, totals.regions["eu"].tries);
                assert_eq!(totals.turned_away_by.queue_full, totals.regions["eu"].errors);
                (totals.regions["eu"].tries, totals.regions["eu"].errors, totals.times[0])
            };
            totals.get("web").map_or((0, 0, 0), counts)
        };
        assert_eq!(at("p1", 0, (1_000, 900)), (0, 0, 0));
        assert_eq!(at("p1", 10, (1_010, 901)), (10, 1, 10));
        assert_eq!(at("p2", 11, (5_000, 0)), (10, 1, 10));
        assert_eq!(at("p2", 20, (5_100, 2)), (110, 3, 110));
        assert_eq!(
            at("p1", 30, (30, 0)),
            (140, 3, 140),
            "the peer restarted, so its counters begin at 0"
        );
        assert_eq!(
            at("p1", 75, (35, 1)),
            (135, 3, 135),
            "the report of second 10 is older than a minute"
        );
        assert_eq!(
            at("p1", 200, (9_000, 8_000)),
            (0, 0, 0),
            "these errors may be two minutes old"
        );
        assert_eq!(at("p1", 205, (9_001, 8_000)), (1, 0, 1));
    }

    #[test]
    fn rejections_no_longer_count_once_they_have_ended_also_without_further_requests() {
        let (begin, mut window) = (sys::now(), TrafficWindow::default());
        for (second, rejected, expected) in [(0, 0, 0), (5, 40, 40), (20, 40, 40), (25, 40, 0), (30, 42, 42)] {
            let now = begin + Duration::from_secs(second);
            window.add_report(&"p1".parse().unwrap(), report(rejected, rejected), now);
            let traffic = window.cluster_report(now).pools.remove("web").unwrap_or_default();
            assert_eq!(
                [traffic.turned_away, traffic.turned_away_by.queue_full],
                [expected; 2],
                "second {second}"
            );
            assert_eq!(
                traffic.regions.values().map(|region| region.errors).sum::<u64>(),
                rejected
            );
        }
    }
}
