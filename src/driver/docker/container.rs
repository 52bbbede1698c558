//! Containers of nodes: their labels, and the choice of the one that should run.
//!
//! The driver stores no state outside of the engine. If a peer exits during a plan, the states and labels of the
//! containers show how far it came.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::{NodeId, PlanId, PoolName};

use super::super::effect::{Effect, EffectNode};
use super::super::location::{ContainerAddresses, NetworkAddress};
use super::super::owner::ContainerOwner;
use super::api_types::{
    ContainerHealth, ContainerHealthStatus, ContainerInspectResponse, ContainerState, ContainerStatus,
    ContainerSummary, EndpointSettings, PortSummary,
};
use super::settings::PublishMode;

/// Prefix of the labels by which the driver recognizes its containers.
pub(super) const LABEL_PREFIX: &str = "evenkeel.";
/// Id of the node. A container that an operator created needs only this label.
pub(super) const NODE_LABEL: &str = "evenkeel.node";
/// Id of the plan that created the container.
pub(super) const PLAN_LABEL: &str = "evenkeel.intent";
/// Id of the previous container of the node; empty if there was none.
const BEFORE_LABEL: &str = "evenkeel.before";
/// Id of the cluster that created the container.
const CLUSTER_LABEL: &str = "evenkeel.cluster";
/// Id and data folder of the peer whose driver created the container.
const PEER_LABEL: &str = "evenkeel.peer";
const FOLDER_LABEL: &str = "evenkeel.data_dir";
/// Fixed address of the container in the network of its pool. An engine shows none for a container that has ended.
pub(super) const ADDRESS_LABEL: &str = "evenkeel.address";
/// Labels for people, which the driver does not read.
const TERM_LABEL: &str = "evenkeel.term";
const POOL_LABEL: &str = "evenkeel.pool";
const REGION_LABEL: &str = "evenkeel.region";
const SERVER_LABEL: &str = "evenkeel.server";
const IMAGE_LABEL: &str = "evenkeel.image";

/// Maximum number of addresses that are read of one container.
const ADDRESSES_MAX: usize = 16;

/// Maximum length of a container id, in bytes.
const ID_BYTES_MAX: usize = 128;

/// Maximum number of characters of a container name in messages.
const NAME_CHARS_MAX: usize = 128;

/// A container in the list of the engine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Container {
    /// Id that the engine has given to the container.
    pub(super) id: String,
    /// Name of the container, for messages.
    pub(super) name: String,
    /// Id of the node that runs in the container.
    pub(super) node: NodeId,
    /// Id of the plan that created it; `None` if an operator or a previous cluster of the peer did.
    pub(super) plan_id: Option<PlanId>,
    /// Id of the previous container, from the label.
    pub(super) before: Option<String>,
    /// Creation time, in seconds since 1970.
    pub(super) created_s: i64,
    /// State of the container in the list.
    pub(super) state: ContainerPhase,
    /// Result of the health check, false until it first succeeds; `None` if the container has no health check.
    pub(super) is_healthy: Option<bool>,
    /// Addresses of the container in the list.
    pub(super) location: ContainerAddresses,
    /// True if the container uses the network of another one.
    pub(super) shares_network: bool,
}

/// The state of a container.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ContainerPhase {
    /// Created and never started.
    New,
    /// Running, or about to run again without a request.
    Up,
    /// Stopped.
    Ended,
    /// Being removed.
    Going,
}

impl Container {
    /// Reads an entry of the list. Returns `None` if it is not the container of a node: a proxy of the engine may
    /// ignore the filter of the request, so the labels are checked again.
    ///
    /// `port` is the port of the node inside the container.
    pub(super) fn from_summary(summary: ContainerSummary, port: u16, owner: &ContainerOwner) -> Option<Self> {
        let labels = relevant_labels(summary.labels, owner);
        let networks = summary
            .network_settings
            .and_then(|settings| settings.networks)
            .unwrap_or_default();
        let location = read_addresses(&networks, summary.ports.unwrap_or_default(), port);
        let network_mode = summary.host_config.and_then(|config| config.network_mode);
        let id = summary.id.filter(|id| is_container_id(id))?;

        Some(Self {
            name: read_name(summary.names, &id),
            id,
            node: labels.get(NODE_LABEL)?.parse().ok()?,
            plan_id: read_plan_id(&labels),
            before: labels.get(BEFORE_LABEL).cloned(),
            created_s: summary.created.unwrap_or_default(),
            state: match summary.state? {
                ContainerStatus::Created => ContainerPhase::New,
                ContainerStatus::Running
                | ContainerStatus::Paused
                | ContainerStatus::Restarting
                | ContainerStatus::Stopping => ContainerPhase::Up,
                ContainerStatus::Exited | ContainerStatus::Unknown => ContainerPhase::Ended,
                ContainerStatus::Removing | ContainerStatus::Dead => ContainerPhase::Going,
            },
            is_healthy: read_health(summary.health, summary.status.as_deref()),
            location,
            shares_network: network_mode.is_some_and(|mode| mode.starts_with("container:")),
        })
    }

