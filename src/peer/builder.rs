//! Connects each part of a peer with its settings, its resources and the other parts. `parts.rs` has their list.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use evenkeel_cluster::carry::trunks_child;
use evenkeel_cluster::catalog::{CatalogFile, CatalogHandle, CatalogSetup};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::drains::drain_start_times_child;
use evenkeel_cluster::election::{ElectionRequest, ElectionTiming, Founders, election_child, founding_child};
use evenkeel_cluster::gossip::{self, GossipSettings, GossipSetup, GossipTiming, gossip_child};
use evenkeel_cluster::link::{PeerRequest, ReceivedMessage};
use evenkeel_cluster::shared_entries::SharedEntries;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_cluster::view_part::view_child;
use evenkeel_control::alert::{AlertHandle, Notifier, alert_children};
use evenkeel_control::certificates::{CertificateHandle, ListenerFacts, certificate_children};
use evenkeel_control::containers::{ContainerEngines, address_problems_child};
use evenkeel_control::discovery::DiscoveryHandle;
use evenkeel_control::dns::{DnsServer, DnsSockets, DnsSources, region_distances_child};
use evenkeel_control::failover::{FailoverHandle, failover_child, wake_child};
use evenkeel_control::health::{
    CheckBackend, HOST_ADDRESSES, HealthSetup, NodeChecker, TIMELINES, dead_nodes_child, far_regions_child,
    health_child, outliers_child, role_changes_child,
};
use evenkeel_control::history::ClusterEventRecorder;
use evenkeel_control::limits::LimitsHandle;
use evenkeel_control::maintenance::MaintenanceHandle;
use evenkeel_control::pace::pace_child;
use evenkeel_control::purges::Purges;
use evenkeel_control::retirement::Retirements;
use evenkeel_control::speed_test::{SpeedHandle, SpeedSetup, speed_test_child};
use evenkeel_control::users::UsersHandle;
use evenkeel_core::login::Logins;
use evenkeel_core::model::{Cidr, DriverName, ListenerRole, NodeAddress, Preset, TrafficFailure};
use evenkeel_core::sys::command::Commands;
use evenkeel_core::sys::{self, DataFolder, ProcessMonitor, Rng};
use evenkeel_core::tls::CertificateList;
use evenkeel_core::view;
use evenkeel_driver::{ContainerOwner, Driver, DriverSettings, Executor, ProbeGuard, locate_folder};
use evenkeel_proxy::{Listeners, Protocol};
use tokio::runtime;
use tokio::sync::{Mutex, mpsc, watch};

use super::Handles;
use super::address_traffic::AddressTraffic;
use super::cluster::ClusterLink;
use super::data_plane::DataPlane;
use super::handles::ClusterHandles;
use super::missing_pools::{missing_pools_child, missing_profiles_child};
use super::rebuilt_cluster::follow_seeds_child;
use super::resources::PeerResources;
use super::rpc_server::peer_requests_child;
use super::running_peer::PeerDns;
use super::saved_electors;
use super::session_cookie_keys::cookie_key_child;
use super::settings::PeerSettings;
use super::unused_cluster::unused_cluster_child;

/// Name of the folder, inside the peer's data folder, in which the executor records the latest plan for each node.
const DRIVER_FOLDER: &str = "driver";

/// Creates the parts of a peer, and collects their children for the supervisor.
pub(super) struct PartBuilder<'p> {
    settings: &'p PeerSettings,
    resources: &'p PeerResources,
    context: &'p PeerContext,
    cluster: Option<&'p ClusterLink>,
    /// The runtime for the children whose work grows with the number of nodes; `None`: that of all others.
    checks: Option<runtime::Handle>,
    executor: Executor,
    containers: ContainerEngines,
    notifier: Notifier,
    children: Vec<ChildSpec>,
}

