//! One entry of the shared table, and the rule by which all peers arrive at the same one. Pure.
//!
//! A change replaces those that its peer had seen. Changes that did not see each other are all kept, because a further
//! one may replace only some of them. One of them wins, and has the others as its losers.

use std::cmp::{Reverse, max_by_key};
use std::fmt;
use std::sync::Arc;

use evenkeel_core::model::{PeerId, ValueHash};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Maximum size of a value, in bytes, and of the values of an entry and its losers together.
pub(super) const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of changes in an entry.
const CHANGES_MAX: usize = 8;
/// Number of writers that a change remembers. A change of an earlier writer counts as unseen.
const WRITERS_MAX: usize = 32;
/// The writer of entries without an origin. Each of them has replaced all lower versions.
const EARLIER_RELEASE: u64 = u64::MAX;

/// The places to which an entry goes.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryScope {
    /// The disks of the peers with listeners.
    Saved,
    /// The disks of all peers. The value is no secret.
    Public,
    /// The memory of the peers with listeners.
    #[serde(other)]
    Memory,
}

/// A new value for an entry.
pub struct EntryChange {
    /// The name of the entry.
    pub name: String,
    /// The value, as text.
    pub value: Zeroizing<String>,
    /// The places to which the entry goes.
    pub scope: EntryScope,
    /// The end of the entry, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Of changes that did not see each other, the highest precedence wins, and then the later time.
    pub precedence: u64,
}

impl EntryChange {
    /// Creates a change without precedence.
    pub fn new(name: String, value: String, scope: EntryScope, expires_ms: u64) -> Self {
        Self {
            name,
            value: value.into(),
            scope,
            expires_ms,
            precedence: 0,
        }
    }
}

/// An entry of the shared table. Its `Debug` output does not show the value.
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
pub struct SharedEntry {
    /// The version. It is above those of all changes that have lost, because earlier releases compare nothing else.
    pub version: u64,
    /// The end of the entry, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The places to which the entry goes.
    pub scope: EntryScope,
    /// The value, as text. It is empty if it is withheld.
    #[serde(default)]
    pub value: Arc<Zeroizing<String>>,
    /// The hash of a value that this peer does not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) withheld: Option<ValueHash>,
    /// `None`: the entry comes from an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<EntryOrigin>,
    /// The changes that have lost against this one, and that no change has seen and replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losers: Vec<SharedEntry>,
}

/// The place of a change in the history of its entry.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct EntryOrigin {
    /// The peer that made the change.
    pub peer: PeerId,
    /// The time of the change by the clock of that peer, in milliseconds since 1970.
    pub at_ms: u64,
    precedence: u64,
    /// A random id of the process. After a full or lost disk, the next one may use the same versions again.
    writer: u64,
    /// The version of the latest change of each writer that this one has seen, including its own.
    seen: Vec<(u64, u64)>,
}

impl fmt::Debug for SharedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} secret, version {}", self.scope, self.version)
    }
}

impl SharedEntry {
    /// Creates the entry for a change that this peer makes at the time `at_ms`. `replaced` is the current entry with
    /// the same name, and `writer` is the random id of this process.
    pub(super) fn from_change(
        change: EntryChange,
        replaced: Option<&Self>,
        peer: &PeerId,
        writer: u64,
        at_ms: u64,
    ) -> Self {
        let EntryChange {
            value,
            scope,
            expires_ms,
            precedence,
            ..
        } = change;
        // Peers of earlier releases compare only versions. So the version reflects the time and the precedence, and
        // exceeds the replaced version even if the clock is behind.
        let version_min = replaced.map_or(0, |replaced| replaced.version.saturating_add(1));
        let version = at_ms.max(precedence).max(version_min);

        let origin = Some(EntryOrigin {
            peer: peer.clone(),
            at_ms,
            precedence,
            writer,
            seen: seen_versions(replaced, writer, version),
        });
        Self {
            version,
            expires_ms,
            scope,
            value: Arc::new(value),
            withheld: None,
            origin,
            losers: Vec::new(),
        }
    }

    /// Returns the time of the change, in milliseconds since 1970.
    pub fn changed_ms(&self) -> u64 {
        self.origin.as_ref().map_or(self.version, |origin| origin.at_ms)
    }

    /// Returns the precedence of the change. Earlier releases have put it into the version.
    pub fn precedence(&self) -> u64 {
        self.origin.as_ref().map_or(self.version, |origin| origin.precedence)
    }

    /// Returns the winner, and then its losers.
    pub fn changes(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(&self.losers)
    }

    /// Returns the version and the hash of the value, by which earlier releases order entries.
    pub(super) fn rank(&self) -> (u64, ValueHash) {
        (
            self.version,
            self.withheld.unwrap_or_else(|| ValueHash::of(self.value.as_bytes())),
        )
    }

    /// Returns the entry without its values. An empty one is no secret.
    pub(super) fn withhold(&self) -> Self {
        let withheld = if self.value.is_empty() {
            self.withheld
        } else {
            Some(self.rank().1)
        };
        let losers = self.losers.iter().map(Self::withhold).collect();
        Self {
            value: Arc::default(),
            withheld,
            losers,
            ..self.clone()
        }
    }

