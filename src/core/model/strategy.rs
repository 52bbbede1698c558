//! Balancing strategies, which select a node of a pool.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Serialize, Serializer};

use crate::model::RegionName;
use crate::settings::{
    Choice, Custom, SettingType, Text, ValueError, format_entries, parse_entries, parse_text, quote,
};

/// A balancing strategy, which selects a node of a pool.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum Strategy {
    /// Each node in turn, weighted smoothly.
    RoundRobin,
    /// A random node, regardless of weights.
    Random,
    /// A random node, in proportion to effective weights.
    Weighted,
    /// A random node, in proportion to `max(1, 200 − latency in ms)`.
    WeightedLatency,
    /// The node with the best measured speed and load, in shares that follow the health score.
    #[default]
    HealthScore,
    /// The node with the fewest active requests relative to its weight.
    LeastConnections,
    /// The node with the lowest product of health check latency and load.
    LeastLatency,
    /// The node with the lowest product of response time (until the headers) and load.
    LeastResponseTime,
    /// The one of two random nodes that has fewer active requests relative to its weight.
    PowerOfTwo,
    /// The node that a hash of the client address selects.
    IpHash,
    /// The node that a hash of the pool's [`HashKey`] selects.
    ConsistentHash,
    /// A random node in proportion to its measured download speed, unless it is busier than another for its speed.
    Fastest,
}

impl Strategy {
    /// Setting type for a table with the names of regions and their strategies.
    pub(super) const BY_REGION: Custom<BTreeMap<RegionName, Self>> = Custom {
        allowed: || {
            "a table of at most 256 regions, { us = \"least_connections\" }, each with a strategy except ip_hash and \
             consistent_hash"
                .to_owned()
        },
        parse: |content| {
            parse_entries(content, 256, |region, value| {
                match Self::SETTING.parse_value(value)? {
                    strategy if strategy.is_by_hash() => {
                        Err(ValueError::new(format!("{strategy} can only be set for a whole pool"))
                            .with_hint("set `strategy` of the pool, or choose another one here"))
                    }
                    strategy => Ok((parse_text(region)?, strategy)),
                }
            })
        },
        show: |strategies| format_entries(strategies.iter().map(|(region, of)| format!("{region} = \"{of}\""))),
    };

    /// Setting type for a strategy.
    pub const SETTING: Choice<Self> = Choice {
        words: &Self::ALL,
        aliases: &Self::ALIASES,
    };

    /// All balancing strategies, with their names in settings.
    pub const ALL: [(&'static str, Self); 12] = [
        ("round_robin", Self::RoundRobin),
        ("random", Self::Random),
        ("weighted", Self::Weighted),
        ("weighted_latency", Self::WeightedLatency),
        ("health_score", Self::HealthScore),
        ("least_connections", Self::LeastConnections),
        ("least_latency", Self::LeastLatency),
        ("least_response_time", Self::LeastResponseTime),
        ("p2c", Self::PowerOfTwo),
        ("ip_hash", Self::IpHash),
        ("consistent_hash", Self::ConsistentHash),
        ("fastest", Self::Fastest),
    ];

    /// Alternative names of balancing strategies, which other load balancers use.
    pub const ALIASES: [(&'static str, Self); 3] = [
        ("weighted_round_robin", Self::RoundRobin),
        ("least_conn", Self::LeastConnections),
        ("ewma", Self::LeastResponseTime),
    ];

    /// Returns whether the strategy always selects the same node for the same client or resource.
    pub fn is_by_hash(self) -> bool {
        matches!(self, Self::IpHash | Self::ConsistentHash)
    }

    /// Returns the name of the balancing strategy in settings.
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(_, strategy)| *strategy == self)
            .map_or("", |(name, _)| name)
    }
}

/// The error for a text that is not the name of a balancing strategy.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown strategy {0:?}")]
pub struct StrategyError(pub String);

impl FromStr for Strategy {
    type Err = StrategyError;

    fn from_str(text: &str) -> Result<Self, StrategyError> {
        Self::ALL
            .iter()
            .chain(&Self::ALIASES)
            .find(|(name, _)| *name == text)
            .map(|(_, strategy)| *strategy)
            .ok_or_else(|| StrategyError(text.to_owned()))
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Serialize for Strategy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The part of a request or connection from which `consistent_hash` and session persistence compute a hash.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub enum HashKey {
    /// The client address.
    #[default]
    ClientIp,
    /// The path and query.
    Uri,
    /// The value of a header, whose name is in lower case.
    Header(Arc<str>),
    /// The value of a cookie.
    Cookie(Arc<str>),
    /// The value of a query parameter.
    Query(Arc<str>),
    /// A session id: the value of the cookie with this name, else of the query parameter, else of the path parameter
    /// (`/cart;sid=1`).
    Session(Arc<str>),
    /// The client id of an MQTT CONNECT packet.
    MqttClientId,
}

impl HashKey {
    /// Returns whether this part exists only in HTTP requests, which a TCP relay does not read.
    pub fn is_of_requests(&self) -> bool {
        !matches!(self, Self::ClientIp | Self::MqttClientId)
    }
}

/// Returns true if the text is a valid name of a header or cookie (RFC 9110 section 5.6.2).
pub(super) fn is_http_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

impl HashKey {
    /// Setting type for a hash key.
    pub(super) const SETTING: Text<Self> = Text::new(
        "\"client_ip\", \"uri\", \"header:<name>\", \"cookie:<name>\", \"query:<name>\", \"session:<name>\", \
         \"mqtt_client_id\"",
        Self::parse,
        Self::show,
    );

    pub(super) fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(match text.split_once(':') {
            None if text == "client_ip" => Self::ClientIp,
            None if text == "uri" => Self::Uri,
            None if text == "mqtt_client_id" => Self::MqttClientId,
            Some(("header", name)) if is_http_token(name) => Self::Header(name.to_ascii_lowercase().into()),
            Some(("cookie", name)) if is_http_token(name) => Self::Cookie(name.into()),
            Some(("session", name)) if is_http_token(name) => Self::Session(name.into()),
            Some(("query", name)) if !name.is_empty() => Self::Query(name.into()),
            _ => return Err(ValueError::new("it is not one of the allowed values")),
        })
    }

    pub(super) fn show(&self) -> String {
        match self {
            Self::ClientIp => quote(&"client_ip"),
            Self::Uri => quote(&"uri"),
            Self::Header(name) => format!("\"header:{name}\""),
            Self::Cookie(name) => format!("\"cookie:{name}\""),
            Self::Query(name) => format!("\"query:{name}\""),
            Self::Session(name) => format!("\"session:{name}\""),
            Self::MqttClientId => quote(&"mqtt_client_id"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strategies_are_parsed_from_names_and_aliases() {
        for (name, strategy) in Strategy::ALL {
            assert_eq!(name.parse(), Ok(strategy));
            assert_eq!(strategy.to_string(), name);
        }
        for (alias, strategy) in [
            ("weighted_round_robin", Strategy::RoundRobin),
            ("least_conn", Strategy::LeastConnections),
            // Other load balancers average response times.
            ("ewma", Strategy::LeastResponseTime),
        ] {
            assert_eq!(alias.parse(), Ok(strategy));
        }
        assert_eq!("nicest".parse::<Strategy>(), Err(StrategyError("nicest".into())));
    }
}
