//! A whole peer with its API, for `evenkeel run`, for the demo, and for programs that embed it.

use std::fmt;
use std::future::ready;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::link::TrustError;
use evenkeel_cluster::supervise::AddChildError;
use evenkeel_control::problems::{Problem, ProblemCode};
use evenkeel_core::sys::{self, FileWatcher, SharedSockets, spawn_blocking};
use evenkeel_core::telemetry::events::EventSubscription;
use evenkeel_proxy::call::ProgramCaller;
use tokio::runtime::{Builder, Runtime};

use crate::api::problems::finder::Problems;
use crate::api::{self, BoundApi, ListenAddress};
use crate::config::{Settings, Warning, find_catalog_warnings, reread_key_files};
use crate::peer::goodbye::Goodbye;
use crate::peer::leases::Registrations;
use crate::peer::{self, ClusterSettings, Handles, PeerSockets, ReleasedPeer};

/// Number of threads for the API.
const SERVICE_THREADS: usize = 2;
/// Maximum time to wait for the API when a peer stops.
const SERVICE_STOP_MAX: Duration = Duration::from_secs(1);
/// Time that the requests at listeners get to finish, however long the earlier steps of a shutdown have taken.
const LISTENER_DRAIN_MIN: Duration = Duration::from_secs(2);

/// Error of starting a peer. No part of it is running then.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address of the API could not be bound.
    #[error("the API cannot listen on {address}: {error}; stop the other process, or change `api.listen`")]
    Api {
        /// Configured address of the API that could not be bound.
        address: ListenAddress,
        /// Reason why the address could not be bound, from the operating system.
        #[source]
        error: io::Error,
    },
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// The peer did not start.
    #[error("{0}")]
    Peer(#[from] peer::PeerStartError),
    /// The API did not start.
    #[error("{0}")]
    Child(#[from] AddChildError),
}

/// A running peer. One process can have several. Dropping it closes all connections immediately;
/// [`Peer::stop`] drains first.
///
/// # Examples
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let peer = evenkeel::Peer::builder("orders-1")
///     .listen("0.0.0.0:7940")
///     .seeds(["10.0.0.1:7940"])
///     .key_file("cluster.key")
///     .start()
///     .await?;
/// let _registration = peer.register("orders", 8000).await?;
///
/// tokio::signal::ctrl_c().await?;
/// if !peer.stop().await {
///     eprintln!("Some requests did not finish in time");
/// }
/// # Ok(())
/// # }
/// ```
pub struct Peer {
    /// It is dropped first, while the peer still runs.
    _goodbye: Option<Goodbye>,
    peer: peer::Peer,
    api: BoundApi,
    service: ServiceRuntime,
    pub(crate) caller: Arc<ProgramCaller>,
    pub(crate) registrations: Registrations,
    pub(crate) warnings: Vec<Warning>,
    /// Time for the drains of services and listeners together; `None`: each of them has `peer.drain`.
    pub(crate) total_drain: Option<Duration>,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer")
            .field("id", &self.handles().id)
            .field("region", &self.handles().region)
            .finish_non_exhaustive()
    }
}

/// Runtime of the API. Dropping it shuts it down in the background, because a runtime must not be dropped inside
/// another one.
#[derive(Debug)]
struct ServiceRuntime(Option<Runtime>);

impl ServiceRuntime {
    /// Starts the threads for an API, unless it has no socket.
    fn start(api: &BoundApi) -> io::Result<Self> {
        if !api.has_socket() {
            return Ok(Self(None));
        }

        let runtime = Builder::new_multi_thread()
            .worker_threads(SERVICE_THREADS)
            .thread_name("service")
            .enable_all()
            .build()?;
        Ok(Self(Some(runtime)))
    }

    /// Shuts the runtime down, and waits until its tasks have released the address of the API, so that another peer can
    /// use it at once. Waits at most [`SERVICE_STOP_MAX`] for calls that block.
    async fn shut_down(mut self) {
        if let Some(runtime) = self.0.take() {
            // An error means that the caller's own runtime ends.
            let _ = spawn_blocking(move || runtime.shutdown_timeout(SERVICE_STOP_MAX)).await;
        }
    }
}

impl Drop for ServiceRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The listening sockets of a peer and its API, bound before they start.
#[derive(Debug)]
pub(crate) struct BoundSockets {
    api: BoundApi,
    peer: PeerSockets,
}

