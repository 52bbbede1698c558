//! The access checks of a request, in their order: [`admit`] and then [`authorize`].
//!
//! Only this module can create an [`Admission`] or a [`Permit`], so no request reaches its destination without both.

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use evenkeel_core::model::FinalAction;
use evenkeel_core::route::RouteEntry;
use evenkeel_core::sys;

use super::body_buffer::exceeds_max_body;
use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::Exchange;
use super::fields::Fields;
use super::reply::Reply;
use super::status_reply::StatusReply;
use super::{external_auth, login, rate_limit, site_api, static_files};
use crate::dashboard_request::DashboardUser;
use crate::listener_counters::increment;
use crate::upstream_target::RouteAction;

/// The proof that a request has passed [`admit`]. Its routes no longer change.
pub(super) struct Admission {
    /// The route with the final action; `None`: the pool of the listener gets the request.
    final_route: Option<Arc<RouteEntry>>,
}

impl Admission {
    fn final_action(&self) -> Option<&FinalAction> {
        self.final_route.as_ref()?.route.then.end.as_ref()
    }
}

/// The proof that a request has passed [`authorize`].
pub(super) struct Permit<'r> {
    destination: Destination<'r>,
    client_fields: Option<Box<Fields>>,
}

impl<'r> Permit<'r> {
    /// Returns the destination, and the fields as the client has sent them if a login or check may have changed them.
    pub(super) fn into_parts(self) -> (Destination<'r>, Option<Box<Fields>>) {
        (self.destination, self.client_fields)
    }
}

/// The place from which a request gets its response.
pub(super) enum Destination<'r> {
    /// The final action of a route, or the pool of the listener.
    Action(RouteAction<'r>),
    /// The dashboard, with its user once the login has found one.
    Dashboard(Option<Box<DashboardUser>>),
    /// The API, which checks a token in place of the login of the dashboard.
    Api,
    /// A node that a route names, and that no longer exists.
    RemovedNode,
}

/// Applies the rules that do not depend on the user: bans, limits and maintenance. Only a new request is counted.
/// It also answers the paths of the login itself, and completes the protections that [`authorize`] applies.
pub(super) async fn admit(connection: &mut ClientConnection<'_>, is_new: bool) -> ControlFlow<Reply, Admission> {
    let ClientConnection { context, exchange, .. } = &mut *connection;

    if is_new {
        count_for_site(exchange);
        reject_banned_client(context, exchange)?;
        apply_limits(context, exchange)?;
    }
    reject_during_maintenance(context, exchange)?;

    // Users finish their login at these paths, so they cannot be authorized yet.
    if exchange.routed.has_logins && login::is_own_path(&exchange.request) {
        return Break(Box::pin(login::answer_own_path(connection)).await);
    }

    // A request for a missing file gets the fallback file, so the routes that protect that file apply too.
    let has_protected_fallback = !exchange.routed.fallback_protections.is_empty();
    if has_protected_fallback && Box::pin(static_files::is_missing(context, exchange)).await {
        exchange.routed.protect_fallback();
    }

    let final_route = exchange.routed.decision.end.clone();
    Continue(Admission { final_route })
}

/// Decides whether a request may reach its destination: refusals come first, then logins, then external checks.
pub(super) async fn authorize<'r, 'a: 'r>(
    connection: &mut ClientConnection<'a>,
    admission: &'r Admission,
) -> ControlFlow<Reply, Permit<'r>> {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let mut destination = find_destination(context, exchange, admission);

    if is_refused_by_claims(&destination, admission) {
        // The claim may be missing because the token has expired, and clients renew it only after 401.
        Box::pin(login::authenticate(context, exchange)).await?;
    }
    reject_for_any_user(context, exchange, &destination)?;

    let mut client_fields = None;
    if exchange.routed.requires_authorization {
        client_fields = Some(Box::new(exchange.request.fields.clone()));

        // `authenticate` checks every login, but returns the user only if a route shows the dashboard.
        if let Some(user) = Box::pin(login::authenticate(context, exchange)).await? {
            destination = Destination::Dashboard(Some(Box::new(user)));
        }
        Box::pin(external_auth::authorize(connection)).await?;
    } else if exchange.routed.has_logins {
        login::remove_own_cookies(&mut exchange.request.fields);
    }

    Continue(Permit {
        destination,
        client_fields,
    })
}

