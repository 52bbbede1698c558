//! The sites that a peer serves over HTTPS only to clients with certificates. Sites apply at all listeners, so its
//! listeners without TLS would serve them to everybody.

use std::sync::Arc;

use evenkeel_core::tls::{SharedTls, TlsServer};

use super::{ListenerSettings, Protocol};

/// The TLS servers of the HTTP listeners of a peer, of which at least one requires client certificates.
#[derive(Debug, Default, PartialEq)]
pub struct CertificateGuard {
    restricted: Vec<Arc<TlsServer>>,
    open: Vec<Arc<TlsServer>>,
}

impl CertificateGuard {
    /// Gives the HTTP listeners without TLS the guard for the others. `closed`: the listeners that should require
    /// client certificates, and stay closed because they cannot.
    pub fn install(listeners: &mut [ListenerSettings], closed: &[ListenerSettings]) {
        let mut guard = Self::default();
        guard.restricted.extend(closed.iter().filter_map(https_server));
        for server in listeners.iter().filter_map(https_server) {
            if server.requires_client_certificates() {
                guard.restricted.push(server);
            } else {
                guard.open.push(server);
            }
        }

        let guard = (!guard.restricted.is_empty()).then(|| Arc::new(guard));
        for listener in listeners {
            if let Protocol::Http(http) = &mut listener.protocol {
                http.certificate_guard = guard.clone().filter(|_| listener.tls.is_none());
            }
        }
    }

    /// Returns true if this host is served over HTTPS, and only to clients with certificates.
    pub(crate) fn protects_host(&self, host: &str, shared: &SharedTls) -> bool {
        let serves_host = |server: &Arc<TlsServer>| server.with_shared(shared).validity_for(host).is_some();
        self.restricted.iter().any(serves_host) && !self.open.iter().any(serves_host)
    }

    /// Returns true if no client without a certificate gets anything over HTTPS.
    pub(crate) fn protects_all(&self) -> bool {
        self.open.is_empty()
    }
}

fn https_server(listener: &ListenerSettings) -> Option<Arc<TlsServer>> {
    let server = &listener.tls.as_ref()?.server;
    matches!(listener.protocol, Protocol::Http(_)).then(|| Arc::clone(server))
}
