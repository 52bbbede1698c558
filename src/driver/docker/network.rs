//! The network that the driver creates for the containers of a pool.
//!
//! An engine frees the address of a container before it reports that the container has ended. In a network that others
//! use too, any container that starts in between would get the address, and with it the traffic of the node.

use std::collections::BTreeMap;

use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::PoolName;
use serde_json::{Value, json};

use super::Docker;
use super::client::{DockerClient, DockerError};
use super::container::network_labels;
use super::settings::PublishMode;

/// Options that users set for an engine, but that it applies only to its default network.
const INHERITED_OPTIONS: [&str; 2] = ["com.docker.network.driver.mtu", "com.docker.network.bridge.enable_icc"];
/// Number of characters of the cluster's id in the name of a network.
const CLUSTER_CHARS: usize = 8;

impl Docker {
    /// Returns the network in which a new container of this pool has its address, and creates it if the settings name
    /// none. `None`: the default network of the engine.
    pub(super) async fn ensure_first_network(
        &self,
        client: &DockerClient<'_>,
        pool: &PoolName,
    ) -> Result<Option<String>, DockerError> {
        // With a published port, no request goes to the address of the container.
        if !self.settings.networks.is_empty() || self.settings.publish != PublishMode::Nowhere {
            return Ok(self.settings.networks.first().cloned());
        }

        let cluster: String = self.owner.cluster_id().chars().take(CLUSTER_CHARS).collect();
        let name = format!("evenkeel.{pool}.{}.{cluster}", self.owner.peer);

        // Plans of several regions run at once, and Docker before 25 would create two networks of the same name.
        let _creating = self.network_creation.lock().await;
        match client
            .read::<Value>(&format!("/networks/{}", percent_encode(&name)))
            .await
        {
            Ok(_) => return Ok(Some(name)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }

        let body = json!({
            "Name": name,
            "CheckDuplicate": true,
            "Options": inherited_options(client).await,
            "Labels": network_labels(pool, &self.settings.image, &self.owner),
        });
        client.create_network(&body).await?;
        Ok(Some(name))
    }
}

async fn inherited_options(client: &DockerClient<'_>) -> BTreeMap<&'static str, String> {
    // An engine may have no default network, and Podman rejects options that it does not know.
    let default_network = if client.is_podman {
        Value::Null
    } else {
        client.read("/networks/bridge").await.unwrap_or_default()
    };
    let option = |name: &'static str| Some((name, default_network["Options"][name].as_str()?.to_owned()));
    INHERITED_OPTIONS.into_iter().filter_map(option).collect()
}
