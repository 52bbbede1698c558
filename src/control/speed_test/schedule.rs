//! The schedule of the regular speed tests of a peer. The tests are spread over their interval, with a random deviation
//! of up to 10 %. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::{NodeKey, SpeedTestResult};
use evenkeel_core::sys::Rng;

use super::slots::TestTarget;

/// Delay before the speed test of a node that moved to another server.
const MOVED_AFTER: Duration = Duration::from_secs(5);
/// Maximum delay before the first speed test of a node whose speed steers traffic. Results end with the peer that
/// measured them, so it also limits the time without a speed after a restart.
const STEERING_WITHIN: Duration = Duration::from_secs(30);
/// Delay before a speed test is repeated after it failed once. It doubles with each further failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(60);
/// Maximum delay before a failed speed test is repeated.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// Maximum delay before the next speed test of a node that reaches no endpoint, or after a test that did not run.
const RECHECK_DELAY: Duration = Duration::from_secs(300);

/// A speed test that this peer runs regularly.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RegularTest {
    pub subject: TestTarget,
    /// Address and server of the tested node.
    pub placement: Option<NodeKey>,
    /// True if the pool of the node has the strategy `fastest`.
    pub steers_traffic: bool,
    pub every: Duration,
}

/// The next time of each regular speed test.
#[derive(Clone, Debug, Default)]
pub(super) struct TestSchedule(BTreeMap<TestTarget, ScheduleEntry>);

#[derive(Clone, Copy, Debug)]
struct ScheduleEntry {
    placement: Option<NodeKey>,
    steers_traffic: bool,
    every: Duration,
    at: Instant,
    /// Delay before the test is repeated if it fails the next time.
    retry_delay: Duration,
}

impl TestSchedule {
    /// Replaces the list of regular speed tests. Known tests keep their time, and new ones start at a random time
    /// within their interval.
    pub(super) fn replace_tests(&mut self, tests: Vec<RegularTest>, now: Instant, rng: &mut Rng) {
        let previous_entries = std::mem::take(&mut self.0);
        for RegularTest {
            subject,
            placement,
            steers_traffic,
            every,
        } in tests
        {
            // A test whose interval has changed, or that begins to steer traffic, counts as new.
            let previous = previous_entries
                .get(&subject)
                .filter(|previous| previous.every == every && (previous.steers_traffic || !steers_traffic));
            let (at, retry_delay) = match previous {
                None if steers_traffic => (now + STEERING_WITHIN.mul_f64(rng.fraction()), RETRY_DELAY_MIN),
                None => (now + every.mul_f64(rng.fraction()), RETRY_DELAY_MIN),
                // The node has moved to another server or address, so it is tested soon.
                Some(previous) if previous.placement != placement => {
                    (previous.at.min(now + MOVED_AFTER), RETRY_DELAY_MIN)
                }
                Some(previous) => (previous.at, previous.retry_delay),
            };
            self.0.insert(
                subject,
                ScheduleEntry {
                    placement,
                    steers_traffic,
                    every,
                    at,
                    retry_delay,
                },
            );
        }
    }

    /// Returns the speed tests that are due, and schedules them again after their interval.
    /// [`TestSchedule::reschedule_test`] corrects that time later.
    pub(super) fn take_due_tests(&mut self, now: Instant, rng: &mut Rng) -> Vec<TestTarget> {
        let mut due = Vec::new();
        for (subject, entry) in &mut self.0 {
            if entry.at <= now {
                entry.at = now + add_jitter(entry.every, rng);
                due.push(subject.clone());
            }
        }
        due
    }

    /// Sets the time of the next regular speed test of a target after one that was scheduled or requested. `result` is
    /// `None` if the test did not run.
    pub(super) fn reschedule_test(
        &mut self,
        subject: &TestTarget,
        result: Option<&SpeedTestResult>,
        now: Instant,
        rng: &mut Rng,
    ) {
        let Some(due) = self.0.get_mut(subject) else { return };
        let delay = match result {
            None => RECHECK_DELAY,
            Some(result) if result.reaches_endpoints == Some(false) => RECHECK_DELAY,
            Some(result) if has_failed(result) => {
                let delay = due.retry_delay;
                due.retry_delay = (delay * 2).min(RETRY_DELAY_MAX);
                delay
            }
            Some(_) => {
                due.retry_delay = RETRY_DELAY_MIN;
                due.every
            }
        };
        due.at = now + add_jitter(delay.min(due.every), rng);
    }
}

/// Returns true if a speed test failed before it measured a speed. A test that stopped at its timeout may have one.
fn has_failed(result: &SpeedTestResult) -> bool {
    result.failure.is_some() && result.download_mbps.or(result.upload_mbps).is_none()
}

