//! The source for the services that the program of an embedded peer offers. They end with their peer, and need no
//! pool in the catalog.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::{NodeId, PoolName, Weight};
use evenkeel_core::view::View;

use super::handle::DiscoveryHandle;
use super::instance::{ListedInstance, Listing, Place, ProgramService, Source, to_name};
use super::registered::{RegistrationError, is_of_machine};

/// The lease that the released format of a listing requires, in milliseconds. `hearing.rs` decides when a service ends.
const TTL_MS: u64 = 10_000;
/// Time for which the services of a silent private region stay. It is longer than the stall that a trunk outlasts.
const STALL_MAX: Duration = Duration::from_secs(70);

/// A service of the program that embeds this peer.
#[derive(Clone, Debug)]
pub struct OwnService {
    /// The pool that the service joins.
    pub pool: PoolName,
    /// The address at which the service gets requests.
    pub address: SocketAddr,
    /// Share of traffic relative to the other nodes.
    pub weight: Weight,
    /// The labels of its node.
    pub labels: BTreeMap<String, String>,

    /// True if the service speaks HTTP/2.
    pub is_http2: bool,
    /// False while the service cannot handle requests.
    pub is_ready: bool,
    /// True if the service finishes its requests, and then ends.
    pub is_draining: bool,
    /// True if the drain has timed out, so that peers end the requests that are left.
    pub is_drain_over: bool,
}

impl OwnService {
    /// Creates a service that is ready, speaks HTTP/1, and has the default weight.
    pub fn new(pool: PoolName, address: SocketAddr) -> Self {
        Self {
            pool,
            address,
            weight: Weight::DEFAULT,
            labels: BTreeMap::new(),
            is_http2: false,
            is_ready: true,
            is_draining: false,
            is_drain_over: false,
        }
    }
}

impl DiscoveryHandle {
    /// Returns the id of the node for a service of this peer.
    pub fn service_id(&self, OwnService { pool, address, .. }: &OwnService) -> Result<NodeId, RegistrationError> {
        match to_name(&format!("{pool}-{}-{}", self.own.peer, address.port())) {
            Ok(id) if is_of_machine(address.ip()) => Ok(id),
            _ => Err(RegistrationError::Address(address.ip())),
        }
    }

    /// Begins or renews the lease of a service.
    pub fn renew_service(&self, id: &NodeId, service: &OwnService) -> Result<(), RegistrationError> {
        let region = &self.context.own.region;
        let is_private = self.context.state.load().applied.catalog.is_private(region);

        let mut address = service.address;
        if self.own.address == Some(address.ip())
            && let Some(ip) = self.machine_address()
        {
            address.set_ip(ip);
        }

        let place = Place {
            weight: service.weight.get(),
            labels: service.labels.clone(),
            is_local: self.own.is_local(address.ip()),
            is_draining: service.is_draining || !service.is_ready,
            program: Some(ProgramService {
                is_http2: service.is_http2,
                is_unready: !service.is_draining && !service.is_ready,
                is_private,
                is_drain_over: service.is_drain_over,
            }),
            ..Place::new(service.pool.clone(), Some(address.into()), Some(region.clone()))
        };

        let instances = vec![ListedInstance {
            id: id.clone(),
            place: Ok(place),
        }];
        let listing = Listing::new(Source::Registered(id.clone()), instances, self.next_time_ms(id));
        Ok(self.put(Listing {
            ttl_ms: Some(TTL_MS),
            ..listing
        })?)
    }

    /// Ends the lease of a service. The next report of this peer lacks it.
    pub fn end_service(&self, id: &NodeId) {
        self.change_table(|table| table.remove_if(|listing| listing.service() == Some(id)));
    }
}

/// Returns true if a service is carried, and a stalled line explains the silence of its peer. Keeping it misdirects no
/// request, because a carrier stops offering a service that has died.
pub(super) fn may_be_behind_stall(view: &View, id: &NodeId, now: Instant) -> bool {
    let Some((_, node)) = view.node(id) else { return false };
    if !node.settings().is_carried || !node.may_work() || node.is_unobserved_for(STALL_MAX, now) {
        return false;
    }

    let is_region_silent = !view.members().iter().any(|peer| node.settings().is_reached_by(peer));
    // After a stall, the trunk returns first, and then the peers one by one.
    is_region_silent || node.live.best_trunk().is_some()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Member, Members, Node, NodeScope, Pool};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;

    #[test]
    fn a_carried_service_outlasts_a_stall_of_its_whole_region() {
        let member = |id: &str, region: &str| Member {
            id: id.parse().unwrap(),
            region: region.parse().unwrap(),
        };
        let id: NodeId = "stock-1".parse().unwrap();
        let mut pool = Pool::new("stock".parse().unwrap());
        pool.nodes.push(Node {
            region: Some("home".parse().unwrap()),
            scope: NodeScope::Region,
            is_carried: true,
            ..Node::new(id.clone(), "192.168.1.20:80".parse().unwrap())
        });
        let catalog = Catalog::new(vec![pool]).unwrap();

        let start = sys::now();
        for (living_region, seconds, stays) in [("eu", 60, true), ("eu", 70, false), ("home", 7, false)] {
            let members = Members::new(member("own", "eu"), [member("other", living_region)]);
            let view = first_view(&catalog, Arc::new(members), start);
            let now = start + Duration::from_secs(seconds);
            assert_eq!(may_be_behind_stall(&view, &id, now), stays, "{living_region} {seconds}");
        }
    }
}
