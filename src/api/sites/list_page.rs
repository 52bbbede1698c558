//! The list of the sites, on its own page and on the overview.

use std::collections::BTreeSet;

use axum::response::Response;
use evenkeel_core::report::format_count;
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, View};
use maud::{Markup, html};

use super::form::saved_notice;
use super::{SiteResponse, all_sites};
use crate::api::access::UserRole;
use crate::api::certificates::page::state_mark;
use crate::api::dashboard::editing::check_editing;
use crate::api::dashboard::live_traffic::LiveTraffic;
use crate::api::dashboard::{
    Dashboard, FilterProblem, PageContext, PageQuery, SubjectKind, describe_filter_problems, format_measurement,
    table_head, with_code,
};
use crate::api::nodes::list_filter::PAGE_SIZE;
use crate::api::nodes::list_page::page_links;
use crate::api::overview::groups::usable_nodes;

const PATH: &str = "/ui/sites";
const ADD_BUTTON: (&str, &str) = ("Add a site", "/ui/site-form");
/// Number of sites on the overview.
const OVERVIEW_ROWS_MAX: usize = 20;
/// Number of further hosts below the name of a site.
const OTHER_HOSTS_SHOWN: usize = 2;

/// The state of a site in one word, the worst first.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum SiteState {
    /// A peer cannot serve the site or one of its paths.
    Outage,
    /// A node is not usable, or the certificate needs attention.
    Degraded,
    Maintenance,
    /// A peer has too many outages to name all of their sites.
    Unknown,
    Up,
}

impl SiteState {
    const ALL: [Self; 5] = [Self::Outage, Self::Degraded, Self::Maintenance, Self::Unknown, Self::Up];

    pub(super) fn from_site(site: &SiteResponse) -> Self {
        let has_bad_certificate = site
            .certificate
            .as_ref()
            .is_some_and(|certificate| certificate.state != "valid");

        // Stopped nodes are expected during a maintenance.
        if site.maintenance.is_some() {
            Self::Maintenance
        } else if !site.outages.is_empty() {
            Self::Outage
        } else if site.nodes.usable < site.nodes.total || has_bad_certificate {
            Self::Degraded
        } else if !site.unknown_at.is_empty() {
            Self::Unknown
        } else {
            Self::Up
        }
    }

    /// Returns the name of the state, which is also its value in URLs.
    fn name(self) -> &'static str {
        match self {
            Self::Outage => "outage",
            Self::Degraded => "degraded",
            Self::Maintenance => "maintenance",
            Self::Unknown => "unknown",
            Self::Up => "up",
        }
    }

    pub(super) fn badge(self) -> Markup {
        let class = match self {
            Self::Outage => "unhealthy",
            Self::Degraded => "degraded",
            Self::Maintenance | Self::Unknown => "empty",
            Self::Up => "healthy",
        };
        html! { span.badge.(class) { (self.name()) } }
    }
}

/// A selection of sites. The default selects all.
#[derive(Default)]
pub(crate) struct SiteFilter {
    /// A part of a host, or of the id or address of a node, in lower case.
    text: Option<String>,
    /// The name of a [`SiteState`].
    state: Option<String>,
}

impl SiteFilter {
    fn retain_matches(&self, sites: &mut Vec<SiteResponse>, view: &View) {
        if let Some(state) = self.state.as_deref() {
            sites.retain(|site| SiteState::from_site(site).name() == state);
        }
        let Some(text) = self.text.as_deref() else {
            return;
        };

        // Many sites may share one large pool, so each pool is searched only once.
        let mut matching_pools = BTreeSet::new();
        for pool in view.pools() {
            if pool.nodes.iter().any(|node| node_matches(node, text)) {
                matching_pools.insert(pool.settings().name.clone());
            }
        }
        sites.retain(|site| {
            site.hosts.iter().any(|host| host.contains(text))
                || site.pools.iter().any(|pool| matching_pools.contains(pool))
        });
    }
}

/// Returns the text to search for. A pasted URL stands for its host.
fn search_text(typed: &str) -> String {
    let without_scheme = typed.split_once("://").map_or(typed, |(_, rest)| rest);
    without_scheme.split('/').next().unwrap_or_default().to_lowercase()
}

fn node_matches(node: &NodeView, text: &str) -> bool {
    let settings = node.settings();
    settings.id.as_str().contains(text) || settings.address.to_string().to_lowercase().contains(text)
}

/// Returns the sites that match a filter, sorted by state and then by name.
pub(crate) async fn load_sites(dashboard: &Dashboard, filter: SiteFilter) -> Vec<SiteResponse> {
    let problems = dashboard.api.problems.clone();
    let select = move || {
        let mut sites = all_sites(&problems);
        filter.retain_matches(&mut sites, &problems.handles().view.load());
        sites.sort_by_key(SiteState::from_site);
        sites
    };
    sys::spawn_blocking(select).await.unwrap_or_default()
}

