//! gRPC calls, which are HTTP/2 requests with a deadline, and with a status of their own at the end of the response.

use std::time::{Duration, Instant};

use evenkeel_core::model::GrpcStatus;

use super::client_connection::ClientConnection;
use super::exchange::Exchange;
use super::fields::Fields;
use super::local_reply::LocalReply;
use super::message::RequestHead;
use crate::listener_counters::{ListenerCounts, increment};
use crate::stream::Stream;

const TIMEOUT: &[u8] = b"grpc-timeout";
const STATUS: &[u8] = b"grpc-status";
/// Maximum number of digits in `grpc-timeout`.
const TIMEOUT_DIGITS_MAX: usize = 8;

/// The state of a request that is a gRPC call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrpcCall {
    deadline: Option<Instant>,
    /// The status that the client has got.
    pub(super) status: Option<GrpcStatus>,
}

/// Finds out whether a request is a gRPC call, and begins to watch its deadline. gRPC-Web is ordinary HTTP.
pub(super) fn begin_call(connection: &mut ClientConnection<'_>) {
    let Stream::Http2(stream) = &mut connection.client.io else {
        return;
    };
    let Exchange {
        request, began, grpc, ..
    } = &mut connection.exchange;

    let content_type = request.fields.first_value(b"content-type");
    let suffix = content_type.and_then(|value| value.strip_prefix(b"application/grpc"));
    if !matches!(suffix, Some([] | [b'+' | b';', ..])) {
        return;
    }

    let timeout = request.fields.first_value(TIMEOUT).and_then(parse_timeout);
    let deadline = timeout.map(|timeout| *began + timeout);
    if let Some(deadline) = deadline {
        stream.set_deadline(deadline);
    }
    *grpc = Some(GrpcCall { deadline, status: None });
}

/// Parses `grpc-timeout`, such as `250m` for 250 milliseconds.
pub(crate) fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if !(1..=TIMEOUT_DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let count = digits
        .iter()
        .fold(0, |count, digit| count * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(count * 3_600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// Returns `grpc-timeout` for the time that is left, if that is less than `sent`. The deadline of the node stays a
/// little later than this one, so that its passing is not taken for a failure of the node.
pub(crate) fn remaining_timeout(sent: &[u8], deadline: Instant, now: Instant) -> Option<String> {
    let left = deadline.saturating_duration_since(now) + Duration::from_millis(2);
    if left >= parse_timeout(sent)? {
        return None;
    }

    let text = format!("{}m", left.as_millis());
    (text.len() <= TIMEOUT_DIGITS_MAX + 1).then_some(text)
}

impl GrpcCall {
    /// Lowers `grpc-timeout` to the time that is left, if the call has waited here.
    pub(super) fn lower_timeout(&self, request: &mut RequestHead, now: Instant) {
        let (Some(deadline), Some(sent)) = (self.deadline, request.fields.first_value(TIMEOUT)) else {
            return;
        };

        if let Some(text) = remaining_timeout(sent, deadline, now) {
            request.fields.drop_field(TIMEOUT);
            request.fields.push(TIMEOUT, text.as_bytes());
        }
    }

    /// Returns the reply for a call whose deadline has passed.
    pub(super) fn reply_after_deadline(&self, now: Instant) -> Option<LocalReply> {
        let reply = LocalReply::Grpc(GrpcStatus::DEADLINE_EXCEEDED, "the deadline of the call has passed");
        self.deadline.is_some_and(|deadline| now >= deadline).then_some(reply)
    }
}

/// Converts a local reply to the status that a gRPC client understands, unless it is no error.
pub(super) fn convert_reply(reply: LocalReply) -> LocalReply {
    let status = match reply.status() {
        // An authorization server sends the client to its login.
        300..400 if matches!(reply, LocalReply::Checked(_)) => GrpcStatus::UNAUTHENTICATED,
        ..400 => return reply,
        408 | 508 => GrpcStatus::UNAVAILABLE,
        413 | 429 | 431 => GrpcStatus::RESOURCE_EXHAUSTED,
        status => GrpcStatus::from_http(status),
    };
    LocalReply::Grpc(status, reply.reason())
}

/// Returns the fields that end a call with this status. Reasons contain nothing that would have to be encoded.
pub(super) fn status_fields(status: GrpcStatus, reason: &str) -> Fields {
    let mut fields = Fields::default();
    fields.push(STATUS, status.code().to_string().as_bytes());
    fields.push(b"grpc-message", reason.as_bytes());
    fields
}

/// Returns the status of a call if it has arrived: in the trailers of its response, or in a head without a body.
fn find_status(exchange: &Exchange) -> Option<GrpcStatus> {
    exchange.grpc?;
    let in_head = || exchange.response.fields.first_value(STATUS);
    exchange
        .download
        .trailers()
        .first_value(STATUS)
        .or_else(in_head)
        .map(GrpcStatus::parse)
}

/// Returns the HTTP status that counts for the node. A call that has failed there has status 200 all the same.
pub(super) fn status_for_node(exchange: &Exchange) -> u16 {
    find_status(exchange)
        .and_then(GrpcStatus::server_error)
        .unwrap_or(exchange.response.status)
}

/// Records the status of a call whose response was forwarded completely.
pub(super) fn record_status(exchange: &mut Exchange) {
    let status = find_status(exchange);
    if let Some(call) = &mut exchange.grpc {
        call.status = status.or(Some(GrpcStatus::from_http(exchange.response.status)));
    }
}

/// Counts a call that has ended by its status. It has none if the client has canceled it.
pub(super) fn end_call(counts: &ListenerCounts, exchange: &mut Exchange) {
    let Some(call) = exchange.grpc.take() else { return };
    let status = call.status.unwrap_or(GrpcStatus::CANCELLED);
    increment(&counts.grpc_calls[usize::from(status.code())]);
    exchange.record(|note| note.grpc_status = Some(status));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_the_time_that_is_left() {
        let began = evenkeel_core::sys::now();
        for (sent, waited_ms, expected) in [
            ("250m", 0, "250m"),
            ("250m", 100, "152m"),
            ("2S", 1_500, "502m"),
            ("1M", 10, "59992m"),
            ("500000u", 600, "2m"),
            ("99999999n", 50, "51m"),
            ("99999999H", 10, "99999999H"),
            ("123456789S", 10, "123456789S"),
            ("5s", 10, "5s"),
            ("m", 10, "m"),
        ] {
            let mut request = RequestHead::default();
            request.fields.push(TIMEOUT, sent.as_bytes());
            let call = GrpcCall {
                deadline: parse_timeout(sent.as_bytes()).map(|timeout| began + timeout),
                status: None,
            };
            call.lower_timeout(&mut request, began + Duration::from_millis(waited_ms));
            assert_eq!(
                request.fields.first_value(TIMEOUT),
                Some(expected.as_bytes()),
                "{sent} after {waited_ms} ms"
            );
        }
    }
}