    /// Returns true if the peer created the container in its previous cluster, before its data folder was cleared.
    pub(super) fn is_of_previous_cluster(&self) -> bool {
        self.before.is_some() && self.plan_id.is_none()
    }

    /// Returns the sort key for the order in which containers ran their node: first those of operators, then by plan.
    fn sort_key(&self) -> (Option<PlanId>, i64) {
        (self.plan_id, self.created_s)
    }
}

fn read_addresses(
    networks: &HashMap<String, EndpointSettings>,
    ports: Vec<PortSummary>,
    port: u16,
) -> ContainerAddresses {
    // Sorted by name, so that the order is always the same.
    let networks: BTreeMap<&String, &EndpointSettings> = networks.iter().collect();
    let in_networks = networks.into_values().flat_map(read_network_addresses).flatten();

    let published = ports
        .into_iter()
        .filter(|entry| entry.private_port == port && matches!(entry.protocol.as_deref(), None | Some("" | "tcp")))
        .filter_map(|entry| Some(SocketAddr::new(entry.ip?.parse().ok()?, entry.public_port?)));

    ContainerAddresses {
        networks: in_networks.take(ADDRESSES_MAX).collect(),
        published: published.take(ADDRESSES_MAX).collect(),
    }
}

/// Returns the IPv4 and the IPv6 address of a container on one network.
fn read_network_addresses(network: &EndpointSettings) -> [Option<NetworkAddress>; 2] {
    let parse = |ip: &Option<String>, prefix: Option<i64>, gateway: &Option<String>| {
        Some(NetworkAddress {
            ip: ip.as_ref()?.parse().ok()?,
            prefix: u8::try_from(prefix?).ok()?,
            gateway: gateway.as_ref().and_then(|gateway| gateway.parse().ok()),
        })
    };

    [
        parse(&network.ip_address, network.ip_prefix_len, &network.gateway),
        parse(
            &network.global_ipv6_address,
            network.global_ipv6_prefix_len,
            &network.ipv6_gateway,
        ),
    ]
}

/// Returns the name of a container in the list.
pub(super) fn read_name(names: Option<Vec<String>>, id: &str) -> String {
    let name = names.unwrap_or_default().into_iter().next().unwrap_or_default();
    let name = truncate_line(name.trim_start_matches('/'), NAME_CHARS_MAX);
    if name.is_empty() { short_id(id).to_owned() } else { name }
}

/// Returns the result of the health check of a container in the list; `None`: it has none.
pub(super) fn read_health(health: Option<ContainerHealth>, status: Option<&str>) -> Option<bool> {
    match health.and_then(|health| health.status) {
        Some(ContainerHealthStatus::Healthy) => Some(true),
        Some(ContainerHealthStatus::Starting | ContainerHealthStatus::Unhealthy) => Some(false),
        Some(ContainerHealthStatus::NoCheck) => None,
        // Old engines report the health only in the status text.
        None => parse_is_healthy(status.unwrap_or_default()),
    }
}

fn parse_is_healthy(status: &str) -> Option<bool> {
    if status.ends_with("(healthy)") {
        Some(true)
    } else if status.ends_with("(unhealthy)") || status.ends_with("(health: starting)") {
        Some(false)
    } else {
        None
    }
}

