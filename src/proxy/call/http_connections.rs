//! The HTTP connections of a program to nodes: idle ones for HTTP/1.1, and shared ones for HTTP/2. Their tasks run in
//! the runtime of the program.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_core::model::{AdminState, NodeKey};
use evenkeel_core::peer_trunk::{Carrier, CarryError};
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, PickedNode, ViewCell};
use http::uri::Authority;
use hyper::client::conn::{http1, http2};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::connect::Io;
use super::frozen_nodes::{FROZEN, QuietPeriod};
use super::request_body::RequestBody;
use super::socket::WatchedSocket;
use super::{CallError, RespondingNode};
use crate::ConnectionPoolSettings;

/// Interval at which idle connections are checked. A peer that carries one waits for it when it shuts down.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of HTTP/2 connections to a node that take calls. If all are full, calls wait on them for a stream.
const SHARED_CONNECTIONS_MAX: usize = 32;

/// A connection for one request.
#[derive(Debug)]
pub(super) struct CallConnection {
    pub(super) sender: Sender,
    pub(super) setup: Arc<Setup>,
    /// The time of the last request; `None`: the connection is new.
    pub(super) used_at: Option<Instant>,
    /// The place of the request on an HTTP/2 connection. The upload shares it, because it may outlast the response.
    pub(super) stream: Option<Arc<StreamPermit>>,
}

impl CallConnection {
    pub(super) fn new(sender: Sender, setup: Arc<Setup>) -> Self {
        Self {
            sender,
            setup,
            used_at: None,
            stream: None,
        }
    }

    /// Returns a handle to an HTTP/2 connection for one more request.
    fn open_stream(&mut self, now: Instant) -> Option<Self> {
        let Sender::Http2(sender) = &self.sender else {
            return None;
        };
        Some(Self {
            sender: Sender::Http2(sender.clone()),
            setup: Arc::clone(&self.setup),
            used_at: self.used_at.replace(now),
            stream: Some(StreamPermit::new(&self.setup)),
        })
    }
}

/// Counts as one stream of an HTTP/2 connection until it is dropped.
#[derive(Debug)]
pub(super) struct StreamPermit(Arc<Setup>);

impl StreamPermit {
    fn new(setup: &Arc<Setup>) -> Arc<Self> {
        setup.streams.fetch_add(1, Relaxed);
        Arc::new(Self(Arc::clone(setup)))
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Relaxed);
    }
}

/// The half of a connection that takes requests.
#[derive(Debug)]
pub(super) enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

/// The state of a connection that all its requests share.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) carrier: Option<Arc<Carrier>>,
    /// The host and the port of the node.
    pub(super) authority: Authority,
    pub(super) node: RespondingNode,
    pub(super) is_http2: bool,
    pub(super) socket: Arc<WatchedSocket>,
    pub(super) quiet: Mutex<QuietPeriod>,
    /// The number of HTTP/2 streams that the node permits.
    pub(super) streams_max: AtomicUsize,
    streams: AtomicUsize,
    opened: Instant,
}

impl Setup {
    pub(super) fn new(
        node: &NodeView,
        authority: Authority,
        io: Box<dyn Io>,
        carrier: Option<Arc<Carrier>>,
        is_http2: bool,
    ) -> Self {
        let opened = sys::now();
        Self {
            carrier,
            authority,
            node: RespondingNode::new(node),
            is_http2,
            socket: Arc::new(WatchedSocket::new(io, is_http2)),
            quiet: Mutex::new(QuietPeriod::new(opened)),
            streams_max: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            opened,
        }
    }

    /// Returns the reason why the connection has failed at a peer in between.
    pub(super) fn carry_error(&self) -> Option<CarryError> {
        self.carrier.as_ref()?.error()
    }

    pub(super) fn is_frozen(&self) -> bool {
        sys::lock(&self.quiet).is_frozen
    }

    /// Closes the connection at once, with all its requests.
    pub(super) fn abort(&self, reason: &'static str) {
        if let Some(carrier) = &self.carrier {
            carrier.abort_on_close();
        }
        self.socket.close(reason);
    }

    /// Converts an error of this connection for the program.
    pub(super) fn to_call_error(&self, error: hyper::Error) -> CallError {
        let node = self.node.id().clone();
        if self.is_frozen() {
            return CallError::Response {
                node,
                error: FROZEN.into(),
            };
        }
        CallError::from_hyper(node, error)
    }

    fn has_free_stream(&self) -> bool {
        self.streams.load(Relaxed) < self.streams_max.load(Relaxed)
    }
}

/// The open connections to all nodes.
#[derive(Debug)]
pub(super) struct HttpConnections {
    settings: ConnectionPoolSettings,
    /// `None`: the peer has stopped.
    nodes: Mutex<Option<HashMap<NodeKey, OpenConnections>>>,
    /// Notified when a node gets an entry.
    added: Notify,
}

#[derive(Debug, Default)]
struct OpenConnections {
    /// The connections for HTTP/1.1, the last used one at the end.
    idle: Vec<CallConnection>,
    /// The connections for HTTP/2. Calls fill the first ones, so that the others become idle.
    shared: Vec<CallConnection>,
    /// Locked while a request opens a shared connection.
    opening: Arc<tokio::sync::Mutex<()>>,
}

impl OpenConnections {
    fn least_busy(&mut self) -> Option<&mut CallConnection> {
        self.shared
            .iter_mut()
            .min_by_key(|shared| shared.setup.streams.load(Relaxed))
    }
}

