//! `[[pool]]`: groups of nodes that serve the same application.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use super::Overrides;
use super::address_warnings::warn_of_addresses;
use super::check::read_checks;
use super::hash_key::HASH;
use super::node::{ParsedNode, read_node};
use super::request_handling::{read_queue_and_connections, read_request_handling};
use super::sticky::read_sticky;
use super::strategies::StrategyByRegion;
use super::tls_profile::TlsProfileName;
use crate::document::{Bool, Choice, SectionReader, ValueOrigin, name_type};
use crate::model::{
    AlertPolicy, HostHeaderSource, ObserverPolicy, PanicMode, Pool, PoolName, RegionStrategy, Scaling, Sticky, Strategy,
};

/// Setting type for the strategy that selects a region.
pub const REGION_STRATEGY: Choice<RegionStrategy> = Choice::new(&RegionStrategy::ALL);

/// Setting type for the balancing strategy of a pool.
pub const STRATEGY: Choice<Strategy> = Choice { words: &Strategy::ALL, aliases: &Strategy::ALIASES };

const HOST_SENT: Choice<HostHeaderSource> =
    Choice::new(&[("client", HostHeaderSource::Client), ("node", HostHeaderSource::Node)]);
const OBSERVE: Choice<ObserverPolicy> =
    Choice::new(&[("divided", ObserverPolicy::Divided), ("everywhere", ObserverPolicy::Everywhere)]);

const PANIC: Choice<PanicMode> = Choice::new(&[("open", PanicMode::Open), ("closed", PanicMode::Closed)]);

/// Settings read from one `[[pool]]`. A field that is `None` was missing or invalid, which is already reported.
pub struct ParsedPool {
    /// Name of the pool, with its place in the document.
    pub name: Option<(PoolName, ValueOrigin)>,
    /// Nodes of the pool.
    pub nodes: Vec<ParsedNode>,
    /// The pool itself.
    pub pool: Option<Pool>,
    /// Keys in the document that concern HTTP requests, and therefore have no effect on TCP relays.
    pub of_requests: Vec<(ValueOrigin, String)>,
    /// Place of the key `tls` in the document, or of the pool if it is not set.
    pub tls_origin: ValueOrigin,
    /// Place of the pool in the document and its name in messages, if it has no nodes.
    pub(super) without_nodes: Option<(ValueOrigin, String)>,
}

pub(super) fn read_pools(s: &mut SectionReader<'_, '_, '_>, over: &Overrides, alerts: &AlertPolicy) -> Vec<ParsedPool> {
    let read = s.list("pool", "A group of nodes that serve the same application.", |s| read_pool(s, over, alerts));
    warn_of_shared_cookies(s, &read);
    read
}

/// Warns about pools that use the same name for their session cookies.
fn warn_of_shared_cookies(s: &mut SectionReader<'_, '_, '_>, read: &[ParsedPool]) {
    let mut first: BTreeMap<&str, &PoolName> = BTreeMap::new();
    for read in read {
        let (Some((name, origin)), Some(pool)) = (&read.name, &read.pool) else { continue };
        let Some(Sticky::Cookie(cookie)) = &pool.sticky else { continue };
        match first.entry(&cookie.name) {
            Entry::Vacant(place) => {
                place.insert(name);
            }
            // A pool that is defined twice is reported.
            Entry::Occupied(other) if *other.get() == name => {}
            Entry::Occupied(other) => {
                let message = format!(
                    "pool \"{}\" has a cookie of the same name: in a browser that uses both pools, each overwrites the \
                     cookie of the other; set another name",
                    other.get()
                );
                s.reader().report_warning(origin.clone(), format!("pool \"{name}\" sticky.name"), message);
            }
        }
    }
}

