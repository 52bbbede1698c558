//! Measures how evenly work was distributed.

/// Returns Jain's fairness index (Jain, Chiu and Hawe, DEC-TR-301, 1984) of the work of each node relative to its
/// weight: 1 if every node did its share, 1/n if one of n nodes did everything. `None` if there was no work, or no node
/// with a weight.
pub fn fairness(work: impl IntoIterator<Item = (u64, f64)>) -> Option<f64> {
    fairness_over_time(work.into_iter().map(|(work, weight)| (work, weight, 1.0)))
}

/// Returns the fairness index of nodes that were not all there for the same time, each with its work, its weight and
/// this time. The rate of its work is compared, and counts for as long as the node was there.
pub(super) fn fairness_over_time(work: impl IntoIterator<Item = (u64, f64, f64)>) -> Option<f64> {
    let mut times = 0.0;
    let mut sum = 0.0;
    let mut squares = 0.0;
    for (work, weight, time) in work {
        if weight > 0.0 && time > 0.0 {
            let share = work as f64 / weight;
            times += time;
            sum += share;
            squares += share * share / time;
        }
    }

    (squares > 0.0).then(|| sum * sum / (times * squares))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn near(got: Option<f64>, expected: f64) {
        assert!((got.unwrap() - expected).abs() < 1e-9, "{got:?}");
    }

    #[test]
    fn fairness_is_1_for_an_even_distribution_and_1_of_n_for_one_busy_node() {
        near(fairness([(300, 3.0), (100, 1.0), (200, 2.0)]), 1.0);
        near(fairness([(500, 1.0), (0, 1.0), (0, 1.0), (0, 1.0)]), 0.25);
        near(fairness([(7, 1.0)]), 1.0);
        assert_eq!(fairness([(0, 1.0), (0, 1.0)]), None);
        assert_eq!(fairness([]), None);
    }

    #[test]
    fn a_node_does_its_share_while_it_is_there() {
        near(
            fairness_over_time([(2_400, 1.0, 24.0), (2_400, 1.0, 24.0), (600, 2.0, 3.0)]),
            1.0,
        );
        near(
            fairness_over_time([(2_400, 1.0, 24.0), (0, 1.0, 24.0), (9, 1.0, 0.0)]),
            0.5,
        );
    }
}
