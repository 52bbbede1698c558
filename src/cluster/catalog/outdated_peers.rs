//! Rejects changes that add a key which a peer of an earlier version would misread. Pure.

use std::sync::Arc;

use evenkeel_core::model::{Electors, PeerId};
use evenkeel_core::settings::CatalogLevel;

use super::replicated_value::CatalogBody;
use super::write::CatalogWriteError;
use crate::gossip::PeerLevels;
use crate::state::State;

/// Returns the highest level whose keys a change may add now, because all peers understand them.
pub fn common_level(state: &State) -> CatalogLevel {
    let Readers { levels, unseen } = Readers::from_state(state);
    let highest = if unseen.is_empty() {
        CatalogLevel::OWN
    } else {
        CatalogLevel::V0_3
    };

    levels
        .below(highest)
        .filter_map(|peer| levels.get(peer))
        .min()
        .unwrap_or(highest)
}

/// The peers that have to understand a change.
#[derive(Debug)]
pub(super) struct Readers {
    levels: Arc<PeerLevels>,
    /// Electors that have been down since before this process started, for example during an upgrade.
    unseen: Vec<PeerId>,
}

impl Readers {
    pub(super) fn from_state(state: &State) -> Self {
        let electors = state.election.electors.iter().flat_map(Electors::iter);
        let unseen = electors.filter(|id| **id != state.members.own().id && !state.levels.knows(id));
        Self {
            levels: Arc::clone(&state.levels),
            unseen: unseen.cloned().collect(),
        }
    }

    /// Rejects a change that adds a key or value which one of the peers would misread.
    pub(super) fn check(&self, before: &CatalogBody, after: &CatalogBody) -> Result<(), CatalogWriteError> {
        let are_all_up_to_date = self.peers_below(CatalogLevel::OWN).is_empty();
        if are_all_up_to_date || before.desired == after.desired {
            return Ok(());
        }

        let read_catalog = |body: &CatalogBody| body.resolve().map(|read| read.catalog).unwrap_or_default();
        let old_catalog = read_catalog(before);
        let new_catalog = read_catalog(after);

        // The level of a key stands for the first version that understands the key with its value.
        for (key, level) in new_catalog.key_levels() {
            let raises_level = old_catalog
                .key_levels()
                .get(key)
                .is_none_or(|previous| previous < level);
            if !raises_level {
                continue;
            }

            let outdated_peers = self.peers_below(*level);
            if !outdated_peers.is_empty() {
                let message = format!(
                    "{key} needs version {}, and these peers would misread it: {}; upgrade them or shut them down \
                     first, and remove an elector that is gone with `evenkeel electors remove`",
                    level.version(),
                    outdated_peers.join(", ")
                );
                return Err(CatalogWriteError::Conflict { message });
            }
        }
        Ok(())
    }

    /// Names the peers below a level. An unseen elector is taken for the oldest version that can join.
    fn peers_below(&self, level: CatalogLevel) -> Vec<String> {
        let mut peers: Vec<String> = self.levels.below(level).map(PeerId::to_string).collect();
        if level > CatalogLevel::V0_3 {
            for id in &self.unseen {
                peers.push(format!("{id} (it is down, and its version is not known)"));
            }
        }
        peers
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::super::json::parse_object;
    use super::*;
    use crate::gossip::PeerRow;

    const PLAIN: &str = r#""then":{"refuse":403}"#;
    const NEW: &str = r#""then":{"refuse":403,"exact_paths":true}"#;

    /// Returns the message with which the change of a route is rejected, if `old-1` has this level.
    fn rejection(level: CatalogLevel, unseen: &[&str], before: &str, after: &str) -> Option<String> {
        let body = |route: &str| {
            let desired = parse_object(format!(r#"{{"route":[{{"name":"a",{route}}}]}}"#).as_bytes()).unwrap();
            let body = CatalogBody {
                desired,
                ..CatalogBody::default()
            };
            body.resolve().unwrap();
            body
        };
        let row = PeerRow::new("old-1".parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now());
        let levels = Arc::new(PeerLevels::default().updated(
            &[PeerRow {
                level: Some(level),
                ..row
            }],
            None,
        ));
        let readers = Readers {
            levels,
            unseen: unseen.iter().map(|id| id.parse().unwrap()).collect(),
        };
        readers
            .check(&body(before), &body(after))
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn a_new_key_needs_peers_of_its_version() {
        for (level, unseen, peer) in [
            (CatalogLevel::V0_3, &[][..], ": old-1;"),
            (CatalogLevel::V0_4, &["b-2"], ": b-2 (it is down"),
        ] {
            let message = rejection(level, unseen, PLAIN, NEW).unwrap();

            assert!(
                message.contains("route \"a\" then.exact_paths needs version 0.4"),
                "{message}"
            );
            assert!(message.contains(peer), "{message}");
        }
        assert_eq!(rejection(CatalogLevel::V0_4, &[], PLAIN, NEW), None);
    }

    #[test]
    fn only_a_change_that_adds_a_misread_key_is_rejected() {
        let login = r#""then":{"login":{"users":"ada"}}"#;
        for (before, after) in [(PLAIN, login), (NEW, &NEW.replace("403", "404")), (NEW, PLAIN)] {
            assert_eq!(
                rejection(CatalogLevel::V0_3, &["gone-1"], before, after),
                None,
                "{after}"
            );
        }
    }
}
