//! The data plane of a peer: its listeners, and the workers that serve their clients.

use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::geo::GeoCell;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::login::Logins;
use evenkeel_core::model::TrafficFailure;
use evenkeel_core::rate_limit::Limiter;
use evenkeel_core::sys;
use evenkeel_proxy::explain::{ExplainContext, Explainer};
use evenkeel_proxy::request_limits::ProcessConnectionLimit;
use evenkeel_proxy::traces::Tracer;
use evenkeel_proxy::{CookieKeysCell, DashboardQueue, ProxySettings, ResponseCache, TrafficPhase, WorkerContext};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::listener_list::PeerListeners;
use super::resources::PeerResources;
use super::settings::PeerSettings;

/// Time that the workers have to close the remaining connections when the drain time is over.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// Last part of the drain time, in which no new connections are accepted and idle ones are closed, if another process
/// serves the clients next.
const LAST_CALL: Duration = Duration::from_secs(2);

/// The data plane of a running peer.
#[derive(Debug)]
pub(super) struct DataPlane {
    pub(super) settings: Arc<ProxySettings>,
    pub(super) listeners: PeerListeners,
    /// The keys that sign session cookies.
    pub(super) cookie_keys: CookieKeysCell,
    /// The key of this peer for session cookies, while its settings have none for all peers.
    pub(super) own_cookie_key: watch::Sender<Option<KeyRing>>,
    /// The GeoIP database, which maps addresses to locations.
    pub(super) geo: GeoCell,
    pub(super) limiter: Arc<Limiter>,
    pub(super) cache: Arc<ResponseCache>,
    pub(super) dashboard: DashboardQueue,
    traces: Option<Arc<Tracer>>,
    /// Queue for signs of failed nodes, which the calls of a program and a simulation send too.
    pub(super) suspects: mpsc::Sender<TrafficFailure>,
    pub(super) phase: watch::Sender<TrafficPhase>,
    pub(super) has_floating_addresses: Arc<AtomicBool>,
    /// The floating addresses that another peer has just taken.
    pub(super) moved_addresses: watch::Sender<Vec<IpAddr>>,
    running: Arc<watch::Sender<Vec<usize>>>,
    relieved: Arc<watch::Sender<usize>>,
}

/// Lets the workers of a starting peer accept connections.
pub(super) struct DataPlaneOpener {
    phase: watch::Sender<TrafficPhase>,
    listeners: PeerListeners,
}

impl DataPlaneOpener {
    /// Opens the listeners, unless the peer is shutting down already.
    pub(super) fn open(&self) {
        for listener in self.listeners.open_and_pending().iter() {
            // An earlier process with the same sockets may have been killed while it handed over an address.
            if let Err(error) = listener.open_sockets().and_then(|()| listener.pause_connections(&[])) {
                tracing::error!(%error, listener = %listener.listener.name, "Cannot open all sockets of a listener");
            }
        }

        self.phase.send_if_modified(|phase| {
            let is_starting = *phase == TrafficPhase::Starting;
            if is_starting {
                *phase = TrafficPhase::Serving;
            }
            is_starting
        });
    }
}

