//! Warnings about pools whose nodes do not support the protocol of their requests.

use std::collections::{HashMap, HashSet};

use super::listener;
use crate::catalog::schema::{ParsedPool, ParsedRoute, ParsedSections};
use crate::document::{SectionReader, ValueOrigin};
use crate::model::{CheckKind, NodeAddress, Pool, PoolName, Route};
use crate::proxy::Protocol;
use crate::route::Table;

/// Warns if clients cannot use the nodes of a pool, because a listener does not speak the protocol of their health
/// checks. The checks would succeed, and every request would fail.
pub(super) fn warn_of_protocol_mismatches(
    s: &mut SectionReader<'_, '_, '_>,
    listeners: &[listener::ParsedListener],
    sections: &ParsedSections,
) {
    // The protocol or role of a listener may be missing here because it is invalid.
    if s.reader().faults.count() > 0 {
        return;
    }
    let pools = sections.pools.iter().filter_map(|read| read.pool.as_ref());
    let not_http: HashMap<&PoolName, &str> =
        pools.filter_map(|pool| Some((&pool.name, non_http_protocol(pool)?))).collect();
    if not_http.is_empty() {
        return;
    }
    warn_of_http_to_other_protocols(s, listeners, sections, &not_http);
    let targets = find_tcp_targets(listeners, sections);
    let leading_to = |protocol: &str| {
        let speaks = |target: &&TcpTarget<'_>| not_http.get(target.pool).is_some_and(|spoken| *spoken == protocol);
        targets.iter().filter(speaks).collect::<Vec<_>>()
    };
    warn_of_grpc_without_alpn(s, &leading_to(GRPC));
    warn_of_tls_for_postgres(s, &leading_to(POSTGRES), sections);
}

/// Warns if HTTP requests go to nodes whose health checks use another protocol. `not_http`: the pools of these nodes,
/// with their protocol.
fn warn_of_http_to_other_protocols(
    s: &mut SectionReader<'_, '_, '_>,
    listeners: &[listener::ParsedListener],
    sections: &ParsedSections,
    not_http: &HashMap<&PoolName, &str>,
) {
    let uses_http2 = |name: &PoolName| {
        sections.pools.iter().filter_map(|read| read.pool.as_ref()).any(|pool| pool.name == *name && pool.http2)
    };
    let mut warn = |key: String, pool: &PoolName, origin: &ValueOrigin| {
        if let Some(protocol) = not_http.get(pool) {
            let cure = match *protocol {
                GRPC if uses_http2(pool) => return,
                GRPC => "add http2 = true to the pool",
                _ => "use a listener with protocol = \"tcp\"",
            };
            let message = format!(
                "every request will fail: nodes get requests over HTTP/1.1, but the check of pool \"{pool}\" says that \
                 they use {protocol}; {cure}"
            );
            s.reader().report_warning(origin.clone(), key, message);
        }
    };
    let routes: Vec<Route> = sections.routes.iter().filter_map(|read| read.route.clone()).collect();
    let table = Table::of(&routes);
    for read in listeners {
        let (Some((name, _)), Some((pool, origin))) = (&read.name, &read.pool) else { continue };
        if listener::is_http(listeners, name) && !table.covers_listener(name) {
            warn(format!("{} pool", read.place), pool, origin);
        }
    }
    for read in sections.routes.iter().filter(|read| may_get_http_requests(read, listeners)) {
        for (key, pool, origin) in &read.pools {
            warn(format!("{} {key}", read.place), pool, origin);
        }
        if let Some((id, origin)) = &read.node {
            let mut pools = sections.pools.iter().filter_map(|read| read.pool.as_ref());
            if let Some(pool) = pools.find(|pool| pool.nodes.iter().any(|node| node.id == *id)) {
                warn(format!("{} then.node", read.place), &pool.name, origin);
            }
        }
    }
}

/// A pool to which connections of a `tcp` listener may go.
struct TcpTarget<'a> {
    listener: &'a listener::ParsedListener,
    pool: &'a PoolName,
    /// Name of the setting that leads to the pool.
    key: String,
    /// Place of this setting in the document.
    origin: &'a ValueOrigin,
}

impl TcpTarget<'_> {
    fn has_listener_tls(&self) -> bool {
        self.listener.listener.as_ref().is_some_and(|listener| listener.tls.is_some())
    }
}

/// Returns the pools to which the `tcp` listeners and their routes lead.
fn find_tcp_targets<'a>(listeners: &'a [listener::ParsedListener], sections: &'a ParsedSections) -> Vec<TcpTarget<'a>> {
    let is_tcp = |read: &&listener::ParsedListener| {
        read.listener.as_ref().is_some_and(|listener| matches!(listener.protocol, Protocol::Tcp(_)))
    };
    let routes: Vec<Route> = sections.routes.iter().filter_map(|read| read.route.clone()).collect();
    let table = Table::of(&routes);
    let mut found = Vec::new();
    for listener in listeners.iter().filter(is_tcp) {
        let Some((name, _)) = &listener.name else { continue };
        let target =
            |key: String, pool: &'a PoolName, origin: &'a ValueOrigin| TcpTarget { listener, pool, key, origin };
        if let Some((pool, origin)) = &listener.pool
            && !table.covers_tcp_listener(name)
        {
            found.push(target(format!("{} pool", listener.place), pool, origin));
        }
        let applies = |route: &Route| route.enabled && !route.when.needs_http() && route.when.listeners.contains(name);
        for read in sections.routes.iter().filter(|read| read.route.as_ref().is_some_and(applies)) {
            for (key, pool, origin) in &read.pools {
                found.push(target(format!("{} {key}", read.place), pool, origin));
            }
            let mut pools = sections.pools.iter().filter_map(|read| read.pool.as_ref());
            if let Some((id, origin)) = &read.node
                && let Some(pool) = pools.find(|pool| pool.nodes.iter().any(|node| node.id == *id))
            {
                found.push(target(format!("{} then.node", read.place), &pool.name, origin));
            }
        }
    }
    found
}

