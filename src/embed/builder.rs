//! Starts a peer from the values that a program gives it, and waits until it has joined its cluster.

use std::fmt::{self, Display};
use std::net::{SocketAddr, UdpSocket};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use evenkeel_cluster::gossip::{PeerRow, Seed};
use evenkeel_cluster::link::{LinkStartError, LinkState, LinksSnapshot, QuicLink, TrustSource};
use evenkeel_cluster::state::State;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::model::{PeerState, Preset};
use evenkeel_core::sys::{self, SharedSockets};
use tokio::time::{sleep, timeout};

use super::driver::{NodeDriver, ProgramDrivers};
use super::local_services::wait_for_local_services;
use super::unused_catalog::warn_of_unused_catalog;
use crate::api::server::router::router_for_program;
use crate::config::{self, LoadedSettings, ProgramSettings, SettingsError, Warning};
use crate::peer::PeerStartError;
use crate::start::{BoundSockets, Peer, StartError, start_embedded};

/// Maximum time for which a starting peer waits for its seeds, and then for the catalog.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which it looks at its links meanwhile.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// Default time for the drains of services and listeners together. Kubernetes kills a process after 30 seconds, and the
/// goodbye and the program itself need the rest.
const TOTAL_DRAIN: Duration = Duration::from_secs(24);

/// The settings of a peer that is about to start. [`Peer::builder`] creates it.
///
/// Each method sets the key of the settings that it names. Nothing listens that the program has not asked for, and
/// environment variables have no effect.
///
/// # Examples
///
/// ```no_run
/// use evenkeel::{Peer, Preset};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let peer = Peer::builder("orders-1")
///     .region("eu")
///     .preset(Preset::Wan)
///     .listen("0.0.0.0:7940")
///     .advertise(std::env::var("POD_IP")?)
///     .seeds(["peers.internal:7940"])
///     .key(std::env::var("CLUSTER_KEY")?)
///     .settings("peer.drain = '10s'")
///     .start()
///     .await?;
///
/// for warning in peer.warnings() {
///     eprintln!("{warning}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "call `start`"]
pub struct PeerBuilder {
    settings: ProgramSettings,
    drivers: ProgramDrivers,
}

// A builder never calls its drivers, so it cannot see one that a panic has left broken.
impl UnwindSafe for PeerBuilder {}
impl RefUnwindSafe for PeerBuilder {}

/// The reason why [`PeerBuilder::start`] has failed. No part of the peer is running then.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The settings of the builder are invalid.
    #[error("{0}")]
    Settings(#[from] SettingsError),
    /// The peer at a seed has refused this one, or was refused by it.
    #[error("cannot join the cluster at {address}: {reason}")]
    Refused {
        /// Address of the other peer.
        address: SocketAddr,
        /// The cause, and what to do about it.
        reason: &'static str,
    },
    /// An address is in use, or the system lacks something else that the peer needs.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// Writes the text for people, because `main` and `unwrap` print this form.
impl fmt::Debug for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

/// The error if the API would be open to everybody who reaches the program.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "the API has no users; create one with `evenkeel token`, and give its [[api.user]] to `settings` of the builder"
)]
pub struct NoUsersError;

impl Peer {
    /// Begins the settings of a peer. No two running peers of a cluster may have the same id.
    pub fn builder(id: impl Into<String>) -> PeerBuilder {
        PeerBuilder {
            settings: ProgramSettings::default(),
            drivers: ProgramDrivers::default(),
        }
        .set("peer", "id", id)
    }

