//! Sends active alerts again to services that resolve alerts that are not repeated.
//!
//! Each peer whose file has such a receiver does this by itself, as each Prometheus of a high-availability pair does:
//! the service removes duplicates. So it does not matter which peer leads.
//!
//! The alert about a missing leader is not in the catalog. The peers request it from the one that has raised it,
//! because its file may not have the receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AppliedCatalog, ManagedAlert, ManagedAlerts};
use evenkeel_cluster::state::State;
use evenkeel_core::model::{Alert, AlertCondition, Members, ReceiverName};
use evenkeel_core::sys;
use tokio::time::sleep_until;

use super::handle::AlertHandle;
use super::notification::Notice;

/// The interval between two messages about an active alert.
const REPEAT_EVERY: Duration = Duration::from_secs(60);
/// The time for which the end of an alert is repeated. Another peer may have reported the alert as active a moment
/// later, and the service may have been restarted.
const RESOLVED_FOR: Duration = Duration::from_secs(300);
/// The suffix of the key under which [`KnownAlerts`] keeps the warning of an alert that has become critical.
const ESCALATED_SUFFIX: &str = "/warning";

/// Returns the name of the alert that a key of [`KnownAlerts`] belongs to.
fn alert_name(key: &str) -> &str {
    key.strip_suffix(ESCALATED_SUFFIX).unwrap_or(key)
}

/// The alerts that one receiver was notified of.
#[derive(Debug, Default)]
struct KnownAlerts {
    active: ManagedAlerts,
    /// Alerts that have ended, and since when.
    resolved: BTreeMap<String, (ManagedAlert, Instant)>,
}

impl KnownAlerts {
    /// Updates the active and the ended alerts from the current list. `gets_messages` returns the result of
    /// [`gets_messages`] for the receiver.
    fn update(
        &mut self,
        receiver: &ReceiverName,
        alerts: &ManagedAlerts,
        gets_messages: impl Fn(&ManagedAlert) -> bool,
        now: Instant,
        now_ms: u64,
    ) {
        let active = self.select_active(receiver, alerts, gets_messages);
        let active_before = std::mem::replace(&mut self.active, active);
        for (key, mut alert) in active_before {
            let name = alert_name(&key);
            let current = alerts.get(name).filter(|current| current.begun == alert.begun);

            // The level is a label, so the service takes a warning that has become critical for two alerts. It would
            // report the warning as resolved if that were no longer repeated.
            if current.is_some_and(|current| current.cleared_ms.is_none() && current.alert.level > alert.alert.level) {
                self.active.insert(format!("{name}{ESCALATED_SUFFIX}"), alert);
                continue;
            }
            if self.active.contains_key(&key) {
                continue;
            }

            let cleared_ms = current.and_then(|current| current.cleared_ms);
            alert.cleared_ms = Some(cleared_ms.unwrap_or(now_ms));
            self.resolved.insert(key, (alert, now));
        }

        // If an alert is active again and the leader still has to notify the receiver, its end must not be sent.
        let is_active = |key: &str| {
            alerts
                .get(alert_name(key))
                .is_some_and(|alert| alert.cleared_ms.is_none())
        };
        self.resolved
            .retain(|key, (_, since)| !is_active(key) && now.saturating_duration_since(*since) < RESOLVED_FOR);
    }

    /// Returns the active alerts that have to be repeated to the receiver.
    fn select_active(
        &self,
        receiver: &ReceiverName,
        alerts: &ManagedAlerts,
        gets_messages: impl Fn(&ManagedAlert) -> bool,
    ) -> ManagedAlerts {
        let mut active = ManagedAlerts::new();
        for (name, alert) in alerts.iter().filter(|(_, alert)| alert.cleared_ms.is_none()) {
            let was_notified = alert.told.contains(receiver);
            let will_be_notified = alert.untold.contains(receiver);
            // A receiver that was renamed or added after the alert began is in neither list, and the leader does not
            // notify it. Repeat the alert anyway, or the service would resolve what it got under the old receiver name.
            let is_unlisted = !was_notified && !will_be_notified;
            let is_missed_by_leader = is_unlisted && (self.active.contains_key(name) || gets_messages(alert));
            if was_notified || is_missed_by_leader {
                active.insert(name.clone(), alert.clone());
            }
        }

        active
    }

    /// Returns the alerts to send again. Silences do not matter, because the receiver knows all of these alerts.
    fn alerts_to_repeat(&self) -> impl Iterator<Item = &ManagedAlert> {
        self.active
            .values()
            .chain(self.resolved.values().map(|(alert, _)| alert))
    }
}

