//! Warnings about parts of a catalog that do not fit each other.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use evenkeel_core::model::{Catalog, CatalogParts, PoolName, RegionName, Scaling, Sticky};
use evenkeel_core::route::Table;
use evenkeel_core::settings::{DocumentReader, Warning};

const NO_NODES: &str = "it has no nodes, so requests to it get 503 or a closed connection";

/// Warns of pools without nodes that need some. `is_covered` returns whether the routes in the table handle everything
/// that the listeners of a pool accept. The pools `with_source` get their nodes by discovery or registration.
pub fn warn_of_missing_nodes(
    reader: &mut DocumentReader,
    parts: &CatalogParts,
    with_source: &[&PoolName],
    is_covered: impl Fn(&Table, &PoolName) -> bool,
) {
    let routed_pools: BTreeSet<&PoolName> = parts.routes.iter().flat_map(|route| route.then.pools()).collect();
    let table = LazyCell::new(|| Table::of(&parts.routes));
    // A region that is named in `scaling` needs no nodes, because scaling starts the first one.
    let starts_first_node = |scaling: &Scaling| scaling.enabled && scaling.regions.is_some();

    for pool in parts.pools.iter().filter(|pool| pool.nodes.is_empty()) {
        let gets_nodes_later =
            pool.scaling.as_ref().is_some_and(starts_first_node) || with_source.contains(&&pool.name);
        if gets_nodes_later {
            continue;
        }

        // A request that matches no route goes to the pool of its listener.
        let may_get_requests = routed_pools.contains(&pool.name) || !is_covered(&table, &pool.name);
        if may_get_requests {
            reader.warn(&format!("pool \"{}\"", pool.name), NO_NODES);
        }
    }
}

/// Returns true if a warning says that a pool has no nodes.
pub fn is_about_empty_pool(warning: &Warning) -> bool {
    warning.message == NO_NODES
}

/// Returns true if a warning says that a pool has no nodes, although it has some in this catalog.
pub fn is_about_filled_pool(warning: &Warning, catalog: &Catalog) -> bool {
    let mut filled = catalog.pools().iter().filter(|pool| !pool.nodes.is_empty());
    is_about_empty_pool(warning) && filled.any(|pool| warning.key == format!("pool \"{}\"", pool.name))
}

/// Warns of cookies and places that two parts claim, and of one region under two names.
pub fn warn_of_shared_values(reader: &mut DocumentReader, parts: &CatalogParts) {
    warn_of_shared_cookies(reader, parts);
    warn_of_shared_places(reader, parts);
    warn_of_misspelled_regions(reader, parts);
}

/// Warns of each pool whose sticky cookie has the same name as the cookie of an earlier pool.
fn warn_of_shared_cookies(reader: &mut DocumentReader, parts: &CatalogParts) {
    let mut first_pool_by_cookie: BTreeMap<&str, &PoolName> = BTreeMap::new();
    for pool in &parts.pools {
        let Some(Sticky::Cookie(cookie)) = pool.sticky_by() else {
            continue;
        };
        let first = *first_pool_by_cookie.entry(&cookie.name).or_insert(&pool.name);
        if *first != pool.name {
            let message = format!(
                "pool \"{first}\" has a cookie of the same name: in a browser that uses both pools, each overwrites \
                 the cookie of the other; set another name"
            );
            reader.warn(&format!("pool \"{}\" sticky.name", pool.name), message);
        }
    }
}

/// Warns of each country or continent of a region that an earlier region lists too.
fn warn_of_shared_places(reader: &mut DocumentReader, parts: &CatalogParts) {
    let mut first_region_by_place: BTreeMap<(&str, String), &RegionName> = BTreeMap::new();
    for region in &parts.regions {
        let countries = region.countries.iter().map(|code| ("countries", code.to_string()));
        let continents = region.continents.iter().map(|code| ("continents", code.to_string()));
        for (key, code) in countries.chain(continents) {
            let first = *first_region_by_place.entry((key, code.clone())).or_insert(&region.name);
            if *first != region.name {
                let message = format!(
                    "region \"{first}\" comes first and lists {code} too, so it gets these clients; remove {code} from \
                     one of the two regions"
                );
                reader.warn(&format!("region \"{}\" {key}", region.name), message);
            }
        }
    }
}

/// Warns of likely typos in the `region` of nodes. For example, a node is in "eu-wst", which no `[[region]]` declares,
/// while the declared region "eu-west" has no nodes.
fn warn_of_misspelled_regions(reader: &mut DocumentReader, parts: &CatalogParts) {
    let mut first_node_by_region = BTreeMap::new();
    for pool in &parts.pools {
        for node in &pool.nodes {
            if let Some(region) = &node.region {
                first_node_by_region.entry(region).or_insert((pool, node));
            }
        }
    }
    let regions_with_scaling: BTreeSet<_> = parts
        .pools
        .iter()
        .filter_map(|pool| pool.scaling.as_ref()?.regions.as_ref())
        .flatten()
        .collect();

    let declared: BTreeSet<&RegionName> = parts.regions.iter().map(|region| &region.name).collect();
    let empty_regions: Vec<_> = declared
        .iter()
        .filter(|name| !first_node_by_region.contains_key(*name) && !regions_with_scaling.contains(*name))
        .collect();

    for (region, (pool, node)) in first_node_by_region {
        if declared.contains(region) {
            continue;
        }
        let Some(meant) = empty_regions
            .iter()
            .find(|meant| is_misspelling(region.as_str(), meant.as_str()))
        else {
            continue;
        };
        let message =
            format!("no [[region]] is named \"{region}\", and \"{meant}\" has no nodes; is it the same region?");
        reader.warn(&format!("pool \"{}\" node \"{}\" region", pool.name, node.id), message);
    }
}

/// Returns true if two names differ only in the order of their letters, or in one letter that one of them lacks.
/// Regions such as `us-east` and `us-west`, or `eu-1` and `eu-2`, differ in another way.
fn is_misspelling(name: &str, other: &str) -> bool {
    let sort = |text: &str| {
        let mut bytes = text.as_bytes().to_vec();
        bytes.sort_unstable();
        bytes
    };

    let (longer, shorter) = if name.len() > other.len() {
        (name, other)
    } else {
        (other, name)
    };
    let lacks_letter = |(index, letter): (usize, char)| {
        letter.is_ascii_alphabetic() && longer[..index] == shorter[..index] && longer[index + 1..] == shorter[index..]
    };
    sort(name) == sort(other) || (longer.len() == shorter.len() + 1 && longer.char_indices().any(lacks_letter))
}
