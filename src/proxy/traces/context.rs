//! The `traceparent` field: the trace to which a request belongs, and its parent span (W3C Trace Context, section 3.2).

use std::io::Write;
use std::num::{NonZeroU64, NonZeroU128};

use crate::http::fields::Fields;

/// The name of the header field with the trace context.
pub(super) const PARENT: &[u8] = b"traceparent";
/// Length in bytes of a `traceparent` value in version 00. Later versions may have more data behind a hyphen.
const BYTES: usize = 55;

/// The content of a `traceparent` field.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct TraceContext {
    pub(super) trace: NonZeroU128,
    /// The span of the request's sender.
    pub(super) span: NonZeroU64,
    /// True if the sender has recorded the span.
    pub(super) is_recorded: bool,
}

impl TraceContext {
    /// Parses a `traceparent` field; `None`: it is malformed, and treated as missing.
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        // The fields have 2, 32, 16 and 2 hex digits: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01.
        let (fields, appended) = value.split_at_checked(BYTES)?;
        let version = parse_hex(fields[..3].strip_suffix(b"-")?)?;
        let trace = fields[3..36].strip_suffix(b"-")?;
        let span = fields[36..53].strip_suffix(b"-")?;
        let flags = parse_hex(&fields[53..])?;

        // Versions after 00 may append fields. Version ff is forbidden.
        let has_valid_end = if version == 0 {
            appended.is_empty()
        } else {
            appended.first().is_none_or(|&byte| byte == b'-')
        };
        if version == 0xff || !has_valid_end {
            return None;
        }

        Some(Self {
            trace: NonZeroU128::new(parse_hex(trace)?)?,
            span: NonZeroU64::new(u64::try_from(parse_hex(span)?).ok()?)?,
            is_recorded: flags & 1 == 1,
        })
    }

    /// Replaces the `traceparent` field of a request.
    pub(crate) fn set_traceparent(self, fields: &mut Fields) {
        fields.drop_field(PARENT);
        fields.push(PARENT, &self.to_field_value());
    }

    fn to_field_value(self) -> Vec<u8> {
        let Self {
            trace,
            span,
            is_recorded,
        } = self;
        let mut value = Vec::with_capacity(BYTES);
        let written = write!(value, "00-{trace:032x}-{span:016x}-{:02x}", u8::from(is_recorded));
        debug_assert!(written.is_ok(), "a Vec takes everything");
        value
    }
}

/// Parses hexadecimal digits in lower case, which `traceparent` requires.
fn parse_hex(digits: &[u8]) -> Option<u128> {
    let digit = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    };
    digits
        .iter()
        .try_fold(0, |number, &next| Some(number << 4 | u128::from(digit(next)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_context_round_trips_and_a_malformed_one_is_rejected() {
        let text = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let context = TraceContext::parse(text).unwrap();
        assert_eq!((context.span.get(), context.is_recorded), (0x00f0_67aa_0ba9_02b7, true));
        assert_eq!(context.to_field_value(), text);
        let later = b"cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-03-what-the-future-will-be-like";
        assert_eq!(
            TraceContext::parse(later),
            Some(context),
            "later versions only add fields"
        );
        for malformed in [
            "",
            "00",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01.more",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-0",
            "00-4bf92f3577b34da6a3ce929d0e0e4736+00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e473g-00f067aa0ba902b7-01",
        ] {
            assert_eq!(TraceContext::parse(malformed.as_bytes()), None, "{malformed}");
        }
    }
}
