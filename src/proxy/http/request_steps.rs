//! The steps of a request. Each one lets the request go on, or returns its reply, which `reply.rs` sends.

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

use evenkeel_core::model::{FinalAction, FixedResponse};
use evenkeel_core::sys;

use super::body_buffer::{exceeds_max_body, read_body_ahead};
use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::Exchange;
use super::local_reply::LocalReply;
use super::reply::Reply;
use super::retry::RetryTarget;
use super::route_request::{redirect_location, route_request};
use super::status_reply::StatusReply;
use super::upstream::{PoolOutcome, forward_with_retries};
use super::{dashboard, external_auth, forward, health_endpoint, login, rate_limit, static_files};
use crate::listener_counters::increment;
use crate::upstream_target::{RouteAction, UpstreamTarget};

/// Runs the steps of a request until one has its reply. None has if the pool was renamed or removed meanwhile, together
/// with its routes: then nothing was sent, and the steps run again with `is_new` false.
pub(super) async fn run_steps(connection: &mut ClientConnection<'_>, is_new: bool) -> ControlFlow<Reply> {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    answer_request_for_peer(context, exchange)?;
    reject_loop(context, exchange)?;
    route_request(context, exchange, None);
    // Futures of rare steps are on the heap, so that other requests do not need their memory.
    if exchange.routed.lacks_claims {
        Box::pin(login::route_with_claims(context, exchange)).await;
    }
    if is_new {
        exchange
            .routed
            .decision
            .site()
            .into_iter()
            .for_each(|(_, counts)| increment(&counts.requests));
        apply_limits(context, exchange)?;
    }
    reject_during_maintenance(context, exchange)?;
    if exchange.routed.has_logins && login::is_own_path(&exchange.request) {
        return Break(Box::pin(login::answer_own_path(connection)).await);
    }
    if !exchange.routed.fallback_protections.is_empty() && Box::pin(static_files::is_missing(context, exchange)).await {
        exchange.routed.protect_fallback();
    }
    let (worker, listener) = (context.worker, context.listener);
    let entry = exchange.routed.decision.end.clone();
    let shows_dashboard = exchange.routed.requires_authorization && exchange.routed.decision.dashboard().is_some();
    let end = entry
        .as_ref()
        .and_then(|entry| entry.route.then.end.as_ref())
        .filter(|_| !shows_dashboard);
    let action = worker.with_view(|view| RouteAction::from_route_end(end, listener.current_pool_name(view), view));
    let action = action.filter(|_| !shows_dashboard);
    if matches!(end, Some(FinalAction::Refuse(_))) && entry.as_ref().is_some_and(|of| of.route.when.needs_claims()) {
        // The claim may be missing because the token has expired, and clients renew it only after 401.
        Box::pin(login::authenticate(context, exchange)).await?;
    }
    reject_before_authorization(context, exchange, action.as_ref())?;
    let mut client_fields = None;
    if exchange.routed.requires_authorization {
        // These steps change fields, but routes are always matched against the fields of the client.
        client_fields = Some(Box::new(exchange.request.fields.clone()));
        let dashboard_user = Box::pin(login::authenticate(context, exchange)).await?.map(Box::new);
        Box::pin(external_auth::authorize(connection)).await?;
        if let Some(user) = dashboard_user {
            return Break(Box::pin(dashboard::show(connection, *user)).await);
        }
    } else if exchange.routed.has_logins {
        login::remove_own_cookies(&mut exchange.request.fields);
    }
    let target = answer_without_node(&connection.context, &connection.exchange, action).await?;
    read_body_ahead(connection, &target).await?;
    forward_with_fallback(connection, &target).await?;
    if let Some(fields) = client_fields {
        connection.exchange.request.fields = *fields;
    }
    Continue(())
}

/// Answers requests that are for this peer itself.
fn answer_request_for_peer(context: &ConnectionContext<'_>, exchange: &mut Exchange) -> ControlFlow<Reply> {
    if exchange.request.max_forwards == Some(0) {
        return Break(StatusReply::OPTIONS.into());
    }
    if health_endpoint::is_health_request(context.settings, &exchange.request) {
        exchange.record(|note| note.is_silent = true);
        let response = health_endpoint::health_response(context.worker, context.listener);
        return Break(Reply::Local(LocalReply::Fixed(response)));
    }
    // Other tokens take the way of every request, because a node or certbot may answer them.
    if let Some(answer) = context
        .worker
        .shared
        .shared_tls
        .answer_to_request(&exchange.request.target)
    {
        let response = FixedResponse {
            status: 200,
            body: answer.into(),
            content_type: "text/plain".into(),
        };
        return Break(Reply::Local(LocalReply::Fixed(response)));
    }
    Continue(())
}

/// Rejects a request that is in a loop of proxies.
fn reject_loop(context: &ConnectionContext<'_>, exchange: &Exchange) -> ControlFlow<Reply> {
    if forward::is_in_loop(&exchange.request, &context.worker.shared.cookie_keys) {
        return reject(context, StatusReply::LOOP);
    }
    Continue(())
}

