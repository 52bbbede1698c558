//! Logins at an OpenID provider, and the end of all sessions of a host.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::login::{CodeVerifier, Identity, LoginAttempt, OidcProvider, ProviderAccount};
use evenkeel_core::model::bounds::PROVIDERS_MAX;
use evenkeel_core::model::{Actions, DashboardRoles, Ipv6Prefix, Login, ProviderName, sanitize_line};
use evenkeel_core::rate_limit::LimitKey;
use evenkeel_core::route::path::without_query;
use evenkeel_core::sys;
use serde::{Deserialize, Serialize};

use super::cookies::{COOKIE_BYTES_MAX, LoginSession, SESSION, delete_cookie, is_younger};
use super::replies;
use super::visit::{OWN_PATHS, Visit, form_value};
use crate::http::dashboard::find_role;
use crate::http::reply::Reply;
use crate::http::status_reply::StatusReply;

/// Name of the cookie of a login that has begun. Its state follows, so that several tabs can log in at once.
const PENDING: &str = "state.";
/// Time that a user has at the provider.
const PENDING_LIFETIME: Duration = Duration::from_secs(30 * 60);
/// Total size of these cookies from which on the older ones are deleted, so that requests stay within their limit.
const PENDING_BYTES_MAX: usize = 4_096;

/// The content of the cookie of a login that has begun.
#[derive(Deserialize, Serialize)]
struct PendingLogin {
    provider: ProviderName,
    verifier: CodeVerifier,
    return_path: String,
    session: Duration,
    since_ms: u64,
}

/// Returns the user of a request's session at a provider, if it is younger than `age_max`.
pub(super) fn session_user(visit: &Visit<'_>, provider: &str, age_max: Duration) -> Option<Identity> {
    let binding = |_: &Identity| Some(visit.logins().provider(provider)?.binding());
    visit.session_user(&format!("{SESSION}.{provider}"), age_max, binding)
}

/// Returns the names of the providers for which a request has session cookies, valid or not.
fn session_providers<'a>(visit: &'a Visit<'_>) -> impl Iterator<Item = &'a str> {
    visit
        .own_cookies()
        .filter_map(|(name, _)| name.strip_prefix(SESSION)?.strip_prefix('.'))
}

/// Returns the reply for a request without a session, which sends a browser to the provider.
pub(super) async fn ask_for_login(visit: &Visit<'_>, login: &Login, name: &ProviderName) -> Reply {
    let Some(provider) = visit.logins().provider(name.as_str()) else {
        return replies::NO_PROVIDER.into();
    };

    if visit.is_page_load() {
        begin_login(visit, login, name, &provider)
            .await
            .unwrap_or_else(|| replies::PROVIDER_DOWN.into())
    } else {
        let scheme = if login.jwt.is_some() { "Bearer" } else { "Form" };
        replies::require_login(visit, scheme, "a login is required")
    }
}

/// Returns a redirect to the provider's login page, with a cookie that stores what [`finish_login`] needs. Returns
/// `None` if no code verifier or no login URL is available.
async fn begin_login(visit: &Visit<'_>, login: &Login, name: &ProviderName, provider: &OidcProvider) -> Option<Reply> {
    let verifier = CodeVerifier::generate()?;
    let url = provider.login_url(&redirect_uri(visit), &verifier).await?;

    let cookie_name = format!("{PENDING}{}", verifier.state());
    let pending = PendingLogin {
        provider: name.clone(),
        verifier,
        return_path: visit.return_path().to_owned(),
        session: login.session,
        since_ms: sys::wall_now_ms(),
    };
    let mut cookies = vec![visit.set_cookie(&cookie_name, PENDING_LIFETIME, &pending, &provider.binding())];
    delete_oldest_pending_logins(visit, &mut cookies);
    Some(replies::redirect(&url, &cookies))
}

/// Adds to `cookies` a deletion for each cookie of an unfinished login, except for the newest ones that fit into
/// [`PENDING_BYTES_MAX`].
fn delete_oldest_pending_logins(visit: &Visit<'_>, cookies: &mut Vec<String>) {
    // Browsers send the oldest cookie first.
    let pending_cookies: Vec<_> = visit
        .own_cookies()
        .filter(|(name, _)| name.starts_with(PENDING))
        .collect();
    let mut bytes = 0;
    for (name, value) in pending_cookies.into_iter().rev() {
        bytes += name.len() + value.len();
        if bytes > PENDING_BYTES_MAX {
            cookies.push(delete_cookie(name));
        }
    }
}

