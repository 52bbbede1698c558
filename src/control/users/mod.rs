//! The users of sites and proxies. Each is a shared secret, so that it can be changed at any peer, also without a
//! leader, and its hash is never in the catalog.

mod bound_names;

use std::sync::Arc;

use evenkeel_cluster::shared_entries::{
    Delivery, EntryChange, EntryOrigin, EntryScope, EntryTable, SharedEntries, SharedEntry, USER_PREFIX,
};
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::login::{Logins, TokenHash, UserKind, UserLine, UserTable};
use evenkeel_core::model::bounds::USERS_MAX;
use evenkeel_core::model::{Event, EventKind};
use evenkeel_core::sys;

pub use self::bound_names::BoundNames;

/// Expiry of the entry of an existing user. Only the entry of a removed user expires.
const NEVER_EXPIRES: u64 = u64::MAX;
/// Time for which the removal of a user is kept. A peer that was down for longer brings the user back.
const REMOVAL_KEPT_MS: u64 = 365 * 24 * 3_600 * 1_000;

/// The reason why users cannot be read or changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum UsersError {
    /// This peer keeps no secrets.
    #[error("This peer has no listeners, so it keeps no users")]
    NotKeptHere,
    /// There is no room for the new users.
    #[error("There can be at most {USERS_MAX} users, including those that were removed within a year")]
    TooMany,
    /// Other entries have filled the shared table.
    #[error("There is no room for new users, because the peers keep too many certificates")]
    NoRoom,
}

/// The users and providers of a peer. All clones share them.
#[derive(Clone, Debug)]
pub struct UsersHandle {
    /// The users and providers, as the workers read them.
    pub logins: Arc<Logins>,
    shared_entries: SharedEntries,
    names: Arc<BoundNames>,
}

impl UsersHandle {
    /// Gives the saved users to `logins`, and returns the handle with the child that keeps them current.
    pub fn new(shared_entries: SharedEntries, logins: Arc<Logins>) -> (Self, ChildSpec) {
        let names = Arc::new(BoundNames(shared_entries.clone()));
        logins.set_name_registry(Arc::<BoundNames>::downgrade(&names));
        let handle = Self {
            logins,
            shared_entries,
            names,
        };
        handle.publish();

        let child = ChildSpec::task("users", handle.clone(), |handle| async move {
            tokio::join!(handle.keep_publishing(), handle.names.keep_sending());
        });
        (handle, child)
    }

    /// Returns the names that belong to accounts at OpenID providers.
    pub fn bound_names(&self) -> &BoundNames {
        &self.names
    }

    async fn keep_publishing(&self) {
        let mut tables = self.shared_entries.subscribe();
        let mut before = self.shared_entries.table();
        loop {
            self.publish();
            let table = self.shared_entries.table();
            self.record_losers(&before, &table);
            before = table;
            next_change(&mut tables).await;
        }
    }

    /// Returns the names in a list of users, each with the time of its password in milliseconds since 1970.
    pub fn list(&self, kind: UserKind) -> Result<Vec<(String, u64)>, UsersError> {
        Ok(read_users(&*self.table()?, kind)
            .into_iter()
            .map(|(user, set_ms)| (user.name, set_ms))
            .collect())
    }

    /// Returns true if the user exists, also if this peer has heard of the password only from a witness, or may not
    /// have saved its removal.
    pub fn can_remove(&self, kind: UserKind, name: &str) -> bool {
        let is_unsaved = self.shared_entries.disk_error().is_some();
        self.shared_entries
            .table()
            .get(&secret_name(kind, name))
            .is_some_and(|user| user.expires_ms == NEVER_EXPIRES || is_unsaved)
    }

    /// Returns the origins of the passwords of which this peer has only heard from a witness. Their users are refused.
    pub fn missing_passwords(&self) -> Vec<EntryOrigin> {
        let Ok(table) = self.table() else { return Vec::new() };
        let is_missing = |user: &&SharedEntry| user.expires_ms == NEVER_EXPIRES && user.value.is_empty();
        let missing = table.with_prefix(USER_PREFIX).map(|(_, user)| user).filter(is_missing);
        missing.filter_map(|user| user.origin.clone()).collect()
    }

