//! Sends a stored response to a client: whole, in part, compressed, or as a 304.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use evenkeel_core::model::bounds::{COMPRESSIONS_PER_WORKER_MAX, RELAY_BUFFER_BYTES};
use evenkeel_core::route::CacheOutcome;
use evenkeel_core::sys;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::{spawn_local, yield_now};

use super::body::{Body, BodyCursor, ReservedBytes, copy_what_fits};
use super::fetch::UnstoredRest;
use super::node_body::NodeBody;
use super::response::{Content, StoredResponse};
use crate::CompressionAlgorithm;
use crate::http::body::Decoder;
use crate::http::client_connection::{ClientConnection, ConnectionAction, ConnectionContext};
use crate::http::compress::{self, Codec};
use crate::http::exchange::Exchange;
use crate::http::failure_record;
use crate::http::local_body::{LocalBodyEnd, end_local_body, write_from_memory, write_from_reader};
use crate::http::message::{Length, Method, ResponseHead};
use crate::http::reply::Reply;
use crate::http::response_head::{compression_settings, start_response};
use crate::http::selection::{Selection, Version, content_range};
use crate::http::status_reply::reason_phrase;
use crate::stream::Framed;

/// A response from the cache.
pub(crate) struct CachedReply {
    content: Arc<Content>,
    page_hash: u64,
    rest: Option<UnstoredRest>,
}

impl CachedReply {
    pub(super) fn new(content: Arc<Content>, page_hash: u64) -> Self {
        Self {
            content,
            page_hash,
            rest: None,
        }
    }

    pub(super) fn from_stored(response: &StoredResponse) -> Self {
        Self::new(Arc::clone(&response.content), response.key.page_hash)
    }

    pub(in crate::http) fn status(&self) -> u16 {
        self.content.head.status
    }

    /// Adds the place for the rest of a body that may turn out not to fit into the cache.
    pub(super) fn with_rest(self, rest: UnstoredRest) -> Self {
        Self {
            rest: Some(rest),
            ..self
        }
    }
}

impl From<CachedReply> for Reply {
    fn from(reply: CachedReply) -> Self {
        Self::Cached(reply)
    }
}

/// Sends a response from the cache, like the response of a node.
pub(in crate::http) async fn send_cached(
    connection: &mut ClientConnection<'_>,
    reply: CachedReply,
) -> ConnectionAction {
    let ClientConnection { context, exchange, .. } = &mut *connection;
    let now = sys::now();
    let body = &reply.content.body;

    let mut bytes = set_response_head(exchange, &reply.content, now);
    if let Some(compressed) = use_compressed_copy(context, exchange, body, reply.page_hash) {
        bytes = Some(compressed);
    }
    if exchange.request.method == Method::Head {
        exchange.response.length = Length::None;
    }

    let may_persist = exchange.request.persistent && context.keeps_connection();
    let decoder = match exchange.response.length {
        Length::Chunked => Decoder::UntilEnd(None),
        length => Decoder::new(length),
    };
    let plan = start_response(context, exchange, decoder, may_persist, now);
    let status = exchange.response.status;
    exchange.record(|note| note.status = Some(status));

    let sent = match (exchange.response.length, bytes) {
        (Length::None, _) => write_from_memory(connection, &[]).await,
        (Length::Counted(_), Some(bytes)) => write_from_memory(connection, bytes).await,
        _ => Box::pin(write_from_reader(connection, BodyReader::new(reply))).await,
    };

    let ClientConnection { context, exchange, .. } = &mut *connection;
    if sent == LocalBodyEnd::Cut {
        failure_record::record_cut_body(context, exchange, status);
    }
    if exchange.routed.cache_outcome.is_some_and(CacheOutcome::is_hit)
        && let Some((_, counts)) = exchange.routed.decision.cache()
    {
        counts
            .saved_bytes
            .fetch_add(exchange.download.body_bytes_sent(), Relaxed);
    }
    end_local_body(connection, sent, plan)
}

/// Sets the head for the client, with the effect of its conditions and its range. Returns the bytes that a GET
/// receives, if they have arrived.
fn set_response_head<'c>(exchange: &mut Exchange, content: &'c Content, now: Instant) -> Option<&'c [u8]> {
    let Content { head, body, freshness } = content;
    let selection = select(exchange, content);

    let response = &mut exchange.response;
    response.status = head.status;
    response.reason.clone_from(&head.reason);
    response.fields.copy_from(&head.fields);
    response.node_version = head.node_version;

    let mut bytes = body.complete();
    let mut length = if head.status == 204 { None } else { body.length() };
    match &selection {
        Selection::Part(range) => {
            let total = length.unwrap_or_default();
            let start = usize::try_from(range.start).ok()?;
            let end = usize::try_from(range.end).ok()?;
            bytes = bytes.map(|bytes| &bytes[start..end]);
            length = Some(range.end - range.start);
            response
                .fields
                .push(b"Content-Range", content_range(range, total).as_bytes());
            set_status(response, &selection);
        }
        Selection::Unsatisfiable => {
            let range = format!("bytes */{}", length.unwrap_or_default());
            bytes = Some(&[]);
            length = Some(0);
            response.fields.clear();
            response.fields.push(b"Content-Range", range.as_bytes());
            set_status(response, &selection);
        }
        Selection::NotModified => {
            length = None;
            set_status(response, &selection);
        }
        // A server may ignore a request for several ranges, and requests with preconditions go to a node.
        Selection::Whole(_) | Selection::Parts(_) | Selection::PreconditionFailed => {}
    }

    response.set_length(length);
    if matches!(response.status, 204 | 304) {
        response.length = Length::None;
    }

    let age = freshness.age(now).as_secs();
    if age > 0 || exchange.routed.cache_outcome.is_some_and(CacheOutcome::is_hit) {
        response.fields.push(b"Age", age.to_string().as_bytes());
    }
    super::add_cache_status(exchange);
    bytes
}

