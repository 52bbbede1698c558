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
        let current = DatabaseStatus::from_check_state(&checked.machine);
        let has_role_changed = previous.role.is_some() && previous.role != current.role;
        // If a hint caused this check, the sender of that hint has told the other peers already.
        if has_role_changed && !checked.is_for_hint && !self.members.is_alone() {
            let is_silent = false;
            self.hints.add_hint(checked.node, is_silent, now);
        }

        let is_primary = current.role.is_some_and(|(is_primary, _timeline)| is_primary);
        if is_primary && previous.is_failing != current.is_failing {
            let primary = checked.node;
            let failing_since = current.is_failing.then_some(now);
            self.expedite_other_databases(primary, failing_since, now);
        }
    }

    /// Checks the other databases in the pool of the node `primary` more often while that node fails. With `None`, they
    /// return to their usual interval.
    fn expedite_other_databases(&mut self, primary: usize, failing_since: Option<Instant>, now: Instant) {
        let pool = self.nodes[primary].pool.clone();
        for number in 0..self.checks.len() {
            let node = self.checks[number].node;
            if node != primary && self.is_database_check(number) && self.nodes[node].pool == pool {
                self.expedite_check(number, failing_since, now);
            }
        }
    }
}
