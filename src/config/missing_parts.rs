//! Warnings about valid settings that have no effect, or always fail, because another setting is missing.
//!
//! Only valid settings are examined, so that no warning is the consequence of an error. The peers of a cluster share
//! the catalog, but not the other sections of their files, so there is no warning about a part that another peer may
//! have.

use std::collections::HashSet;

use evenkeel_core::model::{
    FailoverDriver, FinalAction, ListName, ListenerName, Pool, RegionStrategy, RegionWeight, Remedy, Route, Sticky,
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
    warn_of_each(reader, found.into_iter().flatten());
}

fn warn_of_each(reader: &mut DocumentReader, parts: impl Iterator<Item = MissingPart>) {
    for part in parts {
        reader.warn(&part.key, part.message);
    }
}

/// Warns of settings that need others of this peer, such as a listener, which are missing.
pub(super) fn warn_of_missing_peer_parts(reader: &mut DocumentReader, peer: &PeerSettings) {
    warn_of_parts_that_catalog_needs(reader, peer);
    warn_of_each(reader, listener_parts::find_missing_fallbacks(peer));
    warn_of_limits(reader, peer);

    let has_listeners = !peer.proxy.listeners.is_empty();
    let answers_queries = peer.dns.as_ref().is_some_and(|dns| !dns.listen.is_empty());
    if !peer.catalog.pools().is_empty() && !has_listeners && !answers_queries {
        reader.warn("", "there is no listener, so this peer accepts no traffic");
    }
}

/// Warns of settings of the catalog that need others in the catalog which are missing.
pub(super) fn warn_of_missing_catalog_parts(reader: &mut DocumentReader, peer: &PeerSettings) {
    let found = [
        find_missing_servers(peer),
        find_impossible_remedies(peer),
        find_missing_speed_tests(peer),
        find_unused_node_weights(peer),
        find_unused_region_weights(peer),
        node_regions::find_shared_addresses(peer),
    ];
    warn_of_each(reader, found.into_iter().flatten());

    let is_measured = peer.catalog.pools().iter().any(|pool| pool.speed_test.is_some());
    if !is_measured && peer.catalog.alerts(None).limits.speed_mbps.is_some() && reader.is_written("alerts.speed_mbps") {
        let message = "it has no effect, because no pool has `speed_test`; add [pool.speed_test] to one";
        reader.warn("alerts.speed_mbps", message);
    }
}

/// Finds failover that can never do anything, because the catalog has no servers.
fn find_missing_servers(peer: &PeerSettings) -> Vec<MissingPart> {
    if !peer.catalog.servers().is_empty() {
        return Vec::new();
    }

    let message =
        "no node can be moved, because there is no [[server]]; add one for each server on which the nodes can run";
    let mut found = Vec::new();
    for pool in peer.catalog.pools() {
        // Other drivers also keep track of the addresses of nodes.
        if let Some(policy) = &pool.failover
            && policy.by == FailoverDriver::Static
        {
            found.push(MissingPart::new("pool", pool.name.as_str(), "failover", message));
        }
    }
    found
}

/// Finds remedies that can never do anything, because the catalog has no scaling or no servers.
fn find_impossible_remedies(peer: &PeerSettings) -> Vec<MissingPart> {
    let catalog = &peer.catalog;
    let is_used = |remedy: Remedy| catalog.alerts(None).remedies.values().any(|used| *used == remedy);

    let mut messages: Vec<&str> = Vec::new();
    if is_used(Remedy::Scale) && catalog.pools().iter().all(|pool| pool.scaling.is_none()) {
        messages.push("\"scale\" has no effect, because no pool has `scaling`; add [pool.scaling] to one");
    }
    if is_used(Remedy::Failover) && catalog.servers().is_empty() {
        messages.push("\"failover\" has no effect, because there is no [[server]]; add one");
    }

    messages
        .into_iter()
        .map(|message| MissingPart {
            key: "alerts.remedies".to_owned(),
            message: message.to_owned(),
        })
        .collect()
}

/// Finds pools that use `fastest`, always or during an alert, but measure no download speed.
fn find_missing_speed_tests(peer: &PeerSettings) -> Vec<MissingPart> {
    let mut found = Vec::new();
    for pool in peer.catalog.pools() {
        if pool.speed_test.as_ref().is_some_and(|test| test.download.is_some()) {
            continue;
        }

        let alerts = peer.catalog.alerts_of(pool);
        let is_switched = alerts.remedies.values().any(|remedy| *remedy == Remedy::SwitchStrategy);
        let key = if pool.strategy == Strategy::Fastest {
            "strategy"
        } else if pool.uses_strategy(Strategy::Fastest) {
            "strategies"
        } else if is_switched && alerts.strategy == Strategy::Fastest {
            "alerts"
        } else {
            continue;
        };

        let message = "fastest treats all nodes as equally fast, because no speed test downloads anything; set \
            `download` in `speed_test` of a [[pool]] with these nodes";
        found.push(MissingPart::new("pool", pool.name.as_str(), key, message));
    }
    found
}

