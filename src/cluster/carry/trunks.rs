//! All trunks of a process, with their threads and their port. They outlive the control plane, as the workers do.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::{HANDSHAKES_MAX, PEERS_MAX};
use evenkeel_core::model::{ClusterName, Event, EventKind, PeerId};
use evenkeel_core::peer_trunk::{PeerTrunk, TrunkObstacle, TrunkStatus};
use evenkeel_core::sys;
use evenkeel_core::sys::simulation::is_simulated;
use evenkeel_core::telemetry::events::EventLog;
use quinn::{Endpoint, Side};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout, timeout_at};

use super::handshake::{HANDSHAKE_TIMEOUT, NewTrunk, TrunkConfig, transport_config};
use super::port::{Port, dialing_endpoint};
use super::targets::Targets;
use super::trunk::{Trunk, TrunkLossError};
use super::window_budget::window_budget_bytes;
use crate::guard::CarryRule;
use crate::link::{Link, LinkState, PeerLink, TrustSource};
use crate::wire::{Offer, TrunkEnd};

/// Maximum number of trunks: in both directions to each peer, and as many that end.
const TRUNKS_MAX: usize = 4 * PEERS_MAX;
/// Time in which the last packets of closed trunks leave.
const CLOSE_PAUSE: Duration = Duration::from_millis(20);

/// The settings of the trunks of a peer.
#[derive(Clone, Debug)]
pub struct TrunkSettings {
    /// Name of the cluster.
    pub cluster: ClusterName,
    /// This process.
    pub own: TrunkEnd,
    /// UDP address at which other peers dial trunks.
    pub listen: SocketAddr,
    /// Number of threads for the trunks.
    pub threads: usize,
}

/// The handle to the trunks of a process. Threads and a port exist only while there is a use for them.
#[derive(Clone, Debug)]
pub struct Trunks {
    pub(super) shared: Arc<SharedTrunks>,
    threads: Arc<Mutex<Option<Threads>>>,
}

/// The state that the tasks of the trunks share.
#[derive(Debug)]
pub(super) struct SharedTrunks {
    settings: TrunkSettings,
    trust: Mutex<(TrustSource, Option<Arc<TrunkConfig>>)>,
    /// The rules that open connections still have to meet.
    rules: watch::Sender<Vec<CarryRule>>,
    /// The open trunks. A new offer counts as a change, and so do the start and the end of a silence at the entry.
    pub(super) list: watch::Sender<Vec<Arc<Trunk>>>,
    targets: watch::Sender<Arc<Targets>>,
    offer: watch::Sender<Offer>,
    pub(super) obstacles: Mutex<BTreeMap<PeerId, TrunkObstacle>>,
    phase: Mutex<TrunksPhase>,
    window_budget: Arc<Semaphore>,
    /// The log for the losses of trunks. The part replaces it by that of the peer.
    pub(super) events: Mutex<EventLog>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum TrunksPhase {
    Serving,
    /// The process shuts down, and offers no node.
    Withdrawn,
    /// The process starts no more trunks.
    Ending,
}

#[derive(Debug)]
struct Threads {
    /// `None`: a simulation runs the trunks on its own thread.
    runtime: Option<Runtime>,
    port: Option<Port>,
}

impl Threads {
    fn start(count: usize) -> io::Result<Self> {
        if is_simulated() {
            return Ok(Self {
                runtime: None,
                port: None,
            });
        }

        let runtime = Builder::new_multi_thread()
            .worker_threads(count)
            .thread_name("traffic")
            .on_thread_start(sys::reset_priority)
            .enable_all()
            .build()?;
        Ok(Self {
            runtime: Some(runtime),
            port: None,
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A runtime must not be dropped inside another one.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        } else if let Some(port) = &self.port {
            // In a simulation, the task that accepts trunks does not end with a runtime.
            port.endpoint.close(0_u32.into(), b"");
        }
    }
}

impl Trunks {
    /// Creates the handle of a process without trunks.
    pub fn new(settings: TrunkSettings, trust: TrustSource) -> Self {
        let shared = SharedTrunks {
            settings,
            trust: Mutex::new((trust, None)),
            rules: watch::Sender::default(),
            list: watch::Sender::default(),
            targets: watch::Sender::default(),
            offer: watch::Sender::default(),
            obstacles: Mutex::default(),
            phase: Mutex::new(TrunksPhase::Serving),
            window_budget: Arc::new(Semaphore::new(window_budget_bytes())),
            events: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            threads: Arc::default(),
        }
    }

