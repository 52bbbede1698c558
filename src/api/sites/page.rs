//! The table of the sites on the overview, and the page of one site.

use axum::extract::Path;
use axum::response::Response;
use evenkeel_control::history::HistoryFilter;
use evenkeel_core::model::StableSort;
use maud::{Markup, html};

use super::{SiteResponse, all_sites};
use crate::api::certificates::page::state_mark;
use crate::api::dashboard::live_traffic::LiveTraffic;
use crate::api::dashboard::{
    PageContext, PageError, SubjectKind, TimeStyle, format_measurement, link, table_head, time_element,
};
use crate::api::history::page::{range_links, traffic_plots};
use crate::api::maintenance::{MaintenanceResponse, actions};
use crate::api::operation::{ApiError, Operation, join_values, parse_time};
use crate::api::overview::groups::{pool_link, usable_nodes};
use crate::api::requests::ListRequests;
use crate::api::requests::page::request_table;

const ROWS_MAX: usize = 200;
/// Number of failed requests on the page of a site.
const REQUESTS_SHOWN: u16 = 10;
/// Number of pools whose history the page of a site shows.
const PLOTTED_POOLS_MAX: usize = 4;

/// Shows the sites. Those with outages or missing nodes come first.
pub(crate) fn site_table(mut sites: Vec<SiteResponse>, traffic: Option<&LiveTraffic>) -> Markup {
    sites.stable_sort_by_key(|site| (site.outages.is_empty(), site.nodes.usable == site.nodes.total));
    let columns = [
        ("Site", None),
        ("Usable nodes", None),
        ("Requests", Some("number")),
        ("Errors", Some("number")),
        ("Certificate", Some("wide span-2")),
    ];

    html! {
        section aria-labelledby="sites" {
            h2 #sites { "Sites" }
            div.table {
                table.summary aria-labelledby="sites" {
                    (table_head(&columns))
                    tbody {
                        @for site in sites.iter().take(ROWS_MAX) {
                            @let (requests, errors) = format_traffic(site, traffic);
                            tr data-key=(site.name) {
                                th scope="row" {
                                    a href=(SubjectKind::Site.page_path(&site.name)) { (site.name) }
                                    @if site.maintenance.is_some() { " " span.badge.empty { "maintenance" } }
                                    @if !site.outages.is_empty() { " " span.badge.degraded { "outage" } }
                                }
                                td { (destination(site)) }
                                td.number { (requests) }
                                td.number { (errors) }
                                td.wide.span-2 { (certificate(site)) }
                            }
                        }
                    }
                }
            }
            @if sites.len() > ROWS_MAX {
                p.quiet { "And " (sites.len() - ROWS_MAX) " more: see " code { "evenkeel sites" } "." }
            }
        }
    }
}

/// Formats the requests of a site per second, and the share of errors.
fn format_traffic(site: &SiteResponse, traffic: Option<&LiveTraffic>) -> (String, String) {
    let of_site = traffic.map(|traffic| traffic.of_site(&site.name));
    (
        format_measurement(of_site.map(|(per_second, _)| per_second), "/s"),
        format_measurement(of_site.and_then(|(_, errors_percent)| errors_percent), "%"),
    )
}

fn destination(site: &SiteResponse) -> Markup {
    if site.pools.is_empty() {
        html! { span.quiet { (site.describe_destinations()) } }
    } else {
        usable_nodes(site.nodes.usable, site.nodes.total)
    }
}

fn certificate(site: &SiteResponse) -> Markup {
    let Some(certificate) = &site.certificate else {
        return html! { span.quiet { "none" } };
    };
    let expires = certificate.expires.as_ref().and_then(|time| time.split_once('T'));
    html! {
        (state_mark(&certificate.state))
        @if let Some((date, _)) = expires { span.quiet.one-line { " until " (date) } }
    }
}

