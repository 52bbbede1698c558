//! The catalog: the cluster's desired state, complete and consistent.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use super::acme::{AcmeAuthority, SiteName, WantedCertificate};
use super::alert_policy::AlertPolicy;
use super::bounds::{NODES_MAX, ORDERED_CERTIFICATES_MAX, POOLS_MAX, REGIONS_MAX, ROUTES_MAX, SERVERS_MAX};
use super::member::Member;
use super::node::{Node, NodeScope};
use super::pool::Pool;
use super::region::Region;
use super::server::Server;
use super::shared_settings::{SharedItem, SharedSettings};
use super::shift::{RegionFailoverPolicy, Shift};
use super::strategy::Strategy;
use crate::model::{NodeId, PoolName, RegionName, Route, RouteName, ServerId};
use crate::settings::{Field, KeyLevels, SectionReader, list, long_list, optional_table, section, table};

/// The reason why pools, regions, servers and routes do not form a valid catalog.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CatalogError {
    /// Two pools have the same name.
    #[error("pool {0} is defined twice")]
    PoolTwice(PoolName),
    /// Two nodes have the same id, in one pool or in different ones.
    #[error("node {0} is defined twice; node ids must be unique in the cluster")]
    NodeTwice(NodeId),
    /// The catalog has more than [`POOLS_MAX`] pools.
    #[error("{0} pools exceed the limit of {POOLS_MAX}")]
    PoolsTooMany(usize),
    /// The catalog has more than [`NODES_MAX`] nodes.
    #[error("{0} nodes exceed the limit of {NODES_MAX}")]
    NodesTooMany(usize),
    /// Two regions have the same name.
    #[error("region {0} is defined twice")]
    RegionTwice(RegionName),
    /// The catalog has more than [`REGIONS_MAX`] regions.
    #[error("{0} regions exceed the limit of {REGIONS_MAX}")]
    RegionsTooMany(usize),
    /// Two servers have the same id.
    #[error("server {0} is defined twice")]
    ServerTwice(ServerId),
    /// The catalog has more than [`SERVERS_MAX`] servers.
    #[error("{0} servers exceed the limit of {SERVERS_MAX}")]
    ServersTooMany(usize),
    /// Two routes have the same name.
    #[error("route {0} is defined twice")]
    RouteTwice(RouteName),
    /// The catalog has more than [`ROUTES_MAX`] routes.
    #[error("{0} routes exceed the limit of {ROUTES_MAX}")]
    RoutesTooMany(usize),
    /// A route refers to a pool that does not exist.
    #[error("route {0} refers to pool {1}, which does not exist")]
    RouteToNowhere(RouteName, PoolName),
    /// A node refers to a server that does not exist.
    #[error("node {0} refers to server {1}, which does not exist")]
    NodeOnNoServer(NodeId, ServerId),
    /// A route refers to a node that does not exist.
    #[error("route {0} refers to node {1}, which does not exist")]
    RouteToNoNode(RouteName, NodeId),
}

section! {
    /// The parts of a catalog, such as pools and routes, before they are validated.
    #[derive(Clone, Debug, Default, PartialEq)]
    pub struct CatalogParts {
        /// Limits of alerts, their receivers, and automatic reactions. Without this section, the default limits apply,
        /// and alerts are only shown by `evenkeel alerts`.
        alerts: Arc<AlertPolicy> = table(AlertPolicy::read).map(Arc::new),
        /// A group of nodes that serve the same application.
        pools: Vec<Pool> = list(Pool::read).named("pool"),
        /// Settings of a region. Regions without settings of their own need no section.
        regions: Vec<Region> = list(Region::read).named("region"),
        /// A server that nodes run on, such as the VPN server of an exit node. Nodes can be moved between the servers
        /// of their region.
        servers: Vec<Server> = long_list(Server::read).named("server"),
        /// Failover of regions: when traffic is kept away from a failed region, and how it returns.
        shift_policy: RegionFailoverPolicy = table(RegionFailoverPolicy::read).named("failover"),
        /// Conditions for requests, and what happens to those that match. The first matching route that says where
        /// requests go (`pool`, `node`, `redirect`, `answer`, `refuse`, `files` or `direct`) decides; matching routes
        /// before it add their other settings, such as headers and limits. Requests for which no route decides go to
        /// the pool of their listener.
        routes: Vec<Route> = long_list(Route::read).named("route"),
        /// The authority from which the cluster orders its certificates. By writing this section, you accept the terms
        /// of service of the authority. Without it, no authority is contacted.
        acme: Option<AcmeAuthority> = optional_table(AcmeAuthority::read),
        /// A certificate that the cluster orders and renews. TLS listeners without certificates of their own use it,
        /// and so do those that have a file for one of its names.
        certificates: Vec<WantedCertificate> =
            list(WantedCertificate::read).at_most(ORDERED_CERTIFICATES_MAX).named("certificate"),
        /// Settings for all machines whose file has `catalog.accept_shared = true`. A machine's own keys win. See
        /// docs/manual/shared-settings.md.
        shared: Arc<SharedSettings> = table(SharedSettings::read).map(Arc::new),
        /// The regions from which traffic is kept away now.
        shifts: Vec<Shift> = Field::fixed(Vec::new()),
        /// The keys above that not every version understands.
        key_levels: Arc<KeyLevels> = Field::new(|s, _| Some(Arc::new(std::mem::take(&mut s.reader.levels)))),
    }
    check: Self::check
}

