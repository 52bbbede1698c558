//! Finds out whether a pool is overloaded: requests wait for so long that many of their clients give up.
//!
//! A node that works for clients who have left has no time for those who still wait, so a queue that is too long serves
//! nobody. In overload, requests therefore wait only briefly, and the rest are refused. A long queue alone is no
//! overload, because patient clients would rather wait.

use std::time::Duration;

use super::atomics::{AtomicFloat, AtomicMoment, Moment};

/// Minimum wait of a client that gives up. Programs cancel requests earlier for reasons of their own.
const PATIENCE_MIN: Duration = Duration::from_millis(250);
/// Weight of a request in the share of lost ones.
const LOSS_GAIN: f32 = 1.0 / 32.0;
/// Minimum time between two requests that count in the shares. A browser that leaves a page gives up dozens of requests at
/// the same moment, and is only one client.
const COUNTED_GAP: Duration = Duration::from_millis(4);
/// Share of lost requests at which an overload begins, and the share that it needs to go on.
const BEGINS_AT: f32 = 0.25;
const LASTS_AT: f32 = 0.1;
/// Share of clients that give up, for any reason, from which on the pool has collapsed. Little is lost then by trying
/// limits that no node has shown.
const COLLAPSED_AT: f32 = 0.8;
/// Time for which an overload outlasts its last sign: the patience of clients, within these bounds.
const OUTLASTS_MIN: Duration = Duration::from_secs(1);
const OUTLASTS_MAX: Duration = Duration::from_secs(10);
/// Maximum wait in overload, as a part of the patience of clients. A longer queue would serve no more of them.
const WAIT_PART: u32 = 20;

/// The signs of overload in one pool.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// Moving share of the requests that were given up in a queue, or refused.
    losses: AtomicFloat,
    /// Moving share of the requests that were given up, of those that were not refused.
    departures: AtomicFloat,
    /// Moving share of the requests that have found a free worker.
    idleness: AtomicFloat,
    counted_at: AtomicMoment,
    /// Moving average of the seconds after which clients give up.
    patience: AtomicFloat,
    /// End of the overload by the signs at this peer, and by those at others. Peers report only the first, because they
    /// would otherwise keep each other in overload forever.
    until: AtomicMoment,
    elsewhere_until: AtomicMoment,
    /// Start of the overload by the signs at this peer.
    since: AtomicMoment,
}

impl Overload {
    pub(super) fn is_on(&self, now: Moment) -> bool {
        now < self.until.get().max(self.elsewhere_until.get())
    }

    pub(super) fn wait_max(&self) -> Duration {
        self.patience() / WAIT_PART
    }

    pub(super) fn count_served(&self, has_found_free_worker: bool, now: Moment) {
        let has_signs = self.losses.get() > 0.0 || self.departures.get() > 0.0;
        if has_signs && self.takes_count(now) {
            self.losses.approach(0.0, LOSS_GAIN);
            self.departures.approach(0.0, LOSS_GAIN);
            self.idleness.approach(f32::from(has_found_free_worker), LOSS_GAIN);
        }
    }

    /// Counts a client that has left after this time. Returns true if the pool has collapsed.
    pub(super) fn count_departure(&self, waited: Duration, was_queued: bool, now: Moment) -> bool {
        if waited < PATIENCE_MIN {
            return false;
        }
        if !self.takes_count(now) {
            return self.departures.get() >= COLLAPSED_AT;
        }
        let gain = if self.patience.get() == 0.0 { 1.0 } else { 0.25 };
        self.patience.approach(waited.as_secs_f32(), gain);

        let has_collapsed = self.departures.approach(1.0, LOSS_GAIN) >= COLLAPSED_AT;
        if was_queued || has_collapsed {
            let needed = if self.is_on(now) { LASTS_AT } else { BEGINS_AT };
            self.count_loss(needed, now);
        }
        has_collapsed
    }

    /// Counts a request that is refused. With waits as short as in overload, a small pool refuses some at any load. So
    /// refusals only keep the overload going while there are more of them than idle workers could have served.
    pub(super) fn count_refusal(&self, now: Moment) {
        if self.takes_count(now) {
            self.count_loss(LASTS_AT.max(self.idleness.get()), now);
        }
    }

    /// Counts a lost request. It is a sign of overload if the share of those has reached `needed`.
    fn count_loss(&self, needed: f32, now: Moment) {
        self.idleness.approach(0.0, LOSS_GAIN);
        if self.losses.approach(1.0, LOSS_GAIN) >= needed {
            if self.until.get() <= now {
                self.since.set(now);
            }
            self.until.set(now.plus(self.grace_period()));
        }
    }

    fn takes_count(&self, now: Moment) -> bool {
        let is_due = self.counted_at.get().plus(COUNTED_GAP) <= now;
        if is_due {
            self.counted_at.set(now);
        }
        is_due
    }

    /// Returns the time for which an overload or a trial outlasts its last sign.
    pub(super) fn grace_period(&self) -> Duration {
        self.patience().clamp(OUTLASTS_MIN, OUTLASTS_MAX)
    }

    /// Returns the seconds from the first to the last sign of the current overload; 0 if there is none.
    pub(super) fn seconds_so_far(&self, now: Moment) -> f32 {
        let until = self.until.get();
        if now < until {
            until.minus(self.grace_period()).seconds_since(self.since.get())
        } else {
            0.0
        }
    }

    /// Returns the patience of clients, if the signs at this peer show an overload.
    pub(super) fn own_report(&self, now: Moment) -> Option<Duration> {
        (now < self.until.get()).then(|| self.patience())
    }

    /// Joins the overload of another peer, which would otherwise get no place at the nodes.
    pub(super) fn adopt(&self, patience: Duration, until: Moment, now: Moment) {
        if self.own_report(now).is_none() {
            self.patience.set(patience.as_secs_f32());
        }
        self.elsewhere_until.set(until);
    }

    pub(super) fn patience(&self) -> Duration {
        Duration::from_secs_f32(self.patience.get()).max(PATIENCE_MIN)
    }
}
