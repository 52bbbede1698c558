//! The routes of TCP connections.

use std::net::IpAddr;

use evenkeel_core::geo::GeoCell;
use evenkeel_core::model::{ListName, ListenerName, PoolName, RegionName, Scheme};
use evenkeel_core::route::{ClientLists, Destination, RequestFacts, RequestTarget, RouteDecision, Undecrypted};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::view::{Regions, View};
use jiff::Timestamp;

use crate::listen::OpenListener;
use crate::settings::Protocol;
use crate::upstream_target::RouteAction;

/// The properties of a connection that routes match.
struct ConnectionFacts<'a> {
    listener: &'a OpenListener,
    lists: &'a ClientLists,
    client: IpAddr,
    server_name: Option<&'a [u8]>,
    is_decrypted: bool,
    region: Option<RegionName>,
    destination: Option<&'a Destination>,
}

/// Returns the routes that apply to a connection of this client with this server name. `is_decrypted` matters only
/// if the listener has TLS.
pub(crate) fn match_routes(
    view: &View,
    listener: &OpenListener,
    is_decrypted: bool,
    client: IpAddr,
    server_name: Option<&[u8]>,
    geo: &GeoCell,
    rng: &mut Rng,
) -> RouteDecision {
    if view.routes().is_empty() {
        return RouteDecision::default();
    }

    let region = client_region(view, geo, client).unwrap_or_else(|| view.regions().own().clone());
    let facts = ConnectionFacts {
        server_name,
        is_decrypted,
        ..ConnectionFacts::new(view, listener, client, Some(region))
    };
    view.routes().find(&facts, rng).decision()
}

/// Returns the routes that apply to a client of a proxy listener with this destination.
pub(crate) fn match_proxy_routes(
    view: &View,
    listener: &OpenListener,
    client: IpAddr,
    destination: &Destination,
    geo: &GeoCell,
    rng: &mut Rng,
) -> RouteDecision {
    let region = client_region(view, geo, client).unwrap_or_else(|| view.regions().own().clone());
    let facts = ConnectionFacts {
        destination: Some(destination),
        ..ConnectionFacts::new(view, listener, client, Some(region))
    };
    view.routes().find(&facts, rng).decision()
}

/// Returns the routes that apply to a TLS connection, if they pass it through without decrypting it.
pub(crate) fn find_passthrough(
    view: &View,
    listener: &OpenListener,
    client: IpAddr,
    server_name: Option<&[u8]>,
    geo: &GeoCell,
    rng: &mut Rng,
) -> Option<RouteDecision> {
    if !view.routes().has_passthrough() || server_name.is_none() || listener.settings().tls.is_none() {
        return None;
    }

    let decision = match_routes(view, listener, false, client, server_name, geo, rng);
    let is_passthrough = decision.end.as_ref()?.route.then.is_passthrough();
    is_passthrough.then_some(decision)
}

/// Returns the pools to which earlier connections of this client may have gone, through this listener at any peer.
pub(super) fn find_possible_pools(
    view: &View,
    listener: &OpenListener,
    client: IpAddr,
    geo: &GeoCell,
) -> Vec<PoolName> {
    // Each peer assigns clients without a region to its own.
    let region = client_region(view, geo, client);
    let facts = ConnectionFacts::new(view, listener, client, region);

    let mut pools = Vec::new();
    for entry in view.routes().find_possible_final_routes(&facts) {
        let end = entry.as_ref().and_then(|entry| entry.route.then.end.as_ref());
        let action = RouteAction::from_route_end(end, listener.current_pool_name(view), view);
        if let Some(RouteAction::Forward(target)) = action {
            for pool in target.pools() {
                if !pools.contains(pool) {
                    pools.push(pool.clone());
                }
            }
        }
    }
    pools
}

/// Returns the region of a client address according to the catalog or the GeoIP file; `None`: the region of this peer
/// applies.
pub(crate) fn client_region(view: &View, geo: &GeoCell, client: IpAddr) -> Option<RegionName> {
    find_address_region(view.regions(), geo, client).cloned()
}

/// Returns the region of an address, from the address ranges in the catalog or from the country or continent in the
/// GeoIP file of this peer.
pub(crate) fn find_address_region<'r>(regions: &'r Regions, geo: &GeoCell, client: IpAddr) -> Option<&'r RegionName> {
    regions.region_of_address(client, |client| geo.locate(client))
}

impl<'a> ConnectionFacts<'a> {
    fn new(view: &'a View, listener: &'a OpenListener, client: IpAddr, region: Option<RegionName>) -> Self {
        let lists = view.client_lists();
        Self {
            listener,
            lists,
            client,
            server_name: None,
            is_decrypted: true,
            region,
            destination: None,
        }
    }
}

impl RequestFacts for ConnectionFacts<'_> {
    fn listener(&self) -> &ListenerName {
        &self.listener.settings().name
    }

    fn scheme(&self) -> Scheme {
        self.listener.settings().scheme()
    }

    fn undecrypted(&self) -> Option<Undecrypted> {
        let settings = self.listener.settings();
        let kind = if matches!(settings.protocol, Protocol::Http(_)) {
            Undecrypted::Https
        } else {
            Undecrypted::Tcp
        };
        (settings.tls.is_some() && !self.is_decrypted).then_some(kind)
    }

    fn server_name(&self) -> Option<&[u8]> {
        self.server_name
    }

    fn client(&self) -> IpAddr {
        self.client
    }

    fn is_listed(&self, list: &ListName) -> bool {
        self.lists.contains(list, self.client)
    }

    fn destination(&self) -> Option<&Destination> {
        self.destination
    }

    fn is_destination_listed(&self, list: &ListName) -> bool {
        self.destination
            .is_some_and(|to| self.lists.contains_host(list, &to.address.host))
    }

    fn region(&self) -> Option<&RegionName> {
        self.region.as_ref()
    }

    fn now(&self) -> Timestamp {
        sys::wall_timestamp()
    }

    fn head(&self) -> Option<RequestTarget<'_>> {
        None
    }

    fn has_field(&self, _: &str, _: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        false
    }
}
