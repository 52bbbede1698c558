//! HTTP/1.1 client for the requests of this program itself: health checks, drivers, notifications, speed tests and
//! commands. `proxy/` has its own code for the requests of clients.
//!
//! [`send_request`] sends one request over a connection, and [`HttpConnection`] several. There is no connection pool,
//! and no request is repeated.

mod download;
pub mod tunnel;
mod url;

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::model::Host;
use crate::model::bounds::HEAD_FIELDS_MAX;
use crate::sys::{self, NameResolver, StreamSocket};

pub use download::{download, request_url};
pub use url::{SecretUrl, SecretUrlError, complete_url};

/// Value of the `User-Agent` header in requests of this program itself.
pub const USER_AGENT: &str = concat!("evenkeel/", env!("CARGO_PKG_VERSION"));
/// Maximum size of an HTTP response that is read completely, and of a line in it, in bytes. The longest list of an API
/// has a tenth of it.
pub const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of the head of an HTTP response, and of each read of a body, in bytes.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// Time without a response after which the next address of a host is tried too (RFC 8305 section 5).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// A boxed error of any type.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A stream of bytes in both directions, over any transport such as TCP or TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A boxed stream of bytes in both directions, over any transport such as TCP or TLS.
pub type BoxedStream = Box<dyn ByteStream>;

/// The reason why no address of a host accepts a connection.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct HostConnectError {
    /// The last address that was tried; `None` if the host has none.
    pub ip: Option<IpAddr>,
    reason: String,
}

/// Connects to the first address of a host that accepts a connection. An address without a response does not keep the
/// others from being tried.
pub async fn connect(host: &Host, port: u16, names: &NameResolver) -> Result<StreamSocket, HostConnectError> {
    connect_to_any(resolve(host, names).await?, port).await
}

/// Returns the addresses of a host.
pub async fn resolve(host: &Host, names: &NameResolver) -> Result<Vec<IpAddr>, HostConnectError> {
    match host {
        Host::Ip(ip) => Ok(vec![*ip]),
        Host::Name(name) => {
            let resolved = names.resolve(name).await.map_err(|error| HostConnectError {
                ip: None,
                reason: error.to_string(),
            })?;
            Ok(resolved.addresses)
        }
    }
}

/// Connects to the first of these addresses that accepts a connection, like [`connect`].
pub async fn connect_to_any(addresses: Vec<IpAddr>, port: u16) -> Result<StreamSocket, HostConnectError> {
    try_addresses(addresses, |ip| StreamSocket::connect(SocketAddr::new(ip, port))).await
}

/// Tests whether any of these addresses accepts connections, like [`sys::test_port`].
pub async fn test_port_of_any(addresses: Vec<IpAddr>, port: u16) -> Result<(), HostConnectError> {
    let test = |ip| async move { sys::test_port(&Host::Ip(ip), SocketAddr::new(ip, port)).await };
    try_addresses(addresses, test).await
}

/// Returns the result of the first address for which `connect` succeeds.
async fn try_addresses<T, F>(addresses: Vec<IpAddr>, connect: impl Fn(IpAddr) -> F) -> Result<T, HostConnectError>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut last_error = HostConnectError {
        ip: None,
        reason: "the host name has no IP address".to_owned(),
    };
    let mut untried = addresses.into_iter();
    let mut connecting = JoinSet::new();

    loop {
        if let Some(ip) = untried.next() {
            let attempt = connect(ip);
            connecting.spawn(async move {
                attempt.await.map_err(|error| HostConnectError {
                    ip: Some(ip),
                    reason: error.to_string(),
                })
            });
        }

        let next_to_finish = connecting.join_next();
        let finished = if untried.as_slice().is_empty() {
            next_to_finish.await
        } else {
            match timeout(NEXT_ADDRESS_AFTER, next_to_finish).await {
                Ok(finished) => finished,
                // The slow attempts go on while the next address is tried.
                Err(_elapsed) => continue,
            }
        };

        let Some(joined) = finished else {
            // All addresses have failed.
            return Err(last_error);
        };
        // An attempt whose task has panicked has no result.
        let Ok(attempt) = joined else { continue };
        match attempt {
            Ok(connected) => return Ok(connected),
            Err(error) => last_error = error,
        }
    }
}

/// Prepares a stream for HTTP/1.1. The returned connection makes progress only while it is polled. `buffer_bytes_max`
/// limits the head of a response.
pub async fn handshake<S, B>(
    stream: S,
    buffer_bytes_max: usize,
) -> hyper::Result<(SendRequest<B>, http1::Connection<TokioIo<S>, B>)>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body<Data = Bytes, Error = Infallible> + 'static,
{
    let mut builder = http1::Builder::new();
    builder.max_buf_size(buffer_bytes_max).max_headers(HEAD_FIELDS_MAX);
    builder.handshake(TokioIo::new(stream)).await
}

/// An HTTP connection for several requests, which a task drives. It is closed when this is dropped.
pub struct HttpConnection<B> {
    /// Sends requests, one after another.
    pub sender: SendRequest<B>,
    driver: JoinSet<()>,
}

impl<B: Body<Data = Bytes, Error = Infallible> + Send + 'static> HttpConnection<B> {
    /// Begins an HTTP/1.1 connection over a stream.
    pub async fn open(stream: BoxedStream) -> hyper::Result<Self> {
        let (sender, connection) = handshake(stream, BUFFER_BYTES_MAX).await?;
        let mut driver = JoinSet::new();
        // The request fails with the same error.
        driver.spawn(async move { drop(connection.await) });
        Ok(Self { sender, driver })
    }
}

