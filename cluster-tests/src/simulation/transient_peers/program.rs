//! A program that uses the library: it registers one service, and picks nodes for its calls.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use evenkeel::model::NodeId;
use evenkeel::{CallError, Node, Registration};

use crate::simulation::nodes;
use crate::simulation::process::Process;

/// The pools of the services. The catalog has none of them.
pub(super) const POOLS: [&str; 2] = ["basket", "stock"];

type PendingPick = Pin<Box<dyn Future<Output = Result<Node, CallError>>>>;
type PendingConnection = Pin<Box<dyn Future<Output = Result<(), CallError>>>>;

/// The state of a program. The scenario polls its futures, so that it judges each pick at the moment of that pick.
#[derive(Default)]
pub(super) struct SimulatedProgram {
    registration: Option<Registration>,
    /// True while the program does not want to offer its service.
    pub(super) is_withdrawn: bool,
    pick: Option<PendingPick>,
    connection: Option<(NodeId, PendingConnection)>,
}

impl SimulatedProgram {
    /// Registers the service, unless it is registered or the peer has not joined yet. Returns the id of the new node.
    pub(super) fn register_if_due(&mut self, process: &Process, host: usize) -> Option<NodeId> {
        if self.registration.is_some() || self.is_withdrawn || process.parts.context.state.load().members.is_alone() {
            return None;
        }

        let address = nodes::address(host);
        let builder = process.embedded()?.register(POOLS[host % POOLS.len()], address.port());
        let registered = process.enter(|_| builder.address(address.ip()).into_future().into_inner());
        let registration = self.registration.insert(registered.expect("the service is valid"));
        Some(registration.id().clone())
    }

    /// Ends the registration without a drain.
    pub(super) fn withdraw(&mut self, process: &Process) {
        self.is_withdrawn = true;
        process.enter(|_| self.registration = None);
    }

    /// Continues the pick that waits for a node, or begins one in `pool`. Returns the node once there is one.
    pub(super) fn pick(&mut self, process: &Process, pool: &str) -> Option<Node> {
        let pool = process.embedded()?.pool(pool);
        let mut pick: PendingPick = match self.pick.take() {
            Some(waiting) => waiting,
            None => Box::pin(async move { pool.pick().await }),
        };

        match poll_once(process, &mut pick) {
            Poll::Ready(result) => result.ok(),
            Poll::Pending => {
                self.pick = Some(pick);
                None
            }
        }
    }

    /// Begins to connect to a node whose port is closed, so that the library handles the refusal.
    pub(super) fn connect(&mut self, node: Node) {
        let id = node.id().clone();
        self.connection = Some((id, Box::pin(async move { node.connect().await.map(drop) })));
    }

    /// Continues the attempt to connect, if there is one. Returns the node if it has refused the connection.
    pub(super) fn poll_refusal(&mut self, process: &Process) -> Poll<Option<NodeId>> {
        let Some((_, connecting)) = &mut self.connection else {
            return Poll::Ready(None);
        };
        // Another program may have taken the port meanwhile.
        let is_refused = ready!(poll_once(process, connecting)).is_err();
        Poll::Ready(self.connection.take().filter(|_| is_refused).map(|(id, _)| id))
    }
}

fn poll_once<T>(process: &Process, future: impl Future<Output = T>) -> Poll<T> {
    process.enter(|_| pin!(future).poll(&mut Context::from_waker(Waker::noop())))
}
