//! The API tokens that all peers share: their list, and the requests that create and revoke them. All need an admin.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "cli")]
pub(crate) mod saved;

use std::time::Duration;

use axum::http::StatusCode;
use evenkeel_cluster::catalog::Author;
use evenkeel_cluster::shared_entries::Delivery;
use evenkeel_control::tokens::{InvalidTokenError, NewToken, SharedTokensError, TokenRecord, TokenRole};
use evenkeel_core::model::{PeerId, UserName};
use evenkeel_core::sys;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::{Caller, RequiredAccess};
use super::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, ListResponse, Open, Operation, endpoints_of, parse_duration_field,
    rfc3339_from_ms, whole_ms,
};
use crate::peer::Handles;

const LIFETIME_MIN: Duration = Duration::from_secs(1);
const LIFETIME_DEFAULT: Duration = Duration::from_secs(90 * 24 * 3_600);
const LIFETIME_MAX: Duration = Duration::from_secs(730 * 24 * 3_600);

const NO_SITE_WITH_API: &str = "No site accepts tokens yet. Add `api = true` to the `dashboard` of a site.";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![ListTokens, CreateToken, RevokeToken]
}

/// A token that all peers share, without its secret.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "SharedToken")]
struct SharedTokenResponse {
    name: String,
    /// The part of the token behind `evk_` that is no secret.
    id: String,
    role: Open<TokenRole>,
    /// `valid`, `expired` or `revoked`.
    state: String,
    expires: String,
    created: String,
    /// The user who has created the token.
    by: String,
}

impl SharedTokenResponse {
    fn new(record: TokenRecord, now_ms: u64) -> Self {
        let state = match record.check(now_ms) {
            Ok(()) => "valid",
            Err(InvalidTokenError::Expired) => "expired",
            Err(_) => "revoked",
        };
        Self {
            name: record.name,
            id: record.id,
            role: record.role.into(),
            state: state.to_owned(),
            expires: rfc3339_from_ms(record.expires_at_ms),
            created: rfc3339_from_ms(record.created_at_ms),
            by: record.created_by,
        }
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListTokens {}

impl Operation for ListTokens {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/tokens", "List the API tokens that all peers share")
        .with_access(RequiredAccess::Role(Admin));
    type Response = ListResponse<SharedTokenResponse>;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let records = call.handles.tokens.list().map_err(to_api_error)?;
        let now_ms = sys::wall_now_ms();
        Ok(call.paginate(
            records,
            |record| format!("{}-{}-{}", record.name, record.created_at_ms, record.id),
            |record| SharedTokenResponse::new(record, now_ms),
        ))
    }
}

/// A request for a token.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TokenRequest")]
struct CreateToken {
    /// A name that no valid token has.
    name: String,
    role: TokenRole,
    /// Time until the token expires, from 1s to 730d; default: 90d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
}

/// A new token with its secret.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "CreatedToken")]
struct CreatedTokenResponse {
    /// The secret for the header `Authorization: Bearer`. No other response has it.
    token: String,
    name: String,
    id: String,
    role: Open<TokenRole>,
    expires: String,
    /// The peers that do not have the token yet. They get it when they are back.
    unreached: Vec<PeerId>,
    warnings: Vec<String>,
}

impl Operation for CreateToken {
    const ROUTE: ApiRoute = ApiRoute::post("/api/v1/tokens", Admin, "Create an API token at all peers");
    type Response = CreatedTokenResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let name = self
            .name
            .parse::<UserName>()
            .map_err(|error| ApiError::bad_field("name", error))?;
        let lifetime = parse_duration_field("expires", self.expires.as_deref(), LIFETIME_MIN..=LIFETIME_MAX)?;

        let now_ms = sys::wall_now_ms();
        let own_token = call.caller.as_ref().and_then(Caller::shared_token);
        let new = NewToken {
            name: name.to_string(),
            role: self.role,
            created_by: by.as_str().to_owned(),
            created_at_ms: now_ms,
            expires_at_ms: choose_end_ms(lifetime, own_token.map(|token| token.expires_at_ms), now_ms)?,
        };
        let created = call.handles.tokens.create(new).await.map_err(to_api_error)?;
        let record = created.record;
        tracing::info!(by = by.as_str(), name = record.name, id = record.id, "Created a token");

        Ok(CreatedTokenResponse {
            token: created.secret.as_str().to_owned(),
            name: record.name,
            id: record.id,
            role: record.role.into(),
            expires: rfc3339_from_ms(record.expires_at_ms),
            warnings: creation_warnings(&call.handles, &created.delivery),
            unreached: created.delivery.unreached.into_iter().collect(),
        })
    }
}

