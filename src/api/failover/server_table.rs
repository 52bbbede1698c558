//! The servers on the page "Failover", each with its state and its nodes.

use std::collections::BTreeMap;

use evenkeel_cluster::catalog::ManagedState;
use evenkeel_core::model::{Catalog, Node, Pool, Server};
use evenkeel_core::report::format_count;
use evenkeel_core::view::View;
use maud::{Markup, html};

use super::actions::{ALLOW, BLACKLIST, MOVE};
use crate::api::dashboard::{Column, PageContext, SubjectKind, TimeStyle, elapsed_time, table_head, time_element};
use crate::api::nodes::list_filter::{NodeFilter, PAGE_SIZE};
use crate::api::nodes::list_page::{node_status, page_links, status_mark};

/// Number of nodes in the row of a server. The others are counted.
const NODES_SHOWN: usize = 5;
/// Number of servers from which the table has a filter.
const FILTER_FROM: usize = 10;

const COLUMNS: [Column; 5] = [
    ("Server", None),
    ("Region", Some("wide")),
    ("Address", Some("wide")),
    ("State", None),
    ("Nodes", None),
];

const EXAMPLE: &str = r#"[[server]]
id = "spare-1"
region = "default"
address = "10.0.1.11:8000"

[[pool]]
name = "app"
failover = { driver = "static" }"#;

/// The state of a server, in the order of the table.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum ServerUse {
    Down,
    Blacklisted,
    InUse,
    Spare,
}

impl ServerUse {
    const ALL: [Self; 4] = [Self::Down, Self::Blacklisted, Self::InUse, Self::Spare];

    fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Blacklisted => "blacklisted",
            Self::InUse => "in use",
            Self::Spare => "spare",
        }
    }

    fn class(self) -> &'static str {
        match self {
            Self::Down => "unhealthy",
            Self::Blacklisted => "degraded",
            Self::InUse => "healthy",
            Self::Spare => "empty",
        }
    }
}

struct ServerRow<'a> {
    server: &'a Server,
    state: ServerUse,
    nodes: Vec<(&'a Pool, &'a Node)>,
}

impl ServerRow<'_> {
    fn matches(&self, text: &str) -> bool {
        let address = self.server.address.to_string();
        let fields = [
            self.server.id.as_str(),
            self.server.region.as_str(),
            &address,
            self.state.name(),
        ];
        fields.iter().any(|field| field.contains(text))
            || self.nodes.iter().any(|(_, node)| node.id.as_str().contains(text))
    }
}

/// Returns all servers with their nodes, those that need attention first.
fn list_servers<'a>(catalog: &'a Catalog, managed: &ManagedState, now_ms: u64) -> Vec<ServerRow<'a>> {
    let mut by_id = BTreeMap::new();
    let mut by_address = BTreeMap::new();
    for (position, server) in catalog.servers().iter().enumerate() {
        by_id.insert(&server.id, position);
        by_address.insert(server.address.to_string(), position);
    }

    let mut nodes_by_server = vec![Vec::new(); catalog.servers().len()];
    for (pool, node) in catalog.nodes() {
        let position = match &node.server {
            Some(id) => by_id.get(id),
            // Users need not write the server of a node. Then it is the one whose address the node has.
            None => {
                let host = node.address.host.to_string();
                let with_port = format!("{host}:{}", node.address.port);
                by_address.get(&with_port).or(by_address.get(&host))
            }
        };
        if let Some(position) = position {
            nodes_by_server[*position].push((pool, node));
        }
    }

    let mut rows = Vec::new();
    for (server, nodes) in catalog.servers().iter().zip(nodes_by_server) {
        let state = if managed.server_down_since_ms(&server.id).is_some() {
            ServerUse::Down
        } else if managed.is_blacklisted(&server.id, now_ms) {
            ServerUse::Blacklisted
        } else if nodes.is_empty() {
            ServerUse::Spare
        } else {
            ServerUse::InUse
        };
        rows.push(ServerRow { server, state, nodes });
    }
    rows.sort_by_key(|row| row.state);
    rows
}

