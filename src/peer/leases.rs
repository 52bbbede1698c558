//! The leases of the services that a program has registered at its peer: their renewal, their drain and their end.

use std::fmt;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use evenkeel_control::discovery::{DiscoveryHandle, OwnService, RegistrationError};
use evenkeel_core::model::NodeId;
use evenkeel_core::sys;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Interval at which a drain asks the peers for their active requests.
const DRAIN_INTERVAL: Duration = Duration::from_millis(50);

/// A registered service. It gets traffic until it is drained or dropped, or its peer ends.
#[must_use = "the service is registered only until this is dropped"]
pub struct Registration(pub(crate) Arc<ServiceLease>);

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration")
            .field("id", &self.0.id)
            .finish_non_exhaustive()
    }
}

impl Registration {
    /// Returns the id of the node: `<pool>-<peer>-<port>`.
    pub fn id(&self) -> &NodeId {
        &self.0.id
    }

    /// Stops new requests, waits until no peer has one left at the service, and ends the registration. Returns false if
    /// that takes longer than `peer.drain` of the settings, by default 30 s. Keep serving until it returns.
    pub async fn drain(self) -> bool {
        let lease = &self.0;
        let Some(discovery) = sys::lock(&lease.state).as_ref().map(|state| state.discovery.clone()) else {
            return true;
        };

        let is_drained = async {
            while lease.renew_with(|state| state.service.is_draining = true) == Ok(true)
                && discovery.active_requests(&lease.id).await != Some(0)
            {
                sleep(DRAIN_INTERVAL).await;
            }
        };
        timeout(lease.drain_time, is_drained).await.is_ok()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // The lock keeps a renewal from following the end.
        let mut state = sys::lock(&self.0.state);
        if let Some(ended) = state.take() {
            ended.discovery.end_service(&self.0.id);
        }
    }
}

/// The registrations of a peer.
#[derive(Debug, Default)]
pub(crate) struct Registrations(pub(crate) Mutex<Vec<Weak<ServiceLease>>>);

impl Registrations {
    /// Drains all registrations at the same time. Returns true if all requests finished in time.
    pub(crate) async fn drain_and_end_all(&self) -> bool {
        let drains: JoinSet<bool> = sys::lock(&self.0)
            .iter()
            .filter_map(Weak::upgrade)
            .map(|lease| Registration(lease).drain())
            .collect();
        drains.join_all().await.into_iter().all(|is_drained| is_drained)
    }
}

#[derive(Debug)]
pub(crate) struct ServiceLease {
    pub(crate) id: NodeId,
    pub(crate) drain_time: Duration,
    /// `None`: the lease has ended.
    pub(crate) state: Mutex<Option<LeaseState>>,
}

#[derive(Debug)]
pub(crate) struct LeaseState {
    /// It keeps the socket of the peer open, so a lease that has ended has none.
    pub(crate) discovery: DiscoveryHandle,
    pub(crate) service: OwnService,
    /// The time at which the last answer of the program expires; `None`: it has given none.
    pub(crate) ready_until: Option<Instant>,
    /// Keeps the thread alive that asks the program.
    pub(crate) _alive: SyncSender<()>,
}

impl ServiceLease {
    pub(crate) fn is_active(&self) -> bool {
        sys::lock(&self.state).is_some()
    }

    /// Renews the lease. Returns false if it has ended.
    pub(crate) fn renew(&self) -> Result<bool, RegistrationError> {
        self.renew_with(|_| ())
    }

    /// Changes the state, and renews the lease with it. Returns false if the lease has ended.
    pub(crate) fn renew_with(&self, change: impl FnOnce(&mut LeaseState)) -> Result<bool, RegistrationError> {
        let mut state = sys::lock(&self.state);
        let Some(state) = &mut *state else { return Ok(false) };

        change(state);
        if state.ready_until.is_some_and(|until| sys::now() >= until) {
            state.service.is_ready = false;
        }
        state.discovery.renew_service(&self.id, &state.service)?;
        Ok(true)
    }
}
