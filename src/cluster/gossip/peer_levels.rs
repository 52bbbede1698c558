//! The levels of the catalog that the other peers understand, also while they are down. Pure.

use std::collections::BTreeMap;

use evenkeel_core::model::{Electors, PeerId, PeerState};
use evenkeel_core::settings::CatalogLevel;

use super::peer_info::PeerRow;

/// The last news of a peer.
#[derive(Clone, Copy, Debug)]
struct LastSeen {
    level: CatalogLevel,
    /// True if the peer was shut down, so that it does not return by itself.
    is_shut_down: bool,
}

/// The levels of the peers that gossip lists, and of the electors that it has listed before.
#[derive(Clone, Debug, Default)]
pub struct PeerLevels(BTreeMap<PeerId, LastSeen>);

impl PeerLevels {
    /// Returns the levels after a round of gossip, which forgets the values of a dead peer, and later the peer itself.
    #[must_use]
    pub fn updated(&self, rows: &[PeerRow], electors: Option<&Electors>) -> Self {
        // After a start, the electors are not known for a moment.
        let mut levels = self.0.clone();
        if let Some(electors) = electors {
            levels.retain(|id, _| electors.contains(id));
        }

        for row in rows {
            let Some(level) = row.level.or_else(|| self.get(&row.id)) else {
                continue;
            };
            let is_shut_down = row.state == PeerState::Dead && row.leaving && !row.restarting;
            levels.insert(row.id.clone(), LastSeen { level, is_shut_down });
        }
        Self(levels)
    }

    /// Returns the peers that are known to be below a level. A peer that is down counts, unless it was shut down.
    pub fn below(&self, level: CatalogLevel) -> impl Iterator<Item = &PeerId> {
        self.0
            .iter()
            .filter(move |(_, seen)| seen.level < level && !seen.is_shut_down)
            .map(|(id, _)| id)
    }

    /// Returns the last level of a peer; `None` if it is not known.
    pub fn get(&self, peer: &PeerId) -> Option<CatalogLevel> {
        self.0.get(peer).map(|seen| seen.level)
    }

    /// Returns true if the level of a peer is known.
    pub fn knows(&self, peer: &PeerId) -> bool {
        self.0.contains_key(peer)
    }
}

/// Restores the levels that an earlier process has seen.
impl FromIterator<(PeerId, CatalogLevel)> for PeerLevels {
    fn from_iter<I: IntoIterator<Item = (PeerId, CatalogLevel)>>(levels: I) -> Self {
        let running = |level| LastSeen {
            level,
            is_shut_down: false,
        };
        Self(levels.into_iter().map(|(id, level)| (id, running(level))).collect())
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn row(id: &str, level: Option<CatalogLevel>, state: PeerState, [leaving, restarting]: [bool; 2]) -> PeerRow {
        let row = PeerRow::new(id.parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now());
        PeerRow {
            level,
            state,
            leaving,
            restarting,
            ..row
        }
    }

    fn outdated(levels: &PeerLevels) -> Vec<&str> {
        levels.below(CatalogLevel::V0_4).map(PeerId::as_str).collect()
    }

    #[test]
    fn an_old_peer_counts_until_it_is_shut_down_upgraded_or_removed() {
        let (old, new) = (Some(CatalogLevel::V0_3), Some(CatalogLevel::V0_4));
        let electors = Electors::new(["crashed", "stopped", "upgraded"].map(|id| id.parse().unwrap())).unwrap();
        let all = ["crashed", "no-elector", "restarting", "stopped", "upgraded"];
        let levels = PeerLevels::default().updated(&all.map(|id| row(id, old, PeerState::Alive, [false; 2])), None);
        assert_eq!(outdated(&levels), all);

        let rows = [
            row("crashed", None, PeerState::Dead, [false, false]),
            row("no-elector", None, PeerState::Dead, [false, false]),
            row("restarting", None, PeerState::Dead, [true, true]),
            row("stopped", None, PeerState::Dead, [true, false]),
            row("upgraded", new, PeerState::Alive, [false, false]),
        ];
        let levels = levels.updated(&rows, Some(&electors));
        assert_eq!(outdated(&levels), ["crashed", "no-elector", "restarting"]);

        let levels = levels.updated(&[], Some(&electors));
        assert_eq!(outdated(&levels), ["crashed"]);
        assert!(electors.iter().all(|id| levels.knows(id)));
        assert_eq!(
            outdated(&levels.updated(&[], None)),
            ["crashed"],
            "after a start, the electors are not known yet"
        );
    }
}
