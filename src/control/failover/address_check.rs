//! Checks of an address to which a node is about to move, or has moved. A peer in its region runs them, because a
//! private address leads nowhere from other regions, or to another machine.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{Check, CheckTarget, Host, Node, NodeAddress, PeerId, Pool, PoolName, RegionName};
use evenkeel_core::probe;
use evenkeel_core::sys::NameResolver;
use serde::{Deserialize, Serialize};

use super::handle::FailoverHandle;

/// Timeout for the checks at another peer.
const CHECK_LIMIT: Duration = Duration::from_secs(15);
/// Maximum number of peers of a region that are asked in turn.
const PEERS_ASKED_MAX: usize = 2;

/// A request to run the critical checks of a pool at an address.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct AddressCheck {
    pub(super) pool: PoolName,
    pub(super) address: NodeAddress,
}

impl PeerCall for AddressCheck {
    /// The result of the checks, as text for users.
    type Response = Result<String, String>;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::CheckAddress)
    }
}

impl FailoverHandle {
    /// Lets a peer of this region check an address. If none responds, this peer does, unless the region is private.
    pub(super) async fn check_in(&self, region: &RegionName, check: AddressCheck) -> Result<String, String> {
        let (context, members) = (self.context(), Arc::clone(&self.context().state.load().members));
        let there = members.others().filter(|peer| peer.region == *region && context.own.region != *region);
        let there: Vec<PeerId> = there.map(|peer| peer.id.clone()).take(PEERS_ASKED_MAX).collect();
        for peer in there {
            if let Some(found) = context.call(&peer, check.clone(), CHECK_LIMIT).await {
                return found;
            }
        }
        if context.own.region != *region && context.state.load().applied.catalog.is_private(region) {
            return Err(format!("no peer of the private region {region} responds"));
        }
        self.check_here(&check).await
    }

    /// Checks an address from this peer with the critical checks of the pool.
    pub async fn check_here(&self, AddressCheck { pool, address }: &AddressCheck) -> Result<String, String> {
        /// Maximum number of addresses to check. A further address hardly improves the chance of a response.
        const ADDRESSES_MAX: usize = 2;
        let pool = self.context().view.load().pool(pool).map(|pool| Arc::clone(&pool.pool));
        let pool = pool.ok_or_else(|| "its pool no longer exists".to_owned())?;
        let ips = match &address.host {
            Host::Ip(ip) => vec![*ip],
            Host::Name(name) => {
                NameResolver::from_system_files().resolve(name).await.map_err(|error| error.to_string())?.addresses
            }
        };
        let mut failures = Vec::new();
        for ip in ips.into_iter().take(ADDRESSES_MAX) {
            match self.check_socket_address(&pool, address, SocketAddr::new(ip, address.port)).await {
                Ok(found) => return Ok(found),
                Err(why) => failures.push(why),
            }
        }
        Err(failures.join("; "))
    }

    async fn check_socket_address(&self, pool: &Pool, address: &NodeAddress, at: SocketAddr) -> Result<String, String> {
        // If nodes have a port of their own for the first check, the port of this node is unknown.
        let check_port = pool.nodes.iter().find_map(|node| node.check_port);
        let node = Node::new("probed".parse().map_err(|_| String::new())?, address.clone());
        let node = Node { check_port, ..node };
        let is_known = |check: &Arc<Check>| check_port.is_none() || check.name != pool.checks.first().name;
        let is_done = |check: &&Arc<Check>| check.critical && check.kind.connects() && is_known(check);
        let mut found = Vec::new();
        for check in pool.checks_of(&node).iter().filter(is_done) {
            let target = CheckTarget {
                node: node.id.clone(),
                address: check.target_address(at),
                transport: pool.transport_of(&node, check),
                proxy_protocol: check.proxy_protocol,
                host: address.host.clone(),
                authority: check.authority(address).into(),
            };
            let report = probe::run_check(&target, check, &self.tls.load()).await;
            match &report.outcome {
                Ok(_) => found.push(report.to_string()),
                // The server responds. It cannot have the id of a node that is not there yet.
                Err(error) if error.is_other_server() => found.push("it responds".to_owned()),
                Err(_) => return Err(report.to_string()),
            }
        }
        Ok(found.join("; "))
    }
}
