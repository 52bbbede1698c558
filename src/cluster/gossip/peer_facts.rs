//! The facts that a peer publishes about itself.

use std::net::IpAddr;

use evenkeel_core::model::Revision;
use evenkeel_core::settings::CatalogLevel;

use super::peer_info::PeerSetup;
use super::{keys, public_addresses};

/// Published facts about a peer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerFacts {
    pub(super) api: Option<String>,
    pub(super) software: Option<String>,
    level: Option<CatalogLevel>,
    pub(super) setup: Option<PeerSetup>,
    /// The addresses at which clients reach the peer.
    pub(super) public_addresses: Vec<IpAddr>,
    pub(super) catalog: Option<Revision>,
}

impl PeerFacts {
    /// Reads the value of a key, which is empty if it was deleted, and returns whether it is valid; `None`: the key is
    /// about something else.
    pub(super) fn read(&mut self, key: &str, text: &str) -> Option<bool> {
        match key {
            keys::API => self.api = displayable_text(text),
            keys::SOFTWARE => self.software = displayable_text(text),
            keys::LEVEL => {
                let (level, setup) = text.split_once(' ').unwrap_or((text, ""));
                self.setup = PeerSetup::parse(setup);
                return Some(level.parse().map(|level| self.level = Some(level)).is_ok());
            }
            keys::CATALOG => {
                let revision = text.parse().ok().and_then(Revision::new);
                self.catalog = revision.or(self.catalog);
                return Some(revision.is_some());
            }
            keys::PUBLIC => {
                let addresses = if text.is_empty() { Some(Vec::new()) } else { public_addresses::decode(text) };
                return Some(addresses.map(|addresses| self.public_addresses = addresses).is_some());
            }
            _ => return None,
        }
        Some(true)
    }

    /// Returns the level of the catalog that the peer understands; `None` until that is known.
    pub(super) fn level(&self) -> Option<CatalogLevel> {
        self.software.as_ref().map(|_| self.level.unwrap_or(CatalogLevel::FIRST))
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
        let software = (keys::SOFTWARE, "evenkeel");
        for (values, expected) in [
            (vec![("logins", "1")], None),
            (vec![software], Some(0)),
            (vec![("logins", "1"), software], Some(1)),
            (vec![software, ("logins", "7 wan empty later")], Some(7)),
        ] {
            let mut facts = PeerFacts::default();
            values.iter().for_each(|(key, text)| assert_eq!(facts.read(key, text), Some(true)));
            assert_eq!(facts.level(), expected.map(|level: u16| level.to_string().parse().unwrap()), "{values:?}");
        }
    }
}
