//! The current values and texts of active alerts.
//!
//! The catalog has an alert as it was when its nodes changed last, because each change of the catalog costs a write at
//! every peer. So the leader measures active alerts again every second, and the other peers request the result from it.

use std::collections::BTreeMap;

use arc_swap::ArcSwap;
use evenkeel_cluster::catalog::{ManagedAlert, ManagedAlerts};
use evenkeel_core::model::{Alert, AlertCondition};

use super::conditions::{AlertInputs, ObservedCondition, build_alert};
use super::summary::{Affected, summarize_end};

/// The beginning of the summary of an alert whose condition has ended, or nearly so.
pub(super) const RECOVERING: &str = "recovering: ";

/// The current values and texts of active alerts, by name. Each is used only while the catalog has the alert for which
/// it was made.
#[derive(Debug, Default)]
pub struct CurrentAlerts(ArcSwap<BTreeMap<String, MeasuredAlert>>);

#[derive(Debug)]
struct MeasuredAlert {
    /// The revision in which the alert began. A later alert may have the same text.
    begun: u64,
    /// The alert as it is in the catalog.
    committed: Alert,
    now: Alert,
}

impl CurrentAlerts {
    /// Replaces the current values. `committed` has the alerts in the catalog.
    pub(super) fn set(&self, measured: Vec<Alert>, committed: &ManagedAlerts) {
        let pairs = measured.into_iter().filter_map(|now| {
            let name = now.subject.to_string();
            let ManagedAlert { begun, alert, .. } = committed.get(&name)?;
            Some((
                name,
                MeasuredAlert {
                    begun: *begun,
                    committed: alert.clone(),
                    now,
                },
            ))
        });
        self.0.store(pairs.collect::<BTreeMap<_, _>>().into());
    }

    /// Returns an alert of the catalog with its current values. An alert that has ended keeps its last ones.
    pub(super) fn with_current_values(&self, managed: &ManagedAlert) -> ManagedAlert {
        let measured = self.0.load();
        let measured = measured.get(&managed.alert.subject.to_string());
        let measured = measured.filter(|measured| {
            managed.cleared_ms.is_none() && measured.begun == managed.begun && measured.committed == managed.alert
        });
        let alert = measured.map_or_else(|| managed.alert.clone(), |measured| measured.now.clone());
        ManagedAlert {
            alert,
            ..managed.clone()
        }
    }

    /// Returns the active alerts with their current values.
    pub(super) fn list(&self) -> Vec<Alert> {
        self.0.load().values().map(|measured| measured.now.clone()).collect()
    }
}

/// Returns the active alerts of the catalog with values measured now. Alerts whose conditions this peer cannot evaluate
/// are left out.
pub(super) fn refresh_active_alerts(observed: &[ObservedCondition], inputs: &AlertInputs<'_>) -> Vec<Alert> {
    let active = inputs
        .managed
        .alerts
        .values()
        .filter(|managed| managed.cleared_ms.is_none());
    active
        .filter_map(|managed| refresh_alert(&managed.alert, observed, inputs))
        .collect()
}

