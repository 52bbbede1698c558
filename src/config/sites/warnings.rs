//! Warnings about valid sites that cannot work. They read the long form, so a running peer finds them too.

use evenkeel_core::model::{Catalog, FinalAction, HostPattern, Route};
use evenkeel_core::route::matches_pattern;
use evenkeel_core::settings::DocumentReader;
use evenkeel_proxy::{ListenerSettings, Protocol};

use crate::peer::PeerSettings;

/// Domains of public authorities. Any other authority may be a private one, which certifies private names.
const PUBLIC_AUTHORITIES: [&str; 4] = [".letsencrypt.org/", ".zerossl.com/", ".pki.goog/", ".ssl.com/"];
/// Endings of names that exist only in private networks.
const PRIVATE_ENDINGS: [&str; 8] = [
    ".corp",
    ".home",
    ".home.arpa",
    ".internal",
    ".lan",
    ".local",
    ".localdomain",
    ".localhost",
];

/// Warns of redirects that lead nowhere, and of certificates that no authority issues.
pub(in crate::config) fn warn_of_sites(reader: &mut DocumentReader, peer: &PeerSettings) {
    warn_of_https_port(reader, &peer.catalog, &peer.proxy.listeners);
    warn_of_private_names(reader, &peer.catalog);

    for route in peer.catalog.routes().iter().filter(|route| is_destination(route)) {
        let Some(url) = redirect_url(route) else { continue };
        let key = format!("route \"{}\" then.redirect", route.name);

        if lacks_scheme(&url) {
            reader.warn(
                &key,
                format!("it has no scheme, so browsers take it for a path; write \"https://{url}\""),
            );
        } else if leads_to_itself(route, &url, &peer.catalog) {
            let message = "it redirects to itself, so clients never get a page; give the target a site or a path of \
                           its own; https = true already redirects to HTTPS";
            reader.warn(&key, message);
        }
    }
}

/// Warns once if sites redirect to port 443, and this peer has HTTPS only at other ports.
fn warn_of_https_port(reader: &mut DocumentReader, catalog: &Catalog, listeners: &[ListenerSettings]) {
    let (https_listeners, plain_listeners): (Vec<&ListenerSettings>, Vec<_>) = listeners
        .iter()
        .filter(|listener| matches!(listener.protocol, Protocol::Http(_)))
        .partition(|listener| listener.tls.is_some());

    // Behind a proxy, clients connect to the ports of that proxy.
    let has_direct_clients = plain_listeners
        .iter()
        .any(|listener| listener.trusted_proxies.is_empty());
    if !has_direct_clients {
        return;
    }

    let https_ports: Vec<u16> = https_listeners.iter().map(|listener| listener.address.port()).collect();
    if https_ports.contains(&443) {
        return;
    }
    // Port 0 stands for any free port, which no site can name.
    let Some(port) = https_ports.iter().find(|port| **port != 0) else {
        return;
    };

    let redirects_to_443 = |route: &&Route| redirect_url(route).is_some_and(|url| url == "https://{host}{target}");
    let mut redirects = catalog.routes().iter().filter(redirects_to_443);
    if let Some(site) = redirects.find_map(|route| route.site.as_ref()) {
        let message = format!(
            "clients are redirected to port 443, but this peer has HTTPS at port {port}; write https_port = {port} in \
             each site, or https_port = 443 if that port is forwarded"
        );
        reader.warn(&format!("site \"{site}\" https"), message);
    }
}

fn warn_of_private_names(reader: &mut DocumentReader, catalog: &Catalog) {
    let Some(acme) = catalog.acme() else { return };
    if !PUBLIC_AUTHORITIES.iter().any(|domain| acme.directory.contains(domain)) {
        return;
    }

    let is_private = |name: &str| !name.contains('.') || PRIVATE_ENDINGS.iter().any(|ending| name.ends_with(ending));
    for certificate in catalog.certificates() {
        let Some(site) = &certificate.site else { continue };
        if let Some(name) = certificate.names.iter().find(|name| is_private(name.as_str())) {
            let message = format!(
                "a public authority issues no certificate for the private name {name}; use a name in a public domain, \
                 or write https = false"
            );
            reader.warn(&format!("site \"{site}\" host"), message);
        }
    }
}

fn is_destination(route: &Route) -> bool {
    route.site.is_some() && route.priority == Route::PRIORITY_OF_HOSTS && route.then.end.is_some()
}

/// Returns the URL to which a route redirects, with its placeholders.
fn redirect_url(route: &Route) -> Option<String> {
    match &route.then.end {
        Some(FinalAction::Redirect(redirect)) => Some(redirect.to.to_string()),
        _ => None,
    }
}

/// Returns true for a URL that begins with a host name, such as `www.example.com/shop`.
fn lacks_scheme(url: &str) -> bool {
    let start = url.split(['/', ':', '?']).next().unwrap_or_default();
    start.starts_with("{host}") || (start.contains('.') && !start.starts_with('.'))
}

/// Returns true if a client that follows the redirect of a site meets the same redirect again.
fn leads_to_itself(route: &Route, url: &str, catalog: &Catalog) -> bool {
    let Some(target) = target_in_own_site(route, url) else {
        return false;
    };
    let path = target.split(['?', '#']).next().unwrap_or_default();
    let keeps_request_path = matches!(path, "{target}" | "{path}");
    if keeps_request_path {
        return true;
    }

    // Another path of the site, or a written route, may serve the target.
    let path = if path.is_empty() { "/" } else { path };
    let serving_route = catalog
        .routes()
        .iter()
        .filter(|candidate| may_serve_target(candidate, route, path))
        .min_by_key(|candidate| candidate.priority);

    serving_route.is_some_and(|serving| serving.name == route.name)
}

/// Returns true if `candidate` may be the final route for `path` in the site that has the route `redirect`.
fn may_serve_target(candidate: &Route, redirect: &Route, path: &str) -> bool {
    let patterns = &candidate.when.paths;
    let matches_path = patterns.is_empty()
        || patterns
            .iter()
            .any(|pattern| matches_pattern(pattern.as_str().as_bytes(), path.as_bytes(), false));
    let is_written_final_route = candidate.site.is_none() && candidate.then.end.is_some();
    let is_destination_of_site = candidate.site == redirect.site && is_destination(candidate);

    matches_path && (is_written_final_route || is_destination_of_site)
}

/// Returns the path and the query of a URL if it stays in the site of a route.
fn target_in_own_site<'u>(route: &Route, url: &'u str) -> Option<&'u str> {
    let is_target =
        |text: &str| text.is_empty() || ["/", "{target}", "{path}"].iter().any(|start| text.starts_with(start));
    let Some((_, rest)) = url.split_once("//") else {
        return is_target(url).then_some(url);
    };

    let own_hosts = route
        .when
        .hosts
        .iter()
        .map(HostPattern::as_str)
        .chain(["{host}", "{authority}"]);
    own_hosts
        .filter_map(|host| rest.strip_prefix(host))
        .find(|target| is_target(target))
}