/// Sends one HTTP request over a stream, which is closed when the body of the response is dropped.
pub async fn send_request(stream: BoxedStream, request: Request<Full<Bytes>>) -> hyper::Result<Response<ResponseBody>> {
    let HttpConnection { mut sender, driver } = HttpConnection::open(stream).await?;
    let response = sender.send_request(request).await?;
    Ok(response.map(|incoming| ResponseBody {
        buffer: BytesMut::new(),
        incoming,
        _driver: driver,
    }))
}

/// The body of an HTTP response, which is read while it arrives.
pub struct ResponseBody {
    /// Received data that was not returned yet.
    pub buffer: BytesMut,
    incoming: Incoming,
    _driver: JoinSet<()>,
}

impl ResponseBody {
    /// Waits for data of the body and appends it to the buffer. Returns false at the end of the body.
    pub async fn fill_buffer(&mut self) -> hyper::Result<bool> {
        let Some(frame) = self.incoming.frame().await else {
            return Ok(false);
        };
        self.buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
        Ok(true)
    }

    /// Returns the whole body of the response. Fails if it is longer than `bytes_max`.
    pub async fn read_to_end(mut self, bytes_max: usize) -> Result<Bytes, BoxError> {
        while self.fill_buffer().await? {
            check_length(&self.buffer, bytes_max)?;
        }
        Ok(self.buffer.freeze())
    }

    /// Returns the next line of the body with its line break, or `None` at the end of the body. No data is lost if the
    /// future is dropped.
    pub async fn next_line(&mut self) -> Result<Option<Bytes>, BoxError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer) {
                return Ok(Some(self.buffer.split_to(end + 1).freeze()));
            }
            check_length(&self.buffer, RESPONSE_BYTES_MAX)?;
            if !self.fill_buffer().await? {
                let last = self.buffer.split().freeze();
                return Ok((!last.is_empty()).then_some(last));
            }
        }
    }
}

fn check_length(read: &[u8], bytes_max: usize) -> Result<(), BoxError> {
    if read.len() > bytes_max {
        Err(format!("its response is longer than {bytes_max} bytes").into())
    } else {
        Ok(())
    }
}

/// Percent-encodes a value for a URL. Only unreserved characters stay as they are (RFC 3986 section 2.3).
pub fn percent_encode(value: &str) -> String {
    let unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    value
        .bytes()
        .map(|byte| {
            if unreserved(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use evenkeel_testing::start_name_server;
    use socket2::{Domain, Socket, Type};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Returns the body of a response that arrives in these parts.
    async fn receive(parts: &'static [&'static str]) -> ResponseBody {
        let (client, mut server) = duplex(1_024);
        tokio::spawn(async move {
            assert!(server.read(&mut [0; 1_024]).await.unwrap() > 0);
            server.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            for part in parts {
                server.write_all(part.as_bytes()).await.unwrap();
                tokio::task::yield_now().await;
            }
        });
        send_request(Box::new(client), Request::new(Full::default()))
            .await
            .unwrap()
            .into_body()
    }

    #[tokio::test]
    async fn an_address_without_a_response_does_not_block_the_next_one() {
        let silent = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        silent.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        silent.listen(0).unwrap();
        let silent_address = silent.local_addr().unwrap().as_socket().unwrap();
        // This connection fills the backlog, so that later ones get no response.
        let _waits = TcpStream::connect(silent_address).await.unwrap();
        let listener = TcpListener::bind(("127.0.0.2", silent_address.port())).await.unwrap();
        let address = listener.local_addr().unwrap();
        let ips = Arc::new(Mutex::new(vec![silent_address.ip(), address.ip()]));
        let names = NameResolver::with_name_servers(&[start_name_server(ips, 60).await]);
        let host = Host::Name("hooks.test".into());
        let connected = timeout(Duration::from_secs(10), connect(&host, address.port(), &names)).await;
        assert_eq!(
            connected
                .expect("the second address accepts")
                .unwrap()
                .peer_addr()
                .unwrap(),
            address
        );
        drop((silent, listener));
        let error = connect(&host, address.port(), &names).await.unwrap_err();
        assert!(error.ip.is_some() && error.to_string().contains("refused"), "{error}");
    }

    #[tokio::test]
    async fn a_body_is_read_line_by_line() {
        let mut body = receive(&["a", "b\n\nc", "\nd"]).await;
        let mut lines = Vec::new();
        while let Some(line) = body.next_line().await.unwrap() {
            lines.push(line);
        }
        assert_eq!(lines, ["ab\n", "\n", "c\n", "d"]);
    }

    #[tokio::test]
    async fn a_body_over_the_limit_is_an_error() {
        assert_eq!(
            receive(&["1234", "5678"]).await.read_to_end(8).await.unwrap(),
            "12345678"
        );
        let error = receive(&["1234", "56789"]).await.read_to_end(8).await.unwrap_err();
        assert_eq!(error.to_string(), "its response is longer than 8 bytes");
    }

    #[test]
    fn query_values_are_percent_encoded() {
        assert_eq!(percent_encode("web-1 &x=ä"), "web-1%20%26x%3D%C3%A4");
    }
}
