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

impl HealthMonitor {
    /// Lets a node with a single machine keep the family over which it responds, when its name gets further addresses.
    /// `name`: the number of its host name.
    pub(super) fn keep_responding_address_family(&mut self, index: usize, name: usize) {
        let node = &self.nodes[index];
        let is_single = !node.is_group() && self.names.has_unused_family(name);
        // The address that responded last is the first.
        let Some(is_ipv6) = node.addresses.first().filter(|_| is_single).map(SocketAddr::is_ipv6) else {
            return;
        };
        if matches!(self.vote(index), Some(Health::Up | Health::Degraded)) {
            self.nodes[index].expansion.family.uses_ipv6 = is_ipv6;
        }
    }

    /// Tries the other family if the machines of a node do not respond, or if they use IPv6, and changes to it if it
    /// responds. `name`: the number of its host name.
    pub(super) fn update_address_family(&mut self, index: usize, name: usize, now: Instant) {
        if !self.names.has_unused_family(name) {
            self.end_address_family_trial(index);
            let is_ipv4 = |number: &usize| self.nodes[*number].addresses.iter().all(SocketAddr::is_ipv4);
            let machines = &self.nodes[index].machines;
            if !machines.is_empty() && machines.iter().all(is_ipv4) {
                // These machines stay in use if the name gets IPv6 addresses again.
                self.nodes[index].expansion.family.uses_ipv6 = false;
            }
            return;
        }
        let node = &self.nodes[index];
        let uses_ipv6 = node.expansion.family.uses_ipv6;
        let machines = if node.is_group() {
            node.machines.clone()
        } else {
            vec![index]
        };
        // After a change, the machines of the other family serve until one of this family responds.
        let is_former = |number: &usize| {
            let machine = &self.nodes[*number];
            machine.is_missing_in_dns() && machine.addresses.iter().all(|address| address.is_ipv6() != uses_ipv6)
        };
        let (former, used): (Vec<usize>, Vec<usize>) = machines.iter().partition(|number| is_former(number));
        let is_silent = !used.is_empty() && used.iter().all(|number| self.vote(*number) == Some(Health::Down));
        let was_reached = used
            .iter()
            .any(|number| self.combined_observation(*number).reached_before);
        let responds = |number: &usize| matches!(self.vote(*number), Some(Health::Up | Health::Degraded));
        if is_silent && former.iter().any(responds) {
            self.switch_address_family(index, name, now);
            return;
        }
        let is_past = |time: Option<Instant>, least: Duration| {
            time.is_none_or(|time| now.saturating_duration_since(time) >= least)
        };
        let family = &mut self.nodes[index].expansion.family;
        family.silent_since = if is_silent {
            family.silent_since.or(Some(now))
        } else {
            None
        };
        let is_reliable = is_past(family.returned_at, UNRELIABLE_FOR);
        let is_wanted = if is_silent {
            uses_ipv6 || !was_reached || !is_reliable || is_past(family.silent_since, SILENT_MIN)
        } else {
            uses_ipv6 && is_reliable
        };
        let (candidate, tried_at) = (family.candidate, family.tried_at);
        if !is_wanted {
            self.end_address_family_trial(index);
            return;
        }
        if let Some(candidate) = candidate {
            let observation = self.combined_observation(candidate);
            match observation.vote {
                Some(Health::Down) => self.end_address_family_trial(index),
                // Without regular checks, a machine counts as up before its first result.
                Some(_) if observation.streak > 0 => {
                    self.switch_address_family(index, name, now);
                    return;
                }
                _ => return,
            }
        }
        if is_silent || is_past(tried_at, TRY_INTERVAL) {
            self.start_address_family_trial(index, name, now);
        }
    }

    fn switch_address_family(&mut self, index: usize, name: usize, now: Instant) {
        self.end_address_family_trial(index);
        let family = &mut self.nodes[index].expansion.family;
        (family.uses_ipv6, family.silent_since) = (!family.uses_ipv6, None);
        if !family.uses_ipv6 {
            family.returned_at = Some(now);
        }
        self.use_machines(index, name, now);
    }

    /// Begins to check the next machine of the other family.
    fn start_address_family_trial(&mut self, node_index: usize, name: usize, now: Instant) {
        let node = &self.nodes[node_index];
        let (
            port,
            FamilyChoice {
                uses_ipv6, candidates, ..
            },
        ) = (node.address.port, node.expansion.family);
        let used = self.names.machines(name, port, uses_ipv6);
        let mut others = self.names.machines(name, port, !uses_ipv6);
        others.retain(|machine| !used.contains(machine));
        let next = others
            .get(candidates % others.len().max(1))
            .filter(|_| self.machine_count < NODES_MAX);
        let Some(machine) = next else { return };
        let candidate = self.insert_machine(node_index, machine, &Observation::default(), true, now);
        let family = &mut self.nodes[node_index].expansion.family;
        (family.candidate, family.candidates, family.tried_at) = (candidate, candidates.wrapping_add(1), Some(now));
        let Some(candidate) = candidate else { return };
        self.observe_machine(self.nodes[candidate].key, now);
        for number in self.nodes[candidate].checks.clone() {
            let checked = &mut self.checks[number];
            // The peer does not wait for this result when it starts.
            checked.round = FirstRoundStatus::Done;
            if !checked.runs_regularly() {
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
