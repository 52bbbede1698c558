//! The HTTP connections of a program to nodes: idle ones for HTTP/1.1, and a shared one to each node for HTTP/2. Their
//! tasks run in the runtime of the program.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use evenkeel_core::model::{AdminState, NodeKey};
use evenkeel_core::peer_path::Carrier;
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
            .pool
            .idle_connections
            .map_or(self.settings.connections_max, |of| of as usize);
        self.with_node(picked.node(), |node| match connection.sender {
            Sender::Http2(_) => node.shared = Some(connection),
            Sender::Http1(_) => node.idle.extend((node.idle.len() < count_max).then_some(connection)),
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
            let (now, mut nodes) = (sys::now(), self.lock());
            let serves = |node: &NodeView| node.state.admin == AdminState::Enabled && node.may_work();
            nodes.iter_mut().for_each(|nodes| {
                nodes.retain(|key, node| {
                    node.idle.retain(|connection| self.is_usable(connection, now));
                    node.shared.take_if(|connection| !self.is_usable(connection, now));
                    let is_used = !node.idle.is_empty() || node.shared.is_some() || node.opening.try_lock().is_err();
                    is_used && view.read(|view| view.node_by_key(*key).is_some_and(|(_, node)| serves(node)))
                });
            });
        }
    }

    fn take(&self, node: &NodeView, is_http2: bool, now: Instant) -> Option<CallConnection> {
        self.with_node(node, |node| {
            if !is_http2 {
                // One whose response has just ended may not be ready yet.
                let is_ready = |of: &CallConnection| matches!(&of.sender, Sender::Http1(sender) if sender.is_ready());
                let at = node
                    .idle
                    .iter()
                    .rposition(|of| is_ready(of) && self.is_usable(of, now))?;
                return Some(node.idle.remove(at));
            }
            let shared = node.shared.as_mut().filter(|of| self.is_usable(of, now))?;
            let Sender::Http2(sender) = &shared.sender else {
                return None;
            };
            let (sender, setup) = (Sender::Http2(sender.clone()), Arc::clone(&shared.setup));
            Some(CallConnection {
                sender,
                setup,
                used_at: shared.used_at.replace(now),
            })
        })?
    }

    fn is_usable(&self, CallConnection { sender, setup, used_at }: &CallConnection, now: Instant) -> bool {
        let is_closed = match sender {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        };
        !is_closed
            && now < used_at.unwrap_or(setup.opened) + self.settings.idle_timeout
            && now < setup.opened + self.settings.age_max
            && setup.carrier.as_ref().is_none_or(|carrier| !carrier.path.is_retired())
    }

    fn with_node<T>(&self, node: &NodeView, work: impl FnOnce(&mut OpenConnections) -> T) -> Option<T> {
        let add = || {
            self.added.notify_one();
            OpenConnections::default()
        };
        Some(work(self.lock().as_mut()?.entry(node.key).or_insert_with(add)))
    }

    fn lock(&self) -> MutexGuard<'_, Option<HashMap<NodeKey, OpenConnections>>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProgramCaller {
    /// Returns a connection for a request. With `fresh_only`, it is no idle one; a shared one counts as new.
    pub(super) async fn reuse_or_connect(
        &self,
        picked: &PickedNode,
        is_http2: bool,
        fresh_only: bool,
    ) -> Result<CallConnection, ConnectError> {
        let reuse = || {
            let reused = (is_http2 || !fresh_only).then(|| self.connections.take(picked.node(), is_http2, sys::now()));
            reused.flatten().map(|of| CallConnection {
                used_at: of.used_at.filter(|_| !fresh_only),
                ..of
            })
        };
        if let Some(connection) = reuse() {
            return Ok(connection);
        }
        // On the heap, so that requests over open connections do not need the memory.
        let opening = Box::pin(async {
            let turn = self
                .connections
                .with_node(picked.node(), |node| Arc::clone(&node.opening));
            let Some(turn) = turn.filter(|_| is_http2) else {
                return self.open_http(picked, is_http2).await;
            };
            let _turn = turn.lock().await;
            match reuse() {
                Some(connection) => Ok(connection),
                None => self.open_http(picked, true).await,
            }
        });
        let within = picked.pool().pool.connect_timeout;
        timeout(opening_timeout(picked.node(), within), opening)
            .await
            .unwrap_or(Err(ConnectError::Timeout(within)))
    }

    async fn open_http(&self, picked: &PickedNode, is_http2: bool) -> Result<CallConnection, ConnectError> {
        let protocol = if is_http2 {
            InnerProtocol::Http2
        } else {
            InnerProtocol::Http
        };
        let (io, carrier) = self.connect(picked, protocol).await?;
        let authority = picked
            .node()
            .node
            .address
            .authority()
            .parse()
            .map_err(|_| ConnectError::NoAddress)?;
        let (io, setup) = (
            TokioIo::new(io),
            Arc::new(Setup {
                carrier,
                authority,
                opened: sys::now(),
            }),
        );
        let failed = |error| ConnectError::Failed(io::Error::other(error));
        // The errors of a connection reach its requests.
        let sender = if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.map_err(failed)?;
            tokio::spawn(connection);
            let (shared, setup) = (Sender::Http2(sender.clone()), Arc::clone(&setup));
            self.connections.keep(
                picked,
                CallConnection {
                    sender: shared,
                    setup,
                    used_at: None,
                },
            );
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
