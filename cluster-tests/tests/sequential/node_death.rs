//! Tests that no idempotent request fails when a node is killed or freezes under load, with the default health checks,
//! and that the node is used again soon after it is back. Long uploads and streams must not look like a frozen node.
//!
//! These tests show that signals and sockets of the kernel act like those of the scenario `failing-nodes`, which has the
//! other cases.

use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::environment::is_soak;
use cluster_tests::front::Front;
use cluster_tests::load::{Load, LoadStatistics, Outcome, Plan, failures};
use cluster_tests::node::{NodeProcess, TestNode};
use cluster_tests::peer::Peer;
use cluster_tests::raw::{RawClient, get_once};
use cluster_tests::report;
use cluster_tests::settings::{Pool, Settings};
use cluster_tests::time_limit::{allowed, assert_at_most, assert_in_time};
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, pause_until, wait_for, wait_until};
use evenkeel::sys;
use serde_json::Value;

const REQUESTS_PER_SECOND: u32 = 500;
/// Time for which a node stays frozen after the peers have begun to avoid it.
const AVOIDED_FOR: Duration = Duration::from_secs(9);
/// Time after the freeze from which on no peer may send new requests to the node.
const AVOIDED_AFTER: Duration = Duration::from_secs(1);
/// Allowed deviation from the request rate.
const RATE_TOLERANCE: f64 = 0.02;
/// Number of successive responses from other nodes after which the killed node counts as unused: more than a second's
/// requests.
const REQUESTS_WITHOUT: usize = 600;

/// Returns the time of the first response of this node among the outcomes from index `from` on.
fn first_response_of(outcomes: &[Outcome], name: &str, from: usize) -> Option<Instant> {
    outcomes[from..]
        .iter()
        .find(|outcome| outcome.node() == Some(name))
        .map(|outcome| outcome.ended)
}

/// Returns the number of responses of this node among the outcomes from index `from` on.
fn count_responses(load: &Load, name: &str, from: usize) -> usize {
    load.inspect(|outcomes| {
        outcomes[from..]
            .iter()
            .filter(|outcome| outcome.node() == Some(name))
            .count()
    })
}

/// Returns the number of requests that a peer has sent to a node, from the response of its API about that node.
fn sent_requests(node: &Value) -> u64 {
    node["totals"]["requests"]
        .as_u64()
        .expect("the response contains the number of requests")
}

/// The time in which one of three nodes is frozen.
struct FrozenPeriod {
    began: Instant,
    ended: Instant,
    /// Time from the freeze until the node got no more new requests. It is at least [`AVOIDED_AFTER`].
    avoided_after: Duration,
}

impl FrozenPeriod {
    /// Waits until the node has got no new request for [`AVOIDED_FOR`], or gets one too late. Call this directly after
    /// the freeze. `count_requests` returns the number of requests that each peer has sent to the node so far.
    fn observe(count_requests: impl Fn() -> Vec<u64>) -> Self {
        let began = sys::now();
        pause_until(began + AVOIDED_AFTER);
        let mut counts = count_requests();
        let mut avoided_after = AVOIDED_AFTER;
        while began.elapsed() < avoided_after + AVOIDED_FOR && avoided_after <= allowed(AVOIDED_AFTER) {
            pause(Duration::from_millis(250));
            let latest = count_requests();
            if latest != counts {
                counts = latest;
                avoided_after = began.elapsed();
            }
        }
        Self {
            began,
            ended: sys::now(),
            avoided_after,
        }
    }

    /// Reports the results of the requests of this period. With `is_peer`, also asserts that none of them failed, that
    /// at most 1 % took over a second, and that the node got no late requests.
    fn check_requests(&self, load: &str, outcomes: Vec<Outcome>, is_peer: bool) {
        let is_in_period = |outcome: &Outcome| outcome.ended >= self.began && outcome.due < self.ended;
        let outcomes: Vec<Outcome> = outcomes.into_iter().filter(is_in_period).collect();
        let slow = outcomes
            .iter()
            .filter(|outcome| outcome.took() > Duration::from_secs(1))
            .count();
        let failed = failures(&outcomes, usize::MAX).len();
        let longest = outcomes.iter().map(Outcome::took).max().unwrap_or_default();
        report::line(&format!(
            "{load}: of {} while one of three nodes was frozen {slow} took over a second, {failed} failed, the longest \
                took {longest:.1?}; no new requests to the node after {:?}",
            outcomes.len(),
            self.avoided_after
        ));
        if is_peer {
            assert_eq!(failures(&outcomes, 10), [""; 0]);
            let slow_percent = 100.0 * slow as f64 / outcomes.len() as f64;
            assert_at_most("percent of requests over a second", slow_percent, 1.0);
            assert_in_time(
                "the last new request to the frozen node",
                self.avoided_after,
                AVOIDED_AFTER,
            );
        }
    }
}

