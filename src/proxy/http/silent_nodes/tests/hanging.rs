//! Simulates a pool of three nodes in which one may hang: it responds to no request, but passes its health check.

use super::*;

const NODES: usize = 3;
/// Time that a health check takes, in ms.
const HEALTH_CHECK: u64 = 10;
/// Interval at which a peer looks which nodes hang, in ms.
const LOOK: u64 = 500;
/// Period in which the first node hangs, in ms.
const HANGS: std::ops::Range<u64> = 10_000..20_000;

/// A request at one node.
#[derive(Clone, Copy)]
struct Attempt {
    node: usize,
    /// Time at which the node has received the whole request, in ms.
    received: u64,
    request: u64,
    /// Number of earlier attempts.
    number: u64,
}

struct Scenario {
    requests_per_second: f64,
    duration: u64,
    upload_ms: u64,
    /// Returns whether a node does nothing at this time.
    is_paused: fn(usize, u64) -> bool,
    /// Returns the duration of the response; `None`: there is no response.
    response_ms: fn(&Attempt) -> Option<u64>,
}

impl Scenario {
    /// Returns ten minutes of requests without a body to nodes that never pause.
    fn new(requests_per_second: f64, response_ms: fn(&Attempt) -> Option<u64>) -> Self {
        Self {
            requests_per_second,
            duration: TEN_MINUTES,
            upload_ms: 0,
            is_paused: |_, _| false,
            response_ms,
        }
    }
}

struct OpenAttempt {
    attempt: Attempt,
    /// Time of the response.
    ends: u64,
    /// Monitors the node from the end of the upload on.
    monitor: Option<SilenceMonitor>,
}

struct OpenRequest {
    began: u64,
    /// The attempts at nodes that still have the request. The last one is not hedged.
    attempts: Vec<OpenAttempt>,
}

#[derive(Debug, Default)]
struct PoolOutcome {
    requests: u64,
    /// Number of requests that were sent to a second node.
    retried: u64,
    /// Number of copies that hanging nodes got.
    copied: u64,
    /// Time for which a node counted as hanging, in ms.
    hanging: u64,
    /// Time of the last response of a copy, after which the node no longer hung.
    recovered: u64,
    /// Time of the last new request to the first node in [`HANGS`].
    last_request: u64,
    /// Number of requests that began in [`HANGS`], and how many of them took longer than a second.
    in_hang: u64,
    slow_in_hang: u64,
}

struct PoolSimulation {
    scenario: Scenario,
    start: Instant,
    nodes: [NodeActivity; NODES],
    times: ResponseTimeHistogram,
    requests: Vec<OpenRequest>,
    /// Times at which the health checks of suspected nodes end.
    checks: [Option<u64>; NODES],
    /// Copies at hanging nodes, with the times of their responses.
    copies: Vec<(Attempt, u64)>,
    has_hanging_nodes: bool,
    outcome: PoolOutcome,
}

/// Returns a random number that depends only on `seed`.
fn random(seed: u64) -> u64 {
    let mut bits = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}

/// Returns a random number from 0 to 1, exclusive, that depends only on `seed`.
fn fraction(seed: u64) -> f64 {
    (random(seed) >> 11) as f64 / (1_u64 << 53) as f64
}

impl PoolSimulation {
    fn run(scenario: Scenario) -> PoolOutcome {
        let duration = scenario.duration;
        let mut simulation = Self {
            scenario,
            start: sys::now(),
            nodes: std::array::from_fn(|_| NodeActivity::default()),
            times: ResponseTimeHistogram::default(),
            requests: Vec::new(),
            checks: [None; NODES],
            copies: Vec::new(),
            has_hanging_nodes: false,
            outcome: PoolOutcome::default(),
        };
        for ms in (0..duration).step_by(usize::try_from(STEP).unwrap()) {
            simulation.look_for_hanging_nodes(ms);
            simulation.send_new_requests(ms);
            simulation.end_copies(ms);
            simulation.end_requests(ms);
            simulation.end_health_checks(ms);
            simulation.monitor_nodes(ms);
        }
        let requests = std::mem::take(&mut simulation.requests);
        requests
            .iter()
            .for_each(|request| simulation.count_wait(request.began, duration));
        simulation.outcome
    }

    fn time(&self, ms: u64) -> Instant {
        self.start + Duration::from_millis(ms)
    }

    fn look_for_hanging_nodes(&mut self, ms: u64) {
        if ms.is_multiple_of(LOOK) {
            self.has_hanging_nodes = self.nodes.iter().any(NodeActivity::is_hanging);
        }
        self.outcome.hanging += if self.nodes.iter().any(NodeActivity::is_hanging) {
            STEP
        } else {
            0
        };
    }

