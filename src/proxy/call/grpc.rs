//! The deadlines and the status codes of gRPC calls, as tonic's `Channel` has them.

use std::error::Error;
use std::pin::Pin;
use std::time::Instant;

use evenkeel_core::model::GrpcStatus;
use evenkeel_core::sys;
use http::{HeaderMap, HeaderName, HeaderValue};
use tokio::time::timeout_at;

use super::CallError;
use super::error::find_cause;
use crate::http::grpc::{parse_timeout, remaining_timeout};

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
static STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// Size of the flag and the length before each message.
const PREFIX_BYTES: u8 = 5;

/// The time by which a call needs the head of its response; `None`: the program has set no deadline.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CallDeadline(Option<Instant>);

impl CallDeadline {
    /// Reads `grpc-timeout`. An invalid value means no deadline.
    pub(super) fn from_headers(headers: &HeaderMap, now: Instant) -> Self {
        let timeout = headers.get(&TIMEOUT).and_then(|value| parse_timeout(value.as_bytes()));
        Self(timeout.and_then(|timeout| now.checked_add(timeout)))
    }

    pub(super) fn has_passed(self, now: Instant) -> bool {
        self.0.is_some_and(|deadline| now >= deadline)
    }

    /// Lowers `grpc-timeout` to the time that is left.
    pub(super) fn lower_timeout(self, headers: &mut HeaderMap, now: Instant) {
        if let Some(deadline) = self.0
            && let Some(sent) = headers.get_mut(&TIMEOUT)
            && let Some(text) = remaining_timeout(sent.as_bytes(), deadline, now)
            && let Ok(lowered) = HeaderValue::try_from(text)
        {
            *sent = lowered;
        }
    }

    /// Runs a step of the call. Returns `None` at the deadline.
    pub(super) async fn limit<T>(self, step: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        match self.0 {
            None => Some(step.await),
            Some(deadline) if sys::now() >= deadline => None,
            Some(deadline) => timeout_at(deadline.into(), step).await.ok(),
        }
    }
}

/// Returns the HTTP status for a gRPC call that has failed at its server, which responds with 200 all the same.
pub(super) fn grpc_failure(fields: &HeaderMap) -> Option<u16> {
    GrpcStatus::parse(fields.get(&STATUS)?.as_bytes()).server_error()
}

/// Returns the fields that end a call with this error, or the error if the client finds its status in the causes.
pub(super) fn to_status_fields(error: CallError) -> Result<HeaderMap, CallError> {
    let Some(status) = status_of(&error) else {
        return Err(error);
    };

    let mut fields = HeaderMap::new();
    fields.insert(&STATUS, HeaderValue::from(u16::from(status.code())));
    if let Ok(message) = HeaderValue::try_from(percent_encode(&error.to_string())) {
        fields.insert("grpc-message", message);
    }
    Ok(fields)
}

fn status_of(error: &CallError) -> Option<GrpcStatus> {
    match error {
        CallError::Deadline => Some(GrpcStatus::CANCELLED),
        // The error of the program's body is usually a status itself.
        CallError::RequestBody(_) => None,
        CallError::Response { .. } => match find_cause::<hyper::Error>(error) {
            Some(cause) if cause.is_canceled() => Some(GrpcStatus::CANCELLED),
            // The status for an error code of HTTP/2 depends on the features with which the program has built tonic.
            Some(cause) if h2_reason(cause).is_some() => None,
            Some(_) => Some(GrpcStatus::UNKNOWN),
            None => Some(GrpcStatus::UNAVAILABLE),
        },
        _ => Some(GrpcStatus::UNAVAILABLE),
    }
}

/// Returns the error code of HTTP/2 among the causes of an error.
pub(super) fn h2_reason(error: &(dyn Error + 'static)) -> Option<h2::Reason> {
    find_cause::<h2::Error>(error)?.reason()
}

fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if matches!(byte, b' '..=b'~') && byte != b'%' {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// The position within the messages of a response. tonic ignores a status that comes in the middle of a message.
#[derive(Debug, Default)]
pub(super) struct MessagePosition {
    prefix_read: u8,
    /// The length in the prefix, and after the prefix the number of bytes that are left.
    length: usize,
}

impl MessagePosition {
    pub(super) fn advance(&mut self, mut data: &[u8]) {
        while let Some((byte, rest)) = data.split_first() {
            if self.prefix_read < PREFIX_BYTES {
                let is_flag = self.prefix_read == 0;
                if !is_flag {
                    self.length = (self.length << 8) | usize::from(*byte);
                }
                self.prefix_read += 1;
                data = rest;
            } else {
                let count = self.length.min(data.len());
                self.length -= count;
                data = &data[count..];
            }

            if self.prefix_read == PREFIX_BYTES && self.length == 0 {
                self.prefix_read = 0;
            }
        }
    }

    pub(super) fn is_between_messages(&self) -> bool {
        self.prefix_read == 0
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_valid_timeout_is_a_deadline_and_a_later_attempt_gets_the_rest() {
        let began = sys::now();
        let after = |ms| began + Duration::from_millis(ms);
        for (sent, deadline_ms, after_300_ms) in [
            ("2H", Some(7_200_000), "7199702m"),
            ("3M", Some(180_000), "179702m"),
            ("4S", Some(4_000), "3702m"),
            ("750m", Some(750), "452m"),
            ("900000u", Some(900), "602m"),
            ("80000000n", Some(80), "2m"),
            ("0m", Some(0), "0m"),
            ("123456789m", None, "123456789m"),
            ("-4S", None, "-4S"),
            ("4", None, "4"),
            ("", None, ""),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(&TIMEOUT, HeaderValue::from_static(sent));
            let deadline = CallDeadline::from_headers(&headers, began);
            assert_eq!(deadline.0, deadline_ms.map(after), "{sent}");

            deadline.lower_timeout(&mut headers, after(300));
            assert_eq!(headers[&TIMEOUT], after_300_ms);
        }
    }

    #[test]
    fn a_status_has_the_encoded_text_of_its_error() {
        let fields = to_status_fields(CallError::Name("5% \u{e4}\n".to_owned())).unwrap();
        assert_eq!(fields["grpc-status"], "14");
        assert_eq!(fields["grpc-message"], "invalid name of a pool: 5%25 %C3%A4%0A");
    }

    #[test]
    fn the_ends_of_messages_are_found_wherever_the_data_is_split() {
        let mut data = vec![0, 0, 0, 0, 0, 1, 0, 0, 1, 2];
        data.resize(10 + 258, 7);
        for split in 0..=data.len() {
            let mut position = MessagePosition::default();
            position.advance(&data[..split]);
            assert_eq!(position.is_between_messages(), [0, 5, 268].contains(&split), "{split}");

            position.advance(&data[split..]);
            assert!(position.is_between_messages(), "{split}");
        }
    }
}
