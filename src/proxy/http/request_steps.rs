//! The steps of a request. Each one lets the request go on, or returns its reply, which `reply.rs` sends.
//!
//! Futures of rare work are on the heap, here and in `access.rs`, so that other requests do not need their memory.

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;

use evenkeel_core::model::{FixedResponse, StaticFiles};

use super::access::{Destination, Permit, admit, authorize, reject};
use super::body_buffer::{exceeds_max_body, read_body_ahead};
use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::Exchange;
use super::local_reply::LocalReply;
use super::reply::Reply;
use super::retry::{AttemptError, RetryTarget};
use super::route_request::route_request;
use super::status_reply::StatusReply;
use super::upstream::{PoolOutcome, forward_with_retries};
use super::{cache, dashboard, forward, health_endpoint, login, site_api, static_files};
use crate::login_grant::run_while_granted;
use crate::upstream_target::{RouteAction, UpstreamTarget};

/// Runs the steps of a request until one has its reply. None has if the pool was renamed or removed meanwhile, together
/// with its routes: then nothing was sent, and the steps run again with `is_new` false.
pub(super) async fn run_steps(connection: &mut ClientConnection<'_>, is_new: bool) -> ControlFlow<Reply> {
    route(&connection.context, &mut connection.exchange).await?;
    let admission = admit(connection, is_new).await?;
    let permit = authorize(connection, &admission).await?;
    if connection.exchange.routed.grants.is_empty() {
        serve(connection, permit).await
    } else {
        Box::pin(serve_user(connection, permit)).await
    }
}

/// Serves a user who has logged in, for as long as that user has access. An upload may never end.
async fn serve_user(connection: &mut ClientConnection<'_>, permit: Permit<'_>) -> ControlFlow<Reply> {
    let ConnectionContext { worker, listener, .. } = connection.context;
    let grants = std::mem::take(&mut connection.exchange.routed.grants);
    let result = run_while_granted(worker, listener, &grants, pin!(serve(connection, permit))).await;

    // The reply needs them again.
    connection.exchange.routed.grants = grants;
    result.unwrap_or_else(|| Break(Reply::Last(StatusReply::ACCESS_ENDED)))
}

/// Finds the routes of a request, unless it is for this peer itself or is in a loop.
async fn route(context: &ConnectionContext<'_>, exchange: &mut Exchange) -> ControlFlow<Reply> {
    answer_request_for_peer(context, exchange)?;
    reject_loop(context, exchange)?;

    route_request(context, exchange, None);
    if exchange.routed.lacks_claims {
        Box::pin(login::route_with_claims(context, exchange)).await;
    }

    let Exchange { request, routed, .. } = &*exchange;
    if routed.lacks_client_certificate(context.listener, request, &context.worker.shared.shared_tls) {
        return reject(context, StatusReply::NO_CLIENT_CERTIFICATE);
    }
    Continue(())
}

