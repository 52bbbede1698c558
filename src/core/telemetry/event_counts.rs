//! Counts of plans, shifts and recoveries of nodes, for metrics.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use crate::model::bounds::NODES_MAX;
use crate::model::{Event, EventKind, NodeId, PlanKind, PlanOutcome, ShiftKind, Verdict};

/// Counts of the events since a peer started.
#[derive(Clone, Debug)]
pub struct EventCounts {
    /// Plans that have ended, by the names of their kind and their outcome.
    pub plans: BTreeMap<[&'static str; 2], u64>,
    /// Shifts that have begun, by the name of their kind.
    pub shifts: BTreeMap<[&'static str; 1], u64>,
    /// Number of outages of nodes that have ended.
    pub recoveries: u64,
    /// Duration of these outages together.
    pub recovery_time: Duration,
    /// The nodes that are down, each with the beginning in milliseconds since 1970.
    down_since_ms: HashMap<NodeId, u64>,
}

impl Default for EventCounts {
    /// Begins the usual counters at 0, because Prometheus sees no increase in the first value of a counter.
    fn default() -> Self {
        let outcomes = [PlanOutcome::Done, PlanOutcome::RolledBack, PlanOutcome::Failed];
        let of_kind = |kind: PlanKind| outcomes.map(|outcome| ([kind.name(), outcome.name()], 0));
        Self {
            plans: [PlanKind::Move, PlanKind::Start, PlanKind::Stop].into_iter().flat_map(of_kind).collect(),
            shifts: [ShiftKind::Lost, ShiftKind::Operator, ShiftKind::Drill].map(|kind| ([kind.name()], 0)).into(),
            recoveries: 0,
            recovery_time: Duration::ZERO,
            down_since_ms: HashMap::new(),
        }
    }
}

impl EventCounts {
    pub(super) fn add(&mut self, Event { happened, at_ms, .. }: &Event) {
        let recovered = match happened {
            EventKind::PlanEnded { plan, outcome, .. } => {
                *self.plans.entry([plan.plan.name(), outcome.name()]).or_default() += 1;
                Some(&plan.node).filter(|_| (plan.plan, *outcome) == (PlanKind::Move, PlanOutcome::Done))
            }
            EventKind::ShiftBegun(shift) => {
                *self.shifts.entry([shift.shift.name()]).or_default() += 1;
                None
            }
            EventKind::VerdictChanged(change) if change.verdict == Verdict::Down => {
                // Nodes that are removed while they are down never recover.
                if self.down_since_ms.len() >= NODES_MAX {
                    self.down_since_ms.clear();
                }
                if change.was != Verdict::Unknown {
                    self.down_since_ms.insert(change.node.clone(), *at_ms);
                }
                None
            }
            EventKind::VerdictChanged(change) => Some(&change.node).filter(|_| change.verdict != Verdict::Unknown),
            _ => None,
        };
        if let Some(since_ms) = recovered.and_then(|node| self.down_since_ms.remove(node)) {
            self.recoveries += 1;
            self.recovery_time += Duration::from_millis(at_ms.saturating_sub(since_ms));
        }
    }
}
