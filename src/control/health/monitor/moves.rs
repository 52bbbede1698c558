//! Nodes that are a single machine and whose host name leads to other addresses.
//!
//! The server at the new address may not be ready yet, while the one at the former address still serves. So the node
//! keeps its former addresses until a check succeeds at a new one. It moves at once if it was down, or if the address
//! belonged to another node of its pool: then the servers have changed places.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use evenkeel_core::model::Health;

use super::instances::missing_address_lifetime;
use super::{FormerAddresses, HealthMonitor, MonitoredNode};

/// Maximum time between two checks of a node that still uses its former addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl MonitoredNode {
    /// Returns the addresses in the order in which a check tries them: the new ones before the former ones.
    pub(super) fn addresses_to_check(&self) -> Vec<SocketAddr> {
        let mut addresses = self.addresses.clone();
        if let Some(former) = &self.former {
            addresses.sort_by_key(|address| former.addresses.contains(address));
        }
        addresses
    }
}

impl HealthMonitor {
    /// Returns the former addresses that a node keeps using until it responds at `ips`, to which its name resolves now.
    /// Returns `None` if the node has to move at once, or if `ips` still contains a former address.
    pub(super) fn find_addresses_to_keep(&self, index: usize, ips: &[IpAddr], now: Instant) -> Option<FormerAddresses> {
        let node = &self.nodes[index];
        let is_serving = match self.vote(index) {
            Some(vote) => vote != Health::Down,
            // This peer has no vote on a node that only other peers check, and assumes that the node works.
            None => !node.observed.is_observed_here(&self.members),
        };
        let former = node.former.clone().unwrap_or_else(|| FormerAddresses {
            addresses: node.addresses.clone(),
            since: now,
        });
        if !is_serving || former.addresses.is_empty() {
            return None;
        }

        for address in &former.addresses {
            let is_contested = node.claims.iter().any(|claim| claim.address == *address);
            if ips.contains(&address.ip()) || is_contested {
                return None;
            }
        }

        // If another node of the pool has one of the new addresses, the servers have swapped their addresses.
        let is_new = |address: &SocketAddr| address.port() == node.address.port && ips.contains(&address.ip());
        let has_swapped = self
            .nodes
            .iter()
            .filter(|other| !other.is_gone && other.pool == node.pool && other.id != node.id)
            .any(|other| other.addresses.iter().any(is_new));
        if has_swapped { None } else { Some(former) }
    }

    /// Replaces the addresses of a node that is a single machine. Returns whether none of its earlier ones is left.
    pub(super) fn replace_addresses(
        &mut self,
        index: usize,
        mut addresses: Vec<SocketAddr>,
        former: Option<FormerAddresses>,
    ) -> bool {
        let is_observed = self.nodes[index].observed.is_observed_here(&self.members);
        let node = &mut self.nodes[index];
        if let Some(former) = &former {
            // Without checks, this peer cannot find out which one serves, so connections try the new one first.
            let position = if is_observed { 0 } else { addresses.len() };
            addresses.splice(position..position, former.addresses.iter().copied());
        }
        let is_elsewhere = !addresses.iter().any(|address| node.addresses.contains(address));
        node.addresses = addresses;
        node.former = former;
        node.addresses_changed = true;
        is_elsewhere
    }

    /// Removes the former addresses of a node once a new one responds, or if none responds, or after some time.
    pub(super) fn review_former_addresses(&mut self, index: usize, now: Instant) {
        let node = &self.nodes[index];
        let Some(former) = &node.former else { return };

        let lifetime = missing_address_lifetime(node.observed.is_observed_here(&self.members));
        let has_expired = now.saturating_duration_since(former.since) >= lifetime;
        // The address that responded last is the first.
        let is_new_address_first = node
            .addresses
            .first()
            .is_some_and(|first| !former.addresses.contains(first));
        let vote = self.vote(index);
        let responds_at_new_address = is_new_address_first && matches!(vote, Some(Health::Up | Health::Degraded));

        if responds_at_new_address || has_expired || vote == Some(Health::Down) {
            let are_measurements_stale = !responds_at_new_address;
            self.drop_former_addresses(index, are_measurements_stale, now);
        } else if vote.is_some() {
            // This peer checks the node, so it tries the new addresses again soon.
            self.schedule.bring_forward(node.checks[0], now + CHECK_INTERVAL);
        }
    }

    /// Leaves a node with only its new addresses, and restarts its checks.
    fn drop_former_addresses(&mut self, index: usize, are_measurements_stale: bool, now: Instant) {
        let node = &mut self.nodes[index];
        let Some(former) = node.former.take() else { return };
        node.addresses.retain(|address| !former.addresses.contains(address));
        node.addresses_changed = true;
        self.restart_checks(index, are_measurements_stale, now);
        self.queue_observation(index);
    }
}
