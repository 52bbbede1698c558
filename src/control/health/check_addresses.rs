//! Runs one check of a node. If the node has several addresses, they are tried in order until one passes the check.

use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::{Check, CheckTarget, Health};
use evenkeel_core::probe::{ProbeError, ProbeReport, ProbeSuccess};
use evenkeel_core::sys;

use super::node_checker::NodeChecker;
use super::vote::{CheckFailure, Finding};

/// Runs health checks.
#[derive(Clone, Debug)]
pub enum CheckBackend {
    /// Checks real nodes.
    Nodes(NodeChecker),
    /// Gives the results that a test has prepared.
    #[cfg(test)]
    Prepared(Arc<dyn PreparedChecks>),
}

/// The results of checks in a test without sockets.
#[cfg(test)]
pub trait PreparedChecks: std::fmt::Debug + Send + Sync {
    /// Returns the result for one address.
    fn report(&self, target: &CheckTarget) -> ProbeReport;
}

impl CheckBackend {
    pub(super) async fn run_check(&self, target: &CheckTarget, check: &Check) -> ProbeReport {
        match self {
            Self::Nodes(checker) => checker.run_check(target, check).await,
            #[cfg(test)]
            Self::Prepared(checks) => checks.report(target),
        }
    }
}

/// A health check that is due, with the addresses of its node.
#[derive(Clone, Debug)]
pub(super) struct CheckRequest {
    /// Number of the check in the monitor.
    pub(super) index: usize,
    /// Addresses of the node, in the order in which they are tried; at least one.
    pub(super) targets: Vec<CheckTarget>,
    /// Settings of the check.
    pub(super) check: Arc<Check>,
}

/// The result of a [`CheckRequest`].
#[derive(Clone, Debug)]
pub(super) struct CheckResult {
    /// Time at which the check began.
    pub(super) began: Instant,
    /// Result for the node, from all its addresses together.
    pub(super) finding: Finding,
    /// Index of the target that passed the check.
    pub(super) responding: Option<usize>,
}

/// Tries the addresses within the timeout of the check. Each address gets an equal share of the time that is left, so
/// that one that never responds leaves time for the next.
pub(super) async fn try_addresses_in_order(request: CheckRequest, backend: CheckBackend) -> CheckResult {
    let began = sys::now();
    let mut failures = Vec::new();
    for (position, target) in request.targets.iter().enumerate() {
        let left = request.check.timeout.saturating_sub(sys::now() - began);
        let shares = u32::try_from(request.targets.len() - position).unwrap_or(u32::MAX);
        let check = Check {
            timeout: left / shares,
            ..(*request.check).clone()
        };
        let report = backend.run_check(target, &check).await;

        match grade_report(&report) {
            Ok(condition) => {
                let text = report.to_string();
                let ProbeReport {
                    connect,
                    usage,
                    replication,
                    log_position,
                    system_id,
                    ..
                } = report;
                let finding = Finding {
                    connect,
                    usage,
                    replication,
                    log_position,
                    system_id,
                    ..Finding::new(Ok(condition), text)
                };
                return CheckResult {
                    began,
                    finding,
                    responding: Some(position),
                };
            }
            Err(_) => failures.push(report),
        }
    }

    CheckResult {
        began,
        finding: combine_failures(failures),
        responding: None,
    }
}

/// Grades the report of a single check, without earlier results.
pub(super) fn grade_report(report: &ProbeReport) -> Result<Health, CheckFailure> {
    match &report.outcome {
        Ok(ProbeSuccess::Degraded(_) | ProbeSuccess::Ending { .. }) => Ok(Health::Degraded),
        Ok(
            ProbeSuccess::Connected
            | ProbeSuccess::Certified { .. }
            | ProbeSuccess::Accepted
            | ProbeSuccess::Replicates(_)
            | ProbeSuccess::Expected
            | ProbeSuccess::Status(_)
            | ProbeSuccess::Well(_),
        ) => Ok(Health::Up),
        Err(ProbeError::Forbidden(_)) => Err(CheckFailure::Forbidden),
        Err(error) if error.is_own() => Err(CheckFailure::Ours),
        Err(error) if error.is_hard() => Err(CheckFailure::Hard),
        Err(error) if error.is_other_server() => Err(CheckFailure::OtherServer),
        Err(_) => Err(CheckFailure::Soft),
    }
}

