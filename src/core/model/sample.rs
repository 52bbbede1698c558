//! Measurements of a node over an interval.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::id::{NodeId, PoolName, RegionName};

/// Measurements of a node over an interval, by one peer or aggregated over several peers.
///
/// Intervals begin at multiples of their length since 1970, on every peer. Values that were not measured are `None`,
/// never 0.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct NodeSample {
    /// Id of the measured node.
    pub node: NodeId,
    /// Pool of the measured node.
    pub pool: PoolName,
    /// Region of the measured node.
    pub region: RegionName,
    /// Beginning of the interval, in milliseconds since 1970.
    pub at_ms: u64,
    /// Length of the interval, in seconds.
    pub interval_s: u32,
    /// Number of requests sent to the node and of relayed TCP connections.
    pub requests: u64,
    /// Number of errors among them: 5xx responses, failed connections and requests, and timeouts.
    pub errors: u64,
    /// Size of message bodies and relayed data in both directions, in bytes.
    pub bytes: u64,
    /// Average number of active requests and connections, over all peers if known.
    pub connections_mean: Option<f64>,
    /// Maximum number of active requests and connections that was observed.
    pub connections_max: Option<u32>,
    /// Latency of the node, in milliseconds.
    pub latency_ms: Option<f64>,
    /// Time until the response headers, in milliseconds.
    pub response_ms: Option<f64>,
    /// Health score, 50 to 100.
    pub health_score: Option<f64>,
    /// CPU usage of the node, in percent.
    pub cpu_percent: Option<f64>,
    /// Memory usage of the node, in MB (1,000,000 bytes).
    pub memory_mb: Option<f64>,
    /// Percentage of time in which the verdict was up or degraded. Time without a verdict does not count.
    pub up_percent: Option<f64>,
    /// Seconds in which the node had a verdict, if they are fewer than `interval_s`. For example, the node or the peer
    /// started within the interval, or the interval has not ended yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_s: Option<u32>,
}

impl NodeSample {
    /// Returns the seconds in which the node had a verdict.
    pub fn observed_seconds(&self) -> u32 {
        self.observed_s.unwrap_or(self.interval_s)
    }

    /// Returns the weight of the sample in a mean over time. It is never 0, so that no measured value is lost.
    pub fn time_weight(&self) -> f64 {
        f64::from(self.observed_seconds().max(1))
    }
}
