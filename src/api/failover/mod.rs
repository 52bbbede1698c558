//! Manual failover and its status: moved nodes, shifted regions, scaled pools and blacklisted servers.

pub(crate) mod command;
pub(crate) mod plans;
pub(crate) mod regions;
pub(crate) mod servers;
pub(crate) mod status;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

pub(crate) use plans::ScaleDirection;
pub(crate) use plans::{
    MoveNodeRequest, ScalePoolRequest, forget_node, move_node, resolve_plan, scale, scale_down, scale_up,
};
pub(crate) use regions::{DrillRequest, ShiftRequest, TriggerShiftRequest, drill, shift, trigger, unshift};
pub(crate) use servers::{BlacklistRequest, blacklist, blacklist_status, unblacklist};
pub(crate) use status::status;

use evenkeel_cluster::catalog::{AppliedCatalog, ManagedState};
use evenkeel_core::model::{Catalog, PoolName, RegionName, ServerId};

use super::operation::error::ApiError;
use crate::peer::Handles;

/// Allowed durations of a manual traffic shift and of a blacklist entry.
const DAYS_30: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3_600);

pub(crate) fn managed(applied: &AppliedCatalog) -> Option<&ManagedState> {
    applied.managed()
}

/// Parses the optional field `duration` of a request body. The value must be in the range `within`.
pub(crate) fn parse_duration(
    duration: Option<String>,
    within: RangeInclusive<Duration>,
) -> Result<Option<Duration>, ApiError> {
    let read = |text: String| {
        evenkeel_core::settings::parse_duration(&text, *within.start(), *within.end())
            .map_err(|why| ApiError::bad_body(format!("Invalid value for \"duration\": {why}")))
    };
    duration.map(read).transpose()
}

/// Checks a text that an operator wrote, such as a reason, against the limits of the catalog.
pub(crate) fn check_reason(key: &str, words: Option<String>) -> Result<String, ApiError> {
    let words = words.unwrap_or_default();
    let most = evenkeel_core::model::bounds::REASON_BYTES_MAX;
    if words.len() > most || words.chars().any(char::is_control) {
        return Err(ApiError::bad_body(format!(
            "Invalid value for \"{key}\". Use a single line of at most {most} bytes."
        )));
    }
    Ok(words)
}

fn find_server(handles: &Handles, id: &str) -> Result<ServerId, ApiError> {
    let applied = handles.catalog.applied();
    let names = || applied.catalog.servers().iter().map(|server| server.id.as_str());
    let found = applied.catalog.servers().iter().find(|server| server.id.as_str() == id);
    // A discovered server stays on the blacklist while its source does not list it.
    let missing = || managed(&applied)?.servers.keys().find(|server| server.as_str() == id);
    found.map(|server| &server.id).or_else(missing).cloned().ok_or_else(|| ApiError::unknown("server", id, names()))
}

fn find_pool(handles: &Handles, name: &str) -> Result<PoolName, ApiError> {
    let applied = handles.catalog.applied();
    let names = || applied.catalog.pools().iter().map(|pool| pool.name.as_str());
    let found = applied.catalog.pools().iter().find(|pool| pool.name.as_str() == name);
    found.map(|pool| pool.name.clone()).ok_or_else(|| ApiError::unknown("pool", name, names()))
}

fn find_region(handles: &Handles, name: &str) -> Result<RegionName, ApiError> {
    let (applied, view) = (handles.catalog.applied(), handles.view.load());
    let mut regions = list_regions(&applied.catalog);
    // Nodes without a region of their own are in the region of the peers.
    regions.extend(view.members().iter().map(|member| &member.region));
    let found = regions.iter().find(|region| region.as_str() == name).map(|region| RegionName::clone(region));
    found.ok_or_else(|| ApiError::unknown("region", name, regions.iter().map(|region| region.as_str())))
}

/// Returns the regions that the catalog names. Those of `scaling` count before they have a node, because an operator
/// may start the first one.
fn list_regions(catalog: &Catalog) -> BTreeSet<&RegionName> {
    let written = catalog.regions().iter().map(|region| &region.name);
    let of_nodes = catalog.nodes().filter_map(|(_, node)| node.region.as_ref());
    let scaled = catalog.pools().iter().filter_map(|pool| pool.scaling.as_ref()?.regions.as_ref()).flatten();
    written.chain(of_nodes).chain(scaled).collect()
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Pool, Scaling};

    use super::*;

    #[test]
    fn the_region_of_a_scaled_pool_is_known_before_it_has_a_node() {
        let regions = Some(vec!["no".parse().unwrap()]);
        let scaling = Some(Scaling { regions, min_nodes: 0, ..Scaling::new("vpn".parse().unwrap()) });
        let catalog = Catalog::new(vec![Pool { scaling, ..Pool::new("exits".parse().unwrap()) }]).unwrap();
        let names: Vec<&str> = list_regions(&catalog).into_iter().map(RegionName::as_str).collect();
        assert_eq!(names, ["no"]);
    }
}
