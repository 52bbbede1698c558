//! The source for instances that register themselves at the API of any peer, and renew their leases there.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::LinkState;
use evenkeel_cluster::shared_entries::{DEREGISTERED_PREFIX, Delivery};
use evenkeel_core::model::PeerState;
use evenkeel_core::model::{NodeId, PoolName, RegionName, Weight};
use evenkeel_core::sys;

use super::handle::{DiscoveryHandle, DiscoveryRequest};
use super::instance::{ListedInstance, Listing, Place, Source, to_name};
use super::lease::{TableFullError, end_of};

/// Time for the response of another peer to the end of a registration.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The request of an instance for a lease.
#[derive(Clone, Debug)]
pub struct Registration {
    /// The pool that the instance joins.
    pub pool: PoolName,
    /// The address at which the instance gets requests.
    pub address: SocketAddr,
    /// Share of traffic relative to the other nodes.
    pub weight: Weight,
    /// Region of the instance; `None`: that of this peer.
    pub region: Option<RegionName>,
    /// Time after which the lease ends without a renewal.
    pub ttl: Duration,
    /// True if the instance wants no new requests.
    pub is_draining: bool,
}

/// The reason why an instance gets no lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RegistrationError {
    /// The address is link-local, like the metadata service of a cloud, or is not that of a single machine.
    #[error("{0} is link-local, or is not the address of a machine")]
    Address(IpAddr),
    /// This peer has too many instances.
    #[error(transparent)]
    Full(#[from] TableFullError),
}

impl DiscoveryHandle {
    /// Begins or renews the lease of an instance, and returns the id of its node.
    pub fn register(&self, registration: Registration) -> Result<NodeId, RegistrationError> {
        let Registration {
            pool,
            address,
            weight,
            region,
            ttl,
            is_draining,
        } = registration;
        let id = self.registered_id(&pool, address)?;

        let place = Place {
            weight: weight.get(),
            is_local: self.own.is_local(address.ip()),
            is_draining,
            ..Place::new(pool, Some(address.into()), region.or_else(|| self.own.region.clone()))
        };

        let instances = vec![ListedInstance {
            id: id.clone(),
            place: Ok(place),
        }];
        let listing = Listing::new(Source::Registered(id.clone()), instances, self.next_time_ms(&id));
        self.put(Listing {
            ttl_ms: u64::try_from(ttl.as_millis()).ok(),
            ..listing
        })?;
        Ok(id)
    }

    /// Ends the lease of an instance at all peers, also at those that return later. Returns the id of its node, and
    /// true if it had a lease.
    pub async fn deregister(
        &self,
        pool: &PoolName,
        address: SocketAddr,
    ) -> Result<(NodeId, bool, Delivery), RegistrationError> {
        let id = self.registered_id(pool, address)?;
        let end = end_of(&id, self.next_time_ms(&id), sys::wall_now_ms());

        // The responses say whether there was a lease.
        let request = DiscoveryRequest::Deregister(id.clone());
        let own = self.handle_request(self.own.peer.clone(), request.clone());
        let ((responses, _), delivery) = tokio::join!(
            self.context
                .call_all(&request, |_| true, CALL_TIMEOUT, async { Some(own) }),
            self.shared_entries.share(vec![end])
        );
        Ok((id, responses.iter().any(|(_, has_existed)| *has_existed), delivery))
    }

    /// Returns the time for a renewal or an end. It is after all that this peer has seen, whatever the clocks say.
    pub(super) fn next_time_ms(&self, id: &NodeId) -> u64 {
        let ended_ms = self
            .shared_entries
            .table()
            .get(&format!("{DEREGISTERED_PREFIX}{id}"))
            .and_then(|end| end.value.parse().ok());
        let seen_ms = self
            .lock_table()
            .last_renewal_ms(&Source::Registered(id.clone()))
            .max(ended_ms);
        sys::wall_now_ms().max(seen_ms.map_or(0, |seen_ms| seen_ms.saturating_add(1)))
    }

    /// Returns the number of requests that all peers still have at a draining node. Returns `None` while some peer may
    /// still send new requests to the node.
    pub async fn active_requests(&self, id: &NodeId) -> Option<u64> {
        let state = self.context.state.load();
        let view = self.context.view.load();
        let is_local = view.node(id).is_some_and(|(_, node)| node.settings().is_local());

        // A peer that has just started may call the node before gossip counts it as alive.
        if !is_local && self.has_link_unknown_to_gossip(&state.peers) {
            return None;
        }

        // A peer that shuts down still has requests.
        let may_call = |row: &PeerRow| row.state != PeerState::Dead;

        let mut active = 0;
        for (peer, progress) in self.context.drain_left(id).await {
            let is_remote_caller = !is_local && state.peers.iter().any(|row| row.id == peer && may_call(row));
            if peer == self.own.peer || is_remote_caller {
                // A peer reports no progress until it has stopped sending new requests.
                active += u64::from(progress?.in_flight);
            }
        }
        Some(active)
    }

    /// Returns true if a peer is connected to this peer, but `rows` from gossip have no current entry for it.
    fn has_link_unknown_to_gossip(&self, rows: &[PeerRow]) -> bool {
        let is_known_to_gossip = |peer: &_| rows.iter().any(|row| row.id == *peer && is_current(row));
        let mut links = self.context.link.iter().flat_map(|link| link.known().peers);
        links.any(|link| link.state == LinkState::Up && !is_known_to_gossip(&link.id))
    }

    fn registered_id(&self, pool: &PoolName, address: SocketAddr) -> Result<NodeId, RegistrationError> {
        let ip = address.ip();

        let machine = if self.own.is_local(ip) {
            self.own.peer.to_string()
        } else {
            ip.to_string()
        };
        let region = self
            .private_region()
            .map(|region| format!("{region}-"))
            .unwrap_or_default();

        match to_name(&format!("{pool}-{region}{machine}-{}", address.port())) {
            Ok(id) if is_of_machine(ip) => Ok(id),
            _ => Err(RegistrationError::Address(ip)),
        }
    }
}

/// Returns whether a row describes the process to which this peer has a link. The row may still be empty, or be that of
/// an earlier process with the same id: an embedded peer starts again if it takes the preset of its cluster.
fn is_current(row: &PeerRow) -> bool {
    let has_shut_down = row.state == PeerState::Dead && row.leaving;
    row.state == PeerState::Refused || (row.software.is_some() && !has_shut_down)
}

/// Returns whether an instance may have this address.
pub(super) fn is_of_machine(ip: IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !is_special && !ip.is_unspecified() && !ip.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_row_and_that_of_a_stopped_process_are_not_current() {
        let empty = PeerRow::new("a".parse().unwrap(), "192.0.2.1:7940".parse().unwrap(), sys::now());
        let running = PeerRow {
            software: Some("evenkeel".to_owned()),
            ..empty.clone()
        };
        let stopping = PeerRow {
            leaving: true,
            ..running.clone()
        };
        let stopped = PeerRow {
            state: PeerState::Dead,
            ..stopping.clone()
        };
        assert_eq!(
            [&empty, &running, &stopping, &stopped].map(is_current),
            [false, true, true, false]
        );
    }
}