impl DataPlane {
    /// Creates the data plane and its workers, which accept connections after [`DataPlaneOpener::open`].
    pub(super) fn new(
        settings: &PeerSettings,
        resources: &PeerResources,
        limiter: &Arc<Limiter>,
        logins: &Arc<Logins>,
        suspects: mpsc::Sender<TrafficFailure>,
    ) -> (Self, Vec<ChildSpec>) {
        let PeerResources {
            context,
            listeners,
            traces,
            tls,
            saved,
            ..
        } = resources;

        let plane = Self {
            own_cookie_key: watch::Sender::new(saved.own_cookie_key.clone()),
            settings: Arc::new(settings.proxy.clone()),
            listeners: listeners.clone(),
            cookie_keys: saved.cookie_keys.clone(),
            geo: GeoCell::default(),
            limiter: Arc::clone(limiter),
            cache: ResponseCache::new(settings.proxy.cache_bytes),
            dashboard: DashboardQueue::default(),
            traces: traces.clone(),
            suspects: suspects.clone(),
            phase: watch::Sender::new(TrafficPhase::Starting),
            has_floating_addresses: Arc::new(AtomicBool::new(!settings.addresses.is_empty())),
            moved_addresses: watch::Sender::default(),
            running: Arc::default(),
            relieved: Arc::new(watch::Sender::new(0)),
        };
        plane.geo.set(settings.geo.clone());

        let shared = WorkerContext {
            settings: Arc::clone(&plane.settings),
            listeners: plane.listeners.subscribe(),
            view: context.view.clone(),
            tls: tls.clone(),
            shared_tls: context.tls.clone(),
            cookie_keys: plane.cookie_keys.clone(),
            logins: Arc::clone(logins),
            maintenance: context.maintenance.clone(),
            failed_requests: context.failed_requests.clone(),
            dashboard: Arc::clone(&plane.dashboard),
            is_peer: peer_addresses(settings, resources),
            geo: plane.geo.clone(),
            traces: traces.clone(),
            suspects,
            silences: watch::Sender::default(),
            phase: plane.phase.subscribe(),
            has_floating_addresses: Arc::clone(&plane.has_floating_addresses),
            moved_addresses: plane.moved_addresses.subscribe(),
            buffer_space: Arc::new(evenkeel_proxy::BufferSpace::new(&settings.data_dir)),
            limiter: Arc::clone(&plane.limiter),
            cache: Arc::clone(&plane.cache),
            cap: Arc::new(ProcessConnectionLimit::new(plane.settings.connections_max)),
            running: Arc::clone(&plane.running),
            relieved: Arc::clone(&plane.relieved),
        };

        let needs_no_workers = settings.is_transient() && plane.settings.listeners.is_empty();
        let count = if needs_no_workers {
            0
        } else {
            plane.settings.workers.get()
        };
        let workers = (0..count).map(|index| worker_child(index, shared.clone())).collect();
        (plane, workers)
    }

    /// Returns the means to let the workers accept connections.
    pub(super) fn opener(&self) -> DataPlaneOpener {
        DataPlaneOpener {
            phase: self.phase.clone(),
            listeners: self.listeners.clone(),
        }
    }

    /// Returns the explainer, which says how the peer would handle a given request.
    pub(super) fn explainer(&self, context: &PeerContext) -> Explainer {
        let explain_context = ExplainContext {
            cookie_keys: self.cookie_keys.clone(),
            geo: self.geo.clone(),
            limiter: Arc::clone(&self.limiter),
            maintenance: context.maintenance.clone(),
            shared_tls: context.tls.clone(),
        };
        Explainer::new(self.listeners.subscribe(), context.view.clone(), explain_context)
    }

    /// Lets the workers go on without their actors, because the control plane stops and another process takes its
    /// place.
    pub(super) fn detach_workers(&self) {
        self.phase.send_replace(TrafficPhase::HandingOver);
    }

    /// Finishes the requests and connections that are left when another process accepts connections in place of this
    /// one, for up to `drain` in the settings. Returns true if all of them finished.
    pub(super) async fn finish(&self) -> bool {
        // The workers close their own copies.
        self.listeners.close();
        self.phase.send_replace(TrafficPhase::HandedOver);

        let last_call = LAST_CALL.min(self.settings.drain);
        if self.wait_workers_ended(self.settings.drain - last_call).await {
            return self.close_and_flush(true).await;
        }

        self.phase.send_replace(TrafficPhase::Draining);
        let finished = self.wait_workers_ended(last_call).await;
        self.close_and_flush(finished).await
    }

