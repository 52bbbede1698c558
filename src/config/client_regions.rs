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
    let mut found = Vec::new();
    let mut is_told_by_proxies = false;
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
            found.push(MissingPart::new(
                "listener",
                listener.name.as_str(),
                "region_header",
                message,
            ));
        } else {
            is_told_by_proxies = true;
        }
    }

    // Proxies may name any region.
    if !is_told_by_proxies {
        found.extend(find_missing_database(peer));
        found.extend(find_routes_without_clients(peer));
    }
    found
}

/// Finds a region with countries or continents, if this peer has to locate clients and has no GeoIP database.
fn find_missing_database(peer: &PeerSettings) -> Option<MissingPart> {
    let locates_clients = match &peer.dns {
        Some(dns) if !dns.listen.is_empty() => true,
        // The other peers answer queries, and send clients to the peers in their region.
        Some(_) if peer.cluster.is_some() => false,
        _ => !peer.proxy.listeners.is_empty(),
    };
    if peer.geo.is_some() || !locates_clients {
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

/// Finds routes for clients in a region in which there are none. In a cluster, there may be a peer in the region, whose
/// clients are there.
fn find_routes_without_clients(peer: &PeerSettings) -> Vec<MissingPart> {
    if peer.cluster.is_some() {
        return Vec::new();
    }

    let regions = peer.catalog.regions();
    let has_clients = |name: &RegionName| {
        let is_located = |region: &Region| !region.clients.is_empty() || is_located_by_country(region);
        *name == peer.region || regions.iter().any(|region| region.name == *name && is_located(region))
    };

    let mut found = Vec::new();
    for route in peer.catalog.routes().iter().filter(|route| route.enabled) {
        let named: BTreeSet<&RegionName> = regions_in_conditions(&route.when).into_iter().collect();
        for name in named.into_iter().filter(|name| !has_clients(name)) {
            let cure = if regions.iter().any(|region| region.name == *name) {
                "write clients = [\"192.0.2.0/24\"] in its [[region]]".to_owned()
            } else {
                format!("add a [[region]] with name = \"{name}\" and clients = [\"192.0.2.0/24\"]")
            };
            let message = format!(
                "no client is in region \"{name}\", because no setting assigns clients to it; {cure}, with the \
                 addresses of the clients"
            );
            found.push(MissingPart::new("route", route.name.as_str(), "when.region", message));
        }
    }
    found
}

fn is_located_by_country(region: &Region) -> bool {
    !region.countries.is_empty() || !region.continents.is_empty()
}

fn regions_in_conditions(when: &Conditions) -> Vec<&RegionName> {
    let within = when.any.iter().chain(&when.not).flat_map(regions_in_conditions);
    when.regions.iter().chain(within).collect()
}
