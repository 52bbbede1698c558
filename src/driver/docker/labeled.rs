//! Follows the containers that users start with a label, so that they get traffic. Nothing here changes a container.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::{Duration, Instant};

use evenkeel_core::http_client::percent_encode;
use evenkeel_core::sys::{self, NameResolver};
use futures_util::{Stream, StreamExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{sleep, sleep_until};

use super::api_types::{ContainerInspectResponse, ContainerStatus, ContainerSummary, HostConfig, NetworkSettings};
use super::client::{DockerClient, DockerError, LIFE_EVENTS, encode_filters};
use super::container::{NODE_LABEL, is_container_id, read_health, read_name};
use super::settings::EngineAddress;
use super::wire::DockerTransport;

/// Interval at which the containers are listed without an event.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the containers of Podman are inspected. It has no event for the beginning of a stop, and that of a
/// health check comes before its result. A list would write a line into its journal for each container.
const INSPECT_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Time after which a container that has survived its stop signal counts as running again.
const STOPPING_MAX: Duration = Duration::from_secs(300);
/// Further events after which the list may be different.
const STATE_EVENTS: [&str; 5] = ["kill", "pause", "unpause", "rename", "health_status"];
/// Signals that reload most programs and stop some, by their names and numbers.
const RELOAD_SIGNALS: [(&str, &str); 4] = [("HUP", "1"), ("USR1", "10"), ("USR2", "12"), ("WINCH", "28")];

/// Containers by their ids.
type Containers = BTreeMap<String, LabeledContainer>;

/// A container that has one of the requested labels.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LabeledContainer {
    /// Id that the engine has given to the container.
    pub id: String,
    /// Name of the container.
    pub name: String,
    /// Image of the container, as the user has named it.
    pub image: String,
    /// Creation time, in seconds since 1970.
    pub created_s: i64,
    /// All labels of the container.
    pub labels: HashMap<String, String>,
    /// True if the container runs, and its stop has not begun.
    pub is_running: bool,
    /// Result of the container's own health check, false until it first succeeds; `None` if it has none.
    pub is_healthy: Option<bool>,
    /// True if the container uses the network of its machine.
    pub has_host_network: bool,
    /// The container whose network this one uses, and whose addresses and ports it has.
    pub network_owner: Option<String>,
    /// Address of the container by the name of each of its networks.
    pub networks: BTreeMap<String, IpAddr>,
    /// The TCP ports that the container exposes or publishes, sorted.
    pub ports: Vec<ContainerPort>,
}

/// A TCP port of a container.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ContainerPort {
    /// The port inside the container.
    pub inner: u16,
    /// The address on the machine at which the port is published.
    pub published: Option<SocketAddr>,
}

impl ContainerPort {
    fn new(inner: u16, ip: Option<String>, public: Option<u16>) -> Self {
        // Podman names no address if the port is published on all of them.
        let ip = ip.and_then(|ip| ip.parse().ok()).unwrap_or(IpAddr::from([0; 4]));
        Self {
            inner,
            published: public.filter(|port| *port != 0).map(|port| SocketAddr::new(ip, port)),
        }
    }
}

impl LabeledContainer {
    /// Converts an entry of the engine's container list. Returns `None` if the entry lacks a valid id or labels, or if
    /// [`NODE_LABEL`] shows that a driver manages the container.
    fn from_summary(summary: ContainerSummary) -> Option<Self> {
        let id = summary.id.filter(|id| is_container_id(id))?;
        let labels = summary.labels.filter(|labels| !labels.contains_key(NODE_LABEL))?;

        let network_mode = read_network_mode(summary.host_config);
        let all_ports = summary.ports.unwrap_or_default().into_iter();
        let tcp_ports = all_ports.filter(|port| matches!(port.protocol.as_deref(), None | Some("" | "tcp")));
        let mut ports: Vec<_> = tcp_ports
            .map(|port| ContainerPort::new(port.private_port, port.ip, port.public_port))
            .collect();
        ports.sort_unstable();

        Some(Self {
            name: read_name(summary.names, &id),
            id,
            image: summary.image.unwrap_or_default(),
            created_s: summary.created.unwrap_or_default(),
            labels,
            is_running: matches!(summary.state, Some(ContainerStatus::Running)),
            is_healthy: read_health(summary.health, summary.status.as_deref()),
            has_host_network: network_mode == "host",
            network_owner: network_mode.strip_prefix("container:").map(str::to_owned),
            networks: read_networks(&summary.network_settings.unwrap_or_default()),
            ports,
        })
    }

    /// Adds what the list lacks about the network, from the details of this container or of the owner of its network.
    fn add_network(&mut self, details: ContainerInspectResponse) {
        self.has_host_network = read_network_mode(details.host_config) == "host";
        let settings = details.network_settings.unwrap_or_default();
        if self.networks.is_empty() {
            self.networks = read_networks(&settings);
        }

        if self.ports.iter().any(|port| port.published.is_some()) {
            return;
        }
        for (name, bindings) in settings.ports.unwrap_or_default() {
            let Some(inner) = name.strip_suffix("/tcp").and_then(|port| port.parse().ok()) else {
                continue;
            };
            for binding in bindings.unwrap_or_default() {
                let public = binding.host_port.and_then(|port| port.parse().ok());
                self.ports.push(ContainerPort::new(inner, binding.host_ip, public));
            }
            self.ports.push(ContainerPort { inner, published: None });
        }

        self.ports.sort_unstable();
        self.ports.dedup();
    }
}

