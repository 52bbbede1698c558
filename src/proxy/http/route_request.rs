//! Routes the current request of a connection, and finds the URL to which a route redirects it.

use evenkeel_core::login::Claims;
use evenkeel_core::model::Redirect;
use evenkeel_core::route::render;

use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::message::RequestHead;
use super::routing::{RoutingContext, RoutingResult};
use crate::listen::OpenListener;

impl RoutingResult {
    /// Matches a request against the current routes, without the identity headers that its client has sent.
    fn from_request(context: &ConnectionContext<'_>, request: &mut RequestHead, claims: Option<&Claims>) -> Self {
        let ConnectionContext {
            worker,
            listener,
            settings,
            origin,
            ..
        } = *context;
        worker.with_view(|view| {
            // A route without a login may lead to the same application, so this concerns all requests.
            for name in view.routes().identity_fields() {
                request.fields.remove_field_and_variants(name.as_str().as_bytes());
            }

            let geo = &worker.shared.geo;
            let routing = RoutingContext {
                view,
                settings,
                origin,
                geo,
            };
            Self::match_routes(routing, listener, request, claims, &mut worker.rng.borrow_mut())
        })
    }
}

/// Matches the request of `exchange` against the current routes, with the claims of its token if they are known. If it
/// was routed before, it keeps its concurrency permits.
pub(super) fn route_request(context: &ConnectionContext<'_>, exchange: &mut Exchange, claims: Option<&Claims>) {
    let permits = std::mem::take(&mut exchange.routed.permits);
    exchange.routed = RoutingResult::from_request(context, &mut exchange.request, claims);
    exchange.routed.permits = permits;
}

/// Returns the URL to which a route redirects a request. Returns `None` if it contains the host, and the request has
/// none.
pub(super) fn redirect_location(redirect: &Redirect, listener: &OpenListener, exchange: &Exchange) -> Option<Vec<u8>> {
    let Exchange { request, routed, .. } = exchange;
    if !redirect.can_build_location(&request.authority) {
        return None;
    }

    let mut location = Vec::with_capacity(128);
    if let Some(entry) = &routed.decision.end {
        render(
            &redirect.to,
            &routed.facts(listener, request),
            &entry.route.name,
            &mut location,
        );
    }
    Some(location)
}
