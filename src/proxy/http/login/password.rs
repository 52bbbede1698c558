//! Logins with a password: by a form for browsers, and by Basic authentication for programs.

use std::time::Duration;

use evenkeel_core::login::{Identity, PasswordError, UserKind, parse_basic};
use evenkeel_core::model::Login;
use evenkeel_core::route::host_of;
use evenkeel_core::sys;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::cookies::{LoginSession, SESSION, is_younger};
use super::replies::{self, KEEP_FRAGMENT};
use super::visit::{OWN_PATHS, Visit, form_value};
use crate::http::body::Decoder;
use crate::http::body_reader::read_body;
use crate::http::client_connection::ClientConnection;
use crate::http::message::Length;
use crate::http::reply::Reply;
use crate::http::status_reply::StatusReply;

pub(super) const FORM_BYTES_MAX: u64 = 16 * 1024;
/// Time for which a form can be sent.
const FORM_LIFETIME: Duration = Duration::from_secs(12 * 3_600);
const BASIC: &str = "Basic realm=\"login\", charset=\"UTF-8\"";

/// The hidden value of a form. It is signed, so passwords are checked only for clients that got the form.
#[derive(Deserialize, Serialize)]
struct FormState {
    return_path: String,
    session: Duration,
    since_ms: u64,
}

/// Returns the user of a request's session, if it is younger than `age_max`.
fn session_user(visit: &Visit<'_>, age_max: Duration) -> Option<Identity> {
    let binding = |user: &Identity| Some(visit.logins().password_hash(UserKind::Site, &user.name)?.to_string());
    visit.session_user(SESSION, age_max, binding)
}

/// Returns the user of a request's session or password, or the reply that asks for a password.
pub(super) async fn identify(visit: &Visit<'_>, login: &Login) -> Result<Identity, Box<Reply>> {
    if let Some(user) = session_user(visit, login.session) {
        return Ok(user);
    }

    let Some((name, password)) = visit.field("authorization").and_then(parse_basic) else {
        return Err(Box::new(ask_for_password(visit, login, "a login is required")));
    };

    let logins = visit.logins();
    let checked = logins
        .check_password(UserKind::Site, &name, password, visit.client)
        .await;
    match checked {
        Ok(_) => Ok(Identity {
            name,
            ..Identity::default()
        }),
        Err(PasswordError::Wrong) => Err(Box::new(ask_for_password(visit, login, "wrong user name or password"))),
        Err(error) => Err(Box::new(Reply::from(StatusReply::for_password(error)))),
    }
}

/// Returns the form for a browser that loads a page, and a challenge for other requests.
fn ask_for_password(visit: &Visit<'_>, login: &Login, reason: &'static str) -> Reply {
    if visit.is_page_load() {
        let state = FormState {
            return_path: visit.return_path().to_owned(),
            session: login.session,
            since_ms: sys::wall_now_ms(),
        };
        return show_form(visit, 401, reason, &visit.sign("form", &state, ""), "");
    }

    // For a request of a page, the browser would show a dialog of its own.
    let is_browser = visit.field("sec-fetch-site").is_some();
    let scheme = if is_browser { "Form" } else { BASIC };
    replies::require_login(visit, scheme, reason)
}

/// Reads the body of a request, if it has a known length of at most `bytes_max`.
pub(in crate::http) async fn read_form(
    connection: &mut ClientConnection<'_>,
    bytes_max: u64,
) -> Option<Zeroizing<Vec<u8>>> {
    let ClientConnection {
        context,
        client,
        exchange,
        ..
    } = connection;
    let request = &mut exchange.request;
    let length = match request.length {
        Length::Counted(length) if length <= bytes_max => length,
        _ => return None,
    };

    let mut form = Zeroizing::new(Vec::with_capacity(usize::try_from(length).ok()?));
    let keep = |data: &[u8]| {
        form.extend_from_slice(data);
        true
    };
    let mut decoder = Decoder::for_request(request, Some(bytes_max));
    let reading = read_body(client, &context.worker.buffers, &mut decoder, keep);
    let is_read = timeout(context.settings.head_timeout, reading).await == Ok(Ok(true));

    request.length = Length::None;
    request.persistent &= is_read;
    is_read.then_some(form)
}

