//! Builds the head of an authorization request. Its fields describe the request of the client as nginx and Traefik do,
//! so that the usual authorization servers understand them.

use std::net::IpAddr;

use evenkeel_core::model::Scheme;
use evenkeel_core::route::rewrites::resolve_dot_segments;

use crate::http::fields::{Fields, KnownField, eq_ignore_case_and_separator};
use crate::http::message::{Length, Method, RequestHead};

/// Request fields that are not copied to the authorization request. They apply to the requested resource, to the
/// request body, to the encoding of the response or to the handshake of a WebSocket.
const RESOURCE_FIELDS: [&[u8]; 12] = [
    b"accept-encoding",
    b"if-match",
    b"if-modified-since",
    b"if-none-match",
    b"if-range",
    b"if-unmodified-since",
    b"range",
    b"trailer",
    b"content-encoding",
    b"sec-websocket-extensions",
    b"sec-websocket-key",
    b"sec-websocket-version",
];

const ORIGINAL_METHOD: &[u8] = b"X-Original-Method";
const ORIGINAL_URI: &[u8] = b"X-Original-URI";
const ORIGINAL_URL: &[u8] = b"X-Original-URL";
const FORWARDED_METHOD: &[u8] = b"X-Forwarded-Method";
const FORWARDED_URI: &[u8] = b"X-Forwarded-Uri";
/// Fields that describe the request of the client. Only this peer sets them: even a trusted proxy may have passed on
/// what the client sent in them.
const SET_HERE: [&[u8]; 5] = [
    ORIGINAL_METHOD,
    ORIGINAL_URI,
    ORIGINAL_URL,
    FORWARDED_METHOD,
    FORWARDED_URI,
];

/// Builds the head of `GET <auth_path>`, which asks the authorization server whether the client may request `target`.
/// The fields of the head describe the client's `request`.
pub(super) fn build_request_head(
    request: &RequestHead,
    target: &[u8],
    auth_path: &str,
    client: IpAddr,
    scheme: Scheme,
) -> RequestHead {
    let mut fields = copy_client_fields(request);

    let method = request.method.as_bytes();
    let target = resolve_dot_segments(target);
    fields.push_own(ORIGINAL_METHOD, method);
    fields.push_own(ORIGINAL_URI, &target);
    fields.push_own(FORWARDED_METHOD, method);
    fields.push_own(FORWARDED_URI, &target);
    fields.push_own(b"X-Real-IP", client.to_canonical().to_string().as_bytes());
    if !request.authority.is_empty() {
        // The target `*` stands for the whole server, whose URL has no path.
        let path_and_query: &[u8] = if target.starts_with(b"/") { &target } else { &[] };
        let scheme = scheme.as_str().as_bytes();
        let url = [scheme, b"://", &request.authority[..], path_and_query].concat();
        fields.push_own(ORIGINAL_URL, &url);
    }

    RequestHead {
        method: Method::Get,
        target: auth_path.as_bytes().to_vec(),
        authority: request.authority.clone(),
        fields,
        length: Length::None,
        client_version: request.client_version,
        persistent: true,
        ..RequestHead::default()
    }
}

/// Returns the fields of a request that the authorization server gets too.
fn copy_client_fields(request: &RequestHead) -> Fields {
    let mut fields = Fields::default();
    for field in request.fields.iter() {
        // Authelia takes a password in this field, so that `Authorization` stays free for the application.
        if field.known == KnownField::ProxyAuthorization {
            fields.push_own(field.name, field.value);
            continue;
        }

        let has_name = |name: &[u8]| eq_ignore_case_and_separator(field.name, name);
        let is_copied = match field.known {
            KnownField::ContentLength | KnownField::Expect | KnownField::Te | KnownField::Upgrade => false,
            // Even a trusted proxy may pass on what the client wrote here. The server gets the host and the client
            // address that the routes have matched instead.
            KnownField::XForwardedHost | KnownField::XRealIp => false,
            KnownField::Other | KnownField::XForwarded => !RESOURCE_FIELDS.into_iter().chain(SET_HERE).any(has_name),
            _ => true,
        };
        if is_copied && !field.dropped {
            fields.push(field.name, field.value);
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::http::forward::{write_client_fields, write_forwarded_fields};
    use crate::http::head_writer::HeadWriter;
    use crate::http::message::HttpVersion;
    use crate::http::origin::RequestOrigin;

    /// Returns the fields that describe a POST request from this sender to an authorization server, sorted. The request
    /// contains forged ones.
    fn describe_request(sender: &str, target: &str) -> Vec<String> {
        let proxies = ["10.0.0.0/8".parse().unwrap()];
        let origin = RequestOrigin::new(SocketAddr::new(sender.parse().unwrap(), 5_000), false, &proxies);
        let mut request = RequestHead {
            method: Method::Post,
            target: target.as_bytes().to_vec(),
            authority: b"shop.example".to_vec(),
            ..RequestHead::default()
        };
        for name in SET_HERE
            .into_iter()
            .chain([&b"X-Forwarded-Host"[..], b"X_Forwarded_Uri", b"x_original_url"])
        {
            request.fields.push(name, b"/forged");
        }
        request.fields.push(b"X-Forwarded-Proto", b"https");
        request.fields.push(b"X-Real-IP", b"forged");
        let (client, scheme) = origin.find_client(&request.fields, &proxies);
        let head = build_request_head(&request, &request.target, "/verify", client, scheme);
        let mut out = Vec::new();
        let mut writer = HeadWriter::new(HttpVersion::Http1, &mut out);
        write_client_fields(&head, origin, None, &mut writer);
        write_forwarded_fields(&head, origin, sender, &proxies, None, &mut writer);
        let written = String::from_utf8(out).unwrap();
        assert_eq!(
            (head.method, &*head.target, &*head.authority),
            (Method::Get, &b"/verify"[..], &b"shop.example"[..])
        );
        let mut fields: Vec<String> = written
            .lines()
            .filter(|line| line.starts_with(['X', 'x']))
            .map(str::to_owned)
            .collect();
        fields.sort_unstable();
        fields
    }

    #[test]
    fn an_authorization_server_gets_no_forged_description_of_a_request() {
        for (sender, scheme) in [("203.0.113.1", "http"), ("10.0.0.1", "https")] {
            let expected = [
                format!("X-Forwarded-For: {sender}"),
                "X-Forwarded-Host: shop.example".to_owned(),
                "X-Forwarded-Method: POST".to_owned(),
                format!("X-Forwarded-Proto: {scheme}"),
                "X-Forwarded-Uri: /b?c=d".to_owned(),
                "X-Original-Method: POST".to_owned(),
                "X-Original-URI: /b?c=d".to_owned(),
                format!("X-Original-URL: {scheme}://shop.example/b?c=d"),
                format!("X-Real-IP: {sender}"),
            ];
            assert_eq!(describe_request(sender, "/a/../b?c=d"), expected);
        }
    }

    #[test]
    fn the_url_of_a_request_for_the_whole_server_has_no_path() {
        let fields = describe_request("203.0.113.1", "*");
        assert!(
            fields.contains(&"X-Original-URL: http://shop.example".to_owned()),
            "{fields:?}"
        );
    }
}