    /// Adds users, or replaces their passwords. A password is shared even if it is unchanged at this peer, because
    /// other peers may have a different password. The sessions of such a user stay valid.
    pub async fn set(&self, kind: UserKind, users: &[UserLine]) -> Result<Delivery, UsersError> {
        let table = self.table()?;
        let change = |user: &UserLine| {
            EntryChange::new(
                secret_name(kind, &user.name),
                user.to_string(),
                EntryScope::Saved,
                NEVER_EXPIRES,
            )
        };
        let changes: Vec<EntryChange> = users.iter().map(change).collect();

        let added_count = changes
            .iter()
            .filter(|change| table.get(&change.name).is_none())
            .count();
        if added_count > 0 && table.with_prefix(USER_PREFIX).count() + added_count > USERS_MAX {
            return Err(UsersError::TooMany);
        }
        if added_count > table.room() {
            return Err(UsersError::NoRoom);
        }

        Ok(self.shared_entries.share(changes).await)
    }

    /// Removes a user. That wins over all changes that have not seen it.
    pub async fn remove(&self, kind: UserKind, name: &str) -> Delivery {
        let expires_ms = sys::wall_now_ms() + REMOVAL_KEPT_MS;
        let removal = EntryChange::new(secret_name(kind, name), String::new(), EntryScope::Saved, expires_ms);
        self.shared_entries
            .share(vec![EntryChange {
                precedence: 1,
                ..removal
            }])
            .await
    }

    /// Records an event for each password that a concurrent change at another peer has overridden. Skips the conflicts
    /// that `old_table` already contains.
    fn record_losers(&self, old_table: &EntryTable, table: &EntryTable) {
        for (name, winner) in table.with_prefix(USER_PREFIX) {
            for loser in &winner.losers {
                let is_recorded = old_table.get(name).is_some_and(|entry| entry.losers.contains(loser));
                if !is_recorded && loser.value != winner.value {
                    self.record_lost_change(name, loser, winner);
                }
            }
        }
    }

    /// Logs and records that `winner` has overridden `loser` in the entry `name`. Does nothing if `loser` holds no
    /// user, or if the origin of either change is unknown.
    fn record_lost_change(&self, name: &str, loser: &SharedEntry, winner: &SharedEntry) {
        let Ok(user) = loser.value.parse::<UserLine>() else {
            return;
        };
        let Some(winner_origin) = &winner.origin else { return };
        let Some(loser_origin) = &loser.origin else { return };

        let happened = EventKind::UserChangeLost {
            user: user.name,
            loser: loser_origin.peer.clone(),
            winner: winner_origin.peer.clone(),
            // Only the entry of a removed user expires.
            is_removed: winner.expires_ms != NEVER_EXPIRES,
        };
        tracing::warn!("{happened}");
        let context = self.shared_entries.context();
        context.events.keep(Event {
            id: format!("{name}-{}-{}", loser_origin.peer, loser_origin.at_ms),
            at_ms: sys::wall_now_ms(),
            peer: context.own.id.clone(),
            happened,
        });
    }

    fn table(&self) -> Result<Arc<EntryTable>, UsersError> {
        if !self.shared_entries.is_kept_here() {
            return Err(UsersError::NotKeptHere);
        }
        Ok(self.shared_entries.table())
    }

    fn publish(&self) {
        let table = self.shared_entries.table();
        let mut users = UserTable::default();
        for kind in [UserKind::Site, UserKind::Proxy] {
            for (user, _) in read_users(&table, kind) {
                users.insert(kind, user);
            }
        }

        self.logins.set_users(users);
        // Failed logins are reported to other peers while there are users.
        self.shared_entries.context().state.wake_parts();
    }
}

/// Returns the name of a user's secret. It has a hash of the user's name, because it is also the name of a file.
fn secret_name(kind: UserKind, name: &str) -> String {
    format!("{USER_PREFIX}{}.{}", kind.as_str(), TokenHash::of(name))
}

