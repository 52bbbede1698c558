//! Warnings about routes that match no requests, or fewer than they seem to.

use std::collections::{HashMap, HashSet};

use evenkeel_control::discovery::is_route_of_label;
use evenkeel_core::model::{FinalAction, HostPattern, ListenerName, Method, Route, RouteName, Scheme};
use evenkeel_core::route::{EndSearch, Table, UnreachableReason, is_only_for_health_path};
use evenkeel_core::settings::{DocumentReader, ValueOrigin};
use evenkeel_proxy::{ListenerSettings, Protocol};

use super::hosts::matches_host;

/// Warns of routes that never match: other routes take their requests, their conditions exclude each other, or their
/// listeners have no suitable requests or respond to them at their `health_path`. Also warns of paths that match fewer
/// requests than in other programs.
pub(super) fn warn_of_unmatched_requests(
    reader: &mut DocumentReader,
    listeners: &[ListenerSettings],
    routes: &[Route],
    table: &Table,
) {
    let is_http = |name: &ListenerName| {
        listeners
            .iter()
            .any(|listener| listener.name == *name && matches!(listener.protocol, Protocol::Http(_)))
    };
    let unreachable: HashMap<&RouteName, UnreachableReason<'_>> =
        table.find_unreachable(|name| !is_http(name)).into_iter().collect();
    let paths: HashSet<&str> = routes.iter().flat_map(|route| route.when.all_paths()).collect();
    let passthrough: Vec<&Route> = routes
        .iter()
        .filter(|route| route.enabled && route.then.is_passthrough())
        .collect();
    let search = EndSearch::new(table);

    // Routes generated from Docker labels get no warning, because a written route may override them on purpose.
    for route in routes.iter().filter(|route| !is_route_of_label(route)) {
        let first_problem = never_matches_reason(reader, route, unreachable.get(&route.name), routes, listeners)
            .map(|reason| format!("it never matches: {reason}"))
            .or_else(|| describe_bypass(route, &search, is_http))
            .or_else(|| describe_health_path_conflict(route, listeners))
            .or_else(|| describe_passed_through_host(route, &passthrough))
            .or_else(|| describe_missing_wildcard(route, &paths));
        if let Some(message) = first_problem {
            reader.warn(&format!("route \"{}\"", route.name), message);
        }
    }
}

/// Returns why `route` never matches, or `None` if it may match. `unreachable` is what the route table says about it.
fn never_matches_reason(
    reader: &DocumentReader,
    route: &Route,
    unreachable: Option<&UnreachableReason<'_>>,
    routes: &[Route],
    listeners: &[ListenerSettings],
) -> Option<String> {
    match unreachable {
        Some(UnreachableReason::Contradiction) => Some("its conditions exclude each other; change `when`".to_owned()),
        Some(UnreachableReason::Taken(names)) => {
            let covering: Vec<&Route> = routes
                .iter()
                .filter(|candidate| names.contains(&&candidate.name))
                .collect();
            Some(describe_covering_routes(reader, route, &covering))
        }
        // A site generates its route for one scheme even if the peer has no listener for that scheme.
        None if route.site.is_some() && route.when.scheme.is_some() => None,
        None => no_requests_reason(route, listeners).map(str::to_owned),
    }
}

/// Warns of routes that name only listeners which this peer does not have. In a file, these are broken references.
pub(super) fn warn_of_unknown_listeners(reader: &mut DocumentReader, listeners: &[ListenerSettings], routes: &[Route]) {
    let has_none = |route: &&Route| {
        listeners
            .iter()
            .all(|listener| !route.when.listeners.contains(&listener.name))
    };

    for route in routes.iter().filter(|route| route.enabled).filter(has_none) {
        let Some(name) = route.when.listeners.first() else {
            continue;
        };
        let message = format!("it never matches at this peer, which has no listener \"{name}\"; check `listener`");
        reader.warn(&format!("route \"{}\"", route.name), message);
    }
}

/// Describes the routes that take all requests of `route`, with a hint.
fn describe_covering_routes(reader: &DocumentReader, route: &Route, covering_routes: &[&Route]) -> String {
    let with_origin = |name: String| match reader.origin(&name) {
        ValueOrigin::Catalog => name,
        origin => format!("{name} ({origin})"),
    };
    let names: Vec<String> = covering_routes
        .iter()
        .map(|covering| with_origin(format!("route \"{}\"", covering.name)))
        .collect();
    let (verbs, those_routes) = if names.len() == 1 {
        ("comes first and takes", "that route")
    } else {
        ("come first and take", "them")
    };

    let hint = if route.site.is_some() {
        format!("give {those_routes} priority = 65535")
    } else if covering_routes
        .iter()
        .any(|covering| covering.priority < route.priority)
    {
        format!("give it a lower `priority` than {those_routes}")
    } else {
        format!("write it before {those_routes}")
    };
    format!("{} {verbs} all of its requests; {hint}", names.join(" and "))
}

