//! Local replies, which are the responses of this peer itself. They reveal no internals to clients.

use std::borrow::Cow;

use super::body::Encoder;
use super::encoded_message::EncodedMessage;
use super::error_pages::{self, ErrorPages};
use super::external_auth::AuthorizationResponse;
use super::fields::Fields;
use super::grpc;
use super::head_writer::HeadWriter;
use super::message::{Method, RequestError, RequestHead};
use super::routing::FieldEdits;
use crate::model::{FixedResponse, GrpcStatus};
use crate::request_limits;

/// A local reply with a text of this program.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct StatusReply {
    pub(crate) status: u16,
    pub(crate) reason: &'static str,
    /// Number of seconds after which the client should retry.
    pub(crate) retry_after_s: Option<u32>,
}

impl StatusReply {
    /// Reply to an OPTIONS request that must not be forwarded any further (RFC 9110 section 7.6.2).
    pub(crate) const OPTIONS: Self =
        Self { status: 200, reason: "Max-Forwards is 0, so the request was not forwarded", retry_after_s: None };
    pub(crate) const NO_HOST: Self = Self { status: 400, reason: "the Host header is missing", retry_after_s: None };
    pub(crate) const NO_NODE: Self =
        Self { status: 503, reason: "no upstream server is available", retry_after_s: Some(1) };
    pub(crate) const LOOP: Self =
        Self { status: 508, reason: "the request has returned to this load balancer too often", retry_after_s: None };
    pub(crate) const FULL: Self = Self { status: 503, reason: "all upstream servers are busy", retry_after_s: Some(1) };
    pub(crate) const OVER_CAPACITY: Self =
        Self { status: 503, reason: "all regions are at capacity", retry_after_s: Some(1) };
    pub(crate) const NOT_REACHED: Self =
        Self { status: 502, reason: "cannot connect to the upstream server", retry_after_s: None };
    pub(crate) const BROKEN: Self =
        Self { status: 502, reason: "the connection to the upstream server was lost", retry_after_s: None };
    pub(crate) const MALFORMED: Self =
        Self { status: 502, reason: "the upstream server sent an invalid response", retry_after_s: None };
    pub(crate) const TIMEOUT: Self =
        Self { status: 504, reason: "the upstream server did not respond in time", retry_after_s: None };
    pub(crate) const SILENT: Self =
        Self { status: 504, reason: "the upstream server does not respond to any request", retry_after_s: None };
    pub(crate) const CONNECT_TIMEOUT: Self =
        Self { status: 504, reason: "connecting to the upstream server timed out", retry_after_s: None };
    pub(crate) const DRAINED: Self = Self {
        status: 504,
        reason: "the upstream server was taken out of service before it responded",
        retry_after_s: None,
    };
    pub(crate) const IDLE: Self = Self { status: 504, reason: "no data was sent for too long", retry_after_s: None };
    pub(crate) const NOT_WEBSOCKET: Self =
        Self { status: 502, reason: "the response is not a WebSocket handshake", retry_after_s: None };
    pub(crate) const HEAD_TIMEOUT: Self =
        Self { status: 408, reason: "the request did not arrive in time", retry_after_s: None };
    pub(crate) const BODY_TIMEOUT: Self =
        Self { status: 408, reason: "the request body did not arrive in time", retry_after_s: None };
    pub(crate) const BODY_MALFORMED: Self = Self { status: 400, reason: "malformed request body", retry_after_s: None };
    pub(crate) const BODY_TOO_LARGE: Self =
        Self { status: 413, reason: "the request body is too large", retry_after_s: None };

    /// Returns the reply to a request over the limit.
    pub(crate) const fn for_limit(
        request_limits::LimitExceededError { status, retry_after_s }: request_limits::LimitExceededError,
    ) -> Self {
        Self { status, reason: "too many requests", retry_after_s: Some(retry_after_s) }
    }
    pub(crate) const NOT_CHECKED: Self =
        Self { status: 503, reason: "the authorization server is unavailable", retry_after_s: Some(1) };
    pub(crate) const NO_FILE: Self = Self { status: 404, reason: "there is no such file", retry_after_s: None };
    pub(crate) const FILE_BROKEN: Self = Self { status: 500, reason: "the file cannot be read", retry_after_s: None };
    pub(crate) const NOT_OF_FILES: Self =
        Self { status: 405, reason: "files support GET and HEAD", retry_after_s: None };

