//! Opens what a peer needs before its parts start: sockets, TLS, traces and the data folder.
//!
//! The listening sockets of a peer. They are bound before anything else, because an address in use is the most frequent
//! error, and are passed on to the process that replaces this one.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_cluster::context::PeerContext;
use evenkeel_control::addresses::{FloatingAddress, check_permissions};
use evenkeel_control::dns::DnsSockets;
use evenkeel_control::history::History;
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::model::Member;
use evenkeel_core::sys::{SharedSockets, spawn_blocking};
use evenkeel_core::tls::{self, NodeTls, NodeTlsCell};
use evenkeel_core::view;
use evenkeel_proxy::traces::Tracer;
use evenkeel_proxy::{Listeners, ProxySettings};
use tokio::sync::{mpsc, watch};

use super::listener_list::PeerListeners;
use super::saved_state::SavedState;
use super::settings::PeerSettings;
use super::start_error::PeerStartError;

/// Name of the folder for the history, inside the peer's data folder.
pub(super) const HISTORY_FOLDER: &str = "history";

/// The resources that a peer opens before its parts start.
pub(super) struct PeerResources {
    pub(super) context: PeerContext,
    pub(super) history: History,
    /// The settings of speed tests, which a reload replaces.
    pub(super) speed: watch::Sender<Arc<PeerSpeedSettings>>,
    pub(super) listeners: PeerListeners,
    /// The floating addresses that this peer may hold now.
    pub(super) floating_addresses: watch::Sender<Vec<IpAddr>>,
    /// The sockets of the DNS server; `None`: the settings have none.
    pub(super) dns: Option<DnsSockets>,
    pub(super) traces: Option<Arc<Tracer>>,
    /// TLS configuration for connections to nodes.
    pub(super) tls: NodeTlsCell,
    pub(super) saved: SavedState,
}

impl PeerResources {
    /// Prepares TLS and traces, and reads the data folder. Also returns the queue of the view.
    pub(super) async fn open(
        settings: &Arc<PeerSettings>,
        sockets: PeerSockets,
    ) -> Result<(Self, mpsc::Receiver<view::Event>), PeerStartError> {
        let PeerSockets {
            listeners,
            dns,
            is_restart,
            ..
        } = sockets;
        settings.apply_node_socket_rules();

        let this_peer = Member {
            id: settings.id.clone(),
            region: settings.region.clone(),
        };
        let traces = settings
            .proxy
            .traces
            .clone()
            .map(|trace_settings| Tracer::open(trace_settings, &this_peer))
            .transpose()?;
        let tls = NodeTlsCell::from(NodeTls::new(tls::client_configs_with_system_roots()?, &settings.tls)?);

        let (saved, applied_catalog) = load_saved_state(settings).await?;
        let (context, view_queue) = PeerContext::new(this_peer, applied_catalog);
        // Peers restart in turns. The first gossip must report this restart, or another peer could restart too early.
        context.state.update(|state| state.report.is_restarting = is_restart);
        context
            .state
            .update(|state| state.report.carry_policy = Arc::new(settings.carry_policy()));

        let history_on_disk = match settings.history {
            Some(history) if !saved.folder.is_none() => Some((history, saved.folder.path().join(HISTORY_FOLDER))),
            _ => None,
        };
        let history = History::new(settings.id.clone(), context.events.clone(), history_on_disk)
            .with_begin(saved.history_since_ms);

        let resources = Self {
            context,
            history,
            speed: watch::Sender::new(Arc::new(settings.speed.clone())),
            listeners: PeerListeners::new(listeners),
            floating_addresses: watch::Sender::new(settings.addresses.iter().map(FloatingAddress::ip).collect()),
            dns,
            traces,
            tls,
            saved,
        };
        Ok((resources, view_queue))
    }
}

/// Loads the saved state of a peer, and the catalog with which it starts.
async fn load_saved_state(settings: &Arc<PeerSettings>) -> Result<(SavedState, AppliedCatalog), PeerStartError> {
    // A transient peer avoids `spawn_blocking`, whose thread would stay in the embedding program's runtime for a while.
    if settings.is_transient() {
        return SavedState::load(settings);
    }

    let settings = Arc::clone(settings);
    match spawn_blocking(move || SavedState::load(&settings)).await {
        Ok(loaded) => loaded,
        Err(error) => Err(PeerStartError::Thread(io::Error::other(error))),
    }
}

/// The bound sockets of a peer that is about to start.
#[derive(Debug)]
pub(crate) struct PeerSockets {
    pub(super) listeners: Listeners,
    /// The sockets of the DNS server; `None`: the settings have none.
    pub(super) dns: Option<DnsSockets>,
    /// The socket for other peers; `None`: the link binds its address itself.
    pub(crate) cluster: Option<UdpSocket>,
    /// True if the peer takes the place of a running one.
    pub(super) is_restart: bool,
}

impl PeerSockets {
    /// Binds the listeners and the DNS server. Uses inherited sockets where there are any.
    pub(crate) fn bind(settings: &PeerSettings, inherited: &mut SharedSockets) -> Result<Self, PeerStartError> {
        check_permissions(&settings.addresses)?;
        let ProxySettings { listeners, workers, .. } = &settings.proxy;
        let listeners = evenkeel_proxy::bind_inherited(listeners, workers.get(), inherited)?;
        let dns = settings
            .dns
            .as_ref()
            .map(|dns| DnsSockets::bind_inherited(&dns.listen, inherited))
            .transpose()?;
        Ok(Self {
            listeners,
            dns,
            cluster: None,
            is_restart: inherited.are_served(),
        })
    }
}