/// Handles the request with which a browser returns from the provider. Returns a redirect to the original page with a
/// session cookie, or an error reply.
pub(super) async fn finish_login(visit: &Visit<'_>) -> Reply {
    let target = &visit.request.target;
    let query = target.get(without_query(target).len() + 1..).unwrap_or_default();
    let state = form_value(query, "state");
    let code = form_value(query, "code");
    let issuer = form_value(query, "iss");

    let cookie_name = format!("{PENDING}{}", state.unwrap_or_default());
    let Some((pending, provider)) = find_pending_login(visit, &cookie_name) else {
        return reply_without_pending_login(visit);
    };

    // Failed logins at a provider are rate limited for each client, like wrong passwords.
    let passwords = &visit.logins().passwords;
    let client = LimitKey::client(visit.client, Ipv6Prefix::DEFAULT);
    if let Err(error) = passwords.check_limits(client, LoginAttempt::Token) {
        return StatusReply::for_password(error.into()).into();
    }

    // The provider sends no code if it has refused the login.
    let user = match &code {
        Some(code) => {
            provider
                .finish_login(code, issuer.as_deref(), &redirect_uri(visit), &pending.verifier)
                .await
        }
        None => Err(describe_refusal(query)),
    };

    if let Ok((identity, Some(account))) = &user
        && let Some(refusal) = refuse_taken_name(visit, &pending.provider, identity, account).await
    {
        return refusal;
    }

    match user.and_then(|(user, _)| session_cookie(visit, &pending, user, &provider.binding())) {
        Ok(cookie) => replies::redirect(
            &visit.url_of(&pending.return_path),
            &[cookie, delete_cookie(&cookie_name)],
        ),
        Err(error) => {
            passwords.record_failure(client, LoginAttempt::Token);
            tracing::warn!(oidc = %pending.provider, from = %visit.client, error,
                "A login at an OpenID provider failed");

            // Another tab may have logged in meanwhile.
            if session_user(visit, pending.provider.as_str(), pending.session).is_some() {
                return replies::redirect(&visit.url_of(&pending.return_path), &[delete_cookie(&cookie_name)]);
            }
            let advice = "Try again. If it fails again, the log of the load balancer says why.";
            let status = if code.is_some() { 502 } else { 403 };
            replies::failure(status, "The login has failed", advice)
        }
    }
}

/// Binds the name of a user to the account, and returns a reply if another account has used that name before.
async fn refuse_taken_name(
    visit: &Visit<'_>,
    provider: &ProviderName,
    identity: &Identity,
    account: &ProviderAccount,
) -> Option<Reply> {
    let is_listed = visit.worker.with_view(|view| {
        let logins = view.routes().entries().iter().flat_map(|entry| &entry.route.then.login);
        let mut users = logins.flat_map(|login| &login.users);
        users.any(|user| user.as_str().eq_ignore_ascii_case(&account.name))
    });
    // Whoever passes no login binds nothing. Such an account could use up the room for names by renaming itself.
    let has_name = if passes_a_login(visit, provider, identity) {
        visit.logins().bind_name(account.clone(), is_listed).await
    } else {
        !visit.logins().is_name_taken(account)
    };
    if has_name {
        return None;
    }

    let [user, sub] = [&account.name, &account.subject].map(|text| sanitize_line(text));
    tracing::warn!(oidc = %provider, user, sub, from = %visit.client,
        "Refused a login: the name belongs to another account. If it is the same person, run `evenkeel users release`");
    let advice = "Another account of the provider has used this name before. An admin can release the name.";
    Some(replies::failure(403, "This name belongs to another account", advice))
}

fn passes_a_login(visit: &Visit<'_>, provider: &ProviderName, identity: &Identity) -> bool {
    let passes = |then: &Actions| {
        then.login.as_ref().is_some_and(|login| {
            let has_role = then.dashboard.is_none() || find_role(then, identity).is_some();
            login.oidc.as_ref() == Some(provider) && identity.find_refusal(login).is_none() && has_role
        })
    };
    visit
        .worker
        .with_view(|view| view.routes().entries().iter().any(|entry| passes(&entry.route.then)))
}