#[test]
#[ignore = "system: creates load"]
fn timed_no_idempotent_request_fails_when_a_node_is_killed() {
    run_beside_others(|| {
        let names = ["a", "b", "c"];
        let mut nodes = names.map(NodeProcess::start);
        let pool = Pool::new("web").nodes(nodes.iter().map(NodeProcess::address));
        let front = Front::start(&Settings::default().serve("http", pool));
        let began_at = sys::now();
        let load = Load::start(&Plan::get(front.listener("web"), REQUESTS_PER_SECOND));
        wait_until("traffic at every node", || {
            load.inspect(|outcomes| {
                let responses = |name| outcomes.iter().filter(|outcome| outcome.node() == Some(name)).count();
                names.iter().all(|&name| responses(name) > 50)
            })
        });

        let mut resume_times = Vec::new();
        for (node, name) in nodes.iter_mut().zip(names) {
            let killed_at = sys::now();
            node.kill();
            let last_response = || {
                load.inspect(|outcomes| {
                    let at = outcomes.iter().rposition(|outcome| outcome.node() == Some(name))?;
                    (outcomes.len() - at > REQUESTS_WITHOUT).then(|| outcomes[at].sent)
                })
            };
            let (last, _) = wait_for("the killed node to be unused", WAIT_TIMEOUT, last_response);

            let count = load.count();
            node.restart();
            wait_for("a response of the restarted node", WAIT_TIMEOUT, || {
                get_once(node.address(), "/health")
            });
            let responded_at = sys::now();
            let (first, _) = wait_for("traffic at the restarted node", WAIT_TIMEOUT, || {
                load.inspect(|outcomes| first_response_of(outcomes, name, count))
            });
            let resumed_after = first.saturating_duration_since(responded_at);
            report::line(&format!(
                "killed {name}: its last response was to a request sent {:?} later; restarted: \
                    traffic {resumed_after:?} after its first response",
                last.saturating_duration_since(killed_at),
            ));
            resume_times.push(resumed_after);
        }
        // Measures the time before the clients stop, because they send nothing while they stop.
        let ran = began_at.elapsed();
        let outcomes = load.stop();

        let offered = LoadStatistics::of(&outcomes);
        let failed = failures(&outcomes, usize::MAX);
        report::figure("offered", offered);
        report::figure("failed", failed.len());
        let reconnects = outcomes.iter().filter(|outcome| outcome.reconnected).count();
        report::figure("client connections that were closed between two requests", reconnects);
        let slowest = outcomes.iter().map(Outcome::took).max().unwrap_or_default();
        report::figure("slowest response", format!("{slowest:?}"));

        let (rate, expected) = (
            f64::from(REQUESTS_PER_SECOND),
            f64::from(REQUESTS_PER_SECOND) * ran.as_secs_f64(),
        );
        assert_at_most(
            "deviation from the rate",
            (offered.rate() / rate - 1.0).abs(),
            RATE_TOLERANCE,
        );
        assert_at_most(
            "deviation from the number of requests",
            (offered.requests as f64 / expected - 1.0).abs(),
            RATE_TOLERANCE,
        );
        let Front::Evenkeel(peer) = &front else { return };
        let counted_requests = &peer.json("/api/health/detailed")["listeners"][0]["counts"]["requests_total"];
        assert_eq!(
            counted_requests.as_u64(),
            Some(outcomes.len() as u64),
            "each request was sent once"
        );
        assert_eq!(reconnects, 0, "the peer closes no client connection when a node dies");
        assert!(failed.is_empty(), "{}", failed[..failed.len().min(10)].join("\n"));
        for took in resume_times {
            assert_in_time("traffic at a restarted node", took, Duration::from_secs(1));
        }
    });
}

#[test]
#[ignore = "system: measures time"]
fn timed_requests_avoid_a_frozen_node_until_it_responds_again() {
    run_beside_others(|| {
        // The kernel of a frozen node still accepts connections, so TCP checks succeed.
        let (tcp_check, http_check) = ("{ type = 'tcp' }", "{ type = 'http', path = '/health' }");
        if !is_soak() {
            return expect_frozen_node_is_avoided(tcp_check, 200);
        }
        for check in [http_check, tcp_check] {
            for rate in [20, 200, 2_000] {
                expect_frozen_node_is_avoided(check, rate);
            }
        }
    });
}

