//! The start of a response with a body, from a node, the cache or a file: its head for the client, and its compression.

use std::sync::LazyLock;
use std::time::Instant;

use evenkeel_core::view::PickedNode;

use super::body::Decoder;
use super::client_connection::ConnectionContext;
use super::compress::{self, Codec, Compression};
use super::exchange::Exchange;
use super::forward::{self, ResponsePlan};

/// The settings for routes that compress at a listener without settings for that.
static DEFAULT_COMPRESSION: LazyLock<Compression> = LazyLock::new(Compression::default);

/// Makes the changes that only the response of a node gets: to its `Location` and to its cookies.
pub(super) fn adapt_node_response(context: &ConnectionContext<'_>, exchange: &mut Exchange, picked: &PickedNode) {
    let Exchange {
        request,
        response,
        routed,
        ..
    } = exchange;

    if matches!(response.status, 201 | 300..400) {
        let node = &picked.node().settings().address;
        routed.map_location(request, routed.scheme(context.listener), node, response);
    }
    routed.add_cookie_flags(&mut response.fields);
}

/// Writes the head of a response for the client, and prepares the download of its body, which `decoder` reads.
/// `may_persist` is true if client and peer both want to keep the connection open.
pub(super) fn start_response(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
    decoder: Decoder,
    may_persist: bool,
    now: Instant,
) -> ResponsePlan {
    let codec = apply_response_settings(context, exchange);
    let Exchange {
        request,
        response,
        routed,
        download,
        ..
    } = exchange;

    let plan = ResponsePlan::new(request, response, may_persist);
    let edits = routed.response_edits(context.listener, request, response.status);
    download.restart(decoder, plan.encoder, |out| {
        context.worker.with_date(now, |date| {
            forward::write_response_head(request, response, plan, date, edits.as_ref(), out);
        });
    });
    if let Some(codec) = codec {
        download.enable_compression(codec);
    }
    plan
}

/// Adapts the head of a response to the settings of the listener: adds security headers and prepares compression.
/// Returns the codec for the body if it is compressed.
fn apply_response_settings(context: &ConnectionContext<'_>, exchange: &mut Exchange) -> Option<Codec> {
    let Exchange { response, routed, .. } = exchange;
    let is_over_tls = routed.scheme(context.listener).is_secure();
    for (name, value) in routed.security_headers(context.settings).fields(is_over_tls) {
        if response.fields.first_value(name.as_bytes()).is_none() {
            response.fields.push(name.as_bytes(), value.as_bytes());
        }
    }

    let compression = compression_settings(context, exchange)?;
    compress::start_compression(
        compression,
        &context.worker.codecs,
        &exchange.request,
        &mut exchange.response,
    )
}

/// Returns the settings with which the response to a request is compressed; `None`: it is not.
pub(super) fn compression_settings<'a>(
    context: &ConnectionContext<'a>,
    exchange: &Exchange,
) -> Option<&'a Compression> {
    let Exchange { routed, grpc, .. } = exchange;

    // gRPC has its own compression.
    if grpc.is_some() {
        return None;
    }

    let compression = match &context.settings.compression {
        Some(compression) => compression,
        None if routed.last_setting(|then| then.default_compression) == Some(true) => &DEFAULT_COMPRESSION,
        None => return None,
    };
    if routed.last_setting(|then| then.compression) == Some(false) {
        return None;
    }
    Some(compression)
}
