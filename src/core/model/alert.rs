//! Alerts: the conditions that cause them, their limits, and automatic reactions.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::{PoolName, ProblemCode, RegionName};

/// A problem that can cause an alert.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum AlertCondition {
    /// Nodes are down, according to the cluster's verdict.
    NodeDown,
    /// A pool has no usable node.
    PoolDown,
    /// Too many responses of a pool's nodes are errors.
    Errors,
    /// The slowest responses of a pool take too long.
    ResponseTime,
    /// Nodes have too many connections.
    Connections,
    /// Nodes use too much CPU.
    Cpu,
    /// Nodes use too much memory.
    Memory,
    /// The latency of nodes is too high.
    Latency,
    /// Speed tests measured too little throughput of nodes.
    Speed,
    /// Health scores of nodes are too low.
    HealthScore,
    /// Several PostgreSQL servers of a pool accept writes, and none of them was promoted after the others.
    RivalPrimaries,
    /// A PostgreSQL pool has no primary, so no client can write to it.
    NoPrimary,
    /// A plan was abandoned because its executor does not respond.
    PlanAbandoned,
    /// Nodes may run on two machines: a peer that was cut off while they were moved is back, and has not stopped them.
    DuplicateNode,
    /// Peers have disappeared without announcing a shutdown.
    PeerLost,
    /// Peers cannot write their history.
    HistoryFailing,
    /// Certificates of peers have expired, or expire soon.
    CertificateExpiring,
    /// Certificates of the catalog cannot be ordered or renewed.
    CertificateLate,
    /// Sources of nodes or servers fail, so that their last lists stay.
    DiscoveryFailing,
    /// The cluster has no leader, so no node is moved or scaled, and the catalog cannot be changed.
    NoLeader,
    /// A problem lasts, and no other condition reports it. The condition has the name of its code.
    Problem(ProblemCode),
    /// No problem: a user sends a test notification.
    Test,
    /// A condition that this version does not know.
    Unknown,
}

impl AlertCondition {
    /// All conditions that the cluster monitors, except for those that stand for the code of a problem.
    pub const ALL: [Self; 20] = [
        Self::NodeDown,
        Self::PoolDown,
        Self::Errors,
        Self::ResponseTime,
        Self::Connections,
        Self::Cpu,
        Self::Memory,
        Self::Latency,
        Self::Speed,
        Self::HealthScore,
        Self::RivalPrimaries,
        Self::NoPrimary,
        Self::PlanAbandoned,
        Self::DuplicateNode,
        Self::PeerLost,
        Self::HistoryFailing,
        Self::CertificateExpiring,
        Self::CertificateLate,
        Self::DiscoveryFailing,
        Self::NoLeader,
    ];

    /// Returns all conditions that the cluster monitors, each name once.
    pub fn monitored() -> impl Iterator<Item = Self> {
        let is_name_free = |code: &ProblemCode| Self::ALL.iter().all(|condition| condition.name() != code.name());
        let codes = ProblemCode::ALL.iter().copied().filter(is_name_free);
        Self::ALL.into_iter().chain(codes.map(Self::Problem))
    }

    /// Returns the name of the alert condition in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::NodeDown => "node_down",
            Self::PoolDown => "pool_down",
            Self::Errors => "errors",
            Self::ResponseTime => "response_time",
            Self::Connections => "connections",
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Latency => "latency",
            Self::Speed => "speed",
            Self::HealthScore => "health_score",
            Self::RivalPrimaries => "rival_primaries",
            Self::NoPrimary => "no_primary",
            Self::PlanAbandoned => "plan_abandoned",
            Self::DuplicateNode => "duplicate_node",
            Self::PeerLost => "peer_lost",
            Self::HistoryFailing => "history_failing",
            Self::CertificateExpiring => "certificate_expiring",
            Self::CertificateLate => "certificate_late",
            Self::DiscoveryFailing => "discovery_failing",
            Self::NoLeader => "no_leader",
            Self::Problem(code) => code.name(),
            Self::Test => "test",
            Self::Unknown => "unknown",
        }
    }

    /// Returns the severity of alerts with this condition. An alert about a critical problem is critical too.
    pub fn level(self) -> AlertLevel {
        match self {
            Self::PoolDown | Self::RivalPrimaries | Self::NoPrimary | Self::PlanAbandoned | Self::NoLeader => {
                AlertLevel::Critical
            }
            _ => AlertLevel::Warning,
        }
    }
}

