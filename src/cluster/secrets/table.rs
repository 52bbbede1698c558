//! The shared secrets of a peer by name, and the rule by which all peers arrive at the same ones. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::model::ValueHash;
use crate::model::bounds::{ORDERED_CERTIFICATES_MAX, USERS_MAX};

/// Maximum number of entries: two for each certificate, as many for replaced ones, the users, and some for each peer.
const ENTRIES_MAX: usize = 4 * ORDERED_CERTIFICATES_MAX + USERS_MAX + 1_024;
/// Maximum size of a value, in bytes.
pub(super) const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a name, which is also the name of a file.
const NAME_BYTES_MAX: usize = 128;

/// The places to which an entry goes.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretScope {
    /// The disks of the peers with listeners.
    Saved,
    /// The disks of all peers. The value is no secret.
    Public,
    /// The memory of the peers with listeners.
    #[serde(other)]
    Memory,
}

/// An entry of the shared secrets. Its `Debug` output does not show the value.
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
pub struct Secret {
    /// The version. Of two entries with the same name, the one with the higher version wins.
    pub version: u64,
    /// Time at which all peers forget the entry, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The places to which the entry goes.
    pub scope: SecretScope,
    /// The value, as text.
    pub value: Arc<Zeroizing<String>>,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} secret, version {}", self.scope, self.version)
    }
}

/// The version of an entry, and a hash that decides between equal ones.
pub(super) type SecretRank = (u64, ValueHash);

/// The shared secrets by name.
#[derive(Clone, Debug, Default)]
pub struct SecretTable(BTreeMap<String, (SecretRank, Secret)>);

impl SecretTable {
    /// Returns the entry with this name.
    pub fn get(&self, name: &str) -> Option<&Secret> {
        self.0.get(name).map(|(_, secret)| secret)
    }

    /// Returns the entries whose names begin with `prefix`.
    pub fn with_prefix<'t>(&'t self, prefix: &'t str) -> impl Iterator<Item = (&'t str, &'t Secret)> {
        let entries = self.0.range(prefix.to_owned()..).map(|(name, (_, secret))| (name.as_str(), secret));
        entries.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns true if the entries of another order fit in.
    pub fn has_room(&self) -> bool {
        self.0.len() + 64 < ENTRIES_MAX
    }

    /// Returns a version that replaces the current entry of this name, even if a clock was wrong.
    pub fn next_version(&self, name: &str, now_ms: u64) -> u64 {
        self.get(name).map_or(now_ms, |secret| now_ms.max(secret.version.saturating_add(1)))
    }

    /// Returns the rank of each entry, or of each public one.
    pub(super) fn ranks(&self, only_public: bool) -> BTreeMap<String, SecretRank> {
        let entries = self.0.iter().filter(|(_, (_, secret))| !only_public || secret.scope == SecretScope::Public);
        entries.map(|(name, (rank, _))| (name.clone(), *rank)).collect()
    }

    /// Returns the table with the newer ones of these entries, and without expired ones; `None` if it is the same.
    pub(super) fn merged(&self, entries: impl IntoIterator<Item = (String, Secret)>, now_ms: u64) -> Option<Self> {
        let mut table = self.0.clone();
        table.retain(|_, (_, secret)| secret.expires_ms > now_ms);
        let mut is_changed = table.len() < self.0.len();
        for (name, secret) in entries {
            let rank = (secret.version, ValueHash::of(secret.value.as_bytes()));
            let is_valid = is_valid_name(&name) && secret.value.len() <= VALUE_BYTES_MAX && secret.expires_ms > now_ms;
            if is_valid && table.get(&name).map_or(table.len() < ENTRIES_MAX, |(known, _)| *known < rank) {
                table.insert(name, (rank, secret));
                is_changed = true;
            }
        }
        is_changed.then_some(Self(table))
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, version: u64, expires_ms: u64, value: &str) -> (String, Secret) {
        let value = Arc::new(value.to_owned().into());
        (name.to_owned(), Secret { version, expires_ms, scope: SecretScope::Saved, value })
    }

    #[test]
    fn the_order_of_arrival_does_not_matter() {
        let mut entries = [entry("a", 1, 9, "old"), entry("a", 2, 9, "one"), entry("a", 2, 9, "other")];
        let mut results = Vec::new();
        for _ in 0..entries.len() {
            entries.rotate_left(1);
            results.extend(SecretTable::default().merged(entries.clone(), 0).unwrap().get("a").cloned());
        }
        assert!(results.iter().all(|result| *result == results[0] && result.version == 2), "{results:?}");
    }

    #[test]
    fn old_expired_and_invalid_entries_change_nothing() {
        let table = SecretTable::default().merged([entry("a", 2, 9, "key")], 0).unwrap();
        let long = "x".repeat(VALUE_BYTES_MAX + 1);
        for refused in [entry("a", 1, 9, ""), entry("b", 1, 5, ""), entry("../b", 1, 9, ""), entry("b", 1, 9, &long)] {
            assert!(table.merged([refused.clone()], 5).is_none(), "{refused:?}");
        }
        assert_eq!(table.merged([], 9).unwrap().get("a"), None, "it has expired");
        assert_eq!((table.next_version("a", 1), table.next_version("a", 7)), (3, 7));
        assert!(!format!("{:?}", table.get("a")).contains("key"));
    }
}
