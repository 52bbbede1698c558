//! The addresses of containers, and checks if a node is still at its address.
//!
//! An engine assigns addresses and ports in the order in which containers start. After a restart of the machine, a
//! container may have the former address of another one. So a stored address does not show which container responds
//! there.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use evenkeel_core::model::{Cidr, DriverName, NodeId, PeerId};
use serde::{Deserialize, Serialize};

/// The addresses of a container at one moment.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ContainerAddresses {
    /// Addresses on the networks of the engine.
    #[serde(default)]
    pub networks: Vec<NetworkAddress>,
    /// Addresses of the machine whose connections the engine forwards to the container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<SocketAddr>,
}

/// An address of a container on one network.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct NetworkAddress {
    /// Address of the container on the network.
    pub ip: IpAddr,
    /// Prefix length of the network.
    pub prefix: u8,
    /// Address of the machine on this network.
    #[serde(default)]
    pub gateway: Option<IpAddr>,
}

impl NetworkAddress {
    fn contains_ip(&self, ip: IpAddr) -> bool {
        self.prefix > 0 && Cidr::new(self.ip, self.prefix).is_some_and(|network| network.contains(ip))
    }
}

impl ContainerAddresses {
    /// Returns true if the container is reachable at this address.
    pub fn is_reachable_at(&self, address: SocketAddr) -> bool {
        let is_everywhere = |ip: IpAddr| ip.is_unspecified() && ip.is_ipv4() == address.is_ipv4();
        let is_published = |bound: &SocketAddr| {
            bound.port() == address.port() && (bound.ip() == address.ip() || is_everywhere(bound.ip()))
        };
        self.networks.iter().any(|network| network.ip == address.ip()) || self.published.iter().any(is_published)
    }

    /// Returns true if exactly this address belongs to the container. A port that is published at all addresses is
    /// ignored, because the address may belong to another machine.
    pub fn owns_address(&self, address: SocketAddr) -> bool {
        self.published.contains(&address) || self.networks.iter().any(|network| network.ip == address.ip())
    }

    /// Returns the new address of a node whose container has left `address`, or `None` if the node keeps `address`.
    /// `is_from_driver` is true if the node must follow its container anywhere, as when a driver reported `address`.
    pub fn find_new_address(&self, address: SocketAddr, is_from_driver: bool) -> Option<SocketAddr> {
        if self.is_reachable_at(address) {
            return None;
        }

        // The container has another IP address in the same network. The gateway is the host, never the container.
        let is_gateway = self
            .networks
            .iter()
            .any(|network| network.gateway == Some(address.ip()));
        if !is_gateway && let Some(network) = self.networks.iter().find(|network| network.contains_ip(address.ip())) {
            return Some(SocketAddr::new(network.ip, address.port()));
        }

        // Any other address in the settings may be another machine or a proxy, so it must stay.
        if !is_from_driver {
            return None;
        }

        // Follow the published port: at the same IP address, or else the only one of a container without networks.
        if let Some(on_same_host) = self.published.iter().find(|bound| bound.ip() == address.ip()) {
            return Some(*on_same_host);
        }
        match self.published[..] {
            [only] if self.networks.is_empty() && !only.ip().is_unspecified() => Some(only),
            _ => None,
        }
    }
}

/// The container of a node, as its driver last saw it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ContainerLocation {
    /// Id of the node that runs in the container.
    pub node: NodeId,
    /// Current addresses; empty if the container has stopped.
    pub location: ContainerAddresses,
    /// Addresses that the container had until recently.
    pub before: Vec<ContainerAddresses>,
    /// True if the container uses the network of another one, and so has no addresses of its own.
    pub shares_network: bool,
    /// True while the engine responds. Otherwise the container may have restarted since.
    pub is_current: bool,
    /// Time at which the driver began to look for the container, if it looks only at intervals; `None`: it reports each
    /// change at once.
    pub located_at: Option<Instant>,
}

/// The presence of a node's container at the address of the node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ContainerPresence {
    /// The container is at the address of the node.
    Here,
    /// The container is not there, and anything that responds at the address is not the node.
    Gone,
}

/// The reason why no requests may go to the address of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum AddressProblem {
    /// The container of the node is not there, and anything that responds at the address is not the node.
    ContainerGone,
    /// This peer has just started, and the driver that has to locate the container may respond soon.
    Awaited(ContainerDriver),
    /// The container may have another address by now, because it may have restarted since a driver located it.
    Unconfirmed(ContainerDriver),
}

/// The driver that runs the container of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ContainerDriver {
    /// Peer whose driver runs the container.
    pub executor: PeerId,
    /// Name of the driver that runs the container.
    pub driver: DriverName,
}

