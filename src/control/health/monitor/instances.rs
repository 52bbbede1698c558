//! Nodes whose host name stands for several machines.
//!
//! Each machine is a [`MonitoredNode`] of its own, with its own checks, and the node itself is not checked: what this
//! peer reports on it is the sum of its machines. All machines of a node have the same observers, those of the node.
//!
//! A machine that is missing in a DNS response stays until another one of its node is up, so that there is always one
//! that serves. So a node becomes a single machine again only when its last missing one is removed. While a name server
//! does not respond, nothing changes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::NODES_MAX;
use evenkeel_core::model::{
    Health, Instance, NodeAddress, NodeId, NodeKey, Observation, ObserverPolicy, PoolName, ServiceRank,
};
use evenkeel_core::view::observers::ObservedNode;

use super::families::FamilyChoice;
use super::{HealthMonitor, MonitoredNode};
use crate::health::aggregate::combine_machines;
use crate::health::vote::CheckState;

/// Maximum time for which a machine that is missing in the DNS response is still used because no other one is up.
const MISSING_MAX: Duration = Duration::from_secs(30);
/// The same for machines that other peers check, because this peer does not know when another one is up.
const MISSING_MAX_UNOBSERVED: Duration = Duration::from_secs(3);

/// Returns the time for which an address that is missing in the DNS response is used at most. `is_observed`: this peer
/// checks the node.
pub(super) fn missing_address_lifetime(is_observed: bool) -> Duration {
    if is_observed {
        MISSING_MAX
    } else {
        MISSING_MAX_UNOBSERVED
    }
}

/// State of one of the machines behind the host name of a node.
#[derive(Clone, Debug)]
pub(super) struct MachineState {
    /// Number of the node that the machine belongs to.
    pub(super) of: usize,
    rank: Option<ServiceRank>,
    /// Time since which DNS responses lack the machine.
    missing_since: Option<Instant>,
    /// True if the machine gets no requests: its address family is only being tried.
    pub(super) is_candidate: bool,
}

/// Relation of a node to the machines behind a host name.
#[derive(Clone, Debug, Default)]
pub(super) struct HostExpansion {
    /// Set if this is one of several machines behind the host name of a node.
    pub(super) machine: Option<MachineState>,
    /// The family of the addresses that the node uses.
    pub(super) family: FamilyChoice,
}

impl MonitoredNode {
    /// Creates a node without addresses and checks.
    pub(super) fn new(id: &NodeId, pool: &PoolName, observed: ObservedNode, address: NodeAddress) -> Self {
        Self {
            id: id.clone(),
            pool: pool.clone(),
            is_gone: false,
            key: observed.key,
            observed,
            name: None,
            address,
            addresses: Vec::new(),
            former: None,
            claims: Vec::new(),
            machines: Vec::new(),
            expansion: HostExpansion::default(),
            checks: Vec::new(),
            address_problem: None,
            addresses_changed: false,
            observation_changed: false,
        }
    }

    /// Returns whether the host name of the node stands for several machines.
    pub(super) fn is_group(&self) -> bool {
        !self.machines.is_empty()
    }

    /// Returns whether this is a machine that DNS responses lack.
    pub(super) fn is_missing_in_dns(&self) -> bool {
        self.expansion
            .machine
            .as_ref()
            .is_some_and(|machine| machine.missing_since.is_some())
    }

    /// Returns the addresses of a machine, with its rank.
    pub(super) fn to_instance(&self) -> Instance {
        let rank = self.expansion.machine.as_ref().and_then(|machine| machine.rank);
        Instance {
            addresses: self.addresses.clone(),
            rank,
        }
    }
}

impl HealthMonitor {
    /// Applies the last DNS response for the name of a node.
    pub(super) fn apply_dns_response(&mut self, index: usize, now: Instant) {
        let Some(name) = self.nodes[index].name else { return };
        // The machine that is being tried may be one of those in use now.
        self.end_address_family_trial(index);
        self.keep_responding_address_family(index, name);
        self.use_machines(index, name, now);
    }

    /// Lets a node use the machines to which its name leads. `name`: the number of the name.
    pub(super) fn use_machines(&mut self, index: usize, name: usize, now: Instant) {
        let node = &self.nodes[index];
        let machines = self
            .names
            .machines(name, node.address.port, node.expansion.family.uses_ipv6);
        match &machines[..] {
            [] => {}
            [single] if single.rank.is_none() && !node.is_group() => {
                let ips: Vec<_> = single.addresses.iter().map(SocketAddr::ip).collect();
                self.set_addresses(index, &ips, now);
            }
            several => self.set_machines(index, several, now),
        }
    }

