//! Finds the hosts for which clients get no valid certificate from this peer.

use std::cell::OnceCell;
use std::collections::HashSet;
use std::sync::Arc;

use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::model::{Route, Scheme};
use evenkeel_core::tls::TlsServer;
use evenkeel_core::view::View;
use evenkeel_proxy::ListenerSettings;

use super::{Cause, OutageSearch, applies_at};
use crate::peer::Handles;

/// The reason why clients reject the certificate for a host.
pub(super) enum HostFault<'r> {
    Missing(&'r str),
    Expired(&'r str),
}

/// The certificates that the listeners of this peer use now.
pub(super) struct HostCertificates<'a> {
    handles: &'a Handles,
    view: &'a View,
    listeners: &'a [ListenerSettings],
    servers: Vec<(&'a ListenerSettings, Arc<TlsServer>)>,
    now_ms: u64,
    /// The hosts whose clients are redirected to HTTPS; `*` stands for all.
    redirected: OnceCell<HashSet<&'a str>>,
    /// The names whose first certificate is being ordered, without a failure so far.
    awaited: OnceCell<HashSet<String>>,
}

impl<'a> HostCertificates<'a> {
    pub(super) fn new(handles: &'a Handles, view: &'a View, listeners: &'a [ListenerSettings], now_ms: u64) -> Self {
        let shared = &handles.context().tls;
        let servers = listeners
            .iter()
            .filter_map(|listener| Some((listener, listener.tls.as_ref()?.server.with_shared(shared))));
        Self {
            handles,
            view,
            listeners,
            servers: servers.collect(),
            now_ms,
            redirected: OnceCell::new(),
            awaited: OnceCell::new(),
        }
    }

    /// Returns the first host of a route whose clients get no valid certificate. A peer without a TLS listener for the
    /// route has none: its listeners may differ from those of the others on purpose.
    pub(super) fn find_fault<'r>(&self, route: &'r Route) -> Option<HostFault<'r>> {
        let then = &route.then;
        let has_destination = then.end.is_some() || then.dashboard.is_some();
        if !has_destination || then.rejects() || then.is_passthrough() || route.when.scheme == Some(Scheme::Http) {
            return None;
        }

        let servers = || self.servers.iter().filter(|(listener, _)| applies_at(route, listener));
        servers().next()?;
        // A proxy in front may accept a certificate with another name.
        let takes_any_name = servers().any(|(listener, server)| server.has_default() && is_behind_http_proxy(listener));

        for host in route.when.named_hosts() {
            let host = host.as_str();
            let ends = servers().filter_map(|(_, server)| Some(server.validity_for(host)?.end_ms()));
            match ends.max() {
                Some(end_ms) if end_ms < self.now_ms => return Some(HostFault::Expired(host)),
                None if !takes_any_name && self.needs_certificate(route, host) => {
                    return Some(HostFault::Missing(host));
                }
                Some(_) | None => {}
            }
        }
        None
    }

    /// Returns true if the clients of a host have to use TLS with this peer, and no first order is on its way.
    fn needs_certificate(&self, route: &Route, host: &str) -> bool {
        // Each host that matches a pattern may have a certificate of its own.
        if host.contains('*') {
            return false;
        }

        let plain = || {
            self.listeners
                .iter()
                .filter(|listener| listener.tls.is_none() && applies_at(route, listener))
        };
        if plain().any(is_behind_http_proxy) {
            return false;
        }

        let needs_tls =
            plain().next().is_none() || route.when.scheme == Some(Scheme::Https) || self.is_redirected(host);
        needs_tls && !self.is_awaited(host)
    }

    fn is_redirected(&self, host: &str) -> bool {
        let redirected = self.redirected.get_or_init(|| {
            let mut hosts = HashSet::new();
            let routes = self.view.routes().entries().iter().map(|entry| &entry.route);
            for route in routes.filter(|route| route.is_redirect_to_https()) {
                let named = route.when.named_hosts();
                if named.is_empty() && route.when.paths.is_empty() {
                    hosts.insert("*");
                }
                for host in named {
                    hosts.insert(host.as_str());
                }
            }
            hosts
        });
        redirected.contains(host) || redirected.contains("*")
    }

    fn is_awaited(&self, host: &str) -> bool {
        let awaited = self.awaited.get_or_init(|| {
            let mut names = HashSet::new();
            for certificate in self.handles.certificates.list() {
                if certificate.status_in_use().issued.is_none() && certificate.failure().is_none() {
                    names.extend(certificate.wanted.names.iter().map(ToString::to_string));
                }
            }
            names
        });
        awaited.contains(host)
            || host
                .split_once('.')
                .is_some_and(|(_, parent)| awaited.contains(&format!("*.{parent}")))
    }
}

/// Returns true if clients make their TLS connections to a proxy in front of a listener.
fn is_behind_http_proxy(listener: &ListenerSettings) -> bool {
    !listener.trusted_proxies.is_empty() && !listener.proxy_protocol
}

impl OutageSearch<'_> {
    /// Returns the problem for a host without a valid certificate. Its message names the first such host.
    pub(super) fn certificate_cause(&mut self, fault: &HostFault<'_>) -> Cause {
        let advice = "Order or import one, or add a file to the listener. `evenkeel certificates` shows failed orders.";
        match fault {
            HostFault::Missing(host) => {
                let message = format!("This peer has no certificate for {host}, so clients get a TLS error.");
                self.find_or_add(Problem::new(ProblemCode::CertificateMissing, message, advice))
            }
            HostFault::Expired(host) => {
                // An imported certificate has a problem with its name.
                if let Some(cause) = self.find(ProblemCode::CertificateExpired, host) {
                    return cause;
                }
                let message = format!("The certificate for {host} has expired, so clients reject it.");
                self.find_or_add(Problem::new(ProblemCode::CertificateExpired, message, advice))
            }
        }
    }
}
