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

    /// Opens the tunnel in the protocol of the exit. The outer error is a fault of the exit itself.
    pub(super) async fn open_tunnel(
        &mut self,
        exit: &ExitSettings,
        request: &ProxyRequest,
    ) -> io::Result<Result<(), ProxyError>> {
        let to = &request.destination.address;
        let io = &mut self.stream.io;

        if exit.protocol == ExitProtocol::Socks5 {
            authenticate_socks5(io, exit.login.as_ref()).await?;
            return Ok(match connect_socks5(io, to).await? {
                socks::SUCCEEDED => Ok(()),
                socks::NOT_ALLOWED => Err(ProxyError::NOT_ALLOWED),
                socks::REFUSED => Err(ProxyError::REFUSED),
                socks::TIMED_OUT => Err(ProxyError::TIMEOUT),
                _ => Err(ProxyError::UNREACHABLE),
            });
        }

        // A plain request gets a tunnel too, because the errors of an exit can then be told from those of a website.
        match open_http_tunnel(io, to, exit.login.as_ref()).await? {
            Ok(first_bytes) => self.first_bytes = first_bytes,
            Err(refusal) if refusal.may_forward_requests() && request.plain.is_some() => {
                self.is_tunnel = false;
            }
            Err(refusal) => {
                return match refusal.status {
                    401 | 407 => Err(io::Error::other("the proxy rejects the user or the password")),
                    504 => Ok(Err(ProxyError::TIMEOUT)),
                    500.. => Ok(Err(ProxyError::UNREACHABLE)),
                    _ => Ok(Err(ProxyError::NOT_ALLOWED)),
                };
            }
        }
        Ok(Ok(()))
    }
}
