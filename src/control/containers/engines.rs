//! Provides the state of containers from the drivers of this peer or, if they do not know the node, from those of all
//! other peers. An engine may be reachable from one machine only; all observers of a node then use the same answer.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use evenkeel_cluster::context::{PeerContext, living_peers};
use evenkeel_core::model::{CheckKind, DriverName, NodeId, PeerId};
use evenkeel_core::sys;
use evenkeel_driver::{
    DriverStatus, Executor, ExecutorRequest, ExecutorResponse, MeasurementRequest, MeasurementResult,
};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::failover::{OrderRequest, ReportRequest};
use crate::health::{ContainerMonitor, ContainerUsageResult};

/// Time that another peer has to report the state of its drivers, slightly longer than they may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Time for which the driver states that other peers reported are reused, so that many nodes cause only one query.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);

/// Access to the container engines of all peers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ContainerEngines {
    context: PeerContext,
    /// Runs the drivers of this peer.
    own: Executor,
    /// The current query for the drivers of other peers, or the last one.
    remote_drivers: Arc<Mutex<Option<watch::Receiver<RemoteDrivers>>>>,
}

/// The drivers of other peers, as far as they have responded.
#[derive(Debug, Default)]
struct RemoteDrivers {
    drivers: Vec<DriverStatus>,
    /// The peers that have responded.
    peers: Vec<PeerId>,
    /// Time at which the query for the drivers was complete; `None`: responses are still expected.
    completed_at: Option<Instant>,
}

impl ContainerMonitor for ContainerEngines {
    /// Returns the usage of a node's container, from the driver of this peer or else from other peers. `Ok(None)`: the
    /// drivers work, and none has the container. An error means that the state of the container is unknown.
    fn of_node(&self, driver: DriverName, node: NodeId) -> Pin<Box<dyn Future<Output = ContainerUsageResult> + Send>> {
        let engines = self.clone();
        Box::pin(async move {
            let local = engines.own.query_driver(&driver).await;
            if let Some(usage) = local.as_slice().iter().find_map(|status| status.usage_of(&node)) {
                return Ok(Some(usage));
            }

            let RemoteDrivers {
                drivers: remote, peers, ..
            } = engines.remote_drivers(&driver, &node).await;
            if let Some(usage) = remote.iter().find_map(|status| status.usage_of(&node)) {
                return Ok(Some(usage));
            }

            if local.is_none() && remote.is_empty() {
                return Err(format!("no reachable peer has a driver {driver}"));
            }
            let mut drivers = local.iter().chain(&remote);
            if let Some(failing) = drivers.find_map(|status| status.failing.as_ref()) {
                return Err(format!("driver {driver}: {failing}"));
            }
            match engines.find_silent_executor(&driver, &node, &peers).await {
                Some(peer) => Err(format!(
                    "peer {peer}, whose driver {driver} runs the container, does not respond"
                )),
                None => Ok(None),
            }
        })
    }
}

impl ContainerEngines {
    /// Creates the access to the container engines of all peers. `own` runs the drivers of this peer.
    pub fn new(context: &PeerContext, own: Executor) -> Self {
        Self {
            context: context.clone(),
            own,
            remote_drivers: Arc::default(),
        }
    }

    pub(crate) fn executor(&self) -> &Executor {
        &self.own
    }

    /// Runs a measurement inside the container of a node, here or at the peer whose engine has the container.
    pub(crate) async fn measure_inside(
        self,
        node: NodeId,
        measure: MeasurementRequest,
    ) -> Result<MeasurementResult, String> {
        let within = Duration::from_secs(u64::from(measure.within_s)) + RESPONSE_TIMEOUT;
        let order = ExecutorRequest::Measure {
            node: node.clone(),
            measure,
        };

        let mut failed = None;
        match self.own.order(order.clone()).await {
            ExecutorResponse::Measured(Some(measured)) => return Ok(measured),
            // An engine that does not respond may not be the one that has the container.
            ExecutorResponse::Failed { why } => failed = Some(why),
            _ => {}
        }

        let mut calls = self.context.call_each(
            &OrderRequest(order),
            living_peers(&self.context.state.load().peers),
            within,
        );
        while let Some(called) = calls.join_next().await {
            match called {
                Ok((_, Some(ExecutorResponse::Measured(Some(measured))))) => return Ok(measured),
                Ok((_, Some(ExecutorResponse::Failed { why }))) => failed = Some(why),
                _ => {}
            }
        }
        Err(failed.unwrap_or_else(|| format!("no reachable peer has a driver with a container of node {node}")))
    }

    /// Detects a container that still runs while the peer that manages it is down, and returns that peer. This is the
    /// case if the peer that the catalog records for the container has not responded, but the node accepts connections.
    async fn find_silent_executor(&self, driver: &DriverName, id: &NodeId, responded: &[PeerId]) -> Option<PeerId> {
        let applied = Arc::clone(&self.context.state.load().applied);
        let record = applied
            .managed()?
            .containers
            .get(id)
            .filter(|record| record.driver == *driver)?;
        if record.executor == self.context.own.id || responded.contains(&record.executor) {
            return None;
        }

        let (pool, node) = applied.catalog.nodes().find(|(_, node)| node.id == *id)?;
        if !record.is_at(&node.address) {
            return None;
        }
        let address = node.address.literal()?;
        let is_of_driver = |kind: &CheckKind| matches!(kind, CheckKind::Docker(name) if name == driver);
        let check = pool.checks.iter().find(|check| is_of_driver(&check.kind))?;
        let is_allowed = self
            .context
            .state
            .load()
            .connection_guard()
            .check(&node.address.host, address)
            .is_ok();
        if !is_allowed {
            return None;
        }

        // The result must be known before the check times out.
        let connected = timeout(check.timeout / 2, sys::test_port(&node.address.host, address)).await;
        matches!(connected, Ok(Ok(()))).then(|| record.executor.clone())
    }

