//! Warnings about the runtime state that ends when a new catalog renames sites or nodes. That state is known by name.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_core::model::{Catalog, HostPattern, Node, NodeId};

/// Describes what ends if `next` replaces the applied catalog.
pub(super) fn describe_renames(applied: &AppliedCatalog, next: &Catalog) -> Vec<String> {
    let mut warnings = describe_renamed_sites(&applied.catalog, next);
    warnings.extend(describe_ended_drains(applied, next));
    warnings
}

/// Returns a warning for each site with pools that has another name in the `next` catalog. A site is named after its
/// first host, so changing its hosts from `[a, b]` to `[b, a]` renames it from `a` to `b`.
fn describe_renamed_sites(current: &Catalog, next: &Catalog) -> Vec<String> {
    let sites_with_pools: BTreeSet<&HostPattern> =
        current.pools().iter().filter_map(|pool| pool.site.as_ref()).collect();
    let next_name_by_host = sites_by_host(next);

    let mut renamed = BTreeMap::new();
    for (host, old_name) in sites_by_host(current) {
        // The name remains if the first host of the site is still the first host of a site.
        let keeps_name = next_name_by_host.get(old_name) == Some(&old_name);
        if let Some(new_name) = next_name_by_host.get(host)
            && !keeps_name
            && sites_with_pools.contains(old_name)
        {
            renamed.insert(old_name, new_name);
        }
    }

    let describe = |(old, new)| {
        format!(
            "site \"{old}\" becomes \"{new}\", which renames its pools and nodes, and ends their drains, sticky \
             sessions, silences and history; to keep them, leave {old} as the first host"
        )
    };
    renamed.into_iter().map(describe).collect()
}

/// Returns the name of the site for each host.
fn sites_by_host(catalog: &Catalog) -> BTreeMap<&HostPattern, &HostPattern> {
    let mut sites = BTreeMap::new();
    for route in catalog.routes() {
        if let Some(site) = &route.site {
            sites.extend(route.when.hosts.iter().map(|host| (host, site)));
        }
    }
    sites
}

/// Names the drained nodes that are removed while a new node gets their address.
fn describe_ended_drains(applied: &AppliedCatalog, next: &Catalog) -> Vec<String> {
    let Some(managed) = applied.managed() else {
        return Vec::new();
    };
    let current_nodes = nodes_by_id(&applied.catalog);
    let next_nodes = nodes_by_id(next);

    let added = next.nodes().filter(|(_, node)| !current_nodes.contains_key(&node.id));
    let added_addresses: HashSet<_> = added.map(|(_, node)| &node.address).collect();

    let mut warnings = Vec::new();
    for (id, state) in &managed.nodes {
        let Some(Node { address, .. }) = current_nodes.get(id) else {
            continue;
        };
        if state.is_draining() && !next_nodes.contains_key(id) && added_addresses.contains(address) {
            warnings.push(format!(
                "the drain of node \"{id}\" ends, because {address} gets requests under a new name; run `evenkeel \
                 drain {address}` afterward, or leave that address out for now"
            ));
        }
    }
    warnings
}

fn nodes_by_id(catalog: &Catalog) -> HashMap<&NodeId, &Node> {
    catalog.nodes().map(|(_, node)| (&node.id, node)).collect()
}
