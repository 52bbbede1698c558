//! The probe of a server.

use std::fmt::Display;
use std::time::Duration;

use evenkeel_core::http_client;
use evenkeel_core::model::ServerAddress;
use tokio::time::timeout;

use super::super::effect::{EffectError, EffectResult, EffectServer};
use super::Docker;

/// Maximum time to connect to a server.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

impl Docker {
    /// Connects to a server to which a node could move.
    pub(super) async fn probe(&self, server: Option<&EffectServer>) -> Result<EffectResult, EffectError> {
        let not_probed = |why: &str| Ok(EffectResult { address: None, note: format!("not probed: {why}") });
        let Some(server) = server else { return not_probed("the plan has no server") };
        let cannot = |why: &dyn Display| {
            EffectError::new(format!("cannot connect to server {} at {}: {why}", server.id, server.address))
        };
        let address: ServerAddress = server.address.parse().map_err(|error| cannot(&error))?;
        let Some(port) = address.port else {
            return not_probed(&format!("the address of server {} has no port", server.id));
        };
        let limit = CONNECT_TIME_MAX.min(self.settings.start_timeout);
        let connected = timeout(limit, http_client::connect(&address.host, port.get(), &self.names)).await;
        let connected = connected.map_err(|_| cannot(&format!("no response within {} s", limit.as_secs())))?;
        connected.map_err(|error| cannot(&error))?;
        Ok(EffectResult {
            address: None,
            note: format!("server {} accepts connections at {}", server.id, server.address),
        })
    }
}
