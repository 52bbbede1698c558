//! Warnings about health checks that do not compare the ID of a node, in pools whose requests must stay in a region.

use std::collections::BTreeSet;

use evenkeel_core::model::{
    CheckKind, DriverName, FinalAction, Forward, ForwardTarget, Pool, PoolName, RegionName, Route,
};
use evenkeel_driver::DriverSettings;

use super::finding::MissingPart;
use crate::peer::PeerSettings;

/// Finds pools whose requests must stay in a region, if another server may get the address of a node and the health
/// check would not notice it.
pub(super) fn find_problems(peer: &PeerSettings) -> Vec<MissingPart> {
    let strict: BTreeSet<&PoolName> = peer
        .catalog
        .routes()
        .iter()
        .filter_map(pool_with_strict_regions)
        .collect();

    peer.catalog
        .pools()
        .iter()
        .filter(|pool| !compares_node_ids(pool))
        .filter_map(|pool| find_wrong_region_risk(pool, peer, &strict))
        .collect()
}

fn compares_node_ids(pool: &Pool) -> bool {
    // A command may compare the ID itself.
    pool.checks.identify_nodes() || pool.checks.iter().any(|check| matches!(check.kind, CheckKind::Exec(_)))
}

/// Finds out whether requests for a pool may reach a wrong region. `strict` has the pools whose regions a route limits.
fn find_wrong_region_risk(pool: &Pool, peer: &PeerSettings, strict: &BTreeSet<&PoolName>) -> Option<MissingPart> {
    let limit = if strict.contains(&pool.name) {
        "a route allows only some regions for this pool".to_owned()
    } else {
        let region = find_only_region(pool, peer)?;
        format!("all nodes of this pool are in region \"{region}\"")
    };
    let (reason, other_way) = find_address_reuse_reason(pool, peer)?;

    let message = format!(
        "{limit}, but {reason}. If another server gets the address of a node, requests may reach a wrong region. \
         Let the health check compare the id of the node, such as health = {{ type = \"http\", header = \"x-node: \
         {{node}}\" }}{other_way}"
    );
    Some(MissingPart::new("pool", pool.name.as_str(), "health", message))
}

/// Returns the pool of a route that allows no other regions than its own.
fn pool_with_strict_regions(route: &Route) -> Option<&PoolName> {
    let FinalAction::Forward(Forward {
        to: ForwardTarget::Pool(pool),
        regions: Some(regions),
        ..
    }) = route.then.end.as_ref()?
    else {
        return None;
    };
    regions.strict.then_some(pool)
}

/// Returns the region of a pool that has nodes in one region only, if the same program also sets the addresses of nodes
/// in other regions. Without a route, such pools keep the requests of each country apart.
fn find_only_region<'p>(pool: &'p Pool, peer: &PeerSettings) -> Option<&'p RegionName> {
    let driver = drivers_of(pool).find(|driver| is_unlocated(driver, peer))?;
    let regions = regions_of(pool);
    if regions.len() != 1 {
        return None;
    }

    let is_used_elsewhere = peer.catalog.pools().iter().any(|other| {
        let has_same_driver = drivers_of(other).any(|name| name == driver);
        has_same_driver && !regions_of(other).is_subset(&regions)
    });
    if is_used_elsewhere {
        regions.first().copied()
    } else {
        None
    }
}

/// Returns the regions in which a pool has nodes, or in which scaling may start them.
fn regions_of(pool: &Pool) -> BTreeSet<&RegionName> {
    let scaled = pool.scaling.as_ref().and_then(|scaling| scaling.regions.as_ref());
    pool.nodes
        .iter()
        .filter_map(|node| node.region.as_ref())
        .chain(scaled.into_iter().flatten())
        .collect()
}

/// Returns the drivers that move and start the nodes of a pool.
fn drivers_of(pool: &Pool) -> impl Iterator<Item = &DriverName> {
    let moved = pool.failover.as_ref().and_then(|failover| failover.by.driver());
    moved
        .into_iter()
        .chain(pool.scaling.as_ref().map(|scaling| &scaling.driver))
}

/// Returns the reason why another server may get the address of a node, and another way to prevent wrong requests than
/// a health check. Evenkeel compares the addresses of containers and of nodes that a program locates itself, and with
/// TLS, another server has no valid certificate.
fn find_address_reuse_reason(pool: &Pool, peer: &PeerSettings) -> Option<(String, &'static str)> {
    if let Some(driver) = drivers_of(pool).find(|driver| is_unlocated(driver, peer)) {
        let reason = format!("the program of driver \"{driver}\" sets the addresses of its nodes");
        return Some((
            reason,
            ". Or let the program support the action `locate`, and set locates = true for the driver",
        ));
    }

    let named = pool
        .nodes
        .iter()
        .find(|node| !node.address.tls && node.address.literal().is_none())?;
    Some((format!("the address of node \"{}\" is a host name", named.id), ""))
}

/// Returns whether a driver is a program that does not report the current addresses of its nodes.
pub(super) fn is_unlocated(driver: &DriverName, peer: &PeerSettings) -> bool {
    matches!(peer.drivers.get(driver), Some(DriverSettings::Exec(exec)) if !exec.locates)
}
