//! A problem, with its kind and its importance.

use evenkeel_core::model::{AlertCondition, AlertSubject, PeerId, PoolName, RegionName};
pub use evenkeel_core::model::{ProblemCode, Severity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The health status, from best to worst.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
#[schemars(rename = "HealthStatus")]
#[serde(rename_all = "snake_case")]
pub enum HealthStatus {
    /// Nothing is wrong.
    Healthy,
    /// It serves at least a part of the traffic, but needs attention.
    Degraded,
    /// Requests may fail: no pool in use has a usable node, no listener has a pool, or an essential component has
    /// failed.
    Unhealthy,
}

/// Returns the usual importance of such a problem, and its effect on the health status.
fn weight(code: ProblemCode) -> (Severity, Option<HealthStatus>) {
    use ProblemCode as Code;
    match code {
        Code::PoolWithoutUsableNodes
        | Code::ListenerWithoutPool
        | Code::WriterWithoutPrimary
        | Code::AddressNotHeld
        | Code::CertificateExpired
        | Code::LoginsIgnored
        | Code::ListenerMissing
        | Code::RegionDown
        | Code::ChildGivenUp => (Severity::Critical, Some(HealthStatus::Degraded)),
        Code::Starting | Code::Draining => (Severity::Notice, Some(HealthStatus::Degraded)),
        // Nothing has failed yet.
        Code::FewElectors | Code::RegionUnreachable => (Severity::Notice, Some(HealthStatus::Healthy)),
        // Another program may move the address here when it is needed.
        Code::ListenerWithoutAddress => (Severity::Warning, Some(HealthStatus::Healthy)),
        Code::NodesFull | Code::PoolFull | Code::RegionFull | Code::CertificateLate | Code::Alert => {
            (Severity::Warning, None)
        }
        Code::NodesDraining | Code::RegionShifted | Code::Maintenance | Code::PresetUnsuitable => {
            (Severity::Notice, None)
        }
        Code::CatalogWarning
        | Code::ListenersDiffer
        | Code::RestartDue
        | Code::PasswordsMissing
        | Code::SharedSettingsIgnored => (Severity::Notice, None),
        _ => (Severity::Warning, Some(HealthStatus::Degraded)),
    }
}

/// Something that is wrong, or that an operator should know about.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Problem {
    /// The kind of the problem.
    pub code: ProblemCode,
    /// The importance of the problem.
    pub severity: Severity,
    /// The best health status that a peer with this problem can have; `None`: it is no reason for the status.
    pub health: Option<HealthStatus>,
    /// The affected pool.
    pub pool: Option<PoolName>,
    /// The affected region.
    pub region: Option<RegionName>,
    /// The listener, component or alert that distinguishes the problem from others of its kind; may be empty.
    pub name: String,
    /// The affected nodes or peers.
    pub of: Vec<String>,
    /// The peers that have the problem; empty if it is a problem of the whole cluster.
    pub peers: Vec<PeerId>,
    /// True if this peer knows the problem only from the summary of another peer.
    pub is_remote: bool,
    /// The sites that are not served because of the problem, and others as `listener NAME` or `route NAME`.
    pub unserved: Vec<String>,
    /// The number of further unserved sites, whose names did not fit into a summary.
    pub more_unserved: usize,
    /// Description of the problem and its cause, in whole sentences.
    pub message: String,
    /// Advice on how to solve the problem, in whole sentences.
    pub advice: String,
    /// The beginning in milliseconds since 1970. If its source does not know it, [`super::StartTimes`] sets it.
    pub since_ms: Option<u64>,
    /// The time at which the problem ends by itself.
    pub until_ms: Option<u64>,
    /// The active alert that reports the problem.
    pub alert: Option<RaisedAlert>,
}

/// The alert that reports a problem.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RaisedAlert {
    /// The name of the alert, such as `node_down:web:eu-west`.
    pub name: String,
    /// The beginning of the alert, in milliseconds since 1970.
    pub at_ms: u64,
    /// True if a silence stops its notifications.
    pub is_silenced: bool,
}

