//! Runs one health check of one node: HTTP, TCP, TLS, gRPC, MQTT, MySQL or PostgreSQL. Each check returns its result
//! and the duration of each phase.
//!
//! Each check opens a connection of its own and closes it afterwards, so that the result is what a new client would
//! experience. This module does not decide whether a result means up or down.

mod connect;
mod error;
mod grpc;
mod http;
mod identity;
mod mqtt;
mod mysql;
mod postgres;
mod reported_health;
mod tcp;
mod tls;

use std::fmt;
use std::pin::Pin;
use std::time::{Duration, Instant};

pub use error::{ProbeError, ProbePhase};

use crate::model::{Check, CheckKind, CheckTarget, PostgresRole, ReplicationState, ResourceUsage, TcpCheck, Transport};
use crate::sys;
use crate::tls::NodeTls;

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
    /// Message about reported usage values that are invalid.
    pub refused: Option<String>,
    /// Time from the start until the result was known.
    pub total: Duration,
}

/// Measurements of a health check, collected whether it succeeds or not.
#[derive(Debug, Default)]
struct ProbeMeasurements {
    connect: Option<Duration>,
    tls: Option<Duration>,
    usage: ResourceUsage,
    replication: Option<ReplicationState>,
    log_position: Option<u64>,
    refused: Option<String>,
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
                    write!(f, "replica of timeline {timeline}, last transaction {:.1} s ago", f64::from(*ms) / 1e3)
                }
                PostgresRole::Replica { lag_ms: None } => write!(f, "replica of timeline {timeline}, lag unknown"),
            },
            Self::Expected => f.write_str("responded as expected"),
            Self::Status(status) => write!(f, "{status}"),
            Self::Well(word) | Self::Degraded(word) => write!(f, "says {word:?}"),
        }
    }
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
        self.refused.iter().try_for_each(|refused| write!(f, "; {refused}"))
    }
}

/// The outcome of a health check, and the time at which it was known.
type CheckOutcome = (Result<ProbeSuccess, ProbeError>, Instant);

/// Runs a health check of one address of a node, within `check.timeout` from now. If the check is of kind `none`, or
/// needs more than the network, only opens a connection.
///
/// Dropping the future closes the connection.
pub async fn run_check(target: &CheckTarget, check: &Check, tls: &NodeTls) -> ProbeReport {
    let began = sys::now();
    let deadline = began + check.timeout;
    let mut seen = ProbeMeasurements::default();
    let connection = TcpCheck::default();
    // Boxed, so that the task of a small check has no room for the largest one.
    let exchange: Pin<Box<dyn Future<Output = CheckOutcome> + Send>> = match &check.kind {
        CheckKind::Http(http) => Box::pin(http::check(target, (http, check.http2), tls, deadline, &mut seen)),
        CheckKind::Tcp(tcp) if *tcp == connection && target.transport == Transport::Plain => {
            Box::pin(tcp::check_port(target, deadline, &mut seen))
        }
        CheckKind::Tcp(tcp) => Box::pin(tcp::check(target, tcp, tls, deadline, &mut seen)),
        CheckKind::Tls(of_tls) => Box::pin(tls::check(target, of_tls, tls, deadline, &mut seen)),
        CheckKind::Mqtt(mqtt) => Box::pin(mqtt::check(target, mqtt, tls, deadline, &mut seen)),
        CheckKind::Mysql(user) => Box::pin(mysql::check(target, user, tls, deadline, &mut seen)),
        CheckKind::Grpc(grpc) => Box::pin(grpc::check(target, grpc, tls, deadline, &mut seen)),
        CheckKind::Postgres(postgres) => Box::pin(postgres::check(target, postgres, tls, deadline, &mut seen)),
        CheckKind::Docker(_) | CheckKind::Exec(_) | CheckKind::None => {
            Box::pin(tcp::check(target, &connection, tls, deadline, &mut seen))
        }
    };
    let (outcome, at) = exchange.await;
    let ProbeMeasurements { connect, tls, usage, replication, log_position, refused } = seen;
    ProbeReport { connect, tls, usage, replication, log_position, refused, ..ProbeReport::of(outcome, at - began) }
}

#[cfg(test)]
mod tests;
