//! Gets a document from a URL.

use std::net::IpAddr;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HOST, LOCATION, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use tokio_rustls::TlsConnector;

use super::url::{SecretUrl, complete_url};
use super::{BoxError, BoxedStream, ResponseBody, connect_to_any, resolve, send_request};
use crate::model::{AddressKind, NodeAddress, TlsName, Transport, sanitize_line};
use crate::sys::NameResolver;
use crate::tls::{InnerProtocol, NodeTls};

const REDIRECTS_MAX: usize = 5;

/// The TLS configurations of a peer, and the profile for URLs with `https://`; `None`: the system's trust roots.
type Trust<'a> = (&'a NodeTls, Option<&'a TlsName>);

/// Returns the body of a response with status 200, and follows redirects. Has no time limit of its own. The error does
/// not contain the path.
pub async fn download(url: &SecretUrl, tls: Trust<'_>, bytes_max: usize) -> Result<Bytes, String> {
    try_download(url, tls, bytes_max)
        .await
        .map_err(|error| sanitize_line(&error.to_string()))
}

/// Follows redirects from the `original` URL, and returns the body of the first response with status 200.
async fn try_download(original: &SecretUrl, tls: Trust<'_>, bytes_max: usize) -> Result<Bytes, BoxError> {
    let mut url = original.clone();
    let mut previous_address = original.address.clone();

    for _ in 0..=REDIRECTS_MAX {
        let ips = resolve(&url.address.host, &NameResolver::from_system_files()).await?;
        check_redirect(&original.address, &previous_address, &url.address, &ips)?;
        let response = send(&url, ips, tls, Request::builder(), Bytes::new()).await?;
        let location = match (response.status(), response.headers().get(LOCATION)) {
            (StatusCode::OK, _) => return response.into_body().read_to_end(bytes_max).await,
            (status, Some(location)) if status.is_redirection() => location.to_str()?,
            (status, _) => return Err(format!("the server responded with {status}").into()),
        };

        let without_fragment = location.split('#').next().unwrap_or_default();
        let next = complete_url(&url.path, url.address.tls, without_fragment);
        previous_address = url.address.clone();
        if next.starts_with('/') {
            url.path = next.into();
        } else {
            url = next
                .parse()
                .map_err(|error| format!("cannot follow a redirect: {error}"))?;
        }
    }
    Err(format!("there are more than {REDIRECTS_MAX} redirects").into())
}

/// Checks that a download that began at the server `first` may go on from `before` to a server with these addresses.
fn check_redirect(first: &NodeAddress, before: &NodeAddress, to: &NodeAddress, ips: &[IpAddr]) -> Result<(), String> {
    if before.tls && !to.tls {
        return Err("a redirect leads from HTTPS to HTTP".to_owned());
    }

    let mut kinds = ips.iter().map(|ip| AddressKind::from_ip(*ip));
    match kinds.find(|kind| !matches!(kind, AddressKind::Public | AddressKind::Private)) {
        Some(kind) if to != first => Err(format!("a redirect leads to {kind}")),
        _ => Ok(()),
    }
}

/// Sends a request with this head and body to a URL, and returns the status and the body of the response. Has no time
/// limit of its own. The error does not contain the path.
pub async fn request_url(
    url: &SecretUrl,
    tls: Trust<'_>,
    head: Builder,
    body: Bytes,
    bytes_max: usize,
) -> Result<(StatusCode, Bytes), String> {
    let exchange = async {
        let ips = resolve(&url.address.host, &NameResolver::from_system_files()).await?;
        let response = send(url, ips, tls, head, body).await?;
        Ok((response.status(), response.into_body().read_to_end(bytes_max).await?))
    };
    exchange
        .await
        .map_err(|error: BoxError| sanitize_line(&error.to_string()))
}

/// Sends a request for a URL to one of the addresses of its host.
async fn send(
    SecretUrl { address, path }: &SecretUrl,
    ips: Vec<IpAddr>,
    (tls, profile): Trust<'_>,
    head: Builder,
    body: Bytes,
) -> Result<Response<ResponseBody>, BoxError> {
    let tls_transport = profile.cloned().map_or(Transport::Tls, Transport::Profile);
    let transport = if address.tls { &tls_transport } else { &Transport::Plain };
    let tls_client = tls.of(transport, InnerProtocol::Http, &address.host)?;

    let stream = connect_to_any(ips, address.port).await?;
    let stream: BoxedStream = match tls_client {
        None => Box::new(stream),
        Some((config, server_name)) => Box::new(TlsConnector::from(config).connect(server_name, stream).await?),
    };

    let head = head
        .uri(&**path)
        .header(HOST, address.authority())
        .header(USER_AGENT, super::USER_AGENT);
    Ok(send_request(stream, head.body(Full::new(body))?).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_https_and_stays_away_from_this_machine_and_its_link() {
        let server = |url: &str| url.parse::<SecretUrl>().unwrap().address;
        for (before, to, ips, expected) in [
            ("http://a.test", "https://b.test", "203.0.113.1 10.0.0.1", None),
            ("http://a.test", "http://a.test", "127.0.0.1", None),
            (
                "https://b.test",
                "http://a.test",
                "203.0.113.1",
                Some("from HTTPS to HTTP"),
            ),
            (
                "http://a.test",
                "http://a.test:81",
                "127.0.0.1",
                Some("to a loopback address"),
            ),
            (
                "http://a.test",
                "http://b.test",
                "203.0.113.1 ::ffff:127.0.0.2",
                Some("to a loopback address"),
            ),
            (
                "http://a.test",
                "http://b.test",
                "169.254.7.7",
                Some("to a link-local address"),
            ),
            (
                "http://a.test",
                "http://b.test",
                "fe80::7",
                Some("to a link-local address"),
            ),
            (
                "http://a.test",
                "http://b.test",
                "0.0.0.0",
                Some("to the unspecified address"),
            ),
        ] {
            let ips: Vec<IpAddr> = ips.split(' ').map(|ip| ip.parse().unwrap()).collect();
            let result = check_redirect(&server("http://a.test"), &server(before), &server(to), &ips);
            assert_eq!(
                result.err(),
                expected.map(|why| format!("a redirect leads {why}")),
                "{to} {ips:?}"
            );
        }
    }
}
