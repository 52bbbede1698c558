//! `[history]`: what a peer stores about the past, for how long, and its disk quota.

use std::time::Duration;

use evenkeel_core::settings::{Bool, SectionReader, SettingType, defaults, duration, inline, section};

use super::series::Retention;

section! {
    /// Settings of the history.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    pub struct HistorySettings {
        /// Time between two samples of a node. Half of this time needs twice the disk space.
        interval: Duration = duration("1s", "5m").default("30s"),
        /// The retention of each kind of records.
        keep: Retention = inline(Retention::read),
    }
}

impl Default for HistorySettings {
    fn default() -> Self {
        defaults(Self::read)
    }
}

section! {
    /// The keys of `[history]`.
    struct HistoryKeys {
        /// Stores the history on disk. With `false`, the peer keeps its latest events until it stops, and no metrics.
        enabled: bool = Bool.default(true),
        settings: HistorySettings = inline(HistorySettings::read),
    }
}

impl HistorySettings {
    /// Reads `[history]`. Returns `None` if nothing is stored on disk, or if a key is invalid, which is reported.
    pub fn read_if_enabled(s: &mut SectionReader<'_>) -> Option<Self> {
        HistoryKeys::read(s)
            .filter(|keys| keys.enabled)
            .map(|keys| keys.settings)
    }
}
