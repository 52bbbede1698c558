//! Determines the first electors of a new cluster, and updates the elector until the cluster has committed a value.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::PeerState;
use evenkeel_core::sys::{self, NameResolver};
use tokio::time::timeout;

use super::founders::Founders;
use super::founders::FoundersError;
use crate::context::PeerContext;
use crate::gossip::Seed;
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

    let state = (context.clone(), founders.clone(), seeds, advertise);
    ChildSpec::task("founding", state, |(context, founders, seeds, advertise)| async move {
        let mut resolver = SeedResolver::new();
        let own = &context.own.id;
        while context.state.load().election.committed.is_none() {
            let mut seeds = resolver.resolve(&seeds, sys::now()).await;
            let state = context.state.load();

            // A peer publishes its software after it has said whether it is transient.
            let known = state
                .peers
                .iter()
                .filter(|peer| peer.state == PeerState::Alive && peer.software.is_some());
            let (transient, others): (Vec<_>, Vec<_>) = known.partition(|peer| peer.is_transient);

            let is_transient = |address: &SocketAddr| transient.iter().any(|peer| peer.address == *address);
            let had_seeds = !seeds.is_empty();
            seeds.retain(|addresses| addresses.is_empty() || !addresses.iter().all(is_transient));

            let others = others.into_iter().filter(|peer| peer.id != *own);
            let others: Vec<_> = others.map(|peer| (&peer.id, peer.address)).collect();
            let found = if had_seeds && seeds.is_empty() {
                Err(FoundersError::Transient)
            } else {
                founders.electors((own, advertise), &seeds, &others)
            };

            context.state.update_and_wake_if(|state| {
                state.founding = found.as_ref().err().map(ToString::to_string);
                // A list that was found once is not withdrawn.
                let Ok(electors) = found else { return false };
                let previous = state.founders.replace(electors.clone());
                previous != Some(electors)
            });

            let peers_changed = context.state.wait_for(|now| !Arc::ptr_eq(&now.peers, &state.peers));
            let _ = timeout(CHECK_INTERVAL, peers_changed).await;
        }

        context.state.update(|state| state.founding = None);
        // There is nothing left to do, but a child that ends would be restarted.
        std::future::pending::<()>().await;
    })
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