/// Returns the labels of a container that this owner may use: none if another cluster created it, and not the plan if
/// the peer itself did before its data folder was cleared. A container without an owner belongs to every cluster.
fn relevant_labels(labels: Option<HashMap<String, String>>, owner: &ContainerOwner) -> HashMap<String, String> {
    let mut labels = labels.unwrap_or_default();
    let [cluster, peer, folder] = owner_labels(owner).map(|(label, own)| labels.get(label).map(|text| *text == own));
    let former_clusters = (owner.former_clusters)();
    let is_from_before_rename = labels
        .get(CLUSTER_LABEL)
        .is_some_and(|label| former_clusters.iter().any(|former| former.to_string() == *label));

    match (cluster, peer, folder) {
        (None | Some(true), ..) => {}
        // With another folder, the owner is a copy that runs beside the original.
        (_, _, Some(true)) if is_from_before_rename => {}
        (_, Some(true), Some(true)) => drop(labels.remove(PLAN_LABEL)),
        _ => labels.clear(),
    }
    labels
}

fn owner_labels(owner: &ContainerOwner) -> [(&'static str, String); 3] {
    [
        (CLUSTER_LABEL, owner.cluster_id()),
        (PEER_LABEL, owner.peer.to_string()),
        (FOLDER_LABEL, owner.folder.clone()),
    ]
}

fn read_plan_id(labels: &HashMap<String, String>) -> Option<PlanId> {
    labels.get(PLAN_LABEL)?.parse().ok()
}

/// Returns true if the text can be a container id. It becomes part of a URL path, so other characters are rejected.
pub(super) fn is_container_id(text: &str) -> bool {
    !text.is_empty() && text.len() <= ID_BYTES_MAX && text.bytes().all(|b| b.is_ascii_alphanumeric())
}

/// Returns the text as one line without control characters, truncated to `chars_max` characters.
pub(super) fn truncate_line(text: &str, chars_max: usize) -> String {
    let shown: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let line = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// The containers of one node, from the perspective of a plan.
#[derive(Clone, Debug)]
pub(super) struct NodeContainers {
    /// Containers that the plan created. There is only one, unless a person has set the labels.
    pub(super) own: Vec<Container>,
    /// All other containers.
    pub(super) other_containers: Vec<Container>,
    plan_id: PlanId,
}

/// The previous state of a node, before a plan.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum PreviousContainer {
    /// The node had no container before the plan.
    Nothing,
    /// The container that the node had before the plan.
    Container(Container),
}

impl NodeContainers {
    pub(super) fn new(containers: Vec<Container>, plan_id: PlanId) -> Self {
        let (mut own, other_containers): (Vec<_>, Vec<_>) = containers
            .into_iter()
            .partition(|container| container.plan_id == Some(plan_id));
        // A running container comes first, because it is the one to keep.
        own.sort_by_key(|container| (container.state != ContainerPhase::Up, Reverse(container.created_s)));
        Self {
            own,
            other_containers,
            plan_id,
        }
    }

    /// Returns the other containers that are running.
    pub(super) fn other_running_containers(&self) -> impl Iterator<Item = &Container> {
        self.other_containers
            .iter()
            .filter(|container| container.state == ContainerPhase::Up)
    }

    /// Returns the other containers, without those of later plans.
    pub(super) fn earlier_containers(&self) -> impl Iterator<Item = &Container> {
        self.other_containers
            .iter()
            .filter(|container| container.plan_id.is_none_or(|plan_id| plan_id < self.plan_id))
    }

    /// Returns the previous container of the node. It is named in the label of the plan's container. If there is no
    /// such label, the states of the containers show it: a switch creates its container before it stops any other, so
    /// the previous one is still running.
    pub(super) fn previous_container(&self) -> PreviousContainer {
        match self.own.iter().find_map(|own| own.before.as_deref()) {
            Some("") => return PreviousContainer::Nothing,
            Some(id) => {
                if let Some(container) = self.other_containers.iter().find(|container| container.id == id) {
                    return PreviousContainer::Container(container.clone());
                }
            }
            None => {}
        }

        match self.current_container() {
            Some(container) => PreviousContainer::Container(container.clone()),
            None => PreviousContainer::Nothing,
        }
    }

    /// Returns the current container of the node without the plan: a running one, or else that of the latest plan.
    pub(super) fn current_container(&self) -> Option<&Container> {
        let may_have = self
            .earlier_containers()
            .filter(|container| matches!(container.state, ContainerPhase::Up | ContainerPhase::Ended));
        may_have.max_by_key(|container| (container.state == ContainerPhase::Up, container.sort_key()))
    }
}

/// Returns the name of the container that a plan creates.
pub(super) fn container_name(effect: &Effect) -> String {
    format!("{}.{}", effect.node.id, effect.plan_id)
}

/// Returns the labels by which the driver recognizes the container later.
pub(super) fn container_labels(
    effect: &Effect,
    previous_id: Option<&str>,
    owner: &ContainerOwner,
) -> HashMap<String, String> {
    let EffectNode { id, pool, region, .. } = &effect.node;
    let mut labels: HashMap<String, String> = [
        (NODE_LABEL, id.to_string()),
        (PLAN_LABEL, effect.plan_id.to_string()),
        (BEFORE_LABEL, previous_id.unwrap_or_default().to_owned()),
        (TERM_LABEL, effect.term.to_string()),
        (POOL_LABEL, pool.to_string()),
        (REGION_LABEL, region.to_string()),
    ]
    .into_iter()
    .chain(owner_labels(owner))
    .map(|(label, text)| (label.to_owned(), text))
    .collect();

    if let Some(server) = &effect.to {
        labels.insert(SERVER_LABEL.to_owned(), server.id.to_string());
    }
    labels
}

/// Returns the labels that tell people what a network was created for.
pub(super) fn network_labels(pool: &PoolName, image: &str, owner: &ContainerOwner) -> HashMap<&'static str, String> {
    let purpose = [(POOL_LABEL, pool.to_string()), (IMAGE_LABEL, image.to_owned())];
    purpose.into_iter().chain(owner_labels(owner)).collect()
}