    /// Returns the trunks that take new connections, and those that still have some.
    pub fn statuses(&self) -> Vec<TrunkStatus> {
        let is_shown = |trunk: &&Arc<Trunk>| trunk.streams() > 0 || !trunk.is_retired();
        self.shared
            .list
            .borrow()
            .iter()
            .filter(is_shown)
            .map(|trunk| trunk.status())
            .collect()
    }

    /// Returns the reason why there is no trunk to a carrier; `None`: there is one, or the first request is on its way.
    pub fn obstacle(&self, link: &dyn Link, carrier: &PeerId) -> Option<TrunkObstacle> {
        let leads_to_carrier =
            |trunk: &Arc<Trunk>| trunk.is_outgoing && trunk.other.id == *carrier && trunk.silence().is_none();
        let has_trunk = self.shared.list.borrow().iter().any(leads_to_carrier);
        let is_linked_carrier = |peer: &PeerLink| peer.id == *carrier && peer.state == LinkState::Up;
        if !has_trunk && !link.known().peers.iter().any(is_linked_carrier) {
            return Some(TrunkObstacle::NoLink);
        }

        sys::lock(&self.shared.obstacles).get(carrier).cloned()
    }

    /// Replaces the rules, and ends the connections that they no longer permit.
    pub(super) fn set_rules(&self, rules: &[CarryRule]) {
        // A change wakes every connection.
        if *self.shared.rules.borrow() != rules {
            self.shared.rules.send_replace(rules.to_vec());
        }
    }

    /// Uses new keys or certificates for new trunks.
    pub fn set_trust(&self, trust: TrustSource) {
        *sys::lock(&self.shared.trust) = (trust, None);
        if let Some(port) = sys::lock(&self.threads)
            .as_ref()
            .and_then(|threads| threads.port.as_ref())
        {
            port.endpoint
                .set_server_config(self.shared.config().ok().map(|config| config.server.clone()));
        }
    }

    /// Tells the other peers to send no new connections, because this one shuts down.
    pub fn withdraw(&self) {
        let mut phase = sys::lock(&self.shared.phase);
        *phase = TrunksPhase::Withdrawn.max(*phase);
        self.shared.offer.send_replace(Offer::new());
        drop(phase);
        self.set_stopping();
    }

    fn set_stopping(&self) {
        for trunk in self.shared.list.borrow().iter() {
            trunk.set_stopping();
        }
    }

    /// Closes the silent trunks whose other process is known to be gone.
    pub(super) fn close_outlived(&self, now: Instant) {
        let list = self.shared.list.borrow().clone();
        for trunk in list.iter().filter(|trunk| trunk.silence().is_some()) {
            if list.iter().any(|newer| trunk.is_outlived_by(newer, now)) {
                trunk.abandon(TrunkLossError::ProcessGone);
            }
        }
    }

    /// Leaves the port to the next process. The trunks go on until the other peers have new ones.
    pub fn hand_over(&self) {
        *sys::lock(&self.shared.phase) = TrunksPhase::Ending;

        let list = &self.shared.list;
        let mut accepted: Vec<_> = list.borrow().iter().map(|trunk| trunk.connection.clone()).collect();
        accepted.retain(|connection| connection.side() == Side::Server);

        let mut threads = sys::lock(&self.threads);
        let Some(Threads {
            runtime: Some(runtime),
            port,
        }) = &mut *threads
        else {
            return;
        };
        let _entered = runtime.enter();
        let Some(port) = port.take() else { return };

        let result = port.hand_over(&accepted);
        if let Err(error) = result {
            tracing::error!(%error, "Cannot keep the paths for traffic through other peers during the restart");
        }
    }

