//! Responses of a Docker engine, with the fields that the driver reads. The names are those of the API of the engine.
//! Aliases are the words of Podman.

use std::collections::HashMap;

use serde::Deserialize;

/// An entry in the list of containers.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerSummary {
    pub(super) id: Option<String>,
    pub(super) names: Option<Vec<String>>,
    pub(super) image: Option<String>,
    pub(super) created: Option<i64>,
    pub(super) ports: Option<Vec<PortSummary>>,
    pub(super) labels: Option<HashMap<String, String>>,
    pub(super) state: Option<ContainerStatus>,
    /// State and health as a text for people.
    pub(super) status: Option<String>,
    pub(super) health: Option<ContainerHealth>,
    pub(super) host_config: Option<HostConfig>,
    pub(super) network_settings: Option<NetworkSettings>,
}

/// The details of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerInspectResponse {
    pub(super) id: Option<String>,
    pub(super) state: Option<ContainerState>,
    pub(super) config: Option<ContainerConfig>,
    pub(super) host_config: Option<HostConfig>,
    pub(super) network_settings: Option<NetworkSettings>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerState {
    pub(super) status: Option<ContainerStatus>,
    pub(super) health: Option<ContainerHealth>,
    pub(super) exit_code: Option<i64>,
    #[serde(rename = "OOMKilled")]
    pub(super) oom_killed: Option<bool>,
    pub(super) started_at: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ContainerStatus {
    #[serde(rename = "", alias = "unknown")]
    Unknown,
    #[serde(alias = "configured", alias = "initialized")]
    Created,
    Running,
    Paused,
    Restarting,
    Stopping,
    Removing,
    #[serde(alias = "stopped")]
    Exited,
    Dead,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerHealth {
    pub(super) status: Option<ContainerHealthStatus>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ContainerHealthStatus {
    #[serde(rename = "none", alias = "")]
    NoCheck,
    #[serde(alias = "reset")]
    Starting,
    Healthy,
    #[serde(alias = "stopped")]
    Unhealthy,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerConfig {
    pub(super) labels: Option<HashMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HostConfig {
    pub(super) network_mode: Option<String>,
    pub(super) nano_cpus: Option<i64>,
    pub(super) cpu_quota: Option<i64>,
    pub(super) cpu_period: Option<i64>,
    pub(super) cpuset_cpus: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NetworkSettings {
    pub(super) networks: Option<HashMap<String, EndpointSettings>>,
    /// Published ports by the port of the container, such as `80/tcp`. The list of containers does not have them.
    pub(super) ports: Option<HashMap<String, Option<Vec<PortBinding>>>>,
}

/// The addresses of a container on one network.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct EndpointSettings {
    #[serde(rename = "IPAddress")]
    pub(super) ip_address: Option<String>,
    #[serde(rename = "IPPrefixLen")]
    pub(super) ip_prefix_len: Option<i64>,
    #[serde(rename = "Gateway")]
    pub(super) gateway: Option<String>,
    #[serde(rename = "GlobalIPv6Address")]
    pub(super) global_ipv6_address: Option<String>,
    #[serde(rename = "GlobalIPv6PrefixLen")]
    pub(super) global_ipv6_prefix_len: Option<i64>,
    #[serde(rename = "IPv6Gateway")]
    pub(super) ipv6_gateway: Option<String>,
}

/// A published port in the list of containers.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PortSummary {
    #[serde(rename = "IP")]
    pub(super) ip: Option<String>,
    pub(super) private_port: u16,
    pub(super) public_port: Option<u16>,
    /// `tcp`, `udp` or `sctp`.
    #[serde(rename = "Type")]
    pub(super) protocol: Option<String>,
}

/// A published port in the details of a container.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PortBinding {
    pub(super) host_ip: Option<String>,
    pub(super) host_port: Option<String>,
}

/// The resource usage of a container.
#[derive(Debug, Default, Deserialize)]
pub(super) struct ContainerStatsResponse {
    pub(super) cpu_stats: Option<ContainerCpuStats>,
    pub(super) memory_stats: Option<ContainerMemoryStats>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ContainerCpuStats {
    pub(super) cpu_usage: Option<ContainerCpuUsage>,
    pub(super) system_cpu_usage: Option<u64>,
    pub(super) online_cpus: Option<u32>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ContainerCpuUsage {
    pub(super) total_usage: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ContainerMemoryStats {
    pub(super) usage: Option<u64>,
    pub(super) stats: Option<HashMap<String, u64>>,
}