impl Problem {
    /// Creates a problem with the usual importance of its kind.
    pub fn new(code: ProblemCode, message: impl Into<String>, advice: impl Into<String>) -> Self {
        let (severity, health) = weight(code);
        Self {
            code,
            severity,
            health,
            pool: None,
            region: None,
            name: String::new(),
            of: Vec::new(),
            peers: Vec::new(),
            is_remote: false,
            unserved: Vec::new(),
            more_unserved: 0,
            message: message.into(),
            advice: advice.into(),
            since_ms: None,
            until_ms: None,
            alert: None,
        }
    }

    /// Returns the problem as one of this pool.
    #[must_use]
    pub fn in_pool(self, pool: &PoolName) -> Self {
        Self {
            pool: Some(pool.clone()),
            ..self
        }
    }

    /// Returns the problem with the name that distinguishes it from others of its kind.
    #[must_use]
    pub fn named(self, name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            ..self
        }
    }

    /// Returns the number of sites, listeners and routes that are not served because of this problem.
    pub fn unserved_count(&self) -> usize {
        self.unserved.len().saturating_add(self.more_unserved)
    }

    /// Returns true if clients fail because of this problem.
    pub fn is_outage(&self) -> bool {
        self.unserved_count() > 0
    }

    /// Returns the kind and the subject, such as `nodes_missing:web:eu-west`. They stay when the message changes.
    pub fn key(&self) -> String {
        let pool = self.pool.as_ref().map(PoolName::as_str);
        let region = self.region.as_ref().map(RegionName::as_str);
        let name = Some(self.name.as_str()).filter(|name| !name.is_empty());
        [Some(self.code.name()), pool, region, name]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(":")
    }

    /// Returns the message and the advice as one text, which is also the summary of an alert.
    pub fn summary(&self) -> String {
        format!("{} {}", self.message, self.advice).trim_end().to_owned()
    }

    /// Returns whether `other` has the same cause as this problem, and only adds details to it.
    pub fn includes(&self, other: &Self) -> bool {
        use ProblemCode as Code;
        let is_same_pool = self.pool == other.pool;
        match (self.code, other.code) {
            (Code::NobodyLeads, Code::PeersMissing | Code::VotesLost) => true,
            (Code::ServerDown, Code::NoSpareServer) => other.of.iter().any(|server| self.of.contains(server)),
            (Code::ListenerWithoutPool, Code::ListenerWithoutPool) => true,
            (Code::WriterWithoutPrimary, Code::NodesMissing | Code::NodesDraining) => {
                // The missing health check of a listener, and several primaries, have other causes.
                is_same_pool && self.name.is_empty() && self.of.is_empty()
            }
            (Code::PoolWithoutUsableNodes, _) | (Code::PoolFull, Code::NodesFull) => is_same_pool,
            _ => false,
        }
    }

    /// Returns whether an alert with this subject is about this problem.
    pub fn is_reported_by(&self, alert: &AlertSubject) -> bool {
        if let AlertCondition::Problem(code) = alert.condition {
            return code == self.code && (alert.pool.is_none() || alert.pool == self.pool);
        }

        let is_same_kind = match (self.code, alert.condition) {
            (ProblemCode::NodesMissing | ProblemCode::AddressesMissing, AlertCondition::NodeDown)
            | (ProblemCode::PoolWithoutUsableNodes, AlertCondition::PoolDown)
            | (ProblemCode::PeersMissing, AlertCondition::PeerLost)
            | (ProblemCode::CertificateLate, AlertCondition::CertificateLate)
            | (ProblemCode::DiscoveryFailing, AlertCondition::DiscoveryFailing)
            | (ProblemCode::NobodyLeads, AlertCondition::NoLeader) => true,
            // A problem with a name is about a listener, and one with nodes about several primaries.
            (ProblemCode::WriterWithoutPrimary, AlertCondition::NoPrimary) => {
                self.name.is_empty() && self.of.is_empty()
            }
            (ProblemCode::WriterWithoutPrimary, AlertCondition::RivalPrimaries) => !self.of.is_empty(),
            _ => false,
        };
        is_same_kind && self.pool == alert.pool && self.region == alert.region
    }
}
