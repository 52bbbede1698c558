//! Gets a document from a URL.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HOST, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode};
use tokio_rustls::TlsConnector;

use super::url::SecretUrl;
use super::{BoxError, BoxedStream, connect, send_request};
use crate::model::{Transport, sanitize_line};
use crate::sys::NameResolver;
use crate::tls::{InnerProtocol, NodeTls};

/// Returns the body of a response with status 200. Has no time limit of its own. The error does not contain the path.
pub async fn download(url: &SecretUrl, tls: &NodeTls, bytes_max: usize) -> Result<Bytes, String> {
    match request_url(url, tls, (Request::builder(), Bytes::new()), bytes_max).await? {
        (StatusCode::OK, body) => Ok(body),
        (status, _) => Err(format!("the server responded with {status}")),
    }
}

/// Sends a request with this head and body to a URL, and returns the status and the body of the response. Has no time
/// limit of its own. The error does not contain the path.
pub async fn request_url(
    url: &SecretUrl,
    tls: &NodeTls,
    request: (Builder, Bytes),
    bytes_max: usize,
) -> Result<(StatusCode, Bytes), String> {
    try_request_url(url, tls, request, bytes_max).await.map_err(|error| sanitize_line(&error.to_string()))
}

async fn try_request_url(
    SecretUrl { address, path }: &SecretUrl,
    tls: &NodeTls,
    (head, body): (Builder, Bytes),
    bytes_max: usize,
) -> Result<(StatusCode, Bytes), BoxError> {
    let transport = if address.tls { Transport::Tls } else { Transport::Plain };
    let tls = tls.of(&transport, InnerProtocol::Http, &address.host)?;
    let stream = connect(&address.host, address.port, &NameResolver::from_system_files()).await?;
    let stream: BoxedStream = match tls {
        None => Box::new(stream),
        Some((config, name)) => Box::new(TlsConnector::from(config).connect(name, stream).await?),
    };
    let head = head.uri(&**path).header(HOST, address.authority()).header(USER_AGENT, super::USER_AGENT);
    let response = send_request(stream, head.body(Full::new(body))?).await?;
    Ok((response.status(), response.into_body().read_to_end(bytes_max).await?))
}