impl<'p> PartBuilder<'p> {
    pub(super) fn new(
        settings: &'p PeerSettings,
        resources: &'p PeerResources,
        cluster: Option<&'p ClusterLink>,
        checks: Option<runtime::Handle>,
    ) -> Self {
        let PeerResources {
            context, saved, tls, ..
        } = resources;
        let drivers = create_drivers(settings.drivers.clone(), context, &saved.folder);
        let executor = Executor::new(drivers, saved.folder.create_subfolder(DRIVER_FOLDER), Rng::new());
        let containers = ContainerEngines::new(context, executor.clone());

        // Without a cluster, the peer's own ID serves as a unique name.
        let cluster_name = settings
            .cluster
            .as_ref()
            .map_or(settings.id.as_str(), |cluster| cluster.name.as_str());
        let notifier = Notifier::new(settings.receivers.clone(), tls.clone()).with_cluster_name(cluster_name);

        Self {
            settings,
            resources,
            context,
            cluster,
            checks,
            executor,
            containers,
            notifier,
            children: Vec::new(),
        }
    }

    pub(super) fn into_children(self) -> Vec<ChildSpec> {
        self.children
    }

    fn add_to_checks(&mut self, children: impl IntoIterator<Item = ChildSpec>) {
        for child in children {
            self.children.push(match &self.checks {
                Some(runtime) => child.on_runtime(runtime.clone()),
                None => child,
            });
        }
    }

    /// Returns the `[[command]]` sections of the settings, which several parts run.
    pub(super) fn commands(&self) -> Commands {
        self.notifier.commands.clone()
    }

    /// Returns the address of this peer in its cluster.
    fn advertised_ip(&self) -> Option<IpAddr> {
        self.cluster
            .map(|cluster| cluster.handles.advertise.ip().to_canonical())
    }

    /// Adds the only writer of the view, the snapshot of all nodes from which requests pick one.
    pub(super) fn view(&mut self, queue: mpsc::Receiver<view::Event>) {
        let saved_timelines = self.resources.saved.timelines.clone();
        self.add_to_checks([view_child(self.context, queue, saved_timelines)]);
    }

    /// Adds the election of the leader. Returns the queue for requests to this peer's elector.
    pub(super) fn election(&mut self, messages: mpsc::Receiver<ReceivedMessage>) -> mpsc::Sender<ElectionRequest> {
        let cluster = self.settings.cluster.as_ref();
        let mut timing = ElectionTiming::from_preset(cluster.map_or(Preset::Local, |cluster| cluster.preset));
        if let Some(timeout) = cluster.and_then(|cluster| cluster.election_timeout) {
            timing = timing.with_timeout(timeout).unwrap_or(timing);
        }
        if self.settings.catalog.pools().is_empty() {
            timing = timing.yielding_first_election();
        }

        let (elector, child) = election_child(self.context, timing, Arc::clone(&self.resources.saved.store), messages);
        self.children.push(child);
        elector
    }

    /// Adds the catalog, on which the electors agree, and what applies the one in the settings file.
    pub(super) fn catalog(&mut self, elector: mpsc::Sender<ElectionRequest>) -> (CatalogHandle, CatalogFile) {
        let PeerSettings {
            cluster,
            desired,
            follow_file,
            ..
        } = self.settings;
        let setup = CatalogSetup {
            text: self.settings.text.clone(),
            desired: Arc::clone(desired),
            default_electors: cluster
                .as_ref()
                .is_none_or(|cluster| cluster.founders == Founders::Seeds),
            file_first: self.resources.saved.file_edit.clone(),
            elector,
            store: Arc::clone(&self.resources.saved.store),
            versions: self.resources.saved.versions.clone(),
        };
        let (catalog, child) = CatalogHandle::new(self.context, setup);
        let file = CatalogFile::new(catalog.clone(), desired, *follow_file);

        self.children.push(child);
        self.children.extend(file.child());
        if let Some(cluster) = cluster {
            self.children.push(catalog.electors_child(&cluster.seeds));
        }
        (catalog, file)
    }

    /// Adds the table for what peers share without a leader.
    pub(super) fn shared_entries(&mut self) -> SharedEntries {
        // A DNS server needs the answers to challenges.
        let has_dns = self.settings.dns.is_some();
        let listeners = self.resources.listeners.clone();
        let is_needed = Arc::new(move || has_dns || !listeners.open_and_pending().is_empty());

        let shared_entries = SharedEntries::new(self.context, self.resources.saved.shared_entries.clone(), is_needed);
        self.children.extend(shared_entries.children());
        shared_entries
    }

