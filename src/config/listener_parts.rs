//! Warnings about settings that need something of a listener or of its pool, such as compression.

use std::path::Path;

use evenkeel_core::model::{FinalAction, ListenerName, Route, StaticFiles};
use evenkeel_proxy::{HttpSettings, ListenerSettings, Protocol};

use super::finding::MissingPart;
use crate::peer::PeerSettings;

/// Finds routes and listeners with settings that have no effect, or always fail, on this peer.
pub(super) fn find_problems(peer: &PeerSettings) -> Vec<MissingPart> {
    let mut found = find_health_paths_without_nodes(peer);
    found.extend(find_listeners_without_certificates(peer));
    for route in peer.catalog.routes().iter().filter(|route| route.enabled) {
        found.extend(find_http_actions_for_tcp(peer, route));
        // In a cluster, other peers may have such a listener.
        if peer.cluster.is_none() && !peer.proxy.listeners.is_empty() {
            found.extend(find_missing_features(peer, route));
        }
    }
    found
}

/// Finds routes whose file for missing files is missing too. Reads the disk.
pub(super) fn find_missing_fallbacks(peer: &PeerSettings) -> impl Iterator<Item = MissingPart> {
    let enabled = peer.catalog.routes().iter().filter(|route| route.enabled);
    enabled.filter_map(|route| {
        let Some(FinalAction::Files(files)) = &route.then.end else {
            return None;
        };
        let message = describe_missing_fallback(peer, files)?;
        Some(MissingPart::new(
            "route",
            route.name.as_str(),
            if files.not_found.is_some() {
                "then.files.not_found"
            } else {
                "then.files.fallback"
            },
            message,
        ))
    })
}

/// Finds TLS listeners for which neither a file nor the catalog in this file has a certificate. One without a pool is
/// only waiting for the first site with HTTPS.
fn find_listeners_without_certificates(peer: &PeerSettings) -> Vec<MissingPart> {
    if !peer.follow_file || !peer.catalog.certificates().is_empty() {
        return Vec::new();
    }

    let message = "it has no certificate, so every handshake fails; add `certificates`, or [[certificate]] and [acme]";
    let mut found = Vec::new();
    for listener in &peer.proxy.listeners {
        if let Some(tls) = &listener.tls
            && tls.server.certificates().next().is_none()
            && !listener.pool.is_none()
        {
            found.push(MissingPart::new("listener", listener.name.as_str(), "tls", message));
        }
    }
    found
}

fn http_listeners(peer: &PeerSettings) -> impl Iterator<Item = (&ListenerSettings, &HttpSettings)> {
    peer.proxy
        .listeners
        .iter()
        .filter_map(|listener| match &listener.protocol {
            Protocol::Http(http) => Some((listener, http)),
            Protocol::Tcp(_) | Protocol::Proxy(_) => None,
        })
}

/// Finds health paths that always respond with 503, because the pool of their listener has no nodes. If the file does
/// not determine the catalog, the pool may have some.
fn find_health_paths_without_nodes(peer: &PeerSettings) -> Vec<MissingPart> {
    if !peer.follow_file {
        return Vec::new();
    }

    let mut found = Vec::new();
    for (listener, http) in http_listeners(peer) {
        let Some(health_path) = http.health_path.as_deref() else {
            continue;
        };
        let pool = peer.catalog.pool(&listener.pool);
        let lacks_nodes = pool.is_some_and(|pool| pool.nodes.is_empty() && pool.scaling.is_none());
        if !lacks_nodes {
            continue;
        }

        let message = format!(
            "it always responds with 503, because pool \"{}\" has no nodes; remove it, and add a [[route]] with name = \
             \"health\", when.path = \"{}\" and then.answer.status = 200, before the other routes",
            listener.pool, health_path
        );
        found.push(MissingPart::new(
            "listener",
            listener.name.as_str(),
            "health_path",
            message,
        ));
    }
    found
}

/// Finds actions of a route that need a feature which no listener has.
fn find_missing_features(peer: &PeerSettings, route: &Route) -> Vec<MissingPart> {
    let mut found = Vec::new();
    if route.then.compression == Some(true)
        && route.then.default_compression != Some(true)
        && http_listeners(peer).all(|(_, http)| http.compression.is_none())
    {
        let message = "it has no effect, because no listener has `compression`; add [listener.compression]";
        found.push(MissingPart::new(
            "route",
            route.name.as_str(),
            "then.compression",
            message,
        ));
    }

    let listeners = &peer.proxy.listeners;
    if route.then.access_log == Some(true) && listeners.iter().all(|listener| listener.access_log.is_none()) {
        let message = "it has no effect, because no listener has an access log; add [listener.access_log]";
        found.push(MissingPart::new(
            "route",
            route.name.as_str(),
            "then.access_log",
            message,
        ));
    }
    found
}

/// Finds actions of a route that need HTTP requests, if the route names only listeners that do not speak HTTP.
fn find_http_actions_for_tcp(peer: &PeerSettings, route: &Route) -> Vec<MissingPart> {
    let Route { when, then, .. } = route;
    let is_tcp = |name: &ListenerName| {
        let listener = peer.proxy.listeners.iter().find(|listener| listener.name == *name);
        listener.is_some_and(|listener| !matches!(listener.protocol, Protocol::Http(_)))
    };
    let is_only_for_tcp = !when.listeners.is_empty() && when.listeners.iter().all(is_tcp);
    // If a condition needs HTTP, the route never matches, and gets a warning about that instead.
    if !is_only_for_tcp || when.needs_http() {
        return Vec::new();
    }

    let response_key = match then.end {
        Some(FinalAction::Redirect(_)) => Some("then.redirect"),
        Some(FinalAction::Answer(_)) => Some("then.answer"),
        Some(FinalAction::Files(_)) => Some("then.files"),
        Some(FinalAction::Forward(_) | FinalAction::Refuse(_) | FinalAction::Direct(_)) | None => None,
    };
    let closing = "a tcp listener sends no responses, so connections are closed; write then.refuse = 403 if that is \
                   intended";
    let without_effect = "it has no effect: it applies to HTTP requests, but tcp listeners have only connections; \
                          remove it";

    let mut found = Vec::new();
    if let Some(key) = response_key {
        found.push(MissingPart::new("route", route.name.as_str(), key, closing));
    }
    for key in then.http_keys() {
        found.push(MissingPart::new("route", route.name.as_str(), key, without_effect));
    }
    found
}

/// Describes a missing file that a route sends in place of others; `None` if it exists, or if its folder is missing.
fn describe_missing_fallback(peer: &PeerSettings, files: &StaticFiles) -> Option<String> {
    // The path is percent-encoded.
    let path = files.substitute().filter(|path| !path.contains('%'))?;
    let (_, http) = http_listeners(peer).next()?;
    let root: &Path = http
        .folders
        .iter()
        .find(|folder| folder.name == files.folder)?
        .root
        .as_written();
    let file = root.join(path.trim_start_matches('/'));

    (root.is_dir() && !file.exists()).then(|| {
        format!(
            "there is no file {}, so requests for missing files get 404; create it",
            file.display()
        )
    })
}
