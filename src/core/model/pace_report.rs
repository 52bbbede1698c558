//! The reports that peers of one region send each other about a pool. Their layout is part of the wire format.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::NodeKey;

/// The kind of a request: its method and the beginning of its path, without ids. `balance/pace/kinds.rs` computes it.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct RequestKind {
    /// Hash of the method and the first segment. It stands in for paths that are too rare to have a usual time.
    pub(crate) family: u16,
    pub(crate) exact: u16,
}

/// One response, as the pace of its node learns from it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ResponseSample {
    pub(crate) kind: RequestKind,
    /// Number of requests that the node had when it got this one; `None` for a long poll.
    pub(crate) ahead: Option<u16>,
    pub(crate) time_us: u32,
    pub(crate) status: u16,
    pub(crate) was_overtaken: bool,
}

impl ResponseSample {
    pub(crate) fn seconds(self) -> f32 {
        self.time_us as f32 * 1e-6
    }

    pub(crate) fn is_failure(self) -> bool {
        self.status >= 400
    }
}

/// The state of one pool at one peer.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct PaceReport {
    /// The nodes that work on requests of the peer, with their number.
    pub(crate) working: Vec<(NodeKey, u32)>,
    /// The responses since its last report.
    pub(crate) samples: Vec<(NodeKey, ResponseSample)>,
    /// Time for which its oldest request has waited for a learned limit.
    pub(crate) longest_wait: Option<Duration>,
    /// The time after which its clients give up, if it has found an overload.
    pub(crate) patience: Option<Duration>,
    /// True if nodes have lately passed over its requests for far later ones.
    pub(crate) has_lingering: bool,
}

impl PaceReport {
    /// Returns true if the peer has nothing in the pool, so that the report needs no renewal.
    pub fn is_idle(&self) -> bool {
        self.working.is_empty() && self.longest_wait.is_none() && self.patience.is_none()
    }

    /// Removes all about the nodes for which `is_kept` returns false.
    pub fn retain_nodes(&mut self, is_kept: impl Fn(NodeKey) -> bool) {
        self.working.retain(|(node, _)| is_kept(*node));
        self.samples.retain(|(node, _)| is_kept(*node));
    }
}
