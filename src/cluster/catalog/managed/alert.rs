//! Active alerts and their notifications. They are committed, so that the next leader continues with the notifications
//! that are left.

use std::collections::BTreeMap;

use evenkeel_core::model::bounds::ALERT_NAMES_MAX;
use evenkeel_core::model::{Alert, ReceiverName, Remedy};
use serde::{Deserialize, Serialize};

use super::super::json::JsonObject;

/// An alert, from its beginning until every receiver is notified that it is over.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct ManagedAlert {
    /// The alert as it was when its nodes changed last.
    pub alert: Alert,
    /// Revision in which the alert began. It distinguishes the alert from earlier ones with the same name.
    pub begun: u64,
    /// Time when the alert began, in milliseconds since 1970, by the clock of the leader.
    pub at_ms: u64,
    /// Time when the alert was over. `None` while it is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleared_ms: Option<u64>,
    /// Number of affected nodes or peers at the time of the last notification.
    #[serde(default)]
    pub told_of: u32,
    /// Number of notifications after the first one, because the alert became worse.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub updates: u32,
    /// Affected nodes or peers that notifications have named, the newest last. Earlier releases do not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub named: Vec<String>,
    /// Receivers that have yet to be notified of the last change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untold: Vec<ReceiverName>,
    /// Receivers that were notified of the alert, but not yet of its end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub told: Vec<ReceiverName>,
    /// Remedy that is still to be carried out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<Remedy>,
    /// Strategy of the pool while the alert is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<String>,
    /// Keys that this version does not know.
    #[serde(flatten)]
    pub other: JsonObject,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl ManagedAlert {
    /// Returns true if the alert is over and every receiver is notified.
    pub(super) fn is_over_and_notified(&self) -> bool {
        self.cleared_ms.is_some() && self.untold.is_empty()
    }

    /// Records that receivers are still to be notified of the current state of the active alert.
    pub(super) fn queue_notifications(&mut self, receivers: &[ReceiverName]) {
        let Alert { of, count, .. } = &self.alert;
        self.told_of = *count;
        self.untold = receivers.to_vec();
        self.named.retain(|name| !of.contains(name));
        self.named.extend_from_slice(of);
        self.named.drain(..self.named.len().saturating_sub(NAMED_MAX));
    }

    /// Records that receivers were notified of the current state of the alert.
    pub fn record_notified(&mut self, receivers: &[ReceiverName]) {
        self.untold.retain(|receiver| !receivers.contains(receiver));
        self.told.retain(|receiver| !receivers.contains(receiver));
        if self.cleared_ms.is_none() {
            self.told.extend_from_slice(receivers);
        }
    }

    /// Ends the alert, and queues notifications about its end for the receivers in `notify`. If the alert is silenced,
    /// only receivers that may have been notified of its beginning are notified of its end.
    pub fn end(&mut self, at_ms: u64, notify: &[ReceiverName], is_silenced: bool) {
        self.cleared_ms = Some(at_ms);
        let is_told = |receiver: &&ReceiverName| !is_silenced || self.may_have_notified(receiver);
        // Receivers that are no longer in `notify` still see the alert as open.
        let former = self.told.iter().filter(|receiver| !notify.contains(receiver));
        self.untold = notify.iter().filter(is_told).chain(former).cloned().collect();
    }

    /// Returns true if a receiver may have been notified of the alert. The first release does not record who was
    /// notified.
    fn may_have_notified(&self, receiver: &ReceiverName) -> bool {
        self.told.contains(receiver) || !self.untold.contains(receiver)
    }
}

/// Maximum number of names in [`ManagedAlert::named`].
const NAMED_MAX: usize = 4 * ALERT_NAMES_MAX;

