//! The scenario for requests during random faults. A request may fail then, but has to end, and to keep the rules of
//! `orders.rs`. Once the peers have recovered, none may fail.

use std::time::Duration;

use evenkeel::sys::Rng;
use http::Method;

use super::TrafficCluster;
use super::orders::{EndedOrder, Order, SentOrder, TargetPool};
use crate::simulation::clients::{ConnectionUse, NoResponse, PATIENCE};
use crate::simulation::faults::FaultInjector;
use crate::simulation::scenario::Plan;
use crate::simulation::trace::Trace;
use crate::simulation::{Violation, random_time};

/// Shortest and longest time with faults in a round.
const FAULTS_MS: (usize, usize) = (10_000, 20_000);
/// Time after the last fault from which all new requests have to be served.
const RECOVERED_WITHIN: Duration = Duration::from_secs(8);
/// Time for which that is checked.
const CALM_TIME: Duration = Duration::from_secs(3);

struct FaultyRun<'t> {
    cluster: TrafficCluster<'t>,
    faults: FaultInjector,
    /// The periods in which a request that begins may fail. The last may have no end yet.
    disturbed: Vec<(Duration, Duration)>,
    tally: RequestTally,
}

/// Counts what has happened, to show that the rules were put to the test.
#[derive(Debug, Default)]
struct RequestTally {
    served: usize,
    failed: usize,
    posts: usize,
    carried: usize,
    retried: usize,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(in crate::simulation) fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    let mut rng = Rng::from_seed(plan.seed);
    let has_machine_faults = true;
    let mut faults = FaultInjector::new(Rng::from_seed(rng.bits()), has_machine_faults);
    faults.freezes_nodes = true;
    let mut run = FaultyRun {
        cluster: TrafficCluster::start(plan.peers, &mut rng, trace)?,
        faults,
        disturbed: Vec::new(),
        tally: RequestTally::default(),
    };

    let end = run.cluster.peers.elapsed() + plan.duration;
    while run.cluster.peers.elapsed() < end {
        run.round()?;
    }
    run.cluster.wait_for("the last requests", PATIENCE, |cluster| {
        let mut pending = cluster.pending.iter();
        pending.all(|(number, _)| may_never_end(cluster, &cluster.ledger.sent(*number)))
    })?;
    run.judge_ended_requests()?;
    run.cluster.check_that_nothing_is_left()?;

    let FaultyRun { cluster, tally, .. } = run;
    cluster.trace.figure("requests", &format_args!("{tally:?}"));
    cluster
        .trace
        .figure("virtual time, s", &cluster.peers.elapsed().as_secs());
    if tally.posts == 0 || tally.carried == 0 {
        return Err(Violation(format!("such a run proves nothing: {tally:?}")));
    }
    Ok(cluster.trace.number(cluster.peers.trace()))
}

impl FaultyRun<'_> {
    fn round(&mut self) -> Result<(), Violation> {
        let began = self.cluster.peers.elapsed();
        let faults_end = began + random_time(&mut self.cluster.rng, FAULTS_MS);
        let recovered = faults_end + RECOVERED_WITHIN;
        self.disturbed.push((began, recovered));

        while self.cluster.peers.elapsed() < faults_end {
            self.faults.tick(&mut self.cluster.peers, self.cluster.trace);
            self.step()?;
        }
        self.faults.clear_all(&mut self.cluster.peers, self.cluster.trace);
        while self.cluster.peers.elapsed() < recovered + CALM_TIME {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        if self.cluster.is_request_due() {
            let peer = self.cluster.rng.below(self.cluster.peers.count());
            let order = random_order(&mut self.cluster.rng);
            self.cluster.send(peer, order);
        }
        self.cluster.step()?;
        self.judge_ended_requests()
    }

    fn judge_ended_requests(&mut self) -> Result<(), Violation> {
        for ended in std::mem::take(&mut self.cluster.ended) {
            if ended.is_served() {
                self.count_served(&ended);
                continue;
            }

            self.tally.failed += 1;
            self.cluster.trace.event(self.cluster.peers.elapsed(), &ended);
            if !self.may_fail(&ended) {
                return Err(self
                    .cluster
                    .violation(&format!("a request has failed without a cause: {ended}")));
            }
        }
        Ok(())
    }

    fn may_fail(&self, ended: &EndedOrder) -> bool {
        let began = ended.sent.began;
        if matches!(ended.status, Err(NoResponse::GaveUp)) {
            return may_never_end(&self.cluster, &ended.sent);
        }
        self.disturbed
            .iter()
            .any(|(from, until)| began < *until && began + ended.took >= *from)
    }

    fn count_served(&mut self, ended: &EndedOrder) {
        let sent = &ended.sent;
        let is_at_home_peer = sent.peer == self.cluster.peers.count() - 1;
        self.tally.served += 1;
        self.tally.posts += usize::from(sent.order.method == Method::POST);
        self.tally.carried += usize::from(sent.order.pool == TargetPool::Home && !is_at_home_peer);
        self.tally.retried += usize::from(sent.visits.len() > 1);
    }
}

/// Returns true if the peer of a request has lost power, after which nothing tells a client that only waits. In all
/// other cases, a peer has to respond, or its kernel ends the connection.
fn may_never_end(cluster: &TrafficCluster<'_>, sent: &SentOrder) -> bool {
    cluster.peers.has_lost_power_since(sent.peer, sent.began)
}

fn random_order(rng: &mut Rng) -> Order {
    // The largest bodies exceed the buffers of sockets, and the size up to which a request can be retried.
    let bytes_max = match rng.below(100) {
        0 => 400_000,
        1..10 => 40_000,
        _ => 2_000,
    };
    let pool = if rng.below(5) == 0 {
        TargetPool::Home
    } else {
        TargetPool::Web
    };

    let mut order = Order::random(pool, bytes_max, rng);
    // The nodes speak only HTTP/1.1.
    order.is_relayed = pool == TargetPool::Web && order.connection != ConnectionUse::Http2 && rng.below(8) == 0;
    order
}
