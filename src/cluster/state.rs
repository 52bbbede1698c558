//! Everything that a peer knows about its cluster, as one snapshot. Each field has one writer, and all parts read it.
//!
//! The state of the nodes is not here but in the [`ViewCell`](evenkeel_core::view::ViewCell), because workers read it
//! for each request without a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use evenkeel_core::model::PoolName;
use evenkeel_core::model::{Catalog, Electors, Member, Members, Node, NodeKey, NodeSpeed, PeerId, PeerSummary};
use evenkeel_core::sys;
use tokio::sync::watch;

use crate::catalog::{AppliedCatalog, Discovered};
use crate::election::{CommittedValue, ElectionStatus, SeedReport};
use crate::gossip::{
    ContainerReport, ElectionReport, HistoryMark, PeerLevels, PeerRow, PeerSpeeds, ReportedContainers, Retirement,
    leader_known_elsewhere, lost_peers,
};
use crate::guard::{CarryPolicy, ConnectionGuard};
use crate::link::LinkObstacle;

/// A snapshot of what a peer knows about its cluster.
#[derive(Clone, Debug)]
pub struct State {
    /// Number of times that this peer has forgotten its cluster, to join a rebuilt one or to join its own again.
    pub(crate) clusters_left: u64,
    /// The living peers, including this one.
    pub members: Arc<Members>,
    /// All other known peers, including dead ones. A new heartbeat alone wakes no part.
    pub peers: Arc<Vec<PeerRow>>,
    /// The retirements. This peer is among them only if its present run is retired.
    pub retired: Arc<BTreeMap<PeerId, Retirement>>,
    /// The levels of the catalog that the other peers understand.
    pub levels: Arc<PeerLevels>,
    /// The first electors of a new cluster, once they are known.
    pub founders: Option<Electors>,
    /// Text for users that says what is missing for the list of the first electors.
    pub founding: Option<String>,
    /// The causes of missing links.
    pub link_obstacles: Arc<[LinkObstacle]>,
    /// The leader and the electors.
    pub election: Arc<ElectionStatus>,
    /// The last value that the cluster has committed, not decoded yet.
    pub committed: Option<CommittedValue>,
    /// The catalog that this peer applies, with the discovered parts.
    pub applied: Arc<AppliedCatalog>,
    /// The parts that sources add to the catalog.
    pub discovered: Arc<Discovered>,
    /// The applied catalog without the discovered parts.
    agreed: Arc<Catalog>,
    /// True once every node that this peer observes was checked.
    pub is_checked: bool,
    /// The report of this peer to the others.
    pub report: OwnReport,
    /// Speed test results of the other peers.
    pub speeds: Arc<PeerSpeeds>,
    /// Reports of the other peers about the containers of nodes.
    pub containers: Arc<ReportedContainers>,
}

/// The report of this peer, which gossip publishes together with the votes and the load in the view.
#[derive(Clone, Debug, Default)]
pub struct OwnReport {
    /// The part of this peer in elections; `None` until the elector has read its ballot.
    pub election: Option<ElectionReport>,
    /// The peers at the seeds of this one, while they decide who founds a cluster.
    pub seeds: Option<Arc<SeedReport>>,
    /// The state of the history on the disk of this peer.
    pub history: Option<HistoryMark>,
    /// The newest speed test result for each node, by [`NodeKey::of_placement`].
    pub speeds: Arc<BTreeMap<NodeKey, NodeSpeed>>,
    /// The containers of nodes that this peer can or cannot locate.
    pub containers: Arc<ContainerReport>,
    /// The addresses that this peer opens to the cluster. Others learn only whether they limit its checks.
    pub carry_policy: Arc<CarryPolicy>,
    /// The listeners and problems of this peer; `None` while it starts.
    pub summary: Option<Arc<PeerSummary>>,
    /// True if this peer restarts, or is about to.
    pub is_restarting: bool,
    /// True if this peer shuts down.
    pub is_leaving: bool,
    /// True if this peer will not be in the cluster after its next start.
    pub has_left_cluster: bool,
}

impl State {
    /// Stores a catalog unchanged in `self.agreed`. Also stores it in `self.applied`, extended with the results of
    /// service discovery and with how this peer reaches each node.
    pub(crate) fn apply_catalog(&mut self, applied: AppliedCatalog) {
        self.agreed = Arc::clone(&applied.catalog);

        let mut catalog = Arc::clone(&self.agreed);
        if let Some(with_discovered) = self.discovered.add_to(&catalog, applied.managed()) {
            catalog = Arc::new(with_discovered);
        }
        if let Some(for_this_peer) = catalog.for_peer(self.members.own()) {
            catalog = Arc::new(for_this_peer);
        }

        // Most revisions change only alerts or plans. Keep the previous `Arc` then, so that its readers see no change.
        if catalog == self.applied.catalog {
            catalog = Arc::clone(&self.applied.catalog);
        }
        self.applied = Arc::new(AppliedCatalog { catalog, ..applied });
    }

    /// Forgets the election, and restarts the parts that belong to one cluster. The applied catalog serves traffic
    /// until that of the next cluster arrives; no other peer adopts it.
    pub fn forget_cluster(&mut self, now: Instant) {
        self.clusters_left += 1;
        self.election = Arc::new(ElectionStatus::new(now));
        self.committed = None;
        self.levels = Arc::default();
    }

