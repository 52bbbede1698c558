//! The part that requests a path to each peer that reaches nodes which this one does not, gives the paths to these
//! nodes, and says which nodes this peer carries connections to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Member, NodeScope, PeerId};
use evenkeel_core::peer_path::{PathObstacle, PeerPath};
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, View};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::handshake::HANDSHAKE_TIMEOUT;
use super::path::Path;
use super::paths::Paths;
use super::targets::find_targets;
use crate::context::PeerContext;
use crate::link::{Link, LinkState, PeerCall, PeerLink};
use crate::part::{Inbox, Part, Step};
use crate::supervise::ChildSpec;
use crate::wire::{PathEnd, Query};

/// Interval at which changes of the view and of the links are applied.
const TICK: Duration = Duration::from_millis(200);
/// The longest pause between two requests for a path. The first one is a [`TICK`], and each failure doubles it.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The longest time for which a starting carrier waits for its first checks. Some nodes never get one, for example
/// without their TLS profile.
const CHECKS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The request of an entry for a path. Both peers dial, because either may be behind NAT or a firewall.
#[derive(Debug, Deserialize, Serialize)]
pub struct PathRequest {
    /// The port of the entry; `None`: it cannot be opened.
    port: Option<u16>,
}

/// The port of a carrier, or the reason why it cannot be opened; `None`: the peer carries no connections.
pub type PathOutcome = Option<Result<u16, String>>;

impl PeerCall for PathRequest {
    type Response = PathOutcome;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Path)
    }
}

impl Paths {
    /// Handles the request of a linked peer for a path.
    pub fn handle_request(&self, link: &dyn Link, from: &PeerId, request: &PathRequest) -> PathOutcome {
        let entry = link.known().peers.into_iter().find(|peer| peer.id == *from)?;
        if !self.has_offer() {
            return None;
        }

        if let Some(port) = request.port {
            self.dial_peer(&entry, port, false);
        }
        Some(self.listen())
    }

    fn dial_peer(&self, peer: &PeerLink, port: u16, is_outgoing: bool) {
        let other = PathEnd {
            id: peer.id.clone(),
            incarnation: peer.incarnation,
        };
        // Behind NAT, or after a change of its address, a peer is not where it says.
        for ip in BTreeSet::from([peer.address.ip(), peer.remote.unwrap_or(peer.address).ip()]) {
            self.dial(SocketAddr::new(ip, port), other.clone(), is_outgoing);
        }
    }

    /// Asks a carrier for a path, and waits for it.
    async fn request(&self, link: &dyn Link, carrier: &PeerLink) -> Result<(), PathObstacle> {
        let own_port = self.listen();
        let request = PathRequest {
            port: own_port.clone().ok(),
        };
        let response = link.call(&carrier.id, &request, HANDSHAKE_TIMEOUT).await;
        let port = response
            .map_err(|_| PathObstacle::NoLink)?
            .ok_or(PathObstacle::NoOffer)?;
        if let Ok(port) = port {
            self.dial_peer(carrier, port, true);
        }

        let mut list = self.shared.list.subscribe();
        let found = list.wait_for(|paths| paths.iter().any(|path| is_ready(path) && leads_to(path, carrier)));
        if timeout(HANDSHAKE_TIMEOUT, found).await.is_ok() {
            return Ok(());
        }

        Err(PathObstacle::Blocked {
            here: own_port.map_err(PathObstacle::Port)?,
            there: port.map_err(PathObstacle::Port)?,
        })
    }
}

/// Returns the child that keeps the paths of a peer.
pub fn paths_child(context: &PeerContext, paths: Paths) -> ChildSpec {
    ChildSpec::part::<PathsPart>(context, paths, Inbox::default())
}

struct PathsPart {
    context: PeerContext,
    link: Arc<dyn Link>,
    paths: Paths,
    started: Instant,
    /// The last request to each carrier to which there is no path.
    requests: BTreeMap<PeerId, SentRequest>,
    /// The subscription to the open paths, unless an effect waits for its next change.
    changes: Option<watch::Receiver<Vec<Arc<Path>>>>,
}

struct SentRequest {
    incarnation: u64,
    /// The pause after this request, if it fails.
    pause: Duration,
    /// The time for the next request; `None` until this one has ended.
    repeats_at: Option<Instant>,
}

enum Event {
    Changed(watch::Receiver<Vec<Arc<Path>>>),
    Requested(PeerId, Result<(), PathObstacle>),
}

impl Part for PathsPart {
    const NAME: &'static str = "paths";
    type Setup = Paths;
    type Event = Event;

    async fn start(context: PeerContext, paths: Paths) -> Result<Self, String> {
        let link = context.link.clone().ok_or("the peer is in no cluster")?;
        let changes = Some(paths.shared.list.subscribe());
        Ok(Self {
            context,
            link,
            paths,
            started: sys::now(),
            requests: BTreeMap::new(),
            changes,
        })
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        match event {
            Event::Changed(changes) => self.changes = Some(changes),
            Event::Requested(peer, result) => {
                if let Some(sent) = self.requests.get_mut(&peer) {
                    sent.repeats_at = Some(step.now + sent.pause);
                }
                if let Err(obstacle) = result {
                    sys::lock(&self.paths.shared.obstacles).insert(peer, obstacle);
                }
            }
        }
    }

    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        if let Some(mut changes) = self.changes.take() {
            step.spawn(async { changes.changed().await.ok().map(|()| Event::Changed(changes)) });
        }

