//! Clients, peers and nodes in virtual time. The peers pick, learn and share with the code of the product.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::servers::{Behavior, SimulatedServer};
use crate::balance::pace::{ActiveWork, SharedPace, Work};
use crate::balance::score::HealthScore;
use crate::balance::{NodeActivity, PickCandidate, PickError, PickInput, Picker, PoolActivity};
use crate::model::{NodeKey, PaceReport, PeerId, RequestKind, ResourceUsage, Strategy};
use crate::sys::{self, Rng};

/// Number of steps in the usual time of a request.
const STEPS_PER_REQUEST: f64 = 60.0;
/// Maximum number of seconds between two reports of a peer.
const RENEWAL_S: f64 = 0.25;
/// A request is hurt if it fails, or takes this multiple of the mean work longer than its own work.
const HURT_TIMES: f64 = 4.2;

/// Nodes and traffic. Times are in seconds. The first fifth of the duration is not counted.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    pub(super) peers: usize,
    pub(super) shares_reports: bool,
    pub(super) weights: &'static [f64],
    pub(super) nodes: usize,
    /// The behavior of a node by its number and the time.
    pub(super) behavior: fn(usize, f64) -> Behavior,
    /// Requests per second by the time.
    pub(super) rate: fn(f64) -> f64,
    pub(super) duration: f64,
    pub(super) mean_work: f64,
    /// Standard deviation of the logarithm of the work.
    pub(super) spread: f64,
    /// Share of the requests with 30 times the work, which are not counted.
    pub(super) costly: f64,
    /// True if costly requests and long polls have paths of their own.
    pub(super) has_telling_paths: bool,
    /// Shares of the requests that are long polls, and that fail at every node. Neither are counted.
    pub(super) polls: f64,
    pub(super) broken: f64,
    /// Time at which the long polls begin.
    pub(super) polls_from: f64,
    /// Shortest time of a long poll. The longest is twice that.
    pub(super) poll_time: f64,
    /// Share of the requests that call the same pool once, and wait for that without a worker.
    pub(super) nested: f64,
    /// Number of reads among ten requests.
    pub(super) reads_in_ten: usize,
    pub(super) patience: f64,
}

/// The experience of the clients. A failed request counts with their patience.
#[derive(Clone, Debug, Default)]
pub(super) struct Experience {
    pub(super) median_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) failed_percent: f64,
    pub(super) hurt_percent: f64,
    pub(super) goodput: f64,
    /// The share of the attempts that each node got, and its learned limit at the first peer.
    pub(super) shares: Vec<f64>,
    pub(super) limits: Vec<Option<u32>>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Page {
    Plain,
    Costly,
    Poll,
    Broken,
    Outer,
    /// The call that this attempt waits for.
    Inner(usize),
}

struct Visit {
    at: f64,
    peer: usize,
    page: Page,
    work: f64,
    is_read: bool,
    failed_at: Option<usize>,
    is_queued: bool,
    /// Its time and success.
    outcome: Option<(f64, bool)>,
    attempt: Option<usize>,
}

struct SentAttempt {
    visit: usize,
    node: usize,
    at: f64,
    status: u16,
    work: Option<ActiveWork>,
}

struct SimulatedBalancer {
    id: PeerId,
    pool: PoolActivity,
    nodes: Vec<Arc<NodeActivity>>,
    picker: Picker,
    shared: SharedPace,
    queue: VecDeque<usize>,
    /// For each node, the time of its last response, and at which the latest request with a response was sent.
    responded_at: Vec<f64>,
    latest_answered: Vec<f64>,
    last_report: (f64, PaceReport),
}

struct World {
    traffic: Traffic,
    rng: Rng,
    start: Instant,
    now: f64,
    keys: Vec<NodeKey>,
    balancers: Vec<SimulatedBalancer>,
    servers: Vec<SimulatedServer>,
    visits: Vec<Visit>,
    attempts: Vec<SentAttempt>,
    /// Attempts that end without a worker, by the microsecond.
    timers: BTreeMap<(u64, usize), ()>,
}

/// Runs the traffic behind peers with this strategy. The same seed gives every strategy the same requests.
pub(super) fn simulate(traffic: Traffic, strategy: Strategy, seed: u64) -> Experience {
    let mut world = World {
        traffic,
        rng: Rng::from_seed(seed ^ 0xb),
        start: sys::now(),
        now: 0.0,
        keys: (0..traffic.nodes)
            .map(|node| NodeKey::of_name(&format!("n{node}").parse().unwrap()))
            .collect(),
        balancers: (0..traffic.peers)
            .map(|peer| SimulatedBalancer::new(peer, &traffic, strategy))
            .collect(),
        servers: (0..traffic.nodes).map(|_| SimulatedServer::default()).collect(),
        visits: draw_visits(&traffic, seed),
        attempts: Vec::new(),
        timers: BTreeMap::new(),
    };
    world.run();
    world.experience()
}

