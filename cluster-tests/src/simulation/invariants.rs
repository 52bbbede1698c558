//! Checks invariants of a simulated cluster, during faults and after they end.

use std::collections::BTreeMap;
use std::time::Duration;

use evenkeel_core::model::{Member, Members, Node, NodeId, ObserverPolicy, PeerState, RegionName, Verdict};
use evenkeel_core::view::observers::ObservedNode;

use super::Violation;
use super::nodes::{self, NodeCondition};
use super::peers::{PeerView, Peers};
use super::setup::{peer_id, peer_number};
use super::trace::Trace;

/// Longest time for which a peer may call a node down that is up and that most of its observers reach. The node needs
/// two checks at the interval for nodes that are down, and the result has to spread. A peer that has just lost or found
/// others also waits until old votes expire.
const DOWN_WRONGLY_MAX: Duration = Duration::from_secs(6);
/// Time after starvation in which other peers may still consider the peer dead.
const GRACE_AFTER_STARVATION: Duration = Duration::from_secs(3);

/// Rules that apply in addition to the permanent ones.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Rules {
    /// No running peer may be called dead.
    pub(super) no_death: bool,
    /// No node that is up may be called down, not even briefly.
    pub(super) no_down: bool,
    /// A running peer may be called dead only if it was starved.
    pub(super) no_accusation: bool,
}

/// Compares the state of every peer with the truth, records changes in the trace, and returns violations.
#[derive(Debug, Default)]
pub(super) struct InvariantChecker {
    /// The rules that apply now.
    pub(super) rules: Rules,
    seen: BTreeMap<usize, PeerView>,
    wrong_since: BTreeMap<(usize, usize), Duration>,
    starved_at: BTreeMap<usize, Duration>,
    observed: Vec<ObservedNode>,
    /// Longest time for which a node was wrongly called down.
    pub(super) down_wrongly_max: Duration,
    /// Number of times a running peer was called dead.
    pub(super) deaths_wrongly: u64,
}

impl InvariantChecker {
    /// Checks every peer.
    pub(super) fn check(&mut self, peers: &Peers, trace: &mut Trace) -> Result<(), Violation> {
        let now = peers.elapsed();
        for peer in 0..peers.count() {
            if peers.is_starved(peer) {
                // A starved peer has no current state to check.
                self.starved_at.insert(peer, now);
                self.wrong_since.retain(|(of, _), _| *of != peer);
                continue;
            }
            let Some(view) = peers.view(peer) else {
                self.seen.remove(&peer);
                self.wrong_since.retain(|(of, _), _| *of != peer);
                continue;
            };
            let before = self.seen.get(&peer).cloned().unwrap_or_default();
            if before != view {
                self.record_changes(peer, &before, &view, peers, trace)?;
                self.seen.insert(peer, view.clone());
            }
            self.check_nodes(peer, &view, peers)?;
        }
        Ok(())
    }

    /// Returns a peer whose view of another peer is wrong; `None` if all are right. Call it when peers have had time to
    /// converge.
    pub(super) fn disagree_on_peers(&self, peers: &Peers) -> Option<String> {
        for peer in peers.running() {
            let view = self.seen.get(&peer)?;
            for other in (0..peers.count()).filter(|other| *other != peer) {
                let seen = view.peers.iter().find(|(number, ..)| *number == other);
                let is_right = if peers.is_running(other) {
                    seen.is_some_and(|(_, state, start)| *state == PeerState::Alive && *start == peers.starts(other))
                } else {
                    seen.is_none_or(|(_, state, _)| *state == PeerState::Dead)
                };
                if !is_right {
                    let state = seen.map_or("not at all", |(_, state, _)| state.name());
                    let is = if peers.is_running(other) {
                        "runs"
                    } else {
                        "does not run"
                    };
                    return Some(format!("p{peer:02} sees p{other:02} {state}, but it {is}"));
                }
            }
        }
        None
    }

    /// Returns a node on which two peers disagree.
    pub(super) fn disagree_on_verdicts(&self, peers: &Peers) -> Option<String> {
        let mut running = peers.running();
        let first = running.next()?;
        let expected = &self.seen.get(&first)?.verdicts;
        for peer in running {
            let verdicts = &self.seen.get(&peer)?.verdicts;
            if let Some(node) = (0..expected.len()).find(|node| expected[*node] != verdicts[*node]) {
                let (here, there) = (expected[node].name(), verdicts[node].name());
                return Some(format!(
                    "n{node:03} is {here} according to p{first:02} and {there} according to p{peer:02}"
                ));
            }
        }
        None
    }