    /// Waits until this peer carries no connections for others any more.
    pub fn carried_ended(&self) -> impl Future<Output = ()> + use<> {
        let mut list = self.shared.list.subscribe();
        async move {
            _ = list
                .wait_for(|trunks| trunks.iter().all(|trunk| trunk.is_outgoing))
                .await;
        }
    }

    /// Waits until all trunks have ended, and closes those that are still open at `deadline`. Returns false if that
    /// cuts connections. Call it after the workers have stopped.
    pub async fn finish(&self, deadline: Instant) -> bool {
        *sys::lock(&self.shared.phase) = TrunksPhase::Ending;
        self.set_stopping();
        let mut list = self.shared.list.subscribe();
        for trunk in list.borrow().iter().filter(|trunk| trunk.is_outgoing) {
            trunk.retire();
        }

        let _ = timeout_at(deadline.into(), list.wait_for(Vec::is_empty)).await;
        let still_open = list.borrow().clone();
        let are_all_idle = still_open.iter().all(|trunk| trunk.streams() == 0);
        for trunk in &still_open {
            trunk.close();
        }

        if sys::lock(&self.threads).is_some() {
            sleep(CLOSE_PAUSE).await;
        }
        self.close();
        are_all_idle
    }

    /// Ends all trunks at once, with their threads and their port.
    pub fn close(&self) {
        *sys::lock(&self.shared.phase) = TrunksPhase::Ending;
        for trunk in &self.shared.list.send_replace(Vec::new()) {
            trunk.close();
        }
        sys::lock(&self.threads).take();
    }

    /// Ends the threads and closes the port if there is no trunk.
    pub(super) fn stop_if_unused(&self) {
        if self.shared.list.borrow().is_empty() {
            sys::lock(&self.threads).take();
        }
    }

    /// Replaces the nodes to which this peer carries connections, and offers them.
    pub(super) fn set_targets(&self, targets: Targets) {
        let new: Offer = targets.iter().map(|(node, target)| (*node, target.works)).collect();
        self.shared.targets.send_replace(Arc::new(targets));
        let phase = sys::lock(&self.shared.phase);
        if *phase == TrunksPhase::Serving && *self.shared.offer.borrow() != new {
            self.shared.offer.send_replace(new);
        }
    }

    pub(super) fn has_offer(&self) -> bool {
        !self.shared.offer.borrow().is_empty()
    }

    /// Opens the port unless it is open, and returns its number. The error is a text for users.
    pub(super) fn listen(&self) -> Result<u16, String> {
        let TrunkSettings { own, listen, .. } = &self.shared.settings;
        let opened = self.with_threads(|port| {
            if port.is_none() {
                let new = Port::open(*listen, self.shared.config()?.server.clone())?;
                tracing::info!(address = %new.address, "Listening for traffic through other peers (UDP)");
                tokio::spawn(Arc::clone(&self.shared).accept_trunks(new.endpoint.clone()));
                *port = Some(new);
            }
            Ok(port.as_ref().map_or(0, |port| port.address.port()))
        });
        opened.map_err(|error| format!("peer {} cannot listen on {listen} (UDP): {error}", own.id))
    }

    /// Dials a trunk to `other` in the background. `is_outgoing` is true if this end is the entry.
    pub(super) fn dial(&self, address: SocketAddr, other: TrunkEnd, is_outgoing: bool) {
        let shared = Arc::clone(&self.shared);
        let started = self.with_threads(|_| {
            let config = shared.config()?;
            let endpoint = dialing_endpoint(shared.settings.listen.ip())?;
            tokio::spawn(async move {
                let dialing = config.dial(&endpoint, address, other, is_outgoing);
                if let Ok(Some(trunk)) = timeout(HANDSHAKE_TIMEOUT, dialing).await {
                    shared.run_trunk(trunk).await;
                }
            });
            Ok(())
        });
        if let Err(error) = started {
            tracing::debug!(%address, %error, "Cannot dial a path");
        }
    }

