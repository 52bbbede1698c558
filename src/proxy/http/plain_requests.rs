//! Refuses requests without TLS for what HTTPS serves only to clients with certificates.

use std::ops::ControlFlow;
use std::ops::ControlFlow::Continue;

use evenkeel_core::model::{Conditions, FinalAction};

use super::access::reject;
use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::reply::Reply;
use super::status_reply::StatusReply;

/// Rejects a routed request that would get around the client certificates of another listener.
pub(super) fn require_client_certificate(context: &ConnectionContext<'_>, exchange: &Exchange) -> ControlFlow<Reply> {
    let (Some(guard), Some(entry)) = (&context.settings.certificate_guard, &exchange.routed.decision.end) else {
        return Continue(());
    };
    let route = &entry.route;
    let has_no_content = matches!(route.then.end, Some(FinalAction::Redirect(_) | FinalAction::Refuse(_)));
    if has_no_content || names_its_listener(&route.when) || is_challenge(&exchange.request.target) {
        return Continue(());
    }

    // Every host of a route leads to the same content, also one for which there is no certificate.
    let shared_tls = &context.worker.shared.shared_tls;
    let hosts = route.when.named_hosts();
    let is_route_protected = if hosts.is_empty() {
        guard.protects_all()
    } else {
        hosts.iter().any(|host| guard.protects_host(host.as_str(), shared_tls))
    };

    // A pattern such as `*.example.com` matches hosts with certificates of their own.
    let authority = String::from_utf8_lossy(&exchange.request.authority);
    let host = authority.split(':').next().unwrap_or_default().trim_end_matches('.');
    if is_route_protected || guard.protects_host(host, shared_tls) {
        return reject(context, StatusReply::for_blocked_request(403));
    }
    Continue(())
}

/// Returns true if the author of a route has chosen the listeners or the scheme, and so means to serve this request.
fn names_its_listener(when: &Conditions) -> bool {
    let is_in_every_branch = !when.any.is_empty() && when.any.iter().all(names_its_listener);
    !when.listeners.is_empty() || when.scheme.is_some() || is_in_every_branch
}

/// Returns true for the request with which an authority checks an order, such as one of certbot at a node.
fn is_challenge(target: &[u8]) -> bool {
    let token = target.strip_prefix(b"/.well-known/acme-challenge/").unwrap_or_default();
    !token.is_empty()
        && token
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
}
