//! The users of sites and proxies: their lists, and the requests that set and remove them. No response has a hash.

#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "dashboard")]
pub(crate) mod page;

use axum::http::StatusCode;
use evenkeel_cluster::shared_entries::Delivery;
use evenkeel_control::users::UsersError;
use evenkeel_core::login::{ProxyUserName, UserKind, UserLine};
use evenkeel_core::model::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operation::{
    Admin, ApiError, ApiRoute, Call, Endpoint, ListResponse, Operation, endpoints_of, rfc3339_from_ms,
};

/// Minimum length of a new password.
#[cfg(feature = "dashboard")]
pub(crate) const PASSWORD_CHARS_MIN: usize = 8;

/// The paths for the users of proxies. The routes of the operations have those for the users of sites.
const PROXY_USERS: &str = "/api/v1/proxy-users";
const PROXY_USER: &str = "/api/v1/proxy-users/{user}";

/// Returns each operation on passwords twice: for the users of sites, and at another path for the users of proxies.
pub(crate) fn endpoints() -> Vec<Endpoint> {
    let proxy_endpoints = [
        Endpoint::variant(PROXY_USERS, "List proxy users", |_| ListUsers { of_proxies: true }),
        Endpoint::variant(
            PROXY_USERS,
            "Add proxy users at all peers, or replace their passwords",
            |request| SetUsers {
                of_proxies: true,
                ..request
            },
        ),
        Endpoint::variant(PROXY_USER, "Remove a proxy user at all peers", |request| RemoveUser {
            of_proxies: true,
            ..request
        }),
    ];

    endpoints_of![ListUsers, SetUsers, RemoveUser, ReleaseName]
        .into_iter()
        .chain(proxy_endpoints)
        .collect()
}

/// A user who logs in with a password.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct UserResponse {
    pub(crate) name: String,
    /// Time at which the password was set.
    pub(crate) changed: String,
}

/// The result of a change of users.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub(crate) struct UsersChangeResponse {
    /// The names of the users in the request.
    pub(crate) users: Vec<String>,
    /// The peers that do not have the change yet. They get it when they are back.
    pub(crate) unreached: Vec<PeerId>,
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ListUsers {
    #[serde(skip)]
    of_proxies: bool,
}

impl Operation for ListUsers {
    const ROUTE: ApiRoute = ApiRoute::list("/api/v1/site-users", "List site users");
    type Response = ListResponse<UserResponse>;

    fn path(&self) -> &'static str {
        if self.of_proxies { PROXY_USERS } else { Self::ROUTE.path }
    }

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let users = call
            .handles
            .users
            .list(user_kind(self.of_proxies))
            .map_err(to_api_error)?;
        let show = |(name, set_ms)| UserResponse {
            name,
            changed: rfc3339_from_ms(set_ms),
        };
        Ok(call.paginate(users, |(name, _)| name.clone(), show))
    }
}

/// The users to add or to change. Other users stay.
#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "UsersRequest")]
struct SetUsers {
    #[serde(skip)]
    of_proxies: bool,
    /// Lines of an htpasswd file, `NAME:HASH`, with bcrypt, apr1, SHA-256, SHA-512 or argon2id.
    users: Vec<String>,
}

impl Operation for SetUsers {
    const ROUTE: ApiRoute = ApiRoute::post(
        "/api/v1/site-users",
        Admin,
        "Add site users at all peers, or replace their passwords",
    );
    type Response = UsersChangeResponse;

    fn path(&self) -> &'static str {
        if self.of_proxies { PROXY_USERS } else { Self::ROUTE.path }
    }

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let kind = user_kind(self.of_proxies);

        let mut users = Vec::new();
        for (index, line) in self.users.iter().enumerate() {
            let invalid = |error| ApiError::bad_body(format!("Invalid value for \"users[{index}]\": {error}"));
            users.push(line.parse::<UserLine>().map_err(invalid)?);
        }

        // A proxy reads the name "ada-region-eu" as the user "ada" with the option region "eu".
        let contains_options = |name: &str| ProxyUserName::parse(name).user != name;
        if kind == UserKind::Proxy
            && let Some(UserLine { name, .. }) = users.iter().find(|user| contains_options(&user.name))
        {
            return Err(ApiError::bad_body(format!(
                "Invalid name {name:?}: after \"region-\" or \"session-\", clients choose an exit"
            )));
        }

        let delivery = call.handles.users.set(kind, &users).await.map_err(to_api_error)?;
        tracing::info!(
            by = by.as_str(),
            kind = kind.as_str(),
            users = users.len(),
            "Set the passwords of users"
        );
        describe_change(users.into_iter().map(|user| user.name).collect(), delivery)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct RemoveUser {
    name: String,
    #[serde(skip)]
    of_proxies: bool,
}

impl Operation for RemoveUser {
    const ROUTE: ApiRoute = ApiRoute::delete("/api/v1/site-users/{user}", Admin, "Remove a site user at all peers");
    type Response = UsersChangeResponse;

    fn path(&self) -> &'static str {
        if self.of_proxies { PROXY_USER } else { Self::ROUTE.path }
    }

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let kind = user_kind(self.of_proxies);
        let name = self.name;

        let users = call.handles.users.list(kind).map_err(to_api_error)?;
        if !call.handles.users.can_remove(kind, &name) {
            return Err(ApiError::unknown(
                "user",
                &name,
                users.iter().map(|(known, _)| known.as_str()),
            ));
        }

        let delivery = call.handles.users.remove(kind, &name).await;
        tracing::info!(by = by.as_str(), kind = kind.as_str(), user = name, "Removed a user");
        describe_change(vec![name], delivery)
    }
}

#[derive(Deserialize, JsonSchema, Serialize)]
struct ReleaseName {
    name: String,
}

impl Operation for ReleaseName {
    const ROUTE: ApiRoute = ApiRoute::delete(
        "/api/v1/bound-names/{user}",
        Admin,
        "Let another account of an OpenID provider log in with a name",
    );
    type Response = UsersChangeResponse;

    async fn run(self, call: &mut Call) -> Result<Self::Response, ApiError> {
        let by = call.author()?;
        let name = self.name;
        if !call.handles.shared_entries.is_kept_here() {
            return Err(to_api_error(UsersError::NotKeptHere));
        }

        let Some(delivery) = call.handles.users.bound_names().release(&name).await else {
            return Err(ApiError::new(
                StatusCode::NOT_FOUND,
                "unknown_user",
                format!("The name {name:?} belongs to no account"),
                "The log has the name of each refused login.",
            ));
        };
        tracing::info!(by = by.as_str(), user = name, "Released the name of a user");
        describe_change(vec![name], delivery)
    }
}

fn describe_change(users: Vec<String>, delivery: Delivery) -> Result<UsersChangeResponse, ApiError> {
    ApiError::unless_saved(&delivery.unsaved)?;
    Ok(UsersChangeResponse {
        users,
        unreached: delivery.unreached.into_iter().collect(),
    })
}

fn to_api_error(error: UsersError) -> ApiError {
    let (code, hint) = match error {
        UsersError::NotKeptHere => ("no_listeners", "Ask a peer that has listeners."),
        UsersError::TooMany => ("too_many_users", "Use an OpenID provider for so many."),
        UsersError::NoRoom => ("too_many_users", "`evenkeel health` says how to make room."),
    };
    ApiError::new(StatusCode::CONFLICT, code, error.to_string(), hint)
}

fn user_kind(of_proxies: bool) -> UserKind {
    if of_proxies { UserKind::Proxy } else { UserKind::Site }
}
