//! The choice between IPv4 and IPv6 for nodes whose host name has several addresses of both.
//!
//! A node uses one family at a time, because a machine with addresses of both would get twice its share. It uses IPv4
//! if that responds. Before it changes to the other family, one address there has to pass the checks of the node. This
//! candidate gets no requests, and the view does not know it. The machines in use are checked meanwhile, so nothing is
//! lost if they respond first.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::NODES_MAX;
use evenkeel_core::model::{Health, Observation};

use super::{FirstRoundStatus, HealthMonitor};
use crate::health::vote::SuspicionCause;

/// Time without any machine that responds over IPv4, after which IPv6 is tried. If none has ever responded, it is tried
/// at once.
const SILENT_MIN: Duration = Duration::from_secs(10);
/// Interval at which IPv4 is tried while IPv6 responds.
const TRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time after a return to IPv4 in which it does not count as reliable: if it fails, IPv6 is tried at once, and IPv4 is
/// not tried again while IPv6 responds.
const UNRELIABLE_FOR: Duration = Duration::from_secs(300);

/// The address family that a node uses if its host name has several addresses of both.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FamilyChoice {
    pub(super) uses_ipv6: bool,
    /// Time since which no machine of this family responds.
    silent_since: Option<Instant>,
    /// Time of the last return to IPv4.
    returned_at: Option<Instant>,
    /// Number of the machine of the other family that is being tried.
    pub(super) candidate: Option<usize>,
    /// Number of candidates so far.
    candidates: usize,
    /// Time at which the last candidate was added.
    tried_at: Option<Instant>,
}

impl FamilyChoice {
    /// Notes whether all machines in use are down.
    fn set_silent(&mut self, is_silent: bool, now: Instant) {
        if is_silent {
            self.silent_since.get_or_insert(now);
        } else {
            self.silent_since = None;
        }
    }

    /// Returns whether the other family should be tried. `was_reached`: a machine in use has ever responded.
    fn wants_other_family(&self, was_reached: bool, now: Instant) -> bool {
        let is_ipv4_reliable = has_elapsed(self.returned_at, UNRELIABLE_FOR, now);
        if self.silent_since.is_some() {
            self.uses_ipv6 || !was_reached || !is_ipv4_reliable || has_elapsed(self.silent_since, SILENT_MIN, now)
        } else {
            self.uses_ipv6 && is_ipv4_reliable
        }
    }
}

/// Returns whether an event was at least `duration` ago, or never happened.
fn has_elapsed(since: Option<Instant>, duration: Duration, now: Instant) -> bool {
    since.is_none_or(|since| now.saturating_duration_since(since) >= duration)
}

impl HealthMonitor {
    /// Lets a node with a single machine keep the family over which it responds, when its name gets further addresses.
    /// `name`: the number of its host name.
    pub(super) fn keep_responding_address_family(&mut self, index: usize, name: usize) {
        let node = &self.nodes[index];
        if node.is_group() || !self.names.has_unused_family(name) {
            return;
        }

        // The address that responded last is the first.
        let Some(is_ipv6) = node.addresses.first().map(SocketAddr::is_ipv6) else {
            return;
        };
        if matches!(self.vote(index), Some(Health::Up | Health::Degraded)) {
            self.nodes[index].expansion.family.uses_ipv6 = is_ipv6;
        }
    }

    /// Chooses between IPv4 and IPv6 for a node. Tries the unused family if all machines in use are down, or to return
    /// to IPv4, and switches once that family responds. `name`: the number of the node's host name.
    pub(super) fn update_address_family(&mut self, index: usize, name: usize, now: Instant) {
        if !self.names.has_unused_family(name) {
            self.end_address_family_trial(index);
            self.keep_ipv4_if_in_use(index);
            return;
        }

        let (former, used) = self.former_and_used_machines(index);
        let are_all_down = !used.is_empty() && used.iter().all(|number| self.vote(*number) == Some(Health::Down));
        let was_reached = used
            .iter()
            .any(|number| self.combined_observation(*number).reached_before);
        let responds = |number: &usize| matches!(self.vote(*number), Some(Health::Up | Health::Degraded));
        if are_all_down && former.iter().any(responds) {
            // The last switch has failed, and the former family still works: switch back.
            self.switch_address_family(index, name, now);
            return;
        }

        let family = &mut self.nodes[index].expansion.family;
        family.set_silent(are_all_down, now);
        if family.wants_other_family(was_reached, now) {
            self.advance_address_family_trial(index, name, are_all_down, now);
        } else {
            self.end_address_family_trial(index);
        }
    }

