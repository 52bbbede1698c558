//! The shared entries of a peer by name: their limits, their lifetimes, and the part that each peer may have. Pure.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use evenkeel_core::model::ValueHash;
use evenkeel_core::model::bounds::{DISCOVERED_MAX, ORDERED_CERTIFICATES_MAX, USERS_MAX};
use zeroize::Zeroizing;

use super::entry::{EntryScope, SharedEntry, VALUE_BYTES_MAX};

/// The beginning of the names of users. A witness keeps these entries without their values.
pub const USER_PREFIX: &str = "user.";
/// The beginning of the names of ended registrations. They have their own limit, and displace the oldest of their kind.
pub const DEREGISTERED_PREFIX: &str = "deregistered.";
/// The beginning of the names of revocations of tokens. They have their own limit, so that a full table takes them.
pub const REVOKED_PREFIX: &str = "revoked.";
/// Maximum number of revocations.
pub const REVOKED_MAX: usize = 2_048;
/// The beginning of the names of the logs of purges. They have their own limit, so that they displace no other entry.
pub const PURGE_PREFIX: &str = "purge.";
/// Maximum number of logs of purges: one for each process that was asked for a purge.
pub const PURGE_LOGS_MAX: usize = 256;
/// The beginning of the entries that bind the name of a user to an account at an OpenID provider. Visitors create them,
/// so they have their own limit.
pub const BOUND_NAME_PREFIX: &str = "name.";
/// Maximum number of bound names.
pub const BOUND_NAMES_MAX: usize = 4_096;
/// The beginning of the names of the retirements of peers.
pub const RETIRED_PREFIX: &str = "retired.";
/// Maximum number of retirements.
const RETIRED_MAX: usize = 256;
/// The prefixes of the entries that displace only each other, each with their maximum number.
const OWN_LIMITS: [(&str, usize); 5] = [
    (RETIRED_PREFIX, RETIRED_MAX),
    (BOUND_NAME_PREFIX, BOUND_NAMES_MAX),
    (DEREGISTERED_PREFIX, DISCOVERED_MAX),
    (REVOKED_PREFIX, REVOKED_MAX),
    (PURGE_PREFIX, PURGE_LOGS_MAX),
];
/// Maximum number of the other entries: two for each certificate, as many for replaced ones, the users, and some for
/// tokens and for each peer.
const ENTRIES_MAX: usize = 4 * ORDERED_CERTIFICATES_MAX + USERS_MAX + 1_024;
/// Maximum length of a name, which is also the name of a file.
const NAME_BYTES_MAX: usize = 128;

/// The version of an entry, and a hash that differs whenever a peer has to get it.
pub(super) type EntryRank = (u64, ValueHash);

/// The current time by two clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    pub(super) monotonic: Instant,
    /// The wall clock, in milliseconds since 1970.
    pub(super) wall_ms: u64,
}

/// The kind of a peer that gets entries.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Reader {
    pub(super) keeps_secrets: bool,
}

impl Reader {
    /// Returns the entry as this reader may have it.
    pub(super) fn read(self, name: &str, secret: &SharedEntry) -> Option<SharedEntry> {
        if self.keeps_secrets || secret.scope == EntryScope::Public {
            Some(secret.clone())
        } else {
            name.starts_with(USER_PREFIX).then(|| secret.withhold())
        }
    }

    fn index(self) -> usize {
        usize::from(self.keeps_secrets)
    }
}

#[derive(Debug)]
struct StoredEntry {
    secret: SharedEntry,
    arrived_at: Instant,
    /// The time that the entry had left when it arrived.
    lifetime: Duration,
    /// Its rank for each kind of reader.
    ranks: [OnceLock<Option<EntryRank>>; 2],
}

