//! Finds what a request names, or returns an error that suggests a similar name.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use evenkeel_core::model::{NodeId, PeerId, PoolName, RegionName};
use evenkeel_core::view::{NodeView, PoolView, View};

use super::aliases::{node_with_address, pool_of_site};
use super::error::ApiError;
use super::parse_name;
use crate::peer::Handles;

/// Returns the error for a node that does not exist.
pub(crate) fn unknown_node(view: &View, id: &str) -> ApiError {
    ApiError::unknown(
        "node",
        id,
        view.pools()
            .flat_map(|pool| pool.nodes.iter().map(|node| node.settings().id.as_str())),
    )
}

/// Parses the id of a node that this peer may not know yet, or not any more. Takes the address of a known node too.
pub(crate) fn parse_node_id(handles: &Handles, id: &str) -> Result<NodeId, ApiError> {
    let view = handles.view.load();
    match node_with_address(&view, id)? {
        Some(id) => Ok(id),
        None => id.parse().map_err(|_| unknown_node(&view, id)),
    }
}

/// Parses the parameter `node` of a list: an address, or an id that need not exist.
pub(crate) fn parse_node_filter(handles: &Handles, text: Option<&str>) -> Result<Option<NodeId>, ApiError> {
    let Some(name) = text else { return Ok(None) };
    match node_with_address(&handles.view.load(), name)? {
        Some(id) => Ok(Some(id)),
        None => parse_name("node", text),
    }
}

/// Parses the parameter `pool` of a list: a host of a site, or a name that need not exist.
pub(crate) fn parse_pool_filter(handles: &Handles, text: Option<&str>) -> Result<Option<PoolName>, ApiError> {
    let Some(name) = text else { return Ok(None) };
    match pool_of_site(&handles.view.load(), name) {
        Ok(Some(pool)) => Ok(Some(pool)),
        // A site without nodes may have had a pool, which is still in the history.
        Ok(None) | Err(_) => parse_name("pool", text),
    }
}

/// Returns the node with this id or address, with its pool.
pub(crate) fn find_node<'v>(view: &'v View, id: &str) -> Result<(&'v PoolView, &'v NodeView), ApiError> {
    let found = node_with_address(view, id)?
        .or_else(|| id.parse().ok())
        .and_then(|id| view.node(&id));
    found
        .map(|(pool, node)| (&**pool, &**node))
        .ok_or_else(|| unknown_node(view, id))
}

/// Returns the one of `names` that is written as `text`. `kind` is what they name, such as `pool`.
pub(crate) fn find_name<'n, T: Clone + Display + 'n>(
    kind: &'static str,
    text: &str,
    names: impl IntoIterator<Item = &'n T>,
) -> Result<T, ApiError> {
    let names: Vec<(String, &T)> = names.into_iter().map(|name| (name.to_string(), name)).collect();
    let found = names
        .iter()
        .find(|(name, _)| name == text)
        .map(|(_, name)| T::clone(name));
    found.ok_or_else(|| ApiError::unknown(kind, text, names.iter().map(|(name, _)| name.as_str())))
}

/// Returns the name of a pool in the view; `None` without a name.
pub(crate) fn find_pool(view: &View, name: Option<&str>) -> Result<Option<PoolName>, ApiError> {
    name.map(|name| find_pool_view(view, name).map(|found| found.settings().name.clone()))
        .transpose()
}

/// Returns the pool with this name, or that of the site with this host.
pub(crate) fn find_pool_view<'v>(view: &'v View, text: &str) -> Result<&'v Arc<PoolView>, ApiError> {
    let name = pool_of_site(view, text)?.or_else(|| text.parse().ok());
    let unknown = || ApiError::unknown("pool", text, view.pools().map(|pool| pool.settings().name.as_str()));

    name.and_then(|name| view.pool(&name)).ok_or_else(unknown)
}

/// Returns the name of a pool in the catalog, which the view may not have yet.
pub(crate) fn find_catalog_pool(handles: &Handles, name: &str) -> Result<PoolName, ApiError> {
    let found = find_name(
        "pool",
        name,
        handles.catalog.applied().catalog.pools().iter().map(|pool| &pool.name),
    );
    found.or_else(|unknown| pool_of_site(&handles.view.load(), name)?.ok_or(unknown))
}

/// Returns the id of this peer, or of one that it knows.
pub(crate) fn find_peer(handles: &Handles, id: &str) -> Result<PeerId, ApiError> {
    find_name(
        "peer",
        id,
        handles.state().peers.iter().map(|peer| &peer.id).chain([&handles.id]),
    )
}

/// Like `find_peer`, for questions about the past. It also knows the peers that have retired.
pub(crate) fn find_present_or_retired_peer(handles: &Handles, id: &str) -> Result<PeerId, ApiError> {
    let state = handles.state();
    let present = state.peers.iter().map(|peer| &peer.id).chain([&handles.id]);
    find_name("peer", id, present.chain(state.retired.keys()))
}

/// Nodes with their pools, by region. Contains only one pool if a request names one.
pub(crate) type NodesByRegion<'v> = BTreeMap<&'v RegionName, Vec<PoolNode<'v>>>;

pub(crate) type PoolNode<'v> = (&'v Arc<PoolView>, &'v Arc<NodeView>);

/// Groups the nodes by region. A region in which a pool is scaled is known before its first node has started.
pub(crate) fn group_by_region<'v>(view: &'v View, pool: Option<&PoolName>) -> NodesByRegion<'v> {
    let mut found = NodesByRegion::new();
    for pool_view in view.pools() {
        if pool.is_some_and(|name| pool_view.settings().name != *name) {
            continue;
        }

        for region in scaled_regions(pool_view) {
            found.entry(region).or_default();
        }
        for node in &pool_view.nodes {
            let region = view.region_of(node.settings());
            found.entry(region).or_default().push((pool_view, node));
        }
    }
    found
}

/// Returns the regions that the settings for scaling a pool name.
pub(crate) fn scaled_regions(pool: &PoolView) -> impl Iterator<Item = &RegionName> {
    pool.settings()
        .scaling
        .as_ref()
        .and_then(|scaling| scaling.regions.as_ref())
        .into_iter()
        .flatten()
}
