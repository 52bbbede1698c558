//! The calls of a program that embeds a peer. They run on the threads of the program, without a listener or a worker,
//! and share the picks and the decisions about retries with the workers.
//!
//! `pick.rs` gives the program a node, and `connect.rs` a connection to it. For HTTP, `service.rs` makes the attempts
//! of a request, with connections from `http_connections.rs` and the bodies in `request_body.rs` and
//! `response_body.rs`.

mod connect;
mod error;
mod http_connections;
mod pick;
mod request_body;
mod response_body;
mod service;

use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::model::TrafficFailure;
use evenkeel_core::sys::Rng;
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_core::view::{NodeView, View, ViewCell};
use tokio::sync::mpsc;

pub use self::connect::NodeStream;
pub use self::error::CallError;
use self::http_connections::HttpConnections;
pub use self::pick::{CallTarget, Node};
pub use self::response_body::PoolResponseBody;
pub use self::service::PoolService;
use crate::ConnectionPoolSettings;
use crate::pick_source::PickSource;

/// The state that all calls through one peer share.
#[derive(Debug)]
pub struct ProgramCaller {
    view: ViewCell,
    tls: NodeTlsCell,
    /// Receives evidence against nodes, which are then checked immediately.
    suspects: mpsc::Sender<TrafficFailure>,
    /// The address of this peer, as the client for strategies that hash one.
    address: IpAddr,
    connections: HttpConnections,
    is_stopped: AtomicBool,
}

impl ProgramCaller {
    /// Creates the caller of the peer at this address.
    pub fn new(
        view: ViewCell,
        tls: NodeTlsCell,
        suspects: mpsc::Sender<TrafficFailure>,
        address: IpAddr,
        settings: ConnectionPoolSettings,
    ) -> Self {
        Self {
            view,
            tls,
            suspects,
            address,
            connections: HttpConnections::new(settings),
            is_stopped: false.into(),
        }
    }

    /// Closes the connections that are no longer useful, for as long as the peer runs.
    pub async fn close_unusable_connections(&self) {
        self.connections.keep_closing_unusable(&self.view).await;
    }

    /// Fails all further calls, and closes each connection after its requests, because the peer has stopped.
    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.connections.close();
    }

    /// Reports hard evidence against a node: it is skipped from now on, and checked immediately.
    fn report_failed_node(&self, node: &NodeView) {
        if node.live.suspect() {
            // If the channel is full, the health part finds the suspicion itself a little later.
            let _ = self.suspects.try_send(TrafficFailure::Hard(node.key));
        }
    }

    /// Reports a node that does not respond: it is skipped while others are available, and checked immediately.
    fn report_silent_node(&self, node: &NodeView) {
        if node.live.suspect_silent() {
            let _ = self.suspects.try_send(TrafficFailure::Silent(node.key));
        }
    }
}

impl PickSource for ProgramCaller {
    fn with_view<T>(&self, ask: impl FnOnce(&View) -> T) -> T {
        self.view.read(ask)
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut Rng::new())
    }
}
