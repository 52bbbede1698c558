//! The scenario for peers without a vote in private regions, in a cluster with the preset `lan`.
//!
//! Half of the peers, but at most four, are behind NAT, in the regions `home` and `cabin`. Each has links to all
//! servers. Among themselves, only those of `home` have a link. No running peer may ever be called dead.

use std::time::Duration;

use evenkeel::sys::Rng;
use evenkeel_core::model::PeerState;
use serde_json::{Value, json};

use super::invariants::InvariantChecker;
use super::peers::Peers;
use super::scenario::{Plan, death_seen_within};
use super::setup::{SEEDS, Setup, peer_id};
use super::trace::Trace;
use super::{Violation, random_time};

const REGIONS_BEHIND_NAT: [&str; 4] = ["home", "cabin", "home", "cabin"];
/// The timers of `wan` are this many times as long as those of `lan`.
const WAN_FACTOR: u32 = 10;
/// Time limit for a change to reach all peers.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// Number of periods without a change, which share the duration of the plan.
const IDLE_PERIODS: u32 = 4;
/// A peer that is no longer quiet keeps the detection time of `wan` for a little less than this.
const IDLE_PERIOD_MIN: Duration = Duration::from_secs(4);

struct QuietRun<'t> {
    peers: Peers,
    /// Number of peers with public addresses. They come first.
    servers: usize,
    /// The peers that should be quiet.
    quiet: Vec<usize>,
    /// The peer that was killed, until all peers have seen it return.
    killed: Option<usize>,
    idle_period: Duration,
    invariants: InvariantChecker,
    rng: Rng,
    trace: &'t mut Trace,
}

/// Runs a simulation, records it in the trace, and returns the hash of the trace.
pub(super) fn simulate(plan: &Plan, trace: &mut Trace) -> Result<u64, Violation> {
    let behind_nat = REGIONS_BEHIND_NAT.len().min(plan.peers / 2);
    let servers = plan.peers - behind_nat;
    let mut regions = vec!["center"; servers];
    regions.extend(&REGIONS_BEHIND_NAT[..behind_nat]);
    let electors: Vec<String> = (0..servers.min(SEEDS)).map(|peer| peer_id(peer).to_string()).collect();
    let setup = Setup {
        peers: plan.peers,
        cluster: format!("electors = {electors:?}"),
        regions,
        ..Setup::default()
    };

    let mut rng = Rng::from_seed(plan.seed);
    let some_server = rng.below(servers);
    let some_home = servers + rng.below(behind_nat);
    let mut run = QuietRun {
        peers: Peers::new(setup, 1, &mut rng),
        servers,
        quiet: Vec::new(),
        killed: None,
        idle_period: IDLE_PERIOD_MIN.max(plan.duration / IDLE_PERIODS),
        invariants: InvariantChecker::default(),
        rng,
        trace,
    };
    run.start()?;

    run.set_private(true)?;
    run.kill_and_restart(some_home)?;
    run.kill_and_restart(some_server)?;

    run.set_private(false)?;
    run.kill_and_restart(some_home)?;

    run.set_private(true)?;
    run.add_elector(some_home)?;
    run.kill_and_restart(some_home)?;

    if let Some(part) = run.peers.restarted_part() {
        return Err(Violation(part));
    }
    Ok(run.trace.number(run.peers.trace()))
}