    /// Creates the machines of a node that it had before a restart.
    pub(super) fn restore_machines(&mut self, index: usize, saved: &[(Instance, Observation)], now: Instant) {
        if !saved.is_empty() {
            let is_ipv6 = |(machine, _): &(Instance, Observation)| machine.addresses.iter().all(SocketAddr::is_ipv6);
            self.nodes[index].expansion.family.uses_ipv6 = saved.iter().all(is_ipv6);
            self.suspend_checks(index);
            for (machine, observation) in saved {
                self.add_machine(index, machine, observation, now);
            }
        }
    }

    /// Applies the machines that the host name of a node resolves to: updates existing machines, adds new ones, and
    /// marks the rest as missing.
    fn set_machines(&mut self, index: usize, machines: &[Instance], now: Instant) {
        if !self.nodes[index].is_group() {
            self.split_into_machines(index, now);
        }

        let node = &self.nodes[index];
        let resolved_keys: Vec<NodeKey> = machines
            .iter()
            .map(|machine| machine.key(&node.id, &node.address))
            .collect();
        for (machine, key) in machines.iter().zip(&resolved_keys) {
            let existing = self.nodes[index]
                .machines
                .iter()
                .copied()
                .find(|&number| self.nodes[number].key == *key);
            match existing {
                Some(number) => self.update_machine(number, machine),
                None => self.add_machine(index, machine, &Observation::default(), now),
            }
        }

        for number in self.nodes[index].machines.clone() {
            let monitored = &mut self.nodes[number];
            if !resolved_keys.contains(&monitored.key)
                && let Some(state) = &mut monitored.expansion.machine
            {
                state.missing_since.get_or_insert(now);
            }
        }

        self.nodes[index].addresses_changed = true;
        self.queue_observation(index);
        self.remove_missing_machines(index, now);
        self.merge_last_machine(index, now);
        self.count_first_round_checks();
    }

    /// Turns a node with one machine into one with several, of which that machine is the first.
    fn split_into_machines(&mut self, index: usize, now: Instant) {
        let observation = self.combined_observation(index);
        let node = &mut self.nodes[index];
        let addresses = std::mem::take(&mut node.addresses);
        // The others have not responded yet.
        let mut addresses = node.former.take().map_or(addresses, |former| former.addresses);
        // From now on, each address is a machine. The one that responded last is the first.
        addresses.truncate(1);
        node.claims.clear();
        self.suspend_checks(index);
        if !addresses.is_empty() {
            self.add_machine(index, &Instance { addresses, rank: None }, &observation, now);
        }
    }

    /// Turns a group of machines back into a plain node, if one machine is left and the host name resolves only to that
    /// machine. The node takes over the addresses and the health of the machine.
    fn merge_last_machine(&mut self, index: usize, now: Instant) {
        let node = &self.nodes[index];
        let [last_machine] = node.machines[..] else { return };
        let Some(name) = node.name else { return };

        let resolved = self
            .names
            .machines(name, node.address.port, node.expansion.family.uses_ipv6);
        // A machine with a rank comes from an SRV record, and stays in a group.
        let [Instance { addresses, rank: None }] = &resolved[..] else {
            return;
        };
        let last_addresses = &self.nodes[last_machine].addresses;
        if !last_addresses.iter().any(|address| addresses.contains(address)) {
            return;
        }

        let observation = self.combined_observation(last_machine);
        self.nodes[index].addresses = self.nodes[last_machine].addresses.clone();
        self.nodes[index].machines.clear();
        self.remove_nodes(&[last_machine]);

        let is_observed = self.nodes[index].observed.is_observed_here(&self.members);
        for number in self.nodes[index].checks.clone() {
            let checked = &mut self.checks[number];
            checked.machine = CheckState::from_observation(&checked.check, &observation, now);
            checked.machine.set_observing(is_observed);
        }

        let ips: Vec<_> = addresses.iter().map(SocketAddr::ip).collect();
        self.set_addresses(index, &ips, now);
    }

    /// Stops the checks of a node whose machines are checked instead.
    pub(super) fn suspend_checks(&mut self, index: usize) {
        for &number in &self.nodes[index].checks {
            let checked = &mut self.checks[number];
            checked.record_first_result();
            checked.hinted = false;
            checked.hinted_silent = false;
            checked.exchange_broke = false;
            self.schedule.clear_due_time(number);
        }
        self.queue_observation(index);
    }

    fn add_machine(&mut self, index: usize, machine: &Instance, saved: &Observation, now: Instant) {
        let node = &self.nodes[index];
        if self.machine_count >= NODES_MAX && node.is_group() {
            tracing::warn!(node = %node.id, "An address of a host name is not used: {NODES_MAX} are in use");
            return;
        }
        if let Some(number) = self.insert_machine(index, machine, saved, false, now) {
            self.nodes[index].machines.push(number);
        }
    }

