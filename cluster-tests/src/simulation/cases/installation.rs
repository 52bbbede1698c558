//! The running cluster of a case, with its nodes, its clients and the receiver of its alerts.

use std::fs;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use evenkeel::model::Verdict;
use serde_json::Value;

use super::pages::Pages;
use super::visitors::Visitors;
use super::{CaseContext, SECOND};
use crate::simulation::node_server::NodeCapacity;
use crate::simulation::nodes::{self, NodeCondition};
use crate::simulation::peers::Peers;
use crate::simulation::random_time;
use crate::simulation::setup::{HTTP_PORT, Setup, peer_number};
use crate::simulation::trace::Trace;

/// The number of nodes, of which a case uses those that it needs.
const NODES: usize = 10;
/// The node that receives the notifications.
pub(super) const RECEIVER: usize = NODES - 1;
/// Length of a step, and so the time that a packet needs: with the preset `lan`, and with `wan`.
const STEP: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(10));
/// Pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for a new cluster to be ready, for an election, and for a response of the API.
const READY_WITHIN: Duration = Duration::from_secs(15);

/// Returns the setup of peers whose listener serves the pool `web`, which has these nodes and these further keys.
pub(super) fn one_pool(peers: usize, numbers: Range<usize>, pool_keys: &str) -> Setup {
    let node = |node| format!("{{ id = '{}', address = '{}' }}", nodes::id(node), nodes::address(node));
    let nodes = numbers.map(node).collect::<Vec<_>>().join(", ");
    Setup {
        peers,
        common: format!("[[pool]]\nname = 'web'\nnode = [{nodes}]\n{pool_keys}\n"),
        serving: http_listener() + "pool = 'web'\n",
        ..Setup::default()
    }
}

pub(super) fn http_listener() -> String {
    format!("[[listener]]\nname = 'http'\nlisten = '0.0.0.0:{HTTP_PORT}'\n")
}

/// Returns the section of the webhook `ops`.
pub(super) fn webhook() -> String {
    format!(
        "[[webhook]]\nname = 'ops'\nurl = 'http://{}/'\n",
        nodes::address(RECEIVER)
    )
}

/// A message that the receiver has got.
#[derive(Clone, Debug)]
pub(super) struct ReceivedNotification {
    pub(super) at: Duration,
    pub(super) json: Value,
}

pub(super) struct Installation<'t> {
    pub(super) peers: Peers,
    pub(super) pages: Arc<Pages>,
    pub(super) visitors: Visitors,
    trace: &'t mut Trace,
}

impl<'t> Installation<'t> {
    /// Starts the peers, and waits until each has a leader and can use all nodes. That ends at another moment of their
    /// timers for each seed.
    pub(super) fn start(setup: Setup, context: &'t mut CaseContext<'_>) -> Self {
        let peers = Peers::new(setup, NODES, &mut context.rng);
        let pages = Arc::new(Pages::new(peers.now()));
        // Requests that hang must not keep health checks waiting.
        let capacity = NodeCapacity {
            workers: 10_000,
            ..NodeCapacity::default()
        };
        peers.nodes().deploy(Arc::<Pages>::clone(&pages), |_| capacity);

        let mut installation = Self {
            peers,
            pages,
            visitors: Visitors::default(),
            trace: context.trace,
        };
        for peer in 0..installation.peers.count() {
            installation.create_web_root(peer);
            installation.peers.start(peer);
        }
        installation.wait_until_ready();
        installation.run_for(random_time(&mut context.rng, (0, 1_000)));
        installation
    }

