//! The calls of a program that embeds a peer. They run on the threads of the program, without a listener or a worker,
//! and share the picks and the decisions about retries with the workers.
//!
//! `pick.rs` gives the program a node, and `connect.rs` a connection to it. An HTTP request takes these steps:
//!
//! 1. `service.rs` takes it from the program. `grpc.rs` has the deadlines and status codes of gRPC.
//! 2. `pending_call.rs` picks nodes until one responds. `request_body.rs` keeps the body for retries.
//! 3. `attempt.rs` sends it to one node, and `response_wait.rs` waits for the head of the response. `handshake.rs`
//!    opens connections over a `socket.rs`, and `http_connections.rs` keeps them.
//! 4. The program reads the `active_response.rs` through `response_body.rs`. `response_watch.rs` ends responses that
//!    stall or whose node is drained, and `frozen_nodes.rs` those of frozen servers, with the help of `ping.rs`.
//! 5. `failure_record.rs` lists the request if it has failed or was slow.

mod active_response;
mod attempt;
mod connect;
mod error;
mod failure_record;
mod frozen_nodes;
mod grpc;
mod handshake;
mod http_connections;
mod pending_call;
mod pick;
mod ping;
mod request_body;
mod responding_node;
mod response_body;
mod response_wait;
mod response_watch;
mod service;
mod socket;

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Instant;

use evenkeel_core::model::{PeerId, PoolName, TrafficFailure};
use evenkeel_core::sys::Rng;
use evenkeel_core::telemetry::failed_requests::FailedRequests;
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_core::view::{NodeView, View, ViewCell};
use tokio::sync::mpsc;

pub use self::connect::NodeStream;
pub use self::error::CallError;
use self::http_connections::HttpConnections;
pub use self::pick::{CallTarget, Node};
pub use self::responding_node::RespondingNode;
pub use self::response_body::PoolResponseBody;
use self::response_watch::ResponseWatch;
pub use self::service::PoolService;
use crate::ConnectionPoolSettings;
use crate::pick_source::PickSource;

/// Returns a peer that has a service in this pool which no other peer can reach.
pub type UnreachableServiceFinder = dyn Fn(&PoolName) -> Option<PeerId> + Send + Sync;

/// Returns true if a pool exists only because programs have registered in it.
pub type UndeclaredPoolCheck = dyn Fn(&PoolName) -> bool + Send + Sync;

/// The state that all calls through one peer share.
pub struct ProgramCaller {
    view: ViewCell,
    tls: NodeTlsCell,
    /// Receives evidence against nodes, which are then checked immediately.
    suspects: mpsc::Sender<TrafficFailure>,
    /// The address of this peer, as the client for strategies that hash one.
    address: IpAddr,
    connections: HttpConnections,
    responses: ResponseWatch,
    failed_requests: FailedRequests,
    /// Weak, because a program may keep its pools after the peer has stopped, and the finder holds parts of the peer.
    find_unreachable: Weak<UnreachableServiceFinder>,
    /// `None`: all pools count as declared.
    undeclared_check: Option<Weak<UndeclaredPoolCheck>>,
    is_stopped: AtomicBool,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for ProgramCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProgramCaller").finish_non_exhaustive()
    }
}

impl ProgramCaller {
    /// Creates the caller of the peer at this address.
    pub fn new(
        view: ViewCell,
        tls: NodeTlsCell,
        suspects: mpsc::Sender<TrafficFailure>,
        address: IpAddr,
        settings: ConnectionPoolSettings,
        failed_requests: FailedRequests,
        find_unreachable: Weak<UnreachableServiceFinder>,
    ) -> Self {
        Self {
            view,
            tls,
            suspects,
            address,
            connections: HttpConnections::new(settings),
            responses: ResponseWatch::default(),
            failed_requests,
            find_unreachable,
            undeclared_check: None,
            is_stopped: false.into(),
        }
    }

    /// Sets the check for the pools in which gRPC calls have no `response_timeout`.
    #[must_use]
    pub fn with_undeclared_check(mut self, check: Weak<UndeclaredPoolCheck>) -> Self {
        self.undeclared_check = Some(check);
        self
    }

    /// Closes the connections and ends the responses that are no longer useful, for as long as the peer runs.
    pub async fn close_unusable_connections(self: &Arc<Self>) {
        tokio::join!(
            self.connections.keep_closing_unusable(&self.view),
            self.responses.keep_checking(self)
        );
    }

    /// Fails all further calls, and closes each connection after its requests, because the peer has stopped.
    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.connections.close();
        self.responses.clear();
    }

    /// Returns the current drain deadline of a node. A node that is removed keeps the deadline that was `known` last.
    fn drain_deadline(&self, node: &NodeView, known: Option<Instant>) -> Option<Instant> {
        self.with_view(|view| {
            view.node_by_key(node.key)
                .map_or(known, |(_, current)| current.drain_deadline())
        })
    }

    fn is_undeclared(&self, pool: &PoolName) -> bool {
        let check = self.undeclared_check.as_ref().and_then(Weak::upgrade);
        check.is_some_and(|check| check(pool))
    }

    fn is_down_or_removed(&self, node: &NodeView) -> bool {
        self.with_view(|view| {
            view.node_by_key(node.key)
                .is_none_or(|(_, current)| !current.may_work())
        })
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
