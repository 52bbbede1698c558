//! Paths of the systems that Evenkeel replaces, with their field names. A country there is a region here. The handlers
//! here read these formats, and call the same functions as the others. `/api/v1` has every function of these paths,
//! too.

pub(crate) mod countries;
pub(crate) mod region_endpoints;
pub(crate) mod regional;
pub(crate) mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use super::nodes::endpoints::endpoints;
pub(crate) use countries::{
    StrategyRequest, best_node, current_metrics, list_nodes, rebalance, set_strategy, stats, strategies,
};
pub(crate) use regional::{
    RegionEndpointRequest, RegionStrategyRequest, add, regions, remove, set_region_strategy, status,
};
pub(crate) use rules::{RoutingRule, create, delete, rules};

use evenkeel_core::model::{PoolName, RegionName};
use evenkeel_core::view::{NodeView, PoolView, View};

use super::operation::error::ApiError;

/// Returns true if the node is healthy by the definition of the systems that Evenkeel replaces.
pub(crate) fn is_healthy(node: &NodeView) -> bool {
    node.is_usable()
}

/// Nodes with their pools, by region. Contains only one pool if a request names one.
pub(crate) type NodesByRegion<'v> = BTreeMap<&'v RegionName, Vec<PoolNode<'v>>>;
pub(crate) type PoolNode<'v> = (&'v Arc<PoolView>, &'v Arc<NodeView>);

/// Groups the nodes by region. A region in which a pool is scaled is known before its first node has started.
pub(crate) fn group_by_region<'v>(view: &'v View, pool: Option<&PoolName>) -> NodesByRegion<'v> {
    let mut found = NodesByRegion::new();
    for of in view.pools().filter(|of| pool.is_none_or(|pool| of.pool.name == *pool)) {
        for region in scaled_regions(of) {
            found.entry(region).or_default();
        }
        for node in &of.nodes {
            let region = view.region_of(&node.node);
            found.entry(region).or_default().push((of, node));
        }
    }
    found
}

/// Returns the names of all regions that have nodes, or in which a pool is scaled.
pub(crate) fn region_names(view: &View) -> impl Iterator<Item = &RegionName> {
    group_by_region(view, None).into_keys()
}

/// Returns the regions that the settings for scaling a pool name.
fn scaled_regions(pool: &PoolView) -> impl Iterator<Item = &RegionName> {
    pool.pool.scaling.as_ref().and_then(|scaling| scaling.regions.as_ref()).into_iter().flatten()
}

/// Returns the name of an existing pool, or an error if there is no pool with this name; `None` without a name.
pub(crate) fn find_pool(view: &View, name: Option<&str>) -> Result<Option<PoolName>, ApiError> {
    let names = || view.pools().map(|pool| pool.pool.name.as_str());
    let find =
        |name: &str| view.pools().find(|pool| pool.pool.name.as_str() == name).map(|pool| pool.pool.name.clone());
    name.map(|name| find(name).ok_or_else(|| ApiError::unknown("pool", name, names()))).transpose()
}

/// Returns a region with its nodes.
fn find_region<'v, 'm>(
    by_region: &'m NodesByRegion<'v>,
    name: &str,
) -> Result<(&'v RegionName, &'m [PoolNode<'v>]), ApiError> {
    let found = by_region.iter().find(|(region, _)| region.as_str() == name);
    let names = || by_region.keys().map(|region| region.as_str());
    found.map(|(region, nodes)| (*region, &nodes[..])).ok_or_else(|| ApiError::unknown("region", name, names()))
}

/// Returns the pool with this name, or without a name the only pool that has nodes in the region or, if none has, is
/// scaled there.
fn pool_of_region(view: &View, region: &str, name: Option<&str>) -> Result<PoolName, ApiError> {
    if let Some(name) = find_pool(view, name)? {
        return Ok(name);
    }
    let by_region = group_by_region(view, None);
    let mut pools: Vec<&PoolName> = by_region
        .iter()
        .filter(|(name, _)| name.as_str() == region)
        .flat_map(|(_, nodes)| nodes.iter().map(|(pool, _)| &pool.pool.name))
        .collect();
    pools.sort_unstable();
    pools.dedup();
    if pools.is_empty() {
        let is_scaled_there = |pool: &&Arc<PoolView>| scaled_regions(pool).any(|name| name.as_str() == region);
        pools.extend(view.pools().filter(is_scaled_there).map(|pool| &pool.pool.name));
    }
    match &pools[..] {
        [pool] => Ok(PoolName::clone(pool)),
        [] => Err(ApiError::unknown("region", region, by_region.keys().map(|region| region.as_str()))),
        several => {
            let names: Vec<&str> = several.iter().map(|pool| pool.as_str()).collect();
            let hint = format!("Add ?pool= with one of {}.", names.join(", "));
            Err(ApiError::bad_query(format!("More than one pool has nodes in {region}"), hint))
        }
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Catalog, Member, Members, Pool, Scaling};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn a_scaled_region_belongs_to_its_pool_before_the_first_node_has_started() {
        let scaled = |name: &str, region: &str| {
            let regions = Some(vec![region.parse().unwrap()]);
            let scaling = Some(Scaling { regions, ..Scaling::new("exits".parse().unwrap()) });
            Pool { scaling, ..Pool::new(name.parse().unwrap()) }
        };
        let catalog = Catalog::new(vec![scaled("us-exits", "us"), scaled("jp-exits", "jp")]).unwrap();
        let own = Member { id: "ams-1".parse().unwrap(), region: RegionName::default() };
        let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());
        assert_eq!(pool_of_region(&view, "jp", None).unwrap().as_str(), "jp-exits");
        assert!(pool_of_region(&view, "uk", None).is_err());
        let by_region = group_by_region(&view, Some(&"us-exits".parse().unwrap()));
        assert!(find_region(&by_region, "us").is_ok_and(|(_, nodes)| nodes.is_empty()));
        assert_eq!(region_names(&view).map(RegionName::as_str).collect::<Vec<_>>(), ["jp", "us"]);
    }
}
