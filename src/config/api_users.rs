//! The users of the API, and their roles.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use evenkeel_core::login::Credential;
use evenkeel_core::model::{Cidr, PoolName, UserName};

/// Role of an API user. From `Viewer` on, each role includes the permissions of the one before it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
pub enum UserRole {
    /// Only register instances in one pool
    Register,
    /// Only purge the cache
    Purge,
    /// Read everything, except passwords in the catalog and failed requests
    Viewer,
    /// Also read failed requests, purge the cache, begin a maintenance,
    /// drain, check and move nodes, scale pools, shift traffic away
    /// from regions, run failover drills, blacklist servers, close plans, rebalance connections, run speed tests,
    /// silence alerts and test their receivers
    Operator,
    /// Also change the catalog, read the passwords in it, change the users of sites and proxies, change the electors,
    /// and restart peers
    Admin,
}

impl UserRole {
    /// All roles with their names.
    pub const ALL: [(&'static str, Self); 5] = [
        ("viewer", Self::Viewer),
        ("operator", Self::Operator),
        ("admin", Self::Admin),
        ("register", Self::Register),
        ("purge", Self::Purge),
    ];

    /// Returns true if this role may do what needs another one. A registration changes where traffic goes, like a
    /// change of the catalog.
    pub fn includes(self, needed: Self) -> bool {
        match needed {
            Self::Register => matches!(self, Self::Register | Self::Admin),
            Self::Purge => matches!(self, Self::Purge | Self::Operator | Self::Admin),
            Self::Viewer | Self::Operator | Self::Admin => self >= needed,
        }
    }

    /// Returns the name of the role.
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(_, role)| *role == self)
            .map_or("", |(name, _)| name)
    }
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A user of the API.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// Name of the user, which the history of the catalog records with each change.
    pub name: UserName,
    /// The role, which sets the user's permissions.
    pub role: UserRole,
    /// The password hash or token hash that authenticates the user.
    pub credential: Credential,
    /// Time at which the credential expires; `None`: never.
    pub expires_at: Option<SystemTime>,
    /// The instances that a user with the role `register` may register.
    pub registers: Option<RegisterScope>,
}

/// The limits of the role `register`.
#[derive(Clone, Debug, PartialEq)]
pub struct RegisterScope {
    /// The only pool that instances may join.
    pub pool: PoolName,
    /// Addresses that an instance may name beside the one from which it connects.
    pub ranges: Vec<Cidr>,
}

/// All users of the API. If there are none, no client logs in.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UserList(Arc<[User]>);

impl UserList {
    /// Creates the list of API users. Each user must have a different name.
    pub fn of(users: Vec<User>) -> Self {
        Self(users.into())
    }

    /// Returns true if there are no users, so that no client logs in.
    pub fn is_open(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all users.
    pub fn users(&self) -> &[User] {
        &self.0
    }
}
