//! The work of an inviting peer for `join --carry-to`, before that machine changes anything.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use evenkeel_cluster::catalog::{Author, CatalogHandle, CatalogWriteError};
use evenkeel_cluster::link::QuicLink;
use evenkeel_core::model::{PeerId, RegionName};
use evenkeel_core::sys;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::JoinSet;

/// Time for which the traffic port stays open for a test.
const TEST_PORT_TIME: Duration = Duration::from_secs(20);

/// A request of a machine that has a valid invitation.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum GuestRequest {
    OpenTrafficPort,
    PrivateRegion(RegionName),
}

/// The reason why a [`GuestRequest`] has failed.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct GuestRequestError {
    pub(super) message: String,
    pub(super) hint: String,
}

/// Executes the requests that come with one invitation.
pub(super) struct GuestService {
    catalog: CatalogHandle,
    traffic_address: SocketAddr,
    /// The task that keeps the port open for the latest test.
    test_port: Mutex<JoinSet<()>>,
}

impl GuestService {
    pub(super) fn new(catalog: CatalogHandle, traffic_address: SocketAddr) -> Self {
        Self {
            catalog,
            traffic_address,
            test_port: Mutex::default(),
        }
    }

    pub(super) async fn handle(&self, guest: &PeerId, request: Value) -> Result<(), GuestRequestError> {
        let request: GuestRequest = serde_json::from_value(request).map_err(|_| GuestRequestError {
            message: "the inviting peer does not know this request".to_owned(),
            hint: "Install the same version on both machines.".to_owned(),
        })?;

        match request {
            GuestRequest::OpenTrafficPort => self.open_traffic_port(),
            GuestRequest::PrivateRegion(region) => self.make_private(region, guest).await,
        }
    }

    fn open_traffic_port(&self) -> Result<(), GuestRequestError> {
        match QuicLink::open_test_port(self.traffic_address, TEST_PORT_TIME) {
            Ok(open_port) => {
                let mut task = JoinSet::new();
                task.spawn(open_port);
                *sys::lock(&self.test_port) = task;
                Ok(())
            }
            // If the trunks have the port, they respond to the test.
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(()),
            Err(error) => Err(GuestRequestError {
                message: format!(
                    "the inviting peer cannot listen on {} (UDP): {error}",
                    self.traffic_address
                ),
                hint: "Set another `cluster.traffic_port` there.".to_owned(),
            }),
        }
    }

    async fn make_private(&self, region: RegionName, guest: &PeerId) -> Result<(), GuestRequestError> {
        let author = Author::new(&format!("join of {guest}"));
        let Err(error) = self.catalog.make_region_private(region, guest, author).await else {
            return Ok(());
        };

        let hint = match error {
            CatalogWriteError::Conflict { .. } => "Correct that, and run the command again.",
            _ => "See `evenkeel health` on the inviting machine, and run the command again.",
        };
        Err(GuestRequestError {
            message: error.to_string(),
            hint: hint.to_owned(),
        })
    }
}
