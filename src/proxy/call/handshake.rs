//! Gives a call an HTTP connection to its node, and opens one if none has room.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::Pool;
use evenkeel_core::sys;
use evenkeel_core::tls::InnerProtocol;
use evenkeel_core::view::{NodeView, PickedNode};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::time::timeout;

use super::ProgramCaller;
use super::connect::is_fault_of_node;
use super::http_connections::{CallConnection, Sender, Setup};
use super::pick::shared_node;
use super::request_body::RequestBody;
use super::socket::WatchedIo;
use crate::connect::{ConnectError, timeout_opening};
use crate::http::silent_nodes::silence_timeout;
use crate::trunk_watch::run_opening_step;

impl ProgramCaller {
    /// Returns an open connection to the node, or else opens one. With `fresh_only`, idle HTTP/1 connections are not
    /// reused, but the shared HTTP/2 connections still are.
    pub(super) async fn reuse_or_connect(
        self: &Arc<Self>,
        picked: &PickedNode,
        is_http2: bool,
        fresh_only: bool,
    ) -> Result<CallConnection, ConnectError> {
        let node = picked.node();
        let pool = picked.pool().settings();

        // Connections are opened on the heap, so that requests over open connections do not need the memory.
        if is_http2 {
            let mut connection = match self.connections.share(node, sys::now()) {
                Some(connection) => connection,
                None => Box::pin(self.wait_for_http2(picked)).await?,
            };
            if fresh_only {
                connection.used_at = None;
            }
            return Ok(connection);
        }

        if !fresh_only && let Some(connection) = self.connections.take_idle(node, sys::now()) {
            return Ok(connection);
        }
        Box::pin(self.open_http1(pool, node)).await
    }

    async fn open_http1(&self, pool: &Pool, node: &NodeView) -> Result<CallConnection, ConnectError> {
        let setup = self.open_socket(pool, node, InnerProtocol::Http).await?;
        let handshake = http1::handshake(TokioIo::new(WatchedIo(Arc::clone(&setup.socket)))).await;
        let (sender, connection) = handshake.map_err(|error| ConnectError::Failed(io::Error::other(error)))?;

        // The errors of a connection reach its requests.
        tokio::spawn(connection.with_upgrades());
        Ok(CallConnection::new(Sender::Http1(sender), setup))
    }

    /// Waits for up to `connect_timeout` until an HTTP/2 connection has room for another stream.
    async fn wait_for_http2(self: &Arc<Self>, picked: &PickedNode) -> Result<CallConnection, ConnectError> {
        let node = picked.node();
        let limit = picked.pool().settings().connect_timeout;
        let opening = pin!(self.open_http2_in_turn(picked));
        if let Some(opened) = timeout_opening(node, limit, opening).await {
            return opened;
        }

        // A burst of calls may need more connections than can be opened in this time, one after the other.
        self.connections
            .share_least_busy(node, sys::now())
            .ok_or(ConnectError::Timeout(limit))
    }

    /// Opens an HTTP/2 connection, unless another call does so first.
    async fn open_http2_in_turn(self: &Arc<Self>, picked: &PickedNode) -> Result<CallConnection, ConnectError> {
        let turn = self.connections.opening_lock(picked.node()).lock_owned().await;
        if let Some(connection) = self.connections.share(picked.node(), sys::now()) {
            return Ok(connection);
        }

        // The task outlives the call. Otherwise, calls with short deadlines would never get a connection to a distant
        // node, and never find out that a node is frozen.
        let caller = Arc::clone(self);
        let pool = Arc::clone(picked.pool());
        let node = shared_node(picked).ok_or(ConnectError::NoAddress)?;
        let task = tokio::spawn(async move {
            let limit = pool.settings().connect_timeout;
            let opening = pin!(caller.open_http2(pool.settings(), &node));
            let opened = timeout_opening(&node, limit, opening)
                .await
                .unwrap_or(Err(ConnectError::Timeout(limit)));

            if opened.as_ref().is_err_and(is_fault_of_node) {
                caller.report_failed_node(&node);
            }
            drop(turn);
            opened
        });
        task.await.map_err(|error| ConnectError::Own(io::Error::other(error)))?
    }

    async fn open_http2(&self, pool: &Pool, node: &NodeView) -> Result<CallConnection, ConnectError> {
        let setup = self.open_socket(pool, node, InnerProtocol::Http2).await?;

        let handshake = {
            let handshaking = pin!(self.begin_http2_or_suspect(pool, node, &setup));
            run_opening_step(&node.live, setup.carrier.as_deref(), handshaking)
                .await
                .map_err(ConnectError::Trunk)?
        };
        let sender = handshake.map_err(|error| match setup.carry_error() {
            Some(carry_error) => ConnectError::from_carrier(carry_error, pool.connect_timeout),
            None => ConnectError::Http2(error),
        })?;
        Ok(self.connections.add_shared(node, sender, setup))
    }

    /// Begins HTTP/2, and keeps further calls away from the node if that takes unusually long.
    async fn begin_http2_or_suspect(
        &self,
        pool: &Pool,
        node: &NodeView,
        setup: &Arc<Setup>,
    ) -> io::Result<http2::SendRequest<RequestBody>> {
        let mut handshake = pin!(begin_http2(Arc::clone(setup)));
        if let Ok(result) = timeout(silence_timeout(node.connect_time()), handshake.as_mut()).await {
            return result;
        }

        if pool.avoid_silent_nodes && setup.carrier.is_none() {
            self.report_silent_node(node);
        }
        handshake.await
    }

    async fn open_socket(
        &self,
        pool: &Pool,
        node: &NodeView,
        protocol: InnerProtocol,
    ) -> Result<Arc<Setup>, ConnectError> {
        let authority = node
            .settings()
            .address
            .authority()
            .parse()
            .map_err(|_| ConnectError::NoAddress)?;
        let (io, carrier) = self.connect(pool, node, protocol).await?;
        let is_http2 = matches!(protocol, InnerProtocol::Http2);
        Ok(Arc::new(Setup::new(node, authority, io, carrier, is_http2)))
    }
}

/// Begins HTTP/2, and waits for the settings of the node. So no request is sent to a node that is frozen or speaks
/// another protocol, and the number of streams that it permits is known.
async fn begin_http2(setup: Arc<Setup>) -> io::Result<http2::SendRequest<RequestBody>> {
    let io = TokioIo::new(WatchedIo(Arc::clone(&setup.socket)));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    // hyper shows the arrival of the settings only by a change of this limit.
    builder.initial_max_send_streams(0_usize);
    let (sender, mut connection) = builder
        .handshake::<_, RequestBody>(io)
        .await
        .map_err(io::Error::other)?;

    while connection.current_max_send_streams() == 0 {
        tokio::select! {
            () = setup.socket.input_processed.notified() => {}
            _ = &mut connection => return Err(io::Error::other("the node does not respond with HTTP/2")),
        }
    }
    setup.streams_max.store(connection.current_max_send_streams(), Relaxed);

    // The errors of a connection reach its requests.
    tokio::spawn(poll_fn(move |cx| {
        // The node may change its limit at any time.
        setup.streams_max.store(connection.current_max_send_streams(), Relaxed);
        Pin::new(&mut connection).poll(cx)
    }));
    Ok(sender)
}
