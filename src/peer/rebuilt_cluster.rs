//! Moves a transient peer into a rebuilt cluster: when its electors are gone, and most of its seeds are in one other
//! cluster. A silent seed counts against the move, because it may be behind a partition.
//!
//! The peer goes from one cluster id directly to the other. Without an id, it would accept links to both clusters.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::gossip::{PeerRow, Seed};
use evenkeel_cluster::link::{Link, LinkGate, LinkState};
use evenkeel_cluster::state::State;
use evenkeel_cluster::supervise::{ChildSpec, next_change};
use evenkeel_core::model::{ClusterId, PeerId, PeerState};
use evenkeel_core::sys::{self, NameResolver};
use tokio::time::sleep;

use super::handles::Handles;
use super::settings::PeerSettings;

/// Pause between two looks at the seeds, while no elector is reached.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which the parts, which run on the same thread, empty their queues.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// Returns the child that follows the seeds; `None`: the peer has a data folder, or no cluster.
pub(super) fn follow_seeds_child(settings: &PeerSettings, handles: &Handles) -> Option<ChildSpec> {
    if !settings.is_transient() {
        return None;
    }

    let cluster = handles.cluster.as_ref()?;
    let follower = SeedFollower {
        handles: Arc::new(handles.clone()),
        link: Arc::clone(&cluster.link),
        own_address: cluster.advertise,
        seeds: settings.cluster.as_ref()?.seeds.clone(),
    };
    Some(ChildSpec::task("follow-seeds", follower, SeedFollower::run))
}

#[derive(Clone)]
struct SeedFollower {
    handles: Arc<Handles>,
    link: Arc<dyn Link>,
    own_address: SocketAddr,
    seeds: Vec<Seed>,
}

/// The seeds that may be ordinary peers.
#[derive(Default)]
struct ResolvedSeeds {
    addresses: BTreeSet<SocketAddr>,
    unresolved_names: usize,
}

impl SeedFollower {
    async fn run(self) {
        let names = NameResolver::from_system_files();
        let mut states = self.handles.context().state.subscribe();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            if !misses_electors(&state) {
                self.link.set_gate(gate_for_founders(&state, BTreeSet::new()));
                next_change(&mut states).await;
                continue;
            }

            let seeds = self.resolve_seeds(&names, &state).await;
            self.link.set_gate(gate_for_founders(&state, seeds.addresses.clone()));
            match self.find_rebuilt_cluster(&seeds).await {
                Some(cluster) => self.move_to(cluster).await,
                None => sleep(LOOK_INTERVAL).await,
            }
        }
    }

    async fn resolve_seeds(&self, names: &NameResolver, state: &State) -> ResolvedSeeds {
        let mut seeds = ResolvedSeeds::default();
        for seed in &self.seeds {
            match seed {
                Seed::Address(address) => {
                    seeds.addresses.insert(*address);
                }
                Seed::Name(name, port) => {
                    let Ok(resolved) = names.resolve(name).await else {
                        seeds.unresolved_names += 1;
                        continue;
                    };
                    // A host with addresses of both families counts once.
                    let ips = resolved
                        .addresses
                        .iter()
                        .filter(|ip| ip.is_ipv4() == self.own_address.is_ipv4());
                    seeds.addresses.extend(ips.map(|ip| SocketAddr::new(*ip, *port)));
                }
            }
        }

        // Transient peers that name each other as seeds would wait for each other.
        seeds.addresses.remove(&self.own_address);
        for row in state.peers.iter().filter(|row| row.is_transient) {
            seeds.addresses.remove(&row.address);
        }
        seeds
    }

    async fn find_rebuilt_cluster(&self, seeds: &ResolvedSeeds) -> Option<ClusterId> {
        if !self.are_electors_gone() {
            return None;
        }

        let mut answers = vec![None; seeds.unresolved_names];
        for address in &seeds.addresses {
            answers.push(self.link.other_cluster_at(*address).await);
        }
        let cluster = cluster_of_majority(&answers)?;

        // The cluster may have returned while the seeds were asked.
        let is_other = self.link.known().cluster_id != Some(cluster);
        (is_other && self.are_electors_gone()).then_some(cluster)
    }

    /// Returns true if neither gossip nor a link hears an elector.
    fn are_electors_gone(&self) -> bool {
        let state = self.handles.state();
        let links = self.link.known().peers;
        let has_link = links
            .iter()
            .any(|link| link.state == LinkState::Up && is_elector(&state, &link.id));
        let are_dead = elector_rows(&state).all(|row| row.state == PeerState::Dead);
        misses_electors(&state) && are_dead && !has_link
    }

    /// Forgets what peers pass on to each other, and takes the id of `cluster`. Leaves the gate closed.
    async fn move_to(&self, cluster: ClusterId) {
        tracing::warn!(%cluster, "The electors are gone, and the seeds are in a new cluster. This peer joins it.");
        self.link.set_gate(LinkGate::Closed);
        // Messages that have arrived would fill the tables again.
        sleep(SETTLE_TIME).await;

        self.handles.shared_entries.forget_cluster();
        self.handles.limits.forget_cluster();
        self.handles.discovery.forget_cluster();
        self.handles
            .context()
            .state
            .update(|state| state.forget_cluster(sys::now()));
        self.link.set_cluster_id(Some(cluster));

        // The tasks of the previous parts must end before there is a link again.
        sleep(SETTLE_TIME).await;
    }
}

fn is_elector(state: &State, peer: &PeerId) -> bool {
    state
        .election
        .electors
        .as_ref()
        .is_some_and(|electors| electors.contains(peer))
}

fn elector_rows(state: &State) -> impl Iterator<Item = &PeerRow> {
    state.peers.iter().filter(move |row| is_elector(state, &row.id))
}

/// Returns true if this peer has had a cluster, and all of its electors are at least suspect.
fn misses_electors(state: &State) -> bool {
    let has_had_cluster = state.election.cluster.is_some() || state.applied.revision().is_some();
    has_had_cluster && state.leader().is_none() && elector_rows(state).all(|row| row.state != PeerState::Alive)
}

/// Returns the gate that keeps out the electors and these further addresses while they have no cluster. A peer that
/// starts there with an empty data folder would get the catalog and the shared entries from this one.
fn gate_for_founders(state: &State, mut addresses: BTreeSet<SocketAddr>) -> LinkGate {
    let Some(electors) = &state.election.electors else {
        return LinkGate::Open;
    };
    addresses.extend(elector_rows(state).map(|row| row.address));
    LinkGate::NeedsClusterId {
        peers: electors.iter().cloned().collect(),
        addresses,
    }
}

/// Returns the cluster that more than half of the answers name.
fn cluster_of_majority(answers: &[Option<ClusterId>]) -> Option<ClusterId> {
    let clusters = || answers.iter().flatten().copied();
    clusters().find(|cluster| 2 * clusters().filter(|other| other == cluster).count() > answers.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_seeds_count_against_a_move() {
        let [first, second] = [5, 6].map(|byte| Some(ClusterId([byte; 16])));
        assert_eq!(cluster_of_majority(&[]), None);
        assert_eq!(cluster_of_majority(&[first]), first);
        assert_eq!(cluster_of_majority(&[None, first]), None);
        assert_eq!(cluster_of_majority(&[first, None, second]), None);
        assert_eq!(cluster_of_majority(&[second, None, second]), second);
    }
}
