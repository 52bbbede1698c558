//! The replication state of PostgreSQL servers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::NodeKey;

/// The role of a PostgreSQL server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PostgresRole {
    /// The server accepts writes.
    Primary,
    /// The server follows the primary and only accepts reads.
    Replica {
        /// Time by which the replica lags behind, in milliseconds; `None`: unknown.
        lag_ms: Option<u32>,
    },
}

impl PostgresRole {
    /// Returns the name of the PostgreSQL server's role in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica { .. } => "replica",
        }
    }

    /// Returns the replication lag; `None` for a primary, or if the lag is unknown.
    pub fn lag_ms(self) -> Option<u32> {
        match self {
            Self::Primary => None,
            Self::Replica { lag_ms } => lag_ms,
        }
    }
}

/// The replication state that a PostgreSQL server reports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReplicationState {
    /// Role of the server: primary or replica.
    pub role: PostgresRole,
    /// Timeline that the server writes or follows. Each promotion begins a new timeline with the next number, so of two
    /// primaries, the one with the higher number was promoted later.
    pub timeline: u32,
}

impl ReplicationState {
    /// Returns whether the server accepts writes.
    pub fn is_primary(self) -> bool {
        self.role == PostgresRole::Primary
    }
}

/// The timeline that a PostgreSQL server has reported last.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct KnownTimeline {
    /// Number of the timeline.
    pub timeline: u32,
    /// System identifier of the database, which a primary shares with its replicas. Timelines of different databases
    /// cannot be compared. `None`: only other peers check the server.
    pub system_id: Option<i64>,
}

/// The last timelines of PostgreSQL servers.
pub type KnownTimelines = BTreeMap<NodeKey, KnownTimeline>;
