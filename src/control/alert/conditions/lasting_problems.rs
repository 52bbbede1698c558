//! Turns the problems that no other condition reports into conditions, so that each one reaches the receivers if it
//! lasts. All problems with the same code are one alert.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use evenkeel_core::model::{Alert, AlertCondition, AlertLevel, AlertSubject, PoolName, ProblemCode, Severity};

use super::many_sites::{combine_errors, hold_back_mass_outage};
use super::{AlertInputs, ObservedCondition};
use crate::problems::{HealthStatus, Problem, describe_subject};

/// Longest time for which clients fail before that is an alert.
pub(super) const OUTAGE_LASTS_MAX: Duration = Duration::from_secs(15);
/// Shortest time for which a problem must last. A summary may still have a problem a few seconds after its end.
const LASTS_MIN: Duration = Duration::from_secs(5);

/// Adds the conditions of problems to the other conditions, and holds back those others that have the same cause.
pub(super) fn evaluate_problems(inputs: &AlertInputs<'_>, observed: &mut Vec<ObservedCondition>) {
    let outages = inputs.problems.current.iter().filter(|problem| problem.is_outage());
    let failing_pools: BTreeSet<&str> = outages
        .filter_map(|problem| Some(problem.pool.as_ref()?.as_str()))
        .collect();

    let closed_pools = pools_in_maintenance(inputs);
    let is_closed = |pool: &Option<PoolName>| pool.as_ref().is_some_and(|pool| closed_pools.contains(&pool));
    for condition in observed
        .iter_mut()
        .filter(|condition| is_closed(&condition.subject.pool))
    {
        condition.is_over = false;
    }

    hold_back_mass_outage(inputs, &failing_pools, observed);
    combine_errors(inputs, observed);

    let mut reported = Reported {
        by_pool: HashMap::new(),
        failing_pools,
        inputs,
    };
    let over_limit = observed
        .iter()
        .filter(|observed| observed.is_over)
        .map(|observed| &observed.subject);
    for subject in over_limit.chain(active_alerts(inputs).map(|alert| &alert.subject)) {
        let subjects = reported.by_pool.entry(subject.pool.clone()).or_default();
        if !matches!(subject.condition, AlertCondition::Problem(_)) && !subjects.contains(subject) {
            subjects.push(subject.clone());
        }
    }

    for problem in inputs.problems.current.iter().filter(|problem| may_notify(problem)) {
        let subject = subject_of(problem, inputs);
        let lasts = time_until_alert(problem, &subject, inputs);
        let is_over = !reported.covers(problem) && !is_silenced_in_part(problem, &subject, inputs);
        for affected in affected_names(problem) {
            observed.push(ObservedCondition {
                subject: subject.clone(),
                affected,
                value: None,
                is_over,
                lasts,
            });
        }
    }
}

/// Returns the pools of the sites in maintenance. Their nodes may be stopped on purpose.
fn pools_in_maintenance<'a>(inputs: &AlertInputs<'a>) -> Vec<&'a PoolName> {
    let mut names = Vec::new();
    for period in inputs
        .problems
        .current
        .iter()
        .filter(|problem| problem.code == ProblemCode::Maintenance)
    {
        let pools = inputs
            .catalog
            .pools()
            .iter()
            .filter(|pool| pool.site.as_ref().is_some_and(|site| site.as_str() == period.name));
        names.extend(pools.map(|pool| &pool.name));
    }
    names
}

pub(super) fn active_alerts<'a>(inputs: &AlertInputs<'a>) -> impl Iterator<Item = &'a Alert> {
    let active = inputs
        .managed
        .alerts
        .values()
        .filter(|alert| alert.cleared_ms.is_none());
    active.map(|alert| &alert.alert)
}

/// Returns true if receivers have to learn of a problem that lasts.
fn may_notify(problem: &Problem) -> bool {
    match problem.code {
        // Their own conditions have rules for when they begin.
        ProblemCode::NobodyLeads | ProblemCode::CertificateLate | ProblemCode::DiscoveryFailing => false,
        // If no client fails, the nodes are drained on purpose, or have an alert of their own.
        ProblemCode::PoolWithoutUsableNodes => problem.is_outage(),
        _ => problem.severity != Severity::Notice && problem.health != Some(HealthStatus::Healthy),
    }
}

