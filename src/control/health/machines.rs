//! Decides which addresses in a DNS response belong to one machine.
//!
//! Nothing in a response tells that. A name with at most one IPv4 and one IPv6 address stands for one machine. With
//! more of them, each address is a machine, and only one family counts: otherwise a machine with both would get twice
//! its share. In SRV records, each host with its port is a machine.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::bounds::ADDRESSES_PER_NODE_MAX;
use evenkeel_core::model::{Instance, ServiceRank, Weight};
use evenkeel_core::sys::ServiceInstance;

/// Returns the machines behind a host name. `uses_ipv6`: the family that counts if there are several of both.
pub(super) fn machines_of_host(ips: &[IpAddr], port: u16, uses_ipv6: bool) -> Vec<Instance> {
    let machine = |ips: &[IpAddr]| Instance {
        addresses: ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect(),
        rank: None,
    };
    if ips.is_empty() {
        return Vec::new();
    }
    if !has_several_of_a_family(ips) {
        return vec![machine(ips)];
    }

    let has_both = has_both_families(ips);
    let counts = |ip: &&IpAddr| !has_both || ip.is_ipv6() == uses_ipv6;
    ips.iter().filter(counts).map(|ip| machine(&[*ip])).collect()
}

/// Returns the machines of a service with SRV records. Those with the best priority are the main ones, and all others
/// are backups.
pub(super) fn machines_of_service(instances: &[ServiceInstance], uses_ipv6: bool) -> Vec<Instance> {
    let best_priority = instances.iter().map(|instance| instance.priority).min();
    let highest_weight = instances
        .iter()
        .map(|instance| instance.weight)
        .max()
        .unwrap_or_default();

    let mut machines = Vec::new();
    let mut lowest_addresses = HashSet::new();
    for instance in instances {
        let rank = ServiceRank {
            weight: scale_weight(instance.weight, highest_weight),
            backup: Some(instance.priority) != best_priority,
        };

        for machine in machines_of_host(&instance.addresses, instance.port, uses_ipv6) {
            // Several records may lead to the same machine, which is identified by its lowest address.
            let is_new = lowest_addresses.insert(machine.addresses.iter().min().copied());
            if is_new {
                machines.push(Instance {
                    rank: Some(rank),
                    ..machine
                });
            }
        }
    }

    // All hosts together may have more machines than the view accepts for one node.
    machines.truncate(ADDRESSES_PER_NODE_MAX);
    machines
}

/// Converts the weight of an SRV record to the weight of a machine. If the highest weight of the service exceeds
/// [`Weight::MAX`], all weights are scaled down in proportion.
fn scale_weight(weight: u16, highest_weight: u16) -> Weight {
    let full_scale = highest_weight.max(Weight::MAX);
    let scaled = u32::from(weight) * u32::from(Weight::MAX) / u32::from(full_scale);
    // In SRV records, 0 means few requests rather than none, so it becomes the default weight of 1.
    u16::try_from(scaled)
        .ok()
        .and_then(Weight::new)
        .unwrap_or(Weight::DEFAULT)
}

/// Returns whether a name has addresses of both families, of which only one counts.
pub(super) fn has_unused_family(ips: &[IpAddr]) -> bool {
    has_both_families(ips) && has_several_of_a_family(ips)
}

/// Returns whether there are IPv4 and IPv6 addresses.
pub(super) fn has_both_families(ips: &[IpAddr]) -> bool {
    ips.iter().any(IpAddr::is_ipv4) && ips.iter().any(IpAddr::is_ipv6)
}

/// Adds the `known` addresses of each family of which `ips` has none. Returns whether there are any.
pub(super) fn add_missing_family(ips: &mut Vec<IpAddr>, known: &[IpAddr]) -> bool {
    let has_family = |ip: &IpAddr| ips.iter().any(|other| other.is_ipv6() == ip.is_ipv6());
    let missing: Vec<IpAddr> = known.iter().copied().filter(|ip| !has_family(ip)).collect();
    ips.extend(&missing);
    ips.sort_unstable();
    ips.truncate(ADDRESSES_PER_NODE_MAX);
    !missing.is_empty()
}

