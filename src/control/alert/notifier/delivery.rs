//! Sends the notifications that are due, each to its receiver, and tries again if that fails.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::{AlertChange, ManagedAlert, ManagedAlerts};
use evenkeel_core::model::ReceiverName;
use evenkeel_core::model::bounds::PATIENT_QUESTIONS_PER_PEER_MAX;
use evenkeel_core::sys;

use super::senders::{DeliveryError, deliver_notice};
use super::{AlertEvent, AlertRunner, AlertStep};
use crate::alert::notification::Notice;

/// The first pause before a failed notification is retried, and the longest one.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The time after which a failed notification about the end of an alert is no longer retried.
const RETRY_TIME_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of notifications that are sent to one receiver at the same time. A receiver that does not respond
/// does not delay the others.
const DELIVERIES_PER_RECEIVER_MAX: usize = 4;
/// Maximum number of notifications that other peers send for this one at the same time, each to another receiver. The
/// other half of the requests to a peer is left for its drivers, which move nodes while alerts are active.
const REMOTE_DELIVERIES_MAX: usize = PATIENT_QUESTIONS_PER_PEER_MAX / 2;

/// A notification that one receiver still has to get.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::alert) struct DueNotification {
    pub(super) name: String,
    pub(super) begun: u64,
    pub(super) cleared: bool,
    pub(super) told_of: u32,
    pub(super) updates: u32,
    pub(super) receiver: ReceiverName,
}

/// A receiver to which a message about an active alert was sent: the name of the alert, the revision in which it began,
/// and the receiver.
pub(super) type ContactedReceiver = (String, u64, ReceiverName);

/// The failed attempts to send a notification.
pub(super) struct RetryState {
    since: Instant,
    pause: Duration,
    again_at: Instant,
}

impl RetryState {
    /// Returns whether a notification that has failed again is given up. Those about an active alert never are: the
    /// problem may last longer than the failure of the receiver.
    fn is_given_up(&self, due: &DueNotification, now: Instant) -> bool {
        due.cleared && now.saturating_duration_since(self.since) >= RETRY_TIME_MAX
    }
}

impl AlertRunner {
    /// Sends the notifications that are due, each to its receiver.
    pub(super) fn send_due_notifications(&mut self, step: &mut AlertStep) {
        // Only the leader sends notifications about the alerts in the catalog.
        let cluster_alerts = if self.leader_tasks.is_some() {
            self.committed.clone()
        } else {
            ManagedAlerts::new()
        };

        self.forget_outdated_deliveries(&cluster_alerts);

        let now_ms = sys::wall_now_ms();
        let alerts = cluster_alerts.iter().chain(&self.own);
        let to_send: Vec<_> = alerts
            .flat_map(|(name, managed)| self.due_notifications(name, managed, now_ms))
            .collect();

        self.forget_outdated_failures(&to_send);
        for (due, notice) in to_send {
            self.try_send(due, notice, step);
        }
    }

    /// Forgets the receivers of alerts that are gone, and finished notifications that the alerts no longer require.
    fn forget_outdated_deliveries(&mut self, cluster_alerts: &ManagedAlerts) {
        self.contacted.retain(|(name, begun, _)| {
            let is_in = |alerts: &ManagedAlerts| alerts.get(name).is_some_and(|alert| alert.begun == *begun);
            is_in(cluster_alerts) || is_in(&self.own)
        });
        self.done
            .retain(|due| is_still_due(&self.committed, due) || is_still_due(&self.own, due));
    }

    /// Keeps the retry timers and failed senders only for notifications that are in `to_send` or on their way.
    fn forget_outdated_failures(&mut self, to_send: &[(DueNotification, Notice)]) {
        let undelivered: Vec<&DueNotification> = to_send.iter().map(|(due, _)| due).chain(&self.on_their_way).collect();
        self.tries.retain(|tried, _| undelivered.contains(&tried));
        self.failed_senders
            .retain(|receiver, _| undelivered.iter().any(|due| due.receiver == *receiver));
    }

    /// Returns the notifications about an alert that are to be sent, and are not on their way yet.
    fn due_notifications(&self, name: &str, managed: &ManagedAlert, now_ms: u64) -> Vec<(DueNotification, Notice)> {
        let subject = &managed.alert.subject;
        let is_silenced = self.applied.is_silenced(subject, now_ms);
        let notify = &self.applied.catalog.alerts(subject.pool.as_ref()).notify;

        let mut notifications = Vec::new();
        for receiver in &managed.untold {
            if !is_sent_now(managed, receiver, notify, is_silenced) {
                continue;
            }

            let due = DueNotification {
                name: name.to_owned(),
                begun: managed.begun,
                cleared: managed.cleared_ms.is_some(),
                told_of: managed.told_of,
                updates: managed.updates,
                receiver: receiver.clone(),
            };
            if !self.done.contains(&due) && !self.on_their_way.contains(&due) {
                notifications.push((due, self.build_notice(managed)));
            }
        }
        notifications
    }

