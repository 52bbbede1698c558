//! Simulated nodes: which of them respond, and which peers can reach them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evenkeel::sys::{self, Rng};
use evenkeel_core::model::{Check, CheckTarget, NodeId};
use evenkeel_core::probe::{CheckFuture, ProbeError, ProbePhase, ProbeReport, ProbeSuccess, SimulatedNodes};
use tokio::time::sleep;

/// Shortest response time, and the range of the random time added to it.
const RESPONSE_MS: (usize, usize) = (1, 8);

/// How a simulated node behaves.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NodeCondition {
    /// The node responds.
    Up,
    /// The node refuses connections.
    Refuses,
    /// The node never responds.
    Silent,
}

/// All simulated nodes. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Nodes(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    conditions: Vec<NodeCondition>,
    /// Pairs of peer and node whose path is cut.
    cuts: BTreeSet<(usize, usize)>,
    rng: Rng,
    check_count: u64,
}

impl Nodes {
    /// Creates `count` nodes, all up.
    pub(super) fn new(count: usize, rng: Rng) -> Self {
        let state = State {
            conditions: vec![NodeCondition::Up; count],
            cuts: BTreeSet::new(),
            rng,
            check_count: 0,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the nodes as this peer can reach them.
    pub(super) fn seen_by(&self, peer: usize) -> Arc<dyn SimulatedNodes> {
        Arc::new(PeerToNodes {
            peer,
            nodes: self.clone(),
        })
    }

    /// Changes how a node behaves.
    pub(super) fn set(&self, node: usize, condition: NodeCondition) {
        self.state().conditions[node] = condition;
    }

    /// Returns the number of nodes.
    pub(super) fn count(&self) -> usize {
        self.state().conditions.len()
    }

    /// Returns how a node behaves.
    pub(super) fn condition(&self, node: usize) -> NodeCondition {
        self.state().conditions[node]
    }

    /// Returns whether the node at this address responds.
    pub(super) fn is_up_at(&self, address: SocketAddr) -> bool {
        self.condition(number(address)) == NodeCondition::Up
    }

    /// Cuts or restores the path from a peer to a node.
    pub(super) fn set_cut(&self, peer: usize, node: usize, is_cut: bool) {
        let mut state = self.state();
        if is_cut {
            state.cuts.insert((peer, node));
        } else {
            state.cuts.remove(&(peer, node));
        }
    }

    /// Returns whether the path from a peer to a node is cut.
    pub(super) fn is_cut(&self, peer: usize, node: usize) -> bool {
        self.state().cuts.contains(&(peer, node))
    }

    /// Returns the number of health checks started.
    pub(super) fn check_count(&self) -> u64 {
        self.state().check_count
    }

    fn state(&self) -> MutexGuard<'_, State> {
        super::lock(&self.0)
    }
}

#[derive(Debug)]
struct PeerToNodes {
    peer: usize,
    nodes: Nodes,
}

impl SimulatedNodes for PeerToNodes {
    fn ask(&self, target: &CheckTarget, check: &Check) -> CheckFuture {
        let (peer, nodes, timeout) = (self.peer, self.nodes.clone(), check.timeout);
        let node = number(target.address);
        Box::pin(async move {
            let began = sys::now();
            let response_time = {
                let mut state = nodes.state();
                state.check_count += 1;
                let (least, spread) = RESPONSE_MS;
                Duration::from_millis((least + state.rng.below(spread)) as u64)
            };
            let is_silent = || nodes.is_cut(peer, node) || nodes.condition(node) == NodeCondition::Silent;
            sleep(if is_silent() {
                timeout
            } else {
                response_time.min(timeout)
            })
            .await;
            // A peer that was starved meanwhile reports a timeout, as with a real deadline.
            let total = sys::now() - began;
            let outcome = if is_silent() || total >= timeout {
                Err(ProbeError::TimedOut(ProbePhase::Connect))
            } else if nodes.condition(node) == NodeCondition::Refuses {
                Err(ProbeError::Refused)
            } else {
                Ok(ProbeSuccess::Connected)
            };
            ProbeReport {
                connect: outcome.is_ok().then_some(response_time),
                ..ProbeReport::of(outcome, total)
            }
        })
    }
}

/// Returns the ID of a node.
pub(super) fn id(node: usize) -> NodeId {
    format!("n{node:03}").parse().expect("the name is valid")
}

/// Returns the address of a node, from 10.1.0.0 on. Peers use 10.0.0.0 on.
pub(super) fn address(node: usize) -> SocketAddr {
    let node = u32::try_from(node).expect("the network has enough addresses");
    SocketAddr::from((Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 1, 0, 0)) + node), 80))
}

fn number(address: SocketAddr) -> usize {
    match address {
        SocketAddr::V4(v4) => (u32::from(*v4.ip()) - u32::from(Ipv4Addr::new(10, 1, 0, 0))) as usize,
        SocketAddr::V6(_) => unreachable!("simulated nodes have IPv4 addresses"),
    }
}
