//! Links over QUIC: one endpoint and one UDP port per peer, mutual TLS 1.3, and one stream per message.
//!
//! `handshake.rs` starts connections, `transfer.rs` sends and receives messages on them, and `state.rs` executes the
//! decisions of the state machine.

mod close;
mod endpoint;
mod guests;
mod handshake;
mod keep_alive;
#[cfg(test)]
mod released;
mod round_trips;
mod state;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use bytes::Bytes;
use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

use self::guests::{GuestList, GuestRequestHandler};
use self::state::{DialConfig, QuicCore, QuicState, run_timers};
use self::transfer::ResponseTiming;
use super::invitation::Invitation;
use super::timing::slow_line_allowance;
use super::trust::PeerTlsConfig;
use super::{
    Channel, InboxSenders, Inboxes, Link, LinkEvents, LinkFuture, LinkGate, LinkSettings, LinkTiming, LinksSnapshot,
    MessageTarget, PeerRequestError, TrustError, TrustSource,
};
use crate::wire::{AdvertisedAddress, Hello};

pub use self::guests::{InviteError, OnAdmission};

/// Time for all peers to acknowledge the close.
const GOODBYE_LIMIT: Duration = Duration::from_secs(1);

/// The reason why links cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum LinkStartError {
    /// The UDP port is not available.
    #[error("cannot listen for peers on {address} (UDP): {error}; is another peer running there?")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The error of the system.
        #[source]
        error: io::Error,
    },
    /// Other peers cannot dial the advertised address.
    #[error("{0} cannot be dialed by other peers; set `cluster.advertise` to this peer's own address and port")]
    Advertise(SocketAddr),
    /// The keys or certificates are invalid.
    #[error(transparent)]
    Trust(#[from] TrustError),
}

/// The links to other peers over QUIC. They are closed when it is dropped.
pub struct QuicLink {
    shared: Arc<QuicState>,
    address: SocketAddr,
    /// The tasks that accept connections and run timers.
    _tasks: JoinSet<()>,
}

impl QuicLink {
    /// Binds the port and accepts peers from now on. It must be called in a runtime, on which all tasks then run.
    pub fn start(settings: &LinkSettings) -> Result<(Self, Inboxes), LinkStartError> {
        Self::start_on(settings, Self::bind(settings.listen)?)
    }

    /// Binds a socket for [`QuicLink::start_on`].
    pub fn bind(address: SocketAddr) -> Result<UdpSocket, LinkStartError> {
        endpoint::bind(address).map_err(|error| LinkStartError::Bind { address, error })
    }

    /// Starts like [`QuicLink::start`], on a socket that is bound already.
    pub fn start_on(settings: &LinkSettings, socket: UdpSocket) -> Result<(Self, Inboxes), LinkStartError> {
        let LinkSettings {
            own,
            listen,
            advertise,
            trust: source,
            timing,
            protocols,
        } = settings;
        let trust = PeerTlsConfig::new(source, *protocols, &own.cluster, &own.id)?;
        let (client, server) = endpoint::quic_configs(&trust, *timing)?;

        let bind_error = |error| LinkStartError::Bind {
            address: *listen,
            error,
        };
        let endpoint = endpoint::open(socket, &source.derive_reset_secret(&own.id), server).map_err(bind_error)?;
        let address = endpoint.local_addr().map_err(bind_error)?;

        // With a configured port of 0, advertise the port that the system chose.
        let advertised = match advertise {
            Some(advertise) if advertise.port() == 0 => SocketAddr::new(advertise.ip(), address.port()),
            Some(advertise) => *advertise,
            None => address,
        };
        let own = own.hello(AdvertisedAddress::new(advertised).ok_or(LinkStartError::Advertise(advertised))?);

        let (inbox_senders, inboxes) = InboxSenders::new();
        let shared = Arc::new(QuicState {
            core: Mutex::new(QuicCore::new(own)),
            endpoint,
            client: ArcSwap::from_pointee(DialConfig { config: client, trust }),
            guests: Mutex::new(GuestList {
                trust: source.clone(),
                open: Vec::new(),
            }),
            inbox_senders,
            timing: *timing,
            protocols: *protocols,
            runtime: Handle::current(),
            has_changed: Notify::new(),
        });

        let mut tasks = JoinSet::new();
        tasks.spawn(handshake::accept_connections(Arc::clone(&shared)));
        tasks.spawn(run_timers(Arc::clone(&shared)));

        let link = Self {
            shared,
            address,
            _tasks: tasks,
        };
        Ok((link, inboxes))
    }