fn set_status(response: &mut ResponseHead, selection: &Selection) {
    response.status = selection.status();
    response.reason = reason_phrase(response.status).as_bytes().to_vec();
}

/// Applies the conditions and the range of a request to a stored response.
fn select(exchange: &Exchange, Content { head, body, .. }: &Content) -> Selection {
    let length = body.length().unwrap_or_default();
    if head.status != 200 {
        return Selection::Whole(length);
    }

    let version = Version {
        tag: head.fields.first_value(b"etag"),
        modified: head.fields.first_value(b"last-modified"),
    };
    let allows_ranges = exchange.request.method == Method::Get && body.complete().is_some();
    Selection::new(&exchange.request.fields, allows_ranges, length, version)
}

/// Returns the copy of a body in the encoding that the client would get, and changes the head to describe that copy.
/// If there is none yet, starts to make it for later clients.
fn use_compressed_copy<'b>(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    body: &'b Arc<Body>,
    page_hash: u64,
) -> Option<&'b [u8]> {
    let settings = compression_settings(context, exchange)?;
    let algorithm = compress::algorithm_for(settings, &exchange.request, &exchange.response)?;
    if let Some(compressed) = body.compressed(algorithm) {
        compress::describe_compressed_copy(algorithm, compressed.len() as u64, &mut exchange.response);
        return Some(compressed);
    }

    body.complete()?;
    let permit = context.worker.codecs.try_acquire(COMPRESSIONS_PER_WORKER_MAX)?;
    if body.claim_compression(algorithm) {
        let codec = Codec::new(algorithm, settings.level, permit);
        let cache = Arc::clone(&context.worker.shared.cache);
        spawn_local(keep_compressed_copy(
            cache,
            Arc::clone(body),
            page_hash,
            algorithm,
            codec,
        ));
    }
    None
}

async fn keep_compressed_copy(
    cache: Arc<super::ResponseCache>,
    body: Arc<Body>,
    page_hash: u64,
    algorithm: CompressionAlgorithm,
    codec: Codec,
) {
    let bytes = body.complete().unwrap_or_default();

    // The output is hardly ever longer than the input.
    let mut copy = None;
    if let Ok(_for_output) = cache.memory.reserve(bytes.len())
        && let Ok(compressed) = compress_in_turns(bytes, codec).await
    {
        copy = ReservedBytes::copy_from(&compressed, compressed.len(), &cache.memory).ok();
    }

    body.finish_compression(algorithm, copy);
    cache.weigh_again(page_hash);
}

/// Compresses bytes, and lets the other tasks of the worker run meanwhile.
async fn compress_in_turns(bytes: &[u8], mut codec: Codec) -> io::Result<Vec<u8>> {
    let mut compressed = Vec::new();
    for piece in bytes.chunks(RELAY_BUFFER_BYTES) {
        codec.compress(piece, &mut compressed)?;
        yield_now().await;
    }
    codec.finish(&mut compressed)?;
    Ok(compressed)
}

/// Reads a body that is still arriving, or that has to be compressed.
enum BodyReader {
    Cache(BodyCursor, Option<UnstoredRest>),
    Node(Box<NodeBody>),
}

impl BodyReader {
    fn new(reply: CachedReply) -> Self {
        Self::Cache(BodyCursor::new(Arc::clone(&reply.content.body)), reply.rest)
    }
}

impl Framed for BodyReader {}

impl AsyncRead for BodyReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Cache(cursor, rest) => {
                let Err(error) = ready!(cursor.poll_read(cx, into)) else {
                    return Poll::Ready(Ok(()));
                };
                let Some(node_body) = rest.take().and_then(|rest: Rc<_>| rest.take()) else {
                    return Poll::Ready(Err(error));
                };
                *self = Self::Node(Box::new(node_body));
                self.poll_read(cx, into)
            }
            Self::Node(node_body) => {
                ready!(node_body.poll_data(cx))?;
                let count = copy_what_fits(node_body.data(), into);
                node_body.consume(count);
                Poll::Ready(Ok(()))
            }
        }
    }
}
