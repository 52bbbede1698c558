//! Logins in front of sites. A peer keeps nothing of a session: all is in cookies that any peer can verify.
//!
//! ```text
//! request --> valid cookie, password or token? --yes--> may the user pass? --yes--> node, with identity headers
//!                 '--no--> page load: form (password.rs) or provider (oidc.rs); other requests: 401
//! ```
//!
//! The form and the provider lead back to paths below `/.evenkeel/`, which the peer answers itself. `cookies.rs` signs
//! and reads the cookies, `replies.rs` has the pages, and `preflight.rs` the exception for CORS.

mod cookies;
mod oidc;
mod password;
mod preflight;
mod replies;
mod visit;

use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

use evenkeel_core::login::{Identity, Logins, TokenError, UserKind, parse_basic};
use evenkeel_core::model::{Login, ProviderName, Route};
use evenkeel_core::route::path::without_query;

use self::visit::{OWN_PATHS, Visit};
use super::client_connection::{ClientConnection, ConnectionContext};
use super::dashboard::find_role;
use super::exchange::Exchange;
use super::fields::Fields;
use super::message::RequestHead;
use super::reply::Reply;
use super::route_request::route_request;
use super::site_api::is_for_api;
use super::status_reply::StatusReply;
use crate::dashboard_request::{DashboardRole, DashboardUser};
use crate::listener_counters::increment;
use crate::login_grant::LoginGrant;

pub(super) use cookies::remove_own_cookies;
pub(super) use password::read_form;
pub(super) use preflight::reduce_to_cors;

/// Returns true if a request is for a path at which logins are finished or ended.
pub(super) fn is_own_path(request: &RequestHead) -> bool {
    request.target.starts_with(OWN_PATHS.as_bytes())
}

/// Answers a request for a path at which logins are finished or ended.
pub(super) async fn answer_own_path(connection: &mut ClientConnection<'_>) -> Reply {
    let is_form = &without_query(&connection.exchange.request.target)[OWN_PATHS.len()..] == b"login";
    let form = if is_form {
        read_form(connection, password::FORM_BYTES_MAX).await
    } else {
        None
    };

    let visit = Visit::new(&connection.context, &connection.exchange);
    if !visit.is_secure {
        return replies::require_https(&visit);
    }

    match &without_query(&visit.request.target)[OWN_PATHS.len()..] {
        b"login" => password::submit_form(&visit, form.as_deref().map_or(&[], Vec::as_slice)).await,
        b"callback" => oidc::finish_login(&visit).await,
        b"logout" => oidc::log_out(&visit).await,
        _ => StatusReply::NO_FILE.into(),
    }
}

/// Checks the logins of all matching routes, and breaks with the reply of the first one that fails. If all pass,
/// replaces the login cookies and the password in the request with fields that tell the node who the user is. Returns
/// the user if a route shows the dashboard.
pub(super) async fn authenticate(
    context: &ConnectionContext<'_>,
    exchange: &mut Exchange,
) -> ControlFlow<Reply, Option<DashboardUser>> {
    let visit = Visit::new(context, exchange);
    let dashboard_route = exchange.routed.decision.dashboard().map(|route| &route.name);
    let mut dashboard_user = None;
    let mut passed: Vec<(&Login, Identity)> = Vec::new();
    let mut grants = Vec::new();
    let mut is_preflight = false;

    for route in exchange.routed.decision.routes() {
        let Some(login) = &route.then.login else { continue };
        let shows_dashboard = dashboard_route == Some(&route.name);
        // The API checks a token in place of this login. Logins of other routes still apply.
        if shows_dashboard && is_for_api(&exchange.routed.decision, visit.request) {
            continue;
        }
        // Browsers send CORS preflight requests without credentials, so a login can exempt them.
        if login.preflight && !shows_dashboard && preflight::is_preflight(visit.request) {
            is_preflight = true;
            continue;
        }

        let (identity, dashboard_role) = match check_login(&visit, route, login, shows_dashboard).await {
            Ok(user) => user,
            Err(reply) => {
                increment(&context.listener.counts.requests_refused);
                exchange.timeline.refused_by = Some(route.name.clone());
                return Break(*reply);
            }
        };
        if let Some(role) = dashboard_role {
            dashboard_user = Some(DashboardUser {
                name: identity.name.clone(),
                role,
                may_edit: route.then.dashboard.as_ref().is_some_and(|dashboard| dashboard.edit),
                token: visit.sign("dashboard", &identity.name, ""),
                client: visit.client,
            });
        }
        if login.oidc.is_none() && login.jwt.is_none() {
            let hash = visit.logins().password_hash(UserKind::Site, &identity.name);
            grants.push(LoginGrant::Password(UserKind::Site, identity.name.clone(), hash));
        }
        grants.push(LoginGrant::Route(route.name.clone(), identity.clone()));
        passed.push((login, identity));
    }
    exchange.routed.grants = grants;
    exchange.routed.is_preflight = is_preflight;

    replace_credentials(
        &context.worker.shared.logins,
        passed,
        is_preflight,
        &mut exchange.request.fields,
    );
    Continue(dashboard_user)
}

