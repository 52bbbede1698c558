mod hanging;

use evenkeel_core::sys;

use super::*;

const MS: Duration = Duration::from_millis(1);
const STEP: u64 = 5;
const TEN_MINUTES: u64 = 600_000;

/// A node with a request that waits for its response. Time begins at 0 ms.
struct WaitingRequest {
    began: Instant,
    node: NodeActivity,
    monitor: SilenceMonitor,
}

impl WaitingRequest {
    fn new(usual_ms: Option<u64>) -> Self {
        let (began, node) = (sys::now(), NodeActivity::default());
        usual_ms
            .into_iter()
            .for_each(|ms| node.note_response_time(Duration::from_millis(ms)));
        let monitor = SilenceMonitor::for_response(began, &node);
        Self { began, node, monitor }
    }

    /// Looks at the node whenever that is due, up to `until`. Returns the actions other than `Wait`, with their times
    /// in milliseconds.
    fn actions(&mut self, until: u64) -> Vec<(u64, SilenceAction)> {
        let mut actions = Vec::new();
        while self.monitor.next_check() <= self.began + Duration::from_millis(until) {
            let now = self.monitor.next_check();
            let action = self
                .monitor
                .check_node(now, &self.node, Some(5 * MS), &ResponseTimeHistogram::default());
            if action == SilenceAction::Suspect {
                self.node.suspect_silent();
            }
            if action != SilenceAction::Wait {
                actions.push((u64::try_from((now - self.began).as_millis()).unwrap(), action));
            }
        }
        actions
    }
}

#[test]
fn requests_leave_an_unresponsive_node_after_it_is_suspected() {
    use SilenceAction::{Repeat, Suspect};
    assert_eq!(
        WaitingRequest::new(Some(10)).actions(610),
        [(400, Suspect), (600, Repeat)]
    );
    assert_eq!(
        WaitingRequest::new(None).actions(660),
        [(400, Suspect), (600, Repeat), (650, Repeat)]
    );
    assert_eq!(
        WaitingRequest::new(Some(500)).actions(4_210),
        [(4_000, Suspect), (4_200, Repeat)]
    );
    assert_eq!(
        WaitingRequest::new(Some(30_000)).actions(60_000),
        [],
        "responses usually take 30 s"
    );
    assert_eq!(health_check_timeout(Some(100 * MS)), 1_000 * MS);
}

#[test]
fn a_node_that_responds_to_others_is_not_suspected() {
    let mut request = WaitingRequest::new(Some(10));
    for ms in (0..3_000).step_by(350) {
        let now = request.began + Duration::from_millis(ms);
        request.node.note_response(now, now);
        assert_eq!(request.actions(ms + 350), []);
    }
    let last_response = 2_800;
    assert_eq!(
        request.actions(last_response + 400),
        [(last_response + 400, SilenceAction::Suspect)]
    );
    // It is busy: it responds to one more request before its check ends.
    let now = request.began + Duration::from_millis(3_300);
    request.node.note_response(now, now);
    assert_eq!(request.actions(3_899), []);
    assert_eq!(request.actions(3_900), [(3_900, SilenceAction::Repeat)]);
}

#[test]
fn a_request_that_finds_the_node_suspected_waits_only_once() {
    let mut first = WaitingRequest::new(Some(10));
    first.actions(500);
    let since = first.began + 350 * MS;
    first.monitor = SilenceMonitor::for_response(since, &first.node);
    assert_eq!(first.actions(750), [(750, SilenceAction::Repeat)]);
}

#[test]
fn a_node_that_responds_only_to_health_checks_hangs() {
    let (began, node) = (sys::now(), NodeActivity::default());
    let at = |ms| began + Duration::from_millis(ms);
    let is_hanging = |sent, now| SilenceMonitor::is_hanging(&node, at(sent), at(now));
    assert!(is_hanging(100, 5_100), "the node has never responded");
    node.note_response_time(20 * MS);
    node.note_response(at(0), at(0));
    assert!(!is_hanging(100, 499) && is_hanging(100, 500));
    for check in [600, 1_400] {
        node.suspect_silent();
        node.end_silence(at(check), true);
        node.clear_suspicion();
        assert!(is_hanging(100, 5_100), "the node has only passed a check");
    }
    node.note_response(at(2_000), at(2_000));
    assert!(!is_hanging(100, 5_100), "the node has responded to another request");
    node.end_silence(at(2_500), true);
    assert!(!is_hanging(100, 5_100) && is_hanging(2_100, 5_100));
    (0..100).for_each(|_| node.note_response_time(2_000 * MS));
    assert!(!is_hanging(2_100, 7_100), "responses usually take 2 s");
}

