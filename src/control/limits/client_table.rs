//! The bans and lists of clients that a peer knows. Of two entries for the same range or name, the later one counts, so
//! peers need no leader to agree. The end of a ban is a time on the clock of this peer. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::bounds::{BANS_MAX, LISTS_MAX};
use evenkeel_core::model::{Cidr, ListName};
use evenkeel_core::route::{ClientLists, ClientRanges};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of bans in a message.
const BANS_PER_UPDATE: usize = 2_000;
/// Number of groups by which two peers compare their tables. The first has the lists, and the others the bans.
const GROUPS: usize = 256;
/// Difference between two clocks that needs no correction.
const CLOCK_ERROR_MAX_MS: u64 = 2_000;

/// The ban of a client, or its removal. Times are milliseconds since 1970.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Ban {
    /// Time at which the ban began, or was removed.
    pub since_ms: u64,
    /// True if the ban was removed. The entry stays for peers that have missed that.
    pub is_removed: bool,
    /// Time at which the ban ends.
    pub until_ms: u64,
    /// The banned addresses.
    pub client: Cidr,
    /// The cause of the ban, for people.
    pub reason: String,
}

/// The content of a list when its source was read.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ClientList {
    pub(super) name: ListName,
    pub(super) read_ms: u64,
    pub(super) ranges: Arc<[Cidr]>,
    #[serde(default)]
    pub(super) domains: Arc<BTreeSet<String>>,
}

/// A part of the table, as peers exchange and save it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientUpdate {
    /// Some bans.
    Bans(Vec<Ban>),
    /// One list.
    List(ClientList),
}

/// The state of a table, for another peer that has changes for it.
#[derive(Debug, Deserialize, Serialize)]
pub struct TableSummary {
    /// The wall clock of its peer.
    now_ms: u64,
    /// The hash of each group; empty if the other peer has the same ones, or has not asked.
    groups: Vec<u64>,
}

/// A ban or a list in the table.
#[derive(Debug)]
struct Entry<T> {
    value: T,
    /// The number of the change that made it here; 0: another peer did.
    change: u64,
    group: usize,
    /// A hash that is the same at all peers.
    hash: u64,
}

/// The bans and lists that a peer knows.
#[derive(Debug, Default)]
pub(super) struct ClientTable {
    /// Each ban has the end of the longest one that it has replaced, which other peers may still have.
    bans: BTreeMap<Cidr, (Entry<Ban>, u64)>,
    lists: BTreeMap<ListName, (Entry<ClientList>, Arc<ClientRanges>)>,
    /// The last reading of the monotonic clock, and of the wall clock.
    clocks: Option<(Instant, u64)>,
    /// Number of the last change that was made at this peer.
    pub(super) own_changes: u64,
    /// True if the table has changed since this was reset.
    pub(super) has_changed: bool,
}

impl Ban {
    /// Returns the place of the ban in the order of all changes for its client.
    fn rank(&self) -> (u64, bool, &str) {
        (self.since_ms, self.is_removed, &self.reason)
    }

    fn into_entry(self, change: u64) -> Entry<Self> {
        let group = usize::try_from(hash(&self.client) % (GROUPS as u64 - 1)).unwrap_or_default() + 1;
        Entry {
            hash: hash(&(self.client, self.rank())),
            value: self,
            change,
            group,
        }
    }
}

fn hash(value: &impl Serialize) -> u64 {
    xxh3_64(&serde_json::to_vec(value).unwrap_or_default())
}

/// Returns the milliseconds that turn a time of one clock into one of another, from their readings at the same moment.
fn clock_difference(from_ms: u64, to_ms: u64) -> i64 {
    if from_ms.abs_diff(to_ms) > CLOCK_ERROR_MAX_MS {
        to_ms.wrapping_sub(from_ms).cast_signed()
    } else {
        0
    }
}

impl ClientTable {
    /// Removes all bans, without a record that other peers would get.
    pub(super) fn clear_bans(&mut self) {
        self.bans.clear();
        self.has_changed = true;
    }

    /// Moves the ends of the bans with the wall clock if that has jumped, so that each keeps the time that it has left.
    pub(super) fn follow_clock(&mut self, now: Instant, now_ms: u64) {
        let Some((then, then_ms)) = self.clocks.replace((now, now_ms)) else {
            return;
        };
        let passed_ms = u64::try_from(now.saturating_duration_since(then).as_millis()).unwrap_or_default();
        let jump_ms = clock_difference(then_ms + passed_ms, now_ms);
        if jump_ms == 0 {
            return;
        }

        for (ban, replaced_ms) in self.bans.values_mut() {
            ban.value.until_ms = ban.value.until_ms.saturating_add_signed(jump_ms);
            *replaced_ms = replaced_ms.saturating_add_signed(jump_ms);
            self.has_changed = true;
        }
    }

