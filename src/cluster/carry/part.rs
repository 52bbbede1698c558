//! The part that requests a trunk to each peer that reaches nodes which this one does not, gives the trunks to these
//! nodes, and says which nodes this peer carries connections to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{Member, NodeScope, PeerId};
use evenkeel_core::peer_trunk::{PeerTrunk, TrunkObstacle};
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, View};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};

use super::targets::find_targets;
use super::trunk::Trunk;
use super::trunks::Trunks;
use crate::context::PeerContext;
use crate::link::{Link, LinkState, PeerCall, PeerLink};
use crate::part::{Inbox, Part, Step};
use crate::supervise::ChildSpec;
use crate::wire::{Query, TrunkEnd};

/// The shortest interval at which changes of the view are applied, and that of updates while a trunk is missing.
const TICK: Duration = Duration::from_millis(200);
/// Interval of updates while nothing changes.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// Time for the response to a request, and then for the trunk on a fast line. After that, its ports count as blocked.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for the trunk on a slow line, in round trips: the proof of the address, TLS, the offer, and two to spare.
const START_ROUND_TRIPS: u32 = 5;
/// The longest pause between two requests for a trunk. The first one is a [`TICK`], and each failure doubles it.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The longest time for which a starting carrier waits for its first checks. Some nodes never get one, for example
/// without their TLS profile.
const CHECKS_WAIT_MAX: Duration = Duration::from_secs(2);

/// The request of an entry for a trunk. Both peers dial, because either may be behind NAT or a firewall.
#[derive(Debug, Deserialize, Serialize)]
pub struct TrunkRequest {
    /// The port of the entry; `None`: it cannot be opened.
    port: Option<u16>,
}

/// The port of a carrier, or the reason why it cannot be opened; `None`: the peer carries no connections.
pub type TrunkOutcome = Option<Result<u16, String>>;

impl PeerCall for TrunkRequest {
    type Response = TrunkOutcome;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Path)
    }
}

impl Trunks {
    /// Handles the request of a linked peer for a trunk.
    pub fn handle_request(&self, link: &dyn Link, from: &PeerId, request: &TrunkRequest) -> TrunkOutcome {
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
        let other = TrunkEnd {
            id: peer.id.clone(),
            incarnation: peer.incarnation,
        };
        // Behind NAT, or after a change of its address, a peer is not where it says.
        for ip in BTreeSet::from([peer.address.ip(), peer.remote.unwrap_or(peer.address).ip()]) {
            self.dial(SocketAddr::new(ip, port), other.clone(), is_outgoing);
        }
    }

    /// Asks a carrier for a trunk, and waits until the trunk is ready. Both peers dial each other, so it is enough
    /// that one of them can open its port.
    async fn request(&self, link: &dyn Link, carrier: &PeerLink) -> Result<(), TrunkObstacle> {
        let own_port = self.listen();
        let request = TrunkRequest {
            port: own_port.clone().ok(),
        };
        let response = link.call(&carrier.id, &request, REQUEST_TIMEOUT).await;
        let carrier_port: Result<u16, String> = match response {
            Ok(Some(port_or_error)) => port_or_error,
            Ok(None) => return Err(TrunkObstacle::NoOffer),
            Err(_) => return Err(TrunkObstacle::NoLink),
        };
        if let Ok(port) = carrier_port {
            let is_outgoing = true;
            self.dial_peer(carrier, port, is_outgoing);
        }

        let mut list = self.shared.list.subscribe();
        let trunk_ready =
            list.wait_for(|trunks| trunks.iter().any(|trunk| is_ready(trunk) && leads_to(trunk, carrier)));
        let limit = REQUEST_TIMEOUT.max(START_ROUND_TRIPS * carrier.rtt.unwrap_or_default());
        if timeout(limit, trunk_ready).await.is_ok() {
            return Ok(());
        }

        match (own_port, carrier_port) {
            // Both ports are open, so the network between the peers is the obstacle.
            (Ok(here), Ok(there)) => Err(TrunkObstacle::Blocked { here, there }),
            (Err(error), _) | (_, Err(error)) => Err(TrunkObstacle::Port(error)),
        }
    }
}

/// Returns the child that keeps the trunks of a peer.
pub fn trunks_child(context: &PeerContext, trunks: Trunks) -> ChildSpec {
    ChildSpec::part::<TrunksPart>(context, trunks, Inbox::default())
}

struct TrunksPart {
    context: PeerContext,
    link: Arc<dyn Link>,
    trunks: Trunks,
    started: Instant,
    /// The last request to each carrier to which there is no trunk.
    requests: BTreeMap<PeerId, SentRequest>,
    /// The subscription to the open trunks, unless an effect waits for its next change.
    changes: Option<watch::Receiver<Vec<Arc<Trunk>>>>,
    /// The subscription to the view, unless an effect waits for its next change.
    views: Option<watch::Receiver<()>>,
}

