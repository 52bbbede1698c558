//! Local replies, which are the responses of this peer itself. They reveal no internals to clients.

use std::borrow::Cow;

use evenkeel_core::model::{FixedResponse, GrpcStatus};

use super::body::Encoder;
use super::encoded_message::EncodedMessage;
use super::error_pages::{self, ErrorPages};
use super::fields::Fields;
use super::grpc;
use super::head_writer::HeadWriter;
use super::message::{Method, RequestHead};
use super::routing::FieldEdits;
use super::status_reply::{StatusReply, reason_phrase};

/// The page for browsers while the first node of a pool starts, if the listener has no error page for 503.
const WAKING_PAGE: &str = "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
    <title>Starting</title><h1>The service is starting</h1><p>This page reloads itself until it is ready.</p></html>\n";

/// The page for browsers while a host is in maintenance, if the listener has no error page for 503.
const MAINTENANCE_PAGE: &str = "<!doctype html>\n<html lang=\"en\">\
    <meta name=\"viewport\" content=\"width=device-width\"><title>Maintenance</title>\
    <style>:root{color-scheme:light dark;font:16px/1.5 system-ui,sans-serif}\
    main{max-width:28rem;margin:15vh auto;padding:0 1rem}</style>\
    <main><h1>Down for maintenance</h1><p>This site will be back soon. Please try again later.</p></main></html>\n";

/// A local reply, with content from this program, a route or an authorization server.
pub(crate) enum LocalReply {
    /// A status with a text of this program, or with the error page of the listener.
    Status(StatusReply),
    /// A redirect with this status and location.
    Redirect(u16, Vec<u8>),
    /// The fixed response of a route.
    Fixed(FixedResponse),
    /// A page or redirect of a login, or the response of an authorization server that rejected the request.
    Checked(AuthorizationResponse),
    /// An error page with further fields, such as those to keep from the response of a node that it replaces.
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
            Self::Checked(response) => response.reason,
            Self::Grpc(_, reason) => reason,
        }
    }

    /// Returns the media type and the bytes of the body.
    fn content<'a>(
        &'a self,
        request: &RequestHead,
        pages: &'a ErrorPages,
        id: Option<&str>,
    ) -> (&'a str, Cow<'a, [u8]>) {
        match self {
            Self::Status(reply) | Self::Instead(reply, _) => {
                let phrase = reason_phrase(reply.status);
                if error_pages::wants_json(&request.fields) {
                    let details = error_pages::problem_details(reply, phrase, id);
                    ("application/problem+json", details.into())
                } else if let Some(page) = pages.find_page(reply.status) {
                    (&page.content_type, Cow::Borrowed(&page.body))
                } else if *reply == StatusReply::WAKING {
                    ("text/html; charset=utf-8", Cow::Borrowed(WAKING_PAGE.as_bytes()))
                } else if reply.is_maintenance() && request.wants_page() {
                    ("text/html; charset=utf-8", Cow::Borrowed(MAINTENANCE_PAGE.as_bytes()))
                } else {
                    let id = id.map(|id| format!("Request id: {id}\n")).unwrap_or_default();
                    let text = format!("{} {phrase}: {}\n{id}", reply.status, reply.reason);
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
            Self::Status(reply) => for_each_status_field(*reply, field),
            Self::Instead(_, fields) | Self::Checked(AuthorizationResponse { fields, .. }) => {
                for stored_field in fields.iter() {
                    field(stored_field.name, stored_field.value);
                }
            }
            Self::Grpc(status, reason) => {
                for status_field in grpc::status_fields(*status, reason).iter() {
                    field(status_field.name, status_field.value);
                }
            }
            Self::Redirect(..) | Self::Fixed(_) => {}
        }
    }

    /// Encodes the reply as a complete response to `request`. `id` is the id of the request in the list of failed
    /// requests, if it is listed. `edits` are the changes that routes make to the fields.
    pub(crate) fn encode(
        &self,
        request: &RequestHead,
        persistent: bool,
        pages: &ErrorPages,
        id: Option<&str>,
        date: &str,
        edits: Option<&FieldEdits<'_>>,
    ) -> EncodedMessage {
        let status = self.status();
        let (content_type, body) = self.content(request, pages, id);
        let routes_keep = |name: &[u8]| !edits.is_some_and(|edits| edits.removes(name));

        let write_head = |out: &mut Vec<u8>| {
            let mut out = HeadWriter::new(request.client_version, out);
            out.status_line(status, reason_phrase(status).as_bytes());
            out.field(b"Date", date.as_bytes());
            if FixedResponse::may_have_body(status) {
                if !content_type.is_empty() && routes_keep(b"content-type") {
                    out.field(b"Content-Type", content_type.as_bytes());
                }
                out.field(b"Content-Length", body.len().to_string().as_bytes());
            }

            if let Self::Redirect(_, location) = self {
                out.field(b"Location", location);
            }
            self.for_each_field(|name, value| {
                if routes_keep(name) {
                    out.field(name, value);
                }
            });
            if let Some(id) = id
                && routes_keep(b"evenkeel-request-id")
            {
                out.field(b"Evenkeel-Request-Id", id.as_bytes());
            }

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
        EncodedMessage::new(write_head, if has_body { &body } else { &[] }, Encoder::Plain)
    }
}

/// Calls the function `field` with the fields that tell the client when and how it can repeat its request.
fn for_each_status_field(reply: StatusReply, mut field: impl FnMut(&[u8], &[u8])) {
    if let Some(seconds) = reply.retry_after_s {
        field(b"Retry-After", seconds.to_string().as_bytes());
        if reply == StatusReply::WAKING {
            field(b"Refresh", seconds.to_string().as_bytes());
        }
    }
    if reply.is_maintenance() {
        field(b"Cache-Control", b"no-store");
    }

    if reply == StatusReply::NOT_OF_FILES {
        field(b"Allow", b"GET, HEAD");
    } else if matches!(reply.status, 200 | 405) {
        // The only `StatusReply` with 200 is the reply to OPTIONS.
        field(b"Allow", b"GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
    }
}

/// The response for a client that may not pass yet.
pub(crate) struct AuthorizationResponse {
    pub(crate) status: u16,
    pub(crate) fields: Fields,
    pub(crate) body: Vec<u8>,
    /// The reason for the response, for the access log.
    pub(crate) reason: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_that_depend_on_the_accept_field_tell_caches_so() {
        let fixed = FixedResponse {
            status: 404,
            body: "none".into(),
            content_type: "text/plain".into(),
        };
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
                let message = reply.encode(&request, true, &ErrorPages::default(), None, "", None);
                let written = String::from_utf8_lossy(message.head());
                let vary = written.lines().find(|line| line.starts_with("Vary: "));
                assert_eq!(vary, expected, "{accept}: {written}");
            }
        }
    }
}