/// Describes an earlier route that serves some of the requests which `route` refuses. For the routes that protect
/// something, that is a second way.
fn describe_bypass(route: &Route, search: &EndSearch<'_>, is_http: impl Fn(&ListenerName) -> bool) -> Option<String> {
    if route.is_protection() || !matches!(route.then.end, Some(FinalAction::Refuse(_))) {
        return None;
    }

    let earlier = *find_earlier_destinations(route, search, is_http).first()?;
    Some(format!(
        "route \"{}\" comes first and serves some of its requests without this protection; give the protection a \
         lower `priority` than that route, or exclude these requests with `not`",
        earlier.name
    ))
}

/// Returns the earlier routes that serve some of the HTTP requests of `route`, and do not look like exceptions from it.
pub(super) fn find_earlier_destinations<'t>(
    route: &Route,
    search: &EndSearch<'t>,
    is_http: impl Fn(&ListenerName) -> bool,
) -> Vec<&'t Route> {
    let has_requests = |route: &Route| route.when.listeners.is_empty() || route.when.listeners.iter().any(&is_http);
    if !route.enabled || !has_requests(route) {
        return Vec::new();
    }

    let serves = |other: &Route| matches!(other.then.end, Some(FinalAction::Forward(_) | FinalAction::Files(_)));
    let mut earlier = search.find_bypasses(route);
    earlier.retain(|other| serves(other) && has_requests(other));
    earlier
}

/// Returns the listeners to which an enabled route applies; `None` if there are none, or if one is unknown.
fn listeners_of_route<'l>(route: &Route, listeners: &'l [ListenerSettings]) -> Option<Vec<&'l ListenerSettings>> {
    let named = &route.when.listeners;
    let is_known = |name: &ListenerName| listeners.iter().any(|listener| listener.name == *name);
    let meant: Vec<_> = listeners
        .iter()
        .filter(|listener| named.is_empty() || named.contains(&listener.name))
        .collect();
    (route.enabled && !meant.is_empty() && named.iter().all(is_known)).then_some(meant)
}

/// Returns the reason why no listener of the route has suitable requests; `None` if one may have them.
fn no_requests_reason(route: &Route, listeners: &[ListenerSettings]) -> Option<&'static str> {
    let when = &route.when;
    let is_never_allowed = |method: &Method| matches!(method.as_str(), "CONNECT" | "TRACE");
    if route.enabled && !when.methods.is_empty() && when.methods.iter().all(is_never_allowed) {
        return Some("requests with the method CONNECT or TRACE get 405 before they are routed; remove the route");
    }

    let meant = listeners_of_route(route, listeners)?;
    proxy_mismatch(route, &meant)
        .or_else(|| scheme_mismatch(route, &meant))
        .or_else(|| tcp_mismatch(route, &meant))
        .or_else(|| server_name_mismatch(route, &meant))
}

/// Returns why a route never matches if it needs a proxy listener and has none, or has only those and needs HTTP.
fn proxy_mismatch(route: &Route, listeners: &[&ListenerSettings]) -> Option<&'static str> {
    let when = &route.when;
    let is_proxy = |listener: &&ListenerSettings| matches!(listener.protocol, Protocol::Proxy(_));
    let names_a_proxy = !when.listeners.is_empty() && listeners.iter().any(is_proxy);
    let names_only_proxies = !when.listeners.is_empty() && listeners.iter().all(is_proxy);

    if when.needs_destination() && !names_a_proxy {
        Some("only proxy listeners have `domain`, `port` and `exit_region`; name one in `listener`")
    } else if when.needs_http() && names_only_proxies {
        Some("it needs HTTP requests, but a proxy listener has only tunnels; use `domain` and `port` for these")
    } else {
        None
    }
}

/// Returns why a route never matches if none of its listeners has its scheme.
fn scheme_mismatch(route: &Route, listeners: &[&ListenerSettings]) -> Option<&'static str> {
    let has_scheme = |scheme: Scheme| listeners.iter().any(|listener| listener.may_have_scheme(scheme));

    match route.when.scheme {
        Some(Scheme::Https) if !has_scheme(Scheme::Https) => Some(
            "it has scheme = \"https\", but none of its listeners has TLS; add [listener.tls], or `trusted_proxies` if \
             another proxy has it, or remove `scheme`",
        ),
        Some(Scheme::Http) if !has_scheme(Scheme::Http) => {
            Some("it has scheme = \"http\", but all of its listeners have TLS; remove `scheme`, or the route")
        }
        _ => None,
    }
}