    /// Returns what [`PeerBuilder::start`] has found to be probably wrong. The log has the same texts.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Replaces the keys that the program has given to [`PeerBuilder::key`]. Existing links stay open.
    ///
    /// A rotation has three rounds, and all peers complete each before the next: add the new key as a second line, move
    /// it to the first line, and remove the old key.
    ///
    /// # Errors
    ///
    /// Fails if the text is not that of a key file, if the peer is in no cluster, or if it follows a key file or the
    /// files of a certificate authority. The peer then keeps its keys.
    pub fn set_key(&self, text: impl AsRef<str>) -> Result<(), SettingsError> {
        const NO_CLUSTER: &str = "the peer is in no cluster; give its builder an address with `listen`";

        let ring = KeyRing::parse(text.as_ref()).map_err(config::key_error)?;
        let handles = self.handles();
        let status = handles
            .settings
            .load_full()
            .ok_or_else(|| config::key_error(NO_CLUSTER))?;
        let mut settings = status.settings.clone();
        if settings
            .shared
            .key_files
            .iter()
            .any(|file| file.key != "cookie_key_file")
        {
            return Err(config::key_error("the peer follows its key file; change that file"));
        }

        let cluster = settings.cluster.as_mut().ok_or_else(|| config::key_error(NO_CLUSTER))?;
        cluster.trust = TrustSource::Keys(ring);
        self.peer().rekey(cluster).map_err(config::key_error)?;
        handles.set_settings(&settings, status.problems.clone(), config::find_catalog_warnings);
        Ok(())
    }

    /// Returns the API as a router for the program to serve, as with `app.nest_service("/evenkeel", router)`. Its
    /// clients log in as the `[[api.user]]` of the settings, so serve it over TLS. Failed logins count for each client
    /// if the server provides `ConnectInfo<SocketAddr>`, and else for all together.
    ///
    /// # Errors
    ///
    /// Fails if the settings have no `[[api.user]]`.
    pub fn api_router(&self) -> Result<Router, NoUsersError> {
        if self.api().is_open() {
            Err(NoUsersError)
        } else {
            Ok(router_for_program(self.handles(), self.api()))
        }
    }
}

impl PeerBuilder {
    /// Sets the region (`peer.region`). Calls prefer the nodes there, and the services of the program are in it.
    pub fn region(self, region: impl Into<String>) -> Self {
        self.set("peer", "region", region)
    }

    /// Sets the UDP address for other peers (`cluster.listen`), such as `0.0.0.0:7940`. Port 0 is any free one. Without
    /// an address, the peer is in no cluster.
    pub fn listen(self, address: impl Display) -> Self {
        self.set("cluster", "listen", address.to_string())
    }

    /// Sets the IP address at which other peers reach this one (`cluster.advertise`), behind NAT or with several
    /// networks. Without a port, it has the port on which the peer listens.
    pub fn advertise(self, address: impl Display) -> Self {
        self.set("cluster", "advertise", address.to_string())
    }

    /// Sets the timers (`cluster.preset`), which must be the same on all peers. Without this, a transient peer copies
    /// them from the peers that it meets, which makes its start slower.
    pub fn preset(self, preset: Preset) -> Self {
        self.set("cluster", "preset", preset.name())
    }

    /// Sets the addresses or host names of peers to contact first, each with a port (`cluster.seeds`).
    pub fn seeds(self, seeds: impl IntoIterator<Item: Display>) -> Self {
        let seeds: Vec<_> = seeds.into_iter().map(|seed| seed.to_string()).collect();
        self.set("cluster", "seeds", seeds.join(","))
    }

    /// Sets the file with the cluster key (`cluster.key_file`). A program that has the key is an administrator of the
    /// cluster, and can ask for all private keys.
    ///
    /// The peer uses a changed file within a few seconds. While the file is missing or invalid, the peer keeps its
    /// keys, and `evenkeel health` reports the problem.
    pub fn key_file(mut self, path: impl AsRef<Path>) -> Self {
        self.settings.keys = None;
        self.set("cluster", "key_file", path.as_ref().to_string_lossy())
    }

    /// Sets the cluster key from the text of a key file, in place of [`key_file`](Self::key_file). No message and no
    /// response of the API shows it. [`Peer::set_key`] replaces it later.
    pub fn key(mut self, text: impl AsRef<str>) -> Self {
        self.settings.keys = Some(KeyRing::parse(text.as_ref()));
        self
    }

