//! Converts the head of an HTTP/2 request (RFC 9113 section 8) to a [`RequestHead`].
//!
//! The h2 crate has already checked the frames, the case of names, the pseudo-header fields and connection-specific
//! fields. This module applies the rules of HTTP/1.1 to everything that a node or a route could read in two ways.

use ::http::Method as WireMethod;
use ::http::request::Parts;
use h2::ext::Protocol;

use super::websocket;
use crate::http::fields::KnownField;
use crate::http::h1::{framing, head as h1};
use crate::http::message::{Length, Method, RequestError, RequestHead};
use crate::model::bounds::{HEAD_FIELDS_MAX, TARGET_BYTES_MAX};
use crate::sys::Rng;

/// Parses the head of an HTTP/2 request. `has_ended` is true if no body follows.
pub(super) fn parse_head(
    parts: &Parts,
    has_ended: bool,
    rng: &mut Rng,
    head: &mut RequestHead,
) -> Result<(), RequestError> {
    // The memory may come from another request.
    let RequestHead { mut target, mut authority, mut fields, .. } = std::mem::take(head);
    target.clear();
    authority.clear();
    fields.clear();
    let method = Method::from_token(parts.method.as_str().as_bytes());
    *head = RequestHead { is_http2: true, method, target, authority, fields, ..RequestHead::default() };
    let is_websocket = match parts.method {
        WireMethod::TRACE => return Err(RequestError::new(405, "TRACE is not allowed")),
        WireMethod::CONNECT => {
            // The node gets a GET request. The client reads an error response like one to GET.
            head.method = Method::Get;
            let protocol = parts.extensions.get::<Protocol>();
            let protocol = protocol.ok_or(RequestError::new(405, "CONNECT is not allowed"))?;
            // RFC 9220 section 3 defines this status for an unknown protocol.
            if protocol.as_str() != "websocket" {
                return Err(RequestError::new(501, "the protocol is not supported"));
            }
            if has_ended {
                return Err(RequestError::bad_request("the stream of a WebSocket request must stay open"));
            }
            true
        }
        _ => false,
    };
    parse_target(parts, head)?;
    parse_fields(parts, head)?;
    set_body_length(has_ended, is_websocket, head)?;
    if is_websocket {
        websocket::add_handshake(head, rng);
    }
    h1::parse_max_forwards(head)?;
    h1::parse_expect(head)
}

/// Parses the target and the host of an HTTP/2 request (RFC 9113 section 8.3.1).
fn parse_target(parts: &Parts, head: &mut RequestHead) -> Result<(), RequestError> {
    // Some proxies that terminate TLS before this peer send the scheme of their client, others their own. So
    // `RequestOrigin` determines the scheme.
    if parts.uri.scheme_str().is_some_and(|scheme| !matches!(scheme, "http" | "https")) {
        return Err(RequestError::bad_request("the scheme is neither http nor https"));
    }
    let target = parts.uri.path_and_query().map_or("", |path| path.as_str()).as_bytes();
    if target.len() > TARGET_BYTES_MAX {
        return Err(RequestError::new(414, "request target is too long"));
    }
    let is_of_server = target == b"*" && head.method == Method::Options;
    if !h1::is_request_target(target) || (!target.starts_with(b"/") && !is_of_server) {
        return Err(RequestError::bad_request("malformed request target"));
    }
    head.target.extend_from_slice(target);

    let mut hosts = parts.headers.get_all(::http::header::HOST).iter().map(::http::HeaderValue::as_bytes);
    let host = hosts.next();
    if hosts.next().is_some() {
        return Err(RequestError::bad_request("more than one Host header"));
    }
    let authority = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
    // A host with the default port of the scheme is the same one (RFC 9110 section 4.2.3).
    let default_port: &[u8] = if parts.uri.scheme_str() == Some("https") { b":443" } else { b":80" };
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

fn parse_fields(parts: &Parts, head: &mut RequestHead) -> Result<(), RequestError> {
    // All `cookie` fields count as one. The maximum size of a head limits them.
    let crumbs = parts.headers.get_all(::http::header::COOKIE).iter().count();
    if parts.headers.len() - crumbs.saturating_sub(1) > HEAD_FIELDS_MAX {
        return Err(RequestError::new(431, "request head has too many fields"));
    }
    // Code that looks for the host in the fields finds it there in every version of HTTP.
    head.fields.push(b"host", &head.authority);
    let mut cookies: Vec<u8> = Vec::new();
    for (name, value) in &parts.headers {
        let (name, value) = (name.as_str().as_bytes(), value.as_bytes());
        // RFC 9113 section 8.2.1 forbids white space at the start and end of a value.
        if value.trim_ascii().len() != value.len() {
            return Err(RequestError::bad_request("malformed field value"));
        }
        match name {
            b"host" => {}
            b"cookie" => {
                // Several `cookie` fields are parts of a single one (RFC 9113 section 8.2.3).
                if !cookies.is_empty() {
                    cookies.extend_from_slice(b"; ");
                }
                cookies.extend_from_slice(value);
            }
            _ => head.fields.push(name, value),
        }
    }
    if !cookies.is_empty() {
        head.fields.push(b"cookie", &cookies);
    }
    Ok(())
}

fn set_body_length(has_ended: bool, is_tunnel: bool, head: &mut RequestHead) -> Result<(), RequestError> {
    let declared = framing::request_body_length(head)?;
    let is_declared = head.fields.values(KnownField::ContentLength).next().is_some();
    head.length = match (has_ended, declared) {
        (_, Length::Counted(_)) if is_tunnel => {
            return Err(RequestError::bad_request("a WebSocket request must not have a Content-Length"));
        }
        (true, Length::Counted(_)) => {
            return Err(RequestError::bad_request("the request has a Content-Length, but no body"));
        }
        (true, _) => Length::None,
        (false, Length::None) if !is_declared && !is_tunnel => Length::Chunked,
        (false, declared) => declared,
    };
    Ok(())
}

#[cfg(test)]
mod tests;