    pub(super) fn certificates(&mut self, shared_entries: &SharedEntries) -> CertificateHandle {
        let listeners = self.resources.listeners.clone();
        let facts = Arc::new(move || describe_listeners(&listeners.open_and_pending()));
        let handle = CertificateHandle::new(
            shared_entries.clone(),
            self.resources.tls.clone(),
            self.commands(),
            facts,
        );
        self.children.extend(certificate_children(&handle));
        handle
    }

    pub(super) fn discovery(&mut self, shared_entries: &SharedEntries) -> DiscoveryHandle {
        let sources = &self.settings.sources;
        let saved = &self.resources.saved;
        let (handle, children) = DiscoveryHandle::new(
            shared_entries,
            self.advertised_ip(),
            sources,
            &self.commands(),
            &saved.folder,
            saved.discovered.clone(),
        );
        self.children.extend(children);
        handle
    }

    /// Adds the limits of all peers together, the bans, and the lists of clients.
    pub(super) fn limits(&mut self, shared_entries: &SharedEntries) -> LimitsHandle {
        let PeerResources {
            saved, listeners, tls, ..
        } = self.resources;

        // Bans never apply to this peer's addresses or to the trusted proxies of its current listeners.
        let advertised = self.advertised_ip();
        let floating = self.resources.floating_addresses.subscribe();
        let listeners = listeners.subscribe();
        let protected_ranges = Arc::new(move || {
            let listeners = Arc::clone(&listeners.borrow());
            let proxies = listeners.iter().flat_map(|open| &open.listener.trusted_proxies);
            let floating = floating.borrow().clone();
            let own_addresses = floating.into_iter().chain(advertised).map(Cidr::from);
            proxies.copied().chain(own_addresses).collect()
        });

        let (handle, children) = LimitsHandle::new(
            shared_entries,
            protected_ranges,
            &self.settings.lists,
            tls,
            &saved.folder,
            saved.clients.clone(),
        );
        self.children.extend(children);
        handle
    }

    /// Adds the users and the providers for logins at sites and proxies.
    pub(super) fn users(&mut self, shared_entries: &SharedEntries, limits: &LimitsHandle) -> UsersHandle {
        let logins = Logins::new(&limits.limiter, self.resources.tls.clone());
        logins.set_providers(&self.settings.providers);
        let (handle, child) = UsersHandle::new(shared_entries.clone(), Arc::new(logins));
        self.children.push(child);
        handle
    }

    pub(super) fn maintenance(&mut self, shared_entries: &SharedEntries) -> MaintenanceHandle {
        let (handle, child) = MaintenanceHandle::new(shared_entries.clone());
        self.children.push(child);
        handle
    }

    /// Adds the purges, which empty the cache of the workers.
    pub(super) fn purges(&mut self, shared_entries: &SharedEntries, data: &DataPlane) -> Purges {
        let cache = Arc::clone(&data.cache);
        let (purges, child) = Purges::new(
            shared_entries.clone(),
            Arc::new(move |selectors| cache.purge(selectors)),
        );
        self.children.push(child);
        purges
    }

    /// Adds the speed tests. They never reach `api`, the address of this peer's API, or one of its listeners.
    pub(super) fn speed_tests(
        &mut self,
        catalog: &CatalogHandle,
        api: &str,
        messages: mpsc::Receiver<ReceivedMessage>,
    ) -> SpeedHandle {
        // This is `None` for a Unix socket, which no test can reach.
        let api = api.parse::<NodeAddress>().ok().and_then(|address| address.literal());
        let listeners = self.resources.listeners.subscribe_display();
        let setup = SpeedSetup {
            settings: self.resources.speed.subscribe(),
            tls: self.resources.tls.clone(),
            containers: self.containers.clone(),
            history: self.resources.history.clone(),
            listens: Arc::new(move || {
                listeners
                    .now()
                    .iter()
                    .map(|listener| listener.address)
                    .chain(api)
                    .collect()
            }),
        };

        let (handle, child) = speed_test_child(catalog, setup, messages);
        self.children.push(child);
        handle
    }

