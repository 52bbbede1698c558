//! Creates the drivers of a peer from its settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use evenkeel_cluster::context::PeerContext;
use evenkeel_core::model::DriverName;
use evenkeel_core::sys::DataFolder;
use evenkeel_driver::{ContainerOwner, Driver, DriverSettings, locate_folder};

/// Creates the drivers that move, start and stop nodes, from settings that were already validated. A driver that fails
/// nevertheless is logged and left out.
pub(super) fn create_drivers(
    drivers: BTreeMap<DriverName, DriverSettings>,
    context: &PeerContext,
    folder: &DataFolder,
) -> BTreeMap<DriverName, Arc<dyn Driver>> {
    let state = context.state.clone();
    let cluster = Arc::new(move || state.load().election.cluster);
    let owner = ContainerOwner { peer: context.own.id.clone(), folder: locate_folder(folder.path()), cluster };
    let made = drivers.into_iter().filter_map(|(name, kind)| match kind.into_driver(&owner) {
        Ok(driver) => Some((name, driver)),
        Err(why) => {
            tracing::error!(driver = %name, why, "Cannot set up a driver. This peer cannot move, start or stop nodes \
                with it.");
            None
        }
    });
    made.collect()
}