    fn build_notice(&self, managed: &ManagedAlert) -> Notice {
        let alert = self.handle.current.with_current_values(managed).alert;
        let mut begun = format!("{}-{}", managed.begun, managed.told_of);
        if managed.updates > 0 {
            begun += &format!("-{}", managed.updates);
        }
        Notice::new(&alert, &begun, managed.at_ms, managed.cleared_ms, &self.context.own.id)
    }

    /// Begins to send a notification, unless it has to wait for others or for its next retry.
    fn try_send(&mut self, due: DueNotification, notice: Notice, step: &mut AlertStep) {
        let now = step.now;

        // A receiver that gets the end of an alert before its begin would take them for two alerts.
        let has_same_alert_and_receiver =
            |other: &DueNotification| other.name == due.name && other.receiver == due.receiver;
        if self.on_their_way.iter().any(has_same_alert_and_receiver) {
            return;
        }

        let retry = self.tries.entry(due.clone()).or_insert(RetryState {
            since: now,
            pause: PAUSE_MIN,
            again_at: now,
        });
        if now < retry.again_at {
            return;
        }

        // Deliveries through other peers have lower limits. After a failure, another peer may be the next sender.
        let failed_senders = &self.failed_senders;
        let is_sent_here =
            |receiver: &ReceiverName| self.handle.notifier.has(receiver) && !failed_senders.contains_key(receiver);
        if !has_free_place(&self.on_their_way, &due.receiver, is_sent_here) {
            return;
        }

        if !due.cleared {
            self.contacted
                .insert((due.name.clone(), due.begun, due.receiver.clone()));
        }
        self.on_their_way.insert(due.clone());
        let last_failed_sender = failed_senders.get(&due.receiver).cloned();
        let handle = self.handle.clone();
        step.spawn(async move {
            let result = deliver_notice(&handle, last_failed_sender.as_ref(), &due.receiver, notice).await;
            AlertEvent::Delivered(due, result)
        });
    }

    /// Records the result of a delivery: marks the notification as done, or schedules a retry with a longer pause.
    pub(super) fn handle_send_result(&mut self, due: DueNotification, result: Result<(), DeliveryError>, now: Instant) {
        self.on_their_way.remove(&due);
        if let Err(DeliveryError::Failed { sender, .. }) = &result {
            self.failed_senders.insert(due.receiver.clone(), sender.clone());
        }

        let DueNotification { name, receiver, .. } = &due;
        match (result.map_err(|error| error.to_string()), self.tries.get_mut(&due)) {
            // A failed notification without a retry state cannot be retried, so it counts as sent.
            (Ok(()), _) | (Err(_), None) => {
                tracing::debug!(alert = name, %receiver, "Alert notification sent");
                self.tries.remove(&due);
                self.done.insert(due);
                self.evaluate_at = now;
            }
            (Err(why), Some(retry)) if retry.is_given_up(&due, now) => {
                tracing::error!(alert = name, %receiver, why, "Cannot send an alert notification, giving up. Check \
                    the [[shared.webhook]], [[webhook]] or [[command]] of the receiver.");
                self.tries.remove(&due);
                self.done.insert(due);
            }
            (Err(why), Some(retry)) => {
                tracing::warn!(alert = name, %receiver, why, again_in = ?retry.pause, "Cannot send an alert \
                    notification; trying again");
                retry.again_at = now + retry.pause;
                retry.pause = (retry.pause * 2).min(PAUSE_MAX);
            }
        }
    }
}

/// Returns whether a notification that a receiver still has to get is sent now. During a silence, a receiver only gets
/// the end of an alert that it knows. Otherwise its incident would stay open until the silence ends. `notify`: the
/// receivers in the settings. Users may have removed one that does not work.
fn is_sent_now(alert: &ManagedAlert, receiver: &ReceiverName, notify: &[ReceiverName], is_silenced: bool) -> bool {
    if alert.cleared_ms.is_some() {
        !is_silenced || alert.told.contains(receiver)
    } else {
        !is_silenced && notify.contains(receiver)
    }
}