/// `GET /ui/sites/{site}`: a site, or another host that is in maintenance.
pub(crate) async fn show(page: PageContext, Path(name): Path<String>) -> Result<Response, PageError> {
    let dashboard = &page.dashboard;
    let sites = all_sites(&dashboard.api.problems);
    let site = sites.iter().find(|site| site.name == name);
    let maintenance = match site {
        Some(site) => site.maintenance.clone(),
        None => {
            let periods = dashboard.handles.maintenance.active();
            periods
                .into_iter()
                .find(|active| active.host == name)
                .map(MaintenanceResponse::from)
        }
    };
    if site.is_none() && maintenance.is_none() {
        return Err(ApiError::unknown("site", &name, sites.iter().map(|site| site.name.as_str())).into());
    }

    let (traffic, requests) = tokio::join!(dashboard.live_traffic_if_loaded(), requests_section(&page, &name));
    let history = match site {
        Some(site) => history_section(&page, site).await,
        None => html! {},
    };

    let may_begin_maintenance = maintenance.is_none() && site.is_some_and(|site| !site.serves.contains("dashboard"));
    let maintenance_buttons = page.action_buttons(
        &[
            (actions::BEGIN, may_begin_maintenance),
            (actions::END, maintenance.is_some()),
        ],
        &name,
    );
    let content = html! {
        h1 { "Site " (name) }
        div { @if let Some(maintenance) = maintenance { (maintenance_notice(&maintenance)) } }
        div {
            @if let Some(outages) = site.and_then(SiteResponse::describe_outages) {
                p.banner.degraded { strong { "Outage: " } (outages) ". " a href="/ui/" { "All problems" } }
            }
        }
        @if let Some(site) = site { (site_facts(site, traffic.as_deref())) }
        (maintenance_buttons)
        (requests)
        (history)
    };
    Ok(page.respond_with_live_page(&format!("Site {name}"), &content))
}

/// Shows the latest failed and slow requests of a site, or nothing if the visitor may not see them.
async fn requests_section(page: &PageContext, site_name: &str) -> Markup {
    if !page.visitor.may(&ListRequests::ROUTE) {
        return html! {};
    }

    let filter = ListRequests {
        site: Some(site_name.to_owned()),
        count: Some(REQUESTS_SHOWN),
        ..ListRequests::default()
    };
    let requests = request_table(page, filter).await;
    html! {
        section aria-labelledby="requests" {
            h2 #requests { "Failed and slow requests" }
            div { (requests) }
            p { a href=(link("/ui/requests", &[("site", site_name)])) { "More requests of this site" } }
        }
    }
}

/// Shows the traffic plots of up to `PLOTTED_POOLS_MAX` pools of a site.
async fn history_section(page: &PageContext, site: &SiteResponse) -> Markup {
    let range = page.range();
    let mut plots = Vec::new();
    for pool in site.pools.iter().take(PLOTTED_POOLS_MAX) {
        let pool_filter = HistoryFilter {
            pool: Some(pool.clone()),
            ..HistoryFilter::default()
        };
        let history = page.dashboard.traffic_if_loaded(pool_filter, range).await;
        plots.push((pool, traffic_plots(history.as_deref(), &range.bounds(page.now_ms))));
    }

    html! {
        @if !plots.is_empty() { h2 { "History" } (range_links(range, page)) }
        @for (pool, pool_plots) in plots { h3 { "Pool " (pool_link(pool.as_str())) } (pool_plots) }
    }
}

fn maintenance_notice(MaintenanceResponse { until, allow, by, .. }: &MaintenanceResponse) -> Markup {
    html! {
        p.banner.empty {
            strong { "In maintenance" } " until "
            (time_element(parse_time(until, 0).unwrap_or_default(), TimeStyle::Full))
            ", started by " (by) "." @if !allow.is_empty() { " These clients pass: " (allow.join(", ")) "." }
        }
    }
}

fn site_facts(site: &SiteResponse, traffic: Option<&LiveTraffic>) -> Markup {
    let (requests, errors) = format_traffic(site, traffic);
    html! {
        dl.facts data-pending[traffic.is_none()] {
            div { dt { "Hosts" } dd { (join_values(&site.hosts)) } }
            div { dt { (if site.pools.is_empty() { "Serves" } else { "Usable nodes" }) } dd { (destination(site)) } }
            div { dt { "Requests" } dd { (requests) } }
            div { dt { "Errors" } dd { (errors) } }
            div { dt { "Certificate" } dd { (certificate(site)) } }
            div { dt { "Login" } dd { (if site.login { "yes" } else { "no" }) } }
        }
    }
}
