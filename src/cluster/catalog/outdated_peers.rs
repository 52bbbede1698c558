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
        CatalogLevel::LOGINS
    };

    levels
        .below(highest)
        .filter_map(|peer| levels.get(peer))
        .min()
        .unwrap_or(highest)
}

/// Returns true unless a peer is known to have a version that would not keep the text of the catalog up to date.
pub fn can_store_text(state: &State) -> bool {
    Readers::from_state(state).know_texts()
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

    /// An unseen elector does not count: no version misreads a text, and a lost machine must not cost the text.
    pub(super) fn know_texts(&self) -> bool {
        self.levels.below(CatalogLevel::V0_3).next().is_none()
    }

    /// Rejects a change that adds a key or value which one of the peers would misread.
    pub(super) fn check(&self, before: &CatalogBody, after: &CatalogBody) -> Result<(), CatalogWriteError> {
        let are_all_up_to_date = self.peers_below(CatalogLevel::OWN).is_empty();
        let has_same_regions = before.managed.private_regions == after.managed.private_regions;
        if are_all_up_to_date || (has_same_regions && before.desired == after.desired) {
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

    /// Names the peers below a level. An unseen elector is taken for the last build of version 0.1.
    fn peers_below(&self, level: CatalogLevel) -> Vec<String> {
        let mut peers: Vec<String> = self.levels.below(level).map(PeerId::to_string).collect();
        if level > CatalogLevel::LOGINS {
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
    const LOGIN: &str = r#""then":{"login":{"users":"ada"}}"#;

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
    fn new_keys_and_values_need_peers_of_their_version() {
        for (route, key) in [
            (
                r#""then":{"login":{"jwt":"api","preflight":true}}"#,
                Some("then.login.preflight"),
            ),
            (
                r#""then":{"request_headers":{"set":{"X-Forwarded-Host":"a"}}}"#,
                Some("then.request_headers.set"),
            ),
            (
                r#""then":{"request_headers":{"remove":["x-forwarded-proto"]}}"#,
                Some("then.request_headers.remove"),
            ),
            (r#""then":{"request_headers":{"set":{"X-Host":"a"}}}"#, None),
        ] {
            let start = key.map(|key| format!("route \"a\" {key} needs version 0.2"));
            for (level, unseen, peer) in [
                (CatalogLevel::LOGINS, &[][..], "old-1"),
                (CatalogLevel::V0_2, &["b-2"], "b-2"),
            ] {
                let message = rejection(level, unseen, PLAIN, route);
                assert_eq!(message.is_some(), start.is_some(), "{route}");
                assert!(
                    message
                        .iter()
                        .zip(&start)
                        .all(|(text, start)| text.contains(start) && text.contains(peer))
                );
            }
            assert_eq!(rejection(CatalogLevel::V0_2, &[], PLAIN, route), None);
        }
    }

    #[test]
    fn a_region_that_join_makes_private_needs_version_0_3() {
        let before = CatalogBody::default();
        let mut after = before.clone();
        after.managed.private_regions.insert("home".parse().unwrap());
        let readers = Readers {
            levels: Arc::default(),
            unseen: vec!["old-1".parse().unwrap()],
        };

        let error = readers.check(&before, &after).unwrap_err().to_string();
        assert!(
            error.starts_with("region \"home\" private (set by `join`) needs version 0.3"),
            "{error}"
        );
        assert_eq!(readers.check(&after, &before), Ok(()));
    }

    #[test]
    fn the_strategy_fastest_needs_version_0_3_in_every_key() {
        for desired in [
            r#"{"pool":[{"name":"a","strategy":"NAME"}]}"#,
            r#"{"pool":[{"name":"a","strategies":{"us":"NAME"}}]}"#,
            r#"{"pool":[{"name":"a","alerts":{"strategy":"NAME"}}]}"#,
            r#"{"alerts":{"strategy":"NAME"}}"#,
        ] {
            for (name, expected) in [("fastest", Some(CatalogLevel::V0_3)), ("random", None)] {
                let body = CatalogBody {
                    desired: parse_object(desired.replace("NAME", name).as_bytes()).unwrap(),
                    ..CatalogBody::default()
                };
                let catalog = body.resolve().unwrap().catalog;
                assert_eq!(
                    catalog.key_levels().values().max().copied(),
                    expected,
                    "{name} in {desired}"
                );
            }
        }
    }

    #[test]
    fn only_a_change_that_adds_a_misread_key_is_rejected() {
        let claim = r#""when":{"not":{"claim":{"name":"admin"}}},"then":{"refuse":403}"#;
        for (before, after, key) in [
            (PLAIN, LOGIN, Some("route \"a\" then.login needs")),
            (PLAIN, claim, Some("route \"a\" when.not.claim needs")),
            (LOGIN, &LOGIN.replace("ada", "bob"), None),
            (LOGIN, PLAIN, None),
        ] {
            let message = rejection(CatalogLevel::FIRST, &[], before, after);
            assert_eq!(message.is_some(), key.is_some(), "{before} {after}");
            assert!(
                message
                    .iter()
                    .zip(key)
                    .all(|(text, key)| text.contains(key) && text.contains(": old-1;"))
            );
            assert_eq!(rejection(CatalogLevel::LOGINS, &["gone-1"], before, after), None);
        }
    }
}
