//! Combines the results of all checks of a node into one observation with one vote.
//!
//! Each check has a state of its own, with its own `rise` and `fall`. The worst result decides. A check that is not
//! critical can make the node degraded at worst. A check without a result delays the vote only if it is critical.

use evenkeel_core::model::{Check, CheckKind, Health, Observation, ResourceUsage};

/// One check of a node, with its observation.
pub(super) struct CheckObservation<'c> {
    pub(super) check: &'c Check,
    pub(super) observation: Observation,
}

impl CheckObservation<'_> {
    fn vote(&self) -> Option<Health> {
        let vote = self.observation.vote?;
        Some(if self.check.critical {
            vote
        } else {
            vote.min(Health::Degraded)
        })
    }

    /// Returns whether the check has a result that is not outdated. A check that runs only after failures has one until
    /// it succeeds.
    fn has_current_result(&self) -> bool {
        let is_repeated = self.check.kind != CheckKind::None || self.observation.vote != Some(Health::Up);
        self.observation.checks_total > 0 && is_repeated
    }
}

/// Combines the observations of all checks of a node. The worst vote wins, and a check with that vote gives the text.
pub(super) fn combine_observations(mut parts: Vec<CheckObservation<'_>>) -> Observation {
    let vote = combine_votes(&parts);

    if let [only] = &mut parts[..] {
        return Observation {
            vote,
            ..std::mem::take(&mut only.observation)
        };
    }

    let deciding = find_deciding_check(&parts, vote);
    let last_result = deciding.map_or_else(String::new, |deciding| match vote {
        Some(_) => format!("{}: {}", deciding.check.name, deciding.observation.last_result),
        None => deciding.observation.last_result.clone(),
    });

    let reached_before = if vote == Some(Health::Down) {
        // For a node that is down, it matters only whether the failing checks have ever reached the node.
        let mut failing = parts.iter().filter(|part| part.vote() == Some(Health::Down));
        failing.any(|part| part.observation.reached_before)
    } else {
        parts.iter().any(|part| part.observation.reached_before)
    };

    let observed = || parts.iter().map(|part| &part.observation);
    Observation {
        vote,
        reached_before,
        latency: observed().find_map(|observation| observation.latency),
        usage: ResourceUsage {
            cpu_percent: observed().find_map(|observation| observation.usage.cpu_percent),
            memory_mb: observed().find_map(|observation| observation.usage.memory_mb),
        },
        replication: observed().find_map(|observation| observation.replication),
        system_id: observed().find_map(|observation| observation.system_id),
        last_result,
        checks_total: observed().map(|observation| observation.checks_total).sum(),
        checks_failed: observed().map(|observation| observation.checks_failed).sum(),
        streak: deciding.map_or(0, |deciding| deciding.observation.streak),
    }
}

/// Returns the check that best explains the combined `vote`, or the first check if no check has that vote.
fn find_deciding_check<'p, 'c>(
    parts: &'p [CheckObservation<'c>],
    vote: Option<Health>,
) -> Option<&'p CheckObservation<'c>> {
    // A check with a current result has the most useful text.
    if let Some(part) = parts
        .iter()
        .find(|part| part.vote() == vote && part.has_current_result())
    {
        return Some(part);
    }
    parts.iter().find(|part| part.vote() == vote).or(parts.first())
}