/// The details of one container.
#[derive(Clone, Debug)]
pub(super) struct ContainerDetails {
    pub(super) id: String,
    /// Node and plan from the labels.
    pub(super) made_for: (Option<NodeId>, Option<PlanId>),
    state: ContainerState,
    networks: HashMap<String, EndpointSettings>,
    /// Addresses and ports of the machine that the engine forwards to the port of the node.
    published: Vec<(IpAddr, u16)>,
}

/// The progress of a container after its start.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum StartProgress {
    /// The health check of the container succeeded.
    Healthy,
    /// The container is running and has no health check.
    Runs {
        /// Start time in the format of the engine, which changes with a restart.
        since: String,
    },
    /// The container is not ready yet, for this reason.
    Waiting(String),
    /// The health check of the container failed.
    Unhealthy,
    /// The container has stopped, for this reason.
    Ended(String),
}

impl ContainerDetails {
    /// Reads the response of the engine. Returns `None` if it does not describe a container.
    pub(super) fn from_response(
        response: ContainerInspectResponse,
        container_port: u16,
        owner: &ContainerOwner,
    ) -> Option<Self> {
        let labels = relevant_labels(response.config.and_then(|config| config.labels), owner);

        let network = response.network_settings.unwrap_or_default();
        let bindings = network
            .ports
            .unwrap_or_default()
            .remove(&format!("{container_port}/tcp"))
            .flatten()
            .unwrap_or_default();
        let published = bindings.iter().filter_map(|binding| {
            // Without an address, the port is published at all addresses.
            let ip = binding
                .host_ip
                .as_deref()
                .filter(|ip| !ip.is_empty())
                .unwrap_or("0.0.0.0");
            let host_port = binding.host_port.as_deref()?.parse().ok().filter(|&port| port != 0)?;
            Some((ip.parse().ok()?, host_port))
        });

        Some(Self {
            id: response.id.filter(|id| is_container_id(id))?,
            made_for: (
                labels.get(NODE_LABEL).and_then(|node| node.parse().ok()),
                read_plan_id(&labels),
            ),
            state: response.state?,
            networks: network.networks.unwrap_or_default(),
            published: published.collect(),
        })
    }