/// Returns the changes of the catalog that record the notifications that were sent. If an alert ends in `changes`,
/// receivers that have not responded yet count as notified of its begin.
pub(super) fn record_notifications(
    done: &BTreeSet<DueNotification>,
    contacted: &BTreeSet<ContactedReceiver>,
    changes: &[AlertChange],
    alerts: &ManagedAlerts,
) -> Vec<AlertChange> {
    let sent_but_unrecorded = done.iter().filter(|due| is_still_due(alerts, due));
    let confirmed = sent_but_unrecorded.map(|due| AlertChange::Told {
        name: due.name.clone(),
        begun: due.begun,
        cleared: due.cleared,
        told_of: due.told_of,
        updates: due.updates,
        receivers: vec![due.receiver.clone()],
    });

    // A receiver that has not responded may still have got the alert, so it must get the end of the alert too.
    let presumed = changes.iter().filter_map(|change| {
        let AlertChange::Clear { name, begun, .. } = change else {
            return None;
        };
        let alert = alerts.get(name).filter(|alert| alert.begun == *begun)?;
        let receivers = possibly_notified(contacted, name, alert);
        if receivers.is_empty() {
            return None;
        }
        Some(AlertChange::Told {
            name: name.clone(),
            begun: *begun,
            cleared: false,
            told_of: alert.told_of,
            updates: alert.updates,
            receivers,
        })
    });

    confirmed.chain(presumed).collect()
}

/// Returns the receivers that may know an active alert although that is not recorded: they have not responded yet, or
/// their response was lost.
pub(super) fn possibly_notified(
    contacted: &BTreeSet<ContactedReceiver>,
    name: &str,
    alert: &ManagedAlert,
) -> Vec<ReceiverName> {
    let contacted = contacted
        .iter()
        .filter(|(alert_name, begun, _)| alert_name == name && *begun == alert.begun);
    contacted
        .map(|(.., receiver)| receiver)
        .filter(|receiver| alert.untold.contains(receiver))
        .cloned()
        .collect()
}

/// Returns whether another notification can be sent to this receiver now. `is_sent_here` returns whether this peer
/// itself sends the notifications to a receiver.
fn has_free_place(
    on_their_way: &BTreeSet<DueNotification>,
    receiver: &ReceiverName,
    is_sent_here: impl Fn(&ReceiverName) -> bool,
) -> bool {
    let to_same = on_their_way.iter().filter(|due| due.receiver == *receiver).count();
    if is_sent_here(receiver) {
        return to_same < DELIVERIES_PER_RECEIVER_MAX;
    }
    let remote = on_their_way.iter().filter(|due| !is_sent_here(&due.receiver)).count();
    to_same == 0 && remote < REMOTE_DELIVERIES_MAX
}

