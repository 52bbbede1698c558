//! The services that a program offers to its cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{IntoFuture, Ready, ready};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use evenkeel_control::discovery::OwnService;
use evenkeel_core::model::bounds::{LABEL_BYTES_MAX, LABELS_MAX};
use evenkeel_core::model::{NodeId, Weight};
use evenkeel_core::settings::check_printable;
use evenkeel_core::sys;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::peer::leases::{LeaseState, Registration, ServiceLease};
use crate::start::Peer;

/// Interval at which a registration is renewed, and its program is asked whether it is ready.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time within which a program has to say that it is ready.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum size of all labels of a service, which every report to every peer repeats.
const ALL_LABELS_BYTES_MAX: usize = 1_024;

/// The reason why a service is not registered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// The name of the pool, the port, the address, the weight or a label is invalid, or the peer has too many
    /// services.
    #[error("cannot register the service: {0}")]
    Invalid(String),
    /// The program has registered the same port in the same pool already.
    #[error("{0} is registered already; use its registration, or drop that first")]
    Duplicate(NodeId),
    /// The thread for [`RegistrationBuilder::ready_when`] could not be started. The error of the system is the
    /// [`source`](std::error::Error::source).
    #[error("cannot start a thread: {0}; raise the limit of tasks of the process")]
    Thread(#[from] io::Error),
}

/// A service that is about to be registered. [`Peer::register`] creates it, and `.await` registers it.
///
/// # Errors
///
/// Awaiting it fails with [`RegisterError::Invalid`] if a value is not allowed, and with [`RegisterError::Duplicate`] if
/// the port is registered in the pool already.
///
/// # Examples
///
/// ```no_run
/// use std::sync::Arc;
/// use std::sync::atomic::{AtomicBool, Ordering};
///
/// # async fn example(peer: evenkeel::Peer, is_warm: Arc<AtomicBool>) -> Result<(), evenkeel::RegisterError> {
/// let registration = peer
///     .register("stock", 8000)
///     .http2()
///     .weight(3)
///     .label("version", "1.4.2")
///     .ready_when(move || is_warm.load(Ordering::Relaxed))
///     .await?;
/// println!("Registered as {}", registration.id());
/// # Ok(())
/// # }
/// ```
#[must_use = "await it"]
pub struct RegistrationBuilder<'p> {
    peer: &'p Peer,
    pool: String,
    address: SocketAddr,
    weight: u32,
    labels: BTreeMap<String, String>,
    is_http2: bool,
    is_ready: Option<Box<dyn FnMut() -> bool + Send>>,
}

impl Peer {
    /// Offers a TCP port of this program as a node of a pool. The pool need not be in the catalog.
    ///
    /// Bind the port first. [`RegistrationBuilder`] has the options and errors, and [`Registration`] a whole example.
    pub fn register(&self, pool: impl Into<String>, port: u16) -> RegistrationBuilder<'_> {
        let address = SocketAddr::new(self.handles().ip(), port);
        RegistrationBuilder {
            peer: self,
            pool: pool.into(),
            address,
            weight: Weight::DEFAULT.get().into(),
            labels: BTreeMap::new(),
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

    /// Sets the share of traffic relative to the other nodes of the pool, from 1 to 1000. Default: 1.
    pub fn weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Adds a label, which the API and the dashboard show with the node. It replaces a label with the same key.
    ///
    /// A service has at most 32 labels, of 1024 bytes together. A key or a value has at most 256 bytes and no control
    /// characters, and a key is not empty.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.insert(key.into(), value.into());
        self
    }

    /// Sets a function that says whether the service is ready for requests. It is called twice a second on a thread of
    /// its own, so it may block. If it panics or takes more than two seconds, the service is not ready.
    ///
    /// It runs in the context of the runtime that registers the service, so `Handle::current().block_on(..)` works.
    pub fn ready_when(self, is_ready: impl FnMut() -> bool + Send + 'static) -> Self {
        Self {
            is_ready: Some(Box::new(is_ready)),
            ..self
        }
    }

