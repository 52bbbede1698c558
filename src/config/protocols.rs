//! Warnings about pools whose nodes do not support the protocol of their requests.

use std::collections::HashSet;

use evenkeel_core::model::{
    Actions, CheckKind, FinalAction, Forward, ForwardTarget, Pool, PoolName, Route, Sticky, Strategy,
};
use evenkeel_core::route::Table;
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::{ListenerSettings, Protocol};

use super::finding::MissingPart;
use super::routes::cover_listener;
use crate::peer::PeerSettings;

/// Names of the protocols that nodes with these checks use.
const GRPC: &str = "gRPC";
const POSTGRES: &str = "PostgreSQL";

/// The keys of a pool that concern only HTTP requests.
const HTTP_KEYS: [&str; 10] = [
    "idle_connections",
    "host",
    "response_timeout",
    "avoid_silent_nodes",
    "avoid_failing_nodes",
    "avoid_failing_regions",
    "accept_invalid_responses",
    "http2",
    "max_body",
    "buffer",
];

/// A pool that gets traffic from a listener.
struct Target<'p> {
    listener: &'p ListenerSettings,
    pool: &'p Pool,
    /// The setting that sends the traffic to the pool, such as `listener "web" pool`.
    key: String,
}

/// Warns if clients cannot use the nodes of a pool, because a listener does not speak the protocol of their health
/// checks. The checks would succeed, and every request would fail. Also warns of settings for HTTP that do not apply.
pub(super) fn warn_of_protocol_mismatches(reader: &mut DocumentReader, peer: &PeerSettings, table: &Table) {
    let mut warned = HashSet::new();
    for Target { listener, pool, key } in find_targets(peer, table) {
        if let Some(mismatch) = find_mismatch(listener, pool, key)
            && warned.insert(mismatch.key.clone())
        {
            reader.warn(&mismatch.key, mismatch.message);
        }
    }

    warn_of_http_settings_for_tcp(reader, peer);
}

/// Finds the reason why the clients of a listener cannot use a pool. `key` is the setting that leads to the pool.
fn find_mismatch(listener: &ListenerSettings, pool: &Pool, key: String) -> Option<MissingPart> {
    let pool_name = &pool.name;
    let listener_name = &listener.name;
    let has_tls = listener.tls.is_some();
    let move_tls = format!("remove [listener.tls], and set up TLS on the nodes of pool \"{pool_name}\"");

    let message = match (&listener.protocol, non_http_protocol(pool)?) {
        (Protocol::Http(_), GRPC) if pool.http2 => return None,
        (Protocol::Http(_), protocol) => {
            let cure = if protocol == GRPC {
                "add http2 = true to the pool"
            } else {
                "use a listener with protocol = \"tcp\""
            };
            let cause = format!("the check of pool \"{pool_name}\" says that they use {protocol}");
            format!("every request will fail: nodes get requests over HTTP/1.1, but {cause}; {cure}")
        }
        // Such a listener selects no protocol in the TLS handshake, and gRPC clients need HTTP/2.
        (Protocol::Tcp(_), GRPC) if has_tls => {
            let cause = "has protocol = \"tcp\" and [listener.tls], so it does not negotiate HTTP/2 (ALPN)";
            format!("gRPC clients will close the connection: listener \"{listener_name}\" {cause}; {move_tls}")
        }
        // PostgreSQL clients and servers negotiate TLS within their own protocol, as health checks do.
        (Protocol::Tcp(_), POSTGRES) if has_tls => {
            let cause = "has [listener.tls], but they negotiate TLS with the server";
            format!("PostgreSQL clients cannot connect: listener \"{listener_name}\" {cause}; {move_tls}")
        }
        // With a role, a listener forwards the data as it is.
        (Protocol::Tcp(_), POSTGRES) if listener.role().is_none() => return find_tls_to_postgres(listener, pool),
        _ => return None,
    };

    Some(MissingPart { key, message })
}

/// Finds the setting of a pool that wraps the connections of PostgreSQL clients in TLS.
fn find_tls_to_postgres(listener: &ListenerSettings, pool: &Pool) -> Option<MissingPart> {
    let key = if pool.tls.is_some() {
        "tls".to_owned()
    } else {
        let node = pool.nodes.iter().find(|node| node.address.tls)?;
        format!("node \"{}\" address", node.id)
    };

    let message = format!(
        "the health check succeeds, but clients of listener \"{}\" cannot connect, because they negotiate TLS with \
         the server; remove TLS here, and set `tls` in the health check",
        listener.name
    );
    Some(MissingPart::new("pool", pool.name.as_str(), &key, message))
}

