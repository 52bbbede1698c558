//! Fetches a response for the cache in a task of its own, which outlives the client that has caused it.
//!
//! The task sends a copy of the request like any other, with retries and the fallback pool. If the response cannot be
//! stored, the client takes over its connection to the node.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::ops::ControlFlow;
use std::ops::ControlFlow::Break;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::PoolName;
use evenkeel_core::route::{CacheOutcome, RouteEntry};
use evenkeel_core::sys;
use evenkeel_core::view::View;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::body::{Body, BodyWriter};
use super::directives::Directives;
use super::freshness::{Freshness, ResponseArrival, RouteTimes};
use super::node_body::NodeBody;
use super::response::{Content, StoredHead, StoredResponse};
use super::send::CachedReply;
use super::store::Fetch;
use crate::http::access_log_record::add_trace_context_for_copies;
use crate::http::client_connection::{ClientConnection, ConnectionContext};
use crate::http::exchange::{Exchange, UpstreamRequest, count_response};
use crate::http::failure_record;
use crate::http::fields::{Fields, KnownField};
use crate::http::message::{Length, Method, ResponseHead};
use crate::http::reply::Reply;
use crate::http::request_steps::forward_with_fallback;
use crate::http::response::read_ahead::is_stream;
use crate::http::response_head::adapt_node_response;
use crate::http::upstream::drain_response;
use crate::settings::Protocol;
use crate::stream::{BufferedStream, Stream};
use crate::upstream_target::{RouteAction, UpstreamTarget};

/// Time after which a body of unknown length counts as an endless stream, which is not stored.
const UNKNOWN_LENGTH_TIME_MAX: Duration = Duration::from_secs(60);

/// The place for the rest of a body that has turned out not to fit into the cache. Only the first client reads it.
pub(super) type UnstoredRest = Rc<Cell<Option<NodeBody>>>;

/// The result of a fetch, for the client that has caused it.
pub(super) struct Fetched {
    /// The state of the copy of its request.
    pub(super) exchange: Exchange,
    /// `Continue` if the request has to be routed again.
    pub(super) reply: ControlFlow<Reply>,
    pub(super) outcome: CacheOutcome,
}

/// Starts the task of a fetch for the request of `exchange`, which is for `pool`. With `client`, that request waits for
/// the result.
pub(super) fn start_fetch(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    pool: &PoolName,
    fetch: Box<Fetch>,
    client: Option<oneshot::Sender<Box<Fetched>>>,
) {
    let mut copy = copy_request(exchange, &fetch);
    if client.is_some() {
        // Otherwise clients that disconnect at once could keep any number of requests at the nodes.
        copy.routed.permits = std::mem::take(&mut exchange.routed.permits);
    }

    let worker = context.worker.keep_running();
    let listener = Arc::clone(context.listener);
    let origin = context.origin;
    let info = context.info.clone();
    let pool = pool.clone();

    spawn_local(Box::pin(async move {
        let Protocol::Http(settings) = &listener.settings().protocol else {
            return;
        };
        let _registration = worker.register_task().await;

        let context = ConnectionContext::new(&worker, &listener, settings, origin, &info);
        let mut connection = ClientConnection::new(context, BufferedStream::new(Stream::Detached));
        connection.exchange = copy;
        run_fetch(connection, &pool, fetch, client).await;
    }));
}

/// Returns the request that a fetch sends. It asks for the whole response, or whether the stale one is still valid.
fn copy_request(exchange: &mut Exchange, fetch: &Fetch) -> Exchange {
    add_trace_context_for_copies(exchange);
    let mut copy = exchange.copy_for_fetch();
    copy.request.method = Method::Get;

    // If the response is probably not stored, the client may as well get a 304 from the node.
    let fields = &mut copy.request.fields;
    if fetch.is_shared() || fetch.stale.is_some() {
        ask_for_whole_response(fields);
    }
    if let Some(stale) = &fetch.stale {
        stale.content.head.add_conditions(fields);
    }
    copy
}