impl StoredEntry {
    /// Returns the time that the entry has left by the clock that gives it more, so that no wrong clock ends it.
    fn time_left(&self, now: Clocks) -> Duration {
        let by_wall_clock = Duration::from_millis(self.secret.expires_ms.saturating_sub(now.wall_ms));
        let age = now.monotonic.saturating_duration_since(self.arrived_at);
        self.lifetime.saturating_sub(age).max(by_wall_clock)
    }

    /// Merges a new entry with the known one of the same name; `None` if that changes nothing.
    fn merged_with(self, known: Option<&Self>, now: Clocks) -> Option<Self> {
        let secret = match known {
            Some(known) => known.secret.merge(&self.secret),
            None => self.secret.clone(),
        };
        if known.is_some_and(|known| known.secret == secret) {
            return None;
        }

        let both = known.into_iter().chain([&self]);
        let winners = both.filter(|entry| entry.secret.expires_ms == secret.expires_ms);
        let lifetime = winners.map(|entry| entry.time_left(now)).max().unwrap_or_default();
        Some(Self {
            secret,
            lifetime,
            ..self
        })
    }
}

/// The shared entries by name.
#[derive(Debug, Default)]
pub struct EntryTable {
    entries: BTreeMap<String, Arc<StoredEntry>>,
    /// The hash of all ranks for each kind of reader.
    summaries: [OnceLock<ValueHash>; 2],
}

impl EntryTable {
    /// Returns the entry with this name.
    pub fn get(&self, name: &str) -> Option<&SharedEntry> {
        self.entries.get(name).map(|entry| &entry.secret)
    }

    /// Returns the entries whose names begin with `prefix`.
    pub fn with_prefix<'t>(&'t self, prefix: &'t str) -> impl Iterator<Item = (&'t str, &'t SharedEntry)> {
        let entries = self
            .entries
            .range(prefix.to_owned()..)
            .map(|(name, entry)| (name.as_str(), &entry.secret));
        entries.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns true if the entries of another order fit in.
    pub fn has_room(&self) -> bool {
        self.room() > 64
    }

    /// Returns the number of new names that fit in. Changes with further ones are dropped.
    pub fn room(&self) -> usize {
        let with_own_limit: usize = OWN_LIMITS
            .iter()
            .map(|(prefix, _)| self.with_prefix(prefix).count())
            .sum();
        (ENTRIES_MAX + with_own_limit).saturating_sub(self.entries.len())
    }

    /// Returns the rank of each entry that a reader may have.
    pub(super) fn ranks(&self, reader: Reader) -> BTreeMap<String, EntryRank> {
        let rank = |secret: SharedEntry| {
            let encoded = Zeroizing::new(serde_json::to_vec(&secret).unwrap_or_default());
            (secret.version, ValueHash::of(&encoded))
        };

        let ranks = self.entries.iter().filter_map(|(name, entry)| {
            let rank = entry.ranks[reader.index()].get_or_init(|| reader.read(name, &entry.secret).map(rank));
            Some((name.clone(), (*rank)?))
        });
        ranks.collect()
    }

    /// Returns the hash of [`Self::ranks`].
    pub(super) fn summary(&self, reader: Reader) -> ValueHash {
        let summarize = || ValueHash::of(&serde_json::to_vec(&self.ranks(reader)).unwrap_or_default());
        *self.summaries[reader.index()].get_or_init(summarize)
    }

    /// Returns an entry as a reader may have it, with the time that it has left.
    pub(super) fn read(&self, name: &str, reader: Reader, now: Clocks) -> Option<(SharedEntry, Duration)> {
        let entry = self.entries.get(name)?;
        Some((reader.read(name, &entry.secret)?, entry.time_left(now)))
    }