fn has_several_of_a_family(ips: &[IpAddr]) -> bool {
    let ipv4 = ips.iter().filter(|ip| ip.is_ipv4()).count();
    ipv4 > 1 || ips.len() - ipv4 > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|ip| ip.parse().unwrap()).collect()
    }

    /// Formats machines as `address+address`, separated by spaces.
    fn format(machines: &[Instance]) -> String {
        let machine = |machine: &Instance| {
            machine
                .addresses
                .iter()
                .map(SocketAddr::to_string)
                .collect::<Vec<_>>()
                .join("+")
        };
        machines.iter().map(machine).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn one_address_of_each_family_is_one_machine() {
        for (addresses, uses_ipv6, machines) in [
            ("", false, ""),
            ("10.0.0.1", false, "10.0.0.1:80"),
            ("127.0.0.1 ::1", false, "127.0.0.1:80+[::1]:80"),
            ("10.0.0.1 10.0.0.2", false, "10.0.0.1:80 10.0.0.2:80"),
            ("fd00::1 fd00::2", false, "[fd00::1]:80 [fd00::2]:80"),
            ("10.0.0.1 10.0.0.2 fd00::1 fd00::2", false, "10.0.0.1:80 10.0.0.2:80"),
            ("10.0.0.1 10.0.0.2 fd00::1 fd00::2", true, "[fd00::1]:80 [fd00::2]:80"),
            ("10.0.0.1 fd00::1 fd00::2", false, "10.0.0.1:80"),
            ("10.0.0.1 10.0.0.2 fd00::1", true, "[fd00::1]:80"),
            ("10.0.0.1 10.0.0.2", true, "10.0.0.1:80 10.0.0.2:80"),
        ] {
            assert_eq!(
                format(&machines_of_host(&ips(addresses), 80, uses_ipv6)),
                machines,
                "{addresses}"
            );
        }
        assert!(has_unused_family(&ips("10.0.0.1 fd00::1 fd00::2")) && !has_unused_family(&ips("10.0.0.1 fd00::1")));
    }

    #[test]
    fn a_service_has_no_more_machines_than_the_view_uses() {
        let instance = |priority: u8| ServiceInstance {
            priority: priority.into(),
            host: format!("{priority}.test.").into(),
            port: 80,
            weight: 1,
            addresses: (1..=40).map(|last| IpAddr::from([10, 0, priority, last])).collect(),
        };
        let machines = machines_of_service(&[instance(1), instance(2)], false);
        assert_eq!(machines.len(), ADDRESSES_PER_NODE_MAX);
        assert_eq!(
            machines.iter().filter(|machine| !machine.rank.unwrap().backup).count(),
            40
        );
    }

    #[test]
    fn srv_records_rank_their_machines() {
        let instance = |priority, weight, port, addresses: &str| ServiceInstance {
            priority,
            host: "a.test.".into(),
            port,
            weight,
            addresses: ips(addresses),
        };
        let instances = [
            instance(10, 0, 8_000, "10.0.0.1 fd00::1"),
            instance(10, 65_535, 8_001, "10.0.0.1"),
            instance(10, 7, 8_001, "10.0.0.1"),
            instance(20, 32_768, 8_000, "10.0.0.2"),
            instance(30, 1, 8_000, ""),
        ];
        let machines = machines_of_service(&instances, false);
        assert_eq!(
            format(&machines),
            "10.0.0.1:8000+[fd00::1]:8000 10.0.0.1:8001 10.0.0.2:8000"
        );
        let ranks: Vec<_> = machines.iter().map(|machine| machine.rank.unwrap()).collect();
        assert_eq!(
            ranks
                .iter()
                .map(|rank| (rank.weight.get(), rank.backup))
                .collect::<Vec<_>>(),
            [(1, false), (1_000, false), (500, true)]
        );
        let small = machines_of_service(
            &[instance(0, 60, 80, "10.0.0.1"), instance(0, 40, 80, "10.0.0.2")],
            false,
        );
        assert_eq!(
            small
                .iter()
                .map(|machine| machine.rank.unwrap().weight.get())
                .collect::<Vec<_>>(),
            [60, 40]
        );
    }
}