    pub(super) fn start_progress(&self) -> StartProgress {
        use ContainerStatus as Status;
        let state = &self.state;
        match state.status.unwrap_or(Status::Unknown) {
            Status::Running => match state.health.as_ref().and_then(|health| health.status) {
                Some(ContainerHealthStatus::Healthy) => StartProgress::Healthy,
                Some(ContainerHealthStatus::Unhealthy) => StartProgress::Unhealthy,
                Some(ContainerHealthStatus::Starting) => {
                    StartProgress::Waiting("its health check still reports that it is starting".to_owned())
                }
                Some(ContainerHealthStatus::NoCheck) | None => StartProgress::Runs {
                    since: state.started_at.clone().unwrap_or_default(),
                },
            },
            Status::Restarting => StartProgress::Waiting("it is restarting".to_owned()),
            Status::Paused => StartProgress::Waiting("it is paused".to_owned()),
            Status::Created => StartProgress::Waiting("it is not started yet".to_owned()),
            Status::Stopping | Status::Removing => StartProgress::Ended("it is being stopped or removed".to_owned()),
            Status::Exited | Status::Dead | Status::Unknown => StartProgress::Ended(match state.exit_code {
                _ if state.oom_killed == Some(true) => "it was killed because it ran out of memory".to_owned(),
                Some(code) => format!("it exited with code {code}"),
                None => "it exited".to_owned(),
            }),
        }
    }

    /// Returns those of these networks that the container is not connected to.
    pub(super) fn missing_networks<'a>(&self, networks: &'a [String]) -> Vec<&'a str> {
        networks
            .iter()
            .map(String::as_str)
            .filter(|network| !self.networks.contains_key(*network))
            .collect()
    }

    /// Returns the address of the node, or `None` if the container does not have such an address.
    pub(super) fn node_address(&self, publish: PublishMode, networks: &[String], port: u16) -> Option<String> {
        let (ip, port) = match publish {
            PublishMode::Nowhere => (self.network_ip(networks)?, port),
            PublishMode::At(address) => (address, self.published_port(address)?),
        };
        Some(SocketAddr::new(ip, port).to_string())
    }

    /// Returns the port that is published at this address, or else at all addresses of its family.
    fn published_port(&self, address: IpAddr) -> Option<u16> {
        let everywhere = if address.is_ipv4() {
            IpAddr::from([0, 0, 0, 0])
        } else {
            IpAddr::from([0_u16; 8])
        };
        let binding_at = |ip: IpAddr| self.published.iter().find(|(bound, _)| *bound == ip);
        let (_, port) = binding_at(address).or_else(|| binding_at(everywhere))?;
        Some(*port)
    }

    /// Returns the address on the first of these networks. If the container is not connected to it, returns one on any
    /// network.
    fn network_ip(&self, networks: &[String]) -> Option<IpAddr> {
        let ip_on = |network: &EndpointSettings| {
            let addresses = [&network.ip_address, &network.global_ipv6_address];
            addresses.into_iter().flatten().find_map(|ip| ip.parse::<IpAddr>().ok())
        };
        if let Some(first) = networks.first().and_then(|first| self.networks.get(first)) {
            return ip_on(first);
        }
        // Sorted by name, so that the result is always the same.
        let mut names: Vec<&String> = self.networks.keys().collect();
        names.sort();
        names.into_iter().find_map(|name| ip_on(&self.networks[name]))
    }
}

#[cfg(test)]
mod tests {
    use super::super::api_types::{ContainerConfig, ContainerHealth, NetworkSettings, PortBinding};
    use super::super::tests::owner;
    use super::*;

    fn container(id: &str, plan_id: Option<u64>, state: ContainerPhase) -> Container {
        Container {
            id: id.to_owned(),
            name: id.to_owned(),
            node: "us-1".parse().unwrap(),
            plan_id: plan_id.map(PlanId::of_revision),
            before: None,
            created_s: 0,
            state,
            is_healthy: None,
            location: ContainerAddresses::default(),
            shares_network: false,
        }
    }

    fn here(containers: Vec<Container>) -> NodeContainers {
        NodeContainers::new(containers, PlanId::of_revision(42))
    }

    fn previous_id(here: &NodeContainers) -> Option<String> {
        match here.previous_container() {
            PreviousContainer::Nothing => None,
            PreviousContainer::Container(container) => Some(container.id),
        }
    }

