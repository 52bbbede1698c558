//! Detects that an address of a host name now belongs to another node.
//!
//! A DNS response is valid for its TTL. Within that time its address may pass to another node: two servers swap their
//! addresses, or a new server gets the address of an old one. The first sign is that the name of the other node
//! resolves to the address. From then on the older claim to the address is in doubt, and its name is resolved again
//! at once:
//!
//! - Within a pool, nodes are different servers. A node that moves to the address of another node takes it over, and
//!   the other node has to find its new one. It gets the address back only if its name still resolves to it once
//!   every cache has dropped the old response.
//! - Nodes of different pools are often the same server. The older node keeps the address, unless its DNS response
//!   has expired and cannot be renewed.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{HealthMonitor, MonitoredNode};

/// Time after its TTL for which a response may still be in the cache of a DNS server: TTLs are whole seconds.
const CACHED_LONGER: Duration = Duration::from_secs(2);

/// An address of a node that another node has got since.
#[derive(Clone, Debug)]
pub(super) struct AddressClaim {
    /// The contested address.
    pub(super) address: SocketAddr,
    /// The id of the other node.
    by: String,
    /// Time from which a DNS response that still contains the address cannot be an old one.
    confirmed_from: Instant,
    state: State,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    /// The node keeps the address until its name is resolved again.
    Doubted,
    /// No requests are sent to the address for this node.
    Lost,
    /// The address belongs to both nodes.
    Shared,
}

impl MonitoredNode {
    /// Returns whether requests for this node would reach another one at this address.
    pub(super) fn has_lost_address_to_other_node(&self, address: SocketAddr) -> bool {
        self.claims
            .iter()
            .any(|claim| claim.address == address && claim.state == State::Lost)
    }

    /// Returns whether a DNS response for the name of the node can change who has an address.
    pub(super) fn has_open_claim(&self) -> bool {
        self.claims.iter().any(|claim| claim.state != State::Shared)
    }

    /// Records a claim by the node `claimant` to each address of this node that is in `claimed`. This replaces earlier
    /// claims to the same addresses.
    fn record_claims(&mut self, claimed: &[SocketAddr], claimant: &str, state: State, confirmed_from: Instant) {
        let mut contested = self.addresses.clone();
        contested.retain(|address| claimed.contains(address));

        self.claims.retain(|claim| !contested.contains(&claim.address));
        for address in contested {
            self.claims.push(AddressClaim {
                address,
                by: claimant.to_owned(),
                confirmed_from,
                state,
            });
        }
    }
}

impl HealthMonitor {
    /// Handles rivals: other nodes whose host names last resolved to one of the new `addresses` of this node. A rival
    /// loses the address or keeps it in doubt, and its name is resolved again. `has_moved`: this node had other
    /// addresses before.
    pub(super) fn contest_addresses(&mut self, index: usize, addresses: &[SocketAddr], has_moved: bool, now: Instant) {
        if addresses.is_empty() {
            return;
        }

        for (rival_name, rival) in self.find_rivals(index, addresses) {
            // Nodes of one pool are different servers, so they cannot share an address. Nodes of different pools can.
            let takes_over = has_moved && self.nodes[rival].pool == self.nodes[index].pool;
            let rival_loses = takes_over || self.names.is_expired(rival_name, now);
            if !rival_loses && self.names.was_resolved_recently(rival_name, now) {
                continue;
            }

            // After a takeover, DNS caches may repeat the rival's old address until its TTL ends. Only a later
            // response confirms that the rival still has the address.
            let confirmed_from = match self.names.valid_until(rival_name) {
                Some(until) if takes_over => until.max(now) + CACHED_LONGER,
                _ => now,
            };
            let state = if rival_loses { State::Lost } else { State::Doubted };
            let claimant = self.nodes[index].id.to_string();
            self.nodes[rival].record_claims(addresses, &claimant, state, confirmed_from);

            self.names.resolve_now(rival_name, now);
            if rival_loses {
                self.remove_lost_addresses(rival, now);
            }
        }
    }

    /// Finds the nodes with another host name that have one of these addresses. Returns the number of the name and of
    /// the node for each.
    fn find_rivals(&self, index: usize, addresses: &[SocketAddr]) -> Vec<(usize, usize)> {
        let own_name = self.nodes[index].name;
        let mut rivals = Vec::new();
        for (name, nodes) in self.named.iter().enumerate() {
            if Some(name) == own_name {
                continue;
            }
            for &other in nodes {
                let other_addresses = &self.nodes[other].addresses;
                if other_addresses.iter().any(|address| addresses.contains(address)) {
                    rivals.push((name, other));
                }
            }
        }
        rivals
    }

    /// Decides who has the contested addresses after a DNS query for the name of a node. Returns whether the
    /// addresses of the node change.
    pub(super) fn settle_claims(&mut self, index: usize, number: usize, is_resolved: bool, now: Instant) -> bool {
        let is_expired = self.names.is_expired(number, now);
        let ips = self.names.addresses(number);
        let mut changes = false;
        for claim in &mut self.nodes[index].claims {
            let state = match claim.state {
                _ if is_resolved && ips.contains(&claim.address.ip()) && now >= claim.confirmed_from => State::Shared,
                State::Doubted if !is_resolved && is_expired => State::Lost,
                state => state,
            };
            changes |= (state == State::Lost) != (claim.state == State::Lost);
            claim.state = state;
        }
        changes
    }

    /// Removes the addresses from a node that other nodes have now.
    pub(super) fn remove_lost_addresses(&mut self, index: usize, now: Instant) {
        let node = &mut self.nodes[index];
        let (lost, remaining): (Vec<SocketAddr>, Vec<SocketAddr>) = node
            .addresses
            .iter()
            .copied()
            .partition(|address| node.has_lost_address_to_other_node(*address));
        if lost.is_empty() {
            return;
        }
        if !remaining.is_empty() {
            node.addresses = remaining;
            node.addresses_changed = true;
            self.queue_observation(index);
            return;
        }

        let lost_claim = node.claims.iter().find(|claim| claim.state == State::Lost);
        let why = lost_claim.map_or_else(String::new, |claim| {
            format!(
                "its address {} is now that of node \"{}\"; waiting for DNS to return its new address",
                claim.address, claim.by
            )
        });
        self.clear_addresses_and_mark_down(index, &why, now);
    }
}
