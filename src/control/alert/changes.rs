//! Changes of alerts in the catalog, as a result of the conditions.

use std::time::Duration;

use evenkeel_cluster::catalog::{AlertChange, ManagedAlert, ManagedAlerts};
use evenkeel_core::model::bounds::{ALERT_NAMES_MAX, ALERTS_MAX};
use evenkeel_core::model::{Alert, AlertCondition, AlertLevel, AlertSubject, ReceiverName, Remedy};

use super::conditions::lasting_problems::level_of;
use super::conditions::{AlertInputs, ObservedCondition, build_alert, evaluate_conditions};
use super::current::refresh_active_alerts;
use super::machine::{AlertMachine, AlertTransition};
use super::summary::{names_of, summarize_end};
use crate::problems::address_name::includes;

/// Time after the start of an alert in which the health checks may still be finding sites with the same cause.
const SPREADS_FOR_MS: u64 = 60_000;

/// The results of one evaluation of all conditions.
pub(super) struct AlertEvaluation {
    /// Changes of alerts in the catalog.
    pub(super) changes: Vec<AlertChange>,
    /// Active alerts with their current values.
    pub(super) measured: Vec<Alert>,
}

/// Evaluates the conditions.
pub(super) fn evaluate(machine: &mut AlertMachine, inputs: &AlertInputs<'_>) -> AlertEvaluation {
    let observed = evaluate_conditions(inputs);
    AlertEvaluation {
        changes: find_changes(machine, &observed, inputs),
        measured: refresh_active_alerts(&observed, inputs),
    }
}

fn raised_subject(transition: &AlertTransition) -> Option<&AlertSubject> {
    match transition {
        AlertTransition::Raise { subject, .. } => Some(subject),
        AlertTransition::Change { .. } | AlertTransition::Clear { .. } => None,
    }
}

/// Returns the changes of alerts for the current conditions.
fn find_changes(
    machine: &mut AlertMachine,
    observed: &[ObservedCondition],
    inputs: &AlertInputs<'_>,
) -> Vec<AlertChange> {
    let alerts = &inputs.managed.alerts;
    let clear_after = |subject: &AlertSubject| clear_after(subject, inputs);
    let mut transitions = machine.find_transitions(observed, alerts, clear_after, inputs.now.at);
    add_escalations(&mut transitions, observed, inputs);

    limit_new_alerts(transitions, alerts)
        .into_iter()
        .flat_map(|transition| catalog_changes(transition, inputs))
        .collect()
}

/// Adds a change for each warning whose problem has become critical.
fn add_escalations(transitions: &mut Vec<AlertTransition>, observed: &[ObservedCondition], inputs: &AlertInputs<'_>) {
    for (name, managed) in &inputs.managed.alerts {
        let Alert { subject, level, .. } = &managed.alert;
        if managed.cleared_ms.is_some() || !matches!(subject.condition, AlertCondition::Problem(_)) {
            continue;
        }

        let conditions = observed
            .iter()
            .filter(|observed| observed.is_over && observed.subject == *subject);
        let of: Vec<_> = conditions.map(|observed| (observed.affected.clone(), None)).collect();
        let is_changing = transitions
            .iter()
            .any(|transition| matches!(transition, AlertTransition::Change { name: changing, .. } if changing == name));
        if !is_changing && level_of(subject, &names_of(&of), inputs) > *level {
            transitions.push(AlertTransition::Change {
                name: name.clone(),
                begun: managed.begun,
                subject: subject.clone(),
                of,
            });
        }
    }
}

