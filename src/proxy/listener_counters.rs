//! Counters of each listener since the peer started. Workers write them with relaxed operations, and `/metrics` reads
//! them.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::GrpcStatus;

/// Adds one to a counter.
pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

macro_rules! counts {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident),* $(,)? } $($more:tt)*) => {
        $(#[$doc])*
        #[derive(Debug, Default)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: AtomicU64,)*
            $($more)*
        }

        impl $name {
            /// Returns every single counter with its name, in order.
            pub fn all(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($field), self.$field.load(Relaxed)),)*].into_iter()
            }
        }
    };
}

counts! {
    /// Traffic counters of one listener.
    ListenerCounts {
        /// Client connections that are open now.
        connections_open,
        /// Client connections that were accepted.
        connections_total,
        /// Client connections rejected by a route, or by a limit of a route, the listener, one client or the process.
        connections_refused,
        /// TLS handshakes with clients that were completed.
        handshakes_total,
        /// TLS handshakes with clients that resumed an earlier session.
        handshakes_resumed,
        /// HTTP/2 connections of clients.
        http2_connections_total,
        /// Requests with a complete head.
        requests_total,
        /// Requests rejected because they were malformed, not allowed or over a limit.
        requests_refused,
        /// Requests whose body went to an HTTP/1.1 pool in chunks, without a length.
        requests_chunked,
        /// Responses of this peer itself: 502, 503, 504 and rejections.
        answers_own,
        /// Bytes of bodies and relays from clients.
        bytes_received,
        /// Bytes of bodies and relays to clients.
        bytes_sent,
        /// Upgraded connections (WebSockets) that are open now.
        upgrades_open,
        /// Upgraded connections (WebSockets) since the peer started.
        upgrades_total,
        /// Copies of requests sent to other pools.
        mirrors_total,
        /// Responses that were read ahead, because their client was slower than their node.
        responses_buffered,
    }
    /// gRPC calls that have ended, by the code of their status.
    pub grpc_calls: [AtomicU64; GrpcStatus::COUNT],
}

counts! {
    /// Failure counters of one listener. Each timeout has its own counter.
    FailureCounts {
        /// Clients that exceeded `handshake_timeout`, or whose ClientHello was too late for a `tcp` listener.
        timeouts_handshake,
        /// Clients that exceeded `head_timeout` while they sent a head.
        timeouts_head,
        /// Connections that waited longer than `keep_alive_timeout` for their next request.
        timeouts_keep_alive,
        /// Request bodies slower than `body_rate_min`.
        timeouts_body_rate,
        /// Bodies without progress for `stream_idle_timeout`.
        timeouts_stream_idle,
        /// Upgraded connections without traffic for `tunnel_idle_timeout`.
        timeouts_tunnel_idle,
        /// TCP connections without traffic for their `idle_timeout`.
        timeouts_tcp_idle,
        /// Connections to nodes that exceeded `connect_timeout`.
        timeouts_connect,
        /// Responses whose head did not arrive within `response_timeout`.
        timeouts_response,
        /// Requests that waited in the queue for longer than `queue_timeout`.
        timeouts_queue,
        /// TLS handshakes with clients that failed.
        handshakes_failed,
        /// HTTP/2 connections closed because the client sent an excessive number of frames.
        http2_floods,
        /// HTTP/2 connections closed because of a protocol error of the client.
        http2_faults,
        /// TLS handshakes for a server name or an address that no certificate of the listener covers.
        names_unrecognized,
        /// Connections of trusted proxies closed because they began without a PROXY header.
        proxy_headers_missing,
        /// Connections of other senders closed because they began with a PROXY header.
        proxy_headers_untrusted,
        /// Connections closed because their PROXY header was malformed, incomplete or too long.
        proxy_headers_malformed,
        /// Connections to nodes that this peer could not open because of its own resources, TLS settings or paths.
        connects_own_fault,
        /// Requests rejected because the queue was full.
        queue_full,
        /// Requests for which no node could be used.
        no_node,
        /// Requests rejected because every region was at its capacity.
        over_capacity,
        /// Connections that waited `queue_timeout` for a node that accepts writes, without success.
        no_primary,
        /// Requests for which the `check` of a route gave no decision.
        checks_failed,
        /// Requests that were not mirrored: no node was available immediately, or too many copies were in flight.
        mirrors_dropped,
        /// Mirrored requests without a response.
        mirrors_failed,
        /// Responses of nodes that were malformed or not allowed.
        answers_malformed,
        /// Responses of nodes that were incomplete.
        answers_cut,
        /// Requests, tunnels and relays closed because the drain deadline of their node had passed.
        drains_cut,
        /// Connections for writes closed because their node no longer accepts writes.
        demotions_cut,
        /// Connections for reads closed because the replication lag of their node was too high for too long.
        lags_cut,
        /// Connections closed to rebalance them, because their node had more than its share.
        connections_moved,
        /// Responses ended because their client did not read them, and their node or their memory was needed.
        stalled_readers_cut,
        /// Bodies whose node had to wait for a slow client, because a limit of the buffers or the disk was reached.
        buffers_full,
        /// Clients that disconnected before their response was complete.
        clients_gone,
    }
}
