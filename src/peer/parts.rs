//! The parts of a peer, a line each. `builder.rs` connects each part with what it needs.

use std::sync::Arc;

use evenkeel_cluster::supervise::ChildStatusBoard;
use evenkeel_control::addresses::AddressHandle;
use evenkeel_control::tokens::SharedTokens;
use evenkeel_core::sys;

use super::Handles;
use super::builder::PartBuilder;
use super::cluster::ClusterLink;
use super::cluster_thread::ClusterThread;
use super::control_plane::ControlPlane;
use super::resources::{PeerResources, PeerSockets};
use super::running_peer::Peer;
use super::settings::PeerSettings;
use super::start_error::PeerStartError;
use super::trunks::TrunksGuard;

impl Peer {
    /// Starts a peer on sockets that are bound already. It accepts no connections before [`Peer::open`]: if the rest of
    /// its process cannot start, another one goes on with the same sockets.
    ///
    /// `api` is the address of this peer's API, which other peers display.
    pub(crate) async fn start_on(
        settings: PeerSettings,
        api: String,
        mut sockets: PeerSockets,
    ) -> Result<Self, PeerStartError> {
        let started = sys::now();
        let settings = Arc::new(settings);
        let board = ChildStatusBoard::default();

        let cluster_socket = sockets.cluster.take();
        let (mut resources, view_queue) = PeerResources::open(&settings, sockets).await?;
        let (thread, supervisor) = ClusterThread::start(&settings, board.clone()).await?;
        let (cluster, inboxes) = ClusterLink::start(&thread.runtime, &settings, &api, cluster_socket).await?;
        let trunks = TrunksGuard(cluster.as_ref().map(|cluster| cluster.handles.trunks.clone()));
        resources.context.link = cluster.as_ref().map(|cluster| Arc::clone(&cluster.handles.link));
        let dns_sockets = resources.dns.take();
        let mut add = PartBuilder::new(&settings, &resources, cluster.as_ref(), thread.checks.clone());

        // The parts start in this order, and stop in the reverse one.
        add.view(view_queue);
        let elector = add.election(inboxes.election);
        let (catalog, catalog_file) = add.catalog(elector.clone());
        let shared_entries = add.shared_entries();
        let certificates = add.certificates(&shared_entries);
        let discovery = add.discovery(&shared_entries);
        let limits = add.limits(&shared_entries);
        let users = add.users(&shared_entries, &limits);
        let maintenance = add.maintenance(&shared_entries);
        add.retirements(&shared_entries);
        let speed_tests = add.speed_tests(&catalog, &api, inboxes.speed);
        let failover = add.failover(&catalog);
        let alerts = add.alerts(&failover, &certificates, &discovery);
        let (checker, suspects) = add.health(inboxes.hint);
        add.gossip(inboxes.gossip);
        add.pace(inboxes.pace);
        add.trunks();
        let recorder = add.history();
        add.archive(&catalog);
        let data = add.proxy(&shared_entries, &limits, &users, suspects);
        let purges = add.purges(&shared_entries, &data);
        let dns = add.dns(dns_sockets, &speed_tests, &data);

        let context = resources.context.clone();
        let handles = Handles {
            id: context.own.id.clone(),
            region: context.own.region.clone(),
            view: context.view.clone(),
            started,
            listeners: resources.listeners.subscribe_display(),
            children: board,
            readiness: context.readiness.clone(),
            cluster: cluster.as_ref().map(|cluster| cluster.handles.clone()),
            catalog: catalog.clone(),
            catalog_file,
            shared_entries: shared_entries.clone(),
            certificates,
            discovery,
            limits: limits.clone(),
            users,
            tokens: SharedTokens::new(shared_entries.clone()),
            maintenance,
            cache: Arc::clone(&data.cache),
            purges,
            dashboard: Arc::clone(&data.dashboard),
            speed_tests,
            failover,
            alerts,
            checker,
            history: resources.history.clone(),
            addresses: AddressHandle::new(settings.id.clone(), &settings.addresses, add.commands()),
            dns: dns.as_ref().map(|dns| dns.handle.clone()),
            explainer: data.explainer(&context),
            traces: resources.traces.clone(),
            settings: Default::default(),
            settings_files: Arc::default(),
            settings_requests: Arc::default(),
            tls: resources.tls.clone(),
            data_folder: resources.saved.folder.clone(),
        };
        add.peer_requests(&handles, inboxes.query);
        add.floating_addresses(&handles, &data);
        add.other_clusters(&handles, elector);

        for child in add.into_children() {
            supervisor.add(child).await?;
        }

        let control = ControlPlane {
            catalog,
            limits,
            shared_entries,
            history: resources.history,
            recorder,
            supervisor,
            cluster,
            thread,
        };
        Ok(Self {
            handles,
            control,
            data,
            trunks,
            dns,
            speed: resources.speed,
        })
    }
}
