//! The pages of a pool and of a region: their traffic, their nodes side by side, and their events.

use axum::extract::Path;
use axum::response::Response;
use evenkeel_cluster::catalog::{AppliedCatalog, ManagedShift};
use evenkeel_control::history::HistoryFilter;
use evenkeel_control::problems::OtherRegionsStatus;
use evenkeel_core::model::{Region, RegionName};
use evenkeel_core::sys;
use evenkeel_core::view::{PoolView, RegionLoad, View};
use maud::{Markup, html};

use super::find_pool_view;
use crate::api::dashboard::{PageContext, PageError, TimeStyle, format_measurement, replace_underscores, time_element};
use crate::api::events::page::event_section;
use crate::api::failover::actions::{pool_action_buttons, region_action_buttons};
use crate::api::history::page::history_section;
use crate::api::nodes::list_filter::NodeFilter;
use crate::api::operation::ApiError;
use crate::peer::Handles;

/// `GET /ui/pools/{pool}`: a pool.
pub(crate) async fn show_pool(page: PageContext, Path(name): Path<String>) -> Result<Response, PageError> {
    let PageContext { dashboard, query, .. } = &page;
    let view = dashboard.handles.view.load();
    let pool = find_pool_view(&view, &name)?;
    // The path may name the pool by a host of its site.
    let name = pool.settings().name.to_string();

    let only = HistoryFilter {
        pool: Some(pool.settings().name.clone()),
        ..HistoryFilter::default()
    };
    let filter = NodeFilter {
        pool: Some(name.clone()),
        ..NodeFilter::from_query(query)
    };

    let content = html! {
        h1 { "Pool " (name) }
        (pool_facts(pool, &dashboard.handles))
        (pool_action_buttons(&page, pool))
        (page.history_and_nodes(only, &filter).await)
    };
    Ok(page.respond_with_live_page(&format!("Pool {name}"), &content))
}

fn pool_facts(pool: &PoolView, handles: &Handles) -> Markup {
    let listeners = handles.listeners.now();
    let listeners: Vec<&str> = listeners
        .iter()
        .filter(|listener| listener.pool == pool.settings().name)
        .map(|listener| listener.name.as_str())
        .collect();
    let listeners = if listeners.is_empty() {
        "none".to_owned()
    } else {
        listeners.join(", ")
    };
    let checks: Vec<&str> = pool.settings().checks.iter().map(|check| check.kind.name()).collect();

    html! {
        dl.facts {
            div { dt { "Strategy" } dd { (replace_underscores(pool.settings().strategy.name())) } }
            div { dt { "Health checks" } dd { (checks.join(", ")) } }
            div { dt { "Listeners of this peer" } dd { (listeners) } }
            @if let Some(primary) = pool.primary() { div { dt { "Primary" } dd { (primary.settings().id) } } }
            div {
                dt { "Active requests" }
                dd { (format_measurement(Some(pool.live.in_flight_everywhere().into()), "")) }
            }
            div { dt { "Requests that wait at this peer" } dd { (pool.live.queue.len() + pool.live.writers.len()) } }
        }
    }
}

/// `GET /ui/regions/{region}`: a region.
pub(crate) async fn show_region(page: PageContext, Path(name): Path<String>) -> Result<Response, PageError> {
    let PageContext { dashboard, query, .. } = &page;
    let view = dashboard.handles.view.load();
    let applied = dashboard.handles.catalog.applied();
    let region = find_region(&view, &applied, &name)?;
    let settings = view.regions().get(&region);
    let shift = applied.managed().and_then(|managed| managed.shifts.get(&region));

    // The capacity is infinite if none is configured. The page then shows no load.
    let load = view
        .region_loads(sys::now())
        .remove(&region)
        .filter(|load| load.capacity.is_finite());
    let other_regions = OtherRegionsStatus::from_view(&view, &region);
    let history_filter = HistoryFilter {
        region: Some(region),
        ..HistoryFilter::default()
    };
    let node_filter = NodeFilter {
        region: Some(name.clone()),
        ..NodeFilter::from_query(query)
    };

    let content = html! {
        h1 { "Region " (name) }
        @if let Some(shift) = shift { (shift_notice(shift, other_regions)) }
        @if let Some(load) = &load { (load_notice(load, other_regions)) }
        (region_facts(settings, load.as_ref()))
        (region_action_buttons(&page, &name, shift.is_some(), other_regions == OtherRegionsStatus::Usable))
        (page.history_and_nodes(history_filter, &node_filter).await)
    };
    Ok(page.respond_with_live_page(&format!("Region {name}"), &content))
}

/// Returns the region with this name, if it has nodes, settings or a traffic shift.
fn find_region(view: &View, applied: &AppliedCatalog, name: &str) -> Result<RegionName, ApiError> {
    let regions_of_nodes = || {
        view.pools()
            .flat_map(|pool| &pool.nodes)
            .map(|node| view.region_of(node.settings()))
    };
    if let Some(region) = regions_of_nodes().find(|region| region.as_str() == name) {
        return Ok(region.clone());
    }

    if let Ok(region) = name.parse::<RegionName>() {
        let has_settings = view.regions().get(&region).is_some();
        // A shift remains after the last node of its region is removed.
        let is_shifted = applied
            .managed()
            .is_some_and(|managed| managed.shifts.contains_key(&region));
        if has_settings || is_shifted {
            return Ok(region);
        }
    }
    Err(ApiError::unknown(
        "region",
        name,
        regions_of_nodes().map(RegionName::as_str),
    ))
}