fn count_for_site(exchange: &Exchange) {
    if let Some((_, counts)) = exchange.routed.decision.site() {
        increment(&counts.requests);
    }
}

fn reject_banned_client(context: &ConnectionContext<'_>, exchange: &Exchange) -> ControlFlow<Reply> {
    if context.worker.is_banned(exchange.routed.client) {
        return reject(context, StatusReply::BANNED);
    }
    Continue(())
}

/// Counts a request against the limits of its routes, and rejects it if it exceeds one.
fn apply_limits(context: &ConnectionContext<'_>, exchange: &mut Exchange) -> ControlFlow<Reply> {
    match rate_limit::apply_limits(&context.worker.shared.limiter, exchange) {
        Ok(()) => Continue(()),
        Err(reply) => reject(context, reply),
    }
}

/// Rejects a request for a host that is in maintenance.
fn reject_during_maintenance(context: &ConnectionContext<'_>, exchange: &Exchange) -> ControlFlow<Reply> {
    let Exchange { request, routed, .. } = exchange;
    let periods = &context.worker.shared.maintenance;

    match periods.time_left_ms(&request.authority, routed.client, &routed.decision, sys::wall_now_ms) {
        Some(left_ms) => reject(context, StatusReply::for_maintenance(left_ms)),
        None => Continue(()),
    }
}

/// Returns where the routes send the request. The dashboard has no user yet: [`authorize`] adds it after the login.
fn find_destination<'r, 'a: 'r>(
    context: &ConnectionContext<'a>,
    exchange: &Exchange,
    admission: &'r Admission,
) -> Destination<'r> {
    let ConnectionContext { worker, listener, .. } = *context;
    let shows_dashboard = exchange.routed.requires_authorization && exchange.routed.decision.dashboard().is_some();

    worker.with_view(|view| {
        let listener_pool = listener.current_pool_name(view);
        if shows_dashboard {
            let is_for_api = site_api::is_for_api(&exchange.routed.decision, &exchange.request);
            return if is_for_api {
                Destination::Api
            } else {
                Destination::Dashboard(None)
            };
        }

        match RouteAction::from_route_end(admission.final_action(), listener_pool, view) {
            Some(action) => Destination::Action(action),
            None => Destination::RemovedNode,
        }
    })
}

/// Returns true if the route that refuses a request has a condition on the claims of its token.
fn is_refused_by_claims(destination: &Destination<'_>, admission: &Admission) -> bool {
    let (Destination::Action(_), Some(entry)) = (destination, &admission.final_route) else {
        return false;
    };
    matches!(entry.route.then.end, Some(FinalAction::Refuse(_))) && entry.route.when.needs_claims()
}

/// Rejects a request that no authorization could permit: a route blocks it, its host needs a connection of its own, its
/// path is ambiguous, or its body is too large.
fn reject_for_any_user(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    destination: &Destination<'_>,
) -> ControlFlow<Reply> {
    use Destination::Action;
    use RouteAction::{Forward, Refuse};

    let reply = match destination {
        Action(Refuse(_)) if exchange.routed.decision.end.is_none() => StatusReply::NO_SITE,
        Action(Refuse(status)) => StatusReply::for_blocked_request(*status),
        Action(Forward(target)) if target.is_passthrough => StatusReply::MISDIRECTED,
        _ if exchange.routed.is_ambiguous => StatusReply::AMBIGUOUS,
        Action(Forward(target)) if exceeds_max_body(context.worker, exchange, target) => StatusReply::BODY_TOO_LARGE,
        _ => return Continue(()),
    };
    reject(context, reply)
}

/// Counts a request that a route or a limit rejects, and returns its reply.
pub(super) fn reject<T>(context: &ConnectionContext<'_>, reply: StatusReply) -> ControlFlow<Reply, T> {
    increment(&context.listener.counts.requests_refused);
    Break(reply.into())
}
