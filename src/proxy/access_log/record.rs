//! Collects data about a request or connection while it is in progress, for its access log line.

use std::time::{Duration, Instant};

use evenkeel_core::model::{GrpcStatus, NodeId, PeerId, PoolName};
use evenkeel_core::peer_trunk::Carrier;
use evenkeel_core::route::CacheOutcome;
use evenkeel_core::sys;
use evenkeel_core::view::PickedNode;

use crate::traces::RequestTrace;

/// The reason why a request or a connection ended.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum ExchangeEnd {
    /// The request or connection was completed.
    #[default]
    Whole,
    /// The node closed the connection before the end.
    NodeCut,
    /// The client disconnected, or accepted no more data.
    ClientGone,
    /// The request or connection made no progress for too long.
    Idle,
    /// The drain deadline of the node passed.
    Drained,
    /// The node no longer accepted writes.
    Demoted,
    /// The replication lag of the node was too high.
    Behind,
    /// The connection was closed so that its client uses another node: this one had more than its share, or is down.
    Moved,
    /// One side reset the connection or failed.
    Broken,
    /// There was no node to which the request or connection could be sent.
    NoNode,
    /// A route or a limit rejected the request or connection.
    Refused,
    /// The peer stopped before the end.
    PeerEnded,
}

impl ExchangeEnd {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Whole => "whole",
            Self::NodeCut => "node_cut",
            Self::ClientGone => "client_gone",
            Self::Idle => "idle",
            Self::Drained => "drained",
            Self::Demoted => "demoted",
            Self::Behind => "behind",
            Self::Moved => "moved",
            Self::Broken => "broken",
            Self::NoNode => "no_node",
            Self::Refused => "refused",
            Self::PeerEnded => "peer_ended",
        }
    }
}

/// Data about a request or connection so far, for the access log and traces.
#[derive(Debug, Default)]
pub(crate) struct ExchangeNote {
    /// The last pool to which the request was sent.
    pub(crate) pool: Option<PoolName>,
    /// The last node to which the request was sent.
    pub(crate) node: Option<NodeId>,
    /// The peer through which the request was last sent.
    pub(crate) through: Option<PeerId>,
    /// Number of retries of the request.
    pub(crate) retries: u8,
    /// Time at which the request was last sent to a node.
    pub(crate) sent_at: Option<Instant>,
    /// Time between `sent_at` and the head of the node's response.
    pub(crate) node_time: Option<Duration>,
    /// Status of the response to the client.
    pub(crate) status: Option<u16>,
    /// Status of a gRPC call; `None`: the request is none.
    pub(crate) grpc_status: Option<GrpcStatus>,
    /// The result of the cache; `None`: it is off.
    pub(crate) cache: Option<CacheOutcome>,
    /// Reason for the response, if it is one of the peer itself.
    pub(crate) own: Option<&'static str>,
    /// Bytes of request bodies from the client.
    pub(crate) bytes_in: u64,
    /// Bytes of response bodies to the client.
    pub(crate) bytes_out: u64,
    pub(crate) end: ExchangeEnd,
    /// True while the request is in progress, unless it has become a tunnel.
    pub(crate) is_open: bool,
    /// True if the request is not logged.
    pub(crate) is_silent: bool,
    /// Trace of the request; `None`: requests are not traced.
    pub(crate) trace: Option<RequestTrace>,
}

impl ExchangeNote {
    /// Creates the data for a TCP connection. It counts as ended by the stop of the peer unless another reason is
    /// recorded.
    pub(crate) fn for_tcp_connection() -> Self {
        Self {
            end: ExchangeEnd::PeerEnded,
            ..Self::default()
        }
    }

    /// Returns the status of an error of the server, or the one for which the status of a gRPC call stands.
    pub(crate) fn server_error(&self) -> Option<u16> {
        self.status
            .filter(|status| *status >= 500)
            .or_else(|| self.grpc_status?.server_error())
    }

    /// Records that the request is sent to this node, after this number of retries.
    pub(crate) fn record_attempt(&mut self, picked: &PickedNode, retries: u8) {
        self.pool = Some(picked.pool().settings().name.clone());
        self.node = Some(picked.node().settings().id.clone());
        self.retries = retries;
        self.sent_at = Some(sys::now());
        // The client did not get the response to the previous attempt.
        self.status = None;
        self.node_time = None;
        self.through = None;
    }

    /// Records the attempts that a fetch for the cache has made for this request.
    pub(crate) fn copy_attempts(&mut self, fetch: Self) {
        self.pool = fetch.pool;
        self.node = fetch.node;
        self.through = fetch.through;
        self.retries = fetch.retries;
        self.node_time = fetch.node_time;
        self.status = fetch.status;
    }

    /// Records the peer through which the last attempt leads.
    pub(crate) fn record_carrier(&mut self, carrier: &Carrier) {
        self.through = Some(carrier.trunk.peer().clone());
        if let Some(trace) = &mut self.trace {
            trace.record_carrier(carrier.trunk.peer());
        }
    }

    /// Records the head of the node's response.
    pub(crate) fn record_response(&mut self, status: u16) {
        self.status = Some(status);
        self.node_time = self
            .sent_at
            .map(|sent_at| sys::now().saturating_duration_since(sent_at));
        if let Some(trace) = &mut self.trace {
            trace.record_response(status);
        }
    }

    /// Records that the response of the node is discarded.
    pub(crate) fn record_discarded_response(&mut self) {
        if let Some(trace) = &mut self.trace {
            trace.end_attempt();
        }
    }

    /// Records that the request switches back to a node that got it completely at `sent_at`, because this one responds
    /// before the node that got it last.
    pub(crate) fn record_switch_back_to_node(&mut self, picked: &PickedNode, sent_at: Instant) {
        self.record_attempt(picked, self.retries);
        self.sent_at = Some(sent_at);
        if let Some(trace) = &mut self.trace {
            trace.record_switch_back_to_node(&picked.node().settings().id);
        }
    }

    /// Records that the node did not respond.
    pub(crate) fn record_failed_attempt(&mut self, why: &'static str) {
        if let Some(trace) = &mut self.trace {
            trace.record_failed_attempt(why);
        }
    }

    /// Records a response of the peer itself, with a body of this length.
    pub(crate) fn record_local_reply(&mut self, status: u16, reason: &'static str, body_bytes: u64) {
        self.status = Some(status);
        self.own = Some(reason);
        self.bytes_out += body_bytes;
    }
}
