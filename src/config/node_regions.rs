//! Warnings about settings for regions in which there are no nodes, and about addresses that several regions have.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use super::finding::MissingPart;
use crate::model::{FinalAction, Forward, ForwardTarget, Host, Pool, RegionName, Route};
use crate::peer::Settings;

/// Finds settings for regions in which a pool, or every pool, has no nodes.
pub(super) fn find_problems(peer: &Settings) -> Vec<MissingPart> {
    let mut found = Vec::new();
    for route in peer.catalog.routes().iter().filter(|route| route.enabled) {
        found.extend(find_regions_of_route(peer, route));
    }
    for pool in peer.catalog.pools().iter().filter(|pool| !pool.nodes.is_empty()) {
        let Some(regions) = regions_with_nodes(peer, pool) else { continue };
        for region in pool.strategies.keys().filter(|region| !regions.contains(region)) {
            let message = format!(
                "the strategy for region \"{region}\" is not used, because the pool has no node there; write region = \
                 \"{region}\" in a [[pool.node]]"
            );
            found.push(MissingPart::new("pool", pool.name.as_str(), "strategies", message));
        }
    }
    found
}

/// Finds nodes whose address is also that of a node in another region. Unless their own region is private, peers of the
/// other region reach the wrong machine there.
pub(super) fn find_shared_addresses(peer: &Settings) -> Vec<MissingPart> {
    let mut regions: HashMap<_, BTreeSet<&RegionName>> = HashMap::new();
    let placed = || peer.catalog.nodes().filter_map(|(pool, node)| Some((pool, node, node.region.as_ref()?)));
    let is_private_ip = |host: &Host| match host {
        Host::Ip(IpAddr::V4(ip)) => ip.is_private(),
        Host::Ip(IpAddr::V6(ip)) => ip.is_unique_local(),
        Host::Name(_) => false,
    };
    for (_, node, region) in placed().filter(|(_, node, _)| is_private_ip(&node.address.host)) {
        regions.entry(&node.address).or_default().insert(region);
    }
    let mut reported = BTreeSet::new();
    let found = placed().filter(|(_, _, region)| !peer.catalog.is_private(region)).filter_map(|(pool, node, region)| {
        let other = regions.get(&node.address)?.iter().find(|other| **other != region && reported.insert(region))?;
        let message = format!(
            "regions \"{region}\" and \"{other}\" both have a node at {}, so a peer may reach the wrong machine; write \
             private = true in [[region]] \"{region}\"",
            node.address
        );
        Some(MissingPart::new("pool", pool.name.as_str(), "node", message))
    });
    found.collect()
}

/// Finds the regions to which a route sends requests although the pool has no nodes there.
fn find_regions_of_route(peer: &Settings, route: &Route) -> Vec<MissingPart> {
    let Some(FinalAction::Forward(Forward { to: ForwardTarget::Pool(name), regions: Some(choice), .. })) =
        &route.then.end
    else {
        return Vec::new();
    };
    let pool = peer.catalog.pool(name).filter(|pool| !pool.nodes.is_empty());
    let Some(regions) = pool.and_then(|pool| regions_with_nodes(peer, pool)) else { return Vec::new() };
    let missing: Vec<&RegionName> = choice.prefer.iter().filter(|region| !regions.contains(region)).collect();
    let consequence = if choice.strict && missing.len() == choice.prefer.len() {
        "these requests get 503"
    } else {
        "the region is ignored"
    };
    let describe = |region: &RegionName| {
        let message = format!(
            "pool \"{name}\" has no node in region \"{region}\", so {consequence}; write region = \"{region}\" in a \
             [[pool.node]]"
        );
        MissingPart::new("route", route.name.as_str(), "then.region", message)
    };
    missing.into_iter().map(describe).collect()
}

/// Returns the regions in which a pool has nodes, or in which scaling starts some. `None`: it has nodes without a
/// region in a cluster, which are in the region of each peer.
fn regions_with_nodes<'p>(peer: &'p Settings, pool: &'p Pool) -> Option<BTreeSet<&'p RegionName>> {
    let own = peer.cluster.is_none().then_some(&peer.region);
    let of_nodes = pool.nodes.iter().map(|node| node.region.as_ref().or(own));
    let scaled = pool.scaling.iter().filter_map(|scaling| scaling.regions.as_ref()).flatten();
    of_nodes.chain(scaled.map(Some)).collect()
}
