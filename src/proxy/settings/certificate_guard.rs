//! Tells the listeners without client certificates about the HTTPS listeners of their peer.
//! `core/route/protections/` decides what they have to refuse.

use std::sync::Arc;

use evenkeel_core::model::PoolName;
use evenkeel_core::route::protections::{HttpsListener, ListenerRequest};
use evenkeel_core::tls::{SharedTls, TlsServer};

use super::{ListenerSettings, Protocol};

/// The HTTPS listeners of a peer, of which at least one requires client certificates.
#[derive(Debug, PartialEq)]
pub struct CertificateGuard(Vec<HttpsPort>);

#[derive(Debug, PartialEq)]
struct HttpsPort {
    server: Arc<TlsServer>,
    pool: PoolName,
    is_restricted: bool,
}

impl HttpsPort {
    fn from_listener(listener: &ListenerSettings) -> Option<Self> {
        let server = &listener.tls.as_ref()?.server;
        matches!(listener.protocol, Protocol::Http(_)).then(|| Self {
            server: Arc::clone(server),
            pool: listener.pool.clone(),
            is_restricted: server.requires_client_certificates(),
        })
    }
}

impl CertificateGuard {
    /// Gives the guard to the HTTP listeners that require no client certificates. `closed`: the listeners that should
    /// require them, and stay closed because they cannot.
    pub fn install(listeners: &mut [ListenerSettings], closed: &[ListenerSettings]) {
        let mut ports: Vec<HttpsPort> = listeners.iter().filter_map(HttpsPort::from_listener).collect();
        ports.extend(
            closed
                .iter()
                .filter_map(HttpsPort::from_listener)
                .map(|port| HttpsPort {
                    is_restricted: true,
                    ..port
                }),
        );

        let is_needed = ports.iter().any(|port| port.is_restricted);
        let guard = is_needed.then(|| Arc::new(Self(ports)));
        for listener in listeners {
            // A client may connect with one server name and ask for another host, so TLS alone keeps nobody out.
            let is_restricted = HttpsPort::from_listener(listener).is_some_and(|port| port.is_restricted);
            if let Protocol::Http(http) = &mut listener.protocol {
                http.certificate_guard = if is_restricted { None } else { guard.clone() };
            }
        }
    }

    /// Returns true if the request has to be refused.
    pub(crate) fn refuses(&self, request: ListenerRequest<'_>, shared: &SharedTls) -> bool {
        request.lacks_client_certificate(self.0.iter().map(|port| CurrentPort { port, shared }))
    }
}

/// A listener with the certificates that the cluster has now.
struct CurrentPort<'a> {
    port: &'a HttpsPort,
    shared: &'a SharedTls,
}

impl HttpsListener for CurrentPort<'_> {
    fn requires_client_certificate(&self) -> bool {
        self.port.is_restricted
    }

    fn pool(&self) -> &PoolName {
        &self.port.pool
    }

    fn serves_host(&self, host: &str) -> bool {
        self.port.server.with_shared(self.shared).validity_for(host).is_some()
    }
}
