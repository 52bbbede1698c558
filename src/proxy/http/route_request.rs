//! Routes the current request of a connection, and finds the URL to which a route redirects it.

use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::message::RequestHead;
use super::routing::RoutingResult;
use crate::listen::OpenListener;
use crate::login::Claims;
use crate::model::Redirect;
use crate::route::render;

impl RoutingResult {
    /// Matches a request against the current routes.
    fn from_request(context: &ConnectionContext<'_>, request: (&RequestHead, Option<&Claims>)) -> Self {
        let ConnectionContext { worker, listener, settings, origin, .. } = *context;
        worker.with_view(|view| {
            let of = (settings, origin, &worker.shared.geo);
            Self::match_routes(view, listener, of, request, &mut worker.rng.borrow_mut())
        })
    }
}

/// Matches the request of `exchange` against the current routes, with the claims of its token if they are known. If it
/// was routed before, it keeps its concurrency permits.
pub(super) fn route_request(context: &ConnectionContext<'_>, exchange: &mut Exchange, claims: Option<&Claims>) {
    let permits = std::mem::take(&mut exchange.routed.permits);
    exchange.routed = RoutingResult::from_request(context, (&exchange.request, claims));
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
        render(&redirect.to, &routed.facts(listener, request), &entry.route.name, &mut location);
    }
    Some(location)
}
