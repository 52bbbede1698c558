//! The services that a program offers to its cluster.

use std::fmt;
use std::future::{IntoFuture, Ready, ready};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use evenkeel_control::discovery::{DiscoveryHandle, OwnService, RegistrationError};
use evenkeel_core::model::NodeId;
use evenkeel_core::sys;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Peer;

/// Interval at which a registration is renewed, and its program is asked whether it is ready.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time within which a program has to say that it is ready.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Interval at which a drain asks the peers for their active requests.
const DRAIN_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why a service is not registered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// The name of the pool, the port or the address is invalid, or the peer has too many services.
    #[error("cannot register the service: {0}")]
    Invalid(String),
    /// The program has registered the same port in the same pool already.
    #[error("{0} is registered already; use its registration, or drop that first")]
    Duplicate(NodeId),
    /// The thread for [`RegistrationBuilder::ready_when`] could not be started.
    #[error("cannot start a thread: {0}; raise the limit of tasks of the process")]
    Thread(#[from] io::Error),
}

/// A service that is about to be registered. [`Peer::register`] creates it, and `.await` registers it.
#[must_use = "await it"]
pub struct RegistrationBuilder<'p> {
    peer: &'p Peer,
    pool: String,
    address: SocketAddr,

    is_http2: bool,
    is_ready: Option<Box<dyn FnMut() -> bool + Send>>,
}

impl Peer {
    /// Offers a TCP port of this program as a node of a pool. The pool need not be in the catalog.
    pub fn register(&self, pool: impl Into<String>, port: u16) -> RegistrationBuilder<'_> {
        let address = SocketAddr::new(self.handles().ip(), port);
        RegistrationBuilder {
            peer: self,
            pool: pool.into(),
            address,
            is_http2: false,
            is_ready: None,
        }
    }
}

impl RegistrationBuilder<'_> {
    /// Says that the service speaks HTTP/2, as gRPC servers do. A pool that is not in the catalog uses it if all of its
    /// services say so.
    pub fn http2(self) -> Self {
        Self { is_http2: true, ..self }
    }

    /// Sets the IP address of the service. Default: the one at which other peers reach this one.
    pub fn address(self, ip: impl Into<IpAddr>) -> Self {
        Self {
            address: SocketAddr::new(ip.into(), self.address.port()),
            ..self
        }
    }

    /// Sets a function that says whether the service is ready for requests. It is called twice a second on a thread of
    /// its own, so it may block. If it panics or takes more than two seconds, the service is not ready.
    pub fn ready_when(self, is_ready: impl FnMut() -> bool + Send + 'static) -> Self {
        Self {
            is_ready: Some(Box::new(is_ready)),
            ..self
        }
    }

    fn register(self) -> Result<Registration, RegisterError> {
        let Self {
            peer,
            pool,
            address,
            is_http2,
            is_ready,
        } = self;
        let invalid = |why: &dyn fmt::Display| RegisterError::Invalid(why.to_string());
        let pool = pool
            .parse()
            .map_err(|error| invalid(&format_args!("the name of its pool is invalid: {error}")))?;
        if address.port() == 0 {
            return Err(invalid(
                &"its port is 0; bind the socket first, and pass the port of its `local_addr`",
            ));
        }
        let (service, discovery) = (
            OwnService {
                pool,
                address,
                is_http2,
                is_ready: is_ready.is_none(),
                is_draining: false,
            },
            peer.handles().discovery.clone(),
        );
        let id = discovery.service_id(&service).map_err(|error| invalid(&error))?;
        let mut all = lock(&peer.registrations.0);
        all.retain(|lease| lease.upgrade().is_some_and(|lease| lock(&lease.state).is_some()));
        if all.iter().filter_map(Weak::upgrade).any(|lease| lease.id == id) {
            return Err(RegisterError::Duplicate(id));
        }
        let (alive, is_alive) = sync_channel(0);
        let state = LeaseState {
            discovery,
            service,
            ready_until: None,
            _alive: alive,
        };
        let (state, drain_time) = (Mutex::new(Some(state)), peer.peer().drain_time());
        let registration = Registration(Arc::new(ServiceLease { id, drain_time, state }));
        registration.0.renew(|_| ()).map_err(|error| invalid(&error))?;
        all.push(Arc::downgrade(&registration.0));
        if let Some(mut is_ready) = is_ready {
            let lease = Arc::downgrade(&registration.0);
            sys::spawn_thread("readiness", move || {
                loop {
                    let asked = sys::now();
                    let is_ready = catch_unwind(AssertUnwindSafe(&mut is_ready)).unwrap_or(false)
                        && asked.elapsed() <= ANSWER_TIME_MAX;
                    let answer = (is_ready, Some(sys::now() + INTERVAL + ANSWER_TIME_MAX));
                    let _ = lease
                        .upgrade()
                        .map(|lease| lease.renew(|of| (of.service.is_ready, of.ready_until) = answer));
                    if is_alive.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        return;
                    }
                }
            })?;
        }
        // The lease ends with this task too, and so with the peer.
        let renewed = Registration(Arc::clone(&registration.0));
        peer.peer().runtime().spawn(async move {
            while renewed.0.renew(|_| ()) == Ok(true) {
                sleep(INTERVAL).await;
            }
        });
        Ok(registration)
    }
}

