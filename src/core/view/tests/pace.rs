//! The requests to which learned limits apply, and the outcomes from which the pace of nodes learns.

use super::*;
use crate::balance::pace::Work;
use crate::model::RequestKind;

fn write() -> Work {
    let is_read = false;
    Work::new(RequestKind::of(b"POST", b"/"), is_read)
}

pub(in crate::view) fn context_of_write(now: Instant) -> PickContext {
    PickContext {
        work: Some(write()),
        ..PickContext::of(IpAddr::V4(Ipv4Addr::LOCALHOST), now)
    }
}

/// Shows the pool a usual time, and lets clients give up just before `now`.
pub(in crate::view) fn overload(pool: &PoolView, now: Instant) {
    let pace = &pool.live.pace;
    let node = &pool.nodes[0];
    let time = Duration::from_millis(50);
    let work = pace.begin(&node.live.pace, &write(), now);
    pace.record_response(&node.live.pace, node.key, 1, work.sample(200, time, false), now);
    pace.end(&node.live.pace, &work);

    for before_ms in (0..200).rev() {
        let at = now.checked_sub(Duration::from_millis(before_ms)).unwrap();
        pace.count_departure_from_queue(Duration::from_secs(1), at);
    }
    assert!(pace.is_overloaded(now));
}

fn pick(view: &View, context: PickContext, rng: &mut Rng) -> Result<PickedNode, UnavailableError> {
    let request = PickRequest::one_of(&view.pools[0].settings().name, context);
    view.pick_node_with_clock(&request, &AttemptedNodes::default(), rng, || context.now)
}

#[test]
fn only_the_default_strategy_holds_a_session_back() {
    for (strategy, admitted) in [(Strategy::HealthScore, 3), (Strategy::RoundRobin, 50)] {
        let view = view_of(pool_with(strategy), &[("a", "U"), ("b", "U")]);
        let now = sys::now();
        overload(&view.pools[0], now);
        let of_session = PickContext {
            stick: Affinity::Node(key("a")),
            ..context_of_write(now)
        };
        let mut rng = Rng::from_seed(1);
        let active: Vec<PickedNode> = (0..50).filter_map(|_| pick(&view, of_session, &mut rng).ok()).collect();
        assert_eq!(active.len(), admitted, "{strategy:?}");
    }
}

#[test]
fn broken_connections_and_failed_uploads_count_against_their_node() {
    let endings: [fn(&PickedNode, Instant); 2] = [PickedNode::count_exchange_failure, |picked, now| {
        picked.end_work();
        picked.record_response(500, now, now, true);
    }];
    for fail in endings {
        let view = view_of(pool_with(Strategy::HealthScore), &[("a", "U"), ("b", "U")]);
        let now = sys::now();
        let mut rng = Rng::from_seed(1);
        let mut failures = 0;
        for _ in 0..100 {
            let picked = pick(&view, context_of_write(now), &mut rng).unwrap();
            if picked.node().key == key("a") {
                fail(&picked, now);
                failures += 1;
            }
        }
        assert!((1..=2).contains(&failures), "{failures}");
        assert_eq!(view.pools[0].nodes[0].live.pace.working(), 0);
    }
}