/// `GET /ui/sites?q=&state=&page=`: all sites.
pub(crate) async fn show(page: PageContext) -> Response {
    // The notice waits until this peer has the saved revision, so it comes before the sites are read.
    let saved = saved_notice(&page).await;

    let PageContext { dashboard, query, .. } = &page;
    let filter = SiteFilter {
        text: query.get("q").map(search_text),
        state: query.get("state").map(str::to_owned),
    };
    let (sites, traffic) = tokio::join!(load_sites(dashboard, filter), dashboard.live_traffic_if_loaded());

    let page_number = query.get("page").and_then(|number| number.parse::<usize>().ok());
    let page_index = page_number.unwrap_or_default().saturating_sub(1);
    let rows = sites.chunks(PAGE_SIZE).nth(page_index);

    let unknown_state = query
        .get("state")
        .filter(|name| SiteState::ALL.iter().all(|state| state.name() != *name));
    let problem = unknown_state.map(|name| FilterProblem {
        name: "state",
        text: format!("Unknown state {name:?}."),
    });

    let content = html! {
        div.heading { h1 #sites { "Sites" } (editing_buttons(&page, &[ADD_BUTTON])) }
        div { (saved) }
        (filter_form(query))
        p role="status" { (format_count(sites.len(), "site")) }
        (describe_filter_problems(problem.as_slice(), query, PATH))
        @if let Some(rows) = rows { (site_table(rows, traffic.as_deref())) }
        (page_links(page_index, sites.len(), query, PATH))
    };
    page.respond_with_live_page("Sites", &content)
}

fn filter_form(query: &PageQuery) -> Markup {
    html! {
        form.filter role="search" data-filter {
            label {
                "Find "
                input type="search" name="q" value=(query.get("q").unwrap_or_default()) autocomplete="off"
                    placeholder="host, node, address";
            }
            label {
                "State "
                select name="state" {
                    option value="" { "all" }
                    @for name in SiteState::ALL.map(SiteState::name) {
                        option value=(name) selected[query.get("state") == Some(name)] { (name) }
                    }
                }
            }
            button { "Filter" }
        }
    }
}

/// Shows the first sites on the overview, or nothing if there is none and the visitor cannot add one.
pub(crate) fn overview_section(page: &PageContext, sites: &[SiteResponse], traffic: Option<&LiveTraffic>) -> Markup {
    if sites.is_empty() && check_editing(&page.visitor, &page.dashboard.handles).is_err() {
        return html! {};
    }

    html! {
        section aria-labelledby="sites" {
            div.heading { h2 #sites { "Sites" } (editing_buttons(page, &[ADD_BUTTON])) }
            @if let Some(rows) = sites.chunks(OVERVIEW_ROWS_MAX).next() { (site_table(rows, traffic)) }
            @if sites.len() > OVERVIEW_ROWS_MAX { p { a href=(PATH) { "All " (sites.len()) " sites" } } }
        }
    }
}

/// Shows admins these buttons, each a title and the address of a form, or else the reason why editing is off.
pub(super) fn editing_buttons(page: &PageContext, buttons: &[(&str, &str)]) -> Markup {
    if !page.visitor.caller.role.includes(UserRole::Admin) {
        return html! {};
    }
    if let Err(reason) = check_editing(&page.visitor, &page.dashboard.handles) {
        return html! { p.quiet { (with_code(&reason.to_string())) } };
    }

    html! {
        ul.actions aria-label="Edit" { @for (title, address) in buttons { li { a.button href=(address) { (title) } } } }
    }
}

fn site_table(sites: &[SiteResponse], traffic: Option<&LiveTraffic>) -> Markup {
    let columns = [
        ("Site", None),
        ("State, nodes", None),
        ("Requests", Some("number wide")),
        ("Errors", Some("number wide")),
        ("Certificate", Some("wide span-2")),
    ];
    html! {
        div.table {
            table.summary aria-labelledby="sites" {
                (table_head(&columns))
                tbody { @for site in sites { (site_row(site, traffic)) } }
            }
        }
    }
}

fn site_row(site: &SiteResponse, traffic: Option<&LiveTraffic>) -> Markup {
    let (requests, errors) = format_traffic(site, traffic);
    let other_hosts = site.hosts.iter().filter(|host| **host != site.name);
    let left_out = site.hosts.len().saturating_sub(1 + OTHER_HOSTS_SHOWN);

    html! {
        tr data-key=(site.name) {
            th scope="row" {
                a href=(SubjectKind::Site.page_path(&site.name)) { (site.name) }
                @for host in other_hosts.take(OTHER_HOSTS_SHOWN) { span.line.quiet { (host) } }
                @if left_out > 0 { span.line.quiet { "and " (left_out) " more" } }
            }
            td { span.line { (SiteState::from_site(site).badge()) " " (destination(site)) } }
            td.number.wide { (requests) }
            td.number.wide { (errors) }
            td.wide.span-2 { (certificate_state(site)) }
        }
    }
}

/// Formats the requests of a site per second, and the share of errors.
pub(super) fn format_traffic(site: &SiteResponse, traffic: Option<&LiveTraffic>) -> (String, String) {
    let of_site = traffic.map(|traffic| traffic.of_site(&site.name));
    (
        format_measurement(of_site.map(|(per_second, _)| per_second), "/s"),
        format_measurement(of_site.and_then(|(_, errors_percent)| errors_percent), "%"),
    )
}

/// Shows how many nodes of a site are usable, or what it serves without nodes.
pub(super) fn destination(site: &SiteResponse) -> Markup {
    if site.pools.is_empty() {
        html! { span.quiet { (site.describe_destinations()) } }
    } else {
        html! { span.one-line { (usable_nodes(site.nodes.usable, site.nodes.total)) } }
    }
}

pub(super) fn certificate_state(site: &SiteResponse) -> Markup {
    let Some(certificate) = &site.certificate else {
        return html! { span.quiet { "none" } };
    };
    let expires = certificate.expires.as_ref().and_then(|time| time.split_once('T'));
    html! {
        (state_mark(&certificate.state))
        @if let Some((date, _)) = expires { " " span.quiet.one-line { "until " (date) } }
    }
}
