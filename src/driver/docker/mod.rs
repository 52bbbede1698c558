//! The driver for nodes that are containers of a Docker engine.
//!
//! A switch creates a new container for the node, stops the existing ones and starts the new one. It can be undone
//! until it is made permanent. The whole state is in the labels and states of the containers. So a peer may exit at any
//! point and get the same request again: it looks at the containers and does the rest.
//!
//! A new container is created before any other is stopped. So an error, such as a missing image, does not interrupt the
//! node. And the label of the new container can name the previous one while that is still running.

mod api_types;
mod client;
mod container;
mod container_watch;
mod create;
mod labeled;
mod name_servers;
mod network;
mod settings;
mod template;
#[cfg(test)]
mod tests;
mod usage;
mod wire;

use std::fmt::{self, Display};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use evenkeel_core::model::{NodeId, PoolName};
use evenkeel_core::sys::{self, NameResolver};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use self::api_types::{ContainerStatsResponse, HostConfig};
use self::client::{ContainerScope, DockerClient, DockerError};
use self::container::{Container, ContainerDetails, ContainerPhase, NodeContainers, PreviousContainer, StartProgress};
use self::create::ContainerTexts;
use self::usage::UsageSamples;
use self::wire::DockerTransport;
use super::container_measurement::{MeasurementRequest, MeasurementResult};
use super::effect::{Driver, DriverAction, Effect, EffectError, EffectResult, NodeUsage};
use super::location::ContainerLocation;
use super::owner::ContainerOwner;
use super::server_probe::{PROBE_TIMEOUT, ProbeGuard, ServerProber};

pub use labeled::{ContainerPort, LabeledContainer, watch_labeled};
pub use settings::{DockerSettings, DockerSettingsError, EngineAddress, EngineAddressError, PublishMode};
pub use template::{ContainerTemplate, ContainerTemplateError};

/// Time that a container without a health check must run to count as started. A container that does not work mostly
/// exits at once.
const RUNS_FOR_MIN: Duration = Duration::from_secs(1);
/// Interval between checks of a container that is starting or being removed.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum timeout of the last check, even if the deadline has passed.
const LAST_CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum time to wait for the end of a removal that another client started.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum time to measure the usage of all nodes. It is shorter than the time that callers wait, so that a container
/// that does not respond does not hide the others.
const USAGE_TIME_MAX: Duration = Duration::from_secs(2);
/// Maximum time to wait for the id of the cluster.
const CLUSTER_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum number of container names in a message.
const LISTED_NAMES_MAX: usize = 4;
/// Maximum number of concurrent requests to an engine for one effect.
const REQUESTS_AT_ONCE_MAX: usize = 8;

/// The driver for the containers of one Docker engine.
pub struct Docker {
    settings: DockerSettings,
    texts: ContainerTexts,
    wire: DockerTransport,
    prober: ServerProber,
    cpu_samples: Mutex<UsageSamples>,
    owner: ContainerOwner,
    address_choice: tokio::sync::Mutex<()>,
}

/// The treatment of an unhealthy container. It is accepted if it was already running before an undo.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum UnhealthyPolicy {
    Fails,
    Passes,
}

/// Measures for how long a container has been seen running without a restart.
#[derive(Default)]
struct UptimeTracker {
    /// The start time that the engine reports, and when this peer first saw that value.
    current_run: Option<(String, Instant)>,
}

impl UptimeTracker {
    /// Records the start time that the engine reports now, and returns the uptime. A new start time resets it to zero.
    fn observe(&mut self, reported_start: String, now: Instant) -> Duration {
        if let Some((start, first_seen)) = &self.current_run
            && *start == reported_start
        {
            return now.saturating_duration_since(*first_seen);
        }
        self.current_run = Some((reported_start, now));
        Duration::ZERO
    }
}

impl Docker {
    /// Creates a driver. It labels its containers with their owner, and ignores those of other clusters. It does not
    /// connect to the engine yet, which may start later than the peer.
    pub fn new(settings: DockerSettings, owner: ContainerOwner) -> Result<Self, DockerSettingsError> {
        if let Some(fault) = settings.faults().into_iter().next() {
            return Err(fault);
        }
        let texts = ContainerTexts::from_settings(&settings)?;
        let names = NameResolver::from_system_files();
        let wire = DockerTransport::new(settings.engine.clone(), names.clone());
        Ok(Self {
            settings,
            texts,
            wire,
            prober: ServerProber::new(names),
            cpu_samples: Mutex::default(),
            owner,
            address_choice: tokio::sync::Mutex::default(),
        })
    }

