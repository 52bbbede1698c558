//! Warnings about limits and lists of clients.

use std::collections::HashSet;

use evenkeel_core::model::{FinalAction, ListName, Route};
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::Protocol;

use super::finding::MissingPart;
use crate::peer::Settings;

/// Finds routes with a list that this peer does not have, or that blocks clients only at some of its listeners.
pub(super) fn find_list_problems(peer: &Settings) -> Vec<MissingPart> {
    let routes: Vec<&Route> =
        peer.catalog.routes().iter().filter(|route| route.enabled && !route.when.lists().is_empty()).collect();
    let relays = || peer.proxy.listeners.iter().filter(|listener| !matches!(listener.protocol, Protocol::Http(_)));
    let mut in_use = HashSet::new();
    for Route { when, .. } in &routes {
        in_use.extend(when.listeners.iter().flat_map(|name| when.lists().into_iter().map(move |list| (name, list))));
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
pub(super) fn warn_of_limits(reader: &mut DocumentReader, peer: &Settings) {
    let routes = peer.catalog.routes().iter().filter(|route| route.enabled && peer.cluster.is_some());
    let mut keys = routes.flat_map(limit_keys);
    if let Some(key) = keys.find(|key| !reader.is_written(&format!("{key}.count"))) {
        let message = "each peer counts for itself, so all together let more through; add count = \"cluster\" to each \
                       limit, or count = \"peer\" if that is intended";
        reader.warn(&key, message);
    }
}

/// Returns the full names of the limits of a route.
fn limit_keys(Route { name, then, .. }: &Route) -> impl Iterator<Item = String> {
    let limits = [("rate_limit", then.rate_limit.is_some()), ("connection_limit", then.connection_limit.is_some())];
    limits.into_iter().filter(|(_, is_set)| *is_set).map(move |(key, _)| format!("route \"{name}\" then.{key}"))
}