/// Returns whether the alerts still require this notification.
pub(super) fn is_still_due(alerts: &ManagedAlerts, due: &DueNotification) -> bool {
    alerts.get(&due.name).is_some_and(|alert| {
        (alert.begun, alert.told_of, alert.updates) == (due.begun, due.told_of, due.updates)
            && alert.cleared_ms.is_some() == due.cleared
            && alert.untold.contains(&due.receiver)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns an active alert that only `pager` knows. `chat` still has to be notified.
    fn managed_alert() -> ManagedAlert {
        let alert = json!({ "condition": "node_down", "pool": "web", "level": "warning", "summary": "down" });
        let alert = json!({ "alert": alert, "begun": 7, "at_ms": 1, "told": ["pager"], "untold": ["chat"] });
        serde_json::from_value(alert).unwrap()
    }

    #[test]
    fn the_end_of_a_silenced_alert_is_sent_at_once_to_receivers_that_know_the_alert() {
        let (mut alert, notify) = (
            managed_alert(),
            ["chat", "pager"].map(|name| name.parse::<ReceiverName>().unwrap()),
        );
        let sent = |alert: &ManagedAlert, is_silenced: bool| {
            let receivers = alert
                .untold
                .iter()
                .filter(|receiver| is_sent_now(alert, receiver, &notify, is_silenced));
            receivers
                .map(|receiver| receiver.as_str().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (sent(&alert, false), sent(&alert, true)),
            (vec!["chat".to_owned()], Vec::new())
        );
        alert.end(60_000, &notify, true);
        assert_eq!(sent(&alert, true), ["pager"]);
        // The silence began after the end of the alert, and before `chat` was notified.
        let mut alert = managed_alert();
        alert.end(60_000, &notify, false);
        assert_eq!(
            (sent(&alert, false).len(), sent(&alert, true)),
            (2, vec!["pager".to_owned()])
        );
    }

    #[test]
    fn a_receiver_that_has_not_responded_yet_gets_the_end_of_a_silenced_alert() {
        let (name, chat) = ("node_down:web".to_owned(), "chat".parse::<ReceiverName>().unwrap());
        let contacted = BTreeSet::from([(name.clone(), 7, chat.clone())]);
        let alerts = ManagedAlerts::from([(name.clone(), managed_alert())]);
        let clear = |begun: u64| {
            [AlertChange::Clear {
                name: name.clone(),
                begun,
                notify: vec![chat.clone()],
            }]
        };
        let recorded = |contacted: &BTreeSet<ContactedReceiver>, changes: &[AlertChange]| {
            let mut changes = record_notifications(&BTreeSet::new(), contacted, changes, &alerts).into_iter();
            changes.next().map(|change| match change {
                AlertChange::Told {
                    cleared: false,
                    receivers,
                    ..
                } => receivers,
                other => panic!("{other:?}"),
            })
        };
        assert_eq!(recorded(&contacted, &[]), None, "the alert is still active");
        assert_eq!(recorded(&contacted, &clear(6)), None, "an earlier alert has ended");
        assert_eq!(
            recorded(&BTreeSet::new(), &clear(7)),
            None,
            "no message was sent to the receiver"
        );
        let receivers = recorded(&contacted, &clear(7)).unwrap();
        let mut alert = managed_alert();
        alert.record_notified(&receivers);
        alert.end(60_000, std::slice::from_ref(&chat), true);
        assert!(alert.untold.contains(&chat) && is_sent_now(&alert, &chat, &[], true));
    }

    #[test]
    fn a_receiver_that_users_have_removed_gets_no_more_messages_about_an_active_alert() {
        let (alert, chat) = (managed_alert(), "chat".parse::<ReceiverName>().unwrap());
        assert!(is_sent_now(&alert, &chat, std::slice::from_ref(&chat), false));
        assert!(!is_sent_now(&alert, &chat, &["pager".parse().unwrap()], false));
    }

    #[test]
    fn a_receiver_that_was_unreachable_for_hours_still_learns_of_an_active_alert() {
        let since = sys::now();
        let tries = RetryState {
            since,
            pause: PAUSE_MAX,
            again_at: since,
        };
        let is_given_up = |cleared: bool, minutes: u64| {
            let due = DueNotification {
                name: "node_down:web".to_owned(),
                begun: 1,
                cleared,
                told_of: 1,
                updates: 0,
                receiver: "chat".parse().unwrap(),
            };
            tries.is_given_up(&due, since + Duration::from_secs(60 * minutes))
        };
        assert_eq!([59, 60, 600].map(|minutes| is_given_up(false, minutes)), [false; 3]);
        assert_eq!(
            [59, 60, 600].map(|minutes| is_given_up(true, minutes)),
            [false, true, true]
        );
    }

    /// Returns the notifications that are sent at the same time if each of these receivers has to get 100.
    fn send_to(receivers: &[&str], is_here: impl Fn(&ReceiverName) -> bool) -> BTreeSet<DueNotification> {
        let mut on_their_way = BTreeSet::new();
        for (number, receiver) in (0..100).flat_map(|number| receivers.iter().map(move |receiver| (number, receiver))) {
            let due = DueNotification {
                name: format!("node_down:web-{number}"),
                begun: 1,
                cleared: false,
                told_of: 1,
                updates: 0,
                receiver: receiver.parse().unwrap(),
            };
            if has_free_place(&on_their_way, &due.receiver, &is_here) {
                on_their_way.insert(due);
            }
        }
        on_their_way
    }

    #[test]
    fn a_receiver_that_does_not_respond_leaves_room_for_the_others() {
        let on_their_way = send_to(&["chat"], |_| true);
        assert_eq!(on_their_way.len(), 4);
        assert!(has_free_place(&on_their_way, &"pager".parse().unwrap(), |_| true));
    }

    #[test]
    fn receivers_of_other_peers_leave_room_for_other_requests() {
        let is_here = |receiver: &ReceiverName| receiver.as_str() == "mail";
        let on_their_way = send_to(&["chat"], is_here);
        assert_eq!(on_their_way.len(), 1);
        assert!(has_free_place(&on_their_way, &"pager".parse().unwrap(), is_here));
        let on_their_way = send_to(&["chat", "pager", "log", "desk", "wall", "bell"], is_here);
        assert_eq!(on_their_way.len(), PATIENT_QUESTIONS_PER_PEER_MAX / 2);
        assert!(has_free_place(&on_their_way, &"mail".parse().unwrap(), is_here));
    }
}