impl BoundSockets {
    /// Binds all addresses in the settings. Uses inherited sockets where there are any.
    pub(crate) fn bind(settings: &Settings, inherited: &mut SharedSockets) -> Result<Self, StartError> {
        let api = api::bind_inherited(&settings.api, inherited).map_err(|error| StartError::Api {
            address: settings.api.listen().clone(),
            error,
        })?;
        Ok(Self {
            api,
            peer: PeerSockets::bind(&settings.peer, inherited)?,
        })
    }

    /// Binds all addresses in the settings, except that of the API.
    pub(crate) fn bind_without_api(settings: &Settings) -> Result<Self, StartError> {
        let peer = PeerSockets::bind(&settings.peer, &mut SharedSockets::default())?;
        Ok(Self {
            api: BoundApi::without_socket(&settings.api),
            peer,
        })
    }

    /// Makes the peer use a bound socket for its cluster.
    pub(crate) fn set_cluster_socket(&mut self, socket: UdpSocket) {
        self.peer.cluster = Some(socket);
    }

    /// Returns the API, which does not respond yet.
    pub(crate) fn api(&self) -> &BoundApi {
        &self.api
    }

    /// Returns the IP addresses that these settings have.
    pub(crate) fn configured_addresses(settings: &Settings) -> Vec<SocketAddr> {
        let api = match settings.api.listen() {
            ListenAddress::Ip(address) => Some(*address),
            ListenAddress::Unix(_) => None,
        };
        let listeners = settings.peer.proxy.listeners.iter().map(|listener| listener.address);
        let dns = settings.peer.dns.iter().flat_map(|dns| dns.listen.iter().copied());
        listeners.chain(dns).chain(api).collect()
    }
}

/// Starts a peer and its API. All addresses are bound when this returns. The caller needs a tokio runtime; the peer
/// runs on its own threads. It reads the key files of `[cluster]` again when they change.
///
/// # Errors
///
/// Fails if an address or the data folder is in use, or if the system lacks something else that the peer needs.
pub async fn start(settings: Settings) -> Result<Peer, StartError> {
    if settings.peer.shared.is_accepted {
        tracing::warn!("catalog.accept_shared has no effect: an embedded peer takes no shared settings");
    }

    let sockets = BoundSockets::bind(&settings, &mut SharedSockets::default())?;
    start_embedded(settings, sockets).await
}

/// Starts a peer whose process does not reload settings, so that the peer has to follow its key files itself.
pub(crate) async fn start_embedded(settings: Settings, sockets: BoundSockets) -> Result<Peer, StartError> {
    let running = Box::pin(start_on(settings.clone(), sockets, ready(()))).await?;
    if !settings.peer.shared.key_files.is_empty() {
        let following = follow_key_files(settings, running.handles().clone(), running.peer.key_setter());
        running.peer.runtime().spawn(following);
    }
    Ok(running)
}

/// Applies the key files after each change. While one is invalid, the peer keeps its keys and reports a problem.
async fn follow_key_files(
    mut settings: Settings,
    handles: Handles,
    set_keys: impl Fn(&ClusterSettings) -> Result<(), TrustError> + Clone + Send + 'static,
) {
    let mut watcher = FileWatcher::new();
    for file in &settings.peer.shared.key_files {
        watcher.store_stamp(&file.path, file.stamp);
    }

    loop {
        watcher.next_change_without_thread().await;
        watcher.store_stamps();

        // The program may have replaced a key that is in no file.
        let Some(status) = handles.settings.load_full() else {
            return;
        };
        settings.peer.cluster.clone_from(&status.settings.cluster);
        let set_keys = set_keys.clone();
        let reload = spawn_blocking(move || -> Result<ClusterSettings, String> {
            let current = status.settings.cluster.as_ref().ok_or("the peer is in no cluster")?;
            let updated = reread_key_files(&status.settings, current)?;
            if updated != *current {
                set_keys(&updated).map_err(|error| error.to_string())?;
            }
            Ok(updated)
        });

        let mut problems = Vec::new();
        match reload.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(cluster) => settings.peer.cluster = Some(cluster),
            Err(reason) => {
                let message = format!("This peer has rejected a changed key file, and keeps its old keys: {reason}.");
                tracing::error!("{message}");
                let advice = "Correct the file. The peer then reads it again.";
                problems.push(Problem::new(ProblemCode::ReloadRejected, message, advice));
            }
        }
        handles.set_settings(&settings.peer, problems, find_catalog_warnings);
        handles.alerts.certificates.set(settings.certificates());
    }
}

