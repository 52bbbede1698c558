//! Settings of the data plane and its listeners.

pub mod certificate_files;
mod certificate_guard;
mod folder;
mod key_exchange;
mod listener;
mod protocol;
mod tls;

pub use certificate_guard::CertificateGuard;
pub use folder::StaticFolder;
pub use key_exchange::warn_of_shared_groups;
pub use listener::ListenerSettings;
pub use protocol::{ForwardProxySettings, HttpSettings, Protocol, TcpSettings};
pub use tls::ListenerTls;

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use evenkeel_core::settings::{SettingType, defaults, duration, integer, section};

use crate::traces::TraceSettings;

/// The default of `idle_connections`.
pub(crate) const IDLE_CONNECTIONS_DEFAULT: usize = 64;

/// Settings of the data plane.
#[derive(Clone, Debug, PartialEq)]
pub struct ProxySettings {
    /// Number of worker threads, each with its own runtime and connections to nodes. Default: one for each core.
    pub workers: NonZeroUsize,
    /// The listeners for client traffic.
    pub listeners: Vec<ListenerSettings>,
    /// Time for which a stopping peer announces its end (`/health` returns 503, responses have `Connection: close`)
    /// before it stops accepting connections.
    pub announce: Duration,
    /// Maximum time for which a stopping peer waits for active requests and connections.
    pub drain: Duration,
    /// Settings of idle connections to nodes.
    pub idle: ConnectionPoolSettings,
    /// Maximum number of client connections over all listeners. Further ones are closed immediately and counted.
    /// `None`: only the limits of the listeners apply.
    pub connections_max: Option<NonZeroU32>,
    /// Maximum memory of the cache for responses, in bytes.
    pub cache_bytes: usize,
    /// Trace settings; `None`: requests are not traced.
    pub traces: Option<TraceSettings>,
}

section! {
    /// Settings of connections to nodes that are kept for the next request.
    #[derive(Clone, Copy, Debug, PartialEq)]
    pub struct ConnectionPoolSettings {
        /// Maximum number of idle HTTP/1.1 connections to a node from each worker. 0 keeps none. With 64 or more, a
        /// busy node may have up to its `max_connections` more, which are closed within 7 s after their last request.
        connections_max: usize = integer(0, 65_536).default_value(IDLE_CONNECTIONS_DEFAULT).named("idle_connections"),
        /// Time for which an idle connection is kept open. Set it shorter than the keep-alive timeout of the nodes.
        /// Otherwise, requests are sent on connections that a node is just closing.
        idle_timeout: Duration = duration("10ms", "24h").default("1m"),
        /// Maximum age of a connection. After a change of the address behind the host name of a node, no connection to
        /// the old address is used for longer.
        age_max: Duration = duration("10ms", "24h").default("1h"),
    }
}

impl Default for ConnectionPoolSettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}
