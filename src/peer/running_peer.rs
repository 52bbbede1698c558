//! A running peer: it opens its listeners, and stops its data plane before its control plane.

use std::fmt;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::supervise::{AddChildError, ChildSpec};
use evenkeel_control::dns::{DnsHandle, DnsSettings, DnsSockets};
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::model::PoolName;
use evenkeel_core::sys::{self, SharedSockets};
use evenkeel_core::telemetry::events::EventLog;
use evenkeel_proxy::call::{ProgramCaller, UndeclaredPoolCheck, UnreachableServiceFinder};
use tokio::runtime;
use tokio::sync::watch;

use super::control_plane::ControlPlane;
use super::data_plane::DataPlane;
use super::handles::Handles;
use super::opening::wait_until_informed;
use super::trunks::TrunksGuard;

/// A running peer. Dropping it ends the peer without a drain; [`Peer::stop`] drains.
pub struct Peer {
    pub(super) handles: Handles,
    pub(super) control: ControlPlane,
    pub(super) data: DataPlane,
    pub(super) trunks: TrunksGuard,
    /// The DNS server; `None`: the settings have none.
    pub(super) dns: Option<PeerDns>,
    /// The settings of speed tests, such as the addresses that they may reach.
    pub(super) speed: watch::Sender<Arc<PeerSpeedSettings>>,
}

/// Leaves out the state of the peer, which is large and has secrets.
impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer")
            .field("id", &self.handles.id)
            .finish_non_exhaustive()
    }
}

/// The DNS server of a peer.
#[derive(Debug)]
pub(super) struct PeerDns {
    pub(super) handle: DnsHandle,
    pub(super) sockets: Arc<DnsSockets>,
    /// Channel for changed settings.
    pub(super) settings: watch::Sender<Arc<DnsSettings>>,
}

impl Peer {
    /// Lets the peer accept connections when it knows the state of its nodes, and `allowed` has completed after that.
    pub(crate) fn open(&self, allowed: impl Future<Output = ()> + Send + 'static) {
        let context = self.handles.context().clone();
        let opener = self.data.opener();
        let preset = self.handles.cluster.as_ref().map(|cluster| cluster.preset);
        let certificates = self.handles.certificates.clone();

        self.control.thread.runtime.spawn(async move {
            wait_until_informed(&context, preset, &certificates).await;
            allowed.await;
            opener.open();
            context.readiness.set_ready();
        });
    }

    /// Adds copies of all sockets, for the process that replaces this one.
    pub(crate) fn copy_sockets_to(&self, copies: &mut SharedSockets) -> io::Result<()> {
        for bound in self.data.listeners.open_and_pending().iter() {
            bound.copy_to(copies)?;
        }
        if let Some(dns) = &self.dns {
            dns.sockets.copy_to(copies)?;
        }
        Ok(())
    }

    /// Returns the handles to this peer.
    pub fn handles(&self) -> &Handles {
        &self.handles
    }

    /// Returns the runtime of the cluster thread. Its tasks end with the peer.
    pub(crate) fn runtime(&self) -> &runtime::Handle {
        &self.control.thread.runtime
    }

    /// Creates the caller for the program that embeds this peer. When the peer ends, so do its calls and the
    /// subscriptions to its events.
    pub(crate) fn start_caller(&self) -> Arc<ProgramCaller> {
        struct EndGuard {
            caller: Arc<ProgramCaller>,
            events: EventLog,
            _find_unreachable: Arc<UnreachableServiceFinder>,
            _is_undeclared: Arc<UndeclaredPoolCheck>,
        }

        impl Drop for EndGuard {
            fn drop(&mut self) {
                self.caller.stop();
                self.events.close();
            }
        }

        let own = self.handles.context().own.id.clone();
        let discovery = self.handles.discovery.clone();
        let find_unreachable: Arc<UnreachableServiceFinder> = Arc::new(move |pool: &PoolName| {
            let mut instances = discovery.instances().into_iter();
            let found = instances
                .find(|instance| instance.pool.as_ref() == Some(pool) && instance.is_local && instance.peer != own);
            found.map(|instance| instance.peer)
        });

        let state = self.handles.context().state.clone();
        let is_undeclared: Arc<UndeclaredPoolCheck> =
            Arc::new(move |pool: &PoolName| state.load().is_made_by_programs(pool));

        let caller = ProgramCaller::new(
            self.handles.view.clone(),
            self.handles.tls.clone(),
            self.data.suspects.clone(),
            self.handles.ip(),
            self.data.settings.idle,
            self.handles.context().failed_requests.clone(),
            Arc::downgrade(&find_unreachable),
        );
        let caller = Arc::new(caller.with_undeclared_check(Arc::downgrade(&is_undeclared)));

        // The task owns the guard, and the runtime drops the task when the peer ends.
        let guard = Box::new(EndGuard {
            caller: Arc::clone(&caller),
            events: self.handles.context().events.clone(),
            _find_unreachable: find_unreachable,
            _is_undeclared: is_undeclared,
        });
        self.runtime()
            .spawn(async move { guard.caller.close_unusable_connections().await });
        caller
    }

    /// Returns the time that requests get to finish when the peer stops.
    pub(crate) fn drain_time(&self) -> Duration {
        self.data.settings.drain
    }

    /// Adds a supervised part to the peer. It stops before those that were added earlier.
    pub async fn add(&self, child: ChildSpec) -> Result<(), AddChildError> {
        self.control.supervisor.add(child).await
    }

    /// Kills a supervised part of the peer by name. It is restarted as after any failure. Returns false if no part with
    /// this name is running.
    pub async fn kill(&self, child: &str) -> bool {
        self.control.supervisor.kill(child).await
    }

    /// Shuts the peer down. It hands over its floating addresses, reports for `announce` that it is shutting down, then
    /// accepts no more connections, and lets active requests and connections finish for up to `drain`. Returns true if
    /// all of them finished, and false if some were cut.
    pub async fn stop(self) -> bool {
        self.stop_with(false, ready(())).await
    }

    /// Shuts the peer down like [`Peer::stop`]. Returns true if all requests and connections finished in time.
    ///
    /// With `is_replaced`, the listeners stay open for a process that starts when this one has ended. The peer then
    /// keeps accepting connections while it waits for active ones to finish, and until `earlier_ended` completes.
    pub(crate) async fn stop_with(self, is_replaced: bool, earlier_ended: impl Future<Output = ()>) -> bool {
        self.handles.readiness.set_draining();
        if let Some(trunks) = self.trunks.get() {
            trunks.withdraw();
        }
        let announcement_done = self.control.announce_shutdown().await;
        let addresses = &self.handles.addresses;
        addresses.wait_handed_over().await;

        let deadline = sys::now() + self.data.settings.announce + self.data.settings.drain;
        let other_traffic_ended = async {
            tokio::join!(earlier_ended, self.trunks.carried_ended());
        };
        let workers_finished = self.data.stop(is_replaced, other_traffic_ended).await;
        let trunks_finished = self.trunks.finish(deadline).await;

        announcement_done.await;
        self.control.stop().await;
        // The next process keeps the addresses that it finds. If there is none, they expire.
        if !is_replaced {
            addresses.remove_held().await;
        }
        workers_finished && trunks_finished
    }
}