    /// Returns the entry that has the changes of both. The order of merges does not matter.
    pub(super) fn merge(&self, other: &Self) -> Self {
        let both_have_origin = self.origin.is_some() && other.origin.is_some();
        if both_have_origin && let Some(merged) = Self::from_winner_and_losers(self.concurrent_changes(other)) {
            return merged;
        }

        // One is from an earlier release. If both are the same change, the other one has its origin.
        let order = |entry: &&Self| (entry.rank(), entry.origin.is_some(), entry.expires_ms);
        max_by_key(other, self, order).with_value_from([self, other])
    }

    /// Returns the changes of both entries that no other change has replaced, as many as fit in an entry. The winner
    /// comes first: the change with the highest precedence, and then the latest time.
    fn concurrent_changes(&self, other: &Self) -> Vec<Self> {
        let all = self.distinct_changes_by_precedence(other);

        // A change replaces all changes that its writer had seen.
        let is_replaced = |origin: &EntryOrigin| all.iter().any(|(later, _)| later.has_seen(origin));
        let concurrent = all.iter().filter(|(origin, _)| !is_replaced(origin));

        let mut changes = Vec::new();
        let mut total_bytes = 0;
        for (origin, change) in concurrent.take(CHANGES_MAX) {
            // A change may have arrived with only the hash of a value that one of the entries has in full.
            let change = change.with_value_from([self, other]);
            total_bytes += change.value.len();
            if total_bytes > VALUE_BYTES_MAX {
                break;
            }
            // Restore the version that the writer assigned; an earlier merge may have raised the winner's version.
            let (_, version) = origin.id();
            changes.push(Self {
                version,
                losers: Vec::new(),
                ..change
            });
        }
        changes
    }

    /// Returns each change of both entries once, with its origin: highest precedence first, and then latest first.
    /// Leaves out changes without an origin.
    fn distinct_changes_by_precedence<'a>(&'a self, other: &'a Self) -> Vec<(&'a EntryOrigin, &'a Self)> {
        let mut all: Vec<(&EntryOrigin, &Self)> = self
            .changes()
            .chain(other.changes())
            .filter_map(|change| Some((change.origin.as_ref()?, change)))
            .collect();
        all.sort_by_key(|(origin, _)| Reverse((origin.precedence, origin.at_ms, origin.id())));
        all.dedup_by_key(|(origin, _)| origin.id());
        all
    }

    /// Returns the entry in which the first change has won against the others; `None` without changes.
    fn from_winner_and_losers(changes: Vec<Self>) -> Option<Self> {
        let mut changes = changes.into_iter();
        let winner = changes.next()?;
        let losers: Vec<Self> = changes.collect();

        let version = losers
            .iter()
            .map(|loser| loser.version.saturating_add(1))
            .fold(winner.version, u64::max);
        Some(Self {
            version,
            losers,
            ..winner
        })
    }

    /// Returns the change with its withheld value, if any change in these entries has the same one.
    fn with_value_from(&self, entries: [&Self; 2]) -> Self {
        let has_value = |change: &&Self| {
            self.withheld
                .is_some_and(|hash| change.withheld.is_none() && change.rank().1 == hash)
        };
        let source = entries
            .into_iter()
            .flat_map(Self::changes)
            .find(has_value)
            .unwrap_or(self);
        Self {
            value: Arc::clone(&source.value),
            withheld: source.withheld,
            ..self.clone()
        }
    }
}

/// Returns the version vector of a new change: pairs of a writer and its latest version that the change has seen. The
/// vector covers the change itself and the history of `replaced_entry`.
fn seen_versions(replaced_entry: Option<&SharedEntry>, own_writer: u64, own_version: u64) -> Vec<(u64, u64)> {
    let replaced_origins: Vec<&EntryOrigin> = replaced_entry
        .into_iter()
        .flat_map(SharedEntry::changes)
        .filter_map(|change| change.origin.as_ref())
        .collect();

    let mut seen = vec![(own_writer, own_version)];
    for origin in &replaced_origins {
        seen.extend_from_slice(&origin.seen);
    }
    // An entry without an origin comes from an earlier release, which does not record writers.
    if let Some(replaced_entry) = replaced_entry
        && replaced_entry.origin.is_none()
    {
        seen.push((EARLIER_RELEASE, replaced_entry.version));
    }

    // Keep only the highest version of each writer.
    seen.sort_unstable_by_key(|entry| Reverse(*entry));
    seen.dedup_by_key(|(writer, _)| *writer);

    // With too many writers, forget those with the lowest versions. This writer and the writers of the replaced changes
    // must stay, or the new change would not be recognized as replacing those changes.
    let must_stay = |writer: u64| writer == own_writer || replaced_origins.iter().any(|origin| origin.writer == writer);
    seen.sort_by_key(|&(writer, version)| Reverse((must_stay(writer), version)));
    seen.truncate(WRITERS_MAX);
    seen
}