    #[test]
    fn the_container_of_a_plan_names_the_previous_one() {
        let mut own = container("new", Some(42), ContainerPhase::Up);
        own.before = Some("first".to_owned());
        let all = vec![
            container("i40", Some(40), ContainerPhase::Ended),
            own.clone(),
            container("first", None, ContainerPhase::Ended),
        ];
        assert_eq!(previous_id(&here(all)), Some("first".to_owned()));
        own.before = Some(String::new());
        assert_eq!(
            previous_id(&here(vec![
                own.clone(),
                container("first", None, ContainerPhase::Ended)
            ])),
            None,
            "the plan started the node, so there was no previous container"
        );
        own.before = Some("removed by hand".to_owned());
        assert_eq!(
            previous_id(&here(vec![own, container("first", None, ContainerPhase::Ended)])),
            Some("first".to_owned())
        );
    }

    #[test]
    fn without_a_container_of_the_plan_the_running_or_latest_one_is_the_previous_one() {
        let first = || container("first", None, ContainerPhase::Ended);
        let older = || container("i40", Some(40), ContainerPhase::Ended);
        let mut second = container("second", None, ContainerPhase::Ended);
        second.created_s = 7;
        assert_eq!(
            previous_id(&here(vec![first(), older(), second.clone()])),
            Some("i40".to_owned())
        );
        assert_eq!(
            previous_id(&here(vec![second.clone(), first()])),
            Some("second".to_owned())
        );
        let running = container("running", None, ContainerPhase::Up);
        assert_eq!(previous_id(&here(vec![older(), running])), Some("running".to_owned()));
        let never = container("never", Some(41), ContainerPhase::New);
        let going = container("going", Some(41), ContainerPhase::Going);
        assert_eq!(
            previous_id(&here(vec![never, going, first()])),
            Some("first".to_owned())
        );
        assert_eq!(
            previous_id(&here(vec![container("later", Some(43), ContainerPhase::Up)])),
            None
        );
        assert_eq!(previous_id(&here(Vec::new())), None);
    }

    fn summary(labels: &[(&str, &str)]) -> ContainerSummary {
        ContainerSummary {
            id: Some("0123456789abcdef".to_owned()),
            names: Some(vec!["/us-1.i42".to_owned()]),
            state: Some(ContainerStatus::Running),
            status: Some("Up 2 minutes (unhealthy)".to_owned()),
            labels: Some(
                labels
                    .iter()
                    .map(|&(label, text)| (label.to_owned(), text.to_owned()))
                    .collect(),
            ),
            ..ContainerSummary::default()
        }
    }

    fn read(summary: ContainerSummary) -> Option<Container> {
        Container::from_summary(summary, 8000, &owner("ams-1", 7))
    }

    #[test]
    fn labels_assign_containers_to_nodes() {
        let own = read(summary(&[(NODE_LABEL, "us-1"), (PLAN_LABEL, "i42")])).unwrap();
        assert_eq!(
            (own.name.as_str(), own.plan_id),
            ("us-1.i42", Some(PlanId::of_revision(42)))
        );
        assert_eq!(own.is_healthy, Some(false));
        let odd = read(summary(&[(NODE_LABEL, "us-1"), (PLAN_LABEL, "yesterday")])).unwrap();
        assert_eq!(odd.plan_id, None, "an operator created this container");
        assert_eq!(read(summary(&[])), None);
        assert_eq!(read(summary(&[(NODE_LABEL, "Not A Node")])), None);
        let mut hostile = summary(&[(NODE_LABEL, "us-1")]);
        hostile.id = Some("../../images".to_owned());
        assert_eq!(read(hostile), None);
    }

    #[test]
    fn a_container_is_not_healthy_before_its_health_check_succeeds() {
        let is_healthy = |status: Option<ContainerHealthStatus>, text: &str| {
            let health = status.map(|status| ContainerHealth { status: Some(status) });
            let summary = ContainerSummary {
                health,
                status: Some(text.to_owned()),
                ..summary(&[(NODE_LABEL, "us-1")])
            };
            read(summary).unwrap().is_healthy
        };
        use ContainerHealthStatus as Status;
        for (status, text, expected) in [
            (Status::Starting, "Up 1 second (health: starting)", Some(false)),
            (Status::Unhealthy, "Up 2 minutes (unhealthy)", Some(false)),
            (Status::Healthy, "Up 2 minutes (healthy)", Some(true)),
            (Status::NoCheck, "Up 2 minutes", None),
        ] {
            assert_eq!(
                (is_healthy(Some(status), text), is_healthy(None, text)),
                (expected, expected),
                "{text}"
            );
        }
    }

