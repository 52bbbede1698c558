//! The page of the failed and slow requests, and their table on other pages.

use std::collections::BTreeSet;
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

/// Number of requests that are read for a table.
const REQUESTS_READ: u16 = 100;
/// Number of different paths that a row names.
const PATHS_SHOWN: usize = 5;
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
        count: None,
    };
    let table = match page.query.get("client").map(str::parse).transpose() {
        Ok(client) => request_table(&page, ListRequests { client, ..filter }, REQUESTS_READ.into()).await,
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

/// Shows the requests that match a filter, equal failures in one row. The visitor must be allowed to see requests.
pub(crate) async fn request_table(page: &PageContext, mut filter: ListRequests, rows_max: usize) -> Markup {
    filter.count = Some(REQUESTS_READ);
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

    let groups = group_equal_failures(items);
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
                    tbody { @for group in groups.iter().take(rows_max) { (request_row(group)) } }
                }
            }
        }
        @if groups.len() < items.len() {
            p.quiet {
                "Equal failures share a row, with the details of the latest one. The counts cover up to "
                (REQUESTS_READ) " requests that the peers have kept, so more may have failed."
            }
        }
        @if !missing_peers.is_empty() {
            p.quiet { "Without the requests of " (join_values(missing_peers)) ", which did not respond." }
        }
    }
}

/// Puts equal failures together, and keeps the order: the newest first. No group is empty.
fn group_equal_failures(requests: &[RequestResponse]) -> Vec<Vec<&RequestResponse>> {
    let mut groups: Vec<Vec<&RequestResponse>> = Vec::new();
    for listed in requests {
        match groups
            .iter_mut()
            .find(|group| is_equal_failure(&group[0].request, &listed.request))
        {
            Some(group) => group.push(listed),
            None => groups.push(vec![listed]),
        }
    }
    groups
}

/// Returns true if two requests have failed in the same way. Paths, clients and the order of attempts may differ.
fn is_equal_failure(one: &FailedRequest, other: &FailedRequest) -> bool {
    let results = |request: &FailedRequest| -> BTreeSet<String> {
        let attempts = request.attempts.iter();
        attempts
            .map(|attempt| format!("{:?} {}", attempt.node, attempt.result))
            .collect()
    };

    one.host == other.host
        && one.status == other.status
        && one.cause == other.cause
        && one.route == other.route
        && results(one) == results(other)
}

/// Shows the different methods and paths of equal failures.
fn request_lines(group: &[&RequestResponse]) -> Markup {
    let mut lines = Vec::new();
    for listed in group {
        let line = (&listed.request.method, &listed.request.path);
        if !lines.contains(&line) {
            lines.push(line);
        }
    }

    html! {
        @for (method, path) in lines.iter().take(PATHS_SHOWN) {
            strong.line { @if method.is_empty() { "unreadable" } @else { (method) " " (path) } }
        }
        @if lines.len() > PATHS_SHOWN { span.line.quiet { "and " (lines.len() - PATHS_SHOWN) " more" } }
    }
}

fn request_row(group: &[&RequestResponse]) -> Markup {
    let listed = group[0];
    let FailedRequest {
        id,
        at_ms,
        client,
        host,
        status,
        duration_ms,
        attempts,
        ..
    } = &listed.request;
    let has_other_clients = group.iter().any(|other| other.request.client != *client);
    let class = match status {
        Some(500..) => "unhealthy",
        Some(400..) | None => "degraded",
        Some(_) => "empty",
    };

    html! {
        tr data-key=(id) {
            td.wide.one-line { (time_element(*at_ms, TimeStyle::Full)) }
            td {
                span.badge.(class) { @match status { Some(status) => (status), None => "none" } }
                @if group.len() > 1 { strong.line.one-line { (group.len()) " times" } }
            }
            td.request {
                (request_lines(group))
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
                @if has_other_clients { " and others" }
                span.line.quiet { (listed.peer) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn failure(id: &str, host: &str, status: u16, nodes: [&str; 2]) -> RequestResponse {
        let attempts = nodes.map(|node| {
            json!({ "pool": "web", "node": node, "result": "refused", "connect_ms": 1, "send_ms": 0, "wait_ms": 0 })
        });
        let request = json!({
            "peer": "ams-1", "at": "", "id": id, "at_ms": 0, "client": "203.0.113.7", "method": "GET", "host": host,
            "path": format!("/{id}"), "status": status, "cause": "failed", "duration_ms": 2, "attempts": attempts,
        });
        serde_json::from_value(request).unwrap()
    }

    #[test]
    fn failures_are_equal_whatever_their_path_and_order_of_attempts() {
        let requests = [
            failure("a", "shop.test", 502, ["web-1", "web-2"]),
            failure("b", "wiki.test", 502, ["web-1", "web-2"]),
            failure("c", "shop.test", 502, ["web-2", "web-1"]),
            failure("d", "shop.test", 504, ["web-1", "web-2"]),
            failure("e", "shop.test", 502, ["web-1", "web-3"]),
        ];
        let groups = group_equal_failures(&requests);
        assert_eq!(Vec::from_iter(groups.iter().map(Vec::len)), [2, 1, 1, 1]);

        let row = request_row(&groups[0]).into_string();
        for part in [">2 times<", ">GET /a<", ">GET /c<", ">id a<"] {
            assert!(row.contains(part), "{part} in {row}");
        }
    }
}
