//! Estimates how far a replica is behind its primary.
//!
//! A replica that has replayed everything it received, and is still receiving, is up to date. Otherwise it only knows
//! the commit time of its last transaction. That was an hour ago if nothing was written for an hour, although the
//! replica may lack nothing. But its lag cannot exceed the time since it was last up to date, which is remembered
//! here. So clients can go on reading from a replica whose primary has just died.
//!
//! A replica whose connection hangs has also replayed everything it received, until it notices
//! (`wal_receiver_timeout`, a minute). Therefore its position is compared with the positions that its primary had
//! written. These count up to the last response of the primary: once the primary is dead, no replica falls behind the
//! others.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use evenkeel_core::model::{PostgresRole, ReplicationState};

/// Lag of one server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    /// Time at which the server was last up to date.
    in_sync_at: Option<Instant>,
}

impl Lag {
    /// Returns the state that the server reports, with the lag of a replica capped at the time since it was last up to
    /// date. A replica that was up to date 2 seconds ago lags by at most 2 seconds, even if it reports an hour.
    pub(super) fn lower_reported_lag(&mut self, state: ReplicationState, now: Instant) -> ReplicationState {
        let lag_ms = match state.role {
            PostgresRole::Primary => {
                // The server may have written transactions that its next primary does not have.
                self.in_sync_at = None;
                return state;
            }
            PostgresRole::Replica { lag_ms } => lag_ms,
        };

        if lag_ms == Some(0) {
            self.in_sync_at = Some(now);
        }
        let since_in_sync = self.in_sync_at.map(|at| to_ms(now.saturating_duration_since(at)));
        let lag_ms = [lag_ms, since_in_sync].into_iter().flatten().min();
        ReplicationState {
            role: PostgresRole::Replica { lag_ms },
            ..state
        }
    }

    /// Forgets when the server was up to date, because it did not respond: it may come back with an old backup.
    pub(super) fn reset(&mut self) {
        self.in_sync_at = None;
    }
}

/// Number of log positions that are remembered. If there are more, every other one is dropped.
const POSITIONS_MAX: usize = 64;
/// Time after the last response of a primary during which primaries of earlier timelines are ignored.
const TIMELINE_LIFETIME: Duration = Duration::from_secs(60);

/// Log positions that the primary of a pool had written, with times.
#[derive(Debug, Default)]
pub(super) struct PrimaryLog {
    timeline: u32,
    /// Time of the last response of the primary.
    last_response_at: Option<Instant>,
    /// Log positions, each with the time at which the primary was first seen to have reached it.
    positions: VecDeque<(Instant, u64)>,
}

impl PrimaryLog {
    /// Returns the state that a server reports. The lag of a replica is raised to the age of the oldest log position
    /// of the primary that the replica lacks.
    pub(super) fn raise_reported_lag(
        &mut self,
        state: ReplicationState,
        position: u64,
        now: Instant,
    ) -> ReplicationState {
        match state.role {
            PostgresRole::Primary => {
                self.record_position(state.timeline, position, now);
                state
            }
            PostgresRole::Replica { lag_ms } => {
                // The age counts only up to the last response of the primary, so it stops growing when that dies.
                let oldest_missing = self.positions.iter().find(|(_, written)| *written > position);
                let missing_for_ms = match (oldest_missing, self.last_response_at) {
                    (Some((written_at, _)), Some(last_response_at)) => {
                        to_ms(last_response_at.saturating_duration_since(*written_at))
                    }
                    _ => 0,
                };
                ReplicationState {
                    role: PostgresRole::Replica {
                        lag_ms: lag_ms.map(|lag| lag.max(missing_for_ms)),
                    },
                    ..state
                }
            }
        }
    }

    /// Records that a primary has written its log up to `position`. Each promotion begins a higher `timeline`.
    fn record_position(&mut self, timeline: u32, position: u64, now: Instant) {
        let has_timeline_expired = self
            .last_response_at
            .is_none_or(|last_response_at| now.saturating_duration_since(last_response_at) > TIMELINE_LIFETIME);
        let is_replaced_primary = timeline < self.timeline && !has_timeline_expired;
        if is_replaced_primary {
            return;
        }

        // A log never becomes shorter, so a lower position is from a new database cluster.
        let is_new_cluster = self.positions.back().is_some_and(|(_, written)| *written > position);
        if timeline != self.timeline || is_new_cluster {
            *self = Self {
                timeline,
                ..Self::default()
            };
        }

        self.last_response_at = Some(now);
        let is_recorded = self.positions.back().is_some_and(|(_, written)| *written >= position);
        if is_recorded {
            return;
        }

        if self.positions.len() == POSITIONS_MAX {
            self.drop_every_other_position();
        }
        self.positions.push_back((now, position));
    }

    /// Halves the number of positions. The oldest position stays.
    fn drop_every_other_position(&mut self) {
        let mut is_kept = false;
        self.positions.retain(|_| {
            is_kept = !is_kept;
            is_kept
        });
    }
}

