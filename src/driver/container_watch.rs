//! Tracks the addresses of the containers of all drivers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use evenkeel_core::model::DriverName;
use evenkeel_core::sys;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::effect::Drivers;
use super::executor::Executor;
use super::location::{ContainerLocation, ContainerLocations};

impl Executor {
    /// Lets drivers that look for their nodes only at intervals do so soon.
    pub fn locate_nodes_soon(&self) {
        for driver in self.0.drivers.borrow().values() {
            driver.locate_soon();
        }
    }

    /// Publishes the addresses of containers, now and after each change, while the future is polled.
    pub async fn watch_containers(&self, containers: &watch::Sender<Arc<ContainerLocations>>) {
        let mut drivers = self.0.drivers.subscribe();
        loop {
            let current_drivers = Arc::clone(&drivers.borrow_and_update());

            // Start empty after each change of the drivers, so that the containers of removed drivers disappear.
            containers.send_replace(Arc::default());

            let mut watchers = spawn_watchers(&current_drivers, containers);

            if drivers.changed().await.is_err() {
                // The peer is shutting down. The watchers keep running until this future is dropped.
                std::future::pending::<()>().await;
            }
            watchers.shutdown().await;
        }
    }
}

/// Starts one task for each driver. Whenever a driver reports its containers, its task publishes the containers of all
/// drivers together.
fn spawn_watchers(drivers: &Drivers, containers: &watch::Sender<Arc<ContainerLocations>>) -> JoinSet<()> {
    let by_driver = Arc::new(Mutex::new(BTreeMap::<DriverName, Vec<ContainerLocation>>::new()));
    let mut watchers = JoinSet::new();
    for (name, driver) in drivers {
        let name = name.clone();
        let driver = Arc::clone(driver);
        let by_driver = Arc::clone(&by_driver);
        let containers = containers.clone();
        watchers.spawn(async move {
            let publish = |driver_locations: Vec<ContainerLocation>| {
                let mut by_driver = sys::lock(&by_driver);
                by_driver.insert(name.clone(), driver_locations);
                containers.send_replace(Arc::new(by_driver.values().flatten().cloned().collect()));
            };
            driver.watch_locations(&publish).await;
        });
    }
    watchers
}
