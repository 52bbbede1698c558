//! Determines the first electors of a new cluster, and updates the elector until the cluster has committed a value.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Electors, PeerState};
use evenkeel_core::sys::{self, NameResolver};
use tokio::time::timeout;

use super::founders::{Founders, FoundersError, PeerAddress};
use crate::context::PeerContext;
use crate::gossip::{PeerRow, Seed};
use crate::supervise::ChildSpec;

/// Interval at which a new cluster looks again for its first electors, among the known peers and the addresses of the
/// seeds.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for resolving the name of a seed.
const NAME_LIMIT: Duration = Duration::from_secs(2);
/// Maximum age of the address of a seed. A container that starts again may get another one, and Docker's TTL is ten
/// minutes.
const ADDRESS_AGE_MAX: Duration = Duration::from_secs(2);

/// Returns the child that determines the first electors. Other peers reach this one at `advertise`.
pub fn founding_child(context: &PeerContext, founders: &Founders, seeds: &[Seed], advertise: SocketAddr) -> ChildSpec {
    let seeds: Arc<[Seed]> = if *founders == Founders::Seeds {
        seeds.into()
    } else {
        Arc::default()
    };

    let args = (context.clone(), founders.clone(), seeds, advertise);
    ChildSpec::task("founding", args, |(context, founders, seeds, advertise)| async move {
        let mut resolver = SeedResolver::new();
        track_first_electors(&mut resolver, &context, &founders, &seeds, advertise).await;
        // There is nothing left to do, but a child that ends would be restarted.
        std::future::pending::<()>().await;
    })
}

/// Keeps the first electors in the state up to date, until the cluster has committed a value. While they cannot be
/// determined, `state.founding` has the reason.
async fn track_first_electors(
    resolver: &mut SeedResolver,
    context: &PeerContext,
    founders: &Founders,
    seeds: &[Seed],
    advertise: SocketAddr,
) {
    while context.state.load().election.committed.is_none() {
        let seed_addresses = resolver.resolve(seeds, sys::now()).await;
        let peers = Arc::clone(&context.state.load().peers);
        let first_electors = find_first_electors(founders, (&context.own.id, advertise), seed_addresses, &peers);

        context.state.update_and_wake_if(|state| {
            state.founding = first_electors.as_ref().err().map(ToString::to_string);
            // After an error, the previous electors stay. Only a new list wakes the readers of the state.
            let Ok(electors) = first_electors else { return false };
            let previous = state.founders.replace(electors.clone());
            previous != Some(electors)
        });

        let peers_changed = context.state.wait_for(|state| !Arc::ptr_eq(&state.peers, &peers));
        let _ = timeout(CHECK_INTERVAL, peers_changed).await;
    }

    context.state.update(|state| state.founding = None);
}

/// Determines the first electors among the living peers that are not transient. `seeds` has the addresses of each seed.
fn find_first_electors(
    founders: &Founders,
    own: PeerAddress<'_>,
    mut seeds: Vec<Vec<SocketAddr>>,
    peers: &[PeerRow],
) -> Result<Electors, FoundersError> {
    // `is_transient` is only reliable once `software` is set, because a peer publishes them in this order.
    let living_peers = peers
        .iter()
        .filter(|peer| peer.state == PeerState::Alive && peer.software.is_some());
    let (transient, permanent): (Vec<_>, Vec<_>) = living_peers.partition(|peer| peer.is_transient);

    // Seeds that lead only to transient peers do not count. A seed without addresses may still be resolved.
    let is_transient = |address: &SocketAddr| transient.iter().any(|peer| peer.address == *address);
    let is_transient_seed = |addresses: &[SocketAddr]| !addresses.is_empty() && addresses.iter().all(is_transient);
    let had_seeds = !seeds.is_empty();
    seeds.retain(|addresses| !is_transient_seed(addresses));
    if had_seeds && seeds.is_empty() {
        return Err(FoundersError::Transient);
    }

    let (own_id, _) = own;
    let others: Vec<_> = permanent
        .into_iter()
        .filter(|peer| peer.id != *own_id)
        .map(|peer| (&peer.id, peer.address))
        .collect();
    founders.electors(own, &seeds, &others)
}

/// Resolves the names of seeds.
pub(crate) struct SeedResolver {
    names: NameResolver,
    /// The time from which cached addresses are too old.
    expires_at: Instant,
}

impl SeedResolver {
    pub(crate) fn new() -> Self {
        Self {
            names: NameResolver::from_system_files(),
            expires_at: sys::now(),
        }
    }

    /// Returns the current addresses of each seed.
    pub(crate) async fn resolve(&mut self, seeds: &[Seed], now: Instant) -> Vec<Vec<SocketAddr>> {
        if now >= self.expires_at {
            self.names.clear_cache().await;
            self.expires_at = now + ADDRESS_AGE_MAX;
        }

        let mut addresses = Vec::with_capacity(seeds.len());
        for seed in seeds {
            addresses.push(match seed {
                Seed::Address(address) => vec![*address],
                Seed::Name(name, port) => match timeout(NAME_LIMIT, self.names.resolve(name)).await {
                    Ok(Ok(resolved)) => resolved
                        .addresses
                        .iter()
                        .map(|ip| SocketAddr::new(*ip, *port))
                        .collect(),
                    Ok(Err(_)) | Err(_) => Vec::new(),
                },
            });
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use evenkeel_testing::start_name_server;

    use super::*;

    #[tokio::test]
    async fn a_seed_that_has_moved_is_found_before_its_ttl_ends() {
        let [old, new]: [SocketAddr; 2] = ["10.0.0.6:7940", "10.0.0.5:7940"].map(|text| text.parse().unwrap());
        let (ips, now) = (Arc::new(Mutex::new(vec![old.ip()])), sys::now());
        let names = NameResolver::with_name_servers(&[start_name_server(Arc::clone(&ips), 600).await]);
        let (mut resolver, seeds) = (
            SeedResolver { names, expires_at: now },
            [Seed::Name("lb-2.test".into(), 7940)],
        );
        assert_eq!(resolver.resolve(&seeds, now).await, [[old]]);
        *ips.lock().unwrap() = vec![new.ip()];
        assert_eq!(resolver.resolve(&seeds, now + CHECK_INTERVAL).await, [[old]]);
        assert_eq!(resolver.resolve(&seeds, now + ADDRESS_AGE_MAX).await, [[new]]);
    }
}
