//! Warnings about valid settings that have no effect, or always fail, because another setting is missing.
//!
//! Only valid settings are examined, so that no warning is the consequence of an error. The peers of a cluster share
//! the catalog, but not the other sections of their files, so there is no warning about a part that another peer may
//! have.

use std::collections::HashSet;

use evenkeel_core::model::{
    AlertPolicy, FailoverDriver, FinalAction, ListName, Pool, RegionStrategy, RegionWeight, Remedy, Route, Sticky,
    Strategy, Weight,
};
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::Protocol;

use super::finding::MissingPart;
use super::{client_regions, listener_parts, node_identity, node_regions};
use crate::peer::PeerSettings;

/// Warns of settings in the catalog that need others of this peer, and the other way round.
pub(super) fn warn_of_parts_that_catalog_needs(reader: &mut DocumentReader, peer: &PeerSettings) {
    let found = [
        client_regions::find_problems(peer),
        node_regions::find_problems(peer),
        node_identity::find_problems(peer),
        listener_parts::find_problems(peer),
        find_list_problems(peer),
    ];
    found
        .into_iter()
        .flatten()
        .for_each(|part| reader.warn(&part.key, part.message));
}

/// Warns of settings that need others of this peer, such as a listener, which are missing.
pub(super) fn warn_of_missing_peer_parts(reader: &mut DocumentReader, peer: &PeerSettings) {
    warn_of_parts_that_catalog_needs(reader, peer);
    listener_parts::find_missing_fallbacks(peer).for_each(|part| reader.warn(&part.key, part.message));
    warn_of_limits(reader, peer);
    let has_listeners = !peer.proxy.listeners.is_empty();
    if !peer.catalog.pools().is_empty() && !has_listeners && peer.dns.as_ref().is_none_or(|dns| dns.listen.is_empty()) {
        reader.warn("", "there is no listener, so this peer accepts no traffic");
    }
}

/// Warns of settings of the catalog that need others in the catalog which are missing.
pub(super) fn warn_of_missing_catalog_parts(reader: &mut DocumentReader, peer: &PeerSettings) {
    let found = [
        find_missing_servers(peer),
        find_unused_weights(peer),
        node_regions::find_shared_addresses(peer),
    ];
    found
        .into_iter()
        .flatten()
        .for_each(|part| reader.warn(&part.key, part.message));
    let is_measured = peer.catalog.pools().iter().any(|pool| pool.speed_test.is_some());
    if !is_measured && peer.catalog.alerts(None).limits.speed_mbps.is_some() && reader.is_written("alerts.speed_mbps") {
        let message = "it has no effect, because no pool has `speed_test`; add [pool.speed_test] to one";
        reader.warn("alerts.speed_mbps", message);
    }
}

/// Finds failover and remedies that can never do anything, because the catalog has no servers or no scaling.
fn find_missing_servers(peer: &PeerSettings) -> Vec<MissingPart> {
    let catalog = &peer.catalog;
    let mut found = Vec::new();
    let has_servers = !catalog.servers().is_empty();
    // Other drivers also keep track of the addresses of nodes.
    let is_static = |pool: &Pool| {
        pool.failover
            .as_ref()
            .is_some_and(|policy| policy.by == FailoverDriver::Static)
    };
    for pool in catalog.pools().iter().filter(|pool| !has_servers && is_static(pool)) {
        let message = "no node can be moved, because there is no [[server]]; add one for each server on which the \
                       nodes can run";
        found.push(MissingPart::new("pool", pool.name.as_str(), "failover", message));
    }
    let has_scaling = catalog.pools().iter().any(|pool| pool.scaling.is_some());
    let has_remedy = |policy: &AlertPolicy, remedy: Remedy| policy.remedies.values().any(|of| *of == remedy);
    let alerts = catalog.alerts(None);
    for (remedy, is_possible, message) in [
        (
            Remedy::Scale,
            has_scaling,
            "\"scale\" has no effect, because no pool has `scaling`; add [pool.scaling] to one",
        ),
        (
            Remedy::Failover,
            has_servers,
            "\"failover\" has no effect, because there is no [[server]]; add one",
        ),
    ] {
        if !is_possible && has_remedy(alerts, remedy) {
            found.push(MissingPart {
                key: "alerts.remedies".to_owned(),
                message: message.to_owned(),
            });
        }
    }
    found
}