/// Shows the demand and the capacity of a region, and the regions that get its traffic next.
fn region_facts(settings: Option<&Region>, load: Option<&RegionLoad>) -> Markup {
    let full_capacity = settings
        .and_then(|region| region.capacity)
        .map(|capacity| f64::from(capacity.0.get()));
    let preferred: Vec<&str> = settings
        .map(|region| region.prefer.iter().map(RegionName::as_str).collect())
        .unwrap_or_default();

    html! {
        dl.facts {
            @if let Some(load) = load {
                div { dt { "Requests of its clients" } dd { (format_measurement(Some(load.demand), "requests/s")) } }
            }
            @if let Some(full_capacity) = full_capacity {
                div {
                    dt { "Capacity" }
                    dd {
                        (format_measurement(Some(full_capacity), "requests/s"))
                        @if let Some(load) = load.filter(|load| load.capacity < full_capacity) {
                            " with all nodes, " (format_measurement(Some(load.capacity), "requests/s"))
                            " with the usable ones"
                        }
                    }
                }
            }
            @if !preferred.is_empty() { div { dt { "Traffic goes next to" } dd { (preferred.join(", ")) } } }
        }
    }
}

/// Says whether the region can serve the requests of its clients, and where the others go.
fn load_notice(load: &RegionLoad, others: OtherRegionsStatus) -> Markup {
    html! {
        @if load.capacity <= 0.0 {
            p.warning {
                "! The region has no usable node"
                (match others {
                    OtherRegionsStatus::Usable => ". Its requests go to other regions that can serve them.",
                    OtherRegionsStatus::Down | OtherRegionsStatus::Missing => {
                        ", and no other region can serve its requests."
                    }
                })
            }
        } @else if load.excess > 0.0 {
            p.warning {
                "! The region is full: it gets " (format_measurement(Some(load.demand), "requests/s")) " and can serve "
                (format_measurement(Some(load.capacity), "requests/s"))
                (match others {
                    OtherRegionsStatus::Usable => {
                        ". The others go to other regions, or are rejected if those are full too."
                    }
                    OtherRegionsStatus::Down | OtherRegionsStatus::Missing => ". The others are rejected.",
                })
            }
        } @else if !load.accepts_guests {
            p.warning {
                "! The region is nearly full"
                @if others != OtherRegionsStatus::Missing { ", and takes no requests of other regions" }
                "."
            }
        }
    }
}

/// Says where the traffic of a shifted region goes, why, and until when.
pub(crate) fn shift_notice(shift: &ManagedShift, others: OtherRegionsStatus) -> Markup {
    html! {
        p.warning {
            @if others == OtherRegionsStatus::Usable {
                "! Traffic is shifted to " (shift.to.as_ref().map_or("other regions", RegionName::as_str)) " since "
                (time_element(shift.at_ms, TimeStyle::Full)) ", and " (shift.stays_percent) " % stays."
            } @else {
                "! Traffic was shifted at " (time_element(shift.at_ms, TimeStyle::Full))
                ", but stays here: no other region can serve it."
            }
            @if !shift.by.is_empty() { " Shifted by " (shift.by) "." }
            @if !shift.why.is_empty() { " Reason: " (shift.why) "." }
            @if let Some(until) = shift.until_ms { " It returns at " (time_element(until, TimeStyle::Full)) "." }
        }
    }
}

impl PageContext {
    /// Returns the plots, the nodes and the events of a pool or a region.
    async fn history_and_nodes(&self, only: HistoryFilter, filter: &NodeFilter) -> Markup {
        let range = self.range();
        let (traffic, events, nodes) = tokio::join!(
            self.dashboard.traffic_if_loaded(only.clone(), range),
            self.dashboard.events_if_loaded(only, range),
            self.node_table(filter),
        );
        html! {
            section aria-labelledby="nodes" { h2 #nodes { "Nodes" } (nodes) }
            (history_section(traffic.as_deref(), range, self))
            (event_section("Events", events.as_deref()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_names_other_regions_only_if_they_can_help() {
        let notice = |demand: f64, capacity: f64, others: OtherRegionsStatus| {
            let excess = if demand > capacity { 0.5 } else { 0.0 };
            load_notice(
                &RegionLoad {
                    excess,
                    accepts_guests: false,
                    demand,
                    capacity,
                },
                others,
            )
            .into_string()
        };
        for (demand, capacity, others, expected) in [
            (
                5.0,
                0.0,
                OtherRegionsStatus::Usable,
                "no usable node. Its requests go to other regions that can serve them.",
            ),
            (
                5.0,
                0.0,
                OtherRegionsStatus::Missing,
                "no usable node, and no other region can serve its requests.",
            ),
            (
                20.0,
                10.0,
                OtherRegionsStatus::Usable,
                "go to other regions, or are rejected if those are full too.",
            ),
            (
                20.0,
                10.0,
                OtherRegionsStatus::Missing,
                "requests/s. The others are rejected.",
            ),
            (
                9.5,
                10.0,
                OtherRegionsStatus::Usable,
                "is nearly full, and takes no requests of other regions.",
            ),
            (9.5, 10.0, OtherRegionsStatus::Missing, "is nearly full."),
        ] {
            let notice = notice(demand, capacity, others);
            assert!(notice.ends_with(&format!("{expected}</p>")), "{notice}");
        }
    }

    #[tokio::test]
    async fn only_regions_with_nodes_of_the_same_pools_can_help() {
        // Pool `web` has one node in `eu-west`, which is up, and others in the default region, which are not.
        let view = crate::api::tests::handles().view.load();
        let find = |region: &str| OtherRegionsStatus::from_view(&view, &region.parse().unwrap());
        assert_eq!(find("eu-west"), OtherRegionsStatus::Down);
        assert_eq!(find("default"), OtherRegionsStatus::Usable);
        assert_eq!(
            find("us-east"),
            OtherRegionsStatus::Usable,
            "it has no nodes of its own"
        );
    }
}