/// The alerts and problems that may already tell the receivers of a cause.
struct Reported<'a> {
    /// The conditions that are over their limits, and their active alerts.
    by_pool: HashMap<Option<PoolName>, Vec<AlertSubject>>,
    /// The pools whose clients fail.
    failing_pools: BTreeSet<&'a str>,
    inputs: &'a AlertInputs<'a>,
}

impl Reported<'_> {
    /// Returns true if another alert reports the cause of a problem.
    fn covers(&self, problem: &Problem) -> bool {
        use AlertCondition as Condition;
        use ProblemCode as Code;

        let subjects = self.by_pool.get(&problem.pool).map_or(&[][..], Vec::as_slice);
        let has = |condition| subjects.iter().any(|subject| subject.condition == condition);
        if has(Condition::PoolDown) || subjects.iter().any(|subject| problem.is_reported_by(subject)) {
            return true;
        }
        if problem.code == Code::WriterWithoutPrimary {
            return has(Condition::RivalPrimaries);
        }
        if problem.is_outage() {
            return false;
        }
        if problem
            .pool
            .as_ref()
            .is_some_and(|pool| self.failing_pools.contains(pool.as_str()))
        {
            return true;
        }

        let with_code = |code| {
            self.inputs
                .problems
                .current
                .iter()
                .filter(move |other| other.code == code)
        };
        match problem.code {
            Code::NodesExcluded | Code::NodesNotResponding | Code::NodesOutOfReach => {
                has(Condition::Errors) || with_code(Code::RegionFailing).any(|other| other.pool == problem.pool)
            }
            Code::RegionFailing => has(Condition::Errors),
            Code::NodesFull => has(Condition::Connections) || has(Condition::Errors),
            Code::PoolFull => with_code(Code::NodesFull).any(|other| other.pool == problem.pool),
            Code::NodesMissing => {
                // A summary does not name all pools of a large outage.
                with_code(Code::PoolWithoutUsableNodes).any(|other| other.pool.is_none())
                    || with_code(Code::PathMissing).any(|other| other.region == problem.region)
            }
            // The last peer of a private region takes the path with it.
            Code::PeersMissing => with_code(Code::PathMissing).any(|path| {
                let mut members = self.inputs.view.members().iter();
                path.is_outage() && members.all(|member| Some(&member.region) != path.region.as_ref())
            }),
            Code::AddressUnusable => with_code(Code::AddressNotHeld).any(|other| other.name == problem.name),
            // The alert about a move quotes this problem, unless a later move has taken the last spare.
            Code::NoSpareServer => active_alerts(self.inputs).any(|alert| {
                alert.subject.condition == Condition::Problem(Code::ServerDown)
                    && alert.summary.contains(&problem.message)
            }),
            _ => false,
        }
    }
}

/// Returns the subject of the alert for a problem. Only a pool with its own receivers and timers has its own alert.
fn subject_of(problem: &Problem, inputs: &AlertInputs<'_>) -> AlertSubject {
    let has_policy = |name: &&PoolName| {
        inputs
            .view
            .pool(name)
            .is_some_and(|pool| pool.settings().alerts.is_some())
    };
    AlertSubject {
        condition: AlertCondition::Problem(problem.code),
        pool: problem.pool.as_ref().filter(has_policy).cloned(),
        region: None,
    }
}

/// Returns true if a silence of a pool or region applies to a problem, but not to the whole alert for its code.
fn is_silenced_in_part(problem: &Problem, subject: &AlertSubject, inputs: &AlertInputs<'_>) -> bool {
    let exact = AlertSubject {
        condition: subject.condition,
        pool: problem.pool.clone(),
        region: problem.region.clone(),
    };
    let is_silenced = |subject| inputs.managed.active_silence_for(subject, inputs.now.ms).is_some();
    is_silenced(&exact) && !is_silenced(subject)
}

fn time_until_alert(problem: &Problem, subject: &AlertSubject, inputs: &AlertInputs<'_>) -> Duration {
    let lasts_for = inputs.catalog.alerts(subject.pool.as_ref()).lasts_for.max(LASTS_MIN);
    match problem.code {
        // Failover has already waited for the server, and this alert tells of the move.
        ProblemCode::ServerDown => Duration::ZERO,
        ProblemCode::AddressNotHeld => lasts_for.min(OUTAGE_LASTS_MAX),
        // Another peer seems to serve the sites until its summary has the same problem, or until it is declared dead.
        // Both take seconds, so an earlier warning would be followed by a critical alert.
        _ if problem.is_outage() && !is_any_critical(problem.code, inputs) => OUTAGE_LASTS_MAX,
        _ if problem.is_outage() => lasts_for.min(OUTAGE_LASTS_MAX),
        _ => lasts_for,
    }
}

