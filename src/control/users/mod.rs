//! The users of sites and proxies. Each is a shared secret, so that it can be changed at any peer, also without a
//! leader, and its hash is never in the catalog.

use std::sync::Arc;

use crate::login::{Logins, TokenHash, UserKind, UserLine, UserTable};
use crate::model::PeerId;
use crate::model::bounds::USERS_MAX;
use crate::secrets::{Secret, SecretScope, SecretTable, Secrets};
use crate::supervise::{ChildSpec, next_change};
use crate::sys;

/// Beginning of the names of the secrets.
const PREFIX: &str = "user.";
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
}

/// The users and providers of a peer. All clones share them.
#[derive(Clone, Debug)]
pub struct UsersHandle {
    /// The users and providers, as the workers read them.
    pub logins: Arc<Logins>,
    secrets: Secrets,
}

impl UsersHandle {
    /// Gives the saved users to `logins`, and returns the handle with the child that keeps them current.
    pub fn new(secrets: Secrets, logins: Arc<Logins>) -> (Self, ChildSpec) {
        let handle = Self { logins, secrets };
        handle.publish();
        let child = ChildSpec::task("users", handle.clone(), |handle| async move {
            let mut tables = handle.secrets.subscribe();
            loop {
                handle.publish();
                next_change(&mut tables).await;
            }
        });
        (handle, child)
    }

    /// Returns the names in a list of users, each with the time of its password in milliseconds since 1970.
    pub fn list(&self, kind: UserKind) -> Result<Vec<(String, u64)>, UsersError> {
        Ok(read_users(&*self.table()?, kind).into_iter().map(|(user, set_ms)| (user.name, set_ms)).collect())
    }

    /// Adds users, or replaces their passwords. Returns the living peers that did not respond.
    pub async fn set(&self, kind: UserKind, users: &[UserLine]) -> Result<Vec<PeerId>, UsersError> {
        let table = self.table()?;
        // An import that is repeated ends no session.
        let entries = users.iter().map(|user| (secret_name(kind, &user.name), user.to_string()));
        let entries: Vec<_> =
            entries.filter(|(name, line)| table.get(name).is_none_or(|of| **of.value != *line)).collect();
        let new = entries.iter().filter(|(name, _)| table.get(name).is_none()).count();
        if new > 0 && table.with_prefix(PREFIX).count() + new > USERS_MAX {
            return Err(UsersError::TooMany);
        }
        Ok(self.write(entries, u64::MAX).await)
    }

    /// Removes a user. Returns the living peers that did not respond.
    pub async fn remove(&self, kind: UserKind, name: &str) -> Vec<PeerId> {
        self.write(vec![(secret_name(kind, name), String::new())], sys::wall_now_ms() + REMOVAL_KEPT_MS).await
    }

    async fn write(&self, entries: Vec<(String, String)>, expires_ms: u64) -> Vec<PeerId> {
        let table = self.secrets.table();
        let to_secret = |(name, line): (String, String)| {
            let version = table.next_version(&name, sys::wall_now_ms());
            (name, Secret { version, expires_ms, scope: SecretScope::Saved, value: Arc::new(line.into()) })
        };
        self.secrets.share_all(entries.into_iter().map(to_secret).collect()).await
    }

    fn table(&self) -> Result<Arc<SecretTable>, UsersError> {
        self.secrets.is_kept_here().then(|| self.secrets.table()).ok_or(UsersError::NotKeptHere)
    }

    fn publish(&self) {
        let (table, mut users) = (self.secrets.table(), UserTable::default());
        for kind in [UserKind::Site, UserKind::Proxy] {
            read_users(&table, kind).into_iter().for_each(|(user, _)| users.insert(kind, user));
        }
        self.logins.set_users(users);
        // Failed logins are reported to other peers while there are users.
        self.secrets.context().state.wake_parts();
    }
}

/// Returns the name of a user's secret. It has a hash of the user's name, because it is also the name of a file.
fn secret_name(kind: UserKind, name: &str) -> String {
    format!("{PREFIX}{}.{}", kind.as_str(), TokenHash::of(name))
}

/// Returns the users of a list with their versions. The secret of a removed user is empty.
fn read_users(table: &SecretTable, kind: UserKind) -> Vec<(UserLine, u64)> {
    let prefix = format!("{PREFIX}{}.", kind.as_str());
    table.with_prefix(&prefix).filter_map(|(_, secret)| Some((secret.value.parse().ok()?, secret.version))).collect()
}