    /// Adds failover, which decides at the leader, and runs the drivers at every peer.
    pub(super) fn failover(&mut self, catalog: &CatalogHandle) -> FailoverHandle {
        let (handle, child) = failover_child(catalog, self.executor.clone(), self.resources.tls.clone());
        self.children.extend([child, wake_child(&handle)]);
        handle
    }

    pub(super) fn alerts(
        &mut self,
        failover: &FailoverHandle,
        certificates: &CertificateHandle,
        discovery: &DiscoveryHandle,
    ) -> AlertHandle {
        let PeerResources {
            saved,
            history,
            listeners,
            ..
        } = self.resources;
        let certificates = certificates.clone();
        let discovery = discovery.clone();
        let listeners = listeners.subscribe_display();

        let handle = AlertHandle {
            failover: failover.clone(),
            own: watch::Sender::new(Arc::clone(&saved.alerts)),
            current: Arc::default(),
            found_problems: Arc::default(),
            notifier: self.notifier.clone(),
            history: history.clone(),
            writer_pools: Arc::new(move || {
                let listeners = listeners.now();
                let writers = listeners
                    .iter()
                    .filter(|listener| listener.role == Some(ListenerRole::Writer));
                writers.map(|listener| listener.pool.clone()).collect()
            }),
            certificates: CertificateList::default(),
            problems: Arc::new(move || [certificates.problems(sys::wall_now_ms()), discovery.problems()].concat()),
        };
        self.children.extend(alert_children(&handle, &saved.folder));
        handle
    }

    /// Adds the health checks, and what watches nodes in other ways. Returns what runs single checks, and the queue for
    /// signs of failed nodes. `hints` are those of other peers.
    pub(super) fn health(
        &mut self,
        hints: mpsc::Receiver<ReceivedMessage>,
    ) -> (CheckBackend, mpsc::Sender<TrafficFailure>) {
        let PeerResources {
            context, saved, tls, ..
        } = self.resources;
        let checker = CheckBackend::Nodes(NodeChecker {
            tls: tls.clone(),
            containers: Arc::new(self.containers.clone()),
            commands: self.commands(),
            processes: ProcessMonitor::default(),
            state: Some(context.state.clone()),
        });

        let (address_problems, address_watch_child) =
            address_problems_child(context, self.executor.clone(), Arc::clone(&saved.containers));
        let (saved_names, names_to_save) = watch::channel(Arc::clone(&saved.names));
        let setup = HealthSetup {
            address_problems,
            saved_names,
            ..HealthSetup::new(context, checker.clone(), Rng::new())
        };
        let (suspects, checks_child) = health_child(context, setup, hints);
        let (timelines, timelines_to_save) = watch::channel(Arc::new(saved.timelines.clone()));

        self.add_to_checks([
            address_watch_child,
            HOST_ADDRESSES.child("host-names", &saved.folder, names_to_save),
            checks_child,
            outliers_child(context),
            dead_nodes_child(context.view.clone()),
            role_changes_child(context, timelines),
            TIMELINES.child("timelines", &saved.folder, timelines_to_save),
        ]);
        if self.cluster.is_some() {
            self.add_to_checks([far_regions_child(context.view.clone(), checker.clone())]);
        }
        (checker, suspects)
    }