fn ask_for_whole_response(fields: &mut Fields) {
    for name in ["if-none-match", "if-modified-since", "if-range", "range"] {
        fields.remove_field_and_variants(name.as_bytes());
    }
}

async fn run_fetch(
    mut connection: ClientConnection<'_>,
    pool: &PoolName,
    fetch: Box<Fetch>,
    mut client: Option<oneshot::Sender<Box<Fetched>>>,
) {
    let final_route = connection.exchange.routed.decision.end.clone();
    let worker = connection.context.worker;
    let target = worker.with_view(|view| find_target(final_route.as_deref(), pool, view));

    // Nobody else waits for a fetch that is not shared, and it may be a long poll.
    let is_abandoned = async {
        match &mut client {
            Some(client) if !fetch.is_shared() => client.closed().await,
            _ => pending().await,
        }
    };
    let forwarded = tokio::select! {
        forwarded = forward_fetch(&mut connection, &target, fetch.stale.as_deref()) => forwarded,
        () = is_abandoned => return,
    };

    let HandledResponse { reply, outcome, fill } = match forwarded {
        Break(Reply::Node(upstream)) => handle_response(&mut connection, pool, *fetch, upstream),
        other => HandledResponse::passed_on(other, CacheOutcome::Error),
    };

    let ClientConnection { context, exchange, .. } = connection;
    let fetched = Box::new(Fetched {
        exchange,
        reply,
        outcome,
    });
    let unclaimed = match client {
        Some(client) => client.send(fetched).err(),
        None => Some(fetched),
    };
    if let Some(fetched) = unclaimed
        && let Break(Reply::Node(upstream)) = &fetched.reply
    {
        count_response(fetched.exchange.response.status, &upstream.picked);
    }

    if let Some(fill) = fill {
        fill.run(context.settings.stream_idle_timeout).await;
    }
}

/// Sends the request of a fetch. If the node confirms another version than the `stale` one, asks for that version.
async fn forward_fetch(
    connection: &mut ClientConnection<'_>,
    target: &UpstreamTarget<'_>,
    mut stale: Option<&StoredResponse>,
) -> ControlFlow<Reply> {
    loop {
        let forwarded = forward_with_fallback(connection, target).await;
        let response = &connection.exchange.response;
        let is_other_version = stale
            .take()
            .is_some_and(|stale| response.status == 304 && !stale.content.head.is_confirmed_by(&response.fields));

        match forwarded {
            Break(Reply::Node(upstream)) if is_other_version => {
                count_response(304, &upstream.picked);
                drain_response(connection, upstream);
                ask_for_whole_response(&mut connection.exchange.request.fields);
            }
            forwarded => return forwarded,
        }
    }
}

/// Returns the destination that the request has had, in a form that does not borrow from its client.
fn find_target<'r>(final_route: Option<&'r RouteEntry>, pool: &'r PoolName, view: &View) -> UpstreamTarget<'r> {
    let action = final_route.and_then(|entry| entry.route.then.end.as_ref());
    match RouteAction::from_route_end(action, pool, view) {
        Some(RouteAction::Forward(target)) => target,
        _ => UpstreamTarget::new(pool),
    }
}

/// The decision about the head of a response.
struct HandledResponse {
    reply: ControlFlow<Reply>,
    outcome: CacheOutcome,
    /// The work that remains if a new body is stored.
    fill: Option<Fill>,
}

impl HandledResponse {
    fn passed_on(reply: ControlFlow<Reply>, outcome: CacheOutcome) -> Self {
        Self {
            reply,
            outcome,
            fill: None,
        }
    }
}

/// Returns true for the statuses in whose place a stale response may be served (RFC 5861 section 4).
pub(super) fn is_outage(status: u16) -> bool {
    matches!(status, 500 | 502 | 503 | 504)
}

