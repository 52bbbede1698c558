//! The speed, workers and queue of a node, as its responses have shown them.

use evenkeel_core::report::round_hundredths;
use evenkeel_core::view::NodeView;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The speed and the workers of a node, as this peer has learned them from HTTP responses.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "NodePace")]
pub(crate) struct PaceResponse {
    /// Its response time without a queue, as a multiple of what is usual in its pool for the same kinds of requests.
    pub(crate) slowness: f64,
    /// Number of requests that it works on at a time; `null` if it has shown no limit.
    pub(crate) learned_limit: Option<u32>,
    /// Number of requests that it has beyond that limit.
    pub(crate) queued: u32,
}

impl PaceResponse {
    /// Returns `None` if the node has not been measured.
    pub(crate) fn from_view(node: &NodeView) -> Option<Self> {
        let pace = &node.live.pace;
        Some(Self {
            slowness: round_hundredths(pace.relative_time()?.into()),
            learned_limit: pace.limit(),
            queued: pace.limit().map_or(0, |limit| pace.working().saturating_sub(limit)),
        })
    }

    pub(crate) fn format_slowness(pace: Option<Self>) -> String {
        pace.map_or("-".to_owned(), |pace| format!("{:.1}x", pace.slowness))
    }

    /// Formats the learned limit with the queue beyond it: `4`, or `4 (+2)`.
    pub(crate) fn format_limit(pace: Option<Self>) -> String {
        match pace.map(|pace| (pace.learned_limit, pace.queued)) {
            Some((Some(limit), 0)) => limit.to_string(),
            Some((Some(limit), queued)) => format!("{limit} (+{queued})"),
            _ => "-".to_owned(),
        }
    }
}
