//! Tables of nodes with their traffic and health side by side, on the page of all nodes and on those of pools and
//! regions.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use evenkeel_control::history::HistoryFilter;
use evenkeel_control::problems::is_full;
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::{AdminState, RunState, ServerId, Verdict};
use evenkeel_core::report::format_count;
use evenkeel_core::sys;
use evenkeel_core::view::{LocalStatus, NodeView, PoolView, View};
use maud::{Markup, html};

use super::list_filter::{NodeFilter, NodeRow, NodeStatus, PAGE_SIZE, SortColumn};
use crate::api::dashboard::{
    Dashboard, FilterProblem, PageContext, PageQuery, describe_filter_problems, format_measurement, replace_underscores,
};
use crate::api::history::traffic::{NodeTrafficList, load_node_traffic};
use crate::api::overview::groups::pool_link;

/// Time after which the traffic of the nodes is read again.
const MAX_AGE: Duration = Duration::from_secs(15);

/// A column of the table, after those for the name, state, pool and address.
struct DetailColumn {
    sort: SortColumn,
    title: &'static str,
    text: fn(&NodeRow<'_>) -> String,
    needs_wide_screen: bool,
}

const DETAIL_COLUMNS: [DetailColumn; 10] = [
    DetailColumn {
        sort: SortColumn::Requests,
        title: "Requests",
        text: |row| format_measurement(row.traffic.map(|traffic| traffic.per_second), "/s"),
        needs_wide_screen: false,
    },
    DetailColumn {
        sort: SortColumn::Errors,
        title: "Errors",
        text: |row| format_measurement(row.traffic.and_then(|traffic| traffic.errors_percent), "%"),
        needs_wide_screen: false,
    },
    DetailColumn {
        sort: SortColumn::ResponseTime,
        title: "Response",
        text: |row| format_measurement(row.traffic.and_then(|traffic| traffic.response_ms), "ms"),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Connections,
        title: "Connections",
        text: |row| format_measurement(Some(row.connections.into()), ""),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Score,
        title: "Score",
        text: |row| format_measurement(Some(row.score), ""),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Latency,
        title: "Latency",
        text: |row| format_measurement(row.latency_ms, "ms"),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Download,
        title: "Download",
        text: |row| format_measurement(row.download_mbps, "Mbit/s"),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Cpu,
        title: "CPU",
        text: |row| format_measurement(row.cpu_percent, "%"),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Weight,
        title: "Weight",
        text: |row| row.weight.to_string(),
        needs_wide_screen: true,
    },
    DetailColumn {
        sort: SortColumn::Region,
        title: "Region",
        text: |row| row.region.to_owned(),
        needs_wide_screen: true,
    },
];

/// Returns the state of a node in one word.
pub(crate) fn node_status(view: &View, pool: &PoolView, node: &NodeView) -> NodeStatus {
    match (node.settings().admin, node.state.run, node.state.verdict) {
        (AdminState::Disabled, ..) => NodeStatus::Disabled,
        (AdminState::Draining { .. }, ..) => NodeStatus::Draining,
        (_, RunState::Starting, _) => NodeStatus::Starting,
        (_, RunState::Stopping, _) => NodeStatus::Stopping,
        (.., Verdict::Down) => NodeStatus::Down,
        (.., Verdict::Unknown) => NodeStatus::Unknown,
        _ if pool.is_outdated_primary(node) => NodeStatus::FormerPrimary,
        _ if node.local() == LocalStatus::Ejected => NodeStatus::Avoided,
        _ if is_full(view, node) => NodeStatus::Full,
        (.., Verdict::Degraded) => NodeStatus::Degraded,
        (.., Verdict::Up) => NodeStatus::Up,
    }
}

/// Returns the role of a PostgreSQL server that is neither down nor a former primary. The last known role of those
/// would look like a second primary.
fn shown_role(pool: &PoolView, node: &NodeView) -> Option<&'static str> {
    let replication = node.replication?;
    let is_current = node.state.verdict != Verdict::Down && !pool.is_outdated_primary(node);
    is_current.then_some(replication.role.name())
}

/// Shows the state of a node with a symbol.
pub(crate) fn status_mark(status: NodeStatus) -> Markup {
    let (class, symbol) = status.class_and_symbol();
    html! { span.(class) { span aria-hidden="true" { (symbol) } " " (status.name()) } }
}

