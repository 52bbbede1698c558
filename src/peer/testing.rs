//! Handles of a peer whose parts do not run, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use evenkeel_cluster::catalog::{CatalogFile, CatalogHandle, CatalogSetup};
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::shared_entries::{SavedEntries, SharedEntries};
use evenkeel_cluster::supervise::{ChildSpec, ChildStatusBoard};
use evenkeel_control::addresses::AddressHandle;
use evenkeel_control::alert::{AlertHandle, Notifier, Receivers};
use evenkeel_control::certificates::CertificateHandle;
use evenkeel_control::containers::ContainerEngines;
use evenkeel_control::failover::failover_child;
use evenkeel_control::health::CheckBackend;
use evenkeel_control::history::History;
use evenkeel_control::speed_test::{PeerSpeedSettings, SpeedSetup, speed_test_child};
use evenkeel_core::geo::GeoCell;
use evenkeel_core::keys::KeyRing;
use evenkeel_core::sys::{self, DataFolder, Rng};
use evenkeel_core::tls::{CertificateList, ClientConfigs, NodeTlsCell};
use evenkeel_driver::Executor;
use evenkeel_proxy::CookieKeys;
use evenkeel_proxy::explain::{ExplainContext, Explainer};
use tokio::sync::{mpsc, watch};

use super::Handles;
use super::bound_listeners::BoundListener;

/// Returns handles whose requests fail at once, except writes to the catalog: they wait while its child exists.
pub(crate) fn idle_handles(context: &PeerContext, folder: &Path) -> (Handles, ChildSpec) {
    let tls: NodeTlsCell = ClientConfigs::trusting([]).unwrap().into();
    let (catalog, catalog_child) = CatalogHandle::new(context, CatalogSetup::in_folder(folder, mpsc::channel(1).0));
    let executor = Executor::new(BTreeMap::new(), folder.join("driver"), Rng::from_seed(1));
    let containers = ContainerEngines::new(context, executor.clone());
    let history = History::new(context.own.id.clone(), context.events.clone(), None);

    let setup = SpeedSetup {
        settings: watch::channel(Arc::new(PeerSpeedSettings::default())).1,
        tls: tls.clone(),
        containers,
        history: history.clone(),
        listens: Arc::new(Vec::new),
    };
    let (speed, _) = speed_test_child(&catalog, setup, mpsc::channel(1).1);
    let (failover, _) = failover_child(&catalog, executor, tls.clone());

    let shared_entries = SharedEntries::new(context, SavedEntries::default(), Arc::new(|| true));
    let certificates = CertificateHandle::new(
        shared_entries,
        tls.clone(),
        Default::default(),
        Arc::new(Default::default),
    );
    let alerts = AlertHandle {
        failover: failover.clone(),
        own: watch::Sender::default(),
        current: Arc::default(),
        found_problems: Arc::default(),
        notifier: Notifier::new(Receivers::default(), tls.clone()),
        history: history.clone(),
        writer_pools: Arc::new(BTreeSet::new),
        certificates: CertificateList::default(),
        problems: Arc::new(Vec::new),
    };

    let file = CatalogFile::new(catalog.clone(), &Arc::default(), false);
    let data_folder = DataFolder::open_and_lock(folder).unwrap();
    let addresses = AddressHandle::new(context.own.id.clone(), &[], Default::default());
    let (discovery, _) = evenkeel_control::discovery::DiscoveryHandle::new(
        &certificates.shared_entries,
        None,
        &[],
        &Default::default(),
        &data_folder,
        Default::default(),
    );
    let (limits, _) = evenkeel_control::limits::LimitsHandle::new(
        &certificates.shared_entries,
        Arc::new(Vec::new),
        &[],
        &tls,
        &data_folder,
        Default::default(),
    );

    let logins = Arc::new(evenkeel_core::login::Logins::new(&limits.limiter, tls.clone()));
    let (users, _) = evenkeel_control::users::UsersHandle::new(certificates.shared_entries.clone(), logins);
    let cookie_keys = CookieKeys::from_key_ring(&KeyRing::of_loopback(&"evenkeel".parse().unwrap())).into();
    let beside = ExplainContext {
        cookie_keys,
        geo: GeoCell::default(),
        limiter: Arc::clone(&limits.limiter),
        maintenance: context.maintenance.clone(),
        shared_tls: context.tls.clone(),
    };
    let (maintenance, _) = evenkeel_control::maintenance::MaintenanceHandle::new(certificates.shared_entries.clone());
    let (purges, _) = evenkeel_control::purges::Purges::new(certificates.shared_entries.clone(), Arc::new(|_| ()));

    let handles = Handles {
        id: context.own.id.clone(),
        region: context.own.region.clone(),
        view: context.view.clone(),
        started: sys::now(),
        listeners: watch::channel::<Arc<[BoundListener]>>(Arc::new([])).1.into(),
        children: ChildStatusBoard::default(),
        readiness: context.readiness.clone(),
        cluster: None,
        catalog,
        catalog_file: file,
        shared_entries: certificates.shared_entries.clone(),
        tokens: evenkeel_control::tokens::SharedTokens::new(certificates.shared_entries.clone()),
        certificates,
        discovery,
        limits,
        users,
        maintenance,
        cache: evenkeel_proxy::ResponseCache::new(1 << 20),
        purges,
        dashboard: Arc::default(),
        speed_tests: speed,
        failover,
        alerts,
        checker: CheckBackend::Nodes(ClientConfigs::trusting([]).unwrap().into()),
        history,
        addresses,
        dns: None,
        explainer: Explainer::new(watch::channel(Arc::from([])).1, context.view.clone(), beside),
        traces: None,
        settings: Arc::default(),
        settings_files: Arc::default(),
        settings_requests: Arc::default(),
        tls,
        data_folder,
    };
    (handles, catalog_child)
}
