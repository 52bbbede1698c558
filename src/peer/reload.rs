//! Applies changed settings to a running peer.
//!
//! `sys/file_watcher.rs` detects changed files. `process/reload.rs` reads them, and calls a function here for each
//! changed section that needs no restart. It calls `Peer::bind` first: if a new listener cannot be bound, nothing is
//! applied. `Peer::listen` then sends the whole list of listeners to the workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::JsonObject;
use evenkeel_cluster::guard::CarryPolicy;
use evenkeel_cluster::link::{TrustError, TrustSource};
use evenkeel_control::addresses::FloatingAddress;
use evenkeel_control::alert::Receivers;
use evenkeel_control::dns::DnsSettings;
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::geo::GeoDatabase;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{Catalog, DriverName};
use evenkeel_core::tls::{CertificateUse, TlsError, TlsProfile};
use evenkeel_driver::DriverSettings;
use evenkeel_proxy::{CookieKeys, CookieKeysCell, ListenerSettings, Listeners, ListenersError};
use tokio::sync::watch;

use super::builder::create_drivers;
use super::handles::Handles;
use super::running_peer::Peer;
use super::session_cookie_keys::cookie_keys_after_reload;
use super::settings::ClusterSettings;

impl Peer {
    /// Uses new cluster keys or certificates for new links, and new keys for session cookies. Existing links are not
    /// affected. In a peer without a cluster, only the cookie keys change. If the peers share no cookie keys any more,
    /// this peer uses its own key, which it reads from the data folder.
    pub fn rekey(&self, settings: &ClusterSettings) -> Result<(), TrustError> {
        self.key_setter()(settings)
    }

    /// Returns [`Peer::rekey`] as a function that a task can own.
    pub(crate) fn key_setter(&self) -> impl Fn(&ClusterSettings) -> Result<(), TrustError> + Clone + Send + use<> {
        let handles = self.handles.clone();
        let cookie_keys = self.data.cookie_keys.clone();
        let own_cookie_key = self.data.own_cookie_key.clone();
        move |settings: &ClusterSettings| set_keys(settings, &handles, &cookie_keys, &own_cookie_key)
    }

    /// Shortens the drain of the listeners so that it ends within `time` after the announcement has begun. Requests
    /// keep at least `drain_min`.
    pub(crate) fn limit_shutdown(&mut self, time: Duration, drain_min: Duration) {
        let settings = Arc::make_mut(&mut self.data.settings);
        let drain_max = time.saturating_sub(settings.announce).max(drain_min);
        settings.drain = settings.drain.min(drain_max);
    }

    /// Binds those of `listeners` that are not bound yet, for [`Peer::listen`]. If one of them cannot be bound, nothing
    /// changes.
    pub fn bind(&self, listeners: &[ListenerSettings]) -> Result<Listeners, ListenersError> {
        evenkeel_proxy::bind(
            listeners,
            self.data.settings.workers.get(),
            &self.data.listeners.open_and_pending(),
        )
    }

    /// Replaces the open listeners. Active connections continue, and so do connections in the backlog of a listener
    /// that stays. Connections of a removed or changed listener close after their next response.
    ///
    /// With `after_catalog`, a new listener accepts its first connection when the peer serves the catalog from the last
    /// [`Peer::file_was_read`], because that catalog may contain the routes that protect the listener. Until then,
    /// clients wait in the backlog.
    pub fn listen(&self, listeners: &Listeners, after_catalog: bool) {
        let catalog = after_catalog.then(|| self.handles.catalog_file.clone().wait_served());
        self.data
            .listeners
            .replace(listeners, catalog.map(|served| (served, &self.control.thread.runtime)));
    }

    /// Replaces the floating addresses, for which the process must have the permissions. If this peer holds an address
    /// that is left out, it hands the address over in the background, or removes it if no other peer can take it.
    pub fn set_addresses(&self, addresses: &[FloatingAddress]) {
        self.handles.addresses.set_addresses(addresses);
    }

    /// Reopens the files of access logs, for log rotation.
    pub fn reopen_logs(&self) {
        for bound in self.data.listeners.open_and_pending().iter() {
            bound.reopen_log();
        }
    }