/// `GET /ui/nodes?q=&pool=&region=&state=&sort=&order=&page=`: all nodes.
pub(crate) async fn show(page: PageContext) -> Response {
    let table = page.node_table(&NodeFilter::from_query(&page.query)).await;
    page.respond_with_live_page("Nodes", &html! { h1 { "Nodes" } (table) })
}

impl Dashboard {
    /// Returns the recent traffic of the nodes of a pool or of all; `None` while it is read for the first time.
    pub(crate) async fn node_traffic_if_loaded(&self, pool: Option<&str>) -> Option<Arc<NodeTrafficList>> {
        let only = HistoryFilter {
            pool: pool.and_then(|pool| pool.parse().ok()),
            ..HistoryFilter::default()
        };
        let load = |_| load_node_traffic(self.handles.clone(), only, sys::wall_now_ms());
        self.node_traffic
            .get(pool.unwrap_or_default(), MAX_AGE, Self::PATIENCE, load)
            .await
    }
}

impl PageContext {
    /// Returns the form for filters, and the table of the nodes that match them.
    pub(crate) async fn node_table(&self, filter: &NodeFilter) -> Markup {
        let Self { dashboard, query, .. } = self;
        let path = self.path();
        let traffic = dashboard
            .node_traffic_if_loaded(filter.pool.as_deref())
            .await
            .unwrap_or_default();

        let view = dashboard.handles.view.load();
        let cluster = dashboard.handles.state();
        let nodes = view
            .pools()
            .flat_map(|pool| pool.nodes.iter().map(move |node| (pool, node)));
        let rows = nodes.map(|(pool, node)| NodeRow {
            id: node.settings().id.as_str(),
            pool: pool.settings().name.as_str(),
            region: view.region_of(node.settings()).as_str(),
            server: node.settings().server.as_ref().map(ServerId::as_str),
            address: &node.settings().address,
            status: node_status(&view, pool, node),
            role: shown_role(pool, node),
            weight: node.settings().weight.get(),
            score: node.health_score(),
            connections: node.live.in_flight_everywhere(),
            latency_ms: node.latency.map(|latency| latency.as_secs_f64() * 1_000.0),
            download_mbps: cluster
                .speed_of(node.settings())
                .and_then(|(_, speed)| speed.download_mbps),
            cpu_percent: node.usage.cpu_percent,
            traffic: traffic.get(&node.settings().id).copied(),
        });
        let (page, count) = filter.select_page(rows);

        let unknown = filter.unknown_status.as_ref();
        let problem = unknown.map(|state| FilterProblem {
            name: "state",
            text: format!("Unknown state {state:?}."),
        });
        html! {
            (filter_form(filter, query, path))
            p role="status" { (format_count(count, "node")) }
            (describe_filter_problems(problem.as_slice(), query, path))
            @if count > 0 { (table(&page, filter, query, path)) }
            (page_links(filter.page, count, query, path))
        }
    }
}

fn filter_form(filter: &NodeFilter, query: &PageQuery, path: &str) -> Markup {
    html! {
        form.filter role="search" data-filter {
            @for kept in ["sort", "order", "range", "until", "pool", "region"] {
                @if let Some(value) = query.get(kept) { input type="hidden" name=(kept) value=(value); }
            }
            label { "Find " input type="search" name="q" value=(query.get("q").unwrap_or_default()) autocomplete="off"
                placeholder="id, pool, region, address"; }
            label { "State "
                select name="state" {
                    option value="" { "all" }
                    @for status in NodeStatus::ALL {
                        option value=(status.name()) selected[filter.status == Some(status)] { (status.name()) }
                    }
                }
            }
            button { "Filter" }
            @for (name, value) in [("pool", query.get("pool")), ("region", query.get("region"))] {
                @if let Some(value) = value {
                    a href=(query.link(path, &[(name, ""), ("page", "")])) data-part {
                        (replace_underscores(name)) " " (value) " \u{2715}" span.hidden { " (show all)" }
                    }
                }
            }
        }
    }
}

