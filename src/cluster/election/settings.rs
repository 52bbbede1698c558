//! Settings of elections.

use std::time::Duration;

use evenkeel_core::model::{MinElectionTimeout, PeerId, Preset};
use evenkeel_core::sys::Rng;

/// Interval, in heartbeats, of those that are also sent to peers that are not electors. There are many such peers, and
/// they can wait.
pub(super) const ANNOUNCED_EVERY: u32 = 8;

/// Settings of an elector.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct ElectionSettings {
    /// Id of this peer.
    pub own: PeerId,
    /// Heartbeat interval and election timeouts.
    pub timing: ElectionTiming,
}

/// Heartbeat interval and election timeouts. The first follower campaigns soon after the minimum timeout, and the
/// others only if it fails. The next leader needs two rounds of requests to a majority and two disk writes. A leader
/// steps down if no majority responds for the minimum timeout.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct ElectionTiming {
    /// Interval between heartbeats: at most a third of the minimum timeout, so that one may be lost.
    pub(super) heartbeat: Duration,
    /// Time without votes after a heartbeat.
    pub(super) min_timeout: MinElectionTimeout,
    /// Time between the campaigns of two followers after the loss of their leader. It is enough for one to be elected,
    /// so that votes are not split.
    pub(super) turn: Duration,
    /// Range of the random delay before the next campaign after a split vote.
    pub(super) retry_delay: (Duration, Duration),
    /// Additional time before a campaign for the first leader of a cluster.
    pub(super) founding_delay: Duration,
}

/// Number of turns in the minimum timeout.
const TURNS: u32 = 3;
/// The shortest turn, in which a slow disk can write a vote.
const TURN_MIN: Duration = Duration::from_millis(50);
/// Part of its turn that a follower waits: other peers received the last heartbeat a little later.
const TURN_BEGIN: (f64, f64) = (0.05, 0.15);

/// Number of minimum timeouts for which a peer leaves the first election to others.
const YIELDED_TIMEOUTS: u32 = 10;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(120);

impl ElectionTiming {
    /// Returns the values of a preset.
    pub fn from_preset(preset: Preset) -> Self {
        let (heartbeat_ms, min_timeout_ms) = match preset {
            Preset::Local => (30, 100),
            Preset::Lan => (100, 300),
            Preset::Wan => (500, 1_500),
        };
        Self::new(
            Duration::from_millis(heartbeat_ms),
            Duration::from_millis(min_timeout_ms),
        )
        .expect("the presets are in range")
    }

    /// Returns the values toward a peer with the timers of `wan`, whatever the preset of this peer is.
    pub(super) fn wan() -> Self {
        Self::from_preset(Preset::Wan)
    }

    /// Creates custom values. `None` if the heartbeat interval is 0 or more than a third of the minimum timeout, or if
    /// the minimum timeout is longer than [`MinElectionTimeout::MAX`].
    pub fn new(heartbeat: Duration, min_timeout: Duration) -> Option<Self> {
        let min_timeout = MinElectionTimeout::new(min_timeout)?;
        let fits = !heartbeat.is_zero() && heartbeat * 3 <= min_timeout.get();
        let turn = (min_timeout.get() / TURNS).max(TURN_MIN);
        let retry_delay = (RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        fits.then_some(Self {
            heartbeat,
            min_timeout,
            turn,
            retry_delay,
            founding_delay: Duration::ZERO,
        })
    }

    /// Returns the values of a preset with another minimum timeout; `None` if that is out of range.
    pub fn with_timeout(self, min_timeout: Duration) -> Option<Self> {
        Self::new(self.heartbeat.min(min_timeout / 3), min_timeout)
    }

    /// Returns the delay of a step that counts as a pause of this peer.
    pub(super) fn pause_min(&self) -> Duration {
        self.min_timeout.get() / 6
    }

    /// Returns the longest time between two steps. With it, each pause of two thirds of the timeout is noticed.
    pub(super) fn step_interval_max(&self) -> Duration {
        self.min_timeout.get() / 2
    }

    /// Returns the same values, but the peer campaigns for the first leader of a new cluster only if no other peer is
    /// elected. The first leader creates the catalog, and this peer has nothing for it.
    #[must_use]
    pub fn yielding_first_election(self) -> Self {
        Self {
            founding_delay: self.min_timeout.get() * YIELDED_TIMEOUTS,
            ..self
        }
    }

    /// Returns values without any delay: every timer is due, and no vote is withheld. The model checker uses them to
    /// try all orders of events.
    #[cfg(test)]
    pub(super) fn without_delays() -> Self {
        Self {
            heartbeat: Duration::ZERO,
            min_timeout: MinElectionTimeout::default(),
            turn: Duration::ZERO,
            retry_delay: (Duration::ZERO, Duration::ZERO),
            founding_delay: Duration::ZERO,
        }
    }

    /// Returns the same values, but every follower may be the first to campaign, as early as possible.
    #[cfg(test)]
    pub(super) fn without_turns(self) -> Self {
        Self {
            turn: Duration::ZERO,
            ..self
        }
    }

    /// Returns the interval between heartbeats to peers that are not electors.
    pub(super) fn non_elector_heartbeat_interval(&self) -> Duration {
        self.heartbeat * ANNOUNCED_EVERY
    }

    /// Returns a random delay before the next campaign after a split vote.
    pub(super) fn random_retry_delay(&self, rng: &mut Rng) -> Duration {
        random_between(self.retry_delay.0, self.retry_delay.1, rng)
    }

    /// Returns the time that a follower waits before its campaign, once the electors grant votes again after the loss
    /// of their leader. `earlier_followers`: the number of followers whose turn is earlier.
    pub(super) fn random_campaign_delay(&self, earlier_followers: usize, rng: &mut Rng) -> Duration {
        let (least, most) = TURN_BEGIN;
        self.turn
            .mul_f64(earlier_followers as f64 + least + (most - least) * rng.fraction())
    }

    /// Returns a random election timeout: one to two times `silence`, the time for which no votes are granted.
    pub(super) fn random_election_timeout(silence: Duration, rng: &mut Rng) -> Duration {
        random_between(silence, silence * 2, rng)
    }
}

fn random_between(least: Duration, most: Duration, rng: &mut Rng) -> Duration {
    least + (most - least).mul_f64(rng.fraction())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_preset_tolerates_a_lost_heartbeat() {
        for preset in Preset::ALL {
            let timing = ElectionTiming::from_preset(preset);
            assert!(timing.heartbeat * 3 <= timing.min_timeout.get(), "{preset:?}");
        }
        let ms = Duration::from_millis;
        assert_eq!(ElectionTiming::new(ms(101), ms(300)), None);
        assert_eq!(ElectionTiming::new(ms(0), ms(300)), None);
        assert_eq!(ElectionTiming::new(ms(100), Duration::from_secs(601)), None);
    }
}