/// Counts the servers by state: `3 servers: 1 down, 2 in use`.
fn count_servers(rows: &[ServerRow<'_>]) -> String {
    if rows.is_empty() {
        return "No server matches the filter.".to_owned();
    }
    let mut parts = Vec::new();
    for state in ServerUse::ALL {
        let count = rows.iter().filter(|row| row.state == state).count();
        if count > 0 {
            parts.push(format!("{count} {}", state.name()));
        }
    }
    format!("{}: {}", format_count(rows.len(), "server"), parts.join(", "))
}

/// Shows the servers, or how to add the first one.
pub(super) fn server_section(page: &PageContext, view: &View, catalog: &Catalog, managed: &ManagedState) -> Markup {
    let mut policies = catalog.pools().iter().filter_map(|pool| pool.failover.as_ref());
    let is_automatic = policies.any(|failover| failover.enabled);

    html! {
        section aria-labelledby="servers" {
            h2 #servers { "Servers" }
            @if catalog.servers().is_empty() {
                p {
                    "There are no spare servers. To have a failed node moved to one, add a server in the region of "
                    "the node to the catalog, and " code { "failover" } " to its pool:"
                }
                pre tabindex="0" { (EXAMPLE) }
            } @else {
                (server_table(page, view, catalog, managed))
                @if is_automatic {
                    p.quiet { "Spares have no health checks. The leader probes a server before it moves a node there." }
                } @else {
                    p.notice { "Failed nodes are not moved, because no pool has " code { "failover" } " turned on." }
                }
            }
        }
    }
}

fn server_table(page: &PageContext, view: &View, catalog: &Catalog, managed: &ManagedState) -> Markup {
    let search = page.query.get("q").unwrap_or_default();
    let lowercase_search = search.to_lowercase();
    let mut rows = list_servers(catalog, managed, page.now_ms);
    rows.retain(|row| row.matches(&lowercase_search));

    let page_number = NodeFilter::from_query(&page.query).page;
    let shown = rows.iter().skip(page_number.saturating_mul(PAGE_SIZE)).take(PAGE_SIZE);

    html! {
        @if catalog.servers().len() >= FILTER_FROM || !search.is_empty() {
            form.filter role="search" data-filter {
                label { "Find " input type="search" name="q" value=(search) autocomplete="off"
                    placeholder="id, region, address, state, node"; }
                button { "Filter" }
            }
        }
        p role="status" { (count_servers(&rows)) }
        @if !rows.is_empty() {
            div.table {
                table aria-labelledby="servers" tabindex="0" {
                    (table_head(&COLUMNS))
                    tbody {
                        @for row in shown {
                            tr data-key=(row.server.id) {
                                th scope="row" { (row.server.id) }
                                td.wide { (row.server.region) }
                                td.wide { (row.server.address) }
                                td { (state_cell(page, managed, row)) }
                                td { (nodes_cell(page, view, managed, row)) }
                            }
                        }
                    }
                }
            }
        }
        (page_links(page_number, rows.len(), &page.query, page.path()))
    }
}

fn state_cell(page: &PageContext, managed: &ManagedState, row: &ServerRow<'_>) -> Markup {
    let id = &row.server.id;
    let blacklisting = managed
        .servers
        .get(id)
        .filter(|entry| entry.is_blacklisted(page.now_ms));
    let action = if blacklisting.is_some() { ALLOW } else { BLACKLIST };

    html! {
        div.with-buttons {
            div {
                span.badge.(row.state.class()) { (row.state.name()) }
                @if let Some(since_ms) = managed.server_down_since_ms(id) {
                    p.quiet { "For " (elapsed_time(since_ms, page.now_ms)) }
                }
                @if let Some(entry) = blacklisting {
                    p.quiet {
                        "Blacklisted"
                        @if !entry.by.is_empty() { " by " (entry.by) }
                        @if let Some(ms) = entry.blacklisted_until_ms { " until " (time_element(ms, TimeStyle::Full)) }
                        @if !entry.reason.is_empty() { ": " (entry.reason) }
                    }
                }
            }
            (page.action_buttons(&[(action, page.can_change())], id.as_str()))
        }
    }
}

fn nodes_cell(page: &PageContext, view: &View, managed: &ManagedState, row: &ServerRow<'_>) -> Markup {
    let written_server = |node: &Node| {
        let moved = managed.nodes.get(&node.id)?.moved.as_ref()?;
        moved.from.as_ref().filter(|from| **from != row.server.id)
    };

    html! {
        @for (pool, node) in row.nodes.iter().take(NODES_SHOWN) {
            // Without the key, a refresh could turn the focused button into the button of another node.
            div.with-buttons data-key=(node.id) {
                div {
                    a href=(SubjectKind::Node.page_path(node.id.as_str())) { (node.id) } " "
                    @if let Some((pool, node)) = view.node(&node.id) { (status_mark(node_status(view, pool, node))) }
                    @if let Some(server) = written_server(node) { p.quiet { "Originally on " (server) } }
                }
                (page.action_buttons(&[(MOVE, page.can_change() && pool.failover.is_some())], node.id.as_str()))
            }
        }
        @if row.nodes.len() > NODES_SHOWN { "and " (row.nodes.len() - NODES_SHOWN) " more" }
        @if row.nodes.is_empty() { "\u{2013}" }
    }
}
