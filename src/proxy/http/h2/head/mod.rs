//! Converts a received head of HTTP/2 (RFC 9113 section 8) to the common model.
//!
//! `block.rs` has already checked the names, the pseudo-header fields and connection-specific fields. This module
//! applies the rules of HTTP/1.1 to everything that a node or a route could read in two ways.

use evenkeel_core::model::bounds::{HEAD_FIELDS_MAX, TARGET_BYTES_MAX};
use evenkeel_core::sys::Rng;

use super::block::{HeaderBlock, Pseudo};
use super::websocket;
use crate::http::fields::{Field, KnownField};
use crate::http::h1::error::{ProtocolError, Tolerance};
use crate::http::h1::{framing, head as h1};
use crate::http::message::{HttpVersion, Length, Method, RequestError, RequestHead, ResponseHead};
use crate::http::status_reply::reason_phrase;

/// Parses the head of a request into `head`, and moves the fields of `block` there.
pub(super) fn parse_request(
    block: &mut HeaderBlock,
    rng: &mut Rng,
    head: &mut RequestHead,
) -> Result<(), RequestError> {
    reset_head(block, head);
    if block.is_too_large() {
        return Err(RequestError::new(431, "request head is too large"));
    }
    if block.was_padded {
        return Err(RequestError::bad_request("malformed field value"));
    }

    check_method(block, &head.method)?;
    // `check_method` accepts CONNECT only for a WebSocket.
    let is_websocket = head.method == Method::Connect;
    if is_websocket {
        // The node gets a GET request. The client reads an error response like one to GET.
        head.method = Method::Get;
    }

    parse_target(block, head)?;
    parse_host(block, head)?;
    complete_fields(head)?;
    set_body_length(block.ends_stream, is_websocket, head)?;
    if is_websocket {
        websocket::add_handshake(head, rng);
    }
    h1::parse_max_forwards(head)?;
    h1::parse_expect(head)
}

/// Rejects TRACE, and every CONNECT request that does not open a WebSocket.
fn check_method(block: &HeaderBlock, method: &Method) -> Result<(), RequestError> {
    match (method, block.get(Pseudo::Protocol)) {
        (Method::Trace, _) => Err(RequestError::new(405, "TRACE is not allowed")),
        (Method::Connect, None) => Err(RequestError::new(405, "CONNECT is not allowed")),
        (Method::Connect, Some(b"websocket")) if block.ends_stream => Err(RequestError::bad_request(
            "the stream of a WebSocket request must stay open",
        )),
        (Method::Connect, Some(b"websocket")) => Ok(()),
        // RFC 9220 section 3 defines this status for an unknown protocol.
        (Method::Connect, Some(_)) => Err(RequestError::new(501, "the protocol is not supported")),
        _ => Ok(()),
    }
}

/// Resets `head`, which may hold an earlier request, to the method and the fields of `block`. All buffers are reused:
/// `block` gets the old fields in exchange.
fn reset_head(block: &mut HeaderBlock, head: &mut RequestHead) {
    let RequestHead {
        mut target,
        mut authority,
        mut fields,
        ..
    } = std::mem::take(head);
    target.clear();
    authority.clear();
    std::mem::swap(&mut fields, &mut block.fields);
    let method = Method::from_token(block.get(Pseudo::Method).unwrap_or(b"GET"));
    *head = RequestHead {
        client_version: HttpVersion::Http2,
        method,
        target,
        authority,
        fields,
        ..RequestHead::default()
    };
}

/// Checks the scheme and parses the target of an HTTP/2 request (RFC 9113 section 8.3.1).
fn parse_target(block: &HeaderBlock, head: &mut RequestHead) -> Result<(), RequestError> {
    // Some proxies that terminate TLS before this peer send the scheme of their client, others their own. So
    // `RequestOrigin` determines the scheme.
    if !matches!(block.get(Pseudo::Scheme), Some(b"http" | b"https")) {
        return Err(RequestError::bad_request("the scheme is neither http nor https"));
    }

    let target = block.get(Pseudo::Path).unwrap_or_default();
    if target.len() > TARGET_BYTES_MAX {
        return Err(RequestError::new(414, "request target is too long"));
    }
    let has_valid_form = target.starts_with(b"/") || (target == b"*" && head.method == Method::Options);
    if !h1::is_request_target(target) || !has_valid_form {
        return Err(RequestError::bad_request("malformed request target"));
    }
    head.target.extend_from_slice(target);
    Ok(())
}

