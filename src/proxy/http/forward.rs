//! Converts the heads of messages on their way between client and node: removes, adds and changes fields.

use evenkeel_core::model::{Cidr, HostHeaderSource, Scheme, Transport};
use evenkeel_core::view::PickedNode;

use super::body::Encoder;
use super::client_connection::ConnectionContext;
use super::fields::{Field, KnownField};
use super::head_writer::HeadWriter;
use super::message::{HttpVersion, Length, RequestHead, ResponseHead};
use super::origin::RequestOrigin;
use super::routing::FieldEdits;
use crate::sticky::CookieKeysCell;

/// Number of times that a request may come back to the peers that it has passed. After that, it is in a loop.
const RETURNS_MAX: usize = 2;

/// Returns true if a request is in a loop of proxies: `Via` shows that it has passed peers with these keys too often.
pub(crate) fn is_in_loop(head: &RequestHead, keys: &CookieKeysCell) -> bool {
    let passed = |via| memchr::memmem::find_iter(via, &keys.load().pseudonym).count();
    head.fields.values(KnownField::Via).map(passed).sum::<usize>() > RETURNS_MAX
}

/// Writes the head of a request for the picked node.
pub(crate) fn write_head_for_node(
    context: &ConnectionContext<'_>,
    head: &RequestHead,
    picked: &PickedNode,
    target: &[u8],
    edits: Option<&FieldEdits<'_>>,
    mut out: HeadWriter<'_>,
) {
    let pool = picked.pool().settings();
    let node = picked.node().settings();

    let sends_client_host = pool.host_sent == HostHeaderSource::Client && !head.authority.is_empty();
    let node_host = if sends_client_host {
        None
    } else {
        Some(node.address.authority())
    };
    let host = node_host.as_ref().map_or(&*head.authority, String::as_bytes);
    let scheme = if out.receiver_version().is_http2() && pool.transport(node) != Transport::Plain {
        Scheme::Https
    } else {
        Scheme::Http
    };
    out.request_line(head.method.as_bytes(), scheme, host, target);

    write_client_fields(head, context.origin, edits, &mut out);
    write_upgrade_fields(head, &mut out);
    write_forwarded_fields(
        head,
        context.origin,
        &context.sender,
        &context.listener.settings().trusted_proxies,
        edits,
        &mut out,
    );

    if context.settings.via {
        let version = match head.client_version {
            HttpVersion::Http1 if head.is_http10 => b"1.0 ",
            HttpVersion::Http1 => b"1.1 ",
            HttpVersion::Http2 => b"2.0 ",
        };
        out.field_with(b"Via", |out| {
            out.extend_from_slice(version);
            out.extend_from_slice(context.worker.shared.cookie_keys.load().pseudonym.as_bytes());
        });
    }
    out.end();
}

/// Writes the fields of the client that the node gets, those that routes add, and those for the framing.
pub(super) fn write_client_fields(
    head: &RequestHead,
    origin: RequestOrigin,
    edits: Option<&FieldEdits<'_>>,
    out: &mut HeadWriter<'_>,
) {
    let mut has_content_length = false;
    for field in head.fields.iter() {
        has_content_length |= field.known == KnownField::ContentLength;

        if reaches_node(field, head, origin, edits) {
            out.forwarded_field(field, head.client_version);
        }
    }

    if let Some(edits) = edits {
        edits.write_added_fields(out);
    }
    if let Some(hops_left) = head.max_forwards {
        out.field(b"Max-Forwards", hops_left.saturating_sub(1).to_string().as_bytes());
    }

    write_framing_field(head, has_content_length, out);

    if accepts_trailers(head) {
        out.field(b"TE", b"trailers");
        out.connection_field(b"Connection", b"TE");
    }
}

/// Returns true if the node gets this field of a request as it is.
#[inline]
pub(super) fn reaches_node(
    field: Field<'_>,
    head: &RequestHead,
    origin: RequestOrigin,
    edits: Option<&FieldEdits<'_>>,
) -> bool {
    let passes = match field.known {
        KnownField::Host => false,
        KnownField::Expect => head.expects_continue,
        KnownField::ContentLength | KnownField::Via => true,
        KnownField::MaxForwards => head.max_forwards.is_none(),
        // The chain of a trusted sender is left to `write_forwarded_fields`, which adds the sender.
        KnownField::Forwarded | KnownField::XForwardedFor => false,
        // Not forwarded even for a trusted sender, which may have passed on a field that it does not know.
        KnownField::Disguised | KnownField::PathOverride => false,
        KnownField::XForwardedHost | KnownField::XForwardedProto | KnownField::XForwarded | KnownField::XRealIp => {
            origin.trusted
        }
        // A proxy that sets `X-User` may pass on its client's `X_User`, which some nodes would read in its place.
        KnownField::Other => !(origin.trusted && head.fields.has_original_of(field.name)),
        known => !known.is_hop_by_hop(),
    };
    passes && !field.dropped && !edits.is_some_and(|edits| edits.removes(field.name))
}

