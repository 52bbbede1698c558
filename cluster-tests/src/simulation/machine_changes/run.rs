//! Runs the cluster while clients change its catalog, and checks the invariants at each step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evenkeel::sys::Rng;
use evenkeel_cluster::state::State;
use evenkeel_core::model::{ClusterId, Term};
use serde_json::{Value, json};
use tokio::sync::oneshot::error::TryRecvError;

use crate::simulation::peers::Peers;
use crate::simulation::process::PendingResponse;
use crate::simulation::trace::Trace;
use crate::simulation::{Violation, choose, random_time};

/// Longer than in other scenarios, because this one is run with thousands of seeds.
const STEP: Duration = Duration::from_millis(10);
/// Time limit after the last fault for a cluster with a leader.
const SETTLED_WITHIN: Duration = Duration::from_secs(40);
/// Time limit for a response of the API.
const RESPONSE_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct Run<'t> {
    pub(super) peers: Peers,
    pub(super) rng: Rng,
    pub(super) trace: &'t mut Trace,
    /// The machines that belong to the cluster.
    pub(super) members: Vec<usize>,
    /// The pools whose creation was confirmed.
    pub(super) confirmed: BTreeSet<String>,
    pub(super) has_clients: bool,
    /// The machine that has led each term.
    leaders: BTreeMap<(ClusterId, Term), usize>,
    pending: Vec<(String, PendingResponse)>,
    write_count: usize,
    writes_at: Duration,
}

impl<'t> Run<'t> {
    pub(super) fn new(peers: Peers, members: Vec<usize>, rng: Rng, trace: &'t mut Trace) -> Self {
        Self {
            peers,
            rng,
            trace,
            members,
            confirmed: BTreeSet::new(),
            has_clients: true,
            leaders: BTreeMap::new(),
            pending: Vec::new(),
            write_count: 0,
            writes_at: Duration::ZERO,
        }
    }

    pub(super) fn note(&mut self, what: &str) {
        self.trace.event(self.peers.elapsed(), &format_args!("-- {what}"));
    }

    pub(super) fn state(&self, peer: usize) -> Option<std::sync::Arc<State>> {
        Some(self.peers.process(peer)?.parts.context.state.load())
    }

    pub(super) fn choose_member(&mut self) -> usize {
        choose(&mut self.rng, &self.members).expect("the cluster has members")
    }