impl IntoFuture for RegistrationBuilder<'_> {
    type Output = Result<Registration, RegisterError>;
    type IntoFuture = Ready<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        ready(self.register())
    }
}

impl fmt::Debug for RegistrationBuilder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistrationBuilder")
            .field("pool", &self.pool)
            .finish_non_exhaustive()
    }
}

/// A registered service. It gets traffic until it is drained or dropped, or its peer ends.
#[must_use = "the service is registered only until this is dropped"]
pub struct Registration(Arc<ServiceLease>);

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
        let Some(discovery) = lock(&lease.state).as_ref().map(|state| state.discovery.clone()) else {
            return true;
        };
        let is_drained = async {
            while lease.renew(|state| state.service.is_draining = true) == Ok(true)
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
        let mut state = lock(&self.0.state);
        if let Some(ended) = state.take() {
            ended.discovery.end_service(&self.0.id);
        }
    }
}

/// The registrations of a peer.
#[derive(Debug, Default)]
pub(crate) struct Registrations(Mutex<Vec<Weak<ServiceLease>>>);

impl Registrations {
    /// Drains all registrations at the same time. Returns true if all requests finished in time.
    pub(crate) async fn drain_and_end_all(&self) -> bool {
        let drains: JoinSet<bool> = lock(&self.0)
            .iter()
            .filter_map(|of| Some(Registration(of.upgrade()?).drain()))
            .collect();
        drains.join_all().await.into_iter().all(|is_drained| is_drained)
    }
}

#[derive(Debug)]
struct ServiceLease {
    id: NodeId,
    drain_time: Duration,
    /// `None`: the lease has ended.
    state: Mutex<Option<LeaseState>>,
}

#[derive(Debug)]
struct LeaseState {
    /// It keeps the socket of the peer open, so a lease that has ended has none.
    discovery: DiscoveryHandle,
    service: OwnService,
    /// The time at which the last answer of the program expires; `None`: it has given none.
    ready_until: Option<Instant>,
    /// Keeps the thread alive that asks the program.
    _alive: SyncSender<()>,
}

impl ServiceLease {
    /// Changes the state, and renews the lease with it. Returns false if the lease has ended.
    fn renew(&self, change: impl FnOnce(&mut LeaseState)) -> Result<bool, RegistrationError> {
        let mut state = lock(&self.state);
        let Some(state) = &mut *state else { return Ok(false) };
        change(state);
        state.service.is_ready &= state.ready_until.is_none_or(|until| sys::now() < until);
        state.discovery.renew_service(&self.id, &state.service).map(|()| true)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
