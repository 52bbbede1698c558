//! Renders templates.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::facts::{RequestFacts, RequestTarget};
use super::path;
use crate::model::{PathCaptures, RegexRewrite, Route, RouteName, Template, TemplateSegment, TemplateVariable};

/// Number of characters in a line of PEM (RFC 7468 section 2).
const PEM_LINE_LENGTH: usize = 64;

/// The error for a path whose captures would form a dot segment, and so leave the place that a route gives them.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a capture leads to another folder")]
pub struct CaptureError;

/// Appends the text of a route's template for this request to `out`. Appends nothing if the connection is not HTTP.
pub fn render<F: RequestFacts + ?Sized>(template: &Template, facts: &F, route: &RouteName, out: &mut Vec<u8>) {
    let Some(head) = facts.head() else { return };
    for piece in template.pieces() {
        render_piece(piece, facts, head, route, out);
    }
}

/// Appends the text like [`render`], without the address of the client and the id of the request. With these, no two
/// clients could share a stored response.
pub fn render_for_cache<F: RequestFacts + ?Sized>(
    template: &Template,
    facts: &F,
    route: &RouteName,
    out: &mut Vec<u8>,
) {
    use TemplateVariable::{Client, RequestId};

    let Some(head) = facts.head() else { return };
    for piece in template.pieces() {
        if !matches!(piece, TemplateSegment::Variable(Client | RequestId)) {
            render_piece(piece, facts, head, route, out);
        }
        // No value of a header has this byte, so the end of one cannot pass for the beginning of the next.
        out.push(0);
    }
}

/// Returns true if a template has a placeholder for something that this request lacks: a header or a certificate.
pub fn lacks_value<F: RequestFacts + ?Sized>(template: &Template, facts: &F) -> bool {
    template.pieces().iter().any(|piece| match piece {
        TemplateSegment::Header(name) => facts.field_value(name.as_str()).is_none_or(<[u8]>::is_empty),
        TemplateSegment::Variable(TemplateVariable::ClientCertificate | TemplateVariable::ClientCertificatePem) => {
            facts.client_certificate().is_none()
        }
        _ => false,
    })
}

/// Returns the URL to which a route redirects a request. Captures become a part of its path or query, never of its host.
pub fn render_url<F: RequestFacts + ?Sized>(to: &Template, facts: &F, route: &Route) -> Result<Vec<u8>, CaptureError> {
    let mut url = Vec::with_capacity(128);
    let Some(head) = facts.head() else { return Ok(url) };
    let regex = to.last_group().and(route.when.path_regex.as_ref());
    let captures = regex.and_then(|regex| regex.captures(head.path));

    for piece in to.pieces() {
        match (piece, &captures) {
            (TemplateSegment::Capture(group), Some(captures)) => append_capture(captures.text(*group), &mut url),
            _ => render_piece(piece, facts, head, &route.name, &mut url),
        }
    }

    if captures.is_some() {
        confine_path(&mut url)?;
    }

    // A path of the client such as `//other.example` must not become the host of the URL.
    let names_host = matches!(to.pieces().first(), Some(TemplateSegment::Text(text)) if text.starts_with("//"));
    if url.starts_with(b"/") && !names_host {
        let slashes = url.iter().take_while(|byte| matches!(byte, b'/' | b'\\')).count();
        url.drain(1..slashes);
    }
    Ok(url)
}

/// Returns the encoded path that a rewrite makes of the captures of its expression.
pub fn render_path(rewrite: &RegexRewrite, captures: &PathCaptures<'_>) -> Result<Vec<u8>, CaptureError> {
    let mut path = Vec::with_capacity(128);
    for piece in rewrite.to.pieces() {
        match piece {
            TemplateSegment::Text(text) => path.extend_from_slice(text.as_bytes()),
            TemplateSegment::Capture(group) => append_capture(captures.text(*group), &mut path),
            TemplateSegment::Variable(_) | TemplateSegment::Header(_) => {}
        }
    }

    confine_path(&mut path)?;
    Ok(path)
}

/// Returns the position after the scheme and the host of a URL, which is 0 if it has none.
fn path_start(url: &[u8]) -> usize {
    let is_delimiter = |byte: &u8| matches!(byte, b'/' | b'?' | b'#');
    let first = url.iter().position(is_delimiter).unwrap_or(url.len());
    if !url[..first].ends_with(b":") || !url[first..].starts_with(b"//") {
        return 0;
    }

    let host_start = first + 2;
    let host_length = url[host_start..].iter().position(is_delimiter);
    host_length.map_or(url.len(), |length| host_start + length)
}

