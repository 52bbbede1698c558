//! The scenarios with requests. Clients send them to the real workers of the peers, and the nodes carry them out.
//!
//! This file has the cluster, and `orders.rs` the rules for each request that hold whatever fails. `random_faults.rs`
//! and `promises.rs` are the scenarios.

mod orders;
pub(super) mod promises;
pub(super) mod random_faults;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use evenkeel::model::Verdict;
use evenkeel::sys::Rng;
use tokio::sync::oneshot;

use self::orders::{EndedOrder, Order, OrderLedger, TargetPool};
use super::Violation;
use super::clients::ClientOutcome;
use super::node_server::{HEALTH_PATH, NodeCapacity};
use super::nodes;
use super::peers::Peers;
use super::setup::{HTTP_PORT, Setup, listener_address, peer_address, peer_id};
use super::trace::Trace;

/// Length of a step, and so the time that a packet needs.
const TRAFFIC_STEP: Duration = Duration::from_millis(1);
const REQUESTS_PER_SECOND: usize = 200;
/// The port of the listener that relays connections to the pool `web`.
const TCP_PORT: u16 = 81;

const WEB_NODES: Range<usize> = 0..4;
/// The nodes of a private region, whose only peer is the last one.
const HOME_NODES: Range<usize> = 4..6;
/// The only node of its pool, which takes one request at a time.
const SINGLE_NODE: usize = 6;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// Time limit for a new cluster to be ready for all requests.
const READY_WITHIN: Duration = Duration::from_secs(5);

/// A running cluster with its clients.
struct TrafficCluster<'t> {
    peers: Peers,
    ledger: Arc<OrderLedger>,
    pending: Vec<(usize, oneshot::Receiver<ClientOutcome>)>,
    /// The requests that have ended, until the scenario takes them.
    ended: Vec<EndedOrder>,
    rng: Rng,
    trace: &'t mut Trace,
}

impl<'t> TrafficCluster<'t> {
    /// Starts the peers, and waits until each can use all nodes.
    fn start(count: usize, rng: &mut Rng, trace: &'t mut Trace) -> Result<Self, Violation> {
        let mut peers = Peers::new(setup(count), SINGLE_NODE + 1, rng);
        let ledger = Arc::new(OrderLedger::new(peer_address(count - 1).ip(), peers.now()));
        peers.nodes().deploy(Arc::<OrderLedger>::clone(&ledger), capacity_of);
        for peer in 0..count {
            peers.start(peer);
        }

        let mut cluster = Self {
            peers,
            ledger,
            pending: Vec::new(),
            ended: Vec::new(),
            rng: Rng::from_seed(rng.bits()),
            trace,
        };
        cluster.wait_for("the peers to be ready", READY_WITHIN, Self::is_ready)?;
        Ok(cluster)
    }

    /// Returns true if each peer accepts connections, has a leader, and can use all nodes.
    fn is_ready(&self) -> bool {
        (0..self.peers.count()).all(|peer| {
            let Some(process) = self.peers.responsive(peer) else {
                return false;
            };
            let context = &process.parts.context;
            let view = context.view.load();
            let mut nodes = view.pools().flat_map(|pool| &pool.nodes);
            context.readiness.check().is_ok()
                && context.state.load().leader().is_some()
                && nodes.all(|node| node.state.verdict == Verdict::Up && node.is_usable() && !node.live.lacks_trunk())
        })
    }

    /// Sends a request to a peer, and returns its number.
    fn send(&mut self, peer: usize, order: Order) -> usize {
        let to = listener_address(peer, if order.is_relayed { TCP_PORT } else { HTTP_PORT });
        let how = order.connection;
        let (number, request) = self.ledger.open(order, peer, self.peers.elapsed());
        self.pending.push((number, self.peers.clients.send(to, how, request)));
        number
    }

