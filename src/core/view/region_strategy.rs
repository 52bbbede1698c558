//! Chooses a region where the client's location does not decide.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::model::{RegionName, RegionStrategy};
use crate::sys::Rng;

/// Difference of two round-trip times below which regions count as equally far.
const EQUALLY_FAR: Duration = Duration::from_millis(10);

/// Properties of a region that a region strategy compares.
pub(super) struct RegionStats {
    pub(super) weight: f64,
    /// Median latency of the checks of the region's usable nodes; `None` if it was not measured from here.
    pub(super) latency: Option<Duration>,
}

/// A prepared choice among regions, which are identified by their index.
#[derive(Debug, PartialEq)]
pub(super) enum RegionChooser {
    /// Round robin over this number of regions.
    Turns(usize),
    /// Weighted random choice. Holds the cumulative weights.
    Weights(Vec<f64>),
    /// Always the region with this index.
    One(usize),
    /// No choice: there is no region, or the strategy does not choose among them.
    Nobody,
}

impl RegionChooser {
    /// Prepares the choice that `strategy` makes among the regions in `names`.
    pub(super) fn new(
        strategy: RegionStrategy,
        names: &[RegionName],
        stats: impl Fn(&RegionName) -> RegionStats,
    ) -> Self {
        if names.is_empty() {
            return Self::Nobody;
        }

        match strategy {
            RegionStrategy::Nearest | RegionStrategy::Any => Self::Nobody,
            RegionStrategy::RoundRobin => Self::Turns(names.len()),
            RegionStrategy::Weighted => {
                let mut sum = 0.0;
                let mut cumulative_weights = Vec::with_capacity(names.len());
                for name in names {
                    sum += stats(name).weight;
                    cumulative_weights.push(sum);
                }
                Self::Weights(cumulative_weights)
            }
            RegionStrategy::LeastLatency => {
                // A region without a measurement may be far away, so it comes last.
                let latency = |name: &RegionName| stats(name).latency.unwrap_or(Duration::MAX);
                let nearest = (0..names.len()).min_by_key(|&index| latency(&names[index]));
                nearest.map_or(Self::Nobody, Self::One)
            }
        }
    }

    /// Returns the index of the region for the next request. `turns`: position of `round_robin`.
    pub(super) fn choose(&self, turns: &AtomicUsize, rng: &mut Rng) -> Option<usize> {
        match self {
            Self::Turns(count) => Some(turns.fetch_add(1, Relaxed) % count),
            Self::Weights(_) | Self::One(_) | Self::Nobody => self.choose_substitute(rng),
        }
    }

    /// Returns the index of a region that replaces an unusable one. Chooses at random instead of round robin: advancing
    /// the turn would give all these requests to the same region.
    pub(super) fn choose_substitute(&self, rng: &mut Rng) -> Option<usize> {
        match self {
            Self::Turns(count) => Some(rng.below(*count)),
            Self::Weights(sums) => {
                let drawn = rng.fraction() * sums.last()?;
                Some(sums.partition_point(|&sum| sum <= drawn).min(sums.len() - 1))
            }
            Self::One(index) => Some(*index),
            Self::Nobody => None,
        }
    }
}

/// Returns the regions that are clearly nearer than the farthest one, the nearest first. A region without a measurement
/// may be far away. The regions that are left out share the requests that these cannot serve.
pub(super) fn nearer_regions(
    names: &[RegionName],
    distance: impl Fn(&RegionName) -> Option<Duration>,
) -> Vec<RegionName> {
    let mut regions: Vec<(Duration, &RegionName)> = names
        .iter()
        .map(|name| (distance(name).unwrap_or(Duration::MAX), name))
        .collect();
    regions.sort_unstable();
    let farthest = regions.last().map_or(Duration::ZERO, |(distance, _)| *distance);
    let nearer = regions
        .into_iter()
        .filter(|(distance, _)| farthest.saturating_sub(*distance) >= EQUALLY_FAR);
    nearer.map(|(_, name)| name.clone()).collect()
}

/// Returns the lower median of these times; `None` if the list is empty.
pub(super) fn median(mut times: Vec<Duration>) -> Option<Duration> {
    let middle = times.len().checked_sub(1)? / 2;
    Some(*times.select_nth_unstable(middle).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(strategy: RegionStrategy) -> [usize; 3] {
        let names: Vec<RegionName> = ["a", "b", "c"].map(|name| name.parse().unwrap()).into();
        let stats_of = |name: &RegionName| match name.as_str() {
            "a" => RegionStats {
                weight: 1.0,
                latency: None,
            },
            "b" => RegionStats {
                weight: 2.0,
                latency: Some(Duration::from_millis(20)),
            },
            _ => RegionStats {
                weight: 1.0,
                latency: Some(Duration::from_millis(30)),
            },
        };
        let chooser = RegionChooser::new(strategy, &names, stats_of);
        let (turns, mut rng) = (AtomicUsize::new(0), Rng::from_seed(1));
        let mut counts = [0; 3];
        for _ in 0..1_200 {
            if let Some(at) = chooser.choose(&turns, &mut rng) {
                counts[at] += 1;
            }
        }
        counts
    }

    #[test]
    fn each_region_strategy_distributes_picks() {
        assert_eq!(shares(RegionStrategy::RoundRobin), [400; 3]);
        assert_eq!(shares(RegionStrategy::LeastLatency), [0, 1_200, 0]);
        let [a, b, c] = shares(RegionStrategy::Weighted);
        assert!(
            a.abs_diff(300) < 60 && b.abs_diff(600) < 60 && c.abs_diff(300) < 60,
            "{a} {b} {c}"
        );
        assert_eq!(shares(RegionStrategy::Nearest), [0; 3]);
    }
}
