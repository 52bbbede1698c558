//! Decides what the client certificates of a listener protect at the other listeners of its peer. Sites apply at all
//! listeners, so those would serve to everybody what HTTPS serves only to clients with certificates.

use super::super::facts::RequestTarget;
use super::super::table::RouteDecision;
use crate::model::{Conditions, FinalAction, PoolName, Route};

/// The facts about an HTTP listener with TLS.
pub trait HttpsListener {
    /// Returns true if it rejects clients without a certificate.
    fn requires_client_certificate(&self) -> bool;
    /// Returns the pool for the requests that no route serves.
    fn pool(&self) -> &PoolName;
    /// Returns true if it has a server certificate for a host, or for a pattern such as `*.example.com`.
    fn serves_host(&self, host: &str) -> bool;
}

/// The clients to whom HTTPS serves something. If listeners differ, the later variant counts.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Audience {
    WithCertificate,
    Everybody,
}

/// A routed request at an HTTP listener.
#[derive(Clone, Copy)]
pub struct ListenerRequest<'a> {
    /// The routes that match the request.
    pub decision: &'a RouteDecision,
    /// The head of the request.
    pub head: RequestTarget<'a>,
    /// The pool of the listener.
    pub listener_pool: &'a PoolName,
    /// True if the listener ends TLS itself.
    pub has_tls: bool,
}

impl ListenerRequest<'_> {
    /// Returns true if a listener that requires no client certificates has to refuse the request. `https` has the HTTPS
    /// listeners of its peer.
    pub fn lacks_client_certificate(&self, https: impl Iterator<Item = impl HttpsListener> + Clone) -> bool {
        !self.is_open_on_purpose() && self.is_only_for_certificates(https)
    }

    /// Returns true if the HTTPS listeners serve what the request gets only to clients with certificates.
    pub(in crate::route) fn is_only_for_certificates(
        &self,
        https: impl Iterator<Item = impl HttpsListener> + Clone,
    ) -> bool {
        if self.is_challenge() {
            return false;
        }

        let audience = match self.serving_route() {
            Some(route) if matches!(route.then.end, Some(FinalAction::Redirect(_) | FinalAction::Refuse(_))) => None,
            Some(route) => self.find_audience_of_route(route, https),
            None if self.listener_pool.is_none() => None,
            None => widest_audience(https.filter(|listener| listener.pool() == self.listener_pool)),
        };
        audience == Some(Audience::WithCertificate)
    }

    fn find_audience_of_route(
        &self,
        route: &Route,
        https: impl Iterator<Item = impl HttpsListener> + Clone,
    ) -> Option<Audience> {
        let of_host = |host: &str| widest_audience(https.clone().filter(|listener| listener.serves_host(host)));

        // A pattern such as `*.example.com` matches hosts with certificates of their own.
        if let Some(audience) = of_host(&String::from_utf8_lossy(self.head.host())) {
            return Some(audience);
        }

        // Every host of a route leads to the same content, also one for which there is no certificate.
        let hosts = route.when.named_hosts();
        if hosts.is_empty() {
            return widest_audience(https);
        }
        hosts.iter().filter_map(|host| of_host(host.as_str())).max()
    }

    /// Returns the route whose content the request gets; `None`: the pool of the listener gets the request.
    fn serving_route(&self) -> Option<&Route> {
        let end = self.decision.end.as_ref().map(|entry| &entry.route);
        self.decision.dashboard().or(end)
    }

    /// Returns true if the author of the routes means this listener to serve the request.
    fn is_open_on_purpose(&self) -> bool {
        // Without a listener or a scheme, `second_way` may have been written for the login of another site.
        let consents = self
            .decision
            .routes()
            .filter(|route| route.then.second_way == Some(true));
        let mut routes = self.serving_route().into_iter().chain(consents);
        routes.any(|route| self.chooses_listener(&route.when))
    }

    fn chooses_listener(&self, when: &Conditions) -> bool {
        // All listeners with TLS have the same scheme, so it does not tell them apart.
        let chooses_scheme = when.scheme.is_some() && !self.has_tls;
        let is_in_every_branch = !when.any.is_empty() && when.any.iter().all(|when| self.chooses_listener(when));
        !when.listeners.is_empty() || chooses_scheme || is_in_every_branch
    }

    /// Returns true for the request with which an authority checks an order, such as one of certbot at a node.
    pub(in crate::route) fn is_challenge(&self) -> bool {
        let token = self.head.target.strip_prefix(b"/.well-known/acme-challenge/");
        let is_base64_url = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        token.is_some_and(|token| !token.is_empty() && token.iter().all(is_base64_url))
    }
}

/// Returns `None` if there is no listener.
fn widest_audience(listeners: impl Iterator<Item = impl HttpsListener>) -> Option<Audience> {
    let audiences = listeners.map(|listener| {
        if listener.requires_client_certificate() {
            Audience::WithCertificate
        } else {
            Audience::Everybody
        }
    });
    audiences.max()
}
