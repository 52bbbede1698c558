//! Records TCP connections in the access log.

use std::net::SocketAddr;
use std::time::Instant;

use evenkeel_core::model::NodeAddress;
use evenkeel_core::peer_trunk::Carrier;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;

use crate::access_log::{AccessLogRecord, ExchangeEnd, ExchangeNote, LoggedRequest, TlsVersionName};
use crate::http::access_log_record::tls_version;
use crate::http::fields::Fields;
use crate::listen::OpenListener;
use crate::relay::RelayedBytes;
use crate::stream::Stream;
use crate::worker::Worker;

/// The access log entry of one connection. Dropping it writes the line, whatever ended the connection.
pub(crate) struct ConnectionLogGuard<'a> {
    worker: &'a Worker,
    listener: &'a OpenListener,
    client: SocketAddr,
    began: Instant,
    tls: Option<TlsVersionName>,
    note: Option<Box<ExchangeNote>>,
    /// The host and port that the client of a proxy listener wants to reach.
    destination: Option<String>,
}

impl<'a> ConnectionLogGuard<'a> {
    /// Creates the access log entry of a connection that began at this time.
    pub(crate) fn new(
        worker: &'a Worker,
        listener: &'a OpenListener,
        stream: &Stream,
        client: SocketAddr,
        began: Instant,
    ) -> Self {
        let is_logged = listener.log.is_some();
        let note = is_logged.then(|| Box::new(ExchangeNote::for_tcp_connection()));
        Self {
            worker,
            listener,
            client,
            began,
            tls: tls_version(stream),
            note,
            destination: None,
        }
    }

    /// Records the node to which the client is connected, and the peer in between.
    pub(crate) fn record_node(&mut self, picked: &PickedNode, carrier: Option<&Carrier>) {
        if let Some(note) = &mut self.note {
            note.record_attempt(picked, 0);
            if let Some(carrier) = carrier {
                note.record_carrier(carrier);
            }
        }
    }

    /// Records the destination of a client of a proxy listener.
    pub(crate) fn record_destination(&mut self, NodeAddress { host, port, .. }: &NodeAddress) {
        if self.note.is_some() {
            self.destination = Some(format!("{host}:{port}"));
        }
    }

    /// Records the error with which a proxy listener responds.
    pub(crate) fn record_error(&mut self, status: u16, reason: &'static str) {
        if let Some(note) = &mut self.note {
            note.record_local_reply(status, reason, 0);
        }
    }

    /// Records the reason why the connection ended, and the number of relayed bytes.
    pub(crate) fn record_end(&mut self, relayed: &RelayedBytes<'_>, end: ExchangeEnd) {
        if let Some(note) = &mut self.note {
            note.bytes_in = relayed.bytes_from_client();
            note.bytes_out = relayed.bytes_to_client();
            note.end = end;
        }
    }
}

impl Drop for ConnectionLogGuard<'_> {
    fn drop(&mut self) {
        let Self {
            worker,
            listener,
            client,
            began,
            tls,
            note,
            destination,
        } = self;
        let (Some(log), Some(note)) = (&listener.log, note) else {
            return;
        };

        let duration = sys::now().saturating_duration_since(*began);
        let wall = sys::wall_timestamp();
        let fields = &Fields::default();

        // Whatever the protocol of the client, its tunnel is logged as a CONNECT request.
        let request = destination.as_deref().map(|destination| LoggedRequest {
            method: b"CONNECT",
            authority: destination.as_bytes(),
            target: destination.as_bytes(),
            fields,
            protocol: "proxy",
        });

        let record = AccessLogRecord {
            began: wall.checked_sub(duration).unwrap_or(wall),
            duration,
            client: client.ip().to_canonical(),
            sender: SocketAddr::new(client.ip().to_canonical(), client.port()),
            listener: &listener.settings().name,
            route: None,
            scheme: if tls.is_some() { "tls" } else { "tcp" },
            request,
            response: None,
            tls: *tls,
            note,
        };

        // The generator is already borrowed only if this guard is dropped during a panic.
        if let Ok(mut rng) = worker.rng.try_borrow_mut() {
            log.log_if_sampled(&record, &mut rng);
        }
    }
}
