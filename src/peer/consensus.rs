//! Creates the election and the catalog of a peer, and the parts that act when it is the leader.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};

use super::certificates::build_certificates;
use super::consensus_handles::ConsensusHandles;
use super::discovery::build_discovery;
use super::drivers::create_drivers;
use super::resources::PeerResources;
use super::settings::Settings;
use crate::addresses::AddressHandle;
use crate::alert::{AlertHandle, Notifier, alert_children};
use crate::catalog::{CatalogFile, CatalogHandle, CatalogSetup};
use crate::containers::ContainerEngines;
use crate::driver::Executor;
use crate::election::{ElectionTiming, Founders, election_child};
use crate::failover::{failover_child, wake_child};
use crate::link::ReceivedMessage;
use crate::model::{ListenerRole, NodeAddress, Preset};
use crate::speed_test::{SpeedSetup, speed_test_child};
use crate::supervise::ChildSpec;
use crate::sys::{self, Rng};
use crate::tls::CertificateList;

/// Name of the folder, inside the peer's data folder, in which the executor records the latest plan for each node.
const DRIVER_FOLDER: &str = "driver";

/// Creates the election and the catalog, and adds their children. `messages` are those of other electors.
pub(super) fn build_catalog(
    settings: &Settings,
    PeerResources { context, saved, .. }: &PeerResources,
    messages: mpsc::Receiver<ReceivedMessage>,
    children: &mut Vec<ChildSpec>,
) -> (CatalogHandle, CatalogFile) {
    let cluster = settings.cluster.as_ref();
    let timing = ElectionTiming::from_preset(cluster.map_or(Preset::Local, |cluster| cluster.preset));
    let timing = if settings.catalog.pools().is_empty() { timing.yielding_first_election() } else { timing };
    let (elector, election) = election_child(context, timing, Arc::clone(&saved.store), messages);
    let setup = CatalogSetup {
        desired: Arc::clone(&settings.desired),
        default_electors: cluster.is_none_or(|cluster| cluster.founders == Founders::Seeds),
        file_first: settings.follow_file && cluster.is_none(),
        elector,
        store: Arc::clone(&saved.store),
        versions: saved.versions.clone(),
    };
    let (catalog, child) = CatalogHandle::new(context, setup);
    let file = CatalogFile::new(catalog.clone(), &settings.desired, settings.follow_file);
    children.extend([election, child]);
    children.extend(file.child().into_iter().chain(cluster.map(|_| catalog.electors_child())));
    (catalog, file)
}

/// Creates speed tests, failover, certificates, discovery and alerts, and adds their children. `api` is the address of
/// this peer's API, `advertised` its address in the cluster, and `messages` are those of other peers for speed tests.
pub(super) fn build_services(
    settings: &Settings,
    resources: &PeerResources,
    (catalog, file): (CatalogHandle, CatalogFile),
    (api, advertised): (&str, Option<SocketAddr>),
    messages: mpsc::Receiver<ReceivedMessage>,
    children: &mut Vec<ChildSpec>,
) -> ConsensusHandles {
    let PeerResources { context, saved, tls, history, .. } = resources;
    let drivers = create_drivers(settings.drivers.clone(), context, &saved.folder);
    let executor = Executor::new(drivers, saved.folder.create_subfolder(DRIVER_FOLDER), Rng::new());
    let containers = ContainerEngines::new(context, executor.clone());
    // This is `None` for a Unix socket, which no test can reach.
    let api: Option<SocketAddr> = api.parse::<NodeAddress>().ok().and_then(|address| address.literal());
    let listeners = resources.listeners.subscribe_display();
    let setup = SpeedSetup {
        settings: resources.speed.subscribe(),
        tls: tls.clone(),
        containers: containers.clone(),
        history: history.clone(),
        listens: Arc::new(move || listeners.now().iter().map(|listener| listener.address).chain(api).collect()),
    };
    let (speed, speed_child) = speed_test_child(&catalog, setup, messages);
    let (failover, failover_child) = failover_child(&catalog, executor, tls.clone());
    // Without a cluster, the peer's own ID serves as a unique name.
    let cluster_name = settings.cluster.as_ref().map_or(settings.id.as_str(), |cluster| cluster.name.as_str());
    let listeners = resources.listeners.subscribe_display();
    let notifier = Notifier::new(settings.receivers.clone(), tls.clone()).with_cluster_name(cluster_name);
    let certificates = build_certificates(resources, notifier.commands.clone(), children);
    let addresses = AddressHandle::new(settings.id.clone(), &settings.addresses, notifier.commands.clone());
    let discovery = build_discovery(settings, resources, advertised, &notifier.commands, children);
    let (ordered, sources) = (certificates.clone(), discovery.clone());
    let alerts = AlertHandle {
        failover: failover.clone(),
        own: watch::Sender::new(Arc::clone(&saved.alerts)),
        current: Arc::default(),
        telling: notifier,
        history: history.clone(),
        writer_pools: Arc::new(move || {
            let listeners = listeners.now();
            let writers = listeners.iter().filter(|listener| listener.role == Some(ListenerRole::Writer));
            writers.map(|listener| listener.pool.clone()).collect()
        }),
        certificates: CertificateList::default(),
        problems: Arc::new(move || [ordered.problems(sys::wall_now_ms()), sources.problems()].concat()),
    };
    children.extend([speed_child, failover_child, wake_child(&failover)]);
    children.extend(alert_children(&alerts, &saved.folder));
    ConsensusHandles {
        catalog,
        file,
        failover,
        containers,
        speed,
        alerts,
        certificates,
        addresses,
        discovery,
        data_folder: saved.folder.clone(),
    }
}
