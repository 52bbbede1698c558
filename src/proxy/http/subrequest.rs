//! Requests that this peer sends to nodes itself while it handles a client request, for external authorization and
//! mirroring. The request is complete before it is sent, and the response is complete before it is used.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Instant;

use evenkeel_core::model::bounds::INTERIM_ANSWERS_MAX;
use evenkeel_core::sys;
use evenkeel_core::view::{PickRequest, PickedNode};
use tokio::time::timeout_at;

use super::body::Encoder;
use super::body_reader::read_body;
use super::client_connection::ConnectionContext;
use super::encoded_message::EncodedMessage;
use super::exchange::count_response;
use super::forward;
use super::h1::error::ProtocolError;
use super::head_writer::HeadWriter;
use super::invalid_responses::log_tolerated_response;
use super::message::{HttpVersion, RequestHead, ResponseHead};
use super::retry::AttemptError;
use super::routing::FieldEdits;
use super::upstream_connection::{UpstreamConnection, reject_response};
use crate::attempts::Attempts;
use crate::connect::{ConnectionNeeds, report_node_connect_failure, reuse_or_connect};
use crate::listener_counters::increment;
use crate::stream::AbortOnClose;
use crate::trunk_watch::{TrunkWatch, avoid_carrier_if_unreachable};
use crate::worker::Worker;

/// A complete request that this peer itself sends to a node.
pub(super) struct Subrequest {
    /// The properties of the request that determine how its response is read.
    pub(super) request: RequestHead,
    node_version: HttpVersion,
    encoded: EncodedMessage,
    proxy_header: Option<Box<[u8]>>,
}

impl Subrequest {
    /// Creates a request for the picked node, with this target and these changes to its fields.
    pub(super) fn new(
        context: &ConnectionContext<'_>,
        request: &RequestHead,
        body: &[u8],
        client: IpAddr,
        picked: &PickedNode,
        target: &[u8],
        edits: Option<&FieldEdits<'_>>,
    ) -> Self {
        let node_version = request.version_for_pool(picked.pool().settings());
        let head = |out: &mut Vec<u8>| {
            let writer = HeadWriter::new(node_version, out);
            forward::write_head_for_node(context, request, picked, target, edits, writer);
        };
        let encoded = EncodedMessage::new(head, body, Encoder::new(request.length, node_version));

        let request = RequestHead {
            method: request.method.clone(),
            ..RequestHead::default()
        };
        Self {
            request,
            node_version,
            encoded,
            proxy_header: context.own_connections.proxy_header(picked, client),
        }
    }

    /// Returns the properties of this request that decide which connection it can use.
    fn connection_needs(&self, fresh_only: bool) -> ConnectionNeeds {
        ConnectionNeeds {
            node_version: self.node_version,
            head_bytes: self.encoded.head().len(),
            is_replayable: self.request.method.is_idempotent(),
            fresh_only,
            may_go_ahead: false,
            proxy_header: self.proxy_header.clone(),
        }
    }
}

/// The treatment of the response body of a subrequest.
#[derive(Clone, Copy, Debug)]
pub(super) enum BodyHandling {
    /// The body is kept if it has at most this many bytes. Nothing is kept of a longer one.
    Bytes(usize),
    /// The body is read and discarded.
    Nothing,
    /// The body is not read, and the connection is closed. The body of a stream may not begin for a long time.
    Unread,
}

/// The response of a node to a subrequest.
#[derive(Debug, Default)]
pub(super) struct SubrequestResponse {
    pub(super) head: ResponseHead,
    pub(super) body: Vec<u8>,
}

