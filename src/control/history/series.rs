//! The series of records on disk, with their retention and the length of their windows.

use std::time::Duration;

use evenkeel_core::model::bounds::{HISTORY_WINDOW_BYTES_MAX, HISTORY_WINDOW_BYTES_MIN};
use evenkeel_core::settings::{BYTES, SettingType, Text, ValueError, defaults, duration, section};

/// The interval between stored samples.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum SampleInterval {
    /// The interval at which the samples were measured.
    Measured,
    /// Five minutes.
    FiveMinutes,
    /// An hour.
    Hour,
}

impl SampleInterval {
    /// All intervals, the shortest first.
    pub const ALL: [Self; 3] = [Self::Measured, Self::FiveMinutes, Self::Hour];

    /// Returns the time between two samples in milliseconds; `None`: it is set in the settings.
    pub fn interval_ms(self) -> Option<u64> {
        match self {
            Self::Measured => None,
            Self::FiveMinutes => Some(300_000),
            Self::Hour => Some(3_600_000),
        }
    }

    /// Returns the finer samples from which these are computed.
    pub(super) fn finer_interval(self) -> Option<Self> {
        match self {
            Self::Measured => None,
            Self::FiveMinutes => Some(Self::Measured),
            Self::Hour => Some(Self::FiveMinutes),
        }
    }
}

/// A series of records, which is stored separately from the others.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) enum RecordSeries {
    Events,
    Samples(SampleInterval),
    SpeedTests,
}

impl RecordSeries {
    pub(super) const ALL: [Self; 5] = [
        Self::Events,
        Self::Samples(SampleInterval::Measured),
        Self::Samples(SampleInterval::FiveMinutes),
        Self::Samples(SampleInterval::Hour),
        Self::SpeedTests,
    ];

    /// Returns the series with this [name](Self::name).
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|series| series.name() == name)
    }

    /// Returns the prefix of the folder names of its windows.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::Samples(SampleInterval::Measured) => "samples",
            Self::Samples(SampleInterval::FiveMinutes) => "samples-5m",
            Self::Samples(SampleInterval::Hour) => "samples-1h",
            Self::SpeedTests => "speed-tests",
        }
    }
}

const MIB: u64 = 1024 * 1024;

const UNITS: [(&str, u64); 2] = [("GiB", 1024 * MIB), ("MiB", MIB)];

/// Minimum quota. A smaller one would not hold a window of each kind of data.
const QUOTA_MIN: u64 = 16 * MIB;

const QUOTA_MAX: u64 = 1024 * 1024 * MIB;

const QUOTA: Text<u64> = Text::new("a size from \"16MiB\" to \"1024GiB\"", parse_quota, |bytes| {
    let (unit, factor) = UNITS
        .into_iter()
        .find(|(_, factor)| bytes.is_multiple_of(*factor))
        .unwrap_or(("B", 1));
    format!("\"{}{unit}\"", bytes / factor)
});

fn parse_quota(text: &str) -> Result<u64, ValueError> {
    match (BYTES.parse)(text)? {
        ..QUOTA_MIN => Err(ValueError::new("it is less than 16MiB")),
        bytes @ QUOTA_MIN..=QUOTA_MAX => Ok(bytes),
        _ => Err(ValueError::new("it is more than 1024GiB")),
    }
}

section! {
    /// The retention of each series, and the maximum size of the history.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    pub struct Retention {
        /// Retention time of samples at full resolution.
        samples: Duration = duration("10m", "366d").default("24h").named("keep"),
        /// Retention time of 5-minute samples.
        samples_5m: Duration = duration("1h", "366d").default("7d").named("keep_5m"),
        /// Retention time of 1-hour samples.
        samples_1h: Duration = duration("1h", "366d").default("30d").named("keep_1h"),
        /// Retention time of events and speed tests.
        events: Duration = duration("10m", "366d").default("30d").named("keep_events"),
        /// Maximum disk space for the history. If it is not enough, the oldest data is deleted earlier, beginning with
        /// the kind of data that takes most. The history never takes more than half of the disk.
        bytes_max: u64 = QUOTA.default("1GiB").named("quota"),
    }
}

impl Default for Retention {
    fn default() -> Self {
        defaults(Self::read)
    }
}

impl Retention {
    /// The approximate number of windows of a series. Expired records are removed one window at a time.
    const WINDOWS: u64 = 10;
    /// The ratio between the maximum size of the history and that of one window.
    const PARTS: u64 = 32;

    pub(super) fn retention_ms(&self, series: RecordSeries) -> u64 {
        let retention = match series {
            RecordSeries::Samples(SampleInterval::Measured) => self.samples,
            RecordSeries::Samples(SampleInterval::FiveMinutes) => self.samples_5m,
            RecordSeries::Samples(SampleInterval::Hour) => self.samples_1h,
            RecordSeries::Events | RecordSeries::SpeedTests => self.events,
        };
        u64::try_from(retention.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the time for which any record is kept, in milliseconds.
    pub(super) fn longest_ms(&self) -> u64 {
        let retentions = RecordSeries::ALL.map(|series| self.retention_ms(series));
        retentions.into_iter().max().unwrap_or_default()
    }

    /// Returns the shortest interval, at least `shortest`, whose samples of this age are still stored.
    pub(super) fn stored_interval(&self, shortest: SampleInterval, age_ms: u64) -> SampleInterval {
        let is_stored = |interval: &SampleInterval| {
            *interval >= shortest && self.retention_ms(RecordSeries::Samples(*interval)) >= age_ms
        };
        SampleInterval::ALL
            .into_iter()
            .find(is_stored)
            .unwrap_or(SampleInterval::Hour)
    }

    /// Returns the length of a window of the series.
    pub(super) fn window_ms(&self, series: RecordSeries) -> u64 {
        (self.retention_ms(series) / Self::WINDOWS).max(1)
    }

    /// Returns the size at which a new window begins. It is a small part of the maximum, so that little is lost when a
    /// window is removed to free space, and a start after a crash reads little.
    pub(super) fn window_bytes_max(&self) -> u64 {
        (self.bytes_max / Self::PARTS).clamp(HISTORY_WINDOW_BYTES_MIN, HISTORY_WINDOW_BYTES_MAX)
    }
}