fn is_any_critical(code: ProblemCode, inputs: &AlertInputs<'_>) -> bool {
    let mut problems = inputs.problems.current.iter();
    problems.any(|problem| problem.code == code && problem.severity == Severity::Critical)
}

/// Returns the names under which an alert lists a problem: its sites, or else its subject, nodes or peers.
fn affected_names(problem: &Problem) -> Vec<String> {
    if !problem.unserved.is_empty() {
        return problem.unserved.clone();
    }

    let subject = describe_subject(problem);
    match problem.peers.first() {
        Some(peer) if subject.is_empty() => vec![peer.to_string()],
        None if !problem.of.is_empty() => problem.of.clone(),
        None if subject.is_empty() => vec!["the cluster".to_owned()],
        _ => vec![subject],
    }
}

/// Returns the problems that the alert with this subject reports, if it lists these names.
pub(in crate::alert) fn problems_of<'a>(
    subject: &AlertSubject,
    names: &BTreeSet<&str>,
    inputs: &AlertInputs<'a>,
) -> Vec<&'a Problem> {
    let is_reported = |problem: &&Problem| {
        subject.condition == AlertCondition::Problem(problem.code)
            && may_notify(problem)
            && subject_of(problem, inputs) == *subject
            && affected_names(problem).iter().any(|name| names.contains(name.as_str()))
    };
    inputs.problems.current.iter().filter(is_reported).collect()
}

/// Returns the level of an alert that lists these names. It never falls, because receivers route an alert by its level.
pub(in crate::alert) fn level_of(
    subject: &AlertSubject,
    names: &BTreeSet<&str>,
    inputs: &AlertInputs<'_>,
) -> AlertLevel {
    if !matches!(subject.condition, AlertCondition::Problem(_)) {
        return subject.condition.level();
    }

    let was_critical =
        active_alerts(inputs).any(|alert| alert.subject == *subject && alert.level == AlertLevel::Critical);
    let is_critical = problems_of(subject, names, inputs)
        .iter()
        .any(|problem| problem.severity == Severity::Critical);
    if was_critical || is_critical {
        AlertLevel::Critical
    } else {
        AlertLevel::Warning
    }
}

/// Returns true if an alert has to stay although its condition is gone: its clients still fail with another cause, or
/// the peer that had the problem cannot tell.
pub(super) fn may_still_fail(alert: &Alert, inputs: &AlertInputs<'_>) -> bool {
    let problems = inputs.problems;
    let mut outages = problems.current.iter().filter(|problem| problem.is_outage());
    let AlertCondition::Problem(code) = alert.subject.condition else {
        return outages.any(|problem| problem.pool == alert.subject.pool);
    };

    problems.is_partial
        || problems.of_absent_peers.iter().any(|problem| problem.code == code)
        || outages.any(|problem| problem.unserved.iter().any(|name| alert.of.contains(name)))
}

/// Returns true if a problem explains why a pool has no usable node for its clients.
pub(super) fn has_known_outage(pool: &PoolName, inputs: &AlertInputs<'_>) -> bool {
    let is_about_pool = |problem: &Problem| match problem.code {
        ProblemCode::PathMissing => inputs.view.pool(pool).is_some_and(|pool| {
            let mut regions = pool.nodes.iter().map(|node| inputs.view.region_of(node.settings()));
            regions.any(|region| Some(region) == problem.region.as_ref())
        }),
        _ => problem.pool.as_ref() == Some(pool),
    };
    inputs
        .problems
        .current
        .iter()
        .any(|problem| problem.is_outage() && is_about_pool(problem))
}

#[cfg(test)]
mod tests {
    use evenkeel_cluster::catalog::ManagedState;
    use evenkeel_cluster::catalog::schema::{UnknownKeys, read_catalog};
    use evenkeel_core::model::Catalog;
    use evenkeel_core::sys;
    use serde_json::json;

    use super::*;
    use crate::alert::conditions::evaluate_conditions;
    use crate::alert::conditions::tests::{first_view_of, with_inputs};
    use crate::alert::traffic::ClusterReport;
    use crate::problems::ClusterProblems;

    /// Returns each condition with the seconds until its alert, or with `None` if it only keeps an alert active.
    fn conditions(current: Vec<Problem>, managed: &ManagedState) -> Vec<(&'static str, Option<u64>)> {
        conditions_with(&Catalog::default(), current, managed)
    }

