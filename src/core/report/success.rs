//! Rates the responses of a node with one number.

use std::time::Duration;

use super::Traffic;

/// Maximum number of a node's moves to other servers that lower its success score.
const MOVES_MAX: usize = 6;

/// Returns the success score, 0 to 100: the percentage of successful responses, minus 1 for each 10 ms of response time
/// (at most 20), minus 5 for each time that the node was moved to another server (at most 30). A node without responses
/// gets 100.
pub fn success_score(answers: u64, errors: u64, response: Option<Duration>, moves: usize) -> f64 {
    if answers == 0 {
        return 100.0;
    }
    let good = 100.0 - Traffic { tries: answers, errors }.error_percent();
    let slow = response.map_or(0.0, |time| (time.as_secs_f64() * 100.0).min(20.0));
    let moved = moves.min(MOVES_MAX) as f64 * 5.0;
    (good - slow - moved).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_slow_responses_and_moves_reduce_the_score() {
        let ms = |ms| Some(Duration::from_millis(ms));
        for (responses, errors, response, moves, expected) in [
            (0, 0, None, 9, 100.0),
            (200, 0, None, 0, 100.0),
            (200, 3, ms(0), 0, 98.5),
            (200, 3, ms(50), 0, 93.5),
            (200, 3, ms(30_000), 0, 78.5),
            (200, 3, ms(50), 2, 83.5),
            (200, 3, ms(50), 60, 63.5),
            (200, 200, ms(50), 60, 0.0),
            (200, 900, None, 0, 0.0),
        ] {
            let score = success_score(responses, errors, response, moves);
            assert!(
                (score - expected).abs() < 1e-9,
                "{errors} of {responses}, {response:?}, {moves}: {score}"
            );
        }
    }
}