    /// Returns the listening address, with the actual port if the configured one is 0.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address at which other peers dial this one.
    pub fn advertised(&self) -> SocketAddr {
        self.shared.lock().machine.own_hello().advertised.get()
    }

    /// Uses new keys or certificates for all future handshakes. Existing links are not affected.
    pub fn set_trust(&self, source: &TrustSource) -> Result<(), TrustError> {
        let mut guests = self.shared.lock_guests();
        self.shared.configure_tls(source, !guests.open.is_empty())?;
        guests.trust = source.clone();
        Ok(())
    }

    /// Opens an invitation, with which any number of machines get the cluster key for this time.
    /// `on_request` responds to their further requests.
    pub fn invite(
        &self,
        valid_for: Duration,
        on_admission: OnAdmission,
        on_request: impl Fn(PeerId, Value) -> LinkFuture<'static, Value> + Send + Sync + 'static,
    ) -> Result<Invitation, InviteError> {
        let on_request: Arc<GuestRequestHandler> = Arc::new(on_request);
        let address = self.advertised();
        let until = sys::now() + valid_for;
        let mut guests = self.shared.lock_guests();
        let invitation = guests.invite(address, until, on_admission, Arc::downgrade(&on_request))?;
        self.shared.configure_tls(&guests.trust, true)?;

        let shared = Arc::downgrade(&self.shared);
        self.shared.runtime.spawn(async move {
            sleep_until(until.into()).await;
            // This task owns the handler, so it ends with the runtime at the latest.
            drop(on_request);
            if let Some(shared) = shared.upgrade() {
                shared.close_invitations(|guests| guests.remove_expired(until));
            }
        });
        Ok(invitation)
    }

    /// Ends all open invitations, and returns their number.
    pub fn revoke_invitations(&self) -> usize {
        self.shared.close_invitations(|guests| guests.open.clear())
    }
}

impl QuicState {
    fn configure_tls(&self, source: &TrustSource, accepts_guests: bool) -> Result<(), TrustError> {
        let Hello { cluster, id, .. } = self.lock().machine.own_hello().clone();
        let mut trust = PeerTlsConfig::new(source, self.protocols, &cluster, &id)?;
        if accepts_guests && let TrustSource::Keys(ring) = source {
            trust.add_guests(ring, self.protocols, &id)?;
        }
        let (client, server) = endpoint::quic_configs(&trust, self.timing)?;
        self.endpoint.set_server_config(Some(server));
        self.client.store(Arc::new(DialConfig { config: client, trust }));
        Ok(())
    }

    /// Removes invitations, and returns their number. Without any, a handshake needs a certificate again.
    fn close_invitations(&self, remove: impl FnOnce(&mut GuestList)) -> usize {
        let mut guests = self.lock_guests();
        let before = guests.open.len();
        remove(&mut guests);
        if before > 0 && guests.open.is_empty() {
            // This has worked with the same keys before, and a guest would get nothing anyway.
            let _ = self.configure_tls(&guests.trust, false);
        }
        before - guests.open.len()
    }
}

impl QuicLink {
    async fn request_with(
        &self,
        to: PeerId,
        request: Bytes,
        limit: Duration,
        timing: ResponseTiming,
    ) -> Result<Bytes, PeerRequestError> {
        let peer_connection = {
            let core = self.shared.lock();
            core.machine
                .connection_to(&to)
                .and_then(|token| core.connections.get(&token).cloned())
        };
        let peer_connection = peer_connection.ok_or(PeerRequestError::NotLinked)?;

        let limit = limit + slow_line_allowance(peer_connection.connection.rtt());
        let response = peer_connection.send_request(&self.shared, request, timing);
        timeout(limit, response)
            .await
            .unwrap_or(Err(PeerRequestError::TimedOut))
    }
}

