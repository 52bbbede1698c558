//! The decisions about failing regions, as picks and problems read them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::balance::NodeCounts;
use crate::balance::hash::hash_bytes;
use crate::model::RegionName;

/// The failures of a pool that only the requests of this peer show.
#[derive(Debug, Default)]
pub struct PoolFailures {
    /// The regions that send some or nearly all of their requests elsewhere.
    pub detours: Vec<Detour>,
    /// True if all nodes that get requests fail nearly all of them.
    pub are_all_failing: bool,
    /// The regions that keep failing nearly all requests that they get, with or without a detour.
    pub failing_regions: Vec<RegionName>,
}

impl PoolFailures {
    /// Returns the detour of a region.
    pub fn detour(&self, region: &RegionName) -> Option<&Detour> {
        self.detours.iter().find(|detour| detour.region == *region)
    }

    /// Returns the regions that have lost their requests.
    pub fn moved_regions(&self) -> impl Iterator<Item = &RegionName> {
        self.detours
            .iter()
            .filter(|detour| detour.is_moved)
            .map(|detour| &detour.region)
    }
}

/// The division of the requests for one region between that region and the others.
#[derive(Debug)]
pub struct Detour {
    pub(crate) region: RegionName,
    /// True if only samples stay in the region. Otherwise, only samples leave it.
    pub(crate) is_moved: bool,
    /// One of this many requests is a sample.
    pub(crate) sample_interval: u64,
    pub(crate) samples_max: u64,
    /// The regions to which the requests must not go, including `region`.
    pub(crate) avoided: Arc<[RegionName]>,
    pub(crate) counts: Arc<DetourCounts>,
}

/// The requests of a detour. Other traffic of the same nodes is not counted, so both sides are comparable.
#[derive(Debug, Default)]
pub(crate) struct DetourCounts {
    turns: AtomicU64,
    pub(crate) home: Arc<NodeCounts>,
    pub(crate) away: Arc<NodeCounts>,
}

impl Detour {
    /// Decides on the next request. Returns true if it leaves the region.
    pub(crate) fn take_turn(&self) -> bool {
        // Each round has exactly one sample. Its place varies, because clients may repeat a sequence of requests.
        let turn = self.counts.turns.fetch_add(1, Relaxed);
        let round = turn / self.sample_interval;
        let sample_place = hash_bytes(&round.to_le_bytes()) % self.sample_interval;
        let is_due = turn % self.sample_interval == sample_place;

        let samples = if self.is_moved {
            &self.counts.home
        } else {
            &self.counts.away
        };
        let is_sample = is_due && samples.requests.load(Relaxed) < self.samples_max;
        is_sample != self.is_moved
    }
}
