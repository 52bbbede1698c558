//! Resolves the host names of nodes, and applies changes of their addresses.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::sys::{NameError, ResolvedName};

use super::HealthMonitor;
use crate::health::dns::{AddressChange, NameQuery};
use crate::health::saved_names::SavedHostAddresses;

impl HealthMonitor {
    /// Returns a name that is due for resolution. Its query is in progress until [`HealthMonitor::on_name_resolved`] or
    /// [`HealthMonitor::on_lookup_aborted`].
    pub(in crate::health) fn take_due_name(&mut self, now: Instant) -> Option<(usize, NameQuery)> {
        self.names.take_due_name(now)
    }

    /// Applies the result of a DNS query to all nodes with this name. Returns whether the name leads to other addresses
    /// than before.
    pub(in crate::health) fn on_name_resolved(
        &mut self,
        number: usize,
        lookup: Result<ResolvedName, NameError>,
        now: Instant,
    ) -> bool {
        let is_resolved = lookup.is_ok();
        let change = self.names.apply_result(number, lookup, now);

        let nodes = std::mem::take(&mut self.named[number]);
        for &index in &nodes {
            let is_settled = self.settle_claims(index, number, is_resolved, now);
            match &change {
                AddressChange::Kept if self.nodes[index].is_group() => {}
                AddressChange::Kept if !is_settled && !self.nodes[index].addresses.is_empty() => {}
                AddressChange::Kept | AddressChange::Moved => self.apply_dns_response(index, now),
                AddressChange::Nowhere(why) => {
                    self.clear_addresses_and_mark_down(index, &format!("name does not resolve: {why}"), now);
                }
            }
        }

        if nodes.iter().any(|&index| self.nodes[index].has_open_claim()) {
            self.names.resolve_soon(number, now);
        }
        self.named[number] = nodes;
        change == AddressChange::Moved
    }

    /// Handles a DNS query that ended without a result.
    pub(in crate::health) fn on_lookup_aborted(&mut self, number: usize, now: Instant) {
        self.names.retry_later(number, now);
    }

    /// Sets the addresses of host names from before the start of this peer.
    pub(in crate::health) fn set_saved_names(&mut self, saved: Arc<SavedHostAddresses>) {
        self.names.set_saved_names(saved);
    }

    /// Returns the addresses of all host names, for the next start of this peer.
    pub(in crate::health) fn names_to_save(&self) -> SavedHostAddresses {
        self.names.names_to_save()
    }

    /// Uses the addresses from before the start of this peer for names for which no name server responds.
    pub(super) fn restore_unresolved_names(&mut self, now: Instant) {
        for number in self.names.restore_unresolved(now) {
            for index in self.named[number].clone() {
                self.apply_dns_response(index, now);
            }
        }
    }

    /// Applies the addresses of a node that is a single machine.
    pub(super) fn set_addresses(&mut self, index: usize, ips: &[IpAddr], now: Instant) {
        let former = self.find_addresses_to_keep(index, ips, now);
        let node = &mut self.nodes[index];
        // A node that has lost its addresses to other nodes still has a claim for each of them.
        let had_address = !node.addresses.is_empty() || !node.claims.is_empty();
        node.claims.retain(|claim| ips.contains(&claim.address.ip()));

        let resolved: Vec<SocketAddr> = ips.iter().map(|ip| SocketAddr::new(*ip, node.address.port)).collect();
        let mut usable: Vec<SocketAddr> = resolved
            .iter()
            .copied()
            .filter(|address| !node.has_lost_address_to_other_node(*address))
            .collect();
        if usable.is_empty() {
            self.handle_all_addresses_lost(index, resolved, now);
            return;
        }

        let is_new = |address: &SocketAddr| {
            !node.addresses.contains(address) && node.claims.iter().all(|claim| claim.address != *address)
        };
        let added: Vec<SocketAddr> = usable.iter().copied().filter(is_new).collect();
        keep_first_address(&node.addresses, &mut usable);

        let is_elsewhere = self.replace_addresses(index, usable, former);
        self.restart_checks(index, is_elsewhere, now);
        self.queue_observation(index);
        self.contest_addresses(index, &added, had_address, now);
    }

    /// Takes a node down because other nodes have taken over all of its `resolved` addresses.
    fn handle_all_addresses_lost(&mut self, index: usize, resolved: Vec<SocketAddr>, now: Instant) {
        let node = &mut self.nodes[index];
        let is_down_already = node.addresses.is_empty();
        if is_down_already {
            return;
        }

        // `remove_lost_addresses` removes all of these again, and marks the node as down with the reason.
        node.addresses = resolved;
        node.former = None;
        self.remove_lost_addresses(index, now);
    }

    /// Checks a node at once after its addresses have changed. `is_elsewhere`: none of its earlier ones is left.
    pub(super) fn restart_checks(&mut self, index: usize, is_elsewhere: bool, now: Instant) {
        for number in self.nodes[index].checks.clone() {
            let checked = &mut self.checks[number];
            if is_elsewhere {
                checked.machine.clear_measurements();
            }
            if !checked.runs_regularly() {
                checked.record_first_result();
            }
            if checked.machine.needs_checks(now) {
                self.schedule_check(number, now);
            }
        }
    }

    /// Takes down a node that has no address, and stops its checks until it has one.
    pub(super) fn clear_addresses_and_mark_down(&mut self, index: usize, why: &str, now: Instant) {
        let node = &mut self.nodes[index];
        node.addresses = Vec::new();
        node.former = None;
        node.addresses_changed = true;
        for &number in &node.checks {
            let checked = &mut self.checks[number];
            checked.machine.mark_unresolved(why.to_owned(), now);
            checked.record_first_result();
            checked.hinted = false;
            checked.hinted_silent = false;
            checked.exchange_broke = false;
            self.schedule.clear_due_time(number);
        }
        self.queue_observation(index);
    }
}

/// Moves the first of the `current` addresses, which responded last, to the front of `resolved`. Otherwise traffic
/// would move each time a DNS server shuffles its response.
fn keep_first_address(current: &[SocketAddr], resolved: &mut [SocketAddr]) {
    if let Some(first) = current.first()
        && let Some(position) = resolved.iter().position(|address| address == first)
    {
        resolved[..=position].rotate_right(1);
    }
}