/// Writes the field that tells the node where the body ends, unless the client's `Content-Length` already does.
fn write_framing_field(head: &RequestHead, has_content_length: bool, out: &mut HeadWriter<'_>) {
    match head.length {
        Length::Chunked => out.connection_field(b"Transfer-Encoding", b"chunked"),
        _ if has_content_length => {}
        Length::Counted(length) => out.field(b"Content-Length", length.to_string().as_bytes()),
        // Some servers respond 411 without a length (RFC 9110 section 8.6).
        _ if matches!(head.method.as_bytes(), b"POST" | b"PUT" | b"PATCH") => out.field(b"Content-Length", b"0"),
        Length::None | Length::UntilClose => {}
    }
}

/// Returns true if the client accepts trailers. gRPC clients do, and gRPC servers require it. Trailers can only be
/// forwarded in chunks, which HTTP/1.0 does not have (RFC 9110 section 10.1.4).
fn accepts_trailers(head: &RequestHead) -> bool {
    !head.is_http10
        && !head.upgrade
        && super::fields::list_elements(head.fields.values(KnownField::Te))
            .any(|item| item.eq_ignore_ascii_case(b"trailers"))
}

fn write_upgrade_fields(head: &RequestHead, out: &mut HeadWriter<'_>) {
    if !head.upgrade {
        return;
    }
    out.connection_field(b"Connection", b"upgrade");
    for value in head.fields.values(KnownField::Upgrade) {
        out.connection_field(b"Upgrade", value);
    }
}

/// Writes the usual `X-Forwarded-*` fields and `Forwarded` (RFC 7239), with the same information. Information from a
/// sender that is not a trusted proxy is discarded. `sender` is its address as text.
pub(super) fn write_forwarded_fields(
    head: &RequestHead,
    origin: RequestOrigin,
    sender: &str,
    proxies: &[Cidr],
    edits: Option<&FieldEdits<'_>>,
    out: &mut HeadWriter<'_>,
) {
    // A route that sets a field also removes the received one.
    let is_set_by_route = |name: &[u8]| edits.is_some_and(|edits| edits.removes(name));
    let route_sets_client = is_set_by_route(b"x-forwarded-for");
    if !route_sets_client {
        out.field_with(b"X-Forwarded-For", |out| {
            write_trusted_chain(head, origin, KnownField::XForwardedFor, out);
            out.extend_from_slice(sender.as_bytes());
        });
    }

    let route_sets_scheme = is_set_by_route(b"x-forwarded-proto");
    let route_sets_host = is_set_by_route(b"x-forwarded-host");
    let has_trusted_field = |known| origin.trusted && head.fields.values(known).next().is_some();
    if !route_sets_scheme && !has_trusted_field(KnownField::XForwardedProto) {
        let (_, scheme) = origin.find_client(&head.fields, proxies);
        out.field(b"X-Forwarded-Proto", scheme.as_str().as_bytes());
    }
    if !route_sets_host && !has_trusted_field(KnownField::XForwardedHost) && !head.authority.is_empty() {
        out.field(b"X-Forwarded-Host", &head.authority);
    }
    // Programs that prefer `Forwarded` would not see what the route has set.
    if route_sets_client || route_sets_scheme || route_sets_host {
        return;
    }

    // If a trusted proxy describes the client only in `X-Forwarded-*`, `Forwarded` would contain the address of the
    // proxy and the scheme of its connection. Programs that prefer `Forwarded` would take these for the client's.
    if origin.trusted && uses_only_x_forwarded(head) {
        return;
    }

    out.field_with(b"Forwarded", |out| {
        write_trusted_chain(head, origin, KnownField::Forwarded, out);
        write_forwarded_element(head, origin, sender, out);
    });
}

