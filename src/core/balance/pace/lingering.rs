//! Finds out whether a pool has requests that *linger*: their node has long been responding promptly to later ones.
//!
//! Such a request is costly, or it is a long poll whose kind has not shown that. Nothing tells which, and the number of
//! requests at a node then says little about its queue. So the pool holds nothing back for it, and distrusts the speeds
//! that rest on it. A node with one worker overtakes no request, so the pools that gain most by waiting are not affected.

use std::time::Duration;

use super::atomics::{AtomicMoment, Moment};

/// Age from which on a request lingers, as a multiple of the usual time and of the time of the later request: this many
/// standard deviations of their logarithm, within these bounds.
const AGE_SPREADS: f32 = 3.0;
const AGE_TIMES_MIN: f32 = 5.0;
const AGE_TIMES_MAX: f32 = 8.0;
/// Time for which a sign lasts, as a multiple of the usual time. By then, another lingering request has been found.
const LASTS_TIMES: f32 = 25.0;

/// One request of a node, and the next one when it has ended. The long ones are watched for most of the time.
#[derive(Debug, Default)]
pub(super) struct WatchedRequest {
    since: AtomicMoment,
}

impl WatchedRequest {
    /// Watches a new request if no other one is watched. If this returns true, call [`Self::end`] at its end.
    pub(super) fn begin(&self, now: Moment) -> bool {
        let is_free = self.since.get() == Moment::LONG_AGO;
        if is_free {
            self.since.set(now);
        }
        is_free
    }

    pub(super) fn end(&self) {
        self.since.set(Moment::LONG_AGO);
    }
}

/// The signs of lingering requests in one pool.
#[derive(Debug, Default)]
pub(super) struct LingeringSigns {
    /// End of the signs at this peer, and of those at others. Peers report only the first, or they would never end.
    until: AtomicMoment,
    elsewhere_until: AtomicMoment,
}

impl LingeringSigns {
    pub(super) fn are_seen(&self, now: Moment) -> bool {
        self.are_seen_here(now) || now < self.elsewhere_until.get()
    }

    pub(super) fn are_seen_here(&self, now: Moment) -> bool {
        now < self.until.get()
    }

    /// Compares the watched request of a node with one that it has just served in `time_s`. `usual_s` and
    /// `spread` are those of the pool.
    pub(super) fn compare(&self, watched: &WatchedRequest, time_s: f32, usual_s: f32, spread: f32, now: Moment) {
        let since = watched.since.get();
        if since == Moment::LONG_AGO {
            return;
        }
        let age_times = now.seconds_since(since) / usual_s.max(time_s);
        if age_times > AGE_TIMES_MIN && age_times > (AGE_SPREADS * spread).exp().min(AGE_TIMES_MAX) {
            self.until.set(now.plus(Duration::from_secs_f32(LASTS_TIMES * usual_s)));
        }
    }

    pub(super) fn adopt(&self, until: Moment) {
        self.elsewhere_until.set(until);
    }
}