/// Gets the reply from the destination of a request. There is no reply if the steps have to run again.
async fn serve(connection: &mut ClientConnection<'_>, permit: Permit<'_>) -> ControlFlow<Reply> {
    let (destination, client_fields) = permit.into_parts();

    let target = answer_without_node(connection, destination).await?;
    cache::answer_from_cache(connection, &target).await?;
    read_body_ahead(connection, &target).await?;
    forward_with_fallback(connection, &target).await?;

    // Logins and checks change fields, but routes are always matched against the fields of the client.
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

    // This peer answers only the ACME challenges of running certificate orders. Other challenges are routed like any
    // request, because a node or certbot may answer them.
    let shared_tls = &context.worker.shared.shared_tls;
    if let Some(answer) = shared_tls.answer_to_request(&exchange.request.target) {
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

/// Answers a request whose destination is not a pool. Otherwise the request goes on to that pool.
async fn answer_without_node<'r>(
    connection: &mut ClientConnection<'_>,
    destination: Destination<'r>,
) -> ControlFlow<Reply, UpstreamTarget<'r>> {
    let action = match destination {
        Destination::Action(action) => action,
        Destination::Dashboard(Some(user)) => return Break(Box::pin(dashboard::show(connection, *user)).await),
        Destination::Api => return Break(Box::pin(site_api::call(connection)).await),
        Destination::Dashboard(None) | Destination::RemovedNode => return Break(StatusReply::NO_NODE.into()),
    };

    let ClientConnection { context, exchange, .. } = &*connection;
    let reply = match action {
        RouteAction::Forward(target) => return Continue(target),
        RouteAction::Redirect(redirect) => {
            match exchange
                .routed
                .final_redirect_url(redirect, context.listener, &exchange.request)
            {
                Ok(location) => Reply::Local(LocalReply::Redirect(redirect.status, location)),
                Err(reply) => return reject(context, reply),
            }
        }
        RouteAction::Answer(response) => Reply::Local(LocalReply::Fixed(response.clone())),
        RouteAction::Files(files) => match Box::pin(static_files::find_file(context, exchange, files)).await {
            Ok(file) => Reply::File(Box::new(file)),
            Err(reply) => return pass_to_pool(connection, files, reply),
        },
        RouteAction::Direct(_) => return reject(context, StatusReply::for_blocked_request(403)),
        RouteAction::Refuse(_) => StatusReply::NO_NODE.into(),
    };
    Break(reply)
}

/// Returns the pool for a request that has got `reply` in place of a file, or that reply if there is no such pool.
fn pass_to_pool<'r>(
    connection: &mut ClientConnection<'_>,
    files: &'r StaticFiles,
    reply: StatusReply,
) -> ControlFlow<Reply, UpstreamTarget<'r>> {
    let Some(pool) = files.pool_after(reply.status) else {
        return Break(reply.into());
    };

    let ClientConnection { context, exchange, .. } = connection;
    let target = UpstreamTarget::new(pool);
    if exceeds_max_body(context.worker, exchange, &target) {
        return reject(context, StatusReply::BODY_TOO_LARGE);
    }
    Continue(target)
}

/// Forwards a request to its pool and, if that fails, to the fallback pool. Breaks with the reply. Returns `Continue`
/// if the request has to be routed again, because nothing was sent and its pool no longer exists.
pub(super) async fn forward_with_fallback(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
) -> ControlFlow<Reply> {
    connection.exchange.routed.is_forwarded = true;
    let fallback_target = target.fallback.map(|fallback| UpstreamTarget::new(&fallback.pool));
    let mut current = target;
    let mut is_first_pool = true;
    let mut fallback_node = None;

    // The loop runs at most twice, because `fallback_target` has no fallback itself.
    loop {
        match forward_with_retries(connection, current, fallback_node.take()).await {
            PoolOutcome::Reply(reply) => return Break(reply),
            PoolOutcome::FallBack(node) => fallback_node = Some(node),
            PoolOutcome::Failed(failure, reply) => {
                if is_first_pool && must_route_again(connection, target, failure) {
                    return Continue(());
                }
                if !may_fall_back(&connection.exchange, current, failure, reply.status) {
                    return Break(reply.into());
                }
            }
        }

        current = fallback_target.as_ref().unwrap_or(current);
        is_first_pool = false;
    }
}

/// Returns true if a failed request was never sent, can still be sent, and its pool was renamed or removed meanwhile.
fn must_route_again(connection: &ClientConnection<'_>, target: &UpstreamTarget<'_>, failure: AttemptError) -> bool {
    let ClientConnection { context, exchange, .. } = connection;
    failure.is_unsent()
        && exchange.replay.is_replayable()
        && context.worker.was_pool_replaced(context.listener, &target.pool)
}

/// Returns true if `target` has a fallback pool for `status`, and it is safe to send the request again after `failure`.
fn may_fall_back(exchange: &Exchange, target: &UpstreamTarget<'_>, failure: AttemptError, status: u16) -> bool {
    let has_fallback = target.fallback.is_some_and(|fallback| fallback.is_for(status));
    let retry = failure.permitted_retry(&exchange.request.method, exchange.replay.is_replayable());
    has_fallback && retry != RetryTarget::No
}
