//! The users of sites and proxies: their lists, and the requests that set and remove them. No response has a hash.

pub(crate) mod command;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use evenkeel_cluster::secrets::Delivery;
use evenkeel_control::users::UsersError;
use evenkeel_core::login::{ProxyUserName, UserKind, UserLine};
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::error::ApiError;
use super::operation::list::{PageRequest, QueryParams};
use super::operation::values::rfc3339_from_ms;
use super::operation::write::{WriteHeaders, parse_body};
use crate::peer::Handles;

/// A user who logs in with a password.
#[derive(JsonSchema, Serialize)]
pub(crate) struct UserResponse {
    name: String,
    /// Time at which the password was set.
    changed: String,
}

/// The users to add or to change. Other users stay.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UsersRequest {
    /// Lines of an htpasswd file, `NAME:HASH`, with bcrypt, apr1, SHA-256, SHA-512 or argon2id.
    users: Vec<String>,
}

/// The result of a change of users.
#[derive(JsonSchema, Serialize)]
pub(crate) struct UsersChangeResponse {
    /// The names of the users in the request.
    users: Vec<String>,
    /// The peers that do not have the change yet. They get it when they are back.
    unreached: Vec<PeerId>,
}

/// `GET /api/v1/site-users` and `GET /api/v1/proxy-users`: list the users.
pub(crate) async fn list(kind: UserKind, State(handles): State<Handles>, uri: Uri) -> Result<Response, ApiError> {
    let page = PageRequest::from_params(&QueryParams::from_uri(&uri, &PageRequest::PARAMS)?)?;
    let mut users = handles.users.list(kind).map_err(to_api_error)?;
    users.sort_unstable();
    let users = users.into_iter().map(|(name, set_ms)| UserResponse { name, changed: rfc3339_from_ms(set_ms) });
    Ok(page.paginate(users.collect(), |user: &UserResponse| &user.name, |user| serde_json::json!(user), &handles))
}

/// `POST /api/v1/site-users` and `POST /api/v1/proxy-users`: add users at all peers, or replace their passwords.
pub(crate) async fn set(
    kind: UserKind,
    State(handles): State<Handles>,
    uri: Uri,
    headers: WriteHeaders,
    body: Bytes,
) -> Result<Json<UsersChangeResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let by = headers.reject_conditions_and_key()?.into_unconditional_author()?;
    let UsersRequest { users: lines } = parse_body(&body)?;
    let invalid = |at: usize, error| ApiError::bad_body(format!("Invalid value for \"users[{at}]\": {error}"));
    let users = lines.iter().enumerate().map(|(at, line)| line.parse().map_err(|error| invalid(at, error)));
    let users: Vec<UserLine> = users.collect::<Result<_, _>>()?;
    let is_ambiguous = |user: &&UserLine| kind == UserKind::Proxy && ProxyUserName::parse(&user.name).user != user.name;
    if let Some(UserLine { name, .. }) = users.iter().find(is_ambiguous) {
        return Err(ApiError::bad_body(format!(
            "Invalid name {name:?}: after \"region-\" or \"session-\", clients choose an exit"
        )));
    }
    let delivery = handles.users.set(kind, &users).await.map_err(to_api_error)?;
    tracing::info!(by = by.as_str(), kind = kind.as_str(), users = users.len(), "Set the passwords of users");
    describe_change(users.into_iter().map(|user| user.name).collect(), delivery)
}

/// `DELETE /api/v1/site-users/{user}` and `DELETE /api/v1/proxy-users/{user}`: remove a user at all peers.
pub(crate) async fn remove(
    kind: UserKind,
    State(handles): State<Handles>,
    Path(name): Path<String>,
    uri: Uri,
    headers: WriteHeaders,
) -> Result<Json<UsersChangeResponse>, ApiError> {
    QueryParams::from_uri(&uri, &[])?;
    let by = headers.reject_conditions_and_key()?.into_unconditional_author()?;
    let users = handles.users.list(kind).map_err(to_api_error)?;
    if !handles.users.can_remove(kind, &name) {
        return Err(ApiError::unknown("user", &name, users.iter().map(|(known, _)| known.as_str())));
    }
    let delivery = handles.users.remove(kind, &name).await;
    tracing::info!(by = by.as_str(), kind = kind.as_str(), user = name, "Removed a user");
    describe_change(vec![name], delivery)
}

fn describe_change(users: Vec<String>, delivery: Delivery) -> Result<Json<UsersChangeResponse>, ApiError> {
    ApiError::unless_saved(&delivery.unsaved)?;
    Ok(Json(UsersChangeResponse { users, unreached: delivery.unreached.into_iter().collect() }))
}

fn to_api_error(error: UsersError) -> ApiError {
    let (code, hint) = match error {
        UsersError::NotKeptHere => ("no_listeners", "Ask a peer that has listeners."),
        UsersError::TooMany => ("too_many_users", "Use an OpenID provider for so many."),
    };
    ApiError::rejected(StatusCode::CONFLICT, code, error.to_string(), hint)
}
