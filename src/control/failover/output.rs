//! Outputs and inputs of the failover machine.

use std::collections::BTreeMap;

use evenkeel_cluster::catalog::{ContainerAddressChange, DrillChange, NodeContainer, PlanChange, ShiftChange};
use evenkeel_core::model::{
    DrainProgress, DriverName, EventKind, NodeAddress, NodeId, PeerId, PlanId, PoolName, RegionName, Server, ServerId,
};
use evenkeel_driver::{DriverAction, Effect, ExecutorResponse};

use super::operation::{ManualOperation, OperationError, OperationResponse};

/// An action of the failover machine that the leader has to carry out. Each one leads to an [`Input`], except events,
/// responses, stops of copies, and the recovery of servers.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Probes servers for a node that could move there, all at the same time.
    Probe {
        /// Number of the preparation that needs a server.
        preparation: u64,
        /// The servers, and the way to probe them.
        probe: ServerProbe,
    },
    /// Probes the server that a failed node has left, and writes [`FailoverWrite::EndEvacuation`] if it passes.
    ProbeRecovery {
        /// Id of the plan that moved the node.
        plan_id: PlanId,
        /// The server, and the way to probe it.
        probe: ServerProbe,
    },
    /// Writes a change to the catalog, in the leader's term.
    Write(FailoverWrite),
    /// Sends a request to a driver, after the elector has confirmed that this peer is still the leader.
    Ask {
        /// Peer whose driver carries out the action.
        executor: PeerId,
        /// Name of the driver that carries out the action.
        driver: DriverName,
        /// Action that the driver must carry out, with the node and the servers.
        effect: Effect,
    },
    /// Orders a driver to stop a node that it still runs although the node belongs elsewhere.
    StopCopy {
        /// Peer whose driver runs the node.
        executor: PeerId,
        /// Name of the driver that runs the node.
        driver: DriverName,
        /// The stop of the node.
        effect: Effect,
    },
    /// Sends the current term to an executor that has lost its record of earlier actions on a node, after the elector
    /// has confirmed that this peer is still the leader. The executor then rejects requests of earlier terms.
    Fence {
        /// Peer whose driver will carry out the next action on the node.
        executor: PeerId,
        /// Id of the plan that waits for the driver.
        plan_id: PlanId,
        /// Action that will be requested from the driver next.
        action: DriverAction,
        /// Id of the node whose record of earlier actions is lost.
        node: NodeId,
        /// Challenge that the executor sent, and that the leader returns to it.
        challenge: u64,
    },
    /// Asks all peers for their remaining requests to a node.
    CountDrain {
        /// Id of the plan that waits until the node is drained.
        plan_id: PlanId,
        /// Id of the node that is being drained.
        node: NodeId,
    },
    /// Checks a node from this peer, with the health checks of its pool.
    Verify {
        /// Id of the plan that has moved or started the node.
        plan_id: PlanId,
        /// Pool of the node, whose health checks are used.
        pool: PoolName,
        /// Address at which the node should respond after its move or start.
        address: NodeAddress,
        /// Region of the server with that address.
        region: RegionName,
    },
    /// Records an event.
    Tell(EventKind),
    /// Responds to an operator.
    Reply {
        /// Number of the operator's request that gets this response.
        ticket: u64,
        /// Response that the operator gets.
        answered: OperationResponse,
    },
}

impl Output {
    /// Creates the response that rejects the request of an operator.
    pub(super) fn refusal(ticket: u64, error: OperationError) -> Self {
        Self::Reply {
            ticket,
            answered: OperationResponse::Refused(error),
        }
    }
}

/// A change that failover writes to the catalog.
#[derive(Clone, Debug, PartialEq)]
pub enum FailoverWrite {
    /// Adds a new plan.
    Plan {
        /// Number of the preparation that led to the plan.
        preparation: u64,
        /// Change of the catalog that adds the plan.
        progress: PlanChange,
    },
    /// Moves a plan to another step, or ends it.
    Progress {
        /// Id of the plan that continues or ends.
        plan_id: PlanId,
        /// New step or outcome of the plan.
        progress: PlanChange,
    },
    /// Closes an abandoned plan.
    Resolve {
        /// Number of the operator's request to close the plan.
        ticket: u64,
        /// Id of the abandoned plan that is closed.
        plan_id: PlanId,
        /// Change of the catalog that ends the plan as resolved by an operator.
        progress: PlanChange,
    },
    /// Forgets the move of a failed node, so that its old server no longer counts as down.
    EndEvacuation(PlanId),
    /// Changes a traffic shift.
    Shift(ShiftChange),
    /// Changes a drill.
    Drill(DrillChange),
    /// Writes new addresses of containers.
    Relocate(Vec<ContainerAddressChange>),
    /// Records the containers of nodes, or that a node no longer has one (`None`).
    Containers(BTreeMap<NodeId, Option<NodeContainer>>),
}

