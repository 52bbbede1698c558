//! Links in memory, for the simulation of a cluster in virtual time.
//!
//! A [`SimulatedNetwork`] connects the peers of one process. It can delay and lose packets, cut paths and pause peers,
//! and its random numbers come from a seed: with tokio's paused clock and a single-threaded runtime, the same seed
//! gives the same events in the same order. All messages and hellos are encoded and decoded, and the decisions come
//! from the same state machine as over QUIC.
//!
//! It is a model of QUIC: a lost packet is sent again after a while, so it arrives late, or not at all after the
//! timeout of its channel. A link without received packets for the idle timeout is lost on that side. A restarted peer
//! resets connections that it does not know. Bandwidth and certificates are not simulated.

mod network_state;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys::{self, Rng};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::network_state::NetworkState;
use super::events::LinkSubscribers;
use super::{
    Channel, Inboxes, Link, LinkEvents, LinkFuture, LinkGate, LinkTiming, LinksSnapshot, MessageTarget, PeerIdentity,
    PeerRequestError,
};
use crate::wire::AdvertisedAddress;

/// The properties of the path from one peer to another.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NetworkPath {
    /// Delay of each packet.
    pub delay: Duration,
    /// Share of lost packets, 0 to 1.
    pub loss: f64,
}

impl Default for NetworkPath {
    fn default() -> Self {
        Self {
            delay: Duration::from_micros(500),
            loss: 0.0,
        }
    }
}

/// The simulated network between peers.
#[derive(Clone)]
pub struct SimulatedNetwork {
    shared: Arc<SharedNetwork>,
    /// The driver task, which ends with the last handle. Links are handles too.
    _driver: Arc<JoinSet<()>>,
}

struct SharedNetwork {
    state: Mutex<NetworkState>,
    /// Notified when the next event may be earlier than before.
    has_changed: Notify,
}

impl SimulatedNetwork {
    /// Creates a network with random numbers from `seed`. It must be called in a runtime.
    pub fn new(seed: u64) -> Self {
        let shared = Arc::new(SharedNetwork {
            state: Mutex::new(NetworkState::new(Rng::from_seed(seed))),
            has_changed: Notify::new(),
        });
        let mut driver = JoinSet::new();
        driver.spawn(run_events(Arc::clone(&shared)));
        Self {
            shared,
            _driver: Arc::new(driver),
        }
    }

    /// Starts a peer at `address`, or at a free one. A previous peer at this address is killed.
    pub fn start_peer(
        &self,
        own: &PeerIdentity,
        timing: LinkTiming,
        address: Option<SocketAddr>,
    ) -> (MemoryLink, Inboxes) {
        let (address, run, inboxes) = self.shared.with_state(|state| {
            let address = address.unwrap_or_else(|| state.free_address());
            let advertised = AdvertisedAddress::new(address).expect("a simulation uses addresses that can be dialed");
            let (run, inboxes) = state.start_peer(own.hello(advertised), timing);
            (address, run, inboxes)
        });

        let link = MemoryLink {
            network: self.clone(),
            address,
            run,
        };
        (link, inboxes)
    }

    /// Lets `alias` lead to the peer at `address` too, as a second network or a forwarded port does.
    pub fn add_alias(&self, alias: SocketAddr, address: SocketAddr) {
        self.shared.with_state(|state| state.add_alias(alias, address));
    }

    /// Sets the path in one direction.
    pub fn set_path(&self, from: SocketAddr, to: SocketAddr, path: NetworkPath) {
        self.shared.with_state(|state| state.set_path(from, to, path));
    }

    /// Sets all paths that are not set individually.
    pub fn set_default_path(&self, path: NetworkPath) {
        self.shared.with_state(|state| state.set_default_path(path));
    }

    /// Drops all packets in one direction until [`SimulatedNetwork::heal`].
    pub fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.shared.with_state(|state| state.cut(from, to));
    }

    /// Ends the cut in one direction.
    pub fn heal(&self, from: SocketAddr, to: SocketAddr) {
        self.shared.with_state(|state| state.heal(from, to));
    }

    /// Pauses the link of a peer: it neither sends nor receives, and does not notice it.
    pub fn pause(&self, peer: SocketAddr) {
        self.shared.with_state(|state| state.pause(peer));
    }

    /// Resumes a paused peer, which then receives everything that arrived meanwhile.
    pub fn resume(&self, peer: SocketAddr) {
        self.shared.with_state(|state| state.resume(peer, sys::now()));
    }

    /// Kills a peer without closing its links.
    pub fn kill(&self, peer: SocketAddr) {
        self.shared.with_state(|state| state.kill(peer));
    }

    /// Returns a hash of everything that the network has done so far. It is the same for identical runs.
    pub fn trace_hash(&self) -> u64 {
        self.shared.lock().trace_hash()
    }
}

impl fmt::Debug for SimulatedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Network")
    }
}