fn read_pool(s: &mut SectionReader<'_, '_, '_>, over: &Overrides, alerts: &AlertPolicy) -> ParsedPool {
    let name: Option<PoolName> = s.read_required("name", &name_type(), "Name of the pool, unique in the catalog.");
    if let Some(name) = &name {
        s.set_name("pool", name, "");
    }
    // The order of these calls is the order of the keys in the reference.
    let pool = Pool::new(name.clone().unwrap_or_else(placeholder_name));
    let pool = read_node_selection(s, pool, over);
    let pool = read_health(s, pool, over);
    let pool = read_request_handling(s, pool);
    let pool = read_queue_and_connections(s, pool);
    let pool = read_automation(s, pool, over, alerts);
    let mut read = Vec::new();
    let above = format!("{} ", s.name());
    let nodes =
        s.long_list("node", "A node of the pool. Requests are sent to it.", |s| read_node(s, &above, &mut read));

    warn_of_addresses(s, &pool, &read);
    warn_of_unused_keys(s, &pool, &read);
    let of_requests = find_http_only_keys(s, &pool);
    // A region that is named in `scaling` needs no nodes, because scaling starts the first one.
    let is_started = |scaling: &Scaling| scaling.enabled && scaling.min_nodes > 0 && scaling.regions.is_some();
    let has_unread_nodes = s.may_have_unread_elements("node");
    let may_have_nodes = s.reader().is_damaged() || has_unread_nodes;
    if has_unread_nodes {
        // The mistake in the list is reported. A node without a name keeps references to nodes from being reported too.
        let place = s.name().to_owned();
        read.push(ParsedNode { id: None, address: None, server: None, region: None, check_port: None, place });
    }
    let is_empty = nodes.is_empty() && !pool.scaling.as_ref().is_some_and(is_started) && !may_have_nodes;
    // Invalid scaling might start nodes.
    let is_empty = is_empty && !s.has_fault("scaling") && !s.has_misspelling_of("scaling");
    let without_nodes = is_empty.then(|| (s.origin(), s.name().to_owned()));
    let origin = s.key_origin("name");
    ParsedPool {
        pool: name.is_some().then(|| Pool { nodes: nodes.into_iter().flatten().collect(), ..pool }),
        name: name.map(|name| (name, origin)),
        nodes: read,
        of_requests,
        tls_origin: s.key_origin("tls"),
        without_nodes,
    }
}

/// Reads a pool's settings for selecting the node of a request.
fn read_node_selection(s: &mut SectionReader<'_, '_, '_>, pool: Pool, over: &Overrides) -> Pool {
    let strategy = s.read_key_with_override(
        "strategy",
        &STRATEGY,
        pool.strategy,
        "How a node is selected. `health_score` takes the better of two random nodes, by latency and load. \
         `consistent_hash` sends the same client or resource to the same node.",
        over.strategy.as_ref(),
    );
    let strategies = s.read_key(
        "strategies",
        &StrategyByRegion,
        BTreeMap::new(),
        "Other strategies for some regions, by name of the region.",
    );
    let region_strategy = s.read_key_with_override(
        "region_strategy",
        &REGION_STRATEGY,
        pool.region_strategy,
        "How a region is selected, if the pool has nodes in several. `nearest`: the region of the client, then those \
            in its `prefer`, then that of the peer, then any. Regions without a node that can take the request are \
            skipped.",
        over.region_strategy.as_ref(),
    );
    let hash = s.read_key("hash", &HASH, pool.hash, "What `consistent_hash` uses to select a node.");
    let exact = s.read_key(
        "exact",
        &Bool,
        pool.exact,
        "With `health_score`: selects the best node instead of the better of two random nodes. Several peers with the \
         same scores then select the same node at the same time.",
    );
    let (sticky, sticky_fallback) = s
        .optional_table(
            "sticky",
            "Session persistence: keeps a session on its node. Without this section, the strategy selects a node for \
             each request.",
            |s| read_sticky(s, &pool.name),
        )
        .flatten()
        .unzip();
    Pool {
        strategy,
        strategies,
        region_strategy,
        hash,
        exact,
        sticky,
        sticky_fallback: sticky_fallback.unwrap_or_default(),
        ..pool
    }
}

/// Reads a pool's settings for health checks, for connections to nodes, and for the case that no node is healthy.
fn read_health(s: &mut SectionReader<'_, '_, '_>, pool: Pool, over: &Overrides) -> Pool {
    let checks = read_checks(s, over);
    let panic = if checks.identify_nodes() { PanicMode::Closed } else { pool.panic };
    Pool {
        checks,
        observe: s.read_key(
            "observe",
            &OBSERVE,
            pool.observe,
            "Which peers of a cluster check the nodes. `divided`: the peers share the checks, those in the region of a \
             node first, so that more peers do not cause more checks. `everywhere`: every peer checks every node, for \
             networks in which not every peer can reach the same nodes.",
        ),
        host_sent: s.read_key(
            "host",
            &HOST_SENT,
            pool.host_sent,
            "The `Host` header of requests to nodes: as sent by the client, or the host of the node. Nodes in networks \
             of other providers usually need the latter.",
        ),
        tls: s.read_optional(
            "tls",
            &TlsProfileName,
            "none",
            "The TLS profile for connections to the nodes: the name of a `[[tls]]` in the file of each peer. A peer \
             without this profile does not use the nodes. If not set, nodes with https:// in their address use TLS \
             with the CA certificates of the system.",
        ),
        panic: s.read_key_with_derived_default(
            "panic",
            &PANIC,
            panic,
            "`open`; `closed` if a health check contains `{node}`",
            "What happens if no node is usable: `open` tries nodes that are down, because one may still respond; \
             `closed` responds with 503.",
        ),
        ..pool
    }
}

