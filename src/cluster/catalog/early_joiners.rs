//! Finds the peers that joined a cluster soon after its founding. The leader makes them electors as if they were its
//! seeds, so that a cluster with one seed address survives the loss of its founder.
//!
//! The leader must be able to dial such a peer, and its region must not be private. Otherwise two peers behind one home
//! router could get the majority.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::{PeerId, PeerState, RegionName};

use crate::gossip::PeerRow;

/// Time after the founding of a cluster in which a peer joins early.
const FOUNDING_PERIOD: Duration = Duration::from_secs(600);
/// Time between two dials of a peer that has not accepted one.
const REDIAL_INTERVAL: Duration = Duration::from_secs(5);

/// The peers that the leader has dialed in the founding period: at most one entry for each peer that gossip knows.
#[derive(Debug, Default)]
pub(super) struct EarlyJoiners(Vec<EarlyJoiner>);

#[derive(Debug)]
struct EarlyJoiner {
    id: PeerId,
    address: SocketAddr,
    dialed_at: Instant,
    is_reachable: bool,
}

impl EarlyJoiner {
    fn matches(&self, row: &PeerRow) -> bool {
        self.id == row.id && self.address == row.address
    }

    fn is_dial_due(&self, now: Instant) -> bool {
        !self.is_reachable && now.saturating_duration_since(self.dialed_at) >= REDIAL_INTERVAL
    }
}

/// Returns true if a peer that joins now is early. A clock that was set back by a day must not add a day to the period.
pub(super) fn is_founding_period(founded_at_ms: Option<u64>, wall_now_ms: u64) -> bool {
    founded_at_ms.is_some_and(|at_ms| Duration::from_millis(wall_now_ms.abs_diff(at_ms)) <= FOUNDING_PERIOD)
}

impl EarlyJoiners {
    /// Returns the peers to dial now, and records the attempts. The leader calls it only in the founding period.
    pub(super) fn start_dials<'a>(&mut self, rows: &'a [PeerRow], now: Instant) -> Vec<&'a PeerRow> {
        self.0
            .retain(|joiner| !joiner.is_dial_due(now) && rows.iter().any(|row| joiner.matches(row)));

        let mut to_dial = Vec::new();
        for row in rows {
            let could_vote = row.state == PeerState::Alive && !row.is_transient;
            let was_dialed = self.0.iter().any(|joiner| joiner.matches(row));
            if could_vote && !was_dialed {
                self.0.push(EarlyJoiner {
                    id: row.id.clone(),
                    address: row.address,
                    dialed_at: now,
                    is_reachable: false,
                });
                to_dial.push(row);
            }
        }
        to_dial
    }

    /// Records that a peer has accepted a dial at this address.
    pub(super) fn record_reachable(&mut self, id: &PeerId, address: SocketAddr) {
        for joiner in &mut self.0 {
            if joiner.id == *id && joiner.address == address {
                joiner.is_reachable = true;
            }
        }
    }

    /// Returns true if a peer has accepted a dial at its current address, and its region is known not to be private.
    pub(super) fn counts_as_seed(&self, row: &PeerRow, is_private: impl Fn(&RegionName) -> bool) -> bool {
        let is_reachable = self.0.iter().any(|joiner| joiner.is_reachable && joiner.matches(row));
        is_reachable && row.region.as_ref().is_some_and(|region| !is_private(region))
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn row(id: &str) -> PeerRow {
        PeerRow {
            region: Some("eu".parse().unwrap()),
            ..PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now())
        }
    }

    fn dialed<'a>(joiners: &mut EarlyJoiners, rows: &'a [PeerRow], now: Instant) -> Vec<&'a str> {
        let rows = joiners.start_dials(rows, now);
        rows.into_iter().map(|row| row.id.as_str()).collect()
    }

    #[test]
    fn the_founding_period_lasts_ten_minutes() {
        let founded = Some(1_000_000);
        assert!(is_founding_period(founded, 1_600_000));
        assert!(!is_founding_period(founded, 1_600_001));
        assert!(is_founding_period(founded, 999_000), "the clock was corrected");
        assert!(!is_founding_period(founded, 0), "the clock is wrong");
        assert!(!is_founding_period(None, 0), "version 0.2 founded the cluster");
    }

    #[test]
    fn peers_that_could_vote_are_dialed_until_they_accept() {
        let mut rows = ["open", "closed", "transient", "dead"].map(row);
        rows[2].is_transient = true;
        rows[3].state = PeerState::Dead;
        let mut joiners = EarlyJoiners::default();
        let now = sys::now();

        assert_eq!(dialed(&mut joiners, &rows, now), ["open", "closed"]);
        joiners.record_reachable(&rows[0].id, rows[0].address);
        assert_eq!(dialed(&mut joiners, &rows, now + REDIAL_INTERVAL / 2), [""; 0]);
        assert_eq!(dialed(&mut joiners, &rows, now + REDIAL_INTERVAL), ["closed"]);

        let counted = rows.map(|row| joiners.counts_as_seed(&row, |_| false));
        assert_eq!(counted, [true, false, false, false]);

        joiners.start_dials(&[], now);
        assert!(joiners.0.is_empty());
    }

    #[test]
    fn a_peer_counts_only_at_the_dialed_address_and_outside_private_regions() {
        let mut peer = row("b");
        let mut joiners = EarlyJoiners::default();
        joiners.start_dials(&[row("b")], sys::now());
        joiners.record_reachable(&peer.id, peer.address);

        peer.incarnation += 1;
        assert!(joiners.counts_as_seed(&peer, |_| false), "a restart changes nothing");
        assert!(!joiners.counts_as_seed(&peer, |region| region.as_str() == "eu"));

        let without_region = PeerRow {
            region: None,
            ..row("b")
        };
        assert!(!joiners.counts_as_seed(&without_region, |_| false));

        peer.address.set_port(7_950);
        assert!(!joiners.counts_as_seed(&peer, |_| false));
    }
}
