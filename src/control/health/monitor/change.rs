//! Applies new catalogs to the health monitor.
//!
//! A node that keeps its address keeps its results and its place in the schedule. A node with another address counts as
//! another node. Removed nodes are not checked any more, and results of checks in progress are dropped. If a node gets
//! other checks, the new ones start with its current observation.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::{AdminState, Catalog, Check, Host, Node, NodeId, NodeKey, Observation, Pool, Transport};
use evenkeel_core::view::observers::ObservedNode;

use super::output::disabled_observation;
use super::{FirstRoundStatus, HealthMonitor, MonitoredNode, NodeCheck, SavedNodeState};
use crate::health::dns::NameQuery;
use crate::health::vote::CheckState;

impl HealthMonitor {
    /// Adds the nodes of the first catalog. `saved`: their state from before a restart.
    pub(super) fn add_first_catalog(
        &mut self,
        catalog: &Catalog,
        mut saved: HashMap<NodeKey, SavedNodeState>,
        now: Instant,
    ) {
        for pool in catalog.pools() {
            for node in &pool.nodes {
                let key = NodeKey::of(&node.id, &node.address);
                if node.admin == AdminState::Disabled {
                    self.add_disabled_node(key, &node.id);
                } else {
                    self.add_node(node, pool, saved.remove(&key).unwrap_or_default(), now);
                }
            }
        }
        self.count_first_round_checks();
    }

    /// Applies a new catalog. New nodes are checked at once, as after a start. `is_known` returns whether any peer
    /// knows the state of a node.
    pub(in crate::health) fn apply_catalog(
        &mut self,
        catalog: &Catalog,
        is_known: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) {
        let gone = self.find_gone_nodes(catalog);
        self.remove_nodes(&gone);

        let mut disabled = HashSet::new();
        for pool in catalog.pools() {
            for node in &pool.nodes {
                if node.admin == AdminState::Disabled {
                    let key = NodeKey::of(&node.id, &node.address);
                    disabled.insert(key);
                    self.add_disabled_node(key, &node.id);
                } else if let Some(&index) = self.numbers.get(&node.id) {
                    self.apply_node_settings(index, node, pool, &is_known, now);
                } else {
                    self.add_node(node, pool, SavedNodeState::default(), now);
                }
            }
        }

        self.disabled.retain(|key, _| disabled.contains(key));
        self.unsent_disabled.retain(|key| disabled.contains(key));
        self.written.retain(|pool, _| catalog.pool(pool).is_some());
        self.count_first_round_checks();
    }

    /// Returns the numbers of the nodes that a catalog lacks, disables, or reaches in another way.
    fn find_gone_nodes(&self, catalog: &Catalog) -> Vec<usize> {
        let enabled: HashMap<&NodeId, &Node> = catalog
            .nodes()
            .map(|(_, node)| (&node.id, node))
            .filter(|(_, node)| node.admin != AdminState::Disabled)
            .collect();

        let mut gone = Vec::new();
        for (id, &index) in &self.numbers {
            let monitored = &self.nodes[index];
            let is_same = enabled.get(id).is_some_and(|node| {
                node.address == monitored.address && node.is_carried == monitored.observed.is_carried
            });
            if !is_same {
                gone.push(index);
            }
        }
        gone.sort_unstable();
        gone
    }

    /// Sends every state again that differs from the one in the view. A view drops outputs for nodes that it does not
    /// have yet.
    pub(in crate::health) fn resend_outdated_states(&mut self, published: &HashMap<NodeKey, SavedNodeState>) {
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            if node.is_gone {
                continue;
            }
            let Some(published) = published.get(&node.key) else {
                continue;
            };

            let has_moved = if node.is_group() {
                !self.has_same_machines(index, &published.machines)
            } else {
                published.addresses != node.addresses_for_requests() || !published.machines.is_empty()
            };
            self.nodes[index].addresses_changed |= has_moved;
            if has_moved || published.observation != self.combined_observation(index) {
                self.queue_observation(index);
            }
        }

