//! Finds protections that do not apply to what they are written for, so that everybody passes. Pure.

use evenkeel_core::model::{Hazard, ListenerName, ProblemCode, Route};
use evenkeel_core::route::second_ways::Entrance;
use evenkeel_proxy::Protocol;

use super::second_ways::{find_entrances, route_label};
use crate::peer::PeerSettings;

/// Returns a hazard for each protection with a regular expression in place of a path, or without an HTTP listener.
pub(super) fn find_idle_protections(peer: &PeerSettings) -> Vec<Hazard> {
    let entrances = find_entrances(peer);
    let mut hazards = Vec::new();
    for route in peer.catalog.routes() {
        if route.enabled && route.is_protection() {
            hazards.extend(find_mistaken_regex(route));
            hazards.extend(find_missing_http_listener(route, peer, &entrances));
        }
    }
    hazards
}

fn find_mistaken_regex(route: &Route) -> Option<Hazard> {
    let path = route.find_mistaken_protected_path()?;
    Some(idle_protection(
        route,
        &format!("\"{path}\" looks like a regular expression, but is compared as a text"),
        "only * matches any characters, as in \"/admin/*\"; for an expression, write a [[route]] with when.path_regex",
    ))
}

/// A listener that this peer does not know is no hazard: the safe order is to protect a port before opening it.
fn find_missing_http_listener(route: &Route, peer: &PeerSettings, entrances: &[Entrance]) -> Option<Hazard> {
    let Route { when, then, .. } = route;
    if when.listeners.is_empty() {
        // In a cluster, other peers may have HTTP listeners.
        let has_http = peer.cluster.is_some() || entrances.iter().any(|entrance| entrance.is_http);
        if has_http || route.site.is_some() {
            return None;
        }
        return Some(idle_protection(
            route,
            "it names no listener, which stands for the HTTP listeners, and this peer has none",
            "name its listeners in when.listener",
        ));
    }

    let needs_http = when.needs_http() || then.login.is_some() || then.check.is_some();
    let lacks_http = |name: &ListenerName| is_tcp(name, entrances) || is_forward_proxy(name, peer);
    if !needs_http || !when.listeners.iter().all(lacks_http) {
        return None;
    }
    Some(idle_protection(
        route,
        "it needs HTTP requests, and its listeners have only connections",
        "refuse clients by their addresses, give a proxy listener `users`, or name a listener with protocol = \"http\"",
    ))
}

fn is_tcp(name: &ListenerName, entrances: &[Entrance]) -> bool {
    entrances
        .iter()
        .any(|entrance| entrance.listener == *name && !entrance.is_http)
}

fn is_forward_proxy(name: &ListenerName, peer: &PeerSettings) -> bool {
    let mut listeners = peer.proxy.listeners.iter();
    listeners.any(|listener| listener.name == *name && matches!(listener.protocol, Protocol::Proxy(_)))
}

fn idle_protection(route: &Route, cause: &str, hint: &str) -> Hazard {
    let key = route_label(route);
    Hazard {
        code: ProblemCode::IdleProtection,
        identity: format!("{key} {cause}"),
        wrong: format!("its protection has no effect: {cause}"),
        hint: hint.to_owned(),
        key,
    }
}
