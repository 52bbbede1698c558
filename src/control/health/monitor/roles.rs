//! Checks databases more often while their pool may get a new primary, so that a promotion is detected soon.

use std::time::Instant;

use evenkeel_core::model::{CheckKind, NodeId};

use super::HealthMonitor;
use super::node_check::DatabaseStatus;

impl HealthMonitor {
    /// Checks databases more often while their pool has no primary. `primary_missing_since` returns since when the pool
    /// of a node has had none.
    pub(in crate::health) fn expedite_database_checks(
        &mut self,
        primary_missing_since: impl Fn(&NodeId) -> Option<Instant>,
        now: Instant,
    ) {
        for number in 0..self.checks.len() {
            if self.is_database_check(number) {
                let since = primary_missing_since(&self.nodes[self.checks[number].node].id);
                self.expedite_check(number, since, now);
            }
        }
    }

    /// Returns whether a check exists and reads the role of a database.
    fn is_database_check(&self, number: usize) -> bool {
        let checked = &self.checks[number];
        !checked.is_gone && matches!(checked.check.kind, CheckKind::Postgres(_))
    }

    fn expedite_check(&mut self, number: usize, since: Option<Instant>, now: Instant) {
        let checked = &mut self.checks[number];
        let is_due_sooner = checked.machine.set_primary_missing_since(since) && since.is_some();
        if is_due_sooner && checked.runs_regularly() && !self.nodes[checked.node].addresses.is_empty() {
            self.schedule.bring_forward(number, checked.earliest_start(now));
        }
    }

    /// Compares the state of a node before and after a check. If the role of a database has changed, all of its
    /// observers get a hint. If a primary starts to fail, the other databases of its pool are checked more often at
    /// once, before the cluster has a verdict.
    pub(super) fn handle_status_change(&mut self, number: usize, previous: DatabaseStatus, now: Instant) {
        let checked = &self.checks[number];
        let after = DatabaseStatus::from_check_state(&checked.machine);
        let is_promotion = previous.role.is_some() && previous.role != after.role;
        // The peer that sent the hint has told the other peers too.
        if is_promotion && !checked.is_for_hint && !self.members.is_alone() {
            self.hints.add_hint(checked.node, false, now);
        }

        if previous.is_failing == after.is_failing || !after.role.is_some_and(|(is_primary, _)| is_primary) {
            return;
        }
        let node = checked.node;
        let pool = self.nodes[node].pool.clone();
        for other in 0..self.checks.len() {
            let other_node = self.checks[other].node;
            if other_node != node && self.is_database_check(other) && self.nodes[other_node].pool == pool {
                self.expedite_check(other, after.is_failing.then_some(now), now);
            }
        }
    }
}