impl CatalogParts {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.acme.is_none() && !self.certificates.is_empty() {
            let hint = "add [acme] with your email address; this accepts the terms of service of Let's Encrypt";
            s.error("certificate", "there is no authority from which to order it", hint);
        }

        let mut seen = HashSet::new();
        for name in self.certificates.iter().flat_map(|certificate| &certificate.names) {
            if !seen.insert(name) {
                s.error(
                    "certificate",
                    format!("the name {name} is listed twice"),
                    "remove one of them",
                );
            }
        }

        if let Some(acme) = &self.acme {
            for warning in acme.rate_limit_warnings(&self.certificates) {
                s.warn("acme", warning);
            }
        }

        self.warn_of_unknown_pools_of_servers(s);
    }

    /// This is no error, because the servers that a command lists are read without the pools.
    fn warn_of_unknown_pools_of_servers(&self, s: &mut SectionReader<'_>) {
        let known: HashSet<&PoolName> = self.pools.iter().map(|pool| &pool.name).collect();
        for server in &self.servers {
            if let Some(pool) = server.pools.iter().find(|pool| !known.contains(pool)) {
                let message = format!("there is no pool \"{pool}\"; correct the name, or remove it");
                s.reader.warn(&format!("server \"{}\" pools", server.id), message);
            }
        }
    }

    /// Checks that regions and servers are unique, and that each server that a node names exists.
    fn check_regions_and_servers(&self) -> Result<(), CatalogError> {
        let mut region_names = HashSet::new();
        for region in &self.regions {
            if !region_names.insert(&region.name) {
                return Err(CatalogError::RegionTwice(region.name.clone()));
            }
        }

        let mut server_ids = HashSet::new();
        for server in &self.servers {
            if !server_ids.insert(&server.id) {
                return Err(CatalogError::ServerTwice(server.id.clone()));
            }
        }
        for node in self.pools.iter().flat_map(|pool| &pool.nodes) {
            if let Some(server) = &node.server
                && !server_ids.contains(server)
            {
                return Err(CatalogError::NodeOnNoServer(node.id.clone(), server.clone()));
            }
        }

        Ok(())
    }

    /// Checks that routes have unique names, and lead only to these pools and nodes.
    fn check_routes(&self, pool_names: &HashSet<&PoolName>, node_ids: &HashSet<&NodeId>) -> Result<(), CatalogError> {
        let mut route_names = HashSet::new();
        for route in &self.routes {
            if !route_names.insert(&route.name) {
                return Err(CatalogError::RouteTwice(route.name.clone()));
            }
        }
        for route in &self.routes {
            if let Some(pool) = route.then.pools().find(|pool| !pool_names.contains(pool)) {
                return Err(CatalogError::RouteToNowhere(route.name.clone(), pool.clone()));
            }
            if let Some(node) = route.then.node().filter(|node| !node_ids.contains(node)) {
                return Err(CatalogError::RouteToNoNode(route.name.clone(), node.clone()));
            }
        }

        Ok(())
    }
}

/// A valid catalog. Names of pools, regions and routes and ids of nodes and servers are unique, and everything that a
/// route or node refers to exists.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Catalog(CatalogParts);

impl Catalog {
    /// Creates a catalog that has only these pools.
    pub fn new(pools: Vec<Pool>) -> Result<Self, CatalogError> {
        Self::of(CatalogParts {
            pools,
            ..CatalogParts::default()
        })
    }

