//! Creates the parts of a peer that need the catalog.

use std::net::SocketAddr;
use std::sync::Arc;

use evenkeel_cluster::catalog::{CatalogFile, CatalogHandle};
use evenkeel_cluster::link::ReceivedMessage;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::addresses::AddressHandle;
use evenkeel_control::alert::{AlertHandle, Notifier, alert_children};
use evenkeel_control::containers::ContainerEngines;
use evenkeel_control::failover::{failover_child, wake_child};
use evenkeel_control::speed_test::{SpeedSetup, speed_test_child};
use evenkeel_core::model::{ListenerRole, NodeAddress};
use evenkeel_core::sys::{self, Rng};
use evenkeel_core::tls::CertificateList;
use evenkeel_driver::Executor;
use tokio::sync::{mpsc, watch};

use super::certificates::build_certificates;
use super::consensus_handles::ConsensusHandles;
use super::discovery::build_discovery;
use super::drivers::create_drivers;
use super::limits::build_limits;
use super::resources::PeerResources;
use super::settings::PeerSettings;
use super::users::build_users;

/// Name of the folder, inside the peer's data folder, in which the executor records the latest plan for each node.
const DRIVER_FOLDER: &str = "driver";

/// Creates speed tests, failover, certificates, discovery, limits, users and alerts, and adds their children. `api` is
/// the address of this peer's API, `advertised` its address in the cluster, and `messages` are those of other peers for
/// speed tests.
pub(super) fn build_services(
    settings: &PeerSettings,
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
    let discovery =
        build_discovery(settings, (resources, &certificates.secrets), advertised, &notifier.commands, children);
    let limits = build_limits(settings, (resources, &certificates.secrets), advertised, children);
    let users = build_users(settings, &certificates.secrets, (&limits.limiter, tls), children);
    let (ordered, sources) = (certificates.clone(), discovery.clone());
    let alerts = AlertHandle {
        failover: failover.clone(),
        own: watch::Sender::new(Arc::clone(&saved.alerts)),
        current: Arc::default(),
        notifier,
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
        limits,
        users,
        data_folder: saved.folder.clone(),
    }
}
