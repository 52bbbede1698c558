//! The network that the driver creates for the containers of a pool, and their fixed addresses in it.
//!
//! An engine frees the address of a container before it reports that the container has ended. Any container of the same
//! network that starts in between would get the address, and with it the traffic of the node. The network keeps foreign
//! containers away. Fixed addresses keep the containers of the pool apart, which may be exits in different countries. A
//! network for each region would too, but Docker has addresses for only about 30 networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::{Cidr, PlanId, PoolName};
use serde_json::{Value, json};

use super::super::effect::Effect;
use super::Docker;
use super::client::{DockerClient, DockerError};
use super::container::{ADDRESS_LABEL, network_labels};
use super::name_servers::find_name_servers;
use super::settings::PublishMode;

/// Options that users set for an engine, but that it applies only to its default network.
const INHERITED_OPTIONS: [&str; 2] = ["com.docker.network.driver.mtu", "com.docker.network.bridge.enable_icc"];
/// Number of characters of the cluster's id in the name of a network.
const CLUSTER_CHARS: usize = 8;
/// Number of attempts to create a network. Another program may take its subnet while that is free.
const CREATE_ATTEMPTS: usize = 3;

/// The network in which a new container has the address of its node.
pub(super) struct FirstNetwork {
    pub(super) name: String,
    /// `None`: the engine chooses the address.
    pub(super) address: Option<Ipv4Addr>,
    /// Empty: the engine chooses them.
    pub(super) name_servers: Vec<IpAddr>,
}

/// The reason why a container gets no address in the network of its pool.
#[derive(Debug, thiserror::Error)]
pub(super) enum NetworkError {
    #[error("its pool needs a network, but {0}; remove unused networks, or set `networks` of the driver")]
    Engine(#[from] DockerError),
    #[error("network {0} has no free IPv4 address; remove unused containers, or set `networks` of the driver")]
    NoAddress(String),
}

impl Docker {
    /// Returns true if the driver creates the networks of its containers. With a published port, no request goes to the
    /// address of a container. Podman uses a freed address last, and would send DNS queries past the VPN of an exit.
    pub(super) fn creates_networks(&self, client: &DockerClient<'_>) -> bool {
        self.settings.networks.is_empty() && self.settings.publish == PublishMode::Nowhere && !client.is_podman
    }

    /// Returns the first network of the container for an effect, and creates it if the settings name none. `None`: the
    /// default network of the engine. The caller holds `address_choice` until the container exists.
    pub(super) async fn ensure_first_network(
        &self,
        client: &DockerClient<'_>,
        effect: &Effect,
    ) -> Result<Option<FirstNetwork>, NetworkError> {
        if !self.creates_networks(client) {
            let name = self.settings.networks.first().cloned();
            return Ok(name.map(|name| FirstNetwork {
                name,
                address: None,
                name_servers: Vec::new(),
            }));
        }

        let pool = &effect.node.pool;
        let cluster: String = self.owner.cluster_id().chars().take(CLUSTER_CHARS).collect();
        let name = format!("evenkeel.{pool}.{}.{cluster}", self.owner.peer);
        let subnet = match read_subnet(client, &name).await {
            Err(NetworkError::Engine(error)) if error.is_not_found() => {
                self.create_network(client, &name, pool).await?
            }
            subnet => subnet?,
        };

        let taken = fixed_addresses(client).await?;
        let Some(address) = choose_address(subnet, &taken, effect.plan_id) else {
            return Err(NetworkError::NoAddress(name));
        };
        Ok(Some(FirstNetwork {
            name,
            address: Some(address),
            name_servers: find_name_servers().await,
        }))
    }

