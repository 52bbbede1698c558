//! Values and functions that the formats of all services share.

use std::time::Duration;

use evenkeel_core::model::AlertSubject;

/// The time after which the service resolves an alert that is not sent again.
pub(super) const ENDS_AFTER: Duration = Duration::from_secs(300);

/// Data for message bodies that is not part of the notice.
#[derive(Clone, Copy, Debug)]
pub(in crate::alert) struct MessageContext<'a> {
    /// Name of the cluster that sends the message.
    pub cluster: &'a str,
    /// The time in milliseconds since 1970.
    pub now_ms: u64,
}

/// Returns the key by which a service matches messages about the same alert, from its begin to its end. It does not
/// depend on the leader.
pub(super) fn alert_key(subject: &AlertSubject, cluster: &str) -> String {
    format!("{cluster}/{subject}")
}

/// Shortens a text that is longer than a service accepts, and ends it with "…".
pub(super) fn truncate(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        None => text.to_owned(),
        Some(_) => text.chars().take(chars_max - 1).chain(['…']).collect(),
    }
}
