//! Tests whether this peer reaches the nodes of other regions, which only the peers there check. Otherwise it would
//! find out on the day when its own region fails.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::{Health, NodeKey};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::{NodeView, View, ViewCell};
use tokio::task::JoinSet;

use super::check_addresses::CheckBackend;
use super::manual::{ManualChecker, NodeFilter};

/// Interval at which a region is tested that cannot be reached.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the other regions are tested, in units of [`RETRY_INTERVAL`].
const ROUNDS: u32 = 12;
/// Number of nodes of a pool in one region that have to fail.
const SAMPLES: usize = 2;
/// Number of tests that run at the same time.
const AT_ONCE_MAX: usize = 32;

/// Returns the child that marks the nodes of regions that this peer cannot reach.
pub fn far_regions_child(view: ViewCell, backend: CheckBackend) -> ChildSpec {
    ChildSpec::task("far-regions", (view, ManualChecker::new(backend)), |(view, checker)| {
        test_far_regions(view, checker)
    })
}

/// Tests the nodes of other regions in rounds, for as long as the peer runs.
async fn test_far_regions(cell: ViewCell, checker: ManualChecker) {
    let mut previous_far_keys = HashSet::new();
    for round in (0..ROUNDS).cycle() {
        sys::sleep_until_tick(RETRY_INTERVAL).await;
        let view = cell.load();
        let groups = far_nodes(&view);
        let far_keys: HashSet<_> = groups.iter().flatten().map(|node| node.key).collect();
        clear_stale_marks(&view, &far_keys);

        let mut tests = JoinSet::new();
        for nodes in groups {
            if !is_test_due(&nodes, round, &previous_far_keys) {
                continue;
            }
            if tests.len() >= AT_ONCE_MAX {
                tests.join_next().await;
            }
            tests.spawn(test_nodes(checker.clone(), Arc::clone(&view), nodes));
        }
        tests.join_all().await;
        previous_far_keys = far_keys;
    }
}

/// Returns whether to test a group of nodes now. Round 0 tests all groups. The other rounds test only the groups that
/// are unreachable, or that have appeared since the previous round.
fn is_test_due(nodes: &[Arc<NodeView>], round: u32, previous_far_keys: &HashSet<NodeKey>) -> bool {
    let is_unreachable = nodes.iter().any(|node| node.live.lacks_trunk());
    let is_new = !nodes.iter().any(|node| previous_far_keys.contains(&node.key));
    round == 0 || is_unreachable || is_new
}

/// Clears the mark "unreachable" of all nodes that are not in `far_keys`, and so are not tested. Nodes that another
/// peer carries are left alone, because their trunks decide about the mark.
fn clear_stale_marks(view: &View, far_keys: &HashSet<NodeKey>) {
    for node in view.pools().flat_map(|pool| pool.instances.iter()) {
        if !far_keys.contains(&node.key) && !node.settings().is_carried {
            node.live.set_lacks_trunk(false);
        }
    }
}

/// Returns the usable nodes that could take over for the region of this peer, and that it does not check, by pool and
/// region.
fn far_nodes(view: &View) -> Vec<Vec<Arc<NodeView>>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for pool in view.pools().filter(|pool| pool.has_regions()) {
        let direct = pool
            .instances
            .current()
            .filter(|node| node.is_usable() && !node.settings().is_carried);
        for node in direct.filter(|node| node.observation.vote.is_none()) {
            if let Some(region) = &node.settings().region
                && region != view.regions().own()
            {
                groups
                    .entry((&pool.settings().name, region))
                    .or_default()
                    .push(Arc::clone(node));
            }
        }
    }
    groups.into_values().collect()
}

/// Checks a random sample of the nodes. Marks all nodes as unreachable if this peer reaches none in the sample, and as
/// reachable otherwise.
async fn test_nodes(checker: ManualChecker, view: Arc<View>, nodes: Vec<Arc<NodeView>>) {
    let first = Rng::new().below(nodes.len());
    let mut is_reached = false;
    for node in nodes.iter().cycle().skip(first).take(SAMPLES) {
        let filter = NodeFilter {
            node: Some(node.settings().id.clone()),
            ..NodeFilter::default()
        };
        let rows = checker.check_nodes(&view, &filter).await.items;
        let is_unreachable = !rows.is_empty()
            && rows
                .iter()
                .all(|row| row.found == Some(Health::Down) && row.connect_ms.is_none());
        if !is_unreachable {
            is_reached = true;
            break;
        }
    }

    for node in &nodes {
        node.live.set_lacks_trunk(!is_reached);
    }
}
