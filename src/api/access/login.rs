//! Login of users to the dashboard: the check of the password, the session cookie, and the CSRF token, without which a
//! page cannot change anything.

use aws_lc_rs::hmac;
use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evenkeel_core::model::PeerId;
use evenkeel_core::sys;
use zeroize::Zeroizing;

use super::gate::check_expiry;
use super::session::{SESSION_LIFETIME, SessionUse};
use super::{ApiClient, Authenticator, Caller, TokenHash, new_token};
use crate::api::operation::error::{ApiError, ServerErrorCode};

/// Prefix of the name of the session cookie. The rest is the id of the peer, because browsers share cookies between the
/// ports of a machine, where several peers may run.
const COOKIE_PREFIX: &str = "evenkeel-session-";
/// Path of the pages that get the cookie. Other programs with the same host name do not get it with most requests.
const COOKIE_PATH: &str = "/ui";

impl Authenticator {
    /// Checks the name and the password of a user, with the same limits as for Basic authentication, and begins a
    /// session. Returns the id of the session, for the cookie.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: Zeroizing<String>,
        client: ApiClient,
    ) -> Result<Zeroizing<String>, ApiError> {
        let settings = self.0.settings.load_full();
        if !is_safe_for_passwords(client, settings.tls().is_some()) {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "no_tls",
                "Passwords from other machines are only accepted over TLS",
                "Configure [api.tls], or connect from the machine of the peer.",
            ));
        }

        let user = self
            .authenticate_password(settings.access(), name, password, client)
            .await?;
        check_expiry(user)?;

        let Ok((id, hash)) = new_token() else {
            return Err(ApiError::unavailable(
                ServerErrorCode::Internal,
                "The system has no random numbers",
                "Try again in a second.",
            ));
        };
        let mut sessions = sys::lock(&self.0.sessions);
        sessions.begin(hash, user.clone(), sys::now());
        tracing::info!(user = user.name.as_str(), from = %client, "User logged in to the dashboard");
        Ok(id)
    }

    /// Returns the user of a session; `None` if the session has ended.
    pub(crate) fn find_session_user(&self, id: &str, usage: SessionUse) -> Option<Caller> {
        let settings = self.0.settings.load_full();
        let mut sessions = sys::lock(&self.0.sessions);
        let user = sessions.find_user(
            &TokenHash::of(id),
            settings.access(),
            usage,
            sys::now(),
            sys::wall_now(),
        )?;
        Some(self.create_caller(&settings, Some(&user)))
    }

    /// Ends the session with this id.
    pub(crate) fn log_out(&self, id: &str) {
        sys::lock(&self.0.sessions).end(&TokenHash::of(id));
    }

    /// Returns the CSRF token of a visitor, which the pages for this visitor contain. Requests that change something
    /// send it back, which pages of other sites cannot do. `visitor` is the id of the session, or else the name of the
    /// user.
    pub(crate) fn csrf_token(&self, visitor: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0.secret);
        URL_SAFE_NO_PAD.encode(hmac::sign(&key, visitor.as_bytes()))
    }

    /// Returns the `Set-Cookie` header with the id of a session, or one that deletes the cookie.
    pub(crate) fn session_cookie(&self, peer: &PeerId, session: Option<&str>) -> String {
        let secure = if self.has_tls() { "; Secure" } else { "" };
        let (id, seconds) = session.map_or(("", 0), |id| (id, SESSION_LIFETIME.as_secs()));
        format!("{COOKIE_PREFIX}{peer}={id}; Path={COOKIE_PATH}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}")
    }
}

/// Returns true if nobody can read a password on its way from this client.
fn is_safe_for_passwords(client: ApiClient, has_tls: bool) -> bool {
    match client {
        ApiClient::Unix | ApiClient::Owner => true,
        ApiClient::Ip(ip) | ApiClient::OwnAccount(ip) => has_tls || ip.to_canonical().is_loopback(),
    }
}

/// Returns the id of the session in the cookies of a request to this peer.
pub(crate) fn session_id<'h>(fields: &'h HeaderMap, peer: &PeerId) -> Option<&'h str> {
    let cookies = fields
        .get_all(header::COOKIE)
        .iter()
        .filter_map(|field| field.to_str().ok());
    let mut values = cookies.flat_map(|field| field.split(';')).filter_map(|cookie| {
        let (name, value) = cookie.split_once('=')?;
        (name.trim().strip_prefix(COOKIE_PREFIX)? == peer.as_str()).then_some(value.trim())
    });
    values.find(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;
    use crate::api::access::UserList;
    use crate::api::tests::gate;

    #[test]
    fn passwords_from_other_machines_need_tls() {
        let client = |ip: &str| ApiClient::Ip(ip.parse().unwrap());
        for (client, without_tls) in [
            (ApiClient::Unix, true),
            (client("127.0.0.1"), true),
            (client("::ffff:127.0.0.1"), true),
            (client("::1"), true),
            (client("10.0.0.7"), false),
            (client("2001:db8::1"), false),
        ] {
            assert_eq!(is_safe_for_passwords(client, false), without_tls, "{client}");
            assert!(is_safe_for_passwords(client, true));
        }
    }

    #[test]
    fn only_the_cookie_of_this_peer_is_read() {
        let peer = "ams-1".parse().unwrap();
        for (cookies, expected) in [
            (&["evenkeel-session-ams-1=abc"][..], Some("abc")),
            (
                &["a=b; evenkeel-session-ams-2=x; evenkeel-session-ams-1=abc; c=d"],
                Some("abc"),
            ),
            (&["a=b", "evenkeel-session-ams-1=abc"], Some("abc")),
            (&["evenkeel-session-ams-1="], None),
            (
                &["evenkeel-session-ams-12=abc; session=abc; evenkeel-session-ams-1"],
                None,
            ),
            (&[], None),
        ] {
            let mut fields = HeaderMap::new();
            for cookie in cookies {
                fields.append(header::COOKIE, HeaderValue::from_static(cookie));
            }
            assert_eq!(session_id(&fields, &peer), expected, "{cookies:?}");
        }
    }

    #[test]
    fn a_page_token_is_valid_only_for_its_visitor_and_its_peer() {
        let (gate, other) = (gate(UserList::default()), gate(UserList::default()));
        let token = gate.csrf_token("session");
        assert_eq!((gate.csrf_token("session"), token.len()), (token.clone(), 43));
        assert_ne!(gate.csrf_token("other"), token);
        assert_ne!(other.csrf_token("session"), token);
    }
}
