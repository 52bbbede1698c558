//! Triggers that move a node to another server. Each trigger is a row of one table.

use std::time::{Duration, Instant};

use evenkeel_cluster::catalog::Plan;
use evenkeel_core::balance::score::HealthRating;
use evenkeel_core::model::{FailoverPolicy, ServerId, Verdict};

use super::facts::NodeFacts;

/// Time for which a missing measurement of a node counts as unchanged: a busy container engine responds late.
pub(super) const MISSING_MAX: Duration = Duration::from_secs(10);

/// Timers of the triggers that hold for a node.
#[derive(Clone, Debug, Default)]
pub(super) struct TriggerTimers {
    /// Server of the node.
    server: Option<ServerId>,
    timers: [Option<TriggerTimer>; ROWS.len()],
}

#[derive(Clone, Copy, Debug)]
struct TriggerTimer {
    since: Instant,
    /// Time at which the trigger was last seen to hold.
    seen: Instant,
}

impl TriggerTimer {
    /// Returns the reason for a move if `trigger` has held for at least `delay`.
    fn reason_if_due(
        self,
        trigger: &'static str,
        finding: String,
        delay: Duration,
        now: Instant,
    ) -> Option<PlanReason> {
        let lasted = now.saturating_duration_since(self.since);
        if lasted < delay {
            return None;
        }
        let evidence = if delay.is_zero() {
            finding
        } else {
            format!("{finding}, for {} s", lasted.as_secs())
        };
        Some(PlanReason {
            trigger,
            evidence,
            lasted,
        })
    }
}

/// Current state of a trigger that can move a node.
#[derive(Debug)]
enum TriggerState {
    Holds(String),
    No,
    /// The measurement that the trigger needs is missing at the moment.
    NotKnown,
}

impl TriggerState {
    /// Creates the state from an explanation: the trigger holds if there is one.
    fn from_explanation(words: Option<String>) -> Self {
        words.map_or(Self::No, Self::Holds)
    }

    /// Starts, continues or stops the timer of a trigger that is in this state. `None` is a timer that does not run.
    fn next_timer(&self, previous: Option<TriggerTimer>, now: Instant) -> Option<TriggerTimer> {
        match self {
            Self::Holds(_) => Some(TriggerTimer {
                since: previous.map_or(now, |timer| timer.since),
                seen: now,
            }),
            Self::No => None,
            // A short gap in the measurements does not reset the timer.
            Self::NotKnown => previous.filter(|timer| now.saturating_duration_since(timer.seen) < MISSING_MAX),
        }
    }
}

/// Reason for a plan: the name of its trigger, and the observation that led to it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct PlanReason {
    /// Name of the trigger that led to the plan, such as `verdict_down`.
    pub trigger: &'static str,
    /// Observation that led to the plan, as text for users.
    pub evidence: String,
    /// Time for which the trigger of a move has held.
    pub lasted: Duration,
}

impl PlanReason {
    /// Creates a reason that applies from now on.
    pub(super) fn new(trigger: &'static str, evidence: String) -> Self {
        Self {
            trigger,
            evidence,
            lasted: Duration::ZERO,
        }
    }
}

/// Name of the trigger for plans that an operator requested.
pub(super) const FORCED: &str = Plan::FORCED;
/// Name of the trigger for plans that are the remedy of an alert.
pub(super) const REMEDY: &str = Plan::REMEDY;
/// Name of the trigger for starts because of a high load, or because a pool has too few nodes.
pub(super) const LOAD_HIGH: &str = "load_high";
/// Name of the trigger for stops because a pool has more than `max_nodes`.
pub(super) const SURPLUS: &str = "surplus";
/// Name of the trigger for removals of a started node whose machine is gone for good. No driver gets a command.
pub(super) const FORGOTTEN: &str = "forgotten";
/// Name of the trigger for moves because users have put the server of a node in another region.
pub(super) const SERVER_REGION: &str = "server_region";
/// Name of the trigger for plans because a node is down.
pub(super) const VERDICT_DOWN: &str = Plan::VERDICT_DOWN;

struct MoveTrigger {
    name: &'static str,
    /// Function that evaluates the trigger for a node at this moment.
    sees: fn(&NodeFacts, &FailoverPolicy) -> TriggerState,
    /// Function that returns how long the trigger has to hold before the node is moved.
    lasts: fn(&FailoverPolicy) -> Duration,
    /// True if the node may cause the problem itself, so that it has the same one on any server.
    may_follow_node: bool,
}

