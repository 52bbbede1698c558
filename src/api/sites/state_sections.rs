//! The sections about the state of a site on its page: nodes, paths, limits and certificate.

use std::collections::BTreeMap;

use evenkeel_core::model::{
    Actions, Conditions, FinalAction, ForwardTarget, LimitKeySource, LimitPolicy, PathPattern, Route,
};
use evenkeel_core::view::View;
use maud::{Markup, html};

use super::list_page::certificate_state;
use super::{SiteResponse, shared_roots};
use crate::api::dashboard::{SubjectKind, capitalized, format_measurement, format_size, table_head, with_code};
use crate::api::history::traffic::NodeTrafficList;
use crate::api::nodes::list_page::{node_status, status_mark};
use crate::api::operation::join_values;
use crate::api::overview::groups::pool_link;
use crate::peer::Handles;

const NODES_SHOWN: usize = 20;

pub(super) fn state_sections(handles: &Handles, site: &SiteResponse, traffic: &NodeTrafficList) -> Markup {
    let view = handles.view.load();
    let applied = handles.catalog.applied();
    let roots = shared_roots(applied.catalog.shared());

    let mut routes: Vec<&Route> = applied.catalog.routes().iter().collect();
    routes.retain(|route| route.enabled && route.site.as_ref().is_some_and(|name| name.as_str() == site.name));
    // A default site with named hosts has each of its routes twice.
    if routes.iter().any(|route| !route.when.hosts.is_empty()) {
        routes.retain(|route| !route.when.hosts.is_empty());
    }
    routes.sort_by_key(|route| describe_paths(&route.when));

    let mut destinations = Vec::new();
    let mut limits = Vec::new();
    let mut redirects_to_https = false;
    for route in routes {
        if route.is_redirect_to_https() && route.when.scheme.is_some() {
            redirects_to_https = true;
        } else if let Some(destination) = describe_destination(route, &roots) {
            destinations.push(path_row(route, &destination));
        }
        for limit in describe_limits(&route.then, &view) {
            limits.push(path_row(route, &html! { (limit) }));
        }
    }

    html! {
        @if !site.pools.is_empty() { section { h2 { "Nodes" } (node_table(site, &view, traffic)) } }
        section {
            h2 { "Paths" }
            (path_table("Destination", &destinations))
            @if redirects_to_https { p.quiet { "Requests over HTTP are first redirected to HTTPS." } }
        }
        section {
            h2 { "Limits and logins" }
            (path_table("Rule", &limits))
            p.quiet { "Routes outside the site may apply too. " a href="/ui/explain" { "Test a request" } "." }
        }
        section { h2 { "Certificate" } (certificate_facts(site)) }
    }
}

/// Shows the nodes of a site, the worst state first.
fn node_table(site: &SiteResponse, view: &View, traffic: &NodeTrafficList) -> Markup {
    let mut nodes = Vec::new();
    for pool in site.pools.iter().filter_map(|name| view.pool(name)) {
        for node in &pool.nodes {
            nodes.push((node_status(view, pool, node), node.settings()));
        }
    }
    if nodes.is_empty() {
        return html! { p { "The site has no nodes now." } };
    }
    nodes.sort_by_key(|(status, _)| *status);

    let columns = [
        ("Node", None),
        ("State", None),
        ("Address", Some("wide")),
        ("Requests", Some("number")),
        ("Errors", Some("number wide")),
        ("Response", Some("number wide")),
    ];
    html! {
        div.table {
            table.wrapping aria-label="Nodes" {
                (table_head(&columns))
                tbody {
                    @for (status, node) in nodes.iter().take(NODES_SHOWN) {
                        @let recent = traffic.get(&node.id);
                        tr data-key=(node.id) {
                            th scope="row" { a href=(SubjectKind::Node.page_path(node.id.as_str())) { (node.id) } }
                            td.one-line { (status_mark(*status)) }
                            td.wide { (node.address) }
                            td.number { (format_measurement(recent.map(|rates| rates.per_second), "/s")) }
                            td.number.wide { (format_measurement(recent.and_then(|rates| rates.errors_percent), "%")) }
                            td.number.wide { (format_measurement(recent.and_then(|rates| rates.response_ms), "ms")) }
                        }
                    }
                }
            }
        }
        @if nodes.len() > NODES_SHOWN { p.quiet { "And " (nodes.len() - NODES_SHOWN) " more: see the pools below." } }
    }
}

fn path_table(column: &'static str, rows: &[Markup]) -> Markup {
    if rows.is_empty() {
        return html! { p { "The site has none." } };
    }
    html! {
        div.table {
            table.summary aria-label=(format!("{column} by path")) {
                (table_head(&[("Path", None), (column, None)]))
                tbody { @for row in rows { (row) } }
            }
        }
    }
}

