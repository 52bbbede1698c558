//! The process of a simulated peer: a whole peer and its API on a runtime with a virtual clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use evenkeel::api::SimulatedApi;
use evenkeel::config::Settings;
use evenkeel::peer::{Handles, Peer, SimulatedParts};
use evenkeel::sys::simulation::with_fakes;
use evenkeel_core::model::DriverName;
use evenkeel_driver::Driver;
use http::Extensions;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::{advance, sleep_until};

/// The status and the body of a response of the API. The channel closes if the peer is killed before it responds.
pub(super) type PendingResponse = oneshot::Receiver<(u16, Value)>;

/// The peer of a process.
#[derive(Debug)]
enum HostedPeer {
    Ordinary(Box<Peer>),
    /// A peer without a data folder, as a program embeds it.
    Transient(Box<evenkeel::Peer>),
}

impl HostedPeer {
    fn inner(&self) -> &Peer {
        match self {
            Self::Ordinary(peer) => peer,
            Self::Transient(embedded) => embedded.peer(),
        }
    }
}

/// A process. Dropping it kills it, whatever it is doing.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) parts: SimulatedParts,
    pub(super) handles: Handles,
    pub(super) is_starved: bool,
    /// `None`: the peer is transient.
    api: Option<SimulatedApi>,
    /// The peer, until it begins to leave.
    peer: Option<HostedPeer>,
    leaving: Option<JoinHandle<bool>>,
    fakes: Arc<Extensions>,
    /// The tasks of the workers, which cannot move between threads.
    workers: LocalSet,
    // The last field, because the fields above must be dropped before the runtime.
    runtime: Runtime,
}

impl Process {
    /// Starts a peer after this time of the simulation.
    pub(super) fn start(
        settings: Settings,
        fakes: Extensions,
        drivers: BTreeMap<DriverName, Arc<dyn Driver>>,
        elapsed: Duration,
    ) -> Self {
        let (runtime, fakes) = (new_runtime(), Arc::new(fakes));
        let workers = LocalSet::new();
        let starting = async {
            advance(elapsed).await;
            if settings.peer.is_transient() {
                let peer = evenkeel::Peer::start_simulated(settings)
                    .await
                    .expect("the peer starts");
                let parts = peer.peer().simulated_parts();
                return (None, HostedPeer::Transient(Box::new(peer)), parts);
            }

            let (peer, parts) = Peer::start_simulated(settings.peer.clone(), drivers)
                .await
                .expect("the peer starts");
            let api = SimulatedApi::start(&peer, settings).await;
            (Some(api), HostedPeer::Ordinary(Box::new(peer)), parts)
        };
        let (api, peer, parts) = block_on(&runtime, &workers, &fakes, starting);
        let handles = peer.inner().handles().clone();
        Self {
            parts,
            handles,
            is_starved: false,
            api,
            peer: Some(peer),
            leaving: None,
            fakes,
            workers,
            runtime,
        }
    }

    /// Returns the peer; `None`: it is leaving.
    pub(super) fn peer(&self) -> Option<&Peer> {
        self.peer.as_ref().map(HostedPeer::inner)
    }

    /// Returns the peer as its program uses it; `None`: it is ordinary, or is leaving.
    pub(super) fn embedded(&self) -> Option<&evenkeel::Peer> {
        match self.peer.as_ref()? {
            HostedPeer::Ordinary(_) => None,
            HostedPeer::Transient(peer) => Some(peer),
        }
    }

    /// Runs a function with the clocks of this process.
    pub(super) fn enter<T>(&self, run: impl FnOnce(&SimulatedParts) -> T) -> T {
        let _entered = self.runtime.enter();
        with_fakes(&self.fakes, || run(&self.parts))
    }

    /// Lets the process work until its clock reaches `until`.
    pub(super) fn run_until(&self, until: Instant) {
        let sleeping = async { sleep_until(until.into()).await };
        block_on(&self.runtime, &self.workers, &self.fakes, sleeping);
    }

    /// Moves the clock of a starved process to the present, so that its timers are late.
    pub(super) fn wake(&self, now: Instant) {
        let waking = async { advance(now.saturating_duration_since(evenkeel::sys::now())).await };
        block_on(&self.runtime, &self.workers, &self.fakes, waking);
    }

    /// Sends a request to the API. The peer begins to handle it before this returns.
    pub(super) fn call(&self, method: &str, path: &str, body: &Value) -> PendingResponse {
        self.call_with_headers(method, path, &[], body)
    }

    /// Sends a request like [`Self::call`], with further headers.
    pub(super) fn call_with_headers(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> PendingResponse {
        let (sender, response) = oneshot::channel();
        self.enter(|_| {
            let api = self.api.as_ref().expect("the peer is ordinary");
            let responding = api.call(method, path, headers, body);
            // The client may have stopped waiting.
            let mut call = Box::pin(async { _ = sender.send(responding.await) });
            if call.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Pending {
                tokio::spawn(call);
            }
        });
        response
    }

    /// Returns the problems that the API lists.
    pub(super) fn problems(&self) -> Vec<Value> {
        let mut response = self.call("GET", "/api/v1/problems", &Value::Null);
        let (_, problems) = response.try_recv().expect("it is at hand");
        problems["items"].as_array().expect("the response is a list").clone()
    }

    /// Begins a graceful shutdown.
    pub(super) fn leave(&mut self) {
        let Some(peer) = self.peer.take() else { return };
        self.leaving = Some(match peer {
            HostedPeer::Ordinary(peer) => self.runtime.spawn(peer.stop()),
            HostedPeer::Transient(peer) => self.runtime.spawn(peer.stop()),
        });
    }

    pub(super) fn has_left(&self) -> bool {
        self.leaving.as_ref().is_some_and(JoinHandle::is_finished)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.parts.folder.release().expect("can release the data folder");

        // The ends of requests read the clock.
        let workers = std::mem::take(&mut self.workers);
        self.enter(|_| drop(workers));
    }
}

/// Lets a process work until a future ends.
fn block_on<T>(runtime: &Runtime, workers: &LocalSet, fakes: &Arc<Extensions>, future: impl Future<Output = T>) -> T {
    // The supervisor starts the workers, and is no task of their set.
    let _entered = workers.enter();
    with_fakes(fakes, || workers.block_on(runtime, future))
}

/// Runs a runtime until its virtual clock reaches `until`. The clock jumps from timer to timer.
pub(super) fn run_until(runtime: &Runtime, until: Instant) {
    runtime.block_on(async { sleep_until(until.into()).await });
}

pub(super) fn new_runtime() -> Runtime {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("can build a runtime without IO")
}