/// Returns the link in the head of a column, which sorts by it, and the current order for `aria-sort`.
fn sort_link(column: SortColumn, filter: &NodeFilter, query: &PageQuery, path: &str) -> (String, Option<&'static str>) {
    let is_sorted = filter.sort == column;
    let order_after_click = if is_sorted && !filter.is_reversed {
        "reversed"
    } else {
        ""
    };
    let link = query.link(
        path,
        &[("sort", column.name()), ("order", order_after_click), ("page", "")],
    );

    let is_descending = column.is_descending_by_default() != filter.is_reversed;
    let direction = if is_descending { "descending" } else { "ascending" };
    (link, is_sorted.then_some(direction))
}

/// Shows one page of nodes as a table, whose column heads are links that sort it.
fn table(rows: &[NodeRow<'_>], filter: &NodeFilter, query: &PageQuery, path: &str) -> Markup {
    let head = |column: SortColumn, title: &str, class: &str| {
        let (link, order) = sort_link(column, filter, query, path);
        html! { th.(class) scope="col" aria-sort=[order] { a href=(link) data-part { (title) } } }
    };
    // The page of a pool has its name at the top, and the CPU usage and speed of most nodes are not known.
    let has_pool = filter.pool.is_none();
    let has_cpu = rows.iter().any(|row| row.cpu_percent.is_some());
    let has_speed = filter.sort == SortColumn::Download || rows.iter().any(|row| row.download_mbps.is_some());
    let details: Vec<DetailColumn> = DETAIL_COLUMNS
        .into_iter()
        .filter(|column| has_cpu || column.sort != SortColumn::Cpu)
        .filter(|column| has_speed || column.sort != SortColumn::Download)
        .collect();

    html! {
        div.table {
            table aria-label="Nodes" {
                thead { tr {
                    (head(SortColumn::Name, "Node", "name"))
                    (head(SortColumn::State, "State", "state"))
                    @if has_pool { (head(SortColumn::Pool, "Pool", "wide")) }
                    th.wide scope="col" { "Address" }
                    @for column in &details { (head(column.sort, column.title, cell_class(column))) }
                } }
                tbody {
                    @for row in rows {
                        tr data-key=(row.id) {
                            th scope="row" { a href=(format!("/ui/nodes/{}", percent_encode(row.id))) { (row.id) } }
                            td { (status_mark(row.status)) @if let Some(role) = row.role { ", " (role) } }
                            @if has_pool { td.wide.one-line { (pool_link(row.pool)) } }
                            td.wide.one-line { (row.address) }
                            @for column in &details { td.(cell_class(column)) { ((column.text)(row)) } }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the classes of the cells in a column.
fn cell_class(column: &DetailColumn) -> &'static str {
    match (column.sort, column.needs_wide_screen) {
        (SortColumn::Region, _) => "wide one-line",
        (SortColumn::Latency | SortColumn::Cpu | SortColumn::Weight, _) => "number widest",
        (_, true) => "number wide",
        (_, false) => "number",
    }
}

/// Shows the links to the previous and next page of `count` nodes. `page` counts from 0, but URLs and texts from 1.
pub(crate) fn page_links(page: usize, count: usize, query: &PageQuery, path: &str) -> Markup {
    let pages = count.div_ceil(PAGE_SIZE);
    // The list may have become shorter while this page was open. Then "previous" leads to the last page.
    let is_after_end = count > 0 && page >= pages;
    let link = |page: usize| {
        let number = if page == 0 {
            String::new()
        } else {
            (page + 1).to_string()
        };
        query.link(path, &[("page", &number)])
    };

    html! {
        @if pages > 1 || is_after_end {
            nav.range aria-label="Pages of the list" {
                ul {
                    @if page > 0 { li { a href=(link(page.min(pages) - 1)) data-part { "previous" } } }
                    @if !is_after_end { li { "page " (page + 1) " of " (pages) } }
                    @if page + 1 < pages { li { a href=(link(page + 1)) data-part { "next" } } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_head_of_a_column_shows_the_order_of_the_rows() {
        for (sort, is_reversed, expected) in [
            (SortColumn::Pool, false, "ascending"),
            (SortColumn::Pool, true, "descending"),
            (SortColumn::Requests, false, "descending"),
            (SortColumn::Requests, true, "ascending"),
        ] {
            let filter = NodeFilter {
                sort,
                is_reversed,
                ..NodeFilter::default()
            };
            let (_, direction) = sort_link(sort, &filter, &PageQuery::default(), "/ui/nodes");
            assert_eq!(direction, Some(expected), "{filter:?}");
        }
    }
}
