//! Restrictions on links, by which a transient peer keeps a rebuilt cluster apart from the previous one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use evenkeel_core::model::PeerId;

use crate::wire::{Hello, RejectReason};

/// The reason that a peer gets if the gate keeps it out. It tries again then, and reports no fault. After
/// `OtherCluster`, gossip would ignore the peer until its restart.
pub(super) const TRY_AGAIN: RejectReason = RejectReason::Duplicate;

/// Decides which peers have to wait for a link.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum LinkGate {
    /// No peer waits.
    Open,
    /// Some peers wait until they know their cluster, because they may be founding a new one.
    NeedsClusterId {
        /// Ids of such peers.
        peers: BTreeSet<PeerId>,
        /// Addresses of such peers.
        addresses: BTreeSet<SocketAddr>,
    },
    /// All peers wait. Existing links are closed, and messages are dropped.
    Closed,
}

impl LinkGate {
    /// Returns whether the peer whose hello comes from `remote` may have a link now.
    pub(super) fn admits(&self, hello: &Hello, remote: SocketAddr) -> bool {
        match self {
            Self::Open => true,
            Self::NeedsClusterId { peers, addresses } => {
                let has_listed_address = addresses.contains(&remote) || addresses.contains(&hello.advertised.get());
                let is_listed = has_listed_address || peers.contains(&hello.id);
                hello.cluster_id.is_some() || !is_listed
            }
            Self::Closed => false,
        }
    }
}
