//! The scenario for the times that the manual promises. Each promise gets a new cluster of three peers, and one fault.
//! No busy machine can disturb these times, so they have no margin.

use std::time::Duration;

use evenkeel::sys::Rng;
use http::{Method, StatusCode};
use serde_json::json;

use super::orders::{EndedOrder, Order, TargetPool};
use super::{RESPONSE_TIMEOUT, SINGLE_NODE, TrafficCluster, WEB_NODES};
use crate::simulation::clients::PATIENCE;
use crate::simulation::nodes::{self, NodeCondition};
use crate::simulation::setup::peer_number;
use crate::simulation::trace::Trace;
use crate::simulation::{Violation, random_time};

const PEERS: [usize; 3] = [0, 1, 2];
const NORTH_PEERS: [usize; 2] = [0, 1];
const HOME_PEER: usize = 2;
/// One of the fast nodes of the pool `web`, which get most requests.
const BUSY_NODE: usize = WEB_NODES.end - 1;

/// The time that the packets of a request need, with a handshake and with writes that arrive in parts.
const TRAVEL_TIME: Duration = Duration::from_millis(25);
/// The longest time for a request that meets no obstacle, or is retried once without a wait.
const PROMPT: Duration = Duration::from_millis(150);
/// The longest pause before a request that has reached a node is sent to another.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);
const SECOND: Duration = Duration::from_secs(1);