/// Appends a part of a decoded path to a URL.
fn append_capture(text: &[u8], url: &mut Vec<u8>) {
    if url.contains(&b'?') {
        encode_component(text, url);
        return;
    }

    // Directly after a host, `.evil.example` would change that host.
    if path_start(url) == url.len() {
        url.push(b'/');
    }
    if url.ends_with(b"/") && text.starts_with(b"/") {
        url.pop();
    }
    path::encode(text, url);
}

/// Removes the second slash of a path that begins with two, after which clients and nodes would read a host.
fn confine_path(url: &mut Vec<u8>) -> Result<(), CaptureError> {
    let start = path_start(url);
    while url[start..].starts_with(b"//") {
        url.remove(start);
    }

    if path::has_dot_segments(path::without_query(&url[start..])) {
        return Err(CaptureError);
    }
    Ok(())
}

fn render_piece<F: RequestFacts + ?Sized>(
    piece: &TemplateSegment,
    facts: &F,
    head: RequestTarget<'_>,
    route: &RouteName,
    out: &mut Vec<u8>,
) {
    match piece {
        TemplateSegment::Text(text) => out.extend_from_slice(text.as_bytes()),
        TemplateSegment::Header(name) => out.extend_from_slice(facts.field_value(name.as_str()).unwrap_or_default()),
        TemplateSegment::Variable(variable) => render_variable(*variable, facts, head, route, out),
        TemplateSegment::Capture(_) => {}
    }
}

fn render_variable<F: RequestFacts + ?Sized>(
    variable: TemplateVariable,
    facts: &F,
    head: RequestTarget<'_>,
    route: &RouteName,
    out: &mut Vec<u8>,
) {
    // A request for the whole server (`OPTIONS *`, RFC 9112 section 3.2.4) has no path.
    let target: &[u8] = if head.target == b"*" { b"" } else { head.target };
    let (path, query) = target.split_at(path::without_query(target).len());
    let scheme = facts.scheme().as_str().as_bytes();

    match variable {
        TemplateVariable::Host => out.extend_from_slice(head.host()),
        TemplateVariable::Authority => out.extend_from_slice(head.authority),
        TemplateVariable::Path => out.extend_from_slice(path),
        TemplateVariable::Query => out.extend_from_slice(query),
        TemplateVariable::Target => out.extend_from_slice(target),
        TemplateVariable::Scheme => out.extend_from_slice(scheme),
        TemplateVariable::Listener => out.extend_from_slice(facts.listener().as_str().as_bytes()),
        TemplateVariable::Route => out.extend_from_slice(route.as_str().as_bytes()),
        TemplateVariable::Client => append_formatted(format_args!("{}", facts.client()), out),
        TemplateVariable::Port => append_formatted(format_args!("{}", facts.port()), out),
        TemplateVariable::RequestId => append_formatted(format_args!("{:032x}", facts.request_id()), out),
        TemplateVariable::Url => encode_component(&[scheme, b"://", head.authority, target].concat(), out),
        TemplateVariable::ClientCertificate => {
            if let Some(certificate) = facts.client_certificate() {
                out.extend_from_slice(STANDARD.encode(certificate).as_bytes());
            }
        }
        TemplateVariable::ClientCertificatePem => {
            if let Some(certificate) = facts.client_certificate() {
                encode_component(&to_pem(certificate), out);
            }
        }
    }
}

fn append_formatted(text: std::fmt::Arguments<'_>, out: &mut Vec<u8>) {
    let written = out.write_fmt(text);
    debug_assert!(written.is_ok(), "a Vec takes everything");
}

/// Appends a text with all but the unreserved characters percent-encoded (RFC 3986 section 2.3).
fn encode_component(text: &[u8], out: &mut Vec<u8>) {
    for &byte in text {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(byte);
        } else {
            append_formatted(format_args!("%{byte:02X}"), out);
        }
    }
}

fn to_pem(certificate: &[u8]) -> Vec<u8> {
    let mut pem = b"-----BEGIN CERTIFICATE-----\n".to_vec();
    for line in STANDARD.encode(certificate).as_bytes().chunks(PEM_LINE_LENGTH) {
        pem.extend_from_slice(line);
        pem.push(b'\n');
    }
    pem.extend_from_slice(b"-----END CERTIFICATE-----\n");
    pem
}