/// Returns the transitions without the raises that would exceed [`ALERTS_MAX`] alerts. Critical alerts get the free
/// slots first, and so do the few alerts about problems.
fn limit_new_alerts(transitions: Vec<AlertTransition>, alerts: &ManagedAlerts) -> Vec<AlertTransition> {
    let (raises, other_transitions): (Vec<_>, Vec<_>) = transitions
        .into_iter()
        .partition(|transition| raised_subject(transition).is_some());
    let is_critical = |subject: &AlertSubject| {
        subject.condition.level() == AlertLevel::Critical || matches!(subject.condition, AlertCondition::Problem(_))
    };
    let (critical_raises, warning_raises): (Vec<_>, Vec<_>) = raises
        .into_iter()
        .partition(|raise| raised_subject(raise).is_some_and(is_critical));

    let mut accepted = other_transitions;
    let mut free_slots = ALERTS_MAX.saturating_sub(alerts.len());
    for raise in critical_raises.into_iter().chain(warning_raises) {
        // An ended alert stays listed until all receivers know of its end. Raising it again needs no new slot.
        let has_slot = raised_subject(&raise).is_some_and(|subject| alerts.contains_key(&subject.to_string()));
        if has_slot {
            accepted.push(raise);
        } else if free_slots > 0 {
            free_slots -= 1;
            accepted.push(raise);
        }
    }

    accepted
}

/// Returns the time for which a problem must be gone before its alert ends. Without the remedy `switch_strategy`,
/// earlier returns of the alert do not count, so that operators can end a switch by removing the remedy.
fn clear_after(subject: &AlertSubject, inputs: &AlertInputs<'_>) -> Duration {
    let policy = inputs.catalog.alerts(subject.pool.as_ref());
    match policy.remedies.get(&subject.condition) {
        Some(Remedy::SwitchStrategy) => inputs.managed.alert_clear_delay(subject, policy.clear_after),
        _ => policy.clear_after,
    }
}

/// Returns the changes of the catalog that record a transition, with the receivers to notify.
fn catalog_changes(transition: AlertTransition, inputs: &AlertInputs<'_>) -> Vec<AlertChange> {
    let receivers_of = |subject: &AlertSubject| inputs.catalog.alerts(subject.pool.as_ref()).notify.clone();
    match transition {
        AlertTransition::Raise { subject, of } => {
            let policy = inputs.catalog.alerts(subject.pool.as_ref());
            let remedy = policy.remedies.get(&subject.condition).copied();
            let switches_strategy = remedy == Some(Remedy::SwitchStrategy);
            vec![AlertChange::Raise {
                alert: build_alert(&subject, of, inputs),
                notify: receivers_of(&subject),
                remedy: if switches_strategy { None } else { remedy },
                strategy: switches_strategy.then(|| policy.strategy.name().to_owned()),
            }]
        }
        AlertTransition::Change {
            name,
            begun,
            subject,
            of,
        } => {
            let alert = build_alert(&subject, of, inputs);
            let recorded = inputs.managed.alerts.get(&name);
            let must_notify = recorded.is_none_or(|recorded| needs_new_notification(recorded, &alert, inputs.now.ms));
            vec![AlertChange::Change {
                name,
                begun,
                alert,
                notify: if must_notify {
                    receivers_of(&subject)
                } else {
                    Vec::new()
                },
            }]
        }
        AlertTransition::Clear { name, begun } => changes_to_clear(name, begun, inputs),
    }
}

/// Returns the changes that end an alert: one replaces its summary, and one clears it.
fn changes_to_clear(name: String, begun: u64, inputs: &AlertInputs<'_>) -> Vec<AlertChange> {
    let Some(managed) = inputs.managed.alerts.get(&name) else {
        return Vec::new();
    };

    // The notification about the end shows the summary. So the summary has to say "is up again", not "is down".
    let ended = Alert {
        summary: summarize_end(&managed.alert),
        ..managed.alert.clone()
    };
    let update_summary = AlertChange::Change {
        name: name.clone(),
        begun,
        alert: ended,
        notify: Vec::new(),
    };

    let notify = receivers_of_end(managed, inputs);
    vec![update_summary, AlertChange::Clear { notify, name, begun }]
}

/// Returns the receivers to notify of the end of an alert. [`ManagedAlert::end`] adds all that already know the alert.
fn receivers_of_end(managed: &ManagedAlert, inputs: &AlertInputs<'_>) -> Vec<ReceiverName> {
    let pool = managed.alert.subject.pool.as_ref();
    let is_pool_removed = pool.is_some_and(|pool| inputs.catalog.pool(pool).is_none());
    if is_pool_removed {
        // `catalog.alerts` would fall back to the receivers of the whole cluster, which may be unrelated to this pool.
        // `untold` has the receivers that still wait for a notification about this alert.
        managed.untold.clone()
    } else {
        inputs.catalog.alerts(pool).notify.clone()
    }
}