impl QuietRun<'_> {
    fn start(&mut self) -> Result<(), Violation> {
        let round_trip = random_time(&mut self.rng, (10, 40));
        for (one, other) in self.pairs() {
            if !self.has_link(one, other) {
                self.peers.set_cut(one, other, true);
            } else if !self.is_same_region(one, other) {
                self.peers.set_distance(one, other, round_trip);
            }
        }

        for peer in 0..self.peers.count() {
            self.peers.start(peer);
        }
        self.settle("the start")
    }

    fn set_private(&mut self, is_private: bool) -> Result<(), Violation> {
        let regions = ["home", "cabin"].map(|name| json!({ "name": name, "private": is_private }));
        self.call("PUT", "/api/v1/catalog", &json!({ "desired": { "region": regions } }))?;

        self.quiet.clear();
        if is_private {
            self.quiet.extend(self.servers..self.peers.count());
        }
        self.settle(&format!("private = {is_private}"))?;
        self.idle()
    }

    fn add_elector(&mut self, peer: usize) -> Result<(), Violation> {
        self.call("POST", "/api/v1/electors", &json!({ "id": peer_id(peer).as_str() }))?;
        self.quiet.retain(|quiet| *quiet != peer);
        self.settle("a new elector")?;
        self.idle()
    }

    /// Kills a peer, checks that each other peer notices that in its own time, and starts the peer again.
    fn kill_and_restart(&mut self, dead: usize) -> Result<(), Violation> {
        let began = self.peers.elapsed();
        self.trace.event(began, &format_args!("-- p{dead:02} killed"));
        self.peers.kill(dead);
        self.killed = Some(dead);

        let mut unaware: Vec<usize> = self.peers.running().collect();
        while !unaware.is_empty() {
            self.step()?;
            unaware.retain(|peer| self.state_at(*peer, dead) != Some(PeerState::Dead));

            let took = self.peers.elapsed() - began;
            if let Some(late) = unaware.iter().find(|peer| took > self.detection_limit(**peer, dead)) {
                return Err(Violation(format!(
                    "p{late:02} does not call p{dead:02} dead after {took:?}"
                )));
            }
        }
        let took = self.peers.elapsed() - began;
        self.trace
            .figure(&format!("death of p{dead:02} seen by all, ms"), &took.as_millis());

        self.peers.start(dead);
        self.settle("its return")?;
        self.killed = None;
        Ok(())
    }

    fn detection_limit(&self, observer: usize, dead: usize) -> Duration {
        let of_lan = death_seen_within(self.peers.count());
        if self.needs_wan_timers(observer, dead) || !self.has_link(observer, dead) {
            of_lan * WAN_FACTOR
        } else {
            of_lan
        }
    }

    /// Lets time pass, so that the next change meets the timers at a random point.
    fn idle(&mut self) -> Result<(), Violation> {
        let until = self.peers.elapsed() + self.idle_period + random_time(&mut self.rng, (0, 1_000));
        while self.peers.elapsed() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Waits until all peers know a leader and each other, and have the right timers.
    fn settle(&mut self, change: &str) -> Result<(), Violation> {
        let began = self.peers.elapsed();
        self.trace.event(began, &format_args!("-- {change}"));
        while let Some(flaw) = self
            .pairs()
            .into_iter()
            .find_map(|(one, other)| self.find_flaw(one, other))
        {
            if self.peers.elapsed() > began + SETTLED_WITHIN {
                return Err(Violation(format!("{SETTLED_WITHIN:?} after {change}, {flaw}")));
            }
            self.step()?;
        }

        let took = self.peers.elapsed() - began;
        self.trace
            .figure(&format!("settled after {change}, ms"), &took.as_millis());
        Ok(())
    }

    fn find_flaw(&self, observer: usize, other: usize) -> Option<String> {
        let state = self.peers.process(observer)?.parts.context.state.load();
        if observer < self.servers && (state.leader().is_none() || state.election.committed.is_none()) {
            return Some(format!("p{observer:02} knows no leader"));
        }

        let id = peer_id(other);
        let Some(row) = state
            .peers
            .iter()
            .find(|row| row.id == id && row.state != PeerState::Dead)
        else {
            return Some(format!("p{observer:02} misses {id}"));
        };
        let is_right = row.state == PeerState::Alive && row.has_wan_timers == self.needs_wan_timers(observer, other);
        if self.has_link(observer, other) && !is_right {
            return Some(format!("p{observer:02} has {row:?}"));
        }
        None
    }

    /// Sends a request to the API of the first server, and waits for its success.
    fn call(&mut self, method: &str, path: &str, body: &Value) -> Result<(), Violation> {
        let mut pending = self.peers.process(0).expect("all peers run").call(method, path, body);
        let until = self.peers.elapsed() + SETTLED_WITHIN;
        loop {
            match pending.try_recv() {
                Ok((200..300, _)) => return Ok(()),
                Err(_) if self.peers.elapsed() < until => self.step()?,
                other => return Err(Violation(format!("{method} {path}: {other:?}"))),
            }
        }
    }

    /// Lets 20 ms pass, and checks that no running peer is called dead.
    fn step(&mut self) -> Result<(), Violation> {
        for _ in 0..10 {
            self.peers.step();
        }
        self.invariants.check(&self.peers, self.trace)?;

        for observer in self.peers.running() {
            for (other, state, _) in self.peers.view(observer).unwrap_or_default().peers {
                if state == PeerState::Dead && self.killed != Some(other) {
                    return Err(Violation(format!("p{observer:02} calls p{other:02} dead, but it runs")));
                }
            }
        }
        Ok(())
    }

    fn state_at(&self, observer: usize, other: usize) -> Option<PeerState> {
        let view = self.peers.view(observer)?;
        view.peers
            .iter()
            .find(|(number, ..)| *number == other)
            .map(|(_, state, _)| *state)
    }

    /// Returns all pairs of peers, in both orders.
    fn pairs(&self) -> Vec<(usize, usize)> {
        let count = self.peers.count();
        let pairs = (0..count).flat_map(|one| (0..count).map(move |other| (one, other)));
        pairs.filter(|(one, other)| one != other).collect()
    }

    fn is_same_region(&self, one: usize, other: usize) -> bool {
        self.peers.setup.regions[one] == self.peers.setup.regions[other]
    }

    fn has_link(&self, one: usize, other: usize) -> bool {
        let are_at_home = self.is_same_region(one, other) && self.peers.setup.regions[one] == "home";
        one.min(other) < self.servers || are_at_home
    }

    fn needs_wan_timers(&self, one: usize, other: usize) -> bool {
        let has_quiet_end = self.quiet.contains(&one) || self.quiet.contains(&other);
        has_quiet_end && !self.is_same_region(one, other)
    }
}
