//! Opens connections to nodes, and counts those that fail.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{CheckKind, Host, ListenerRole, Node, Pool, Transport};
use evenkeel_core::peer_trunk::{Carrier, CarryError};
use evenkeel_core::probe::ProbeError;
use evenkeel_core::sys;
use evenkeel_core::tls::{ClientHandshakeError, InnerProtocol, NodeTlsError};
use evenkeel_core::view::{NodeView, PickRequest, PickedNode};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::timeout;

use super::attempts::Attempts;
use super::carried::wait_connected;
use super::http::h1::error::ProtocolError;
use super::http::h2::SharedConnection;
use super::http::message::HttpVersion;
use super::http::silent_nodes::silence_timeout;
use super::listen::OpenListener;
use super::listener_counters::increment;
use super::stream::Stream;
use super::tls_stream::{ScratchBuffer, TlsStream};
use super::trunk_watch::{leave_stalled_node, run_opening_step, timeout_without_stalls, wait_for_trunk};
use super::upstream_pool::{ConnectionSetup, NodeConnection};
use super::worker::Worker;

/// Minimum time for opening a connection while another node is left, as a multiple of the time that health checks need
/// to connect. TLS needs several round trips.
const CONNECT_TIMES: u32 = 10;
/// Number of times that a request waits for an HTTP/2 connection that another one opens, and finds it full. Then it
/// opens its own: the node may permit very few streams.
const OPENING_WAITS_MAX: u32 = 3;
/// Maximum size of a request head on a shared HTTP/2 connection. nginx responds to a field of 8 KiB by closing the
/// connection, which would fail the requests of other clients.
const SHARED_HEAD_BYTES_MAX: usize = 7 * 1024;

/// The reason why a connection to a node could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// The connection was refused or reset, or the node cannot be reached.
    #[error("{0}")]
    Failed(io::Error),
    /// This peer has no free file descriptors, ports or memory. That says nothing about the node.
    #[error("this peer could not connect: {0}")]
    Own(io::Error),
    /// The connection was not opened within `connect_timeout`.
    #[error("no connection within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The connection was not opened in this time, which is shorter than `connect_timeout`, and another node can take
    /// the request.
    #[error("no connection within {} ms, and another node is available", .0.as_millis())]
    Late(Duration),
    /// The name of the node cannot be resolved at present, or its container is not at its address.
    #[error("the node currently has no address")]
    NoAddress,
    /// The settings of this peer lack the TLS profile of the node. That says nothing about the node.
    #[error(transparent)]
    Unready(#[from] NodeTlsError),
    /// The certificate of the node is not valid, or the TLS handshake failed.
    #[error("TLS: {0}")]
    Tls(ClientHandshakeError),
    /// The pool has `http2 = true`, and the node has not begun HTTP/2.
    #[error("{0}")]
    Http2(io::Error),
    /// No other peer carries the connection. That says nothing about the node.
    #[error(transparent)]
    Trunk(CarryError),
}

impl ConnectError {
    /// Converts the error of a socket that could not be connected to this address.
    pub(crate) fn from_socket(error: io::Error, address: SocketAddr) -> Self {
        if ProbeError::from_connect(&error, address).is_own() {
            Self::Own(error)
        } else {
            Self::Failed(error)
        }
    }

    /// Converts the error of a connection through another peer, which had `connect_timeout` for it.
    pub(crate) fn from_carrier(error: CarryError, connect_timeout: Duration) -> Self {
        match error {
            CarryError::Refused => Self::Failed(io::Error::other(error)),
            CarryError::Unreachable => Self::Timeout(connect_timeout),
            CarryError::NoTrunk | CarryError::Lost | CarryError::NotCarried | CarryError::Busy => Self::Trunk(error),
        }
    }
}

