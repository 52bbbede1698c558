//! Rejects first bytes that arrive after a connection has got its node. A `tcp` listener cannot wait for them, because
//! the client may wait for its server to begin.

use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::model::{ProxyHeaderError, ProxyVersion};

use super::client_hello::HANDSHAKE_RECORD;
use super::count_rejection;
use super::read_ahead::read_ahead;
use crate::deadline_timer::DeadlineTimer;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::stream::{BufferedStream, Stream};
use crate::worker::Worker;

/// Maximum time for which bytes that may begin a PROXY header are kept from the node. An empty line begins one too.
const HEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The first bytes that a relayed connection must not have.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ForbiddenBytes {
    /// True if the sender is no trusted proxy.
    pub(super) proxy_header: bool,
    /// True if the connection was routed as one without a server name.
    pub(super) client_hello: bool,
}

impl ForbiddenBytes {
    /// Returns true if these first bytes may turn out to be forbidden.
    pub(crate) fn may_begin_with(self, bytes: &[u8]) -> bool {
        self.is_hello(bytes) || (self.proxy_header && !bytes.is_empty() && ProxyVersion::detect(bytes) != Some(None))
    }

    /// Returns true, and counts the rejection, if the connection begins with a forbidden ClientHello or PROXY header.
    pub(crate) async fn reject(
        self,
        worker: &Worker,
        listener: &OpenListener,
        sender: SocketAddr,
        stream: &mut BufferedStream<Stream>,
        timer: &mut DeadlineTimer,
    ) -> bool {
        if self.is_hello(stream.input.filled()) {
            // The ClientHello comes too late: the connection was already routed without a server name.
            increment(&listener.failures.timeouts_handshake);
            return true;
        }
        if !self.proxy_header {
            return false;
        }

        let detected = read_ahead(stream, timer, &worker.buffers, HEADER_TIMEOUT, ProxyVersion::detect).await;
        let is_header = matches!(detected, Ok(Some(_)));
        if is_header {
            count_rejection(worker, listener, sender, ProxyHeaderError::Untrusted);
        }
        is_header
    }

    fn is_hello(self, bytes: &[u8]) -> bool {
        self.client_hello && bytes.first() == HANDSHAKE_RECORD.first()
    }
}
