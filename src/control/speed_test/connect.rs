//! Connections of speed tests, directly or through a node that is a proxy. The time to connect is the latency.
//!
//! Some HTTP proxies allow CONNECT only to port 443. For an `http://` URL, such a proxy gets a request without CONNECT,
//! with the IP address of the target also in `Host`. The measured latency is then about twice as high.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use evenkeel_core::http_client::BoxedStream;
use evenkeel_core::http_client::tunnel::{
    TunnelRefusal, authenticate_socks5, basic_credentials, connect_socks5, open_http_tunnel, socks,
};
use evenkeel_core::model::{Host, ProxyLogin};
use evenkeel_core::sys;
use evenkeel_core::tls::ClientHandshakeError;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout_at;
use tokio_rustls::TlsConnector;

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

/// Returns the time of a direct connection, which the program at the target never gets. A database would count it as a
/// failed login.
pub(super) async fn time_port_test(target: SocketAddr, deadline: Instant) -> Result<Duration, TestConnectError> {
    let host = Host::Ip(target.ip());
    let began = sys::now();
    with_deadline(deadline, TestConnectError::Target, sys::test_port(&host, target)).await?;
    Ok(sys::now().saturating_duration_since(began))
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
                Ok(TestConnection {
                    stream: Box::new(stream),
                    latency,
                    refused: None,
                })
            }
            Self::HttpProxy(proxy) => proxy.open_http_connection(target, deadline).await,
            Self::Socks5(proxy) => {
                let mut stream = proxy.connect(deadline).await?;
                let login = authenticate_socks5(&mut stream, proxy.login.as_ref());
                with_deadline(deadline, TestConnectError::Node, login).await?;

                let connecting = time_socks5_connect(&mut stream, target);
                let latency = with_deadline(deadline, TestConnectError::Target, connecting).await?;
                Ok(TestConnection {
                    stream,
                    latency,
                    refused: None,
                })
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
    /// Opens a tunnel to the target through this HTTP proxy. If the proxy refuses the tunnel but may forward requests,
    /// returns a new connection to the proxy itself, with the refusal and a latency of zero.
    async fn open_http_connection(
        &self,
        target: SocketAddr,
        deadline: Instant,
    ) -> Result<TestConnection, TestConnectError> {
        let mut stream = self.connect(deadline).await?;
        let tunnel = time_http_tunnel(&mut stream, target, self.login.as_ref());
        let proxy_response = with_deadline(deadline, TestConnectError::Target, tunnel).await?;

        match proxy_response {
            Ok(latency) => Ok(TestConnection {
                stream,
                latency,
                refused: None,
            }),
            Err(TunnelRefusal { status: 407, .. }) => Err(TestConnectError::Node(
                "the proxy rejects the user or the password (407)".to_owned(),
            )),
            // Port 443 means TLS, which needs a tunnel. Plain HTTP requests can be forwarded instead.
            Err(refusal) if refusal.may_forward_requests() && target.port() != 443 => {
                let stream = self.connect(deadline).await?;
                Ok(TestConnection {
                    stream,
                    latency: Duration::ZERO,
                    refused: Some(refusal),
                })
            }
            Err(TunnelRefusal { status, .. }) => {
                Err(TestConnectError::Target(format!("the proxy responds with {status}")))
            }
        }
    }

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
    let stream = TlsConnector::from(Arc::clone(config))
        .connect(name.clone(), stream)
        .await;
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

/// Opens a tunnel through an HTTP proxy, and returns the time that this took.
async fn time_http_tunnel(
    stream: &mut BoxedStream,
    target: SocketAddr,
    login: Option<&ProxyLogin>,
) -> io::Result<Result<Duration, TunnelRefusal>> {
    let began = sys::now();
    match open_http_tunnel(stream, &target.into(), login).await? {
        // The client starts the exchange.
        Ok(first_bytes) if !first_bytes.is_empty() => {
            Err(io::Error::other("the target sent data before it got a request"))
        }
        opened => Ok(opened.map(|_| sys::now().saturating_duration_since(began))),
    }
}

/// Connects to the target through a SOCKS5 proxy, and returns the time that this took.
async fn time_socks5_connect(stream: &mut BoxedStream, target: SocketAddr) -> io::Result<Duration> {
    let began = sys::now();
    let failure = match connect_socks5(stream, &target.into()).await? {
        socks::SUCCEEDED => return Ok(sys::now().saturating_duration_since(began)),
        socks::NOT_ALLOWED => "the proxy does not allow this connection",
        socks::NETWORK_UNREACHABLE => "the proxy cannot reach the network",
        socks::HOST_UNREACHABLE => "the proxy cannot reach the host",
        socks::REFUSED => "connection refused",
        socks::TIMED_OUT => "the proxy got no response from the host in time",
        _ => "the proxy failed to connect",
    };
    Err(io::Error::other(failure))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn login(user: &str, password: &str) -> ProxyLogin {
        ProxyLogin {
            user: user.into(),
            password: password.as_bytes().into(),
        }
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
        let path = path(Proxy {
            address,
            tls: None,
            login,
        });
        path.open_connection("192.0.2.7:443".parse().unwrap(), sys::now() + TIMEOUT)
            .await
    }

    #[tokio::test]
    async fn a_socks_proxy_gets_the_login_and_the_checked_address() {
        let granted = vec![5, 0, 0, 1, 10, 0, 0, 1, 0, 80];
        let (address, serving) = server(vec![vec![5, 2], vec![1, 0], granted]).await;
        open(ConnectionPath::Socks5, address, Some(login("ann", "pw")))
            .await
            .unwrap();
        let requests = serving.await.unwrap();
        assert_eq!(requests[0], [5, 2, 0, 2]);
        assert_eq!(requests[1], b"\x01\x03ann\x02pw");
        assert_eq!(requests[2], [5, 1, 0, 1, 192, 0, 2, 7, 1, 187]);
    }

    #[tokio::test]
    async fn connection_errors_name_the_proxy_or_the_target_as_the_cause() {
        for (responses, error) in [
            (
                vec![vec![5, 0xff]],
                TestConnectError::Node("the proxy requires a user and a password".to_owned()),
            ),
            (
                vec![vec![4, 0]],
                TestConnectError::Node("it is not a SOCKS5 proxy".to_owned()),
            ),
            (
                vec![vec![5, 0], vec![5, 5, 0, 1, 0, 0, 0, 0, 0, 0]],
                TestConnectError::Target("connection refused".to_owned()),
            ),
        ] {
            let (address, _serving) = server(responses).await;
            assert_eq!(open(ConnectionPath::Socks5, address, None).await.err(), Some(error));
        }
        for (response, error) in [
            (
                "HTTP/1.1 502 Bad\r\n\r\n",
                TestConnectError::Target("the proxy responds with 502".to_owned()),
            ),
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
        let unused_address = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        assert!(matches!(
            open(ConnectionPath::Socks5, unused_address, None).await.err(),
            Some(TestConnectError::Node(_))
        ));
    }

    #[tokio::test]
    async fn an_http_proxy_gets_the_login_and_the_checked_address() {
        let (address, serving) = server(vec![b"HTTP/1.1 200 Connection established\r\n\r\n".to_vec()]).await;
        open(ConnectionPath::HttpProxy, address, Some(login("ann", "pw")))
            .await
            .unwrap();
        let request = String::from_utf8(serving.await.unwrap().remove(0)).unwrap();
        assert!(
            request.starts_with("CONNECT 192.0.2.7:443 HTTP/1.1\r\nHost: 192.0.2.7:443\r\n"),
            "{request}"
        );
        assert!(request.contains("Proxy-Authorization: Basic YW5uOnB3\r\n"), "{request}");
    }
}