    /// Returns a copy of the table with `entries` merged in and expired entries removed; `None` if nothing changes.
    /// Each entry comes with its name and a minimum lifetime, which applies whatever the wall clock says.
    pub(super) fn merged(&self, entries: Vec<(String, SharedEntry, Duration)>, now: Clocks) -> Option<Self> {
        let has_expired_entries = self.entries.values().any(|entry| entry.time_left(now).is_zero());
        if entries.is_empty() && !has_expired_entries {
            return None;
        }

        let mut table = Self {
            entries: self.entries.clone(),
            ..Self::default()
        };
        table.entries.retain(|_, entry| !entry.time_left(now).is_zero());

        let has_merged_entries = table.merge_entries(entries, now);
        for (prefix, count_max) in OWN_LIMITS {
            table.apply_limit(prefix, count_max);
        }
        (has_expired_entries || has_merged_entries).then_some(table)
    }

    /// Merges `entries` into a new table whose summaries are not cached yet. Skips invalid and expired entries, and new
    /// names for which there is no room. Returns whether the table has changed.
    fn merge_entries(&mut self, entries: Vec<(String, SharedEntry, Duration)>, now: Clocks) -> bool {
        let mut is_changed = false;
        let mut room = self.room();
        for (name, secret, lifetime) in entries {
            let incoming = StoredEntry {
                secret,
                arrived_at: now.monotonic,
                lifetime,
                ranks: Default::default(),
            };
            let is_valid = is_valid_name(&name) && incoming.secret.value.len() <= VALUE_BYTES_MAX;
            if !is_valid || incoming.time_left(now).is_zero() {
                continue;
            }

            let existing = self.entries.get(&name).map(Arc::as_ref);
            let has_own_limit = OWN_LIMITS.iter().any(|&(prefix, _)| name.starts_with(prefix));
            let needs_room = existing.is_none() && !has_own_limit;
            if needs_room && room == 0 {
                continue;
            }
            let Some(merged) = incoming.merged_with(existing, now) else {
                // The existing entry already includes this change.
                continue;
            };

            self.entries.insert(name, Arc::new(merged));
            if needs_room {
                room -= 1;
            }
            is_changed = true;
        }
        is_changed
    }

