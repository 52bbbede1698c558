//! Finds out whose application may run on a server that names no `pools`.
//!
//! The driver `static` starts nothing, and the default check passes at any open port. So nothing would notice a move to
//! the spare of another application, and visitors would get its pages.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use evenkeel_core::model::{
    Catalog, FailoverDriver, Hazard, Host, Pool, PoolName, ProblemCode, RegionName, Server, ServerId,
};

use super::PlacementObstacle;

/// A pool that uses servers in a region. `None`: it has nodes without a region, which may be in any.
type RegionUser<'a> = (Option<&'a RegionName>, &'a PoolName);

/// The pools that run on the servers of a catalog, or may do so.
#[derive(Debug, Default)]
pub struct ServerUsers<'a> {
    at_address: HashMap<(&'a Host, u16), BTreeSet<&'a PoolName>>,
    on_server: HashMap<&'a ServerId, BTreeSet<&'a PoolName>>,
    /// The pools that use servers.
    all: BTreeSet<RegionUser<'a>>,
    /// Those that have a driver. The addresses of their nodes say nothing about the ports of their servers.
    with_driver: BTreeSet<RegionUser<'a>>,
    /// The others, by the ports of their nodes.
    by_port: BTreeMap<u16, BTreeSet<RegionUser<'a>>>,
}

impl<'a> ServerUsers<'a> {
    /// Indexes the pools of a catalog.
    pub fn new(catalog: &'a Catalog) -> Self {
        let mut users = Self::default();
        if !catalog.servers().is_empty() {
            for pool in catalog.pools() {
                users.add_pool(pool);
            }
        }
        users
    }

    fn add_pool(&mut self, pool: &'a Pool) {
        let name = &pool.name;
        let has_driver = pool.scaling.is_some() || (pool.failover.is_some() && !has_static_failover(pool));
        for node in &pool.nodes {
            let address = (&node.address.host, node.address.port);
            self.at_address.entry(address).or_default().insert(name);
            if let Some(server) = &node.server {
                self.on_server.entry(server).or_default().insert(name);
            }

            let user = (node.region.as_ref(), name);
            if has_driver {
                self.with_driver.insert(user);
                self.all.insert(user);
            } else if pool.failover.is_some() || node.server.is_some() {
                self.by_port.entry(node.address.port).or_default().insert(user);
                self.all.insert(user);
            }
        }

        let scaled_regions = pool.scaling.iter().filter_map(|scaling| scaling.regions.as_ref());
        for region in scaled_regions.flatten() {
            self.with_driver.insert((Some(region), name));
            self.all.insert((Some(region), name));
        }
    }

    /// Returns the reason why something other than the application of `pool` may listen at this port of a server.
    pub(super) fn obstacle(&self, server: &Server, port: u16, pool: &PoolName) -> Option<PlacementObstacle<'a>> {
        if !server.pools.is_empty() {
            return None;
        }
        if let Some(other) = self.occupants(server, port).into_iter().find(|other| *other != pool) {
            return Some(PlacementObstacle::UsedByPool(other));
        }

        let is_rival = |(region, other): &&RegionUser<'a>| *other != pool && is_in(*region, server);
        let rival = if server.address.port.is_some() {
            self.all.iter().find(is_rival)
        } else {
            // Each node keeps its port on such a server, so pools with different ports can share it.
            let same_port = self.by_port.get(&port).into_iter().flatten();
            same_port.chain(&self.with_driver).find(is_rival)
        };
        rival.map(|&(_, other)| PlacementObstacle::MayBeOfPool(other))
    }

    /// Returns the pools that have a node at this port of a server.
    fn occupants(&self, server: &Server, port: u16) -> Vec<&'a PoolName> {
        let at_address = self.at_address.get(&(&server.address.host, port));
        // A server with a port is one service. Without a port, it is a machine that can run several.
        let on_service = server.address.port.and(self.on_server.get(&server.id));
        at_address.into_iter().chain(on_service).flatten().copied().collect()
    }

    /// Returns a server of `region` that may be a spare of `pool` or of another pool, and that other pool. `port` is
    /// that of the nodes.
    fn find_unclear_server<'s>(
        &self,
        servers: &'s [Server],
        pool: &PoolName,
        region: Option<&RegionName>,
        port: u16,
    ) -> Option<(&'s Server, &'a PoolName)> {
        let in_region = || servers.iter().filter(|server| is_in(region, server));
        let has_own_servers = in_region().any(|server| server.pools.contains(pool));

        in_region().find_map(|server| {
            let port = server.address.port.map_or(port, u16::from);
            let Some(PlacementObstacle::MayBeOfPool(other)) = self.obstacle(server, port, pool) else {
                return None;
            };
            let is_spare = self.occupants(server, port).is_empty();
            // Drivers often have long lists of servers, which need no `pools` once the other pools have their own.
            let is_of_driver = has_own_servers && self.with_driver.iter().any(|(region, _)| is_in(*region, server));
            (is_spare && !is_of_driver).then_some((server, other))
        })
    }
}

fn is_in(region: Option<&RegionName>, server: &Server) -> bool {
    region.is_none_or(|region| *region == server.region)
}

fn has_static_failover(pool: &Pool) -> bool {
    pool.failover
        .as_ref()
        .is_some_and(|failover| failover.by == FailoverDriver::Static)
}

/// Finds the pools with a spare server on which another application may run, once for each region. Failover does not
/// use such a server.
pub fn find_unclear_spares(catalog: &Catalog) -> Vec<Hazard> {
    let users = ServerUsers::new(catalog);
    let mut hazards: Vec<Hazard> = Vec::new();
    for pool in catalog.pools().iter().filter(|pool| has_static_failover(pool)) {
        let name = &pool.name;
        let places: BTreeSet<_> = pool
            .nodes
            .iter()
            .map(|node| (node.region.as_ref(), node.address.port))
            .collect();
        for (region, port) in places {
            let Some((server, other)) = users.find_unclear_server(catalog.servers(), name, region, port) else {
                continue;
            };
            let identity = format!("{name} in {}", server.region);
            if hazards.iter().any(|hazard| hazard.identity == identity) {
                continue;
            }

            hazards.push(Hazard {
                code: ProblemCode::UnclearSpare,
                key: format!("pool \"{name}\" failover"),
                identity,
                wrong: format!(
                    "server \"{}\" may run the application of pool \"{other}\", so no node of pool \"{name}\" is moved there",
                    server.id
                ),
                hint: format!(
                    "write in each [[server]] of region \"{}\" which pools it runs, such as pools = [\"{name}\"]",
                    server.region
                ),
            });
        }
    }
    hazards
}
