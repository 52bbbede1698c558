//! Handles to a running peer, for other parts of the process such as the API. Reading them is cheap and never blocks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use evenkeel_cluster::carry::Paths;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::GossipCounters;
use evenkeel_cluster::link::Link;
use evenkeel_cluster::readiness::{NotReadyError, Readiness};
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::ChildStatusBoard;
use evenkeel_control::dns::DnsHandle;
use evenkeel_control::health::CheckBackend;
use evenkeel_control::history::History;
use evenkeel_core::model::{ClusterName, PeerId, Preset, RegionName};
use evenkeel_core::peer_path::PathStatus;
use evenkeel_core::rate_limit::Limiter;
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_core::view::ViewCell;
use evenkeel_proxy::explain::Explainer;
use evenkeel_proxy::traces::Tracer;

use super::bound_listeners::BoundListeners;
use super::consensus_handles::ConsensusHandles;
use super::settings_status::SettingsStatus;

/// Handles to the parts of a running peer.
#[derive(Clone, Debug)]
pub struct Handles {
    /// ID of the peer.
    pub id: PeerId,
    /// Region of the peer.
    pub region: RegionName,
    /// Current state of all nodes, as this peer sees it.
    pub view: ViewCell,
    /// Time at which the peer started.
    pub started: Instant,
    /// Open listeners of the peer.
    pub listeners: BoundListeners,
    /// The settings in effect; `None` until they are noted.
    pub(crate) settings: Arc<ArcSwapOption<SettingsStatus>>,
    /// TLS configuration for connections to nodes.
    pub(crate) tls: NodeTlsCell,
    /// Backend for the health checks that an operator requests.
    pub(crate) checker: CheckBackend,
    /// Explains how the peer would handle a given request.
    pub(crate) explainer: Explainer,
    /// Counters for rate limits and concurrency limits.
    pub(crate) limiter: Arc<Limiter>,
    /// Exporter of request traces; `None`: tracing is off.
    pub(crate) traces: Option<Arc<Tracer>>,
    /// Status of the supervised parts.
    pub children: ChildStatusBoard,
    /// Readiness for traffic, or the reason why the peer is not ready.
    pub readiness: Readiness,
    /// Handles to the catalog, the election and the services that depend on them.
    pub agreed: ConsensusHandles,
    /// The history of the peer: past events and samples.
    pub(crate) history: History,
    /// Handle to the DNS server; `None`: the peer has none.
    pub(crate) dns: Option<DnsHandle>,
    /// Handles to the cluster side; `None`: a cluster of one.
    pub cluster: Option<ClusterHandles>,
}

impl Handles {
    /// Returns the context that all parts of the peer share.
    pub(crate) fn context(&self) -> &PeerContext {
        self.agreed.catalog.context()
    }

    /// Returns what the peer knows about its cluster now.
    pub(crate) fn state(&self) -> Arc<State> {
        self.context().state.load()
    }

    /// Returns the paths for traffic through other peers.
    pub(crate) fn path_statuses(&self) -> Vec<PathStatus> {
        self.cluster.iter().flat_map(|cluster| &cluster.paths).flat_map(Paths::statuses).collect()
    }

    /// Returns the error with which this peer cannot write to its disk; `None` if it can.
    pub(crate) fn disk_error(&self) -> Option<String> {
        self.state().election.disk_failing.as_deref().or(self.agreed.data_folder.disk_error()).map(str::to_owned)
    }

    /// Returns `Ok` if this peer can receive traffic, and otherwise the reason why not.
    pub fn ready(&self) -> Result<(), NotReadyError> {
        self.readiness.check()?;
        if self.children.lacks_critical() { Err(NotReadyError::PartGivenUp) } else { Ok(()) }
    }
}

/// Handles to the cluster side of a running peer.
#[derive(Clone, Debug)]
pub struct ClusterHandles {
    /// Name of the cluster.
    pub name: ClusterName,
    /// Distance between the peers, which determines timeouts.
    pub preset: Preset,
    /// Address at which other peers reach this one.
    pub advertise: SocketAddr,
    /// Address of this peer's API.
    pub api: String,
    /// Number that identifies this start of the peer.
    pub incarnation: u64,
    /// The links to other peers. Public for the tests of the workspace only.
    #[doc(hidden)]
    pub link: Arc<dyn Link>,
    /// The paths for traffic through other peers; `None` in a simulation.
    pub(crate) paths: Option<Paths>,
    /// Counters of gossip traffic.
    pub(crate) gossip: Arc<GossipCounters>,
}
