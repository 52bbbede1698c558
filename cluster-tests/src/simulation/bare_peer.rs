//! A peer without a data plane and without an election, on the runtime of its caller. It checks nodes, gossips and
//! keeps a view, with the parts of a real peer. Only the layers below them are simulated: the link, the nodes, the time
//! and all random numbers.

use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel::model::{Catalog, Member, NodeId, Preset, TrafficFailure};
use evenkeel::sys::{Incarnations, Rng};
use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::drains::drain_start_times_child;
use evenkeel_cluster::gossip::{self, GossipCounters, GossipSetup, GossipTiming, Seed, gossip_child};
use evenkeel_cluster::link::{Inboxes, Link, PeerIdentity};
use evenkeel_cluster::supervise::{ChildStatusBoard, Supervisor};
use evenkeel_cluster::view_part::view_child;
use evenkeel_control::health::{CheckBackend, HealthSetup, SimulatedNodes, health_child};
use tokio::sync::{Mutex, mpsc};

/// The simulated surroundings of a peer.
pub(super) struct Environment {
    /// The link to other peers, already running.
    pub(super) link: Arc<dyn Link>,
    pub(super) inboxes: Inboxes,
    /// Address at which other peers reach this one.
    pub(super) advertise: SocketAddr,
    pub(super) seeds: Vec<Seed>,
    pub(super) nodes: Arc<dyn SimulatedNodes>,
    pub(super) rng: Rng,
}

/// A running peer. It ends with its runtime, or by [`BarePeer::stop`].
#[derive(Clone, Debug)]
pub(super) struct BarePeer {
    pub(super) context: PeerContext,
    pub(super) link: Arc<dyn Link>,
    pub(super) gossip: Arc<GossipCounters>,
    pub(super) children: ChildStatusBoard,
    suspects: mpsc::Sender<TrafficFailure>,
    supervisor: Supervisor,
}

impl BarePeer {
    /// Starts a peer on the current runtime.
    pub(super) async fn start(identity: PeerIdentity, catalog: Arc<Catalog>, environment: Environment) -> Self {
        let Environment { link, inboxes, advertise, seeds, nodes, mut rng } = environment;
        let PeerIdentity { cluster, id, region, incarnation } = identity;
        let own = Member { id: id.clone(), region: region.clone() };
        let (context, view_queue) = PeerContext::new(own, AppliedCatalog::from_file(Arc::default(), catalog));
        let context = PeerContext { link: Some(Arc::clone(&link)), ..context };
        let children = ChildStatusBoard::default();
        let supervisor = Supervisor::start(children.clone(), Rng::from_seed(rng.bits())).await;
        let supervisor = supervisor.expect("the supervisor starts");
        let (api, public_addresses, timing) = (String::new(), Vec::new(), GossipTiming::from_preset(Preset::Lan));
        let setup = GossipSetup {
            settings: gossip::Settings { cluster, id, region, advertise, api, public_addresses, seeds, timing },
            link: Arc::clone(&link),
            inbox: Arc::new(Mutex::new(inboxes.gossip)),
            counts: Arc::default(),
            incarnations: Incarnations::starting_at(incarnation + 1),
        };
        let gossip = Arc::clone(&setup.counts);
        let checks = HealthSetup::new(&context, CheckBackend::World(nodes), rng);
        let (suspects, health) = health_child(&context, checks, inboxes.hint);
        let view = view_child(&context, view_queue);
        for child in [view, health, gossip_child(&context, setup), drain_start_times_child(&context)] {
            supervisor.add(child).await.expect("the part starts");
        }
        Self { context, link, gossip, children, suspects, supervisor }
    }

    /// Replaces the catalog whose nodes this peer observes.
    pub(super) fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.context.state.update(|state| Arc::make_mut(&mut state.applied).catalog = catalog);
    }

    /// Returns true if every node that this peer observes was checked once and the results are in the view.
    pub(super) fn has_checked_nodes(&self) -> bool {
        self.context.state.load().is_checked && self.context.view.load().is_checked()
    }

    /// Acts as if a node had refused a connection of this peer's traffic: the node gets no more requests and is checked
    /// at once. Returns false if the peer does not know the node.
    pub(super) fn simulate_failure(&self, node: &NodeId) -> bool {
        let view = self.context.view.load();
        let Some((_, node)) = view.node(node) else { return false };
        if node.live.suspect() {
            // If the queue is full, the health checks find the node in the view.
            let _ = self.suspects.try_send(TrafficFailure::Hard(node.key));
        }
        true
    }

    /// Announces the shutdown to the other peers, and stops all parts. The link closes last, which the other peers
    /// notice at once.
    pub(super) async fn stop(self) {
        self.context.state.update(|state| state.report.is_leaving = true);
        tokio::time::sleep(GossipTiming::from_preset(Preset::Lan).interval * 2).await;
        self.supervisor.stop().await;
        self.link.close().await;
    }
}
