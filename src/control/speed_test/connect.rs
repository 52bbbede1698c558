//! Connections of speed tests, directly or through a node that is a proxy. The time to connect is the latency.
//!
//! No crate has the results that these tests need: `tokio-socks` logs in and connects in one step, so that the time to
//! connect is unknown, and `hyper-util` hides the status and the headers with which an HTTP proxy refuses a tunnel.
//!
//! Some HTTP proxies allow CONNECT only to port 443. For an `http://` URL, such a proxy gets a request without CONNECT,
//! with the IP address of the target also in `Host`. The measured latency is then about twice as high.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout_at;
use tokio_rustls::TlsConnector;

use crate::http_client::BoxedStream;
use crate::model::ProxyLogin;
use crate::model::bounds::{HEAD_BYTES_MAX, HEAD_FIELDS_MAX};
use crate::sys;
use crate::tls::ClientHandshakeError;

/// TLS configuration of a connection, and the name for which the certificate must be valid.
pub(super) type TlsParameters = (Arc<ClientConfig>, ServerName<'static>);

/// The reason why a connection of a speed test failed, by the side that is at fault.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum TestConnectError {
    /// The node refuses connections, or does not behave like a proxy of its type.
    Node(String),
    /// The target is unreachable, directly or through the node.
    Target(String),
}

impl fmt::Display for TestConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(why) => write!(f, "node: {why}"),
            Self::Target(why) => f.write_str(why),
        }
    }
}

/// The way in which a speed test connects to a target: directly, or through a node that is a proxy.
#[derive(Clone, Debug)]
pub(super) enum ConnectionPath {
    /// A direct connection to the target.
    Straight,
    /// A tunnel through an HTTP proxy.
    HttpProxy(Proxy),
    /// A connection through a SOCKS5 proxy.
    Socks5(Proxy),
}

/// A node that is a proxy.
#[derive(Clone, Debug)]
pub(super) struct Proxy {
    /// Address of the proxy.
    pub address: SocketAddr,
    /// TLS for connections to the proxy, if it requires that.
    pub tls: Option<TlsParameters>,
    /// User name and password for the proxy.
    pub login: Option<ProxyLogin>,
}

/// An established connection of a speed test.
pub(super) struct TestConnection {
    pub stream: BoxedStream,
    /// Time to connect to the target, without the time to connect to the proxy.
    pub latency: Duration,
    /// Refusal of a tunnel by an HTTP proxy that may still forward requests. Such requests have the address of the
    /// target in their request line.
    pub refused: Option<TunnelRefusal>,
}

impl TestConnection {
    pub(super) fn proxy_refused_tunnel(&self) -> bool {
        self.refused.is_some()
    }
}

/// The response of an HTTP proxy that refuses a tunnel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct TunnelRefusal {
    pub status: u16,
    /// Value of the `Server` header. It tells responses of the proxy from those of the server behind it, which mostly
    /// have another value.
    pub server: Option<Vec<u8>>,
}

impl ConnectionPath {
    /// Opens a connection to this address before the deadline, directly or through the proxy.
    pub(super) async fn open_connection(
        &self,
        target: SocketAddr,
        deadline: Instant,
    ) -> Result<TestConnection, TestConnectError> {
        match self {
            Self::Straight => {
                let began = sys::now();
                let stream = with_deadline(deadline, TestConnectError::Target, TcpStream::connect(target)).await?;
                let latency = sys::now().saturating_duration_since(began);
                let _ = stream.set_nodelay(true);
                Ok(TestConnection { stream: Box::new(stream), latency, refused: None })
            }
            Self::HttpProxy(proxy) => {
                let mut stream = proxy.connect(deadline).await?;
                match with_deadline(
                    deadline,
                    TestConnectError::Target,
                    open_http_tunnel(&mut stream, target, proxy.login.as_ref()),
                )
                .await?
                {
                    TunnelResult::Stands(latency) => Ok(TestConnection { stream, latency, refused: None }),
                    TunnelResult::Refused(TunnelRefusal { status: 407, .. }) => {
                        Err(TestConnectError::Node("the proxy rejects the user or the password (407)".to_owned()))
                    }
                    // Many proxies allow tunnels only to port 443, and forward requests to other ports.
                    TunnelResult::Refused(refusal @ TunnelRefusal { status: 403 | 405 | 501, .. })
                        if target.port() != 443 =>
                    {
                        let stream = proxy.connect(deadline).await?;
                        Ok(TestConnection { stream, latency: Duration::ZERO, refused: Some(refusal) })
                    }
                    TunnelResult::Refused(TunnelRefusal { status, .. }) => {
                        Err(TestConnectError::Target(format!("the proxy responds with {status}")))
                    }
                }
            }
            Self::Socks5(proxy) => {
                let mut stream = proxy.connect(deadline).await?;
                with_deadline(deadline, TestConnectError::Node, authenticate_socks5(&mut stream, proxy.login.as_ref()))
                    .await?;
                let latency =
                    with_deadline(deadline, TestConnectError::Target, connect_socks5(&mut stream, target)).await?;
                Ok(TestConnection { stream, latency, refused: None })
            }
        }
    }

