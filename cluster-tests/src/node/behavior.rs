//! The configurable behavior of a test node.

use serde::{Deserialize, Serialize};

/// The behavior of a node for a request. The steps are: read the request body, wait, send informational responses, send
/// the response.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Behavior {
    /// When to read the request body.
    pub body_read: BodyRead,
    /// Delay before the response, in ms.
    pub delay_ms: u64,
    /// Status codes of informational responses to send first.
    pub interim: Vec<u16>,
    /// The response.
    #[serde(rename = "answer")]
    pub response: NodeResponse,
}

/// When a node reads the request body.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BodyRead {
    /// Before the response; `Expect: 100-continue` gets a 100 first.
    #[default]
    First,
    /// After the response.
    Last,
    /// Never. The node responds and closes the connection, unless it hangs.
    Never,
}

/// A response.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeResponse {
    /// A valid response with a body of the shared pattern.
    Pattern {
        /// The status code.
        status: u16,
        /// Additional header fields.
        fields: Vec<(String, String)>,
        /// Length of the body in bytes.
        bytes: u64,
        /// Whether to use chunked encoding instead of Content-Length.
        chunked: bool,
        /// Pause after each piece of 16 KiB, in ms; 0 sends at full speed.
        pause_ms: u64,
    },
    /// 200 with the name of the node and a newline.
    #[default]
    Name,
    /// 200 with the request body, sent back in chunks as it arrives.
    Echo,
    /// 200 with the length and digest of the request body, as `<bytes> <digest>`.
    Digest,
    /// 101, then an echo of all bytes.
    Upgrade,
    /// These bytes, valid or not; each character stands for one byte.
    #[serde(rename = "raw_client")]
    Raw {
        /// The bytes.
        bytes: String,
        /// What to do with the connection afterward.
        then: Then,
    },
}

/// What a node does with a connection after a response.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Then {
    /// Read the next request.
    #[default]
    Keep,
    /// Close the connection.
    Close,
    /// Reset the connection.
    Reset,
    /// Keep the connection open and never respond again.
    Hang,
}

impl From<NodeResponse> for Behavior {
    fn from(response: NodeResponse) -> Self {
        Self {
            response,
            ..Self::default()
        }
    }
}

impl Behavior {
    /// Sends these bytes; each character stands for one byte.
    pub fn raw(bytes: impl Into<String>, then: Then) -> Self {
        NodeResponse::Raw {
            bytes: bytes.into(),
            then,
        }
        .into()
    }

    /// Sends this status and an empty body.
    pub fn status(status: u16) -> Self {
        pattern(status, 0, false).into()
    }

    /// Never responds.
    pub fn freeze() -> Self {
        Self::raw("", Then::Hang)
    }

    /// Waits, then responds with the name of the node.
    pub fn delayed(delay_ms: u64) -> Self {
        Self {
            delay_ms,
            ..Self::default()
        }
    }

    /// Returns the behavior that a request target selects if no behavior was set: `/bytes/N`, `/chunked/N`, `/slow/N`
    /// (16 KiB every 5 ms), `/status/N`, `/delay/MS`, `/echo`, `/digest`, `/early` (responds before it reads the body),
    /// `/upgrade`, `/freeze`, `/close`, `/reset`. Any other target gets the name of the node.
    pub fn of_target(target: &str) -> Self {
        let path = target.split('?').next().unwrap_or_default();
        let mut words = path.trim_start_matches('/').split('/');
        let action = words.next().unwrap_or_default();
        let number: u64 = words.next().and_then(|number| number.parse().ok()).unwrap_or(0);
        match action {
            "bytes" => pattern(200, number, false).into(),
            "chunked" => pattern(200, number, true).into(),
            "slow" => NodeResponse::Pattern {
                status: 200,
                fields: Vec::new(),
                bytes: number,
                chunked: false,
                pause_ms: 5,
            }
            .into(),
            "status" => Self::status(u16::try_from(number).unwrap_or(500)),
            "delay" => Self::delayed(number),
            "echo" => NodeResponse::Echo.into(),
            "digest" => NodeResponse::Digest.into(),
            "early" => Self {
                body_read: BodyRead::Last,
                ..Self::default()
            },
            "upgrade" => NodeResponse::Upgrade.into(),
            "freeze" => Self::freeze(),
            "close" => Self::raw("", Then::Close),
            "reset" => Self::raw("", Then::Reset),
            _ => Self::default(),
        }
    }
}

fn pattern(status: u16, bytes: u64, chunked: bool) -> NodeResponse {
    NodeResponse::Pattern {
        status,
        fields: Vec::new(),
        bytes,
        chunked,
        pause_ms: 0,
    }
}
