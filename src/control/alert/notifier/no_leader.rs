//! The alert about a missing leader. A remaining peer raises and ends it by itself, because only a leader can commit
//! alerts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AppliedCatalog, ManagedAlert};
use evenkeel_cluster::state::State;
use evenkeel_core::model::{Alert, AlertCondition, AlertSubject, ReceiverName};
use evenkeel_core::sys;

use super::AlertRunner;
use super::delivery::possibly_notified;
use crate::alert::summary::summarize_end;
use crate::problems::{Now, no_leader};

/// The time without a leader after which that is an alert. Elections take less.
const LEADERLESS_AFTER: Duration = Duration::from_secs(15);

impl AlertRunner {
    /// Raises an alert when the cluster has had no leader for long, and ends the alert when there is a leader again.
    /// Only the living peer with the lowest id raises it. The alert cannot be committed to the catalog, so it is kept
    /// in `self.own`, which is saved for the next start.
    pub(super) fn update_no_leader_alert(&mut self, state: &State, now: Instant) {
        let now_ms = sys::wall_now_ms();

        // A leader that only other peers can reach counts too.
        let has_leader = state.leader_known_anywhere().is_some();
        if has_leader {
            self.led_at = now;
        }

        let previous_alerts = self.own.clone();
        self.record_sent_notifications_of_own_alerts();

        if has_leader {
            self.end_no_leader_alert(&state.applied, now_ms);
        } else {
            self.raise_or_refresh_no_leader_alert(state, now, now_ms);
        }

        // An alert that has ended stays until all receivers are notified.
        self.own
            .retain(|_, alert| alert.cleared_ms.is_none() || !alert.untold.is_empty());
        if self.own != previous_alerts {
            self.handle.own.send_replace(Arc::new(self.own.clone()));
        }
    }

    /// Ends the alert if it is active.
    fn end_no_leader_alert(&mut self, applied: &AppliedCatalog, now_ms: u64) {
        let name = AlertCondition::NoLeader.name();
        if let Some(alert) = self.own.get_mut(name)
            && alert.cleared_ms.is_none()
        {
            let receivers = possibly_notified(&self.contacted, name, alert);
            alert.record_notified(&receivers);
            end_alert(alert, applied, now_ms);
        }
    }

    /// Refreshes an active alert, because more peers may be unreachable now. Otherwise raises the alert if it is due.
    fn raise_or_refresh_no_leader_alert(&mut self, state: &State, now: Instant, now_ms: u64) {
        let name = AlertCondition::NoLeader.name();
        if let Some(alert) = self.own.get_mut(name)
            && alert.cleared_ms.is_none()
        {
            alert.alert = no_leader_alert(state, now);
            return;
        }

        let is_responsible = state.members.first().id == self.context.own.id;
        let ever_had_leader = state.applied.revision().is_some();
        let is_leaderless_for_long = now.saturating_duration_since(self.led_at) >= LEADERLESS_AFTER;
        if is_responsible && ever_had_leader && is_leaderless_for_long {
            let notify = &state.applied.catalog.alerts(None).notify;
            if let Some(alert) = begin_alert(&no_leader_alert(state, now), self.own.get(name), notify, now_ms) {
                self.own.insert(name.to_owned(), alert);
            }
        }
    }

    fn record_sent_notifications_of_own_alerts(&mut self) {
        for sent in &self.done {
            if let Some(alert) = self.own.get_mut(&sent.name)
                && alert.begun == sent.begun
                && alert.cleared_ms.is_some() == sent.cleared
            {
                alert.record_notified(std::slice::from_ref(&sent.receiver));
            }
        }
    }
}

/// Begins the alert for the receivers in `notify`. `before`: the previous alert, if some receivers do not know yet that
/// it is over. They count as notified of this one, as with alerts in the catalog.
fn begin_alert(
    alert: &Alert,
    before: Option<&ManagedAlert>,
    notify: &[ReceiverName],
    now_ms: u64,
) -> Option<ManagedAlert> {
    let told = before.map(|before| &before.told[..]).unwrap_or_default();
    let managed =
        serde_json::json!({ "alert": alert, "begun": now_ms, "at_ms": now_ms, "told": told, "untold": notify });
    serde_json::from_value(managed).ok()
}

/// Ends the alert for the receivers in the catalog, as the leader does with alerts in the catalog.
fn end_alert(alert: &mut ManagedAlert, applied: &AppliedCatalog, now_ms: u64) {
    alert.alert.summary = summarize_end(&alert.alert);
    let is_silenced = applied.is_silenced(&alert.alert.subject, now_ms);
    alert.end(now_ms, &applied.catalog.alerts(None).notify, is_silenced);
}

