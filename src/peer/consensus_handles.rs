//! Handles to the services of a running peer.

use std::sync::Arc;

use evenkeel_cluster::catalog::{CatalogFile, CatalogHandle};
use evenkeel_cluster::election::ElectionStatus;
use evenkeel_control::addresses::AddressHandle;
use evenkeel_control::alert::AlertHandle;
use evenkeel_control::certificates::CertificateHandle;
use evenkeel_control::containers::ContainerEngines;
use evenkeel_control::discovery::DiscoveryHandle;
use evenkeel_control::failover::FailoverHandle;
use evenkeel_control::limits::LimitsHandle;
use evenkeel_control::speed_test::SpeedHandle;
use evenkeel_control::users::UsersHandle;
use evenkeel_core::sys::DataFolder;

/// Handles to the catalog and the services that depend on it, such as failover and alerts.
#[derive(Clone, Debug)]
pub struct ConsensusHandles {
    /// The catalog of the cluster. Public for the tests of the workspace only.
    #[doc(hidden)]
    pub catalog: CatalogHandle,
    /// The catalog from this peer's settings file.
    pub(crate) file: CatalogFile,
    pub(crate) failover: FailoverHandle,
    pub(crate) containers: ContainerEngines,
    pub(crate) speed: SpeedHandle,
    pub(crate) alerts: AlertHandle,
    pub(crate) certificates: CertificateHandle,
    pub(crate) addresses: AddressHandle,
    pub(crate) discovery: DiscoveryHandle,
    pub(crate) limits: LimitsHandle,
    pub(crate) users: UsersHandle,
    pub(crate) data_folder: DataFolder,
}

impl ConsensusHandles {
    /// Returns the election status of this peer.
    pub fn election_status(&self) -> Arc<ElectionStatus> {
        Arc::clone(&self.catalog.context().state.load().election)
    }
}