/// The containers of all drivers of a peer, by node.
#[derive(Clone, Debug, Default)]
pub struct ContainerLocations(BTreeMap<NodeId, Vec<ContainerLocation>>);

impl FromIterator<ContainerLocation> for ContainerLocations {
    fn from_iter<T: IntoIterator<Item = ContainerLocation>>(all: T) -> Self {
        let mut by_node: BTreeMap<NodeId, Vec<ContainerLocation>> = BTreeMap::new();
        for placed in all {
            by_node.entry(placed.node.clone()).or_default().push(placed);
        }
        Self(by_node)
    }
}

impl ContainerLocations {
    /// Returns true if no node has a container here.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the presence of a node at its address. Returns `None` if the node has no container here, or if the
    /// address may belong to something other than a container.
    pub fn node_presence(&self, node: &NodeId, address: SocketAddr) -> Option<ContainerPresence> {
        let own = self.0.get(node)?;
        if own.iter().any(|own| own.location.is_reachable_at(address)) {
            return Some(ContainerPresence::Here);
        }
        let was_here = own
            .iter()
            .flat_map(|own| &own.before)
            .any(|before| before.owns_address(address));
        let is_taken = || !own.iter().any(|own| own.shares_network) && self.is_used_by_other_node(node, address);
        (was_here || is_taken()).then_some(ContainerPresence::Gone)
    }

    /// Returns true if an engine that responds has a container of the node at this address.
    pub fn is_located(&self, node: &NodeId, address: SocketAddr) -> bool {
        let own = self.0.get(node);
        own.is_some_and(|own| {
            own.iter()
                .any(|own| own.is_current && own.location.is_reachable_at(address))
        })
    }

    /// Returns when a driver that looks only at intervals last began to look and found the node at this address.
    pub fn located_at(&self, node: &NodeId, address: SocketAddr) -> Option<Instant> {
        let own = self
            .0
            .get(node)?
            .iter()
            .filter(|own| own.location.is_reachable_at(address));
        own.filter_map(|own| own.located_at).max()
    }

    /// Returns the nodes of drivers that look for them only at intervals, by their addresses.
    pub fn polled_nodes(&self) -> BTreeMap<SocketAddr, &NodeId> {
        let polled = self.0.values().flatten().filter(|own| own.located_at.is_some());
        polled
            .flat_map(|own| own.location.published.iter().map(|address| (*address, &own.node)))
            .collect()
    }

