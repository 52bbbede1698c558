//! Finds out with a PING whether an HTTP/2 server responds at all. gRPC servers log any request that is no call as an
//! error.

use std::io;
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};

use super::CheckOutcome;
use super::connect::{ProbeConnection, open, with_deadline};
use super::error::ProbePhase;
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::model::CheckTarget;
use crate::sys;
use crate::tls::{InnerProtocol, NodeTls};

/// The preface of a client with empty settings, and a PING (RFC 9113 sections 3.4 and 6.7).
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\x06\0\0\0\0\0evenkeel";
/// Type and flags of the response to a PING.
const PING_ACK: [u8; 2] = [6, 1];

/// Passes unless the connection fails, or the server leaves it open without a response to the PING.
pub(super) async fn check(
    target: &CheckTarget,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> CheckOutcome {
    let outcome = async {
        let mut connection = open(target, tls, InnerProtocol::Http2, deadline, measurements).await?;
        // A server that closes the connection has responded too.
        let _ = with_deadline(deadline, ProbePhase::Answer, async { Ok(ping(&mut connection).await) }).await?;
        Ok(ProbeSuccess::Connected)
    };
    (outcome.await, sys::now())
}

async fn ping(connection: &mut ProbeConnection) -> io::Result<()> {
    connection.write_all(GREETING).await?;
    connection.flush().await?;
    loop {
        let mut header = [0; 9];
        connection.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]);

        let mut payload = (&mut *connection).take(length.into());
        copy(&mut payload, &mut sink()).await?;
        if [kind, flags] == PING_ACK {
            return connection.shutdown().await;
        }
    }
}