/// Reads a pool's settings for automatic changes to its nodes, and for its alerts.
fn read_automation(s: &mut SectionReader<'_, '_, '_>, pool: Pool, over: &Overrides, alerts: &AlertPolicy) -> Pool {
    Pool {
        failover: s.optional_table(
            "failover",
            "Moves nodes to other servers. Without this section, no node is moved automatically.",
            super::failover::read_node_failover,
        ),
        scaling: s
            .optional_table(
                "scaling",
                "Starts and stops nodes, in each region separately. Without this section, no node is started or \
                 stopped.",
                |s| super::scaling::read_scaling(s, &over.scaling),
            )
            .flatten(),
        speed_test: s.optional_table(
            "speed_test",
            "Regular speed tests of the nodes. Without this section, nodes are only tested on request, and only the \
             time to connect is measured.",
            super::speed_test::read_speed_test,
        ),
        alerts: s
            .optional_table("alerts", "Alert settings for this pool, if they differ from `[alerts]`.", |s| {
                super::alert::read_alert_policy(s, Some(alerts))
            })
            .map(Arc::new),
        ..pool
    }
}

/// Warns of keys that have no effect with the other settings of the pool.
fn warn_of_unused_keys(s: &mut SectionReader<'_, '_, '_>, pool: &Pool, nodes: &[ParsedNode]) {
    let strategy = pool.strategy;
    let has_scores =
        strategy == Strategy::HealthScore || pool.strategies.values().any(|of| *of == Strategy::HealthScore);
    for (key, needed, met) in
        [("hash", "consistent_hash", strategy == Strategy::ConsistentHash), ("exact", "health_score", has_scores)]
    {
        if s.is_set(key) && !met && !s.has_fault("strategy") {
            let (origin, path) = (s.key_origin(key), s.key_path(key));
            let message = format!("it has no effect with strategy {strategy}; only {needed} uses it");
            s.reader().report_warning(origin, path, message);
        }
    }
    if s.is_set("queue_timeout") && pool.queue == 0 {
        let (origin, path) = (s.key_origin("queue_timeout"), s.key_path("queue_timeout"));
        s.reader().report_warning(origin, path, "it has no effect: with queue = 0, no request waits");
    }
    if s.has_fault("health") {
        return;
    }
    if s.is_set("cut_lagging_after") && pool.checks.postgres().is_none() {
        let (origin, path) = (s.key_origin("cut_lagging_after"), s.key_path("cut_lagging_after"));
        let message = "it has no effect: only a check of type \"postgres\" measures how far a replica lags behind";
        s.reader().report_warning(origin, path, message);
    }
    let first = &pool.checks.first().kind;
    if !first.uses_port() {
        let message = format!("it has no effect: the first health check of the pool has type \"{}\"", first.name());
        for node in nodes {
            if let Some(origin) = &node.check_port {
                s.reader().report_warning(origin.clone(), format!("{} check_port", node.place), message.clone());
            }
        }
    }
}

/// Returns the keys of a pool that concern HTTP requests, with their places in the document.
fn find_http_only_keys(s: &SectionReader<'_, '_, '_>, pool: &Pool) -> Vec<(ValueOrigin, String)> {
    let hashes_requests = pool.strategy == Strategy::ConsistentHash && pool.hash.is_of_requests();
    let sticks_to_requests = match &pool.sticky {
        Some(Sticky::Cookie(_)) => true,
        Some(Sticky::Key(key)) => key.is_of_requests(),
        None => false,
    };
    let keys = [
        ("hash", hashes_requests),
        ("sticky", sticks_to_requests),
        ("host", true),
        ("response_timeout", true),
        ("avoid_silent_nodes", true),
        ("avoid_failing_nodes", true),
        ("accept_invalid_responses", true),
        ("http2", true),
        ("max_body", true),
        ("buffer", true),
    ];
    let keys = keys.into_iter().filter(|(key, concerns_requests)| *concerns_requests && s.is_set(key));
    keys.map(|(key, _)| (s.key_origin(key), s.key_path(key))).collect()
}

/// Returns a placeholder for the invalid name of a pool. The pool that it is used for is dropped.
fn placeholder_name() -> PoolName {
    "unnamed".parse().expect("`unnamed` is a legal name")
}
