//! Heads of requests and responses, and the framing of bodies, independent of the version of HTTP.

use std::fmt;

use evenkeel_core::model::Pool;
use evenkeel_core::model::bounds::REPLAY_BYTES_MAX;

use super::fields::{Fields, KnownField, list_elements};
use crate::buffer;

/// A request method, as far as the proxy has to distinguish methods.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum Method {
    #[default]
    Get,
    Head,
    Options,
    Put,
    Delete,
    Trace,
    Connect,
    Post,
    Other(Box<[u8]>),
}

impl Method {
    pub(crate) fn from_token(token: &[u8]) -> Self {
        match token {
            b"GET" => Self::Get,
            b"HEAD" => Self::Head,
            b"OPTIONS" => Self::Options,
            b"PUT" => Self::Put,
            b"DELETE" => Self::Delete,
            b"TRACE" => Self::Trace,
            b"CONNECT" => Self::Connect,
            b"POST" => Self::Post,
            other => Self::Other(Box::from(other)),
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Get => b"GET",
            Self::Head => b"HEAD",
            Self::Options => b"OPTIONS",
            Self::Put => b"PUT",
            Self::Delete => b"DELETE",
            Self::Trace => b"TRACE",
            Self::Connect => b"CONNECT",
            Self::Post => b"POST",
            Self::Other(token) => token,
        }
    }

    /// Returns true if a request changes nothing, so that it does not matter when a node carries it out.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Self::Get | Self::Head | Self::Options)
    }

    /// Returns true if sending a request twice has the same effect as sending it once (RFC 9110 section 9.2.2).
    pub(crate) fn is_idempotent(&self) -> bool {
        !matches!(self, Self::Post | Self::Connect | Self::Other(_))
    }
}

/// The framing of a message body.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Length {
    /// There is no body.
    #[default]
    None,
    /// The body has this many bytes.
    Counted(u64),
    /// The length is unknown, and the last chunk or the end of the HTTP/2 stream marks the end of the body.
    Chunked,
    /// The body ends with the connection, or with the HTTP/2 stream of the node. Only responses can have such a body.
    UntilClose,
}

/// The major version of HTTP on one connection. A client and its node may use different versions.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum HttpVersion {
    /// HTTP/1.1 or HTTP/1.0.
    #[default]
    Http1,
    Http2,
}

impl HttpVersion {
    pub(crate) fn is_http2(self) -> bool {
        self == Self::Http2
    }
}

/// The head of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestHead {
    pub(crate) method: Method,
    /// Path and query, or `*`.
    pub(crate) target: Vec<u8>,
    /// Host and port of the request. Empty if an HTTP/1.0 client sends none.
    pub(crate) authority: Vec<u8>,
    pub(crate) fields: Fields,
    pub(crate) length: Length,
    /// True for HTTP/1.0, which has neither chunks nor interim responses.
    pub(crate) is_http10: bool,
    /// The version that the client uses. `persistent` has no meaning in HTTP/2, because streams end independently of
    /// their connection.
    pub(crate) client_version: HttpVersion,
    /// True if the client wants to keep the connection open.
    pub(crate) persistent: bool,
    /// True if the client offers to change the protocol, and the proxy permits it.
    pub(crate) upgrade: bool,
    /// Number of proxies that may still forward an OPTIONS request (RFC 9110 section 7.6.2).
    pub(crate) max_forwards: Option<u32>,
    /// True if the client waits for 100 (Continue) before it sends the body.
    pub(crate) expects_continue: bool,
}

impl RequestHead {
    /// Returns true if the length of the body is known, and exceeds this limit.
    pub(crate) fn announces_body_over(&self, max_body: Option<u64>) -> bool {
        matches!((self.length, max_body), (Length::Counted(length), Some(max)) if length > max)
    }

    /// Clears the buffers of the request head, and frees memory that only a large request needed.
    pub(crate) fn clear_and_shrink(&mut self) {
        self.method = Method::Get;
        buffer::clear_and_shrink(&mut self.target);
        buffer::clear_and_shrink(&mut self.authority);
        self.fields.clear_and_shrink();
    }

    /// Returns the version in which the nodes of this pool get the request. Only HTTP/1.1 can change its protocol.
    pub(crate) fn version_for_pool(&self, pool: &Pool) -> HttpVersion {
        if pool.http2 && !self.upgrade {
            HttpVersion::Http2
        } else {
            HttpVersion::Http1
        }
    }

    /// Sets the length of a body for which the client has announced none.
    pub(crate) fn set_length(&mut self, bytes: u64) {
        self.length = if bytes == 0 {
            Length::None
        } else {
            Length::Counted(bytes)
        };
    }

    /// Returns true if the request can be sent again if its node closes the connection: its method permits that, and
    /// its whole body is kept in memory until then.
    pub(crate) fn is_always_replayable(&self) -> bool {
        self.has_short_body() && self.method.is_idempotent()
    }

    /// Returns true if the body of the request is known to be short enough for a copy.
    pub(crate) fn has_short_body(&self) -> bool {
        match self.length {
            Length::None => true,
            Length::Counted(length) => length <= REPLAY_BYTES_MAX as u64,
            Length::Chunked | Length::UntilClose => false,
        }
    }