fn draw_visits(traffic: &Traffic, seed: u64) -> Vec<Visit> {
    let mut rng = Rng::from_seed(seed);
    let mut visits = Vec::new();
    let mut at = 0.0;
    while at < traffic.duration {
        at -= (1.0 - rng.fraction()).ln() / (traffic.rate)(at);
        // Box and Muller (1958).
        let normal = (-2.0 * (1.0 - rng.fraction()).ln()).sqrt() * (std::f64::consts::TAU * rng.fraction()).cos();
        let work = traffic.mean_work * (traffic.spread * (normal - traffic.spread / 2.0)).exp();
        let (page, work) = match rng.fraction() {
            draw if draw < traffic.costly => (Page::Costly, 30.0 * work),
            draw if draw < traffic.polls && at >= traffic.polls_from => {
                (Page::Poll, traffic.poll_time * (1.0 + rng.fraction()))
            }
            draw if draw < traffic.broken => (Page::Broken, work),
            draw if draw < traffic.nested => (Page::Outer, work),
            _ => (Page::Plain, work),
        };
        let peer = rng.below(traffic.peers);
        visits.push(Visit::new(
            at,
            peer,
            page,
            work,
            rng.below(10) + traffic.reads_in_ten >= 10,
        ));
    }
    visits
}

impl Visit {
    fn new(at: f64, peer: usize, page: Page, work: f64, is_read: bool) -> Self {
        Self {
            at,
            peer,
            page,
            work,
            is_read,
            failed_at: None,
            is_queued: false,
            outcome: None,
            attempt: None,
        }
    }
}

impl SimulatedBalancer {
    fn new(number: usize, traffic: &Traffic, strategy: Strategy) -> Self {
        let nodes: Vec<Arc<NodeActivity>> = (0..traffic.nodes).map(|_| Arc::default()).collect();
        let candidates = nodes.iter().enumerate().map(|(index, live)| {
            let weight = traffic.weights.get(index).copied().unwrap_or(1.0);
            PickCandidate {
                live: Arc::clone(live),
                key: index as u64,
                weight,
                effective_weight: weight,
                latency: None,
                download_mbps: None,
                score: HealthScore::new(None, ResourceUsage::default()),
                share: 1.0,
                max_in_flight: u32::MAX,
            }
        });
        let pool = PoolActivity::default();
        pool.pace.begin_sharing(Box::new(|| ()));
        Self {
            id: format!("p{number}").parse().unwrap(),
            pool,
            picker: Picker::new(strategy, false, candidates.collect()),
            nodes,
            shared: SharedPace::default(),
            queue: VecDeque::new(),
            responded_at: vec![0.0; traffic.nodes],
            latest_answered: vec![0.0; traffic.nodes],
            last_report: (0.0, PaceReport::default()),
        }
    }
}

impl World {
    fn run(&mut self) {
        let step = self.traffic.mean_work / STEPS_PER_REQUEST;
        let arrivals = self.visits.len();
        let mut arrived = 0;
        let mut expired = 0;
        while expired < arrivals {
            self.now += step;
            let mut ended = Vec::new();
            for (node, server) in self.servers.iter_mut().enumerate() {
                server.work((self.traffic.behavior)(node, self.now), step, &mut ended);
            }
            while let Some(timer) = self
                .timers
                .first_entry()
                .filter(|timer| timer.key().0 as f64 <= self.now * 1e6)
            {
                ended.push(timer.remove_entry().0.1);
            }
            for attempt in ended {
                self.respond(attempt);
            }

            while arrived < arrivals && self.visits[arrived].at <= self.now {
                self.balancers[self.visits[arrived].peer].queue.push_back(arrived);
                arrived += 1;
            }
            while expired < arrived && self.visits[expired].at + self.traffic.patience <= self.now {
                self.give_up(expired);
                expired += 1;
            }
            for peer in 0..self.traffic.peers {
                self.serve_queue(peer);
            }
            // All peers have picked before any hears of the others, as if reports took one step.
            for peer in 0..self.traffic.peers {
                self.report(peer);
            }
        }
    }

    fn instant(&self, at: f64) -> Instant {
        self.start + Duration::from_secs_f64(at)
    }