fn expect_frozen_node_is_avoided(check: &str, requests_per_second: u32) {
    let nodes = ["a", "b", "c"].map(NodeProcess::start);
    let pool = Pool::new("web")
        .checked(check)
        .nodes(nodes.iter().map(NodeProcess::address));
    let front = Front::start(&Settings::default().serve("http", pool));
    let load = Load::start(&Plan::get(front.listener("web"), requests_per_second));
    wait_until("traffic at the node", || count_responses(&load, "a", 0) > 20);
    let count_requests = || match &front {
        Front::Evenkeel(peer) => vec![sent_requests(&peer.json("/api/v1/nodes/web-1"))],
        Front::Nginx(..) | Front::Haproxy(..) => Vec::new(),
    };
    nodes[0].freeze();
    let period = FrozenPeriod::observe(count_requests);
    nodes[0].thaw();
    let thawed_count = load.count();
    wait_until("traffic at the node again", || {
        count_responses(&load, "a", thawed_count) > 20
    });
    let load_name = format!("{requests_per_second} requests a second, {check}");
    period.check_requests(&load_name, load.stop(), front.is_peer());
}

#[test]
#[ignore = "system: measures time"]
fn timed_a_post_at_a_frozen_node_gets_504_at_the_response_timeout_and_is_sent_once() {
    run_beside_others(|| {
        const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
        let (node, backups) = (NodeProcess::start("node"), ["first", "second"].map(TestNode::start));
        let mut pool = Pool::new("web")
            .line("response_timeout = \"3s\"")
            .nodes([node.address()]);
        for backup in &backups {
            pool = pool.node(&backup.address().to_string(), &["backup = true"]);
        }
        let peer = Peer::start(&Settings::default().serve("http", pool));
        let mut client = RawClient::connect(peer.listener("web"));
        assert_eq!(client.get("/").field("node"), Some("node"));

        client.set_timeout(WAIT_TIMEOUT);
        node.freeze();
        let sent_at = sys::now();
        let response = client.request("POST /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\n\r\nhello");
        let took = sent_at.elapsed();
        report::figure(
            "time until a POST at a frozen node got its response",
            format!("{took:?}"),
        );
        assert_eq!(response.map(|response| response.status), Ok(504));
        assert!(took >= RESPONSE_TIMEOUT, "{took:?}");
        assert_in_time("delay of the 504", took - RESPONSE_TIMEOUT, Duration::from_secs(1));

        let sent = ["web-1", "web-2", "web-3"].map(|id| sent_requests(&peer.json(&format!("/api/v1/nodes/{id}"))));
        assert_eq!(sent, [2, 0, 0], "the GET and the POST, each once");
        assert!(
            backups
                .iter()
                .all(|backup| backup.inspect(|seen| seen.requests_total) == 0)
        );
        node.thaw();
        wait_until("the POST at the resumed node", || {
            node.seen()
                .requests
                .iter()
                .filter(|request| request.line.starts_with("POST "))
                .count()
                == 1
        });
    });
}

#[test]
#[ignore = "system: measures time"]
fn long_uploads_and_streams_raise_no_suspicion() {
    run_beside_others(|| {
        let nodes = ["a", "b", "c"].map(NodeProcess::start);
        let pool = Pool::new("web").line("strategy = \"round_robin\"").line("buffer = 0");
        let pool = pool.nodes(nodes.iter().map(NodeProcess::address));
        let peer = Peer::start(&Settings::default().serve("http", pool));
        let listener = peer.listener("web");
        // The peer has to know that responses usually take far less than a second.
        for _ in 0..9 {
            assert_eq!(RawClient::connect(listener).get("/").status, 200);
        }
        let upload = || {
            let mut client = RawClient::connect(listener);
            client
                .send("PUT /digest HTTP/1.1\r\nHost: test\r\nContent-Length: 30\r\n\r\n")
                .expect("a connection");
            for _ in 0..30 {
                pause(Duration::from_millis(100));
                client.send("x").expect("the peer reads the body");
            }
            client.read_response("PUT").expect("a response").status
        };
        // The node needs at least 3 s for this body.
        let stream = || RawClient::connect(listener).get("/slow/10000000").status;
        thread::scope(|scope| {
            let uploads: Vec<_> = (0..6).map(|_| scope.spawn(upload)).collect();
            let streams: Vec<_> = (0..6).map(|_| scope.spawn(stream)).collect();
            for client in uploads.into_iter().chain(streams) {
                assert_eq!(client.join().expect("a client thread does not panic"), 200);
            }
        });
        // A suspected node gets a check that needs a response, because the check of the pool only connects.
        let requests = nodes.iter().flat_map(|node| node.seen().requests);
        assert_eq!(
            requests.filter(|request| request.line.starts_with("OPTIONS ")).count(),
            0
        );
        assert_eq!(peer.json("/api/v1/pools/web")["retries_total"], 0);
    });
}