/// Decides what becomes of the response whose head a node has sent.
fn handle_response(
    connection: &mut ClientConnection<'_>,
    pool: &PoolName,
    mut fetch: Fetch,
    upstream: UpstreamRequest,
) -> HandledResponse {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let status = exchange.response.status;
    let confirmed = fetch
        .stale
        .clone()
        .filter(|stale| status == 304 && stale.content.head.is_confirmed_by(&exchange.response.fields));
    let page_status = confirmed.as_ref().map_or(status, |stale| stale.content.head.status);
    fetch.route_fields = exchange
        .routed
        .added_response_fields(context.listener, &exchange.request, page_status);

    let now = sys::now();
    let arrival = ResponseArrival {
        is_personal: fetch.request.is_personal,
        route: exchange
            .routed
            .decision
            .cache()
            .map(|(policy, _)| RouteTimes::new(policy, &fetch.route_fields))
            .unwrap_or_default(),
        requested_at: fetch.requested_at,
        received_at: now,
        wall_clock: sys::wall_now(),
    };

    let fields = &mut exchange.response.fields;
    if fields.values(KnownField::Date).next().is_none() {
        context
            .worker
            .with_date(now, |date| fields.push(b"Date", date.as_bytes()));
    }

    let is_from_fallback = upstream.picked.pool().settings().name != *pool;
    if let Some(stale) = confirmed {
        failure_record::record_response(context, exchange, &upstream.picked);
        count_response(status, &upstream.picked);
        drain_response(connection, upstream);
        return confirm_stale(&connection.exchange.response, &stale, fetch, arrival, is_from_fallback);
    }

    // This leaves no new mark, so that a later fetch finds out whether the body has become smaller.
    if fetch.was_too_large && status == 200 && storable_length(&exchange.response) == Ok(None) {
        return HandledResponse::passed_on(Break(Reply::Node(upstream)), CacheOutcome::TooLarge);
    }

    let has_substitute = fetch
        .stale
        .as_ref()
        .is_some_and(|stale| stale.content.freshness.may_serve_on_error(now));
    let begun = if is_outage(status) && has_substitute {
        Err(CacheOutcome::Error)
    } else if is_from_fallback {
        Err(CacheOutcome::Fallback)
    } else {
        begin_storing(context, exchange, &mut fetch, &upstream, arrival)
    };

    match begun {
        Ok((response, writer)) => {
            failure_record::record_response(context, exchange, &upstream.picked);
            let node_body = NodeBody::new(context, exchange, upstream);
            start_fill(&response, writer, fetch, node_body)
        }
        // An error says nothing about the next response, so it leaves no mark.
        Err(_) if status >= 500 => HandledResponse::passed_on(Break(Reply::Node(upstream)), CacheOutcome::Error),
        Err(reason) => {
            fetch.end_unshared(reason, now);
            HandledResponse::passed_on(Break(Reply::Node(upstream)), reason)
        }
    }
}

/// Offers a new response to the requests that wait, if it may be stored. Returns it with the writer for its body.
fn begin_storing(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    fetch: &mut Fetch,
    upstream: &UpstreamRequest,
    arrival: ResponseArrival,
) -> Result<(Arc<StoredResponse>, BodyWriter), CacheOutcome> {
    Directives::from_response(&fetch.route_fields).check_storable()?;
    let freshness = Freshness::from_response(exchange.response.status, &exchange.response.fields, arrival)?;
    let writer = BodyWriter::new(storable_length(&exchange.response)?, &fetch.cache.memory)?;
    fetch.reserve_memory()?;

    // This change depends on the node, which later clients do not know. A second call changes nothing more.
    adapt_node_response(context, exchange, &upstream.picked);
    let response = offer_response(fetch, &exchange.response, Arc::clone(&writer.body), freshness)?;
    Ok((response, writer))
}

/// Returns the announced length of a body, or an error if the body cannot be stored whatever its length is.
fn storable_length(response: &ResponseHead) -> Result<Option<u64>, CacheOutcome> {
    if is_stream(response) || response.fields.first_value(b"trailer").is_some() {
        return Err(CacheOutcome::Stream);
    }

    match response.length {
        Length::None => Ok(Some(0)),
        Length::Counted(length) => Ok(Some(length)),
        // The crash of a node would look like the end of this body.
        Length::UntilClose if !response.node_version.is_http2() => Err(CacheOutcome::Stream),
        Length::UntilClose | Length::Chunked => Ok(None),
    }
}