    /// Limits the addresses to which probes connect.
    pub(crate) fn with_probe_guard(mut self, guard: Arc<ProbeGuard>) -> Self {
        self.prober.set_guard(guard);
        self
    }

    async fn connect(&self) -> Result<DockerClient<'_>, DockerError> {
        DockerClient::connect(
            &self.wire,
            ContainerScope {
                port: self.settings.port,
                owner: &self.owner,
            },
        )
        .await
    }

    /// Waits until the peer knows its cluster. A new member may get requests of the leader a moment earlier.
    async fn wait_for_cluster(&self) -> Result<(), EffectError> {
        let deadline = sys::now() + CLUSTER_TIME_MAX;
        while (self.owner.cluster)().is_none() {
            if sys::now() >= deadline {
                return Err(EffectError::new(
                    "this peer has not received the catalog of its cluster yet; try again later",
                ));
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn list_containers(&self, client: &DockerClient<'_>, effect: &Effect) -> Result<NodeContainers, EffectError> {
        let containers = client.list_node_containers(&effect.node.id).await;
        let containers = containers
            .map_err(|error| request_error(format_args!("containers of node {}", effect.node.id), "listed", &error))?;
        Ok(NodeContainers::new(containers, effect.plan_id))
    }

    async fn switch(&self, client: &DockerClient<'_>, effect: &Effect) -> Result<EffectResult, EffectError> {
        let containers = self.list_containers(client, effect).await?;
        let own = self
            .ensure_own_container(client, effect, &containers, containers.current_container())
            .await?;

        let running_others: Vec<&Container> = containers.other_running_containers().collect();
        self.stop_all(client, &running_others).await?;
        let mut done = self.start_own_container(client, &own).await?;

        let stopped = join_names(&running_others);
        if !stopped.is_empty() {
            done.note = format!("{}; {stopped} stopped", done.note);
        }
        Ok(done)
    }

    /// Starts a node in a new container, or fails if the node is already running. Replaces leftover containers, which
    /// this peer created in a previous cluster for the same node or by scaling its pool.
    async fn start(&self, client: &DockerClient<'_>, effect: &Effect) -> Result<EffectResult, EffectError> {
        let containers = self.list_containers(client, effect).await?;
        let mut conflicting = containers
            .other_running_containers()
            .filter(|container| !container.is_of_previous_cluster());
        if let Some(container) = conflicting.next() {
            let node = &effect.node.id;
            return Err(EffectError::new(format!(
                "cannot start node {node}: its container {} is already running on the Docker engine at {}; stop the \
                    node first",
                container.name, self.settings.engine
            )));
        }

        let all_containers = client
            .list_all()
            .await
            .map_err(|error| request_error("containers of nodes", "listed", &error))?;
        let is_leftover = |container: &&Container| {
            container.state == ContainerPhase::Up
                && container.is_of_previous_cluster()
                && (container.node == effect.node.id || is_started_by_scaling(&container.node, &effect.node.pool))
        };
        let leftovers: Vec<&Container> = all_containers.iter().filter(is_leftover).collect();

        let new_container = self.ensure_own_container(client, effect, &containers, None).await?;
        self.stop_all(client, &leftovers).await?;
        self.remove_all(client, &leftovers).await?;
        self.start_own_container(client, &new_container).await
    }

    /// Rolls back a plan: kills the containers that it created, starts the node's previous container again, and removes
    /// the killed containers.
    async fn undo(&self, client: &DockerClient<'_>, effect: &Effect) -> Result<EffectResult, EffectError> {
        let containers = self.list_containers(client, effect).await?;
        // If the node has no address, the plan was to start it, so there is no previous container to restore.
        let previous = if effect.node.address.is_some() {
            containers.previous_container()
        } else {
            PreviousContainer::Nothing
        };

        let created_by_plan: Vec<&Container> = containers.own.iter().collect();
        for container in &created_by_plan {
            if container.state == ContainerPhase::Up {
                client
                    .kill(&container.id)
                    .await
                    .map_err(|error| container_error(container, "stopped", &error))?;
            }
        }

        let restored = self.restore_previous(client, &previous).await;

        // The plan's containers are removed last, because a repeated undo finds the previous container by their labels.
        // They are removed even if the previous container has failed to start.
        let removed = self.remove_all(client, &created_by_plan).await;
        let done = restored?;
        removed?;
        Ok(done)
    }

    /// Starts the container that a node had before a plan, if there was one, and waits until it is ready.
    async fn restore_previous(
        &self,
        client: &DockerClient<'_>,
        previous: &PreviousContainer,
    ) -> Result<EffectResult, EffectError> {
        let PreviousContainer::Container(container) = previous else {
            return Ok(EffectResult {
                address: None,
                note: "there was no previous container".to_owned(),
            });
        };

        // A container that the plan never stopped is as it was before, even if it is unhealthy.
        let unhealthy = if container.state == ContainerPhase::Up {
            UnhealthyPolicy::Passes
        } else {
            UnhealthyPolicy::Fails
        };
        let must_have_address = false;
        self.start_container(client, container, unhealthy, must_have_address)
            .await
    }

    async fn finish(&self, client: &DockerClient<'_>, effect: &Effect) -> Result<EffectResult, EffectError> {
        let containers = self.list_containers(client, effect).await?;
        let earlier: Vec<&Container> = containers.earlier_containers().collect();
        if containers.own.is_empty() && !earlier.is_empty() {
            return Err(EffectError::new(format!(
                "cannot remove the old containers of node {}: the new container of plan {} does not exist on the \
                    Docker engine at {}",
                effect.node.id, effect.plan_id, self.settings.engine
            )));
        }

        self.remove_all(client, &earlier).await?;
        Ok(EffectResult {
            address: None,
            note: removal_note(&earlier),
        })
    }

    async fn stop(&self, client: &DockerClient<'_>, effect: &Effect) -> Result<EffectResult, EffectError> {
        let containers = self.list_containers(client, effect).await?;
        let all: Vec<&Container> = containers.own.iter().chain(&containers.other_containers).collect();
        let up: Vec<&Container> = all
            .iter()
            .copied()
            .filter(|container| container.state == ContainerPhase::Up)
            .collect();
        self.stop_all(client, &up).await?;
        self.remove_all(client, &all).await?;
        Ok(EffectResult {
            address: None,
            note: removal_note(&all),
        })
    }

    /// Starts the plan's own container, and returns the new address of the node.
    async fn start_own_container(
        &self,
        client: &DockerClient<'_>,
        own: &Container,
    ) -> Result<EffectResult, EffectError> {
        // A running container was connected to all networks before its start.
        if own.state != ContainerPhase::Up && self.settings.networks.len() > 1 {
            let details = client
                .inspect(&own.id)
                .await
                .map_err(|error| container_error(own, "inspected", &error))?;
            let details = details.ok_or_else(|| self.unexpected_removal_error(own))?;
            for network in details.missing_networks(&self.settings.networks) {
                let joined = client.connect_network(network, &own.id).await;
                joined.map_err(|error| container_error(own, &format!("connected to network {network}"), &error))?;
            }
        }
        self.start_container(client, own, UnhealthyPolicy::Fails, true).await
    }

    /// Starts a container, waits until it is ready, and returns the address of the node. `must_have_address` is true if
    /// the container was created from the settings, and so must have an address.
    async fn start_container(
        &self,
        client: &DockerClient<'_>,
        container: &Container,
        unhealthy: UnhealthyPolicy,
        must_have_address: bool,
    ) -> Result<EffectResult, EffectError> {
        let deadline = sys::now() + self.settings.start_timeout;
        let was_up = container.state == ContainerPhase::Up;
        if !was_up {
            client
                .start(&container.id, deadline)
                .await
                .map_err(|error| container_error(container, "started", &error))?;
        }

        let (details, mut readiness) = self.wait_until_ready(client, container, unhealthy, deadline).await?;
        let address = details.node_address(self.settings.publish, &self.settings.networks, self.settings.port);
        if address.is_none() {
            if must_have_address {
                return Err(self.unreachable_port_error(container));
            }
            // An operator created the container, and has set the address of the node.
            readiness.push_str(", at the previous address of the node");
        }

        let how = if was_up { "was already running" } else { "was started" };
        Ok(EffectResult {
            address,
            note: format!("container {} {how} and {readiness}", container.name),
        })
    }

    /// Returns the error for a running container whose port has no address.
    fn unreachable_port_error(&self, container: &Container) -> EffectError {
        let problem = match self.settings.publish {
            PublishMode::Nowhere => "is not reachable on any Docker network".to_owned(),
            PublishMode::At(ip) => format!("is not published at {ip}"),
        };
        EffectError::new(format!(
            "container {} is running on the Docker engine at {}, but its port {} {problem}",
            container.name, self.settings.engine, self.settings.port
        ))
    }

    /// Waits until a container is running and healthy. Returns its details with a short description of its state.
    async fn wait_until_ready(
        &self,
        client: &DockerClient<'_>,
        container: &Container,
        unhealthy: UnhealthyPolicy,
        deadline: Instant,
    ) -> Result<(ContainerDetails, String), EffectError> {
        let mut uptime = UptimeTracker::default();
        loop {
            let time_left = deadline
                .saturating_duration_since(sys::now())
                .max(LAST_CHECK_TIMEOUT_MIN);
            let why_not_ready = match client.inspect_within(&container.id, time_left).await {
                Ok(None) => return Err(self.unexpected_removal_error(container)),
                Ok(Some(details)) => match judge_start(details.start_progress(), unhealthy, &mut uptime) {
                    StartVerdict::Ready(description) => return Ok((details, description.to_owned())),
                    StartVerdict::Failed(why) => return Err(self.startup_error(client, container, &why).await),
                    StartVerdict::Pending(why) => why,
                },
                // If the engine does not respond now, it may do so at the next attempt.
                Err(error) => error.to_string(),
            };

            if sys::now() >= deadline {
                let seconds = self.settings.start_timeout.as_secs();
                let why = format!("it is not ready after {seconds} s (start_timeout): {why_not_ready}");
                return Err(self.startup_error(client, container, &why).await);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn unexpected_removal_error(&self, container: &Container) -> EffectError {
        let Container { name, .. } = container;
        EffectError::new(format!(
            "container {name} was removed from the Docker engine at {} before it was ready; do not remove containers \
                of nodes by hand",
            self.settings.engine
        ))
    }

    /// Creates the error for a container that does not run properly, with the end of its log.
    async fn startup_error(&self, client: &DockerClient<'_>, container: &Container, why: &str) -> EffectError {
        let end = client.read_log_tail(&container.id).await;
        let end = end.map_or_else(
            || "its log is empty or cannot be read".to_owned(),
            |end| format!("end of its log: {end}"),
        );
        EffectError::new(format!(
            "container {} on the Docker engine at {}: {why}; {end}",
            container.name, self.settings.engine
        ))
    }

    async fn stop_all(&self, client: &DockerClient<'_>, containers: &[&Container]) -> Result<(), EffectError> {
        run_all(
            containers
                .iter()
                .map(|container| self.stop_one(client, container))
                .collect(),
        )
        .await
    }

    async fn stop_one(&self, client: &DockerClient<'_>, container: &Container) -> Result<(), EffectError> {
        let stopped = client.stop(&container.id, self.settings.stop_timeout).await;
        stopped.map_err(|error| container_error(container, "stopped", &error))
    }

    async fn remove_all(&self, client: &DockerClient<'_>, containers: &[&Container]) -> Result<(), EffectError> {
        run_all(
            containers
                .iter()
                .map(|container| self.remove_one(client, container))
                .collect(),
        )
        .await
    }

    /// Removes a container and waits until it is gone. Volumes of a container that an operator created are kept.
    async fn remove_one(&self, client: &DockerClient<'_>, container: &Container) -> Result<(), EffectError> {
        let removed = match client.remove(&container.id, container.before.is_some()).await {
            // Another client is removing the container.
            Err(error) if error.is_conflict() => wait_until_removed(client, container, error).await,
            result => result,
        };
        removed.map_err(|error| container_error(container, "removed", &error))
    }

    /// Returns the CPU usage, memory, health and addresses of each node that has a running container.
    async fn measure_usage(&self) -> Result<Vec<NodeUsage>, DockerError> {
        let deadline = sys::now() + USAGE_TIME_MAX;
        let client = self.connect().await?;
        let mut running = client.list_running().await?;
        keep_one_per_node(&mut running);

        let readings = self.read_usage(&client, &running, deadline).await;

        let now = sys::now();
        let mut cpu_samples = sys::lock(&self.cpu_samples);
        cpu_samples.retain_containers(&running.iter().map(|container| container.id.as_str()).collect());

        let mut usages = Vec::with_capacity(running.len());
        for (container, reading) in running.iter().zip(readings) {
            if let Some(host_config) = &reading.host_config {
                cpu_samples.set_cpu_limit(&container.id, host_config, now);
            }
            let stats = reading.stats.as_ref();
            let cpu_percent = stats.and_then(|stats| cpu_samples.update_cpu_percent(&container.id, stats, now));
            usages.push(NodeUsage {
                node: container.node.clone(),
                cpu_percent,
                memory_mb: stats.and_then(usage::memory_mb),
                is_healthy: container.is_healthy,
                location: Some(container.location.clone()),
            });
        }
        Ok(usages)
    }

    /// Returns one reading for each container, in the same order. Sends the requests concurrently, because engines
    /// before Docker 24 need up to a second for each response.
    async fn read_usage(
        &self,
        client: &DockerClient<'_>,
        containers: &[Container],
        deadline: Instant,
    ) -> Vec<UsageReading> {
        let mut requests = Vec::with_capacity(containers.len());
        {
            // CPU usage is relative to a container's CPU limit. The limit takes an extra request, so it is cached.
            let cpu_samples = sys::lock(&self.cpu_samples);
            let now = sys::now();
            for container in containers {
                let needs_cpu_limit = cpu_samples.needs_cpu_limit(&container.id, now);
                requests.push(UsageReading::fetch(client, &container.id, needs_cpu_limit, deadline));
            }
        }
        join_all(requests).await
    }
}

/// The responses of the engine about the resource usage of one container.
struct UsageReading {
    /// The configuration with the CPU limit; `None` if the limit is cached, or if the request failed.
    host_config: Option<HostConfig>,
    /// The counters of CPU and memory; `None` if the request failed.
    stats: Option<ContainerStatsResponse>,
}

impl UsageReading {
    async fn fetch(client: &DockerClient<'_>, id: &str, needs_cpu_limit: bool, deadline: Instant) -> Self {
        let host_config = if needs_cpu_limit {
            client.host_config(id, deadline).await
        } else {
            None
        };
        let stats = client.stats(id, deadline).await;
        Self { host_config, stats }
    }
}

/// The result of one check of a starting container, with a text for the operator.
enum StartVerdict {
    Ready(&'static str),
    Pending(String),
    Failed(String),
}

/// Decides whether a starting container is ready. A container without a health check is ready once it has run for
/// [`RUNS_FOR_MIN`], which `uptime` measures across calls.
fn judge_start(progress: StartProgress, unhealthy: UnhealthyPolicy, uptime: &mut UptimeTracker) -> StartVerdict {
    match progress {
        StartProgress::Healthy => StartVerdict::Ready("is healthy"),
        StartProgress::Runs { since } => {
            let running_for = uptime.observe(since, sys::now());
            if running_for >= RUNS_FOR_MIN {
                StartVerdict::Ready("runs")
            } else {
                StartVerdict::Pending("it has only just started".to_owned())
            }
        }
        StartProgress::Unhealthy => match unhealthy {
            UnhealthyPolicy::Passes => StartVerdict::Ready("is unhealthy, as before"),
            UnhealthyPolicy::Fails => StartVerdict::Failed("it is unhealthy".to_owned()),
        },
        StartProgress::Ended(how) => StartVerdict::Failed(how),
        StartProgress::Waiting(why) => StartVerdict::Pending(why),
    }
}

#[async_trait]
impl Driver for Docker {
    async fn act(&self, effect: &Effect) -> Result<EffectResult, EffectError> {
        if effect.action == DriverAction::Probe {
            return self
                .prober
                .probe(effect.to.as_ref(), PROBE_TIMEOUT.min(self.settings.start_timeout))
                .await;
        }

        let client = self.connect().await.map_err(|error| {
            EffectError::new(format!(
                "action {} of node {} failed: {error}",
                effect.action, effect.node.id
            ))
        })?;
        self.wait_for_cluster().await?;

        match effect.action {
            DriverAction::Switch => self.switch(&client, effect).await,
            DriverAction::Finish => self.finish(&client, effect).await,
            DriverAction::Undo => self.undo(&client, effect).await,
            DriverAction::Start => self.start(&client, effect).await,
            DriverAction::Stop => self.stop(&client, effect).await,
            DriverAction::Probe => Ok(EffectResult::default()),
        }
    }

    async fn measure_inside(
        &self,
        node: &NodeId,
        measure: &MeasurementRequest,
    ) -> Result<Option<MeasurementResult>, EffectError> {
        let cannot = |error: DockerError| {
            EffectError::new(format!(
                "cannot run a speed test in the container of node {node}: {error}"
            ))
        };

        let client = self.connect().await.map_err(cannot)?;
        let mut running = client.list_node_containers(node).await.map_err(cannot)?;
        running.retain(|container| container.state == ContainerPhase::Up);
        // During a switch, this is the container of the later plan.
        let Some(container) = running
            .into_iter()
            .max_by_key(|container| (container.plan_id, container.created_s))
        else {
            return Ok(None);
        };

        let limit = Duration::from_secs(u64::from(measure.within_s)) + CHECK_INTERVAL;
        let printed = client
            .run_command(&container.id, &measure.command(), limit)
            .await
            .map_err(cannot)?;
        measure.read(&printed).map(Some).map_err(EffectError::new)
    }

    fn secrets(&self, effect: &Effect) -> Vec<String> {
        self.texts.environment_values(effect).collect()
    }

    fn ignores_regions(&self) -> bool {
        !self.texts.use_region()
    }

    async fn watch_locations(&self, publish: &(dyn Fn(Vec<ContainerLocation>) + Send + Sync)) {
        self.watch_containers(publish).await;
    }

    async fn usage(&self) -> Result<Vec<NodeUsage>, EffectError> {
        let cannot =
            |why: &dyn Display| EffectError::new(format!("cannot read the CPU and memory usage of containers: {why}"));
        let measured = timeout(USAGE_TIME_MAX + CHECK_INTERVAL, self.measure_usage()).await;
        let late = |_| {
            cannot(&format!(
                "the Docker engine at {} did not respond within {} s",
                self.settings.engine,
                USAGE_TIME_MAX.as_secs()
            ))
        };
        measured.map_err(late)?.map_err(|error| cannot(&error))
    }
}

impl fmt::Debug for Docker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Docker")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

/// Keeps one container per node. During a switch, it is the one of the later plan.
fn keep_one_per_node(running: &mut Vec<Container>) {
    running.sort_by(|a, b| {
        let latest_first = (b.plan_id, b.created_s).cmp(&(a.plan_id, a.created_s));
        a.node.cmp(&b.node).then(latest_first)
    });

    running.dedup_by(|earlier, later| {
        let is_same = earlier.node == later.node;
        if is_same {
            // The node may be reachable at the other container, for example if the later one only runs a single
            // command.
            later.location.networks.append(&mut earlier.location.networks);
            later.location.published.append(&mut earlier.location.published);
        }
        is_same
    });
}

/// Returns true if scaling has started this node for the pool. If that was in a previous cluster, the catalog does not
/// know the node, so that nobody would stop it.
fn is_started_by_scaling(node: &NodeId, pool: &PoolName) -> bool {
    let id = node
        .as_str()
        .strip_prefix(pool.as_str())
        .and_then(|plan| plan.strip_prefix("-i"));
    id.is_some_and(|plan| plan.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Waits until a container is gone that another client is removing.
async fn wait_until_removed(
    client: &DockerClient<'_>,
    container: &Container,
    conflict: DockerError,
) -> Result<(), DockerError> {
    let deadline = sys::now() + REMOVAL_TIME_MAX;
    while client.inspect(&container.id).await?.is_some() {
        if sys::now() >= deadline {
            return Err(conflict);
        }
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

/// Runs all futures, some of them concurrently, and returns the first error.
async fn run_all<F: Future<Output = Result<(), EffectError>>>(requests: Vec<F>) -> Result<(), EffectError> {
    let outcomes: Vec<_> = stream::iter(requests)
        .buffer_unordered(REQUESTS_AT_ONCE_MAX)
        .collect()
        .await;
    outcomes.into_iter().collect()
}

fn request_error(subject: impl Display, done: &str, error: &DockerError) -> EffectError {
    EffectError::new(format!("{subject} cannot be {done}: {error}"))
}

fn container_error(container: &Container, done: &str, error: &DockerError) -> EffectError {
    request_error(format_args!("container {}", container.name), done, error)
}

fn join_names(containers: &[&Container]) -> String {
    let names: Vec<&str> = containers
        .iter()
        .take(LISTED_NAMES_MAX)
        .map(|container| container.name.as_str())
        .collect();
    match containers.len().saturating_sub(LISTED_NAMES_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn removal_note(containers: &[&Container]) -> String {
    if containers.is_empty() {
        "nothing to remove".to_owned()
    } else {
        format!("{} removed", join_names(containers))
    }
}