    /// Creates a machine of a node, and begins to check it. Returns its number; `None` if it exists already.
    pub(super) fn insert_machine(
        &mut self,
        index: usize,
        machine: &Instance,
        saved: &Observation,
        is_candidate: bool,
        now: Instant,
    ) -> Option<usize> {
        let node = &self.nodes[index];
        let key = machine.key(&node.id, &node.address);
        if self.keys.contains_key(&key) {
            return None;
        }

        let checks = node.checks.iter().map(|&number| &self.checks[number]);
        let checks = checks
            .map(|checked| (Arc::clone(&checked.check), checked.transport.clone()))
            .collect();
        let state = MachineState {
            of: index,
            rank: machine.rank,
            missing_since: None,
            is_candidate,
        };
        let added = MonitoredNode {
            key,
            addresses: machine.addresses.clone(),
            expansion: HostExpansion {
                machine: Some(state),
                ..HostExpansion::default()
            },
            ..MonitoredNode::new(
                &node.id,
                &node.pool,
                node.observed.clone(),
                machine.address(&node.address),
            )
        };

        let number = self.insert_node(added);
        self.machine_count += 1;
        self.add_checks(number, checks, saved, now);
        self.queue_observation(number);
        Some(number)
    }

    fn update_machine(&mut self, number: usize, machine: &Instance) {
        let node = &mut self.nodes[number];
        // The address that responded last stays the first.
        if !machine.addresses.iter().all(|address| node.addresses.contains(address))
            || machine.addresses.len() != node.addresses.len()
        {
            node.addresses.clone_from(&machine.addresses);
        }
        if let Some(state) = &mut node.expansion.machine {
            state.rank = machine.rank;
            state.missing_since = None;
        }
    }

    /// Removes the machines that DNS responses lack, once they are down or expired, or a replacement is up.
    pub(super) fn remove_missing_machines(&mut self, index: usize, now: Instant) {
        let gone = self.find_machines_to_remove(index, now);
        if gone.is_empty() {
            return;
        }

        self.nodes[index].machines.retain(|number| !gone.contains(number));
        self.nodes[index].addresses_changed = true;
        self.remove_nodes(&gone);
        self.queue_observation(index);
        self.merge_last_machine(index, now);
        self.count_first_round_checks();
    }

    /// Returns the machines of a node that DNS responses lack, and that are down, expired or replaced.
    fn find_machines_to_remove(&self, index: usize, now: Instant) -> Vec<usize> {
        let node = &self.nodes[index];
        let is_in_dns = |number: &usize| !self.nodes[*number].is_missing_in_dns();
        if node.machines.iter().all(is_in_dns) {
            return Vec::new();
        }

        let is_up = |number: &usize| matches!(self.vote(*number), Some(Health::Up | Health::Degraded));
        let has_replacement = node.machines.iter().any(|number| is_in_dns(number) && is_up(number));
        let lifetime = missing_address_lifetime(node.observed.is_observed_here(&self.members));

        let mut to_remove = Vec::new();
        for &number in &node.machines {
            let machine = self.nodes[number].expansion.machine.as_ref();
            let Some(missing_since) = machine.and_then(|machine| machine.missing_since) else {
                continue;
            };
            let has_expired = now.saturating_duration_since(missing_since) >= lifetime;
            if has_replacement || has_expired || self.vote(number) == Some(Health::Down) {
                to_remove.push(number);
            }
        }
        to_remove
    }

    /// Changes what only time changes: machines that are missing for too long are removed, and those of the other
    /// address family are tried.
    pub(super) fn review_machines(&mut self, now: Instant) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            if !node.is_gone
                && let Some(name) = node.name
            {
                self.remove_missing_machines(index, now);
                self.review_former_addresses(index, now);
                self.update_address_family(index, name, now);
            }
        }
    }

    /// Checks a machine although other peers are its observers, because none of them reports on it: their DNS responses
    /// may lack the address.
    pub(in crate::health) fn observe_machine(&mut self, key: NodeKey, now: Instant) {
        let Some(&index) = self.keys.get(&key) else { return };
        let node = &mut self.nodes[index];
        if node.expansion.machine.is_some() && node.observed.observe != ObserverPolicy::Everywhere {
            node.observed.observe = ObserverPolicy::Everywhere;
            self.update_observing(index, |_| false, now);
        }
    }

    /// Returns the sum of the observations of these machines.
    pub(super) fn combine_machine_observations(&self, machines: &[usize]) -> Observation {
        let observations: Vec<Observation> = machines
            .iter()
            .map(|machine| self.combined_observation(*machine))
            .collect();
        combine_machines(&observations)
    }

    /// Returns this peer's vote on a node or machine.
    pub(super) fn vote(&self, number: usize) -> Option<Health> {
        self.combined_observation(number).vote
    }

    /// Returns whether these are the machines of a node.
    pub(super) fn has_same_machines(&self, index: usize, machines: &[(Instance, Observation)]) -> bool {
        let current = &self.nodes[index].machines;
        let is_known = |number: &usize| {
            let current = self.nodes[*number].to_instance();
            machines.iter().any(|(machine, _)| *machine == current)
        };
        current.len() == machines.len() && current.iter().all(is_known)
    }
}
