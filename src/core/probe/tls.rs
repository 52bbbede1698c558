//! TLS check: completes a handshake, verifies the certificate, and checks how long it remains valid.

use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::connect::open;
use super::error::ProbeError;
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::model::{CheckTarget, TlsCheck, Transport};
use crate::sys;
use crate::tls::{InnerProtocol, NodeTls, expires_at_ms};

const DAY_MS: u64 = 24 * 3_600_000;
/// Maximum time to close the connection of a TLS health check after the result is known.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Runs a TLS health check. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    check: &TlsCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    // This check always uses TLS, even if the node is configured without it.
    let transport = match &target.transport {
        Transport::Plain => Transport::Tls,
        spoken => spoken.clone(),
    };
    let target = CheckTarget {
        transport,
        ..target.clone()
    };

    let opened = open(&target, tls, InnerProtocol::Bytes, deadline, measurements).await;
    let decided_at = sys::now();
    let mut connection = match opened {
        Ok(connection) => connection,
        Err(error) => return (Err(error), decided_at),
    };

    let outcome = match connection.certificate().and_then(expires_at_ms) {
        Some(until_ms) => Ok(judge_expiry(until_ms, sys::wall_now_ms(), check)),
        None => Err(ProbeError::Malformed(
            "its certificate has no valid expiry date".to_owned(),
        )),
    };
    let _ = timeout(CLOSE_TIME_MAX, connection.shutdown()).await;
    (outcome, decided_at)
}

fn judge_expiry(until_ms: u64, now_ms: u64, check: &TlsCheck) -> ProbeSuccess {
    let days_left = until_ms.saturating_sub(now_ms) / DAY_MS;
    if days_left < u64::from(check.min_days) {
        ProbeSuccess::Ending { days_left }
    } else {
        ProbeSuccess::Certified { days_left }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_expires_soon_is_reported() {
        let check = TlsCheck { min_days: 7 };
        let days = |days: u64| 1_000 + days * DAY_MS;
        assert_eq!(
            judge_expiry(days(7), 1_000, &check),
            ProbeSuccess::Certified { days_left: 7 }
        );
        assert_eq!(
            judge_expiry(days(7) - 1, 1_000, &check),
            ProbeSuccess::Ending { days_left: 6 }
        );
        assert_eq!(judge_expiry(0, 1_000, &check), ProbeSuccess::Ending { days_left: 0 });
        assert_eq!(
            judge_expiry(0, 1_000, &TlsCheck { min_days: 0 }),
            ProbeSuccess::Certified { days_left: 0 },
            "a limit of 0 days disables the check"
        );
    }
}
