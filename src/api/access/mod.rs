//! Access to the API: users with passwords, tokens for programs, and the permissions of each role.
//!
//! Without users, the API is reachable only from its own machine, which [`super::ApiSettings`] ensures. By
//! default, root and the account of the peer are admins then, and others read. `socket_owner.rs` tells them apart.
//!
//! `core/login/` checks passwords and tokens, and limits failed logins. `gate.rs` authenticates each request,
//! and logs requests that change something. `origin.rs` rejects requests of other sites' pages. `login.rs` lets users
//! log in to the dashboard, and `session.rs` decides how long their sessions last. `shared_token.rs`
//! authenticates the callers of the API at a site.

pub(crate) mod gate;
pub(crate) mod login;
pub(crate) mod origin;
pub(crate) mod session;
mod shared_token;
pub(crate) mod socket_owner;

#[cfg(test)]
mod tests;

pub(crate) use gate::{ApiClient, Authenticator, Caller, RequiredAccess, authorize};
pub(crate) use login::session_id;
pub(crate) use origin::reject_cross_site_requests;
pub(crate) use session::SessionUse;

pub use evenkeel_core::login::{Credential, CredentialError, PasswordHash, TokenHash, new_token};

pub use crate::config::api_users::{RegisterScope, User, UserList, UserRole};
