//! The accounts at OpenID providers to which the names of users belong.

use serde::{Deserialize, Serialize};

/// An account at a provider, with the name under which it logs in. Users may be able to change that name, so only the
/// subject identifies the account (OpenID Connect Core 1.0 section 5.7).
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ProviderAccount {
    /// The issuer URL of the provider.
    pub issuer: String,
    /// The client ID. Some providers give an account another subject for each client.
    pub client_id: String,
    /// The claim `sub`.
    pub subject: String,
    /// The name of the user, in the form of [`Self::normalize_name`].
    pub name: String,
}

impl ProviderAccount {
    /// Returns one spelling for all names that an application may treat as the same. Many ignore case.
    pub fn normalize_name(name: &str) -> String {
        name.to_ascii_lowercase()
    }
}

/// The place that remembers which account has used each name first.
pub trait NameRegistry: Send + Sync {
    /// Binds the name to this account if it is free. Returns false if it belongs to another account. `is_listed`: a
    /// login names this user, so the name may use the room that is reserved for those. Blocks for a moment.
    fn bind(&self, account: &ProviderAccount, is_listed: bool) -> bool;
    /// Returns true if the name belongs to another account. Binds nothing.
    fn is_taken(&self, account: &ProviderAccount) -> bool;
}
