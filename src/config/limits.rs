//! Warnings about limits and lists of clients.

use crate::model::{ListName, Route};
use crate::peer::Settings;
use crate::settings::DocumentReader;

/// Warns of lists that this peer cannot read. In a cluster, also suggests once that limits count over all peers.
pub(super) fn warn_of_limits(reader: &mut DocumentReader, peer: &Settings) {
    let routes = || peer.catalog.routes().iter().filter(|route| route.enabled);
    for route in routes() {
        let is_missing = |name: &&ListName| peer.lists.iter().all(|list| list.name != **name);
        if let Some(name) = route.when.lists().into_iter().find(is_missing) {
            let message =
                format!("this file has no [[list]] with the name \"{name}\", so this peer cannot read it; add one");
            reader.warn(&format!("route \"{}\" when", route.name), message);
        }
    }
    let mut keys = routes().filter(|_| peer.cluster.is_some()).flat_map(limit_keys);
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
