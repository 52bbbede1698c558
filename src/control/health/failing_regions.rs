//! Publishes and logs the decisions about the regions of a pool that fail their requests.

use std::time::Instant;

use evenkeel_core::balance::{NodeStats, PoolFailures, RegionFailureDetector};
use evenkeel_core::view::PoolView;

/// Updates the detours of a pool. In `stats`, takes the nodes of the regions that fail as a whole out of use, so that
/// they are not excluded one by one.
pub(super) fn update_failing_regions(
    pool: &PoolView,
    detector: &mut RegionFailureDetector,
    stats: &mut [NodeStats<'_>],
    now: Instant,
) {
    let may_move = pool.settings().avoid_failing_regions;
    let failures = detector.update(stats, may_move, now);
    log_changes(pool, &failures);
    pool.live.set_failures(failures);

    if may_move {
        for node in stats {
            node.is_in_use &= !detector.is_judged_as_whole(node.region);
        }
    }
}

fn log_changes(pool: &PoolView, failures: &PoolFailures) {
    let name = &pool.settings().name;
    for region in failures.moved_regions() {
        if !pool.live.is_region_moved(region) {
            tracing::warn!(pool = %name, %region, "Region fails nearly all requests; other regions or backup nodes get them");
        }
    }

    let Some(before) = pool.live.failures() else { return };
    for region in before.moved_regions() {
        if failures.moved_regions().all(|moved| moved != region) {
            tracing::info!(pool = %name, %region, "Region gets its requests again");
        }
    }
}
