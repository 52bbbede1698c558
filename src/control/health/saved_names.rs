//! The last addresses of all host names, which a peer saves for its next start.
//!
//! The next start uses them only while no name server responds, because they may belong to other servers by then.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::saved::SavedFile;
use evenkeel_core::sys::ServiceInstance;
use serde::{Deserialize, Serialize};

use super::dns::NameQuery;

/// The last addresses of all host names.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct SavedHostAddresses {
    hosts: BTreeMap<Arc<str>, Vec<IpAddr>>,
    /// Names of services, with the instances in their SRV records.
    services: BTreeMap<Arc<str>, Vec<ServiceInstance>>,
}

impl SavedHostAddresses {
    /// Adds the last response for a name: addresses, or the instances of a service.
    pub(super) fn add(&mut self, query: &NameQuery, addresses: &[IpAddr], instances: &[ServiceInstance]) {
        if !addresses.is_empty() {
            self.hosts.insert(Arc::clone(&query.name), addresses.to_vec());
        }
        if !instances.is_empty() {
            self.services.insert(Arc::clone(&query.name), instances.to_vec());
        }
    }

    /// Returns the saved addresses or instances of a node's host name. Both are empty if none were saved.
    pub(super) fn find(&self, query: &NameQuery) -> (&[IpAddr], &[ServiceInstance]) {
        if query.is_service {
            (&[], self.services.get(&query.name).map_or(&[], Vec::as_slice))
        } else {
            (self.hosts.get(&query.name).map_or(&[], Vec::as_slice), &[])
        }
    }
}

/// The file with the last addresses of host names, with which a peer can start while no name server responds.
pub const HOST_ADDRESSES: SavedFile = SavedFile {
    name: "names.json",
    bytes_max: 16 * 1024 * 1024,
    // Some names have other addresses every second.
    pause: Duration::from_secs(10),
    if_lost: "At its start, this peer needs a name server to find the addresses of nodes.",
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_keeps_its_format() {
        let text = concat!(
            r#"{"hosts":{"web.test":["10.0.0.1","fd00::1"]},"services":{"_http._tcp.web.test":["#,
            r#"{"priority":1,"host":"a.test.","port":80,"weight":5,"addresses":["10.0.0.2"]}]}}"#,
        );
        let names: SavedHostAddresses = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&names).unwrap(), text);
    }
}
