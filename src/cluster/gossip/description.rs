//! The description of a peer: one JSON object with named fields, and its unchanging part as words.

use std::sync::Arc;

use evenkeel_core::model::Preset;
use evenkeel_core::settings::CatalogLevel;
use serde::{Deserialize, Serialize};

use crate::election::SeedReport;

/// The settings of a peer that matter to the others.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct PeerSetup {
    /// The preset of its timers.
    pub preset: Preset,
    /// True if its settings file has pools for the catalog of a new cluster.
    pub has_pools: bool,
    /// True if it has `cluster.existing`, like a peer that has joined by invitation.
    pub has_joined: bool,
    /// True if it has no data folder. Such a peer never counts as joined.
    pub is_transient: bool,
    /// True if it has `catalog.follow_file`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_file: bool,
}

/// The state of the history of a peer, from which the others see what there is to copy or to ask for.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct HistoryMark {
    /// The time at which its history began, in milliseconds since 1970. A new disk has another one.
    pub since_ms: u64,
    /// A number that grows whenever it gets events. It is never behind the clock, in milliseconds since 1970.
    pub changed: u64,
    /// Number of other peers whose samples it has inherited.
    pub inherited: usize,
    /// The last time before this start at which its data folder was in use, give or take some minutes; 0: not known.
    pub resumed_from_ms: u64,
}

/// The value of the key `about`. Readers ignore fields that they do not know, so a new field only needs a default.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct PeerDescription {
    /// The level of the catalog that the peer understands.
    pub(super) level: CatalogLevel,
    pub(super) setup: PeerSetup,
    /// True if the peer checks only the addresses in its `carry_to`.
    #[serde(default)]
    pub(super) guards_checks: bool,
    /// True if peers of other regions use the timers of `wan` toward the peer.
    #[serde(default)]
    pub(super) is_quiet: bool,
    /// The peers at its seeds, until its cluster has a catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seeds: Option<Arc<SeedReport>>,
    /// The state of its history; `None`: it has none on its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<HistoryMark>,
}

impl PeerDescription {
    /// Describes a peer of this version.
    pub(super) fn new(mut setup: PeerSetup) -> Self {
        setup.has_joined &= !setup.is_transient;
        Self {
            level: CatalogLevel::OWN,
            setup,
            guards_checks: false,
            is_quiet: false,
            seeds: None,
            history: None,
        }
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    pub(super) fn from_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// Returns the value of the key `logins`, such as `3 lan empty joined`. It gets no further words.
    pub(super) fn to_words(&self) -> String {
        let setup = self.setup;
        let pools = if setup.has_pools { "pools" } else { "empty" };
        let mut words = format!("{} {} {pools}", self.level, setup.preset.name());
        if setup.is_transient {
            words.push_str(" transient");
        } else if setup.has_joined {
            words.push_str(" joined");
        }
        words
    }

    /// Reads the value of the key `logins`.
    pub(super) fn from_words(text: &str) -> Option<Self> {
        let (level, setup) = text.split_once(' ')?;
        Some(Self {
            level: level.parse().ok()?,
            setup: setup_from_words(setup)?,
            guards_checks: false,
            is_quiet: false,
            seeds: None,
            history: None,
        })
    }
}

fn setup_from_words(text: &str) -> Option<PeerSetup> {
    let mut words = text.split(' ');
    let preset = words.next()?.parse().ok()?;
    let has_pools = words.next()? != "empty";
    let kind = words.next();

    Some(PeerSetup {
        preset,
        has_pools,
        has_joined: kind == Some("joined"),
        is_transient: kind == Some("transient"),
        follows_file: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_and_the_fields_describe_the_same_peer() {
        let joined = PeerSetup {
            has_joined: true,
            ..PeerSetup::default()
        };
        for (setup, words) in [
            (
                PeerSetup {
                    preset: Preset::Wan,
                    has_pools: true,
                    ..PeerSetup::default()
                },
                "wan pools",
            ),
            (joined, "lan empty joined"),
            (
                PeerSetup {
                    is_transient: true,
                    ..joined
                },
                "lan empty transient",
            ),
        ] {
            let description = PeerDescription::new(setup);

            assert_eq!(description.to_words(), format!("{} {words}", CatalogLevel::OWN));
            assert_eq!(
                PeerDescription::from_words(&description.to_words()).unwrap(),
                description
            );
            assert_eq!(PeerDescription::from_json(&description.to_json()).unwrap(), description);
        }
    }
}
