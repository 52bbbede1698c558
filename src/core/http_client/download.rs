//! Gets a document from a URL.

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::header::{HOST, USER_AGENT};
use tokio_rustls::TlsConnector;

use super::url::SecretUrl;
use super::{BoxError, BoxedStream, connect, send_request};
use crate::model::{Transport, sanitize_line};
use crate::sys::NameResolver;
use crate::tls::{InnerProtocol, NodeTls};

/// Returns the body of a response with status 200. Has no time limit of its own. The error does not contain the path.
pub async fn download(url: &SecretUrl, tls: &NodeTls, bytes_max: usize) -> Result<Bytes, String> {
    try_download(url, tls, bytes_max).await.map_err(|error| sanitize_line(&error.to_string()))
}

async fn try_download(
    SecretUrl { address, path }: &SecretUrl,
    tls: &NodeTls,
    bytes_max: usize,
) -> Result<Bytes, BoxError> {
    let transport = if address.tls { Transport::Tls } else { Transport::Plain };
    let tls = tls.of(&transport, InnerProtocol::Http, &address.host)?;
    let stream = connect(&address.host, address.port, &NameResolver::from_system_files()).await?;
    let stream: BoxedStream = match tls {
        None => Box::new(stream),
        Some((config, name)) => Box::new(TlsConnector::from(config).connect(name, stream).await?),
    };
    let request = Request::get(&**path).header(HOST, address.authority()).header(USER_AGENT, super::USER_AGENT);
    let response = send_request(stream, request.body(Full::default())?).await?;
    if response.status() != 200 {
        return Err(format!("the server responded with {}", response.status()).into());
    }
    response.into_body().read_to_end(bytes_max).await
}