/// Returns whether a replica is further behind than `lag_max`, or its lag is unknown.
pub(super) fn exceeds_lag(replication: ReplicationState, lag_max: Duration) -> bool {
    match replication.role {
        PostgresRole::Primary => false,
        PostgresRole::Replica { lag_ms } => lag_ms.is_none_or(|lag_ms| lag_ms > to_ms(lag_max)),
    }
}

fn to_ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn replica(lag_ms: Option<u32>) -> ReplicationState {
        ReplicationState {
            role: PostgresRole::Replica { lag_ms },
            timeline: 1,
        }
    }

    #[test]
    fn the_lag_never_exceeds_the_time_since_the_replica_was_in_sync() {
        let (now, mut lag) = (sys::now(), Lag::default());
        assert_eq!(
            lag.lower_reported_lag(replica(Some(3_600_000)), now),
            replica(Some(3_600_000)),
            "there is no earlier observation"
        );
        assert_eq!(lag.lower_reported_lag(replica(None), now), replica(None));
        assert_eq!(lag.lower_reported_lag(replica(Some(0)), now), replica(Some(0)));
        assert_eq!(
            lag.lower_reported_lag(replica(Some(3_600_000)), now + 5 * S),
            replica(Some(5_000)),
            "the lag is limited after the primary died"
        );
        assert_eq!(lag.lower_reported_lag(replica(None), now + 6 * S), replica(Some(6_000)));
        assert_eq!(
            lag.lower_reported_lag(replica(Some(40)), now + 7 * S),
            replica(Some(40))
        );
        lag.reset();
        assert_eq!(
            lag.lower_reported_lag(replica(Some(3_600_000)), now + 8 * S),
            replica(Some(3_600_000)),
            "a reset removes the limit"
        );
    }

    #[test]
    fn a_disconnected_replica_lags_behind_the_log_of_its_primary() {
        let (now, mut log) = (sys::now(), PrimaryLog::default());
        let primary = |timeline| ReplicationState {
            role: PostgresRole::Primary,
            timeline,
        };
        let lag = |log: &mut PrimaryLog, position, at| match log.raise_reported_lag(replica(Some(0)), position, at).role
        {
            PostgresRole::Replica { lag_ms } => lag_ms,
            PostgresRole::Primary => None,
        };
        assert_eq!(
            lag(&mut log, 5, now),
            Some(0),
            "without a known primary the lag does not change"
        );
        for second in 0..200_u32 {
            log.raise_reported_lag(primary(1), 100 + u64::from(second), now + second * S);
        }
        assert!(log.positions.len() <= POSITIONS_MAX);
        let last = now + 199 * S;
        assert_eq!(lag(&mut log, 299, last), Some(0));
        assert_eq!(
            lag(&mut log, 298, last),
            Some(0),
            "the entry may be newer than the check of the replica"
        );
        assert_eq!(lag(&mut log, 294, last), Some(4_000));
        assert_eq!(
            lag(&mut log, 294, last + 60 * S),
            Some(4_000),
            "the lag does not grow after the primary died"
        );
        assert!(lag(&mut log, 100, last).is_some_and(|lag| lag > 150_000));
        log.raise_reported_lag(primary(2), 250, last);
        assert_eq!(
            lag(&mut log, 250, last),
            Some(0),
            "a promoted primary with a shorter log replaces the old one"
        );
        log.raise_reported_lag(primary(1), 900, last + S);
        assert_eq!(
            lag(&mut log, 250, last + S),
            Some(0),
            "the log of the old primary does not count"
        );
        log.raise_reported_lag(primary(1), 900, last + 100 * S);
        log.raise_reported_lag(primary(1), 901, last + 103 * S);
        assert_eq!(
            lag(&mut log, 250, last + 103 * S),
            Some(3_000),
            "the primary was restored from a backup of timeline 1"
        );
        log.raise_reported_lag(primary(1), 40, last + 104 * S);
        assert_eq!(
            lag(&mut log, 40, last + 104 * S),
            Some(0),
            "a recreated primary starts with a shorter log"
        );
    }

    #[test]
    fn a_demoted_primary_starts_without_a_known_lag() {
        let (now, mut lag) = (sys::now(), Lag::default());
        lag.lower_reported_lag(replica(Some(0)), now);
        let primary = ReplicationState {
            role: PostgresRole::Primary,
            timeline: 2,
        };
        assert_eq!(lag.lower_reported_lag(primary, now + S), primary);
        assert_eq!(
            lag.lower_reported_lag(replica(Some(9_000)), now + 2 * S),
            replica(Some(9_000))
        );
        assert!(!exceeds_lag(primary, S) && !exceeds_lag(replica(Some(1_000)), S));
        assert!(
            exceeds_lag(replica(Some(1_001)), S) && exceeds_lag(replica(None), S),
            "an unknown lag exceeds every limit"
        );
    }
}