/// Triggers by priority: the first one that has held for long enough is the recorded reason.
const ROWS: [MoveTrigger; 5] = [
    MoveTrigger {
        name: VERDICT_DOWN,
        sees: |node, _| {
            let is_down = node.verdict == Verdict::Down;
            TriggerState::from_explanation(is_down.then(|| format!("the node is down: {}", node.down_because)))
        },
        lasts: |failover| failover.down_for,
        may_follow_node: false,
    },
    MoveTrigger {
        name: Plan::ENDPOINTS_UNREACHABLE,
        sees: |node, _| match node.reaches_endpoints {
            Some(false) => TriggerState::Holds("no speed test endpoint is reachable through the node".to_owned()),
            Some(true) => TriggerState::No,
            None => TriggerState::NotKnown,
        },
        lasts: |failover| failover.down_for,
        may_follow_node: false,
    },
    MoveTrigger {
        name: "score_critical",
        sees: |node, failover| {
            // The score falls with the usage, so it would move the same healthy nodes as a limit.
            let limits = [failover.cpu_percent, failover.memory_mb];
            let has_limit = limits.iter().any(|limit| limit.for_node(node.is_exit).is_some());
            if !node.is_exit && !has_limit {
                return TriggerState::No;
            }

            let Some(score) = node.score else {
                return TriggerState::NotKnown;
            };
            let is_critical = HealthRating::of(score) == HealthRating::Critical;
            TriggerState::from_explanation(
                is_critical.then(|| format!("the health score of the node is critical: {score:.1}")),
            )
        },
        lasts: |failover| failover.hot_for,
        may_follow_node: true,
    },
    MoveTrigger {
        name: "cpu",
        sees: |node, failover| {
            compare_with_limit(
                "CPU",
                "%",
                node.cpu_percent,
                failover.cpu_percent.for_node(node.is_exit),
            )
        },
        lasts: |failover| failover.hot_for,
        may_follow_node: true,
    },
    MoveTrigger {
        name: "memory",
        sees: |node, failover| {
            compare_with_limit(
                "memory",
                "MB",
                node.memory_mb,
                failover.memory_mb.for_node(node.is_exit),
            )
        },
        lasts: |failover| failover.hot_for,
        may_follow_node: true,
    },
];

/// Returns whether this is the name of a trigger that may hold for the node on any server.
pub(super) fn may_follow_node(trigger: &str) -> bool {
    ROWS.iter().any(|row| row.may_follow_node && row.name == trigger)
}

fn compare_with_limit(metric: &str, unit: &str, value: Option<f64>, limit: Option<f64>) -> TriggerState {
    match (value, limit) {
        (_, None) => TriggerState::No,
        (None, _) => TriggerState::NotKnown,
        (Some(value), Some(limit)) => {
            // One decimal place, so that 1000.4 is not shown as "1000, more than 1000".
            let shown = (value * 10.0).round() / 10.0;
            TriggerState::from_explanation(
                (value > limit).then(|| format!("{metric} is {shown} {unit}, more than {limit} {unit}")),
            )
        }
    }
}

impl TriggerTimers {
    /// Sets the server of the node. On another server, all timers start again.
    pub(super) fn set_server(&mut self, server: Option<&ServerId>) {
        if self.server.as_ref() != server {
            *self = Self {
                server: server.cloned(),
                ..Self::default()
            };
        }
    }

    /// Evaluates all triggers for a node, and returns the reason to move it from the first trigger that is due.
    pub(super) fn find_move_reason(
        &mut self,
        node: &NodeFacts,
        failover: &FailoverPolicy,
        now: Instant,
    ) -> Option<PlanReason> {
        let mut first_reason = None;
        // The loop never ends early, because every timer must be updated.
        for (row, timer) in ROWS.iter().zip(&mut self.timers) {
            let state = (row.sees)(node, failover);
            *timer = state.next_timer(*timer, now);

            if first_reason.is_none()
                && let TriggerState::Holds(finding) = state
                && let Some(running) = *timer
            {
                first_reason = running.reason_if_due(row.name, finding, (row.lasts)(failover), now);
            }
        }
        first_reason
    }

    /// Returns whether no trigger holds for the node.
    pub(super) fn has_no_active_trigger(&self) -> bool {
        self.timers.iter().all(Option::is_none)
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::UsageLimit;
    use evenkeel_core::sys;

    use super::*;

    fn node() -> NodeFacts {
        NodeFacts {
            verdict: Verdict::Up,
            is_exit: true,
            ..NodeFacts::from_address("192.0.2.1:80".parse().unwrap())
        }
    }

    fn trigger(timers: &mut TriggerTimers, node: &NodeFacts, now: Instant) -> Option<&'static str> {
        timers
            .find_move_reason(node, &FailoverPolicy::default(), now)
            .map(|reason| reason.trigger)
    }