    fn work_of(&self, visit: &Visit) -> Work {
        let path = match visit.page {
            Page::Costly if self.traffic.has_telling_paths => "/report",
            Page::Poll if self.traffic.has_telling_paths => "/poll",
            Page::Plain | Page::Costly | Page::Poll => "/page",
            Page::Broken => "/broken",
            Page::Outer => "/outer",
            Page::Inner(_) => "/inner",
        };
        let method = if visit.is_read { "GET" } else { "POST" };
        Work {
            queued_for: visit.is_queued.then(|| Duration::from_secs_f64(self.now - visit.at)),
            ..Work::new(RequestKind::of(method.as_bytes(), path.as_bytes()), visit.is_read)
        }
    }

    fn serve_queue(&mut self, peer: usize) {
        let mut is_blocked = false;
        for number in std::mem::take(&mut self.balancers[peer].queue) {
            let work = self.work_of(&self.visits[number]);
            let is_long = self.balancers[peer].pool.pace.is_long(work.kind);
            if self.visits[number].outcome.is_some() || (!is_blocked || is_long) && self.try_to_send(number, work) {
                continue;
            }
            if self.balancers[peer]
                .pool
                .pace
                .keep_or_refuse(work.waited(), self.instant(self.now))
                .is_some()
            {
                self.balancers[peer].queue.push_back(number);
                self.visits[number].is_queued = true;
                is_blocked = true;
            } else {
                self.finish(number, false);
            }
        }
    }

    fn try_to_send(&mut self, number: usize, work: Work) -> bool {
        let now = self.instant(self.now);
        let visit = &mut self.visits[number];
        let balancer = &self.balancers[visit.peer];
        let input = PickInput {
            hash: 0,
            work: Some(work.among(self.traffic.nodes)),
            now,
        };
        let is_untried = |key: u64, _: &NodeActivity| visit.failed_at.is_none_or(|failed| failed as u64 != key);
        let node = match balancer.picker.pick(&balancer.pool, &input, &mut self.rng, is_untried) {
            Ok(node) => node,
            Err(error) => {
                assert_eq!(error, PickError::Busy);
                return false;
            }
        };

        let attempt = self.attempts.len();
        let behavior = (self.traffic.behavior)(node, self.now);
        let is_refused = self.rng.fraction() < behavior.refusals;
        self.attempts.push(SentAttempt {
            visit: number,
            node,
            at: self.now,
            status: match visit.page {
                _ if is_refused => behavior.status,
                Page::Broken => 500,
                _ => 200,
            },
            work: Some(balancer.pool.pace.begin(&balancer.nodes[node].pace, &work, now)),
        });
        visit.attempt = Some(attempt);

        let own_work = visit.work;
        match visit.page {
            _ if is_refused => self.end_after(attempt, 0.002),
            Page::Poll => self.end_after(attempt, own_work),
            Page::Outer => {
                let peer = self.rng.below(self.traffic.peers);
                self.balancers[peer].queue.push_back(self.visits.len());
                self.visits
                    .push(Visit::new(self.now, peer, Page::Inner(attempt), own_work, true));
            }
            _ => self.servers[node].accept(attempt, own_work),
        }
        true
    }

    fn end_after(&mut self, attempt: usize, seconds: f64) {
        let at_us = Duration::from_secs_f64(self.now + seconds).as_micros();
        self.timers.insert((at_us.try_into().unwrap(), attempt), ());
    }

    fn respond(&mut self, attempt: usize) {
        let now = self.instant(self.now);
        let attempt = &mut self.attempts[attempt];
        let visit = &mut self.visits[attempt.visit];
        let balancer = &mut self.balancers[visit.peer];
        let node = &balancer.nodes[attempt.node];
        let work = attempt.work.take().unwrap();

        let latest = &mut balancer.latest_answered[attempt.node];
        let sample = work.sample(
            attempt.status,
            Duration::from_secs_f64(self.now - attempt.at),
            *latest > attempt.at,
        );
        *latest = latest.max(attempt.at);
        balancer.responded_at[attempt.node] = self.now;
        let pace = &balancer.pool.pace;
        pace.record_response(&node.pace, self.keys[attempt.node], self.traffic.nodes, sample, now);
        pace.end(&node.pace, &work);
        if visit.outcome.is_none() {
            pace.count_served(&work, now);
        }
        balancer.pool.release_slot(node);

        let others = balancer.nodes.iter().filter(|other| !Arc::ptr_eq(other, node));
        let is_repeated = attempt.status == 500
            && balancer.picker.strategy() == Strategy::HealthScore
            && visit.is_read
            && visit.failed_at.is_none()
            && node.pace.fails_more_than(others.map(|other| &*other.pace));
        let number = attempt.visit;
        if is_repeated {
            visit.failed_at = Some(attempt.node);
            let work = self.work_of(&self.visits[number]).never_held();
            assert!(self.try_to_send(number, work));
        } else {
            let is_success = attempt.status == 200;
            self.finish(number, is_success);
        }
    }