    /// Adds a driver that starts, stops and moves nodes. Pools use it by this name in `failover.driver` and
    /// `scaling.driver`. The peer needs a [data folder](Self::data_dir).
    pub fn driver(mut self, name: impl Into<String>, driver: impl NodeDriver) -> Self {
        self.drivers.add(name.into(), driver);
        self
    }

    /// Gives the peer a data folder (`peer.data_dir`), which makes it an ordinary one. Without a folder, it is
    /// transient: it keeps nothing, and never votes.
    pub fn data_dir(self, path: impl AsRef<Path>) -> Self {
        self.set("peer", "data_dir", path.as_ref().to_string_lossy())
    }

    /// Serves the API at an address (`api.listen`). Without one it is off; see also [`Peer::api_router`].
    pub fn api(self, address: impl Display) -> Self {
        self.set("api", "listen", address.to_string())
    }

    /// Adds the text of a settings file, for all other keys. The other methods override it.
    ///
    /// Several texts are merged, and the later value of a key counts. Sections such as `[[listener]]` are added to the
    /// earlier ones, but replace one with the same name. Messages call the second text `settings text 2`.
    ///
    /// Sections of the catalog, such as `[[pool]]`, count only until the cluster has a catalog. After that, they cause
    /// a [warning](Peer::warnings) if they differ from it.
    pub fn settings(mut self, toml: impl Into<String>) -> Self {
        self.settings.texts.push(toml.into());
        self
    }

    /// Starts the peer on threads of its own, and waits until it knows its cluster and the services in its region. If
    /// no seed responds within five seconds, or no peer has a data folder, it goes on with a [warning](Peer::warnings).
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid, if an address or the data folder is in use, or if the seeds refuse the peer
    /// because its key is wrong or its id is in use.
    pub async fn start(self) -> Result<Peer, JoinError> {
        // An unoptimized program copies a future several times, so a few large ones would overflow the stack of a test.
        Box::pin(self.start_and_wait()).await
    }

    async fn start_and_wait(self) -> Result<Peer, JoinError> {
        let (mut loaded, socket) = self.load()?;
        let (mut peer, mut join_warning) = start_and_join(&loaded, socket.as_ref()).await?;

        // Peers with different timers take each other for dead, so restart with the timer preset of the cluster.
        if let Some(preset) = preset_to_adopt(&peer, &loaded) {
            peer.stop().await;
            if let Some(cluster) = &mut loaded.settings.peer.cluster {
                cluster.preset = preset;
            }
            (peer, join_warning) = start_and_join(&loaded, socket.as_ref()).await?;
        }
        wait_for_catalog(&peer).await;
        wait_for_local_services(peer.handles()).await;

        if let Some(message) = join_warning {
            loaded.warnings.push(seeds_warning(message));
        } else if lacks_ordinary_peer(&peer) {
            loaded.warnings.push(seeds_warning(NO_ORDINARY_PEER));
        }
        warn_of_unused_catalog(&mut loaded, &peer.handles().state());
        for warning in &loaded.warnings {
            tracing::warn!("{warning}");
        }

        if !is_set(&loaded, "peer.drain") {
            peer.total_drain = Some(TOTAL_DRAIN);
        }
        peer.warnings = loaded.warnings;
        Ok(peer)
    }

    /// Loads the settings. If the texts are valid but contradict each other, the last one counts, with a warning.
    fn load(&self) -> Result<(LoadedSettings, Option<UdpSocket>), JoinError> {
        let texts = self.settings.texts.as_slice();
        let conflict = match self.load_texts(texts) {
            Err(JoinError::Settings(error)) if texts.len() > 1 => error,
            result => return result,
        };
        if texts.chunks(1).any(|text| self.load_texts(text).is_err()) {
            return Err(conflict.into());
        }

        let (mut loaded, socket) = self.load_texts(&texts[texts.len() - 1..])?;
        for fault in conflict.faults.faults {
            let consequence = "so only the last text of `settings` is used; remove the contradiction";
            loaded.warnings.push(Warning {
                origin: fault.origin,
                key: fault.key,
                message: format!("{}, {consequence}", fault.wrong),
            });
        }
        Ok((loaded, socket))
    }

