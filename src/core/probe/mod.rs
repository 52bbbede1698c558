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
mod ping;
mod postgres;
mod report;
mod reported_health;
mod tcp;
mod tls;

use std::pin::Pin;
use std::time::Instant;

pub use error::{ProbeError, ProbePhase};
pub use report::{ProbeReport, ProbeSuccess};

use self::report::ProbeMeasurements;
use crate::model::{Check, CheckKind, CheckTarget, TcpCheck, Transport};
use crate::sys;
use crate::tls::NodeTls;

/// The outcome of a health check, and the time at which it was known.
type CheckOutcome = (Result<ProbeSuccess, ProbeError>, Instant);

/// Runs a health check of one address of a node, within `check.timeout` from now. If the check is of kind `none`, or
/// needs more than the network, only opens a connection.
///
/// Dropping the future closes the connection.
pub async fn run_check(target: &CheckTarget, check: &Check, tls: &NodeTls) -> ProbeReport {
    let began = sys::now();
    let deadline = began + check.timeout;
    let mut measured = ProbeMeasurements::default();
    let only_connect = TcpCheck::default();
    // A node never gets the connection that tests its port, and so misses no PROXY header. At a Unix socket, it does.
    let needs_header = target.proxy_protocol.is_some() && target.host.socket_path().is_some();
    let is_plain_tcp = target.transport == Transport::Plain && !needs_header;

    // Without the box, the future of every check would take as much memory as that of the largest kind.
    let exchange: Pin<Box<dyn Future<Output = CheckOutcome> + Send>> = match &check.kind {
        CheckKind::Http(http) if check.http2 && http.accepts_any_response() => {
            Box::pin(ping::check(target, tls, deadline, &mut measured))
        }
        CheckKind::Http(http) => Box::pin(http::check(target, http, check.http2, tls, deadline, &mut measured)),
        CheckKind::Tcp(tcp) if *tcp == only_connect && is_plain_tcp => {
            Box::pin(tcp::check_port(target, deadline, &mut measured))
        }
        CheckKind::Tcp(tcp) => Box::pin(tcp::check(target, tcp, tls, deadline, &mut measured)),
        CheckKind::Tls(tls_check) => Box::pin(tls::check(target, tls_check, tls, deadline, &mut measured)),
        CheckKind::Mqtt(mqtt) => Box::pin(mqtt::check(target, mqtt, tls, deadline, &mut measured)),
        CheckKind::Mysql(user) => Box::pin(mysql::check(target, user, tls, deadline, &mut measured)),
        CheckKind::Grpc(grpc) => Box::pin(grpc::check(target, grpc, tls, deadline, &mut measured)),
        CheckKind::Postgres(postgres) => Box::pin(postgres::check(target, postgres, tls, deadline, &mut measured)),
        CheckKind::Docker(_) | CheckKind::Exec(_) | CheckKind::None if is_plain_tcp => {
            Box::pin(tcp::check_port(target, deadline, &mut measured))
        }
        CheckKind::Docker(_) | CheckKind::Exec(_) | CheckKind::None => {
            Box::pin(tcp::check(target, &only_connect, tls, deadline, &mut measured))
        }
    };
    let (outcome, decided_at) = exchange.await;

    let ProbeMeasurements {
        connect,
        tls,
        usage,
        replication,
        log_position,
        system_id,
        refused,
    } = measured;
    ProbeReport {
        connect,
        tls,
        usage,
        replication,
        log_position,
        system_id,
        refused,
        ..ProbeReport::of(outcome, decided_at - began)
    }
}

#[cfg(test)]
mod tests;
