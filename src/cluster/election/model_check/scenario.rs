//! The events of one run of the checker, and their limits.

use std::time::Duration;

use evenkeel_core::model::Electors;

use crate::election::event::ElectorsChange;
use crate::election::safety_rules::SafetyRules;

/// The possible events, and their maximum numbers.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    pub(super) rules: SafetyRules,
    /// The peers: name, initial disk, and the first electors in the settings.
    pub(super) peers: Vec<(&'static str, Disk, Option<&'static str>)>,
    /// The indexes of the peers that campaign.
    pub(super) candidates: &'static [usize],
    /// The highest term.
    pub(super) term_max: u64,
    /// The number of crashes that keep the disk, and the peers that may crash.
    pub(super) crashes: u8,
    pub(super) crash_peers: &'static [usize],
    /// The number of crashes that lose the disk, and the peers that they may affect.
    pub(super) wipes: u8,
    pub(super) wipe_peers: &'static [usize],
    /// Lets these crashes damage only the last accepted value, and keep the ballot.
    pub(super) damaged: bool,
    /// The number of proposed values after the first one.
    pub(super) writes: u8,
    pub(super) changes: Vec<ElectorsChange>,
    /// Makes writing a ballot take time, so that a crash may come before the end of the write.
    pub(super) slow_disk: bool,
    /// The initial leader, which all peers know.
    pub(super) led_by: Option<usize>,
    /// The number of steps of [`STEP`] by which the clock advances.
    pub(super) steps: u8,
    /// The number of periodic heartbeats.
    pub(super) heartbeats: u8,
    /// The number of times that a leader notices a pause of its own.
    pub(super) pauses: u8,
    /// The peers that may ask others for their committed values, at any time.
    pub(super) catch_up: &'static [usize],
    /// Omits events without a lasting effect: candidates win every pre-vote, which allows more elections than there
    /// would be, and messages that acknowledge or propose nothing, or only decline, are lost.
    pub(super) omits_redundant: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Disk {
    /// The disk is empty.
    Empty,
    /// The first value is committed in term 1, by these electors.
    Committed(&'static str),
}

/// A step of the clock. Three steps are as long as a lease, and four are longer than the minimum election timeout.
pub(super) const STEP: Duration = Duration::from_millis(90);

pub(super) fn electors(ids: &str) -> Electors {
    Electors::new(ids.split(',').map(|id| id.parse().unwrap())).unwrap()
}