/// Returns each way in which a listener reaches a pool that does not speak HTTP/1.1: as its own pool, or by a route.
fn find_targets<'p>(peer: &'p PeerSettings, table: &Table) -> Vec<Target<'p>> {
    let non_http_pools: Vec<&Pool> = peer
        .catalog
        .pools()
        .iter()
        .filter(|pool| non_http_protocol(pool).is_some())
        .collect();

    let mut targets = Vec::new();
    for listener in &peer.proxy.listeners {
        // The pool of a listener gets no traffic if routes cover everything that the listener accepts.
        if let Some(pool) = non_http_pools.iter().find(|pool| pool.name == listener.pool)
            && !cover_listener(table, listener)
        {
            let key = format!("listener \"{}\" pool", listener.name);
            targets.push(Target { listener, pool, key });
        }
    }

    for route in peer.catalog.routes() {
        targets.extend(find_targets_of_route(route, &non_http_pools, &peer.proxy.listeners));
    }
    targets
}

/// Returns a target for each of `pools` that the route leads to, at each listener where the route applies.
fn find_targets_of_route<'p>(route: &Route, pools: &[&'p Pool], listeners: &'p [ListenerSettings]) -> Vec<Target<'p>> {
    // With passthrough, the client and the node agree on a protocol.
    if !route.enabled || route.then.is_passthrough() {
        return Vec::new();
    }

    let mut targets = Vec::new();
    for &pool in pools.iter().filter(|pool| leads_to(&route.then, pool)) {
        let action = find_key_of_pool(&route.then, &pool.name);
        for listener in listeners.iter().filter(|listener| applies_at(route, listener)) {
            let key = format!("route \"{}\" then.{action}", route.name);
            targets.push(Target { listener, pool, key });
        }
    }
    targets
}

fn applies_at(route: &Route, listener: &ListenerSettings) -> bool {
    let named = &route.when.listeners;
    match listener.protocol {
        Protocol::Http(_) => named.is_empty() || named.contains(&listener.name),
        Protocol::Tcp(_) | Protocol::Proxy(_) => named.contains(&listener.name) && !route.when.needs_http(),
    }
}

/// Returns true if the actions of a route name a pool or one of its nodes.
fn leads_to(then: &Actions, pool: &Pool) -> bool {
    let names_node = then
        .node()
        .is_some_and(|id| pool.nodes.iter().any(|node| node.id == *id));
    names_node || then.pools().any(|name| *name == pool.name)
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
    let route_pools = peer.catalog.routes().iter().flat_map(|route| route.then.pools());
    let http_pools: HashSet<&PoolName> = http.iter().map(|listener| &listener.pool).chain(route_pools).collect();

    let mut seen = HashSet::new();
    for listener in tcp {
        if http_pools.contains(&listener.pool) {
            continue;
        }
        let is_new_pool = seen.insert(&listener.pool);
        if !is_new_pool {
            continue;
        }
        let Some(pool) = peer.catalog.pool(&listener.pool) else {
            continue;
        };

        for key in keys_for_requests(pool) {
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

/// Returns the keys that concern only HTTP requests, with the values that they have in this pool.
fn keys_for_requests(pool: &Pool) -> Vec<&'static str> {
    let is_sticky_by_request = match pool.sticky_by() {
        Some(Sticky::Key(key)) => key.is_of_requests(),
        Some(_) => true,
        None => false,
    };

    let mut keys = Vec::new();
    if pool.strategy == Strategy::ConsistentHash && pool.hash.is_of_requests() {
        keys.push("hash");
    }
    if is_sticky_by_request {
        keys.push("sticky");
    }
    keys.extend(HTTP_KEYS);
    keys
}

/// Returns the protocol of the nodes in a pool according to their health checks, if it is not HTTP/1.1.
fn non_http_protocol(pool: &Pool) -> Option<&'static str> {
    // A check at another port says nothing about the port for requests. A check uses another port if it has a `port`,
    // or if it is the first check and a node has a `check_port`.
    let mut checks = pool.checks.iter();
    if pool.nodes.iter().any(|node| node.check_port.is_some()) {
        checks.next();
    }
    let checks_at_request_port = checks.filter(|check| check.port.is_none());
    let kinds: Vec<&CheckKind> = checks_at_request_port.map(|check| &check.kind).collect();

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
