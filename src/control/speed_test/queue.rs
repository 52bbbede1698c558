//! The queue of speed tests of this peer. Tests run one at a time, so that they do not affect each other. No I/O.
//!
//! Some tests are scheduled, others are requested by a client that follows them. A requested test is canceled when its
//! client stops following it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use evenkeel_core::model::{PeerId, SpeedTestResult, SpeedTestSize};

use super::progress::{SpeedTestProgress, SpeedTestStage};
use super::slots::{SlotResponse, TestTarget};

/// Maximum number of speed tests in the queue, and of results that are kept for clients.
pub(super) const LINE_MAX: usize = 64;
/// Time after which a speed test is canceled if its client has not asked for its progress.
pub(super) const FOLLOWED_WITHIN: Duration = Duration::from_secs(3);
/// Delay before a slot for a speed test is requested again after it was not granted.
const SLOT_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Maximum time that a speed test waits for its slot. Two tests of other peers fit into it.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(130);
/// Time for which the result of a speed test is kept for its client.
const OVER_FOR: Duration = Duration::from_secs(30);

/// A speed test in the queue.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TestRequest {
    pub id: String,
    pub subject: TestTarget,
    /// Number of bytes to transfer; `None` for the size in the settings.
    pub size: Option<SpeedTestSize>,
}

/// The next action of the part for speed tests, as its queue determines it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum QueueAction {
    /// Request a slot from the leader for a test of this target.
    Take(TestTarget),
    /// Cancel the running test, because its client no longer follows it.
    End,
}

/// The state of a speed test, for the client that follows it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TestStatus {
    /// The test is waiting or running. It may wait for another peer that measures the same target.
    Goes(SpeedTestProgress, Option<PeerId>),
    /// The test is over, or failed to run.
    Over(Box<Result<SpeedTestResult, String>>),
    /// The queue has no test with this id.
    Unknown,
}

#[derive(Clone, Debug)]
struct QueuedTest {
    request: TestRequest,
    /// Time of the last request for the progress; `None` for a scheduled test, which has no client.
    followed: Option<Instant>,
    /// Time at which the leader first did not grant the slot for the test.
    refused: Option<Instant>,
    not_before: Instant,
    /// The peer that measures the same target, and therefore holds the slot.
    behind: Option<PeerId>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SlotStatus {
    /// The slot for the test was requested from the leader.
    Asking,
    Running,
}

/// The queue of speed tests, with the current test and the last results.
#[derive(Clone, Debug, Default)]
pub(super) struct TestQueue {
    waiting: VecDeque<QueuedTest>,
    current: Option<(QueuedTest, SlotStatus)>,
    over: VecDeque<(String, Instant, Result<SpeedTestResult, String>)>,
    /// Targets of scheduled tests that got no slot in time.
    missed: Vec<TestTarget>,
}

impl QueuedTest {
    /// Returns true if the test comes from the schedule, so that no client follows it.
    fn is_scheduled(&self) -> bool {
        self.followed.is_none()
    }

    fn is_abandoned(&self, now: Instant) -> bool {
        self.followed
            .is_some_and(|followed| now.saturating_duration_since(followed) > FOLLOWED_WITHIN)
    }
}

impl TestQueue {
    /// Adds a speed test to the queue. `is_followed` is true if a client requests it. Returns false if the queue is
    /// full or already has this test.
    pub(super) fn enqueue_test(&mut self, request: TestRequest, is_followed: bool, now: Instant) -> bool {
        if self.waiting.len() >= LINE_MAX || self.has_test(|queued| queued.id == request.id) {
            return false;
        }
        // A scheduled test, which no client follows, is redundant if any other test has the same target.
        if !is_followed && self.has_test(|queued| queued.subject == request.subject) {
            return false;
        }

        let entry = QueuedTest {
            request,
            followed: is_followed.then_some(now),
            refused: None,
            not_before: now,
            behind: None,
        };
        // Requested tests go before scheduled ones.
        if is_followed && let Some(first_scheduled) = self.waiting.iter().position(QueuedTest::is_scheduled) {
            self.waiting.insert(first_scheduled, entry);
        } else {
            self.waiting.push_back(entry);
        }
        true
    }

