//! Presets for the timers of a cluster.

use std::str::FromStr;

/// The distance between the peers of a cluster. All timers of links, gossip and elections depend on it.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Preset {
    /// All peers run on one machine.
    Local,
    /// All peers are in one network, with round trips of a few milliseconds.
    #[default]
    Lan,
    /// The peers are in several regions.
    Wan,
}

impl Preset {
    /// All presets, from the shortest to the longest distance between peers.
    pub const ALL: [Self; 3] = [Self::Local, Self::Lan, Self::Wan];

    /// Returns the name of the preset in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Lan => "lan",
            Self::Wan => "wan",
        }
    }
}

/// The error for a text that is not a valid [`Preset`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown preset; use local, lan or wan")]
pub struct PresetError;

impl FromStr for Preset {
    type Err = PresetError;

    fn from_str(text: &str) -> Result<Self, PresetError> {
        Self::ALL
            .into_iter()
            .find(|preset| preset.name() == text)
            .ok_or(PresetError)
    }
}