/// Finds weights that no strategy uses.
fn find_unused_weights(peer: &PeerSettings) -> Vec<MissingPart> {
    let pools = peer.catalog.pools();
    let is_random = pools
        .iter()
        .filter(|pool| pool.strategy == Strategy::Random && pool.strategies.is_empty());
    // Weights also count in DNS answers, and for sessions that are kept without a cookie.
    let is_weighted_elsewhere = |pool: &Pool| {
        let mut names = peer.dns.iter().flat_map(|dns| &dns.names);
        matches!(pool.sticky_by(), Some(Sticky::Key(_))) || names.any(|name| name.pool.as_ref() == Some(&pool.name))
    };
    let weighted = is_random
        .filter(|pool| pool.nodes.iter().any(|node| node.weight != Weight::DEFAULT) && !is_weighted_elsewhere(pool));
    let message = "random ignores the weights of the nodes; write strategy = \"weighted\"";
    let mut found: Vec<MissingPart> = weighted
        .map(|pool| MissingPart::new("pool", pool.name.as_str(), "strategy", message))
        .collect();
    if !pools.is_empty()
        && pools
            .iter()
            .all(|pool| pool.region_strategy != RegionStrategy::Weighted)
    {
        let weighted = peer
            .catalog
            .regions()
            .iter()
            .filter(|region| region.weight != RegionWeight::default());
        let message = "it has no effect, because no pool uses it; write region_strategy = \"weighted\" in a [[pool]]";
        found.extend(weighted.map(|region| MissingPart::new("region", region.name.as_str(), "weight", message)));
    }
    found
}

/// Finds routes with a list that this peer does not have, or that blocks clients only at some of its listeners.
pub(super) fn find_list_problems(peer: &PeerSettings) -> Vec<MissingPart> {
    let routes: Vec<&Route> = peer
        .catalog
        .routes()
        .iter()
        .filter(|route| route.enabled && !route.when.lists().is_empty())
        .collect();
    let relays = || {
        peer.proxy
            .listeners
            .iter()
            .filter(|listener| !matches!(listener.protocol, Protocol::Http(_)))
    };
    let mut in_use = HashSet::new();
    for Route { when, .. } in &routes {
        in_use.extend(
            when.listeners
                .iter()
                .flat_map(|name| when.lists().into_iter().map(move |list| (name, list))),
        );
    }
    let describe = |Route { when, then, .. }: &Route| {
        let is_missing = |name: &&ListName| peer.lists.iter().all(|list| list.name != **name);
        if let Some(name) = when.lists().into_iter().find(is_missing) {
            return Some(format!(
                "this peer has no [[list]] with the name \"{name}\", and a list that no peer reads is empty; correct \
                 the name, or add the list"
            ));
        }
        let open = relays().find(|relay| when.lists().iter().any(|list| !in_use.contains(&(&relay.name, *list))));
        let blocks =
            matches!(then.end, Some(FinalAction::Refuse(_))) && when.listeners.is_empty() && !when.needs_http();
        Some(format!(
            "it applies only to HTTP listeners, so it blocks nobody at listener \"{}\"; name all listeners that it is \
             for in `listener`",
            open.filter(|_| blocks)?.name
        ))
    };
    routes
        .iter()
        .filter_map(|route| Some(MissingPart::new("route", route.name.as_str(), "when", describe(route)?)))
        .collect()
}

/// Suggests once that the limits of a cluster count over all peers.
pub(super) fn warn_of_limits(reader: &mut DocumentReader, peer: &PeerSettings) {
    let routes = peer
        .catalog
        .routes()
        .iter()
        .filter(|route| route.enabled && peer.cluster.is_some());
    let mut keys = routes.flat_map(limit_keys);
    if let Some(key) = keys.find(|key| !reader.is_written(&format!("{key}.count"))) {
        let message = "each peer counts for itself, so all together let more through; add count = \"cluster\" to each \
                       limit, or count = \"peer\" if that is intended";
        reader.warn(&key, message);
    }
}

/// Returns the full names of the limits of a route.
fn limit_keys(Route { name, then, .. }: &Route) -> impl Iterator<Item = String> {
    let limits = [
        ("rate_limit", then.rate_limit.is_some()),
        ("connection_limit", then.connection_limit.is_some()),
    ];
    limits
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(move |(key, _)| format!("route \"{name}\" then.{key}"))
}
