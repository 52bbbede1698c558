//! Regions and pools whose nodes pass their health checks, but fail the requests of this peer.

use evenkeel_core::view::PoolView;

use super::names::place;
use super::problem::{Problem, ProblemCode};

const ADVICE: &str = "To see the errors, run `evenkeel requests`. Check the logs of the nodes, their latest release, \
    and the services that they need, such as a database.";

/// Finds the regions of a pool that have lost their requests, and describes the pool if it fails as a whole.
pub fn failing_requests(pool: &PoolView) -> Vec<Problem> {
    let Some(failures) = pool.live.failures() else {
        return Vec::new();
    };

    let name = &pool.settings().name;
    let mut problems = Vec::new();
    if failures.are_all_failing {
        let message = format!("Nearly all requests to pool {name} fail, although its nodes pass their health checks.");
        problems.push(Problem::new(ProblemCode::RequestsFailing, message, ADVICE).in_pool(name));
    }
    let others = if pool.nodes.iter().any(|node| node.settings().backup) {
        "Backup nodes or other regions"
    } else {
        "Other regions"
    };
    for region in failures.moved_regions() {
        let message = format!(
            "The nodes of {} pass their health checks, but fail nearly all requests. {others} get these requests \
                until the nodes work again.",
            place(name, Some(region))
        );
        problems.push(Problem {
            region: Some(region.clone()),
            ..Problem::new(ProblemCode::RegionFailing, message, ADVICE).in_pool(name)
        });
    }
    problems
}
