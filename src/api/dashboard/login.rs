//! The login page, and the end of a session.

use axum::Extension;
use axum::extract::{Form, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use zeroize::Zeroizing;

use super::Dashboard;
use super::layout::{PageError, document, html_response};
use super::query::{PageQuery, link};
use super::visitor::{ConfirmedForm, LoginKind, Visitor};
use crate::api::access::{ApiClient, SessionUse, session_id};

const LOGIN: &str = "/ui/login";
const OVERVIEW: &str = "/ui/";

/// Sends a visitor to the login page, and from there back to the requested page.
pub(crate) fn redirect_to_login(request: &Request) -> Response {
    let page = request.uri().path_and_query().map_or(OVERVIEW, |page| page.as_str());
    let page = if request.method() == Method::GET {
        page
    } else {
        OVERVIEW
    };
    let login = link(LOGIN, &[("next", page)]);

    // Browsers omit the session cookie when they follow a link from another site, also after a redirect. Such a visitor
    // may be logged in, and gets a page that opens the login page by itself: that request does have the cookie.
    let is_from_other_site = request
        .headers()
        .get("sec-fetch-site")
        .is_some_and(|site| site == "cross-site");
    if !is_from_other_site {
        return Redirect::to(&login).into_response();
    }

    let body = html! { main #main { p { a href=(login) { "Continue" } } } };
    let mut response = html_response(StatusCode::OK, document("Evenkeel", None, &body));
    if let Ok(refresh) = HeaderValue::from_str(&format!("0;url={login}")) {
        response.headers_mut().insert(header::REFRESH, refresh);
    }
    response
}

/// Returns the page to which a login leads: only pages of this dashboard.
fn safe_redirect_target(requested: Option<&str>) -> &str {
    let is_own = |page: &&str| page.starts_with(OVERVIEW) && !page.starts_with(LOGIN) && page.parse::<Uri>().is_ok();
    requested.filter(is_own).unwrap_or(OVERVIEW)
}

/// `GET /ui/login?next=`: the login form.
pub(crate) async fn show(State(dashboard): State<Dashboard>, uri: Uri, fields: HeaderMap) -> Response {
    let query = PageQuery::from_uri(&uri);
    let next = safe_redirect_target(query.get("next"));
    let session = session_id(&fields, &dashboard.handles.id);
    let has_session = session.is_some_and(|id| dashboard.gate.find_session_user(id, SessionUse::Active).is_some());
    if dashboard.gate.needs_no_login() || has_session {
        return Redirect::to(next).into_response();
    }
    login_page(&dashboard, next, "", None)
}

fn login_page(dashboard: &Dashboard, next: &str, user: &str, error: Option<&PageError>) -> Response {
    let peer = dashboard.handles.id.as_str();
    let body = html! {
        main #main .login tabindex="-1" {
            h1 { "Log in to Evenkeel" }
            p { "Peer " b { (peer) } }
            @if let Some(error) = error { p.error role="alert" { strong { (error.message) } " " (error.hint) } }
            form method="post" action=(LOGIN) {
                input type="hidden" name="next" value=(next);
                label for="user" { "User name" }
                input #user name="user" value=(user) autocomplete="username" autocapitalize="none" required
                    autofocus[user.is_empty()];
                label for="password" { "Password" }
                input #password name="password" type="password" autocomplete="current-password" required
                    autofocus[!user.is_empty()];
                button { "Log in" }
            }
            p.quiet {
                "The users are in " code { "[[api.user]]" } " in the settings of the peer. "
                code { "evenkeel passwd" } " creates one."
            }
        }
    };
    html_response(
        error.map_or(StatusCode::OK, |error| error.status),
        document("Log in", None, &body),
    )
}

/// `POST /ui/login`: checks the password, and begins a session.
pub(crate) async fn log_in(
    State(dashboard): State<Dashboard>,
    client: Option<Extension<ApiClient>>,
    head: HeaderMap,
    Form(fields): Form<Vec<(String, String)>>,
) -> Response {
    let mut user = String::new();
    let mut password = Zeroizing::new(String::new());
    let mut next = String::new();
    for (name, value) in fields {
        match name.as_str() {
            "user" => user = value,
            "password" => password = Zeroizing::new(value),
            "next" => next = value,
            _ => {}
        }
    }

    let next = safe_redirect_target(Some(&next));
    if dashboard.gate.needs_no_login() {
        return Redirect::to(next).into_response();
    }

    let client = client.map_or(ApiClient::LOCAL, |Extension(client)| client);
    match dashboard.gate.log_in(user.trim(), password, client).await {
        Ok(id) => {
            // The new cookie replaces the one of an earlier session, which nobody could end afterwards.
            if let Some(earlier) = session_id(&head, &dashboard.handles.id) {
                dashboard.gate.log_out(earlier);
            }
            with_session_cookie(Redirect::to(next).into_response(), &dashboard, Some(&id))
        }
        Err(error) => login_page(&dashboard, next, user.trim(), Some(&adapt_login_error(error.into()))),
    }
}

/// Adapts an error to the form: its hints are for users of commands.
fn adapt_login_error(error: PageError) -> PageError {
    match error.status {
        StatusCode::UNAUTHORIZED => PageError {
            hint: "Try again.".to_owned(),
            ..error
        },
        _ => error,
    }
}

/// `POST /ui/logout`: ends the session.
pub(crate) async fn log_out(
    State(dashboard): State<Dashboard>,
    Extension(visitor): Extension<Visitor>,
    fields: HeaderMap,
    _form: ConfirmedForm,
) -> Response {
    if visitor.login == LoginKind::Session
        && let Some(id) = session_id(&fields, &dashboard.handles.id)
    {
        dashboard.gate.log_out(id);
    }
    with_session_cookie(Redirect::to(LOGIN).into_response(), &dashboard, None)
}

/// Adds the header that sets the session cookie, or deletes it.
fn with_session_cookie(mut response: Response, dashboard: &Dashboard, session: Option<&str>) -> Response {
    let cookie = Zeroizing::new(dashboard.gate.session_cookie(&dashboard.handles.id, session));
    if let Ok(mut cookie) = HeaderValue::from_str(&cookie) {
        cookie.set_sensitive(true);
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_leads_only_to_pages_of_the_dashboard() {
        for (requested, next) in [
            ("/ui/nodes/web-1?range=day", "/ui/nodes/web-1?range=day"),
            ("https://evil.example/ui/", OVERVIEW),
            ("//evil.example/ui/", OVERVIEW),
            ("/ui/login?next=/ui/", OVERVIEW),
            ("/api/v1/nodes", OVERVIEW),
            ("/ui/\r\nSet-Cookie: a=b", OVERVIEW),
            ("", OVERVIEW),
        ] {
            assert_eq!(safe_redirect_target(Some(requested)), next, "{requested:?}");
        }
    }
}
