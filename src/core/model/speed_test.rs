//! Results of speed tests.
//!
//! Speeds are in Mbit/s (10^6 bits per second). Only the transferred content counts, without headers of packets.

use serde::{Deserialize, Serialize};

use super::bounds::{REASON_BYTES_MAX, SPEED_ENDPOINTS_MAX, SPEED_TARGET_BYTES_MAX};
use super::id::{NodeId, PeerId, PoolName, RegionName, ServerId};

/// The subject of a speed test.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SpeedTestSubject {
    /// A node, or the connection through it.
    Node {
        /// Id of the tested node.
        node: NodeId,
        /// Pool of the tested node.
        pool: PoolName,
        /// Server on which the node ran; `None`: unknown.
        server: Option<ServerId>,
    },
    /// The link to another peer.
    Peer(PeerId),
}

impl SpeedTestSubject {
    /// Returns the tested node, if any.
    pub fn node(&self) -> Option<&NodeId> {
        match self {
            Self::Node { node, .. } => Some(node),
            Self::Peer(_) => None,
        }
    }

    /// Returns the peer whose link was tested, if any.
    pub fn peer(&self) -> Option<&PeerId> {
        match self {
            Self::Node { .. } => None,
            Self::Peer(peer) => Some(peer),
        }
    }
}

/// The way in which a speed test reaches its subject.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SpeedTestPath {
    /// A connection to the node itself.
    #[default]
    Direct,
    /// A connection through the node, which is an HTTP proxy.
    HttpProxy,
    /// A connection through the node, which is a SOCKS5 proxy.
    Socks5,
    /// A connection from inside the container of the node.
    Container,
    /// The link to another peer.
    Link,
}

impl SpeedTestPath {
    /// Returns the name of the test's way in settings and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::HttpProxy => "http_proxy",
            Self::Socks5 => "socks5",
            Self::Container => "container",
            Self::Link => "link",
        }
    }
}

/// The maximum amount of data that a speed test transfers in each direction.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum SpeedTestSize {
    /// 1,000,000 bytes.
    #[default]
    #[serde(rename = "1MB")]
    Mb1,
    /// 10,000,000 bytes.
    #[serde(rename = "10MB")]
    Mb10,
    /// 100,000,000 bytes.
    #[serde(rename = "100MB")]
    Mb100,
}

impl SpeedTestSize {
    /// All sizes of speed tests, with their names in settings.
    pub const ALL: [(&'static str, Self); 3] = [("1MB", Self::Mb1), ("10MB", Self::Mb10), ("100MB", Self::Mb100)];

    /// Returns the maximum amount of data of a speed test, in bytes.
    pub const fn bytes(self) -> u64 {
        match self {
            Self::Mb1 => 1_000_000,
            Self::Mb10 => 10_000_000,
            Self::Mb100 => 100_000_000,
        }
    }

    /// Returns the name of the test's size in settings.
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(_, size)| *size == self)
            .map_or("", |(name, _)| name)
    }
}

/// An endpoint of a speed test with its result.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct EndpointResult {
    /// The endpoint, as written in settings. If the node itself is tested, its address.
    pub endpoint: String,
    /// Latency to this endpoint, or the reason why it was not measured.
    pub found: LatencyResult,
}

/// The result of a speed test for one endpoint.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LatencyResult {
    /// Milliseconds until the connection was established.
    LatencyMs(f64),
    /// Reason why the connection failed, for people.
    Failed(String),
}

/// The result of a speed test. Values that were not measured are `None`, never 0.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct SpeedTestResult {
    /// Id of the test, unique in the cluster.
    pub id: String,
    /// Beginning of the test in milliseconds since 1970, by the clock of the peer that ran it.
    pub at_ms: u64,
    /// The peer that ran the test.
    pub peer: PeerId,
    /// Region of the peer that ran the test.
    pub peer_region: RegionName,
    /// Node or link that was tested.
    pub of: SpeedTestSubject,
    /// Region of the tested node or peer.
    pub region: RegionName,
    /// The way in which the test reached its subject.
    pub way: SpeedTestPath,
    /// Maximum amount of data in each direction.
    pub size: SpeedTestSize,
    /// Latency of each endpoint.
    pub endpoints: Vec<EndpointResult>,
    /// Average latency of the endpoints that responded.
    pub latency_ms: Option<f64>,
    /// Speed from the subject to the peer that ran the test, in Mbit/s.
    pub download_mbps: Option<f64>,
    /// Speed from the peer that ran the test to the subject, in Mbit/s.
    pub upload_mbps: Option<f64>,
    /// True if an endpoint is reachable through the node. `None`: the test did not go through the node, or the
    /// endpoints themselves may have failed.
    pub reaches_endpoints: Option<bool>,
    /// Transferred data in both directions together, in bytes.
    pub bytes: u64,
    /// Duration of the test in milliseconds.
    pub took_ms: u64,
    /// Reason why the test failed or stopped before everything was measured.
    pub failure: Option<String>,
}

