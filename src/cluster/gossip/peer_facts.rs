//! The facts that a peer publishes about itself.

use std::net::IpAddr;
use std::sync::Arc;

use evenkeel_core::model::{PeerSummary, Revision};
use evenkeel_core::settings::CatalogLevel;

use super::description::PeerDescription;
use super::{keys, public_addresses};

/// Published facts about a peer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerFacts {
    pub(super) api: Option<String>,
    pub(super) software: Option<String>,
    description: Option<PeerDescription>,
    /// The part of the description that a peer publishes first.
    description_in_words: Option<PeerDescription>,
    /// The addresses at which clients reach the peer.
    pub(super) public_addresses: Vec<IpAddr>,
    pub(super) catalog: Option<Revision>,
    pub(super) summary: Option<Arc<PeerSummary>>,
}

impl PeerFacts {
    /// Stores the fact that a peer has published under `key`. `text` is empty if the key was deleted.
    ///
    /// Returns `Some(true)` if the text is valid, `Some(false)` if it is invalid, and `None` if the key is not a fact.
    pub(super) fn read(&mut self, key: &str, text: &str) -> Option<bool> {
        match key {
            keys::API => self.api = displayable_text(text),
            keys::SOFTWARE => self.software = displayable_text(text),
            keys::ABOUT => {
                self.description = PeerDescription::from_json(text);
                return Some(self.description.is_some());
            }
            keys::LEVEL => {
                self.description_in_words = PeerDescription::from_words(text);
                return Some(self.description_in_words.is_some());
            }
            keys::SUMMARY => {
                self.summary = serde_json::from_str(text).ok().map(Arc::new);
                return Some(self.summary.is_some() || text.is_empty());
            }
            keys::CATALOG => {
                let Some(revision) = text.parse().ok().and_then(Revision::new) else {
                    return Some(false);
                };
                self.catalog = Some(revision);
            }
            keys::PUBLIC if text.is_empty() => self.public_addresses = Vec::new(),
            keys::PUBLIC => {
                let Some(addresses) = public_addresses::decode(text) else {
                    return Some(false);
                };
                self.public_addresses = addresses;
            }
            _ => return None,
        }
        Some(true)
    }

    /// Returns what the peer says about itself.
    pub(super) fn description(&self) -> Option<&PeerDescription> {
        self.description.as_ref().or(self.description_in_words.as_ref())
    }

    /// Returns the level of the catalog that the peer understands; `None` until that is known.
    pub(super) fn level(&self) -> Option<CatalogLevel> {
        self.description().map(|description| description.level)
    }
}

/// Returns a short text for display; `None` if it is empty, too long or has special characters.
fn displayable_text(text: &str) -> Option<String> {
    let plain = !text.is_empty() && text.len() <= 128 && text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
    plain.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_of_a_peer_follows_from_the_keys_that_it_publishes() {
        for (values, expected) in [
            (vec![(keys::SOFTWARE, "evenkeel")], None),
            (vec![("logins", "7 wan empty later")], Some(7)),
            (
                vec![
                    ("about", r#"{"level":8,"setup":{"later":1},"more":[]}"#),
                    ("logins", "3 lan pools"),
                ],
                Some(8),
            ),
        ] {
            let mut facts = PeerFacts::default();
            values
                .iter()
                .for_each(|(key, text)| assert_eq!(facts.read(key, text), Some(true)));
            assert_eq!(
                facts.level(),
                expected.map(|level: u16| level.to_string().parse().unwrap()),
                "{values:?}"
            );
        }
    }
}