impl Link for QuicLink {
    fn send(&self, to: MessageTarget, channel: Channel, bytes: Bytes) {
        let token = {
            let mut core = self.shared.lock();
            let token = core.machine.send(&to, channel, bytes, sys::now());
            if let Some(peer_connection) = token.and_then(|token| core.connections.get(&token)) {
                peer_connection.wake_writer(channel);
            }
            token
        };
        if token.is_none() {
            // The address may be due for a dial, now or later.
            self.shared.update(|_| ());
        }
    }

    fn ask(&self, to: PeerId, request: Bytes, limit: Duration) -> LinkFuture<'_, Result<Bytes, PeerRequestError>> {
        Box::pin(self.request_with(to, request, limit, ResponseTiming::Later))
    }

    fn ask_at_once(
        &self,
        to: PeerId,
        request: Bytes,
        limit: Duration,
    ) -> LinkFuture<'_, Result<Bytes, PeerRequestError>> {
        Box::pin(self.request_with(to, request, limit, ResponseTiming::AtOnce))
    }

    fn can_dial(&self, peer: PeerId, address: SocketAddr) -> LinkFuture<'_, bool> {
        Box::pin(async move { handshake::can_dial(&self.shared, self.address.ip(), &peer, address).await })
    }

    fn known(&self) -> LinksSnapshot {
        let core = self.shared.lock();
        core.machine.snapshot(sys::now(), |token, link| {
            if let Some(peer_connection) = core.connections.get(&token) {
                let stats = peer_connection.connection.stats();
                link.rtt = Some(stats.path.rtt);
                link.min_rtt = Some(stats.path.min_rtt);
                link.remote = Some(handshake::canonical(peer_connection.connection.remote_address()));
                link.bytes_sent = stats.udp_tx.bytes;
                link.bytes_received = stats.udp_rx.bytes;
                link.datagrams_received = stats.udp_rx.datagrams;
            }
        })
    }

    fn events(&self) -> LinkEvents {
        self.shared.lock().subscribers.subscribe()
    }

    fn identify(&self, address: SocketAddr) -> Option<PeerId> {
        self.shared.update(|core| core.machine.identify(address, sys::now()))
    }

    fn set_cluster_id(&self, cluster_id: Option<ClusterId>) {
        self.shared
            .update(|core| core.machine.set_cluster_id(cluster_id, sys::now()));
    }

    fn set_gate(&self, gate: LinkGate) {
        self.shared.update(|core| core.machine.set_gate(gate, sys::now()));
    }

    fn other_cluster_at(&self, address: SocketAddr) -> LinkFuture<'_, Option<ClusterId>> {
        Box::pin(async move {
            // A peer of this cluster would take the end of the connection for a shutdown.
            let is_other = self
                .shared
                .update(|core| core.machine.look_for_other_cluster(address, sys::now()));
            if !is_other {
                return None;
            }
            handshake::read_cluster_id(&self.shared, address).await
        })
    }

    fn set_timings(&self, timings: BTreeMap<PeerId, LinkTiming>) {
        self.shared.lock().machine.set_timings(timings);
    }

    fn forget(&self, peer: &PeerId) {
        self.shared.update(|core| core.machine.forget(peer));
    }

    fn close(&self) -> LinkFuture<'_, ()> {
        Box::pin(async {
            self.shared.close_all();
            // A peer that does not acknowledge it in time detects the end by its idle timeout.
            let _ = timeout(GOODBYE_LIMIT, self.shared.endpoint.wait_idle()).await;
        })
    }
}

impl fmt::Debug for QuicLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicLink")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Drop for QuicLink {
    fn drop(&mut self) {
        self.shared.close_all();
    }
}
