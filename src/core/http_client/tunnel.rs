//! Opens tunnels through HTTP and SOCKS5 proxies, for speed tests and for the clients of proxy listeners.
//!
//! No crate has the results that these need: `tokio-socks` logs in and connects in one step, so that the time to
//! connect is unknown, and `hyper-util` hides the status and the headers with which an HTTP proxy refuses a tunnel.

use std::io;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::model::bounds::{HEAD_BYTES_MAX, HEAD_FIELDS_MAX};
use crate::model::{Host, NodeAddress, ProxyLogin};

/// The first byte of a SOCKS5 greeting, request or reply.
const SOCKS_VERSION: u8 = 5;

/// The numbers of SOCKS5 (RFC 1928): methods of login, types of addresses, and replies.
#[expect(missing_docs, reason = "the RFC defines them")]
pub mod socks {
    pub const NOBODY: u8 = 0;
    pub const PASSWORD: u8 = 2;
    pub const NO_METHOD: u8 = 0xff;

    pub const IPV4: u8 = 1;
    pub const NAME: u8 = 3;
    pub const IPV6: u8 = 4;

    pub const SUCCEEDED: u8 = 0;
    pub const FAILURE: u8 = 1;
    pub const NOT_ALLOWED: u8 = 2;
    pub const NETWORK_UNREACHABLE: u8 = 3;
    pub const HOST_UNREACHABLE: u8 = 4;
    pub const REFUSED: u8 = 5;
    pub const TIMED_OUT: u8 = 6;
    pub const UNKNOWN_COMMAND: u8 = 7;
    pub const UNKNOWN_ADDRESS_TYPE: u8 = 8;
}

/// The response of an HTTP proxy that refuses a tunnel.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TunnelRefusal {
    /// Status of the response.
    pub status: u16,
    /// Value of the `Server` header. It tells responses of the proxy from those of the server behind it, which mostly
    /// have another value.
    pub server: Option<Vec<u8>>,
}

impl TunnelRefusal {
    /// Returns true if the proxy may still forward requests: many allow tunnels only to port 443.
    pub fn may_forward_requests(&self) -> bool {
        matches!(self.status, 403 | 405 | 501)
    }
}

