//! Determines the first electors of a new cluster, and updates the elector until the cluster has committed a value.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{PeerId, PeerState};
use evenkeel_core::sys::simulation::is_simulated;
use evenkeel_core::sys::{self, NameResolver};
use tokio::time::timeout;

use super::founders::{Founders, FoundersError, OtherPeers, SeedAnswer, SeedAnswers, SeedReport, find_waiting_founder};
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
    let seeds: Arc<[Seed]> = match founders {
        Founders::Seeds if seeds.is_empty() => Arc::new([Seed::Address(advertise)]),
        Founders::Seeds => seeds.into(),
        Founders::Named(_) | Founders::Expect(_) | Founders::Nobody => Arc::default(),
    };
    let search = FounderSearch {
        context: context.clone(),
        founders: founders.clone(),
        seeds,
        advertise,
    };

    ChildSpec::task("founding", search, |search| async move {
        search.run().await;
        // There is nothing left to do, but a child that ends would be restarted.
        std::future::pending::<()>().await;
    })
}

#[derive(Clone)]
struct FounderSearch {
    context: PeerContext,
    founders: Founders,
    /// The seeds that decide about the founders.
    seeds: Arc<[Seed]>,
    advertise: SocketAddr,
}

impl FounderSearch {
    /// Keeps the first electors in the state up to date, until the cluster has committed a value. While they cannot be
    /// determined, `state.founding` has the reason.
    async fn run(&self) {
        let state = &self.context.state;
        let mut resolver = SeedResolver::new();
        // Until the elector has read its ballot, every peer looks like a new one.
        state.wait_for(|state| state.report.election.is_some()).await;

        while state.load().election.committed.is_none() {
            let addresses = resolver.resolve(&self.seeds, sys::now()).await;
            let peers = Arc::clone(&state.load().peers);
            self.publish_founders(&addresses, &peers);

            let peers_changed = state.wait_for(|state| !Arc::ptr_eq(&state.peers, &peers));
            let _ = timeout(CHECK_INTERVAL, peers_changed).await;
        }

        state.update(|state| {
            state.founding = None;
            state.report.seeds = None;
        });
    }

    /// Writes the founders and the report about the seeds to the state. `addresses` has those of each seed.
    fn publish_founders(&self, addresses: &[Vec<SocketAddr>], peers: &[PeerRow]) {
        let own = &self.context.own.id;
        // `is_transient` is only reliable once `software` is set, because a peer publishes them in this order.
        let living: Vec<&PeerRow> = peers
            .iter()
            .filter(|peer| peer.state == PeerState::Alive && peer.software.is_some() && peer.id != *own)
            .collect();
        let permanent = living.iter().filter(|peer| !peer.is_transient);
        let others: OtherPeers<'_> = permanent.map(|peer| (&peer.id, peer.seeds.as_deref())).collect();

        let ask_seed = |(seed, addresses): (&Seed, &Vec<SocketAddr>)| SeedAnswers {
            seed: seed.to_string(),
            answers: addresses.iter().map(|address| self.ask(*address, &living)).collect(),
        };
        let seeds: Vec<SeedAnswers> = self.seeds.iter().zip(addresses).map(ask_seed).collect();
        let report = (!seeds.is_empty()).then(|| Arc::new(SeedReport::new(own, &seeds)));

        let founders = self.founders.electors(own, &seeds, &others);
        let obstacle = match &founders {
            Ok(founders) => find_waiting_founder(founders, &others),
            Err(error) => Some(error.clone()),
        };

        self.context.state.update_and_wake_if(|state| {
            state.founding = obstacle.as_ref().map(ToString::to_string);
            let founders = match founders {
                Ok(founders) => Some(founders),
                Err(FoundersError::Disagreement { .. }) => None,
                // A founder that restarts must not make the others begin again.
                Err(_) => state.founders.clone(),
            };

            let has_changed = founders != state.founders || report != state.report.seeds;
            state.founders = founders;
            state.report.seeds = report;
            has_changed
        });
    }

    /// Returns the address at which other peers know a seed, and what answers there.
    fn ask(&self, seed: SocketAddr, living: &[&PeerRow]) -> (SocketAddr, SeedAnswer) {
        let own = &self.context.own.id;
        let address = address_for_others(seed, self.advertise);
        let linked = self.context.link.as_ref().and_then(|link| link.identify(address));

        // Some routers do not forward a packet back to its sender, so only others can find this peer there.
        let is_found_by_others = || {
            let mut reports = living.iter().filter_map(|peer| peer.seeds.as_ref());
            reports.any(|report| report.has_found(own, address))
        };
        if linked.as_ref() == Some(own) || (linked.is_none() && is_found_by_others()) {
            let is_own_address = address == self.advertise || is_of_this_machine(address);
            let answer = if is_own_address {
                SeedAnswer::Peer(own.clone())
            } else {
                SeedAnswer::ItselfFromOutside
            };
            return (address, answer);
        }

        let is_there = |id: &PeerId, advertised| linked.as_ref().map_or(advertised == address, |linked| linked == id);
        let answer = match living.iter().find(|peer| is_there(&peer.id, peer.address)) {
            None => SeedAnswer::Silent,
            Some(peer) if peer.is_transient => SeedAnswer::Transient,
            Some(peer) => SeedAnswer::Peer(peer.id.clone()),
        };
        (address, answer)
    }
}

/// Returns the address on which other peers connect to this seed. On Debian, the name of a machine has a loopback
/// address in its own hosts file, which only this machine can use. `own`: the address of this peer for the others.
fn address_for_others(seed: SocketAddr, own: SocketAddr) -> SocketAddr {
    let is_only_local = seed.ip().is_loopback() && !own.ip().is_loopback();
    if is_only_local {
        SocketAddr::new(own.ip(), seed.port())
    } else {
        seed
    }
}

fn is_of_this_machine(address: SocketAddr) -> bool {
    !is_simulated() && !sys::is_missing_address(address.ip())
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

    #[test]
    fn a_machine_may_know_its_own_name_by_a_loopback_address() {
        let for_others = |seed: &str, own: &str| address_for_others(seed.parse().unwrap(), own.parse().unwrap());

        assert_eq!(
            for_others("127.0.1.1:7940", "10.0.0.1:7940").to_string(),
            "10.0.0.1:7940"
        );
        assert_eq!(for_others("[::1]:7941", "10.0.0.1:7940").to_string(), "10.0.0.1:7941");
        assert_eq!(
            for_others("127.0.0.2:7940", "127.0.0.1:7940").to_string(),
            "127.0.0.2:7940"
        );
    }
}
