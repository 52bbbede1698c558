//! Decides when the leader sends a heartbeat, and to which peers.
//!
//! The other electors get every heartbeat. A heartbeat to a peer that is no elector is an *announcement*. Such a peer
//! gets one after each commit and each new link, and otherwise at a long interval. A leader without other peers has no
//! timer.

use std::time::{Duration, Instant};

use evenkeel_core::model::{EntryId, PeerId};

use crate::election::machine::{Election, ElectionRole};
use crate::election::settings::{ANNOUNCED_EVERY, ElectionTiming};

/// The timers of a leader. A timer is `None` while it has no recipient.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct HeartbeatSchedule {
    /// Time of the next heartbeat to the other electors. For a sole elector, it is the time of the next announcement.
    heartbeat_at: Option<Instant>,
    /// Time of the next announcement to the peers with the timers of `wan`.
    wan_announcement_at: Option<Instant>,
    /// Position of the newest committed value that was announced.
    announced: Option<EntryId>,
}

impl HeartbeatSchedule {
    /// Returns the schedule of a new leader, whose first heartbeat is due at once.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            heartbeat_at: Some(now),
            wan_announcement_at: None,
            announced: None,
        }
    }

    /// Returns the time of the next heartbeat to any peer.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.heartbeat_at.into_iter().chain(self.wan_announcement_at).min()
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next_deadline().is_some_and(|at| at <= now)
    }
}

impl Election {
    /// Returns the recipients of the heartbeat that the leader sends now, and schedules the next heartbeat.
    pub(super) fn advance_heartbeat_schedule(&mut self, newest_commit: Option<EntryId>, now: Instant) -> Vec<PeerId> {
        let mut recipients = self.other_electors();
        let is_sole_elector = recipients.is_empty();
        let interval = self.heartbeat_interval();
        let non_electors = self.linked.iter().filter(|peer| !recipients.contains(peer));
        let (wan_peers, near_peers): (Vec<&PeerId>, Vec<&PeerId>) =
            non_electors.partition(|peer| self.wan_peers.contains(*peer));
        let ElectionRole::Leader(leader) = &mut self.role else {
            return Vec::new();
        };

        let schedule = &mut leader.schedule;
        let has_new_commit = schedule.announced != newest_commit;
        schedule.announced = newest_commit;

        if is_sole_elector {
            if near_peers.is_empty() {
                schedule.heartbeat_at = None;
            } else if has_new_commit || schedule.heartbeat_at.is_none_or(|at| at <= now) {
                schedule.heartbeat_at = Some(now + interval);
                recipients.extend(near_peers.into_iter().cloned());
            }
        } else {
            schedule.heartbeat_at = Some(now + interval);
            if has_new_commit || leader.number % u64::from(ANNOUNCED_EVERY) == 1 {
                recipients.extend(near_peers.into_iter().cloned());
            }
        }

        if wan_peers.is_empty() {
            schedule.wan_announcement_at = None;
        } else if has_new_commit || schedule.wan_announcement_at.is_none_or(|at| at <= now) {
            schedule.wan_announcement_at = Some(now + ElectionTiming::wan().non_elector_heartbeat_interval());
            recipients.extend(wan_peers.into_iter().cloned());
        }

        recipients
    }

    /// Announces the committed value again with the next heartbeat, because a peer may not have it. A sole elector has
    /// no frequent heartbeats, so its next one is due at once.
    pub(super) fn repeat_announcement(&mut self, now: Instant) {
        let is_sole_elector = self.leads_as_sole_elector();
        let ElectionRole::Leader(leader) = &mut self.role else {
            return;
        };

        leader.schedule.announced = None;
        if is_sole_elector {
            leader.schedule.heartbeat_at = Some(now);
        }
    }

    /// Moves each timer of the leader to the time that `next_tick` returns for its interval, if that is earlier.
    pub(super) fn align_heartbeats(&mut self, next_tick: impl Fn(Duration) -> Instant) {
        let interval = self.heartbeat_interval();
        let ElectionRole::Leader(leader) = &mut self.role else {
            return;
        };

        if let Some(at) = &mut leader.schedule.heartbeat_at {
            *at = next_tick(interval).min(*at);
        }
        if let Some(at) = &mut leader.schedule.wan_announcement_at {
            *at = next_tick(ElectionTiming::wan().non_elector_heartbeat_interval()).min(*at);
        }
    }

    fn heartbeat_interval(&self) -> Duration {
        if self.leads_as_sole_elector() {
            self.settings.timing.non_elector_heartbeat_interval()
        } else {
            self.settings.timing.heartbeat
        }
    }
}
