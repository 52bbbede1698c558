//! Servers on which nodes run and between which they can be moved, as users write them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;

use super::address::{AddressError, Host, NodeAddress};
use super::bounds::{LABEL_BYTES_MAX, LABELS_MAX, POOLS_MAX};
use crate::model::{PoolName, RegionName, ServerId};
use crate::settings::{CatalogLevel, ListOf, SettingType, Text, TextTable, section};

/// The address of a server: a host name or an IP address, optionally with a port.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct ServerAddress {
    /// Host name or literal address.
    pub host: Host,
    /// Port, if set.
    pub port: Option<NonZeroU16>,
}

impl ServerAddress {
    /// Returns the address of a node on this server. If the server has no port, the node has that of `written`, the
    /// address that users wrote for the node.
    pub fn node_address(&self, written: &NodeAddress) -> NodeAddress {
        let port = self.port.map_or(written.port, NonZeroU16::get);
        NodeAddress {
            tls: written.tls,
            host: self.host.clone(),
            port,
        }
    }
}

impl FromStr for ServerAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self {
                host: Host::Ip(ip),
                port: None,
            });
        }
        if let Some((scheme, _)) = text.split_once("://") {
            return Err(AddressError::Scheme(scheme.to_owned()));
        }

        match text.parse::<NodeAddress>() {
            Ok(address) => Ok(Self {
                host: address.host,
                port: NonZeroU16::new(address.port),
            }),
            // The port is optional here, but `NodeAddress` needs a port or a scheme. The scheme is added only so that
            // the host can be parsed.
            Err(AddressError::PortMissing) => Ok(Self {
                host: format!("http://{text}").parse::<NodeAddress>()?.host,
                port: None,
            }),
            Err(error) => Err(error),
        }
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => write!(f, "{}:{port}", self.host),
            None => write!(f, "{}", self.host),
        }
    }
}

const ADDRESS: Text<ServerAddress> =
    Text::parsed("a host name or an IP address, optionally with a port: \"vpn-1.example\", \"10.0.0.1:443\"");

/// Setting type for the labels that users give to nodes and servers.
pub(super) const LABELS: TextTable<Arc<str>> = TextTable::new("{ provider = \"acme\" }", LABELS_MAX, LABEL_BYTES_MAX);

section! {
    /// A server on which nodes can run.
    #[derive(Clone, Debug, PartialEq)]
    pub struct Server {
        /// ID of the server, unique in the catalog.
        id: ServerId = ServerId::SETTING.required("vpn-1").unique(),
        /// Region of the server.
        region: RegionName = RegionName::SETTING.required("eu-west"),
        /// Address of the server. Before a node moves there, its port is tested by a TCP connection. Leave out a port
        /// that accepts only UDP.
        address: ServerAddress = ADDRESS.required("10.0.0.1"),
        /// Pools whose nodes may be moved to this server, or started on it. Empty: any pool with a driver. With the
        /// driver `static`, a pool uses such a server only if the application of no other pool may run there.
        pools: Vec<PoolName> = ListOf(PoolName::SETTING, POOLS_MAX).default_empty().since(CatalogLevel::V0_4),
        /// Labels of your choice, for drivers and people.
        labels: BTreeMap<Arc<str>, Arc<str>> = LABELS.default_empty(),
    }
}

impl Server {
    /// Returns whether `pools` permits the nodes of this pool.
    pub fn admits(&self, pool: &PoolName) -> bool {
        self.pools.is_empty() || self.pools.contains(pool)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_with_an_optional_port() {
        for (text, shown) in [
            ("10.0.0.1", "10.0.0.1"),
            ("10.0.0.1:51820", "10.0.0.1:51820"),
            ("fd00::1", "[fd00::1]"),
            ("[fd00::1]", "[fd00::1]"),
            ("[fd00::1]:1", "[fd00::1]:1"),
            ("VPN-1.example", "vpn-1.example"),
            ("vpn-1.example:80", "vpn-1.example:80"),
        ] {
            assert_eq!(
                text.parse::<ServerAddress>().map(|read| read.to_string()),
                Ok(shown.to_owned()),
                "{text}"
            );
        }
        for text in ["", "http://a", "a b", "a:0", "a:99999", "a/b"] {
            assert!(text.parse::<ServerAddress>().is_err(), "{text}");
        }
    }
}
