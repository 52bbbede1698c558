//! Information about the other peers.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Electors, PeerId, PeerState, PeerSummary, RegionName, Revision};
use evenkeel_core::settings::CatalogLevel;

use super::description::{HistoryMark, PeerSetup};
use crate::election::SeedReport;
use crate::wire::BallotMemory;

/// Time for which a peer that shut down or restarted is expected back.
pub const ABSENCE_MAX: Duration = Duration::from_secs(30);

/// Another peer, as gossip knows it.
#[derive(Clone, Debug)]
pub struct PeerRow {
    /// Id of the other peer.
    pub id: PeerId,
    /// Region of the peer, once published.
    pub region: Option<RegionName>,
    /// State of the other peer, as seen by this one.
    pub state: PeerState,
    /// Address on which other peers reach it.
    pub address: SocketAddr,
    /// Address on which its API listens.
    pub api: Option<String>,
    /// Name and version of its software.
    pub software: Option<String>,
    /// The level of the catalog that it understands, while gossip has that.
    pub level: Option<CatalogLevel>,
    /// Its setup, once published.
    pub setup: Option<PeerSetup>,
    /// Addresses at which clients reach it; empty: DNS answers do not name it.
    pub public_addresses: Vec<IpAddr>,
    /// The catalog revision that it serves, once published.
    pub catalog: Option<Revision>,
    /// Its listeners and problems, once published.
    pub summary: Option<Arc<PeerSummary>>,
    /// Number of its incarnation. Each start of a peer has another one.
    pub incarnation: u64,
    /// Time when the heartbeat of the peer last increased, or when the peer was first seen.
    pub heard: Instant,
    /// True if the peer has no data folder.
    pub is_transient: bool,
    /// True if it and this peer use the timers of `wan` toward each other, because one of them is quiet.
    pub has_wan_timers: bool,
    /// True if the peer is shutting down.
    pub leaving: bool,
    /// True if the peer restarts, or is about to.
    pub restarting: bool,
    /// Its part in elections, once published.
    pub election: Option<ElectionReport>,
    /// The peers at its seeds, while it has no cluster. Version 0.3 does not publish them.
    pub seeds: Option<Arc<SeedReport>>,
    /// The state of the history on its disk. Version 0.3 does not publish it.
    pub history: Option<HistoryMark>,
}

/// The part of a peer in elections, as it publishes it: `complete ams-1`, or `lost` without a known leader.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ElectionReport {
    /// Completeness of its ballot. Without a complete one, the peer does not vote.
    pub memory: BallotMemory,
    /// The leader that the peer knows.
    pub leader: Option<PeerId>,
}

impl fmt::Display for ElectionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.memory {
            BallotMemory::Whole => f.write_str("complete")?,
            BallotMemory::Lost => f.write_str("lost")?,
        }
        if let Some(leader) = &self.leader {
            write!(f, " {leader}")?;
        }
        Ok(())
    }
}

impl ElectionReport {
    /// Reads the text that a peer has published; `None` if this version does not know its form.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let memory = match words.next()? {
            "complete" => BallotMemory::Whole,
            "lost" => BallotMemory::Lost,
            _ => return None,
        };
        let leader = words.next().map(str::parse).transpose().ok()?;
        Some(Self { memory, leader })
    }
}

impl PeerRow {
    /// Creates the row of a living peer in its first incarnation that has published nothing yet. `heard`: the time of
    /// its last heartbeat.
    pub fn new(id: PeerId, address: SocketAddr, heard: Instant) -> Self {
        Self {
            id,
            region: None,
            state: PeerState::Alive,
            address,
            api: None,
            software: None,
            level: None,
            setup: None,
            public_addresses: Vec::new(),
            catalog: None,
            summary: None,
            incarnation: 1,
            heard,
            is_transient: false,
            has_wan_timers: false,
            leaving: false,
            restarting: false,
            election: None,
            seeds: None,
            history: None,
        }
    }
}

/// Returns the leader that a living peer knows.
pub fn leader_known_elsewhere<'r>(own: &PeerId, rows: &'r [PeerRow]) -> Option<&'r PeerId> {
    let living = rows.iter().filter(|row| row.state != PeerState::Dead);
    let mut leaders = living.filter_map(|row| row.election.as_ref()?.leader.as_ref());
    // Others take this peer for the leader for a while after it has stepped down.
    leaders.find(|leader| *leader != own)
}

/// Returns the peers that are gone without a shutdown: all dead peers, and electors that are not in `rows`. A dead peer
/// is removed from `rows` after a while, and a peer that restarts does not know it at all. A peer that has shut down to
/// restart is gone if it does not return within [`ABSENCE_MAX`].
pub fn lost_peers(rows: &[PeerRow], electors: Option<&Electors>, own: &PeerId, now: Instant) -> BTreeSet<PeerId> {
    let is_late = |row: &PeerRow| row.restarting && now.saturating_duration_since(row.heard) >= ABSENCE_MAX;
    let is_lost = |row: &&PeerRow| row.state == PeerState::Dead && (!row.leaving || is_late(row));
    let dead = rows.iter().filter(is_lost).map(|row| &row.id);
    let electors = electors.into_iter().flat_map(Electors::iter);
    let unknown = electors.filter(|elector| *elector != own && rows.iter().all(|row| row.id != **elector));
    dead.chain(unknown).cloned().collect()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    #[test]
    fn a_peer_that_does_not_return_from_a_restart_is_lost() {
        let now = sys::now();
        let row = |id: &str, state: PeerState, [leaving, restarting]: [bool; 2]| {
            let row = PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), now);
            PeerRow {
                state,
                leaving,
                restarting,
                ..row
            }
        };
        let rows = [
            row("alive", PeerState::Alive, [false, true]),
            row("crashed", PeerState::Dead, [false, false]),
            row("restarting", PeerState::Dead, [true, true]),
            row("stopped", PeerState::Dead, [true, false]),
        ];
        let electors = Electors::new(["own", "stopped", "unknown"].map(|id| id.parse().unwrap())).unwrap();
        let lost_after = |silence: Duration| {
            let lost = lost_peers(&rows, Some(&electors), &"own".parse().unwrap(), now + silence);
            lost.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(
            lost_after(Duration::from_secs(10)),
            ["crashed", "unknown"],
            "a restart takes a few seconds"
        );
        assert_eq!(lost_after(ABSENCE_MAX), ["crashed", "restarting", "unknown"]);
    }
}
