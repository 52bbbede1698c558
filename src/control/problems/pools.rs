//! Problems of a pool as a whole.

use std::time::Duration;

use evenkeel_cluster::catalog::ManagedState;
use evenkeel_core::model::{AdminState, PoolName, Verdict};
use evenkeel_core::report::format_count;
use evenkeel_core::view::{PoolView, View};

use super::names::{advise_check, format_time, join_names};
use super::nodes::{drains_itself, is_enabled};
use super::now::Now;
use super::problem::{Problem, ProblemCode};

/// Describes a pool without a usable node, what happens to its requests, and how to find the cause.
pub fn pool_outage(view: &View, pool: &PoolView, managed: &ManagedState) -> Problem {
    let name = &pool.settings().name;
    let message = format!("Pool {name} has no usable node. {}", view.outage_handling(pool));
    let down: Vec<_> = pool
        .nodes
        .iter()
        .filter(|node| is_enabled(node))
        .map(|node| &node.settings().id)
        .collect();

    let mut advice: Vec<String> = Vec::new();
    if let Some(first) = down.first() {
        let names = join_names(&down, down.len());
        advice.push(format!("Unavailable: {names}. {}", advise_check(first)));
    }
    if let Some(undrain) = advise_undrain(pool, managed) {
        advice.push(undrain);
    }
    advice.extend(advise_service(pool, managed));
    if advice.is_empty() {
        if pool.settings().scaling.as_ref().is_some_and(|scaling| scaling.enabled) {
            advice.push("Scaling has not started one. To see why, run `evenkeel events`.".to_owned());
        } else {
            advice.push("Add a node to the pool, or enable one.".to_owned());
        }
    }

    Problem::new(ProblemCode::PoolWithoutUsableNodes, message, advice.join(" ")).in_pool(name)
}

/// Returns how to use a drained node again, if the pool has one that may work. `undrain` has no effect on nodes that a
/// plan drains to move or stop them.
fn advise_undrain(pool: &PoolView, managed: &ManagedState) -> Option<String> {
    let drained = pool.nodes.iter().find(|node| {
        matches!(node.state.admin, AdminState::Draining { .. })
            && node.state.verdict != Verdict::Down
            && !drains_itself(node, managed)
            && managed.plans.values().all(|plan| plan.node != node.settings().id)
    });
    let id = &drained?.settings().id;
    Some(format!(
        "Node {id} is drained. To use it again, run `evenkeel undrain {id}`."
    ))
}

/// Returns what to do about the first service that its own program keeps from getting requests.
fn advise_service(pool: &PoolView, managed: &ManagedState) -> Option<String> {
    for node in &pool.nodes {
        let settings = node.settings();
        let id = &settings.id;
        if settings.is_service && settings.admin == AdminState::Disabled {
            return Some(format!("Service {id} is not ready. Check `ready_when` in its program."));
        }
        if drains_itself(node, managed) {
            return Some(format!(
                "Service {id} drains itself. Start another instance of its program."
            ));
        }
    }
    None
}

/// Time for which a pool refuses requests before that is a problem. A shorter overload is over before anyone can act.
const REFUSING_MIN: Duration = Duration::from_secs(5);

/// Describes a pool that keeps refusing requests, or in which requests wait for a free node; `None` if there is room.
pub fn pool_full(pool: &PoolView, now: Now) -> Option<Problem> {
    let name = &pool.settings().name;
    if pool.live.pace.refusing_for(now.at) >= REFUSING_MIN {
        let message = format!(
            "Pool {name} is overloaded: clients were giving up, so the requests that its nodes cannot serve in time get 503."
        );
        let advice = "Add nodes or workers to the pool, or find out what has slowed them. `evenkeel nodes` shows both.";
        return Some(Problem::new(ProblemCode::PoolFull, message, advice).in_pool(name));
    }

    // Short waits for a learned limit are how a healthy pool works.
    let count = pool.live.queue.waiting_for_slots();
    if count == 0 {
        return None;
    }

    let requests = format_count(count, "request");
    let wait = if count == 1 { "waits" } else { "wait" };
    let message = format!("All nodes of pool {name} are busy: {requests} {wait} for a free one.");
    let advice = "Add nodes to the pool, or raise `max_connections` of its nodes.";
    Some(Problem::new(ProblemCode::PoolFull, message, advice).in_pool(name))
}

/// Describes a PostgreSQL pool without a primary.
pub fn no_primary(pool: &PoolView, now: Now) -> Problem {
    let name = &pool.settings().name;
    let advice = "Promote a replica, or start or undrain the last primary.";
    let since_ms = pool.headless_since().map(|since| now.ms_at(since));
    // A notification has no other place for this time.
    let since = since_ms
        .map(|since_ms| format!(" since {}", format_time(since_ms / 1_000 * 1_000)))
        .unwrap_or_default();
    let message = format!("Pool {name} has no primary{since}, so new write connections wait or fail.");
    Problem {
        since_ms,
        ..Problem::new(ProblemCode::WriterWithoutPrimary, message, advice).in_pool(name)
    }
}

/// Describes a pool in which several PostgreSQL servers accept writes.
pub fn rival_primaries(pool: &PoolName, rivals: Vec<String>) -> Problem {
    let message = format!(
        "Pool {pool} has several PostgreSQL primaries: {}. It is unknown which one is right, so new write connections \
            fail.",
        join_names(&rivals, rivals.len())
    );
    let advice = "Stop, drain or demote all but one.";
    Problem {
        of: rivals,
        ..Problem::new(ProblemCode::WriterWithoutPrimary, message, advice).in_pool(pool)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Member, Members, Node, Pool, Revision};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn the_advice_for_a_service_points_to_its_program() {
        let draining = AdminState::Draining {
            begun: Revision::ZERO,
            timeout: None,
        };
        for (admin, expected) in [
            (
                draining,
                "Service mail-1 drains itself. Start another instance of its program.",
            ),
            (
                AdminState::Disabled,
                "Service mail-1 is not ready. Check `ready_when` in its program.",
            ),
        ] {
            let mut pool = Pool::new("mail".parse().unwrap());
            pool.nodes.push(Node {
                is_service: true,
                admin,
                ..Node::new("mail-1".parse().unwrap(), "192.0.2.7:25".parse().unwrap())
            });
            let own = Member {
                id: "own".parse().unwrap(),
                region: "eu".parse().unwrap(),
            };
            let catalog = Catalog::new(vec![pool]).unwrap();
            let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());

            let problem = pool_outage(&view, view.pools().next().unwrap(), &ManagedState::default());
            assert_eq!(problem.advice, expected);
        }
    }
}
