//! Handles to a running peer, for other parts of the process such as the API. Reading them is cheap and never blocks.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use evenkeel_cluster::carry::Trunks;
use evenkeel_cluster::catalog::{CatalogFile, CatalogHandle};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::election::ElectionStatus;
use evenkeel_cluster::gossip::GossipCounters;
use evenkeel_cluster::link::Link;
use evenkeel_cluster::link::QuicLink;
use evenkeel_cluster::readiness::{NotReadyError, Readiness};
use evenkeel_cluster::shared_entries::SharedEntries;
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::ChildStatusBoard;
use evenkeel_control::addresses::AddressHandle;
use evenkeel_control::alert::AlertHandle;
use evenkeel_control::certificates::CertificateHandle;
use evenkeel_control::discovery::DiscoveryHandle;
use evenkeel_control::dns::DnsHandle;
use evenkeel_control::failover::FailoverHandle;
use evenkeel_control::health::CheckBackend;
use evenkeel_control::history::History;
use evenkeel_control::limits::LimitsHandle;
use evenkeel_control::maintenance::MaintenanceHandle;
use evenkeel_control::purges::Purges;
use evenkeel_control::speed_test::SpeedHandle;
use evenkeel_control::tokens::SharedTokens;
use evenkeel_control::users::UsersHandle;
use evenkeel_core::model::{ClusterName, PeerId, PeerState, Preset, RegionName};
use evenkeel_core::peer_trunk::TrunkStatus;
use evenkeel_core::sys::DataFolder;
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_core::view::ViewCell;
use evenkeel_proxy::explain::Explainer;
use evenkeel_proxy::traces::Tracer;
use evenkeel_proxy::{DashboardQueue, ResponseCache};
use tokio::sync::mpsc;

use super::bound_listeners::BoundListeners;
use super::settings_query::SettingsRequest;
use super::settings_status::SettingsStatus;

/// Handles to the parts of a running peer.
#[derive(Clone)]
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
    /// Status of the supervised parts.
    pub children: ChildStatusBoard,
    /// Readiness for traffic, or the reason why the peer is not ready.
    pub readiness: Readiness,
    /// Handles to the cluster side; `None`: a cluster of one.
    pub cluster: Option<ClusterHandles>,
    /// The catalog of the cluster. Public for the tests of the workspace only.
    #[doc(hidden)]
    pub catalog: CatalogHandle,
    /// The catalog from this peer's settings file.
    pub(crate) catalog_file: CatalogFile,
    pub(crate) shared_entries: SharedEntries,
    pub(crate) certificates: CertificateHandle,
    pub(crate) discovery: DiscoveryHandle,
    pub(crate) limits: LimitsHandle,
    pub(crate) users: UsersHandle,
    pub(crate) tokens: SharedTokens,
    pub(crate) maintenance: MaintenanceHandle,
    /// The stored responses of this peer.
    pub(crate) cache: Arc<ResponseCache>,
    pub(crate) purges: Purges,
    /// The place for the queue to which workers send the requests of sites that show the dashboard.
    pub(crate) dashboard: DashboardQueue,
    pub(crate) speed_tests: SpeedHandle,
    pub(crate) failover: FailoverHandle,
    pub(crate) alerts: AlertHandle,
    /// Runs the health checks that an operator requests.
    pub(crate) checker: CheckBackend,
    pub(crate) history: History,
    pub(crate) addresses: AddressHandle,
    /// `None`: the peer has no DNS server.
    pub(crate) dns: Option<DnsHandle>,
    /// Explains how the peer would handle a given request.
    pub(crate) explainer: Explainer,
    /// Exporter of request traces; `None`: tracing is off.
    pub(crate) traces: Option<Arc<Tracer>>,
    /// The settings in effect; `None` until they are noted.
    pub(crate) settings: Arc<ArcSwapOption<SettingsStatus>>,
    /// The settings file and the files that it names; empty if a program has given the settings.
    pub(crate) settings_files: Arc<ArcSwap<Vec<PathBuf>>>,
    /// Queue of the process that answers questions about the settings. An embedded peer has none.
    pub(crate) settings_requests: Arc<OnceLock<mpsc::Sender<SettingsRequest>>>,
    /// TLS configuration for connections to nodes.
    pub(crate) tls: NodeTlsCell,
    pub(crate) data_folder: DataFolder,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for Handles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handles")
            .field("id", &self.id)
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}

impl Handles {
    /// Returns the context that all parts of the peer share.
    pub(crate) fn context(&self) -> &PeerContext {
        self.catalog.context()
    }

    /// Returns the address at which other peers reach this machine; without a cluster, loopback.
    pub(crate) fn ip(&self) -> IpAddr {
        self.cluster.as_ref().map_or(Ipv4Addr::LOCALHOST.into(), |cluster| {
            cluster.advertise.ip().to_canonical()
        })
    }

    /// Returns what the peer knows about its cluster now.
    pub(crate) fn state(&self) -> Arc<State> {
        self.context().state.load()
    }

    /// Returns the leader and the electors, as this peer knows them.
    pub fn election_status(&self) -> Arc<ElectionStatus> {
        Arc::clone(&self.state().election)
    }

    /// Returns the ids of dead peers. Their data is missing from every list.
    pub(crate) fn dead_peers(&self) -> Vec<PeerId> {
        self.state()
            .peers
            .iter()
            .filter(|row| row.state == PeerState::Dead)
            .map(|row| row.id.clone())
            .collect()
    }

    /// Returns a peer that follows its settings file, if possible this one. A stopped peer counts too, because it
    /// applies its file when it starts.
    pub(crate) fn peer_following_file(&self) -> Option<PeerId> {
        if self.catalog_file.is_followed {
            return Some(self.id.clone());
        }

        let state = self.state();
        let following = state
            .peers
            .iter()
            .find(|row| row.setup.is_some_and(|setup| setup.follows_file));
        following.map(|row| row.id.clone())
    }

    /// Returns the trunks for traffic through other peers.
    pub(crate) fn trunk_statuses(&self) -> Vec<TrunkStatus> {
        self.cluster
            .iter()
            .flat_map(|cluster| cluster.trunks.statuses())
            .collect()
    }

    /// Returns the error with which this peer cannot write to its disk; `None` if it can.
    pub(crate) fn disk_error(&self) -> Option<String> {
        self.state()
            .election
            .disk_failing
            .as_deref()
            .or(self.data_folder.disk_error())
            .map(str::to_owned)
    }

    /// Returns `Ok` if this peer can receive traffic, and otherwise the reason why not.
    pub fn ready(&self) -> Result<(), NotReadyError> {
        self.readiness.check()?;
        if self.children.lacks_critical() {
            Err(NotReadyError::PartGivenUp)
        } else {
            Ok(())
        }
    }
}

/// Handles to the cluster side of a running peer.
#[derive(Clone)]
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
    /// The same links, for invitations; `None` in a simulation.
    pub(crate) quic: Option<Arc<QuicLink>>,
    /// The trunks for traffic through other peers.
    pub(crate) trunks: Trunks,
    /// Counters of gossip traffic.
    pub(crate) gossip: Arc<GossipCounters>,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for ClusterHandles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterHandles")
            .field("name", &self.name)
            .field("advertise", &self.advertise)
            .finish_non_exhaustive()
    }
}
