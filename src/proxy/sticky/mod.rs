//! Sticky sessions: the signed cookie that names the node, and other parts of a request that identify the session.
//!
//! The result is an `Affinity`, with which `view/sessions/` finds the node of the session. For MQTT, the session is
//! identified by the client id (`proxy/mqtt.rs`). `peer/session_cookie_keys.rs` provides the keys for cookies.

mod cookie;
mod keys;
#[cfg(test)]
mod released;
mod request;

pub use keys::{CookieKeys, CookieKeysCell};
pub(crate) use request::{SessionCookie, new_session_cookie, session_affinity, strategy_hash};