/// Sets `head.authority` from `:authority` or `Host`. If a request has both, they must name the same host.
fn parse_host(block: &HeaderBlock, head: &mut RequestHead) -> Result<(), RequestError> {
    let mut hosts = head.fields.values(KnownField::Host);
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(RequestError::bad_request("more than one Host header"));
    }

    let authority = block.get(Pseudo::Authority);
    // A host with the default port of the scheme is the same one (RFC 9110 section 4.2.3).
    let default_port: &[u8] = if block.get(Pseudo::Scheme) == Some(b"https") {
        b":443"
    } else {
        b":80"
    };
    let without_port = |host| <[u8]>::strip_suffix(host, default_port).unwrap_or(host);
    match (authority, host) {
        (None, None) => return Err(RequestError::bad_request("the request has no host")),
        (Some(authority), Some(host)) if !without_port(authority).eq_ignore_ascii_case(without_port(host)) => {
            return Err(RequestError::bad_request("the Host header differs from :authority"));
        }
        _ => {}
    }

    let authority = authority.or(host).unwrap_or_default();
    if !h1::is_authority(authority) {
        return Err(RequestError::bad_request("malformed host"));
    }
    head.authority.extend_from_slice(authority);
    Ok(())
}

/// Gives a request the fields that it would have in HTTP/1.1: replaces `Host` with the authority, and joins all
/// `Cookie` fields into one (RFC 9113 section 8.2.3).
fn complete_fields(head: &mut RequestHead) -> Result<(), RequestError> {
    let is_cookie = |field: &Field<'_>| field.name == b"cookie";
    let has_split_cookies = head.fields.iter().filter(is_cookie).count() > 1;
    if has_split_cookies || head.fields.values(KnownField::Host).next().is_some() {
        let received = std::mem::take(&mut head.fields);
        for field in received.iter() {
            if !is_cookie(&field) && field.known != KnownField::Host {
                head.fields.push(field.name, field.value);
            }
        }

        let cookies: Vec<&[u8]> = received.iter().filter(is_cookie).map(|field| field.value).collect();
        if !cookies.is_empty() {
            head.fields.push(b"cookie", &cookies.join(&b"; "[..]));
        }
    }

    if head.fields.iter().count() > HEAD_FIELDS_MAX {
        return Err(RequestError::new(431, "request head has too many fields"));
    }
    head.fields.push(b"host", &head.authority);
    Ok(())
}

/// Sets how the body of a request is framed. `ends_stream` is true if the stream ends with the head.
fn set_body_length(ends_stream: bool, is_websocket: bool, head: &mut RequestHead) -> Result<(), RequestError> {
    let declared = framing::request_body_length(head)?;
    let has_content_length = head.fields.values(KnownField::ContentLength).next().is_some();

    head.length = match declared {
        Length::Counted(_) if is_websocket => {
            return Err(RequestError::bad_request(
                "a WebSocket request must not have a Content-Length",
            ));
        }
        Length::Counted(_) if ends_stream => {
            return Err(RequestError::bad_request(
                "the request has a Content-Length, but no body",
            ));
        }
        _ if ends_stream => Length::None,
        // The stream stays open, so a body of unknown length follows.
        Length::None if !has_content_length && !is_websocket => Length::Chunked,
        _ => declared,
    };
    Ok(())
}

/// Parses the head of the response to this request into `head`, which gets the memory of its fields.
pub(super) fn parse_response(
    block: &mut HeaderBlock,
    request: &RequestHead,
    head: &mut ResponseHead,
) -> Result<(), ProtocolError> {
    head.status = block
        .status()
        .filter(|status| *status < 600)
        .ok_or(ProtocolError::StatusCode)?;
    head.reason.clear();
    head.reason.extend_from_slice(reason_phrase(head.status).as_bytes());

    std::mem::swap(&mut head.fields, &mut block.fields);
    if head.fields.iter().count() > HEAD_FIELDS_MAX {
        return Err(ProtocolError::TooManyFields);
    }

    // A stream is not used again.
    head.persistent = false;
    head.node_version = HttpVersion::Http2;
    framing::set_response_body_length(request, false, Tolerance::Unambiguous, head).map(drop)
}

#[cfg(test)]
mod tests;