    #[test]
    fn a_down_node_moves_at_once_and_an_overloaded_one_after_a_delay() {
        let begin = sys::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut timers = TriggerTimers::default();
        assert_eq!(trigger(&mut timers, &node(), at(0)), None);
        assert!(timers.has_no_active_trigger());
        let down = NodeFacts {
            verdict: Verdict::Down,
            ..node()
        };
        assert_eq!(trigger(&mut timers, &down, at(1)), Some("verdict_down"));
        for (name, hot) in [
            (
                "cpu",
                NodeFacts {
                    cpu_percent: Some(91.0),
                    ..node()
                },
            ),
            (
                "memory",
                NodeFacts {
                    memory_mb: Some(1_001.0),
                    ..node()
                },
            ),
            (
                "score_critical",
                NodeFacts {
                    score: Some(59.9),
                    ..node()
                },
            ),
        ] {
            let mut timers = TriggerTimers::default();
            assert_eq!(trigger(&mut timers, &hot, at(0)), None);
            assert_eq!(trigger(&mut timers, &hot, at(299)), None);
            assert_eq!(trigger(&mut timers, &hot, at(300)), Some(name));
            let cool = NodeFacts {
                cpu_percent: Some(1.0),
                memory_mb: Some(1.0),
                score: Some(99.0),
                ..node()
            };
            assert_eq!(trigger(&mut timers, &cool, at(301)), None);
            assert_eq!(trigger(&mut timers, &hot, at(302)), None, "the delay starts again");
        }
        // A short gap in the measurements does not restart the delay.
        let hot = NodeFacts {
            cpu_percent: Some(91.0),
            ..node()
        };
        let mut timers = TriggerTimers::default();
        assert_eq!(trigger(&mut timers, &hot, at(0)), None);
        assert_eq!(trigger(&mut timers, &node(), at(9)), None);
        assert_eq!(trigger(&mut timers, &hot, at(11)), None);
        assert_eq!(trigger(&mut timers, &hot, at(300)), Some("cpu"));
        assert_eq!(trigger(&mut timers, &node(), at(310)), None);
        assert_eq!(
            trigger(&mut timers, &hot, at(311)),
            None,
            "a long gap restarts the delay"
        );
        let cool = NodeFacts {
            cpu_percent: Some(50.0),
            ..node()
        };
        assert_eq!(trigger(&mut timers, &cool, at(312)), None);
        assert!(timers.has_no_active_trigger());
        let lost = NodeFacts {
            reaches_endpoints: Some(false),
            ..node()
        };
        assert_eq!(
            trigger(&mut TriggerTimers::default(), &lost, at(0)),
            Some("endpoints_unreachable")
        );
    }

    #[test]
    fn a_node_that_is_no_exit_moves_for_its_usage_only_with_a_written_limit() {
        let begin = sys::now();
        let reason = |memory_mb: UsageLimit, score: f64| {
            let busy = NodeFacts {
                is_exit: false,
                cpu_percent: Some(97.0),
                memory_mb: Some(6_000.0),
                score: Some(score),
                ..node()
            };
            let failover = FailoverPolicy {
                memory_mb,
                ..FailoverPolicy::default()
            };
            let mut timers = TriggerTimers::default();
            timers.find_move_reason(&busy, &failover, begin);
            let reason = timers.find_move_reason(&busy, &failover, begin + Duration::from_secs(3_600));
            reason.map(|reason| reason.trigger)
        };
        assert_eq!(reason(FailoverPolicy::default().memory_mb, 55.0), None);
        assert_eq!(reason(UsageLimit::Written(Some(8_000.0)), 80.0), None);
        assert_eq!(reason(UsageLimit::Written(Some(4_000.0)), 80.0), Some("memory"));
        assert_eq!(reason(UsageLimit::Written(Some(8_000.0)), 55.0), Some("score_critical"));
    }

    #[test]
    fn disabled_triggers_and_unknown_verdicts_move_no_node() {
        let begin = sys::now();
        let hot = NodeFacts {
            cpu_percent: Some(100.0),
            memory_mb: Some(1e6),
            ..node()
        };
        let never = FailoverPolicy {
            cpu_percent: UsageLimit::Written(None),
            memory_mb: UsageLimit::Written(None),
            ..FailoverPolicy::default()
        };
        let mut timers = TriggerTimers::default();
        assert_eq!(timers.find_move_reason(&hot, &never, begin), None);
        assert_eq!(
            timers.find_move_reason(&hot, &never, begin + Duration::from_secs(3_600)),
            None
        );
        let unknown = NodeFacts {
            verdict: Verdict::Unknown,
            ..node()
        };
        assert_eq!(
            timers.find_move_reason(&unknown, &FailoverPolicy::default(), begin),
            None
        );
    }
}
