//! Describes the requests that avoid a protection, as hazards. `core/route/second_ways/` has the search.

mod entrances;

use evenkeel_control::discovery::is_route_of_label;
use evenkeel_core::model::{Hazard, ListenerName, ProblemCode, Route};
use evenkeel_core::route::second_ways::{ExampleRequest, GuardKind, OTHER_HOST, SecondWay, find_second_ways};
use evenkeel_core::route::{EndSearch, Table};

pub(super) use self::entrances::find_entrances;
use self::entrances::find_roots;
use super::routes::find_earlier_destinations;
use crate::peer::PeerSettings;

/// Finds the ways to a node address or a folder that lack a protection of another way.
pub(super) fn find_open_ways(peer: &PeerSettings) -> Vec<Hazard> {
    let table = Table::of(peer.catalog.routes());
    let entrances = find_entrances(peer);
    let ways = find_second_ways(&peer.catalog, &table, &entrances, &find_roots(peer));

    let mut hazards: Vec<Hazard> = ways.found.iter().map(describe_second_way).collect();
    if ways.is_incomplete {
        hazards.push(Hazard {
            code: ProblemCode::SecondWay,
            key: "route".to_owned(),
            identity: "incomplete".to_owned(),
            wrong: "too many hosts and paths lead to the same nodes or folder to check them for second ways".to_owned(),
            hint:
                "join paths with wildcards, or write second_way = true in the sites that share their nodes on purpose"
                    .to_owned(),
        });
    }
    hazards
}

fn describe_second_way(way: &SecondWay<'_>) -> Hazard {
    let SecondWay {
        open,
        protected,
        backend,
        ..
    } = way;
    let protection = match way.kind {
        GuardKind::Login => "the login",
        GuardKind::Check => "the check",
        GuardKind::Clients => "the list of clients",
        GuardKind::Refusal => "the refusal",
        GuardKind::Certificate => "the client certificates",
    };
    let owner = label(way.route, &protected.entrance.listener);
    let key = label(open.end, &open.entrance.listener);

    let consent = match open.end {
        Some(route) if route.site.is_some() => "write second_way = true in this site or in its path".to_owned(),
        Some(_) => "write second_way = true in `then` of this route".to_owned(),
        None => format!(
            "add a [[route]] with when.listener = \"{}\", priority = 65535 and then.second_way = true",
            open.entrance.listener
        ),
    };
    let request = describe_request(open);
    Hazard {
        code: ProblemCode::SecondWay,
        identity: format!("{key} {request} {protection} {owner}"),
        wrong: format!(
            "it is a second way to {backend}: {request} avoids {protection} that {owner} has for {}",
            describe_request(protected)
        ),
        hint: format!(
            "give it the same protection or another destination; if it is meant to be open, or the node has another application for this host, {consent}"
        ),
        key,
    }
}

/// Names the site or the route, or the listener if there is no route.
fn label(route: Option<&Route>, listener: &ListenerName) -> String {
    route.map_or_else(|| format!("listener \"{listener}\""), route_label)
}

/// Names the site that a route was made for, or else the route.
pub(super) fn route_label(route: &Route) -> String {
    match &route.site {
        Some(site) => format!("site \"{site}\""),
        None => format!("route \"{}\"", route.name),
    }
}

fn describe_request(example: &ExampleRequest<'_>) -> String {
    let ExampleRequest { entrance, host, .. } = example;
    let is_other_host = host == OTHER_HOST;

    let Some((method, path)) = &example.request else {
        let name = if is_other_host {
            String::new()
        } else {
            format!(" for {host}")
        };
        return format!("a connection{name} to listener \"{}\"", entrance.listener);
    };
    let method = if *method == "GET" {
        String::new()
    } else {
        format!("{method} ")
    };
    let host = if is_other_host { "ANY-OTHER-HOST" } else { host };
    format!("{method}{}://{host}{path}", entrance.scheme.as_str())
}

/// Finds the protections that some of their requests never reach, because an earlier route serves them.
pub(super) fn find_skipped_protections(peer: &PeerSettings) -> Vec<Hazard> {
    // Sites and labels have their protections before their own destinations, and are not meant for other hosts.
    let is_written = |route: &Route| route.site.is_none() && !is_route_of_label(route);
    let is_protection = |route: &&Route| is_written(route) && route.is_protection();
    let protections: Vec<&Route> = peer.catalog.routes().iter().filter(is_protection).collect();
    if protections.is_empty() {
        return Vec::new();
    }

    let table = Table::of(peer.catalog.routes());
    let entrances = find_entrances(peer);
    let is_http = |name: &ListenerName| {
        let mut named = entrances.iter().filter(|entrance| entrance.listener == *name);
        named.any(|entrance| entrance.is_http)
    };

    let mut hazards = Vec::new();
    for protection in protections {
        for earlier in find_earlier_destinations(protection, &EndSearch::new(&table), is_http) {
            if !is_decided(earlier, protection, peer) {
                hazards.push(describe_skipped_protection(earlier, protection));
            }
        }
    }
    hazards
}

/// Returns true if an earlier route has the protection itself, or says that it needs none.
fn is_decided(earlier: &Route, protection: &Route, peer: &PeerSettings) -> bool {
    let own = &earlier.then;
    let wanted = &protection.then;
    let has_same = !wanted.rejects()
        && (wanted.login.is_none() || wanted.login == own.login)
        && (wanted.check.is_none() || wanted.check == own.check);

    // A site has the key in a route of its own.
    let is_consent_of_site = |route: &Route| route.site == earlier.site && route.then.second_way == Some(true);
    has_same
        || own.second_way == Some(true)
        || (earlier.site.is_some() && peer.catalog.routes().iter().any(is_consent_of_site))
}

fn describe_skipped_protection(earlier: &Route, protection: &Route) -> Hazard {
    let key = route_label(earlier);
    let owner = route_label(protection);
    Hazard {
        code: ProblemCode::SecondWay,
        identity: format!("{key} before {owner}"),
        wrong: format!("it comes before {owner}, and serves some of its requests without that protection"),
        hint: format!(
            "give {owner} a lower `priority`, or exclude these requests there with `not`; if they are meant to be open, \
             write second_way = true here"
        ),
        key,
    }
}