/// Returns the worst vote of the checks. Returns `None` while a critical check without a vote could make it worse.
fn combine_votes(parts: &[CheckObservation<'_>]) -> Option<Health> {
    let lacks_critical_vote = parts
        .iter()
        .any(|part| part.check.critical && part.observation.vote.is_none());
    let worst = parts.iter().filter_map(CheckObservation::vote).max()?;
    if lacks_critical_vote && worst != Health::Down {
        return None;
    }
    Some(worst)
}

/// Combines the observations of the machines behind the host name of a node. The node is degraded if only some of them
/// are up.
pub(super) fn combine_machines(machines: &[Observation]) -> Observation {
    let count = |vote| machines.iter().filter(|machine| machine.vote == Some(vote)).count();
    let up = count(Health::Up);
    let degraded = count(Health::Degraded);
    let down = count(Health::Down);
    let vote = match (up, degraded, down) {
        (0, 0, 0) => None,
        (0, 0, _) => Some(Health::Down),
        (_, 0, 0) => Some(Health::Up),
        _ => Some(Health::Degraded),
    };

    // A machine without a vote is chosen only if no machine has a vote.
    let worst = machines.iter().max_by_key(|machine| machine.vote);
    let last_result = worst.map_or_else(String::new, |worst| match worst.vote {
        None => worst.last_result.clone(),
        Some(_) => format!(
            "{} of {} addresses respond: {}",
            up + degraded,
            machines.len(),
            worst.last_result
        ),
    });

    let highest = |measure: fn(&ResourceUsage) -> Option<f64>| {
        machines
            .iter()
            .filter_map(|machine| measure(&machine.usage))
            .max_by(f64::total_cmp)
    };
    Observation {
        vote,
        reached_before: machines.iter().any(|machine| machine.reached_before),
        latency: machines.iter().filter_map(|machine| machine.latency).min(),
        usage: ResourceUsage {
            cpu_percent: highest(|usage| usage.cpu_percent),
            memory_mb: highest(|usage| usage.memory_mb),
        },
        // Each server has a role of its own.
        replication: None,
        system_id: None,
        last_result,
        checks_total: machines.iter().map(|machine| machine.checks_total).sum(),
        checks_failed: machines.iter().map(|machine| machine.checks_failed).sum(),
        streak: worst.map_or(0, |worst| worst.streak),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Combines votes such as `up down? none`, one for each check. Checks with `?` are not critical.
    fn combine_votes(votes: &str) -> Observation {
        let checks: Vec<(Check, Option<Health>)> = votes
            .split_whitespace()
            .enumerate()
            .map(|(number, word)| {
                let (word, critical) = word.strip_suffix('?').map_or((word, true), |word| (word, false));
                let vote = match word {
                    "up" => Some(Health::Up),
                    "degraded" => Some(Health::Degraded),
                    "down" => Some(Health::Down),
                    _ => None,
                };
                (
                    Check {
                        name: format!("c{number}").parse().unwrap(),
                        critical,
                        ..Check::default()
                    },
                    vote,
                )
            })
            .collect();
        let check_observation = |(check, vote)| {
            let observation = Observation {
                vote,
                checks_total: 2,
                streak: 2,
                last_result: format!("{vote:?}"),
                ..Observation::default()
            };
            CheckObservation { check, observation }
        };
        combine_observations(
            checks
                .iter()
                .map(|(check, vote)| check_observation((check, *vote)))
                .collect(),
        )
    }

    #[test]
    fn the_worst_result_counts_and_noncritical_checks_only_degrade() {
        for (votes, vote, words) in [
            ("up", Some(Health::Up), "Some(Up)"),
            ("down", Some(Health::Down), "Some(Down)"),
            ("down?", Some(Health::Degraded), "Some(Down)"),
            ("up up", Some(Health::Up), "c0: Some(Up)"),
            ("up down", Some(Health::Down), "c1: Some(Down)"),
            ("up down?", Some(Health::Degraded), "c1: Some(Down)"),
            ("up degraded down?", Some(Health::Degraded), "c1: Some(Degraded)"),
            ("degraded? down", Some(Health::Down), "c1: Some(Down)"),
            // Without the results of all critical checks there is no vote, unless one of them is down.
            ("up none", None, "None"),
            ("up none?", Some(Health::Up), "c0: Some(Up)"),
            ("none down", Some(Health::Down), "c1: Some(Down)"),
            ("none down?", None, "None"),
            ("none? none?", None, "None"),
        ] {
            let combined = combine_votes(votes);
            assert_eq!((combined.vote, &*combined.last_result), (vote, words), "{votes}");
            assert_eq!(combined.checks_total, 2 * votes.split(' ').count() as u64);
        }
    }

    #[test]
    fn a_check_that_runs_only_after_failures_hides_no_later_result() {
        let (connection, agent) = (Check::of(CheckKind::None), Check::default());
        let part = |check, vote, text: &str| {
            let last_result = text.to_owned();
            let observation = Observation {
                vote: Some(vote),
                checks_total: 1,
                last_result,
                ..Observation::default()
            };
            CheckObservation { check, observation }
        };
        let text = |vote| {
            let parts = vec![part(&connection, vote, "connected"), part(&agent, Health::Up, "200")];
            combine_observations(parts).last_result
        };
        assert_eq!(
            (text(Health::Up).as_str(), text(Health::Down).as_str()),
            ("tcp: 200", "none: connected")
        );
    }

    #[test]
    fn a_node_is_degraded_if_only_some_of_its_machines_are_up() {
        use Health::{Degraded, Down, Up};
        for (votes, expected) in [
            (&[None, None][..], None),
            (&[Some(Up), None], Some(Up)),
            (&[Some(Up), Some(Down)], Some(Degraded)),
            (&[Some(Up), Some(Degraded)], Some(Degraded)),
            (&[Some(Down), None], Some(Down)),
            (&[Some(Down), Some(Down)], Some(Down)),
        ] {
            let machine = |vote: &Option<Health>| Observation {
                vote: *vote,
                last_result: format!("{vote:?}"),
                checks_total: 3,
                ..Observation::default()
            };
            let node = combine_machines(&votes.iter().map(machine).collect::<Vec<_>>());
            assert_eq!((node.vote, node.checks_total), (expected, 6), "{votes:?}");
        }
        let machine = |vote, text: &str| Observation {
            vote,
            last_result: text.into(),
            ..Observation::default()
        };
        let node = combine_machines(&[machine(Some(Down), "connect: refused"), machine(Some(Up), "ok")]);
        assert_eq!(node.last_result, "1 of 2 addresses respond: connect: refused");
    }

    #[test]
    fn a_down_node_was_reached_before_only_if_its_failing_check_was() {
        let check = Check::of(CheckKind::None);
        let check_observation = |vote, reached_before| CheckObservation {
            check: &check,
            observation: Observation {
                vote: Some(vote),
                reached_before,
                ..Observation::default()
            },
        };
        let reached = |parts| combine_observations(parts).reached_before;
        assert!(reached(vec![
            check_observation(Health::Up, true),
            check_observation(Health::Up, false)
        ]));
        assert!(
            !reached(vec![
                check_observation(Health::Up, true),
                check_observation(Health::Down, false)
            ]),
            "the failing port was never reached from this peer"
        );
        assert!(reached(vec![
            check_observation(Health::Up, false),
            check_observation(Health::Down, true)
        ]));
    }
}