impl HttpConnections {
    pub(super) fn new(settings: ConnectionPoolSettings) -> Self {
        Self {
            settings,
            nodes: Mutex::new(Some(HashMap::new())),
            added: Notify::new(),
        }
    }

    /// Keeps an HTTP/1.1 connection for further requests. hyper closes one whose response was not read.
    pub(super) fn release(&self, picked: &PickedNode, mut connection: CallConnection) {
        if connection.setup.is_http2 {
            return;
        }

        connection.used_at = Some(sys::now());
        let count_max = picked
            .pool()
            .settings()
            .idle_connections
            .map_or(self.settings.connections_max, |count| count as usize);
        self.with_node(picked.node(), |open| {
            if open.idle.len() < count_max {
                open.idle.push(connection);
            }
        });
    }

    /// Keeps a new HTTP/2 connection, and returns the handle for its first request.
    pub(super) fn add_shared(
        &self,
        node: &NodeView,
        sender: http2::SendRequest<RequestBody>,
        setup: Arc<Setup>,
    ) -> CallConnection {
        let mut first = CallConnection::new(Sender::Http2(sender.clone()), Arc::clone(&setup));
        first.stream = Some(StreamPermit::new(&setup));

        self.with_node(node, |open| {
            open.shared.push(CallConnection::new(Sender::Http2(sender), setup));
        });
        first
    }

    /// Returns the lock that a request holds while it opens an HTTP/2 connection to a node.
    pub(super) fn opening_lock(&self, node: &NodeView) -> Arc<tokio::sync::Mutex<()>> {
        self.with_node(node, |open| Arc::clone(&open.opening))
            .unwrap_or_default()
    }

    /// Gives no further request to a connection that has failed.
    pub(super) fn discard(&self, node: &NodeView, setup: &Arc<Setup>) {
        self.with_node(node, |node| {
            node.shared.retain(|shared| !Arc::ptr_eq(&shared.setup, setup));
        });
    }

    pub(super) fn close(&self) {
        *self.lock() = None;
    }

    pub(super) async fn keep_closing_unusable(&self, view: &ViewCell) {
        loop {
            if self.lock().as_ref().is_none_or(HashMap::is_empty) {
                self.added.notified().await;
            }
            sleep(SWEEP_INTERVAL).await;
            self.close_unusable(view, sys::now());
        }
    }

    /// Closes the connections that are too old or idle for too long, and all to nodes that take no more requests.
    fn close_unusable(&self, view: &ViewCell, now: Instant) {
        let mut nodes = self.lock();
        let Some(nodes) = &mut *nodes else { return };

        let serves = |node: &NodeView| node.state.admin == AdminState::Enabled && node.may_work();
        nodes.retain(|key, open| {
            open.idle.retain(|connection| self.is_usable(connection, now));
            open.shared.retain(|connection| self.is_usable(connection, now));

            let is_used = !open.idle.is_empty() || !open.shared.is_empty() || open.opening.try_lock().is_err();
            is_used && view.read(|view| view.node_by_key(*key).is_some_and(|(_, node)| serves(node)))
        });
    }

    /// Takes the idle HTTP/1.1 connection to a node that was used last.
    pub(super) fn take_idle(&self, node: &NodeView, now: Instant) -> Option<CallConnection> {
        self.with_node(node, |open| {
            let index = open.idle.iter().rposition(|connection| {
                // One whose response has just ended may not be ready yet.
                let is_ready = matches!(&connection.sender, Sender::Http1(sender) if sender.is_ready());
                is_ready && self.is_usable(connection, now)
            })?;
            Some(open.idle.remove(index))
        })?
    }

    /// Returns a handle to an HTTP/2 connection to a node; `None`: the call should open another connection.
    pub(super) fn share(&self, node: &NodeView, now: Instant) -> Option<CallConnection> {
        self.with_node(node, |open| {
            open.shared.retain(|shared| self.is_usable(shared, now));
            if let Some(shared) = open.shared.iter_mut().find(|shared| shared.setup.has_free_stream()) {
                return shared.open_stream(now);
            }
            if open.shared.len() < SHARED_CONNECTIONS_MAX {
                return None;
            }
            open.least_busy()?.open_stream(now)
        })?
    }

    /// Returns a handle to an HTTP/2 connection to a node, even if the call has to wait there for a stream.
    pub(super) fn share_least_busy(&self, node: &NodeView, now: Instant) -> Option<CallConnection> {
        self.with_node(node, |open| {
            open.shared.retain(|shared| self.is_usable(shared, now));
            open.least_busy()?.open_stream(now)
        })?
    }

    fn is_usable(&self, connection: &CallConnection, now: Instant) -> bool {
        let CallConnection {
            sender, setup, used_at, ..
        } = connection;
        let is_closed = match sender {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        };
        let is_in_use =
            setup.streams.load(Relaxed) > 0 || now < used_at.unwrap_or(setup.opened) + self.settings.idle_timeout;

        !is_closed
            && is_in_use
            && now < setup.opened + self.settings.age_max
            && setup
                .carrier
                .as_ref()
                .is_none_or(|carrier| carrier.trunk.takes_requests())
    }

    fn with_node<T>(&self, node: &NodeView, work: impl FnOnce(&mut OpenConnections) -> T) -> Option<T> {
        let mut nodes = self.lock();
        let open = nodes.as_mut()?.entry(node.key).or_insert_with(|| {
            self.added.notify_one();
            OpenConnections::default()
        });
        Some(work(open))
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashMap<NodeKey, OpenConnections>>> {
        sys::lock(&self.nodes)
    }
}
