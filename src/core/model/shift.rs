//! Shifts, which keep traffic away from a region.

use std::time::Duration;

use crate::model::RegionName;
use crate::settings::{Bool, Positive, SettingType, defaults, duration, section};

/// The part of a region's traffic that stays in the region during a shift: 0 to 100 percent.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct RetainedShare(u8);

impl RetainedShare {
    /// All traffic stays: there is no shift.
    pub const ALL: Self = Self(100);
    /// No traffic stays in the region.
    pub const NONE: Self = Self(0);

    /// Creates the part of a region's traffic that stays there, in percent; `None` above 100.
    pub const fn new(percent: u8) -> Option<Self> {
        if percent <= 100 { Some(Self(percent)) } else { None }
    }

    /// Returns the part of the traffic that stays in the region, in percent.
    pub fn percent(self) -> u8 {
        self.0
    }

    /// Returns the part of the traffic that stays in the region, as a fraction from 0 to 1.
    pub fn part(self) -> f64 {
        f64::from(self.0) / 100.0
    }
}

/// A shift, which keeps traffic away from a region.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Shift {
    /// The shifted region.
    pub region: RegionName,
    /// Part of the traffic that stays in the region.
    pub stays: RetainedShare,
    /// Region that gets the traffic first; `None`: the same ones as if the region were down.
    pub to: Option<RegionName>,
}

section! {
    /// Settings for shifting traffic away from failed regions, and for its return.
    #[derive(Clone, Debug, PartialEq)]
    pub struct RegionFailoverPolicy {
        /// Keeps traffic away from a failed region until the region has been healthy for a while. Requests that the
        /// region cannot serve go to other regions in any case.
        enabled: bool = Bool.default(true),
        /// Time for which a region must be down (none of its nodes is usable) before its traffic is kept away.
        after: Duration = duration("1s", "24h").default("15s"),
        /// Time for which a region must be healthy (at least half of its nodes are usable) before its traffic returns.
        stable: Duration = duration("1s", "24h").default("5m"),
        /// Duration of each step while traffic returns: 10, 25, 50 percent, then all.
        step: Duration = duration("1s", "1h").default("1m"),
        /// While traffic returns, it is taken away again if the error rate of the region is higher than that of the
        /// others by more than this many percentage points. Drills have the same limit.
        errors_percent: f64 = Positive(100.0).default(5),
        /// Duration of a shift by an operator who does not set one.
        manual: Duration = duration("1s", "30d").default("4h"),
    }
}

impl Default for RegionFailoverPolicy {
    fn default() -> Self {
        defaults(Self::read)
    }
}

impl RegionFailoverPolicy {
    /// Parts of the traffic that stay in the region in each step while it returns.
    pub const STEPS: [RetainedShare; 4] = [
        RetainedShare(10),
        RetainedShare(25),
        RetainedShare(50),
        RetainedShare::ALL,
    ];
}
