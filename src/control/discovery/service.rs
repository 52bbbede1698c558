//! The source for the services that the program of an embedded peer offers. They end with their peer, and need no
//! pool in the catalog.

use std::net::SocketAddr;

use evenkeel_core::model::{NodeId, PeerId, PoolName};

use super::handle::DiscoveryHandle;
use super::instance::{ListedInstance, Listing, Place, ProgramService, Source, to_name};
use super::registered::{RegistrationError, is_of_machine};

/// Time after which a service ends without a renewal, in milliseconds.
const TTL_MS: u64 = 10_000;

/// A service of the program that embeds this peer.
#[derive(Clone, Debug)]
pub struct OwnService {
    /// The pool that the service joins.
    pub pool: PoolName,
    /// The address at which the service gets requests.
    pub address: SocketAddr,

    /// True if the service speaks HTTP/2.
    pub is_http2: bool,
    /// False while the service cannot handle requests.
    pub is_ready: bool,
    /// True if the service finishes its requests, and then ends.
    pub is_draining: bool,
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
        let place = Place {
            is_local: self.own.is_local(service.address.ip()),
            is_draining: service.is_draining || !service.is_ready,
            program: Some(ProgramService {
                is_http2: service.is_http2,
                is_unready: !service.is_draining && !service.is_ready,
                is_private,
            }),
            ..Place::new(service.pool.clone(), Some(service.address.into()), Some(region.clone()))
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

    /// Returns whether the service of a silent peer has died with it. Its checks say nothing, because another program
    /// may have its port by now. They decide only while this peer hears no other one, and may be cut off itself.
    pub(super) fn has_service_died(&self, peer: &PeerId, id: &NodeId) -> bool {
        let state = self.context.state.load();
        let is_usable = || {
            self.context
                .view
                .read(|view| view.node(id).is_some_and(|(_, node)| node.is_usable()))
        };
        !(state.members.contains(peer) || (state.members.is_alone() && is_usable()))
    }
}