/// Warns if a `tcp` listener with TLS forwards connections to gRPC servers. Such a listener selects no protocol in the
/// TLS handshake (ALPN), and gRPC clients close a connection without HTTP/2. `targets`: the pools of these servers.
fn warn_of_grpc_without_alpn(s: &mut SectionReader<'_, '_, '_>, targets: &[&TcpTarget<'_>]) {
    for TcpTarget { listener, pool, key, origin } in targets.iter().filter(|target| target.has_listener_tls()) {
        let message = format!(
            "gRPC clients will close the connection: {} has protocol = \"tcp\" and [listener.tls], so it does not \
             negotiate HTTP/2 (ALPN); remove [listener.tls], and set up TLS on the nodes of pool \"{pool}\"",
            listener.place
        );
        s.reader().report_warning(ValueOrigin::clone(origin), key.clone(), message);
    }
}

/// Warns if PostgreSQL clients cannot connect because a listener uses TLS with them, or with their servers. They
/// negotiate TLS with each other, within their own protocol. Health checks do that too, so they succeed. `targets`: the
/// pools of these servers.
fn warn_of_tls_for_postgres(s: &mut SectionReader<'_, '_, '_>, targets: &[&TcpTarget<'_>], sections: &ParsedSections) {
    for TcpTarget { listener, pool, key, origin } in targets.iter().filter(|target| target.has_listener_tls()) {
        let message = format!(
            "PostgreSQL clients cannot connect: {} has [listener.tls], but they negotiate TLS with the server; remove \
             [listener.tls], and set up TLS on the nodes of pool \"{pool}\"",
            listener.place
        );
        s.reader().report_warning(ValueOrigin::clone(origin), key.clone(), message);
    }
    let mut warned = HashSet::new();
    // With a role, a listener forwards the data as it is.
    for TcpTarget { listener, pool, .. } in targets.iter().filter(|target| target.listener.role.is_none()) {
        if !warned.insert(*pool) {
            continue;
        }
        let read = sections.pools.iter().find(|read| read.pool.as_ref().is_some_and(|of| of.name == **pool));
        if let Some((key, origin, cure)) = read.and_then(find_node_tls) {
            let message = format!(
                "the health check succeeds, but clients of {} cannot connect, because they negotiate TLS with the \
                 server; {cure}",
                listener.place
            );
            s.reader().report_warning(origin.clone(), key, message);
        }
    }
}

/// Returns the setting because of which connections to the PostgreSQL servers of a pool use TLS, with its place in the
/// document, and how to use TLS only for the health check.
fn find_node_tls(read: &ParsedPool) -> Option<(String, &ValueOrigin, String)> {
    let pool = read.pool.as_ref()?;
    let has_own_setting = pool.checks.iter().any(|check| check.transport.is_some());
    let (key, origin, cure, for_check) = match &pool.tls {
        Some(profile) => {
            let key = format!("pool \"{}\" tls", pool.name);
            (key, &read.tls_origin, "remove it".to_owned(), format!("write tls = \"{profile}\""))
        }
        None => {
            let mut addresses = read.nodes.iter().filter_map(|node| Some((&node.place, node.address.as_ref()?)));
            let (place, (address, origin)) = addresses.find(|(_, (address, _))| address.tls)?;
            let plain = NodeAddress { tls: false, ..address.clone() };
            (format!("{place} address"), origin, format!("write \"{plain}\""), "tls = true".to_owned())
        }
    };
    let cure = if has_own_setting { cure } else { format!("{cure}, and {for_check} in the health check") };
    Some((key, origin, cure))
}

/// Returns true if requests of a listener in this file can match the route.
fn may_get_http_requests(read: &ParsedRoute, listeners: &[listener::ParsedListener]) -> bool {
    let Some(route) = read.route.as_ref().filter(|route| route.enabled) else { return false };
    let named = &route.when.listeners;
    let mut names = listeners.iter().filter_map(|read| read.name.as_ref()).map(|(name, _)| name);
    names.any(|name| listener::is_http(listeners, name) && (named.is_empty() || named.contains(name)))
}

/// Names of the protocols that nodes with these checks use.
const GRPC: &str = "gRPC";
const POSTGRES: &str = "PostgreSQL";

/// Returns the protocol of the nodes in a pool according to their health checks, if it is not HTTP/1.1.
fn non_http_protocol(pool: &Pool) -> Option<&'static str> {
    // A check at another port says nothing about the port for requests.
    let has_check_ports = pool.nodes.iter().any(|node| node.check_port.is_some());
    let checks = pool.checks.iter().skip(usize::from(has_check_ports)).filter(|check| check.port.is_none());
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
