//! The pools and the regions on the overview, each with its usable nodes and its traffic.

use std::collections::BTreeMap;

use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::report::format_count;
use evenkeel_core::view::{PoolView, View};
use maud::{Markup, html};

use crate::api::dashboard::{format_measurement, table_head};
use crate::api::history::traffic::{NodeTraffic, NodeTrafficList};
use crate::api::nodes::counts::VerdictCounts;

/// Number of rows in a table.
const ROWS_MAX: usize = 200;

/// A pool or a region.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeGroup {
    pub(super) name: String,
    pub(super) usable: usize,
    pub(super) total: usize,
    in_flight: u32,
    traffic: Option<NodeTraffic>,
    /// State of the group that differs from normal, such as `full` or `shifted`.
    pub(super) state: Vec<String>,
}

/// Returns all pools. Those with missing nodes come first.
pub(crate) fn pool_rows(view: &View, traffic: &NodeTrafficList) -> Vec<NodeGroup> {
    let mut rows: Vec<NodeGroup> = view.pools().map(|pool| pool_row(pool, traffic)).collect();
    rows.sort_by(|a, b| (a.usable == a.total, &a.name).cmp(&(b.usable == b.total, &b.name)));
    rows
}

fn pool_row(pool: &PoolView, traffic: &NodeTrafficList) -> NodeGroup {
    let waiting = pool.live.queue.len() + pool.live.writers.len();
    let mut state = Vec::new();
    if waiting > 0 {
        state.push(format!("{} waiting", format_count(waiting, "request")));
    }

    NodeGroup {
        name: pool.settings().name.to_string(),
        usable: VerdictCounts::from_nodes(&pool.nodes).usable,
        total: pool.nodes.len(),
        in_flight: pool.live.in_flight_everywhere(),
        traffic: pool
            .nodes
            .iter()
            .filter_map(|node| traffic.get(&node.settings().id).copied())
            .reduce(NodeTraffic::plus),
        state,
    }
}

/// Returns all regions with nodes, and those that are shifted.
pub(crate) fn region_rows(view: &View, problems: &[Problem], traffic: &NodeTrafficList) -> Vec<NodeGroup> {
    let mut rows: BTreeMap<&str, NodeGroup> = BTreeMap::new();
    for node in view.pools().flat_map(|pool| &pool.nodes) {
        let region = view.region_of(node.settings());
        let row = rows.entry(region.as_str()).or_default();
        row.total += 1;
        row.usable += usize::from(node.is_usable());
        row.in_flight += node.live.in_flight_everywhere();
        if let Some(&node_traffic) = traffic.get(&node.settings().id) {
            row.traffic = Some(row.traffic.map_or(node_traffic, |sum| sum.plus(node_traffic)));
        }
    }

    for region in regions_with_problem(problems, ProblemCode::RegionFull) {
        rows.entry(region).or_default().state.push("full".to_owned());
    }
    for region in regions_with_problem(problems, ProblemCode::RegionShifted) {
        rows.entry(region).or_default().state.push("shifted".to_owned());
    }

    rows.into_iter()
        .map(|(name, row)| NodeGroup {
            name: name.to_owned(),
            ..row
        })
        .collect()
}

/// Returns the name of the region of each problem with this code.
fn regions_with_problem(problems: &[Problem], code: ProblemCode) -> impl Iterator<Item = &str> {
    problems
        .iter()
        .filter(move |problem| problem.code == code)
        .filter_map(|problem| Some(problem.region.as_ref()?.as_str()))
}

/// Shows pools or regions. `kind`: `Pool` or `Region`.
pub(crate) fn group_table(kind: &'static str, rows: &[NodeGroup]) -> Markup {
    let id = format!("{}s", kind.to_lowercase());
    let columns = [
        (kind, None),
        ("Usable nodes", None),
        ("Requests", Some("number")),
        ("Errors", Some("number")),
        ("Response", Some("number")),
        ("Active", Some("number wide")),
    ];

    html! {
        section aria-labelledby=(id) {
            h2 #(id) { (kind) "s" }
            div.table {
                table.summary aria-labelledby=(id) {
                    (table_head(&columns))
                    tbody {
                        @for row in rows.iter().take(ROWS_MAX) {
                            tr data-key=(row.name) {
                                th scope="row" {
                                    a href=(format!("/ui/{id}/{}", percent_encode(&row.name))) { (row.name) }
                                }
                                td {
                                    (usable_nodes(row.usable, row.total))
                                    @for state in &row.state { ", " (state) }
                                }
                                td.number { (format_measurement(row.traffic.map(|sum| sum.per_second), "/s")) }
                                td.number { (format_measurement(row.traffic.and_then(|sum| sum.errors_percent), "%")) }
                                td.number { (format_measurement(row.traffic.and_then(|sum| sum.response_ms), "ms")) }
                                td.number.wide { (format_measurement(Some(row.in_flight.into()), "")) }
                            }
                        }
                    }
                }
            }
            @if rows.is_empty() { p { "There are no " (id) " in the catalog yet." } }
            @if rows.len() > ROWS_MAX { p.quiet { "And " (rows.len() - ROWS_MAX) " more." } }
        }
    }
}

/// Shows the name of a pool as a link to its page.
pub(crate) fn pool_link(pool: &str) -> Markup {
    html! { a href=(format!("/ui/pools/{}", percent_encode(pool))) { (pool) } }
}

/// Shows how many nodes are usable. A missing one is marked by a symbol, and not only by a color.
pub(crate) fn usable_nodes(usable: usize, total: usize) -> Markup {
    html! {
        @if usable == 0 && total > 0 { span.critical { "\u{2715} 0 of " (total) } }
        @else if usable < total { span.warning { "! " (usable) " of " (total) } }
        @else { (usable) " of " (total) }
    }
}