    /// Replaces the discovered parts of the catalog. Returns true if they have changed.
    pub fn set_discovered(&mut self, discovered: Discovered) -> bool {
        let has_changed = discovered != *self.discovered;
        if has_changed {
            self.discovered = Arc::new(discovered);
            self.apply_catalog(AppliedCatalog {
                catalog: Arc::clone(&self.agreed),
                ..(*self.applied).clone()
            });
        }
        has_changed
    }

    /// Returns whether a pool exists only because programs have registered in it.
    pub fn is_made_by_programs(&self, pool: &PoolName) -> bool {
        let mut routed_pools = self.discovered.routes.iter().flat_map(|route| route.then.pools());
        self.agreed.pool(pool).is_none() && routed_pools.all(|routed| routed != pool)
    }

    /// Returns the guard for the connections that the catalog makes this peer open.
    pub fn connection_guard(&self) -> ConnectionGuard {
        ConnectionGuard {
            own: self.members.own().id.clone(),
            policy: Arc::clone(&self.report.carry_policy),
            discovered: Arc::clone(&self.discovered),
        }
    }

    /// Returns the leader, if one is known.
    pub fn leader(&self) -> Option<&PeerId> {
        self.election.leader(&self.members.own().id)
    }

    /// Returns the leader that this peer knows, or else one that another living peer knows.
    pub fn leader_known_anywhere(&self) -> Option<&PeerId> {
        let own = &self.members.own().id;
        self.leader().or(leader_known_elsewhere(own, &self.peers))
    }

    /// Returns the reason why the others refuse this peer, if another process has its id.
    pub fn own_id_conflict(&self) -> Option<&LinkObstacle> {
        self.link_obstacles.iter().find(|obstacle| obstacle.is_own_id_taken())
    }

    /// Returns the retirement of a peer, unless it has started again since.
    pub fn retirement_of(&self, peer: &PeerId) -> Option<&Retirement> {
        let retirement = self.retired.get(peer)?;
        let row = self.peers.iter().find(|row| row.id == *peer);
        row.is_none_or(|row| retirement.covers(row.incarnation))
            .then_some(retirement)
    }

    /// Returns true if a peer is retired.
    pub fn is_retired(&self, peer: &PeerId) -> bool {
        self.retirement_of(peer).is_some()
    }

    /// Returns the peers that are gone without a shutdown.
    pub fn lost_peers(&self, now: Instant) -> BTreeSet<PeerId> {
        lost_peers(
            &self.peers,
            self.election.electors.as_ref(),
            &self.members.own().id,
            now,
        )
    }

    /// Returns true if this peer has not applied the newest committed catalog, and would decide by outdated data.
    pub fn lags(&self) -> bool {
        self.election.committed > self.applied.revision()
    }

    /// Returns the newest speed test result for a node, with the peer that measured it. Results from before the node
    /// moved to another server or address are ignored.
    pub fn speed_of(&self, node: &Node) -> Option<(&PeerId, NodeSpeed)> {
        if self.report.speeds.is_empty() && self.speeds.is_empty() {
            return None;
        }
        let key = NodeKey::of_placement(&node.id, &node.address, node.server.as_ref());
        let own = self
            .report
            .speeds
            .get(&key)
            .map(|speed| (&self.members.own().id, *speed));
        own.into_iter()
            .chain(self.speeds.of(key))
            .max_by_key(|(_, speed)| speed.at_s)
    }
}

/// The cell with the current [`State`]. All clones share it.
#[derive(Clone, Debug)]
pub struct StateCell(watch::Sender<Arc<State>>);

impl StateCell {
    /// Creates the state of a peer that knows no other one yet.
    pub fn new(own: Member, applied: AppliedCatalog) -> Self {
        let mut state = State {
            clusters_left: 0,
            members: Arc::new(Members::alone(own)),
            peers: Arc::default(),
            retired: Arc::default(),
            levels: Arc::default(),
            founders: None,
            founding: None,
            link_obstacles: Arc::default(),
            election: Arc::new(ElectionStatus::new(sys::now())),
            committed: None,
            agreed: Arc::clone(&applied.catalog),
            applied: Arc::new(applied.clone()),
            discovered: Arc::default(),
            is_checked: false,
            report: OwnReport::default(),
            speeds: Arc::default(),
            containers: Arc::default(),
        };

        state.apply_catalog(applied);
        Self(watch::Sender::new(Arc::new(state)))
    }

    /// Returns the current state.
    pub fn load(&self) -> Arc<State> {
        Arc::clone(&self.0.borrow())
    }

    /// Returns a channel that always has the current state.
    pub fn subscribe(&self) -> watch::Receiver<Arc<State>> {
        self.0.subscribe()
    }

    /// Changes the state, and wakes all parts.
    pub fn update(&self, change: impl FnOnce(&mut State)) {
        self.0.send_modify(|state| change(Arc::make_mut(state)));
    }

    /// Changes the state, and wakes all parts only if the function `change` returns true.
    pub fn update_and_wake_if(&self, change: impl FnOnce(&mut State) -> bool) {
        self.0.send_if_modified(|state| change(Arc::make_mut(state)));
    }

    /// Wakes all parts for a change beside the state, such as a new catalog in the view.
    pub fn wake_parts(&self) {
        self.0.send_modify(|_| ());
    }

    /// Waits until a condition holds, and returns the state then.
    pub async fn wait_for(&self, holds: impl Fn(&State) -> bool) -> Arc<State> {
        let mut states = self.subscribe();
        // This cannot fail, because `self` has the sender.
        let found = states
            .wait_for(|state| holds(state))
            .await
            .map(|state| Arc::clone(&state));
        found.unwrap_or_else(|_| self.load())
    }
}
