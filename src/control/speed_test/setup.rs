//! The parts of a peer that speed tests use.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::state::StateCell;
use evenkeel_core::settings::{Never, SettingType, defaults, duration, inline, section};
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_driver::MeasurementRequest;
use tokio::sync::watch;

use super::address::AllowedTargets;
use crate::containers::ContainerEngines;
use crate::history::History;

/// Everything that speed tests need beside the catalog.
#[derive(Clone)]
pub struct SpeedSetup {
    /// Settings for speed tests, updated by a reload.
    pub settings: watch::Receiver<Arc<PeerSpeedSettings>>,
    /// TLS settings for connections to nodes.
    pub tls: NodeTlsCell,
    /// Measures from inside the container of a node.
    pub containers: ContainerEngines,
    /// Stores the results, so that they survive a restart.
    pub history: History,
    /// Function that returns all addresses at which this peer listens, including its API.
    pub listens: Arc<dyn Fn() -> Vec<SocketAddr> + Send + Sync>,
}

impl SpeedSetup {
    /// Lets the drivers of this peer measure, also for other peers, only what its own speed tests may reach.
    pub(super) fn guard_measurements(&self, state: StateCell) {
        let settings = self.settings.clone();
        let listens = Arc::clone(&self.listens);
        self.containers
            .executor()
            .set_measurement_guard(Arc::new(move |measure: &MeasurementRequest| {
                if !measure.path.starts_with('/') {
                    return Err("it is no path of a server".to_owned());
                }

                let guard = state.load().connection_guard();
                settings.borrow().allowed.check_with_guard(measure.target(), &guard)?;
                settings
                    .borrow()
                    .allowed
                    .allows(&measure.server.host, measure.target(), &listens())
            }));
    }
}

section! {
    /// Settings for speed tests in the configuration of a peer.
    #[derive(Clone, Debug, PartialEq)]
    pub struct PeerSpeedSettings {
        /// Addresses that speed tests may reach beyond the public internet.
        allowed: AllowedTargets = inline(AllowedTargets::read),
        /// Time between two speed tests to a peer in each region, ± 10 %. Each test sends a million bytes, with at most
        /// 100 Mbit/s.
        peers_every: Option<Duration> = Never(duration("1m", "30d")).default("1h"),
    }
}

impl Default for PeerSpeedSettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}
