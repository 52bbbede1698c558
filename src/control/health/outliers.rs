//! Excludes nodes that perform clearly worse than the others in their pool, and sends fewer requests to those that
//! perform slightly worse. Reports nodes that hang, which the workers detect.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::balance::{NodeStats, OutlierDetector, RegionFailureDetector};
use evenkeel_core::model::{NodeKey, Pool, PoolName};
use evenkeel_core::sys;
use evenkeel_core::view::{self, NodeView, PoolView, ViewCell};
use rustc_hash::FxHashMap;
use tokio::sync::mpsc;

use super::failing_regions::update_failing_regions;

/// Interval at which the request counters of the nodes in each pool are compared.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Value of [`CHECK_INTERVAL`] while no pool has requests, or several nodes to compare.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Percentage of a pool's connections in use from which on the pool needs all of its nodes.
const BUSY_PERCENT: u64 = 80;

/// Number of comparisons without any request after which a pool is no longer compared. The last request may be counted
/// just after its slot was released.
const QUIET_CHECKS: u32 = 2;

/// The traffic of a pool at its last comparison.
struct SeenTraffic {
    pool: Arc<Pool>,
    slots_taken: u32,
    /// Number of comparisons in a row that found no request.
    quiet_checks: u32,
}

/// The detectors that judge the requests of one pool.
#[derive(Default)]
struct PoolDetectors {
    /// `None` if the pool does not avoid failing nodes.
    nodes: Option<OutlierDetector>,
    regions: RegionFailureDetector,
}

impl PoolDetectors {
    fn is_at_rest(&self) -> bool {
        self.nodes.as_ref().is_none_or(OutlierDetector::is_at_rest) && self.regions.is_at_rest()
    }
}

/// Returns the child that finds nodes which perform worse than the others in their pool.
pub fn outliers_child(context: &PeerContext) -> ChildSpec {
    ChildSpec::task("outliers", context.clone(), |context| {
        watch_for_outliers(context.view, context.view_events)
    })
}

/// Updates the hanging and the excluded nodes of each pool regularly, for as long as the peer runs.
async fn watch_for_outliers(view: ViewCell, view_events: mpsc::Sender<view::Event>) {
    let mut detectors: FxHashMap<PoolName, PoolDetectors> = FxHashMap::default();
    let mut hanging: HashSet<NodeKey> = HashSet::new();
    let mut traffic: FxHashMap<PoolName, SeenTraffic> = FxHashMap::default();
    loop {
        let current_view = view.load();
        hanging.retain(|node| current_view.node_by_key(*node).is_some());

        let mut interval = IDLE_INTERVAL;
        for pool in current_view.pools() {
            let has_outliers = detectors
                .get(&pool.settings().name)
                .is_some_and(|detector| !detector.is_at_rest());
            let is_pool_quiet = record_and_check_quiet(pool, &mut traffic);
            let needs_update = !is_pool_quiet || has_outliers || pool.live.has_hanging_nodes();
            if needs_update || pool.instances.iter().count() > 1 {
                interval = CHECK_INTERVAL;
            }
            if !needs_update {
                continue;
            }

            update_hanging_nodes(pool, &mut hanging, sys::now());
            for share_change in update_excluded_nodes(pool, &current_view, &mut detectors) {
                let _ = view_events.send(share_change).await;
            }
        }

        let has_removed_pools = traffic.len() > current_view.pools().count();
        if has_removed_pools {
            detectors.retain(|pool, _| current_view.pool(pool).is_some());
            traffic.retain(|pool, _| current_view.pool(pool).is_some());
        }

        drop(current_view);
        sys::sleep_until_tick(interval).await;
    }
}

/// Records the traffic of a pool. Returns whether the pool is quiet: it has had no requests and no change of settings
/// for some time. Most pools of a large cluster have no traffic at this peer.
fn record_and_check_quiet(pool: &PoolView, traffic: &mut FxHashMap<PoolName, SeenTraffic>) -> bool {
    let (in_flight, slots_taken) = pool.live.in_flight_and_slots_taken();
    if let Some(seen) = traffic.get_mut(&pool.settings().name)
        && in_flight == 0
        && slots_taken == seen.slots_taken
        && Arc::ptr_eq(&seen.pool, pool.settings())
    {
        seen.quiet_checks = seen.quiet_checks.saturating_add(1);
        return seen.quiet_checks > QUIET_CHECKS;
    }

    let seen = SeenTraffic {
        pool: Arc::clone(pool.settings()),
        slots_taken,
        quiet_checks: 0,
    };
    traffic.insert(pool.settings().name.clone(), seen);
    false
}