/// Returns the alert with the current values of its condition; `None` if they are unknown.
fn refresh_alert(alert: &Alert, observed: &[ObservedCondition], inputs: &AlertInputs<'_>) -> Option<Alert> {
    if alert.subject.condition == AlertCondition::Unknown {
        return None;
    }

    let conditions: Vec<_> = observed
        .iter()
        .filter(|condition| condition.subject == alert.subject)
        .collect();
    let affected_where = |is_included: fn(&ObservedCondition) -> bool| -> Vec<Affected> {
        conditions
            .iter()
            .filter(|condition| is_included(condition))
            .map(|condition| (condition.affected.clone(), condition.value))
            .collect()
    };

    let over_limit = affected_where(|condition| condition.is_over);
    if !over_limit.is_empty() {
        return Some(build_alert(&alert.subject, over_limit, inputs));
    }

    // The alert continues for a while after its condition has ended, because the condition may return.
    if conditions.is_empty() {
        let summary = format!("{RECOVERING}{}", summarize_end(alert));
        return Some(Alert {
            value: None,
            summary,
            ..alert.clone()
        });
    }

    // No value is over its limit, so each condition either has a value near the limit or an unknown value.
    let near_limit = affected_where(|condition| condition.value.is_some());
    if near_limit.is_empty() {
        return None;
    }
    let refreshed = build_alert(&alert.subject, near_limit, inputs);
    Some(Alert {
        summary: format!("{RECOVERING}{}", refreshed.summary),
        ..refreshed
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use evenkeel_cluster::catalog::ManagedState;
    use evenkeel_core::model::{Catalog, Node, Pool};
    use evenkeel_core::sys;
    use serde_json::json;

    use super::*;
    use crate::alert::conditions::tests::{view_of_outage, with_inputs};
    use crate::alert::traffic::ClusterReport;

    fn catalog(nodes: usize) -> Catalog {
        let node = |at: usize| Node::new(format!("web-{at}").parse().unwrap(), "192.0.2.1:80".parse().unwrap());
        Catalog::new(vec![Pool {
            nodes: (0..nodes).map(node).collect(),
            ..Pool::new("web".parse().unwrap())
        }])
        .unwrap()
    }

    fn committed(condition: &str, of: &[&str], value: Option<f64>) -> ManagedAlert {
        let alert = json!({
            "condition": condition, "pool": "web", "level": "warning", "of": of, "count": of.len(), "value": value,
            "summary": "as it was when it began",
        });
        serde_json::from_value(json!({ "alert": alert, "begun": 7, "at_ms": 1 })).unwrap()
    }

    /// Returns the text that users see for an alert if these nodes are observed: their names, their values and whether
    /// they are over the limit.
    fn shown(nodes: usize, managed: &ManagedAlert, observed: &[(&str, Option<f64>, bool)]) -> Alert {
        let observed = observed.iter().map(|(node, value, is_over)| ObservedCondition {
            subject: managed.alert.subject.clone(),
            affected: (*node).to_owned(),
            value: *value,
            is_over: *is_over,
            lasts: Duration::ZERO,
        });
        let (now, catalog, observed) = (sys::now(), catalog(nodes), observed.collect::<Vec<_>>());
        let alerts: ManagedAlerts = [(managed.alert.subject.to_string(), managed.clone())].into();
        let state = ManagedState {
            alerts,
            ..ManagedState::default()
        };
        let measured = with_inputs(
            &view_of_outage(&catalog, now),
            &catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                refresh_active_alerts(
                    &observed,
                    &AlertInputs {
                        managed: &state,
                        ..*inputs
                    },
                )
            },
        );
        let current = CurrentAlerts::default();
        current.set(measured, &state.alerts);
        current.with_current_values(managed).alert
    }

    #[test]
    fn an_active_alert_shows_the_nodes_that_are_affected_now() {
        let managed = committed("node_down", &["web-0"], None);
        let down = |node| (node, None, true);
        let now = shown(4, &managed, &[down("web-0"), down("web-1"), down("web-3")]);
        assert!(
            now.summary
                .starts_with("3 of 4 nodes of pool web are down: web-0, web-1, web-3."),
            "{}",
            now.summary
        );
        assert_eq!((now.count, now.of.len()), (3, 3));
        let now = shown(5, &managed, &[down("web-0")]);
        assert!(
            now.summary.starts_with("1 of 5 nodes of pool web is down: web-0."),
            "{}",
            now.summary
        );
        let now = shown(4, &managed, &[]);
        assert_eq!(
            now.summary,
            "recovering: node web-0 of pool web is up again, or no longer in use"
        );
    }

    #[test]
    fn an_active_alert_shows_the_value_that_is_measured_now() {
        let managed = committed("cpu", &["web-0"], Some(81.0));
        let now = shown(1, &managed, &[("web-0", Some(99.0), true)]);
        assert!(
            now.summary.contains("CPU usage is 99 %; the limit is 80 %"),
            "{}",
            now.summary
        );
        assert_eq!(now.value, Some(99.0));
        let now = shown(1, &managed, &[("web-0", Some(75.0), false)]);
        assert!(
            now.summary
                .starts_with("recovering: Node web-0 of pool web: CPU usage is 75 %"),
            "{}",
            now.summary
        );
        let now = shown(1, &managed, &[("web-0", None, false)]);
        assert_eq!(now, managed.alert, "the value is unknown");
    }

    #[test]
    fn a_change_of_the_catalog_replaces_earlier_values() {
        let before = committed("cpu", &["web-0"], Some(81.0));
        let current = CurrentAlerts::default();
        let measured = Alert {
            value: Some(90.0),
            ..before.alert.clone()
        };
        current.set(vec![measured.clone()], &[("cpu:web".to_owned(), before.clone())].into());
        assert_eq!(current.with_current_values(&before).alert, measured);
        let changed = committed("cpu", &["web-0", "web-1"], Some(91.0));
        assert_eq!(current.with_current_values(&changed).alert, changed.alert);
        let cleared = ManagedAlert {
            cleared_ms: Some(5),
            ..before
        };
        assert_eq!(current.with_current_values(&cleared).alert, cleared.alert);
    }

    /// A peer that does not lead keeps the last values of an alert that has ended.
    #[test]
    fn an_alert_that_returns_is_not_shown_as_recovering() {
        let first = committed("node_down", &["web-0"], None);
        let current = CurrentAlerts::default();
        let recovering = Alert {
            summary: "recovering: node web-0 is up again".to_owned(),
            ..first.alert.clone()
        };
        current.set(
            vec![recovering.clone()],
            &[("node_down:web".to_owned(), first.clone())].into(),
        );
        assert_eq!(current.with_current_values(&first).alert, recovering);
        let second = ManagedAlert { begun: 9, ..first };
        assert_eq!(
            current.with_current_values(&second).alert.summary,
            "as it was when it began"
        );
    }
}
