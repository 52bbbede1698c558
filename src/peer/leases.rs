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
/// Time for the peers to end their requests after a drain has timed out.
const CUT_TIME_MAX: Duration = Duration::from_secs(2);

/// A registered service. It gets traffic until it is drained or dropped, or its peer ends.
///
/// Dropping it does not wait for active requests. [`drain`](Self::drain) does, and so does stopping the peer.
///
/// # Examples
///
/// ```no_run
/// # async fn example(peer: evenkeel::Peer, shutdown: impl Future<Output = ()>) -> Result<(), Box<dyn std::error::Error>> {
/// let listener = tokio::net::TcpListener::bind("0.0.0.0:8000").await?;
/// let app = axum::Router::new().fallback(async || "in stock");
/// let server = tokio::spawn(async move { axum::serve(listener, app).await });
/// let registration = peer.register("stock", 8000).await?;
///
/// shutdown.await;
/// if !registration.drain().await {
///     eprintln!("Some requests did not finish in time");
/// }
/// server.abort();
/// # Ok(())
/// # }
/// ```
#[must_use = "the service is registered only until this is dropped; keep it with `let _registration = ...`"]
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
    /// that takes longer than `peer.drain` of the settings. Keep serving until it returns.
    ///
    /// After that time, callers and listeners end the requests that are left, which takes up to two more seconds.
    /// A picked [`Node`](crate::Node) counts as an active request until it and its streams are dropped, and stays open.
    pub async fn drain(self) -> bool {
        let lease = &self.0;
        let Some(discovery) = sys::lock(&lease.state).as_ref().map(|state| state.discovery.clone()) else {
            return true;
        };

        let wait_for_requests = || async {
            while lease.renew_with(|state| state.service.is_draining = true) == Ok(true)
                && discovery.active_requests(&lease.id).await != Some(0)
            {
                sleep(DRAIN_INTERVAL).await;
            }
        };
        if timeout(lease.drain_time, wait_for_requests()).await.is_ok() {
            return true;
        }

        tracing::warn!(node = %lease.id, "The drain of a service has timed out. Peers end its remaining requests.");
        // Peers learn of this only while the registration lasts.
        let _ = lease.renew_with(|state| state.service.is_drain_over = true);
        let _ = timeout(CUT_TIME_MAX, wait_for_requests()).await;
        false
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
