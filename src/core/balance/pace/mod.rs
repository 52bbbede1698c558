//! The *pace* of nodes: how fast each one responds, how often it fails, and how many requests it works on at a time.
//! All of it is learned from responses, and decides which node gets an HTTP request, and when.
//!
//! ```text
//! response --> kinds.rs: relative to what is usual --> curve.rs: speed and workers --> node.rs --> choice.rs
//!     '--> sharing.rs --> the other peers of the region                overload.rs: do clients give up? --'
//! ```
//!
//! A learned limit is a guess, so a wrong one must be harmless. The longer a request has waited at the peer, the further
//! it may exceed the limit, and its response then corrects the guess. Only in overload is a request refused for it.
//!
//! Picks read atomics. Learning takes locks that it never waits for: a sample is dropped instead.

mod admission;
mod atomics;
mod choice;
mod curve;
mod kinds;
mod lingering;
mod node;
mod overload;
mod pool;
mod sharing;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(super) use choice::{Contender, PaceChoice, choose};
pub use node::NodePace;
pub use pool::{ActiveWork, PoolPace};
pub use sharing::SharedPace;

use crate::model::RequestKind;

/// An HTTP request or gRPC call, as far as it matters for the pace of nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Work {
    /// The requests with which its response time is compared.
    pub kind: RequestKind,
    /// True if the request changes nothing, so that it can be repeated after a failure.
    pub is_read: bool,
    /// The times at which a learned limit may hold it back.
    pub wait_rule: WaitRule,
    /// Time for which it has waited at this peer; `None` if it has just arrived.
    pub queued_for: Option<Duration>,
}

/// The times at which a request waits at the peer while its nodes are at their learned limits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum WaitRule {
    /// It waits whenever they are.
    Always,
    /// It waits only while clients give up. In a pool with sessions, most requests have no choice of a node, so they gain
    /// nothing by waiting, and would take every place from the few that do.
    InOverload,
    /// It does not wait.
    Never,
}

impl Work {
    /// Describes a request that has just arrived.
    pub fn new(kind: RequestKind, is_read: bool) -> Self {
        Self {
            kind,
            is_read,
            wait_rule: WaitRule::Always,
            queued_for: None,
        }
    }

    /// Returns the time for which it has waited at this peer.
    pub fn waited(&self) -> Duration {
        self.queued_for.unwrap_or_default()
    }

    /// Returns the same request for a pool with this number of nodes. With one, waiting leads to no better choice.
    #[must_use]
    pub fn among(self, node_count: usize) -> Self {
        let is_pointless = node_count == 1 && self.wait_rule == WaitRule::Always;
        Self {
            wait_rule: if is_pointless {
                WaitRule::InOverload
            } else {
                self.wait_rule
            },
            ..self
        }
    }

    /// Returns the same request, which no learned limit holds back.
    #[must_use]
    pub fn never_held(self) -> Self {
        Self {
            wait_rule: WaitRule::Never,
            ..self
        }
    }
}
