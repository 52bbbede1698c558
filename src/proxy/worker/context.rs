//! The data that a peer passes to its workers.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use evenkeel_core::geo::GeoCell;
use evenkeel_core::login::Logins;
use evenkeel_core::model::TrafficFailure;
use evenkeel_core::rate_limit::Limiter;
use evenkeel_core::route::MaintenanceCell;
use evenkeel_core::telemetry::failed_requests::FailedRequests;
use evenkeel_core::tls::{NodeTlsCell, SharedTls};
use evenkeel_core::view::ViewCell;
use tokio::sync::{mpsc, watch};

use crate::dashboard_request::DashboardQueue;
use crate::listen::Listeners;
use crate::request_limits::ProcessConnectionLimit;
use crate::settings::ProxySettings;
use crate::sticky::CookieKeysCell;
use crate::traces::Tracer;
use crate::{BufferSpace, ResponseCache};

/// The data that all workers of a peer share.
#[derive(Clone)]
pub struct WorkerContext {
    /// The settings of the data plane.
    pub settings: Arc<ProxySettings>,
    /// The bound listeners with their current settings.
    pub listeners: watch::Receiver<Listeners>,
    /// The view of all nodes.
    pub view: ViewCell,
    /// The TLS configurations for nodes.
    pub tls: NodeTlsCell,
    /// Ordered certificates, answers to challenges, and keys for session tickets.
    pub shared_tls: SharedTls,
    /// The keys that sign session cookies.
    pub cookie_keys: CookieKeysCell,
    /// The users of sites and proxies, and the providers for logins.
    pub logins: Arc<Logins>,
    /// The hosts that are in maintenance.
    pub maintenance: MaintenanceCell,
    /// The latest failed and slow requests.
    pub failed_requests: FailedRequests,
    /// Takes the requests of sites that show the dashboard.
    pub dashboard: DashboardQueue,
    /// Returns true for an address of a peer of the cluster.
    pub is_peer: Arc<dyn Fn(IpAddr) -> bool + Send + Sync>,
    /// The locations of IP addresses.
    pub geo: GeoCell,
    /// The trace exporter; `None`: requests are not traced.
    pub traces: Option<Arc<Tracer>>,
    /// Receives evidence against nodes, which are then checked immediately.
    pub suspects: mpsc::Sender<TrafficFailure>,
    /// Notified when a worker finds that a node responds to no request.
    pub silences: watch::Sender<()>,
    /// The phase of the peer: starting, serving, or a step of its shutdown.
    pub phase: watch::Receiver<TrafficPhase>,
    /// True while this peer has floating addresses. Only then do workers record the local address of each connection.
    pub has_floating_addresses: Arc<AtomicBool>,
    /// The floating addresses that this peer has just released.
    pub moved_addresses: watch::Receiver<Vec<IpAddr>>,
    /// The space for responses that are read ahead of their clients.
    pub buffer_space: Arc<BufferSpace>,
    /// The stored responses of nodes.
    pub cache: Arc<ResponseCache>,
    /// The counters of rate and concurrency limits.
    pub limiter: Arc<Limiter>,
    /// The limit of client connections of the process.
    pub cap: Arc<ProcessConnectionLimit>,
    /// The numbers of the running workers. One occurs twice if its worker has restarted before the old thread has ended.
    pub running: Arc<watch::Sender<Vec<usize>>>,
    /// The number of workers whose connections from before the last announcement of [`TrafficPhase::Finishing`] have
    /// ended.
    pub relieved: Arc<watch::Sender<usize>>,
}

/// The phase of a peer's traffic, from its start to its end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TrafficPhase {
    /// The peer does not know the state of its nodes yet. Its listeners are bound, and clients wait in their backlogs.
    Starting,
    /// The peer serves traffic.
    Serving,
    /// The peer serves traffic, but closes connections after their requests, because a floating address is about to
    /// move.
    Vacating,
    /// The peer serves traffic with the last state of the nodes that it knows, until another process accepts
    /// connections in its place. The workers go on without their actors.
    HandingOver,
    /// Another process accepts connections in place of this one. Each connection here ends after its next response, and
    /// idle ones wait for a request until then.
    HandedOver,
    /// The peer still serves traffic, and announces with every response that the connection closes.
    Announcing,
    /// The peer closes idle connections, and still accepts new ones, because the process that gets its listeners next
    /// starts only when this one has ended. This is announced several times, with another number each time. After each
    /// announcement, every worker reports when its connections from before have ended.
    Finishing(u32),
    /// The peer accepts no new connections and closes idle ones.
    Draining,
    /// The peer closes the remaining connections.
    Ending,
}

impl TrafficPhase {
    /// Returns true if clients can go on using their connections.
    pub(crate) fn keeps_connections(self) -> bool {
        matches!(self, Self::Serving | Self::HandingOver)
    }

    /// Returns true if another process or peer may accept connections from the same sockets: the one that this peer
    /// replaces, or the one that replaces it.
    pub(crate) fn shares_sockets(self) -> bool {
        matches!(self, Self::Starting | Self::HandingOver)
    }

    /// Returns true if clients should use another peer, because this one shuts down and no process replaces it.
    pub(crate) fn is_going_out_of_service(self) -> bool {
        matches!(
            self,
            Self::Announcing | Self::Finishing(_) | Self::Draining | Self::Ending
        )
    }
}
