//! Manual failover and its status: moved nodes, shifted regions, scaled pools and blacklisted servers.

#[cfg(feature = "dashboard")]
pub(crate) mod actions;
#[cfg(feature = "cli")]
pub(crate) mod command;
#[cfg(feature = "dashboard")]
pub(crate) mod page;
pub(crate) mod plans;
pub(crate) mod regions;
#[cfg(feature = "dashboard")]
mod server_table;
pub(crate) mod servers;
pub(crate) mod status;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use evenkeel_core::model::{Catalog, RegionName, ServerId};
use evenkeel_core::telemetry::metrics;

use super::metrics::writer::{EncodeResult, MetricsWriter};
use super::operation::{ApiError, Endpoint, endpoints_of, find_name};
use crate::peer::Handles;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    endpoints_of![
        status::GetFailover,
        plans::MoveNode,
        plans::ScalePool,
        plans::ResolvePlan,
        regions::ShiftRegion,
        regions::RestoreRegion,
        regions::DrillRegion,
        servers::GetBlacklisting,
        servers::BlacklistServer,
        servers::AllowServer
    ]
}

/// Allowed durations of a manual traffic shift and of a blacklist entry.
const DAYS_30: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3_600);

fn find_server(handles: &Handles, id: &str) -> Result<ServerId, ApiError> {
    let applied = handles.catalog.applied();
    // A discovered server stays on the blacklist while its source does not list it.
    let blacklisted = applied.managed().into_iter().flat_map(|managed| managed.servers.keys());
    find_name(
        "server",
        id,
        applied
            .catalog
            .servers()
            .iter()
            .map(|server| &server.id)
            .chain(blacklisted),
    )
}

pub(crate) fn find_region(handles: &Handles, name: &str) -> Result<RegionName, ApiError> {
    let applied = handles.catalog.applied();
    let view = handles.view.load();
    let mut regions = list_regions(&applied.catalog);
    // Nodes without a region of their own are in the region of the peers.
    regions.extend(view.members().iter().map(|member| &member.region));
    find_name("region", name, regions)
}

/// Returns the regions that the catalog names. Those of `scaling` count before they have a node, because an operator
/// may start the first one.
fn list_regions(catalog: &Catalog) -> BTreeSet<&RegionName> {
    let written = catalog.regions().iter().map(|region| &region.name);
    let of_nodes = catalog.nodes().filter_map(|(_, node)| node.region.as_ref());
    let scaled = catalog
        .pools()
        .iter()
        .filter_map(|pool| pool.scaling.as_ref()?.regions.as_ref())
        .flatten();
    written.chain(of_nodes).chain(scaled).collect()
}

pub(crate) fn write_metrics(handles: &Handles, page: &mut MetricsWriter<'_>) -> EncodeResult {
    let events = handles.context().events.counts();
    page.write_metric(metrics::PLANS, events.plans)?;
    page.write_metric(metrics::SHIFTS, events.shifts)?;
    page.write_single(metrics::RECOVERIES, [events.recoveries])?;
    page.write_single(metrics::RECOVERY_TIME, [events.recovery_time.as_secs_f64()])
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::{Pool, Scaling};

    use super::*;

    #[test]
    fn the_region_of_a_scaled_pool_is_known_before_it_has_a_node() {
        let regions = Some(vec!["no".parse().unwrap()]);
        let scaling = Some(Scaling {
            regions,
            min_nodes: 0,
            ..Scaling::new("vpn".parse().unwrap())
        });
        let catalog = Catalog::new(vec![Pool {
            scaling,
            ..Pool::new("exits".parse().unwrap())
        }])
        .unwrap();
        let names: Vec<&str> = list_regions(&catalog).into_iter().map(RegionName::as_str).collect();
        assert_eq!(names, ["no"]);
    }
}