/// A change of the alerts in the catalog. The name of an alert is derived from its subject.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertChange {
    /// An alert begins.
    Raise {
        /// The alert that begins.
        alert: Alert,
        /// Receivers that are notified of the new alert.
        #[serde(default)]
        notify: Vec<ReceiverName>,
        /// Remedy to carry out, other than a change of the strategy.
        #[serde(default)]
        remedy: Option<Remedy>,
        /// Strategy of the pool while the alert is active.
        #[serde(default)]
        strategy: Option<String>,
    },
    /// The alert affects other nodes or peers than before, or is described in other words.
    Change {
        /// Name of the changed alert.
        name: String,
        /// Revision in which the alert began.
        begun: u64,
        /// The alert as it is now.
        alert: Alert,
        /// Receivers to notify again, because the alert has become worse.
        #[serde(default)]
        notify: Vec<ReceiverName>,
    },
    /// The alert is over.
    Clear {
        /// Name of the alert that is over.
        name: String,
        /// Revision in which the alert began.
        begun: u64,
        /// Receivers that are notified of the end.
        #[serde(default)]
        notify: Vec<ReceiverName>,
    },
    /// Receivers were notified of the last change, or will not be.
    Told {
        /// Name of the alert that the notification was about.
        name: String,
        /// Revision in which the alert began.
        begun: u64,
        /// True if the notification was about the end of the alert.
        cleared: bool,
        /// Number of affected nodes or peers in the notification.
        #[serde(default)]
        told_of: u32,
        /// Number of earlier notifications of the active alert.
        #[serde(default)]
        updates: u32,
        /// The receivers that were notified, or will not be.
        receivers: Vec<ReceiverName>,
    },
    /// The remedy was carried out, or cannot be.
    Remedied {
        /// Name of the alert that had the remedy.
        name: String,
        /// Revision in which the alert began.
        begun: u64,
    },
}

