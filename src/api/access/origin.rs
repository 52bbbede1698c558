//! Rejects requests that a browser sends on behalf of pages of other sites.
//!
//! Without users, the API trusts every client on its own machine. But a page in a browser on that machine can also
//! reach it, under a host name of the page's own that resolves to 127.0.0.1 (DNS rebinding); this name is in `Host`. A
//! page of another site needs no such name for a simple write, but the browser sends the site of the page in `Origin`.
//! If there are users, a browser may have stored a password, and adds it to requests of other sites' pages. So only
//! pages with the scheme, host and port of the API itself are allowed. For requests that change something, browsers
//! also say in `Sec-Fetch-Site` whether the page has the same origin, and this must agree.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;

use super::Authenticator;
use crate::api::operation::error::ApiError;

/// Header in which a browser names the relation between the page that sends a request and the server (Fetch Metadata).
const SEC_FETCH_SITE: &str = "sec-fetch-site";

/// Rejects requests from pages of other sites.
pub(crate) async fn reject_cross_site_requests(
    State(gate): State<Authenticator>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let host = host_header(request.headers()).ok_or_else(|| ApiError::foreign_host(None))?;
    if gate.needs_no_login() {
        let target = request.uri().authority().map(Authority::as_str);
        for named in [Some(host), target].into_iter().flatten() {
            if !is_loopback_host(named) {
                return Err(ApiError::foreign_host(Some(named)));
            }
        }
    }

    check_origin(&request, gate.has_tls())?;
    Ok(next.run(request).await)
}

/// Returns an error if a page of another origin has sent the request.
pub(crate) fn check_origin(request: &Request, has_tls: bool) -> Result<(), ApiError> {
    let host = host_header(request.headers()).ok_or_else(|| ApiError::foreign_host(None))?;
    let fetch_site = request.headers().get(SEC_FETCH_SITE).map(HeaderValue::as_bytes);

    if let Some(origin) = request.headers().get(header::ORIGIN) {
        let origin = origin.to_str().unwrap_or("?");
        if !is_same_origin(origin, host, has_tls, fetch_site) {
            return Err(ApiError::foreign_origin(origin));
        }
    }

    if !request.method().is_safe()
        && let Some(fetch_site) = fetch_site
        // A user who enters an address starts a request that belongs to no page: `none`.
        && !matches!(fetch_site, b"same-origin" | b"none")
    {
        return Err(ApiError::foreign_origin("another origin"));
    }
    Ok(())
}

/// Returns true if a page of this origin is one of the API at `host`. `fetch_site`: the value of `Sec-Fetch-Site`.
///
/// Another port of this machine is another site, too: a listener there serves pages of upstream nodes. The default port
/// is neither in `Origin` nor in `Host`, so the scheme must be compared as well.
fn is_same_origin(origin: &str, host: &str, has_tls: bool, fetch_site: Option<&[u8]>) -> bool {
    let Some((scheme, page)) = origin.split_once("://") else {
        return false;
    };
    // A proxy in front of the API may accept TLS for it. Then the browser compares the schemes, as it sees both.
    let is_own_scheme = match scheme {
        "https" => has_tls || fetch_site == Some(b"same-origin"),
        "http" => !has_tls,
        _ => false,
    };
    is_own_scheme && page.eq_ignore_ascii_case(host)
}

/// Returns the `Host` header; `None` if it is missing or repeated.
fn host_header(fields: &HeaderMap) -> Option<&str> {
    let mut hosts = fields.get_all(header::HOST).iter();
    match (hosts.next(), hosts.next()) {
        (Some(host), None) => host.to_str().ok(),
        _ => None,
    }
}

fn is_loopback_host(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else {
        return false;
    };
    if authority.as_str().contains('@') {
        return false;
    }

    let name = authority.host();
    // `localhost:80.evil.example` is parsed as well, with `localhost` as its host.
    if !authority.as_str().strip_prefix(name).is_some_and(is_empty_or_port) {
        return false;
    }

    let ip = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'))
        .unwrap_or(name)
        .parse::<IpAddr>();
    match ip {
        Ok(ip) => ip.to_canonical().is_loopback(),
        Err(_) => name.strip_suffix('.').unwrap_or(name).eq_ignore_ascii_case("localhost"),
    }
}

/// Returns true if `rest`, the text after the host name in a `Host` header, is empty or a port: a colon and digits (RFC
/// 3986 section 3.2.3).
fn is_empty_or_port(rest: &str) -> bool {
    rest.is_empty()
        || rest
            .strip_prefix(':')
            .is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_with_the_scheme_host_and_port_of_the_api_are_its_own() {
        for (origin, has_tls, relation, expected) in [
            ("http://lb.example", false, None, true),
            ("https://lb.example", true, None, true),
            ("http://LB.example", false, Some("same-origin"), true),
            ("http://lb.example", true, None, false),
            ("http://lb.example", true, Some("same-origin"), false),
            ("https://lb.example", false, None, false),
            ("https://lb.example", false, Some("same-site"), false),
            // A proxy accepts TLS for the API.
            ("https://lb.example", false, Some("same-origin"), true),
            ("https://lb.example:8443", true, Some("same-origin"), false),
            ("ftp://lb.example", false, None, false),
            ("null", false, None, false),
        ] {
            let found = is_same_origin(origin, "lb.example", has_tls, relation.map(str::as_bytes));
            assert_eq!(found, expected, "{origin} {has_tls} {relation:?}");
        }
    }

    #[test]
    fn only_localhost_and_loopback_addresses_are_loopback_hosts() {
        for host in [
            "localhost",
            "LocalHost:8080",
            "localhost.",
            "127.0.0.1",
            "127.0.0.1:8080",
            "127.9.9.9",
            "[::1]",
            "[::1]:8080",
        ] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:8080",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "10.0.0.1",
            "a@localhost",
            "[2001:db8::1]",
            "localhost:8080.evil.example",
            "127.0.0.1:evil.example",
            "127.0.0.1:80a",
            "127.0.0.1:+80",
            "[::1].evil.example",
            "[::1]:8080.evil.example",
        ] {
            assert!(!is_loopback_host(host), "{host}");
        }
    }
}