/// Returns whether an active alert has become so much worse that its receivers need another notification: no earlier
/// notification has named at least a quarter of the affected nodes or peers. Measured values do not count, because they
/// change all the time.
fn needs_new_notification(notified: &ManagedAlert, current: &Alert, now_ms: u64) -> bool {
    let count = usize::try_from(current.count).unwrap_or(usize::MAX);
    let notified_count = usize::try_from(notified.told_of).unwrap_or(usize::MAX);
    let is_large = count.max(notified_count) > ALERT_NAMES_MAX;
    let new = if is_large {
        // Alerts do not name all of so many nodes.
        count.saturating_sub(notified_count)
    } else {
        // Alerts that an earlier release has raised do not record the names in notifications.
        let named = if notified.named.is_empty() {
            &notified.alert.of
        } else {
            &notified.named
        };
        current.of.iter().filter(|name| !includes(named, name)).count()
    };

    if !matches!(current.subject.condition, AlertCondition::Problem(_)) {
        return new > 0 && new.saturating_mul(4) >= count;
    }
    if current.level > notified.alert.level {
        return true;
    }

    // The receivers already know of a large outage, whose last sites are found some checks after the first.
    let is_spreading = notified_count > ALERT_NAMES_MAX && now_ms.saturating_sub(notified.at_ms) < SPREADS_FOR_MS;
    if is_spreading {
        return false;
    }

    // An alert about problems covers unrelated sites, so that each further one is news.
    current.count > notified.alert.count || (new > 0 && !is_large)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_cluster::catalog::{ManagedState, StrategySwitch};
    use evenkeel_core::model::{AlertPolicy, Catalog, CatalogParts, Pool, ReceiverName};
    use evenkeel_core::sys;
    use serde_json::json;

    use super::*;
    use crate::alert::conditions::tests::{first_view_of, with_inputs};
    use crate::alert::traffic::ClusterReport;

    #[test]
    fn an_alert_that_returned_lasts_longer_until_its_remedy_is_removed() {
        let subject: AlertSubject =
            serde_json::from_value(json!({ "condition": "response_time", "pool": "web" })).unwrap();
        let switch = StrategySwitch {
            returns: 3,
            ended_ms: 1,
        };
        let managed = ManagedState {
            strategy_switches: [(subject.to_string(), switch)].into(),
            ..ManagedState::default()
        };
        for (remedy, minutes) in [(Some(Remedy::SwitchStrategy), 8), (Some(Remedy::Scale), 1), (None, 1)] {
            let remedies = remedy.map(|remedy| (subject.condition, remedy)).into_iter().collect();
            let policy = AlertPolicy {
                remedies,
                ..AlertPolicy::default()
            };
            let pool = Pool {
                alerts: Some(Arc::new(policy)),
                ..Pool::new("web".parse().unwrap())
            };
            let (now, catalog) = (sys::now(), Catalog::new(vec![pool]).unwrap());
            let view = first_view_of(&catalog, now);
            let found = with_inputs(&view, &catalog, &ClusterReport::default(), now, |inputs| {
                clear_after(
                    &subject,
                    &AlertInputs {
                        managed: &managed,
                        ..*inputs
                    },
                )
            });
            assert_eq!(found, Duration::from_secs(60 * minutes), "{remedy:?}");
        }
    }

    /// Returns the names of the alerts that begin under these conditions.
    fn raised(managed: &ManagedState, observed: &[ObservedCondition]) -> Vec<String> {
        let (now, catalog) = (sys::now(), Catalog::new(Vec::new()).unwrap());
        let view = first_view_of(&catalog, now);
        let changes = with_inputs(&view, &catalog, &ClusterReport::default(), now, |inputs| {
            find_changes(
                &mut AlertMachine::default(),
                observed,
                &AlertInputs { managed, ..*inputs },
            )
        });
        let raised = changes.iter().map(|change| match change {
            AlertChange::Raise { alert, .. } => alert.subject.to_string(),
            other => panic!("{other:?}"),
        });
        raised.collect()
    }

    #[test]
    fn an_alert_that_returns_before_its_end_is_delivered_is_raised_even_at_the_maximum() {
        let subject = |pool: &str| -> AlertSubject {
            serde_json::from_value(json!({ "condition": "node_down", "pool": pool })).unwrap()
        };
        let managed = |number: usize| -> (String, ManagedAlert) {
            let alert = json!({
                "condition": "node_down", "pool": format!("web-{number}"), "level": "warning", "summary": "down",
            });
            let cleared_ms = (number == 7).then_some(2);
            let managed = json!({ "alert": alert, "begun": 1, "at_ms": 1, "cleared_ms": cleared_ms, "untold": ["am"] });
            (
                subject(&format!("web-{number}")).to_string(),
                serde_json::from_value(managed).unwrap(),
            )
        };
        let managed = ManagedState {
            alerts: (0..ALERTS_MAX).map(managed).collect(),
            ..ManagedState::default()
        };
        let observed = ["new", "web-7"].map(|pool| ObservedCondition {
            subject: subject(pool),
            affected: "node-1".to_owned(),
            value: None,
            is_over: true,
            lasts: Duration::ZERO,
        });
        assert_eq!(raised(&managed, &observed), ["node_down:web-7"]);
    }

    /// Both conditions of a pool begin in the same second, and there is room for one more alert.
    #[test]
    fn a_critical_alert_takes_the_last_place_before_a_warning() {
        let managed = |number: usize| -> (String, ManagedAlert) {
            let name = format!("web-{number}");
            let alert = json!({ "condition": "node_down", "pool": name, "level": "warning", "summary": "down" });
            let managed = json!({ "alert": alert, "begun": 1, "at_ms": 1 });
            (format!("node_down:{name}"), serde_json::from_value(managed).unwrap())
        };
        let managed = ManagedState {
            alerts: (1..ALERTS_MAX).map(managed).collect(),
            ..ManagedState::default()
        };
        let observed = ["node_down", "pool_down"].map(|condition| ObservedCondition {
            subject: serde_json::from_value(json!({ "condition": condition, "pool": "shop" })).unwrap(),
            affected: String::new(),
            value: None,
            is_over: true,
            lasts: Duration::ZERO,
        });
        assert_eq!(raised(&managed, &observed), ["pool_down:shop"]);
    }

    /// `ops` gets the alerts of all pools without receivers of their own.
    #[test]
    fn the_end_of_an_alert_of_a_removed_pool_is_sent_only_to_receivers_of_that_alert() {
        let [ops, chat] = ["ops", "chat"].map(|receiver| receiver.parse::<ReceiverName>().unwrap());
        let policy = |receiver: &ReceiverName| {
            Arc::new(AlertPolicy {
                notify: vec![receiver.clone()],
                ..AlertPolicy::default()
            })
        };
        let alert = json!({ "condition": "cpu", "pool": "web", "level": "warning", "summary": "hot" });
        let alert = json!({ "cpu:web": { "alert": alert, "begun": 1, "at_ms": 1, "told": ["chat"] } });
        let managed = ManagedState {
            alerts: serde_json::from_value(alert).unwrap(),
            ..ManagedState::default()
        };
        let now = sys::now();
        let notified = |pools: Vec<Pool>| {
            let parts = CatalogParts {
                pools,
                alerts: policy(&ops),
                ..CatalogParts::default()
            };
            let catalog = Catalog::of(parts).unwrap();
            let view = first_view_of(&catalog, now);
            let changes = with_inputs(&view, &catalog, &ClusterReport::default(), now, |inputs| {
                let clear = AlertTransition::Clear {
                    name: "cpu:web".to_owned(),
                    begun: 1,
                };
                catalog_changes(
                    clear,
                    &AlertInputs {
                        managed: &managed,
                        ..*inputs
                    },
                )
            });
            let Some(AlertChange::Clear { notify, .. }) = changes.last() else {
                panic!("{changes:?}")
            };
            let mut ended = managed.alerts["cpu:web"].clone();
            ended.end(2, notify, false);
            ended.untold
        };
        let pool = Pool {
            alerts: Some(policy(&chat)),
            ..Pool::new("web".parse().unwrap())
        };
        assert_eq!(notified(vec![pool]), std::slice::from_ref(&chat));
        assert_eq!(notified(Vec::new()), [chat]);
    }

    #[test]
    fn receivers_are_notified_again_if_the_last_address_of_a_node_fails_too() {
        let alert = |of: &[&str]| -> Alert {
            let alert =
                json!({ "condition": "node_down", "level": "warning", "of": of, "count": of.len(), "summary": "" });
            serde_json::from_value(alert).unwrap()
        };
        let needs_another = |notified: &[&str], now: &[&str]| {
            let before = json!({ "alert": alert(notified), "begun": 1, "at_ms": 1, "named": notified });
            needs_new_notification(&serde_json::from_value(before).unwrap(), &alert(now), 1)
        };
        let (one, both) = (["web at 10.0.0.1:80"], ["web at 10.0.0.1:80", "web at 10.0.0.2:80"]);
        assert!(needs_another(&one, &both));
        assert!(needs_another(&both, &["web"]));
        assert!(!needs_another(&["web"], &both), "a part of the node is back");
        assert!(
            needs_another(&["web"], &["web-2 at 10.0.0.1:80"]),
            "this is another node"
        );
    }

    #[test]
    fn receivers_are_notified_again_of_many_nodes_that_they_do_not_know() {
        let alert = |nodes: &[usize]| -> Alert {
            let of: Vec<String> = nodes
                .iter()
                .take(ALERT_NAMES_MAX)
                .map(|node| format!("web-{node}"))
                .collect();
            let alert =
                json!({ "condition": "cpu", "level": "warning", "of": of, "count": nodes.len(), "summary": "" });
            serde_json::from_value(alert).unwrap()
        };
        let needs_another = |notified: &[usize], now: &[usize]| {
            let (before, now) = (alert(notified), alert(now));
            let before =
                json!({ "alert": before, "begun": 1, "at_ms": 1, "told_of": before.count, "named": before.of });
            needs_new_notification(&serde_json::from_value(before).unwrap(), &now, 1)
        };
        let up_to = |count: usize| (0..count).collect::<Vec<_>>();
        for (notified, now, expected) in [
            (up_to(1), up_to(2), true),
            (up_to(2), up_to(3), true),
            (up_to(3), up_to(4), true),
            (up_to(4), up_to(5), false),
            (up_to(4), up_to(6), true),
            (up_to(16), up_to(17), false),
            (up_to(90), up_to(119), false),
            (up_to(90), up_to(120), true),
            (up_to(3), vec![2], false),
            (up_to(1), vec![7], true),
            (up_to(90), vec![95], false),
        ] {
            assert_eq!(needs_another(&notified, &now), expected, "{notified:?} {now:?}");
        }
    }

    #[test]
    fn further_sites_are_news_unless_a_large_outage_has_just_begun() {
        let alert = |count: usize, level: &str| -> Alert {
            let of: Vec<String> = (0..count.min(ALERT_NAMES_MAX))
                .map(|site| format!("{site}.example"))
                .collect();
            let alert =
                json!({ "condition": "folder_missing", "level": level, "of": of, "count": count, "summary": "" });
            serde_json::from_value(alert).unwrap()
        };

        for (notified, recorded, current, level, after_s, expected) in [
            (973, 973, 1_000, "warning", 10, false),
            (973, 973, 1_000, "critical", 10, true),
            (973, 1_000, 990, "warning", 300, false),
            (973, 1_000, 1_001, "warning", 300, true),
            (2, 2, 3, "warning", 10, true),
            (2, 2, 1_000, "warning", 10, true),
        ] {
            let before = json!({ "alert": alert(recorded, "warning"), "begun": 1, "at_ms": 0, "told_of": notified });
            let before = serde_json::from_value(before).unwrap();

            let is_news = needs_new_notification(&before, &alert(current, level), after_s * 1_000);
            assert_eq!(is_news, expected, "{recorded}, then {current} sites after {after_s} s");
        }
    }
}
