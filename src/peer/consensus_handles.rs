//! Handles to the services of a running peer.

use std::sync::Arc;

use crate::addresses::AddressHandle;
use crate::alert::AlertHandle;
use crate::catalog::{CatalogFile, CatalogHandle};
use crate::certificates::CertificateHandle;
use crate::containers::ContainerEngines;
use crate::discovery::DiscoveryHandle;
use crate::election::ElectionStatus;
use crate::failover::FailoverHandle;
use crate::limits::LimitsHandle;
use crate::speed_test::SpeedHandle;
use crate::sys::DataFolder;
use crate::users::UsersHandle;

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