    /// Stops the workers. For the time `announce` in the settings, they announce that the peer shuts down. Then they
    /// accept no more connections, and let active requests and connections finish for up to `drain`. Returns true if
    /// all of them finished.
    ///
    /// With `is_replaced`, the listeners stay open for a process that starts when this one has ended. So that clients
    /// do not wait for it long, the workers accept connections until `earlier_ended` completes, and until all
    /// connections are short.
    pub(super) async fn stop(&self, is_replaced: bool, earlier_ended: impl Future<Output = ()>) -> bool {
        self.phase.send_replace(TrafficPhase::Announcing);
        sleep(self.settings.announce).await;

        let drains_until = sys::now() + self.settings.drain;
        if is_replaced {
            let accepts_for = self.settings.drain.saturating_sub(LAST_CALL);
            // After that time, the remaining connections are cut anyway.
            let _ = timeout(accepts_for, self.accept_until_drain_is_short(earlier_ended)).await;
        }

        self.listeners.close();
        self.phase.send_replace(TrafficPhase::Draining);
        let finished = self
            .wait_workers_ended(drains_until.saturating_duration_since(sys::now()))
            .await;
        self.close_and_flush(finished).await
    }

    /// Lets the workers accept connections until `earlier_ended` completes, and until all connections that are open at
    /// one moment have ended within [`LAST_CALL`]. While the old ones finish, others may begin that last as long.
    async fn accept_until_drain_is_short(&self, earlier_ended: impl Future<Output = ()>) {
        let mut began = sys::now();
        tokio::join!(self.wait_open_connections_ended(0), earlier_ended);
        for announcement in 1.. {
            if sys::now().saturating_duration_since(began) < LAST_CALL {
                break;
            }
            began = sys::now();
            self.wait_open_connections_ended(announcement).await;
        }
    }

    /// Waits until all connections have ended that are open now, while the workers accept new ones. `announcement`: the
    /// number of the announcement of this to the workers.
    async fn wait_open_connections_ended(&self, announcement: u32) {
        self.relieved.send_replace(0);
        self.phase.send_replace(TrafficPhase::Finishing(announcement));
        let workers = self.settings.workers.get();
        let mut relieved = self.relieved.subscribe();
        // This cannot fail, because `self` has the sender.
        let _ = relieved.wait_for(|count| *count >= workers).await;
    }

    /// Closes the remaining connections, and writes the rest of the access logs and traces. Returns `finished`.
    async fn close_and_flush(&self, finished: bool) -> bool {
        self.phase.send_replace(TrafficPhase::Ending);
        if !finished && !self.wait_workers_ended(END_TIMEOUT).await {
            tracing::error!("A worker thread did not stop in time; this peer stops without waiting for it");
        }

        for listener in self.listeners.open_and_pending().iter() {
            listener.flush_log().await;
        }
        if let Some(traces) = &self.traces {
            traces.flush().await;
        }
        finished
    }

    async fn wait_workers_ended(&self, within: Duration) -> bool {
        let mut running = self.running.subscribe();
        let ended = running.wait_for(Vec::is_empty);
        timeout(within, ended).await.is_ok()
    }
}

fn worker_child(index: usize, shared: WorkerContext) -> ChildSpec {
    let start = move || ready(evenkeel_proxy::start_worker(index, shared.clone()).map_err(|error| error.to_string()));
    ChildSpec::fallible(&format!("proxy-{index}"), start).critical()
}

/// Returns a function that says whether an address belongs to another peer, or is a floating or public one of this
/// peer.
fn peer_addresses(settings: &PeerSettings, resources: &PeerResources) -> Arc<dyn Fn(IpAddr) -> bool + Send + Sync> {
    let public = settings.dns.iter().flat_map(|dns| dns.public_addresses.iter().copied());
    let advertised = settings
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.advertise)
        .map(|address| address.get().ip());
    let own: Vec<IpAddr> = public.chain(advertised).collect();

    let floating = resources.floating_addresses.subscribe();
    let state = resources.context.state.clone();
    Arc::new(move |ip| {
        let peers = Arc::clone(&state.load().peers);
        own.contains(&ip)
            || floating.borrow().contains(&ip)
            || peers
                .iter()
                .any(|peer| peer.address.ip().to_canonical() == ip || peer.public_addresses.contains(&ip))
    })
}
