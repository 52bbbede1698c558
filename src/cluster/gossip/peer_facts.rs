//! The facts that a peer publishes about itself.

use std::net::IpAddr;

use super::{keys, public_addresses};
use crate::model::Revision;

/// Published facts about a peer.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerFacts {
    pub(super) api: Option<String>,
    pub(super) software: Option<String>,
    knows_logins: bool,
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
            keys::LOGINS => self.knows_logins = true,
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

    /// Returns whether the peer is known to have a version that ignores routes with a login.
    pub(super) fn ignores_logins(&self) -> bool {
        self.software.is_some() && !self.knows_logins
    }
}

/// Returns a short text for display; `None` if it is empty, too long or has special characters.
fn displayable_text(text: &str) -> Option<String> {
    let plain = !text.is_empty() && text.len() <= 128 && text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
    plain.then(|| text.to_owned())
}
