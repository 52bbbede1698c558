//! Decides when alerts begin, change and end: a condition that lasts raises an alert, and the alert ends some time
//! after the condition did. Pure: conditions and the time are inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::ManagedAlerts;
use evenkeel_core::model::{Alert, AlertCondition, AlertSubject};

use super::conditions::ObservedCondition;
use crate::problems::address_name::{includes, is_address_of, split_address_name};

/// A change of an alert that is to be committed.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum AlertTransition {
    /// An alert begins. `of` has the affected nodes or peers, each with its measured value.
    Raise {
        subject: AlertSubject,
        of: Vec<(String, Option<f64>)>,
    },
    /// An active alert affects other nodes or peers than recorded in the catalog.
    Change {
        name: String,
        begun: u64,
        subject: AlertSubject,
        of: Vec<(String, Option<f64>)>,
    },
    /// An alert ends.
    Clear { name: String, begun: u64 },
}

/// The time for which an alert has to affect fewer nodes before that is committed. More nodes are committed at once.
const CHANGED_FOR: Duration = Duration::from_secs(10);

/// The conditions that are over their limits, by their subject and the affected node or peer.
type OverLimit<'a> = BTreeMap<(AlertSubject, String), &'a ObservedCondition>;

/// The timers of all conditions and alerts.
#[derive(Debug, Default)]
pub(super) struct AlertMachine {
    over_since: BTreeMap<(AlertSubject, String), Instant>,
    /// Alerts that affect other nodes than recorded in the catalog, and since when, by name.
    changed: BTreeMap<String, Instant>,
    /// Alerts whose conditions have ended, and since when, by name.
    fine_since: BTreeMap<String, Instant>,
}

impl AlertMachine {
    /// Compares the current conditions with the alerts in the catalog, and returns the changes. `clear_after` returns
    /// the time for which a subject must be fine before its alert ends.
    pub(super) fn find_transitions(
        &mut self,
        observed: &[ObservedCondition],
        alerts: &ManagedAlerts,
        clear_after: impl Fn(&AlertSubject) -> Duration,
        now: Instant,
    ) -> Vec<AlertTransition> {
        let over = observed.iter().filter(|observed| observed.is_over);
        let over: OverLimit<'_> = over
            .map(|observed| ((observed.subject.clone(), observed.affected.clone()), observed))
            .collect();

        let mut transitions = self.find_raised(&over, alerts, now);
        transitions.extend(self.find_changed(&over, alerts, now));
        transitions.extend(self.find_cleared(observed, alerts, clear_after, now));
        transitions
    }

    /// Returns the alerts that begin, because their conditions have lasted long enough.
    fn find_raised(&mut self, over: &OverLimit<'_>, alerts: &ManagedAlerts, now: Instant) -> Vec<AlertTransition> {
        let lasting = self.update_over_limit_timers(over, now);

        let is_raised = |subject: &AlertSubject| {
            alerts
                .get(&subject.to_string())
                .is_some_and(|alert| alert.cleared_ms.is_none())
        };
        let mut transitions = Vec::new();
        for subject in lasting.into_iter().filter(|subject| !is_raised(subject)) {
            // The alert includes the nodes whose condition has not lasted that long yet.
            let affected = over
                .values()
                .filter(|observed| observed.subject == *subject)
                .map(|observed| (observed.affected.clone(), observed.value));
            transitions.push(AlertTransition::Raise {
                subject: subject.clone(),
                of: affected.collect(),
            });
        }
        transitions
    }