/// Returns true if a request has `X-Forwarded-For` or `X-Forwarded-Proto`, but no `Forwarded`. Empty fields do not
/// count.
fn uses_only_x_forwarded(head: &RequestHead) -> bool {
    let has_value = |field| head.fields.values(field).any(|value| !value.is_empty());
    let has_x_forwarded = has_value(KnownField::XForwardedFor) || has_value(KnownField::XForwardedProto);
    has_x_forwarded && !has_value(KnownField::Forwarded)
}

/// Writes the values that a trusted sender has given to a field, each followed by a comma.
fn write_trusted_chain(head: &RequestHead, origin: RequestOrigin, field: KnownField, out: &mut Vec<u8>) {
    if !origin.trusted {
        return;
    }
    for value in head.fields.values(field).filter(|value| !value.is_empty()) {
        out.extend_from_slice(value);
        out.extend_from_slice(b", ");
    }
}

/// Writes the element of `Forwarded` that describes the connection of the sender.
fn write_forwarded_element(head: &RequestHead, origin: RequestOrigin, sender: &str, out: &mut Vec<u8>) {
    let (before, after): (&[u8], &[u8]) = if origin.client.is_ipv4() {
        (b"for=", b"")
    } else {
        (b"for=\"[", b"]\"")
    };
    out.extend_from_slice(before);
    out.extend_from_slice(sender.as_bytes());
    out.extend_from_slice(after);

    if !head.authority.is_empty() {
        // A value with a colon or bracket must be a quoted string. An authority contains no quotation mark or
        // backslash.
        out.extend_from_slice(b";host=\"");
        out.extend_from_slice(&head.authority);
        out.push(b'"');
    }

    out.extend_from_slice(b";proto=");
    out.extend_from_slice(origin.scheme().as_str().as_bytes());
}

/// The encoding of a response body for the client, and the use of the connection after it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ResponsePlan {
    pub(crate) encoder: Encoder,
    pub(crate) persistent: bool,
}

impl ResponsePlan {
    /// Creates the plan for forwarding a response. `may_persist` is true if client and peer both want to keep the
    /// connection open.
    pub(crate) fn new(request: &RequestHead, response: &ResponseHead, may_persist: bool) -> Self {
        match Encoder::new(response.length, request.client_version) {
            // HTTP/1.0 has no chunks: the body ends when the connection closes.
            Encoder::Chunked if request.is_http10 => Self {
                encoder: Encoder::Plain,
                persistent: false,
            },
            encoder => Self {
                encoder,
                persistent: may_persist,
            },
        }
    }
}

/// Writes the head of a final response for the client. `date` is used if the node sent no `Date`.
pub(crate) fn write_response_head(
    request: &RequestHead,
    response: &ResponseHead,
    plan: ResponsePlan,
    date: &str,
    edits: Option<&FieldEdits<'_>>,
    out: &mut Vec<u8>,
) {
    let mut out = HeadWriter::new(request.client_version, out);
    out.status_line(response.status, &response.reason);

    // A 426 response names the required protocol in `Upgrade` (RFC 9110 section 15.5.22).
    let requires_upgrade = response.status == 426;
    write_node_fields(response, requires_upgrade, edits, &mut out);
    if response.fields.values(KnownField::Date).next().is_none() {
        out.field(b"Date", date.as_bytes());
    }

    if plan.encoder == Encoder::Chunked {
        out.connection_field(b"Transfer-Encoding", b"chunked");
    }
    if !plan.persistent {
        out.connection_field(b"Connection", b"close");
    } else if requires_upgrade {
        out.connection_field(b"Connection", b"upgrade");
    } else if request.is_http10 {
        out.connection_field(b"Connection", b"keep-alive");
    }
    out.end();
}

/// Writes the head of an interim response (RFC 9110 section 15.2) for the client.
pub(crate) fn write_interim_head(request: &RequestHead, response: &ResponseHead, out: &mut Vec<u8>) {
    let mut out = HeadWriter::new(request.client_version, out);
    out.status_line(response.status, &response.reason);
    write_node_fields(response, false, None, &mut out);
    out.end();
}

/// Writes 100 (Continue) of this peer itself for a client that waits for it. No node is asked for one afterwards.
pub(super) fn write_continue(request: &mut RequestHead, out: &mut Vec<u8>) {
    request.expects_continue = false;
    let mut out = HeadWriter::new(request.client_version, out);
    out.status_line(100, b"Continue");
    out.end();
}