    fn finish(&mut self, number: usize, is_success: bool) {
        let visit = &mut self.visits[number];
        visit.outcome.get_or_insert((self.now - visit.at, is_success));
        if let Page::Inner(outer) = visit.page {
            self.attempts[outer].status = if is_success { 200 } else { 502 };
            self.end_after(outer, 0.0);
        }
    }

    fn give_up(&mut self, number: usize) {
        let visit = &self.visits[number];
        if visit.outcome.is_some() {
            return;
        }
        let balancer = &self.balancers[visit.peer];
        let waited = Duration::from_secs_f64(self.traffic.patience);
        let now = self.instant(self.now);
        let pace = &balancer.pool.pace;
        match visit.attempt.map(|attempt| &self.attempts[attempt]) {
            Some(SentAttempt {
                node,
                at,
                work: Some(work),
                ..
            }) => {
                let time = Duration::from_secs_f64(self.now - at);
                let is_in_line = balancer.responded_at[*node] > *at && balancer.latest_answered[*node] < *at;
                pace.count_departure_from_node(&balancer.nodes[*node].pace, work, time, is_in_line, now);
            }
            _ => pace.count_departure_from_queue(waited, now),
        }
        self.finish(number, false);
    }

    fn report(&mut self, peer: usize) {
        let now = self.instant(self.now);
        let sender = &self.balancers[peer];
        let since_last = self.now - sender.last_report.0;
        let gap = sender.pool.pace.report_gap(sender.nodes.iter().map(|node| &*node.pace));
        if !self.traffic.shares_reports || since_last < gap.as_secs_f64() {
            return;
        }
        let nodes = self
            .keys
            .iter()
            .copied()
            .zip(sender.nodes.iter().map(|node| &*node.pace));
        let held_since = || sender.queue.front().map(|visit| self.instant(self.visits[*visit].at));
        let report = sender.pool.pace.take_report(nodes, held_since, now);
        if report == sender.last_report.1 && since_last < RENEWAL_S {
            return;
        }

        let from = sender.id.clone();
        for receiver in self.balancers.iter_mut().filter(|receiver| receiver.id != from) {
            let nodes = self
                .keys
                .iter()
                .copied()
                .zip(receiver.nodes.iter().map(|node| &*node.pace));
            let find_node = |key| nodes.clone().find(|(known, _)| *known == key).map(|(_, pace)| pace);
            let pace = &receiver.pool.pace;
            receiver
                .shared
                .receive(pace, (&from, 0, report.clone()), find_node, self.traffic.nodes, now);
            receiver.shared.publish(pace, nodes, now);
        }
        self.balancers[peer].last_report = (self.now, report);
    }

    fn experience(&self) -> Experience {
        let Traffic { duration, patience, .. } = self.traffic;
        let is_counted = |visit: &&Visit| matches!(visit.page, Page::Plain | Page::Outer) && visit.at >= duration / 5.0;
        let counted: Vec<&Visit> = self.visits.iter().filter(is_counted).collect();
        let time_of = |visit: &Visit| {
            visit
                .outcome
                .filter(|(_, is_success)| *is_success)
                .map(|(time, _)| time)
        };
        let percent = |is_meant: &dyn Fn(&Visit) -> bool| {
            100.0 * counted.iter().filter(|visit| is_meant(visit)).count() as f64 / counted.len() as f64
        };

        let mut times: Vec<f64> = counted.iter().map(|visit| time_of(visit).unwrap_or(patience)).collect();
        times.sort_by(f64::total_cmp);
        let failed_percent = percent(&|visit| time_of(visit).is_none());
        let allowance = HURT_TIMES * self.traffic.mean_work;
        let attempts_at = |node| self.attempts.iter().filter(|attempt| attempt.node == node).count();
        Experience {
            median_ms: 1_000.0 * times[times.len() / 2],
            p99_ms: 1_000.0 * times[times.len() * 99 / 100],
            failed_percent,
            hurt_percent: percent(&|visit| time_of(visit).is_none_or(|time| time > visit.work + allowance)),
            goodput: counted.len() as f64 * (1.0 - failed_percent / 100.0) / (0.8 * duration),
            shares: (0..self.traffic.nodes)
                .map(|node| attempts_at(node) as f64 / self.attempts.len() as f64)
                .collect(),
            limits: self.balancers[0].nodes.iter().map(|node| node.pace.limit()).collect(),
        }
    }
}
