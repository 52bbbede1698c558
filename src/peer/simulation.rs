//! Starts a peer in a simulation, and gives the simulation access to its parts.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::gossip::GossipCounters;
use evenkeel_control::certificates::CertificateHandle;
use evenkeel_control::discovery::DiscoveryHandle;
use evenkeel_control::limits::LimitsHandle;
use evenkeel_control::tokens::SharedTokens;
use evenkeel_control::users::BoundNames;
use evenkeel_core::login::Logins;
use evenkeel_core::model::{DriverName, TrafficFailure};
use evenkeel_core::sys::DataFolder;
use evenkeel_driver::Driver;
use evenkeel_proxy::CookieKeysCell;
use tokio::sync::mpsc;

use super::{Peer, PeerSettings, PeerSockets, PeerStartError};

/// The parts of a simulated peer that a simulation uses or checks.
#[derive(Clone, Debug)]
pub struct SimulatedParts {
    /// The state of the cluster, and the view.
    pub context: PeerContext,
    /// Counters of gossip traffic.
    pub gossip: Arc<GossipCounters>,
    /// Queue for signs of failed nodes.
    pub suspects: mpsc::Sender<TrafficFailure>,
    /// The users who may log in.
    pub logins: Arc<Logins>,
    /// The names that belong to accounts at OpenID providers.
    pub bound_names: BoundNames,
    /// The API tokens that all peers share.
    pub tokens: SharedTokens,
    /// The keys that sign sessions.
    pub cookie_keys: CookieKeysCell,
    /// The ordered certificates.
    pub certificates: CertificateHandle,
    /// The registered instances.
    pub discovery: DiscoveryHandle,
    /// The limits and bans.
    pub limits: LimitsHandle,
    /// The data folder, which a killed peer has to release.
    pub folder: DataFolder,
}

impl Peer {
    /// Starts all parts of a peer on the current runtime, which has fakes.
    #[doc(hidden)]
    pub async fn start_simulated(
        settings: PeerSettings,
        drivers: BTreeMap<DriverName, Arc<dyn Driver>>,
    ) -> Result<(Self, SimulatedParts), PeerStartError> {
        let listeners = evenkeel_proxy::bind(&settings.proxy.listeners, settings.proxy.workers.get(), &[])?;
        let sockets = PeerSockets {
            cluster: None,
            listeners,
            dns: None,
            is_restart: false,
        };
        let peer = Self::start_on(settings, String::new(), sockets).await?;
        peer.handles.failover.executor().set_drivers(drivers);
        peer.open(ready(()));

        let parts = peer.simulated_parts();
        Ok((peer, parts))
    }

    /// Returns the parts that a simulation uses or checks.
    #[doc(hidden)]
    pub fn simulated_parts(&self) -> SimulatedParts {
        let handles = &self.handles;
        SimulatedParts {
            context: handles.context().clone(),
            gossip: handles
                .cluster
                .as_ref()
                .map(|cluster| Arc::clone(&cluster.gossip))
                .unwrap_or_default(),
            suspects: self.data.suspects.clone(),
            logins: Arc::clone(&handles.users.logins),
            bound_names: handles.users.bound_names().clone(),
            tokens: handles.tokens.clone(),
            cookie_keys: self.data.cookie_keys.clone(),
            certificates: handles.certificates.clone(),
            discovery: handles.discovery.clone(),
            limits: handles.limits.clone(),
            folder: handles.data_folder.clone(),
        }
    }
}