/// Starts a peer and its API like [`start`], on sockets that are bound already. When the peer is ready to accept
/// connections, it waits for `allowed` first.
pub(crate) async fn start_on(
    settings: Settings,
    sockets: BoundSockets,
    allowed: impl Future<Output = ()> + Send + 'static,
) -> Result<Peer, StartError> {
    let BoundSockets {
        api: bound_api,
        peer: peer_sockets,
    } = sockets;
    let service = ServiceRuntime::start(&bound_api).map_err(StartError::Thread)?;

    let certificates = settings.certificates();
    let peer = peer::Peer::start_on(settings.peer.clone(), bound_api.url(), peer_sockets).await?;
    peer.handles()
        .set_settings(&settings.peer, Vec::new(), find_catalog_warnings);
    peer.set_certificate_validity(certificates);

    let problems = Problems::new(peer.handles().clone());
    peer.add(problems.child()).await?;
    if let Some(api_runtime) = service.0.as_ref().map(|runtime| runtime.handle().clone()) {
        peer.add(api::child(problems, bound_api.clone(), api_runtime)).await?;
    }
    peer.open(allowed);

    let caller = peer.start_caller();
    Ok(Peer {
        _goodbye: Goodbye::for_peer(&peer),
        peer,
        api: bound_api,
        service,
        caller,
        registrations: Registrations::default(),
        warnings: Vec::new(),
        total_drain: None,
    })
}

impl Peer {
    /// Returns the handles for the state of the peer, such as its id and its leader.
    #[doc(hidden)]
    pub fn handles(&self) -> &Handles {
        self.peer.handles()
    }

    /// Subscribes to the events that this peer learns of from now on, such as a node that is down or a new leader.
    pub fn events(&self) -> EventSubscription {
        self.handles().context().events.subscribe()
    }

    /// Returns the address of the API; `None` if it is off, or listens on a Unix socket.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api.address()
    }

    /// Returns the API.
    #[doc(hidden)]
    pub fn api(&self) -> &BoundApi {
        &self.api
    }

    /// Returns the parts of the peer.
    #[doc(hidden)]
    pub fn peer(&self) -> &peer::Peer {
        &self.peer
    }

    /// Drains the registrations of the program and then the listeners, each for up to `peer.drain`, says goodbye to the
    /// other peers, and stops. Returns true if all requests and connections finished in time.
    ///
    /// A picked [`Node`](crate::Node) counts as an active request until it is dropped, so it delays the drain of its
    /// service. If that drain times out, peers get up to two more seconds to end their requests.
    ///
    /// If the settings of a [builder](Peer::builder) have no `peer.drain`, it is 20 seconds, and both drains together
    /// take about 24. The peer then stops within the 30 seconds that Kubernetes allows, even if a stream stays open.
    pub async fn stop(mut self) -> bool {
        let deadline = self.total_drain.map(|time| sys::now() + time);
        let are_services_drained = self.registrations.drain_and_end_all().await;

        if let Some(deadline) = deadline {
            let time_left = deadline.saturating_duration_since(sys::now());
            self.peer.limit_shutdown(time_left, LISTENER_DRAIN_MIN);
        }
        let are_listeners_drained = Box::pin(self.stop_with(false, ready(()))).await;
        are_services_drained && are_listeners_drained
    }

    /// Stops the peer like [`Peer::stop`]. With `is_replaced`, its listeners stay open for a process that starts
    /// when this one has ended. `earlier_ended` completes when nothing else keeps this process from ending.
    pub(crate) async fn stop_with(self, is_replaced: bool, earlier_ended: impl Future<Output = ()>) -> bool {
        let Self { peer, api, service, .. } = self;
        let finished = peer.stop_with(is_replaced, earlier_ended).await;
        drop(api);
        service.shut_down().await;
        finished
    }

    /// Returns copies of all listening sockets, for the process that replaces this one.
    pub(crate) fn copy_sockets(&self) -> io::Result<SharedSockets> {
        let mut copies = SharedSockets::for_running_peer();
        self.peer.copy_sockets_to(&mut copies)?;
        self.api.copy_socket_to(&mut copies)?;
        Ok(copies)
    }

    /// Separates the workers, which go on accepting connections, from the rest of the peer. When that has stopped and
    /// released the data folder, another peer can start with the folder and with copies of the sockets.
    pub(crate) fn stop_except_workers(self) -> (ReleasedPeer, FolderRelease) {
        let Self { peer, api, service, .. } = self;
        api.set_socket_path_shared(true);
        let (released, stopped) = peer.release();

        let folder_released = async move {
            let folder = stopped.await;
            drop(api);
            service.shut_down().await;
            if let Err(error) = folder.release() {
                tracing::error!(%error, "Cannot release the data folder");
            }
        };
        (released, FolderRelease(Some(Box::pin(folder_released))))
    }
}