impl EntryOrigin {
    /// Returns the writer of the change, and the version that it gave to it.
    fn id(&self) -> (u64, u64) {
        (self.writer, self.latest_of(self.writer).unwrap_or_default())
    }

    fn latest_of(&self, writer: u64) -> Option<u64> {
        self.seen
            .iter()
            .find(|(id, _)| *id == writer)
            .map(|(_, version)| *version)
    }

    fn has_seen(&self, other: &Self) -> bool {
        let (writer, version) = other.id();
        let seen_version = self.latest_of(writer).max(self.latest_of(EARLIER_RELEASE));
        self.id() != other.id() && seen_version >= Some(version)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a change by this writer at this time. An empty value has precedence, like the removal of a user.
    fn change(known: Option<&SharedEntry>, writer: u64, at_ms: u64, value: &str) -> SharedEntry {
        let change = EntryChange::new(String::new(), value.to_owned(), EntryScope::Saved, u64::MAX);
        let change = EntryChange {
            precedence: value.is_empty().into(),
            ..change
        };
        SharedEntry::from_change(change, known, &"peer".parse().unwrap(), writer, at_ms)
    }

    fn values(secret: &SharedEntry) -> Vec<&str> {
        secret.changes().map(|change| change.value.as_str()).collect()
    }

    #[test]
    fn clocks_decide_only_between_changes_that_did_not_see_each_other() {
        let first = change(None, 1, 9_000, "first");
        let after = change(Some(&first), 2, 10, "after");
        assert_eq!(values(&first.merge(&after)), ["after"]);
        let beside = change(None, 3, 500, "beside");
        assert_eq!(values(&first.merge(&beside)), ["first", "beside"]);
        assert_eq!(values(&first.merge(&beside).merge(&after)), ["beside", "after"]);
    }

    #[test]
    fn a_removal_wins_until_a_change_has_seen_it_and_also_for_earlier_releases() {
        let (removal, ahead) = (change(None, 1, 10, ""), change(None, 2, 9_000, "ahead"));
        let both = ahead.merge(&removal);
        assert_eq!((values(&both), both.version), (vec!["", "ahead"], 9_001));
        let echo = SharedEntry {
            origin: None,
            losers: Vec::new(),
            ..both.clone()
        };
        assert!(echo.merge(&both) == both && ahead.merge(&echo) == echo);
        assert_eq!(values(&change(Some(&both), 3, 5, "again").merge(&removal)), ["again"]);
    }

    #[test]
    fn an_entry_without_its_value_never_replaces_the_same_one_with_it() {
        let (old, mut new) = (change(None, 1, 10, "old"), change(None, 2, 20, "new"));
        assert_eq!(values(&old.merge(&new.withhold())), ["", "old"]);
        for _ in 0..2 {
            assert!(new.merge(&new.withhold()) == new && new.withhold().merge(&new) == new);
            assert!(!serde_json::to_string(&new.withhold()).unwrap().contains("new"));
            new.origin = None;
        }
    }

    #[test]
    fn a_peer_keeps_its_value_when_a_witness_tells_of_a_change_to_the_same_one() {
        let mut first = change(None, 1, 10, "same");
        for _ in 0..2 {
            let again = change(Some(&first), 2, 20, "same");
            assert_eq!(first.merge(&again.withhold()), again);
            first.origin = None;
        }
    }

    #[test]
    fn a_change_by_an_earlier_release_does_not_hide_what_it_has_replaced() {
        let removal = change(None, 1, 10, "");
        let added = SharedEntry {
            origin: None,
            ..change(Some(&removal), 2, 20, "added")
        };
        let latest = change(Some(&change(Some(&added), 3, 30, "set")), 4, 40, "latest");
        assert_eq!(values(&removal.merge(&latest)), ["latest"]);
        assert_eq!(
            values(&change(Some(&removal), 1, 25, "").merge(&latest)),
            ["", "latest"]
        );
    }

    #[test]
    fn a_change_replaces_a_removal_that_is_older_than_its_memory() {
        let removal = change(None, 0, 1, "");
        let latest = (1..100).fold(removal.clone(), |known, writer| change(Some(&known), writer, 1, "set"));
        assert_eq!(latest.origin.as_ref().unwrap().seen.len(), WRITERS_MAX);
        let both = latest.merge(&removal);
        assert_eq!(values(&change(Some(&both), 100, 1, "again").merge(&both)), ["again"]);
    }

    proptest! {
        #[test]
        fn the_order_of_arrival_does_not_matter(steps in prop::collection::vec((0..4_usize, 0..4_usize, 0..50_u64, "[ab]?"), 1..30)) {
            let mut peers = [(); 4].map(|()| change(None, 9, 1, "first"));
            for (peer, heard, at_ms, value) in steps {
                let known = peers[peer].merge(&peers[heard]);
                peers[peer] = if at_ms < 10 { known } else { change(Some(&known), peer as u64, at_ms, &value) };
            }
            let [a, b, c, d] = &peers;
            let all = a.merge(b).merge(c).merge(d);
            prop_assert_eq!(&d.merge(b).merge(&c.merge(a)), &all);
            prop_assert!(peers.iter().all(|of| all.merge(of) == all));
        }
    }
}
