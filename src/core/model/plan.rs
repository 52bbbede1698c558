//! The leader's plans to move, start or stop nodes: their types, steps and results.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::id::ServerId;

/// The type of a leader's plan: to move, start or stop a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanKind {
    /// Moves a node to another server.
    Move,
    /// Starts a new node.
    Start,
    /// Stops a node that was started by a plan.
    Stop,
    /// A type that this version does not know. It does not touch such plans.
    #[serde(other)]
    Unknown,
}

impl PlanKind {
    /// Returns the name of the plan's type in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Unknown => "unknown",
        }
    }
}

/// A step of a plan to move, start or stop a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanStep {
    /// The node finishes its active requests.
    Drain,
    /// The driver moves, starts or stops the node.
    Act,
    /// The driver has finished, and the node must become healthy.
    Verify,
    /// The node is healthy, and the driver removes what is left of its previous state.
    Finish,
    /// The plan failed and is rolled back.
    Undo,
    /// The peer that carries out the plan did not respond for too long. The node stays as it is until that peer
    /// responds or an operator resolves the plan.
    Abandoned,
    /// A step that this version does not know. It does not touch such plans.
    #[serde(other)]
    Unknown,
}

impl PlanStep {
    /// Returns the name of the plan's step in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Act => "act",
            Self::Verify => "verify",
            Self::Finish => "finish",
            Self::Undo => "undo",
            Self::Abandoned => "abandoned",
            Self::Unknown => "unknown",
        }
    }
}

/// The result of a plan to move, start or stop a node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanOutcome {
    /// The plan succeeded.
    Done,
    /// The plan failed and was rolled back.
    RolledBack,
    /// The plan failed, and could not be rolled back completely.
    Failed,
    /// The reason for the plan was gone before anything was done.
    Cancelled,
    /// An operator resolved the plan, or a later plan took the place of an abandoned one.
    Resolved,
    /// A result that this version does not know.
    #[serde(other)]
    Unknown,
}

impl PlanOutcome {
    /// Returns the name of the plan's result in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::RolledBack => "rolled_back",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Resolved => "resolved",
            Self::Unknown => "unknown",
        }
    }
}

/// A server that was considered as the place for a node.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct ServerCandidate {
    /// Id of the server that was considered.
    pub server: ServerId,
    /// Result for people: `chosen: connected in 0.4 ms`, `connect: refused`, `blacklisted`.
    pub found: String,
}

/// A step that a plan has reached, with its time.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PlanStepRecord {
    /// The step that the plan has reached.
    pub step: PlanStep,
    /// Time at which the step began, in milliseconds since 1970, by the clock of the leader.
    pub at_ms: u64,
    /// Term of the leader that began the step.
    pub term: u64,
}