struct SentRequest {
    incarnation: u64,
    /// The pause after this request, if it fails.
    pause: Duration,
    /// The time for the next request; `None` until this one has ended.
    repeats_at: Option<Instant>,
}

impl SentRequest {
    /// Returns true if the request has ended, and the pause after it is over.
    fn may_repeat(&self, now: Instant) -> bool {
        self.repeats_at.is_some_and(|due| now >= due)
    }
}

enum Event {
    Changed(watch::Receiver<Vec<Arc<Trunk>>>),
    ViewChanged(watch::Receiver<()>),
    Requested(PeerId, Result<(), TrunkObstacle>),
}

impl Part for TrunksPart {
    const NAME: &'static str = "paths";
    type Setup = Trunks;
    type Event = Event;

    async fn start(context: PeerContext, trunks: Trunks) -> Result<Self, String> {
        let link = context.link.clone().ok_or("the peer is in no cluster")?;
        let changes = Some(trunks.shared.list.subscribe());
        let views = Some(context.view.changes());
        *sys::lock(&trunks.shared.events) = context.events.clone();
        Ok(Self {
            context,
            link,
            trunks,
            started: sys::now(),
            requests: BTreeMap::new(),
            changes,
            views,
        })
    }

    fn on_event(&mut self, event: Event, step: &mut Step<Event>) {
        match event {
            Event::Changed(changes) => self.changes = Some(changes),
            Event::ViewChanged(views) => self.views = Some(views),
            Event::Requested(peer, result) => {
                if let Some(sent) = self.requests.get_mut(&peer) {
                    sent.repeats_at = Some(step.now + sent.pause);
                }
                if let Err(obstacle) = result {
                    sys::lock(&self.trunks.shared.obstacles).insert(peer, obstacle);
                }
            }
        }
    }

    /// Updates the nodes that this peer offers to others, and its trunks to the nodes that only others reach. Returns
    /// the time of the next update, if one is needed.
    fn advance(&mut self, step: &mut Step<Event>) -> Option<Instant> {
        // Run again when the list of trunks changes. The event hands the subscription back.
        if let Some(mut changes) = self.changes.take() {
            step.spawn(async { changes.changed().await.ok().map(|()| Event::Changed(changes)) });
        }

        let view = self.context.view.load();
        let rules = &step.state.report.carry_policy.rules;
        self.trunks.set_rules(rules);
        let may_offer_nodes = step.state.is_checked || step.now >= self.started + CHECKS_WAIT_MAX;
        if may_offer_nodes {
            self.trunks
                .set_targets(find_targets(&view, rules, &step.state.discovered));
        }

        let nodes = || view.pools().flat_map(|pool| &pool.nodes).map(|node| &**node);
        let carried: Vec<&NodeView> = nodes().filter(|node| node.settings().is_carried).collect();
        let carriers = self.find_carriers(&view, &carried);

        self.trunks.close_outlived(step.now);
        let chosen = self.choose_trunks(&view, &carriers, step.now);
        self.request_missing_trunks(&carriers, &chosen, step);

        if carried.is_empty() && !self.trunks.has_offer() {
            self.trunks.stop_if_unused();
        }

        let has_private_nodes = nodes().any(|node| node.settings().scope != NodeScope::Cluster);
        if !has_private_nodes {
            return None;
        }
        self.wake_at_next_view(step);

        let has_trunk = |carrier: &PeerLink| chosen.iter().any(|trunk| leads_to(trunk, carrier));
        let is_settled = may_offer_nodes && carriers.iter().all(has_trunk);
        Some(sys::next_tick(step.now, if is_settled { IDLE_TICK } else { TICK }))
    }
}

impl TrunksPart {
    /// Causes a step when the view changes, but not before the next [`TICK`].
    fn wake_at_next_view(&mut self, step: &mut Step<Event>) {
        let Some(mut views) = self.views.take() else { return };
        let earliest = sys::next_tick(step.now, TICK);
        step.spawn(async move {
            let changed = views.changed().await;
            sleep_until(earliest.into()).await;
            views.mark_unchanged();
            changed.ok().map(|()| Event::ViewChanged(views))
        });
    }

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