/// Rejects a request whose client is banned, or that exceeds a limit of its routes.
fn apply_limits(context: &ConnectionContext<'_>, exchange: &mut Exchange) -> ControlFlow<Reply> {
    if context.worker.is_banned(exchange.routed.client) {
        return reject(context, StatusReply::BANNED);
    }
    match rate_limit::apply_limits(&context.worker.shared.limiter, exchange) {
        Ok(()) => Continue(()),
        Err(reply) => reject(context, reply),
    }
}

/// Rejects a request for a host that is in maintenance.
fn reject_during_maintenance(context: &ConnectionContext<'_>, exchange: &Exchange) -> ControlFlow<Reply> {
    let (Exchange { request, routed, .. }, periods) = (exchange, &context.worker.shared.maintenance);
    match periods.time_left_ms((&request.authority, routed.client), &routed.decision, sys::wall_now_ms) {
        Some(left_ms) => reject(context, StatusReply::for_maintenance(left_ms)),
        None => Continue(()),
    }
}

/// Rejects a request that no authorization could permit: a route blocks it, its host needs a connection of its own, its
/// path is ambiguous, or its body is too large.
fn reject_before_authorization(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    action: Option<&RouteAction<'_>>,
) -> ControlFlow<Reply> {
    match action {
        Some(RouteAction::Refuse(_)) if exchange.routed.decision.end.is_none() => reject(context, StatusReply::NO_SITE),
        Some(RouteAction::Refuse(status)) => reject(context, StatusReply::for_blocked_request(*status)),
        Some(RouteAction::Forward(target)) if target.is_passthrough => reject(context, StatusReply::MISDIRECTED),
        _ if exchange.routed.is_ambiguous => reject(context, StatusReply::AMBIGUOUS),
        Some(RouteAction::Forward(target)) if exceeds_max_body(context.worker, exchange, target) => {
            reject(context, StatusReply::BODY_TOO_LARGE)
        }
        _ => Continue(()),
    }
}

/// Answers a request whose route names no pool. Otherwise the request goes on to that pool.
async fn answer_without_node<'r>(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    action: Option<RouteAction<'r>>,
) -> ControlFlow<Reply, UpstreamTarget<'r>> {
    Break(match action {
        Some(RouteAction::Forward(target)) => return Continue(target),
        Some(RouteAction::Redirect(redirect)) => match redirect_location(redirect, context.listener, exchange) {
            Some(location) => Reply::Local(LocalReply::Redirect(redirect.status, location)),
            None => return reject(context, StatusReply::NO_HOST),
        },
        Some(RouteAction::Answer(response)) => Reply::Local(LocalReply::Fixed(response.clone())),
        Some(RouteAction::Files(files)) => match Box::pin(static_files::find_file(context, exchange, files)).await {
            Ok(file) => Reply::File(Box::new(file)),
            Err(reply) => reply.into(),
        },
        Some(RouteAction::Direct(_)) => return reject(context, StatusReply::for_blocked_request(403)),
        Some(RouteAction::Refuse(_)) | None => StatusReply::NO_NODE.into(),
    })
}

/// Counts a request that a route or a limit rejects, and returns its reply.
fn reject<T>(context: &ConnectionContext<'_>, reply: StatusReply) -> ControlFlow<Reply, T> {
    increment(&context.listener.counts.requests_refused);
    Break(reply.into())
}

/// Forwards a request to its pool and, if that fails, to the fallback pool. There is no reply if nothing was sent and
/// the pool no longer exists.
async fn forward_with_fallback(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
) -> ControlFlow<Reply> {
    connection.exchange.routed.is_forwarded = true;
    let fallback_target = target.fallback.map(|fallback| UpstreamTarget::new(&fallback.pool));
    let (mut current, mut first) = (target, None);
    loop {
        match forward_with_retries(connection, current, first.take()).await {
            PoolOutcome::Reply(reply) => return Break(reply),
            PoolOutcome::FallBack(next) => first = Some(next),
            PoolOutcome::Failed(failure, reply) => {
                let ClientConnection { context, exchange, .. } = &*connection;
                let is_replayable = exchange.replay.is_replayable();
                let is_unsent = failure.is_unsent() && is_replayable && std::ptr::eq(current, target);
                if is_unsent && context.worker.was_pool_replaced(context.listener, &target.pool) {
                    return Continue(());
                }
                let is_for = current.fallback.is_some_and(|fallback| fallback.is_for(reply.status));
                if !is_for || failure.permitted_retry(&exchange.request.method, is_replayable) == RetryTarget::No {
                    return Break(reply.into());
                }
            }
        }
        // The fallback pool has none of its own, so it is the last one.
        current = fallback_target.as_ref().unwrap_or(current);
    }
}
