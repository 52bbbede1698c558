//! Reads the PROXY header of a trusted proxy.

use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::model::{ConnectionInfo, ProxyHeader, ProxyHeaderError};
use evenkeel_core::sys;

use super::read_ahead::{ReadAheadError, read_ahead};
use crate::deadline_timer::DeadlineTimer;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::stream::{BufferedStream, Stream};
use crate::worker::Worker;

/// Consumes the header of a trusted proxy, and returns the connection that it names. `Err(None)`: the proxy has closed
/// the connection without a byte, as its health checks may do.
pub(super) async fn read_header(
    worker: &Worker,
    stream: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    timeout: Duration,
) -> Result<Option<ConnectionInfo>, Option<ProxyHeaderError>> {
    let header = match read_ahead(stream, timer, &worker.buffers, timeout, ProxyHeader::parse).await {
        Ok(parsed) => parsed?,
        Err(_) if !stream.input.is_empty() => return Err(Some(ProxyHeaderError::Malformed)),
        Err(error) => return Err((error == ReadAheadError::Timeout).then_some(ProxyHeaderError::Missing)),
    };
    stream.input.consume(header.length);
    Ok(header.connection)
}

/// Counts and logs a connection that is closed because of its header.
pub(super) fn count_rejection(worker: &Worker, listener: &OpenListener, sender: SocketAddr, error: ProxyHeaderError) {
    let failures = &listener.failures;
    increment(match error {
        ProxyHeaderError::Missing => &failures.proxy_headers_missing,
        ProxyHeaderError::Untrusted => &failures.proxy_headers_untrusted,
        ProxyHeaderError::Malformed => &failures.proxy_headers_malformed,
    });
    if let Some(times) = worker.proxy_headers_rejected.count_and_take_if_due(sys::now()) {
        tracing::warn!(listener = %listener.settings().name, %sender, %error, times, "Closed a connection");
    }
}