    /// Returns a peer whose verdict on a node is wrong.
    pub(super) fn wrong_on_nodes(&self, peers: &Peers) -> Option<String> {
        for peer in peers.running() {
            let verdicts = &self.seen.get(&peer)?.verdicts;
            for (node, verdict) in verdicts.iter().enumerate() {
                let is_up = peers.nodes().condition(node) == NodeCondition::Up;
                if is_up != (*verdict == Verdict::Up) {
                    return Some(format!(
                        "n{node:03} is {} according to p{peer:02}, which is wrong",
                        verdict.name()
                    ));
                }
            }
        }
        None
    }

    /// Returns the peers that this peer considered unreliable at the last check.
    pub(super) fn doubtful(&self, peer: usize) -> &[usize] {
        self.seen.get(&peer).map_or(&[], |view| &view.doubtful)
    }

    fn record_changes(
        &mut self,
        peer: usize,
        before: &PeerView,
        after: &PeerView,
        peers: &Peers,
        trace: &mut Trace,
    ) -> Result<(), Violation> {
        let now = peers.elapsed();
        let was_starved_recently = |of: usize| {
            self.starved_at
                .get(&of)
                .is_some_and(|at| now < *at + GRACE_AFTER_STARVATION)
        };
        for (other, state, start) in after.peers.iter().filter(|row| !before.peers.contains(row)) {
            trace.event(
                now,
                &format_args!("p{peer:02}: p{other:02}.{start} is {}", state.name()),
            );
            let is_wrong = *state == PeerState::Dead && peers.is_running(*other) && *start == peers.starts(*other);
            if !is_wrong || !peers.is_running(peer) {
                continue;
            }
            self.deaths_wrongly += 1;
            if self.rules.no_death {
                return Err(Violation(format!("p{peer:02} calls p{other:02} dead, but it runs")));
            }
            if self.rules.no_accusation && !was_starved_recently(*other) {
                return Err(Violation(format!(
                    "p{peer:02} calls p{other:02} dead, but it runs and was not starved"
                )));
            }
        }
        for node in 0..after.verdicts.len() {
            let (was, is) = (before.verdicts.get(node), after.verdicts[node]);
            if was == Some(&is) {
                continue;
            }
            trace.event(now, &format_args!("p{peer:02}: n{node:03} is {}", is.name()));
            if self.rules.no_down && is == Verdict::Down && peers.nodes().condition(node) == NodeCondition::Up {
                return Err(Violation(format!("p{peer:02} calls n{node:03} down, but it is up")));
            }
        }
        if before.doubtful != after.doubtful {
            trace.event(now, &format_args!("p{peer:02}: unreliable peers: {:?}", after.doubtful));
        }
        Ok(())
    }

    fn check_nodes(&mut self, peer: usize, view: &PeerView, peers: &Peers) -> Result<(), Violation> {
        let now = peers.elapsed();
        for (node, verdict) in view.verdicts.iter().enumerate() {
            let is_wrong = *verdict == Verdict::Down
                && peers.nodes().condition(node) == NodeCondition::Up
                && peers.is_running(peer)
                && !view.doubtful.contains(&peer)
                && self.most_reach(peer, view, node, peers);
            if !is_wrong {
                self.wrong_since.remove(&(peer, node));
                continue;
            }
            let since = *self.wrong_since.entry((peer, node)).or_insert(now);
            self.down_wrongly_max = self.down_wrongly_max.max(now - since);
            if now - since > DOWN_WRONGLY_MAX {
                return Err(Violation(format!(
                    "p{peer:02} has called n{node:03} down since {} ms, which is up and which most of its observers \
                        reach",
                    since.as_millis()
                )));
            }
        }
        Ok(())
    }

    /// Returns whether more than half of a node's observers, as `peer` assigns them, run and reach the node.
    fn most_reach(&mut self, peer: usize, view: &PeerView, node: usize, peers: &Peers) -> bool {
        let member = |number: usize| Member {
            id: peer_id(number),
            region: RegionName::default(),
        };
        let living = view.peers.iter().filter(|(_, state, _)| *state != PeerState::Dead);
        let members = Members::new(member(peer), living.map(|(number, ..)| member(*number)));
        while self.observed.len() <= node {
            let number = self.observed.len();
            let id: NodeId = nodes::id(number);
            let node = Node::new(id, nodes::address(number).into());
            self.observed.push(ObservedNode::new(&node, ObserverPolicy::Divided));
        }
        let observers = self.observed[node].observers(&members);
        let reaches = |number: usize| {
            peers.is_running(number) && !peers.is_starved(number) && !peers.nodes().is_cut(number, node)
        };
        let numbers = observers.iter().filter_map(|observer| peer_number(&observer.id));
        numbers.filter(|number| reaches(*number)).count() * 2 > observers.len()
    }
}