    /// Returns true if the client offered the protocol that the node chose in this 101 response.
    pub(crate) fn offers_chosen_protocol(&self, response: &ResponseHead) -> bool {
        let Some(chosen) = response.fields.values(KnownField::Upgrade).next() else {
            return false;
        };
        list_elements(self.fields.values(KnownField::Upgrade)).any(|offer| offer.eq_ignore_ascii_case(chosen))
    }
}

/// The head of a response.
#[derive(Debug, Default)]
pub(crate) struct ResponseHead {
    pub(crate) status: u16,
    pub(crate) reason: Vec<u8>,
    pub(crate) fields: Fields,
    pub(crate) length: Length,
    /// The version in which the node has sent the response.
    pub(crate) node_version: HttpVersion,
    /// True if the node wants to keep the connection open.
    pub(crate) persistent: bool,
    /// Value of `Content-Length`. Responses to HEAD and 304 responses can have one without a body.
    pub(crate) declared_length: Option<u64>,
}

impl ResponseHead {
    /// Returns true if the response has no body, but some servers would send one by mistake.
    pub(crate) fn may_precede_stray_body(&self, request: &RequestHead) -> bool {
        if self.length != Length::None {
            return false;
        }

        match self.status {
            204 | 304 => {
                // The head for the client may lack these fields, but the node has sent them.
                let mut lengths = self.fields.values(KnownField::ContentLength);
                lengths.any(|length| length != b"0")
                    || self.fields.values(KnownField::TransferEncoding).next().is_some()
            }
            _ => request.method == Method::Head && self.declared_length != Some(0),
        }
    }

    /// Sets the length of the body in a head without one; `None`: it is not known.
    pub(crate) fn set_length(&mut self, length: Option<u64>) {
        self.declared_length = length;
        self.length = length.map_or(Length::Chunked, Length::Counted);
        if let Some(length) = length {
            self.fields.push(b"Content-Length", length.to_string().as_bytes());
        }
    }

    /// Clears the buffers of the response head, and frees memory that only a large response needed.
    pub(crate) fn clear_and_shrink(&mut self) {
        buffer::clear_and_shrink(&mut self.reason);
        self.fields.clear_and_shrink();
    }
}

/// The reason for rejecting a request: a status, and a text for the client.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct RequestError {
    pub(crate) status: u16,
    pub(crate) reason: &'static str,
}

impl RequestError {
    pub(crate) const fn new(status: u16, reason: &'static str) -> Self {
        Self { status, reason }
    }

    pub(crate) const fn bad_request(reason: &'static str) -> Self {
        Self::new(400, reason)
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.status, self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_whose_whole_body_is_kept_can_always_be_sent_again() {
        let kept = REPLAY_BYTES_MAX as u64;
        for (method, length, expected) in [
            (Method::Get, Length::None, true),
            (Method::Put, Length::Counted(kept), true),
            (Method::Put, Length::Counted(kept + 1), false),
            (Method::Put, Length::Chunked, false),
            (Method::Post, Length::None, false),
        ] {
            let head = RequestHead {
                method,
                length,
                ..RequestHead::default()
            };
            assert_eq!(head.is_always_replayable(), expected, "{:?} {length:?}", head.method);
        }
    }

    #[test]
    fn a_body_may_follow_a_response_that_must_not_have_one() {
        for (method, status, field, declared_length, expected) in [
            (Method::Delete, 204, Some(("Content-Length", "5")), None, true),
            (Method::Delete, 204, Some(("Transfer-Encoding", "chunked")), None, true),
            (Method::Delete, 204, Some(("Content-Length", "0")), None, false),
            (Method::Delete, 204, None, None, false),
            (Method::Get, 304, Some(("Transfer-Encoding", "chunked")), None, true),
            (Method::Get, 304, Some(("Content-Length", "5")), Some(5), true),
            // The length is not valid for a compressed response, so the client does not get it.
            (Method::Get, 304, Some(("Content-Length", "5")), None, true),
            (Method::Get, 304, None, None, false),
            (Method::Head, 200, None, None, true),
            (Method::Head, 200, Some(("Content-Length", "0")), Some(0), false),
        ] {
            let request = RequestHead {
                method,
                ..RequestHead::default()
            };
            let mut response = ResponseHead {
                status,
                declared_length,
                ..ResponseHead::default()
            };
            field
                .iter()
                .for_each(|(name, value)| response.fields.push(name.as_bytes(), value.as_bytes()));
            assert_eq!(
                response.may_precede_stray_body(&request),
                expected,
                "{:?} {status} {field:?}",
                request.method
            );
        }
    }

    #[test]
    fn only_large_heads_free_their_memory() {
        let retained_bytes = |fields: usize, bytes: usize| {
            let mut head = RequestHead {
                target: vec![b'/'; bytes],
                authority: vec![b'a'; bytes],
                ..RequestHead::default()
            };
            (0..fields).for_each(|_| head.fields.push(b"Cookie", &vec![b'x'; bytes / fields]));
            head.clear_and_shrink();
            head.target.capacity() + head.authority.capacity() + head.fields.capacity_bytes()
        };
        assert_eq!(retained_bytes(100, 8_000), 0);
        assert!(
            retained_bytes(10, 500) >= 1_500,
            "a typical head must keep its memory for the next request"
        );
    }
}
