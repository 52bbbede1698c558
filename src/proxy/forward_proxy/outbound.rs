//! A connection towards the destination of a client, and the handshake with its exit.

use std::io;
use std::sync::Arc;

use evenkeel_core::http_client::tunnel::{authenticate_socks5, connect_socks5, open_http_tunnel, socks};
use evenkeel_core::model::{ExitProtocol, ExitSettings};
use evenkeel_core::peer_trunk::Carrier;
use evenkeel_core::view::PickedNode;

use super::error::ProxyError;
use super::request::ProxyRequest;
use crate::stream::{BufferedStream, Stream};

/// A connection towards the destination of a client.
pub(super) struct Outbound {
    pub(super) stream: BufferedStream<Stream>,
    /// Bytes of the destination that have arrived together with the response of the exit.
    pub(super) first_bytes: Vec<u8>,
    /// The exit; `None`: the connection is direct.
    pub(super) picked: Option<PickedNode>,
    /// The peer through which the connection leads to the exit.
    pub(super) carrier: Option<Arc<Carrier>>,
    /// False if the connection ends at an HTTP proxy, which forwards a plain request itself.
    pub(super) is_tunnel: bool,
}

/// The reason why an exit has opened no tunnel.
pub(super) enum OpenTunnelError {
    /// The exit works, but cannot or may not connect to the destination.
    Destination(ProxyError),
    /// The exit itself is at fault: for example, it breaks its protocol or rejects the login.
    Exit(io::Error),
}

impl OpenTunnelError {
    fn from_socks_reply(code: u8) -> Self {
        Self::Destination(match code {
            socks::NOT_ALLOWED => ProxyError::NOT_ALLOWED,
            socks::REFUSED => ProxyError::REFUSED,
            socks::TIMED_OUT => ProxyError::TIMEOUT,
            _ => ProxyError::UNREACHABLE,
        })
    }

    fn from_http_status(status: u16) -> Self {
        match status {
            401 | 407 => Self::Exit(io::Error::other("the proxy rejects the user or the password")),
            504 => Self::Destination(ProxyError::TIMEOUT),
            500.. => Self::Destination(ProxyError::UNREACHABLE),
            _ => Self::Destination(ProxyError::NOT_ALLOWED),
        }
    }
}

impl From<io::Error> for OpenTunnelError {
    fn from(error: io::Error) -> Self {
        Self::Exit(error)
    }
}

impl Outbound {
    /// Returns a connection that leads to the destination.
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream: BufferedStream::new(stream),
            first_bytes: Vec::new(),
            picked: None,
            carrier: None,
            is_tunnel: true,
        }
    }

    /// Asks the exit for a tunnel to the destination, with SOCKS5 or HTTP CONNECT. If an HTTP exit refuses the tunnel
    /// but may forward the plain request itself, this clears `is_tunnel` and succeeds.
    pub(super) async fn open_tunnel(
        &mut self,
        exit: &ExitSettings,
        request: &ProxyRequest,
    ) -> Result<(), OpenTunnelError> {
        let to = &request.destination.address;
        let io = &mut self.stream.io;

        if exit.protocol == ExitProtocol::Socks5 {
            authenticate_socks5(io, exit.login.as_ref()).await?;
            return match connect_socks5(io, to).await? {
                socks::SUCCEEDED => Ok(()),
                code => Err(OpenTunnelError::from_socks_reply(code)),
            };
        }

        // A plain request gets a tunnel too, because the errors of an exit can then be told from those of a website.
        match open_http_tunnel(io, to, exit.login.as_ref()).await? {
            Ok(first_bytes) => self.first_bytes = first_bytes,
            Err(refusal) if refusal.may_forward_requests() && request.plain.is_some() => {
                self.is_tunnel = false;
            }
            Err(refusal) => return Err(OpenTunnelError::from_http_status(refusal.status)),
        }
        Ok(())
    }
}
