//! Changes of the cluster's verdict about a node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::id::{NodeId, PeerId, PoolName, RegionName};
use super::observation::{Health, Verdict};

/// A change of the cluster's verdict about a node, with the votes that led to it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct VerdictChange {
    /// Id of the node whose verdict has changed.
    pub node: NodeId,
    /// Pool of the node whose verdict has changed.
    pub pool: PoolName,
    /// Region of the node whose verdict has changed.
    pub region: RegionName,
    /// Verdict before the change.
    pub was: Verdict,
    /// Verdict after the change.
    pub verdict: Verdict,
    /// Result of the last check by the reporting peer, for people. Empty: the peer has not checked the node.
    pub found: String,
    /// Votes of the peers. The list is limited.
    pub votes: Vec<PeerVote>,
}

/// The vote of one peer about a node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PeerVote {
    /// The peer that voted.
    pub by: PeerId,
    /// The vote on the state of the node.
    pub vote: Health,
    /// True if the vote counts: it is recent, and the reports of the peer are not in doubt.
    pub counts: bool,
}

impl fmt::Display for VerdictChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node,
            was,
            verdict,
            found,
            votes,
            ..
        } = self;
        write!(f, "node {node} is {}, it was {}", verdict.name(), was.name())?;

        let mut separator = ": ";
        for PeerVote { by, vote, counts } in votes {
            let counts = if *counts { "" } else { " (does not count)" };
            write!(f, "{separator}{by} says {}{counts}", vote.name())?;
            separator = ", ";
        }

        if found.is_empty() {
            Ok(())
        } else {
            write!(f, "; last check: {found}")
        }
    }
}