    /// Chooses one trunk for each carrier, gives the chosen trunks to the nodes, and returns them. The remaining trunks
    /// are retired only afterwards, so that no node is without a trunk in between.
    fn choose_trunks(&self, view: &View, carriers: &[PeerLink], now: Instant) -> Vec<Arc<Trunk>> {
        let list = &self.trunks.shared.list;
        let ready: Vec<Arc<Trunk>> = list.borrow().iter().filter(|trunk| is_ready(trunk)).cloned().collect();
        let chosen: Vec<Arc<Trunk>> = carriers
            .iter()
            .filter_map(|carrier| newest_trunk_to(carrier, &ready))
            .cloned()
            .collect();

        give_trunks_to_nodes(view, &chosen, now);

        for trunk in &ready {
            let is_chosen = chosen.iter().any(|other| Arc::ptr_eq(other, trunk));
            if !is_chosen {
                trunk.retire();
            }
        }
        chosen
    }

    /// Requests a trunk from each linked carrier that has none in `chosen`, with exponential backoff. A silent trunk
    /// does not count, because a router may have forgotten it while a new one would pass.
    fn request_missing_trunks(&mut self, carriers: &[PeerLink], chosen: &[Arc<Trunk>], step: &mut Step<Event>) {
        let missing: Vec<_> = carriers
            .iter()
            .filter(|carrier| !chosen.iter().any(|trunk| leads_to(trunk, carrier)))
            .collect();
        let is_missing = |peer: &PeerId| missing.iter().any(|carrier| carrier.id == *peer);
        self.requests.retain(|peer, _| is_missing(peer));
        sys::lock(&self.trunks.shared.obstacles).retain(|peer, _| is_missing(peer));

        for carrier in missing.into_iter().filter(|carrier| carrier.state == LinkState::Up) {
            let last_request = self
                .requests
                .get(&carrier.id)
                .filter(|sent| sent.incarnation == carrier.incarnation);
            if last_request.is_some_and(|sent| !sent.may_repeat(step.now)) {
                continue;
            }

            let pause = last_request.map_or(TICK, |sent| PAUSE_MAX.min(2 * sent.pause));
            self.requests.insert(
                carrier.id.clone(),
                SentRequest {
                    incarnation: carrier.incarnation,
                    pause,
                    repeats_at: None,
                },
            );

            let trunks = self.trunks.clone();
            let link = Arc::clone(&self.link);
            let carrier = carrier.clone();
            step.spawn(async move { Event::Requested(carrier.id.clone(), trunks.request(&*link, &carrier).await) });
        }
    }
}

/// Returns the trunk to the newest process of a carrier. Of several trunks to that process, returns the first, and
/// prefers those that are not silent.
fn newest_trunk_to<'t>(carrier: &PeerLink, trunks: &'t [Arc<Trunk>]) -> Option<&'t Arc<Trunk>> {
    let to_carrier = trunks.iter().filter(|trunk| trunk.other.id == carrier.id);
    // Reversed, because `max_by_key` returns the last of equal elements.
    to_carrier
        .rev()
        .max_by_key(|trunk| (trunk.other.incarnation, trunk.silence().is_none()))
}

/// Gives each carried node the trunks whose carriers offer it. Carriers whose checks reach the node are preferred.
fn give_trunks_to_nodes(view: &View, trunks: &[Arc<Trunk>], now: Instant) {
    let offers: Vec<_> = trunks
        .iter()
        .filter_map(|trunk| Some((trunk, trunk.offer.load_full()?)))
        .collect();

    for pool in view.pools() {
        for node in pool.nodes.iter().filter(|node| node.settings().is_carried) {
            // An offer maps each node to whether the checks of the carrier reach it.
            let is_reached_by_any = offers
                .iter()
                .any(|(trunk, offer)| trunk.silence().is_none() && offer.get(&node.key) == Some(&true));
            let is_eligible = |is_reached: &bool| *is_reached || !is_reached_by_any;
            let best_trunks = offers
                .iter()
                .filter(|(_, offer)| offer.get(&node.key).is_some_and(is_eligible))
                .map(|(trunk, _)| Arc::<Trunk>::clone(trunk) as Arc<dyn PeerTrunk>);

            let lacked_trunk = node.live.lacks_trunk();
            node.live.set_trunks(best_trunks.collect(), now);
            if lacked_trunk && !node.live.lacks_trunk() {
                pool.live.wake_all();
            }
        }
    }
}

/// Returns true if this peer can send new connections on a trunk whenever it is not silent.
fn is_ready(trunk: &Trunk) -> bool {
    trunk.is_outgoing && !trunk.is_retired() && trunk.offer.load().is_some()
}

/// Returns true if a trunk ends at the current process of a peer, and is not silent.
fn leads_to(trunk: &Trunk, peer: &PeerLink) -> bool {
    trunk.other.id == peer.id && trunk.other.incarnation == peer.incarnation && trunk.silence().is_none()
}
