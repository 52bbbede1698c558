//! `[alerts]`: limits, notifications and remedies. `[pool.alerts]`: different settings for one pool.

use std::collections::BTreeMap;
use std::time::Duration;

use super::alert::{AlertCondition, Remedy};
use super::bounds::RECEIVERS_MAX;
use super::strategy::Strategy;
use crate::model::ReceiverName;
use crate::settings::{
    Choice, Declaration, ListOf, Never, Positive, SectionReader, SettingType, Text, ValueError, defaults, duration,
    inline, integer, parse_text, quote, section, table,
};

const REMEDY: Choice<Option<Remedy>> = Choice::new(&[
    ("none", None),
    ("switch_strategy", Some(Remedy::SwitchStrategy)),
    ("scale", Some(Remedy::Scale)),
    ("failover", Some(Remedy::Failover)),
]);

/// Setting type for the name of a receiver. Some users write the URL of a webhook instead, which may be a secret.
const RECEIVER: Text<ReceiverName> = Text::new(
    ReceiverName::SETTING.allowed,
    |text| {
        if text.contains("://") {
            Err(ValueError::new("a URL is not the name of a receiver")
                .with_hint("add a [[webhook]] with this URL to the settings file, and write its name here"))
        } else {
            parse_text(text)
        }
    },
    quote,
)
.hiding(|text| text.contains("://"));

section! {
    /// Settings of alerts: when they are raised, who is notified, and automatic reactions.
    #[derive(Clone, Debug, PartialEq)]
    pub struct AlertPolicy {
        /// Receivers that are notified when an alert begins, when it spreads to other nodes, and when it is over: names
        /// of a `[[webhook]]` or a `[[command]]` in the files of peers.
        notify: Vec<ReceiverName> = ListOf(RECEIVER, RECEIVERS_MAX).default_empty().refers_to(&["webhook", "command"]),
        /// Limits for measured values.
        limits: AlertLimits = inline(AlertLimits::read),
        /// Time for which nodes or peers must be down before an alert is raised. Others that go down in this time are
        /// part of the same alert.
        down_for: Duration = duration("0s", "24h").default("5s"),
        /// Time for which CPU or memory usage of a node must be above its limit before an alert is raised.
        hot_for: Duration = duration("0s", "24h").default("5m"),
        /// Time for which connections, latency or health score of a node must be outside of their limits before an
        /// alert is raised. A problem without an alert condition of its own must last as long, but at least 5 s, and at
        /// most 15 s if a site or listener is not served.
        lasts_for: Duration = duration("0s", "24h").default("1m"),
        /// Time for which the problem must be gone before the alert is over. Measured values must be better than their
        /// limits by 10 %.
        clear_after: Duration = duration("1s", "24h").default("1m"),
        /// The balancing strategy of a pool while it has an alert with the remedy `switch_strategy`.
        strategy: Strategy = Strategy::SETTING
            .default("least_latency"),
        /// Automatic reaction when an alert of a pool begins, for each kind of alert. `switch_strategy` uses `strategy`
        /// until the alert is over, `scale` starts one more node if the pool has `scaling`, `failover` moves the worst
        /// node to another server.
        remedies: BTreeMap<AlertCondition, Remedy> = table(read_remedies),
    }
}

impl Default for AlertPolicy {
    fn default() -> Self {
        defaults(Self::read)
    }
}

impl AlertPolicy {
    pub(super) fn read_for_pool(s: &mut SectionReader<'_>) -> Option<Self> {
        s.inherit("alerts", "as in `[alerts]`");
        Self::read(s)
    }
}

section! {
    /// Limits for measured values of pools and nodes. A value outside of its limit causes an alert. `None`: no alert.
    #[derive(Clone, Copy, Debug, PartialEq)]
    pub struct AlertLimits {
        /// Alert if more than this percentage of the responses of a pool's nodes in a region are errors (5xx or no
        /// response), or if more than this percentage of the requests to a pool are rejected because all of its nodes
        /// are full or unusable, or its regions are at capacity. Measured over one minute, with at least five errors.
        errors_percent: Option<f64> = Never(Positive(100.0)).default(1),
        /// Alert if the 95th percentile of a pool's response times (until the response headers) is above this many
        /// milliseconds. Measured over one minute, with at least `responses_min` responses.
        response_ms: Option<f64> = Never(Positive(86_400_000.0)).default(500),
        /// Number of responses within a minute below which their times raise no alert. Lower it for pools with little
        /// traffic.
        responses_min: u64 = integer(1, 1_000_000).default(20),
        /// Alert if a node has more concurrent requests and connections than this for `lasts_for`, over all peers
        /// together.
        connections: Option<f64> = Never(Positive(1e9)).default(100),
        /// Alert if one peer uses more than this percentage of a node's `max_connections` for `lasts_for`. Each peer
        /// counts separately.
        connections_percent: Option<f64> = Never(Positive(100.0)).default(80),
        /// Alert if a node uses more than this percentage of the CPU available to it for `hot_for`.
        cpu_percent: Option<f64> = Never(Positive(100.0)).default(80),
        /// Alert if a node uses more than this much memory for `hot_for`, in MB (1,000,000 bytes).
        memory_mb: Option<f64> = Never(Positive(1e8)).default(500),
        /// Alert if the latency of a node is above this many milliseconds for `lasts_for`.
        latency_ms: Option<f64> = Never(Positive(1e6)).default(200),
        /// Alert if the last speed test of a node measured less than this many Mbit/s, for download or upload.
        speed_mbps: Option<f64> = Never(Positive(1e6)).default(10),
        /// Alert if the health score of a node is below this for `lasts_for`.
        health_score: Option<f64> = Never(Positive(100.0)).default(70),
    }
}

impl Default for AlertLimits {
    fn default() -> Self {
        defaults(Self::read)
    }
}

/// The alerts that can have a remedy, each with the text of its key in the reference.
const REMEDIES: [(AlertCondition, &str); 8] = [
    (
        AlertCondition::Errors,
        "Too many responses are errors. `failover` is not available, because this alert names no node.",
    ),
    (
        AlertCondition::ResponseTime,
        "Responses take too long. `failover` is not available, because this alert names no node.",
    ),
    (AlertCondition::Connections, "Nodes have too many connections."),
    (AlertCondition::Cpu, "Nodes use too much CPU."),
    (AlertCondition::Memory, "Nodes use too much memory."),
    (AlertCondition::Latency, "The latency of nodes is too high."),
    (AlertCondition::Speed, "Speed tests of nodes are too slow."),
    (AlertCondition::HealthScore, "The health score of nodes is too low."),
];

fn read_remedies(s: &mut SectionReader<'_>) -> Option<BTreeMap<AlertCondition, Remedy>> {
    let remedies = REMEDIES.iter().filter_map(|&(condition, doc)| {
        let name = condition.name();
        let remedy = REMEDY.default("none").read(s, Declaration { name, doc })??;
        if remedy == Remedy::Failover && matches!(condition, AlertCondition::Errors | AlertCondition::ResponseTime) {
            let why = "this alert is about a whole pool, so there is no node that failover could move";
            s.error(name, why, "write \"none\", \"switch_strategy\" or \"scale\"");
        }
        Some((condition, remedy))
    });
    Some(remedies.collect())
}
