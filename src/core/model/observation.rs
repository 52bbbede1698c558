//! Observations of nodes: the votes of single peers, and the verdict of the cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::replication::ReplicationState;
use super::usage::ResourceUsage;

/// The state of a node according to one peer, after `rise` and `fall` are applied. A greater value is worse.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// The node passes its checks.
    Up,
    /// The node responds, but reports a problem or fails a check that is not critical.
    Degraded,
    /// The node does not respond, or fails a critical check.
    Down,
}

/// The state of a node according to the observations of all peers.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The node gets requests.
    Up,
    /// The node gets requests with half of its weight.
    Degraded,
    /// The node gets no requests.
    Down,
    /// No peer knows the state yet. The node gets no requests until one does.
    #[default]
    Unknown,
}

impl Health {
    /// Returns the name of the node's state in JSON.
    pub fn name(self) -> &'static str {
        Verdict::from(self).name()
    }
}

impl From<Health> for Verdict {
    fn from(health: Health) -> Self {
        match health {
            Health::Up => Self::Up,
            Health::Degraded => Self::Degraded,
            Health::Down => Self::Down,
        }
    }
}

impl Verdict {
    /// Returns the name of the verdict about a node in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// The report of one peer about a node, as other peers receive it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NodeHealthReport {
    /// The peer's vote on the state of the node; `None`: the peer has no vote yet, or other peers check the node.
    pub vote: Option<Health>,
    /// True if the peer has ever had a successful check at this address.
    pub reached_before: bool,
    /// Moving average of the time that health checks take to connect.
    pub latency: Option<Duration>,
    /// Resource usage of the node.
    pub usage: ResourceUsage,
    /// Replication state of a PostgreSQL server; `None`: unknown, or another kind of node.
    pub replication: Option<ReplicationState>,
    /// True if the peer sends no requests to the node because of its own traffic, whatever the verdict is.
    pub ejected: bool,
}

/// The observations of one peer about a node. `vote` is `None` until enough checks in a row have agreed for the first
/// time, and if other peers check the node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observation {
    /// The vote of the peer on the state of the node.
    pub vote: Option<Health>,
    /// True if this peer has ever had a successful check at this address. Otherwise, its down vote does not count.
    pub reached_before: bool,
    /// Moving average of the time that health checks take to connect.
    pub latency: Option<Duration>,
    /// Last known resource usage of the node; empty while the node is down.
    pub usage: ResourceUsage,
    /// Last known replication state of a PostgreSQL server. It stays known while the server is down.
    pub replication: Option<ReplicationState>,
    /// Last known system identifier of the database of a PostgreSQL server. Other peers do not get it.
    pub system_id: Option<i64>,
    /// Result of the last check, for people: `connect: refused`, `status 503`, `ok 200 in 1.2 ms`.
    pub last_result: String,
    /// Number of checks so far.
    pub checks_total: u64,
    /// Number of these checks that have failed.
    pub checks_failed: u64,
    /// Number of equal results in a row: positive for successful checks, negative for failed ones.
    pub streak: i32,
}

impl Observation {
    /// Returns the report about the node for other peers. `ejected` is not known here, because it depends on the peer's
    /// traffic.
    pub fn to_report(&self) -> NodeHealthReport {
        let Self {
            vote,
            reached_before,
            latency,
            usage,
            replication,
            ..
        } = *self;
        NodeHealthReport {
            vote,
            reached_before,
            latency,
            usage,
            replication,
            ejected: false,
        }
    }
}
