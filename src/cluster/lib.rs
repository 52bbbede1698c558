//! The cluster of Evenkeel: the links between peers, gossip, the election of a leader, and the catalog on which all
//! peers agree.
//!
//! It also has what all parts of the control plane share: their contract ([`part`]), the snapshot that they read
//! ([`state`]), and their supervision ([`supervise`]).

pub mod carry;
pub mod catalog;
pub mod context;
pub mod drains;
pub mod election;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod gossip;
pub mod guard;
pub mod link;
pub mod part;
pub mod readiness;
pub mod rebalance;
pub mod saved;
pub mod shared_entries;
pub mod state;
pub mod supervise;
pub mod view_part;
pub mod wire;
