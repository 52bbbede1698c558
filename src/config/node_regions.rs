//! Warnings about settings for regions in which there are no nodes, and about addresses that several regions have.

use std::collections::{BTreeSet, HashMap};

use evenkeel_core::model::{FinalAction, Forward, ForwardTarget, Node, Pool, RegionName, Route};

use super::finding::MissingPart;
use crate::peer::PeerSettings;

/// Finds settings for regions in which a pool, or every pool, has no nodes.
pub(super) fn find_problems(peer: &PeerSettings) -> Vec<MissingPart> {
    let mut found = Vec::new();
    for route in peer.catalog.routes().iter().filter(|route| route.enabled) {
        found.extend(find_regions_of_route(peer, route));
    }

    for pool in peer.catalog.pools().iter().filter(|pool| !pool.nodes.is_empty()) {
        let Some(regions) = regions_with_nodes(peer, pool) else {
            continue;
        };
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

/// Finds the pools that have one address in two regions. Unless both are private, a peer reaches the wrong machine.
pub(super) fn find_shared_addresses(peer: &PeerSettings) -> Vec<MissingPart> {
    let mut found = Vec::new();
    for pool in peer.catalog.pools() {
        let Some((first, node)) = find_nodes_with_same_address(peer, pool) else {
            continue;
        };

        let message = format!(
            "node \"{}\" in another region has the same address, so a peer may reach the wrong machine; correct the \
             address, or write private = true in a [[region]] for both regions",
            first.id
        );
        let key = format!("node \"{}\" address", node.id);
        found.push(MissingPart::new("pool", pool.name.as_str(), &key, message));
    }
    found
}

/// Returns the first two nodes that have one address in different regions, unless both regions are private.
fn find_nodes_with_same_address<'p>(peer: &PeerSettings, pool: &'p Pool) -> Option<(&'p Node, &'p Node)> {
    let is_private = |node: &Node| {
        node.region
            .as_ref()
            .is_some_and(|region| peer.catalog.is_private(region))
    };

    let mut by_address = HashMap::new();
    for node in &pool.nodes {
        if let Some(earlier) = by_address.insert(&node.address, node)
            && earlier.region != node.region
            && !(is_private(earlier) && is_private(node))
        {
            return Some((earlier, node));
        }
    }
    None
}

/// Finds the regions to which a route sends requests although the pool has no nodes there.
fn find_regions_of_route(peer: &PeerSettings, route: &Route) -> Vec<MissingPart> {
    let Some(FinalAction::Forward(Forward {
        to: ForwardTarget::Pool(name),
        regions: Some(choice),
        ..
    })) = &route.then.end
    else {
        return Vec::new();
    };
    let pool = peer.catalog.pool(name).filter(|pool| !pool.nodes.is_empty());
    let Some(regions) = pool.and_then(|pool| regions_with_nodes(peer, pool)) else {
        return Vec::new();
    };

    let missing: Vec<&RegionName> = choice
        .prefer
        .iter()
        .filter(|region| !regions.contains(region))
        .collect();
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
fn regions_with_nodes<'p>(peer: &'p PeerSettings, pool: &'p Pool) -> Option<BTreeSet<&'p RegionName>> {
    let own = peer.cluster.is_none().then_some(&peer.region);
    let of_nodes = pool.nodes.iter().map(|node| node.region.as_ref().or(own));
    let scaled = pool
        .scaling
        .iter()
        .filter_map(|scaling| scaling.regions.as_ref())
        .flatten();
    of_nodes.chain(scaled.map(Some)).collect()
}