/// Reason why a change was not written to the catalog.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum FailoverWriteError {
    /// The catalog rejected the change.
    #[error("{0}")]
    Refused(String),
    /// The cluster could not write the change at this moment, for example because its leader is changing.
    #[error("{0}")]
    Unavailable(String),
    /// It is not known whether the change was written. It may still be.
    #[error("it reached no majority in time")]
    Unknown,
}

/// Servers to probe for a node that could move there.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerProbe {
    /// Pool of the node. Its health checks are used.
    pub pool: PoolName,
    /// Servers to probe, the best first.
    pub servers: Vec<Server>,
    /// Health checks of this peer, or a driver that probes the servers.
    pub by: ProbeMethod,
}

/// Method of probing servers.
#[derive(Clone, Debug, PartialEq)]
pub enum ProbeMethod {
    /// Runs the checks of the pool from this peer, at these addresses.
    Check(Vec<NodeAddress>),
    /// Asks a driver to probe the servers.
    Driver {
        /// Peer whose driver probes the servers.
        executor: PeerId,
        /// Name of the driver that probes the servers.
        driver: DriverName,
        /// Requests to the driver, one for each server.
        effects: Vec<Effect>,
    },
}

/// Result of the probe by server, where an error says why the server cannot be used; or the peer that was to probe them
/// and did not respond.
pub type ProbeResults = Result<Vec<(ServerId, Result<String, String>)>, PeerId>;

/// An event that the failover machine handles, such as the result of an [`Output`].
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// Result of [`Output::Probe`].
    Probed {
        /// Number of the preparation that needs a server.
        preparation: u64,
        /// Results of the probe.
        found: ProbeResults,
    },
    /// Result of writing a new plan.
    Planned {
        /// Number of the preparation that led to the plan.
        preparation: u64,
        /// Revision of the plan, or the reason why it was not written.
        written: Result<u64, FailoverWriteError>,
    },
    /// Result of closing an abandoned plan.
    Resolved {
        /// Number of the operator's request to close the plan.
        ticket: u64,
        /// Id of the abandoned plan that was to be closed.
        plan_id: PlanId,
        /// Result of writing to the catalog that the plan is closed.
        written: Result<(), FailoverWriteError>,
    },
    /// Result of writing a plan's next step or outcome.
    Progressed {
        /// Id of the plan whose step or outcome was to be written.
        plan_id: PlanId,
        /// Result of writing the step or outcome.
        written: Result<(), String>,
    },
    /// Result of writing a change of a traffic shift or a drill.
    Shifted {
        /// Success, or the reason why the shift or drill was not changed.
        written: Result<(), String>,
    },
    /// Response to [`Output::Ask`] or [`Output::Fence`].
    Answered {
        /// Id of the plan for which the driver was asked.
        plan_id: PlanId,
        /// Action that was requested from the driver.
        action: DriverAction,
        /// Response of the executor; `None`: there was no response, or this peer is no longer the leader.
        answer: Option<ExecutorResponse>,
    },
    /// Result of [`Output::CountDrain`].
    Drained {
        /// Id of the plan that drains the node.
        plan_id: PlanId,
        /// Remaining requests to the node by peer; `None`: the peer did not respond.
        left: Vec<(PeerId, Option<DrainProgress>)>,
    },
    /// Result of [`Output::Verify`].
    Verified {
        /// Id of the plan whose node was checked.
        plan_id: PlanId,
        /// Result of the check as text, or the reason why it failed.
        found: Result<String, String>,
    },
    /// A request of an operator.
    Operate {
        /// Number of the operator's request, for the response.
        ticket: u64,
        /// ManualOperation that the operator requests.
        operation: ManualOperation,
    },
}