    /// Returns the reply for a route that rejects requests with this status.
    pub(crate) const fn for_blocked_request(status: u16) -> Self {
        Self { status, reason: "blocked by a routing rule", retry_after_s: None }
    }
}

/// A local reply, with content from this program, a route or an authorization server.
pub(crate) enum LocalReply {
    /// A status with a text of this program, or with the error page of the listener.
    Status(StatusReply),
    /// A redirect with this status and location.
    Redirect(u16, Vec<u8>),
    /// The fixed response of a route.
    Fixed(FixedResponse),
    /// The response of an authorization server that rejected the request.
    Checked(AuthorizationResponse),
    /// An error page that replaces the response of a node, with the fields to keep from that response.
    Instead(StatusReply, Fields),
    /// The end of a gRPC call with this status and message.
    Grpc(GrpcStatus, &'static str),
}

impl LocalReply {
    pub(crate) fn status(&self) -> u16 {
        match self {
            Self::Status(reply) | Self::Instead(reply, _) => reply.status,
            Self::Redirect(status, _) => *status,
            Self::Fixed(response) => response.status,
            Self::Checked(refused) => refused.status,
            Self::Grpc(..) => 200,
        }
    }

    /// Returns the reason for the reply, for the access log.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Status(reply) | Self::Instead(reply, _) => reply.reason,
            Self::Redirect(..) => "redirected by a routing rule",
            Self::Fixed(_) => "fixed response of a routing rule",
            Self::Checked(_) => "rejected by the authorization server",
            Self::Grpc(_, reason) => reason,
        }
    }

    /// Returns the media type and the bytes of the body.
    fn content<'a>(&'a self, request: &RequestHead, pages: &'a ErrorPages) -> (&'a str, Cow<'a, [u8]>) {
        match self {
            Self::Status(reply) | Self::Instead(reply, _) => {
                let phrase = reason_phrase(reply.status);
                if error_pages::wants_json(&request.fields) {
                    ("application/problem+json", error_pages::problem_details(reply, phrase).into())
                } else if let Some(page) = pages.find_page(reply.status) {
                    (&page.content_type, Cow::Borrowed(&page.body))
                } else {
                    let text = format!("{} {phrase}: {}\n", reply.status, reply.reason);
                    (FixedResponse::CONTENT_TYPE_DEFAULT, text.into_bytes().into())
                }
            }
            Self::Redirect(..) => ("", Cow::Borrowed(&[])),
            Self::Fixed(response) => (&response.content_type, response.body.as_bytes().into()),
            Self::Checked(refused) => ("", Cow::Borrowed(&refused.body)),
            Self::Grpc(..) => ("application/grpc", Cow::Borrowed(&[])),
        }
    }

    /// Calls the function `field` with the fields that belong to this kind of reply.
    fn for_each_field(&self, mut field: impl FnMut(&[u8], &[u8])) {
        // Caches must know that the `Accept` field of the request selects the content (RFC 9110 section 12.5.5).
        if matches!(self, Self::Status(_) | Self::Instead(..)) {
            field(b"Vary", b"Accept");
        }
        match self {
            Self::Status(reply) => {
                if let Some(seconds) = reply.retry_after_s {
                    field(b"Retry-After", seconds.to_string().as_bytes());
                }
                if *reply == StatusReply::NOT_OF_FILES {
                    field(b"Allow", b"GET, HEAD");
                } else if matches!(reply.status, 200 | 405) {
                    field(b"Allow", b"GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
                }
            }
            Self::Instead(_, fields) | Self::Checked(AuthorizationResponse { fields, .. }) => {
                fields.iter().for_each(|kept| field(kept.name, kept.value));
            }
            Self::Grpc(status, reason) => {
                grpc::status_fields(*status, reason).iter().for_each(|of_call| field(of_call.name, of_call.value));
            }
            Self::Redirect(..) | Self::Fixed(_) => {}
        }
    }

    /// Returns the local reply as a complete response to this request.
    pub(crate) fn encode(
        &self,
        request: &RequestHead,
        persistent: bool,
        pages: &ErrorPages,
        (date, edits): (&str, Option<&FieldEdits<'_>>),
    ) -> EncodedMessage {
        let (status, (content_type, body)) = (self.status(), self.content(request, pages));
        let stays = |name: &[u8]| !edits.is_some_and(|edits| edits.removes(name));
        let head = |out: &mut Vec<u8>| {
            let mut out = HeadWriter::new(request.is_http2, out);
            out.status_line(status, reason_phrase(status).as_bytes());
            out.field(b"Date", date.as_bytes());
            if FixedResponse::may_have_body(status) {
                if !content_type.is_empty() && stays(b"content-type") {
                    out.field(b"Content-Type", content_type.as_bytes());
                }
                out.field(b"Content-Length", body.len().to_string().as_bytes());
            }
            if let Self::Redirect(_, location) = self {
                out.field(b"Location", location);
            }
            self.for_each_field(|name, value| {
                if stays(name) {
                    out.field(name, value);
                }
            });
            if let Some(edits) = edits {
                edits.write_added_fields(&mut out);
            }
            if !persistent {
                out.connection_field(b"Connection", b"close");
            } else if request.is_http10 {
                out.connection_field(b"Connection", b"keep-alive");
            }
            out.end();
        };
        let has_body = request.method != Method::Head && FixedResponse::may_have_body(status);
        EncodedMessage::new(head, if has_body { &body } else { &[] }, Encoder::Plain)
    }
}

impl From<RequestError> for StatusReply {
    fn from(refusal: RequestError) -> Self {
        Self { status: refusal.status, reason: refusal.reason, retry_after_s: None }
    }
}

/// Returns the reason phrase of a status: from RFC 9110 section 15, from RFC 6585 for 428, 429, 431 and 511, and from
/// RFC 8297, 8470, 7725, 7540 and 5842 for other common statuses. Returns an empty phrase for all others, which RFC
/// 9112 section 4 allows.
pub(crate) fn reason_phrase(status: u16) -> &'static str {
    match status {
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        203 => "Non-Authoritative Information",
        204 => "No Content",
        205 => "Reset Content",
        206 => "Partial Content",
        300 => "Multiple Choices",
        301 => "Moved Permanently",
        302 => "Found",
        303 => "See Other",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        308 => "Permanent Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        402 => "Payment Required",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        406 => "Not Acceptable",
        408 => "Request Timeout",
        409 => "Conflict",
        410 => "Gone",
        411 => "Length Required",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        414 => "URI Too Long",
        415 => "Unsupported Media Type",
        416 => "Range Not Satisfiable",
        417 => "Expectation Failed",
        421 => "Misdirected Request",
        422 => "Unprocessable Content",
        425 => "Too Early",
        426 => "Upgrade Required",
        428 => "Precondition Required",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        451 => "Unavailable For Legal Reasons",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        507 => "Insufficient Storage",
        508 => "Loop Detected",
        511 => "Network Authentication Required",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_that_depend_on_the_accept_field_tell_caches_so() {
        let fixed = FixedResponse { status: 404, body: "none".into(), content_type: "text/plain".into() };
        let missing = StatusReply::NO_FILE;
        for (reply, expected) in [
            (LocalReply::Status(missing), Some("Vary: Accept")),
            (LocalReply::Instead(missing, Fields::default()), Some("Vary: Accept")),
            (LocalReply::Fixed(fixed), None),
            (LocalReply::Redirect(308, b"/new".into()), None),
        ] {
            for accept in ["application/json", "text/html"] {
                let mut request = RequestHead::default();
                request.fields.push(b"Accept", accept.as_bytes());
                let message = reply.encode(&request, true, &ErrorPages::default(), ("", None));
                let written = String::from_utf8_lossy(message.head());
                let vary = written.lines().find(|line| line.starts_with("Vary: "));
                assert_eq!(vary, expected, "{accept}: {written}");
            }
        }
    }
}