/// Ends the hangs that no recent probe confirms, and logs the nodes of a pool that began or ceased to hang. `hanging`
/// remembers the hanging nodes of all pools between calls.
fn update_hanging_nodes(pool: &PoolView, hanging: &mut HashSet<NodeKey>, now: Instant) {
    let mut has_hanging_nodes = false;
    for node in pool.instances.iter() {
        if !pool.settings().avoid_silent_nodes || node.live.is_probe_overdue(now) {
            node.live.end_hang();
        }

        let id = &node.settings().id;
        let address = node.instance_address().map(tracing::field::display);
        if node.live.is_hanging() {
            has_hanging_nodes = true;
            let is_newly_hanging = hanging.insert(node.key);
            if is_newly_hanging {
                tracing::warn!(
                    node = %id, address, pool = %pool.settings().name,
                    "Node passes its health check but responds to no request; other nodes get its new requests"
                );
            }
        } else if hanging.remove(&node.key) {
            tracing::info!(node = %id, address, pool = %pool.settings().name, "Node gets new requests again");
            pool.live.wake_all();
        }
    }
    pool.live.set_has_hanging_nodes(has_hanging_nodes);
}

/// Excludes failing nodes and regions of a pool from load balancing, or includes them again. Returns an event for each
/// node whose share of the requests changes.
fn update_excluded_nodes(
    pool: &PoolView,
    view: &view::View,
    detectors: &mut FxHashMap<PoolName, PoolDetectors>,
) -> Vec<view::Event> {
    let detectors = detectors.entry(pool.settings().name.clone()).or_default();
    if !pool.settings().avoid_failing_nodes {
        detectors.nodes = None;
    }

    let finished_requests = pool
        .instances
        .iter()
        .map(|node| node.live.counts.finished_and_failed_requests())
        .map(|(finished, _failed)| finished)
        .sum();
    let are_nodes_unchanged = detectors
        .nodes
        .as_ref()
        .is_some_and(|nodes| nodes.needs_no_update(finished_requests));
    if are_nodes_unchanged && detectors.regions.is_at_rest() {
        return Vec::new();
    }

    let mut stats = collect_node_stats(pool, view);
    let now = sys::now();
    update_failing_regions(pool, &mut detectors.regions, &mut stats, now);
    if !pool.settings().avoid_failing_nodes {
        return include_all_nodes(pool);
    }

    let decisions = detectors
        .nodes
        .get_or_insert_default()
        .update(&stats, is_busy(pool), now);
    let mut share_changes = Vec::new();
    for (node, decision) in pool.instances.iter().zip(decisions) {
        apply_exclusion(pool, node, decision.excluded_until, now);

        // With hashing, the node keeps its full share: a changed weight would move clients to other nodes.
        let is_by_hash = pool
            .settings()
            .strategy_in(view.region_of(node.settings()))
            .is_by_hash();
        let share = if is_by_hash { 1.0 } else { decision.share };
        if (node.outlier_weight_factor() - share).abs() > f64::EPSILON {
            share_changes.push(view::Event::Share { node: node.key, share });
        }
    }
    share_changes
}

/// Excludes a node from load balancing, or includes it if `excluded_until` is `None`. Logs each change.
fn apply_exclusion(pool: &PoolView, node: &NodeView, excluded_until: Option<Instant>, now: Instant) {
    let has_changed = node.live.set_excluded(excluded_until.is_some());
    if !has_changed {
        return;
    }

    let id = &node.settings().id;
    let name = &pool.settings().name;
    let address = node.instance_address().map(tracing::field::display);
    match excluded_until {
        Some(until) => tracing::warn!(
            node = %id, address, pool = %name, seconds = until.saturating_duration_since(now).as_secs(),
            "Node excluded from load balancing: it fails far more requests than the other nodes of its pool"
        ),
        None => {
            tracing::info!(node = %id, address, pool = %name, "Node no longer excluded from load balancing");
            pool.live.wake_all();
        }
    }
}

/// Ends all exclusions in a pool. Returns the events that give each node its full share of the requests again.
fn include_all_nodes(pool: &PoolView) -> Vec<view::Event> {
    for node in pool.instances.iter() {
        node.live.set_excluded(false);
    }
    let with_reduced_share = pool.instances.iter().filter(|node| node.outlier_weight_factor() < 1.0);
    with_reduced_share
        .map(|node| view::Event::Share {
            node: node.key,
            share: 1.0,
        })
        .collect()
}

