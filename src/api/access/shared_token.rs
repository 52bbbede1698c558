//! The callers of the API at a site. Only the tokens that all peers share count there, whatever users this peer has.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use evenkeel_control::tokens::{SharedTokens, TokenRole, VerifiedToken};
use evenkeel_core::sys;

use super::gate::bearer_token;
use super::{ApiClient, Authenticator, Caller, UserRole};
use crate::api::operation::{ApiError, Call};

const SEND_TOKEN: &str = "This address accepts only tokens from `evenkeel tokens create`. Set EVENKEEL_TOKEN or \
    --token-file, or send the header Authorization: Bearer TOKEN.";
const REPLACE_TOKEN: &str = "This address accepts only tokens from `evenkeel tokens create`. Ask an admin for a new \
    one, or run that command on the machine of a peer.";

/// A token that was valid at the beginning of its request, and the means to check it again.
pub(super) struct TokenLogin {
    token: VerifiedToken,
    tokens: SharedTokens,
}

impl TokenLogin {
    pub(super) fn is_valid(&self) -> bool {
        self.tokens.is_valid(&self.token, sys::wall_now_ms())
    }
}

impl Caller {
    /// Returns the token of a caller who uses the API at a site.
    pub(crate) fn shared_token(&self) -> Option<&VerifiedToken> {
        self.token_login.as_ref().map(|login| &login.token)
    }
}

impl Authenticator {
    /// Authenticates the sender of a request for the API at a site.
    pub(crate) fn authenticate_at_site(
        &self,
        tokens: &SharedTokens,
        fields: &HeaderMap,
        client: ApiClient,
    ) -> Result<Caller, ApiError> {
        let secret = bearer_token(fields).ok_or_else(|| token_error("A token is required", SEND_TOKEN))?;
        let token = match tokens.verify(secret, sys::wall_now_ms()) {
            Ok(token) => token,
            Err(rejection) => {
                // The limit only protects the log. Clients would retry after 429, but stop after 401.
                let _ = self.record_wrong_token(client);
                return Err(token_error(&rejection.to_string(), REPLACE_TOKEN));
            }
        };

        let role = match token.role {
            TokenRole::Purge => UserRole::Purge,
            TokenRole::Viewer => UserRole::Viewer,
            TokenRole::Operator => UserRole::Operator,
            TokenRole::Admin => UserRole::Admin,
        };
        let mut caller = self.create_caller_of_site(format!("token {}", token.name), role);
        caller.token_login = Some(Arc::new(TokenLogin {
            token,
            tokens: tokens.clone(),
        }));
        Ok(caller)
    }
}

impl Call {
    fn token_login(&self) -> Option<&TokenLogin> {
        self.caller.as_ref()?.token_login.as_deref()
    }

    /// Returns an error if the caller's token was revoked or has expired while the body of the request arrived.
    pub(crate) fn check_token_again(&self) -> Result<(), ApiError> {
        match self.token_login() {
            Some(login) if !login.is_valid() => Err(token_error("The token is no longer valid", REPLACE_TOKEN)),
            _ => Ok(()),
        }
    }

    /// Returns an error at a site, where the caller does not choose the peer.
    pub(crate) fn require_address_of_peer(&self) -> Result<(), ApiError> {
        if self.token_login().is_none() {
            return Ok(());
        }
        Err(ApiError::new(
            StatusCode::CONFLICT,
            "needs_one_peer",
            "This request changes one peer, but the address of a site may lead to any peer",
            "Nothing was changed. Run the command on the machine of that peer, or use the address of its own API.",
        ))
    }
}

fn token_error(message: &str, hint: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, "unknown_caller", message, hint)
}
