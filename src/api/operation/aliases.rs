//! The names that users know in place of generated ones: any host for a site and its pool, and the address for a node.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use evenkeel_core::model::{
    FinalAction, Forward, ForwardTarget, HostPattern, NodeAddress, NodeId, PathPattern, PoolName, Route,
    parse_typed_host,
};
use evenkeel_core::view::View;

use super::error::ApiError;

/// Maximum number of candidates that the error for an ambiguous name lists.
const CANDIDATES_MAX: usize = 20;

/// Returns the name of the site that lists this host. A wildcard stands only for itself, so that a misspelled host
/// never selects another site.
pub(crate) fn site_with_host<'r>(routes: impl IntoIterator<Item = &'r Route>, text: &str) -> Option<&'r HostPattern> {
    let host = parse_typed_host(text).ok()?;
    routes
        .into_iter()
        .filter(|route| route.when.hosts.contains(&host))
        .find_map(|route| route.site.as_ref())
}

/// Returns the pool of a site, `www.example.com`, or of one of its paths, `www.example.com/api`. `None`: the text is
/// the name of a pool, or names no site.
pub(super) fn pool_of_site(view: &View, text: &str) -> Result<Option<PoolName>, ApiError> {
    if text.parse().is_ok_and(|name: PoolName| view.pool(&name).is_some()) {
        return Ok(None);
    }

    let host_and_path = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    let (host, path) = host_and_path.split_at(host_and_path.find('/').unwrap_or(host_and_path.len()));
    let routes = || view.routes().entries().iter().map(|entry| &entry.route);
    let Some(site) = site_with_host(routes(), host) else {
        return Ok(None);
    };

    let mut pools_of_other_paths = BTreeSet::new();
    for route in routes().filter(|route| route.site.as_ref() == Some(site)) {
        let Some(FinalAction::Forward(Forward {
            to: ForwardTarget::Pool(pool),
            ..
        })) = &route.then.end
        else {
            continue;
        };
        let route_path = route.when.paths.first().map_or("", PathPattern::as_str);
        if route_path == path {
            return Ok(Some(pool.clone()));
        }
        pools_of_other_paths.insert(pool);
    }

    // The host alone is enough if the site has a single pool, for example files at `/` and a pool at `/api`.
    if path.is_empty() && pools_of_other_paths.len() == 1 {
        return Ok(pools_of_other_paths.pop_first().cloned());
    }

    Err(no_pool_error(site, path, &pools_of_other_paths))
}

/// Returns the error for a path of a site that has no pool. The hint lists `site_pools`.
fn no_pool_error(site: &HostPattern, path: &str, site_pools: &BTreeSet<&PoolName>) -> ApiError {
    let names: Vec<&str> = site_pools
        .iter()
        .take(CANDIDATES_MAX)
        .map(|pool| pool.as_str())
        .collect();
    let hint = if names.is_empty() {
        "`evenkeel sites` shows what it serves.".to_owned()
    } else {
        format!("Name one of its pools: {}.", names.join(", "))
    };
    let message = format!(
        "Site {site} has no pool for {:?}",
        if path.is_empty() { "/" } else { path }
    );
    ApiError::new(StatusCode::NOT_FOUND, "unknown_pool", message, hint)
}

/// Returns true if a text is this address, with or without its scheme.
pub(crate) fn is_same_address(text: &str, address: &NodeAddress) -> bool {
    (NodeAddress::SETTING.parse)(text).is_ok_and(|typed| typed.host == address.host && typed.port == address.port)
}

/// Returns the only node with an address. `None`: the text is an id, or no node has this address.
pub(super) fn node_with_address(view: &View, text: &str) -> Result<Option<NodeId>, ApiError> {
    if text.parse::<NodeId>().is_ok() {
        return Ok(None);
    }

    let nodes = view.pools().flat_map(|pool| &pool.nodes).map(|view| view.settings());
    let found: Vec<_> = nodes
        .filter(|node| is_same_address(text, &node.address))
        .take(CANDIDATES_MAX)
        .collect();
    if found.len() <= 1 {
        return Ok(found.first().map(|node| node.id.clone()));
    }

    let names: Vec<_> = found
        .iter()
        .map(|node| format!("{} (region {})", node.id, view.region_of(node)))
        .collect();
    let hint = format!("Name one of them: {}.", names.join(", "));
    Err(ApiError::new(
        StatusCode::NOT_FOUND,
        "unknown_node",
        format!("Several nodes have the address {text}"),
        hint,
    ))
}