impl SpeedTestResult {
    /// Truncates the texts and lists of a speed test result to their limits. The result may come from a later version
    /// or an untrusted sender, which may exceed them.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        shorten(&mut self.id, SPEED_TARGET_BYTES_MAX);
        self.endpoints.truncate(SPEED_ENDPOINTS_MAX);
        for seen in &mut self.endpoints {
            shorten(&mut seen.endpoint, SPEED_TARGET_BYTES_MAX);
            if let LatencyResult::Failed(why) = &mut seen.found {
                shorten(why, REASON_BYTES_MAX);
            }
        }
        if let Some(failure) = &mut self.failure {
            shorten(failure, REASON_BYTES_MAX);
        }
        self
    }
}

/// The latest speed test result of a node, as known to every peer.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct NodeSpeed {
    /// Beginning of the test, in seconds since 1970.
    pub at_s: u32,
    /// Average latency of all endpoints, in milliseconds.
    pub latency_ms: Option<f64>,
    /// Download speed in Mbit/s.
    pub download_mbps: Option<f64>,
    /// Upload speed in Mbit/s.
    pub upload_mbps: Option<f64>,
    /// True if an endpoint is reachable through the node; `None`: unknown or not tested.
    pub reaches_endpoints: Option<bool>,
}

impl From<&SpeedTestResult> for NodeSpeed {
    fn from(test: &SpeedTestResult) -> Self {
        let SpeedTestResult {
            latency_ms,
            download_mbps,
            upload_mbps,
            reaches_endpoints,
            ..
        } = *test;
        let at_s = u32::try_from(test.at_ms / 1_000).unwrap_or(u32::MAX);
        Self {
            at_s,
            latency_ms,
            download_mbps,
            upload_mbps,
            reaches_endpoints,
        }
    }
}

fn shorten(text: &mut String, bytes_max: usize) {
    let end = (0..=bytes_max.min(text.len()))
        .rev()
        .find(|&at| text.is_char_boundary(at))
        .unwrap_or(0);
    text.truncate(end);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn result() -> SpeedTestResult {
        let endpoint_result = |endpoint: &str, found| EndpointResult {
            endpoint: endpoint.to_owned(),
            found,
        };
        SpeedTestResult {
            id: "ams-1-7".to_owned(),
            at_ms: 1_800_000_000_000,
            peer: "ams-1".parse().unwrap(),
            peer_region: "eu-west".parse().unwrap(),
            of: SpeedTestSubject::Node {
                node: "us-1".parse().unwrap(),
                pool: "exits".parse().unwrap(),
                server: None,
            },
            region: "us".parse().unwrap(),
            way: SpeedTestPath::Socks5,
            size: SpeedTestSize::Mb10,
            endpoints: vec![
                endpoint_result("https://a.example", LatencyResult::LatencyMs(12.5)),
                endpoint_result("https://b.example", LatencyResult::Failed("refused".to_owned())),
            ],
            latency_ms: Some(12.5),
            download_mbps: Some(93.5),
            upload_mbps: None,
            reaches_endpoints: Some(true),
            bytes: 10_000_000,
            took_ms: 900,
            failure: None,
        }
    }

    #[test]
    fn results_survive_a_round_trip() {
        let written = serde_json::to_value(result()).unwrap();
        assert_eq!(written["size"], "10MB");
        assert_eq!(written["way"], "socks5");
        assert_eq!(written["endpoints"][0]["found"], json!({ "latency_ms": 12.5 }));
        assert_eq!(serde_json::from_value::<SpeedTestResult>(written).unwrap(), result());
    }

    #[test]
    fn results_are_truncated_to_their_limits() {
        let mut long = result();
        long.failure = Some("ä".repeat(REASON_BYTES_MAX));
        long.endpoints = vec![long.endpoints[1].clone(); 1_000];
        let truncated = long.truncated();
        assert_eq!(truncated.endpoints.len(), SPEED_ENDPOINTS_MAX);
        assert!(truncated.failure.unwrap().len() <= REASON_BYTES_MAX);
        assert_eq!(result().truncated(), result());
    }
}