/// Returns the users of a list with the times of their passwords. The value of a removed user is empty, and so is
/// one that only a witness has told of.
fn read_users(table: &EntryTable, kind: UserKind) -> Vec<(UserLine, u64)> {
    let prefix = format!("{USER_PREFIX}{}.", kind.as_str());
    table
        .with_prefix(&prefix)
        .filter_map(|(_, secret)| Some((secret.value.parse().ok()?, secret.changed_ms())))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::hash::RandomState;

    use evenkeel_cluster::catalog::AppliedCatalog;
    use evenkeel_cluster::context::PeerContext;
    use evenkeel_cluster::shared_entries::SavedEntries;
    use evenkeel_core::model::{Member, RegionName};
    use evenkeel_core::rate_limit::Limiter;
    use evenkeel_core::tls::ClientConfigs;
    use serde_json::json;

    use super::*;

    fn users_of(peer: &str) -> UsersHandle {
        let own = Member {
            id: peer.parse().unwrap(),
            region: RegionName::default(),
        };
        let (context, _) = PeerContext::new(own, AppliedCatalog::default());
        let limiter = Arc::new(Limiter::new(RandomState::new(), sys::now()));
        let logins = Logins::new(&limiter, ClientConfigs::trusting([]).unwrap().into());
        UsersHandle::new(
            SharedEntries::new(&context, SavedEntries::default(), Arc::new(|| true)),
            Arc::new(logins),
        )
        .0
    }

    #[tokio::test]
    async fn users_that_do_not_fit_into_the_table_are_refused() {
        let users = users_of("lb-1");
        let filler = |number| EntryChange::new(format!("other-{number}"), String::new(), EntryScope::Saved, u64::MAX);
        let room = users.shared_entries.table().room();
        users.shared_entries.share((1..room).map(filler).collect()).await;

        let lines = ["ada", "bob"].map(|name| format!("{name}:$apr1$salt${:022}", 1).parse::<UserLine>().unwrap());
        assert_eq!(users.set(UserKind::Site, &lines).await.err(), Some(UsersError::NoRoom));
        assert_eq!(users.list(UserKind::Site), Ok(Vec::new()));

        // A new password needs no room.
        for _ in 0..2 {
            users.set(UserKind::Site, &lines[..1]).await.unwrap();
        }
        assert_eq!(users.list(UserKind::Site).unwrap().len(), 1);
    }

    #[tokio::test]
    async fn a_password_that_only_a_witness_has_told_of_is_missing_until_it_is_set() {
        let (here, there) = (users_of("lb-1"), users_of("lb-2"));
        let ada: [UserLine; 1] = [format!("ada:$apr1$salt${:022}", 1).parse().unwrap()];
        there.set(UserKind::Site, &ada).await.unwrap();
        let wanted = json!({ "knows_origins": true, "wanted": [secret_name(UserKind::Site, "ada")] });
        let witness = "witness".parse().unwrap();
        let response = there
            .shared_entries
            .handle_request(&witness, serde_json::from_value(wanted).unwrap())
            .await;
        here.shared_entries
            .handle_request(&witness, serde_json::from_value(json!(response)).unwrap())
            .await;
        assert_eq!(
            Vec::from_iter(here.missing_passwords().iter().map(|of| of.peer.as_str())),
            ["lb-2"]
        );
        here.set(UserKind::Site, &ada).await.unwrap();
        assert_eq!(here.missing_passwords(), []);
    }

    #[tokio::test]
    async fn a_password_that_loses_against_a_removal_is_one_event_with_both_peers() {
        let (here, there) = (users_of("lb-1"), users_of("lb-2"));
        there.remove(UserKind::Site, "ada").await;
        here.set(UserKind::Site, &[format!("ada:$apr1$salt${:022}", 1).parse().unwrap()])
            .await
            .unwrap();
        let (before, theirs) = (here.shared_entries.table(), there.shared_entries.table());
        let request = json!({ "entries": theirs.with_prefix("").collect::<Vec<_>>() });
        here.shared_entries
            .handle_request(&"lb-2".parse().unwrap(), serde_json::from_value(request).unwrap())
            .await;
        assert_eq!(here.list(UserKind::Site), Ok(Vec::new()));
        here.record_losers(&before, &here.shared_entries.table());
        let events: Vec<String> = here
            .shared_entries
            .context()
            .events
            .all()
            .iter()
            .map(|of| of.happened.to_string())
            .collect();
        assert_eq!(
            events,
            ["the password that lb-1 set for user ada was dropped: lb-2 removed the user meanwhile"]
        );
    }
}
