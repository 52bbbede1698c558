//! Validated settings of the whole process.

use evenkeel_core::telemetry::log::LogSettings;
use evenkeel_core::tls::CertificateUse;

use super::api_settings::ApiSettings;
use crate::peer::PeerSettings;

/// Validated settings of the whole process.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Settings of the peer.
    pub peer: PeerSettings,
    /// Settings of the peer's API.
    pub api: ApiSettings,
    /// Settings of the peer's log.
    pub log: LogSettings,
}

impl Settings {
    /// Lists all certificates in the settings.
    pub fn certificates(&self) -> Vec<CertificateUse> {
        let Self { peer, api, log: _ } = self;
        let mut found = Vec::new();
        for listener in &peer.proxy.listeners {
            found.extend(
                listener
                    .tls
                    .iter()
                    .flat_map(|tls| tls.server.uses(&format!("listener {}", listener.name))),
            );
        }
        found.extend(api.tls().into_iter().flat_map(|tls| tls.server.uses("API")));
        let of_cluster = peer
            .cluster
            .as_ref()
            .map(|cluster| cluster.trust.validity())
            .unwrap_or_default();
        let of_cluster = ["cluster CA", "cluster certificate"]
            .map(str::to_owned)
            .into_iter()
            .zip(of_cluster);
        let of_profiles = peer
            .tls
            .iter()
            .map(|profile| (format!("TLS profile {}", profile.name), profile.validity()));
        let others = of_cluster.chain(of_profiles);
        found.extend(others.filter_map(|(purpose, period)| Some(CertificateUse::without_names(purpose, period?))));
        found
    }
}