/// Sends alerts again for as long as the peer runs. It continues without a leader: an alert that is wrongly shown as
/// active does less harm than one that is wrongly shown as resolved.
pub(super) async fn repeat_alerts(handle: AlertHandle) {
    let mut states = handle.context().state.subscribe();
    let mut own_alerts = handle.own.subscribe();
    let mut repeater = Repeater::default();
    let mut send_at = sys::now() + REPEAT_EVERY;

    loop {
        tokio::select! {
            _ = states.changed() => {}
            _ = own_alerts.changed() => {}
            () = sleep_until(send_at.into()) => {}
        }
        let now = sys::now();
        let now_ms = sys::wall_now_ms();
        let state = Arc::clone(&states.borrow_and_update());
        let receivers = handle.notifier.receivers_that_need_repeats();
        let is_send_due = now >= send_at;

        if state.leader().is_some() || receivers.is_empty() {
            repeater.no_leader_alert = None;
        } else if is_send_due {
            repeater.fetch_no_leader_alert(&handle, &state, now_ms).await;
        }

        // Each change is recorded at once, but messages are sent only at the interval.
        let mut alerts = repeater.cluster_alerts(&state.applied);
        alerts.extend(ManagedAlerts::clone(&own_alerts.borrow_and_update()));
        repeater.record(&alerts, &receivers, &state.applied, now, now_ms);

        if is_send_due {
            send_at = now + REPEAT_EVERY;
            repeater.send_to_all(&handle).await;
        }
    }
}

/// The alerts that this peer repeats.
#[derive(Default)]
struct Repeater {
    /// The alert about a missing leader that another peer has raised.
    no_leader_alert: Option<ManagedAlert>,
    by_receiver: BTreeMap<ReceiverName, KnownAlerts>,
}

impl Repeater {
    /// Updates `no_leader_alert` from the peer that raises it. Without a response, the alert stays as it is.
    async fn fetch_no_leader_alert(&mut self, handle: &AlertHandle, state: &State, now_ms: u64) {
        if let Some(alerts) = request_raised_alerts(handle, &state.members).await {
            let previous = self.no_leader_alert.as_ref();
            self.no_leader_alert = adopt_no_leader_alert(&alerts, previous, &state.applied, now_ms);
        }
    }

    /// Returns the alerts in the catalog, together with `no_leader_alert`.
    fn cluster_alerts(&self, applied: &AppliedCatalog) -> ManagedAlerts {
        let mut alerts = applied
            .managed()
            .map(|managed| managed.alerts.clone())
            .unwrap_or_default();
        if let Some(alert) = &self.no_leader_alert {
            alerts.insert(alert.alert.subject.to_string(), alert.clone());
        }
        alerts
    }

    /// Records which of `alerts` to repeat to each of `receivers`, and forgets all other receivers.
    fn record(
        &mut self,
        alerts: &ManagedAlerts,
        receivers: &BTreeSet<ReceiverName>,
        applied: &AppliedCatalog,
        now: Instant,
        now_ms: u64,
    ) {
        self.by_receiver.retain(|receiver, _| receivers.contains(receiver));
        for receiver in receivers {
            let is_for_receiver = |alert: &ManagedAlert| gets_messages(receiver, alert, applied, now_ms);
            let known_alerts = self.by_receiver.entry(receiver.clone()).or_default();
            known_alerts.update(receiver, alerts, is_for_receiver, now, now_ms);
        }
    }

    async fn send_to_all(&self, handle: &AlertHandle) {
        for (receiver, known_alerts) in &self.by_receiver {
            repeat_to_receiver(handle, receiver, known_alerts).await;
        }
    }
}

async fn repeat_to_receiver(handle: &AlertHandle, receiver: &ReceiverName, known: &KnownAlerts) {
    let own = &handle.context().own.id;
    let notice = |alert: &ManagedAlert| {
        let alert = handle.current.with_current_values(alert);
        let begun = alert.begun.to_string();
        Notice::new(&alert.alert, &begun, alert.at_ms, alert.cleared_ms, own)
    };
    let notices: Vec<Notice> = known.alerts_to_repeat().map(notice).collect();

    if !notices.is_empty()
        && let Err(why) = handle.notifier.send_active_alerts(receiver, &notices).await
    {
        tracing::warn!(%receiver, why, "Cannot repeat the notifications of active alerts, so the receiver may \
            resolve them too early; trying again");
    }
}

