//! Warnings about pools whose nodes do not support the protocol of their requests.

use std::collections::HashSet;

use evenkeel_core::model::{Actions, CheckKind, FinalAction, Forward, ForwardTarget, Pool, PoolName, Sticky, Strategy};
use evenkeel_core::route::Table;
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::{ListenerSettings, Protocol};

use super::routes::cover_listener;
use crate::peer::PeerSettings;

/// Names of the protocols that nodes with these checks use.
const GRPC: &str = "gRPC";
const POSTGRES: &str = "PostgreSQL";

/// The keys of a pool that concern only HTTP requests.
const HTTP_KEYS: [&str; 9] = [
    "idle_connections",
    "host",
    "response_timeout",
    "avoid_silent_nodes",
    "avoid_failing_nodes",
    "accept_invalid_responses",
    "http2",
    "max_body",
    "buffer",
];

/// Warns if clients cannot use the nodes of a pool, because a listener does not speak the protocol of their health
/// checks. The checks would succeed, and every request would fail. Also warns of settings for HTTP that do not apply.
pub(super) fn warn_of_protocol_mismatches(reader: &mut DocumentReader, peer: &PeerSettings, table: &Table) {
    let mut warned = HashSet::new();
    for (listener, pool, key) in find_targets(peer, table) {
        let (name, listener_name) = (&pool.name, &listener.name);
        let has_tls = listener.tls.is_some();
        let cure = format!("remove [listener.tls], and set up TLS on the nodes of pool \"{name}\"");
        let (key, message) = match (&listener.protocol, non_http_protocol(pool)) {
            (Protocol::Http(_), Some(GRPC)) if pool.http2 => continue,
            (Protocol::Http(_), Some(protocol)) => {
                let cure = if protocol == GRPC {
                    "add http2 = true to the pool"
                } else {
                    "use a listener with protocol = \"tcp\""
                };
                let cause = format!("the check of pool \"{name}\" says that they use {protocol}");
                (
                    key,
                    format!("every request will fail: nodes get requests over HTTP/1.1, but {cause}; {cure}"),
                )
            }
            // Such a listener selects no protocol in the TLS handshake, and gRPC clients need HTTP/2.
            (Protocol::Tcp(_), Some(GRPC)) if has_tls => {
                let cause = "has protocol = \"tcp\" and [listener.tls], so it does not negotiate HTTP/2 (ALPN)";
                (
                    key,
                    format!("gRPC clients will close the connection: listener \"{listener_name}\" {cause}; {cure}"),
                )
            }
            // PostgreSQL clients and servers negotiate TLS within their own protocol, as health checks do.
            (Protocol::Tcp(_), Some(POSTGRES)) if has_tls => {
                let cause = "has [listener.tls], but they negotiate TLS with the server";
                (
                    key,
                    format!("PostgreSQL clients cannot connect: listener \"{listener_name}\" {cause}; {cure}"),
                )
            }
            // With a role, a listener forwards the data as it is.
            (Protocol::Tcp(_), Some(POSTGRES)) if listener.role().is_none() => {
                let of_node = pool
                    .nodes
                    .iter()
                    .find(|node| node.address.tls)
                    .map(|node| format!("node \"{}\" address", node.id));
                let Some(key) = pool.tls.as_ref().map(|_| "tls".to_owned()).or(of_node) else {
                    continue;
                };
                let message = format!(
                    "the health check succeeds, but clients of listener \"{listener_name}\" cannot connect, because \
                     they negotiate TLS with the server; remove TLS here, and set `tls` in the health check"
                );
                (format!("pool \"{name}\" {key}"), message)
            }
            _ => continue,
        };
        if warned.insert(key.clone()) {
            reader.warn(&key, message);
        }
    }
    warn_of_http_settings_for_tcp(reader, peer);
}

