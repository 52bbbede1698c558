//! Responses of notification receivers.

use evenkeel_core::model::sanitize_line;
use serde::{Deserialize, Serialize};

/// The response of a receiver to a message, without secrets.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ReceiverReply {
    /// True if the receiver accepted the message.
    pub is_taken: bool,
    /// The HTTP status; `None` if there was no HTTP response.
    #[serde(default)]
    pub status: Option<u16>,
    /// The response in words, or the reason why there is none.
    pub text: String,
}

impl ReceiverReply {
    /// Creates the result of an attempt without a response.
    pub(super) fn failed(why: impl AsRef<str>) -> Self {
        Self {
            is_taken: false,
            status: None,
            text: sanitize_line(why.as_ref()),
        }
    }

    /// Returns an error with the reason if the receiver did not accept the message.
    pub(super) fn into_result(self) -> Result<(), String> {
        if self.is_taken { Ok(()) } else { Err(self.text) }
    }
}