    /// Removes the entries with this prefix that are over their limit: those that expire first.
    fn apply_limit(&mut self, prefix: &str, count_max: usize) {
        let mut ends: Vec<(u64, String)> = self
            .with_prefix(prefix)
            .map(|(name, secret)| (secret.expires_ms, name.to_owned()))
            .collect();
        ends.sort_unstable();

        for (_, name) in ends.iter().rev().skip(count_max) {
            self.entries.remove(name);
        }
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_'))
}

impl EntryTable {
    /// Returns true if the table has an entry that would be missed after a restart, such as a user or a certificate.
    pub fn has_saved_entries(&self) -> bool {
        let is_dispensable = |name: &str| name.starts_with(PURGE_PREFIX) || name.starts_with(RETIRED_PREFIX);
        self.with_prefix("")
            .any(|(name, secret)| secret.scope != EntryScope::Memory && !is_dispensable(name))
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn clocks(monotonic: Instant, wall_ms: u64) -> Clocks {
        Clocks { monotonic, wall_ms }
    }

    /// Returns an entry of an earlier release.
    fn entry(name: &str, version: u64, expires_ms: u64, value: &str) -> (String, SharedEntry, Duration) {
        let (value, scope) = (Arc::new(value.to_owned().into()), EntryScope::Saved);
        let secret = SharedEntry {
            version,
            expires_ms,
            scope,
            value,
            withheld: None,
            origin: None,
            losers: Vec::new(),
        };
        (name.to_owned(), secret, Duration::ZERO)
    }

    #[test]
    fn old_expired_and_invalid_entries_change_nothing() {
        let (now, long) = (sys::now(), "x".repeat(VALUE_BYTES_MAX + 1));
        let table = EntryTable::default()
            .merged(vec![entry("a", 2, 9, "key")], clocks(now, 0))
            .unwrap();
        for refused in [
            entry("a", 1, 9, ""),
            entry("b", 1, 5, ""),
            entry("../b", 1, 9, ""),
            entry("b", 1, 9, &long),
        ] {
            assert!(
                table.merged(vec![refused.clone()], clocks(now, 5)).is_none(),
                "{refused:?}"
            );
        }
        assert!(!format!("{:?}", table.get("a")).contains("key"));
    }

    #[test]
    fn an_entry_ends_only_when_both_clocks_say_so() {
        let (start, (name, secret, _)) = (sys::now(), entry("a", 1, 9_000, "key"));
        // The clock of this peer is ahead of that of the sender.
        let table = EntryTable::default()
            .merged(vec![(name, secret, Duration::from_secs(5))], clocks(start, 50_000))
            .unwrap();
        for (seconds, now_ms, has_ended) in [(4, 1_000_000, false), (60, 8_999, false), (5, 9_000, true)] {
            let later = table.merged(Vec::new(), clocks(start + Duration::from_secs(seconds), now_ms));
            assert_eq!(
                later.is_some_and(|table| table.get("a").is_none()),
                has_ended,
                "{seconds} s"
            );
        }
    }

    #[test]
    fn ended_registrations_displace_only_each_other() {
        let (now, numbers) = (clocks(sys::now(), 0), 1..=ENTRIES_MAX as u64 + 1);
        let ended = numbers
            .clone()
            .map(|at| entry(&format!("{DEREGISTERED_PREFIX}{at}"), 1, at, ""))
            .collect();
        let table = EntryTable::default().merged(ended, now).unwrap();
        let table = table
            .merged(numbers.map(|at| entry(&format!("user.{at}"), 1, 9, "")).collect(), now)
            .unwrap();
        let first_end = table
            .with_prefix(DEREGISTERED_PREFIX)
            .map(|(_, secret)| secret.expires_ms)
            .min();
        assert_eq!(first_end, Some((ENTRIES_MAX - DISCOVERED_MAX + 2) as u64));
        assert_eq!(table.with_prefix(USER_PREFIX).count(), ENTRIES_MAX);
    }

    #[test]
    fn a_revocation_over_the_limit_displaces_the_one_that_expires_first() {
        let ends = 1..=REVOKED_MAX as u64 + 1;
        let revocations = ends
            .map(|at| entry(&format!("{REVOKED_PREFIX}{at}"), 1, at, ""))
            .collect();
        let table = EntryTable::default()
            .merged(revocations, clocks(sys::now(), 0))
            .unwrap();
        assert_eq!(table.get("revoked.1"), None);
        assert_eq!((table.entries.len(), table.room()), (REVOKED_MAX, ENTRIES_MAX));
    }

    #[test]
    fn a_witness_gets_no_value_and_an_earlier_release_nothing_that_it_would_misread() {
        let now = clocks(sys::now(), 0);
        let (name, mut public, left) = entry("deregistered.a", 1, 9, "1");
        public.scope = EntryScope::Public;
        let entries = vec![
            entry("certificate-a", 1, 9, "key"),
            (name, public, left),
            entry("user.a", 1, 9, "hash"),
        ];
        let table = EntryTable::default().merged(entries, now).unwrap();
        let read = |table: &EntryTable, keeps_secrets: bool| {
            let read = |name: &String| {
                let (secret, left) = table.read(name, Reader { keeps_secrets }, now)?;
                Some((name.clone(), secret, left))
            };
            table.entries.keys().filter_map(read).collect::<Vec<_>>()
        };
        let values = |entries: Vec<(String, SharedEntry, Duration)>| {
            entries
                .iter()
                .map(|(name, secret, _)| format!("{name}={}", **secret.value))
                .collect::<Vec<_>>()
        };
        assert_eq!(values(read(&table, false)), ["deregistered.a=1", "user.a="]);
        assert_eq!(
            values(read(&table, true)),
            ["certificate-a=key", "deregistered.a=1", "user.a=hash"]
        );
        let witness = EntryTable::default().merged(read(&table, false), now).unwrap();
        let both = Reader { keeps_secrets: false };
        assert_eq!(witness.summary(both), table.summary(both));
    }
}