type Promise = fn(&mut TrafficCluster<'_>) -> Result<(), Violation>;

const PROMISES: [(&str, Promise); 12] = [
    ("a node dies", only_the_posts_at_a_node_fail_when_it_dies),
    ("a node freezes", |cluster| {
        a_silent_node_is_left_within_a_second(cluster, NodeCondition::Frozen)
    }),
    ("a node is unplugged", |cluster| {
        a_silent_node_is_left_within_a_second(cluster, NodeCondition::Silent)
    }),
    ("the leader dies", no_request_notices_the_death_of_the_leader),
    ("a peer stops", a_stopping_peer_finishes_its_requests),
    ("a node is slow", the_response_timeout_ends_a_request),
    ("the only node is unplugged", the_connect_timeout_ends_a_request),
    ("the only node is full", requests_wait_in_order_until_the_queue_timeout),
    ("a node is drained", a_drain_ends_requests_only_at_its_deadline),
    ("a path is long", the_first_carried_requests_take_one_round_trip),
    ("a path stalls", carried_requests_survive_a_stall),
    ("a path is cut", carried_requests_wait_for_ten_seconds_of_silence),
];

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(in crate::simulation) fn simulate(seed: u64, trace: &mut Trace) -> Result<u64, Violation> {
    let mut rng = Rng::from_seed(seed);
    let mut packets = 0;
    let mut broken = String::new();

    for (fault, check_promise) in PROMISES {
        let mut cluster = TrafficCluster::start(PEERS.len(), &mut rng, trace)?;
        cluster
            .trace
            .event(cluster.peers.elapsed(), &format_args!("-- {fault}"));
        let kept = check_promise(&mut cluster).and_then(|()| cluster.check_that_nothing_is_left());
        if let Err(Violation(why)) = kept {
            broken += &format!("\n{fault}: {why}");
        }
        packets ^= cluster.peers.trace();
    }

    if broken.is_empty() {
        Ok(trace.number(packets))
    } else {
        Err(Violation(broken))
    }
}

fn only_the_posts_at_a_node_fail_when_it_dies(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let died = cluster.warm_up(TargetPool::Web)?;
    cluster.peers.nodes().set(BUSY_NODE, NodeCondition::Refuses);
    cluster.send_load(&PEERS, TargetPool::Web, SECOND)?;

    cluster.check_each_request(|ended| {
        let may_have_arrived = ended.sent.began <= died;
        let limit = if may_have_arrived {
            PROMPT + RETRY_PAUSE_MAX
        } else {
            PROMPT
        };
        let may_fail = may_have_arrived && ended.sent.order.method == Method::POST;
        ended.took <= limit && (ended.is_served() || may_fail)
    })
}

fn a_silent_node_is_left_within_a_second(
    cluster: &mut TrafficCluster<'_>,
    condition: NodeCondition,
) -> Result<(), Violation> {
    let fell_silent = cluster.warm_up(TargetPool::Web)?;
    cluster.peers.nodes().set(BUSY_NODE, condition);
    cluster.send_load(&PEERS, TargetPool::Web, 3 * SECOND)?;
    cluster.peers.nodes().set(BUSY_NODE, NodeCondition::Up);

    // Writes wait for their node, and reads go to another.
    cluster.check_each_request(|ended| {
        let is_late = ended.took > PROMPT && ended.sent.began > fell_silent + SECOND;
        let has_waited = ended.took > SECOND && ended.sent.order.method == Method::GET;
        ended.is_served() && !is_late && !has_waited
    })
}

fn no_request_notices_the_death_of_the_leader(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let old_leader = cluster.leader_at(0).expect("the cluster is ready");
    let others: Vec<usize> = PEERS.into_iter().filter(|peer| *peer != old_leader).collect();
    cluster.send_load(&others, TargetPool::Web, SECOND)?;
    cluster.peers.kill(old_leader);
    cluster.send_load(&others, TargetPool::Web, SECOND)?;

    let has_new_leader = |peer: &usize| cluster.leader_at(*peer).is_some_and(|leader| leader != old_leader);
    if !others.iter().all(has_new_leader) {
        return Err(cluster.violation("there is no new leader after a second"));
    }
    cluster.check_each_request(|ended| ended.is_served() && ended.took <= PROMPT)
}

fn a_stopping_peer_finishes_its_requests(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let time = 3 * SECOND;
    let own = cluster.send(HOME_PEER, Order::post(TargetPool::Web, time));
    let carried = cluster.send(0, Order::post(TargetPool::Home, time));
    cluster.run_for(PROMPT)?;
    cluster.peers.leave(HOME_PEER);

    cluster.expect_end(own, StatusCode::OK, time)?;
    cluster.expect_end(carried, StatusCode::OK, time)?;
    cluster
        .wait_for("the peer to end", SECOND, |cluster| {
            cluster.peers.process(HOME_PEER).is_none()
        })
        .map(drop)
}

fn the_response_timeout_ends_a_request(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let just_in_time = RESPONSE_TIMEOUT - TRAVEL_TIME;
    let served = cluster.send(0, Order::post(TargetPool::Web, just_in_time));
    let post = Order::post(TargetPool::Web, 2 * RESPONSE_TIMEOUT);
    let put = Order {
        method: Method::PUT,
        ..post.clone()
    };
    let late = [cluster.send(0, post), cluster.send(0, put)];

    cluster.expect_end(served, StatusCode::OK, just_in_time)?;
    late.into_iter()
        .try_for_each(|number| cluster.expect_end(number, StatusCode::GATEWAY_TIMEOUT, RESPONSE_TIMEOUT))
}

fn the_connect_timeout_ends_a_request(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    cluster.peers.nodes().set(SINGLE_NODE, NodeCondition::Silent);
    let number = cluster.send(0, Order::post(TargetPool::Single, Duration::ZERO));
    cluster.expect_end(number, StatusCode::GATEWAY_TIMEOUT, 3 * SECOND)
}

fn requests_wait_in_order_until_the_queue_timeout(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let mut send = |time| {
        let number = cluster.send(0, Order::post(TargetPool::Single, time));
        cluster.run_for(SECOND).map(|()| number)
    };
    let first = send(3 * SECOND)?;
    let second = send(6 * SECOND)?;
    let third = send(Duration::ZERO)?;

    cluster.expect_end(first, StatusCode::OK, 3 * SECOND)?;
    cluster.expect_end(second, StatusCode::OK, 8 * SECOND)?;
    cluster.expect_end(third, StatusCode::SERVICE_UNAVAILABLE, 5 * SECOND)
}

fn a_drain_ends_requests_only_at_its_deadline(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let short = cluster.send(0, Order::post(TargetPool::Single, SECOND));
    let long = cluster.send(1, Order::post(TargetPool::Single, 6 * SECOND));
    cluster.run_for(PROMPT)?;

    let path = format!("/api/v1/nodes/{}/drain", nodes::id(SINGLE_NODE));
    let process = cluster.peers.process(0).expect("all peers run");
    let _response = process.call("POST", &path, &json!({ "timeout": "2s" }));
    let all_know = |cluster: &TrafficCluster<'_>| {
        PEERS
            .iter()
            .filter_map(|peer| cluster.peers.process(*peer))
            .all(|process| {
                let view = process.parts.context.view.load();
                view.node(&nodes::id(SINGLE_NODE))
                    .is_some_and(|(_, node)| node.drain_left().is_some())
            })
    };
    let known_after = cluster.wait_for("all peers to know the drain", SECOND / 2, all_know)?;
    let refused = cluster.send(HOME_PEER, Order::post(TargetPool::Single, Duration::ZERO));

    cluster.expect_end(refused, StatusCode::SERVICE_UNAVAILABLE, Duration::ZERO)?;
    cluster.expect_end(short, StatusCode::OK, SECOND)?;
    // A peer counts the time from the moment at which it learns of the drain.
    let deadline = PROMPT + 2 * SECOND;
    cluster.expect_end_between(long, StatusCode::GATEWAY_TIMEOUT, deadline, deadline + known_after)
}