/// Returns the end of a new token. It is never after `own_end_ms`, the end of the token that sends the request.
fn choose_end_ms(lifetime: Option<Duration>, own_end_ms: Option<u64>, now_ms: u64) -> Result<u64, ApiError> {
    let end_ms = now_ms + whole_ms(lifetime.unwrap_or(LIFETIME_DEFAULT));
    let latest_ms = own_end_ms.unwrap_or(u64::MAX);
    if lifetime.is_some() && end_ms > latest_ms {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "forbidden",
            format!(
                "Your token expires at {}, and cannot create a token that expires later",
                rfc3339_from_ms(latest_ms)
            ),
            "Choose a shorter time, or run `sudo evenkeel tokens create` on the machine of a peer.",
        ));
    }
    Ok(end_ms.min(latest_ms))
}

/// Returns the reasons why a new token may not work. A full disk is no error, because the token is in effect, and only
/// a successful response has its secret.
fn creation_warnings(handles: &Handles, delivery: &Delivery) -> Vec<String> {
    let mut warnings = Vec::new();
    for (peer, error) in &delivery.unsaved {
        warnings.push(format!(
            "The token is not saved on the disk of {peer} ({error}), so restarts may lose it."
        ));
    }

    let applied = handles.catalog.applied();
    let routes = applied.catalog.routes();
    let has_api = routes
        .iter()
        .any(|route| route.then.dashboard.as_ref().is_some_and(|dashboard| dashboard.api));
    if !has_api {
        warnings.push(NO_SITE_WITH_API.to_owned());
    }
    warnings
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct RevokeToken {
    name: String,
}

/// The result of a revocation.
#[derive(Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "TokenRevocation")]
struct TokenRevocationResponse {
    name: String,
    /// The ids of all tokens with this name.
    ids: Vec<String>,
    /// The peers that have not confirmed the revocation. They may accept the token until they reach another peer.
    unreached: Vec<PeerId>,
    warnings: Vec<String>,
}

impl Operation for RevokeToken {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/tokens/{name}", Admin, "Revoke an API token at all peers");
    type Response = TokenRevocationResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let name = self.name;

        let revoked = call.handles.tokens.revoke(&name).await.map_err(to_api_error)?;
        tracing::info!(by = by.as_str(), name, "Revoked a token");
        ApiError::unless_saved(&revoked.delivery.unsaved)?;

        // The thief of a token may have created further ones.
        let author = Author::new(&format!("token {name}"));
        let mut warnings = Vec::new();
        for record in call.handles.tokens.list().map_err(to_api_error)? {
            if record.created_by == author.as_str() && record.check(sys::wall_now_ms()).is_ok() {
                warnings.push(format!(
                    "Token {} was created by token {name}, and stays valid.",
                    record.name
                ));
            }
        }

        Ok(TokenRevocationResponse {
            name,
            ids: revoked.ids,
            unreached: revoked.delivery.unreached.into_iter().collect(),
            warnings,
        })
    }
}

fn to_api_error(error: SharedTokensError) -> ApiError {
    let (code, hint) = match error {
        SharedTokensError::UnknownName(name) => {
            let message = format!("Token {name:?} does not exist");
            let hint = "`evenkeel tokens` or GET /api/v1/tokens lists all tokens.";
            return ApiError::new(StatusCode::NOT_FOUND, "unknown_token", message, hint);
        }
        SharedTokensError::NotKeptHere => ("no_listeners", "Ask a peer that has listeners."),
        SharedTokensError::TooMany => (
            "too_many_tokens",
            "Use an existing token. Each token counts for up to 7 days after its end.",
        ),
        SharedTokensError::NameInUse(_) => (
            "token_exists",
            "Choose another name, or run `evenkeel tokens revoke NAME` first.",
        ),
        SharedTokensError::NoRandomNumbers => ("no_random_numbers", "Try again, or ask another peer."),
    };
    ApiError::new(StatusCode::CONFLICT, code, error.to_string(), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_never_outlives_the_token_that_creates_it() {
        let minute = Some(Duration::from_secs(60));
        for (lifetime, own_end_ms, end_ms) in [
            (None, None, Some(7_776_001_000)),
            (None, Some(5_000), Some(5_000)),
            (minute, None, Some(61_000)),
            (minute, Some(61_000), Some(61_000)),
            (minute, Some(60_999), None),
        ] {
            assert_eq!(choose_end_ms(lifetime, own_end_ms, 1_000).ok(), end_ms);
        }
    }
}
