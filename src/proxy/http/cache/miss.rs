//! A request without a fresh response: it waits for the fetch of another request, or starts one.

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::route::CacheOutcome;
use evenkeel_core::sys;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::fetch::{Fetched, is_outage, start_fetch};
use super::key::CacheRequest;
use super::response::StoredResponse;
use super::store::{Fetch, FetchProgress, MissStep, Sharing};
use super::{look_up, pass_on, record_outcome, serve};
use crate::client_disconnect::run_until_disconnect;
use crate::http::client_connection::{ClientConnection, ConnectionContext};
use crate::http::exchange::Exchange;
use crate::http::failure_record;
use crate::http::message::Method;
use crate::http::reply::Reply;
use crate::http::upstream::drain_response;
use crate::upstream_target::UpstreamTarget;

/// Maximum number of fetches for which one request waits. The first one may only show on which headers a page depends.
const WAITS_MAX: u32 = 2;
/// Maximum time for which a request waits for the end of a body of unknown length. It cannot begin to send such a
/// body, because that may turn out not to fit into the cache.
const BODY_WAIT_MAX: Duration = Duration::from_secs(5);

/// The result of waiting for the fetch of another request.
enum WaitResult {
    Response(Arc<StoredResponse>),
    /// The response was for other requests. Another fetch may be for this one.
    LookAgain,
    /// Another fetch would be of no more use.
    FetchAlone,
    Failed,
}

/// Gets the reply to a request from a fetch. Returns `Continue` if the request has to go to its pool by itself.
pub(super) async fn fetch_or_wait(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
    mut request: CacheRequest,
) -> ControlFlow<Reply> {
    let worker = connection.context.worker;
    request.add_node_fields(&connection.context, &connection.exchange);

    let mut waits = 0;
    loop {
        let sharing = if waits < WAITS_MAX {
            Sharing::IfUseful
        } else {
            Sharing::Never
        };
        let (progress, time_limit) = match worker.shared.cache.join_or_begin_fetch(&request, sharing, sys::now()) {
            MissStep::Use(stored) => return serve(&mut connection.exchange, &stored, CacheOutcome::Hit),
            MissStep::Wait { progress, time_limit } => (progress, time_limit),
            MissStep::Fetch(fetch) => return run_own_fetch(connection, target, request, fetch).await,
        };

        let waiting = timeout(
            time_limit.unwrap_or(Duration::MAX),
            wait_for_response(progress, &request),
        );
        let waited = wait_while_connected(connection, waiting).await?;
        match waited.unwrap_or(WaitResult::FetchAlone) {
            WaitResult::Response(stored) => return serve(&mut connection.exchange, &stored, CacheOutcome::Collapsed),
            WaitResult::LookAgain => waits += 1,
            WaitResult::FetchAlone => waits = WAITS_MAX,
            WaitResult::Failed => {
                if let Some(stale) = find_substitute(connection, &mut request) {
                    return serve(&mut connection.exchange, &stale, CacheOutcome::Stale);
                }
                // The failure may be due to the other request, so this one does not share it.
                waits = WAITS_MAX;
            }
        }
    }
}

/// Starts a fetch for which no client waits, unless one is running.
pub(super) fn update_in_background(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    target: &UpstreamTarget<'_>,
    mut request: CacheRequest,
) {
    request.add_node_fields(context, exchange);
    let next = context
        .worker
        .shared
        .cache
        .join_or_begin_fetch(&request, Sharing::Always, sys::now());
    if let MissStep::Fetch(fetch) = next
        && fetch.is_shared()
    {
        start_fetch(context, exchange, &target.pool, fetch, None);
    }
}

async fn wait_while_connected<T>(
    connection: &mut ClientConnection<'_>,
    work: impl Future<Output = T>,
) -> ControlFlow<Reply, T> {
    let ClientConnection {
        context, client, timer, ..
    } = connection;
    match run_until_disconnect(client, timer, &context.worker.buffers, pin!(work)).await {
        Some(result) => Continue(result),
        None => Break(Reply::ClientGone),
    }
}

/// Waits until another fetch has a response, and checks that this request may get it.
async fn wait_for_response(mut progress: watch::Receiver<FetchProgress>, request: &CacheRequest) -> WaitResult {
    let has_result = |progress: &FetchProgress| !matches!(progress, FetchProgress::Waiting);
    let response = match progress.wait_for(has_result).await.as_deref() {
        Ok(FetchProgress::Begun(response)) => Arc::clone(response),
        Ok(FetchProgress::Unshared) => return WaitResult::LookAgain,
        _ => return WaitResult::Failed,
    };

    if !response.is_open_to(request) || !response.content.freshness.is_fresh(sys::now()) {
        return WaitResult::FetchAlone;
    }
    if !response.matches(request) {
        return WaitResult::LookAgain;
    }

    let body = &response.content.body;
    if body.length().is_none() {
        // The length shows below whether the body has ended in time.
        let _ = timeout(BODY_WAIT_MAX, body.wait_for_end()).await;
    }
    if body.length().is_none() {
        return WaitResult::FetchAlone;
    }
    WaitResult::Response(response)
}

/// Starts the fetch of this request, and waits for the head of its response.
async fn run_own_fetch(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
    mut request: CacheRequest,
    fetch: Box<Fetch>,
) -> ControlFlow<Reply> {
    let (sender, receiver) = oneshot::channel();
    start_fetch(
        &connection.context,
        &mut connection.exchange,
        &target.pool,
        fetch,
        Some(sender),
    );
    let Ok(fetched) = wait_while_connected(connection, receiver).await? else {
        return pass_on(&mut connection.exchange, CacheOutcome::Error);
    };

    let Fetched {
        exchange,
        reply,
        outcome,
    } = *fetched;
    connection.exchange.continue_from_fetch(exchange);
    let Break(reply) = reply else { return Continue(()) };

    let is_failure = match &reply {
        Reply::Node(_) => is_outage(connection.exchange.response.status),
        Reply::Local(local) => is_outage(local.status()),
        _ => false,
    };
    if is_failure && let Some(stale) = find_substitute(connection, &mut request) {
        discard(connection, reply);
        failure_record::record_stale_response(&connection.context, &connection.exchange, stale.content.head.status);
        return serve(&mut connection.exchange, &stale, CacheOutcome::Stale);
    }

    if let Reply::Node(upstream) = &reply {
        // The fetch has asked for a whole body, which a client that has sent HEAD or a range does not want.
        let ClientConnection { context, exchange, .. } = &mut *connection;
        if exchange.request.method == Method::Head || exchange.request.fields.first_value(b"range").is_some() {
            discard(connection, reply);
            return pass_on(&mut connection.exchange, outcome);
        }
        // A connection with a PROXY header is closed when its client leaves.
        context
            .own_connections
            .proxy_header(&upstream.picked, exchange.routed.client);
    }

    record_outcome(&mut connection.exchange, outcome);
    Break(reply)
}

/// Returns the stored response that a request may get in place of an error.
fn find_substitute(connection: &ClientConnection<'_>, request: &mut CacheRequest) -> Option<Arc<StoredResponse>> {
    let stored = look_up(&connection.context, &connection.exchange, request)?;
    stored
        .content
        .freshness
        .may_serve_on_error(sys::now())
        .then_some(stored)
}

fn discard(connection: &mut ClientConnection<'_>, reply: Reply) {
    connection.exchange.routed.cookie = None;
    if let Reply::Node(upstream) = reply {
        connection.exchange.record_discarded_response(&upstream.picked);
        drain_response(connection, upstream);
    }
}