    /// Starts a timer for each new condition, and drops the timers of conditions that have ended. Returns the subjects
    /// with a condition that has lasted long enough for an alert.
    fn update_over_limit_timers<'a>(&mut self, over: &OverLimit<'a>, now: Instant) -> BTreeSet<&'a AlertSubject> {
        // While a whole node is down, `over` lists the node and not its addresses. Keep the timers of those addresses:
        // an address that stays down must raise an alert even if the rest of the node goes up and down.
        let is_address_of_down_node = |(subject, affected): &(AlertSubject, String)| {
            split_address_name(affected).is_some_and(|(node, _)| over.contains_key(&(subject.clone(), node.to_owned())))
        };
        self.over_since
            .retain(|key, _| over.contains_key(key) || is_address_of_down_node(key));

        let mut lasting = BTreeSet::new();
        for (key, &observed) in over {
            let since = *self.over_since.entry(key.clone()).or_insert(now);
            if now.saturating_duration_since(since) >= observed.lasts {
                lasting.insert(&observed.subject);
            }
        }

        lasting
    }

    /// Returns the changes of active alerts that affect other nodes or peers than the catalog records.
    /// An alert that affects more nodes changes at once. Any other change is postponed for `CHANGED_FOR`.
    fn find_changed(&mut self, over: &OverLimit<'_>, alerts: &ManagedAlerts, now: Instant) -> Vec<AlertTransition> {
        let mut transitions = Vec::new();
        let mut postponed = BTreeMap::new();

        for (name, alert) in alerts.iter().filter(|(_, alert)| alert.cleared_ms.is_none()) {
            let subject = &alert.alert.subject;
            let conditions: Vec<_> = over.values().filter(|observed| observed.subject == *subject).collect();
            if is_up_to_date(&alert.alert, &conditions) {
                continue;
            }

            let changed_since = self.changed.get(name).copied().unwrap_or(now);
            // Every further site causes a notification, so those that fail within a short time are collected.
            let is_about_problems = matches!(subject.condition, AlertCondition::Problem(_));
            let is_due = (!is_about_problems && affects_more_nodes(&alert.alert, &conditions))
                || now.saturating_duration_since(changed_since) >= CHANGED_FOR;
            if !is_due {
                postponed.insert(name.clone(), changed_since);
                continue;
            }

            let affected = conditions
                .into_iter()
                .map(|observed| (observed.affected.clone(), observed.value))
                .collect();
            transitions.push(AlertTransition::Change {
                name: name.clone(),
                begun: alert.begun,
                subject: subject.clone(),
                of: affected,
            });
        }

        self.changed = postponed;
        transitions
    }

    /// Returns the alerts that end, because their conditions have been gone long enough.
    fn find_cleared(
        &mut self,
        observed: &[ObservedCondition],
        alerts: &ManagedAlerts,
        clear_after: impl Fn(&AlertSubject) -> Duration,
        now: Instant,
    ) -> Vec<AlertTransition> {
        let still_observed: BTreeSet<String> = observed.iter().map(|observed| observed.subject.to_string()).collect();
        self.fine_since
            .retain(|name, _| alerts.contains_key(name) && !still_observed.contains(name));

        let mut transitions = Vec::new();
        for (name, alert) in alerts {
            if alert.cleared_ms.is_some() || still_observed.contains(name) {
                continue;
            }

            let since = *self.fine_since.entry(name.clone()).or_insert(now);
            if now.saturating_duration_since(since) >= clear_after(&alert.alert.subject) {
                transitions.push(AlertTransition::Clear {
                    name: name.clone(),
                    begun: alert.begun,
                });
            }
        }
        transitions
    }
}

/// Returns whether the catalog names the nodes that an alert affects now. Also true if no node is over its limit any
/// more: the alert is about to end, and keeps its last text.
fn is_up_to_date(alert: &Alert, conditions: &[&&ObservedCondition]) -> bool {
    let affected = conditions
        .iter()
        .map(|observed| observed.affected.as_str())
        .filter(|affected| !affected.is_empty());
    let affected: BTreeSet<&str> = affected.collect();
    let is_all_written = alert.of.len() == alert.count as usize;
    affected.is_empty()
        || (affected.len() == alert.count as usize
            && (!is_all_written || alert.of.iter().all(|was| affected.contains(was.as_str()))))
}

