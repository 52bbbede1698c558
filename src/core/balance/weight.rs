//! The effective weight of a node: its configured weight, reduced during slow start and while it is degraded. Every
//! strategy uses it.

use std::time::Duration;

use crate::model::Weight;

/// Weight factor at the start of slow start.
const RAMP_BOTTOM: f64 = 0.1;
/// Weight factor of a degraded node.
const DEGRADED_FACTOR: f64 = 0.5;

/// Returns the slow start factor of a node that has been usable for `age`: it rises linearly from a tenth to 1 over
/// `slow_start`.
pub fn slow_start_factor(age: Duration, slow_start: Duration) -> f64 {
    if age >= slow_start {
        1.0
    } else {
        RAMP_BOTTOM + (1.0 - RAMP_BOTTOM) * age.as_secs_f64() / slow_start.as_secs_f64()
    }
}

/// Returns weight × slow start × degraded factor. `highest_slow_start` is the highest slow start factor in the pool.
/// The factor of the node counts relative to it, because reducing the weight of every node would not change their
/// shares. So no node starts slowly if all are new.
pub fn effective_weight(weight: Weight, slow_start: f64, highest_slow_start: f64, is_degraded: bool) -> f64 {
    let relative = (slow_start / highest_slow_start).min(1.0);
    f64::from(weight.get()) * relative * if is_degraded { DEGRADED_FACTOR } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW_START: Duration = Duration::from_secs(30);

    #[test]
    fn slow_start_raises_the_weight_linearly_from_ten_percent() {
        for (age_s, expected) in [(0, 0.1), (10, 0.4), (15, 0.55), (30, 1.0), (3_000, 1.0)] {
            assert!(
                (slow_start_factor(Duration::from_secs(age_s), SLOW_START) - expected).abs() < 1e-9,
                "{age_s} s"
            );
        }
        assert!(
            (slow_start_factor(Duration::ZERO, Duration::ZERO) - 1.0).abs() < f64::EPSILON,
            "a duration of zero disables slow start"
        );
    }

    #[test]
    fn slow_start_reduces_the_weight_only_next_to_older_nodes() {
        let weight = Weight::new(10).unwrap();
        for (ramp, top_ramp, degraded, expected) in [
            (0.1, 1.0, false, 1.0),
            (1.0, 1.0, false, 10.0),
            (0.1, 0.1, false, 10.0),
            (0.2, 0.4, true, 2.5),
        ] {
            assert!((effective_weight(weight, ramp, top_ramp, degraded) - expected).abs() < 1e-9);
        }
    }
}