/// Removes the login cookies and the site password from a request, and adds the identity fields of the passed logins.
fn replace_credentials(logins: &Logins, passed: Vec<(&Login, Identity)>, is_preflight: bool, fields: &mut Fields) {
    remove_own_cookies(fields);
    let may_have_site_password = is_preflight || passed.iter().any(|(login, _)| login.oidc.is_none());
    if may_have_site_password {
        remove_site_password(logins, fields);
    }

    for (login, identity) in passed {
        set_identity_fields(login, identity, fields);
    }
}

/// Returns the user who passes the login of a route, with a role if the route shows the dashboard.
async fn check_login(
    visit: &Visit<'_>,
    route: &Route,
    login: &Login,
    shows_dashboard: bool,
) -> Result<(Identity, Option<DashboardRole>), Box<Reply>> {
    let identity = identify(visit, login).await?;
    let role = if shows_dashboard {
        find_role(&route.then, &identity)
    } else {
        None
    };

    let reason = match identity.find_refusal(login) {
        Some(reason) => reason,
        None if shows_dashboard && role.is_none() => "this user has no role in the dashboard",
        None => return Ok((identity, role)),
    };
    visit.logins().log_refusal(&identity, &route.name, reason);
    Err(Box::new(replies::forbid(visit, &identity, reason)))
}

/// Removes `Authorization` if it names a user of sites. Other credentials belong to the application.
fn remove_site_password(logins: &Logins, fields: &mut Fields) {
    let Some((name, _)) = fields.first_value(b"authorization").and_then(parse_basic) else {
        return;
    };
    if logins.password_hash(UserKind::Site, &name).is_some() {
        fields.drop_field(b"authorization");
    }
}

/// Sets the fields that tell the node who the user is.
fn set_identity_fields(login: &Login, identity: Identity, fields: &mut Fields) {
    let Identity {
        name, email, groups, ..
    } = identity;
    let groups: Vec<String> = groups.iter().map(|group| group.replace(',', "%2C")).collect();

    for (field, value) in login.fields.names().into_iter().zip([name, email, groups.join(",")]) {
        fields.drop_field_and_variants(field.as_str().as_bytes());
        if !value.is_empty() {
            fields.push_own(field.as_str().as_bytes(), value.as_bytes());
        }
    }
}

/// Returns the user of a request, or the reply that asks for a login.
async fn identify(visit: &Visit<'_>, login: &Login) -> Result<Identity, Box<Reply>> {
    // The session comes first, because the application may have bearer tokens of its own.
    if visit.is_secure
        && let Some(provider) = &login.oidc
        && let Some(user) = oidc::session_user(visit, provider.as_str(), login.session)
    {
        return Ok(user);
    }

    let token = bearer_token(&visit.request.fields);
    match (&login.jwt, &login.oidc) {
        (Some(issuer), oidc) if token.is_some() || oidc.is_none() => identify_by_token(visit, issuer, token).await,
        _ if !visit.is_secure => Err(replies::require_https(visit).into()),
        (_, Some(provider)) => Err(oidc::ask_for_login(visit, login, provider).await.into()),
        (_, None) => password::identify(visit, login).await,
    }
}

/// Routes a request again, with the claims of its token. A token that is not valid has none.
pub(in crate::http) async fn route_with_claims(context: &ConnectionContext<'_>, exchange: &mut Exchange) {
    let Some(token) = bearer_token(&exchange.request.fields) else {
        return;
    };
    if let Some(claims) = context.worker.shared.logins.verify_with_any_issuer(token).await {
        route_request(context, exchange, Some(&claims));
    }
}

/// Returns the user of a token, or the reply that asks for a valid one.
async fn identify_by_token(
    visit: &Visit<'_>,
    name: &ProviderName,
    token: Option<&[u8]>,
) -> Result<Identity, Box<Reply>> {
    let issuer = visit
        .logins()
        .issuer(name.as_str())
        .ok_or_else(|| Reply::from(replies::NO_PROVIDER))?;
    let token = token.ok_or_else(|| replies::challenge("Bearer", "a bearer token is required"))?;

    let reply = match issuer.identify(token).await {
        Ok(identity) => return Ok(identity),
        Err(TokenError::Invalid(reason)) => replies::challenge("Bearer error=\"invalid_token\"", reason),
        Err(TokenError::NoKeys) => replies::PROVIDER_DOWN.into(),
    };
    Err(Box::new(reply))
}

/// Returns the token in `Authorization`, unless there are several such fields: the node might read another one.
fn bearer_token(fields: &Fields) -> Option<&[u8]> {
    let mut all = fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(b"authorization"));
    let (Some(field), None) = (all.next(), all.next()) else {
        return None;
    };
    let (scheme, token) = field.value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}