    /// Validates the values of the program, and returns the service as other peers first learn of it.
    fn to_service(&self) -> Result<OwnService, RegisterError> {
        let pool = self
            .pool
            .parse()
            .map_err(|error| invalid(format_args!("the name of its pool is invalid: {error}")))?;
        if self.address.port() == 0 {
            return Err(invalid(
                "its port is 0; bind the socket first, and pass the port of its `local_addr`",
            ));
        }

        let Some(weight) = u16::try_from(self.weight).ok().and_then(Weight::new) else {
            return Err(invalid(format_args!(
                "its weight is {}; use 1 to {}",
                self.weight,
                Weight::MAX
            )));
        };
        check_labels(&self.labels).map_err(RegisterError::Invalid)?;

        Ok(OwnService {
            weight,
            labels: self.labels.clone(),
            is_http2: self.is_http2,
            is_ready: self.is_ready.is_none(),
            ..OwnService::new(pool, self.address)
        })
    }

    /// Registers the service, and renews its lease in the background until the returned handle is dropped.
    fn register(self) -> Result<Registration, RegisterError> {
        let peer = self.peer;
        let service = self.to_service()?;
        let discovery = peer.handles().discovery.clone();
        let id = discovery.service_id(&service).map_err(invalid)?;

        let mut leases = sys::lock(&peer.registrations.0);
        leases.retain(|lease| lease.upgrade().is_some_and(|lease| lease.is_active()));
        if leases.iter().filter_map(Weak::upgrade).any(|lease| lease.id == id) {
            return Err(RegisterError::Duplicate(id));
        }

        // Nothing is sent: the channel closes with the lease, which ends the thread that polls the readiness.
        let (alive, lease_ended) = sync_channel(0);
        let state = LeaseState {
            discovery,
            service,
            ready_until: None,
            _alive: alive,
        };
        let registration = Registration(Arc::new(ServiceLease {
            id,
            drain_time: peer.peer().drain_time(),
            state: Mutex::new(Some(state)),
        }));
        registration.0.renew().map_err(invalid)?;
        leases.push(Arc::downgrade(&registration.0));

        if let Some(is_ready) = self.is_ready {
            let lease = Arc::downgrade(&registration.0);
            let runtime = Handle::try_current().ok();
            sys::spawn_thread("readiness", move || {
                let _context = runtime.as_ref().map(Handle::enter);
                poll_readiness(is_ready, &lease, &lease_ended);
            })?;
        }

        // Dropping any `Registration` ends the lease. The task owns a second one, so the lease also ends when the peer
        // stops and drops its tasks.
        let task_registration = Registration(Arc::clone(&registration.0));
        peer.peer().runtime().spawn(keep_renewing(task_registration));
        Ok(registration)
    }
}

/// Checks labels by the rules for nodes of the catalog, and limits their total size.
fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), String> {
    if labels.len() > LABELS_MAX {
        return Err(format!("it has {} labels; use at most {LABELS_MAX}", labels.len()));
    }

    let mut bytes = 0;
    for (key, value) in labels {
        for (part, text, bytes_min) in [("key", key, 1), ("value", value, 0)] {
            if let Err(error) = check_printable(text, bytes_min, LABEL_BYTES_MAX) {
                let hint = format!("use {bytes_min} to {LABEL_BYTES_MAX} bytes of printable text");
                return Err(format!(
                    "the {part} of its label {key:?} is invalid: {}; {hint}",
                    error.why
                ));
            }
            bytes += text.len();
        }
    }

    if bytes > ALL_LABELS_BYTES_MAX {
        return Err(format!(
            "its labels have {bytes} bytes together; use at most {ALL_LABELS_BYTES_MAX}"
        ));
    }
    Ok(())
}

/// Renews a lease every [`INTERVAL`], until the lease has ended or a renewal fails.
async fn keep_renewing(registration: Registration) {
    loop {
        let is_still_active = registration.0.renew() == Ok(true);
        if !is_still_active {
            return;
        }
        sleep(INTERVAL).await;
    }
}

fn invalid(reason: impl fmt::Display) -> RegisterError {
    RegisterError::Invalid(reason.to_string())
}

/// Asks the program whether its service is ready, and renews the lease with each answer. Blocks until the lease ends.
fn poll_readiness(mut ask_program: impl FnMut() -> bool, lease: &Weak<ServiceLease>, lease_ended: &Receiver<()>) {
    loop {
        let asked = sys::now();
        let answer = catch_unwind(AssertUnwindSafe(&mut ask_program)).unwrap_or(false);
        let is_ready = answer && asked.elapsed() <= ANSWER_TIME_MAX;
        let ready_until = sys::now() + INTERVAL + ANSWER_TIME_MAX;

        if let Some(lease) = lease.upgrade() {
            let _ = lease.renew_with(|state| {
                state.service.is_ready = is_ready;
                state.ready_until = Some(ready_until);
            });
        }

        if lease_ended.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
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