    /// Creates a catalog from its parts, if they are valid.
    pub fn of(parts: CatalogParts) -> Result<Self, CatalogError> {
        let CatalogParts {
            pools,
            regions,
            servers,
            routes,
            ..
        } = &parts;

        if pools.len() > POOLS_MAX {
            return Err(CatalogError::PoolsTooMany(pools.len()));
        }
        let nodes = pools.iter().map(|pool| pool.nodes.len()).sum();
        if nodes > NODES_MAX {
            return Err(CatalogError::NodesTooMany(nodes));
        }

        let mut pool_names = HashSet::new();
        let mut node_ids = HashSet::new();
        for pool in pools {
            if !pool_names.insert(&pool.name) {
                return Err(CatalogError::PoolTwice(pool.name.clone()));
            }
            for node in &pool.nodes {
                if !node_ids.insert(&node.id) {
                    return Err(CatalogError::NodeTwice(node.id.clone()));
                }
            }
        }

        if regions.len() > REGIONS_MAX {
            return Err(CatalogError::RegionsTooMany(regions.len()));
        }
        if servers.len() > SERVERS_MAX {
            return Err(CatalogError::ServersTooMany(servers.len()));
        }
        if routes.len() > ROUTES_MAX {
            return Err(CatalogError::RoutesTooMany(routes.len()));
        }

        parts.check_regions_and_servers()?;
        parts.check_routes(&pool_names, &node_ids)?;
        Ok(Self(parts))
    }

    /// Returns the pools, in the order of the settings.
    pub fn pools(&self) -> &[Pool] {
        &self.0.pools
    }

    /// Returns the regions that have settings of their own.
    pub fn regions(&self) -> &[Region] {
        &self.0.regions
    }

    /// Returns the servers between which nodes can be moved.
    pub fn servers(&self) -> &[Server] {
        &self.0.servers
    }

    /// Returns the routes, in the order of the settings.
    pub fn routes(&self) -> &[Route] {
        &self.0.routes
    }

    /// Returns the settings that the catalog holds for all machines.
    pub fn shared(&self) -> &[SharedItem] {
        &self.0.shared.items
    }

    /// Returns the authority from which certificates are ordered.
    pub fn acme(&self) -> Option<&AcmeAuthority> {
        self.0.acme.as_ref()
    }

    /// Returns the certificates that the cluster orders.
    pub fn certificates(&self) -> &[WantedCertificate] {
        &self.0.certificates
    }

    /// Returns a copy in which the names of imported certificates count as ordered, to find the hosts without HTTPS.
    #[must_use]
    pub fn with_imported_names(&self, names: &[SiteName]) -> Self {
        let mut catalog = self.clone();
        for name in names {
            catalog.0.certificates.push(WantedCertificate {
                names: vec![name.clone()],
                challenge: None,
                site: None,
            });
        }
        catalog
    }

    /// Returns the keys that not every version understands.
    pub fn key_levels(&self) -> &KeyLevels {
        &self.0.key_levels
    }

    /// Returns the policy for keeping traffic away from failed regions.
    pub fn region_failover_policy(&self) -> &RegionFailoverPolicy {
        &self.0.shift_policy
    }

    /// Returns the regions from which traffic is kept away now.
    pub fn shifts(&self) -> &[Shift] {
        &self.0.shifts
    }

    /// Returns the alert settings of this pool, or those of the cluster if the pool has none or `pool` is `None`.
    pub fn alerts(&self, pool: Option<&PoolName>) -> &Arc<AlertPolicy> {
        pool.and_then(|pool| self.pool(pool))
            .map_or(&self.0.alerts, |pool| self.alerts_of(pool))
    }

    /// Returns the alert settings of this pool, or those of the cluster if it has none.
    pub fn alerts_of<'a>(&'a self, pool: &'a Pool) -> &'a Arc<AlertPolicy> {
        pool.alerts.as_ref().unwrap_or(&self.0.alerts)
    }

    /// Returns the server with this id.
    pub fn server(&self, id: &ServerId) -> Option<&Server> {
        self.0.servers.iter().find(|server| server.id == *id)
    }

    /// Returns whether the region has settings of its own, or contains a node.
    pub fn has_region(&self, name: &RegionName) -> bool {
        self.0.regions.iter().any(|region| region.name == *name)
            || self.nodes().any(|(_, node)| node.region.as_ref() == Some(name))
    }

    /// Returns whether only the peers of a region connect to its nodes.
    pub fn is_private(&self, name: &RegionName) -> bool {
        self.0
            .regions
            .iter()
            .any(|region| region.private && region.name == *name)
    }

    /// Makes a region private although its settings do not say so.
    pub fn make_private(&mut self, name: &RegionName) {
        match self.0.regions.iter_mut().find(|region| region.name == *name) {
            Some(region) => region.private = true,
            None => self.0.regions.push(Region {
                private: true,
                ..Region::new(name.clone())
            }),
        }
    }

