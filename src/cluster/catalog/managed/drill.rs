//! Failover drills of regions: the part of a region's traffic that goes elsewhere to test the other regions, and the
//! results.

use evenkeel_core::model::{DrillCounts, DrillOutcome, RegionName};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;

/// The last drill of a region. While it is running, the region also has a shift.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ManagedDrill {
    /// Last scheduled time that was handled, in milliseconds since 1970.
    #[serde(default)]
    pub scheduled_ms: Option<u64>,
    /// Revision in which the drill began. `None` if it was skipped.
    #[serde(default)]
    pub begun: Option<u64>,
    /// Time when the drill began or was skipped, in milliseconds since 1970.
    pub at_ms: u64,
    /// Operator who requested the drill. Empty if it was scheduled.
    #[serde(default)]
    pub by: String,
    /// End of the drill. `None` while it is running.
    #[serde(default)]
    pub ended: Option<DrillEnd>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// End of a failover drill.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct DrillEnd {
    /// Time of the end, in milliseconds since 1970.
    pub at_ms: u64,
    /// Result with which the drill ended.
    pub outcome: DrillOutcome,
    /// Reason for the outcome, for people.
    pub why: String,
    /// Requests and errors counted during the drill.
    #[serde(default)]
    pub counts: DrillCounts,
}

/// A change of the catalog that begins, ends or skips a failover drill.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillChange {
    /// A drill begins.
    Begin {
        /// Region that gives away a part of its traffic for the drill.
        region: RegionName,
        /// Region that gets the traffic first.
        #[serde(default)]
        to: Option<RegionName>,
        /// Percentage of the traffic that goes elsewhere.
        percent: u8,
        /// Planned duration of the drill, in milliseconds.
        duration_ms: u64,
        /// Scheduled time, in milliseconds since 1970. `None` if an operator requested the drill.
        #[serde(default)]
        scheduled_ms: Option<u64>,
    },
    /// A drill is over.
    End {
        /// Region whose drill is over.
        region: RegionName,
        /// Revision in which the drill began.
        begun: u64,
        /// Result with which the drill ended.
        outcome: DrillOutcome,
        /// Reason for the outcome, for people.
        why: String,
        /// Requests and errors counted during the drill.
        counts: DrillCounts,
    },
    /// A scheduled drill is skipped.
    Skip {
        /// Region whose drill is skipped.
        region: RegionName,
        /// Scheduled time, in milliseconds since 1970.
        scheduled_ms: u64,
        /// Reason why the drill is skipped.
        why: String,
    },
}

impl DrillChange {
    /// Returns a short description of the change, for the history of the catalog.
    pub fn summary(&self) -> String {
        match self {
            Self::Begin { region, .. } => format!("drill of region \"{region}\""),
            Self::End { region, .. } => format!("end the drill of region \"{region}\""),
            Self::Skip { region, .. } => format!("skip the drill of region \"{region}\""),
        }
    }

    /// Returns the region of the drill.
    pub fn region(&self) -> &RegionName {
        match self {
            Self::Begin { region, .. } | Self::End { region, .. } | Self::Skip { region, .. } => region,
        }
    }

    /// Returns true if an operator requested the drill.
    pub fn is_by_hand(&self) -> bool {
        matches!(self, Self::Begin { scheduled_ms: None, .. })
    }
}