    /// Returns true as often as clients send a request, if it is called in each step.
    fn is_request_due(&mut self) -> bool {
        self.rng.below(1_000) < REQUESTS_PER_SECOND
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.peers.step_by(TRAFFIC_STEP);
        self.pending.retain_mut(|(number, outcome)| {
            let Ok(outcome) = outcome.try_recv() else { return true };
            self.ended.push(self.ledger.close(*number, outcome));
            false
        });

        match self.ledger.take_flaw() {
            Some(flaw) => Err(self.violation(&flaw)),
            None => Ok(()),
        }
    }

    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.peers.elapsed() + time;
        while self.peers.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Runs the cluster until a condition holds, and returns how long that took.
    fn wait_for(&mut self, what: &str, limit: Duration, holds: impl Fn(&Self) -> bool) -> Result<Duration, Violation> {
        let began = self.peers.elapsed();
        while !holds(self) {
            if self.peers.elapsed() >= began + limit {
                return Err(self.violation(&format!("waited {} ms in vain for {what}", limit.as_millis())));
            }
            self.step()?;
        }
        Ok(self.peers.elapsed() - began)
    }

    /// Fails if a part was restarted, or if a peer still counts a request although all have ended.
    fn check_that_nothing_is_left(&mut self) -> Result<(), Violation> {
        if let Some(part) = self.peers.restarted_part() {
            return Err(Violation(part));
        }

        // A relayed connection counts until its client closes it.
        self.peers.clients.close_unused_connections();
        let is_idle = |cluster: &Self| {
            cluster
                .peers
                .running()
                .filter_map(|peer| cluster.peers.process(peer))
                .all(|process| {
                    let view = process.parts.context.view.load();
                    view.pools().all(|pool| {
                        pool.live.in_flight() == 0 && pool.nodes.iter().all(|node| node.live.in_flight() == 0)
                    })
                })
        };
        self.wait_for("the peers to count no request", Duration::from_secs(1), is_idle)
            .map(drop)
    }

    fn violation(&self, flaw: &str) -> Violation {
        Violation(format!("at {} ms, {flaw}", self.peers.elapsed().as_millis()))
    }
}

fn capacity_of(node: usize) -> NodeCapacity {
    // One node is slower than the others, so that picks matter.
    if node == WEB_NODES.start {
        NodeCapacity {
            workers: 8,
            request_ms: (20, 60),
        }
    } else {
        NodeCapacity::default()
    }
}

fn setup(peers: usize) -> Setup {
    let pool = |pool: TargetPool, numbers: Range<usize>, pool_keys: &str, node_keys: &str| {
        let (name, host) = (pool.name(), pool.host());
        let node = |node| {
            format!(
                r#"{{ id = "{}", address = "{}", {node_keys} }}"#,
                nodes::id(node),
                nodes::address(node)
            )
        };
        let nodes = numbers.map(node).collect::<Vec<_>>().join(", ");
        format!(
            r#"
            [[pool]]
            name = "{name}"
            node = [{nodes}]
            response_timeout = "{}s"
            {pool_keys}

            [[route]]
            name = "{name}"
            priority = {}
            when = {{ host = "{host}" }}
            then = {{ pool = "{name}" }}
            "#,
            RESPONSE_TIMEOUT.as_secs(),
            pool as usize + 1,
        )
    };
    let http_check = format!(r#"health = {{ type = "http", path = "{HEALTH_PATH}" }}"#);
    let common = [
        pool(TargetPool::Web, WEB_NODES, &http_check, r#"region = "north""#),
        pool(TargetPool::Home, HOME_NODES, "", r#"region = "home""#),
        pool(
            TargetPool::Single,
            SINGLE_NODE..SINGLE_NODE + 1,
            "",
            r#"region = "north", max_connections = 1"#,
        ),
        r#"
        [[region]]
        name = "home"
        private = true
        "#
        .to_owned(),
    ];
    let serving = format!(
        r#"
        [[listener]]
        name = "http"
        listen = "0.0.0.0:{HTTP_PORT}"

        [[listener]]
        name = "tcp"
        listen = "0.0.0.0:{TCP_PORT}"
        protocol = "tcp"
        pool = "web"
        "#
    );

    let mut regions = vec!["north"; peers - 1];
    regions.push("home");
    let electors: Vec<String> = (0..peers.min(3)).map(|peer| peer_id(peer).to_string()).collect();
    let carried: Vec<String> = HOME_NODES.map(|node| nodes::address(node).to_string()).collect();
    Setup {
        peers,
        peer: format!("carry_to = {carried:?}"),
        cluster: format!("electors = {electors:?}"),
        common: common.concat(),
        serving,
        regions,
        has_cluster_key: true,
        ..Setup::default()
    }
}
