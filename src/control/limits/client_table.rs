//! The bans and lists of clients that a peer knows. Of two entries for the same range or name, the later one counts, so
//! peers need no leader to agree. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::bounds::{BANS_MAX, LISTS_MAX};
use crate::model::{Cidr, ListName};
use crate::route::{ClientLists, ClientRanges};

/// Maximum number of bans in a message.
const BANS_PER_UPDATE: usize = 2_000;

/// The ban of a client, or its removal. Times are milliseconds since 1970.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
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

/// The bans and lists that a peer knows. Each has the number of the change that made it here; 0: another peer did.
#[derive(Debug, Default)]
pub(super) struct ClientTable {
    bans: BTreeMap<Cidr, (Ban, u64)>,
    lists: BTreeMap<ListName, (ClientList, u64, Arc<ClientRanges>)>,
    /// Number of the last change that was made at this peer.
    pub(super) own_changes: u64,
    /// True if the table has changed since this was reset.
    pub(super) has_changed: bool,
}

impl ClientTable {
    /// Returns the clients whose bans an update lifts, unless the table knows that already.
    pub(super) fn find_lifted(&self, update: &ClientUpdate, is_own: bool) -> Vec<Cidr> {
        let ClientUpdate::Bans(bans) = update else { return Vec::new() };
        let is_new = |ban: &Ban| is_own || self.bans.get(&ban.client).is_none_or(|(known, _)| known < ban);
        bans.iter().filter(|ban| ban.is_removed && is_new(ban)).map(|ban| ban.client).collect()
    }

    /// Adds entries, unless the table has later ones. `is_own`: the other peers have to learn them from this one.
    pub(super) fn add(&mut self, update: ClientUpdate, is_own: bool) {
        self.own_changes += u64::from(is_own);
        let change = if is_own { self.own_changes } else { 0 };
        match update {
            ClientUpdate::Bans(bans) => bans.into_iter().for_each(|ban| self.add_ban(ban, change)),
            ClientUpdate::List(list) => self.add_list(list, change),
        }
        if self.bans.len() > BANS_MAX {
            let mut ends: Vec<(u64, Cidr)> = self.bans.values().map(|(ban, _)| (ban.until_ms, ban.client)).collect();
            ends.sort_unstable();
            for (_, client) in &ends[..ends.len() - BANS_MAX] {
                self.bans.remove(client);
            }
        }
    }

    fn add_ban(&mut self, mut ban: Ban, change: u64) {
        let known = self.bans.get(&ban.client).map(|(known, _)| known);
        if let Some(known) = known.filter(|_| change > 0) {
            // The clock of another peer may be ahead.
            ban.since_ms = ban.since_ms.max(known.since_ms + 1);
        }
        if known.is_none_or(|known| *known < ban) {
            self.bans.insert(ban.client, (ban, change));
            self.has_changed = true;
        }
    }

    fn add_list(&mut self, mut list: ClientList, change: u64) {
        let known_ms = self.list(&list.name).map(|known| known.read_ms);
        if let Some(known_ms) = known_ms.filter(|_| change > 0) {
            list.read_ms = list.read_ms.max(known_ms + 1);
        }
        if known_ms < Some(list.read_ms) {
            let ranges = Arc::new(list.ranges.iter().copied().collect());
            self.lists.insert(list.name.clone(), (list, change, ranges));
            self.has_changed = true;
        }
        // Lists whose sources were removed stay until others need their place.
        if self.lists.len() > 2 * LISTS_MAX {
            let oldest = self.lists.values().map(|(list, ..)| (list.read_ms, list.name.clone())).min();
            oldest.iter().for_each(|(_, name)| drop(self.lists.remove(name)));
        }
    }

    /// Removes the bans that have ended. Returns true if any are left.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        let before = self.bans.len();
        self.bans.retain(|_, (ban, _)| ban.until_ms > now_ms);
        self.has_changed |= self.bans.len() != before;
        !self.bans.is_empty()
    }

    pub(super) fn bans(&self) -> impl Iterator<Item = &Ban> {
        self.bans.values().map(|(ban, _)| ban).filter(|ban| !ban.is_removed)
    }

    pub(super) fn ban(&self, client: Cidr) -> Option<&Ban> {
        self.bans.get(&client).map(|(ban, _)| ban).filter(|ban| !ban.is_removed)
    }

    pub(super) fn list(&self, name: &ListName) -> Option<&ClientList> {
        self.lists.get(name).map(|(list, ..)| list)
    }

    /// Returns the changes at this peer after the one with this number; `None`: all entries, also those of other peers.
    pub(super) fn updates_after(&self, after: Option<u64>) -> Vec<ClientUpdate> {
        let is_new = |change: u64| after < Some(change);
        let bans: Vec<Ban> =
            self.bans.values().filter(|(_, change)| is_new(*change)).map(|(ban, _)| ban.clone()).collect();
        let lists = self.lists.values().filter(|(_, change, _)| is_new(*change));
        let bans = bans.chunks(BANS_PER_UPDATE).map(|bans| ClientUpdate::Bans(bans.to_vec()));
        bans.chain(lists.map(|(list, ..)| ClientUpdate::List(list.clone()))).collect()
    }

    /// Returns the table in the form in which requests use it. A ban with a `protected` address has no effect.
    pub(super) fn to_lists(&self, protected: &ClientRanges) -> ClientLists {
        ClientLists {
            banned: self.bans().map(|ban| ban.client).filter(|client| !protected.overlaps(*client)).collect(),
            lists: self.lists.iter().map(|(name, (.., ranges))| (name.clone(), Arc::clone(ranges))).collect(),
            domains: self.lists.iter().map(|(name, (list, ..))| (name.clone(), Arc::clone(&list.domains))).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ban(client: &str, since_ms: u64, is_removed: bool) -> ClientUpdate {
        let client = client.parse().unwrap();
        ClientUpdate::Bans(vec![Ban { since_ms, is_removed, until_ms: 100, client, reason: "test".to_owned() }])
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
            ([(ban("203.0.113.0/24", 1, false), false), (ban(client, 2, true), false)], true),
            ([(ban("203.0.0.0/16", 1, false), false), (ban("::1", 1, false), false)], false),
        ] {
            let mut table = ClientTable::default();
            updates.iter().for_each(|(update, is_own)| table.add(update.clone(), *is_own));
            let lists = table.to_lists(&["203.0.5.1".parse().unwrap()].into_iter().collect());
            assert_eq!(lists.banned.contains(client.parse().unwrap()), is_banned, "{updates:?}");
            assert!(table.expire(99) && !table.expire(100));
        }
    }

    #[test]
    fn the_file_keeps_its_format() {
        let text = concat!(
            r#"[{"bans":[{"since_ms":1,"is_removed":false,"until_ms":100,"client":"2001:db8::/64","reason":"test"}]},"#,
            r#"{"list":{"name":"office","read_ms":5,"ranges":["10.0.0.0/8","192.0.2.1"],"domains":["a.test"]}}]"#,
        );
        let mut table = ClientTable::default();
        serde_json::from_str::<Vec<ClientUpdate>>(text).unwrap().into_iter().for_each(|of| table.add(of, false));
        assert_eq!(serde_json::to_string(&table.updates_after(None)).unwrap(), text);
        assert_eq!(table.updates_after(Some(0)), [], "only the peer that has made a change sends it on");
    }
}