    fn conditions_with(
        catalog: &Catalog,
        current: Vec<Problem>,
        managed: &ManagedState,
    ) -> Vec<(&'static str, Option<u64>)> {
        let now = sys::now();
        let problems = &ClusterProblems {
            current,
            ..ClusterProblems::default()
        };

        let observed = with_inputs(
            &first_view_of(catalog, now),
            catalog,
            &ClusterReport::default(),
            now,
            |inputs| {
                evaluate_conditions(&AlertInputs {
                    problems,
                    managed,
                    ..*inputs
                })
            },
        );
        observed
            .iter()
            .map(|observed| {
                (
                    observed.subject.condition.name(),
                    observed.is_over.then_some(observed.lasts.as_secs()),
                )
            })
            .collect()
    }

    fn outage(code: ProblemCode, site: &str) -> Problem {
        Problem {
            unserved: vec![site.to_owned()],
            ..Problem::new(code, "", "")
        }
    }

    #[test]
    fn only_notices_and_the_listed_problems_have_no_general_alert() {
        let mut silent = Vec::new();
        for code in ProblemCode::ALL {
            let problem = Problem::new(*code, "", "");
            let is_notice = problem.severity == Severity::Notice;
            let found = conditions(vec![problem], &ManagedState::default());

            if is_notice {
                assert_eq!(found, [], "{code:?}");
            } else if !matches!(found[..], [(name, Some(_))] if name == code.name()) {
                silent.push(code.name());
            }
        }
        assert_eq!(
            silent,
            [
                "pool_without_usable_nodes",
                "nobody_leads",
                "certificate_late",
                "listener_without_address",
                "discovery_failing"
            ]
        );
    }

    #[test]
    fn an_outage_is_an_alert_sooner_than_other_problems() {
        let problems = vec![
            outage(ProblemCode::FolderMissing, "a.example"),
            Problem::new(ProblemCode::ReloadRejected, "", ""),
        ];
        assert_eq!(
            conditions(problems, &ManagedState::default()),
            [("folder_missing", Some(15)), ("reload_rejected", Some(60))]
        );
    }

    #[test]
    fn a_warning_about_an_outage_waits_until_the_other_peers_would_have_reported_it() {
        for (lasts_for, severity, seconds) in [
            ("5s", Severity::Warning, 15),
            ("5s", Severity::Critical, 5),
            ("1m", Severity::Warning, 15),
            ("1m", Severity::Critical, 15),
        ] {
            let desired = json!({ "alerts": { "lasts_for": lasts_for } });
            let parsed = read_catalog(desired.as_object().unwrap(), UnknownKeys::Refused).unwrap();

            for code in [ProblemCode::PathMissing, ProblemCode::ProviderFailing] {
                let problem = Problem {
                    severity,
                    ..outage(code, "a.example")
                };
                let found = conditions_with(&parsed.catalog, vec![problem], &ManagedState::default());
                assert_eq!(found, [(code.name(), Some(seconds))], "{lasts_for} {severity:?}");
            }
        }
    }

    #[test]
    fn an_alert_stays_while_its_site_fails_with_another_cause() {
        let alert = json!({ "condition": "path_missing", "level": "critical", "of": ["a.example"], "summary": "" });
        let alert = serde_json::from_value(json!({ "alert": alert, "begun": 1, "at_ms": 1 })).unwrap();
        let managed = ManagedState {
            alerts: [("path_missing".to_owned(), alert)].into(),
            ..ManagedState::default()
        };

        for (site, stays) in [("a.example", true), ("b.example", false)] {
            let found = conditions(vec![outage(ProblemCode::FolderMissing, site)], &managed);
            assert_eq!(found.contains(&("path_missing", None)), stays, "{site}");
        }
    }

    #[test]
    fn a_silence_of_a_pool_leaves_out_only_its_own_problems() {
        let silence = json!({ "pool": "web", "until_ms": u64::MAX, "at_ms": 1, "by": "" });
        let managed = ManagedState {
            silences: [("s1".to_owned(), serde_json::from_value(silence).unwrap())].into(),
            ..ManagedState::default()
        };

        for (pool, seconds) in [("web", None), ("api", Some(15))] {
            let problem = outage(ProblemCode::PoolWithoutTls, "a.example").in_pool(&pool.parse().unwrap());
            assert_eq!(conditions(vec![problem], &managed), [("pool_without_tls", seconds)]);
        }
    }
}
