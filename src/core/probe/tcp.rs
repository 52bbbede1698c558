//! TCP check: opens a connection, sends bytes, and searches the response for expected bytes.

use std::time::{Duration, Instant};

use memchr::memmem::Finder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connect::{ProbeConnection, open, with_deadline};
use super::error::{ProbeError, ProbePhase};
use super::identity::ExpectedText;
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::model::bounds::CHECK_ANSWER_BYTES_MAX;
use crate::model::{CheckTarget, TcpCheck};
use crate::sys;
use crate::tls::{InnerProtocol, NodeTls};

/// Number of bytes that a TCP health check reads at once.
const READ_BYTES: usize = 4 * 1024;
/// Maximum time to close the connection of a TCP health check after the result is known.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Runs a health check that only tests whether a port without TLS is open, and returns like [`check`].
pub(super) async fn check_port(
    target: &CheckTarget,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let began = sys::now();
    let outcome = with_deadline(deadline, ProbePhase::Connect, async {
        let connected = sys::test_port(&target.host, target.address).await;
        connected.map_err(|error| ProbeError::from_connect(&error, target.address))
    })
    .await;
    let decided_at = sys::now();
    measurements.connect = outcome.is_ok().then(|| decided_at - began);
    (outcome.map(|()| ProbeSuccess::Connected), decided_at)
}

/// Runs a TCP health check. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    check: &TcpCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let outcome = exchange(target, check, tls, deadline, measurements).await;
    let decided_at = sys::now();

    let outcome = match outcome {
        Ok((found, mut connection)) => {
            // With TLS this sends a close notification, so that the node logs no broken connection.
            if connection.certificate().is_some() {
                let _ = timeout(CLOSE_TIME_MAX, connection.shutdown()).await;
            }
            Ok(found)
        }
        Err(error) => Err(error),
    };
    (outcome, decided_at)
}

/// Connects, sends `check.send` and reads until `check.expect` arrives. Returns the result and the open connection.
async fn exchange(
    target: &CheckTarget,
    check: &TcpCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> Result<(ProbeSuccess, ProbeConnection), ProbeError> {
    let mut connection = open(target, tls, InnerProtocol::Bytes, deadline, measurements).await?;

    with_deadline(deadline, ProbePhase::Answer, async {
        let broken = |error: std::io::Error| ProbeError::from_io(&error, ProbePhase::Answer);
        if !check.send.is_empty() {
            connection.write_all(&check.send).await.map_err(broken)?;
            connection.flush().await.map_err(broken)?;
        }
        if check.expect.is_empty() {
            return Ok((ProbeSuccess::Connected, connection));
        }

        let expected = ExpectedText::new(&check.expect, &target.node);
        read_until_expected(&mut connection, &expected).await?;
        Ok((ProbeSuccess::Expected, connection))
    })
    .await
}

/// Reads until the expected text arrives. Fails if the response ends or reaches its maximum size first.
async fn read_until_expected(connection: &mut ProbeConnection, expected: &ExpectedText<'_>) -> Result<(), ProbeError> {
    let finder = Finder::new(&*expected.text);
    let mut received = Vec::new();
    while received.len() < CHECK_ANSWER_BYTES_MAX {
        // The expected text may be split between two reads, so the end of the earlier bytes is searched again.
        let search_start = received.len().saturating_sub(expected.text.len() - 1);
        received.reserve(READ_BYTES);
        let bytes_read = connection
            .read_buf(&mut received)
            .await
            .map_err(|error| ProbeError::from_io(&error, ProbePhase::Answer))?;
        if bytes_read == 0 && received.is_empty() {
            return Err(ProbeError::Closed(ProbePhase::Answer));
        }
        if bytes_read == 0 {
            break;
        }
        if finder.find(&received[search_start..]).is_some() {
            return Ok(());
        }
    }
    Err(expected.other_server_error_or(ProbeError::ExpectedMissing {
        received: received.len(),
    }))
}
