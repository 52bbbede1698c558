//! The access of the API, of other peers and of a peer that stops to the floating addresses.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use evenkeel_cluster::context::{PeerContext, Responses};
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::part::Inbox;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::PeerId;
use evenkeel_core::model::bounds::PEERS_MAX;
use evenkeel_core::sys::command::Commands;
use evenkeel_core::sys::{self, spawn_blocking};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::claim::{AddressReport, Claim};
use super::kernel::{Kernel, KernelOperation};
use super::obstacle::MoveError;
use super::part::{AddressPart, Event, ListenerAccess};
use super::settings::FloatingAddress;
use crate::problems::Problem;

/// Time for the response of another peer to a request of an operator.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest time for which a peer that shuts down waits until others have taken its addresses.
const HANDOVER_MAX: Duration = Duration::from_secs(10);
/// Interval at which a process renews and announces its addresses until the next one does.
const KEEP_INTERVAL: Duration = Duration::from_millis(250);

/// A request of another peer.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressRequest {
    /// Delivers the report of the sender.
    Report(AddressReport),
    /// Asks for the report of the receiver.
    Read,
    /// Asks the holder of an address to hand it over.
    Move {
        /// The address to move.
        address: IpAddr,
        /// The next holder; `None`: the best other peer.
        to: Option<PeerId>,
    },
}

/// The response to an [`AddressRequest`].
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressResponse {
    /// The receiver has one of the addresses in the report.
    Received,
    /// The receiver has none of the addresses in the report.
    Ignored,
    /// The report of the receiver.
    Report(AddressReport),
    /// The next holder, or the reason why the address stays.
    Move(Result<PeerId, MoveError>),
}

impl PeerCall for AddressRequest {
    type Response = AddressResponse;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Addresses)
    }
}

/// The state that the part publishes.
#[derive(Debug, Default)]
pub(super) struct Status {
    pub(super) report: AddressReport,
    pub(super) problems: Vec<Problem>,
    /// True if the peer shuts down, and holds no address that another one could take.
    pub(super) is_handed_over: bool,
}

/// The floating addresses of this peer. All clones share them.
#[derive(Clone)]
pub struct AddressHandle {
    settings: Arc<Mutex<Arc<[FloatingAddress]>>>,
    pub(super) commands: Commands,
    pub(super) status: watch::Sender<Status>,
    own: PeerId,
    kernel: Arc<Mutex<Kernel>>,
    inbox: Inbox<Event>,
    events: mpsc::Sender<Event>,
}

impl std::fmt::Debug for AddressHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AddressHandle")
            .field("settings", &self.settings())
            .finish_non_exhaustive()
    }
}

impl AddressHandle {
    /// Creates the handle for the addresses in the settings of a peer.
    pub fn new(own: PeerId, settings: &[FloatingAddress], commands: Commands) -> Self {
        let inbox = Inbox::default();
        let kernel = Arc::new(Mutex::new(Kernel::default()));
        let events = inbox.add_queue(PEERS_MAX, |event| event);
        Self {
            settings: Arc::new(Mutex::new(settings.into())),
            commands,
            status: watch::Sender::default(),
            own,
            kernel,
            inbox,
            events,
        }
    }

    /// Returns the part.
    pub fn child(&self, context: &PeerContext, traffic: Arc<dyn ListenerAccess>) -> ChildSpec {
        ChildSpec::part::<AddressPart>(context, (self.clone(), traffic), self.inbox.clone())
    }

    /// Replaces the addresses in the settings. The part follows them in the background.
    pub fn set_addresses(&self, addresses: &[FloatingAddress]) {
        if *self.settings() == *addresses {
            return;
        }

        *sys::lock(&self.settings) = addresses.into();
        // A full queue wakes the part too.
        let _ = self.events.try_send(Event::SettingsChanged);
    }

    pub(super) fn settings(&self) -> Arc<[FloatingAddress]> {
        Arc::clone(&sys::lock(&self.settings))
    }

    /// Returns true if the peer has an address in its settings, or still has to give one up.
    pub(super) fn is_in_use(&self) -> bool {
        !self.settings().is_empty() || !self.status.borrow().report.claims.is_empty()
    }

    /// Returns true if this address is in the settings, or if the peer still has to give it up.
    fn uses(&self, address: IpAddr) -> bool {
        self.has(address) || self.status.borrow().report.claim(address).is_some()
    }

    /// Returns true if this address is in the settings.
    pub fn has(&self, address: IpAddr) -> bool {
        self.settings().iter().any(|own| own.ip() == address)
    }