    /// Replaces the TLS profiles for connections to nodes. Existing connections are not reused.
    pub fn set_profiles(&self, profiles: &[TlsProfile]) -> Result<(), TlsError> {
        let tls = self.handles.tls.load().with(profiles)?;
        self.handles.tls.set(tls);
        Ok(())
    }

    /// Replaces the drivers that move, start and stop nodes on this peer. The old drivers finish what they have
    /// started.
    pub fn set_drivers(&self, drivers: BTreeMap<DriverName, DriverSettings>) {
        let Handles {
            failover, data_folder, ..
        } = &self.handles;
        failover
            .executor()
            .set_drivers(create_drivers(drivers, self.handles.context(), data_folder));
    }

    /// Replaces the webhooks that receive alerts, and the commands for alerts and health checks.
    pub fn set_receivers(&self, receivers: Receivers) {
        self.handles.alerts.notifier.set(receivers);
    }

    /// Replaces the addresses that this peer opens to the cluster. Returns true if they have changed.
    pub fn set_carry_policy(&self, policy: CarryPolicy) -> bool {
        let has_changed = *self.handles.state().report.carry_policy != policy;
        if has_changed {
            self.handles
                .context()
                .state
                .update(|state| state.report.carry_policy = Arc::new(policy));
        }
        has_changed
    }

    /// Replaces the GeoIP database. `None` removes it.
    pub fn set_geo(&self, geo: Option<Arc<GeoDatabase>>) {
        self.data.geo.set(geo);
    }

    /// Replaces the settings of speed tests. A running test keeps the old settings.
    pub fn set_speed(&self, settings: PeerSpeedSettings) {
        self.speed.send_replace(Arc::new(settings));
    }

    /// Replaces the names for which the peer answers DNS queries, and the limit of the rate. The addresses stay.
    pub fn set_dns(&self, settings: &DnsSettings) {
        if let Some(dns) = &self.dns {
            dns.settings.send_replace(Arc::new(settings.clone()));
        }
    }

    /// Replaces the list of certificates that the peer uses, from which it warns of those that expire.
    pub fn set_certificate_validity(&self, certificates: Vec<CertificateUse>) {
        self.handles.alerts.certificates.set(certificates);
    }

    /// Records the catalog from this peer's settings file after the file was read again. With `applies`, its changes go
    /// to the cluster's catalog as soon as there is a leader. Only a peer that follows its file does that.
    pub fn file_was_read(&self, desired: &Arc<JsonObject>, applies: bool) {
        self.handles.catalog_file.set_last_read(desired, None, applies);
    }

    /// Returns the catalog from the settings file that is still to be applied; `None`: this peer serves it already, or
    /// it was rejected.
    pub fn file_under_way(&self) -> Option<Arc<JsonObject>> {
        self.handles.catalog_file.pending()
    }

    /// Replaces the catalog that this peer serves. Active requests continue.
    #[doc(hidden)]
    pub fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.handles
            .context()
            .state
            .update(|state| Arc::make_mut(&mut state.applied).catalog = catalog);
    }
}

fn set_keys(
    settings: &ClusterSettings,
    handles: &Handles,
    cookie_keys: &CookieKeysCell,
    own_cookie_key: &watch::Sender<Option<KeyRing>>,
) -> Result<(), TrustError> {
    if let Some(cluster) = &handles.cluster {
        if let Some(link) = &cluster.quic {
            link.set_trust(&settings.trust)?;
        }
        cluster.trunks.set_trust(settings.trust.clone());
    }

    if let Some(keys) = cookie_keys_after_reload(settings, own_cookie_key, &handles.data_folder) {
        cookie_keys.replace(CookieKeys::from_key_ring(&keys));
    }
    log_keys(&settings.trust);
    Ok(())
}

/// Logs the fingerprints of the cluster keys in use, which are the same on every peer.
fn log_keys(trust: &TrustSource) {
    match trust {
        TrustSource::Keys(ring) => {
            let issuing = ring.issuing().fingerprint();
            let trusted: Vec<String> = ring.trusted().map(|key| key.fingerprint().to_string()).collect();
            let trusted = trusted.join(", ");
            tracing::info!(%issuing, trusted, "Settings reloaded: cluster keys updated");
        }
        TrustSource::Authority(_) => {
            tracing::info!("Settings reloaded: certificates of peers updated");
        }
    }
}
