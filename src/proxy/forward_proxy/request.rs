//! The conversation with the client of a proxy listener until its tunnel is open.

use std::time::Duration;

use evenkeel_core::login::parse_basic;
use evenkeel_core::model::NodeAddress;
use evenkeel_core::route::Destination;
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::time::timeout;

use super::error::{Parsed, ProxyError};
use super::http::{parse_destination, parse_http_request};
use super::login::{ClientLogin, ExitChoice};
use super::socks;
use crate::buffer::BufferPool;
use crate::deadline_timer::DeadlineTimer;
use crate::first_bytes::read_ahead;
use crate::http::encoded_message::write_while_read;
use crate::http::message::{Method, RequestHead};
use crate::login_grant::LoginGrant;
use crate::stream::{BufferedStream, Stream};

/// Upper limit for one read. The caller has a shorter one for all of them.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which the rest of a request is read after its response, because a reset could destroy the response.
const LINGER: Duration = Duration::from_secs(1);

/// The request of a client that has logged in.
pub(super) struct ProxyRequest {
    pub(super) destination: Destination,
    /// Hash of the user and the session, if the client names one.
    pub(super) session: Option<u64>,
    /// The head of a plain proxy request; `None`: the client wants a tunnel.
    pub(super) plain: Option<RequestHead>,
    /// Empty at a listener without users.
    pub(super) grants: Vec<LoginGrant>,
}

/// The protocol of a client, and the step that it waits for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ClientProtocol {
    Http,
    Socks(socks::SocksStep),
}

/// The connection of a client.
pub(super) struct ProxyClient<'w> {
    pub(super) stream: BufferedStream<Stream>,
    pub(super) timer: DeadlineTimer,
    pub(super) buffers: &'w BufferPool,
    protocol: ClientProtocol,
}

impl<'w> ProxyClient<'w> {
    pub(super) fn new(stream: BufferedStream<Stream>, timer: DeadlineTimer, buffers: &'w BufferPool) -> Self {
        Self {
            stream,
            timer,
            buffers,
            protocol: ClientProtocol::Http,
        }
    }

    /// Reads the request in the protocol that its first byte tells. The function `authenticate` checks the login.
    pub(super) async fn read_request(
        &mut self,
        authenticate: impl AsyncFnOnce(ClientLogin) -> Result<ExitChoice, ProxyError>,
    ) -> Result<ProxyRequest, ProxyError> {
        // The length 0 leaves the byte in the buffer, for the parser of its protocol.
        let first_byte = self.read_message(|bytes| Some(Ok((0, *bytes.first()?)))).await?;

        let (address, plain, choice) = if first_byte == socks::VERSION {
            let (address, choice) = self.read_socks_request(authenticate).await?;
            (address, None, choice)
        } else {
            let (address, head) = self.read_message(parse_http_request).await?;
            let choice = authenticate(head.fields.first_value(b"proxy-authorization").and_then(parse_basic)).await?;
            let plain = (head.method != Method::Connect).then_some(head);
            (address, plain, choice)
        };

        Ok(ProxyRequest {
            destination: Destination {
                address,
                exit_region: choice.region,
            },
            session: choice.session,
            plain,
            grants: choice.grants,
        })
    }

    async fn read_socks_request(
        &mut self,
        authenticate: impl AsyncFnOnce(ClientLogin) -> Result<ExitChoice, ProxyError>,
    ) -> Result<(NodeAddress, ExitChoice), ProxyError> {
        use socks::SocksStep::{Connect, Login, Method};

        self.protocol = ClientProtocol::Socks(Method);
        // The user name chooses the exit, so it is asked for even where no login is required.
        let offers_password = self.read_message(socks::parse_greeting).await?;
        let choice = if offers_password {
            self.send(socks::USE_PASSWORD).await?;
            self.protocol = ClientProtocol::Socks(Login);
            let login = self.read_message(socks::parse_login).await?;
            let choice = authenticate(Some(login)).await?;
            self.send(socks::LOGIN_ACCEPTED).await?;
            choice
        } else {
            let choice = authenticate(None).await?;
            self.send(socks::USE_NO_LOGIN).await?;
            choice
        };

        self.protocol = ClientProtocol::Socks(Connect);
        let target = self.read_message(socks::parse_connect).await?;
        Ok((parse_destination(&target).ok_or(ProxyError::BAD_DESTINATION)?, choice))
    }

    /// Reads until the function `parse` finds a message and its length, and consumes that.
    async fn read_message<T>(&mut self, parse: impl Fn(&[u8]) -> Parsed<T>) -> Result<T, ProxyError> {
        let found = read_ahead(&mut self.stream, &mut self.timer, self.buffers, READ_TIMEOUT, parse).await;
        let (length, message) = found.map_err(|_| ProxyError::GONE)??;
        self.stream.input.consume(length);
        Ok(message)
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), ProxyError> {
        let is_sent = write_while_read(&mut self.stream.io, bytes).await;
        if is_sent { Ok(()) } else { Err(ProxyError::GONE) }
    }

    /// Tells the client that its tunnel is open, and sends the bytes that the destination has sent so far. Returns
    /// false if the client is gone.
    pub(super) async fn confirm_tunnel(&mut self, first_bytes: &[u8]) -> bool {
        let response = match self.protocol {
            ClientProtocol::Http => &b"HTTP/1.1 200 Connection established\r\n\r\n"[..],
            ClientProtocol::Socks(_) => &socks::CONNECTED,
        };
        self.send(&[response, first_bytes].concat()).await.is_ok()
    }

    /// Sends an error, and ends the connection.
    pub(super) async fn send_error(&mut self, ProxyError { status, code, reason }: ProxyError) {
        let response = match self.protocol {
            ClientProtocol::Socks(step) => socks::encode_error(step, code),
            // Clients show no body of a response to CONNECT, so the reason is also in the status line.
            ClientProtocol::Http => {
                let challenge = if status == 407 {
                    "Proxy-Authenticate: Basic realm=\"proxy\"\r\n"
                } else {
                    ""
                };
                let fields = format!(
                    "{challenge}Content-Type: text/plain\r\nContent-Length: {}",
                    reason.len() + 1
                );
                format!("HTTP/1.1 {status} {reason}\r\n{fields}\r\nConnection: close\r\n\r\n{reason}\n").into_bytes()
            }
        };

        if self.send(&response).await.is_ok() {
            close_after_response(&mut self.stream.io).await;
        }
    }
}

/// Ends a connection whose client may still be sending.
pub(super) async fn close_after_response(io: &mut Stream) {
    let linger = async {
        let _ = io.shutdown().await;
        let _ = copy(io, &mut sink()).await;
    };
    let _ = timeout(LINGER, linger).await;
}