    fn inspected(state: ContainerState) -> ContainerDetails {
        let binding = |ip: &str, port: &str| PortBinding {
            host_ip: Some(ip.to_owned()),
            host_port: Some(port.to_owned()),
        };
        let on = |ip: &str| EndpointSettings {
            ip_address: Some(ip.to_owned()),
            ..EndpointSettings::default()
        };
        let networks = [("vpn", on("10.8.0.2")), ("bridge", on("172.17.0.2")), ("none", on(""))];
        let network_settings = NetworkSettings {
            ports: Some(HashMap::from([
                (
                    "8000/tcp".to_owned(),
                    Some(vec![binding("127.0.0.1", "32768"), binding("0.0.0.0", "8001")]),
                ),
                ("9000/tcp".to_owned(), None),
            ])),
            networks: Some(
                networks
                    .into_iter()
                    .map(|(name, network)| (name.to_owned(), network))
                    .collect(),
            ),
        };
        let response = ContainerInspectResponse {
            id: Some("0123".to_owned()),
            state: Some(state),
            config: Some(ContainerConfig::default()),
            network_settings: Some(network_settings),
            ..ContainerInspectResponse::default()
        };
        ContainerDetails::from_response(response, 8000, &owner("ams-1", 7)).unwrap()
    }

    #[test]
    fn the_address_of_a_node_is_its_published_port_or_on_its_first_network() {
        let container = inspected(ContainerState::default());
        let at = |ip: &str| container.node_address(PublishMode::At(ip.parse().unwrap()), &[], 8000);
        assert_eq!(at("127.0.0.1").as_deref(), Some("127.0.0.1:32768"));
        assert_eq!(
            at("10.0.0.5").as_deref(),
            Some("10.0.0.5:8001"),
            "the port is published on all addresses"
        );
        assert_eq!(at("::1"), None);
        let on = |networks: &[&str]| {
            let networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
            container.node_address(PublishMode::Nowhere, &networks, 8000)
        };
        assert_eq!(on(&["vpn", "bridge"]).as_deref(), Some("10.8.0.2:8000"));
        assert_eq!(on(&[]).as_deref(), Some("172.17.0.2:8000"));
        assert_eq!(
            on(&["gone"]).as_deref(),
            Some("172.17.0.2:8000"),
            "a missing network must be skipped"
        );
        assert_eq!(on(&["none"]), None);
        assert_eq!(
            container.missing_networks(&["vpn".to_owned(), "gone".to_owned()]),
            ["gone"]
        );
    }

    #[test]
    fn state_and_health_determine_the_start_progress() {
        let state = |status, health: Option<ContainerHealthStatus>, exit_code| ContainerState {
            status: Some(status),
            health: health.map(|status| ContainerHealth { status: Some(status) }),
            exit_code,
            started_at: Some("t".to_owned()),
            ..ContainerState::default()
        };
        use ContainerStatus as Status;
        let runs = StartProgress::Runs { since: "t".to_owned() };
        for (status, health, progress) in [
            (Status::Running, None, runs.clone()),
            (Status::Running, Some(ContainerHealthStatus::NoCheck), runs),
            (
                Status::Running,
                Some(ContainerHealthStatus::Healthy),
                StartProgress::Healthy,
            ),
            (
                Status::Running,
                Some(ContainerHealthStatus::Unhealthy),
                StartProgress::Unhealthy,
            ),
            (
                Status::Exited,
                Some(ContainerHealthStatus::Healthy),
                StartProgress::Ended("it exited with code 2".to_owned()),
            ),
            (
                Status::Removing,
                None,
                StartProgress::Ended("it is being stopped or removed".to_owned()),
            ),
        ] {
            assert_eq!(
                inspected(state(status, health, Some(2))).start_progress(),
                progress,
                "{status:?} {health:?}"
            );
        }
        for (status, health) in [
            (Status::Running, Some(ContainerHealthStatus::Starting)),
            (Status::Restarting, None),
            (Status::Paused, None),
            (Status::Created, None),
        ] {
            assert!(
                matches!(
                    inspected(state(status, health, None)).start_progress(),
                    StartProgress::Waiting(_)
                ),
                "{status:?}"
            );
        }
    }
}
