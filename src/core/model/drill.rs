//! Failover drills: a small part of a region's traffic goes to other regions for a short time, to test whether they can
//! take it.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::DailyTime;
use crate::model::RegionName;
use crate::settings::{DurationRange, SettingType, defaults, inline, integer, section};

section! {
    /// Settings of a failover drill.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Drill {
        /// Percentage of the region's traffic that goes elsewhere.
        percent: u8 = integer(1, Self::PERCENT_MAX.into()).default(10),
        /// Duration of the drill.
        lasts: Duration = DurationRange(Self::LASTS_MIN, Self::LASTS_MAX).default("5m").named("for"),
        /// Region that gets the traffic first.
        to: Option<RegionName> = RegionName::SETTING.optional("the regions that take over when this one is down"),
    }
}

impl Default for Drill {
    fn default() -> Self {
        defaults(Self::read)
    }
}

impl Drill {
    /// Maximum part of a region's traffic that a drill may send elsewhere, in percent.
    pub const PERCENT_MAX: u8 = 50;
    /// Minimum duration of a failover drill.
    pub const LASTS_MIN: Duration = Duration::from_secs(10);
    /// Maximum duration of a failover drill.
    pub const LASTS_MAX: Duration = Duration::from_secs(3_600);
}

section! {
    /// A failover drill that takes place regularly.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct ScheduledDrill {
        /// The times at which the drill starts.
        at: DailyTime = inline(DailyTime::read),
        /// Settings of each drill.
        drill: Drill = inline(Drill::read),
    }
}

/// The result of a failover drill.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillOutcome {
    /// The drill ran for its full time, and the error rate of the other regions stayed within its limit.
    Passed,
    /// The drill ran for its full time, but there was too little traffic for a result.
    Inconclusive,
    /// The drill was stopped early: the other regions had more errors, something else failed, or an operator stopped
    /// it.
    Stopped,
    /// The drill did not start because of an existing problem.
    Skipped,
    /// A result that this version does not know.
    #[serde(other)]
    Unknown,
}

impl DrillOutcome {
    /// Returns the name of the drill's result in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Inconclusive => "inconclusive",
            Self::Stopped => "stopped",
            Self::Skipped => "skipped",
            Self::Unknown => "unknown",
        }
    }
}

/// Responses and errors during a failover drill, over all peers.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct DrillCounts {
    /// Responses of the region's nodes, and requests to them that failed.
    pub answers_here: u64,
    /// Errors among `answers_here`: 5xx responses and failed requests.
    pub errors_here: u64,
    /// Responses of the nodes that got the traffic instead, and requests to them that failed.
    pub answers_elsewhere: u64,
    /// Errors among `answers_elsewhere`.
    pub errors_elsewhere: u64,
}

/// A finished or skipped failover drill, as described by an event.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct DrillEvent {
    /// Region from which the drill took traffic, or was to take it.
    pub region: RegionName,
    /// Result of the drill, or that it was skipped.
    pub outcome: DrillOutcome,
    /// The reason for this result, for people.
    pub why: String,
    /// Revision of the catalog with which the drill began; `None`: it did not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun: Option<u64>,
    /// User who requested the drill. Empty: it was scheduled.
    pub by: String,
    /// Numbers of responses and errors during the drill.
    #[serde(flatten)]
    pub counts: DrillCounts,
}