/// The TLS configuration for connections to one node.
#[derive(Debug)]
pub(crate) struct UpstreamTls {
    pub(crate) config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl UpstreamTls {
    /// Returns the TLS configuration for connections to a picked node; `None`: they do not use TLS.
    pub(crate) fn for_picked_node(
        worker: &Worker,
        picked: &PickedNode,
        inner_protocol: InnerProtocol,
    ) -> Result<Option<Self>, ConnectError> {
        Self::for_node(
            worker,
            picked.pool().settings(),
            picked.node().settings(),
            inner_protocol,
        )
    }

    /// Returns the TLS configuration for a connection to a node that relays bytes from a listener with this role;
    /// `None`: it does not use TLS.
    pub(crate) fn for_relay(
        worker: &Worker,
        pool: &Pool,
        node: &Node,
        role: Option<ListenerRole>,
    ) -> Result<Option<Self>, ConnectError> {
        match role {
            None => Self::for_node(worker, pool, node, relayed_protocol(pool, node)),
            // PostgreSQL clients and servers negotiate TLS within their own protocol, which is relayed.
            Some(_) => Ok(None),
        }
    }

    fn for_node(
        worker: &Worker,
        pool: &Pool,
        node: &Node,
        inner_protocol: InnerProtocol,
    ) -> Result<Option<Self>, ConnectError> {
        let transport = pool.transport(node);
        if transport == Transport::Plain {
            return Ok(None);
        }

        let profiles = worker.shared.tls.load();
        let found = profiles.of(&transport, inner_protocol, &node.address.host)?;
        Ok(found.map(|(config, name)| Self { config, name }))
    }
}

/// Returns the protocol of relayed connections to a node, according to its health checks. gRPC servers close a TLS
/// connection for which HTTP/2 was not negotiated (ALPN).
fn relayed_protocol(pool: &Pool, node: &Node) -> InnerProtocol {
    // A check at another port says nothing about the port for connections.
    let mut checks = pool.checks.iter().skip(usize::from(node.check_port.is_some()));
    let is_grpc = checks.any(|check| check.port.is_none() && matches!(check.kind, CheckKind::Grpc(_)));
    if is_grpc {
        InnerProtocol::Http2
    } else {
        InnerProtocol::Bytes
    }
}

/// The properties of a request that decide which connection it can use.
#[derive(Debug)]
pub(crate) struct ConnectionNeeds {
    pub(crate) node_version: HttpVersion,
    pub(crate) head_bytes: usize,
    /// True if the request may be sent again if the node is just closing the connection.
    pub(crate) is_replayable: bool,
    /// True if the request has lost a connection already, so it gets no idle one. A shared one counts as new.
    pub(crate) fresh_only: bool,
    /// True if the request can be sent before a peer in between has connected, because all of it is kept.
    pub(crate) may_go_ahead: bool,
    /// The PROXY header that names the client, if the node expects one.
    pub(crate) proxy_header: Option<Box<[u8]>>,
}

impl ConnectionNeeds {
    /// Returns true if the request may share an HTTP/2 connection with other requests.
    fn may_share(&self) -> bool {
        self.head_bytes <= SHARED_HEAD_BYTES_MAX && self.proxy_header.is_none()
    }
}

/// Returns a connection or an HTTP/2 stream for a request to a node, with its idle time if it is reused.
///
/// With `alternatives`, a slow connection attempt may be given up for another node: see [`connect_or_fail_early`].
pub(crate) async fn reuse_or_connect(
    worker: &Rc<Worker>,
    picked: &PickedNode,
    needs: ConnectionNeeds,
    alternatives: Option<(&PickRequest<'_>, &Attempts)>,
) -> Result<(NodeConnection, Option<Duration>), ConnectError> {
    let protocol = if needs.node_version.is_http2() {
        InnerProtocol::Http2
    } else {
        InnerProtocol::Http
    };
    let tls = UpstreamTls::for_picked_node(worker, picked, protocol)?;

    if let Some((connection, idle_time)) = take_from_pool(worker, picked.node(), &needs, tls.as_ref()) {
        // With `fresh_only`, this is a stream on a shared HTTP/2 connection, which counts as new.
        let idle_time = if needs.fresh_only { None } else { Some(idle_time) };
        return Ok((connection, idle_time));
    }

    // On the heap, so that requests over open connections do not need the memory.
    let mut connecting = Box::pin(connect_for_request(worker, picked, &needs, tls.as_ref()));
    let connection = match alternatives {
        Some((pick_request, attempts)) => {
            Box::pin(connect_or_fail_early(
                worker,
                picked,
                needs.is_replayable,
                pick_request,
                attempts,
                connecting.as_mut(),
            ))
            .await
        }
        None => connecting.await,
    };
    Ok((connection?, None))
}

/// Takes an idle HTTP/1 connection, or opens a stream on a shared HTTP/2 connection. Also returns the idle time.
fn take_from_pool(
    worker: &Worker,
    node: &NodeView,
    needs: &ConnectionNeeds,
    tls: Option<&UpstreamTls>,
) -> Option<(NodeConnection, Duration)> {
    let settings = &worker.shared.settings.idle;
    let config = tls.map(|tls| &tls.config);
    match needs.node_version {
        HttpVersion::Http2 if needs.may_share() => {
            worker.idle.borrow_mut().open_stream(node, config, sys::now(), settings)
        }
        HttpVersion::Http1 if !needs.fresh_only => {
            let header = needs.proxy_header.as_deref();
            let mut idle = worker.idle.borrow_mut();
            idle.take_reusable(node, config, header, sys::now(), needs.is_replayable, settings)
        }
        _ => None,
    }
}

/// Opens a connection for a request that has found none to reuse.
async fn connect_for_request(
    worker: &Rc<Worker>,
    picked: &PickedNode,
    needs: &ConnectionNeeds,
    tls: Option<&UpstreamTls>,
) -> Result<NodeConnection, ConnectError> {
    let node = picked.node();
    let header = needs.proxy_header.as_deref();
    let connect_timeout = picked.pool().settings().connect_timeout;
    if needs.node_version.is_http2() {
        let opening = pin!(open_http2_connection(
            worker,
            node,
            connect_timeout,
            tls,
            header,
            needs.may_share()
        ));
        return timeout_opening(node, connect_timeout, opening)
            .await
            .unwrap_or(Err(ConnectError::Timeout(connect_timeout)));
    }

    increment(&node.live.counts.connections);
    let connection = begin_connection(node, connect_timeout, tls, header, &worker.scratch).await?;
    if needs.may_go_ahead {
        Ok(connection)
    } else {
        confirm(node, connection, connect_timeout).await
    }
}

/// Returns a stream on a new HTTP/2 connection. Of several concurrent requests with `may_share`, only the first opens a
/// connection. The others wait, and then try to get a stream on that connection.
async fn open_http2_connection(
    worker: &Rc<Worker>,
    node: &NodeView,
    connect_timeout: Duration,
    tls: Option<&UpstreamTls>,
    proxy_header: Option<&[u8]>,
    may_share: bool,
) -> Result<NodeConnection, ConnectError> {
    // Other requests to the node wait until this guard is dropped.
    let _opening_guard = if may_share {
        match wait_for_turn_to_open(worker, node, tls).await {
            OpeningTurn::Granted(guard) => Some(guard),
            OpeningTurn::WaitedTooOften => None,
            OpeningTurn::OpenedByOther(stream) => return Ok(stream),
        }
    } else {
        None
    };

    increment(&node.live.counts.connections);
    let NodeConnection { stream, setup } =
        begin_connection(node, connect_timeout, tls, proxy_header, &worker.scratch).await?;
    let handshaking = pin!(SharedConnection::handshake(worker, stream));
    let handshake = run_opening_step(&node.live, setup.carrier.as_deref(), handshaking)
        .await
        .map_err(ConnectError::Trunk)?;
    let multiplexed = handshake.map_err(|error| match setup.carry_error() {
        Some(carry_error) => ConnectError::from_carrier(carry_error, connect_timeout),
        None => ConnectError::Http2(error),
    })?;

    let connection = NodeConnection {
        stream: multiplexed,
        setup,
    };
    let Some(request_stream) = connection.open_stream() else {
        let error = io::Error::other("the node permits no HTTP/2 stream");
        return Err(ConnectError::Http2(error));
    };
    if may_share {
        worker.idle.borrow_mut().share(&node.live, connection);
    }
    Ok(request_stream)
}

/// The result of waiting for the turn to open a shared HTTP/2 connection.
enum OpeningTurn {
    /// This request opens the connection. Other requests wait until the sender is dropped.
    Granted(watch::Sender<()>),
    /// This request opens a connection although another request is opening one too.
    WaitedTooOften,
    /// Another request has opened a connection, and this request has a stream on it.
    OpenedByOther(NodeConnection),
}

/// Waits while other requests open an HTTP/2 connection to the node, at most [`OPENING_WAITS_MAX`] times.
async fn wait_for_turn_to_open(worker: &Worker, node: &NodeView, tls: Option<&UpstreamTls>) -> OpeningTurn {
    let mut waits = 0;
    loop {
        let turn = worker.idle.borrow_mut().begin_opening(&node.live);
        let mut other_opening = match turn {
            Ok(guard) => return OpeningTurn::Granted(guard),
            Err(_) if waits >= OPENING_WAITS_MAX => return OpeningTurn::WaitedTooOften,
            Err(other_opening) => other_opening,
        };

        // Another request is opening a connection, and closes this channel when it is done.
        let _ = other_opening.changed().await;
        waits += 1;

        let config = tls.map(|tls| &tls.config);
        let settings = &worker.shared.settings.idle;
        if let Some((stream, _)) = worker.idle.borrow_mut().open_stream(node, config, sys::now(), settings) {
            return OpeningTurn::OpenedByOther(stream);
        }
    }
}

/// Waits for the connection `connecting` to the picked node. The kernel of a frozen node still accepts connections, but
/// a TLS handshake gets no response. So if the connection takes long and another healthy node can take the request or
/// client connection, this fails before `connect_timeout`. Nothing was sent yet.
///
/// A session stays at its node, unless its request is replayable.
///
/// It also fails if all trunks to the node are silent and there is another way.
pub(crate) async fn connect_or_fail_early(
    worker: &Worker,
    picked: &PickedNode,
    is_replayable: bool,
    pick_request: &PickRequest<'_>,
    attempts: &Attempts,
    connecting: Pin<&mut impl Future<Output = Result<NodeConnection, ConnectError>>>,
) -> Result<NodeConnection, ConnectError> {
    let node = picked.node();
    let connecting = pin!(leave_late_node(
        worker,
        picked,
        is_replayable,
        pick_request,
        attempts,
        connecting
    ));
    if !node.settings().is_carried {
        return connecting.await;
    }

    let has_other_way = || attempts.has_other_way(worker, picked, pick_request);
    // On the heap, so that direct connections do not need the memory.
    Box::pin(leave_stalled_node(&node.live, has_other_way, connecting))
        .await
        .map_err(ConnectError::Trunk)?
}

/// Waits for a connection, and fails with [`ConnectError::Late`] if it takes long and another node can take over.
async fn leave_late_node(
    worker: &Worker,
    picked: &PickedNode,
    is_replayable: bool,
    pick_request: &PickRequest<'_>,
    attempts: &Attempts,
    mut connecting: Pin<&mut impl Future<Output = Result<NodeConnection, ConnectError>>>,
) -> Result<NodeConnection, ConnectError> {
    let node = picked.node();
    let pool = picked.pool().settings();

    let time_for_node = connect_patience(node);
    let patience = time_for_node.saturating_add(node.live.trunks.detection_time());
    let may_switch_node = pool.avoid_silent_nodes && (is_replayable || !pick_request.ask.stays_at(node));
    if !may_switch_node || patience >= pool.connect_timeout {
        return connecting.await;
    }

    let began = sys::now();
    if let Some(connected) = timeout_opening(node, time_for_node, connecting.as_mut()).await {
        return connected;
    }

    // If this peer is late itself, the node is not to blame, and another attempt would add to the load.
    let is_punctual = sys::now().saturating_duration_since(began) < patience + patience / 4;
    if is_punctual && attempts.can_switch_node(worker, picked, pick_request) {
        return Err(ConnectError::Late(patience));
    }
    connecting.await
}

/// Returns how long to wait for a connection to `node` before another node is considered.
fn connect_patience(node: &NodeView) -> Duration {
    let slow_connect_time = node.connect_time().unwrap_or_default().saturating_mul(CONNECT_TIMES);
    let address_count = u32::try_from(node.addresses.len()).unwrap_or(u32::MAX);
    let patience_per_address = silence_timeout(node.live.response_time()).max(slow_connect_time);
    patience_per_address.saturating_mul(address_count)
}

/// Waits for a connection for which a node has the time `limit`; `None`: the node has used it up.
pub(crate) async fn timeout_opening<T>(
    node: &NodeView,
    limit: Duration,
    opening: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    if node.settings().is_carried {
        timeout_without_stalls(&node.live, limit, opening).await
    } else {
        timeout(limit, opening).await.ok()
    }
}

/// Waits until a connection from [`begin_connection`] has reached its node.
pub(crate) async fn confirm(
    node: &NodeView,
    mut connection: NodeConnection,
    connect_timeout: Duration,
) -> Result<NodeConnection, ConnectError> {
    let carrier = connection.setup.carrier.as_deref();
    run_opening_step(&node.live, carrier, pin!(wait_connected(&mut connection.stream)))
        .await
        .map_err(ConnectError::Trunk)?
        .map_err(|error| ConnectError::from_carrier(error, connect_timeout))?;
    Ok(connection)
}

/// Opens a connection to the first address of `node` that accepts one. It begins with the PROXY header, if there is
/// one, and then with TLS. A connection through another peer without TLS may still be refused: see [`confirm`].
///
/// The last ACK of the TCP handshake is delayed until the first bytes are sent, so the node does not see the connection
/// before then. A caller that has nothing to send must call [`Stream::send_delayed_ack`].
pub(crate) async fn begin_connection(
    node: &NodeView,
    connect_timeout: Duration,
    tls: Option<&UpstreamTls>,
    proxy_header: Option<&[u8]>,
    scratch: &ScratchBuffer,
) -> Result<NodeConnection, ConnectError> {
    let new_connection = |stream, address, carrier| NodeConnection {
        stream,
        setup: ConnectionSetup {
            address,
            opened: sys::now(),
            tls: tls.map(|tls| Arc::clone(&tls.config)),
            proxy_header: proxy_header.map(Box::from),
            carrier,
        },
    };

    if node.settings().is_carried
        && let Some(&address) = node.addresses.first()
    {
        let (stream, carrier) = Box::pin(connect_through_carrier(
            node,
            connect_timeout,
            tls,
            proxy_header,
            scratch,
        ))
        .await?;
        return Ok(new_connection(stream, address, Some(carrier)));
    }

    let mut last_error = ConnectError::NoAddress;
    let mut time_left = connect_timeout;
    for (index, &address) in node.addresses.iter().enumerate() {
        // An unreachable address must not use up the time of the addresses after it.
        let later_addresses = u32::try_from(node.addresses.len() - index - 1).unwrap_or(u32::MAX);
        let address_timeout = time_left / (later_addresses + 1);

        let began = sys::now();
        let connecting = connect_to_address(&node.settings().address.host, address, tls, proxy_header, scratch);
        let connected = timeout(address_timeout, connecting)
            .await
            .unwrap_or(Err(ConnectError::Timeout(connect_timeout)));
        match connected {
            // The address may have passed to another container since the attempt began.
            Ok(_) if node.live.is_address_stale() => return Err(ConnectError::NoAddress),
            Ok(stream) => return Ok(new_connection(stream, address, None)),
            Err(error) => last_error = error,
        }
        time_left = time_left.saturating_sub(sys::now().saturating_duration_since(began));
    }
    Err(last_error)
}

/// Asks another peer, the carrier, to connect to the node on behalf of this peer. Then sends the PROXY header and
/// performs the TLS handshake, if the node needs them.
async fn connect_through_carrier(
    node: &NodeView,
    connect_timeout: Duration,
    tls: Option<&UpstreamTls>,
    proxy_header: Option<&[u8]>,
    scratch: &ScratchBuffer,
) -> Result<(Stream, Arc<Carrier>), ConnectError> {
    let convert = |error| ConnectError::from_carrier(error, connect_timeout);
    let trunk = wait_for_trunk(&node.live).await;
    let (carrier, stream) = Carrier::open(trunk, node.key, connect_timeout).map_err(convert)?;

    let greeted = {
        let greeting = pin!(greet_node(Stream::Carried(stream), tls, proxy_header, scratch));
        let step = pin!(run_opening_step(&node.live, Some(&*carrier), greeting));
        let in_time = timeout_without_stalls(&node.live, connect_timeout, step).await;
        in_time
            .ok_or(ConnectError::Timeout(connect_timeout))?
            .map_err(convert)?
    };
    // If the carrier has failed, its error is the cause of the failed greeting.
    let stream = greeted.map_err(|error| carrier.error().map_or(error, convert))?;
    Ok((stream, carrier))
}

async fn connect_to_address(
    host: &Host,
    address: SocketAddr,
    tls: Option<&UpstreamTls>,
    proxy_header: Option<&[u8]>,
    scratch: &ScratchBuffer,
) -> Result<Stream, ConnectError> {
    let stream = sys::connect_with_delayed_ack(host, address)
        .await
        .map_err(|error| ConnectError::from_socket(error, address))?;
    stream.tune();
    greet_node(Stream::Plain(stream), tls, proxy_header, scratch).await
}

/// Sends the PROXY header on a new connection, and performs the TLS handshake.
async fn greet_node(
    mut stream: Stream,
    tls: Option<&UpstreamTls>,
    proxy_header: Option<&[u8]>,
    scratch: &ScratchBuffer,
) -> Result<Stream, ConnectError> {
    if let Some(header) = proxy_header {
        stream.write_all(header).await.map_err(ConnectError::Failed)?;
    }

    let Some(UpstreamTls { config, name }) = tls else {
        return Ok(stream);
    };
    let failed = |error| ConnectError::Tls(ClientHandshakeError::new(error, name.clone()));
    let session = ClientConnection::new(Arc::clone(config), name.clone())
        .map(Connection::Client)
        .map_err(|error| failed(io::Error::other(error)))?;

    let mut stream = Box::new(TlsStream::new(stream, session, scratch.clone(), Vec::new()));
    poll_fn(|cx| stream.poll_handshake(cx)).await.map_err(failed)?;
    Ok(Stream::Tls(stream))
}

/// Reports a failed connection to a node like [`report_node_connect_failure`], and counts it for this listener too.
pub(crate) fn report_connect_failure(
    worker: &Worker,
    listener: &OpenListener,
    picked: &PickedNode,
    error: &ConnectError,
) {
    match error {
        ConnectError::Own(_) | ConnectError::Unready(_) | ConnectError::Trunk(_) => {
            increment(&listener.failures.connects_own_fault);
        }
        ConnectError::Timeout(_) | ConnectError::Late(_) => increment(&listener.failures.timeouts_connect),
        ConnectError::Failed(_) | ConnectError::NoAddress | ConnectError::Tls(_) | ConnectError::Http2(_) => {}
    }
    report_node_connect_failure(worker, picked, error);
}

/// Counts a failed connection for the node, but not for a listener, and marks the node as suspect. Does neither if the
/// cause is this peer, for example a lack of file descriptors.
pub(crate) fn report_node_connect_failure(worker: &Worker, picked: &PickedNode, error: &ConnectError) {
    let node = picked.node();
    match error {
        ConnectError::Own(_) => {
            if let Some(times) = worker.connects_failed.count_and_take_if_due(sys::now()) {
                tracing::warn!(node = %node.settings().id, %error, times,
                    "this peer lacks resources to connect to a node; check LimitNOFILE and the free local ports");
            }
            return;
        }
        // A missing TLS profile or carrier is already reported in the log and in the health of this peer.
        ConnectError::Unready(_) | ConnectError::Trunk(_) => return,
        // This needs a warning, because a health check that only connects finds nothing wrong with the node.
        ConnectError::Http2(_) => warn_once_about_http2(picked, error),
        ConnectError::Timeout(_)
        | ConnectError::Late(_)
        | ConnectError::Failed(_)
        | ConnectError::NoAddress
        | ConnectError::Tls(_) => {}
    }

    increment(&node.live.counts.connect_failures);
    if matches!(error, ConnectError::Failed(_)) {
        node.live.record_refusal();
    }
    tracing::debug!(node = %node.settings().id, %error, "a connection to a node failed");
    match error {
        ConnectError::Late(waited) => {
            let is_during_wait = |time| sys::now().saturating_duration_since(time) < *waited;
            let has_responded_meanwhile = node.live.last_response().is_some_and(is_during_wait);
            if !has_responded_meanwhile {
                worker.report_silent_node(node);
            }
        }
        _ => worker.report_failed_node(node),
    }
}

/// Logs that the node does not speak HTTP/2, unless that was logged for this node before.
fn warn_once_about_http2(picked: &PickedNode, error: &ConnectError) {
    let node = picked.node();
    let is_tolerated = false;
    let error_bit = ProtocolError::NotHttp.bit(is_tolerated);
    let is_first_time = node.live.counts.mark_error_logged(error_bit);
    if is_first_time {
        tracing::warn!(node = %node.settings().id, pool = %picked.pool().settings().name, %error,
            "Cannot use HTTP/2 with a node. Enable it there, or remove \"http2 = true\" from its pool.");
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use socket2::{Domain, Socket, Type};

    use super::*;

    /// Reserves a port at which nothing listens.
    fn reserve_port(ip: IpAddr) -> io::Result<(Socket, SocketAddr)> {
        let any_port = SocketAddr::new(ip, 0);
        let socket = Socket::new(Domain::for_address(any_port), Type::STREAM, None)?;
        socket.bind(&any_port.into())?;
        let address = socket.local_addr()?.as_socket().unwrap();
        Ok((socket, address))
    }

    #[tokio::test]
    async fn a_closed_port_is_a_failure_of_the_node() {
        for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)] {
            let reserved = reserve_port(ip);
            // Many containers have no IPv6. Then there is no port to reserve, and no local address for a connection.
            let address = reserved
                .as_ref()
                .map_or(SocketAddr::new(ip, 1), |(_, address)| *address);
            let connected = connect_to_address(&Host::Ip(ip), address, None, None, &ScratchBuffer::default()).await;
            assert!(
                matches!(connected, Err(ConnectError::Failed(_))),
                "{address}: {connected:?}"
            );
        }
    }
}
