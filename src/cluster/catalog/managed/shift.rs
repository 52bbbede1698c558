//! Shifts: regions whose traffic goes to other regions, and how much of it has returned.

use evenkeel_core::model::{RegionName, ShiftKind};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;

/// A shift, which keeps traffic away from a region.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ManagedShift {
    /// Cause of the shift: a failure, an operator or a drill.
    pub kind: ShiftKind,
    /// Revision in which the shift began. It distinguishes the shift from others of the same region.
    pub begun: u64,
    /// Region that gets the traffic first.
    #[serde(default)]
    pub to: Option<RegionName>,
    /// Percentage of the traffic that stays in the region.
    #[serde(default)]
    pub stays_percent: u8,
    /// True while the traffic returns step by step.
    #[serde(default)]
    pub is_returning: bool,
    /// Number of times that returning traffic was taken away again.
    #[serde(default)]
    pub taken_back: u32,
    /// Time when the shift began, in milliseconds since 1970, by the clock of the peer that received the request.
    pub at_ms: u64,
    /// Time when `stays_percent` last changed, in milliseconds since 1970.
    pub step_ms: u64,
    /// Time when the shift expires, in milliseconds since 1970. `None`: it lasts until the region is healthy again.
    #[serde(default)]
    pub until_ms: Option<u64>,
    /// Operator who requested the shift. Empty if the cluster began it automatically.
    #[serde(default)]
    pub by: String,
    /// Reason for the shift, for people.
    #[serde(default)]
    pub why: String,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

/// A change of the catalog that shifts traffic away from a region, or lets it return.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShiftChange {
    /// Shifts the traffic of a region. An existing shift of the region is replaced.
    Begin {
        /// Region that loses traffic.
        region: RegionName,
        /// Cause of the shift: a failure, an operator or a drill.
        kind: ShiftKind,
        /// Region that gets the traffic first.
        #[serde(default)]
        to: Option<RegionName>,
        /// Percentage of the traffic that stays in the region.
        #[serde(default)]
        stays_percent: u8,
        /// Duration in milliseconds. `None`: until the region is healthy again.
        #[serde(default)]
        duration_ms: Option<u64>,
        /// Reason for the shift, for people.
        #[serde(default)]
        why: String,
    },
    /// Changes the percentage of the traffic that stays in the region.
    Turn {
        /// Region whose share of its traffic changes.
        region: RegionName,
        /// Revision in which the shift began.
        begun: u64,
        /// Percentage of the traffic that stays in the region.
        stays_percent: u8,
        /// True if the traffic is returning.
        is_returning: bool,
        /// New reason for the shift, for people.
        #[serde(default)]
        why: Option<String>,
    },
    /// Ends a shift.
    End {
        /// Region that gets its traffic back.
        region: RegionName,
        /// Revision in which the shift began. `None`: any shift of the region.
        #[serde(default)]
        begun: Option<u64>,
    },
}

impl ShiftChange {
    /// Returns the region of the shift.
    pub fn region(&self) -> &RegionName {
        match self {
            Self::Begin { region, .. } | Self::Turn { region, .. } | Self::End { region, .. } => region,
        }
    }

    /// Returns a short description of the change, for the history of the catalog.
    pub fn summary(&self) -> String {
        match self {
            Self::Begin {
                region, to: Some(to), ..
            } => format!("shift region \"{region}\" to \"{to}\""),
            Self::Begin { region, to: None, .. } => format!("shift region \"{region}\""),
            Self::Turn {
                region, stays_percent, ..
            } => format!("shift of region \"{region}\": {stays_percent} % stay"),
            Self::End { region, .. } => format!("restore region \"{region}\""),
        }
    }
}