    /// Returns true if no test waits or runs.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.current.is_none()
    }

    /// Returns true if the current test or a waiting test matches.
    fn has_test(&self, matches: impl Fn(&TestRequest) -> bool) -> bool {
        let current = self.current.iter().map(|(entry, _)| entry);
        self.waiting.iter().chain(current).any(|entry| matches(&entry.request))
    }

    /// Returns the next action for the queued speed tests, after removing those that have expired or are no longer
    /// followed.
    pub(super) fn next_action(&mut self, now: Instant) -> Option<QueueAction> {
        self.over
            .retain(|(_, ended_at, _)| now.saturating_duration_since(*ended_at) < OVER_FOR);
        self.waiting.retain(|entry| !entry.is_abandoned(now));
        self.fail_overdue_tests(now);

        if let Some((entry, status)) = &self.current {
            return (entry.is_abandoned(now) && *status == SlotStatus::Running).then_some(QueueAction::End);
        }

        let position = self.waiting.iter().position(|entry| entry.not_before <= now)?;
        let entry = self.waiting.remove(position)?;
        let subject = entry.request.subject.clone();
        self.current = Some((entry, SlotStatus::Asking));
        Some(QueueAction::Take(subject))
    }

    /// Ends the tests that have waited too long for their slot.
    fn fail_overdue_tests(&mut self, now: Instant) {
        for entry in std::mem::take(&mut self.waiting) {
            let is_overdue = entry
                .refused
                .is_some_and(|refused_at| now.saturating_duration_since(refused_at) > SLOT_WAIT_MAX);
            if !is_overdue {
                self.waiting.push_back(entry);
                continue;
            }

            let why = match &entry.behind {
                Some(peer) => {
                    format!("peer {peer} did not finish its test of the same target in time; try again later")
                }
                None => "there is no leader to coordinate speed tests; `evenkeel leader` shows the reason".to_owned(),
            };
            if entry.is_scheduled() {
                self.missed.push(entry.request.subject.clone());
            }
            self.keep_result(entry, Err(why), now);
        }
    }

    /// Returns the targets of scheduled speed tests that got no slot in time since the last call.
    pub(super) fn take_missed_tests(&mut self) -> Vec<TestTarget> {
        std::mem::take(&mut self.missed)
    }

    /// Handles the leader's response to the request for a slot. Returns the speed test to start if the slot was
    /// granted.
    pub(super) fn handle_slot_response(&mut self, slot: &SlotResponse, now: Instant) -> Option<TestRequest> {
        let (mut entry, _) = self.current.take_if(|(_, status)| *status == SlotStatus::Asking)?;
        let behind = match slot {
            SlotResponse::Given { .. } => {
                let request = entry.request.clone();
                self.current = Some((entry, SlotStatus::Running));
                return Some(request);
            }
            SlotResponse::Taken { by } => Some(by.clone()),
            SlotResponse::Unsettled | SlotResponse::NoLeader => None,
        };

        // The time limit starts again for each peer that holds the slot.
        if entry.refused.is_none() || behind != entry.behind {
            entry.refused = Some(now);
        }
        entry.behind = behind;
        entry.not_before = now + SLOT_AGAIN_AFTER;
        self.waiting.push_front(entry);
        None
    }

    /// Ends the current speed test with its result.
    pub(super) fn finish_current_test(&mut self, result: Result<SpeedTestResult, String>, now: Instant) {
        if let Some((entry, _)) = self.current.take() {
            self.keep_result(entry, result, now);
        }
    }