fn read_network_mode(config: Option<HostConfig>) -> String {
    config.and_then(|config| config.network_mode).unwrap_or_default()
}

fn read_networks(settings: &NetworkSettings) -> BTreeMap<String, IpAddr> {
    let networks = settings.networks.iter().flatten().filter_map(|(name, network)| {
        let addresses = [&network.ip_address, &network.global_ipv6_address];
        let ip: IpAddr = addresses.into_iter().flatten().find_map(|ip| ip.parse().ok())?;
        Some((name.clone(), ip))
    });
    networks.collect()
}

/// Publishes the containers that have one of `labels` whenever they may have changed, or the error of the engine, while
/// the future is polled.
pub async fn watch_labeled(
    engine: EngineAddress,
    labels: &[&str],
    publish: impl Fn(Result<Vec<LabeledContainer>, String>) + Sync,
) {
    let wire = DockerTransport::new(engine, NameResolver::from_system_files());
    loop {
        let Err(error) = watch_engine(&wire, labels, &publish).await;
        publish(Err(error.to_string()));
        sleep(RECONNECT_DELAY).await;
    }
}

/// Publishes the containers with one of these labels after each change, until the connection to the engine fails.
async fn watch_engine(
    wire: &DockerTransport,
    labels: &[&str],
    publish: &(impl Fn(Result<Vec<LabeledContainer>, String>) + Sync),
) -> Result<Infallible, DockerError> {
    let client = DockerClient::connect(wire, ()).await?;

    // The stream connects only when it is first polled, after the first listing. `since` makes the engine replay the
    // events that happen in between.
    let actions = [LIFE_EVENTS, STATE_EVENTS].concat();
    let filters = encode_filters(&json!({ "type": ["container"], "event": actions }));
    let mut events = pin!(client.stream_events(format!("since={}&filters={filters}", sys::wall_now_ms() / 1_000)));

    let containers = list_containers(&client, labels, &Containers::new()).await?;
    let mut watch = EngineWatch {
        containers,
        stopping: HashMap::new(),
        next_list_at: sys::now() + LIST_INTERVAL,
    };

    loop {
        watch.stopping.retain(|_, since| sys::now() < *since + STOPPING_MAX);
        publish(Ok(watch.containers_to_publish()));
        watch.wait_for_update(&client, labels, &mut events, publish).await?;
    }
}

/// The state of [`watch_engine`] during one connection to the engine.
struct EngineWatch {
    containers: Containers,
    /// The time at which each container got its stop signal, by container id.
    stopping: HashMap<String, Instant>,
    next_list_at: Instant,
}

impl EngineWatch {
    /// Returns all containers. A container counts as stopped from the time of its stop signal.
    fn containers_to_publish(&self) -> Vec<LabeledContainer> {
        let containers = self.containers.values().map(|container| LabeledContainer {
            is_running: container.is_running && !self.stopping.contains_key(&container.id),
            ..container.clone()
        });
        containers.collect()
    }

    /// Follows the engine until there is something to publish: a new list, new details from Podman, or a stop signal.
    /// If listing fails, publishes the error and keeps waiting.
    async fn wait_for_update(
        &mut self,
        client: &DockerClient<'_, ()>,
        labels: &[&str],
        events: &mut (impl Stream<Item = Result<Value, DockerError>> + Unpin),
        publish: &(impl Fn(Result<Vec<LabeledContainer>, String>) + Sync),
    ) -> Result<(), DockerError> {
        let next_inspection_at = sys::now() + INSPECT_INTERVAL;
        loop {
            tokio::select! {
                biased;
                Some(event) = events.next() => {
                    let event = event?;
                    let has_stop_begun = self.apply_event(client, labels, &event).await;
                    if has_stop_begun {
                        return Ok(());
                    }
                }
                () = sleep_until(self.next_list_at.into()) => {
                    match list_containers(client, labels, &self.containers).await {
                        Ok(listed) => {
                            self.containers = listed;
                            self.next_list_at = sys::now() + LIST_INTERVAL;
                            return Ok(());
                        }
                        // An engine that shuts down takes no requests, but still reports the stops of its containers.
                        Err(error) => {
                            publish(Err(error.to_string()));
                            self.next_list_at = sys::now() + RECONNECT_DELAY;
                        }
                    }
                }
                () = sleep_until(next_inspection_at.into()), if client.is_podman => {
                    return add_podman_details(client, &mut self.containers).await;
                }
            }
        }
    }

