//! The first bytes of a connection, which decide who its client is and whether it is decrypted.
//!
//! ```text
//! PROXY header --> ClientHello --> passthrough? --yes--> relay, with the bytes that were read
//!                                       '--no--> TLS handshake --> HTTP or relay
//! ```
//!
//! Each step is skipped unless the listener or its routes need it, and one deadline applies to all of them. They read
//! with [`read_ahead`], as MQTT and PostgreSQL do later: bytes leave the socket once, and stay in the input buffer.

pub(crate) mod client_hello;
mod forbidden;
mod handshake;
mod handshake_failure;
mod read_ahead;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::{ConnectionInfo, ProxyHeader, ProxyHeaderError, ProxyVersion};
use evenkeel_core::rate_limit::ConcurrencyPermit;
use evenkeel_core::sys;

use self::client_hello::find_server_name;
use self::handshake_failure::{HandshakeError, record_failed_handshake};
use self::read_ahead::ReadAheadError;
use crate::deadline_timer::DeadlineTimer;
use crate::listen::OpenListener;
use crate::listener_counters::increment;
use crate::request_limits::acquire_client_permit;
use crate::settings::{ListenerSettings, Protocol};
use crate::stream::{BufferedStream, Stream};
use crate::tcp::routing::find_passthrough;
use crate::worker::Worker;

pub(crate) use forbidden::ForbiddenBytes;
pub(crate) use read_ahead::read_ahead;

/// Maximum time for the PROXY header and the ClientHello at a `tcp` listener without TLS.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without a byte after which the client of such a listener counts as one that waits for its server to begin.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The connection of a client, with what its first bytes have said.
pub(crate) struct Arrival {
    pub(crate) client: BufferedStream<Stream>,
    pub(crate) info: ConnectionInfo,
    /// The first bytes that the connection must not have, if they have not arrived yet.
    pub(crate) forbidden: ForbiddenBytes,
}

/// Returns true if the connections of a listener need [`Arrival::read_first_bytes`].
pub(crate) fn needs_first_bytes(worker: &Worker, listener: &ListenerSettings) -> bool {
    listener.proxy_protocol || listener.tls.is_some() || routes_need_server_name(worker, listener)
}

fn routes_need_server_name(worker: &Worker, listener: &ListenerSettings) -> bool {
    matches!(listener.protocol, Protocol::Tcp(_))
        && worker.with_view(|view| view.routes().needs_server_name(&listener.name))
}

impl Arrival {
    /// Reads the PROXY header and the server name, and decrypts the connection unless a route passes it through.
    /// `None`: it has failed, and that was counted. `permit` counts the connection for its client.
    pub(crate) async fn read_first_bytes(
        mut self,
        worker: &Worker,
        listener: &OpenListener,
        permit: &mut Option<ConcurrencyPermit>,
    ) -> Option<Self> {
        let settings = listener.settings();
        let (timeout, timeout_counter) = match (&settings.tls, &settings.protocol) {
            (Some(tls), _) => (tls.handshake_timeout, &listener.failures.timeouts_handshake),
            (None, Protocol::Http(http)) => (http.head_timeout, &listener.failures.timeouts_head),
            (None, Protocol::Tcp(_) | Protocol::Proxy(_)) => (TCP_TIMEOUT, &listener.failures.timeouts_handshake),
        };
        let began = sys::now();
        let deadline = began + timeout;
        let mut timer = DeadlineTimer::new(deadline);

        let read = async {
            if settings.proxy_protocol {
                self.read_proxy_header(worker, listener, &mut timer, deadline, permit)
                    .await?;
            }
            self.read_server_name(worker, settings, &mut timer, deadline).await
        };
        match read.await {
            Ok(()) => {}
            Err(ArrivalError::Header(error)) => {
                count_rejection(worker, listener, self.info.client, error);
                return None;
            }
            Err(ArrivalError::Timeout) if settings.tls.is_some() && !self.client.input.is_empty() => {
                record_failed_handshake(worker, listener, &self.info, began, &HandshakeError::Timeout);
                return None;
            }
            Err(ArrivalError::Timeout) => {
                increment(timeout_counter);
                return None;
            }
            Err(ArrivalError::Closed) => return None,
        }

        let Some(tls) = &settings.tls else { return Some(self) };
        if self.is_passed_through(worker, listener) {
            return Some(self);
        }

        let stream = handshake::accept(worker, listener, tls, self.client, &self.info, began).await?;
        self.info.client_certificate = stream.peer_certificate();
        Some(Self {
            client: BufferedStream::new(stream),
            ..self
        })
    }