/// Returns why a route never matches if it is for HTTP requests, and all of its listeners have only connections.
fn tcp_mismatch(route: &Route, listeners: &[&ListenerSettings]) -> Option<&'static str> {
    let is_http = |listener: &&ListenerSettings| matches!(listener.protocol, Protocol::Http(_));
    if listeners.iter().any(is_http) {
        return None;
    }

    if route.when.listeners.is_empty() {
        Some(
            "it names no listener, so it is only for HTTP requests, but all listeners have protocol = \"tcp\"; add \
             `listener`",
        )
    } else if route.when.needs_http() {
        Some(
            "it needs HTTP requests, but a tcp listener has only connections; for these, use only `client`, `region`, \
             `scheme`, `server_name`, `time` and `share`",
        )
    } else {
        None
    }
}

/// Returns why a route never matches if it needs a server name that none of its listeners knows.
fn server_name_mismatch(route: &Route, listeners: &[&ListenerSettings]) -> Option<&'static str> {
    let has_server_names = |listener: &&ListenerSettings| match listener.protocol {
        Protocol::Http(_) => listener.tls.is_some() || (listener.proxy_protocol && !route.then.is_passthrough()),
        Protocol::Tcp(_) | Protocol::Proxy(_) => !route.when.listeners.is_empty(),
    };
    if route.when.server_names.is_empty() || listeners.iter().any(has_server_names) {
        return None;
    }

    Some(
        "it needs a server name, but none of its listeners has TLS; add [listener.tls], or name a tcp listener in \
         `listener`",
    )
}

/// Describes why a route gets no GET and HEAD requests, if its only path is the `health_path` of every listener that
/// could use it.
fn describe_health_path_conflict(route: &Route, listeners: &[ListenerSettings]) -> Option<String> {
    let has_scheme =
        |listener: &&ListenerSettings| route.when.scheme.is_none_or(|scheme| listener.may_have_scheme(scheme));

    let mut conflicting_path = None;
    for listener in listeners_of_route(route, listeners)?.into_iter().filter(has_scheme) {
        // A route with a path applies only to HTTP requests.
        if let Protocol::Http(http) = &listener.protocol {
            // One listener with no health path, or with a different one, is enough for the route to get requests.
            let health_path = http.health_path.as_deref()?;
            if !is_only_for_health_path(&route.when, health_path) {
                return None;
            }
            conflicting_path = Some(health_path);
        }
    }

    conflicting_path.map(|health_path| {
        format!(
            "it gets no GET and HEAD requests: its listeners have health_path = \"{health_path}\", so they respond to \
             these themselves; remove the route, or change `health_path`"
        )
    })
}

/// Returns a warning if one of the `passthrough` routes takes the HTTPS connections for a host of `route`. The order of
/// the two routes does not matter.
fn describe_passed_through_host(route: &Route, passthrough: &[&Route]) -> Option<String> {
    if !route.enabled || route.when.scheme == Some(Scheme::Http) {
        return None;
    }

    let takes_host = |tls_route: &Route, host: &HostPattern| {
        let names_host = tls_route.when.server_names.iter().any(|name| matches_host(name, host));
        names_host && tls_route.when.listeners.is_empty() && tls_route.when.not.is_empty()
    };
    let (host, tls_route) = route.when.hosts.iter().find_map(|host| {
        let tls_route = passthrough.iter().find(|tls_route| takes_host(tls_route, host))?;
        Some((host, tls_route))
    })?;

    Some(format!(
        "it gets no HTTPS requests for {host}, because route \"{}\" passes them through; add not = {{ server_name = \
         \"{host}\" }} there, or scheme = \"http\" here",
        tls_route.name
    ))
}

/// Describes a path such as `/api/` without `*`, which also matches all paths below it in nginx and Traefik. If the
/// routes also name `/api` or `/api/*`, it is meant as it is. Patterns and regular expressions are not considered.
fn describe_missing_wildcard(route: &Route, all: &HashSet<&str>) -> Option<String> {
    let is_meant = |path: &str| all.contains(path) || all.contains(format!("{path}/*").as_str());
    let is_plain = |path: &str| {
        path.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte))
    };
    let is_incomplete = |path: &&str| {
        path.strip_suffix('/')
            .is_some_and(|path| !path.is_empty() && is_plain(path) && !is_meant(path))
    };

    let path = route.when.all_paths().into_iter().find(is_incomplete)?;
    Some(format!(
        "path \"{path}\" does not match the paths below it; write \"{path}*\""
    ))
}

/// Returns true if the routes in `table` handle everything that a listener accepts, so that its pool gets nothing.
pub(super) fn cover_listener(table: &Table, listener: &ListenerSettings) -> bool {
    match listener.protocol {
        Protocol::Http(_) => table.covers_listener(&listener.name),
        Protocol::Tcp(_) | Protocol::Proxy(_) => table.covers_tcp_listener(&listener.name),
    }
}