fn protocol_error(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

/// Returns the value of `Proxy-Authorization` for a login.
pub fn basic_credentials(login: &ProxyLogin) -> String {
    let pair = [login.user.as_bytes(), b":", &login.password].concat();
    format!("Basic {}", BASE64.encode(pair))
}

/// Opens a tunnel with a CONNECT request (RFC 9110 section 9.3.6). Returns the bytes of the target that have arrived
/// together with the response. The inner error is a valid response that refuses the tunnel; the outer error is a
/// failure of the connection or the protocol.
pub async fn open_http_tunnel(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    NodeAddress { host, port, .. }: &NodeAddress,
    login: Option<&ProxyLogin>,
) -> io::Result<Result<Vec<u8>, TunnelRefusal>> {
    let login = login
        .map(|login| format!("Proxy-Authorization: {}\r\n", basic_credentials(login)))
        .unwrap_or_default();
    let head = format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n{login}\r\n");
    stream.write_all(head.as_bytes()).await?;
    stream.flush().await?;

    let mut received = Vec::with_capacity(256);
    loop {
        if stream.read_buf(&mut received).await? == 0 {
            return Err(protocol_error("the proxy closed the connection"));
        }

        match parse_connect_response(&received)? {
            ConnectResponse::Incomplete => {}
            ConnectResponse::Accepted { head_length } => return Ok(Ok(received[head_length..].to_vec())),
            ConnectResponse::Refused(refusal) => return Ok(Err(refusal)),
        }
    }
}

/// The response of a proxy to a CONNECT request, as far as it has arrived.
enum ConnectResponse {
    Incomplete,
    Accepted { head_length: usize },
    Refused(TunnelRefusal),
}

/// Parses the bytes that a proxy has sent so far in response to CONNECT. Fails if the head is invalid or too long.
fn parse_connect_response(received: &[u8]) -> io::Result<ConnectResponse> {
    let mut fields = [httparse::EMPTY_HEADER; HEAD_FIELDS_MAX];
    let mut response = httparse::Response::new(&mut fields);
    let parsed = response
        .parse(received)
        .map_err(|error| protocol_error(format!("invalid response of the proxy: {error}")))?;
    let httparse::Status::Complete(head_length) = parsed else {
        if received.len() > HEAD_BYTES_MAX {
            return Err(protocol_error("the response headers of the proxy are too long"));
        }
        return Ok(ConnectResponse::Incomplete);
    };

    let status = response.code.unwrap_or_default();
    if (200..300).contains(&status) {
        return Ok(ConnectResponse::Accepted { head_length });
    }
    let server = response
        .headers
        .iter()
        .find(|field| field.name.eq_ignore_ascii_case("server"));
    Ok(ConnectResponse::Refused(TunnelRefusal {
        status,
        server: server.map(|field| field.value.to_vec()),
    }))
}

/// Authenticates with a SOCKS5 proxy (RFC 1928 section 3, RFC 1929).
pub async fn authenticate_socks5(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    login: Option<&ProxyLogin>,
) -> io::Result<()> {
    use socks::{NOBODY, PASSWORD};

    // The greeting has the version, the number of login methods, and the methods.
    let greeting: &[u8] = if login.is_some() {
        &[SOCKS_VERSION, 2, NOBODY, PASSWORD]
    } else {
        &[SOCKS_VERSION, 1, NOBODY]
    };
    stream.write_all(greeting).await?;
    stream.flush().await?;

    let mut chosen = [0; 2];
    stream.read_exact(&mut chosen).await?;
    match (chosen, login) {
        ([SOCKS_VERSION, NOBODY], _) => Ok(()),
        ([SOCKS_VERSION, PASSWORD], Some(login)) => send_socks5_login(stream, login).await,
        ([SOCKS_VERSION, _], None) => Err(protocol_error("the proxy requires a user and a password")),
        ([SOCKS_VERSION, _], Some(_)) => Err(protocol_error(
            "the proxy does not support login with user and password",
        )),
        _ => Err(protocol_error("it is not a SOCKS5 proxy")),
    }
}

/// Sends the user and the password to a SOCKS5 proxy, and waits until it accepts them (RFC 1929).
async fn send_socks5_login(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), login: &ProxyLogin) -> io::Result<()> {
    let ProxyLogin { user, password } = login;
    let too_long = |_| protocol_error("the user or the password is longer than 255 bytes, the maximum for SOCKS5");
    let user_length = u8::try_from(user.len()).map_err(too_long)?;
    let password_length = u8::try_from(password.len()).map_err(too_long)?;

    let request = [&[1, user_length], user.as_bytes(), &[password_length], password].concat();
    stream.write_all(&request).await?;
    stream.flush().await?;

    let mut status = [0; 2];
    stream.read_exact(&mut status).await?;
    if status[1] == 0 {
        Ok(())
    } else {
        Err(protocol_error("the proxy rejects the user or the password"))
    }
}

/// Asks a SOCKS5 proxy to connect to the target, and returns its reply (RFC 1928 sections 4 to 6).
pub async fn connect_socks5(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    target: &NodeAddress,
) -> io::Result<u8> {
    const COMMAND_CONNECT: u8 = 1;
    const RESERVED: u8 = 0;
    const PORT_BYTES: usize = 2;

    let address = match &target.host {
        Host::Ip(IpAddr::V4(ip)) => [&[socks::IPV4][..], &ip.octets()].concat(),
        Host::Ip(IpAddr::V6(ip)) => [&[socks::IPV6][..], &ip.octets()].concat(),
        Host::Name(name) => {
            let length = u8::try_from(name.len()).map_err(io::Error::other)?;
            [&[socks::NAME, length], name.as_bytes()].concat()
        }
    };
    let request_head = [SOCKS_VERSION, COMMAND_CONNECT, RESERVED];
    let request = [&request_head[..], &address, &target.port.to_be_bytes()].concat();
    stream.write_all(&request).await?;
    stream.flush().await?;

    // The reply begins with the version, the reply code, a reserved byte and the type of address.
    let mut head = [0; 4];
    stream.read_exact(&mut head).await?;
    // The rest is the address from which the proxy connects. It is read and ignored.
    let address_bytes = match head {
        [SOCKS_VERSION, reply, ..] if reply != socks::SUCCEEDED => return Ok(reply),
        [SOCKS_VERSION, _, _, socks::IPV4] => 4,
        [SOCKS_VERSION, _, _, socks::IPV6] => 16,
        [SOCKS_VERSION, _, _, socks::NAME] => usize::from(stream.read_u8().await?),
        _ => return Err(protocol_error("invalid response of the proxy")),
    };
    stream.read_exact(&mut vec![0; address_bytes + PORT_BYTES]).await?;
    Ok(socks::SUCCEEDED)
}