    /// Creates the network of a pool, and returns its subnet. Docker accepts fixed addresses only if the creator of the
    /// network has named the subnet, and only Docker knows a free one. So a first network finds it.
    async fn create_network(
        &self,
        client: &DockerClient<'_>,
        name: &str,
        pool: &PoolName,
    ) -> Result<Cidr, NetworkError> {
        let labels = network_labels(pool, &self.settings.image, &self.owner);
        let options = inherited_options(client).await;
        let trial_name = format!("{name}.trial");
        let trial = json!({ "Name": trial_name, "CheckDuplicate": true, "Labels": labels });
        // A crash may have left it.
        client.remove_network(&trial_name).await?;

        let mut attempt = 1;
        loop {
            client.create_network(&trial).await?;
            let subnet = read_subnet(client, &trial_name).await;
            client.remove_network(&trial_name).await?;
            let subnet = subnet?;

            let body = json!({
                "Name": name,
                "CheckDuplicate": true,
                "IPAM": { "Config": [{ "Subnet": subnet.to_string() }] },
                "Options": options,
                "Labels": labels,
            });
            match client.create_network(&body).await {
                Ok(()) => return Ok(subnet),
                Err(error) if attempt == CREATE_ATTEMPTS => return Err(error.into()),
                Err(_) => attempt += 1,
            }
        }
    }
}

/// Returns the IPv4 subnet of a network.
async fn read_subnet(client: &DockerClient<'_>, name: &str) -> Result<Cidr, NetworkError> {
    let network: Value = client.read(&format!("/networks/{}", percent_encode(name))).await?;
    let ranges = network["IPAM"]["Config"].as_array().into_iter().flatten();
    ranges
        .filter_map(|range| range["Subnet"].as_str()?.parse::<Cidr>().ok())
        .find(|subnet| !subnet.is_v6())
        .ok_or_else(|| NetworkError::NoAddress(name.to_owned()))
}

/// Returns the fixed addresses of all containers, also of those that have ended: peers may still send requests there.
async fn fixed_addresses(client: &DockerClient<'_>) -> Result<BTreeSet<Ipv4Addr>, DockerError> {
    let containers = client.list_summaries(&json!({ "label": [ADDRESS_LABEL] })).await?;
    Ok(containers
        .into_iter()
        .filter_map(|container| container.labels?.get(ADDRESS_LABEL)?.parse().ok())
        .collect())
}

/// Returns a free address of an IPv4 subnet. The search begins further on for each plan, so that the address of a
/// container that has just been removed stays unused too.
fn choose_address(subnet: Cidr, taken: &BTreeSet<Ipv4Addr>, plan: PlanId) -> Option<Ipv4Addr> {
    // The first two addresses are those of the network and its gateway, and the last one is for broadcasts.
    let (network, broadcast) = subnet.bounds();
    let first = network + 2;
    let count = broadcast.checked_sub(first)?;

    (0..count)
        .map(|step| first + (u128::from(plan.revision()) + step) % count)
        .filter_map(|number| u32::try_from(number).ok())
        .map(Ipv4Addr::from)
        .find(|address| !taken.contains(address))
}

async fn inherited_options(client: &DockerClient<'_>) -> BTreeMap<&'static str, String> {
    // An engine may have no default network.
    let default_network: Value = client.read("/networks/bridge").await.unwrap_or_default();
    let option = |name: &'static str| Some((name, default_network["Options"][name].as_str()?.to_owned()));
    INHERITED_OPTIONS.into_iter().filter_map(option).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_gets_a_free_address_of_a_host() {
        let address = |last| Ipv4Addr::new(172, 20, 0, last);
        for (plan, taken, expected) in [
            (0, &[][..], Some(10)),
            (4, &[], Some(14)),
            (5, &[], Some(10)),
            (4, &[14, 10], Some(11)),
            (1, &[10, 11, 12, 13, 14], None),
        ] {
            let taken = taken.iter().copied().map(address).collect();
            let chosen = choose_address("172.20.0.8/29".parse().unwrap(), &taken, PlanId::of_revision(plan));
            assert_eq!(chosen, expected.map(address), "plan {plan}");
        }
    }
}