/// Varies the interval of a speed test by up to 10 %, so that tests that start together spread out.
fn add_jitter(every: Duration, rng: &mut Rng) -> Duration {
    every.mul_f64(0.9 + 0.2 * rng.fraction())
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::super::results::tests::test_result;
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn regular_test(number: usize, server: Option<&str>) -> RegularTest {
        let id = format!("n{number}").parse().unwrap();
        let server = server.map(|server| server.parse().unwrap());
        let key = NodeKey::of_placement(&id, &"192.0.2.1:80".parse().unwrap(), server.as_ref());
        RegularTest {
            subject: TestTarget::Node(id),
            placement: Some(key),
            steers_traffic: false,
            every: HOUR,
        }
    }

    #[test]
    fn tests_that_begin_to_steer_traffic_run_soon_and_then_at_their_interval() {
        let now = sys::now();
        let mut rng = Rng::from_seed(7);
        let mut schedule = TestSchedule::default();
        let mut tests: Vec<RegularTest> = (0..10).map(|number| regular_test(number, None)).collect();
        schedule.replace_tests(tests[..5].to_vec(), now, &mut rng);

        for test in &mut tests {
            test.steers_traffic = true;
        }
        for expected in [10, 0] {
            schedule.replace_tests(tests.clone(), now, &mut rng);
            assert_eq!(schedule.take_due_tests(now + STEERING_WITHIN, &mut rng).len(), expected);
        }
    }

    #[test]
    fn hourly_tests_are_jittered_and_spread_over_the_hour() {
        let begin = sys::now();
        let mut rng = Rng::from_seed(7);
        let tests: Vec<RegularTest> = (0..1_000).map(|number| regular_test(number, None)).collect();
        let mut schedule = TestSchedule::default();
        schedule.replace_tests(tests, begin, &mut rng);
        let mut last: BTreeMap<TestTarget, Instant> = BTreeMap::new();
        let mut most = 0;
        for minute in 0..600 {
            let now = begin + Duration::from_secs(60 * minute);
            let due = schedule.take_due_tests(now, &mut rng);
            most = most.max(due.len());
            for subject in due {
                if let Some(before) = last.insert(subject, now) {
                    let between = (now - before).as_secs_f64() / 3_600.0;
                    assert!((0.88..=1.12).contains(&between), "{between}");
                }
            }
        }
        assert_eq!(last.len(), 1_000);
        assert!(most < 45, "{most} tests in one minute; the mean is 17");
    }

    #[test]
    fn a_moved_node_is_tested_soon_and_a_missed_test_is_repeated() {
        let begin = sys::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut rng = Rng::from_seed(7);
        let mut schedule = TestSchedule::default();
        let subject = regular_test(1, None).subject;
        schedule.replace_tests(vec![regular_test(1, Some("s-1"))], begin, &mut rng);
        schedule.reschedule_test(&subject, Some(&test_result(Some(90.0))), begin, &mut rng);
        schedule.replace_tests(vec![regular_test(1, Some("s-2"))], at(1), &mut rng);
        assert_eq!(schedule.take_due_tests(at(5), &mut rng), []);
        assert_eq!(schedule.take_due_tests(at(6), &mut rng), std::slice::from_ref(&subject));
        schedule.reschedule_test(&subject, None, at(7), &mut rng);
        assert_eq!(schedule.take_due_tests(at(270), &mut rng), []);
        assert_eq!(schedule.take_due_tests(at(340), &mut rng), [subject]);
        // Removed tests are forgotten.
        schedule.replace_tests(Vec::new(), at(341), &mut rng);
        assert!(schedule.0.is_empty());
    }

    #[test]
    fn failed_tests_are_repeated_after_growing_delays_up_to_their_interval() {
        let now = sys::now();
        let mut rng = Rng::from_seed(7);
        let (measured, refused) = (test_result(Some(90.0)), test_result(None));
        let slow = SpeedTestResult {
            failure: Some("stopped at the timeout".to_owned()),
            ..measured.clone()
        };
        let cut_off = SpeedTestResult {
            reaches_endpoints: Some(false),
            ..refused.clone()
        };
        let failures = [Some(&refused); 8];
        let others = [
            None,
            Some(&refused),
            Some(&slow),
            Some(&refused),
            Some(&cut_off),
            Some(&measured),
        ];
        for (every, minutes) in [
            (24 * HOUR, [1, 2, 4, 8, 16, 32, 60, 60, 5, 60, 1_440, 1, 5, 1_440]),
            (HOUR / 6, [1, 2, 4, 8, 10, 10, 10, 10, 5, 10, 10, 1, 5, 10]),
        ] {
            let mut schedule = TestSchedule::default();
            let test = RegularTest {
                every,
                ..regular_test(1, None)
            };
            let subject = test.subject.clone();
            schedule.replace_tests(vec![test], now, &mut rng);
            for (at, (result, minutes)) in failures.into_iter().chain(others).zip(minutes).enumerate() {
                schedule.reschedule_test(&subject, result, now, &mut rng);
                let delay = (schedule.0[&subject].at - now).as_secs_f64() / 60.0;
                assert!(
                    (0.89..=1.11).contains(&(delay / f64::from(minutes))),
                    "{delay} minutes after test {at}"
                );
            }
        }
    }
}