/// Combines the reports of a check that failed at all addresses. The failure with the highest [`precedence`] counts.
fn combine_failures(failures: Vec<ProbeReport>) -> Finding {
    let tried = failures.len();
    let fault = |report: &ProbeReport| grade_report(report).err().unwrap_or(CheckFailure::Soft);

    // Among equal failures, report the first address. That needs `rev`, because `max_by_key` returns the last maximum.
    let decisive_report = failures
        .into_iter()
        .rev()
        .max_by_key(|report| precedence(fault(report)));
    let Some(report) = decisive_report else {
        let error = ProbeError::Own("the node has no address".to_owned());
        return Finding::new(Err(CheckFailure::Ours), error.to_string());
    };

    let suffix = if tried > 1 {
        format!(" (none of {tried} addresses responds)")
    } else {
        String::new()
    };
    Finding {
        connect: report.connect,
        ..Finding::new(Err(fault(&report)), format!("{report}{suffix}"))
    }
}

/// Ranks the failures at different addresses of one node. The highest number wins.
fn precedence(failure: CheckFailure) -> u8 {
    match failure {
        // The node may work at the address that this peer could not check, so it is not blamed.
        CheckFailure::Ours => 4,
        // Requests to this address would reach the wrong server.
        CheckFailure::OtherServer => 3,
        // After a timeout or an error response, the node may be running, even if another address refuses connections.
        CheckFailure::Soft => 2,
        CheckFailure::Hard => 1,
        // Traffic never goes to a forbidden address either, so the other addresses decide.
        CheckFailure::Forbidden => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use evenkeel_core::model::{CheckKind, Host, HttpCheck, TcpCheck, Transport};
    use evenkeel_core::tls::ClientConfigs;
    use tokio::net::TcpListener;

    use super::*;

    fn check_request(addresses: &[SocketAddr], kind: CheckKind) -> CheckRequest {
        let target = |address: &SocketAddr| CheckTarget {
            node: "web-1".parse().unwrap(),
            address: *address,
            transport: Transport::Plain,
            proxy_protocol: None,
            host: Host::Ip(address.ip()),
            authority: address.to_string().into(),
        };
        let check = Check {
            timeout: Duration::from_millis(400),
            ..Check::of(kind)
        };
        CheckRequest {
            index: 0,
            targets: addresses.iter().map(target).collect(),
            check: Arc::new(check),
        }
    }

    async fn check_node(addresses: &[SocketAddr], kind: CheckKind) -> CheckResult {
        try_addresses_in_order(
            check_request(addresses, kind),
            CheckBackend::Nodes(ClientConfigs::trusting([]).unwrap().into()),
        )
        .await
    }

    async fn unused_address() -> SocketAddr {
        TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
    }

    #[tokio::test]
    async fn one_responding_address_is_enough() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = listener.local_addr().map(|address| (listener, address)).unwrap();
        let result = check_node(
            &[unused_address().await, listener.1, unused_address().await],
            CheckKind::Tcp(TcpCheck::default()),
        )
        .await;
        assert_eq!((result.finding.result, result.responding), (Ok(Health::Up), Some(1)));
        assert!(
            result.finding.text.starts_with("ok connected in "),
            "{}",
            result.finding.text
        );
    }

    #[tokio::test]
    async fn a_silent_address_leaves_time_for_the_next_one() {
        // The kernel completes the connection, but no process accepts it or responds.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let responding = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), responding.local_addr().unwrap()];
        tokio::spawn(async move {
            let (stream, _) = responding.accept().await.unwrap();
            stream.writable().await.unwrap();
            stream
                .try_write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                .unwrap();
            stream.readable().await.unwrap();
        });
        let expects = TcpCheck {
            send: b"x".as_slice().into(),
            expect: b"200".as_slice().into(),
        };
        let result = check_node(&addresses, CheckKind::Tcp(expects)).await;
        assert_eq!(result.responding, Some(1), "{}", result.finding.text);
    }

    #[tokio::test]
    async fn a_failure_is_hard_only_if_every_address_refuses() {
        let result = check_node(
            &[unused_address().await, unused_address().await],
            CheckKind::Tcp(TcpCheck::default()),
        )
        .await;
        assert_eq!(result.finding.result, Err(CheckFailure::Hard));
        assert_eq!(result.finding.text, "connect: refused (none of 2 addresses responds)");
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = HttpCheck::of("/");
        let result = check_node(
            &[unused_address().await, silent.local_addr().unwrap()],
            CheckKind::Http(http),
        )
        .await;
        assert_eq!(result.finding.result, Err(CheckFailure::Soft));
        assert_eq!(
            result.finding.text,
            "response: timed out (none of 2 addresses responds)"
        );
    }
}
