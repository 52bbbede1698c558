//! Chooses the address at which the containers and services of this machine get connections.
//!
//! Usually that is the address that the peer advertises. Behind NAT, it belongs to the router. The nodes of a private
//! region get connections only from inside, so they need the address in the local network instead.

use std::net::IpAddr;

use evenkeel_cluster::guard::CarryRule;
use evenkeel_core::sys;

use super::handle::DiscoveryHandle;
use crate::problems::is_private_address;

impl DiscoveryHandle {
    /// Returns the address for the nodes on this machine; `None`: a cluster of one.
    pub(super) fn machine_address(&self) -> Option<IpAddr> {
        let advertised = self.own.address?;
        if self.private_region().is_none() || !may_be_of_router(advertised) || !sys::is_missing_address(advertised) {
            return Some(advertised);
        }

        let Some(inner) = sys::outgoing_address(advertised) else {
            return Some(advertised);
        };
        let state = self.context.state.load();
        Some(choose_behind_nat(advertised, inner, &state.report.carry_policy.rules))
    }

    /// Waits until the catalog or `carry_to` gives the nodes on this machine another address than `current`.
    #[cfg(feature = "docker")]
    pub(super) async fn wait_for_other_machine_address(&self, current: Option<IpAddr>) {
        use std::sync::Arc;

        loop {
            let before = self.context.state.load();
            if self.machine_address() != current {
                return;
            }

            let change = self.context.state.wait_for(|state| {
                !Arc::ptr_eq(&state.applied.catalog, &before.applied.catalog)
                    || !Arc::ptr_eq(&state.report.carry_policy, &before.report.carry_policy)
            });
            change.await;
        }
    }
}

/// Returns false for an address in a local network, such as that of the host of a peer that runs in a container.
fn may_be_of_router(advertised: IpAddr) -> bool {
    !advertised.is_loopback() && !is_private_address(advertised)
}

/// Returns the inner address, unless `carry_to` lists only the advertised one: some networks route that back inside.
fn choose_behind_nat(advertised: IpAddr, inner: IpAddr, rules: &[CarryRule]) -> IpAddr {
    let is_listed = |ip: IpAddr| {
        rules
            .iter()
            .any(|rule| matches!(rule, CarryRule::Range(range) | CarryRule::Ports(range, _) if range.contains(ip)))
    };
    if is_listed(advertised) && !is_listed(inner) {
        advertised
    } else {
        inner
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_public_address_may_be_that_of_a_router() {
        for (address, expected) in [("203.0.113.7", true), ("192.168.1.20", false), ("127.0.0.2", false)] {
            assert_eq!(may_be_of_router(address.parse().unwrap()), expected, "{address}");
        }
    }

    #[test]
    fn nodes_behind_nat_get_the_inner_address_unless_only_the_public_one_is_carried() {
        let public: IpAddr = "203.0.113.7".parse().unwrap();
        let inner: IpAddr = "192.168.1.20".parse().unwrap();
        assert_eq!(choose_behind_nat(public, inner, &[]), inner);

        for (range, expected) in [
            ("192.168.1.0/24", inner),
            ("0.0.0.0/0", inner),
            ("203.0.113.7/32", public),
        ] {
            let rules = [CarryRule::Range(range.parse().unwrap())];
            assert_eq!(choose_behind_nat(public, inner, &rules), expected, "{range}");
        }
    }
}
