//! The failures after which a pool sends a request to another node.

use std::fmt;

use crate::settings::{Text, ValueError, quote};

/// A failure of a request that a node has received.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RetryCause {
    /// The node has responded with this status.
    Status(u16),
    /// The node has not responded within `response_timeout`.
    Timeout,
    /// The connection was lost, or the response was malformed.
    Broken,
}

impl RetryCause {
    /// Setting type for one of these failures.
    pub(super) const SETTING: Text<Self> = Text::new(
        "a status from 400 to 599, \"timeout\" or \"broken\"",
        |text| match (text, text.parse()) {
            ("timeout", _) => Ok(Self::Timeout),
            ("broken", _) => Ok(Self::Broken),
            (_, Ok(status @ 400..=599)) => Ok(Self::Status(status)),
            _ => Err(ValueError::new("it is no failure that can be repeated")
                .with_hint("write a status such as 503, \"timeout\" or \"broken\"")),
        },
        |cause| match cause {
            Self::Status(status) => status.to_string(),
            Self::Timeout | Self::Broken => quote(cause),
        },
    )
    .or_number();
}

/// Writes the failure as in settings.
impl fmt::Display for RetryCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => status.fmt(f),
            Self::Timeout => f.write_str("timeout"),
            Self::Broken => f.write_str("broken"),
        }
    }
}
