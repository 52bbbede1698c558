//! Binds the name of a user of an OpenID provider to the first account that logs in with it. Each name is a shared entry.

use evenkeel_cluster::shared_entries::{
    BOUND_NAME_PREFIX, BOUND_NAMES_MAX, Delivery, EntryChange, EntryScope, EntryTable, SharedEntries, SharedEntry,
};
use evenkeel_cluster::supervise::next_change;
use evenkeel_core::login::{NameRegistry, ProviderAccount, TokenHash};
use evenkeel_core::sys;

use super::{NEVER_EXPIRES, REMOVAL_KEPT_MS};

/// Number of entries from which on only the names that a login lists are bound. One account can create any number of
/// names, and must not take the room of those.
const UNLISTED_NAMES_MAX: usize = BOUND_NAMES_MAX * 3 / 4;
/// The precedence of a release. A binding has this number less its time, so that the earlier of two bindings wins.
const RELEASE_PRECEDENCE: u64 = 1 << 50;

/// The names that belong to an account. All clones share them.
#[derive(Clone, Debug)]
pub struct BoundNames(pub(super) SharedEntries);

impl BoundNames {
    /// Returns the accounts that have a name.
    pub fn accounts(&self) -> Vec<ProviderAccount> {
        let table = self.0.table();
        let entries = table.with_prefix(BOUND_NAME_PREFIX);
        entries.filter_map(|(_, entry)| read_owner(entry)).collect()
    }

    /// Frees a name at all providers, for the next account that logs in with it. Returns `None` if it is not bound.
    pub async fn release(&self, name: &str) -> Option<Delivery> {
        let name = ProviderAccount::normalize_name(name);
        let expires_ms = sys::wall_now_ms() + REMOVAL_KEPT_MS;

        let mut releases = Vec::new();
        for (entry_name, entry) in self.0.table().with_prefix(BOUND_NAME_PREFIX) {
            if read_owner(entry).is_some_and(|owner| owner.name == name) {
                releases.push(EntryChange {
                    precedence: RELEASE_PRECEDENCE,
                    ..EntryChange::new(entry_name.to_owned(), String::new(), EntryScope::Saved, expires_ms)
                });
            }
        }

        if releases.is_empty() {
            return None;
        }
        Some(self.0.share(releases).await)
    }

    /// Sends the names that this peer binds to the other peers at once, so that no login has to wait for them.
    pub(super) async fn keep_sending(&self) {
        let own_id = &self.0.context().own.id;
        let mut tables = self.0.subscribe();
        let mut before = self.0.table();
        loop {
            next_change(&mut tables).await;
            let table = self.0.table();

            let mut new_names = Vec::new();
            for (name, entry) in table.with_prefix(BOUND_NAME_PREFIX) {
                let is_own = entry.origin.as_ref().is_some_and(|origin| origin.peer == *own_id);
                if is_own && before.get(name) != Some(entry) {
                    new_names.push(name.to_owned());
                }
            }

            before = table;
            if !new_names.is_empty() {
                self.0.confirm(new_names).await;
            }
        }
    }
}

impl NameRegistry for BoundNames {
    fn bind(&self, account: &ProviderAccount, is_listed: bool) -> bool {
        let entry_name = entry_name_of(account);
        let mut is_permitted = true;
        self.0.write_depending(|table| {
            let entry = table.get(&entry_name);
            if let Some(owner) = entry.and_then(read_owner) {
                is_permitted = owner.subject == account.subject;
                return None;
            }
            if entry.is_none() && !has_room(table, is_listed) {
                tracing::warn!("Too many names are bound to accounts, so a new one is not. Set user_claim = \"sub\"");
                return None;
            }

            let value = serde_json::to_string(account).ok()?;
            Some(EntryChange {
                precedence: RELEASE_PRECEDENCE.saturating_sub(sys::wall_now_ms()),
                ..EntryChange::new(entry_name, value, EntryScope::Saved, NEVER_EXPIRES)
            })
        });
        is_permitted
    }

    fn is_taken(&self, account: &ProviderAccount) -> bool {
        let owner = self.0.table().get(&entry_name_of(account)).and_then(read_owner);
        owner.is_some_and(|owner| owner.subject != account.subject)
    }
}

fn entry_name_of(account: &ProviderAccount) -> String {
    let key = format!("{}\n{}\n{}", account.issuer, account.client_id, account.name);
    format!("{BOUND_NAME_PREFIX}{}", TokenHash::of(&key))
}

/// Returns the account that has a name; `None` if the name was released.
fn read_owner(entry: &SharedEntry) -> Option<ProviderAccount> {
    serde_json::from_str(&entry.value).ok()
}

/// Returns true if another name can be bound. Released names do not count, because the table drops them first.
fn has_room(table: &EntryTable, is_listed: bool) -> bool {
    let entries = table.with_prefix(BOUND_NAME_PREFIX);
    let count = entries.filter(|(_, entry)| !entry.value.is_empty()).count();
    count < if is_listed { BOUND_NAMES_MAX } else { UNLISTED_NAMES_MAX }
}