    /// Returns each address in the settings, and whether its clients arrive at this peer.
    pub fn list(&self) -> Vec<(IpAddr, bool)> {
        let claims = self.report().claims;
        let is_routed = |address| claims.iter().any(|claim| claim.address == address && claim.is_routed());
        self.settings()
            .iter()
            .map(|own| (own.ip(), is_routed(own.ip())))
            .collect()
    }

    /// Returns the state of the addresses at this peer.
    pub fn report(&self) -> AddressReport {
        self.status.borrow().report.clone()
    }

    /// Returns the faults that concern the addresses of this peer.
    pub fn problems(&self) -> Vec<Problem> {
        self.status.borrow().problems.clone()
    }

    /// Responds to a request of a peer. Returns `None` if the task that manages the floating addresses is overloaded or
    /// has stopped.
    pub async fn handle_request(&self, from: PeerId, request: AddressRequest) -> Option<AddressResponse> {
        match request {
            AddressRequest::Read => Some(AddressResponse::Report(self.report())),
            AddressRequest::Report(report) => {
                let has_common_address = report.claims.iter().any(|claim| self.uses(claim.address));
                if self.is_in_use() {
                    self.events.try_send(Event::Report(from, report)).ok()?;
                }
                Some(if has_common_address {
                    AddressResponse::Received
                } else {
                    AddressResponse::Ignored
                })
            }
            AddressRequest::Move { address, to } => {
                let (reply, receiver) = oneshot::channel();
                self.events.try_send(Event::Move(address, to, reply)).ok()?;
                let received_in_time = timeout(CALL_TIMEOUT, receiver).await.ok()?;
                let result = received_in_time.ok()?;
                Some(AddressResponse::Move(result))
            }
        }
    }

    /// Returns the reports of all peers.
    pub async fn read_all(&self, context: &PeerContext) -> Responses<AddressReport> {
        let own = self.handle_request(self.own.clone(), AddressRequest::Read);
        let (responses, missing) = context
            .call_all(&AddressRequest::Read, |_| true, CALL_TIMEOUT, own)
            .await;
        let reports = responses.into_iter().filter_map(|(peer, response)| match response {
            AddressResponse::Report(report) => Some((peer, report)),
            _ => None,
        });
        (reports.collect(), missing)
    }

    /// Asks the holder of an address to hand it over, and returns the next holder.
    pub async fn begin_move(
        &self,
        context: &PeerContext,
        holder: &PeerId,
        address: IpAddr,
        to: Option<PeerId>,
    ) -> Result<PeerId, MoveError> {
        let request = AddressRequest::Move { address, to };
        let response = if *holder == self.own {
            self.handle_request(self.own.clone(), request).await
        } else {
            context.call(holder, request, CALL_TIMEOUT).await
        };

        if let Some(AddressResponse::Move(result)) = response {
            result
        } else {
            Err(MoveError::NotHeld)
        }
    }

    /// Waits until other peers have taken the addresses of this one, which is shutting down, as far as they can.
    pub async fn wait_handed_over(&self) {
        if !self.held().is_empty() {
            let mut status = self.status.subscribe();
            let _ = timeout(HANDOVER_MAX, status.wait_for(|status| status.is_handed_over)).await;
        }
    }

    /// Renews and announces the addresses that the part has held last, until the future is dropped. A process does this
    /// while it starts the one that replaces it.
    pub async fn keep_held(self) {
        while self.is_in_use() {
            let mut operations = Vec::new();
            for claim in self.held() {
                operations.push((claim.address, KernelOperation::Set));
                operations.push((claim.address, KernelOperation::Announce(claim.priority(&self.own))));
            }

            let handle = self.clone();
            // After a failure, the address expires, and another peer takes it.
            let _ = spawn_blocking(move || handle.lock_kernel().apply(&operations)).await;
            sleep(KEEP_INTERVAL).await;
        }
    }

    /// Removes the addresses that this peer still holds from their interfaces, after its part has stopped.
    pub async fn remove_held(&self) {
        if !self.is_in_use() {
            return;
        }

        let handle = self.clone();
        let held = self.held();
        // After a failure, the addresses expire.
        let _ = spawn_blocking(move || handle.lock_kernel().close(held.iter().map(|claim| claim.address))).await;
    }

    fn held(&self) -> Vec<Claim> {
        self.report()
            .claims
            .into_iter()
            .filter(|claim| claim.holding.is_some())
            .collect()
    }

    pub(super) fn lock_kernel(&self) -> MutexGuard<'_, Kernel> {
        sys::lock(&self.kernel)
    }
}
