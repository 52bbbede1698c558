//! Checks nodes at once that traffic or other peers saw fail, and tells other peers which nodes to check.

use std::time::Instant;

use evenkeel_core::model::{NodeId, NodeKey, PeerId};
use evenkeel_core::view::observers::ALL_MAX;

use super::{HealthMonitor, NodeCheck};
use crate::health::hints::Hint;
use crate::health::vote::SuspicionCause;

impl HealthMonitor {
    /// Checks a node that another peer saw fail. The hint alone proves nothing. If this peer cannot connect either,
    /// two peers agree.
    pub(in crate::health) fn on_hint(&mut self, id: &NodeId, now: Instant) {
        self.recheck_node(id, now, |checked, _| checked.hinted = true);
    }

    /// Checks whether a node responds that does not respond to another peer, and suspects it if no response arrives
    /// soon.
    pub(in crate::health) fn on_silence_hint(&mut self, id: &NodeId, now: Instant) {
        self.recheck_node(id, now, |checked, is_first| {
            checked.hinted = true;
            checked.hinted_silent |= is_first;
        });
    }

    /// Checks a node at once because an exchange with it broke. The request may have caused that, so the node still
    /// has to fail as many checks as usual before it is down.
    pub(in crate::health) fn on_broken_exchange(&mut self, node: NodeKey, now: Instant) {
        if let Some(&index) = self.keys.get(&node) {
            self.schedule_recheck(index, now, |checked, _| checked.exchange_broke = true);
        }
    }

    /// Checks a node at once because traffic suspects it. If a check is already in progress, another one follows.
    pub(in crate::health) fn on_suspicion(&mut self, node: NodeKey, cause: SuspicionCause, now: Instant) {
        let Some(&index) = self.keys.get(&node) else { return };
        let node = &self.nodes[index];
        let number = node.checks[0];
        let checked = &mut self.checks[number];
        let needs_check = checked.machine.mark_suspected(cause);

        // If this peer was late itself, the suspicion may be its own fault. Other peers get a hint only if a check
        // confirms it.
        if needs_check && !self.members.is_alone() && !self.punctuality.was_late_since(now) {
            self.hints.add_hint(index, cause == SuspicionCause::Silent, now);
        }

        if self.schedule.is_in_progress(number) {
            checked.suspected_meanwhile = true;
        } else if needs_check && !node.addresses.is_empty() {
            self.schedule.bring_forward(number, checked.earliest_start(now));
        }
    }

    /// Returns whether the suspicion of traffic against a node has arrived here. True for unknown nodes.
    pub(in crate::health) fn is_suspected(&self, node: NodeKey) -> bool {
        self.keys
            .get(&node)
            .is_none_or(|&index| self.checks[self.nodes[index].checks[0]].machine.is_suspected())
    }

    /// Runs the checks of a node soon, or of all machines behind its host name: hints do not say which one has failed.
    fn recheck_node(&mut self, id: &NodeId, now: Instant, note: impl Fn(&mut NodeCheck, bool)) {
        let Some(&index) = self.numbers.get(id) else { return };
        for machine in self.nodes[index].machines.clone() {
            self.schedule_recheck(machine, now, &note);
        }
        self.schedule_recheck(index, now, note);
    }

    /// Runs the checks of a node soon, unless it is being checked frequently already. If a check is in progress,
    /// another one follows. `record_reason` is called for each check that will run, with `true` for the node's first
    /// check, so that the caller can record why it runs.
    fn schedule_recheck(&mut self, index: usize, now: Instant, record_reason: impl Fn(&mut NodeCheck, bool)) {
        let node = &self.nodes[index];
        if node.addresses.is_empty() {
            return;
        }

        for (position, &number) in node.checks.iter().enumerate() {
            let is_first = position == 0;
            let checked = &mut self.checks[number];
            // If only other peers observe the node, the first check is enough: it shows whether requests can go there.
            let is_run_here = is_first || checked.machine.is_observing();
            if !is_run_here || !checked.machine.needs_check_after_hint() {
                continue;
            }
            if !self.schedule.is_in_progress(number) {
                self.schedule.bring_forward(number, checked.earliest_start(now));
            }
            record_reason(checked, is_first);
        }
    }

    /// Returns the hints that are due, each for one peer.
    pub(in crate::health) fn take_due_hints(&mut self, now: Instant) -> Vec<Hint> {
        let nodes = &self.nodes;
        let members = &self.members;
        self.hints.take_due_hints(now, |index| {
            let node = &nodes[index];
            let other_peers = |all: &mut dyn Iterator<Item = &PeerId>| -> Vec<PeerId> {
                all.filter(|id| **id != members.own().id).cloned().collect()
            };
            let to = if members.len() <= ALL_MAX {
                other_peers(&mut members.iter().map(|member| &member.id))
            } else {
                other_peers(&mut node.observed.observers(members).into_iter().map(|member| &member.id))
            };
            (node.id.clone(), to)
        })
    }
}