/// Checks the password in a form, and begins a session.
pub(super) async fn submit_form(visit: &Visit<'_>, form: &[u8]) -> Reply {
    let signed_state = form_value(form, "state").unwrap_or_default();
    let name = form_value(form, "user").unwrap_or_default();
    let password = form_value(form, "password").unwrap_or_default();

    // The signature of a form is not bound to a password hash, because the user was not known yet.
    let no_binding = |_: &FormState| Some(String::new());
    let Some(state) = visit.verify("form", &signed_state, no_binding) else {
        return reply_to_invalid_form(visit);
    };
    if !is_from_same_site(visit) {
        return reply_to_invalid_form(visit);
    }
    if !is_younger(state.since_ms, FORM_LIFETIME) {
        return replies::redirect(&visit.url_of(&state.return_path), &[]);
    }

    let name = name.trim().to_owned();
    let checked = visit
        .logins()
        .check_password(UserKind::Site, &name, password.into(), visit.client)
        .await;
    match checked {
        Ok(hash) => {
            let session = LoginSession {
                user: Identity {
                    name,
                    ..Identity::default()
                },
                since_ms: sys::wall_now_ms(),
            };
            // The signature covers the password hash, so changing the password ends the session.
            let cookie = visit.set_cookie(SESSION, state.session, &session, &hash.to_string());
            replies::redirect(&visit.url_of(&state.return_path), &[cookie])
        }
        Err(error) => show_form_again(visit, error, &signed_state),
    }
}

/// Returns the reply to a form that is missing, forged or from another site.
fn reply_to_invalid_form(visit: &Visit<'_>) -> Reply {
    // A user who is logged in can get here without a form, with the back or reload button of the browser.
    if session_user(visit, Duration::MAX).is_some() {
        return replies::redirect(&visit.url_of("/"), &[]);
    }
    replies::failure(400, "This form is not valid", "Open the page again to get a new one.")
}

/// Shows the form with the reason why the login has failed.
fn show_form_again(visit: &Visit<'_>, error: PasswordError, signed_state: &str) -> Reply {
    let alert = match error {
        PasswordError::Wrong => "Wrong user name or password.",
        PasswordError::Blocked(_) => "Too many failed logins. Try again in a minute.",
        PasswordError::Busy => "Too many logins at the same time. Try again.",
    };
    let StatusReply { status, reason, .. } = StatusReply::for_password(error);
    show_form(
        visit,
        status,
        reason,
        signed_state,
        &format!("<p role=\"alert\">{alert}</p>"),
    )
}

/// Returns false if a page of another site has sent the form, to log the browser in as somebody else.
fn is_from_same_site(visit: &Visit<'_>) -> bool {
    if let Some(site) = visit.field("sec-fetch-site") {
        return site == b"same-origin";
    }
    visit
        .field("origin")
        .is_none_or(|origin| origin == visit.url_of("").as_bytes())
}

/// Returns the page with the form. `state` has a valid signature, so it has no character that needs escaping.
fn show_form(visit: &Visit<'_>, status: u16, reason: &'static str, state: &str, alert: &str) -> Reply {
    let html = format!(
        "{alert}<form method=\"post\" action=\"{OWN_PATHS}login\">\
         <input type=\"hidden\" name=\"state\" value=\"{state}\">\
         <label>User name<input name=\"user\" autocomplete=\"username\" autocapitalize=\"none\" required autofocus>\
         </label><label>Password<input name=\"password\" type=\"password\" autocomplete=\"current-password\" required>\
         </label><button>Log in</button></form>{KEEP_FRAGMENT}"
    );

    let heading = match host_of(&visit.request.authority) {
        [] => "Log in".to_owned(),
        host => format!("Log in to {}", replies::escape_text(&String::from_utf8_lossy(host))),
    };
    replies::page_with_reason(status, reason, &heading, &html, &[])
}