    /// Returns the clients whose bans an update lifts, unless the table knows that already.
    pub(super) fn find_lifted(&self, update: &ClientUpdate, is_own: bool) -> Vec<Cidr> {
        let ClientUpdate::Bans(bans) = update else {
            return Vec::new();
        };
        let is_new = |ban: &Ban| {
            is_own
                || self
                    .bans
                    .get(&ban.client)
                    .is_none_or(|(known, _)| known.value.rank() < ban.rank())
        };
        bans.iter()
            .filter(|ban| ban.is_removed && is_new(ban))
            .map(|ban| ban.client)
            .collect()
    }

    /// Adds bans or a list, unless the table has later versions. `is_own`: the update was made at this peer. It then
    /// gets the next change number, by which it is sent to the other peers; any other update has the number 0.
    pub(super) fn add(&mut self, update: ClientUpdate, is_own: bool) {
        let change = if is_own {
            self.own_changes += 1;
            self.own_changes
        } else {
            0
        };
        match update {
            ClientUpdate::Bans(bans) => {
                for ban in bans {
                    self.add_ban(ban, change);
                }
            }
            ClientUpdate::List(list) => self.add_list(list, change),
        }

        self.evict_excess_bans();
    }

    /// Removes the bans that end first, until at most `BANS_MAX` are left.
    fn evict_excess_bans(&mut self) {
        if self.bans.len() > BANS_MAX {
            let mut ends: Vec<(u64, Cidr)> = self
                .bans
                .iter()
                .map(|(client, (ban, _))| (ban.value.until_ms, *client))
                .collect();
            ends.sort_unstable();
            for (_, client) in &ends[..ends.len() - BANS_MAX] {
                self.bans.remove(client);
            }
        }
    }

    fn add_ban(&mut self, mut ban: Ban, change: u64) {
        let mut longest_ms = ban.until_ms;
        if let Some((known, replaced_ms)) = self.bans.get_mut(&ban.client) {
            if change > 0 {
                // The clock of another peer may be ahead.
                ban.since_ms = ban.since_ms.max(known.value.since_ms + 1);
            }
            if known.value.rank() > ban.rank() {
                *replaced_ms = longest_ms.max(*replaced_ms);
            }
            if known.value.rank() >= ban.rank() {
                return;
            }
            longest_ms = longest_ms.max(*replaced_ms);
        }

        self.bans.insert(ban.client, (ban.into_entry(change), longest_ms));
        self.has_changed = true;
    }

    /// Stores a list, unless the table has a later version. `change` is above 0 if this peer distributes the list.
    fn add_list(&mut self, mut list: ClientList, change: u64) {
        let stored = self.lists.get(&list.name).map(|(entry, _)| entry);
        // A change made here replaces the stored list even if this clock is behind.
        let is_changed_here = change > 0;
        if is_changed_here && let Some(stored) = stored {
            list.read_ms = list.read_ms.max(stored.value.read_ms + 1);
        }

        // A provisional copy, which a peer read only for itself, has the lowest time and hash, so it replaces no list.
        let is_provisional = list.read_ms == 0;
        let hash = if is_provisional { 0 } else { hash(&list) };
        let is_newer = match stored {
            None => true,
            // The hash breaks a tie, so that all peers choose the same version.
            Some(stored) if list.read_ms == stored.value.read_ms => hash > stored.hash,
            Some(stored) => list.read_ms > stored.value.read_ms,
        };
        if is_newer {
            let ranges = Arc::new(list.ranges.iter().copied().collect());
            let name = list.name.clone();
            let entry = Entry {
                value: list,
                change,
                group: 0,
                hash,
            };
            self.lists.insert(name, (entry, ranges));
            self.has_changed = true;
        }

        self.evict_excess_list();
    }

    /// Removes the oldest list if there are too many. Until then, a list stays even if its source was removed.
    fn evict_excess_list(&mut self) {
        if self.lists.len() > 2 * LISTS_MAX {
            let oldest = self
                .lists
                .iter()
                .map(|(name, (list, _))| (list.value.read_ms, name.clone()))
                .min();
            if let Some((_, name)) = oldest {
                self.lists.remove(&name);
            }
        }
    }

