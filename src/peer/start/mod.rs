//! Starts and stops a peer: opens its resources, starts its control plane and its data plane, and stops them in reverse
//! order.

use std::future::ready;
use std::io;
use std::sync::Arc;

use evenkeel_cluster::carry::Paths;
use evenkeel_cluster::supervise::{AddChildError, ChildSpec};
use evenkeel_control::speed_test::PeerSpeedSettings;
use evenkeel_core::sys::{self, SharedSockets};
use tokio::sync::watch;

use super::address_traffic::AddressTraffic;
use super::control_plane::ControlPlane;
use super::data_plane::DataPlane;
use super::dns::PeerDns;
use super::handles::Handles;
use super::missing_pools::missing_pools_child;
use super::missing_tls_profiles::missing_profiles_child;
use super::opening::wait_until_informed;
use super::paths::PathsGuard;
use super::resources::PeerResources;
use super::session_cookie_keys::cookie_key_child;
use super::settings::PeerSettings;
use super::sockets::PeerSockets;
use super::start_error::PeerStartError;

mod reload;

/// A running peer. Dropping it ends the peer without a drain; [`Peer::stop`] drains.
#[derive(Debug)]
pub struct Peer {
    pub(super) handles: Handles,
    pub(super) control: ControlPlane,
    pub(super) data: DataPlane,
    pub(super) paths: PathsGuard,
    /// The DNS server; `None`: the settings have none.
    pub(super) dns: Option<PeerDns>,
    /// The settings of speed tests, such as the addresses that they may reach.
    speed: watch::Sender<Arc<PeerSpeedSettings>>,
}

impl Peer {
    /// Starts a peer on sockets that are bound already. It accepts no connections before
    /// [`Peer::open`]: if the rest of its process cannot start, another one goes on with the same sockets.
    ///
    /// `api` is the address of this peer's API, which other peers display.
    pub(crate) async fn start_on(
        settings: PeerSettings,
        api: String,
        sockets: PeerSockets,
    ) -> Result<Self, PeerStartError> {
        let (started, settings) = (sys::now(), Arc::new(settings));
        let is_restart = sockets.is_restart;
        let (mut resources, view_queue) = PeerResources::open(&settings, sockets).await?;
        // This comes before gossip starts, or another peer could take its turn to restart.
        resources.context.state.update(|state| state.report.is_restarting = is_restart);
        let control = ControlPlane::start(&settings, &api, &mut resources, view_queue).await?;
        let paths = PathsGuard(control.cluster.as_ref().and_then(|cluster| cluster.handles.paths.clone()));
        let data = DataPlane::start(&settings, &resources, &control).await?;
        let ControlPlane { context, agreed, supervisor, .. } = &control;
        let PeerResources { listeners, tls, dns, speed, history, .. } = resources;
        supervisor.add(missing_pools_child(listeners.subscribe_display(), context.view.clone())).await?;
        let (secrets, own_key) = (agreed.certificates.secrets.clone(), data.own_cookie_key.subscribe());
        if settings.cluster.is_some() {
            supervisor.add(cookie_key_child(secrets, own_key, data.cookie_keys.clone())).await?;
        }
        supervisor.add(missing_profiles_child(tls.clone(), context.view.clone())).await?;
        let dns = match settings.dns.as_ref().zip(dns) {
            Some((settings, sockets)) => Some(PeerDns::start(&control, settings, sockets, data.geo.clone()).await?),
            None => None,
        };
        let handles = Handles {
            id: context.own.id.clone(),
            region: context.own.region.clone(),
            view: context.view.clone(),
            started,
            listeners: listeners.subscribe_display(),
            settings: Default::default(),
            tls,
            checker: control.checker.clone(),
            explainer: data.explainer(context),
            limiter: Arc::clone(&data.limiter),
            traces: data.traces.clone(),
            children: control.board.clone(),
            readiness: context.readiness.clone(),
            agreed: agreed.clone(),
            history,
            dns: dns.as_ref().map(|dns| dns.handle.clone()),
            cluster: control.cluster.as_ref().map(|cluster| cluster.handles.clone()),
        };
        let (phase, moved_addresses) = (data.phase.clone(), data.moved_addresses.clone());
        let traffic = AddressTraffic { handles: handles.clone(), listeners, phase, moved_addresses };
        if let Some(child) = agreed.addresses.child(context, Arc::new(traffic)) {
            supervisor.add(child).await?;
        }
        Ok(Self { handles, control, data, paths, dns, speed })
    }

    /// Lets the peer accept connections when it knows the state of its nodes, and `allowed` has completed after that.
    pub(crate) fn open(&self, allowed: impl Future<Output = ()> + Send + 'static) {
        let (context, opener) = (self.control.context.clone(), self.data.opener());
        let preset = self.handles.cluster.as_ref().map(|cluster| cluster.preset);
        let certificates = self.handles.agreed.certificates.clone();
        self.control.thread.runtime.spawn(async move {
            wait_until_informed(&context, preset, &certificates).await;
            allowed.await;
            opener.open();
            context.readiness.set_ready();
        });
    }

    /// Adds copies of all sockets, for the process that replaces this one.
    pub(crate) fn copy_sockets_to(&self, copies: &mut SharedSockets) -> io::Result<()> {
        self.data.listeners.open_and_pending().iter().try_for_each(|bound| bound.copy_to(copies))?;
        self.dns.as_ref().map_or(Ok(()), |dns| dns.sockets.copy_to(copies))
    }

    /// Returns the handles to this peer.
    pub fn handles(&self) -> &Handles {
        &self.handles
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

    /// Shuts the peer down like [`Peer::stop`]. With `is_replaced`, its listeners stay open for a process that starts
    /// when this one has ended. So it accepts connections for as long as it waits for others to finish, and until
    /// `earlier_ended` completes.
    pub(crate) async fn stop_with(self, is_replaced: bool, earlier_ended: impl Future<Output = ()>) -> bool {
        self.handles.readiness.set_draining();
        self.paths.get().into_iter().for_each(Paths::withdraw);
        let announced = self.control.announce_shutdown().await;
        let addresses = &self.handles.agreed.addresses;
        addresses.wait_handed_over().await;
        let deadline = sys::now() + self.data.settings.announce + self.data.settings.drain;
        let others_ended = async { tokio::join!(earlier_ended, self.paths.carried_ended()).0 };
        let finished = self.data.stop(is_replaced, others_ended).await & self.paths.finish(deadline).await;
        announced.await;
        self.control.stop().await;
        // The next process keeps the addresses that it finds. If there is none, they expire.
        if !is_replaced {
            addresses.remove_held().await;
        }
        finished
    }
}