/// Returns whether an alert has the receiver in `notify` now, and no silence. For a pool that was removed, the `notify`
/// of the whole cluster does not count: it may name receivers that never got the alerts of this pool.
fn gets_messages(receiver: &ReceiverName, alert: &ManagedAlert, applied: &AppliedCatalog, now_ms: u64) -> bool {
    let subject = &alert.alert.subject;
    let pool = subject.pool.as_ref();
    pool.is_none_or(|pool| applied.catalog.pool(pool).is_some())
        && applied.catalog.alerts(pool).notify.contains(receiver)
        && !applied.is_silenced(subject, now_ms)
}

/// Requests the alerts that another peer has raised itself, because there is no leader. Of the live peers, the one with
/// the lowest id does so. Returns `None` if that is this peer, or if it does not respond.
async fn request_raised_alerts(handle: &AlertHandle, members: &Members) -> Option<Vec<Alert>> {
    let peer = &members.first().id;
    if *peer == members.own().id {
        return None;
    }
    Some(handle.request_report(peer).await?.alerts)
}

/// Finds the alert about a missing leader among the alerts of another peer, and returns it as this peer repeats it.
fn adopt_no_leader_alert(
    alerts: &[Alert],
    previous: Option<&ManagedAlert>,
    applied: &AppliedCatalog,
    now_ms: u64,
) -> Option<ManagedAlert> {
    let alert = alerts
        .iter()
        .find(|alert| alert.subject.condition == AlertCondition::NoLeader)?;
    let is_silenced = applied.is_silenced(&alert.subject, now_ms);
    let notify = &applied.catalog.alerts(None).notify;
    adopt_alert(alert, previous, notify, is_silenced, now_ms)
}