/// Returns the figures by which the nodes of a pool are compared, in the order of its instances.
fn collect_node_stats<'v>(pool: &'v PoolView, view: &'v view::View) -> Vec<NodeStats<'v>> {
    let stats = pool.instances.iter().map(|node| {
        let (finished, failed) = node.live.counts.finished_and_failed_requests();
        NodeStats {
            node: node.key,
            region: view.region_for_picks(node),
            finished,
            failed,
            response_time: node.live.response_time(),
            is_in_use: node.is_usable() && !node.is_out_of_reach(),
            is_backup: node.settings().backup,
            is_suspect: node.live.is_suspect() || node.live.is_hanging(),
        }
    });
    stats.collect()
}

/// Returns true if the nodes of a pool that are not excluded have almost no free connections, or if requests wait
/// for one. Backup nodes count only if no other node is left.
fn is_busy(pool: &PoolView) -> bool {
    let connections = |backup: bool| {
        let nodes = pool.instances.iter().filter(|node| node.settings().backup == backup);
        let serving = nodes.filter(|node| node.is_usable() && !node.live.is_avoided());
        serving.fold((0_u64, 0_u64), |(in_use, places), node| {
            let limit = node.slots_max().saturating_sub(node.live.exempt_slots());
            (in_use + u64::from(node.live.limited_slots()), places + u64::from(limit))
        })
    };

    let (in_use, places) = match connections(false) {
        (_, 0) => connections(true),
        main => main,
    };
    pool.live.queue.waiting_for_slots() > 0 || in_use * 100 >= places * BUSY_PERCENT
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering::Relaxed;

    use evenkeel_core::model::{Catalog, Health, Member, Members, Node, Observation, Pool, RegionName};
    use evenkeel_core::view::{View, ViewChanges};

    use super::*;

    /// Returns a view of a pool with the node `main` and the backup node `spare`, which are both up.
    fn view_with_backup() -> View {
        let node = |id: &str, address: &str| Node::new(id.parse().unwrap(), address.parse().unwrap());
        let mut pool = Pool::new("shop".parse().unwrap());
        pool.nodes = vec![node("main", "192.0.2.1:80"), node("spare", "192.0.2.2:80")];
        pool.nodes[1].backup = true;
        let own = Member {
            id: "me".parse().unwrap(),
            region: RegionName::default(),
        };
        let now = sys::now();
        let view = view::first_view(&Catalog::new(vec![pool]).unwrap(), Arc::new(Members::alone(own)), now);
        let mut changes = ViewChanges::default();
        for node in view.pools().flat_map(|pool| &pool.nodes) {
            let observation = Observation {
                vote: Some(Health::Up),
                ..Observation::default()
            };
            changes.add(
                &view,
                view::Event::Observed {
                    node: node.key,
                    observation,
                },
            );
        }
        view.with_changes(changes, now)
    }

    #[test]
    fn a_pool_is_quiet_until_it_gets_a_request() {
        let view = view_with_backup();
        let pool = view.pools().next().unwrap();
        let mut traffic = FxHashMap::default();
        let mut quiet = |times: usize| {
            (0..times)
                .map(|_| record_and_check_quiet(pool, &mut traffic))
                .collect::<Vec<_>>()
        };
        assert_eq!(quiet(5), [false, false, false, true, true]);
        let node = &pool.nodes[0].live;
        assert!(pool.live.try_take_slot(node, 1));
        assert_eq!(quiet(2), [false, false], "a request is in flight");
        pool.live.release_slot(node);
        assert_eq!(quiet(4), [false, false, true, true]);
        assert!(pool.live.try_take_slot(node, 1));
        pool.live.release_slot(node);
        assert_eq!(quiet(1), [false], "a request began and ended between two checks");
    }

    #[test]
    fn a_failing_node_stays_excluded_while_a_backup_node_is_usable() {
        let view = view_with_backup();
        let pool = view.pools().next().unwrap();
        let is_excluded = || {
            pool.nodes
                .iter()
                .map(|node| node.live.is_excluded())
                .collect::<Vec<_>>()
        };
        let mut detectors = FxHashMap::default();
        update_excluded_nodes(pool, &view, &mut detectors);
        assert_eq!(is_excluded(), [false, false]);
        let main = pool.nodes.iter().find(|node| !node.settings().backup).unwrap();
        main.live.counts.answers[4].store(40, Relaxed);
        for _ in 0..3 {
            update_excluded_nodes(pool, &view, &mut detectors);
            assert_eq!(
                is_excluded(),
                [!pool.nodes[0].settings().backup, !pool.nodes[1].settings().backup]
            );
        }
    }
}
