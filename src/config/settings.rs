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
    #[doc(hidden)]
    pub fn certificates(&self) -> Vec<CertificateUse> {
        let Self { peer, api, log: _ } = self;
        let mut found = Vec::new();

        for listener in &peer.proxy.listeners {
            if let Some(tls) = &listener.tls {
                found.extend(tls.server.uses(&format!("listener {}", listener.name)));
            }
        }
        if let Some(tls) = api.tls() {
            found.extend(tls.server.uses("API"));
        }

        if let Some(cluster) = &peer.cluster {
            let [authority, certificate] = cluster.trust.validity();
            if let Some(period) = authority {
                found.push(CertificateUse::without_names("cluster CA", period));
            }
            if let Some(period) = certificate {
                found.push(CertificateUse::without_names("cluster certificate", period));
            }
        }

        for profile in &peer.tls {
            if let Some(period) = profile.validity() {
                let purpose = format!("TLS profile {}", profile.name);
                found.push(CertificateUse::without_names(purpose, period));
            }
        }

        found
    }
}