    fn send_new_requests(&mut self, ms: u64) {
        let now = self.time(ms);
        loop {
            let request = self.outcome.requests;
            let due = (request as f64 + fraction(request * 16 + 9)) / self.scenario.requests_per_second * 1_000.0;
            if due > ms as f64 {
                return;
            }
            self.outcome.requests += 1;
            let received = ms + self.scenario.upload_ms;
            // If all nodes are avoided, any of them gets the request.
            let node = self.pick_node(&[], random(request * 16 + 8)).unwrap_or(0);
            let first = self.send(
                Attempt {
                    node,
                    received,
                    request,
                    number: 0,
                },
                ms,
            );
            self.requests.push(OpenRequest {
                began: ms,
                attempts: vec![first],
            });
            for (node, live) in self.nodes.iter().enumerate().filter(|_| self.has_hanging_nodes) {
                if live.claim_probe(now) {
                    self.outcome.copied += 1;
                    let copy = Attempt {
                        node,
                        received: ms,
                        request,
                        number: 7,
                    };
                    let response = (self.scenario.response_ms)(&copy).filter(|duration| *duration < 5_000);
                    self.copies.extend(response.map(|duration| (copy, ms + duration)));
                }
            }
        }
    }

    /// Picks a random node that is not avoided.
    fn pick_node(&self, attempted: &[usize], random: u64) -> Option<usize> {
        let is_healthy = |node: &usize| !self.nodes[*node].is_avoided() && !attempted.contains(node);
        let healthy: Vec<usize> = (0..NODES).filter(is_healthy).collect();
        let index = random.checked_rem(u64::try_from(healthy.len()).unwrap())?;
        healthy.get(usize::try_from(index).unwrap()).copied()
    }

    fn send(&mut self, attempt: Attempt, ms: u64) -> OpenAttempt {
        self.nodes[attempt.node].counts.requests.fetch_add(1, Relaxed);
        if attempt.node == 0 && HANGS.contains(&ms) {
            self.outcome.last_request = ms;
        }
        let ends = (self.scenario.response_ms)(&attempt).map_or(u64::MAX, |duration| attempt.received + duration);
        OpenAttempt {
            attempt,
            ends,
            monitor: None,
        }
    }

    fn end_copies(&mut self, ms: u64) {
        for (copy, _) in self.copies.extract_if(.., |(_, ends)| *ends <= ms) {
            let (sent_at, now) = (
                self.start + Duration::from_millis(copy.received),
                self.start + Duration::from_millis(ms),
            );
            self.nodes[copy.node].note_response_time(now - sent_at);
            self.nodes[copy.node].note_response(sent_at, now);
            self.outcome.recovered = ms;
        }
    }

    fn end_requests(&mut self, ms: u64) {
        let now = self.time(ms);
        let is_paused = self.scenario.is_paused;
        let has_ended = |open: &OpenAttempt| open.ends <= ms && !is_paused(open.attempt.node, ms);
        let ended: Vec<OpenRequest> = self
            .requests
            .extract_if(.., |request| request.attempts.iter().any(has_ended))
            .collect();
        for request in ended {
            let Some(first) = request.attempts.iter().position(has_ended) else {
                continue;
            };
            let (last, hedged) = request.attempts.split_last().expect("an attempt");
            if first == hedged.len() {
                for open in hedged {
                    self.nodes[open.attempt.node].record_faster_node(self.time(open.attempt.received), now);
                }
            }
            let Attempt { node, received, .. } = hedged.get(first).unwrap_or(last).attempt;
            let duration = Duration::from_millis(ms - received);
            self.nodes[node].note_response_time(duration);
            self.nodes[node].note_response(self.time(received), now);
            self.times.note(duration);
            self.count_wait(request.began, ms);
        }
    }

    fn count_wait(&mut self, began: u64, ended: u64) {
        if HANGS.contains(&began) {
            self.outcome.in_hang += 1;
            self.outcome.slow_in_hang += u64::from(ended - began > 1_000);
        }
    }

    fn end_health_checks(&mut self, ms: u64) {
        let now = self.time(ms);
        for (number, node) in self
            .nodes
            .iter()
            .enumerate()
            .filter(|(number, _)| !(self.scenario.is_paused)(*number, ms))
        {
            if self.checks[number].take_if(|end| *end <= ms).is_some() {
                node.clear_suspicion();
                node.end_silence(now, true);
            }
        }
    }

    fn monitor_nodes(&mut self, ms: u64) {
        let now = self.time(ms);
        for index in 0..self.requests.len() {
            let Some(open) = self.requests[index]
                .attempts
                .last_mut()
                .filter(|open| open.attempt.received <= ms)
            else {
                continue;
            };
            let Attempt {
                node: number,
                request,
                received,
                ..
            } = open.attempt;
            let (node, since) = (&self.nodes[number], self.start + Duration::from_millis(received));
            let monitor = open
                .monitor
                .get_or_insert_with(|| SilenceMonitor::for_response(since, node));
            if now < monitor.next_check() {
                continue;
            }
            match monitor.check_node(now, node, Some(MS), &self.times) {
                SilenceAction::Wait => {}
                SilenceAction::Suspect => {
                    node.suspect_silent();
                    self.checks[number].get_or_insert(ms + HEALTH_CHECK);
                }
                SilenceAction::Repeat => self.retry(index, request, ms),
            }
        }
    }

