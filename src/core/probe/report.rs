//! The result of a health check, and its measurements.

use std::fmt;
use std::time::Duration;

use super::error::ProbeError;
use crate::model::{PostgresRole, ReplicationState, ResourceUsage};

/// Result of one health check, with its timings.
#[derive(Clone, Debug, PartialEq)]
pub struct ProbeReport {
    /// Successful result, or the reason why the check failed.
    pub outcome: Result<ProbeSuccess, ProbeError>,
    /// Time to open the TCP connection, without TLS; `None` if it was not opened.
    pub connect: Option<Duration>,
    /// Duration of the TLS handshake; `None` if it was not completed, or if the check does not use TLS.
    pub tls: Option<Duration>,
    /// CPU and memory usage that the node reports.
    pub usage: ResourceUsage,
    /// Replication role that a PostgreSQL server reports.
    pub replication: Option<ReplicationState>,
    /// Position in the write-ahead log, in bytes, up to which a primary has written it or a replica has replayed it.
    pub log_position: Option<u64>,
    /// System identifier of the database of a PostgreSQL server.
    pub system_id: Option<i64>,
    /// Message about reported usage values that are invalid.
    pub refused: Option<String>,
    /// Time from the start until the result was known.
    pub total: Duration,
}

impl ProbeReport {
    /// Creates the report on a health check with only an outcome and a total time.
    pub fn of(outcome: Result<ProbeSuccess, ProbeError>, total: Duration) -> Self {
        Self {
            outcome,
            connect: None,
            tls: None,
            usage: ResourceUsage::default(),
            replication: None,
            log_position: None,
            system_id: None,
            refused: None,
            total,
        }
    }
}

impl fmt::Display for ProbeReport {
    /// Formats the result of a health check in one line: `ok 200 in 1.2 ms`, `connect: refused`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.outcome {
            Ok(found) => write!(f, "ok {found} in {:.1} ms", self.total.as_secs_f64() * 1e3)?,
            Err(error) => error.fmt(f)?,
        }
        if let Some(refused) = &self.refused {
            write!(f, "; {refused}")?;
        }
        Ok(())
    }
}

/// Measurements of a health check, collected whether it succeeds or not.
#[derive(Debug, Default)]
pub(super) struct ProbeMeasurements {
    pub(super) connect: Option<Duration>,
    pub(super) tls: Option<Duration>,
    pub(super) usage: ResourceUsage,
    pub(super) replication: Option<ReplicationState>,
    pub(super) log_position: Option<u64>,
    pub(super) system_id: Option<i64>,
    pub(super) refused: Option<String>,
}

/// Successful result of a health check.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ProbeSuccess {
    /// The connection was opened, with TLS if the node uses it. The check expects no data.
    Connected,
    /// The node sent the expected bytes.
    Expected,
    /// The response has a status within the check's range.
    Status(u16),
    /// The node's certificate is valid for this time.
    Certified {
        /// Number of whole days.
        days_left: u64,
    },
    /// The node's certificate is valid, but expires soon.
    Ending {
        /// Number of whole days.
        days_left: u64,
    },
    /// The MQTT broker or MySQL server accepted the login.
    Accepted,
    /// The PostgreSQL server reported its replication role.
    Replicates(ReplicationState),
    /// The node reports that it is healthy, with this word.
    Well(String),
    /// The node responds but reports that it is degraded, with this word.
    Degraded(String),
}

impl fmt::Display for ProbeSuccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connected => f.write_str("connected"),
            Self::Certified { days_left } => write!(f, "certificate valid for {days_left} days"),
            Self::Ending { days_left } => write!(f, "certificate expires in {days_left} days"),
            Self::Accepted => f.write_str("accepted"),
            Self::Replicates(ReplicationState { role, timeline }) => match role {
                PostgresRole::Primary => write!(f, "primary of timeline {timeline}"),
                PostgresRole::Replica { lag_ms: Some(0) } => write!(f, "replica of timeline {timeline}"),
                // The replica may be up to date all the same, if nothing is written.
                PostgresRole::Replica { lag_ms: Some(ms) } => {
                    write!(
                        f,
                        "replica of timeline {timeline}, last transaction {:.1} s ago",
                        f64::from(*ms) / 1e3
                    )
                }
                PostgresRole::Replica { lag_ms: None } => write!(f, "replica of timeline {timeline}, lag unknown"),
            },
            Self::Expected => f.write_str("responded as expected"),
            Self::Status(status) => write!(f, "{status}"),
            Self::Well(word) | Self::Degraded(word) => write!(f, "says {word:?}"),
        }
    }
}