    /// Returns true if exactly this address belongs to the container of another node.
    fn is_used_by_other_node(&self, node: &NodeId, address: SocketAddr) -> bool {
        let mut others = self
            .0
            .iter()
            .filter(|(candidate, _)| *candidate != node)
            .flat_map(|(_, all)| all);
        others.any(|candidate| candidate.location.owns_address(address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(ip: &str, prefix: u8, gateway: &str) -> NetworkAddress {
        NetworkAddress {
            ip: ip.parse().unwrap(),
            prefix,
            gateway: gateway.parse().ok(),
        }
    }

    fn at(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    #[test]
    fn an_address_follows_its_container_only_within_its_networks() {
        let networks = vec![
            network("172.18.0.3", 16, "172.18.0.1"),
            network("fd00:7::3", 64, "fd00:7::1"),
        ];
        let location = ContainerAddresses {
            networks,
            published: Vec::new(),
        };
        for (before, now) in [
            ("172.18.0.2:8000", Some("172.18.0.3:8000")),
            ("172.18.200.9:3128", Some("172.18.0.3:3128")),
            ("172.18.0.3:8000", None),
            ("[fd00:7::2]:80", Some("[fd00:7::3]:80")),
            ("[fd00:8::2]:80", None),
            ("172.18.0.1:8080", None),
            ("172.19.0.2:8000", None),
            ("127.0.0.1:8080", None),
        ] {
            for is_given in [false, true] {
                assert_eq!(location.find_new_address(at(before), is_given), now.map(at), "{before}");
            }
        }
        assert_eq!(
            ContainerAddresses::default().find_new_address(at("172.18.0.2:80"), true),
            None
        );
    }

    #[test]
    fn a_published_port_is_followed_only_if_the_driver_reported_it() {
        let networks = vec![network("172.18.0.3", 16, "172.18.0.1")];
        let location = ContainerAddresses {
            networks,
            published: vec![at("10.0.0.7:32801"), at("0.0.0.0:9000")],
        };
        for (before, is_given, now) in [
            ("10.0.0.7:32800", true, Some("10.0.0.7:32801")),
            ("10.0.0.7:32800", false, None),
            ("10.0.0.7:32801", true, None),
            ("10.0.0.8:32800", true, None),
            ("10.0.0.8:9000", true, None),
        ] {
            assert_eq!(location.find_new_address(at(before), is_given), now.map(at), "{before}");
        }
        let only = |address: &str| ContainerAddresses {
            networks: Vec::new(),
            published: vec![at(address)],
        };
        for (now, is_given, expected) in [
            ("10.0.0.9:3128", true, Some("10.0.0.9:3128")),
            ("10.0.0.9:3128", false, None),
            ("0.0.0.0:3128", true, None),
        ] {
            assert_eq!(
                only(now).find_new_address(at("10.0.0.7:80"), is_given),
                expected.map(at),
                "{now}"
            );
        }
    }

    fn located(ip: &str, published: &str) -> ContainerAddresses {
        ContainerAddresses {
            networks: vec![network(ip, 16, "172.18.0.1")],
            published: vec![at(published)],
        }
    }

    fn placed(node: &str, location: ContainerAddresses) -> ContainerLocation {
        let node = node.parse().unwrap();
        ContainerLocation {
            node,
            location,
            before: Vec::new(),
            shares_network: false,
            is_current: true,
            located_at: None,
        }
    }

    fn ended(node: &str, before: ContainerAddresses) -> ContainerLocation {
        ContainerLocation {
            before: vec![before],
            ..placed(node, ContainerAddresses::default())
        }
    }

    /// Returns whether node `fr` is at this address.
    fn presence(containers: &[ContainerLocation], address: &str) -> Option<ContainerPresence> {
        let containers: ContainerLocations = containers.iter().cloned().collect();
        containers.node_presence(&"fr".parse().unwrap(), at(address))
    }

    const HERE: Option<ContainerPresence> = Some(ContainerPresence::Here);
    const GONE: Option<ContainerPresence> = Some(ContainerPresence::Gone);

    #[test]
    fn a_node_is_gone_if_its_container_ended_or_its_address_is_reused() {
        let fr = || located("172.18.0.2", "10.0.0.7:32800");
        let de = || located("172.18.0.3", "10.0.0.7:32801");
        let both = [placed("fr", fr()), placed("de", de())];
        for (address, expected) in [
            ("172.18.0.2:8000", HERE),
            ("172.18.0.3:8000", GONE),
            ("10.0.0.7:32800", HERE),
            ("10.0.0.7:32801", GONE),
            // This may be a server without a container, to which the node was moved.
            ("172.18.0.9:8000", None),
            ("10.0.0.7:80", None),
            ("192.0.2.1:8000", None),
        ] {
            assert_eq!(presence(&both, address), expected, "{address}");
        }
        let one_ended = [ended("fr", fr()), placed("de", de())];
        assert_eq!(
            (
                presence(&one_ended, "172.18.0.2:8000"),
                presence(&one_ended, "10.0.0.7:32800")
            ),
            (GONE, GONE)
        );
        assert_eq!(
            (
                presence(&one_ended, "172.18.0.3:8000"),
                presence(&one_ended, "192.0.2.1:8000")
            ),
            (GONE, None)
        );
        let restarted = [ContainerLocation {
            before: vec![fr()],
            ..placed("fr", de())
        }];
        assert_eq!(
            (
                presence(&restarted, "10.0.0.7:32801"),
                presence(&restarted, "172.18.0.2:8000")
            ),
            (HERE, GONE)
        );
        assert_eq!(
            presence(&both[1..], "172.18.0.3:8000"),
            None,
            "the node has no known container"
        );

        let is_located = |container: ContainerLocation, address: &str| {
            ContainerLocations::from_iter([container]).is_located(&"fr".parse().unwrap(), at(address))
        };
        assert!(is_located(placed("fr", fr()), "172.18.0.2:8000"));
        assert!(!is_located(placed("fr", fr()), "172.18.0.3:8000") && !is_located(placed("de", fr()), "172.18.0.2:80"));
        let outdated = ContainerLocation {
            is_current: false,
            ..placed("fr", fr())
        };
        assert!(!is_located(outdated, "172.18.0.2:8000"), "the engine does not respond");
    }

    #[test]
    fn presence_is_unknown_on_other_machines_and_shared_networks() {
        let everywhere = || located("172.18.0.2", "0.0.0.0:8000");
        assert_eq!(presence(&[placed("fr", everywhere())], "10.0.0.8:8000"), HERE);
        assert_eq!(
            presence(&[ended("fr", everywhere())], "10.0.0.8:8000"),
            None,
            "the node may run on another machine now"
        );
        let shared = ContainerLocation {
            shares_network: true,
            ..placed("fr", ContainerAddresses::default())
        };
        let vpn = placed("vpn", located("172.18.0.2", "10.0.0.7:32800"));
        assert_eq!(presence(&[shared, vpn.clone()], "172.18.0.2:1080"), None);
        assert_eq!(
            presence(&[placed("fr", ContainerAddresses::default()), vpn], "172.18.0.2:1080"),
            GONE,
            "the container of the node is starting"
        );
    }
}