    /// Returns the catalog as `peer` sees it: nodes in private regions get the scope of their region, and `is_carried`
    /// marks the nodes that `peer` reaches only through other peers. `None`: all peers connect to all nodes directly.
    pub fn for_peer(&self, peer: &Member) -> Option<Self> {
        let private: HashSet<&RegionName> = self
            .0
            .regions
            .iter()
            .filter(|region| region.private)
            .map(|region| &region.name)
            .collect();
        if private.is_empty() && self.nodes().all(|(_, node)| node.scope == NodeScope::Cluster) {
            return None;
        }

        let mut catalog = self.clone();
        catalog.change_nodes(|node| {
            let is_private = match &node.region {
                Some(region) => private.contains(region),
                // A node without a region counts as private as soon as any region is.
                None => !private.is_empty(),
            };
            if is_private && node.scope == NodeScope::Cluster {
                node.scope = NodeScope::Region;
            }
            node.is_carried = !node.is_reached_by(peer);
        });
        Some(catalog)
    }

    /// Replaces the regions from which traffic is kept away.
    pub fn set_shifts(&mut self, shifts: Vec<Shift>) {
        self.0.shifts = shifts;
    }

    /// Adds a node to a pool. Returns false if the id exists already, the pool does not exist, or the catalog is full.
    pub fn add_node(&mut self, pool: &PoolName, node: Node) -> bool {
        if self.nodes().any(|(_, existing)| existing.id == node.id) || self.nodes().count() >= NODES_MAX {
            return false;
        }
        let Some(pool) = self.0.pools.iter_mut().find(|entry| entry.name == *pool) else {
            return false;
        };
        pool.nodes.push(node);
        true
    }

    /// Returns the catalog with more parts. `nodes` are added to their pools. Parts whose name or id exists already are
    /// left out, and so are those that exceed a limit or lack their pool.
    pub fn with_parts(&self, pools: &[Pool], nodes: &[(PoolName, Node)], routes: &[Route], servers: &[Server]) -> Self {
        let mut parts = self.0.clone();
        append_unique(&mut parts.pools, pools.iter().collect(), POOLS_MAX, |pool| {
            pool.name.clone()
        });
        append_unique(&mut parts.servers, servers.iter().collect(), SERVERS_MAX, |server| {
            server.id.clone()
        });

        let pool_indexes: HashMap<PoolName, usize> =
            parts.pools.iter().map(|pool| pool.name.clone()).zip(0..).collect();
        let routes_with_pools = routes
            .iter()
            .filter(|route| route.then.pools().all(|pool| pool_indexes.contains_key(pool)));
        append_unique(&mut parts.routes, routes_with_pools.collect(), ROUTES_MAX, |route| {
            route.name.clone()
        });

        self.append_new_nodes(&mut parts.pools, &pool_indexes, nodes);
        Self(parts)
    }

    /// Appends each node that this catalog lacks to its pool in `pools`, up to the limit for nodes. `pool_indexes` has
    /// the position of each pool in `pools`.
    fn append_new_nodes(
        &self,
        pools: &mut [Pool],
        pool_indexes: &HashMap<PoolName, usize>,
        nodes: &[(PoolName, Node)],
    ) {
        let mut node_ids: HashSet<&NodeId> = self.nodes().map(|(_, node)| &node.id).collect();
        for (pool, node) in nodes {
            let Some(&index) = pool_indexes.get(pool) else { continue };
            if node_ids.len() >= NODES_MAX {
                break;
            }
            let is_new = node_ids.insert(&node.id);
            if is_new {
                pools[index].nodes.push(node.clone());
            }
        }
    }

    /// Returns the pool with this name.
    pub fn pool(&self, name: &PoolName) -> Option<&Pool> {
        self.0.pools.iter().find(|pool| pool.name == *name)
    }

    /// Calls the function `change` for every node of the catalog. The ids of nodes cannot be changed.
    pub fn change_nodes(&mut self, change: impl Fn(&mut Node)) {
        for node in self.0.pools.iter_mut().flat_map(|pool| &mut pool.nodes) {
            let id = node.id.clone();
            change(node);
            node.id = id;
        }
    }

    /// Sets the strategy of a pool for all of its regions.
    pub fn set_strategy(&mut self, pool: &PoolName, strategy: Strategy) {
        if let Some(pool) = self.0.pools.iter_mut().find(|entry| entry.name == *pool) {
            pool.strategy = strategy;
            pool.strategies.clear();
        }
    }

    /// Returns every node with its pool.
    pub fn nodes(&self) -> impl Iterator<Item = (&Pool, &Node)> {
        self.0
            .pools
            .iter()
            .flat_map(|pool| pool.nodes.iter().map(move |node| (pool, node)))
    }
}

/// Appends each part of `more` whose `key` is not in `list` yet, until `list` has `max` parts.
fn append_unique<T: Clone, K: Eq + Hash>(list: &mut Vec<T>, more: Vec<&T>, max: usize, key: impl Fn(&T) -> K) {
    let mut keys: HashSet<K> = list.iter().map(&key).collect();
    for part in more {
        if list.len() >= max {
            break;
        }
        if keys.insert(key(part)) {
            list.push(part.clone());
        }
    }
}