impl Serialize for AlertCondition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for AlertCondition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let mut known = Self::monitored().chain([Self::Test]);
        Ok(known
            .find(|condition| condition.name() == name)
            .unwrap_or(Self::Unknown))
    }
}

impl JsonSchema for AlertCondition {
    fn schema_name() -> Cow<'static, str> {
        "AlertCondition".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let names: Vec<&str> = Self::monitored()
            .chain([Self::Test, Self::Unknown])
            .map(Self::name)
            .collect();
        json_schema!({
            "description": "The cause of an alert: a condition, or the code of a problem that lasts.",
            "type": "string",
            "enum": names,
        })
    }
}

/// The severity of an alert.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertLevel {
    /// An operator should look at it, but it can wait until the morning.
    Warning,
    /// An operator should look at it at once.
    Critical,
}

impl AlertLevel {
    /// Returns the name of the alert's severity in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// The subject of an alert. All affected nodes of a pool in a region belong to one alert.
#[derive(Clone, Debug, Deserialize, Eq, Hash, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
pub struct AlertSubject {
    /// The condition that causes the alert.
    pub condition: AlertCondition,
    /// The affected pool; `None`: the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolName>,
    /// The affected region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionName>,
}

/// Writes the subject as one word, which is its key in the catalog: `node_down:web:eu-west`.
impl fmt::Display for AlertSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            condition,
            pool,
            region,
        } = self;
        f.write_str(condition.name())?;
        match (pool, region) {
            (None, None) => Ok(()),
            (Some(pool), None) => write!(f, ":{pool}"),
            (pool, Some(region)) => write!(f, ":{}:{region}", pool.as_ref().map_or("", PoolName::as_str)),
        }
    }
}

/// An alert, as shown to users and sent to receivers.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Alert {
    /// The subject of the alert.
    #[serde(flatten)]
    pub subject: AlertSubject,
    /// The severity.
    pub level: AlertLevel,
    /// Affected nodes or peers, the worst first. The list is limited; `count` has the total.
    #[serde(default)]
    pub of: Vec<String>,
    /// Number of affected nodes or peers.
    #[serde(default)]
    pub count: u32,
    /// The measured value of the worst affected node or peer, in the unit of its limit.
    #[serde(default)]
    pub value: Option<f64>,
    /// A description of the alert for people.
    pub summary: String,
}

/// An automatic reaction to an alert, done once for each alert.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    /// Uses another strategy for the pool while the alert is active.
    SwitchStrategy,
    /// Starts one more node.
    Scale,
    /// Moves the worst node to another server.
    Failover,
}

impl Remedy {
    /// All automatic reactions to alerts, with their names in settings and JSON.
    pub const ALL: [(&'static str, Self); 3] = [
        ("switch_strategy", Self::SwitchStrategy),
        ("scale", Self::Scale),
        ("failover", Self::Failover),
    ];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_is_named_by_condition_pool_and_region() {
        let of = |pool: Option<&str>, region: Option<&str>| {
            let (pool, region) = (
                pool.map(|name| name.parse().unwrap()),
                region.map(|name| name.parse().unwrap()),
            );
            AlertSubject {
                condition: AlertCondition::NodeDown,
                pool,
                region,
            }
            .to_string()
        };
        assert_eq!(of(Some("web"), Some("eu")), "node_down:web:eu");
        assert_eq!(of(Some("web"), None), "node_down:web");
        assert_eq!(of(None, Some("eu")), "node_down::eu");
        assert_eq!(of(None, None), "node_down");
    }

    #[test]
    fn every_condition_is_read_back_from_its_name() {
        for condition in AlertCondition::monitored() {
            let json = serde_json::to_value(condition).unwrap();
            assert_eq!(json, condition.name());
            assert_eq!(serde_json::from_value::<AlertCondition>(json).unwrap(), condition);
        }
    }

    #[test]
    fn unknown_conditions_of_later_versions_are_accepted() {
        let subject: AlertSubject = serde_json::from_str(r#"{"condition":"moon_full","pool":"web"}"#).unwrap();
        assert_eq!(subject.condition, AlertCondition::Unknown);
    }
}