/// Returns whether an alert affects more nodes or addresses than recorded in the catalog.
fn affects_more_nodes(alert: &Alert, conditions: &[&&ObservedCondition]) -> bool {
    let mut affected = conditions.iter().map(|observed| observed.affected.as_str());
    // A node that is down as a whole is worse than any number of its addresses.
    let is_any_new = affected.clone().any(|affected| !includes(&alert.of, affected));
    (conditions.len() > alert.count as usize && is_any_new)
        || affected.any(|affected| alert.of.iter().any(|known| is_address_of(known, affected)))
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::catalog::ManagedAlert;
    use evenkeel_core::model::AlertCondition;
    use evenkeel_core::sys;

    use super::*;

    fn down(node: &str, is_over: bool) -> ObservedCondition {
        let subject = AlertSubject {
            condition: AlertCondition::NodeDown,
            pool: Some("web".parse().unwrap()),
            region: Some("eu".parse().unwrap()),
        };
        ObservedCondition {
            subject,
            affected: node.to_owned(),
            value: None,
            is_over,
            lasts: Duration::from_secs(5),
        }
    }

    /// A leader with its catalog. Every transition is committed at once.
    struct TestLeader {
        machine: AlertMachine,
        alerts: ManagedAlerts,
        begin: Instant,
        revision: u64,
    }

    impl TestLeader {
        fn new() -> Self {
            Self {
                machine: AlertMachine::default(),
                alerts: ManagedAlerts::new(),
                begin: sys::now(),
                revision: 1,
            }
        }

        fn update_at(&mut self, second: u64, observed: &[ObservedCondition]) -> Vec<String> {
            let now = self.begin + Duration::from_secs(second);
            let transitions = self
                .machine
                .find_transitions(observed, &self.alerts, |_| Duration::from_secs(60), now);
            let mut output = Vec::new();
            for transition in transitions {
                self.revision += 1;
                match transition {
                    AlertTransition::Raise { subject, of } => {
                        output.push(format!("raise {subject} of {}", of.len()));
                        let alert = Alert {
                            level: subject.condition.level(),
                            count: u32::try_from(of.len()).unwrap(),
                            of: of.into_iter().map(|(affected, _)| affected).collect(),
                            value: None,
                            summary: String::new(),
                            subject,
                        };
                        let managed = serde_json::json!({ "alert": alert, "begun": self.revision, "at_ms": 0 });
                        let managed: ManagedAlert = serde_json::from_value(managed).unwrap();
                        self.alerts.insert(managed.alert.subject.to_string(), managed);
                    }
                    AlertTransition::Change { name, of, .. } => {
                        output.push(format!("change {name} to {}", of.len()));
                        let alert = &mut self.alerts.get_mut(&name).unwrap().alert;
                        alert.count = u32::try_from(of.len()).unwrap();
                        alert.of = of.into_iter().map(|(affected, _)| affected).collect();
                    }
                    AlertTransition::Clear { name, begun } => {
                        assert_eq!(self.alerts.remove(&name).unwrap().begun, begun);
                        output.push(format!("clear {name}"));
                    }
                }
            }
            output
        }
    }

    #[test]
    fn nodes_that_fail_together_share_one_alert_that_clears_after_a_minute() {
        let mut leader = TestLeader::new();
        let (web_1, web_2) = (down("web-1", true), down("web-2", true));
        let no_changes: Vec<String> = Vec::new();
        assert_eq!(leader.update_at(0, std::slice::from_ref(&web_1)), no_changes);
        assert_eq!(leader.update_at(4, &[web_2.clone(), web_1.clone()]), no_changes);
        assert_eq!(
            leader.update_at(5, &[web_2.clone(), web_1.clone()]),
            ["raise node_down:web:eu of 2"]
        );
        assert_eq!(leader.update_at(60, std::slice::from_ref(&web_2)), no_changes);
        assert_eq!(leader.update_at(70, &[]), no_changes);
        assert_eq!(leader.update_at(129, &[]), no_changes);
        // A short failure restarts the minute and causes no transition.
        assert_eq!(leader.update_at(129, std::slice::from_ref(&web_1)), no_changes);
        assert_eq!(leader.update_at(130, &[]), no_changes);
        assert_eq!(leader.update_at(190, &[]), ["clear node_down:web:eu"]);
        assert_eq!(leader.update_at(191, &[web_1]), no_changes);
    }

    #[test]
    fn short_failures_and_values_near_the_limit_cause_no_transition() {
        let mut leader = TestLeader::new();
        for second in 0..20 {
            let observed = if second % 4 == 3 {
                vec![]
            } else {
                vec![down("web-1", true)]
            };
            assert!(leader.update_at(second, &observed).is_empty(), "{second}");
        }
        (20..40).for_each(|second| assert!(leader.update_at(second, &[down("web-1", false)]).is_empty()));
        leader.update_at(40, &[down("web-1", true)]);
        assert_eq!(leader.update_at(45, &[down("web-1", true)]).len(), 1);
        (46..200).for_each(|second| assert!(leader.update_at(second, &[down("web-1", false)]).is_empty()));
    }

    #[test]
    fn an_alert_adds_nodes_at_once_and_removes_them_after_a_delay() {
        let mut leader = TestLeader::new();
        let [web_1, web_2, web_3] = ["web-1", "web-2", "web-3"].map(|node| down(node, true));
        leader.update_at(0, std::slice::from_ref(&web_1));
        assert_eq!(leader.update_at(5, std::slice::from_ref(&web_1)).len(), 1);
        let all = [web_1, web_2.clone(), web_3];
        assert_eq!(leader.update_at(6, &all), ["change node_down:web:eu to 3"]);
        assert!((7..60).all(|second| leader.update_at(second, &all).is_empty()));
        assert!(leader.update_at(60, std::slice::from_ref(&web_2)).is_empty());
        assert!(leader.update_at(65, &all).is_empty(), "the recovery was too short");
        assert!(leader.update_at(69, std::slice::from_ref(&web_2)).is_empty());
        assert_eq!(
            leader.update_at(79, std::slice::from_ref(&web_2)),
            ["change node_down:web:eu to 1"]
        );
    }

    /// The name of node `web` leads to two servers. One is down, and the other one fails every few seconds.
    #[test]
    fn an_address_that_stays_down_is_reported_while_the_others_flap() {
        let mut leader = TestLeader::new();
        let (address, node) = (down("web at 10.0.0.3:80", true), down("web", true));
        let observed_at = |second: u64| [if second % 6 < 3 { address.clone() } else { node.clone() }];
        assert!((0..6).all(|second| leader.update_at(second, &observed_at(second)).is_empty()));
        assert_eq!(leader.update_at(6, &observed_at(6)), ["raise node_down:web:eu of 1"]);
        assert_eq!(leader.alerts["node_down:web:eu"].alert.of, ["web at 10.0.0.3:80"]);
        assert!((7..9).all(|second| leader.update_at(second, &observed_at(second)).is_empty()));
        // The loss of the whole node is recorded at once, and its return only if it lasts.
        assert_eq!(leader.update_at(9, &observed_at(9)), ["change node_down:web:eu to 1"]);
        assert_eq!(leader.alerts["node_down:web:eu"].alert.of, ["web"]);
        assert!((10..60).all(|second| leader.update_at(second, &observed_at(second)).is_empty()));
    }

    #[test]
    fn addresses_that_are_down_for_a_moment_each_cause_no_alert() {
        let mut leader = TestLeader::new();
        for second in 0..40 {
            let observed = down(&format!("web at 10.0.0.{}:80", second / 4), true);
            assert!(leader.update_at(second, &[observed]).is_empty(), "{second}");
        }
    }

    #[test]
    fn a_new_leader_repeats_no_alert_and_waits_before_it_clears_one() {
        let mut leader = TestLeader::new();
        leader.update_at(0, &[down("web-1", true)]);
        assert_eq!(leader.update_at(5, &[down("web-1", true)]).len(), 1);
        leader.machine = AlertMachine::default();
        assert!(leader.update_at(20, &[down("web-1", true)]).is_empty());
        leader.machine = AlertMachine::default();
        assert!(leader.update_at(100, &[]).is_empty());
        assert_eq!(leader.update_at(160, &[]), ["clear node_down:web:eu"]);
    }
}