    /// Returns the drivers with this name at other peers, as soon as one of them has the container of the node or all
    /// peers have responded.
    async fn remote_drivers(&self, driver: &DriverName, node: &NodeId) -> RemoteDrivers {
        let Some(mut receiver) = self.query_remote_drivers() else {
            return RemoteDrivers::default();
        };
        let has_node = |status: &DriverStatus| status.name == *driver && status.usage_of(node).is_some();
        let state = receiver
            .wait_for(|received| received.completed_at.is_some() || received.drivers.iter().any(has_node))
            .await;

        let received = state.map(|received| RemoteDrivers {
            drivers: received
                .drivers
                .iter()
                .filter(|status| status.name == *driver)
                .cloned()
                .collect(),
            peers: received.peers.clone(),
            completed_at: received.completed_at,
        });
        received.unwrap_or_default()
    }

    /// Queries the drivers of other peers. There is one query at a time: later callers share it, and it continues if
    /// the first caller is gone. Returns `None` if this peer has no link to other peers.
    fn query_remote_drivers(&self) -> Option<watch::Receiver<RemoteDrivers>> {
        self.context.link.as_ref()?;

        let mut cached = sys::lock(&self.remote_drivers);
        if let Some(receiver) = &*cached {
            let is_reusable = match receiver.borrow().completed_at {
                Some(completed_at) => sys::now().saturating_duration_since(completed_at) < CACHE_LIFETIME,
                // Without its sender, the query never completes.
                None => receiver.has_changed().is_ok(),
            };
            if is_reusable {
                return Some(receiver.clone());
            }
        }

        let receiver = self.start_remote_query();
        *cached = Some(receiver.clone());
        Some(receiver)
    }

    /// Asks all living peers for their drivers in the background. The receiver gets each response as it arrives.
    fn start_remote_query(&self) -> watch::Receiver<RemoteDrivers> {
        let mut calls = self.context.call_each(
            &ReportRequest,
            living_peers(&self.context.state.load().peers),
            RESPONSE_TIMEOUT,
        );
        let (sender, receiver) = watch::channel(RemoteDrivers::default());
        sys::spawn(async move {
            while let Some(called) = calls.join_next().await {
                let Ok((peer, Some(report))) = called else { continue };
                sender.send_modify(|state| {
                    state.drivers.extend(report.executor.drivers);
                    state.peers.push(peer);
                });
            }
            sender.send_modify(|state| state.completed_at = Some(sys::now()));
        });
        receiver
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use evenkeel_cluster::catalog::{AppliedCatalog, CatalogBody, CatalogSource, NodeContainer};
    use evenkeel_core::model::{Member, RegionName, Revision};
    use evenkeel_core::sys::Rng;
    use evenkeel_core::sys::command::Program;
    use evenkeel_driver::{Driver, Exec, ExecSettings};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the container engines for peer `ams-1`, whose driver has no nodes. According to the catalog, node `fr`
    /// runs in this container.
    fn engines_with(container: NodeContainer, folder: &Path) -> ContainerEngines {
        let health = json!({ "type": "docker", "driver": container.driver });
        let node = json!({ "id": "fr", "address": container.address });
        let desired = json!({ "pool": [{ "name": "exits", "health": health, "node": [node] }] });
        let mut body = CatalogBody {
            desired: serde_json::from_value(desired).unwrap(),
            ..CatalogBody::default()
        };

        let command = vec!["/bin/sh".to_owned()];
        let program = Program {
            command,
            environment: BTreeMap::new(),
            timeout: Duration::from_secs(60),
        };
        let driver = Exec::new(ExecSettings {
            program,
            probes: false,
            locates: false,
            folder: folder.to_path_buf(),
        });
        let drivers = [(container.driver.clone(), Arc::new(driver) as Arc<dyn Driver>)].into();
        let executor = Executor::new(drivers, folder.to_path_buf(), Rng::from_seed(1));

        body.managed.containers.insert("fr".parse().unwrap(), container);
        let catalog = Arc::new(body.resolve().unwrap().catalog);
        let source = CatalogSource::Committed {
            revision: Revision::ZERO,
            etag: body.etag(),
            body: Arc::new(body),
        };
        let applied = AppliedCatalog {
            source,
            catalog,
            warnings: Arc::default(),
            behind: None,
        };
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        };
        ContainerEngines::new(&PeerContext::new(own, applied).0, executor)
    }

    #[tokio::test]
    async fn a_container_does_not_count_as_stopped_because_its_peer_is_off() {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let driver: DriverName = "exits".parse().unwrap();
        let query = |executor: &str| {
            let (address, executor) = (address.clone(), executor.parse().unwrap());
            let container = NodeContainer {
                address,
                executor,
                driver: driver.clone(),
                former: BTreeMap::new(),
            };
            engines_with(container, folder.path()).of_node(driver.clone(), "fr".parse().unwrap())
        };
        let why = "peer fra-1, whose driver exits runs the container, does not respond";
        assert_eq!(query("fra-1").await, Err(why.to_owned()));
        assert_eq!(
            query("ams-1").await,
            Ok(None),
            "this peer knows that the container has ended"
        );
        drop(listener);
        assert_eq!(
            query("fra-1").await,
            Ok(None),
            "the machine of the other peer is off too"
        );
    }
}