    /// Returns the virtual time since the start of the cluster.
    pub(super) fn now(&self) -> Duration {
        self.peers.elapsed()
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.step();
        }
    }

    fn step(&mut self) {
        self.peers
            .step_by(if self.peers.setup.is_wan { STEP.1 } else { STEP.0 });
        self.visitors.step(&self.peers.clients, self.peers.elapsed());
    }

    /// Runs the cluster until the function `find` returns something. Panics if that takes longer than `limit`.
    #[track_caller]
    pub(super) fn wait_for<T>(&mut self, what: &str, limit: Duration, find: impl Fn(&mut Self) -> Option<T>) -> T {
        let began = self.now();
        loop {
            if let Some(found) = find(self) {
                self.record(&format!("{what}, after {} ms", (self.now() - began).as_millis()));
                return found;
            }
            let left = (began + limit).saturating_sub(self.now());
            assert!(
                !left.is_zero(),
                "waited {limit:?} in vain for {what}\n{}",
                self.describe()
            );
            self.run_for(left.min(POLL_INTERVAL));
        }
    }

    #[track_caller]
    pub(super) fn wait_until(&mut self, what: &str, limit: Duration, holds: impl Fn(&mut Self) -> bool) {
        self.wait_for(what, limit, |installation| holds(installation).then_some(()));
    }

    /// Waits until each running peer accepts connections, has a leader, and can use all nodes.
    #[track_caller]
    pub(super) fn wait_until_ready(&mut self) {
        self.wait_until("ready peers", READY_WITHIN, |installation| {
            let peers = &installation.peers;
            peers.running().filter_map(|peer| peers.process(peer)).all(|process| {
                let context = &process.parts.context;
                let view = context.view.load();
                let mut nodes = view.pools().flat_map(|pool| &pool.nodes);
                context.readiness.check().is_ok()
                    && context.state.load().election.committed.is_some()
                    && nodes
                        .all(|node| node.state.verdict == Verdict::Up && node.is_usable() && !node.live.lacks_trunk())
            })
        });
        self.wait_for_leader();
    }

    /// Returns the leader, once it runs and all running peers name it.
    #[track_caller]
    pub(super) fn wait_for_leader(&mut self) -> usize {
        self.wait_for("a leader", READY_WITHIN, |installation| {
            let peers = &installation.peers;
            let leader_at = |peer| peer_number(peers.process(peer)?.parts.context.state.load().leader()?);
            peers
                .running()
                .find(|leader| peers.running().all(|peer| leader_at(peer) == Some(*leader)))
        })
    }

    /// Adds an event to the trace.
    pub(super) fn record(&mut self, event: &str) {
        self.trace.event(self.peers.elapsed(), &event);
    }

    /// Adds a client that sends this number of requests a second to a peer.
    pub(super) fn add_visitor(&mut self, peer: usize, url: &str, rate: f64) {
        self.visitors.add(peer, url, SECOND.div_f64(rate), self.now());
    }

    /// Sends one request, and does not wait for its response.
    pub(super) fn visit(&mut self, peer: usize, url: &str) {
        self.visitors.send(&self.peers.clients, peer, url, self.peers.elapsed());
    }

    /// Ends all clients, and waits for the ends of their requests.
    #[track_caller]
    pub(super) fn finish_visits(&mut self, limit: Duration) {
        self.visitors.stop();
        self.wait_until("all responses", limit, |installation| {
            !installation.visitors.is_waiting()
        });
    }

    pub(super) fn set_node(&self, node: usize, condition: NodeCondition) {
        self.peers.nodes().set(node, condition);
    }

    pub(super) fn create_web_root(&self, peer: usize) {
        let folder = self.peers.machine(peer).web_root();
        fs::create_dir(&folder).expect("can create a folder");
        fs::write(folder.join("index.html"), "Welcome").expect("can write a file");
    }

    pub(super) fn remove_web_root(&self, peer: usize) {
        fs::remove_dir_all(self.peers.machine(peer).web_root()).expect("the folder exists");
    }

    /// Sends a request to the API of a peer, and returns the status and the body of its response.
    #[track_caller]
    pub(super) fn call(&mut self, peer: usize, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let mut pending = self
            .peers
            .process(peer)
            .expect("the peer runs")
            .call(method, path, body);
        let deadline = self.now() + READY_WITHIN;
        loop {
            if let Ok(response) = pending.try_recv() {
                return response;
            }
            assert!(self.now() < deadline, "{method} {path} gets no response");
            self.step();
        }
    }

    /// Sends a request that has to succeed, and returns the body of its response.
    #[track_caller]
    pub(super) fn succeed(&mut self, peer: usize, method: &str, path: &str, body: &Value) -> Value {
        let (status, response) = self.call(peer, method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {status} {response}");
        response
    }

    #[track_caller]
    pub(super) fn get(&mut self, peer: usize, path: &str) -> Value {
        self.succeed(peer, "GET", path, &Value::Null)
    }

    /// Returns the items of a list of the API.
    #[track_caller]
    pub(super) fn list(&mut self, peer: usize, path: &str) -> Vec<Value> {
        self.get(peer, path)["items"].as_array().expect("it is a list").clone()
    }

    #[track_caller]
    pub(super) fn get_node(&mut self, peer: usize, node: usize) -> Value {
        self.get(peer, &format!("/api/v1/nodes/{}", nodes::id(node)))
    }

    /// Returns the report that `evenkeel health` prints, for each running peer.
    pub(super) fn health_reports(&mut self) -> Vec<(usize, Value)> {
        let running: Vec<usize> = self.peers.running().collect();
        let report = |peer| (peer, self.call(peer, "GET", "/api/health", &Value::Null).1);
        running.into_iter().map(report).collect()
    }

    pub(super) fn is_healthy(&mut self) -> bool {
        let reports = self.health_reports();
        reports.iter().all(|(_, report)| report["status"] == "healthy")
    }

    /// Returns true if no running peer is healthy, and the report of each contains this text.
    pub(super) fn do_all_report(&mut self, text: &str) -> bool {
        let names_it = |report: &Value| report["status"] != "healthy" && report.to_string().contains(text);
        self.health_reports().iter().all(|(_, report)| names_it(report))
    }

    /// Returns what the receiver has got. A leader that dies before it records a notification leaves the next one to
    /// send it again. Such a repetition has the same id, and is left out.
    pub(super) fn notifications(&self) -> Vec<ReceivedNotification> {
        let mut received: Vec<ReceivedNotification> = Vec::new();
        for request in self.pages.requests_since(RECEIVER, Duration::ZERO) {
            let json: Value = serde_json::from_slice(&request.body).expect("a notification is JSON");
            if received.iter().all(|earlier| earlier.json["id"] != json["id"]) {
                received.push(ReceivedNotification { at: request.at, json });
            }
        }
        received
    }

    /// Returns the problems of each running peer, and all notifications.
    pub(super) fn describe(&mut self) -> String {
        let mut text = format!("at {} ms:", self.now().as_millis());
        for (peer, report) in self.health_reports() {
            text += &format!("\np{peer:02} is {}", report["status"]);
            let lists = [&report["reasons"], &report["other_problems"]];
            for problem in lists.into_iter().filter_map(Value::as_array).flatten().take(5) {
                text += &format!("\n  {}: {}", problem["code"], problem["message"]);
            }
        }
        for ReceivedNotification { at, json } in self.notifications().iter().take(10) {
            text += &format!("\nat {} ms, {}: {}", at.as_millis(), json["id"], json["text"]);
        }
        text
    }
}

impl Drop for Installation<'_> {
    fn drop(&mut self) {
        self.record(&format!("packets {:#018x}", self.peers.trace()));
        if !std::thread::panicking() {
            assert_eq!(self.peers.restarted_part(), None);
        }
    }
}
