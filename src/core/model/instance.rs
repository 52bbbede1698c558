//! Instances: the machines to which the host name of a node leads.

use std::net::SocketAddr;
use std::sync::Arc;

use super::address::{Host, NodeAddress};
use super::id::NodeId;
use super::node::{Node, Weight};
use super::node_key::NodeKey;

/// One machine behind the host name of a node. It is checked, counted and picked like a node of its own.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Instance {
    /// Addresses of the instance, at least one, in the order in which they are tried.
    pub addresses: Vec<SocketAddr>,
    /// Weight and priority by an SRV record; `None`: those of the node apply.
    pub rank: Option<ServiceRank>,
}

/// Weight and priority of an instance by its SRV record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ServiceRank {
    /// Share of traffic relative to the other instances and nodes.
    pub weight: Weight,
    /// True if the record does not have the best priority.
    pub backup: bool,
}

impl Instance {
    /// Returns the key by which peers know this instance of the node with this id and address. It does not depend on
    /// the order of the instance's addresses.
    pub fn key(&self, id: &NodeId, address: &NodeAddress) -> NodeKey {
        match self.addresses.iter().min() {
            Some(&instance) => NodeKey::of_instance(id, address, instance),
            None => NodeKey::of(id, address),
        }
    }

    /// Returns the address of a node as it applies to this instance. In place of the name of a service, it has the
    /// domain of the service, for certificates and the `Host` header, and the port of the instance.
    pub fn address(&self, of_node: &NodeAddress) -> NodeAddress {
        let port = self.addresses.first().map_or(of_node.port, SocketAddr::port);
        match of_node.service_domain() {
            Some(domain) => NodeAddress {
                host: Host::Name(Arc::from(domain)),
                port,
                tls: of_node.tls,
            },
            None => of_node.clone(),
        }
    }

    /// Returns the settings of the node as they apply to this instance.
    pub fn settings(&self, node: &Node) -> Node {
        let rank = self.rank.unwrap_or(ServiceRank {
            weight: node.weight,
            backup: node.backup,
        });
        let address = self.address(&node.address);
        Node {
            address,
            weight: rank.weight,
            backup: rank.backup || node.backup,
            ..node.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(addresses: &[&str], rank: Option<ServiceRank>) -> Instance {
        Instance {
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
            rank,
        }
    }

    #[test]
    fn the_key_does_not_depend_on_the_order_of_addresses() {
        let key = |addresses: &[&str]| {
            instance(addresses, None).key(&"web".parse().unwrap(), &"web.internal:80".parse().unwrap())
        };
        let both = key(&["10.0.0.1:80", "[fd00::1]:80"]);
        assert_eq!(both, key(&["[fd00::1]:80", "10.0.0.1:80"]));
        assert_eq!(both, key(&["10.0.0.1:80"]));
        assert_ne!(both, key(&["10.0.0.2:80"]));
    }

    #[test]
    fn an_srv_record_sets_port_weight_and_priority() {
        let address = NodeAddress::from_service_name("_http._tcp.web.internal").unwrap();
        let node = Node::new("web".parse().unwrap(), address);
        let rank = ServiceRank {
            weight: Weight::new(7).unwrap(),
            backup: true,
        };
        let settings = instance(&["10.0.0.1:8000"], Some(rank)).settings(&node);
        assert_eq!(settings.address.to_string(), "web.internal:8000");
        assert_eq!((settings.weight.get(), settings.backup), (7, true));
        let plain = Node::new("web".parse().unwrap(), "web.internal:80".parse().unwrap());
        assert_eq!(instance(&["10.0.0.1:80"], None).settings(&plain), plain);
    }
}
