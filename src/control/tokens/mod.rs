//! The API tokens that all peers share. They are shared entries, so they can be created and revoked without a leader.
//!
//! Each token has an entry under its random id. A revocation is a second entry, of which only the existence counts. No
//! change can therefore undo a revocation, whatever the clocks say. `record.rs` has the form of both.

mod record;
#[cfg(test)]
mod tests;

use evenkeel_cluster::shared_entries::{Delivery, REVOKED_MAX, SharedEntries};
use evenkeel_core::login::{TokenHash, new_token};
use evenkeel_core::sys::Rng;
use zeroize::Zeroizing;

pub use self::record::{InvalidTokenError, TokenRecord, TokenRole};
use self::record::{TOKEN_PREFIX, secret_with_id};

/// Maximum number of tokens. Revoked tokens count too, so the table displaces only revocations of expired tokens, even
/// after peers have created tokens on several sides of a partition.
const TOKENS_MAX: usize = REVOKED_MAX / 4;

/// The reason why tokens cannot be read or changed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SharedTokensError {
    /// This peer keeps no secrets.
    #[error("This peer has no listeners, so it keeps no tokens")]
    NotKeptHere,
    /// The tokens or the shared table have reached their limit.
    #[error("There is no room for another token: the limit is {TOKENS_MAX}, including revoked and expired tokens")]
    TooMany,
    /// A valid token has this name.
    #[error("Token {0:?} already exists")]
    NameInUse(String),
    /// No token has this name.
    #[error("Token {0:?} does not exist")]
    UnknownName(String),
    /// The secret could not be generated.
    #[error("The system has no random numbers")]
    NoRandomNumbers,
}

/// A request for a token.
#[derive(Debug)]
pub struct NewToken {
    /// The name that the history shows.
    pub name: String,
    /// The role of requests with the token.
    pub role: TokenRole,
    /// The author of the request.
    pub created_by: String,
    /// The current time, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// The end of the token, in milliseconds since 1970.
    pub expires_at_ms: u64,
}

/// A token that was just created. It has no `Debug`, because it has the secret.
pub struct CreatedToken {
    /// The text that clients send. No peer stores it.
    pub secret: Zeroizing<String>,
    /// The token as the peers store it.
    pub record: TokenRecord,
    /// The peers that lack the token.
    pub delivery: Delivery,
}

/// The result of revoking a name.
#[derive(Debug)]
pub struct RevokedTokens {
    /// The ids of all tokens with that name, including those that were revoked before.
    pub ids: Vec<String>,
    /// The peers that lack the revocation.
    pub delivery: Delivery,
}

/// A token whose secret a client has sent.
#[derive(Clone, Debug)]
pub struct VerifiedToken {
    /// The name that the history shows.
    pub name: String,
    /// The role of the client.
    pub role: TokenRole,
    /// The end of the token, in milliseconds since 1970.
    pub expires_at_ms: u64,
    id: String,
}

/// The tokens of a cluster. All clones share them.
#[derive(Clone, Debug)]
pub struct SharedTokens(SharedEntries);

impl SharedTokens {
    /// Creates the access to the tokens among these entries.
    pub fn new(shared_entries: SharedEntries) -> Self {
        Self(shared_entries)
    }

    /// Checks a secret, without I/O. It reads the table itself, so a change applies before this peer confirms it.
    pub fn verify(&self, secret: &str, now_ms: u64) -> Result<VerifiedToken, InvalidTokenError> {
        let record = TokenRecord::find_by_secret(&self.0.table(), secret).ok_or(InvalidTokenError::Unknown)?;
        record.check(now_ms)?;

        Ok(VerifiedToken {
            name: record.name,
            role: record.role,
            expires_at_ms: record.expires_at_ms,
            id: record.id,
        })
    }

    /// Returns true if a token has neither expired nor been revoked since it was verified.
    pub fn is_valid(&self, token: &VerifiedToken, now_ms: u64) -> bool {
        TokenRecord::find(&self.0.table(), &token.id).is_some_and(|record| record.check(now_ms).is_ok())
    }

    /// Returns all tokens, including revoked and recently expired ones.
    pub fn list(&self) -> Result<Vec<TokenRecord>, SharedTokensError> {
        if !self.0.is_kept_here() {
            return Err(SharedTokensError::NotKeptHere);
        }

        let table = self.0.table();
        let records = table
            .with_prefix(TOKEN_PREFIX)
            .filter_map(|(name, _)| TokenRecord::find(&table, name.strip_prefix(TOKEN_PREFIX)?));
        Ok(records.collect())
    }

    /// Creates a token, and waits until the living peers have saved it.
    pub async fn create(&self, new: NewToken) -> Result<CreatedToken, SharedTokensError> {
        let known = self.list()?;
        let is_name_in_use = known
            .iter()
            .any(|record| record.name == new.name && record.check(new.created_at_ms).is_ok());
        if is_name_in_use {
            return Err(SharedTokensError::NameInUse(new.name));
        }
        if known.len() >= TOKENS_MAX || !self.0.table().has_room() {
            return Err(SharedTokensError::TooMany);
        }

        let id = format!("{:016x}", Rng::new().bits());
        let (random_token, _) = new_token().map_err(|_| SharedTokensError::NoRandomNumbers)?;
        let secret = secret_with_id(&id, &random_token);
        let record = TokenRecord {
            id,
            name: new.name,
            role: new.role,
            created_by: new.created_by,
            created_at_ms: new.created_at_ms,
            expires_at_ms: new.expires_at_ms,
            sha256: TokenHash::of(&secret).to_string(),
            is_revoked: false,
        };

        let delivery = self.0.share(vec![record.to_change()]).await;
        Ok(CreatedToken {
            secret,
            record,
            delivery,
        })
    }

    /// Revokes all tokens with this name, and waits until the living peers have saved that. Expired tokens are revoked
    /// too, because the clock of this peer may be wrong. A repeated call finds out which peers lack the revocation.
    pub async fn revoke(&self, name: &str) -> Result<RevokedTokens, SharedTokensError> {
        // Another peer may have a token with this name that has not arrived here yet. The known tokens do not wait for
        // that exchange, because a slow peer can delay it until the request is cancelled.
        let known = self.with_name(name)?;
        tokio::join!(self.share_revocations(&known), self.0.exchange_with_all());

        let records = self.with_name(name)?;
        if records.is_empty() {
            return Err(SharedTokensError::UnknownName(name.to_owned()));
        }
        self.share_revocations(&records).await;

        let revocations = records.iter().map(TokenRecord::revocation_name).collect();
        let delivery = self.0.confirm(revocations).await;
        let ids = records.into_iter().map(|record| record.id).collect();
        Ok(RevokedTokens { ids, delivery })
    }

    fn with_name(&self, name: &str) -> Result<Vec<TokenRecord>, SharedTokensError> {
        let mut records = self.list()?;
        records.retain(|record| record.name == name);
        Ok(records)
    }

    /// Revokes those of the tokens that have no revocation yet.
    async fn share_revocations(&self, records: &[TokenRecord]) {
        let table = self.0.table();
        let mut changes = Vec::new();
        for record in records {
            if table.get(&record.revocation_name()).is_none() {
                let mut revoked = record.clone();
                revoked.is_revoked = true;
                changes.push(revoked.to_revocation());
                changes.push(revoked.to_change());
            }
        }

        if !changes.is_empty() {
            self.0.share(changes).await;
        }
    }
}