    /// Returns the value of `Proxy-Authorization` for requests that an HTTP proxy forwards.
    pub(super) fn proxy_authorization(&self) -> Option<String> {
        match self {
            Self::HttpProxy(proxy) => proxy.login.as_ref().map(basic_credentials),
            Self::Straight | Self::Socks5(_) => None,
        }
    }
}

impl Proxy {
    async fn connect(&self, deadline: Instant) -> Result<BoxedStream, TestConnectError> {
        let stream = with_deadline(deadline, TestConnectError::Node, TcpStream::connect(self.address)).await?;
        let _ = stream.set_nodelay(true);
        match &self.tls {
            None => Ok(Box::new(stream)),
            Some(tls) => with_deadline(deadline, TestConnectError::Node, connect_tls(Box::new(stream), tls)).await,
        }
    }
}

/// Performs a TLS handshake over an established connection.
pub(super) async fn connect_tls(stream: BoxedStream, (config, name): &TlsParameters) -> io::Result<BoxedStream> {
    let stream = TlsConnector::from(Arc::clone(config)).connect(name.clone(), stream).await;
    let stream = stream.map_err(|error| io::Error::other(ClientHandshakeError::new(error, name.clone())))?;
    Ok(Box::new(stream))
}

/// Runs a step of opening a connection until the deadline. The function `to_error` converts any error.
pub(super) async fn with_deadline<T>(
    deadline: Instant,
    to_error: fn(String) -> TestConnectError,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, TestConnectError> {
    match timeout_at(deadline.into(), step).await {
        Ok(done) => done.map_err(|error| to_error(error.to_string())),
        Err(_) => Err(to_error("no response before the timeout".to_owned())),
    }
}

fn protocol_error(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

fn basic_credentials(login: &ProxyLogin) -> String {
    let pair = [login.user.as_bytes(), b":", &login.password].concat();
    format!("Basic {}", BASE64.encode(pair))
}

enum TunnelResult {
    Stands(Duration),
    Refused(TunnelRefusal),
}

/// Opens a tunnel with a CONNECT request to an HTTP proxy (RFC 9110 section 9.3.6).
async fn open_http_tunnel(
    stream: &mut BoxedStream,
    target: SocketAddr,
    login: Option<&ProxyLogin>,
) -> io::Result<TunnelResult> {
    let login = login.map(|login| format!("Proxy-Authorization: {}\r\n", basic_credentials(login))).unwrap_or_default();
    let head = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
    let began = sys::now();
    stream.write_all(head.as_bytes()).await?;
    stream.flush().await?;
    let mut read = Vec::new();
    let mut latency = None;
    loop {
        if stream.read_buf(&mut read).await? == 0 {
            return Err(protocol_error("the proxy closed the connection"));
        }
        let latency = *latency.get_or_insert_with(|| sys::now().saturating_duration_since(began));
        let mut fields = [httparse::EMPTY_HEADER; HEAD_FIELDS_MAX];
        let mut answer = httparse::Response::new(&mut fields);
        let parsed =
            answer.parse(&read).map_err(|error| protocol_error(format!("invalid response of the proxy: {error}")))?;
        let status = answer.code.unwrap_or_default();
        match parsed {
            httparse::Status::Partial if read.len() <= HEAD_BYTES_MAX => {}
            httparse::Status::Partial => return Err(protocol_error("the response headers of the proxy are too long")),
            // A server that sends data first is unexpected here, because the client starts the exchange.
            httparse::Status::Complete(length) if (200..300).contains(&status) && length == read.len() => {
                return Ok(TunnelResult::Stands(latency));
            }
            httparse::Status::Complete(_) if (200..300).contains(&status) => {
                return Err(protocol_error("the target sent data before it got a request"));
            }
            httparse::Status::Complete(_) => {
                let server = answer.headers.iter().find(|field| field.name.eq_ignore_ascii_case("server"));
                let server = server.map(|field| field.value.to_vec());
                return Ok(TunnelResult::Refused(TunnelRefusal { status, server }));
            }
        }
    }
}

/// Authenticates with a SOCKS5 proxy (RFC 1928 section 3, RFC 1929).
async fn authenticate_socks5(stream: &mut BoxedStream, login: Option<&ProxyLogin>) -> io::Result<()> {
    const NOBODY: u8 = 0;
    const PASSWORD: u8 = 2;
    let methods: &[u8] = if login.is_some() { &[5, 2, NOBODY, PASSWORD] } else { &[5, 1, NOBODY] };
    stream.write_all(methods).await?;
    stream.flush().await?;
    let mut chosen = [0; 2];
    stream.read_exact(&mut chosen).await?;
    match (chosen, login) {
        ([5, NOBODY], _) => Ok(()),
        ([5, PASSWORD], Some(ProxyLogin { user, password })) => {
            let (Ok(user_length), Ok(password_length)) = (u8::try_from(user.len()), u8::try_from(password.len()))
            else {
                return Err(protocol_error(
                    "the user or the password is longer than 255 bytes, the maximum for SOCKS5",
                ));
            };
            let request = [&[1, user_length], user.as_bytes(), &[password_length], password].concat();
            stream.write_all(&request).await?;
            stream.flush().await?;
            let mut status = [0; 2];
            stream.read_exact(&mut status).await?;
            if status[1] == 0 { Ok(()) } else { Err(protocol_error("the proxy rejects the user or the password")) }
        }
        ([5, _], None) => Err(protocol_error("the proxy requires a user and a password")),
        ([5, _], Some(_)) => Err(protocol_error("the proxy does not support login with user and password")),
        _ => Err(protocol_error("it is not a SOCKS5 proxy")),
    }
}

/// Connects to the target through a SOCKS5 proxy, and returns the time that this took (RFC 1928 sections 4 to 6).
async fn connect_socks5(stream: &mut BoxedStream, target: SocketAddr) -> io::Result<Duration> {
    const IPV4: u8 = 1;
    const NAME: u8 = 3;
    const IPV6: u8 = 4;
    let mut request = vec![5, 1, 0];
    match target.ip() {
        IpAddr::V4(ip) => {
            request.push(IPV4);
            request.extend_from_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            request.push(IPV6);
            request.extend_from_slice(&ip.octets());
        }
    }
    request.extend_from_slice(&target.port().to_be_bytes());
    let began = sys::now();
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut head = [0; 4];
    stream.read_exact(&mut head).await?;
    let latency = sys::now().saturating_duration_since(began);
    let [5, reply, _, kind] = head else { return Err(protocol_error("invalid response of the proxy")) };
    if reply != 0 {
        let why = match reply {
            2 => "the proxy does not allow this connection",
            3 => "the proxy cannot reach the network",
            4 => "the proxy cannot reach the host",
            5 => "connection refused",
            6 => "the proxy got no response from the host in time",
            _ => "the proxy failed to connect",
        };
        return Err(protocol_error(why));
    }
    // The rest is the address from which the proxy connects. It is read and ignored.
    let length = match kind {
        IPV4 => 4,
        IPV6 => 16,
        NAME => usize::from(stream.read_u8().await?),
        _ => return Err(protocol_error("invalid response of the proxy")),
    };
    let mut rest = vec![0; length + 2];
    stream.read_exact(&mut rest).await?;
    Ok(latency)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn login(user: &str, password: &str) -> ProxyLogin {
        ProxyLogin { user: user.into(), password: password.as_bytes().into() }
    }

    /// Starts a server that sends one of these responses after each read. The task returns what it read.
    async fn server(responses: Vec<Vec<u8>>) -> (SocketAddr, tokio::task::JoinHandle<Vec<Vec<u8>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut requests = Vec::new();
            for response in responses {
                let mut request = vec![0; 1_024];
                let length = stream.read(&mut request).await.unwrap();
                request.truncate(length);
                requests.push(request);
                stream.write_all(&response).await.unwrap();
            }
            requests
        });
        (address, serving)
    }

    async fn open(
        path: fn(Proxy) -> ConnectionPath,
        address: SocketAddr,
        login: Option<ProxyLogin>,
    ) -> Result<TestConnection, TestConnectError> {
        let path = path(Proxy { address, tls: None, login });
        path.open_connection("192.0.2.7:443".parse().unwrap(), sys::now() + TIMEOUT).await
    }

    #[tokio::test]
    async fn a_socks_proxy_gets_the_login_and_the_checked_address() {
        let granted = vec![5, 0, 0, 1, 10, 0, 0, 1, 0, 80];
        let (address, serving) = server(vec![vec![5, 2], vec![1, 0], granted]).await;
        open(ConnectionPath::Socks5, address, Some(login("ann", "pw"))).await.unwrap();
        let requests = serving.await.unwrap();
        assert_eq!(requests[0], [5, 2, 0, 2]);
        assert_eq!(requests[1], b"\x01\x03ann\x02pw");
        assert_eq!(requests[2], [5, 1, 0, 1, 192, 0, 2, 7, 1, 187]);
    }

    #[tokio::test]
    async fn connection_errors_name_the_proxy_or_the_target_as_the_cause() {
        for (responses, error) in [
            (vec![vec![5, 0xff]], TestConnectError::Node("the proxy requires a user and a password".to_owned())),
            (vec![vec![4, 0]], TestConnectError::Node("it is not a SOCKS5 proxy".to_owned())),
            (
                vec![vec![5, 0], vec![5, 5, 0, 1, 0, 0, 0, 0, 0, 0]],
                TestConnectError::Target("connection refused".to_owned()),
            ),
        ] {
            let (address, _serving) = server(responses).await;
            assert_eq!(open(ConnectionPath::Socks5, address, None).await.err(), Some(error));
        }
        for (response, error) in [
            ("HTTP/1.1 502 Bad\r\n\r\n", TestConnectError::Target("the proxy responds with 502".to_owned())),
            (
                "HTTP/1.1 407 Who\r\n\r\n",
                TestConnectError::Node("the proxy rejects the user or the password (407)".to_owned()),
            ),
            (
                "HTTP/1.1 200 OK\r\n\r\nhello",
                TestConnectError::Target("the target sent data before it got a request".to_owned()),
            ),
        ] {
            let (address, _serving) = server(vec![response.as_bytes().to_vec()]).await;
            assert_eq!(open(ConnectionPath::HttpProxy, address, None).await.err(), Some(error));
        }
        let unused_address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        assert!(matches!(
            open(ConnectionPath::Socks5, unused_address, None).await.err(),
            Some(TestConnectError::Node(_))
        ));
    }

    #[tokio::test]
    async fn an_http_proxy_gets_the_login_and_the_checked_address() {
        let (address, serving) = server(vec![b"HTTP/1.1 200 Connection established\r\n\r\n".to_vec()]).await;
        open(ConnectionPath::HttpProxy, address, Some(login("ann", "pw"))).await.unwrap();
        let request = String::from_utf8(serving.await.unwrap().remove(0)).unwrap();
        assert!(request.starts_with("CONNECT 192.0.2.7:443 HTTP/1.1\r\nHost: 192.0.2.7:443\r\n"), "{request}");
        assert!(request.contains("Proxy-Authorization: Basic YW5uOnB3\r\n"), "{request}");
    }
}
