//! The traffic of a period, from counters that grow until their process restarts. Everything that compares or shows
//! periods uses this module, so that all agree on what a request, an error and a restart is:
//!
//! - `history/sampler.rs` stores the traffic of each interval at one peer. Reports add up the intervals of all peers.
//! - `alert/traffic.rs` adds up the traffic of the last minute, as all peers report it to the leader.
//! - `failover/shift.rs` does the same from the beginning of the current step of a traffic shift.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Numbers of requests and errors, since the start of a peer or in a period.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Traffic {
    /// Number of requests sent, and of connections that were relayed or could not be opened. Serialized as `answers`,
    /// the name in earlier versions.
    #[serde(rename = "answers")]
    pub tries: u64,
    /// Number of requests and connections that failed, responses with status 5xx included.
    pub errors: u64,
}

impl Traffic {
    /// Returns the requests and errors since `before`. If the counter is lower than before, it was restarted, and its
    /// whole value is new.
    pub fn since(self, before: Self) -> Self {
        let before = if self.tries < before.tries {
            Self::default()
        } else {
            before
        };
        Self {
            tries: self.tries - before.tries,
            errors: self.errors.saturating_sub(before.errors),
        }
    }

    /// Returns the percentage of errors. It never exceeds 100, although a period may have more errors than requests: a
    /// request counts when it is sent, and its error when it fails.
    pub fn error_percent(self) -> f64 {
        self.errors as f64 * 100.0 / self.tries.max(self.errors).max(1) as f64
    }
}

impl std::ops::AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.tries += other.tries;
        self.errors += other.errors;
    }
}

/// Counters that begin at 0 when their process starts, and only grow until it ends.
pub trait Counters: Default {
    /// Adds the increase from `before` to `now`. A counter that is lower than before was restarted, so all of it is
    /// new.
    fn add_increase(&mut self, before: &Self, now: &Self);
}

impl Counters for u64 {
    fn add_increase(&mut self, before: &Self, now: &Self) {
        *self += now.checked_sub(*before).unwrap_or(*now);
    }
}

impl Counters for Traffic {
    fn add_increase(&mut self, before: &Self, now: &Self) {
        *self += now.since(*before);
    }
}

/// Increases each counter of a map by itself. Counters that are missing in `before` began at 0.
impl<K: Clone + Ord, C: Counters> Counters for BTreeMap<K, C> {
    fn add_increase(&mut self, before: &Self, now: &Self) {
        let none = C::default();
        for (name, now) in now {
            self.entry(name.clone())
                .or_default()
                .add_increase(before.get(name).unwrap_or(&none), now);
        }
    }
}
