//! The page of one site: its state, then maintenance, failures and history.

use axum::extract::Path;
use axum::response::Response;
use evenkeel_control::history::HistoryFilter;
use maud::{Markup, html};

use super::SiteResponse;
use super::form::saved_notice;
use super::list_page::{SiteFilter, SiteState, destination, editing_buttons, format_traffic, load_sites};
use super::state_sections::state_sections;
use crate::api::cache::page::cache_section;
use crate::api::dashboard::live_traffic::LiveTraffic;
use crate::api::dashboard::{PageContext, PageError, TimeStyle, link, replace_underscores, time_element};
use crate::api::history::page::{range_links, traffic_plots};
use crate::api::maintenance::{MaintenanceResponse, actions};
use crate::api::operation::{ApiError, Operation, join_values, parse_time};
use crate::api::overview::groups::pool_link;
use crate::api::requests::ListRequests;
use crate::api::requests::page::request_table;

/// Number of different failures on the page of a site.
const FAILURES_SHOWN: usize = 10;
/// Number of pools whose history the page of a site shows.
const PLOTTED_POOLS_MAX: usize = 4;

/// `GET /ui/sites/{site}`: a site, or another host that is in maintenance.
pub(crate) async fn show(page: PageContext, Path(name): Path<String>) -> Result<Response, PageError> {
    // The notice waits until this peer has the saved revision, so it comes before the sites are read.
    let saved = saved_notice(&page).await;

    let dashboard = &page.dashboard;
    let sites = load_sites(dashboard, SiteFilter::default()).await;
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

    let (traffic, node_traffic, requests) = tokio::join!(
        dashboard.live_traffic_if_loaded(),
        dashboard.node_traffic_if_loaded(None),
        requests_section(&page, &name)
    );
    let node_traffic = node_traffic.unwrap_or_default();
    let history = match site {
        Some(site) => history_section(&page, site).await,
        None => html! {},
    };

    let shows_dashboard = site.is_some_and(|site| site.serves.contains("dashboard"));
    let content = html! {
        (heading(&page, &name, site))
        div { (saved) }
        div { @if let Some(maintenance) = &maintenance { (maintenance_notice(maintenance)) } }
        div {
            @if let Some(outages) = site.and_then(|site| site.describe_outages(replace_underscores)) {
                p.banner.degraded { strong { "Outage: " } (outages) ". " a href="/ui/" { "All problems" } }
            }
        }
        @if let Some(site) = site {
            (site_facts(site, traffic.as_deref()))
            (state_sections(&dashboard.handles, site, &node_traffic))
        }
        @if site.is_some_and(|site| site.cache) {
            (cache_section(&page, &name, traffic.as_ref().and_then(|traffic| traffic.caches.get(&name))))
        }
        @if maintenance.is_some() || !shows_dashboard { (maintenance_section(&page, &name, maintenance.is_some())) }
        (requests)
        (history)
    };
    Ok(page.respond_with_live_page(&format!("Site {name}"), &content))
}

fn heading(page: &PageContext, name: &str, site: Option<&SiteResponse>) -> Markup {
    let change = link("/ui/site-form", &[("site", name)]);
    let remove = link("/ui/site-form/remove", &[("site", name)]);
    html! {
        div.heading {
            h1 { "Site " (name) @if let Some(site) = site { " " (SiteState::from_site(site).badge()) } }
            @if site.is_some() { (editing_buttons(page, &[("Change", change.as_str()), ("Remove", remove.as_str())])) }
        }
    }
}

fn maintenance_section(page: &PageContext, site_name: &str, is_active: bool) -> Markup {
    html! {
        section aria-labelledby="maintenance" {
            h2 #maintenance { "Maintenance" }
            p { (if is_active { "Visitors get the status 503." } else { "The site is not in maintenance." }) }
            (page.action_buttons(&[(actions::BEGIN, !is_active), (actions::END, is_active)], site_name))
        }
    }
}

/// Shows the latest failed and slow requests of a site, or nothing if the visitor may not see them.
async fn requests_section(page: &PageContext, site_name: &str) -> Markup {
    if !page.visitor.may(&ListRequests::ROUTE) {
        return html! {};
    }

    let filter = ListRequests {
        site: Some(site_name.to_owned()),
        ..ListRequests::default()
    };
    let requests = request_table(page, filter, FAILURES_SHOWN).await;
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
            div { dt { "Requests" } dd { (requests) } }
            div { dt { "Errors" } dd { (errors) } }
            div { dt { (if site.pools.is_empty() { "Serves" } else { "Usable nodes" }) } dd { (destination(site)) } }
            div { dt { "Hosts" } dd { (join_values(&site.hosts)) } }
            div { dt { "Login" } dd { (if site.login { "yes" } else { "no" }) } }
        }
    }
}