#[test]
fn a_request_of_a_session_leaves_a_node_only_if_it_is_known_to_hang() {
    for (is_in_session, third) in [(false, SilenceAction::Repeat), (true, SilenceAction::Wait)] {
        let (began, node, times) = (sys::now(), NodeActivity::default(), ResponseTimeHistogram::default());
        (0..1_000).for_each(|_| times.note(20 * MS));
        node.end_silence(began + 500 * MS, true);
        let check = |now| {
            let mut monitor = SilenceMonitor::for_response(began, &node).for_session(is_in_session);
            monitor.check_node(now, &node, Some(MS), &times)
        };
        let actions = [(); 3].map(|()| check(began + 700 * MS));
        assert_eq!(actions, [SilenceAction::Wait, SilenceAction::Wait, third]);
        node.silences().hang.start_trial(began, None, began + 700 * MS);
        node.record_faster_node(began, began + 720 * MS);
        assert_eq!(check(began + 730 * MS), SilenceAction::Repeat, "the node hangs");
    }
}

#[test]
fn a_node_may_pause_an_upload_for_two_seconds() {
    let (began, node) = (sys::now(), NodeActivity::default());
    node.note_response_time(20 * MS);
    let mut monitor = SilenceMonitor::for_upload(began, &node);
    let mut check = |now| monitor.check_node(now, &node, Some(MS), &ResponseTimeHistogram::default());
    assert_eq!(check(began + 1_999 * MS), SilenceAction::Wait);
    assert_eq!(check(began + 2_000 * MS), SilenceAction::Suspect);
}

/// The order in which a simulated node handles several requests.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Processing {
    Parallel,
    /// One request after the other, as a server with a single process. Its health check waits too.
    Serial,
}

#[derive(Debug, Default)]
struct Outcome {
    requests: u64,
    retried: u64,
    /// Time for which the node was suspected, in ms.
    suspected: u64,
    /// Longest time that a request waited before it was retried.
    longest_wait: u64,
    /// Time of the last request to the node.
    last_request: u64,
}

/// Simulates requests without a body to one node, which other nodes get while it is suspected. `response_ms`: duration
/// of the response to the request with this number.
fn simulate(
    processing: Processing,
    period: (u64, f64),
    is_paused: fn(u64) -> bool,
    response_ms: fn(u64) -> u64,
) -> Outcome {
    simulate_uploads(processing, period, 0, is_paused, response_ms)
}

/// Simulates the same requests with a body, which the node has received after `upload_ms`. The response takes
/// `response_ms` from then on.
fn simulate_uploads(
    processing: Processing,
    (duration, requests_a_second): (u64, f64),
    upload_ms: u64,
    is_paused: fn(u64) -> bool,
    response_ms: fn(u64) -> u64,
) -> Outcome {
    let (began, node) = (sys::now(), NodeActivity::default());
    // The end of the upload of each request, the time of its response, and its monitor, which starts after the upload.
    let mut waiting: Vec<(u64, u64, Option<SilenceMonitor>)> = Vec::new();
    let (mut outcome, times) = (Outcome::default(), ResponseTimeHistogram::default());
    let (mut busy_until, mut check_ends) = (0, None);
    let mut end_of = |ms: u64, duration: u64| match processing {
        Processing::Parallel => ms + duration,
        Processing::Serial => {
            busy_until = busy_until.max(ms) + duration;
            busy_until
        }
    };
    for ms in (0..duration).step_by(usize::try_from(STEP).unwrap()) {
        let now = began + Duration::from_millis(ms);
        while (outcome.requests as f64) < ms as f64 / 1_000.0 * requests_a_second {
            if !node.is_suspect() {
                let received = ms + upload_ms;
                waiting.push((received, end_of(received, response_ms(outcome.requests)), None));
                node.counts.requests.fetch_add(1, Relaxed);
                outcome.last_request = ms;
            }
            outcome.requests += 1;
        }
        for (received, _, monitor) in &mut waiting {
            if monitor.is_none() && *received <= ms {
                *monitor = Some(SilenceMonitor::for_response(now, &node));
            }
        }
        outcome.suspected += if node.is_suspect() { STEP } else { 0 };
        if !is_paused(ms) {
            for (received, _, _) in waiting.extract_if(.., |(_, end, _)| *end <= ms) {
                node.note_response(began + Duration::from_millis(received), now);
                node.note_response_time(Duration::from_millis(ms - received));
            }
            if check_ends.take_if(|end| *end <= ms).is_some() {
                node.clear_suspicion();
                node.end_silence(now, true);
            }
        }
        waiting.retain_mut(|(received, _, monitor)| {
            let Some(monitor) = monitor else { return true };
            match monitor.check_node(now, &node, Some(MS), &times) {
                SilenceAction::Wait => true,
                SilenceAction::Suspect => {
                    node.suspect_silent();
                    check_ends.get_or_insert_with(|| end_of(ms, 2 * STEP));
                    true
                }
                SilenceAction::Repeat => {
                    outcome.retried += 1;
                    outcome.longest_wait = outcome.longest_wait.max(ms - *received);
                    node.silences().count_retry();
                    false
                }
            }
        });
    }
    outcome
}