/// Returns the login that `begin_login` has stored in a cookie, and its provider. Returns `None` if the cookie is
/// missing, invalid or expired.
fn find_pending_login(visit: &Visit<'_>, cookie_name: &str) -> Option<(PendingLogin, Arc<OidcProvider>)> {
    let provider_of = |pending: &PendingLogin| visit.logins().provider(pending.provider.as_str());
    // The signature of the cookie also covers the settings of the provider (the binding).
    let pending: PendingLogin = visit.signed_cookie(cookie_name, |pending| Some(provider_of(pending)?.binding()))?;
    if !is_younger(pending.since_ms, PENDING_LIFETIME) {
        return None;
    }

    let provider = provider_of(&pending)?;
    Some((pending, provider))
}

/// Returns the reply to an answer of a provider that belongs to no login in progress.
fn reply_without_pending_login(visit: &Visit<'_>) -> Reply {
    // Back and reload repeat the answer of a login that has succeeded.
    let mut providers = session_providers(visit).take(PROVIDERS_MAX);
    if providers.any(|name| session_user(visit, name, Duration::MAX).is_some()) {
        return replies::redirect(&visit.url_of("/"), &[]);
    }

    replies::failure(
        400,
        "This login has expired",
        "It took too long, or began in another browser.",
    )
}

/// Describes the answer of a provider that has declined a login (RFC 6749 section 4.1.2.1).
fn describe_refusal(query: &[u8]) -> String {
    let [error, description] =
        ["error", "error_description"].map(|name| sanitize_line(&form_value(query, name).unwrap_or_default()));
    let advice = "; give the client these scopes at the provider, or set `scopes` in [[oidc]] to those that it has";
    let reason = if description.is_empty() {
        error.clone()
    } else {
        format!("{error} ({description})")
    };
    format!(
        "the provider has declined: {reason}{}",
        if error == "invalid_scope" { advice } else { "" }
    )
}

/// Returns the value of `Set-Cookie` for a session. If the groups do not fit, it has only those that routes name.
fn session_cookie(visit: &Visit<'_>, pending: &PendingLogin, user: Identity, binding: &str) -> Result<String, String> {
    let name = format!("{SESSION}.{}", pending.provider);
    let mut session = LoginSession {
        user,
        since_ms: sys::wall_now_ms(),
    };

    let cookie = visit.set_cookie(&name, pending.session, &session, binding);
    if cookie.len() <= COOKIE_BYTES_MAX {
        return Ok(cookie);
    }

    keep_groups_of_routes(visit, &mut session.user);
    let cookie = visit.set_cookie(&name, pending.session, &session, binding);
    if cookie.len() <= COOKIE_BYTES_MAX {
        return Ok(cookie);
    }
    Err("the groups of the user do not fit into a cookie; let routes name fewer".to_owned())
}

/// Removes the groups of a user that no login and no role of the dashboard names.
fn keep_groups_of_routes(visit: &Visit<'_>, user: &mut Identity) {
    visit.worker.with_view(|view| {
        let actions = || view.routes().entries().iter().map(|entry| &entry.route.then);
        let login_groups = actions().flat_map(|then| &then.login).flat_map(|login| &login.groups);
        let role_groups = actions()
            .flat_map(|then| &then.dashboard)
            .flat_map(DashboardRoles::names);
        let named: Vec<_> = login_groups.chain(role_groups).cloned().collect();
        user.keep_named_groups(&named);
    });
}

/// Deletes the cookies of logins. Also sends the browser to its provider, which would otherwise log it in again.
pub(super) async fn log_out(visit: &Visit<'_>) -> Reply {
    let cookies: Vec<String> = visit.own_cookies().map(|(name, _)| delete_cookie(name)).collect();
    let provider = session_providers(visit).find_map(|name| visit.logins().provider(name));
    if let Some(provider) = provider
        && let Some(url) = provider.logout_url().await
    {
        return replies::redirect(&url, &cookies);
    }
    replies::page(
        200,
        "You are logged out",
        "<p><a href=\"/\">Log in again</a></p>",
        &cookies,
    )
}

fn redirect_uri(visit: &Visit<'_>) -> String {
    visit.url_of(&format!("{OWN_PATHS}callback"))
}
