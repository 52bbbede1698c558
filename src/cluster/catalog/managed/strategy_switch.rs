//! Strategies that pools use while they have an alert with the remedy `switch_strategy`.
//!
//! The remedy may hide a problem that is still there: the alert ends, the pool uses its own strategy again, and the
//! alert returns. The catalog therefore counts how often an alert has returned, and each time it must last longer.

use std::time::Duration;

use evenkeel_core::model::bounds::ALERTS_MAX;
use evenkeel_core::model::{AlertSubject, Catalog};
use serde::{Deserialize, Serialize};

use super::ManagedState;

/// Time after the end of an alert within which the same alert counts as returned, in milliseconds.
const RETURNS_WITHIN_MS: u64 = 3_600_000;
/// Maximum time for which the problem must be gone before an alert ends that has returned.
const CLEAR_AFTER_MAX: Duration = Duration::from_secs(24 * 3_600);

/// An alert whose remedy switched the strategy of its pool, and that has ended at least once.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct StrategySwitch {
    /// Number of times that the alert has returned soon after its end.
    #[serde(default)]
    pub returns: u32,
    /// Time of the last end, in milliseconds since 1970, by the clock of the leader.
    pub ended_ms: u64,
}

impl ManagedState {
    /// Counts an alert that switches the strategy of its pool, if the same alert ended a short time ago.
    pub(super) fn count_repeated_strategy_switch(&mut self, alert: &str, at_ms: u64) {
        self.forget_old_switches(at_ms);
        if let Some(switch) = self.strategy_switches.get_mut(alert) {
            switch.returns = switch.returns.saturating_add(1);
        }
    }

    /// Records the end of an alert that switched the strategy of its pool.
    pub(super) fn record_strategy_switch_end(&mut self, alert: &str, at_ms: u64) {
        if self.strategy_switches.len() < ALERTS_MAX || self.strategy_switches.contains_key(alert) {
            self.strategy_switches.entry(alert.to_owned()).or_default().ended_ms = at_ms;
        }
        self.forget_old_switches(at_ms);
    }

    /// Removes alerts that ended long ago and have not returned.
    fn forget_old_switches(&mut self, now_ms: u64) {
        let alerts = &self.alerts;
        let is_active = |name: &String| alerts.get(name).is_some_and(|alert| alert.cleared_ms.is_none());
        self.strategy_switches
            .retain(|name, switch| is_active(name) || now_ms.abs_diff(switch.ended_ms) < RETURNS_WITHIN_MS);
    }

    /// Returns the time for which a problem must be gone before its alert ends, if the remedy of the alert is to switch
    /// the strategy. `clear_after` is the time for other alerts. It doubles each time that the alert returns.
    pub fn alert_clear_delay(&self, subject: &AlertSubject, clear_after: Duration) -> Duration {
        let returns = self
            .strategy_switches
            .get(&subject.to_string())
            .map_or(0, |switch| switch.returns);
        let times = 1_u32.checked_shl(returns).unwrap_or(u32::MAX);
        clear_after.saturating_mul(times).min(CLEAR_AFTER_MAX).max(clear_after)
    }

    /// Sets the strategies of pools that have an alert with the remedy `switch_strategy`.
    pub(super) fn apply_switched_strategies(&self, catalog: &mut Catalog) {
        for alert in self.alerts.values().filter(|alert| alert.cleared_ms.is_none()) {
            let strategy = alert.strategy.as_ref().and_then(|strategy| strategy.parse().ok());
            if let Some(pool) = &alert.alert.subject.pool
                && let Some(strategy) = strategy
            {
                catalog.set_strategy(pool, strategy);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::Alert;
    use serde_json::json;

    use super::*;
    use crate::catalog::{AlertChange, Author, CatalogChange, CatalogWrite};

    const MINUTE_MS: u64 = 60_000;

    fn change(managed: &mut ManagedState, revision: u64, at_ms: u64, change: AlertChange) {
        let write = CatalogWrite {
            change: CatalogChange::Alert(vec![change.clone()]),
            text: Default::default(),
            edit: None,
            restored: None,
            sudo_user: None,
            if_match: None,
            id: "id-1".parse().unwrap(),
            by: Author::new(""),
            via: "ams".parse().unwrap(),
            at_ms,
        };
        managed.apply_alert_changes(&[change], revision, &write).unwrap();
    }

    /// The problem is gone while the pool uses the other strategy, and returns a minute after the alert has ended.
    #[test]
    fn an_alert_that_always_returns_lasts_longer_each_time() {
        let alert = json!({
            "condition": "response_time", "pool": "web", "level": "warning", "of": [], "count": 0, "summary": "slow",
        });
        let alert: Alert = serde_json::from_value(alert).unwrap();
        let raise = |strategy: Option<&str>| AlertChange::Raise {
            alert: alert.clone(),
            notify: Vec::new(),
            remedy: None,
            strategy: strategy.map(str::to_owned),
        };
        let name = alert.subject.to_string();
        let clear = |begun| AlertChange::Clear {
            name: name.clone(),
            begun,
            notify: Vec::new(),
        };
        let (mut managed, mut now_ms, mut minutes) = (ManagedState::default(), 1_000 * MINUTE_MS, Vec::new());
        for revision in 1..=14 {
            change(&mut managed, revision, now_ms, raise(Some("least_response_time")));
            // The next leader knows only what is in the catalog.
            managed = serde_json::from_value(serde_json::to_value(&managed).unwrap()).unwrap();
            let clear_after = managed.alert_clear_delay(&alert.subject, Duration::from_secs(60));
            minutes.push(clear_after.as_secs() / 60);
            now_ms += u64::try_from(clear_after.as_millis()).unwrap();
            change(&mut managed, revision + 100, now_ms, clear(revision));
            assert!(managed.alerts.is_empty());
            now_ms += MINUTE_MS;
        }
        assert_eq!(
            minutes,
            [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 1_440, 1_440, 1_440]
        );
        let two_days = Duration::from_secs(48 * 3_600);
        assert_eq!(managed.alert_clear_delay(&alert.subject, two_days), two_days);

        // After an hour without the problem, the alert is a new one.
        now_ms += 60 * MINUTE_MS;
        change(&mut managed, 20, now_ms, raise(Some("least_response_time")));
        assert_eq!(
            managed.alert_clear_delay(&alert.subject, Duration::from_secs(60)),
            Duration::from_secs(60)
        );
        change(&mut managed, 21, now_ms, clear(20));
        change(&mut managed, 22, now_ms + 60 * MINUTE_MS, raise(None));
        change(&mut managed, 23, now_ms + 61 * MINUTE_MS, clear(22));
        change(&mut managed, 24, now_ms + 62 * MINUTE_MS, raise(Some("random")));
        change(&mut managed, 25, now_ms + 63 * MINUTE_MS, clear(24));
        assert_eq!(
            managed
                .strategy_switches
                .values()
                .map(|switch| switch.returns)
                .collect::<Vec<_>>(),
            [0]
        );
    }
}