fn path_row(route: &Route, content: &Markup) -> Markup {
    html! { tr { th.path scope="row" { (describe_paths(&route.when)) } td { span.line { (content) } } } }
}

/// Returns the path of a route of a site: `/api`, or `/ except /public`.
fn describe_paths(when: &Conditions) -> String {
    let path = when.paths.first().map_or("/", PathPattern::as_str);

    // A path of a site has two patterns: `/public` and `/public/*`.
    let excluded = when.not.iter().flat_map(|not| &not.paths);
    let excluded = join_values(excluded.filter(|path| !path.as_str().ends_with("/*")));
    if excluded.is_empty() {
        path.to_owned()
    } else {
        format!("{path} except {excluded}")
    }
}

/// Says where a route sends requests; `None` if they go on to the next route. `roots` has the paths of shared folders.
fn describe_destination(route: &Route, roots: &BTreeMap<&str, &str>) -> Option<Markup> {
    if route.then.dashboard.is_some() {
        return Some(html! { "The dashboard" });
    }

    let destination = match route.then.end.as_ref()? {
        FinalAction::Forward(forward) => match &forward.to {
            ForwardTarget::Pool(pool) => html! { "Pool " (pool_link(pool.as_str())) },
            ForwardTarget::Node { node, .. } => html! { "Node " (node) },
        },
        FinalAction::Files(files) => {
            let name = files.folder.as_str();
            html! {
                "Files in " (roots.get(name).copied().unwrap_or(name))
                @if let Some(fallback) = &files.otherwise { ", or else pool " (pool_link(fallback.pool.as_str())) }
            }
        }
        FinalAction::Redirect(redirect) => html! { "Redirect to " (redirect.to) },
        FinalAction::Answer(response) => html! { "Fixed response with status " (response.status) },
        FinalAction::Refuse(status) if route.when.not.iter().any(|not| !not.clients.is_empty()) => {
            let clients = join_values(route.when.not.iter().flat_map(|not| &not.clients));
            html! { "Refused with status " (status) ", except for " (clients) }
        }
        FinalAction::Refuse(status) => html! { "Refused with status " (status) },
        FinalAction::Direct(_) => html! { "The address that the client names" },
    };
    Some(destination)
}

/// Returns a line for each limit and login of a route and of its pools.
fn describe_limits(then: &Actions, view: &View) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(limit) = &then.rate_limit {
        let scope = describe_scope(limit.per(), limit.policy);
        lines.push(format!("Requests: {} {scope}", limit.rate()));
    }
    if let Some(limit) = &then.connection_limit {
        let scope = describe_scope(&limit.per, limit.policy);
        lines.push(format!("Concurrent requests: {} {scope}", limit.max));
    }

    if let Some(bytes) = then.max_body {
        lines.push(format!("Request body: {}", format_size(bytes)));
    }
    for pool in then.pools().filter_map(|name| view.pool(name)) {
        if let Some(bytes) = pool.settings().max_body {
            lines.push(format!("Request body, default of the pool: {}", format_size(bytes)));
        }
    }

    if let Some(login) = &then.login {
        lines.push(match login.oidc.as_ref().or(login.jwt.as_ref()) {
            Some(provider) => format!("Login with the provider {provider}"),
            None => format!("Login with a password: {}", join_values(&login.users)),
        });
    }
    if then.check.is_some() {
        lines.push("An external server checks each request".to_owned());
    }
    lines
}

/// Says whose requests a limit counts together.
fn describe_scope(per: &LimitKeySource, policy: LimitPolicy) -> String {
    let peers = if policy.is_shared {
        "over all peers"
    } else {
        "at each peer"
    };
    match per {
        LimitKeySource::Client(_) => format!("per client, {peers}"),
        LimitKeySource::Header(name, _) => format!("per value of {name}, {peers}"),
        LimitKeySource::Route => format!("in total, {peers}"),
    }
}

fn certificate_facts(site: &SiteResponse) -> Markup {
    let Some(certificate) = &site.certificate else {
        return html! { p { "This peer has no certificate for the site." } };
    };
    html! {
        dl.facts {
            div { dt { "State" } dd { (certificate_state(site)) } }
            div { dt { "Names" } dd { a href="/ui/certificates" { (certificate.names.join(", ")) } } }
            div { dt { "Authority" } dd { (certificate.authority.as_deref().unwrap_or("\u{2013}")) } }
        }
        @if let Some(error) = &certificate.error { p.warning.line { "! " (with_code(&capitalized(error))) } }
    }
}