/// Writes the head of the response that changes the protocol: 101, or 200 in HTTP/2 (RFC 8441 section 5).
pub(crate) fn write_upgrade_head(
    request: &RequestHead,
    response: &ResponseHead,
    edits: Option<&FieldEdits<'_>>,
    out: &mut Vec<u8>,
) {
    let status = match request.client_version {
        HttpVersion::Http1 => response.status,
        HttpVersion::Http2 => 200,
    };

    let mut out = HeadWriter::new(request.client_version, out);
    out.status_line(status, &response.reason);
    write_node_fields(response, true, edits, &mut out);
    out.connection_field(b"Connection", b"upgrade");
    out.end();
}

/// Writes the fields of a response that the client gets, and those that routes add.
fn write_node_fields(
    response: &ResponseHead,
    with_upgrade: bool,
    edits: Option<&FieldEdits<'_>>,
    out: &mut HeadWriter<'_>,
) {
    for field in response.fields.iter() {
        let passes = match field.known {
            KnownField::ContentLength => response.declared_length.is_some() && !field.dropped,
            KnownField::Upgrade => with_upgrade && !out.receiver_version().is_http2(),
            known => !known.is_hop_by_hop() && !field.dropped,
        };
        if passes && !edits.is_some_and(|edits| edits.removes(field.name)) {
            out.forwarded_field(field, response.node_version);
        }
    }
    if let Some(edits) = edits {
        edits.write_added_fields(out);
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use evenkeel_core::keys::KeyRing;

    use super::*;
    use crate::sticky::CookieKeys;

    #[test]
    fn a_request_is_in_a_loop_when_it_comes_back_for_the_third_time() {
        let keys = CookieKeys::from_key_ring(&KeyRing::of_loopback(&"shop".parse().unwrap()));
        let own = keys.pseudonym.clone();
        let keys = CookieKeysCell::from(keys);
        for (vias, expected) in [
            (&[][..], false),
            (&["1.1 OWN, 1.0 nginx, 1.1 OWN"], false),
            (&["1.1 OWN", "2.0 OWN (x), 1.1 OWN"], true),
            (&["1.1 evenkeel-b, 1.1 evenkeel-b, 1.1 evenkeel-b, 1.1 OWN"], false),
        ] {
            let mut head = RequestHead::default();
            vias.iter()
                .for_each(|via| head.fields.push(b"Via", via.replace("OWN", &own).as_bytes()));
            assert_eq!(is_in_loop(&head, &keys), expected, "{vias:?}");
        }
    }

    #[test]
    fn forwarded_does_not_contradict_the_other_fields_of_a_trusted_proxy() {
        let proxies = ["10.0.0.0/8".parse().unwrap()];
        let (address, scheme) = (("X-Forwarded-For", "198.51.100.7"), ("X-Forwarded-Proto", "https"));
        let chain = ("Forwarded", "for=198.51.100.7;proto=https");
        for (sender, fields, forwarded) in [
            ("10.0.0.1", &[address, scheme][..], None),
            ("10.0.0.1", &[scheme], None),
            (
                "10.0.0.1",
                &[("X-Forwarded-For", "")],
                Some("for=10.0.0.1;host=\"a\";proto=http"),
            ),
            (
                "10.0.0.1",
                &[address, scheme, chain],
                Some("for=198.51.100.7;proto=https, for=10.0.0.1;host=\"a\";proto=http"),
            ),
            (
                "203.0.113.1",
                &[address, scheme],
                Some("for=203.0.113.1;host=\"a\";proto=http"),
            ),
        ] {
            let mut head = RequestHead {
                authority: b"a".to_vec(),
                ..RequestHead::default()
            };
            fields
                .iter()
                .for_each(|(name, value)| head.fields.push(name.as_bytes(), value.as_bytes()));
            let origin = RequestOrigin::new(SocketAddr::new(sender.parse().unwrap(), 5_000), false, &proxies);
            let mut out = Vec::new();
            write_forwarded_fields(
                &head,
                origin,
                sender,
                &proxies,
                None,
                &mut HeadWriter::new(HttpVersion::Http1, &mut out),
            );
            let written = String::from_utf8(out).unwrap();
            let line = written.lines().find_map(|line| line.strip_prefix("Forwarded: "));
            assert_eq!(line, forwarded, "{sender} {fields:?}");
        }
    }
}