    /// Removes the bans that have ended. One that has replaced a longer one becomes its removal. Returns true if any
    /// are left.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        self.bans.retain(|_, (ban, replaced_ms)| {
            if ban.value.until_ms <= now_ms {
                *ban = Ban {
                    is_removed: true,
                    until_ms: *replaced_ms,
                    ..ban.value.clone()
                }
                .into_entry(0);
                self.has_changed = true;
            }
            ban.value.until_ms > now_ms
        });
        !self.bans.is_empty()
    }

    pub(super) fn bans(&self) -> impl Iterator<Item = &Ban> {
        self.bans
            .values()
            .map(|(ban, _)| &ban.value)
            .filter(|ban| !ban.is_removed)
    }

    pub(super) fn ban(&self, client: Cidr) -> Option<&Ban> {
        self.bans
            .get(&client)
            .map(|(ban, _)| &ban.value)
            .filter(|ban| !ban.is_removed)
    }

    pub(super) fn list(&self, name: &ListName) -> Option<&ClientList> {
        self.lists.get(name).map(|(list, _)| &list.value)
    }

    /// Returns true if the table has bans that will end, or a change that is not published.
    pub(super) fn has_work(&self) -> bool {
        !self.bans.is_empty() || self.has_changed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bans.is_empty() && self.lists.is_empty()
    }

    fn group_hashes(&self) -> Vec<u64> {
        let mut groups = vec![0; GROUPS];
        for (ban, _) in self.bans.values() {
            groups[ban.group] ^= ban.hash;
        }
        for (list, _) in self.lists.values() {
            groups[list.group] ^= list.hash;
        }
        groups
    }

    /// Returns a hash of the whole table, which is the same at peers that agree.
    pub(super) fn digest(&self) -> u64 {
        self.group_hashes().iter().fold(0, |digest, hash| digest ^ hash)
    }

    /// Describes the table for a peer whose own has this digest.
    pub(super) fn summarize(&self, digest: Option<u64>, now_ms: u64) -> TableSummary {
        let differs = digest.is_some_and(|digest| digest != self.digest());
        TableSummary {
            now_ms,
            groups: if differs { self.group_hashes() } else { Vec::new() },
        }
    }

    /// Returns the changes at this peer after the one with this number; `None`: all entries, also those of other peers.
    pub(super) fn updates_after(&self, after: Option<u64>) -> Vec<ClientUpdate> {
        self.select(|change, _| after < Some(change), 0)
    }

    /// Returns the changes at this peer after the one with this number, and the groups in which another table differs.
    /// The bans end by the clock of its peer.
    pub(super) fn updates_for(&self, other: &TableSummary, after: u64, now_ms: u64) -> Vec<ClientUpdate> {
        let own = if other.groups.len() == GROUPS {
            self.group_hashes()
        } else {
            Vec::new()
        };
        let differs = |group: usize| own.get(group).is_some_and(|own| *own != other.groups[group]);
        self.select(
            |change, group| change > after || differs(group),
            clock_difference(now_ms, other.now_ms),
        )
    }

    /// Returns the entries whose change and group meet a condition, and moves the ends of the bans by `shift_ms`.
    fn select(&self, is_selected: impl Fn(u64, usize) -> bool, shift_ms: i64) -> Vec<ClientUpdate> {
        let shifted = |ban: &Ban| Ban {
            until_ms: ban.until_ms.saturating_add_signed(shift_ms),
            ..ban.clone()
        };
        let bans = self.bans.values().filter(|(ban, _)| is_selected(ban.change, ban.group));
        let bans: Vec<Ban> = bans.map(|(ban, _)| shifted(&ban.value)).collect();
        let lists = self
            .lists
            .values()
            .filter(|(list, _)| is_selected(list.change, list.group));
        let bans = bans
            .chunks(BANS_PER_UPDATE)
            .map(|bans| ClientUpdate::Bans(bans.to_vec()));
        bans.chain(lists.map(|(list, _)| ClientUpdate::List(list.value.clone())))
            .collect()
    }

    /// Returns the table in the form in which requests use it. A ban with a `protected` address has no effect.
    pub(super) fn to_lists(&self, protected: &ClientRanges) -> ClientLists {
        ClientLists {
            banned: self
                .bans()
                .map(|ban| ban.client)
                .filter(|client| !protected.overlaps(*client))
                .collect(),
            lists: self
                .lists
                .iter()
                .map(|(name, (_, ranges))| (name.clone(), Arc::clone(ranges)))
                .collect(),
            domains: self
                .lists
                .iter()
                .map(|(name, (list, _))| (name.clone(), Arc::clone(&list.value.domains)))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ban(client: &str, since_ms: u64, is_removed: bool) -> ClientUpdate {
        let client = client.parse().unwrap();
        ClientUpdate::Bans(vec![Ban {
            since_ms,
            is_removed,
            until_ms: 100,
            client,
            reason: "test".to_owned(),
        }])
    }

    #[test]
    fn the_later_entry_counts_in_any_order() {
        let client = "203.0.113.7";
        for (updates, is_banned) in [
            ([(ban(client, 1, false), false), (ban(client, 2, true), false)], false),
            ([(ban(client, 2, true), false), (ban(client, 1, false), false)], false),
            ([(ban(client, 3, false), false), (ban(client, 2, true), false)], true),
            // This peer's clock is behind.
            ([(ban(client, 9, false), false), (ban(client, 2, true), true)], false),
            (
                [(ban("203.0.113.0/24", 1, false), false), (ban(client, 2, true), false)],
                true,
            ),
            (
                [(ban("203.0.0.0/16", 1, false), false), (ban("::1", 1, false), false)],
                false,
            ),
        ] {
            let mut table = ClientTable::default();
            updates
                .iter()
                .for_each(|(update, is_own)| table.add(update.clone(), *is_own));
            let lists = table.to_lists(&["203.0.5.1".parse().unwrap()].into_iter().collect());
            assert_eq!(lists.banned.contains(client.parse().unwrap()), is_banned, "{updates:?}");
            assert!(table.expire(99) && !table.expire(100));
        }
    }

    fn table_with(bans: impl Iterator<Item = (u32, u64, u64)>) -> ClientTable {
        let to_ban = |(client, since_ms, until_ms)| {
            let client = std::net::IpAddr::from(std::net::Ipv4Addr::from_bits(client)).into();
            Ban {
                since_ms,
                is_removed: false,
                until_ms,
                client,
                reason: String::new(),
            }
        };
        let mut table = ClientTable::default();
        table.add(ClientUpdate::Bans(bans.map(to_ban).collect()), false);
        table
    }

    /// Sends a table what it lacks, and returns the number of bans that this takes.
    fn repair(from: &ClientTable, from_ms: u64, to: &mut ClientTable, to_ms: u64) -> usize {
        let updates = from.updates_for(&to.summarize(Some(from.digest()), to_ms), 0, from_ms);
        let count = updates
            .iter()
            .map(|of| {
                if let ClientUpdate::Bans(bans) = of {
                    bans.len()
                } else {
                    0
                }
            })
            .sum();
        updates.into_iter().for_each(|update| to.add(update, false));
        count
    }

    #[test]
    fn a_repair_sends_one_group_for_one_difference_with_ends_by_the_clock_of_the_receiver() {
        let [all, mut lacking] = [0, 1].map(|first| table_with((first..10_000).map(|client| (client, 1, 60_000))));
        assert!((1..80).contains(&repair(&all, 0, &mut lacking, 3_600_000)));
        assert_eq!(lacking.bans().next().map(|ban| ban.until_ms), Some(3_660_000));
        assert_eq!(repair(&all, 0, &mut lacking, 3_600_000), 0);
    }

    #[test]
    fn a_ban_keeps_its_time_when_the_clock_jumps() {
        let (mut table, start) = (table_with([(1, 1, 3_660_000)].into_iter()), evenkeel_core::sys::now());
        for (seconds, now_ms, is_banned) in [
            (0, 3_600_000, true),
            (1, 9_000_000, true),
            (59, 1_000, true),
            (60, 2_000, false),
        ] {
            table.follow_clock(start + std::time::Duration::from_secs(seconds), now_ms);
            assert_eq!(table.expire(now_ms), is_banned, "{seconds} s");
        }
    }

    #[test]
    fn a_long_ban_does_not_return_after_a_short_one_has_replaced_it() {
        let (mut away, mut table) = (
            table_with([(1, 1, 900)].into_iter()),
            table_with([(1, 1, 900), (1, 2, 50)].into_iter()),
        );
        assert!(table.expire(50));
        repair(&away, 50, &mut table, 50);
        repair(&table, 50, &mut away, 50);
        assert_eq!(
            (table.bans().count(), away.bans().count(), table.expire(900)),
            (0, 0, false)
        );
    }

    #[test]
    fn the_file_keeps_its_format() {
        let text = concat!(
            r#"[{"bans":[{"since_ms":1,"is_removed":false,"until_ms":100,"client":"2001:db8::/64","reason":"test"}]},"#,
            r#"{"list":{"name":"office","read_ms":5,"ranges":["10.0.0.0/8","192.0.2.1"],"domains":["a.test"]}}]"#,
        );
        let mut table = ClientTable::default();
        serde_json::from_str::<Vec<ClientUpdate>>(text)
            .unwrap()
            .into_iter()
            .for_each(|of| table.add(of, false));
        assert_eq!(serde_json::to_string(&table.updates_after(None)).unwrap(), text);
        assert_eq!(
            table.updates_after(Some(0)),
            [],
            "only the peer that has made a change sends it on"
        );
    }
}
