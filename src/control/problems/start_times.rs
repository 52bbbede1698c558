//! The time since which a peer has seen each problem.

use std::collections::HashMap;

use super::problem::{Problem, ProblemCode};

/// Difference up to which two beginnings are the same. One that is computed from two clocks varies a little.
const JITTER_MS: u64 = 1_000;
/// Time for which a load below the limit does not count as a new beginning.
const LOAD_PAUSE_MS: u64 = 30_000;

/// The problems that were seen last, by their kind and by each affected node or peer. A problem without such, or whose
/// source knows its beginning, has its key instead.
#[derive(Debug, Default)]
pub struct StartTimes(HashMap<(ProblemCode, String), Period>);

/// The first and the last time at which a problem was seen, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
struct Period {
    since_ms: u64,
    seen_ms: u64,
}

impl StartTimes {
    /// Records the current problems and sets `since_ms` of each. Forgets problems that have ended.
    pub fn update(&mut self, problems: &mut [Problem], now_ms: u64) {
        for problem in problems {
            problem.since_ms = Some(self.record(problem, now_ms));
        }

        // Load rises and falls, so a problem of load is remembered across a short pause.
        self.0.retain(|(code, _), period| match code {
            ProblemCode::NodesFull | ProblemCode::PoolFull | ProblemCode::RegionFull => {
                period.seen_ms + LOAD_PAUSE_MS >= now_ms
            }
            _ => period.seen_ms == now_ms,
        });
    }

    /// Records that a problem exists now, and returns when it began.
    fn record(&mut self, problem: &Problem, now_ms: u64) -> u64 {
        let reported_start_ms = problem.since_ms;
        let new_period = Period {
            since_ms: reported_start_ms.unwrap_or(now_ms),
            seen_ms: now_ms,
        };

        // Without a reported start, each affected node or peer has its own period, and the earliest counts.
        let is_tracked_as_whole = problem.of.is_empty() || reported_start_ms.is_some();
        let names = if is_tracked_as_whole {
            vec![problem.key()]
        } else {
            problem.of.clone()
        };

        let mut earliest_ms = u64::MAX;
        for name in names {
            let period = self.0.entry((problem.code, name)).or_insert(new_period);
            period.seen_ms = now_ms;
            let has_start_changed = reported_start_ms.is_some_and(|start| start.abs_diff(period.since_ms) > JITTER_MS);
            if has_start_changed {
                *period = new_period;
            }
            earliest_ms = earliest_ms.min(period.since_ms);
        }
        earliest_ms
    }

    /// Returns the time since which a node is down; `None` if that was not seen.
    pub fn down_since_ms(&self, node: &str) -> Option<u64> {
        self.0
            .get(&(ProblemCode::NodesMissing, node.to_owned()))
            .map(|period| period.since_ms)
    }

    /// Notes that a node which is down has been so since an earlier time.
    pub fn backdate_outage(&mut self, node: &str, at_ms: u64) {
        if let Some(period) = self.0.get_mut(&(ProblemCode::NodesMissing, node.to_owned())) {
            period.since_ms = period.since_ms.min(at_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_begins_with_its_first_node_and_again_after_a_pause() {
        let problem = |code, of: &[&str]| Problem {
            of: of.iter().map(ToString::to_string).collect(),
            ..Problem::new(code, "", "")
        };
        let (down, full) = (
            |of| problem(ProblemCode::NodesMissing, of),
            || problem(ProblemCode::RegionFull, &[]),
        );
        let mut times = StartTimes::default();
        for (now_ms, mut problems, expected) in [
            (1_000, vec![down(&["a"]), full()], &[1_000, 1_000][..]),
            (2_000, vec![down(&["b", "a"])], &[1_000]),
            (3_000, vec![down(&["b"])], &[2_000]),
            (4_000, Vec::new(), &[]),
            // The load was below the limit only for a moment.
            (5_000, vec![down(&["b"]), full()], &[5_000, 1_000]),
            (5_001 + LOAD_PAUSE_MS, Vec::new(), &[]),
            (
                60_000,
                vec![
                    Problem {
                        since_ms: Some(7),
                        ..down(&["a"])
                    },
                    full(),
                ],
                &[7, 60_000],
            ),
            (
                61_000,
                vec![Problem {
                    since_ms: Some(9),
                    ..down(&["a", "b"])
                }],
                &[7],
            ),
            (
                62_000,
                vec![Problem {
                    since_ms: Some(60_500),
                    ..down(&["b"])
                }],
                &[60_500],
            ),
        ] {
            times.update(&mut problems, now_ms);
            assert_eq!(
                problems.iter().flat_map(|problem| problem.since_ms).collect::<Vec<_>>(),
                expected,
                "{now_ms}"
            );
        }
    }
}