    /// Applies an event about a labeled container, or about a container whose network a labeled container shares.
    /// Returns true if that container has begun to stop. Ignores other events.
    async fn apply_event(&mut self, client: &DockerClient<'_, ()>, labels: &[&str], event: &Value) -> bool {
        let id = event["Actor"]["ID"].as_str().unwrap_or_default();
        let attributes = &event["Actor"]["Attributes"];
        let owns_network = self
            .containers
            .values()
            .any(|container| container.network_owner.as_deref() == Some(id));
        let has_label = labels.iter().any(|label| !attributes[label].is_null());
        let is_relevant = is_container_id(id) && (owns_network || has_label);
        if !is_relevant {
            return false;
        }

        // After a relevant event, the next list is due at once.
        self.next_list_at = self.next_list_at.min(sys::now());

        let has_stop_begun = event["Action"] == "kill" && is_stop_signal(client, id, &attributes["signal"]).await;
        if has_stop_begun {
            self.stopping.insert(id.to_owned(), sys::now());
        } else if event["Action"] == "start" {
            self.stopping.remove(id);
        }
        has_stop_begun
    }
}

/// Lists the containers that have one of `labels`, and adds the details that the engine's list lacks.
async fn list_containers(
    client: &DockerClient<'_, ()>,
    labels: &[&str],
    previous_list: &Containers,
) -> Result<Containers, DockerError> {
    let mut containers = Containers::new();
    for label in labels {
        let listed = client.list_summaries(&json!({ "label": [label] })).await?;
        for container in listed.into_iter().filter_map(LabeledContainer::from_summary) {
            // A proxy of the engine may ignore the filter.
            if container.labels.contains_key(*label) {
                containers.insert(container.id.clone(), container);
            }
        }
    }

    restore_image_names(client, &mut containers, previous_list).await?;
    add_shared_networks(client, &mut containers).await?;
    if client.is_podman {
        add_podman_details(client, &mut containers).await?;
    }
    Ok(containers)
}

/// Replaces image ids by image names. After a tag such as "app:latest" has moved to a newer image, the engine lists
/// older containers with only the id of their image.
async fn restore_image_names(
    client: &DockerClient<'_, ()>,
    containers: &mut Containers,
    previous_list: &Containers,
) -> Result<(), DockerError> {
    for container in containers
        .values_mut()
        .filter(|container| container.image.starts_with("sha256:"))
    {
        container.image = match previous_list.get(&container.id) {
            Some(previous) => previous.image.clone(),
            None => read_config(client, &container.id, "Image").await?,
        };
    }
    Ok(())
}

/// Gives each running container with `--network container:OWNER` the addresses of OWNER. If OWNER is a name, replaces
/// the name by the id, which events use.
async fn add_shared_networks(client: &DockerClient<'_, ()>, containers: &mut Containers) -> Result<(), DockerError> {
    for container in containers.values_mut().filter(|container| container.is_running) {
        let Some(owner) = &container.network_owner else {
            continue;
        };
        let details: ContainerInspectResponse = read_details(client, owner).await?;
        if let Some(owner_id) = &details.id {
            container.network_owner = Some(owner_id.clone());
        }
        container.add_network(details);
    }
    Ok(())
}

/// Updates the state of the running containers, and adds what the list of Podman lacks.
async fn add_podman_details(client: &DockerClient<'_, ()>, containers: &mut Containers) -> Result<(), DockerError> {
    for container in containers.values_mut().filter(|container| container.is_running) {
        let mut details: ContainerInspectResponse = read_details(client, &container.id).await?;
        let Some(state) = details.state.take() else { continue };
        container.is_running = matches!(state.status, Some(ContainerStatus::Running));
        container.is_healthy = read_health(state.health, None);
        if container.network_owner.is_none() {
            container.add_network(details);
        }
    }
    Ok(())
}

/// Returns true if the signal in an event begins the stop of a container. Podman names no signal, and its stops have no
/// such event.
async fn is_stop_signal(client: &DockerClient<'_, ()>, id: &str, signal: &Value) -> bool {
    let Some((name, number)) = RELOAD_SIGNALS.iter().find(|(_, number)| signal == number) else {
        return !signal.is_null();
    };
    // An engine that takes no requests is shutting down.
    let Ok(stop_signal) = read_config(client, id, "StopSignal").await else {
        return true;
    };
    [*name, *number].contains(&stop_signal.to_ascii_uppercase().trim_start_matches("SIG"))
}

/// Returns a text of the configuration of a container. It is empty if it is not set, or if the container is gone.
async fn read_config(client: &DockerClient<'_, ()>, id: &str, key: &str) -> Result<String, DockerError> {
    let details: Value = read_details(client, id).await?;
    Ok(details["Config"][key].as_str().unwrap_or_default().to_owned())
}

/// Returns the details of the container with this id or name. They are empty if the container is gone.
async fn read_details<T: Default + DeserializeOwned>(
    client: &DockerClient<'_, ()>,
    id: &str,
) -> Result<T, DockerError> {
    match client.read(&format!("/containers/{}/json", percent_encode(id))).await {
        Err(error) if error.is_not_found() => Ok(T::default()),
        result => result,
    }
}