    /// Calls the function `work` in the runtime of the trunks, which is started if necessary.
    fn with_threads<T>(&self, work: impl FnOnce(&mut Option<Port>) -> io::Result<T>) -> io::Result<T> {
        let mut threads = sys::lock(&self.threads);
        if *sys::lock(&self.shared.phase) == TrunksPhase::Ending {
            return Err(io::Error::other("it restarts or shuts down"));
        }

        let Threads { runtime, port } = match &mut *threads {
            Some(threads) => threads,
            empty => empty.insert(Threads::start(self.shared.settings.threads)?),
        };

        let _entered = runtime.as_ref().map(Runtime::enter);
        work(port)
    }
}

impl SharedTrunks {
    fn config(&self) -> io::Result<Arc<TrunkConfig>> {
        let mut trust = sys::lock(&self.trust);
        let (source, cached) = &mut *trust;
        if let Some(config) = cached {
            return Ok(Arc::clone(config));
        }

        let TrunkSettings { cluster, own, .. } = &self.settings;
        let config = Arc::new(TrunkConfig::new(source, cluster, own, transport_config())?);
        *cached = Some(Arc::clone(&config));
        Ok(config)
    }

    /// Accepts trunks until the endpoint is closed.
    async fn accept_trunks(self: Arc<Self>, endpoint: Endpoint) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        while let Some(incoming) = endpoint.accept().await {
            if !incoming.remote_address_validated() {
                // The source address may be forged. A QUIC Retry makes the sender prove it, and costs no memory here.
                let _ = incoming.retry();
                continue;
            }

            let permit = Arc::clone(&handshakes).try_acquire_owned();
            let (Ok(permit), Ok(config)) = (permit, self.config()) else {
                // Dropping `incoming` refuses the connection.
                continue;
            };

            let shared = Arc::clone(&self);
            tokio::spawn(async move {
                if let Ok(Some(trunk)) = timeout(HANDSHAKE_TIMEOUT, config.accept(incoming)).await {
                    drop(permit);
                    shared.run_trunk(trunk).await;
                }
            });
        }
    }

    /// Runs a trunk until it ends.
    async fn run_trunk(&self, (connection, other, is_outgoing): NewTrunk) {
        if self.list.borrow().len() >= TRUNKS_MAX || *sys::lock(&self.phase) == TrunksPhase::Ending {
            return;
        }

        let trunk = Arc::new(Trunk::new(
            connection,
            other,
            is_outgoing,
            Arc::clone(&self.window_budget),
        ));
        self.list.send_modify(|list| list.push(Arc::clone(&trunk)));

        if is_outgoing {
            // An offer or a silence leaves the list as it is, but its subscribers must look at the trunk again.
            let notify_subscribers = || self.list.send_modify(|_| ());
            trunk.run_as_entry(notify_subscribers).await;
        } else {
            trunk
                .run_as_carrier(self.targets.subscribe(), self.rules.subscribe(), self.offer.subscribe())
                .await;
        }

        if let Some(loss) = trunk.loss.get() {
            self.report_loss(&trunk, loss);
        }
        self.list
            .send_modify(|list| list.retain(|listed| !Arc::ptr_eq(listed, &trunk)));
    }

    fn report_loss(&self, trunk: &Trunk, loss: &TrunkLossError) {
        let peer = self.settings.own.id.clone();
        let member = trunk.other.id.clone();
        let direction = trunk.status().direction().to_owned();
        let at_ms = sys::wall_now_ms();
        sys::lock(&self.events).push(Event {
            id: format!("path-{peer}-{direction}-{member}-{at_ms}"),
            at_ms,
            peer,
            happened: EventKind::PathEnded {
                member,
                direction,
                why: loss.to_string(),
            },
        });
    }
}
