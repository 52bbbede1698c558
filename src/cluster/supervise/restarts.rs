//! Decides whether and when a failed child is restarted. Pure: the supervisor provides the time and sets the timer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use evenkeel_core::sys::Rng;

/// Pause before a child is restarted after its first failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Longest pause before a failed child is restarted. The pause doubles with each failure up to this value.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Number of failures of a child within [`WINDOW`] that are tolerated. After one more, the child is given up. The
/// pauses after so many failures add up to at most 43 s, so a child that fails at every start is given up within a
/// minute.
const FAILURES_MAX: usize = 10;
/// Period in which the failures of a child are counted.
const WINDOW: Duration = Duration::from_secs(60);
/// Running time after which a child has recovered: its next failure counts as a first one.
const CALM: Duration = Duration::from_secs(60);

/// The action to take after a child has failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum RestartDecision {
    /// Restart the child after this pause.
    StartAfter(Duration),
    /// Leave the child down: it fails too often for another start to help.
    GiveUp,
}

/// The recent failures of one child.
#[derive(Debug, Default)]
pub(super) struct RestartPolicy {
    /// Times of the child's failures, oldest first; at most [`FAILURES_MAX`] + 1.
    failed: VecDeque<Instant>,
    /// Number of failures since the child last ran for [`CALM`].
    in_a_row: u32,
    /// Time of the child's last successful start; `None` while it is down.
    running_since: Option<Instant>,
}

impl RestartPolicy {
    /// Records a successful start of the child.
    pub(super) fn on_child_started(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    /// Records a failure of the child: it did not start, failed while it ran, or ended by itself. Returns the action to
    /// take.
    pub(super) fn on_child_failed(&mut self, now: Instant, rng: &mut Rng) -> RestartDecision {
        if let Some(since) = self.running_since.take()
            && now.saturating_duration_since(since) >= CALM
        {
            self.in_a_row = 0;
        }

        self.failed.push_back(now);
        self.failed.retain(|&at| now.saturating_duration_since(at) < WINDOW);
        if self.failed.len() > FAILURES_MAX {
            return RestartDecision::GiveUp;
        }

        let whole = PAUSE_MIN.saturating_mul(1 << self.in_a_row.min(16)).min(PAUSE_MAX);
        self.in_a_row += 1;
        // Wait between half of the pause and all of it, so that children that failed together do not restart together.
        RestartDecision::StartAfter(whole.mul_f64(0.5 + rng.fraction() / 2.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a failure right after every start until the child is given up. Returns the pauses and the total time.
    fn fail_at_every_start(rng: &mut Rng) -> (Vec<Duration>, Duration) {
        let begin = evenkeel_core::sys::now();
        let (mut now, mut restarts, mut pauses) = (begin, RestartPolicy::default(), Vec::new());
        loop {
            match restarts.on_child_failed(now, rng) {
                RestartDecision::StartAfter(pause) => {
                    now += pause;
                    restarts.on_child_started(now);
                    pauses.push(pause);
                }
                RestartDecision::GiveUp => return (pauses, now - begin),
            }
        }
    }

    #[test]
    fn the_restart_pause_doubles_up_to_ten_seconds_with_jitter() {
        let (pauses, _) = fail_at_every_start(&mut Rng::from_seed(1));
        for (pause, whole_ms) in pauses
            .iter()
            .zip([100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000, 10_000])
        {
            let whole = Duration::from_millis(whole_ms);
            assert!(whole / 2 <= *pause && *pause <= whole, "{pause:?} of {whole:?}");
        }
        let (other_pauses, _) = fail_at_every_start(&mut Rng::from_seed(2));
        assert_ne!(pauses, other_pauses);
    }

    #[test]
    fn a_child_is_given_up_at_the_eleventh_failure_within_a_minute() {
        for seed in 0..200 {
            let (pauses, took) = fail_at_every_start(&mut Rng::from_seed(seed));
            assert_eq!(pauses.len(), FAILURES_MAX);
            assert!(took < WINDOW, "{took:?}");
        }
    }

    #[test]
    fn a_child_that_fails_ten_times_a_minute_is_never_given_up() {
        let (mut now, mut restarts, mut rng) = (evenkeel_core::sys::now(), RestartPolicy::default(), Rng::from_seed(3));
        for _ in 0..1_000 {
            assert!(matches!(
                restarts.on_child_failed(now, &mut rng),
                RestartDecision::StartAfter(_)
            ));
            restarts.on_child_started(now);
            now += WINDOW / 10;
        }
    }

    #[test]
    fn a_minute_without_failures_resets_the_restart_pause() {
        let (mut now, mut restarts, mut rng) = (evenkeel_core::sys::now(), RestartPolicy::default(), Rng::from_seed(4));
        for _ in 0..5 {
            restarts.on_child_failed(now, &mut rng);
        }
        restarts.on_child_started(now);
        now += CALM - Duration::from_millis(1);
        let RestartDecision::StartAfter(pause) = restarts.on_child_failed(now, &mut rng) else {
            panic!("given up")
        };
        assert!(
            pause >= Duration::from_millis(1_600),
            "{pause:?} after less than a minute without failures"
        );
        restarts.on_child_started(now);
        now += CALM;
        let RestartDecision::StartAfter(pause) = restarts.on_child_failed(now, &mut rng) else {
            panic!("given up")
        };
        assert!(pause <= PAUSE_MIN, "{pause:?} after a minute without failures");
    }

    #[test]
    fn time_without_a_successful_start_does_not_reset_the_pause() {
        let (mut now, mut restarts, mut rng) = (evenkeel_core::sys::now(), RestartPolicy::default(), Rng::from_seed(5));
        restarts.on_child_failed(now, &mut rng);
        now += 10 * CALM;
        let RestartDecision::StartAfter(pause) = restarts.on_child_failed(now, &mut rng) else {
            panic!("given up")
        };
        assert!(pause >= PAUSE_MIN, "{pause:?}");
    }
}
