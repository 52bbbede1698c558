//! Blacklist of servers: no node is moved to a server on it.

use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;

/// A server on the blacklist.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ManagedServer {
    /// Time when the server leaves the blacklist, in milliseconds since 1970. `None`: it stays there until an operator
    /// removes it.
    #[serde(default)]
    pub blacklisted_until_ms: Option<u64>,
    /// Reason for the blacklisting, as given by the operator.
    #[serde(default)]
    pub reason: String,
    /// Time of the request, in milliseconds since 1970, by the clock of the peer that received it.
    pub at_ms: u64,
    /// Operator who put the server on the blacklist.
    pub by: String,
    /// True if the server was discovered. Then this stays while it is missing, because it may return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discovered: bool,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

impl ManagedServer {
    /// Returns true if the server is still on the blacklist at the time `wall_now_ms`, by the caller's wall clock.
    pub fn is_blacklisted(&self, wall_now_ms: u64) -> bool {
        self.blacklisted_until_ms.is_none_or(|until_ms| wall_now_ms < until_ms)
    }
}