fn the_first_carried_requests_take_one_round_trip(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let round_trip = Duration::from_millis(150);
    for peer in NORTH_PEERS {
        cluster.peers.set_distance(peer, HOME_PEER, round_trip);
    }
    cluster.run_for(2 * SECOND)?;

    for peer in NORTH_PEERS {
        let number = cluster.send(peer, Order::post(TargetPool::Home, Duration::ZERO));
        cluster.expect_end(number, StatusCode::OK, round_trip)?;
    }
    Ok(())
}

fn carried_requests_survive_a_stall(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    let stall = 3 * SECOND;
    cluster.warm_up(TargetPool::Home)?;
    cluster.set_home_cut(true);
    cluster.send_load(&NORTH_PEERS, TargetPool::Home, SECOND / 2)?;
    cluster.run_for(stall - SECOND / 2)?;
    cluster.set_home_cut(false);
    cluster.check_each_request(|ended| ended.is_served() && ended.took <= stall + 2 * SECOND)
}

fn carried_requests_wait_for_ten_seconds_of_silence(cluster: &mut TrafficCluster<'_>) -> Result<(), Violation> {
    cluster.set_home_cut(true);
    cluster.run_for(2 * SECOND)?;
    let number = cluster.send(0, Order::post(TargetPool::Home, Duration::ZERO));

    // The silence counts from the last keep-alive, and a trunk looks at it four times a second.
    cluster.expect_end_between(
        number,
        StatusCode::SERVICE_UNAVAILABLE,
        7 * SECOND,
        8 * SECOND + SECOND / 2,
    )?;
    cluster.set_home_cut(false);
    cluster.wait_for("the paths to work again", 5 * SECOND, TrafficCluster::is_ready)?;
    if !cluster.ledger.sent(number).visits.is_empty() {
        return Err(cluster.violation("a node has carried out a request that its client was told had failed"));
    }
    Ok(())
}

impl TrafficCluster<'_> {
    /// Sends requests until the peers know the response times of the nodes. Returns the time at which that ends, which
    /// falls on another moment of the timers for each seed.
    fn warm_up(&mut self, pool: TargetPool) -> Result<Duration, Violation> {
        let time = random_time(&mut self.rng, (1_000, 2_000));
        self.send_load(&PEERS, pool, time)?;
        Ok(self.peers.elapsed())
    }

    /// Sends small requests to random ones of these peers for a time.
    fn send_load(&mut self, peers: &[usize], pool: TargetPool, time: Duration) -> Result<(), Violation> {
        let end = self.peers.elapsed() + time;
        while self.peers.elapsed() < end {
            if self.is_request_due() {
                let peer = peers[self.rng.below(peers.len())];
                let order = Order::random(pool, 2_000, &mut self.rng);
                self.send(peer, order);
            }
            self.step()?;
        }
        Ok(())
    }

    /// Waits for the end of all requests, and fails if the function `is_right` returns false for one.
    fn check_each_request(&mut self, is_right: impl Fn(&EndedOrder) -> bool) -> Result<(), Violation> {
        self.wait_for("all requests to end", PATIENCE, |cluster| cluster.pending.is_empty())?;
        let reads = self.ended.iter().filter(|ended| ended.sent.order.method == Method::GET);
        if let Some(slowest) = reads.max_by_key(|ended| ended.took) {
            self.trace
                .event(self.peers.elapsed(), &format_args!("the slowest read: {slowest}"));
        }

        match self.ended.iter().find(|ended| !is_right(ended)) {
            Some(wrong) => Err(Violation(wrong.to_string())),
            None => Ok(()),
        }
    }

    /// Waits for the end of a request, and fails unless it has this status after this time.
    fn expect_end(&mut self, number: usize, status: StatusCode, after: Duration) -> Result<(), Violation> {
        self.expect_end_between(number, status, after, after)
    }

    fn expect_end_between(
        &mut self,
        number: usize,
        status: StatusCode,
        earliest: Duration,
        latest: Duration,
    ) -> Result<(), Violation> {
        let has_ended = |cluster: &Self| cluster.pending.iter().all(|(pending, _)| *pending != number);
        self.wait_for("a request to end", PATIENCE, has_ended)?;
        let ended = self
            .ended
            .iter()
            .find(|ended| ended.sent.number == number)
            .expect("it has ended");
        self.trace.event(self.peers.elapsed(), ended);

        if ended.has_status(status) && (earliest..=latest + TRAVEL_TIME).contains(&ended.took) {
            return Ok(());
        }
        Err(Violation(format!(
            "expected {status} after {earliest:?} to {latest:?}: {ended}"
        )))
    }

    fn leader_at(&self, peer: usize) -> Option<usize> {
        peer_number(self.peers.process(peer)?.parts.context.state.load().leader()?)
    }

    fn set_home_cut(&self, is_cut: bool) {
        for peer in NORTH_PEERS {
            self.peers.set_cut(peer, HOME_PEER, is_cut);
            self.peers.set_cut(HOME_PEER, peer, is_cut);
        }
    }
}