fn never(_: u64) -> bool {
    false
}

fn one_in_20_takes_5_s(request: u64) -> u64 {
    if request % 20 == 7 { 5_000 } else { 20 }
}

fn one_in_20_takes_1_s(request: u64) -> u64 {
    if request % 20 == 7 { 1_000 } else { 10 }
}

fn begins_with_first_event(request: u64) -> u64 {
    request * 7 % 30 * 1_000 + 20
}

#[test]
fn slow_responses_and_short_pauses_cause_few_retries() {
    let paused = |ms| ms % 10_000 < 300;
    let run = |requests_a_second, is_paused, response_ms| {
        simulate(
            Processing::Parallel,
            (TEN_MINUTES, requests_a_second),
            is_paused,
            response_ms,
        )
    };
    let run_uploads = |requests_a_second, response_ms| {
        simulate_uploads(
            Processing::Parallel,
            (TEN_MINUTES, requests_a_second),
            30_000,
            never,
            response_ms,
        )
    };
    for (scenario, outcome) in [
        ("5 % of the responses take 5 s", run(50.0, never, one_in_20_takes_5_s)),
        (
            "5 % take 5 s, at 7 requests per second",
            run(7.0, never, one_in_20_takes_5_s),
        ),
        (
            "5 % take 5 s, at 1 request per second",
            run(1.0, never, one_in_20_takes_5_s),
        ),
        ("the node pauses for 300 ms every 10 s", run(50.0, paused, |_| 20)),
        ("the node pauses, at 5 requests per second", run(5.0, paused, |_| 20)),
        ("every response takes 30 s", run(2.0, never, |_| 30_000)),
        (
            "streams begin with their first event, after up to 29 s",
            run(2.0, never, begins_with_first_event),
        ),
        ("every upload takes 30 s", run_uploads(2.0, |_| 20)),
        (
            "every upload takes 30 s, and its response 2 s more",
            run_uploads(2.0, |_| 2_000),
        ),
        (
            "every upload takes 30 s, at 1 request every 5 s",
            run_uploads(0.2, |_| 20),
        ),
    ] {
        assert_eq!(outcome.retried, 0, "{scenario}: {outcome:?}");
        assert!(outcome.suspected < TEN_MINUTES / 1_000, "{scenario}: {outcome:?}");
    }
}

#[test]
fn few_requests_leave_a_busy_node_with_a_single_process() {
    let run = |requests_a_second, response_ms| {
        simulate(Processing::Serial, (TEN_MINUTES, requests_a_second), never, response_ms)
    };
    for (scenario, outcome) in [
        ("5 % of the responses take 1 s", run(8.0, one_in_20_takes_1_s)),
        ("5 % take 1 s, at 2 requests per second", run(2.0, one_in_20_takes_1_s)),
        ("5 % take 5 s", run(2.0, one_in_20_takes_5_s)),
        ("every response takes 450 ms", run(2.0, |_| 450)),
    ] {
        assert!(outcome.retried * 100 <= outcome.requests, "{scenario}: {outcome:?}");
    }
}

#[test]
fn every_request_leaves_a_frozen_node_within_a_second() {
    for (requests_a_second, retries_max) in [(7.0, 5), (700.0, 400)] {
        let is_frozen = |ms| ms >= 10_000;
        let outcome = simulate(Processing::Parallel, (20_000, requests_a_second), is_frozen, |_| 5);
        assert!((1..=retries_max).contains(&outcome.retried), "{outcome:?}");
        assert!(
            outcome.longest_wait < 700 && outcome.last_request < 10_700,
            "{outcome:?}"
        );
    }
}