/// Makes a stored response of a head and a body, and offers it to the requests that wait for the fetch.
pub(super) fn offer_response(
    fetch: &Fetch,
    head: &ResponseHead,
    body: Arc<Body>,
    freshness: Freshness,
) -> Result<Arc<StoredResponse>, CacheOutcome> {
    let content = Content {
        head: StoredHead::new(head),
        body,
        freshness,
    };
    let response = Arc::new(StoredResponse::new(
        &fetch.request,
        content,
        &fetch.route_fields,
        &fetch.cache.memory,
    )?);
    fetch.begin_response(&response)?;
    Ok(response)
}

/// Renews the stale response after a 304. If that forbids it, only the client of this fetch gets the renewed one.
fn confirm_stale(
    confirmation: &ResponseHead,
    stale: &StoredResponse,
    fetch: Fetch,
    arrival: ResponseArrival,
    is_from_fallback: bool,
) -> HandledResponse {
    let head = stale.content.head.updated_by(&confirmation.fields);
    let body = &stale.content.body;
    let renewed = if is_from_fallback {
        Err(CacheOutcome::Fallback)
    } else if arrival.is_personal && !Directives::from_response(&confirmation.fields).is_marked_as_shared() {
        // The mark of the stale response does not cover new headers that were made for this person.
        Err(CacheOutcome::Personal)
    } else {
        Freshness::from_response(head.status, &head.fields, arrival)
            .and_then(|freshness| offer_response(&fetch, &head, Arc::clone(body), freshness))
    };

    let content = match renewed {
        Ok(response) => {
            fetch.store();
            Arc::clone(&response.content)
        }
        Err(reason) => {
            fetch.end_unshared(reason, arrival.received_at);
            Arc::new(Content {
                head: StoredHead::new(&head),
                body: Arc::clone(body),
                freshness: Freshness::for_one_client(arrival),
            })
        }
    };
    let reply = CachedReply::new(content, stale.key.page_hash);
    HandledResponse::passed_on(Break(reply.into()), CacheOutcome::Revalidated)
}

fn start_fill(response: &StoredResponse, writer: BodyWriter, fetch: Fetch, node_body: NodeBody) -> HandledResponse {
    let rest = UnstoredRest::default();
    let reply = CachedReply::from_stored(response).with_rest(Rc::clone(&rest));
    let outcome = if fetch.stale.is_some() {
        CacheOutcome::Expired
    } else {
        CacheOutcome::Miss
    };

    let fill = Fill {
        fetch,
        writer,
        node_body,
        rest,
    };
    HandledResponse {
        reply: Break(reply.into()),
        outcome,
        fill: Some(fill),
    }
}

/// The transfer of a body from a node into the cache.
struct Fill {
    /// Dropped before the writer, so that no request joins a fetch whose body has failed.
    fetch: Fetch,
    writer: BodyWriter,
    node_body: NodeBody,
    rest: UnstoredRest,
}

impl Fill {
    /// Reads the body as fast as the node sends it, and stores the response if the body is complete.
    async fn run(mut self, idle_timeout: Duration) {
        let give_up_at = sys::now() + UNKNOWN_LENGTH_TIME_MAX;
        let has_length = self.writer.body.length().is_some();

        let reason = loop {
            match timeout(idle_timeout, poll_fn(|cx| self.node_body.poll_data(cx))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return,
                Err(_timed_out) if has_length => return self.node_body.report_timeout(),
                // It may be a stream that has nothing to send.
                Err(_timed_out) => break CacheOutcome::Stream,
            }

            let data = self.node_body.data();
            if data.is_empty() {
                self.writer.finish();
                return self.fetch.store();
            }
            if !has_length && sys::now() >= give_up_at {
                break CacheOutcome::Stream;
            }
            if let Err(reason) = self.writer.append(data) {
                break reason;
            }
            self.node_body.consume(data.len());
        };

        // The first client finds the rest when it has read what the cache has.
        self.rest.set(Some(self.node_body));
        self.fetch.end_unshared(reason, sys::now());
    }
}
