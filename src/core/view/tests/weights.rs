//! Tests of how weights, reduced shares and slow starts distribute requests.

use super::*;

#[test]
fn requests_are_distributed_by_weight_unless_random() {
    for (name, strategy) in Strategy::ALL {
        for (weights, at_once) in [
            (&[1, 2, 3][..], 1),
            (&[1, 2, 3], 60),
            (&[5, 1, 1, 2, 1], 1),
            (&[5, 1, 1, 2, 1], 80),
        ] {
            let texts: Vec<String> = weights
                .iter()
                .enumerate()
                .map(|(i, weight)| format!("node-{i}*{weight}"))
                .collect();
            let nodes: Vec<(&str, &str)> = texts.iter().map(|text| (text.as_str(), "U")).collect();
            let sum = f64::from(weights.iter().sum::<i32>());
            let expected: Vec<f64> = match strategy {
                Strategy::Random => weights.iter().map(|_| 1.0 / weights.len() as f64).collect(),
                _ => weights.iter().map(|&weight| f64::from(weight) / sum).collect(),
            };
            let got = shares(&view_of(pool_with(strategy), &nodes), 20_000, at_once);
            assert_near(&got, &expected, 0.03, &format!("{name} {weights:?} {at_once} at once"));
        }
    }
}

#[test]
fn a_node_that_fails_fast_gets_only_its_reduced_share() {
    for (strategy, at_once) in [
        (Strategy::HealthScore, 6),
        (Strategy::PowerOfTwo, 6),
        (Strategy::LeastConnections, 6),
        (Strategy::Fastest, 90),
        // They avoid such a node until the others are busy.
        (Strategy::LeastLatency, 90),
        (Strategy::LeastResponseTime, 90),
    ] {
        let view = view_of(pool_with(strategy), &[("a", "U"), ("b", "U"), ("c", "U")]);
        let view = after(
            &view,
            Event::Share {
                node: key("c"),
                share: 0.1,
            },
            sys::now(),
        );
        let mut rng = Rng::from_seed(5);
        let mut active: Vec<PickedNode> = Vec::new();
        let mut failed = 0;
        for number in 0..10_000 {
            if active.len() == at_once {
                active.swap_remove(rng.below(at_once));
            }
            let picked = view.pools[0]
                .pick_node(&client(number), &AttemptedNodes::default(), &mut rng)
                .unwrap();
            if picked.node().settings().id == id("c") {
                // The request ends at once, so the node is always idle.
                failed += 1;
            } else {
                active.push(picked);
            }
        }
        // 0.1 of 2.1 is 4.8 %.
        assert!((376..=576).contains(&failed), "{strategy}: {failed} of 10,000");
    }
}

#[test]
fn nodes_whose_first_checks_end_a_moment_apart_have_no_slow_start() {
    let started = sys::now();
    let view = view_of(pool_with(Strategy::RoundRobin), &[("a*10", "U"), ("b*10", "?")]);
    let up_after = |time| after(&view, observed(&id("b"), Some(Health::Up)), started + time);
    let weights = |view: &View| [0, 1].map(|at| view.pools[0].nodes[at].effective_weight);

    let together = up_after(Duration::from_millis(500));
    assert_eq!(weights(&together), [10.0, 10.0]);
    assert_eq!(together.due(), None);
    assert_eq!(weights(&up_after(Duration::from_secs(60))), [10.0, 1.0]);
}

#[test]
fn only_a_recovered_node_has_a_slow_start() {
    let started = sys::now();
    let view = view_of(pool_with(Strategy::RoundRobin), &[("a*10", "U"), ("b*10", "U")]);
    let weights = |view: &View| [0, 1].map(|at| view.pools[0].nodes[at].effective_weight);
    assert_eq!(weights(&view), [10.0, 10.0], "new nodes start with their full weight");
    assert_eq!(view.due(), None);

    let later = started + Duration::from_secs(600);
    let down = after(&view, observed(&id("b"), Some(Health::Down)), later);
    let back = after(&down, observed(&id("b"), Some(Health::Up)), later);
    assert_eq!(weights(&back), [10.0, 1.0]);
    assert_eq!(back.due(), Some(later + Duration::from_secs(1)));
    let half = back.with_changes(ViewChanges::default(), later + Duration::from_secs(15));
    assert!((weights(&half)[1] - 5.5).abs() < 1e-9);
    assert_near(&shares(&half, 15_500, 1), &[10.0 / 15.5, 5.5 / 15.5], 0.001, "half way");
    let whole = half.with_changes(ViewChanges::default(), later + Duration::from_secs(30));
    assert_eq!(weights(&whole), [10.0, 10.0]);
    assert_eq!(whole.due(), None);

    let degraded = after(
        &whole,
        observed(&id("a"), Some(Health::Degraded)),
        later + Duration::from_secs(40),
    );
    assert_eq!(weights(&degraded), [5.0, 10.0]);
}