impl SharedNetwork {
    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        sys::lock(&self.state)
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut NetworkState) -> T) -> T {
        let result = change(&mut self.lock());
        self.has_changed.notify_one();
        result
    }
}

/// Executes the events of the network when they are due.
async fn run_events(shared: Arc<SharedNetwork>) {
    loop {
        wait_until_event_is_due(&shared).await;

        let requests = {
            let mut state = shared.lock();
            state.run(sys::now());
            state.take_requests()
        };

        for request in requests {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                let response = request.response.await.ok();
                shared.with_state(|state| state.respond(request.target, response, sys::now()));
            });
        }
    }
}

/// Waits for the time of the earliest event, including events that are scheduled meanwhile.
async fn wait_until_event_is_due(shared: &SharedNetwork) {
    loop {
        let next = shared.lock().next_due();
        let changed = shared.has_changed.notified();
        let Some(due) = next else {
            changed.await;
            continue;
        };
        let wait = due.saturating_duration_since(sys::now());
        if wait.is_zero() {
            return;
        }
        let is_due = timeout(wait, changed).await.is_err();
        if is_due {
            return;
        }
    }
}

/// The links of one peer over a [`SimulatedNetwork`]. They are closed when it is dropped.
#[derive(Debug)]
pub struct MemoryLink {
    network: SimulatedNetwork,
    address: SocketAddr,
    /// Number of this start. Another peer may have been started at the same address since.
    run: u64,
}

impl MemoryLink {
    /// Returns the address at which this peer is dialed.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Executes an action as this peer; `None` if it was killed or closed.
    fn if_running<T>(&self, change: impl FnOnce(&mut NetworkState) -> T) -> Option<T> {
        self.network
            .shared
            .with_state(|state| state.is_running(self.address, self.run).then(|| change(state)))
    }
}

impl Link for MemoryLink {
    fn send(&self, to: MessageTarget, channel: Channel, bytes: Bytes) {
        self.if_running(|state| state.send(self.address, &to, channel, bytes, sys::now()));
    }

    fn ask(&self, to: PeerId, request: Bytes, limit: Duration) -> LinkFuture<'_, Result<Bytes, PeerRequestError>> {
        Box::pin(async move {
            let (sender, response) = oneshot::channel();
            let sent = self.if_running(|state| state.send_request(self.address, &to, request, sender, sys::now()));
            sent.unwrap_or(Err(PeerRequestError::NotLinked))?;
            match timeout(limit, response).await {
                Ok(response) => response.unwrap_or(Err(PeerRequestError::Lost)),
                Err(_) => Err(PeerRequestError::TimedOut),
            }
        })
    }

    fn can_dial(&self, peer: PeerId, address: SocketAddr) -> LinkFuture<'_, bool> {
        let can_dial = self.if_running(|state| state.can_dial(self.address, &peer, address));
        Box::pin(std::future::ready(can_dial == Some(true)))
    }

    fn known(&self) -> LinksSnapshot {
        self.if_running(|state| state.snapshot(self.address))
            .unwrap_or_default()
    }

    fn events(&self) -> LinkEvents {
        // A peer that is gone has no more events.
        self.if_running(|state| state.subscribe(self.address))
            .unwrap_or_else(|| LinkSubscribers::default().subscribe())
    }

    fn identify(&self, address: SocketAddr) -> Option<PeerId> {
        self.if_running(|state| state.identify(self.address, address, sys::now()))?
    }

    fn set_cluster_id(&self, cluster_id: Option<ClusterId>) {
        self.if_running(|state| state.set_cluster_id(self.address, cluster_id, sys::now()));
    }

    fn set_gate(&self, gate: LinkGate) {
        self.if_running(|state| state.set_gate(self.address, gate, sys::now()));
    }

    fn other_cluster_at(&self, address: SocketAddr) -> LinkFuture<'_, Option<ClusterId>> {
        let cluster = self.if_running(|state| state.other_cluster_at(self.address, address, sys::now()));
        Box::pin(std::future::ready(cluster.flatten()))
    }

    fn set_timings(&self, timings: BTreeMap<PeerId, LinkTiming>) {
        self.if_running(|state| state.set_timings(self.address, timings));
    }

    fn forget(&self, peer: &PeerId) {
        self.if_running(|state| state.forget(self.address, peer, sys::now()));
    }

    fn close(&self) -> LinkFuture<'_, ()> {
        self.if_running(|state| state.close(self.address, sys::now()));
        Box::pin(std::future::ready(()))
    }
}

impl Drop for MemoryLink {
    fn drop(&mut self) {
        self.if_running(|state| state.close(self.address, sys::now()));
    }
}

/// Returns an address for a peer without a given one: 10.0.0.1 and so on, with the default port.
fn default_address(number: u32) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 0)) + number), 7940))
}

#[cfg(test)]
mod tests;