    /// Loads the settings with these texts. With port 0, it also returns the socket for the cluster: the advertised
    /// address needs its port, which another process could take if it were released.
    fn load_texts(&self, texts: &[String]) -> Result<(LoadedSettings, Option<UdpSocket>), JoinError> {
        let document = self.settings.to_document(texts)?;
        let any_port = document.listen().filter(|address| address.port() == 0);
        let socket = any_port.map(QuicLink::bind).transpose().map_err(link_error)?;
        let bound = socket.as_ref().and_then(|socket| socket.local_addr().ok());

        let mut loaded = document.load(bound, self.drivers.names())?;
        self.drivers
            .install(&mut loaded.settings)
            .map_err(|why| config::builder_error("driver", why))?;
        Ok((loaded, socket))
    }

    fn set(mut self, section: &'static str, key: &'static str, value: impl Into<String>) -> Self {
        self.settings
            .values
            .retain(|value| (value.0, value.1) != (section, key));
        self.settings.values.push((section, key, value.into()));
        self
    }
}

/// Leaves out the key, and the texts, which may have passwords.
impl fmt::Debug for PeerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerBuilder")
            .field("values", &self.settings.values)
            .field("drivers", &self.drivers.names())
            .finish_non_exhaustive()
    }
}

const NO_RESPONSE: &str = "no seed has responded, so this peer knows no other one yet; it keeps trying. Check that the \
    seeds run, and that UDP reaches them. If they have another `cluster.preset`, set it here too";
const NO_ORDINARY_PEER: &str = "no seed has a data folder, so there will be no leader and no catalog, although \
    programs can register and call each other; for both, add a peer with a data folder";

fn seeds_warning(message: &str) -> Warning {
    Warning {
        origin: config::builder_origin(),
        key: "cluster.seeds".to_owned(),
        message: message.to_owned(),
    }
}

fn link_error(error: LinkStartError) -> StartError {
    PeerStartError::Link(error).into()
}

fn is_set(loaded: &LoadedSettings, key: &str) -> bool {
    loaded
        .values
        .iter()
        .any(|value| value.key == key && value.origin.is_document())
}

/// Starts a peer, and waits until it has met another one. Also returns a warning if it has not.
async fn start_and_join(
    loaded: &LoadedSettings,
    socket: Option<&UdpSocket>,
) -> Result<(Peer, Option<&'static str>), JoinError> {
    let mut settings = loaded.settings.clone();
    let has_api = is_set(loaded, "api.listen");
    if settings.peer.proxy.listeners.is_empty() && !has_api {
        // Nobody could read the announcement.
        settings.peer.proxy.announce = Duration::ZERO;
    }

    let mut sockets = if has_api {
        BoundSockets::bind(&settings, &mut SharedSockets::default())?
    } else {
        BoundSockets::bind_without_api(&settings)?
    };
    if let (Some(socket), Some(cluster)) = (socket, &settings.peer.cluster) {
        // The original keeps the port while the peer restarts with another preset.
        let address = cluster.listen;
        let copy = socket
            .try_clone()
            .map_err(|error| link_error(LinkStartError::Bind { address, error }))?;
        sockets.set_cluster_socket(copy);
    }

    let seeds = settings
        .peer
        .cluster
        .as_ref()
        .map(|cluster| cluster.seeds.clone())
        .unwrap_or_default();
    let peer = start_embedded(settings, sockets).await?;
    peer.api().set_shown_settings(loaded.values.clone());

    join(peer, &seeds).await
}