    fn keep_result(&mut self, entry: QueuedTest, result: Result<SpeedTestResult, String>, now: Instant) {
        if entry.is_scheduled() {
            return;
        }
        if self.over.len() >= LINE_MAX {
            self.over.pop_front();
        }
        self.over.push_back((entry.request.id, now, result));
    }

    /// Returns the state of a speed test for its client, and notes that the client still follows it. `progress` is that
    /// of the running test.
    pub(super) fn follow_test(&mut self, id: &str, progress: SpeedTestProgress, now: Instant) -> TestStatus {
        // The result is kept for a while, because a response may get lost.
        if let Some((_, _, result)) = self.over.iter().find(|(finished_id, ..)| finished_id == id) {
            return TestStatus::Over(Box::new(result.clone()));
        }

        let waiting = SpeedTestProgress {
            stage: SpeedTestStage::Waiting,
            ..SpeedTestProgress::default()
        };
        if let Some((entry, status)) = &mut self.current
            && entry.request.id == id
        {
            entry.followed = Some(now);
            if *status == SlotStatus::Running {
                return TestStatus::Goes(progress, None);
            }
            return TestStatus::Goes(waiting, entry.behind.clone());
        }

        let Some(entry) = self.waiting.iter_mut().find(|entry| entry.request.id == id) else {
            return TestStatus::Unknown;
        };
        entry.followed = Some(now);
        TestStatus::Goes(waiting, entry.behind.clone())
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Term;
    use evenkeel_core::sys;

    use super::*;

    fn test_request(id: &str, node: &str) -> TestRequest {
        TestRequest {
            id: id.to_owned(),
            subject: TestTarget::Node(node.parse().unwrap()),
            size: None,
        }
    }

    fn granted_slot() -> SlotResponse {
        SlotResponse::Given {
            term: Term::new(1).unwrap(),
            number: 1,
        }
    }

    fn take_slot(node: &str) -> Option<QueueAction> {
        Some(QueueAction::Take(TestTarget::Node(node.parse().unwrap())))
    }

    #[test]
    fn one_test_runs_at_a_time_and_requested_tests_run_first() {
        let now = sys::now();
        let mut queue = TestQueue::default();
        assert!(queue.enqueue_test(test_request("due-1", "a"), false, now));
        assert!(
            !queue.enqueue_test(test_request("due-2", "a"), false, now),
            "a regular test of node a is already waiting"
        );
        assert!(queue.enqueue_test(test_request("due-3", "b"), false, now));
        assert!(queue.enqueue_test(test_request("asked", "c"), true, now));
        assert_eq!(queue.next_action(now), take_slot("c"));
        assert_eq!(queue.next_action(now), None);
        assert_eq!(
            queue.handle_slot_response(&granted_slot(), now),
            Some(test_request("asked", "c"))
        );
        assert_eq!(queue.next_action(now), None);
        queue.finish_current_test(Err("why".to_owned()), now);
        assert_eq!(
            queue.follow_test("asked", SpeedTestProgress::default(), now),
            TestStatus::Over(Box::new(Err("why".to_owned())))
        );
        let later = now + OVER_FOR;
        assert!(
            matches!(
                queue.follow_test("asked", SpeedTestProgress::default(), now),
                TestStatus::Over(_)
            ),
            "the result stays available, because the first response may be lost"
        );
        assert_eq!(queue.next_action(later), take_slot("a"));
        assert_eq!(
            queue.follow_test("asked", SpeedTestProgress::default(), later),
            TestStatus::Unknown
        );
    }

    #[test]
    fn a_node_measured_by_another_peer_delays_no_other_test() {
        let now = sys::now();
        let at = |ms| now + Duration::from_millis(ms);
        let mut queue = TestQueue::default();
        queue.enqueue_test(test_request("1", "a"), true, now);
        queue.enqueue_test(test_request("2", "b"), true, now);
        assert_eq!(queue.next_action(now), take_slot("a"));
        let by: PeerId = "ams".parse().unwrap();
        assert_eq!(
            queue.handle_slot_response(&SlotResponse::Taken { by: by.clone() }, now),
            None
        );
        assert_eq!(
            queue.follow_test("1", SpeedTestProgress::default(), now),
            TestStatus::Goes(SpeedTestProgress::default(), Some(by))
        );
        assert_eq!(queue.next_action(now), take_slot("b"));
        assert!(queue.handle_slot_response(&granted_slot(), now).is_some());
        queue.finish_current_test(Err(String::new()), at(100));
        assert_eq!(queue.next_action(at(100)), None);
        assert_eq!(queue.next_action(at(500)), take_slot("a"));
    }

    #[test]
    fn tests_without_a_follower_are_canceled() {
        let now = sys::now();
        let at = |ms| now + Duration::from_millis(ms);
        let mut queue = TestQueue::default();
        queue.enqueue_test(test_request("1", "a"), true, now);
        queue.enqueue_test(test_request("2", "b"), true, now);
        queue.next_action(now);
        queue.handle_slot_response(&granted_slot(), now);
        queue.follow_test("1", SpeedTestProgress::default(), at(2_000));
        assert_eq!(queue.next_action(at(4_000)), None);
        assert_eq!(queue.next_action(at(5_001)), Some(QueueAction::End));
        queue.finish_current_test(Err(String::new()), at(5_002));
        assert_eq!(
            queue.next_action(at(5_003)),
            None,
            "the other test has no follower either"
        );
        assert!(queue.waiting.is_empty() && queue.current.is_none());
    }

    #[test]
    fn a_test_waits_for_several_other_peers_in_turn() {
        let now = sys::now();
        let mut queue = TestQueue::default();
        queue.enqueue_test(test_request("1", "a"), true, now);
        for second in 0..400 {
            let at = now + Duration::from_secs(second);
            let by = format!("p{}", second / 100).parse().unwrap();
            assert_eq!(queue.next_action(at), take_slot("a"), "after {second} s");
            assert_eq!(queue.handle_slot_response(&SlotResponse::Taken { by }, at), None);
            assert!(matches!(
                queue.follow_test("1", SpeedTestProgress::default(), at),
                TestStatus::Goes(..)
            ));
        }
    }

    #[test]
    fn a_scheduled_test_without_a_slot_is_reported_as_missed() {
        let now = sys::now();
        let mut queue = TestQueue::default();
        queue.enqueue_test(test_request("1", "a"), false, now);
        assert_eq!(queue.next_action(now), take_slot("a"));
        queue.handle_slot_response(&SlotResponse::NoLeader, now);
        assert_eq!(queue.next_action(now + SLOT_WAIT_MAX), take_slot("a"));
        queue.handle_slot_response(&SlotResponse::NoLeader, now + SLOT_WAIT_MAX);
        assert_eq!(queue.take_missed_tests(), []);
        assert_eq!(queue.next_action(now + SLOT_WAIT_MAX + SLOT_AGAIN_AFTER), None);
        assert_eq!(queue.take_missed_tests(), [TestTarget::Node("a".parse().unwrap())]);
        assert_eq!(queue.take_missed_tests(), []);
    }

    #[test]
    fn a_test_without_a_slot_fails_with_the_reason() {
        let now = sys::now();
        let mut queue = TestQueue::default();
        queue.enqueue_test(test_request("1", "a"), true, now);
        let mut at = now;
        let status = loop {
            at += Duration::from_millis(500);
            if queue.next_action(at).is_some() {
                queue.handle_slot_response(&SlotResponse::NoLeader, at);
            }
            match queue.follow_test("1", SpeedTestProgress::default(), at) {
                TestStatus::Goes(..) => {}
                status => break status,
            }
        };
        assert!(at - now < Duration::from_secs(140));
        assert!(
            matches!(status, TestStatus::Over(result) if result.as_ref().as_ref().is_err_and(|why| why.contains("there \
                is no leader")))
        );
    }
}
