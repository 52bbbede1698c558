//! The page of the failed and slow requests, and their table on other pages.

use std::time::Duration;

use axum::response::Response;
use evenkeel_core::telemetry::failed_requests::FailedRequest;
use maud::{Markup, html};

use super::{ListRequests, RequestResponse, describe_attempt};
use crate::api::dashboard::{
    Dashboard, PageContext, PageError, TimeStyle, capitalized, format_measurement, link, pending_notice, table_head,
    time_element,
};
use crate::api::operation::{ListResponse, Operation, join_values};

const ROWS: u16 = 100;
/// Time after which a list is read again.
const MAX_AGE: Duration = Duration::from_secs(1);

/// `GET /ui/requests?id=&site=&client=&status=`: the latest failed and slow requests.
pub(crate) async fn show(page: PageContext) -> Result<Response, PageError> {
    page.visitor.caller.require(ListRequests::ROUTE.access)?;

    let text = |name: &str| page.query.get(name).map(str::to_owned);
    let filter = ListRequests {
        id: text("id"),
        site: text("site"),
        client: None,
        status: text("status"),
        count: Some(ROWS),
    };
    let table = match page.query.get("client").map(str::parse).transpose() {
        Ok(client) => request_table(&page, ListRequests { client, ..filter }).await,
        Err(_) => html! { p.warning { "! The client is no address or range, such as 203.0.113.0/24." } },
    };

    let fields = [
        ("site", "Site", "shop.example.com"),
        ("status", "Status", "5xx"),
        ("client", "Client", ""),
        ("id", "Id", ""),
    ];
    let content = html! {
        h1 { "Failed and slow requests" }
        form.filter action="/ui/requests" data-filter {
            @for (name, label, example) in fields {
                label { (label) " " input name=(name) value=[page.query.get(name)] placeholder=(example); }
            }
            button { "Filter" }
        }
        div { (table) }
        p.quiet { "Each peer keeps its latest ones until it restarts. Frequent causes do not hide rare ones." }
    };
    Ok(page.respond_with_live_page("Requests", &content))
}

/// Shows the requests that match a filter. The visitor must be allowed to see requests.
pub(crate) async fn request_table(page: &PageContext, filter: ListRequests) -> Markup {
    let dashboard = page.dashboard.clone();
    let visitor = page.visitor.clone();
    let cache_key = format!("{filter:?}");
    let load = |_| async move { dashboard.call(&visitor, filter, None).await };

    let cache = &page.dashboard.requests;
    let Some(result) = cache.get(&cache_key, MAX_AGE, Dashboard::PATIENCE, load).await else {
        return pending_notice("requests");
    };
    let ListResponse {
        items, missing_peers, ..
    } = match &*result {
        Ok(list) => list,
        Err(error) => return html! { p.warning { "! " (error.message) ". " (error.hint) } },
    };

    let columns = [
        ("Time", Some("wide")),
        ("Status", None),
        ("Request", None),
        ("Cause", None),
        ("Duration", Some("number wide")),
        ("Client and peer", Some("wide")),
    ];
    html! {
        @if items.is_empty() { p { "No such request is known." } } @else {
            div.table {
                table aria-label="Failed and slow requests" tabindex="0" {
                    (table_head(&columns))
                    tbody { @for listed in items { (request_row(listed)) } }
                }
            }
        }
        @if !missing_peers.is_empty() {
            p.quiet { "Without the requests of " (join_values(missing_peers)) ", which did not respond." }
        }
    }
}

fn request_row(listed: &RequestResponse) -> Markup {
    let FailedRequest {
        id,
        at_ms,
        client,
        method,
        host,
        path,
        status,
        duration_ms,
        attempts,
        ..
    } = &listed.request;
    let class = match status {
        Some(500..) => "unhealthy",
        Some(400..) | None => "degraded",
        Some(_) => "empty",
    };

    html! {
        tr data-key=(id) {
            td.wide.one-line { (time_element(*at_ms, TimeStyle::Full)) }
            td { span.badge.(class) { @match status { Some(status) => (status), None => "none" } } }
            td.request {
                strong.line { @if method.is_empty() { "unreadable" } @else { (method) " " (path) } }
                span.line { (host) }
                span.line.quiet { "id " (id) }
            }
            td {
                span.line { (capitalized(&listed.describe_cause())) }
                @for attempt in attempts { span.line.quiet { (describe_attempt(attempt)) } }
            }
            td.number.wide { (format_measurement(Some(*duration_ms), "ms")) }
            td.wide.one-line {
                a href=(link("/ui/requests", &[("client", &client.to_string())])) { (client) }
                span.line.quiet { (listed.peer) }
            }
        }
    }
}
