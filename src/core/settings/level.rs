//! The levels of the catalog: which of its keys and values a version understands.

use std::collections::BTreeMap;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The keys and values of the catalog that a version understands. Each level includes the lower ones.
///
/// A key or value that is new in a version declares the level of that version, with [`super::Field::since`] or
/// [`super::Field::since_if`]. The first such key after a release adds a level, and raises [`Self::OWN`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct CatalogLevel(u16);

/// The keys of a catalog that not every version understands, by their full names.
pub type KeyLevels = BTreeMap<String, CatalogLevel>;

impl CatalogLevel {
    /// Version 0.3. Links refuse earlier peers, so the keys of this level need no declaration.
    pub const V0_3: Self = Self(3);
    /// Version 0.4.
    pub const V0_4: Self = Self(4);
    /// The level of this program.
    pub const OWN: Self = Self::V0_4;

    /// Returns the first version that has this level, for messages.
    pub fn version(self) -> &'static str {
        match self {
            Self::V0_3 => "0.3",
            Self::V0_4 => "0.4",
            _ => "a later one",
        }
    }
}

impl fmt::Display for CatalogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for CatalogLevel {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}