/// The release of a data folder by a peer that stops. It takes as long as the disk needs, and proceeds only while
/// something waits for it.
pub(crate) struct FolderRelease(Option<Pin<Box<dyn Future<Output = ()>>>>);

impl FolderRelease {
    /// Waits until the folder is released. If this is canceled, the next call continues.
    pub(crate) async fn wait(&mut self) {
        if let Some(release) = &mut self.0 {
            release.await;
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use tokio::sync::oneshot;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::config::{self, SettingsSources};

    /// Number of workers. No other test in this process has as many.
    const WORKERS: usize = 9;

    /// Waits until the thread of the last worker runs, or until it has ended.
    async fn wait_last_worker(runs: bool) {
        let name = format!("worker-{}", WORKERS - 1);
        let has_worker = || {
            let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
            let mut names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
            names.any(|found| found.trim() == name)
        };
        let began = sys::now();
        while has_worker() != runs {
            assert!(began.elapsed() < Duration::from_secs(30), "waited in vain for {name}");
            sleep(Duration::from_millis(2)).await;
        }
    }

    fn load_settings(folder: &Path, workers: usize) -> Settings {
        let text = format!(
            r#"
            [peer]
            data_dir = {folder:?}
            workers = {workers}

            [api]
            listen = "127.0.0.1:0"

            [[listener]]
            name = "web"
            listen = "127.0.0.1:0"
            pool = "web"

            [[pool]]
            name = "web"
            "#
        );
        config::load_text(&text, &SettingsSources::default()).unwrap().settings
    }

    #[tokio::test]
    async fn a_ready_peer_accepts_no_connection_before_it_is_allowed_to() {
        const READY_MAX: Duration = Duration::from_secs(30);
        let folder = tempfile::tempdir().unwrap();
        let settings = load_settings(folder.path(), 1);
        let sockets = BoundSockets::bind(&settings, &mut SharedSockets::default()).unwrap();
        let (ask, is_asked) = oneshot::channel();
        let (allow, is_allowed) = oneshot::channel::<()>();
        let allowed = async move {
            ask.send(()).unwrap();
            is_allowed.await.unwrap();
        };
        let running = start_on(settings, sockets, allowed).await.unwrap();
        timeout(READY_MAX, is_asked).await.expect("the peer is ready").unwrap();
        assert!(running.handles().ready().is_err());
        allow.send(()).unwrap();
        timeout(READY_MAX, running.handles().readiness.settled())
            .await
            .expect("the peer accepts connections");
        assert_eq!(running.handles().ready(), Ok(()));
    }

    #[tokio::test]
    async fn a_peer_that_ends_before_it_accepts_leaves_its_sockets_open_for_others() {
        let folder = tempfile::tempdir().unwrap();
        let settings = load_settings(folder.path(), WORKERS);
        let BoundSockets { peer: sockets, .. } = BoundSockets::bind(&settings, &mut SharedSockets::default()).unwrap();
        let peer = peer::Peer::start_on(settings.peer, String::new(), sockets)
            .await
            .unwrap();
        let mut copies = SharedSockets::default();
        peer.copy_sockets_to(&mut copies).unwrap();
        wait_last_worker(true).await;
        drop(peer);
        wait_last_worker(false).await;
        // The list has only sockets that still listen.
        assert_eq!(copies.tcp_ports().len(), WORKERS);
    }
}
