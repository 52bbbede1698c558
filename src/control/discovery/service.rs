//! The source for the services that the program of an embedded peer offers. They end with their peer, and need no
//! pool in the catalog.

use std::net::SocketAddr;
use std::time::Duration;

use evenkeel_core::model::{Check, NodeId, PanicMode, PeerId, Pool, PoolName};

use super::handle::DiscoveryHandle;
use super::instance::{ListedInstance, Listing, Place, Program, Source, to_name};
use super::registered::{RegistrationError, is_of_machine};

/// Time after which a service ends without a renewal, in milliseconds.
const TTL_MS: u64 = 10_000;
/// Interval of the health check in a pool that nobody has declared.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A service of the program that embeds this peer.
#[derive(Clone, Debug)]
pub struct OwnService {
    /// The pool that the service joins.
    pub pool: PoolName,
    /// The address at which the service gets requests.
    pub address: SocketAddr,

    /// True if the service speaks HTTP/2.
    pub is_http2: bool,
}

/// The traffic that a service wants.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ServiceState {
    /// The service wants requests.
    Ready,
    /// The service cannot handle requests at present.
    Unready,
    /// The service finishes its requests, and then ends.
    Draining,
}

impl DiscoveryHandle {
    /// Returns the id of the node for a service of this peer.
    pub fn service_id(&self, OwnService { pool, address, .. }: &OwnService) -> Result<NodeId, RegistrationError> {
        let id = to_name(&format!("{pool}-{}-{}", self.own.peer, address.port())).ok();
        id.filter(|_| is_of_machine(address.ip())).ok_or(RegistrationError::Address(address.ip()))
    }

    /// Begins or renews the lease of a service.
    pub fn renew_service(&self, id: &NodeId, of: &OwnService, state: ServiceState) -> Result<(), RegistrationError> {
        let region = &self.context.own.region;
        let is_private = self.context.state.load().applied.catalog.is_private(region);
        let place = Place {
            is_local: self.own.is_local(of.address.ip()),
            is_draining: state != ServiceState::Ready,
            program: Some(Program { is_http2: of.is_http2, is_unready: state == ServiceState::Unready, is_private }),
            ..Place::new(of.pool.clone(), Some(of.address.into()), Some(region.clone()))
        };
        let instances = vec![ListedInstance { id: id.clone(), place: Ok(place) }];
        let listing = Listing::new(Source::Registered(id.clone()), instances, self.next_time_ms(id));
        Ok(self.put(Listing { ttl_ms: Some(TTL_MS), ..listing })?)
    }

    /// Ends the lease of a service. The next report of this peer lacks it.
    pub fn end_service(&self, id: &NodeId) {
        self.change_table(|table| table.remove_if(|listing| listing.service() == Some(id)));
    }

    /// Returns whether the service of a silent peer has died with it. Its checks say nothing, because another program
    /// may have its port by now. They decide only while this peer hears no other one, and may be cut off itself.
    pub(super) fn has_service_died(&self, peer: &PeerId, id: &NodeId) -> bool {
        let state = self.context.state.load();
        let is_usable = || self.context.view.read(|view| view.node(id).is_some_and(|(_, node)| node.is_usable()));
        !(state.members.contains(peer) || (state.members.is_alone() && is_usable()))
    }
}

/// Returns the pool for services, if the catalog has none with this name. A service gets no request before its first
/// good check.
pub(super) fn undeclared_pool(name: PoolName, http2: bool) -> Pool {
    let checks = Check { interval: CHECK_INTERVAL, ..Check::default() }.into();
    Pool { http2, checks, panic: PanicMode::Closed, ..Pool::new(name) }
}