        let view = self.context.view.load();
        let rules = &step.state.report.carry_policy.rules;
        self.paths.set_rules(rules);
        if step.state.is_checked || step.now >= self.started + CHECKS_WAIT_MAX {
            self.paths
                .set_targets(find_targets(&view, rules, &step.state.discovered));
        }

        let nodes = || view.pools().flat_map(|pool| &pool.nodes).map(|node| &**node);
        let carried: Vec<&NodeView> = nodes().filter(|node| node.settings().is_carried).collect();
        let carriers = self.find_carriers(&view, &carried);

        let chosen = self.choose_paths(&view, &carriers);
        self.request_missing_paths(&carriers, &chosen, step);

        if carried.is_empty() && !self.paths.has_offer() {
            self.paths.stop_if_unused();
        }

        let has_private_nodes = nodes().any(|node| node.settings().scope != NodeScope::Cluster);
        has_private_nodes.then_some(step.now + TICK)
    }
}

impl PathsPart {
    /// Returns the known peers that may carry connections to one of these nodes.
    fn find_carriers(&self, view: &View, carried: &[&NodeView]) -> Vec<PeerLink> {
        if carried.is_empty() {
            return Vec::new();
        }

        let mut carriers = self.link.known().peers;
        carriers.retain(|peer| {
            let member = Member {
                id: peer.id.clone(),
                region: peer.region.clone(),
            };
            carried
                .iter()
                .any(|node| view.members().may_carry(&member, node.settings()))
        });
        carriers
    }

    /// Gives the newest path of each carrier to the nodes that it offers, and returns these paths. Retires the others
    /// afterwards, so that no node is without a path in between.
    fn choose_paths(&self, view: &View, carriers: &[PeerLink]) -> Vec<Arc<Path>> {
        let list = &self.paths.shared.list;
        let ready: Vec<Arc<Path>> = list.borrow().iter().filter(|path| is_ready(path)).cloned().collect();
        let newest = |carrier: &PeerLink| {
            // Of two paths to one process, the first stays.
            ready
                .iter()
                .rev()
                .filter(|path| path.other.id == carrier.id)
                .max_by_key(|path| path.other.incarnation)
        };
        let chosen: Vec<Arc<Path>> = carriers.iter().filter_map(newest).cloned().collect();

        give_paths_to_nodes(view, &chosen);

        for path in &ready {
            let is_chosen = chosen.iter().any(|other| Arc::ptr_eq(other, path));
            if !is_chosen {
                path.retire();
            }
        }
        chosen
    }

    fn request_missing_paths(&mut self, carriers: &[PeerLink], chosen: &[Arc<Path>], step: &mut Step<Event>) {
        let missing: Vec<_> = carriers
            .iter()
            .filter(|carrier| !chosen.iter().any(|path| leads_to(path, carrier)))
            .collect();
        let is_missing = |peer: &PeerId| missing.iter().any(|carrier| carrier.id == *peer);
        self.requests.retain(|peer, _| is_missing(peer));
        sys::lock(&self.paths.shared.obstacles).retain(|peer, _| is_missing(peer));

        for carrier in missing.into_iter().filter(|carrier| carrier.state == LinkState::Up) {
            let last = self
                .requests
                .get(&carrier.id)
                .filter(|sent| sent.incarnation == carrier.incarnation);
            let must_wait = last.is_some_and(|sent| sent.repeats_at.is_none_or(|due| step.now < due));
            if must_wait {
                continue;
            }

            let pause = last.map_or(TICK, |sent| PAUSE_MAX.min(2 * sent.pause));
            self.requests.insert(
                carrier.id.clone(),
                SentRequest {
                    incarnation: carrier.incarnation,
                    pause,
                    repeats_at: None,
                },
            );

            let paths = self.paths.clone();
            let link = Arc::clone(&self.link);
            let carrier = carrier.clone();
            step.spawn(async move { Event::Requested(carrier.id.clone(), paths.request(&*link, &carrier).await) });
        }
    }
}

/// Gives each carried node the paths whose carriers offer it. Carriers whose checks reach the node are preferred.
fn give_paths_to_nodes(view: &View, paths: &[Arc<Path>]) {
    let offers: Vec<_> = paths
        .iter()
        .filter_map(|path| Some((path, path.offer.load_full()?)))
        .collect();

    for pool in view.pools() {
        for node in pool.nodes.iter().filter(|node| node.settings().is_carried) {
            let best_offer = offers.iter().filter_map(|(_, offer)| offer.get(&node.key)).max();
            let is_offered = best_offer.is_some();
            let best_paths = offers
                .iter()
                .filter(|(_, offer)| is_offered && offer.get(&node.key) == best_offer)
                .map(|(path, _)| Arc::<Path>::clone(path) as Arc<dyn PeerPath>);

            let lacked_path = node.live.lacks_path();
            node.live.set_paths(best_paths.collect());
            if lacked_path && is_offered {
                pool.live.wake_all();
            }
        }
    }
}

/// Returns true if this peer can send new connections on a path.
fn is_ready(path: &Path) -> bool {
    path.is_outgoing && !path.is_retired() && path.offer.load().is_some()
}

/// Returns true if a path ends at the current process of a peer.
fn leads_to(path: &Path, peer: &PeerLink) -> bool {
    path.other.id == peer.id && path.other.incarnation == peer.incarnation
}