/// Finds pools whose strategy does not use the weights of their nodes.
fn find_unused_node_weights(peer: &PeerSettings) -> Vec<MissingPart> {
    // Weights also count in DNS answers, and for sessions that are kept without a cookie.
    let is_weighted_elsewhere = |pool: &Pool| {
        let mut names = peer.dns.iter().flat_map(|dns| &dns.names);
        matches!(pool.sticky_by(), Some(Sticky::Key(_))) || names.any(|name| name.pool.as_ref() == Some(&pool.name))
    };

    let mut found = Vec::new();
    for pool in peer.catalog.pools() {
        let is_random = pool.strategy == Strategy::Random && pool.strategies.is_empty();
        let has_weights = pool.nodes.iter().any(|node| node.weight != Weight::DEFAULT);
        if is_random && has_weights && !is_weighted_elsewhere(pool) {
            let message = "random ignores the weights of the nodes; write strategy = \"weighted\"";
            found.push(MissingPart::new("pool", pool.name.as_str(), "strategy", message));
        }
    }
    found
}

/// Finds regions with a weight that no pool uses.
fn find_unused_region_weights(peer: &PeerSettings) -> Vec<MissingPart> {
    let pools = peer.catalog.pools();
    let uses_weights = pools
        .iter()
        .any(|pool| pool.region_strategy == RegionStrategy::Weighted);
    if pools.is_empty() || uses_weights {
        return Vec::new();
    }

    let message = "it has no effect, because no pool uses it; write region_strategy = \"weighted\" in a [[pool]]";
    peer.catalog
        .regions()
        .iter()
        .filter(|region| region.weight != RegionWeight::default())
        .map(|region| MissingPart::new("region", region.name.as_str(), "weight", message))
        .collect()
}

/// Finds routes with a list that this peer does not have, or that blocks clients only at some of its listeners.
pub(super) fn find_list_problems(peer: &PeerSettings) -> Vec<MissingPart> {
    let routes: Vec<&Route> = peer
        .catalog
        .routes()
        .iter()
        .filter(|route| route.enabled && !route.when.lists().is_empty())
        .collect();

    let mut lists_at_listeners = HashSet::new();
    for route in &routes {
        for listener in &route.when.listeners {
            for list in route.when.lists() {
                lists_at_listeners.insert((listener, list));
            }
        }
    }

    let mut found = Vec::new();
    for route in &routes {
        let problem = describe_missing_list(peer, route)
            .or_else(|| describe_unblocked_listener(peer, route, &lists_at_listeners));
        if let Some(message) = problem {
            found.push(MissingPart::new("route", route.name.as_str(), "when", message));
        }
    }
    found
}

fn describe_missing_list(peer: &PeerSettings, route: &Route) -> Option<String> {
    let is_missing = |name: &&ListName| peer.lists.iter().all(|list| list.name != **name);
    let name = route.when.lists().into_iter().find(is_missing)?;

    Some(format!(
        "this peer has no [[list]] with the name \"{name}\", and a list that no peer reads is empty; correct the \
         name, or add the list"
    ))
}

/// Describes a `tcp` or `proxy` listener at which no route uses a list that `route` seems to block everywhere.
fn describe_unblocked_listener(
    peer: &PeerSettings,
    route: &Route,
    lists_at_listeners: &HashSet<(&ListenerName, &ListName)>,
) -> Option<String> {
    let Route { when, then, .. } = route;
    let refuses = matches!(then.end, Some(FinalAction::Refuse(_)));
    if !refuses || !when.listeners.is_empty() || when.needs_http() {
        return None;
    }

    let lists = when.lists();
    let has_all_lists = |name: &ListenerName| lists.iter().all(|list| lists_at_listeners.contains(&(name, *list)));
    let unblocked = peer
        .proxy
        .listeners
        .iter()
        .find(|listener| !matches!(listener.protocol, Protocol::Http(_)) && !has_all_lists(&listener.name))?;

    Some(format!(
        "it applies only to HTTP listeners, so it blocks nobody at listener \"{}\"; name all listeners that it is for \
         in `listener`",
        unblocked.name
    ))
}

/// Warns once of the limits that a settings file leaves without `count`: those with a small burst.
pub(super) fn warn_of_limits(reader: &mut DocumentReader, peer: &PeerSettings) {
    if peer.cluster.is_none() {
        return;
    }

    let routes = peer.catalog.routes().iter().filter(|route| route.enabled);
    let mut keys = routes.flat_map(limit_keys);
    if let Some(key) = keys.find(|key| !reader.is_written(&format!("{key}.count"))) {
        let message = "with such a small burst, each peer counts for itself, so all together let more through; add \
                       count = \"cluster\", or count = \"peer\" if that is intended";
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
