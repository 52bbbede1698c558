//! Reads a response ahead of a client that has fallen behind, so that its node is free for other requests.
//!
//! This file decides when that begins. `buffer.rs` keeps the bytes, in memory and in a file of `buffer_disk/`.

mod buffer;
#[cfg(test)]
mod tests;

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::RESPONSE_BUFFER_BYTES_MAX;
use tokio::io::AsyncRead;

use self::buffer::ResponseBuffer;
use crate::copy::{Pump, PumpError};
use crate::http::client_connection::ConnectionContext;
use crate::http::exchange::Exchange;
use crate::http::message::ResponseHead;
use crate::http::upstream_connection::UpstreamConnection;
use crate::listener_counters::increment;
use crate::stream::{BufferedStream, Framed, Stream};

/// Age of a response from which on a wait for its client means that the client has fallen behind. Fast clients are
/// waited for too, but their responses end sooner, also when many of them share a line or a core. For those, the disk
/// would cost more than their nodes gain.
const START_AFTER: Duration = Duration::from_millis(250);

/// The media types of responses that never end, and whose parts lose their value with time.
const STREAM_TYPES: [&[u8]; 2] = [b"text/event-stream", b"multipart/x-mixed-replace"];

/// The state of reading ahead for one response.
pub(super) enum ReadAhead {
    /// It may begin at this time.
    From(Instant),
    /// It begins as soon as the client is behind and there is space. `has_waited`: there was none before.
    Due {
        has_waited: bool,
    },
    Active(Box<ResponseBuffer>),
    Off,
}

impl ReadAhead {
    pub(super) fn new(response_began: Instant) -> Self {
        Self::From(response_began + START_AFTER)
    }

    /// Returns the time at which [`Self::decide`] has to be called.
    pub(super) fn decides_at(&self) -> Option<Instant> {
        match self {
            Self::From(time) => Some(*time),
            Self::Due { .. } | Self::Active(_) | Self::Off => None,
        }
    }

    /// Decides whether the settings and the kind of the response permit reading ahead. Returns true if they do.
    pub(super) fn decide(
        &mut self,
        context: &ConnectionContext<'_>,
        exchange: &Exchange,
        node: Option<&UpstreamConnection>,
    ) -> bool {
        let route_setting = exchange.routed.last_setting(|then| then.buffer_responses);
        let is_enabled = route_setting.unwrap_or(context.settings.buffer_responses);
        // A carried response shares a line with others, which reading ahead would fill.
        let is_direct = node.is_some_and(|node| node.setup.carrier.is_none());

        let is_permitted = is_enabled && is_direct && exchange.grpc.is_none() && !is_stream(&exchange.response);
        *self = if is_permitted {
            Self::Due { has_waited: false }
        } else {
            Self::Off
        };
        is_permitted
    }

    /// Begins to read ahead if that is due and there is space. Returns true if it has begun.
    pub(super) fn try_start(&mut self, context: &ConnectionContext<'_>, exchange: &Exchange) -> bool {
        let Self::Due { has_waited } = self else { return false };

        // The node is free only when the rest fits, so an earlier start would only wear the disk.
        let bytes_left = exchange.download.bytes_left().unwrap_or(0);
        if bytes_left > RESPONSE_BUFFER_BYTES_MAX {
            return false;
        }

        let worker = context.worker;
        let Some(reservation) = worker.shared.buffer_space.reserve(exchange.routed.client, bytes_left) else {
            if !std::mem::replace(has_waited, true) {
                increment(&context.listener.failures.buffers_full);
            }
            return false;
        };

        increment(&context.listener.counts.responses_buffered);
        *self = Self::Active(Box::new(ResponseBuffer::new(reservation, &worker.buffer_disk)));
        true
    }

    pub(super) fn is_active(&self) -> bool {
        matches!(self, Self::Active(_))
    }

    /// Polls the pump of the response, whose output goes through the buffer if there is one.
    #[inline]
    pub(super) fn poll_download<A: AsyncRead + Framed + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        context: &ConnectionContext<'_>,
        download: &mut Pump,
        from: &mut BufferedStream<A>,
        client: &mut Stream,
    ) -> Poll<Result<(), PumpError>> {
        let buffers = &context.worker.buffers;
        let Self::Active(buffer) = self else {
            return download.poll(cx, from, client, buffers, 0);
        };

        let was_full = buffer.is_full();
        let polled = download.poll(cx, from, &mut buffer.before(client), buffers, 0);
        download.set_bytes_buffered(buffer.len());
        if buffer.is_full() && !was_full {
            increment(&context.listener.failures.buffers_full);
        }
        if buffer.is_used_up() {
            *self = Self::Off;
        }
        polled
    }
}

/// Returns true if the client of a response should set the pace of its node.
pub(crate) fn is_stream(response: &ResponseHead) -> bool {
    let value = |name: &[u8]| response.fields.first_value(name).unwrap_or_default();
    let media_type = value(b"content-type").split(|&byte| byte == b';').next();
    let media_type = media_type.unwrap_or_default().trim_ascii();

    STREAM_TYPES.iter().any(|known| media_type.eq_ignore_ascii_case(known))
        || value(b"x-accel-buffering").eq_ignore_ascii_case(b"no")
}