/// Sends a subrequest to a picked node and reads the response. Uses an idle connection if there is one, unless
/// `fresh_only` is true. Counts failures of the node. The caller counts what they mean for the client request.
/// `alternatives`: see [`reuse_or_connect`].
pub(super) async fn send(
    worker: &Rc<Worker>,
    picked: &PickedNode,
    message: &Subrequest,
    fresh_only: bool,
    alternatives: Option<(&PickRequest<'_>, &Attempts)>,
    body_handling: BodyHandling,
    until: Instant,
) -> Result<SubrequestResponse, AttemptError> {
    let live = &picked.node().live;
    let needs = message.connection_needs(fresh_only);
    let opened = timeout_at(until.into(), reuse_or_connect(worker, picked, needs, alternatives))
        .await
        .map_err(|_timed_out| AttemptError::Connect)?;
    let mut connection = match opened {
        Ok((opened, idle_time)) => UpstreamConnection::new(picked, opened, idle_time),
        Err(error) => {
            report_node_connect_failure(worker, picked, &error);
            return Err(AttemptError::from(&error));
        }
    };

    picked.count_request();
    let began = sys::now();
    let exchanging = exchange_unless_silent(worker, picked, &mut connection, message, body_handling, alternatives);
    let response_or_timeout = timeout_at(until.into(), exchanging).await;
    let now = sys::now();
    let carrier = connection.setup.carrier.as_ref();
    let is_trunk_silent = carrier.is_some_and(|carrier| carrier.trunk.silence().is_some());
    let exchanged = match response_or_timeout {
        Ok(exchanged) => exchanged,
        // The node is not to blame, so nothing is recorded.
        Err(_timed_out) if is_trunk_silent => {
            connection.stream.io.abort_on_close();
            return Err(AttemptError::Timeout);
        }
        Err(_timed_out) => {
            record_timeout(worker, picked, began, now, connection.has_received);
            Err(AttemptError::Timeout)
        }
    };

    let failure = match exchanged {
        Ok((response, is_whole)) => {
            live.record_response_time(response.head.status, now.saturating_duration_since(began));
            live.note_response(began, now);
            count_response(response.head.status, picked);
            if is_whole && response.head.persistent {
                let may_receive_more = response.head.may_precede_stray_body(&message.request);
                connection.keep(worker, picked, now, may_receive_more);
            }
            return Ok(response);
        }
        // With `fresh_only`, this was the second attempt at this node. `Connect` makes the caller try another node.
        Err(AttemptError::Unprocessed) if fresh_only => AttemptError::Connect,
        Err(failure) => failure,
    };
    if failure == AttemptError::Trunk {
        // Otherwise the trunk would still deliver the request when the line returns.
        connection.stream.io.abort_on_close();
    }
    record_failure(worker, picked, &connection, message, failure);
    Err(failure)
}

/// Counts a failed exchange if the node is to blame. Requests a health check if the connection broke before any
/// response.
fn record_failure(
    worker: &Worker,
    picked: &PickedNode,
    connection: &UpstreamConnection,
    message: &Subrequest,
    failure: AttemptError,
) {
    let is_replayable = true;
    if failure.is_node_failure(&message.request.method, is_replayable, connection.idle_time) {
        picked.count_exchange_failure(sys::now());
    }
    if failure == AttemptError::Broken && !connection.has_received {
        worker.request_health_check(picked.node());
    }
}

/// Counts the timeout of a subrequest, and reports the node if it has responded to nothing since `began`.
/// `has_received` is true if a part of this response has arrived.
fn record_timeout(worker: &Worker, picked: &PickedNode, began: Instant, now: Instant, has_received: bool) {
    let live = &picked.node().live;
    increment(&live.counts.timeouts);
    // A node that has become slow gets more time for the next subrequests.
    live.note_response_time(now.saturating_duration_since(began));
    let has_responded = has_received || live.last_response().is_some_and(|last| last >= began);
    if !has_responded && picked.pool().settings().avoid_silent_nodes {
        worker.report_silent_node(picked.node());
    }
}

/// Runs [`exchange`], and gives it up if its trunk is silent and there is another way. A subrequest without
/// `alternatives` stays.
async fn exchange_unless_silent(
    worker: &Worker,
    picked: &PickedNode,
    connection: &mut UpstreamConnection,
    message: &Subrequest,
    body_handling: BodyHandling,
    alternatives: Option<(&PickRequest<'_>, &Attempts)>,
) -> Result<(SubrequestResponse, bool), AttemptError> {
    let carrier = connection.setup.carrier.clone();
    let mut exchanging = pin!(exchange(worker, picked, connection, message, body_handling));
    let Some(carrier) = carrier else {
        return exchanging.await;
    };
    let Some((pick_request, attempts)) = alternatives else {
        return exchanging.await;
    };

    let mut watch = TrunkWatch::new(&carrier, sys::now());
    poll_fn(|cx| {
        if let Poll::Ready(exchanged) = exchanging.as_mut().poll(cx) {
            avoid_carrier_if_unreachable(&picked.node().live, &carrier);
            return Poll::Ready(exchanged);
        }
        ready!(watch.poll_leave(cx, |_| attempts.has_other_way(worker, picked, pick_request)));
        Poll::Ready(Err(AttemptError::Trunk))
    })
    .await
}

/// Sends a subrequest over this connection. Returns the response, and true if both the request and the response were
/// transferred completely, which reusing the connection requires.
async fn exchange(
    worker: &Worker,
    picked: &PickedNode,
    connection: &mut UpstreamConnection,
    message: &Subrequest,
    body_handling: BodyHandling,
) -> Result<(SubrequestResponse, bool), AttemptError> {
    // If this fails, reading the response tells why.
    let is_sent = message.encoded.send(&mut connection.stream.io).await;

    let SubrequestResponse { mut head, mut body } = SubrequestResponse::default();
    for interim_count in 0.. {
        poll_fn(|cx| connection.poll_head(cx, picked, &worker.buffers, &message.request, &mut head)).await?;
        let is_final = head.status >= 200;
        if is_final {
            break;
        }
        // A subrequest never asks for a change of protocol.
        if head.status == 101 {
            return Err(reject_response(picked, ProtocolError::UnexpectedUpgrade));
        }
        if interim_count >= INTERIM_ANSWERS_MAX {
            return Err(reject_response(picked, ProtocolError::TooManyInterimResponses));
        }
    }

    let with_trailers = false;
    let mut decoder = connection.body_decoder(picked, &head, with_trailers);
    let collect = |data: &[u8]| collect_if_fits(&mut body, data, body_handling);
    let body_result = match body_handling {
        BodyHandling::Unread => Ok(false),
        BodyHandling::Bytes(_) | BodyHandling::Nothing => {
            read_body(&mut connection.stream, &worker.buffers, &mut decoder, collect).await
        }
    };
    let is_whole = match body_result {
        Ok(is_whole) => is_whole,
        Err(ProtocolError::Incomplete) => return Err(connection.report_loss(picked)),
        Err(error) => return Err(reject_response(picked, error)),
    };

    if let Some(error) = connection.tolerated_error().or(decoder.tolerated_error()) {
        log_tolerated_response(picked, error);
        head.persistent = false;
    }
    Ok((SubrequestResponse { head, body }, is_sent && is_whole))
}

/// Appends `data` to a body that is to be kept. Clears a body that gets too long, and returns false to stop reading.
fn collect_if_fits(body: &mut Vec<u8>, data: &[u8], body_handling: BodyHandling) -> bool {
    match body_handling {
        BodyHandling::Bytes(max) if body.len() + data.len() > max => {
            body.clear();
            false
        }
        BodyHandling::Bytes(_) => {
            body.extend_from_slice(data);
            true
        }
        BodyHandling::Nothing | BodyHandling::Unread => true,
    }
}
