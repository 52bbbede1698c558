//! Quiet peers: those without a vote in a private region, whose line may be slow or metered. Pure.
//!
//! A peer decides by itself that it is quiet, and publishes that. Others keep beginning exchanges until they have read
//! it, so no peer misses heartbeats that it still expects.

use evenkeel_core::model::Preset;

use super::partners::Pace;
use crate::state::State;

/// Returns true if this peer is quiet.
pub(super) fn is_quiet(state: &State, preset: Preset) -> bool {
    let own = state.members.own();
    let electors = state.election.electors.as_ref();
    let has_no_vote = electors.is_some_and(|electors| !electors.contains(&own.id));

    preset != Preset::Local && has_no_vote && state.applied.catalog.is_private(&own.region)
}

/// The facts that decide the timers between this peer and another one.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerRelation {
    pub(super) is_own_peer_quiet: bool,
    pub(super) is_other_peer_quiet: bool,
    pub(super) is_same_region: bool,
    pub(super) is_linked: bool,
}

impl PeerRelation {
    /// Returns true if the two use the timers of `wan`. Linked peers of one region do not: they share a network, and
    /// may have to take over a floating address from each other.
    pub(super) fn has_wan_timers(self) -> bool {
        let are_neighbors = self.is_same_region && self.is_linked;
        (self.is_own_peer_quiet || self.is_other_peer_quiet) && !are_neighbors
    }

    /// Returns how often this peer begins exchanges with the other one.
    pub(super) fn pace(self) -> Pace {
        if !self.has_wan_timers() {
            Pace::Preset
        } else if !self.is_linked {
            Pace::Unlinked
        } else if self.is_own_peer_quiet {
            Pace::Wan
        } else {
            Pace::Passive
        }
    }
}
