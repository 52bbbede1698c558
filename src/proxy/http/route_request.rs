//! Routes the current request of a connection, and finds the URL to which a route redirects it.

use evenkeel_core::login::Claims;
use evenkeel_core::model::TemplateVariable::RequestId;
use evenkeel_core::model::{FieldValue, Redirect, Route, Template, TemplateSegment};
use evenkeel_core::route::{host_of, render_url};

use super::client_connection::ConnectionContext;
use super::exchange::Exchange;
use super::message::RequestHead;
use super::routing::{RoutingContext, RoutingResult, TemplateValues};
use super::status_reply::StatusReply;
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
            let routed = Self::match_routes(routing, listener, request, claims, &mut worker.rng.borrow_mut());

            // The application cannot tell at which of its paths a check has set these headers.
            let host = host_of(&request.authority);
            for name in view.routes().find_unchecked_fields(&routed.decision, host) {
                request.fields.remove_field_and_variants(name.as_str().as_bytes());
            }
            routed
        })
    }
}

/// Matches the request of `exchange` against the current routes, with the claims of its token if they are known. If it
/// was routed before, it keeps its concurrency permits.
pub(super) fn route_request(context: &ConnectionContext<'_>, exchange: &mut Exchange, claims: Option<&Claims>) {
    let mut routed = RoutingResult::from_request(context, &mut exchange.request, claims);
    routed.permits = std::mem::take(&mut exchange.routed.permits);

    if routed.decision.entries().next().is_some() {
        let mut rng = context.worker.rng.borrow_mut();
        routed.values = TemplateValues {
            request_id: [rng.bits(), rng.bits()],
            port: context.info.destination.port(),
            client_certificate: context.info.client_certificate.clone(),
        };
    }
    exchange.routed = routed;
}

impl RoutingResult {
    /// Returns the URL to which a route redirects a request, or the reply if there can be none.
    pub(crate) fn redirect_url(
        &self,
        to: &Template,
        route: &Route,
        listener: &OpenListener,
        request: &RequestHead,
    ) -> Result<Vec<u8>, StatusReply> {
        // HTTP/1.0 requests can lack a host.
        if request.authority.is_empty() && to.names_host() {
            return Err(StatusReply::NO_HOST);
        }
        render_url(to, &self.facts(listener, request), route).map_err(|_| StatusReply::AMBIGUOUS)
    }

    /// Returns the same for the route with the final action.
    pub(crate) fn final_redirect_url(
        &self,
        redirect: &Redirect,
        listener: &OpenListener,
        request: &RequestHead,
    ) -> Result<Vec<u8>, StatusReply> {
        let entry = self.decision.end.as_ref().ok_or(StatusReply::NO_SITE)?;
        self.redirect_url(&redirect.to, &entry.route, listener, request)
    }

    /// Returns the value of `{request_id}` if a route sends it to the node.
    pub(crate) fn sent_request_id(&self) -> Option<String> {
        let has_id = |field: &FieldValue| field.value.pieces().contains(&TemplateSegment::Variable(RequestId));
        let mut changes = self.decision.routes().map(|route| &route.then.request_fields);
        let [high, low] = self.values.request_id;
        changes
            .any(|changes| changes.set.iter().any(has_id))
            .then(|| format!("{high:016x}{low:016x}"))
    }
}
