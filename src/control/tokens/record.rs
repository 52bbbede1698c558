//! A token as the peers store it, and the form of its secret. Pure.

use evenkeel_cluster::shared_entries::{EntryChange, EntryScope, EntryTable, REVOKED_PREFIX};
use evenkeel_core::login::TokenHash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The beginning of the names of tokens. Peers exchange entries in the order of their names, so a revocation arrives
/// before its token.
pub(super) const TOKEN_PREFIX: &str = "token.";
/// The beginning of a secret. The id, an underscore and the random part follow.
const SECRET_PREFIX: &str = "evk_";

const DAY_MS: u64 = 24 * 3_600 * 1_000;
/// A token is kept after its end for this multiple of its lifetime, so that its user learns why it is refused. With a
/// fixed time, a pipeline that creates a token for each run would reach the limit of tokens.
const TOKEN_KEPT_LIFETIMES: u64 = 10;
const TOKEN_KEPT_MS_MIN: u64 = 10 * 60 * 1_000;
const TOKEN_KEPT_MS_MAX: u64 = 7 * DAY_MS;
/// Time for which a revocation outlives its token. It is so long that no wrong clock ends a revocation, and finite
/// because the table displaces the revocations that expire first.
const REVOCATION_KEPT_MS: u64 = 1_000 * 365 * DAY_MS;

/// The role of a token. From `viewer` on, each role includes the permissions of the one before it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenRole {
    /// May only purge the cache.
    Purge,
    /// May read.
    Viewer,
    /// May also drain nodes, shift traffic, purge the cache and read failed requests.
    Operator,
    /// May also change the catalog, users and tokens.
    Admin,
}

/// The reason why a token is refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum InvalidTokenError {
    /// No token has this secret.
    #[error("The token is unknown")]
    Unknown,
    /// An admin has revoked the token.
    #[error("The token was revoked")]
    Revoked,
    /// The token has reached its end.
    #[error("The token has expired")]
    Expired,
}

/// The value of a token's entry, in JSON. It has no `Debug`, because it has the hash.
#[derive(Clone, Deserialize, Serialize)]
pub struct TokenRecord {
    /// A random id, which distinguishes tokens with the same name. It is no secret.
    pub id: String,
    /// The name that the history shows.
    pub name: String,
    /// The role of requests with this token.
    pub role: TokenRole,
    /// The author of the request that created the token.
    pub created_by: String,
    /// The time of that request, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// The end of the token, in milliseconds since 1970.
    pub expires_at_ms: u64,
    pub(super) sha256: String,
    /// A copy of the revocation, so that the loss of one file does not bring the token back.
    pub(super) is_revoked: bool,
}

impl TokenRecord {
    /// Returns the token with this id; `None` if it is missing, or has a form that this version does not know.
    pub(super) fn find(table: &EntryTable, id: &str) -> Option<Self> {
        let entry = table.get(&format!("{TOKEN_PREFIX}{id}"))?;
        let mut record: Self = serde_json::from_str(&entry.value).ok()?;
        record.is_revoked |= table.get(&record.revocation_name()).is_some();
        Some(record)
    }

    /// Returns the token with this secret, also if it is no longer valid.
    pub(super) fn find_by_secret(table: &EntryTable, secret: &str) -> Option<Self> {
        let (id, _) = secret.strip_prefix(SECRET_PREFIX)?.split_once('_')?;
        let record = Self::find(table, id)?;
        let stored_hash: TokenHash = record.sha256.parse().ok()?;
        stored_hash.is_same(&TokenHash::of(secret)).then_some(record)
    }

    /// Returns an error if the token is revoked or has expired.
    pub fn check(&self, now_ms: u64) -> Result<(), InvalidTokenError> {
        if self.is_revoked {
            Err(InvalidTokenError::Revoked)
        } else if self.expires_at_ms <= now_ms {
            Err(InvalidTokenError::Expired)
        } else {
            Ok(())
        }
    }

    /// Returns the change that stores the token at the peers with listeners.
    pub(super) fn to_change(&self) -> EntryChange {
        let name = format!("{TOKEN_PREFIX}{}", self.id);
        let value = serde_json::to_string(self).unwrap_or_default();

        let lifetime_ms = self.expires_at_ms.saturating_sub(self.created_at_ms);
        let kept_ms = lifetime_ms
            .saturating_mul(TOKEN_KEPT_LIFETIMES)
            .clamp(TOKEN_KEPT_MS_MIN, TOKEN_KEPT_MS_MAX);
        let expires_ms = self.expires_at_ms.saturating_add(kept_ms);
        EntryChange::new(name, value, EntryScope::Saved, expires_ms)
    }

    /// Returns the change that revokes the token. It is public, so that peers without listeners pass it on.
    pub(super) fn to_revocation(&self) -> EntryChange {
        let expires_ms = self.expires_at_ms.saturating_add(REVOCATION_KEPT_MS);
        EntryChange::new(self.revocation_name(), String::new(), EntryScope::Public, expires_ms)
    }

    pub(super) fn revocation_name(&self) -> String {
        format!("{REVOKED_PREFIX}{}", self.id)
    }
}

/// Puts an id into a random token, behind its prefix.
pub(super) fn secret_with_id(id: &str, random_token: &str) -> Zeroizing<String> {
    let random = random_token.strip_prefix(SECRET_PREFIX).unwrap_or(random_token);
    Zeroizing::new([SECRET_PREFIX, id, "_", random].concat())
}