    /// Chooses IPv4 for a node whose machines all use IPv4, so that they stay in use if its name gets IPv6 addresses.
    fn keep_ipv4_if_in_use(&mut self, index: usize) {
        let is_ipv4 = |number: &usize| self.nodes[*number].addresses.iter().all(SocketAddr::is_ipv4);
        let machines = &self.nodes[index].machines;
        if !machines.is_empty() && machines.iter().all(is_ipv4) {
            self.nodes[index].expansion.family.uses_ipv6 = false;
        }
    }

    /// Switches to the unused family if the machine on trial has passed a check. If it has failed, or no machine is on
    /// trial, starts the next trial when that is due. `are_all_down`: no machine in use responds.
    fn advance_address_family_trial(&mut self, index: usize, name: usize, are_all_down: bool, now: Instant) {
        let FamilyChoice {
            candidate, tried_at, ..
        } = self.nodes[index].expansion.family;
        if let Some(candidate) = candidate {
            let observation = self.combined_observation(candidate);
            match observation.vote {
                Some(Health::Down) => self.end_address_family_trial(index),
                // The streak proves that a check has run: without regular checks, a machine is up from the start.
                Some(_) if observation.streak > 0 => {
                    self.switch_address_family(index, name, now);
                    return;
                }
                // Wait for the first result.
                _ => return,
            }
        }

        if are_all_down || has_elapsed(tried_at, TRY_INTERVAL, now) {
            self.start_address_family_trial(index, name, now);
        }
    }

    /// Splits the machines of a node into those of its former family and all others. After a change, the former ones
    /// serve until one of the new family responds.
    fn former_and_used_machines(&self, index: usize) -> (Vec<usize>, Vec<usize>) {
        let node = &self.nodes[index];
        let uses_ipv6 = node.expansion.family.uses_ipv6;
        let machines = if node.is_group() {
            node.machines.clone()
        } else {
            vec![index]
        };

        machines.into_iter().partition(|&number| {
            let machine = &self.nodes[number];
            machine.is_missing_in_dns() && machine.addresses.iter().all(|address| address.is_ipv6() != uses_ipv6)
        })
    }

    fn switch_address_family(&mut self, index: usize, name: usize, now: Instant) {
        self.end_address_family_trial(index);
        let family = &mut self.nodes[index].expansion.family;
        family.uses_ipv6 = !family.uses_ipv6;
        family.silent_since = None;
        if !family.uses_ipv6 {
            family.returned_at = Some(now);
        }
        self.use_machines(index, name, now);
    }

    /// Begins to check the next machine of the other family.
    fn start_address_family_trial(&mut self, node_index: usize, name: usize, now: Instant) {
        let node = &self.nodes[node_index];
        let port = node.address.port;
        let FamilyChoice {
            uses_ipv6,
            candidates: trial_count,
            ..
        } = node.expansion.family;
        let used = self.names.machines(name, port, uses_ipv6);
        let mut unused = self.names.machines(name, port, !uses_ipv6);
        unused.retain(|machine| !used.contains(machine));
        if unused.is_empty() || self.machine_count >= NODES_MAX {
            return;
        }

        let machine = &unused[trial_count % unused.len()];
        let is_candidate = true;
        let candidate = self.insert_machine(node_index, machine, &Observation::default(), is_candidate, now);
        let family = &mut self.nodes[node_index].expansion.family;
        family.candidate = candidate;
        family.candidates = trial_count.wrapping_add(1);
        family.tried_at = Some(now);

        if let Some(candidate) = candidate {
            self.start_candidate_checks(candidate, now);
        }
    }

    /// Starts the checks of the machine that is on trial, including the checks that this peer does not run regularly.
    fn start_candidate_checks(&mut self, candidate: usize, now: Instant) {
        self.observe_machine(self.nodes[candidate].key, now);
        for number in self.nodes[candidate].checks.clone() {
            let checked = &mut self.checks[number];
            // The peer does not wait for this result when it starts.
            checked.round = FirstRoundStatus::Done;
            if !checked.runs_regularly() {
                // Such a check runs only while the machine is suspected.
                checked.machine.mark_suspected(SuspicionCause::Gone);
                self.schedule_check(number, now);
            }
        }
    }

    /// Ends the checks of the machine that is being tried.
    pub(super) fn end_address_family_trial(&mut self, node_index: usize) {
        if let Some(candidate) = self.nodes[node_index].expansion.family.candidate.take() {
            self.remove_nodes(&[candidate]);
        }
    }
}
