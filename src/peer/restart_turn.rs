//! Lets the peers of a cluster restart one after the other, so that the others serve their clients and can elect a
//! leader.
//!
//! A peer restarts only if it sees no other one that does. It announces that first, and looks again when the others
//! know it: if two peers began at the same moment, the one with the smaller id goes first.

use std::time::Instant;

use evenkeel_cluster::gossip::{ABSENCE_MAX, GossipTiming, PeerRow};
use evenkeel_core::model::{PeerId, PeerState};
use evenkeel_core::sys;
use tokio::time::sleep;

use super::Peer;

/// Number of gossip intervals within which all peers learn of an announcement, with as many for a second one on its
/// way.
const ANNOUNCED_INTERVALS: u32 = 6;

impl Peer {
    /// Returns the other peers that are restarting.
    pub(crate) fn restarting_peers(&self) -> Vec<PeerId> {
        self.peers_to_wait_for(None)
    }

    /// Announces that this peer is about to restart. Returns the peers that restart first; if there are any, the
    /// announcement has been taken back.
    pub(crate) async fn take_restart_turn(&self) -> Vec<PeerId> {
        let Some(cluster) = &self.handles.cluster else {
            return Vec::new();
        };
        self.announce_restart(true);

        let is_alone = self
            .handles
            .state()
            .peers
            .iter()
            .all(|row| row.state == PeerState::Dead);
        if !is_alone {
            // Gossip needs this time to bring the announcements of peers that want to restart at the same moment.
            sleep(GossipTiming::from_preset(cluster.preset).interval * ANNOUNCED_INTERVALS).await;
        }

        let peers_ahead = self.peers_to_wait_for(Some(&self.handles.id));
        if !peers_ahead.is_empty() {
            self.announce_restart(false);
        }
        peers_ahead
    }

    /// Tells the other peers whether this one restarts.
    pub(crate) fn announce_restart(&self, is_restarting: bool) {
        self.handles
            .context()
            .state
            .update(|state| state.report.is_restarting = is_restarting);
    }

    fn peers_to_wait_for(&self, announced_by: Option<&PeerId>) -> Vec<PeerId> {
        peers_to_wait_for(&self.handles.state().peers, announced_by, sys::now())
    }
}

/// Returns the peers whose restart has to end before another one begins. `announced_by`: this peer, if it has announced
/// its own restart, so that only peers with smaller ids go first.
fn peers_to_wait_for(rows: &[PeerRow], announced_by: Option<&PeerId>, now: Instant) -> Vec<PeerId> {
    let is_before = |row: &&PeerRow| {
        let is_expected = now.saturating_duration_since(row.heard) < ABSENCE_MAX;
        let is_away = row.leaving || (row.restarting && row.state == PeerState::Dead);
        let is_first = row.restarting && announced_by.is_none_or(|own| row.id < *own);
        is_expected && (is_away || is_first)
    };
    rows.iter().filter(is_before).map(|row| row.id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn peers_restart_one_after_the_other_in_the_order_of_their_ids() {
        let now = sys::now() + ABSENCE_MAX;
        let row = |id: &str, state: PeerState, [leaving, restarting]: [bool; 2], silent: Duration| PeerRow {
            state,
            leaving,
            restarting,
            ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), now - silent)
        };
        let own: PeerId = "fra".parse().unwrap();
        let second = Duration::from_secs(1);
        for (state, plans, silent, at_first, once_announced) in [
            // Both have announced it.
            (
                PeerState::Alive,
                [false, true],
                second,
                &["ams", "waw"][..],
                &["ams"][..],
            ),
            (PeerState::Alive, [false, false], second, &[], &[]),
            (
                PeerState::Alive,
                [true, false],
                second,
                &["ams", "waw"],
                &["ams", "waw"],
            ),
            (PeerState::Dead, [false, true], second, &["ams", "waw"], &["ams", "waw"]),
            // They will not come back soon.
            (PeerState::Dead, [true, true], ABSENCE_MAX, &[], &[]),
            // A peer that died is no reason to wait.
            (PeerState::Dead, [false, false], second, &[], &[]),
        ] {
            let rows = ["ams", "waw"].map(|id| row(id, state, plans, silent));
            let before = |announced_by| {
                let peers = peers_to_wait_for(&rows, announced_by, now);
                peers.iter().map(|peer| peer.as_str().to_owned()).collect::<Vec<_>>()
            };
            assert_eq!(
                (before(None), before(Some(&own))),
                (names(at_first), names(once_announced)),
                "{state:?} {plans:?}"
            );
        }
    }

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }
}
