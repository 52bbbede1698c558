//! The cookies of logins, and the signed values in them and in forms.
//!
//! A value is JSON and its signature, both in base64url. The signature also covers the host, the purpose, and a binding
//! that is not in the value: the hash of the user's password, or the client at the provider. So a session ends when
//! that changes.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evenkeel_core::login::Identity;
use evenkeel_core::route::host_of;
use evenkeel_core::sys;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::visit::Visit;
use crate::http::fields::Fields;

/// Beginning of the names of all cookies of logins. With `__Host-`, browsers let no other host set or read them.
const PREFIX: &str = "__Host-evenkeel-";
/// Rest of the name of the session cookie. With a provider, a dot and its name follow.
pub(super) const SESSION: &str = "login";
/// Maximum size of a cookie with its attributes that all browsers keep (RFC 6265 section 6.1).
pub(super) const COOKIE_BYTES_MAX: usize = 4_096;

/// The content of a session cookie.
#[derive(Deserialize, Serialize)]
pub(super) struct LoginSession {
    pub(super) user: Identity,
    /// Time of the login, in milliseconds since 1970.
    pub(super) since_ms: u64,
}

impl Visit<'_> {
    /// Returns a value with its signature.
    pub(super) fn sign(&self, purpose: &str, value: &impl Serialize, binding: &str) -> String {
        let payload = URL_SAFE_NO_PAD.encode(serde_json::to_vec(value).unwrap_or_default());
        let keys = self.worker.shared.cookie_keys.load();
        let tag = keys.sign(&self.signature_input(purpose, &payload, binding));
        format!("{payload}.{}", URL_SAFE_NO_PAD.encode(tag))
    }

    /// Returns a signed value, if its signature is right. `binding` gets the value before it is verified.
    pub(super) fn verify<T: DeserializeOwned>(
        &self,
        purpose: &str,
        signed: &str,
        binding: impl Fn(&T) -> Option<String>,
    ) -> Option<T> {
        let (payload, tag) = signed.split_once('.')?;
        let value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
        let input = self.signature_input(purpose, payload, &binding(&value)?);
        let tag = URL_SAFE_NO_PAD.decode(tag).ok()?;

        let keys = self.worker.shared.cookie_keys.load();
        keys.verify(&input, &tag).then_some(value)
    }

    /// Returns the signed message. Its first byte differs from that of the cookies of sticky sessions.
    fn signature_input(&self, purpose: &str, payload: &str, binding: &str) -> Vec<u8> {
        let host = String::from_utf8_lossy(host_of(&self.request.authority)).to_ascii_lowercase();
        json!([purpose, host, binding, payload]).to_string().into_bytes()
    }

    /// Returns the cookies of logins in the request: each name without its prefix, and the value.
    pub(super) fn own_cookies(&self) -> impl Iterator<Item = (&str, &str)> {
        let cookies = self
            .request
            .fields
            .cookies()
            .filter_map(|cookie| std::str::from_utf8(cookie).ok());
        cookies.filter_map(|cookie| cookie.strip_prefix(PREFIX)?.split_once('='))
    }

    /// Returns the value in the cookie with this name, if its signature is right.
    pub(super) fn signed_cookie<T: DeserializeOwned>(
        &self,
        name: &str,
        binding: impl Fn(&T) -> Option<String>,
    ) -> Option<T> {
        let (_, signed) = self.own_cookies().find(|(cookie_name, _)| *cookie_name == name)?;
        self.verify(name, signed, binding)
    }

    /// Returns the user of the session in the cookie with this name, if it is younger than `age_max`.
    pub(super) fn session_user(
        &self,
        name: &str,
        age_max: Duration,
        binding: impl Fn(&Identity) -> Option<String>,
    ) -> Option<Identity> {
        let session = self.signed_cookie(name, |session: &LoginSession| binding(&session.user))?;
        is_younger(session.since_ms, age_max).then_some(session.user)
    }

    /// Returns the value of `Set-Cookie` for a signed value.
    pub(super) fn set_cookie(&self, name: &str, lifetime: Duration, value: &impl Serialize, binding: &str) -> String {
        format_cookie(name, &self.sign(name, value, binding), lifetime)
    }
}

/// Returns true if less than `age_max` has passed since a time in milliseconds since 1970.
pub(super) fn is_younger(since_ms: u64, age_max: Duration) -> bool {
    Duration::from_millis(sys::wall_now_ms().saturating_sub(since_ms)) < age_max
}

/// Returns the value of `Set-Cookie` that deletes a cookie.
pub(super) fn delete_cookie(name: &str) -> String {
    format_cookie(name, "", Duration::ZERO)
}

fn format_cookie(name: &str, value: &str, lifetime: Duration) -> String {
    format!(
        "{PREFIX}{name}={value}; Path=/; Max-Age={}; Secure; HttpOnly; SameSite=Lax",
        lifetime.as_secs()
    )
}

/// Removes the cookies of logins from a request, and keeps the others.
pub(in crate::http) fn remove_own_cookies(fields: &mut Fields) {
    fields.remove_cookies(|cookie| cookie.starts_with(PREFIX.as_bytes()));
}
