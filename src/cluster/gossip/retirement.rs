//! The record that a peer is retired: its machine is about to be switched off, or is gone for good.

use std::net::IpAddr;

use evenkeel_core::model::PeerId;
use serde::{Deserialize, Serialize};

/// The retirement of one run of a peer. It still serves its clients, but gets no duties, and nobody misses it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Retirement {
    /// The last incarnation that is retired. So a machine that starts again, or takes the id, is an ordinary peer.
    pub incarnation: u64,
    /// The address of its machine, which gossip no longer shows once the peer is dead.
    pub ip: Option<IpAddr>,
    /// The peer that takes over its samples.
    pub heir: Option<PeerId>,
    /// Number of electors that the cluster is to have afterwards. A retirement that is resumed cannot tell that from
    /// the electors, because it may have changed them already.
    pub electors: usize,
}

impl Retirement {
    /// Returns whether this incarnation of the peer is retired.
    pub fn covers(&self, incarnation: u64) -> bool {
        incarnation <= self.incarnation
    }
}
