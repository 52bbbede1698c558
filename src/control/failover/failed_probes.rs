//! Servers that failed a probe. They are the last choice for a while, and for as long as no server of their region
//! responds. So a server that works is found even behind many dead ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::ServerId;

/// Time for which a server that failed a probe is the last choice.
const LAST_CHOICE_FOR: Duration = Duration::from_secs(300);

/// The servers that are the last choice because their last probe failed.
#[derive(Debug, Default)]
pub(super) struct FailedProbes(BTreeMap<ServerId, FailedProbe>);

#[derive(Debug)]
struct FailedProbe {
    at: Instant,
    /// Time until which the server is the last choice.
    until: Instant,
}

impl FailedProbes {
    /// Records the result of a probe.
    pub(super) fn record_result(&mut self, server: &ServerId, has_passed: bool, now: Instant) {
        if has_passed {
            self.0.remove(server);
        } else {
            self.0.insert(
                server.clone(),
                FailedProbe {
                    at: now,
                    until: now + LAST_CHOICE_FOR,
                },
            );
        }
    }

    /// Lets servers that failed a probe remain the last choice, because no server of their region has responded.
    pub(super) fn extend<'s>(&mut self, servers: impl Iterator<Item = &'s ServerId>, now: Instant) {
        for server in servers {
            if let Some(failed) = self.0.get_mut(server) {
                failed.until = now + LAST_CHOICE_FOR;
            }
        }
    }

    /// Removes servers that are no longer the last choice.
    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, failed| now < failed.until);
    }

    /// Returns the time at which a server failed its last probe, if it is the last choice because of that.
    pub(super) fn failed_at(&self, server: &ServerId) -> Option<Instant> {
        self.0.get(server).map(|failed| failed.at)
    }

    /// Returns the servers that are the last choice.
    pub(super) fn servers(&self) -> impl Iterator<Item = &ServerId> {
        self.0.keys()
    }
}