    /// Adds the gossip by which peers find each other and share what they know of the nodes.
    pub(super) fn gossip(&mut self, messages: mpsc::Receiver<ReceivedMessage>) {
        let (Some(cluster), Some(cluster_settings)) = (self.cluster, &self.settings.cluster) else {
            return;
        };
        let ClusterHandles {
            name,
            preset,
            advertise,
            api,
            link,
            gossip: counts,
            ..
        } = cluster.handles.clone();

        let saved = &self.resources.saved;
        let is_transient = self.settings.is_transient();
        let electors = saved
            .electors
            .values()
            .map(|elector| gossip::Seed::Address(elector.address));
        let public_addresses = self.settings.dns.as_ref().map(|dns| dns.public_addresses.clone());
        let settings = GossipSettings {
            cluster: name,
            id: self.settings.id.clone(),
            region: self.settings.region.clone(),
            advertise,
            api,
            public_addresses: public_addresses.unwrap_or_default(),
            setup: gossip::PeerSetup {
                preset,
                has_pools: !self.settings.catalog.pools().is_empty(),
                has_joined: cluster_settings.founders == Founders::Nobody,
                follows_file: self.settings.follow_file,
                is_transient,
            },
            seeds: cluster_settings.seeds.iter().cloned().chain(electors).collect(),
            timing: GossipTiming::from_preset(preset),
        };
        let setup = GossipSetup {
            settings,
            link,
            inbox: Arc::new(Mutex::new(messages)),
            counts,
            incarnations: cluster.incarnations.clone(),
        };

        self.children.push(gossip_child(self.context, setup));
        self.children.push(drain_start_times_child(self.context));
        if !is_transient {
            let founding = founding_child(
                self.context,
                &cluster_settings.founders,
                &cluster_settings.seeds,
                advertise,
            );
            self.children.push(founding);
        }
        self.children
            .extend(saved_electors::children(self.context, &saved.folder, &saved.electors));
    }

    /// Adds what shares active requests and response times with the other peers of the region.
    pub(super) fn pace(&mut self, messages: mpsc::Receiver<ReceivedMessage>) {
        if self.cluster.is_some() {
            self.children.push(pace_child(self.context, messages));
        }
    }

    /// Adds the trunks for traffic through other peers.
    pub(super) fn trunks(&mut self) {
        if let Some(cluster) = self.cluster {
            self.children
                .push(trunks_child(self.context, cluster.handles.trunks.clone()));
        }
    }

    /// Adds what fills the history with events and samples.
    pub(super) fn history(&mut self) -> ClusterEventRecorder {
        let incarnation = self
            .cluster
            .map_or_else(sys::wall_now_ms, |cluster| cluster.handles.incarnation);
        let recorder = ClusterEventRecorder::new(self.context, incarnation);
        self.children.extend(recorder.children(&self.resources.history));
        recorder
    }

    /// Adds what lets the past outlive the machines: copies of events and revisions, and the samples of retired peers.
    pub(super) fn archive(&mut self, catalog: &CatalogHandle) {
        if self.cluster.is_some() && !self.settings.is_transient() {
            let PeerResources { history, saved, .. } = self.resources;
            self.children
                .extend(history.archive_children(catalog, &saved.folder, saved.known_stores.clone()));
        }
    }

    /// Adds what tells the other parts which peers are retired.
    pub(super) fn retirements(&mut self, shared_entries: &SharedEntries) {
        if let Some(cluster) = self.cluster {
            let retirements = Retirements::new(shared_entries.clone(), cluster.handles.incarnation);
            self.children.push(retirements.child());
        }
    }

    /// Adds the workers that serve clients, and what they need from the control plane.
    pub(super) fn proxy(
        &mut self,
        shared_entries: &SharedEntries,
        limits: &LimitsHandle,
        users: &UsersHandle,
        suspects: mpsc::Sender<TrafficFailure>,
    ) -> DataPlane {
        let PeerResources {
            context,
            listeners,
            tls,
            ..
        } = self.resources;
        let (data, workers) = DataPlane::new(self.settings, self.resources, &limits.limiter, &users.logins, suspects);

        self.children.extend(workers);
        self.children
            .push(missing_pools_child(listeners.subscribe_display(), context.view.clone()));
        if self.cluster.is_some() {
            self.children.push(cookie_key_child(
                shared_entries.clone(),
                data.own_cookie_key.subscribe(),
                data.cookie_keys.clone(),
            ));
        }
        self.children
            .push(missing_profiles_child(tls.clone(), context.view.clone()));
        data
    }