/// Waits up to [`JOIN_TIMEOUT`] until `peer` has met another peer. Returns `peer`, with a warning if no seed responded.
/// If the seeds refuse `peer`, stops it and returns an error.
async fn join(peer: Peer, seeds: &[Seed]) -> Result<(Peer, Option<&'static str>), JoinError> {
    let Some(cluster) = &peer.handles().cluster else {
        return Ok((peer, None));
    };
    let has_other_seeds = seeds.iter().any(|seed| *seed != Seed::Address(cluster.advertise));
    if !has_other_seeds {
        return Ok((peer, None));
    }

    let link = Arc::clone(&cluster.link);
    let deadline = sys::now() + JOIN_TIMEOUT;
    loop {
        let state = peer.handles().state();
        let links = link.known();

        let has_met_peer = !state.members.is_alone();
        if has_met_peer && (knows_cluster(&state, &links) || sys::now() >= deadline) {
            return Ok((peer, None));
        }

        // If one seed refuses this peer, another seed may still accept it before the deadline.
        let is_refusal_final = sys::now() >= deadline || links.refusals.len() >= seeds.len();
        let is_connected = links.peers.iter().any(|linked| linked.state == LinkState::Up);
        if is_refusal_final
            && !is_connected
            && let Some(refusal) = links.refusals.first()
        {
            peer.stop().await;
            return Err(JoinError::Refused {
                address: refusal.address,
                reason: refusal.reason.hint(),
            });
        }

        if sys::now() >= deadline {
            return Ok((peer, Some(NO_RESPONSE)));
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Returns true if a joining peer knows an ordinary peer (one with a data folder), or if every connected peer has
/// become a member. Meeting just any peer is not enough: it may be transient, like another replica of this program.
fn knows_cluster(state: &State, links: &LinksSnapshot) -> bool {
    let is_ordinary = |row: &PeerRow| row.setup.is_some() && !row.is_transient && row.state != PeerState::Dead;
    if state.peers.iter().any(is_ordinary) {
        return true;
    }

    let mut connected = links.peers.iter().filter(|linked| linked.state == LinkState::Up);
    connected.all(|linked| state.members.contains(&linked.id))
}

/// Returns the preset of the other peers if `peer` should switch to it. Only a transient peer switches, and only if the
/// program has not chosen a preset.
fn preset_to_adopt(peer: &Peer, loaded: &LoadedSettings) -> Option<Preset> {
    if !loaded.settings.peer.is_transient() || is_set(loaded, "cluster.preset") {
        return None;
    }

    let current_preset = peer.handles().cluster.as_ref().map(|cluster| cluster.preset);
    preset_of_others(peer).filter(|&preset| current_preset != Some(preset))
}

/// Returns the preset of another living peer, and of an ordinary one if there is any.
fn preset_of_others(peer: &Peer) -> Option<Preset> {
    let state = peer.handles().state();
    let living = state.peers.iter().filter(|row| row.state != PeerState::Dead);
    let setup = living
        .filter_map(|row| row.setup)
        .min_by_key(|setup| setup.is_transient)?;
    Some(setup.preset)
}

/// Waits until a peer is ready, and has the catalog of a cluster that has one: it has the settings of the pools.
async fn wait_for_catalog(peer: &Peer) {
    let context = peer.handles().context();
    context.readiness.settled().await;

    let has_catalog = context
        .state
        .wait_for(|state| state.applied.revision().is_some() || state.peers.iter().all(|row| row.catalog.is_none()));
    let _ = timeout(JOIN_TIMEOUT, has_catalog).await;
    context.wait_until_view_has_catalog().await;
}

fn lacks_ordinary_peer(peer: &Peer) -> bool {
    let handles = peer.handles();
    handles.cluster.is_some()
        && handles.data_folder.is_none()
        && handles.state().peers.iter().all(|row| row.is_transient)
}