    /// Runs for a random time in this range of milliseconds.
    pub(super) fn pass(&mut self, range_ms: (usize, usize)) -> Result<(), Violation> {
        let until = self.peers.elapsed() + random_time(&mut self.rng, range_ms);
        while self.peers.elapsed() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Cuts up to three random links between any machines.
    pub(super) fn cut_some_links(&mut self) {
        let running: Vec<usize> = self.peers.running().chain(self.members.clone()).collect();
        for _ in 0..self.rng.below(4) {
            let [one, other] = [(); 2].map(|()| running[self.rng.below(running.len())]);
            if one != other {
                self.note(&format!("cut p{one:02}-p{other:02}"));
                self.peers.set_cut(one, other, true);
                self.peers.set_cut(other, one, true);
            }
        }
    }

    pub(super) fn heal(&mut self) {
        for peer in 0..self.peers.count() {
            self.heal_links_of(peer);
        }
    }

    pub(super) fn heal_links_of(&mut self, peer: usize) {
        for other in 0..self.peers.count() {
            self.peers.set_cut(peer, other, false);
            self.peers.set_cut(other, peer, false);
        }
    }

    /// Sends a request to the API of a peer, and returns the body of a successful response.
    pub(super) fn call(
        &mut self,
        peer: usize,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Option<Value>, Violation> {
        let mut response = self
            .peers
            .process(peer)
            .expect("the peer runs")
            .call(method, path, body);
        let until = self.peers.elapsed() + RESPONSE_WITHIN;
        while self.peers.elapsed() < until {
            match response.try_recv() {
                Ok((200..300, body)) => return Ok(Some(body)),
                Ok((status, body)) => {
                    self.note(&format!("{method} {path} at p{peer:02}: {status} {body}"));
                    return Ok(None);
                }
                Err(_) => self.step()?,
            }
        }
        Err(Violation(format!("p{peer:02} does not respond to {method} {path}")))
    }

    /// Ends all cuts, and waits until the members have one leader, their votes, and every confirmed change.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        self.heal();
        self.has_clients = false;
        let until = self.peers.elapsed() + SETTLED_WITHIN;
        loop {
            self.pass((50, 60))?;
            match self.members.iter().find_map(|peer| self.find_flaw(*peer)) {
                None if self.pending.is_empty() => break,
                Some(flaw) if self.peers.elapsed() > until => return Err(Violation(flaw)),
                None | Some(_) => {}
            }
        }
        self.has_clients = true;
        Ok(())
    }

    fn find_flaw(&self, peer: usize) -> Option<String> {
        let state = self.state(peer)?;
        let first = self.state(self.members[0])?;
        let election = &state.election;

        let has_leader = state.leader().is_some() && state.leader() == first.leader() && election.cluster.is_some();
        let is_current = election.committed == first.election.committed && state.applied.is_current(election);
        let knows_all = state.members.iter().count() == self.members.len();
        let lost = evenkeel_cluster::catalog::electors_without_votes(&state.members.own().id, election, &state.peers);
        if !has_leader || election.cluster != first.election.cluster || !is_current || !knows_all || !lost.is_empty() {
            let founding = &state.founding;
            return Some(format!(
                "p{peer:02} has not settled: {founding:?}, {:?}, {election:?}",
                state.members
            ));
        }

        let has_pool = |name: &&String| {
            state
                .applied
                .catalog
                .pools()
                .iter()
                .any(|pool| pool.name.as_str() == *name)
        };
        let lost = self.confirmed.iter().find(|name| !has_pool(name))?;
        Some(format!("p{peer:02} lacks the confirmed pool {lost}"))
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.peers.step_by(STEP);
        self.collect_responses();
        if self.has_clients && self.writes_at <= self.peers.elapsed() {
            self.writes_at = self.peers.elapsed() + random_time(&mut self.rng, (100, 900));
            self.send_write();
        }
        self.check_leaders()
    }

    /// Creates a pool at any running machine, also at a copy.
    fn send_write(&mut self) {
        let running: Vec<usize> = self.peers.running().collect();
        let Some(process) = choose(&mut self.rng, &running).and_then(|peer| self.peers.process(peer)) else {
            return;
        };
        self.write_count += 1;
        let name = format!("pool-{}", self.write_count);
        let response = process.call("POST", "/api/v1/pools", &json!({ "name": name }));
        self.pending.push((name, response));
    }

    fn collect_responses(&mut self) {
        let now = self.peers.elapsed();
        self.pending.retain_mut(|(name, response)| match response.try_recv() {
            Ok((200..300, _)) => {
                self.trace.event(now, &format_args!("{name} is confirmed"));
                self.confirmed.insert(name.clone());
                false
            }
            Ok(_) | Err(TryRecvError::Closed) => false,
            Err(TryRecvError::Empty) => true,
        });
    }

    fn check_leaders(&mut self) -> Result<(), Violation> {
        for peer in 0..self.peers.count() {
            let Some(state) = self.state(peer) else { continue };
            let Some(key) = state.election.cluster.zip(state.election.leads()) else {
                continue;
            };
            let (_, term) = key;
            match self.leaders.insert(key, peer) {
                None => self
                    .trace
                    .event(self.peers.elapsed(), &format_args!("p{peer:02} leads term {term}")),
                Some(other) if other != peer => {
                    return Err(Violation(format!(
                        "p{other:02} and p{peer:02} have both led term {term}"
                    )));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}
