//! Limits the frequent checks of nodes that are down. A node is checked several times per second, so that it gets
//! traffic as soon as it returns. If many nodes are down, the checks of all of them would take the processor from the
//! traffic, so most of them run less often.

use std::sync::Arc;

/// Number of checks that keep their pace, however many others fail.
const KEPT_MAX: usize = 20;
/// The pace of all others depends on how many checks began to fail after them, in units of this number.
const PACE_STEP: usize = 10;

/// The checks that fail now, and the order in which they began to fail.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// Number of checks that have begun to fail so far.
    failures: usize,
    /// Each check that keeps its pace holds a reference.
    kept: Arc<()>,
}

/// The place of one failing check in the order.
#[derive(Debug)]
pub(super) struct OutagePlace {
    number: usize,
    kept: Option<Arc<()>>,
}

impl Outage {
    /// Adds a check that begins to fail.
    pub(super) fn add_check(&mut self) -> OutagePlace {
        self.failures += 1;
        OutagePlace {
            number: self.failures,
            kept: None,
        }
    }

    /// Returns the factor by which the interval of a failing check is longer than usual. It is 1 for the first
    /// [`KEPT_MAX`] checks, and grows for the others with the square of the number of later failures. So the sum of all
    /// additional checks is limited, however many nodes are down.
    pub(super) fn slowdown(&self, place: &mut OutagePlace) -> u32 {
        if place.kept.is_none() && !self.is_limiting() {
            place.kept = Some(Arc::clone(&self.kept));
        }
        if place.kept.is_some() {
            return 1;
        }
        let steps = u32::try_from((self.failures - place.number) / PACE_STEP).unwrap_or(u32::MAX);
        steps.saturating_mul(steps).max(1)
    }

    /// Returns whether so many checks fail that some of them run less often.
    pub(super) fn is_limiting(&self) -> bool {
        Arc::strong_count(&self.kept) > KEPT_MAX
    }
}

impl OutagePlace {
    /// Returns whether the check keeps its pace.
    pub(super) fn keeps_pace(&self) -> bool {
        self.kept.is_some()
    }
}