        for key in self.disabled.keys() {
            if published
                .get(key)
                .is_some_and(|published| published.observation != disabled_observation())
            {
                self.unsent_disabled.insert(*key);
            }
        }
    }

    fn add_disabled_node(&mut self, key: NodeKey, id: &NodeId) {
        if self.disabled.insert(key, id.clone()).is_none() {
            self.unsent_disabled.insert(key);
        }
    }

    /// Begins to monitor a node of the catalog, starting from its `saved` addresses and observation.
    fn add_node(&mut self, node: &Node, pool: &Pool, saved: SavedNodeState, now: Instant) {
        let observed = ObservedNode::new(node, pool.observe);
        let index = self.insert_node(MonitoredNode::new(&node.id, &pool.name, observed, node.address.clone()));
        self.numbers.insert(node.id.clone(), index);

        // If the node had several machines, `restore_machines` below restores them with their addresses.
        let was_single_machine = saved.machines.is_empty();
        let saved_addresses = if was_single_machine {
            saved.addresses
        } else {
            Vec::new()
        };
        let (name, addresses) = self.register_host_name(index, node, saved_addresses, now);
        let monitored = &mut self.nodes[index];
        monitored.name = name;
        monitored.addresses = addresses;

        self.add_checks(index, checks_with_transport(node, pool), &saved.observation, now);
        self.queue_observation(index);
        if was_single_machine && self.nodes[index].addresses.is_empty() {
            // The name may have been resolved for another node already.
            self.apply_dns_response(index, now);
        }

        self.restore_machines(index, &saved.machines, now);
        self.update_address_problem(index, now);
        if let Some(address) = node.fixed_address() {
            let has_moved = false;
            self.contest_addresses(index, &[address], has_moved, now);
        }
    }

    /// Stores a node under a free number, and returns the number.
    pub(super) fn insert_node(&mut self, node: MonitoredNode) -> usize {
        let index = self.free.pop().unwrap_or(self.nodes.len());
        self.keys.insert(node.key, index);
        if index == self.nodes.len() {
            self.nodes.push(node);
        } else {
            self.nodes[index] = node;
        }
        index
    }

    /// Creates the checks of a node that has none.
    pub(super) fn add_checks(
        &mut self,
        index: usize,
        checks: Vec<(Arc<Check>, Transport)>,
        saved: &Observation,
        now: Instant,
    ) {
        let is_observed = self.nodes[index].observed.is_observed_here(&self.members);
        let has_address = !self.nodes[index].addresses.is_empty();

        for (check, transport) in checks {
            let mut machine = CheckState::from_observation(&check, saved, now);
            machine.set_observing(is_observed);
            let mut checked = NodeCheck {
                node: index,
                is_gone: false,
                transport,
                authority: check.authority(&self.nodes[index].address).into(),
                machine,
                check,
                round: FirstRoundStatus::Open,
                suspected_meanwhile: false,
                exchange_broke: false,
                hinted: false,
                hinted_silent: false,
                is_for_hint: false,
                is_for_response: false,
                is_for_silence: false,
                finished: None,
                checked_addresses: Vec::new(),
            };

            // Even if other peers check the node, traffic from this peer needs its address.
            if !checked.runs_regularly() && has_address {
                checked.round = FirstRoundStatus::Done;
            }
            let is_due = checked.machine.needs_checks(now);

            let number = match self.free_checks.pop() {
                Some(number) => {
                    self.checks[number] = checked;
                    number
                }
                None => {
                    self.checks.push(checked);
                    self.checks.len() - 1
                }
            };
            self.schedule.grow(self.checks.len());
            self.nodes[index].checks.push(number);

            if is_due {
                self.schedule_check(number, now);
            }
        }
    }

    /// Removes all checks of a node.
    fn remove_checks(&mut self, index: usize) {
        for number in std::mem::take(&mut self.nodes[index].checks) {
            self.checks[number].is_gone = true;
            self.checks[number].machine.set_observing(false);
            self.schedule.clear_due_time(number);
            if !self.schedule.is_in_progress(number) {
                self.free_checks.push(number);
            }
        }
    }

    /// Registers the host name of a node, if it has one. Returns the number of the name, and the addresses of the node
    /// as far as they are known.
    fn register_host_name(
        &mut self,
        index: usize,
        node: &Node,
        saved: Vec<SocketAddr>,
        now: Instant,
    ) -> (Option<usize>, Vec<SocketAddr>) {
        if let Some(address) = node.fixed_address() {
            return (None, vec![address]);
        }
        let Host::Name(name) = &node.address.host else {
            return (None, Vec::new());
        };

        let mut ips: Vec<IpAddr> = saved.iter().map(SocketAddr::ip).collect();
        ips.sort_unstable();
        let number = self.names.register(&NameQuery::new(name, &node.address), ips, now);
        if self.named.len() <= number {
            self.named.resize_with(number + 1, Vec::new);
        }
        self.named[number].push(index);
        (Some(number), saved)
    }

    /// Removes nodes, with the machines behind their host names.
    pub(super) fn remove_nodes(&mut self, nodes: &[usize]) {
        let mut gone: Vec<usize> = Vec::new();
        for &index in nodes {
            let node = &mut self.nodes[index];
            gone.extend(std::mem::take(&mut node.machines));
            if let Some(candidate) = node.expansion.family.candidate.take() {
                gone.push(candidate);
            }
        }
        gone.extend_from_slice(nodes);

        for &index in &gone {
            self.unregister_node(index);
        }

        let gone: HashSet<usize> = gone.into_iter().collect();
        self.unsent.retain(|index| !gone.contains(index));
    }

    /// Marks a node or machine as gone, removes its checks and hints, and frees its index. Its host name is removed too
    /// if no other node uses the name.
    fn unregister_node(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.is_gone = true;
        self.keys.remove(&node.key);
        if node.expansion.machine.is_some() {
            self.machine_count -= 1;
        } else {
            self.numbers.remove(&node.id);
        }
        if let Some(name) = node.name {
            self.named[name].retain(|node_index| *node_index != index);
            if self.named[name].is_empty() {
                self.names.remove_name(name);
            }
        }
        self.hints.remove_node(index);
        self.remove_checks(index);
        self.free.push(index);
    }

    /// Applies new settings to a node that keeps its address.
    fn apply_node_settings(
        &mut self,
        index: usize,
        settings: &Node,
        pool: &Pool,
        is_known: &dyn Fn(&NodeId) -> bool,
        now: Instant,
    ) {
        self.nodes[index].pool.clone_from(&pool.name);
        self.end_address_family_trial(index);
        self.update_or_replace_checks(index, settings, pool, now);

        let node = &mut self.nodes[index];
        let observed = ObservedNode {
            key: node.observed.key,
            ..ObservedNode::new(settings, pool.observe)
        };
        if node.observed != observed {
            node.observed = observed;
            self.update_observing(index, is_known, now);
        }

        for machine in self.nodes[index].machines.clone() {
            let machine_settings = self.nodes[machine].to_instance().settings(settings);
            self.apply_node_settings(machine, &machine_settings, pool, is_known, now);
        }
    }

    /// Updates the checks of a node in place if their ports are unchanged, and otherwise replaces all of them.
    fn update_or_replace_checks(&mut self, index: usize, settings: &Node, pool: &Pool, now: Instant) {
        let checks = pool.checks_of(settings);
        let check_numbers = self.nodes[index].checks.clone();
        let current_ports = check_numbers.iter().map(|&number| self.checks[number].check.port);
        let has_same_ports = current_ports.eq(checks.iter().map(|check| check.port));

        if has_same_ports {
            for (number, check) in check_numbers.into_iter().zip(checks) {
                self.apply_check_settings(number, settings, pool, check, now);
            }
        } else {
            let observation = self.combined_observation(index);
            self.remove_checks(index);
            self.add_checks(index, checks_with_transport(settings, pool), &observation, now);
            if self.nodes[index].is_group() {
                self.suspend_checks(index);
            }
            self.queue_observation(index);
        }
    }

    /// Applies new settings to a check.
    fn apply_check_settings(&mut self, number: usize, settings: &Node, pool: &Pool, check: Arc<Check>, now: Instant) {
        let checked = &mut self.checks[number];
        let transport = pool.transport_of(settings, &check);
        if checked.transport != transport {
            checked.transport = transport;
            // Clearing the addresses discards the result of a check in progress, which uses the old transport.
            checked.checked_addresses.clear();
            if checked.machine.needs_checks(now) {
                self.schedule_check(number, now);
            }
        }

        if *self.checks[number].check != *check {
            self.replace_check(number, check, now);
        }

        let checked = &mut self.checks[number];
        let has_address = !self.nodes[checked.node].addresses.is_empty();
        // The first round of checks must not wait for a check that this peer does not run.
        if checked.round == FirstRoundStatus::Open && !checked.runs_regularly() && has_address {
            checked.round = FirstRoundStatus::Done;
        }
    }

    /// Replaces the settings of a check, and reschedules it if its kind has changed or its interval is shorter.
    fn replace_check(&mut self, number: usize, check: Arc<Check>, now: Instant) {
        let checked = &mut self.checks[number];
        let index = checked.node;
        let has_other_kind = checked.check.kind != check.kind;
        let interval = check.interval;
        let has_shorter_interval = interval < checked.check.interval;
        checked.machine.apply_settings(&check);
        checked.check = check;
        let needs_checks = checked.machine.needs_checks(now);

        if has_other_kind {
            // The result of the earlier type of check says nothing about the new one.
            checked.checked_addresses.clear();
            if needs_checks {
                self.schedule_check(number, now);
            } else if !checked.has_reason_to_run() {
                self.schedule.clear_due_time(number);
            }
        } else if has_shorter_interval && needs_checks && !self.nodes[index].addresses.is_empty() {
            self.schedule
                .bring_forward(number, now + interval.mul_f64(self.rng.fraction()));
        }
        self.queue_observation(index);
    }

    /// Counts the checks of the first round that have no result yet.
    pub(super) fn count_first_round_checks(&mut self) {
        let is_open = |checked: &&NodeCheck| !checked.is_gone && checked.round != FirstRoundStatus::Done;
        self.round_left = self.checks.iter().filter(is_open).count();
    }
}

/// Returns the checks of a node of this pool, with the transport of each.
fn checks_with_transport(node: &Node, pool: &Pool) -> Vec<(Arc<Check>, Transport)> {
    pool.checks_of(node)
        .into_iter()
        .map(|check| (Arc::clone(&check), pool.transport_of(node, &check)))
        .collect()
}