/// The alerts in the catalog, by name.
pub type ManagedAlerts = BTreeMap<String, ManagedAlert>;

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{AlertCondition, AlertLevel, AlertSubject, Strategy};

    use super::super::super::replicated_value::CatalogBody;
    use super::super::super::write::{Author, CatalogChange};
    use super::*;
    use crate::catalog::write::CatalogWrite;
    use crate::catalog::{WriteEffect, parse_object};

    fn sample_body() -> CatalogBody {
        let desired =
            parse_object(br#"{"pool":[{"name":"web","node":[{"id":"web-1","address":"10.0.0.1:80"}]}]}"#).unwrap();
        CatalogBody::first(desired, &"ams".parse().unwrap(), 1_000)
    }

    fn apply_change(body: &CatalogBody, revision: u64, change: AlertChange) -> Option<CatalogBody> {
        let write = CatalogWrite {
            change: CatalogChange::Alert(vec![change]),
            text: Default::default(),
            edit: None,
            restored: None,
            sudo_user: None,
            if_match: None,
            id: "id-1".parse().unwrap(),
            by: Author::new(""),
            via: "ams".parse().unwrap(),
            at_ms: 2_000,
        };
        match body.apply_write(&write, revision).unwrap() {
            WriteEffect::Changed { body, bytes, .. } => {
                assert_eq!(
                    CatalogBody::parse(&bytes).unwrap(),
                    *body,
                    "the encoded body is read unchanged"
                );
                Some(*body)
            }
            WriteEffect::Same { .. } => None,
        }
    }

    fn raise_alert(strategy: Option<&str>) -> AlertChange {
        let subject = AlertSubject {
            condition: AlertCondition::Latency,
            pool: Some("web".parse().unwrap()),
            region: Some("eu".parse().unwrap()),
        };
        let alert = Alert {
            subject,
            level: AlertLevel::Warning,
            of: vec!["web-1".into()],
            count: 1,
            value: Some(250.0),
            summary: "slow".into(),
        };
        let notify = vec!["pager".parse().unwrap(), "chat".parse().unwrap()];
        AlertChange::Raise {
            alert,
            notify,
            remedy: Some(Remedy::Failover),
            strategy: strategy.map(str::to_owned),
        }
    }

    #[test]
    fn an_alert_is_removed_after_its_receivers_know_that_it_ended() {
        let name = || "latency:web:eu".to_owned();
        let raised = apply_change(&sample_body(), 2, raise_alert(None)).unwrap();
        assert_eq!(raised.history.len(), 1, "alerts are not part of the history");
        let alert = |body: &CatalogBody| body.managed.alerts.get(&name()).cloned();
        assert_eq!(
            alert(&raised).map(|alert| (alert.begun, alert.untold.len())),
            Some((2, 2))
        );
        let notified = |cleared, receivers: &[&str]| AlertChange::Told {
            name: name(),
            begun: 2,
            cleared,
            told_of: 1,
            updates: 0,
            receivers: receivers.iter().map(|name| name.parse().unwrap()).collect(),
        };
        let partly_notified = apply_change(&raised, 3, notified(false, &["pager"])).unwrap();
        let clear = |begun, notify| AlertChange::Clear {
            name: name(),
            begun,
            notify,
        };
        assert_eq!(
            apply_change(&partly_notified, 4, clear(1, Vec::new())),
            None,
            "the change is for an earlier alert"
        );
        let cleared = apply_change(&partly_notified, 4, clear(2, vec!["pager".parse().unwrap()])).unwrap();
        assert_eq!(alert(&cleared).unwrap().remedy, None, "a cleared alert has no remedy");
        assert_eq!(
            apply_change(&cleared, 5, notified(false, &["pager"])),
            None,
            "a late receipt for the start of the alert has no effect"
        );
        let removed = apply_change(&cleared, 5, notified(true, &["pager"])).unwrap();
        assert_eq!(alert(&removed), None);
        assert_eq!(
            alert(&apply_change(&raised, 3, clear(2, Vec::new())).unwrap()),
            None,
            "no receiver needs to be notified"
        );
    }

    #[test]
    fn receivers_are_notified_again_only_if_an_alert_gets_worse() {
        let raised = apply_change(&sample_body(), 2, raise_alert(None)).unwrap();
        let AlertChange::Raise { mut alert, notify, .. } = raise_alert(None) else {
            unreachable!()
        };
        alert.count = 4;
        let change_alert = |notify| AlertChange::Change {
            name: "latency:web:eu".into(),
            begun: 2,
            alert: alert.clone(),
            notify,
        };
        let notified = |told_of, updates| AlertChange::Told {
            name: "latency:web:eu".into(),
            begun: 2,
            cleared: false,
            told_of,
            updates,
            receivers: notify.clone(),
        };
        let changed = apply_change(
            &apply_change(&raised, 3, notified(1, 0)).unwrap(),
            4,
            change_alert(Vec::new()),
        )
        .unwrap();
        let counts = |body: &CatalogBody| {
            let alert = &body.managed.alerts["latency:web:eu"];
            (alert.alert.count, alert.told_of, alert.untold.len())
        };
        assert_eq!(counts(&changed), (4, 1, 0));
        let worse = apply_change(&changed, 5, change_alert(notify.clone())).unwrap();
        assert_eq!(counts(&worse), (4, 4, 2));
        assert_eq!(
            apply_change(&worse, 6, notified(1, 0)),
            None,
            "the receipt is for the alert before it got worse"
        );
        let notified_again = apply_change(&worse, 6, notified(4, 1)).unwrap();
        assert_eq!(counts(&notified_again), (4, 4, 0));

        // Four other nodes are affected now.
        alert.of = vec!["web-7".into()];
        let change = AlertChange::Change {
            name: "latency:web:eu".into(),
            begun: 2,
            alert,
            notify: notify.clone(),
        };
        let others = apply_change(&notified_again, 7, change).unwrap();
        assert_eq!(counts(&others), (4, 4, 2));
        assert_eq!(
            apply_change(&others, 8, notified(4, 1)),
            None,
            "the receipt is for the earlier nodes"
        );
        assert_eq!(counts(&apply_change(&others, 8, notified(4, 2)).unwrap()), (4, 4, 0));
        assert_eq!(others.managed.alerts["latency:web:eu"].named, ["web-1", "web-7"]);
    }

    #[test]
    fn an_active_alert_overrides_the_strategy_of_its_pool() {
        let strategy = |body: &CatalogBody| body.resolve().unwrap().catalog.pools()[0].strategy;
        let raised = apply_change(&sample_body(), 2, raise_alert(Some("random"))).unwrap();
        assert_eq!(strategy(&raised), Strategy::Random);
        let clear = AlertChange::Clear {
            name: "latency:web:eu".into(),
            begun: 2,
            notify: vec!["pager".parse().unwrap()],
        };
        assert_eq!(
            strategy(&apply_change(&raised, 3, clear).unwrap()),
            Strategy::HealthScore
        );
        assert_eq!(
            strategy(&apply_change(&sample_body(), 2, raise_alert(Some("by_moon"))).unwrap()),
            Strategy::HealthScore
        );
    }
}
