//! The HTTP connections of a program to nodes: idle ones for HTTP/1.1, and a shared one to each node for HTTP/2. Their
//! tasks run in the runtime of the program.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use evenkeel_core::model::{AdminState, NodeKey};
use evenkeel_core::peer_trunk::Carrier;
use evenkeel_core::sys;
use evenkeel_core::tls::InnerProtocol;
use evenkeel_core::view::{NodeView, PickedNode, ViewCell};
use http::uri::Authority;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::ProgramCaller;
use super::request_body::RequestBody;
use crate::ConnectionPoolSettings;
use crate::connect::{ConnectError, opening_timeout};

/// Interval at which idle connections are checked. A peer that carries one waits for it when it shuts down.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// A connection for one request.
#[derive(Debug)]
pub(super) struct CallConnection {
    pub(super) sender: Sender,
    pub(super) setup: Arc<Setup>,
    /// The time of the last request; `None`: the connection is new.
    pub(super) used_at: Option<Instant>,
}

/// The half of a connection that takes requests.
#[derive(Debug)]
pub(super) enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

/// The facts about a connection that do not change.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) carrier: Option<Arc<Carrier>>,
    /// The host and the port of the node.
    pub(super) authority: Authority,
    opened: Instant,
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
    shared: Option<CallConnection>,
    /// Locked while a request opens the shared connection.
    opening: Arc<tokio::sync::Mutex<()>>,
}

impl HttpConnections {
    pub(super) fn new(settings: ConnectionPoolSettings) -> Self {
        Self {
            settings,
            nodes: Mutex::new(Some(HashMap::new())),
            added: Notify::new(),
        }
    }

    /// Keeps a connection for further requests.
    pub(super) fn keep(&self, picked: &PickedNode, connection: CallConnection) {
        let count_max = picked
            .pool()
            .settings()
            .idle_connections
            .map_or(self.settings.connections_max, |count| count as usize);
        self.with_node(picked.node(), |node| match connection.sender {
            Sender::Http2(_) => node.shared = Some(connection),
            Sender::Http1(_) if node.idle.len() < count_max => node.idle.push(connection),
            Sender::Http1(_) => drop(connection),
        });
    }

    /// Gives no further request to a connection that has failed.
    pub(super) fn discard(&self, node: &NodeView, setup: &Arc<Setup>) {
        self.with_node(node, |node| {
            node.shared.take_if(|shared| Arc::ptr_eq(&shared.setup, setup))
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
            open.shared.take_if(|connection| !self.is_usable(connection, now));

            let is_used = !open.idle.is_empty() || open.shared.is_some() || open.opening.try_lock().is_err();
            is_used && view.read(|view| view.node_by_key(*key).is_some_and(|(_, node)| serves(node)))
        });
    }

    /// Takes the idle HTTP/1.1 connection to a node that was used last.
    fn take_idle(&self, node: &NodeView, now: Instant) -> Option<CallConnection> {
        self.with_node(node, |open| {
            let index = open.idle.iter().rposition(|connection| {
                // One whose response has just ended may not be ready yet.
                let is_ready = matches!(&connection.sender, Sender::Http1(sender) if sender.is_ready());
                is_ready && self.is_usable(connection, now)
            })?;
            Some(open.idle.remove(index))
        })?
    }

    /// Returns another handle to the HTTP/2 connection to a node.
    fn share(&self, node: &NodeView, now: Instant) -> Option<CallConnection> {
        self.with_node(node, |open| {
            let shared = open.shared.as_mut().filter(|shared| self.is_usable(shared, now))?;
            let Sender::Http2(sender) = &shared.sender else {
                return None;
            };
            Some(CallConnection {
                sender: Sender::Http2(sender.clone()),
                setup: Arc::clone(&shared.setup),
                used_at: shared.used_at.replace(now),
            })
        })?
    }

    fn is_usable(&self, connection: &CallConnection, now: Instant) -> bool {
        let CallConnection { sender, setup, used_at } = connection;
        let is_closed = match sender {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        };
        !is_closed
            && now < used_at.unwrap_or(setup.opened) + self.settings.idle_timeout
            && now < setup.opened + self.settings.age_max
            && setup.carrier.as_ref().is_none_or(|carrier| !carrier.trunk.is_retired())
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

impl ProgramCaller {
    /// Returns an open connection to the node, or else opens one. With `fresh_only`, idle HTTP/1 connections are not
    /// reused, but the shared HTTP/2 connection still is.
    pub(super) async fn reuse_or_connect(
        &self,
        picked: &PickedNode,
        is_http2: bool,
        fresh_only: bool,
    ) -> Result<CallConnection, ConnectError> {
        if let Some(connection) = self.reuse(picked.node(), is_http2, fresh_only) {
            return Ok(connection);
        }

        // On the heap, so that requests over open connections do not need the memory.
        let opening = Box::pin(async {
            let opening_lock = self
                .connections
                .with_node(picked.node(), |node| Arc::clone(&node.opening));
            if is_http2 && let Some(opening_lock) = opening_lock {
                // One request opens the shared connection, and the others reuse it when they get the lock.
                let _guard = opening_lock.lock().await;
                if let Some(connection) = self.reuse(picked.node(), is_http2, fresh_only) {
                    return Ok(connection);
                }
                return self.open_http(picked, is_http2).await;
            }
            self.open_http(picked, is_http2).await
        });

        let connect_timeout = picked.pool().settings().connect_timeout;
        timeout(opening_timeout(picked.node(), connect_timeout), opening)
            .await
            .unwrap_or(Err(ConnectError::Timeout(connect_timeout)))
    }

    fn reuse(&self, node: &NodeView, is_http2: bool, fresh_only: bool) -> Option<CallConnection> {
        if is_http2 {
            let mut connection = self.connections.share(node, sys::now())?;
            if fresh_only {
                connection.used_at = None;
            }
            Some(connection)
        } else if fresh_only {
            None
        } else {
            self.connections.take_idle(node, sys::now())
        }
    }

    async fn open_http(&self, picked: &PickedNode, is_http2: bool) -> Result<CallConnection, ConnectError> {
        let protocol = if is_http2 {
            InnerProtocol::Http2
        } else {
            InnerProtocol::Http
        };
        let (io, carrier) = self.connect(picked, protocol).await?;
        let io = TokioIo::new(io);

        let address = &picked.node().settings().address;
        let authority = address.authority().parse().map_err(|_| ConnectError::NoAddress)?;
        let setup = Arc::new(Setup {
            carrier,
            authority,
            opened: sys::now(),
        });

        let failed = |error| ConnectError::Failed(io::Error::other(error));
        // The errors of a connection reach its requests.
        let sender = if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.map_err(failed)?;
            tokio::spawn(connection);
            let shared = CallConnection {
                sender: Sender::Http2(sender.clone()),
                setup: Arc::clone(&setup),
                used_at: None,
            };
            self.connections.keep(picked, shared);
            Sender::Http2(sender)
        } else {
            let (sender, connection) = http1::handshake(io).await.map_err(failed)?;
            tokio::spawn(connection.with_upgrades());
            Sender::Http1(sender)
        };

        Ok(CallConnection {
            sender,
            setup,
            used_at: None,
        })
    }
}
