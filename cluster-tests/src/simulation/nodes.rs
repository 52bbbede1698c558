//! Simulated nodes: which of them run, and which peers can reach them. Each is an HTTP server on a machine of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evenkeel::sys::Rng;
use evenkeel_core::model::NodeId;
use tokio::runtime::Handle;

use super::node_server::{Application, NodeCapacity, NodeServer};
use super::setup::peer_address;
use super::sockets::Sockets;

/// How a simulated node behaves.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NodeCondition {
    /// The node responds.
    Up,
    /// Its process is dead, so its machine refuses connections.
    Refuses,
    /// Its machine is cut from all others.
    Silent,
    /// Its machine accepts connections, but its process does no work. It continues where it was.
    Frozen,
}

/// All simulated nodes.
#[derive(Debug)]
pub(super) struct Nodes {
    sockets: Sockets,
    runtime: Handle,
    state: Mutex<NodeTable>,
}

#[derive(Debug)]
struct NodeTable {
    nodes: Vec<NodeMachine>,
    application: Option<Arc<dyn Application>>,
    rng: Rng,
}

#[derive(Debug)]
struct NodeMachine {
    condition: NodeCondition,
    capacity: NodeCapacity,
    /// `None`: its process is dead.
    server: Option<NodeServer>,
}

impl Nodes {
    /// Starts `count` nodes on this runtime. Without an application, they respond only to health checks.
    pub(super) fn new(count: usize, sockets: Sockets, runtime: Handle, rng: Rng) -> Self {
        let dead = |_| NodeMachine {
            condition: NodeCondition::Refuses,
            capacity: NodeCapacity::default(),
            server: None,
        };
        let table = NodeTable {
            nodes: (0..count).map(dead).collect(),
            application: None,
            rng,
        };
        let nodes = Self {
            sockets,
            runtime,
            state: Mutex::new(table),
        };
        for node in 0..count {
            nodes.set(node, NodeCondition::Up);
        }
        nodes
    }

    /// Starts all nodes again with this application, each with the capacity that the function `capacity` returns.
    pub(super) fn deploy(&self, application: Arc<dyn Application>, capacity: impl Fn(usize) -> NodeCapacity) {
        self.state().application = Some(application);
        for node in 0..self.count() {
            self.set(node, NodeCondition::Refuses);
            self.state().nodes[node].capacity = capacity(node);
            self.set(node, NodeCondition::Up);
        }
    }

    /// Changes how a node behaves.
    pub(super) fn set(&self, node: usize, condition: NodeCondition) {
        let NodeTable {
            nodes,
            application,
            rng,
        } = &mut *self.state();
        let machine = &mut nodes[node];
        let ip = address(node).ip();
        machine.condition = condition;
        self.sockets.set_unplugged(ip, condition == NodeCondition::Silent);

        if condition == NodeCondition::Refuses {
            self.sockets.close_all(ip);
            machine.server = None;
            return;
        }

        let _entered = self.runtime.enter();
        let server = machine.server.get_or_insert_with(|| {
            let listener = self.sockets.on(ip).listen_at_every_port();
            NodeServer::start(
                node,
                listener,
                machine.capacity,
                application.clone(),
                Rng::from_seed(rng.bits()),
            )
        });
        server.set_frozen(condition == NodeCondition::Frozen);
    }

    /// Returns the number of nodes.
    pub(super) fn count(&self) -> usize {
        self.state().nodes.len()
    }

    /// Returns how a node behaves.
    pub(super) fn condition(&self, node: usize) -> NodeCondition {
        self.state().nodes[node].condition
    }

    /// Returns whether the node at this address responds.
    pub(super) fn is_up_at(&self, address: SocketAddr) -> bool {
        self.condition(number(address)) == NodeCondition::Up
    }

    /// Cuts or restores the path between a peer and a node.
    pub(super) fn set_cut(&self, peer: usize, node: usize, is_cut: bool) {
        let (peer, node) = (peer_address(peer).ip(), address(node).ip());
        self.sockets.set_cut(peer, node, is_cut);
        self.sockets.set_cut(node, peer, is_cut);
    }

    /// Sets the round-trip time between a peer and a node.
    pub(super) fn set_distance(&self, peer: usize, node: usize, round_trip: Duration) {
        let (peer, node) = (peer_address(peer).ip(), address(node).ip());
        self.sockets.set_delay(peer, node, round_trip / 2);
        self.sockets.set_delay(node, peer, round_trip / 2);
    }

    /// Returns whether the path between a peer and a node is cut.
    pub(super) fn is_cut(&self, peer: usize, node: usize) -> bool {
        self.sockets.is_cut(peer_address(peer).ip(), address(node).ip())
    }

    fn state(&self) -> MutexGuard<'_, NodeTable> {
        super::lock(&self.state)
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
