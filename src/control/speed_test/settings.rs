//! The settings for speed tests of a peer.

use std::time::Duration;

use evenkeel_core::settings::{Never, SettingType, defaults, duration, inline, section};

use super::address::AllowedTargets;

section! {
    /// Settings for speed tests in the configuration of a peer.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Settings {
        /// Addresses that speed tests may reach beyond the public internet.
        allowed: AllowedTargets = inline(AllowedTargets::read),
        /// Time between two speed tests to a peer in each region, ± 10 %. Each test sends a million bytes, with at most
        /// 100 Mbit/s.
        peers_every: Option<Duration> = Never(duration("1m", "30d")).default("1h"),
    }
}

impl Default for Settings {
    fn default() -> Self {
        defaults(Self::read)
    }
}