/// Returns the alert of another peer as this one repeats it. The other peer notifies the receivers in `notify`, except
/// during a silence. `known`: the alert as it was repeated last.
fn adopt_alert(
    alert: &Alert,
    known: Option<&ManagedAlert>,
    notify: &[ReceiverName],
    is_silenced: bool,
    now_ms: u64,
) -> Option<ManagedAlert> {
    let told = if is_silenced {
        known.map(|known| known.told.clone()).unwrap_or_default()
    } else {
        notify.to_vec()
    };
    let at_ms = known.map_or(now_ms, |known| known.at_ms);
    let managed = serde_json::json!({ "alert": alert, "begun": at_ms, "at_ms": at_ms, "told": told });
    serde_json::from_value(managed).ok()
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::catalog::CatalogSource;
    use evenkeel_core::model::{AlertLevel, AlertPolicy, Catalog, CatalogParts, Pool};
    use serde_json::json;

    use super::*;

    fn alerts(cleared_ms: Option<u64>, notified: &[&str]) -> ManagedAlerts {
        let alert = json!({ "condition": "node_down", "pool": "web", "level": "warning", "summary": "down" });
        let alert = json!({ "alert": alert, "begun": 7, "at_ms": 1, "cleared_ms": cleared_ms, "told": notified });
        [("node_down:web".to_owned(), serde_json::from_value(alert).unwrap())].into()
    }

    #[test]
    fn an_alert_is_repeated_while_active_and_for_five_minutes_after_it_clears() {
        let (mut alerts_of_receiver, receiver, begin) = (KnownAlerts::default(), "am".parse().unwrap(), sys::now());
        let mut sent = |second: u64, alerts: &ManagedAlerts| {
            let now = begin + Duration::from_secs(second);
            alerts_of_receiver.update(&receiver, alerts, |_| false, now, 1_000 * second);
            alerts_of_receiver
                .alerts_to_repeat()
                .map(|alert| alert.cleared_ms)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            sent(0, &alerts(None, &["chat"])),
            [],
            "this receiver has not been notified yet"
        );
        assert_eq!(sent(1, &alerts(None, &["am"])), [None]);
        assert_eq!(sent(600, &alerts(None, &["am"])), [None]);
        assert_eq!(sent(601, &alerts(Some(600_500), &["am"])), [Some(600_500)]);
        assert_eq!(sent(700, &ManagedAlerts::new()), [Some(600_500)]);
        assert_eq!(
            sent(701, &alerts(None, &[])),
            [],
            "the alert is active again, and the receiver has not been notified yet"
        );
        assert_eq!(sent(702, &alerts(None, &["am"])), [None]);
        assert_eq!(sent(703, &ManagedAlerts::new()), [Some(703_000)]);
        assert_eq!(sent(1_003, &ManagedAlerts::new()), []);
    }

    #[test]
    fn a_warning_that_became_critical_is_repeated_until_both_end() {
        let receiver: ReceiverName = "am".parse().unwrap();
        let mut known = KnownAlerts::default();
        let mut sent = |level: AlertLevel, cleared_ms: Option<u64>| {
            let mut current = alerts(cleared_ms, &["am"]);
            current.get_mut("node_down:web").unwrap().alert.level = level;
            known.update(&receiver, &current, |_| false, sys::now(), 1_000);
            known
                .alerts_to_repeat()
                .map(|alert| (alert.alert.level, alert.cleared_ms))
                .collect::<Vec<_>>()
        };
        let warning = AlertLevel::Warning;
        let critical = AlertLevel::Critical;

        assert_eq!(sent(warning, None), [(warning, None)]);
        for cleared_ms in [None, None, Some(500), Some(500)] {
            assert_eq!(
                sent(critical, cleared_ms),
                [(critical, cleared_ms), (warning, cleared_ms)]
            );
        }
        assert_eq!(
            sent(warning, None),
            [(warning, None)],
            "the earlier end must not resolve a new warning"
        );
    }

    /// The leader has notified the receiver under its old name.
    #[test]
    fn an_active_alert_is_repeated_to_a_receiver_that_was_renamed() {
        let (mut alerts_of_receiver, receiver) = (KnownAlerts::default(), "alertmanager".parse().unwrap());
        let mut active = alerts(None, &["am"]);
        let mut sent = |alerts: &ManagedAlerts, is_silenced: bool| {
            alerts_of_receiver.update(&receiver, alerts, |_| !is_silenced, sys::now(), 1_000);
            alerts_of_receiver
                .alerts_to_repeat()
                .map(|alert| alert.cleared_ms)
                .collect::<Vec<_>>()
        };
        assert_eq!(sent(&active, true), []);
        assert_eq!(sent(&active, false), [None]);
        assert_eq!(
            sent(&active, true),
            [None],
            "the service must not resolve the alert because a silence has begun"
        );
        active.get_mut("node_down:web").unwrap().cleared_ms = Some(500);
        assert_eq!(sent(&active, false), [Some(500)]);
        let another = active.get_mut("node_down:web").unwrap();
        (another.cleared_ms, another.untold) = (None, vec!["alertmanager".parse().unwrap()]);
        assert_eq!(
            sent(&active, false),
            [],
            "the leader still has to notify the receiver of the next alert"
        );
    }

    /// The pool had receivers of its own. `am` gets the alerts of the other pools.
    #[test]
    fn an_alert_of_a_removed_pool_is_not_repeated_to_receivers_that_do_not_know_it() {
        let (am, alerts) = ("am".parse::<ReceiverName>().unwrap(), alerts(None, &["chat"]));
        let gets_messages_with = |pools: Vec<Pool>| {
            let policy = AlertPolicy {
                notify: vec![am.clone()],
                ..AlertPolicy::default()
            };
            let parts = CatalogParts {
                pools,
                alerts: Arc::new(policy),
                ..CatalogParts::default()
            };
            let applied = AppliedCatalog {
                source: CatalogSource::File {
                    desired: Arc::default(),
                },
                catalog: Arc::new(Catalog::of(parts).unwrap()),
                warnings: Arc::default(),
                behind: None,
            };
            gets_messages(&am, &alerts["node_down:web"], &applied, 1_000)
        };
        assert!(gets_messages_with(vec![Pool::new("web".parse().unwrap())]));
        assert!(!gets_messages_with(Vec::new()));
    }

    #[test]
    fn the_no_leader_alert_of_another_peer_is_repeated_unless_it_began_during_a_silence() {
        let alert = json!({ "condition": "no_leader", "level": "critical", "summary": "there is no leader" });
        let alert: Alert = serde_json::from_value(alert).unwrap();
        let am: ReceiverName = "am".parse().unwrap();
        let adopt = |known: Option<&ManagedAlert>, is_silenced: bool, now_ms: u64| {
            adopt_alert(&alert, known, std::slice::from_ref(&am), is_silenced, now_ms).unwrap()
        };
        let is_repeated = |alert: &ManagedAlert| {
            let alerts = ManagedAlerts::from([("no_leader".to_owned(), alert.clone())]);
            let mut known = KnownAlerts::default();
            known.update(&am, &alerts, |_| false, sys::now(), 1_000);
            known.alerts_to_repeat().count() == 1
        };
        let silenced = adopt(None, true, 1_000);
        assert!(!is_repeated(&silenced));
        let after_silence = adopt(Some(&silenced), false, 61_000);
        assert!(is_repeated(&after_silence));
        let silenced_later = adopt(Some(&after_silence), true, 121_000);
        assert!(is_repeated(&silenced_later));
        assert_eq!(silenced_later.at_ms, 1_000);
    }
}