    /// Reads the PROXY header of a trusted proxy, and sets `self.info` and `permit` for the client that the header
    /// names. A PROXY header from any other sender is an error.
    async fn read_proxy_header(
        &mut self,
        worker: &Worker,
        listener: &OpenListener,
        timer: &mut DeadlineTimer,
        deadline: Instant,
        permit: &mut Option<ConcurrencyPermit>,
    ) -> Result<(), ArrivalError> {
        let settings = listener.settings();
        let timeout = time_until(deadline);

        if settings.trusts(self.info.client.ip()) {
            let Some(info) = read_header(worker, &mut self.client, timer, timeout).await? else {
                // The header names no client, so the proxy itself counts as the client.
                return Ok(());
            };
            let Ok(client_permit) = acquire_client_permit(&worker.shared.limiter, settings, info.client.ip()) else {
                increment(&listener.counts.connections_refused);
                return Err(ArrivalError::Closed);
            };
            *permit = client_permit;
            self.info = info;
            return Ok(());
        }

        let is_plain_tcp = settings.tls.is_none() && matches!(settings.protocol, Protocol::Tcp(_));
        if is_plain_tcp && !settings.proxy_protocol_required {
            // The client may send nothing until the server has spoken, so waiting here could block both. The relay
            // checks for a PROXY header instead, when the first bytes arrive.
            self.forbidden.proxy_header = true;
            return Ok(());
        }

        match read_ahead(&mut self.client, timer, &worker.buffers, timeout, ProxyVersion::detect).await {
            Ok(Some(_header_version)) => Err(ArrivalError::Header(ProxyHeaderError::Untrusted)),
            Err(ReadAheadError::Timeout) => Err(ArrivalError::Timeout),
            Ok(None) | Err(_) if settings.proxy_protocol_required => {
                increment(&listener.counts.connections_refused);
                Err(ArrivalError::Closed)
            }
            // The untrusted sender has sent no PROXY header, so it is an ordinary client.
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Reads the ClientHello, if the listener has TLS or its routes need a name that no PROXY header has told.
    async fn read_server_name(
        &mut self,
        worker: &Worker,
        listener: &ListenerSettings,
        timer: &mut DeadlineTimer,
        deadline: Instant,
    ) -> Result<(), ArrivalError> {
        if listener.tls.is_none() {
            if self.info.server_name.is_some() || !routes_need_server_name(worker, listener) {
                return Ok(());
            }

            let first_byte = |bytes: &[u8]| bytes.first().copied();
            let first = read_ahead(&mut self.client, timer, &worker.buffers, SILENCE_MAX, first_byte).await;
            if first.is_err() {
                // The client waits for its server to begin, so it is routed without a name.
                self.forbidden.client_hello = true;
                return Ok(());
            }
        }

        let timeout = time_until(deadline);
        match read_ahead(&mut self.client, timer, &worker.buffers, timeout, find_server_name).await {
            Err(ReadAheadError::Timeout) => return Err(ArrivalError::Timeout),
            // A proxy that checks the health of this listener sends only a PROXY header, and closes.
            Err(ReadAheadError::Ended) if listener.proxy_protocol && self.client.input.is_empty() => {
                return Err(ArrivalError::Closed);
            }
            // The TLS handshake, or the node, rejects an incomplete ClientHello later.
            Err(_) => self.info.server_name = None,
            Ok(server_name) => self.info.server_name = server_name,
        }
        Ok(())
    }

    fn is_passed_through(&self, worker: &Worker, listener: &OpenListener) -> bool {
        let client = self.info.client.ip();
        let server_name = self.info.server_name.as_deref().map(str::as_bytes);
        let geo = &worker.shared.geo;
        let rng = &mut worker.rng.borrow_mut();
        worker
            .with_view(|view| find_passthrough(view, listener, client, server_name, geo, rng))
            .is_some()
    }
}

/// The reason why a connection ends before its TLS handshake, request or relay.
enum ArrivalError {
    Header(ProxyHeaderError),
    Timeout,
    /// Nothing is left to count.
    Closed,
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(sys::now())
}

/// Consumes the header of a trusted proxy, and returns the connection that it names.
async fn read_header(
    worker: &Worker,
    stream: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    timeout: Duration,
) -> Result<Option<ConnectionInfo>, ArrivalError> {
    let header = match read_ahead(stream, timer, &worker.buffers, timeout, ProxyHeader::parse).await {
        Ok(parsed) => parsed.map_err(ArrivalError::Header)?,
        Err(_) if !stream.input.is_empty() => return Err(ArrivalError::Header(ProxyHeaderError::Malformed)),
        Err(ReadAheadError::Timeout) => return Err(ArrivalError::Header(ProxyHeaderError::Missing)),
        // The health checks of a proxy may close the connection without a byte.
        Err(_) => return Err(ArrivalError::Closed),
    };
    stream.input.consume(header.length);
    Ok(header.connection)
}

/// Counts and logs a connection that is closed because of its header.
fn count_rejection(worker: &Worker, listener: &OpenListener, sender: SocketAddr, error: ProxyHeaderError) {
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