    /// Adds the DNS server, if the settings have one. Queries wait until the peer knows the state of its nodes.
    pub(super) fn dns(
        &mut self,
        sockets: Option<DnsSockets>,
        speed: &SpeedHandle,
        data: &DataPlane,
    ) -> Option<PeerDns> {
        let sockets = sockets?;
        let settings = watch::Sender::new(Arc::new(self.settings.dns.clone()?));

        let (distances, distances_child) = region_distances_child(self.context, speed.clone());
        let sources = DnsSources {
            settings: settings.subscribe(),
            context: self.context.clone(),
            distances,
        };
        let server = DnsServer::new(sockets, sources, data.geo.clone());
        let dns = PeerDns {
            handle: server.handle(),
            sockets: server.sockets(),
            settings,
        };

        let child = ChildSpec::task(
            "dns",
            (server, self.context.readiness.clone()),
            |(server, readiness)| async move {
                readiness.settled().await;
                server.run().await;
            },
        );
        self.children.extend(distances_child);
        self.children.push(child);
        Some(dns)
    }

    /// Adds the part that answers the requests of other peers.
    pub(super) fn peer_requests(&mut self, handles: &Handles, requests: mpsc::Receiver<PeerRequest>) {
        if self.cluster.is_some() {
            self.children.push(peer_requests_child(handles, requests));
        }
    }

    pub(super) fn floating_addresses(&mut self, handles: &Handles, data: &DataPlane) {
        let traffic = AddressTraffic {
            handles: handles.clone(),
            listeners: self.resources.listeners.clone(),
            phase: data.phase.clone(),
            floating_addresses: self.resources.floating_addresses.clone(),
            has_floating_addresses: Arc::clone(&data.has_floating_addresses),
            moved_addresses: data.moved_addresses.clone(),
        };
        self.children
            .push(handles.addresses.child(self.context, Arc::new(traffic)));
    }

    /// Adds the task that moves a transient peer into a rebuilt cluster, or an unused peer into one that dials it.
    pub(super) fn other_clusters(&mut self, handles: &Handles, elector: mpsc::Sender<ElectionRequest>) {
        self.children.extend(follow_seeds_child(self.settings, handles));
        if self.cluster.is_some() && self.resources.saved.store.is_unlinked() {
            self.children.push(unused_cluster_child(handles, elector));
        }
    }
}

fn describe_listeners(listeners: &Listeners) -> ListenerFacts {
    let mut facts = ListenerFacts::default();
    for listener in listeners.iter().map(|open| &open.listener) {
        if let Some(tls) = &listener.tls {
            facts.has_tls = true;
            facts.certificates.extend(tls.server.certificates().cloned());
        } else if matches!(listener.protocol, Protocol::Http(_)) {
            facts.has_http = true;
        }
    }
    facts
}

/// Creates the drivers that move, start and stop nodes, from settings that were already validated. A driver that fails
/// nevertheless is logged and left out.
pub(super) fn create_drivers(
    drivers: BTreeMap<DriverName, DriverSettings>,
    context: &PeerContext,
    folder: &DataFolder,
) -> BTreeMap<DriverName, Arc<dyn Driver>> {
    let state = context.state.clone();
    let cluster = Arc::new(move || state.load().election.cluster);
    let state = context.state.clone();
    let former_clusters = Arc::new(move || state.load().election.origin.former_clusters.clone());
    let owner = ContainerOwner {
        former_clusters,
        peer: context.own.id.clone(),
        folder: locate_folder(folder.path()),
        cluster,
    };

    let state = context.state.clone();
    let guard: Arc<ProbeGuard> = Arc::new(move |host, address| {
        state
            .load()
            .connection_guard()
            .check(host, address)
            .map_err(|error| error.to_string())
    });

    let mut created = BTreeMap::new();
    for (name, settings) in drivers {
        match settings.into_driver(&owner, Arc::clone(&guard)) {
            Ok(driver) => {
                created.insert(name, driver);
            }
            Err(why) => tracing::error!(
                driver = %name,
                why,
                "Cannot set up a driver. This peer cannot move, start or stop nodes with it."
            ),
        }
    }
    created
}
