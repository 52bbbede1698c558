//! Tests of the health score of nodes, and of picks by that score.

use super::*;

#[test]
fn a_node_has_a_local_status_and_a_health_score() {
    let view = with_latencies(pool_with(Strategy::Random), &[150]);
    let node = &view.pools[0].nodes[0];
    assert_eq!(
        (node.local(), node.health_score(), node.band().name()),
        (LocalStatus::Admitted, 71.43, "acceptable")
    );
    node.live.suspect();
    assert_eq!(node.local(), LocalStatus::Ejected);
}

#[test]
fn a_down_node_has_the_score_50() {
    let view = view_of(pool_with(Strategy::Random), &[("a", "U"), ("b", "D")]);
    let of = |node: &NodeView| (node.health_score(), node.band().name(), node.measured_score());
    assert_eq!(of(&view.pools[0].nodes[0]), (100.0, "excellent", 100.0));
    assert_eq!(of(&view.pools[0].nodes[1]), (50.0, "critical", 100.0));
}

#[test]
fn the_health_score_strategy_picks_the_highest_displayed_score() {
    let mut rng = Rng::from_seed(11);
    let mut settings = pool_with(Strategy::HealthScore);
    settings.exact = true;
    let mut view = view_of(settings, &[("a", "U"), ("b", "U"), ("c", "U"), ("d", "U")]);
    for round in 0..300 {
        // One node gets a new measurement.
        let name = ["a", "b", "c", "d"][rng.below(4)];
        let usage = ResourceUsage {
            cpu_percent: (rng.below(3) > 0).then(|| rng.below(100) as f64),
            memory_mb: (rng.below(3) > 0).then(|| rng.below(1_000) as f64),
        };
        let latency = Some(Duration::from_millis(rng.below(200) as u64));
        let observation = Observation {
            vote: Some(Health::Up),
            latency,
            usage,
            ..Observation::default()
        };
        view = after(
            &view,
            Event::Observed {
                node: key(name),
                observation,
            },
            sys::now(),
        );
        let scores: BTreeMap<String, f64> = view.pools[0]
            .nodes
            .iter()
            .map(|node| (node.settings().id.to_string(), node.health_score()))
            .collect();
        let picked = view.pools[0]
            .pick_node(&client(round), &AttemptedNodes::default(), &mut rng)
            .unwrap();
        let best = scores.values().copied().fold(0.0, f64::max);
        let picked_score = scores[picked.node().settings().id.as_str()];
        assert!(picked_score >= best, "{picked_score} was picked from {scores:?}");
        // Some requests never end, so that connections affect the scores.
        if rng.below(4) == 0 {
            std::mem::forget(picked);
        }
    }
}