/// Returns each listener with the pools that do not use HTTP/1.1 and that it leads to, and the key that says so.
fn find_targets<'p>(peer: &'p PeerSettings, table: &Table) -> Vec<(&'p ListenerSettings, &'p Pool, String)> {
    let pools: Vec<&Pool> = peer
        .catalog
        .pools()
        .iter()
        .filter(|pool| non_http_protocol(pool).is_some())
        .collect();
    let mut found = Vec::new();
    for listener in &peer.proxy.listeners {
        if let Some(pool) = pools
            .iter()
            .find(|pool| pool.name == listener.pool && !cover_listener(table, listener))
        {
            found.push((listener, *pool, format!("listener \"{}\" pool", listener.name)));
        }
    }
    // With passthrough, the client and the node agree on a protocol.
    for route in peer
        .catalog
        .routes()
        .iter()
        .filter(|route| route.enabled && !route.then.is_passthrough())
    {
        let named = &route.when.listeners;
        let applies = |listener: &&ListenerSettings| match listener.protocol {
            Protocol::Http(_) => named.is_empty() || named.contains(&listener.name),
            Protocol::Tcp(_) | Protocol::Proxy(_) => named.contains(&listener.name) && !route.when.needs_http(),
        };
        let has_node = |pool: &Pool| {
            route
                .then
                .node()
                .is_some_and(|id| pool.nodes.iter().any(|node| node.id == *id))
        };
        for pool in pools
            .iter()
            .filter(|pool| route.then.pools().any(|name| *name == pool.name) || has_node(pool))
        {
            let key = format!(
                "route \"{}\" then.{}",
                route.name,
                find_key_of_pool(&route.then, &pool.name)
            );
            found.extend(
                peer.proxy
                    .listeners
                    .iter()
                    .filter(applies)
                    .map(|listener| (listener, *pool, key.clone())),
            );
        }
    }
    found
}

/// Returns the key in the actions of a route that leads to a pool.
fn find_key_of_pool(then: &Actions, pool: &PoolName) -> &'static str {
    match &then.end {
        Some(FinalAction::Forward(Forward {
            to: ForwardTarget::Pool(to),
            ..
        })) if to == pool => "pool",
        Some(FinalAction::Forward(Forward { fallback: Some(to), .. })) if to.pool == *pool => "fallback.pool",
        _ if then.check.as_ref().is_some_and(|check| check.pool == *pool) => "check.pool",
        _ if then.mirror.as_ref().is_some_and(|mirror| mirror.pool == *pool) => "mirror.pool",
        _ => "node",
    }
}

/// Warns of settings for HTTP requests in pools that only `tcp` listeners use. There is no warning if a route uses the
/// pool, because it may apply to requests.
fn warn_of_http_settings_for_tcp(reader: &mut DocumentReader, peer: &PeerSettings) {
    let (http, tcp): (Vec<_>, Vec<_>) = peer
        .proxy
        .listeners
        .iter()
        .partition(|listener| matches!(listener.protocol, Protocol::Http(_)));
    let of_routes = peer.catalog.routes().iter().flat_map(|route| route.then.pools());
    let mut seen: HashSet<&PoolName> = http.iter().map(|listener| &listener.pool).chain(of_routes).collect();
    for pool in tcp
        .iter()
        .filter(|listener| seen.insert(&listener.pool))
        .filter_map(|of| peer.catalog.pool(&of.pool))
    {
        let hash = (pool.strategy == Strategy::ConsistentHash && pool.hash.is_of_requests()).then_some("hash");
        let sticky = pool
            .sticky_by()
            .filter(|by| !matches!(by, Sticky::Key(key) if !key.is_of_requests()));
        for key in hash.into_iter().chain(sticky.map(|_| "sticky")).chain(HTTP_KEYS) {
            let key = format!("pool \"{}\" {key}", pool.name);
            if reader.is_written(&key) {
                reader.warn(
                    &key,
                    "it has no effect: it applies to HTTP requests, but only tcp listeners use this pool",
                );
            }
        }
    }
}

/// Returns the protocol of the nodes in a pool according to their health checks, if it is not HTTP/1.1.
fn non_http_protocol(pool: &Pool) -> Option<&'static str> {
    // A check at another port says nothing about the port for requests.
    let has_check_ports = pool.nodes.iter().any(|node| node.check_port.is_some());
    let checks = pool
        .checks
        .iter()
        .skip(usize::from(has_check_ports))
        .filter(|check| check.port.is_none());
    let kinds: Vec<&CheckKind> = checks.map(|check| &check.kind).collect();
    if kinds.iter().any(|kind| matches!(kind, CheckKind::Http(_))) {
        return None;
    }
    kinds.into_iter().find_map(|kind| match kind {
        CheckKind::Grpc(_) => Some(GRPC),
        CheckKind::Mqtt(_) => Some("MQTT"),
        CheckKind::Mysql(_) => Some("MySQL"),
        CheckKind::Postgres(_) => Some(POSTGRES),
        _ => None,
    })
}
