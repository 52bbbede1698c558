//! The open listeners of a peer.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_cluster::supervise::next_change;
use evenkeel_core::model::{ListenerName, ListenerRole, PoolName};
use evenkeel_proxy::access_log::AccessLog;
use evenkeel_proxy::{FailureCounts, ListenerCounts};
use tokio::sync::watch;

/// A listener of the peer, bound to its address.
#[derive(Clone)]
pub struct BoundListener {
    /// Name of the listener.
    pub name: ListenerName,
    /// Actual address of the listener, never with port 0.
    pub address: SocketAddr,
    /// Name of the listener's protocol: `http` or `tcp`, and with TLS `https` or `tls`.
    pub protocol: &'static str,
    /// Pool that receives the listener's traffic.
    pub pool: PoolName,
    /// Role of the PostgreSQL servers that receive the listener's traffic; `None`: any node receives it.
    pub role: Option<ListenerRole>,
    /// Maximum number of client connections that the listener accepts at the same time.
    pub connections_max: u32,
    /// Counters of the listener's traffic.
    pub(crate) counts: Arc<ListenerCounts>,
    /// Counters of failures in the listener's traffic.
    pub(crate) failures: Arc<FailureCounts>,
    /// Access log of the listener; `None`: its traffic is not logged.
    pub(crate) log: Option<Arc<AccessLog>>,
}

/// Leaves out the counters and the access log.
impl fmt::Debug for BoundListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoundListener")
            .field("name", &self.name)
            .field("address", &self.address)
            .field("protocol", &self.protocol)
            .finish_non_exhaustive()
    }
}

/// The listeners of a peer, which a reload may change.
#[derive(Clone, Debug)]
pub struct BoundListeners(watch::Receiver<Arc<[BoundListener]>>);

impl BoundListeners {
    /// Returns the current listeners.
    pub fn now(&self) -> Arc<[BoundListener]> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits until the listeners change. Never returns if the peer is gone.
    pub async fn changed(&mut self) {
        next_change(&mut self.0).await;
    }
}

impl From<watch::Receiver<Arc<[BoundListener]>>> for BoundListeners {
    fn from(listeners: watch::Receiver<Arc<[BoundListener]>>) -> Self {
        Self(listeners)
    }
}
