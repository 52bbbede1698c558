//! The cache for the responses of nodes (RFC 9111). A request reaches it after its limits, logins and checks.
//!
//! - `key.rs`, `vary.rs` and `page.rs` decide which stored response a request may get.
//! - `directives.rs` and `freshness.rs` decide which response may be stored, and for how long.
//! - `store.rs` has the pages and the running fetches of all workers, and applies purges. `memory.rs` limits its size,
//!   and `response.rs` and `body.rs` are what it holds.
//! - `miss.rs` takes a request without a fresh response to a fetch, which `fetch.rs` runs with `node_body.rs`.
//! - `send.rs` sends a stored response.

mod body;
mod directives;
mod fetch;
mod freshness;
mod key;
mod memory;
mod miss;
mod node_body;
mod page;
mod response;
mod send;
mod store;
#[cfg(test)]
mod test_fetches;
#[cfg(test)]
mod tests;
mod vary;

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use evenkeel_core::model::CachePolicy;
use evenkeel_core::route::{CacheOutcome, PurgeSelector, matches_pattern};
use evenkeel_core::sys;

use self::directives::Directives;
use self::key::{CacheKey, CacheRequest};
use self::page::Lookup;
use self::response::StoredResponse;
use super::client_connection::{ClientConnection, ConnectionContext};
use super::exchange::Exchange;
use super::fields::{Fields, eq_ignore_case_and_separator};
use super::message::{Length, Method};
use super::reply::Reply;
use crate::attempts::can_take_over;
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

pub(crate) use send::CachedReply;
pub(super) use send::send_cached;
pub use store::ResponseCache;

/// Headers with which a request goes to a node. Some frameworks let all but the first two replace the method, so
/// that one client could store another response for all.
const HEADERS_FOR_NODES: [&[u8]; 5] = [
    b"if-match",
    b"if-unmodified-since",
    b"x-http-method",
    b"x-http-method-override",
    b"x-method-override",
];

/// Answers a request from the cache, or through a fetch for it. Otherwise the request goes on to its pool.
pub(super) async fn answer_from_cache(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
) -> ControlFlow<Reply> {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let Some((policy, _)) = exchange.routed.decision.cache() else {
        return Continue(());
    };

    remove_cookies(policy, &mut exchange.request.fields);
    if let Some(reason) = reason_to_bypass(context, exchange) {
        return pass_on(exchange, reason);
    }

    let mut request = CacheRequest::new(context, exchange, &target.pool);
    let stored = look_up(context, exchange, &mut request);
    if let Some(stored) = &stored {
        let freshness = &stored.content.freshness;
        let now = sys::now();
        if freshness.is_fresh(now) {
            return serve(exchange, stored, CacheOutcome::Hit);
        }

        let is_outage = freshness.may_serve_on_error(now) && !has_healthy_node(context.worker, target);
        if is_outage || freshness.may_serve_while_updating(now) {
            miss::update_in_background(context, exchange, target, request);
            let outcome = if is_outage {
                CacheOutcome::Stale
            } else {
                CacheOutcome::Updating
            };
            return serve(exchange, stored, outcome);
        }
    } else if let Some(reason) = reason_not_to_fetch(exchange) {
        return pass_on(exchange, reason);
    }

    if Directives::from_request(&exchange.request.fields).no_store {
        return pass_on(exchange, CacheOutcome::Request);
    }
    Box::pin(miss::fetch_or_wait(connection, target, request)).await
}

/// Tells the client what the cache has done with a response of a node. After a successful change, removes the stored
/// responses for its page at this peer (RFC 9111 section 4.4).
pub(super) fn finish_forwarded(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    add_cache_status(exchange);

    let request = &exchange.request;
    let is_safe = matches!(
        request.method,
        Method::Get | Method::Head | Method::Options | Method::Trace
    );
    if !is_safe && exchange.response.status < 400 && context.worker.with_view(|view| view.routes().has_cache()) {
        let page = CacheKey::new(&request.authority, &request.target, None);
        context
            .worker
            .shared
            .cache
            .purge(&[PurgeSelector::Page(page.page_hash)]);
    }
}

fn add_cache_status(exchange: &mut Exchange) {
    if let Some(outcome) = exchange.routed.cache_outcome {
        exchange
            .response
            .fields
            .push(b"Cache-Status", outcome.cache_status().as_bytes());
    }
}

fn remove_cookies(policy: &CachePolicy, fields: &mut Fields) {
    if policy.remove_cookies.is_empty() {
        return;
    }

    fields.remove_cookies(|cookie| {
        let name = cookie.split(|&byte| byte == b'=').next().unwrap_or_default();
        let mut patterns = policy.remove_cookies.iter();
        patterns.any(|pattern| matches_pattern(pattern.as_str().as_bytes(), name.trim_ascii(), false))
    });
}

/// Returns the reason why a request can get no stored response, if there is one.
fn reason_to_bypass(context: &ConnectionContext<'_>, exchange: &Exchange) -> Option<CacheOutcome> {
    let request = &exchange.request;
    if !matches!(request.method, Method::Get | Method::Head) {
        return Some(CacheOutcome::Method);
    }
    if !context.worker.hears_purges() {
        return Some(CacheOutcome::Stopping);
    }

    let is_for_nodes = |name: &[u8]| {
        HEADERS_FOR_NODES
            .iter()
            .any(|known| eq_ignore_case_and_separator(known, name))
    };
    let needs_node = request.length != Length::None
        || request.upgrade
        || exchange.grpc.is_some()
        || request.fields.iter().any(|field| is_for_nodes(field.name));
    needs_node.then_some(CacheOutcome::Request)
}

/// Returns the reason why a request is not to fetch the whole body of a response that is not stored, if there is one.
fn reason_not_to_fetch(exchange: &Exchange) -> Option<CacheOutcome> {
    let request = &exchange.request;
    if request.method == Method::Head {
        Some(CacheOutcome::Method)
    } else if request.fields.first_value(b"range").is_some() {
        Some(CacheOutcome::Range)
    } else {
        None
    }
}

/// Returns the stored response that a request may get, fresh or stale.
fn look_up(
    context: &ConnectionContext<'_>,
    exchange: &Exchange,
    request: &mut CacheRequest,
) -> Option<Arc<StoredResponse>> {
    let page = context.worker.shared.cache.page(&request.key)?;
    if page.varies() {
        request.add_node_fields(context, exchange);
    }

    let Lookup { stored, .. } = page.look_up(request, sys::now());
    stored
}

fn has_healthy_node(worker: &Worker, target: &UpstreamTarget<'_>) -> bool {
    worker.with_view(|view| {
        let mut pools = target.pools().filter_map(|name| view.pool(name));
        pools.any(|pool| pool.instances.iter().any(|node| can_take_over(node)))
    })
}

fn serve(exchange: &mut Exchange, stored: &StoredResponse, outcome: CacheOutcome) -> ControlFlow<Reply> {
    record_outcome(exchange, outcome);
    Break(CachedReply::from_stored(stored).into())
}

fn pass_on(exchange: &mut Exchange, reason: CacheOutcome) -> ControlFlow<Reply> {
    record_outcome(exchange, reason);
    Continue(())
}

fn record_outcome(exchange: &mut Exchange, outcome: CacheOutcome) {
    exchange.routed.cache_outcome = Some(outcome);
    exchange.record(|note| note.cache = Some(outcome));
    if let Some((_, counts)) = exchange.routed.decision.cache() {
        counts.count(outcome);
    }
}
