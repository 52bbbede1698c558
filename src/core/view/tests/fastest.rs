//! Tests of the strategy `fastest`.

use super::*;

fn with_speed(view: &View, node: &str, mbps: Option<f64>) -> View {
    after(view, Event::DownloadSpeed { node: key(node), mbps }, sys::now())
}

/// Returns a view in which `a` has 2 Mbit/s, and `b` has 50.
fn slow_and_fast(strategy: Strategy, nodes: &[(&str, &str)]) -> View {
    let view = with_speed(&view_of(pool_with(strategy), nodes), "a", Some(2.0));
    with_speed(&view, "b", Some(50.0))
}

#[test]
fn shares_follow_the_latest_speeds_at_any_load() {
    let view = slow_and_fast(Strategy::Fastest, &[("a", "U"), ("b", "U")]);
    let improved = with_speed(&view, "a", Some(45.0));
    for at_once in [1, 2, 3, 10, 30, 500] {
        let name = format!("{at_once} at once");
        assert_near(&shares(&view, 10_000, at_once), &[2.0 / 52.0], 0.02, &name);
        assert_near(&shares(&improved, 10_000, at_once), &[45.0 / 95.0], 0.05, &name);
    }
}

#[test]
fn a_node_without_a_speed_counts_as_average() {
    let view = slow_and_fast(Strategy::Fastest, &[("a", "U"), ("b", "U"), ("c", "U")]);
    assert_near(
        &shares(&view, 10_000, 1),
        &[2.0 / 78.0, 50.0 / 78.0, 26.0 / 78.0],
        0.02,
        "new",
    );

    let expired = with_speed(&view, "a", None);
    assert_near(&shares(&expired, 10_000, 1), &[1.0 / 3.0; 3], 0.02, "expired");
}

#[test]
fn a_busy_node_is_relieved_but_an_idle_slow_node_is_not_flooded() {
    let view = slow_and_fast(Strategy::Fastest, &[("a", "U"), ("b", "U")]);
    let equal = with_speed(&view, "a", Some(50.0));
    view.pools[0].nodes[1]
        .live
        .set_in_flight_at_other_peers(500, Duration::ZERO);
    assert_near(&shares(&view, 10_000, 1), &[0.075], 0.015, "slow");
    assert_near(&shares(&equal, 10_000, 1), &[0.75], 0.02, "equal");
}

#[test]
fn the_slow_node_gets_everything_while_the_fast_one_is_avoided() {
    let view = slow_and_fast(Strategy::Fastest, &[("a", "U"), ("b", "U!")]);
    assert_eq!(picked_ids(&view, &AttemptedNodes::default()).unwrap(), "a");
}

#[test]
fn other_strategies_ignore_speeds() {
    for (name, strategy) in Strategy::ALL {
        if strategy != Strategy::Fastest {
            let view = slow_and_fast(strategy, &[("a", "U"), ("b", "U")]);
            assert_near(&shares(&view, 4_000, 1), &[0.5], 0.04, name);
        }
    }
}
