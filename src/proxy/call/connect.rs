//! Opens connections to nodes for a program. Unlike those of workers, they can move between threads.

use std::fmt::{self, Debug};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use evenkeel_core::model::{ConnectionInfo, Pool};
use evenkeel_core::peer_trunk::Carrier;
use evenkeel_core::sys;
use evenkeel_core::tls::{ClientHandshakeError, InnerProtocol};
use evenkeel_core::view::{NodeView, PickedNode};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower::BoxError;

use super::{CallError, ProgramCaller};
use crate::connect::{ConnectError, timeout_opening};
use crate::http::h2::UNCONFIRMED_MAX;
use crate::listener_counters::increment;
use crate::trunk_watch::{run_opening_step, wait_for_trunk};

/// The bytes of a connection, with or without TLS or a peer in between.
pub(super) trait Io: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Unpin> Io for T {}

/// A connection, with the peer that carries it.
type Opened = (Box<dyn Io>, Option<Arc<Carrier>>);

/// A connection before the PROXY header and TLS.
struct RawConnection {
    io: Box<dyn Io>,
    /// The peer that carries the connection; `None`: the connection is direct.
    carrier: Option<Arc<Carrier>>,
    /// The addresses of a direct connection, for the PROXY header.
    addresses: Option<ConnectionInfo>,
}

impl ProgramCaller {
    /// Opens a connection within the `connect_timeout` of the pool. It begins with the PROXY header and with TLS, if
    /// the pool has them.
    pub(super) async fn connect(
        &self,
        pool: &Pool,
        node: &NodeView,
        protocol: InnerProtocol,
    ) -> Result<Opened, ConnectError> {
        let tls = self.tls.load().of(
            &pool.transport(node.settings()),
            protocol,
            &node.settings().address.host,
        )?;
        increment(&node.live.counts.connections);

        let opening = async {
            let RawConnection {
                mut io,
                carrier,
                addresses,
            } = open(node, pool.connect_timeout, protocol).await?;
            if let Some(version) = pool.proxy_protocol {
                io.write_all(&version.header(addresses.as_ref()))
                    .await
                    .map_err(ConnectError::Failed)?;
            }
            if let Some((config, name)) = tls {
                let handshake = pin!(TlsConnector::from(config).connect(name.clone(), io));
                let secured = run_opening_step(&node.live, carrier.as_deref(), handshake)
                    .await
                    .map_err(ConnectError::Trunk)?;
                io = Box::new(secured.map_err(|error| ConnectError::Tls(ClientHandshakeError::new(error, name)))?);
            }
            Ok((io, carrier))
        };

        let within = pool.connect_timeout;
        let opening = pin!(opening);
        timeout_opening(node, within, opening)
            .await
            .unwrap_or(Err(ConnectError::Timeout(within)))
    }

    /// Counts a failed connection and suspects its node, unless the cause is elsewhere. Returns the error for the
    /// program.
    pub(super) fn report_connect_failure(&self, node: &NodeView, error: ConnectError) -> CallError {
        if is_fault_of_node(&error) {
            increment(&node.live.counts.connect_failures);
            self.report_failed_node(node);
        }

        // A program can inspect an `io::Error`, but cannot name the other types.
        let error: BoxError = match error {
            ConnectError::Failed(error) => Box::new(error),
            other => Box::new(other),
        };
        CallError::Connect {
            node: node.settings().id.clone(),
            error,
        }
    }
}

/// Returns false if this peer or a peer in between is the reason why a connection has failed.
pub(super) fn is_fault_of_node(error: &ConnectError) -> bool {
    !matches!(
        error,
        ConnectError::Own(_) | ConnectError::Unready(_) | ConnectError::Trunk(_)
    )
}

/// Connects through a peer, or to the first address of the node that accepts.
async fn open(
    node: &NodeView,
    connect_timeout: Duration,
    protocol: InnerProtocol,
) -> Result<RawConnection, ConnectError> {
    if node.settings().is_carried {
        let convert = |error| ConnectError::from_carrier(error, connect_timeout);
        let trunk = wait_for_trunk(&node.live).await;
        let (carrier, mut stream) = Carrier::open(trunk, node.key, connect_timeout).map_err(convert)?;
        let confirming = std::future::poll_fn(|cx| stream.poll_connected(cx));
        let confirmed = run_opening_step(&node.live, Some(&*carrier), pin!(confirming)).await;
        confirmed.map_err(ConnectError::Trunk)?.map_err(convert)?;
        return Ok(RawConnection {
            io: Box::new(stream),
            carrier: Some(carrier),
            addresses: None,
        });
    }

    let mut last_error = ConnectError::NoAddress;
    for &address in &node.addresses {
        // An unreachable address must not use up the time of the addresses after it.
        let time_per_address = connect_timeout / u32::try_from(node.addresses.len()).unwrap_or(u32::MAX);
        let host = &node.settings().address.host;
        let Ok(connected) = timeout(time_per_address, sys::connect_to_node(host, address)).await else {
            last_error = ConnectError::Timeout(connect_timeout);
            continue;
        };

        match connected {
            Ok(_) if node.live.is_address_stale() => return Err(ConnectError::NoAddress),
            Ok(stream) => {
                stream.tune();
                if matches!(protocol, InnerProtocol::Http2)
                    && let Some(socket) = stream.kernel()
                {
                    // Best effort: a Unix socket has no such option.
                    let _ = SockRef::from(socket).set_tcp_user_timeout(Some(UNCONFIRMED_MAX));
                }

                let addresses = stream
                    .local_addr()
                    .ok()
                    .map(|local| ConnectionInfo::new(local, address));
                return Ok(RawConnection {
                    io: Box::new(stream),
                    carrier: None,
                    addresses,
                });
            }
            Err(error) => {
                if error.kind() == io::ErrorKind::ConnectionRefused {
                    node.live.record_refusal();
                }
                last_error = ConnectError::from_socket(error, address);
            }
        }
    }
    Err(last_error)
}

/// A connection to a node, from [`Node::connect`](super::Node::connect). It counts for its node until it is dropped.
pub struct NodeStream {
    pub(super) io: Box<dyn Io>,
    /// Makes the connection count for its node.
    pub(super) permit: Arc<PickedNode>,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl Debug for NodeStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeStream")
            .field("node", &self.permit.node().settings().id)
            .finish_non_exhaustive()
    }
}

impl AsyncRead for NodeStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for NodeStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