fn no_leader_alert(state: &State, now: Instant) -> Alert {
    let subject = AlertSubject {
        condition: AlertCondition::NoLeader,
        pool: None,
        region: None,
    };
    let of: Vec<String> = state.lost_peers(now).iter().map(ToString::to_string).collect();
    let now = Now {
        at: now,
        ms: sys::wall_now_ms(),
    };

    Alert {
        level: subject.condition.level(),
        count: u32::try_from(of.len()).unwrap_or(u32::MAX),
        value: None,
        summary: no_leader(state, now).summary(),
        of,
        subject,
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::catalog::{CatalogBody, CatalogSource, Etag, ManagedState};
    use evenkeel_core::model::{AlertPolicy, Catalog, CatalogParts, Revision};
    use serde_json::json;

    use super::*;

    /// Returns the receivers that are notified of the end of the alert at second 60.
    fn notified_of_end(told: &[&str], untold: &[&str], notify: &[&str], silenced_until_ms: u64) -> Vec<ReceiverName> {
        let alert = json!({ "condition": "no_leader", "level": "critical", "summary": "there is no leader" });
        let alert = json!({ "alert": alert, "begun": 1, "at_ms": 1, "told": told, "untold": untold });
        let mut alert: ManagedAlert = serde_json::from_value(alert).unwrap();
        let silences = json!({ "s1": { "until_ms": silenced_until_ms, "at_ms": 1, "by": "ada" } });
        let managed = ManagedState {
            silences: serde_json::from_value(silences).unwrap(),
            ..ManagedState::default()
        };
        let body = CatalogBody {
            managed,
            ..CatalogBody::default()
        };
        let notify = notify.iter().map(|receiver| receiver.parse().unwrap()).collect();
        let alerts = Arc::new(AlertPolicy {
            notify,
            ..AlertPolicy::default()
        });
        let applied = AppliedCatalog {
            source: CatalogSource::Committed {
                revision: Revision::new(1).unwrap(),
                etag: Etag::of(&body.desired),
                body: Arc::new(body),
            },
            catalog: Arc::new(
                Catalog::of(CatalogParts {
                    alerts,
                    ..CatalogParts::default()
                })
                .unwrap(),
            ),
            warnings: Arc::default(),
            behind: None,
        };
        end_alert(&mut alert, &applied, 60_000);
        assert_eq!(alert.cleared_ms, Some(60_000));
        alert.untold
    }

    #[test]
    fn the_end_of_a_silenced_alert_is_sent_only_to_receivers_that_know_the_alert() {
        let receivers = ["chat", "pager"].map(|receiver| receiver.parse::<ReceiverName>().unwrap());
        let silenced = 3_600_000;
        assert!(notified_of_end(&[], &["chat", "pager"], &["chat", "pager"], silenced).is_empty());
        assert_eq!(
            notified_of_end(&["pager"], &["chat"], &["chat", "pager"], silenced),
            receivers[1..]
        );
        assert_eq!(notified_of_end(&["pager"], &["chat"], &["chat", "pager"], 0), receivers);
    }

    #[test]
    fn the_end_is_also_sent_to_receivers_that_are_no_longer_in_the_catalog() {
        let receivers = ["chat", "pager"].map(|receiver| receiver.parse::<ReceiverName>().unwrap());
        assert_eq!(notified_of_end(&["pager"], &[], &["chat"], 0), receivers);
    }

    /// The pager was unreachable when the first alert ended, so its incident is still open.
    #[test]
    fn a_receiver_that_missed_the_end_of_an_alert_gets_that_of_the_next_one_during_a_silence() {
        let alert = json!({ "condition": "no_leader", "level": "critical", "summary": "there is no leader" });
        let alert: Alert = serde_json::from_value(alert).unwrap();
        let pager: ReceiverName = "pager".parse().unwrap();
        let receivers_of_end = |before: Option<&ManagedAlert>| {
            let mut next = begin_alert(&alert, before, std::slice::from_ref(&pager), 3_000).unwrap();
            next.end(4_000, std::slice::from_ref(&pager), true);
            next.untold
        };
        let first = json!({
            "alert": alert, "begun": 1, "at_ms": 1, "cleared_ms": 2_000, "told": ["pager"], "untold": ["pager"],
        });
        let first: ManagedAlert = serde_json::from_value(first).unwrap();
        assert_eq!(receivers_of_end(Some(&first)), std::slice::from_ref(&pager));
        assert!(receivers_of_end(None).is_empty());
    }
}