    /// Sends a request to another node, if the retry budget and the default of `retries` allow that.
    fn retry(&mut self, index: usize, request: u64, ms: u64) {
        let attempted: Vec<usize> = self.requests[index]
            .attempts
            .iter()
            .map(|open| open.attempt.node)
            .collect();
        let retrying = self
            .requests
            .iter()
            .filter(|request| request.attempts.len() > 1)
            .count();
        if attempted.len() > 2 || retrying >= self.requests.len() / 5 + 3 {
            return;
        }
        let Some(node) = self.pick_node(&attempted, random(request * 16 + 10)) else {
            return;
        };
        if let Some(OpenAttempt {
            attempt,
            monitor: Some(monitor),
            ..
        }) = self.requests[index].attempts.last()
        {
            monitor.record_retry(self.time(ms), &self.nodes[attempt.node]);
        }
        self.outcome.retried += 1;
        let number = u64::try_from(attempted.len()).unwrap();
        let next = self.send(
            Attempt {
                node,
                received: ms,
                request,
                number,
            },
            ms,
        );
        self.requests[index].attempts.push(next);
    }
}

fn is_slow(attempt: &Attempt, share: f64) -> bool {
    fraction(attempt.request * 16 + attempt.number) < share
}

/// Returns the response time if the first node hangs, and this share of the other responses takes 5 s.
fn response_while_node_hangs(attempt: &Attempt, slow_share: f64) -> Option<u64> {
    let is_hanging = attempt.node == 0 && HANGS.contains(&attempt.received);
    (!is_hanging).then_some(if is_slow(attempt, slow_share) { 5_000 } else { 20 })
}

#[test]
fn requests_leave_a_hanging_node_that_passes_its_health_check() {
    // The last new request to the node, and the greatest share of requests that take longer than a second.
    for (scenario, last_request_max, slow_percent_max) in [
        (Scenario::new(20.0, |of| response_while_node_hangs(of, 0.0)), 1_000, 1),
        (Scenario::new(20.0, |of| response_while_node_hangs(of, 0.05)), 1_500, 7),
        (Scenario::new(2_000.0, |of| response_while_node_hangs(of, 0.0)), 700, 0),
        (Scenario::new(2_000.0, |of| response_while_node_hangs(of, 0.05)), 700, 6),
    ] {
        let requests_per_second = scenario.requests_per_second;
        let outcome = PoolSimulation::run(Scenario {
            duration: 24_000,
            ..scenario
        });
        let case = format!("{requests_per_second} requests per second: {outcome:?}");
        assert!(
            (HANGS.start..HANGS.start + last_request_max).contains(&outcome.last_request),
            "{case}"
        );
        assert!(
            outcome.slow_in_hang * 100 <= outcome.in_hang * slow_percent_max,
            "{case}"
        );
        assert!((1..=6).contains(&outcome.copied), "{case}");
        assert!((HANGS.end..HANGS.end + 2_500).contains(&outcome.recovered), "{case}");
    }
}

#[test]
fn slow_requests_do_not_make_a_node_look_hanging() {
    fn some_slow(attempt: &Attempt) -> Option<u64> {
        Some(if is_slow(attempt, 0.05) { 5_000 } else { 20 })
    }
    // These take as long at every node.
    fn reports(attempt: &Attempt) -> Option<u64> {
        Some(if random(attempt.request).is_multiple_of(10) {
            60_000
        } else {
            20
        })
    }
    for (name, scenario) in [
        ("5 % take 5 s", Scenario::new(50.0, some_slow)),
        ("5 % take 5 s, at 7 requests per second", Scenario::new(7.0, some_slow)),
        ("5 % take 5 s, at 1 request per second", Scenario::new(1.0, some_slow)),
        (
            "nodes pause for 300 ms every 10 s",
            Scenario {
                is_paused: |node, ms| (ms + [0, 3_000, 6_000][node]) % 10_000 < 300,
                ..Scenario::new(50.0, |_| Some(20))
            },
        ),
        ("every response takes 30 s", Scenario::new(2.0, |_| Some(30_000))),
        (
            "streams begin with their first event",
            Scenario::new(2.0, |of| Some(of.request * 7 % 30 * 1_000 + 20)),
        ),
        (
            "every upload takes 30 s, and its response 2 s more",
            Scenario {
                upload_ms: 30_000,
                ..Scenario::new(2.0, |_| Some(2_000))
            },
        ),
        (
            "half of the requests are long polls",
            Scenario::new(3.0, |of| {
                Some(if random(of.request).is_multiple_of(2) {
                    30_000
                } else {
                    20
                })
            }),
        ),
        ("10 % are reports that take a minute", Scenario::new(1.0, reports)),
        (
            "10 % are reports, at 20 requests per second",
            Scenario::new(20.0, reports),
        ),
        (
            "there are only reports for 4 s of each minute",
            Scenario::new(3.0, |of| Some(if of.request % 180 < 12 { 60_000 } else { 20 })),
        ),
    ] {
        let outcome = PoolSimulation::run(scenario);
        assert_eq!((outcome.hanging, outcome.copied), (0, 0), "{name}: {outcome:?}");
        assert!(outcome.retried * 100 < outcome.requests, "{name}: {outcome:?}");
    }
}
