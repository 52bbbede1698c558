//! Warnings about regions in which no client can be, because nothing says where clients are.

use std::collections::BTreeSet;
use std::path::Path;

use evenkeel_core::model::{Conditions, Region, RegionName};
use evenkeel_proxy::Protocol;

use super::finding::MissingPart;
use crate::peer::PeerSettings;

/// Places where package managers and `geoipupdate` store the free database with countries.
const USUAL_DATABASES: [&str; 2] = [
    "/var/lib/GeoIP/GeoLite2-Country.mmdb",
    "/usr/share/GeoIP/GeoLite2-Country.mmdb",
];

/// Finds settings for the regions of clients that have no effect.
pub(super) fn find_problems(peer: &PeerSettings) -> Vec<MissingPart> {
    let mut problems = Vec::new();
    let mut has_trusted_region_header = false;
    for listener in &peer.proxy.listeners {
        let Protocol::Http(http) = &listener.protocol else {
            continue;
        };
        if http.region_header.is_none() {
            continue;
        }

        if listener.trusted_proxies.is_empty() {
            let message = "it has no effect, because only trusted proxies may send it; write trusted_proxies = \
                           [\"10.0.0.0/8\"], with the addresses of your proxies";
            problems.push(MissingPart::new(
                "listener",
                listener.name.as_str(),
                "region_header",
                message,
            ));
        } else {
            has_trusted_region_header = true;
        }
    }

    // A trusted proxy may put a client in any region, so with such a header every region can have clients.
    if !has_trusted_region_header {
        problems.extend(find_missing_database(peer));
        problems.extend(find_routes_without_clients(peer));
    }
    problems
}

/// Finds a region with countries or continents, if this peer has to locate clients and has no GeoIP database.
fn find_missing_database(peer: &PeerSettings) -> Option<MissingPart> {
    if peer.geo.is_some() || !locates_clients(peer) {
        return None;
    }

    let region = peer
        .catalog
        .regions()
        .iter()
        .find(|region| is_located_by_country(region))?;
    let key = if region.countries.is_empty() {
        "continents"
    } else {
        "countries"
    };

    let installed = USUAL_DATABASES.into_iter().find(|file| Path::new(file).exists());
    let install = if installed.is_some() {
        ""
    } else {
        "install a database, for example with geoipupdate, and "
    };
    let message = format!(
        "this peer cannot tell in which country a client is, because this file has no [geoip]; {install}add [geoip] \
         with file = \"{}\"",
        installed.unwrap_or(USUAL_DATABASES[0])
    );
    Some(MissingPart::new("region", region.name.as_str(), key, message))
}

/// Returns true if this peer has to find the regions of clients itself, for DNS queries or at its listeners.
fn locates_clients(peer: &PeerSettings) -> bool {
    let answers_dns = peer.dns.as_ref().is_some_and(|dns| !dns.listen.is_empty());
    if answers_dns {
        return true;
    }

    // The peers that answer DNS queries already send each client to a peer in the client's region.
    let other_peers_answer_dns = peer.dns.is_some() && peer.cluster.is_some();
    let has_listeners = !peer.proxy.listeners.is_empty();
    has_listeners && !other_peers_answer_dns
}

/// Finds routes whose `when.region` names a region to which no setting assigns clients. Finds nothing in a cluster,
/// because another peer may be in that region, and so are its clients by default.
fn find_routes_without_clients(peer: &PeerSettings) -> Vec<MissingPart> {
    if peer.cluster.is_some() {
        return Vec::new();
    }

    let regions = peer.catalog.regions();
    let mut problems = Vec::new();
    for route in peer.catalog.routes().iter().filter(|route| route.enabled) {
        let named: BTreeSet<&RegionName> = regions_in_conditions(&route.when).into_iter().collect();
        for name in named.into_iter().filter(|name| !has_clients(peer, name)) {
            let cure = if regions.iter().any(|region| region.name == *name) {
                "write clients = [\"192.0.2.0/24\"] in its [[region]]".to_owned()
            } else {
                format!("add a [[region]] with name = \"{name}\" and clients = [\"192.0.2.0/24\"]")
            };
            let message = format!(
                "no client is in region \"{name}\", because no setting assigns clients to it; {cure}, with the \
                 addresses of the clients"
            );
            problems.push(MissingPart::new("route", route.name.as_str(), "when.region", message));
        }
    }
    problems
}

/// Returns whether clients can be in a region: it is the peer's own region, or it lists addresses or locations.
fn has_clients(peer: &PeerSettings, name: &RegionName) -> bool {
    if *name == peer.region {
        return true;
    }
    let assigns_clients = |region: &Region| !region.clients.is_empty() || is_located_by_country(region);
    let regions = peer.catalog.regions();
    regions
        .iter()
        .any(|region| region.name == *name && assigns_clients(region))
}

fn is_located_by_country(region: &Region) -> bool {
    !region.countries.is_empty() || !region.continents.is_empty()
}

fn regions_in_conditions(when: &Conditions) -> Vec<&RegionName> {
    let within = when.any.iter().chain(&when.not).flat_map(regions_in_conditions);
    when.regions.iter().chain(within).collect()
}
