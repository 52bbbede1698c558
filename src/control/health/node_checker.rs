//! Runs checks of nodes: over the network, by commands, or by the state of containers.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_cluster::state::StateCell;
use evenkeel_core::model::{Check, CheckKind, CheckTarget, CommandName, DriverName, NodeId, ResourceUsage};
use evenkeel_core::probe::{self, ProbeError, ProbePhase, ProbeReport, ProbeSuccess};
use evenkeel_core::sys::command::{CommandError, CommandResult, Commands, Program};
use evenkeel_core::sys::{self, ProcessMonitor, spawn_blocking};
use evenkeel_core::tls::{ClientConfigs, NodeTlsCell};
use tokio::time::timeout;

/// Result of [`ContainerMonitor::of_node`]: the usage of the container, or `None` if it is not running. An error says
/// why its state is unknown.
pub type ContainerUsageResult = Result<Option<evenkeel_driver::NodeUsage>, String>;

/// Source of the state of containers.
pub trait ContainerMonitor: fmt::Debug + Send + Sync {
    /// Returns the state of a node's container according to the engine behind the named driver. The driver may belong
    /// to another peer; then all observers of the node report what that engine says.
    fn of_node(&self, driver: DriverName, node: NodeId) -> Pin<Box<dyn Future<Output = ContainerUsageResult> + Send>>;
}

/// Resources that a peer needs to check nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeChecker {
    /// TLS configurations for connections to nodes.
    pub tls: NodeTlsCell,
    /// Source of the state of containers.
    pub containers: Arc<dyn ContainerMonitor>,
    /// Check commands that are configured on this peer.
    pub commands: Commands,
    /// Resource usage of the processes on this machine.
    pub processes: ProcessMonitor,
    /// The state of the peer, whose guard decides about each address; `None` outside of a peer.
    pub state: Option<StateCell>,
}

/// Source for a peer that cannot query any driver.
#[derive(Debug)]
struct NoContainerMonitor;

impl ContainerMonitor for NoContainerMonitor {
    fn of_node(&self, driver: DriverName, _: NodeId) -> Pin<Box<dyn Future<Output = ContainerUsageResult> + Send>> {
        Box::pin(async move { Err(format!("no peer has a driver {driver}")) })
    }
}

impl From<ClientConfigs> for NodeChecker {
    fn from(configs: ClientConfigs) -> Self {
        Self {
            tls: configs.into(),
            containers: Arc::new(NoContainerMonitor),
            commands: Commands::default(),
            processes: ProcessMonitor::default(),
            state: None,
        }
    }
}

impl NodeChecker {
    /// Runs one check of one address.
    pub(super) async fn run_check(&self, target: &CheckTarget, check: &Check) -> ProbeReport {
        // The guard applies to every check that connects to the node, including commands. Docker checks do not connect.
        if !matches!(check.kind, CheckKind::Docker(_))
            && let Some(state) = &self.state
            && let Err(error) = state.load().connection_guard().check(&target.host, target.address)
        {
            return ProbeReport::of(Err(ProbeError::Forbidden(error.to_string())), Duration::ZERO);
        }

        match &check.kind {
            // On the heap, so that the task of each other check does not need their memory.
            CheckKind::Docker(driver) => Box::pin(self.check_container(driver, target, check.timeout)).await,
            CheckKind::Exec(command) => Box::pin(self.run_command(command, target, check.timeout)).await,
            _ => {
                let report = probe::run_check(target, check, &self.tls.load()).await;
                self.add_process_usage(report, target, check)
            }
        }
    }

    /// Adds the resource usage of the node's process on this machine to a report, unless the node reports its own.
    fn add_process_usage(&self, mut report: ProbeReport, target: &CheckTarget, check: &Check) -> ProbeReport {
        let now = sys::now();
        let reports_own_usage = report.usage != ResourceUsage::default();
        if reports_own_usage {
            self.processes.record_self_report(&target.node, now);
            return report;
        }

        // The process is found by its address, and a separate port for checks may belong to another process.
        let passed_on_traffic_port = check.port.is_none() && report.outcome.is_ok();
        if passed_on_traffic_port && !self.processes.has_recent_self_report(&target.node, now) {
            report.usage = self.process_usage(target.address, now);
        }
        report
    }

    /// Returns the latest resource usage of a node that is a process on this machine, and starts a new measurement if
    /// it is due.
    fn process_usage(&self, address: SocketAddr, now: Instant) -> ResourceUsage {
        if self.processes.claim_due_measurement(now) {
            let processes = self.processes.clone();
            // This reads files, though not from a disk, and no check waits for it.
            drop(spawn_blocking(move || processes.measure(now)));
        }
        self.processes.usage_of(address, now)
    }

    /// Runs a check command. Its exit code has the same meaning as for Nagios plugins (Monitoring Plugins Development
    /// Guidelines, "Plugin Return Codes").
    async fn run_command(&self, name: &CommandName, target: &CheckTarget, within: Duration) -> ProbeReport {
        let began = sys::now();
        let result = match self.commands.get(name.as_str()) {
            None => Err(CommandError::Failed(format!(
                "this peer has no [[command]] named \"{name}\""
            ))),
            Some(program) => {
                let ip = target.address.ip().to_string();
                let port = target.address.port().to_string();
                let environment = [
                    ("EVENKEEL_NODE", target.node.as_str()),
                    ("EVENKEEL_HOST", &ip),
                    ("EVENKEEL_PORT", &port),
                ];
                let timeout = program.timeout.min(within);
                Program { timeout, ..program }.run_with(Vec::new(), &environment).await
            }
        };

        let outcome = match result {
            // The command waits for a node that does not respond.
            Err(CommandError::TimedOut(_)) => Err(ProbeError::TimedOut(ProbePhase::Answer)),
            Err(CommandError::Failed(why)) => Err(ProbeError::Own(why)),
            Ok(ended) => command_outcome(&ended),
        };
        ProbeReport::of(outcome, sys::now() - began)
    }

    /// Checks a node by asking a driver for the state of its container.
    async fn check_container(&self, driver: &DriverName, target: &CheckTarget, within: Duration) -> ProbeReport {
        let began = sys::now();
        let query = self.containers.of_node(driver.clone(), target.node.clone());
        let container = match timeout(within, query).await {
            Ok(response) => response,
            Err(_elapsed) => Err("the state of its container was not available in time".to_owned()),
        };

        let mut usage = ResourceUsage::default();
        let outcome = match container {
            Err(why) => Err(ProbeError::Own(why)),
            Ok(None) => Err(ProbeError::Unwell("its container is not running".to_owned())),
            Ok(Some(container)) => {
                usage = ResourceUsage {
                    cpu_percent: container.cpu_percent,
                    memory_mb: container.memory_mb,
                };
                container_outcome(&container, target.address)
            }
        };

        ProbeReport {
            usage,
            ..ProbeReport::of(outcome, sys::now() - began)
        }
    }
}

/// Converts the exit code and the output of a check command to the outcome of the check.
fn command_outcome(ended: &CommandResult) -> Result<ProbeSuccess, ProbeError> {
    let output = ended.first_stdout_line();
    let output_or = |fallback: &str| {
        if output.is_empty() {
            fallback.to_owned()
        } else {
            output.clone()
        }
    };
    match ended.status.code() {
        Some(0) => Ok(ProbeSuccess::Well(output_or("ok"))),
        Some(1) => Ok(ProbeSuccess::Degraded(output_or("warning"))),
        Some(2) => Err(ProbeError::Unwell(output_or("critical"))),
        _ => Err(ProbeError::Own(format!(
            "{}: {}",
            ended.status,
            output_or(&ended.last_stderr_line())
        ))),
    }
}

/// Returns the outcome of the check of a running container, which is expected at `address`.
fn container_outcome(container: &evenkeel_driver::NodeUsage, address: SocketAddr) -> Result<ProbeSuccess, ProbeError> {
    let is_from_driver = false;
    if let Some(location) = &container.location
        && let Some(new_address) = location.find_new_address(address, is_from_driver)
    {
        return Err(ProbeError::Unwell(format!(
            "its container is now at {new_address}; another container may be at {address}"
        )));
    }

    match container.is_healthy {
        Some(true) => Ok(ProbeSuccess::Well("healthy".to_owned())),
        Some(false) => Err(ProbeError::Unwell("unhealthy, or not healthy yet".to_owned())),
        // The image of the container has no health check.
        None => Ok(ProbeSuccess::Well("running".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct SimulatedEngine(ContainerUsageResult);

    impl ContainerMonitor for SimulatedEngine {
        fn of_node(&self, _: DriverName, _: NodeId) -> Pin<Box<dyn Future<Output = ContainerUsageResult> + Send>> {
            let usage = self.0.clone();
            Box::pin(async move { usage })
        }
    }

    #[tokio::test]
    async fn the_exit_code_of_a_command_decides_the_result() {
        let checker: NodeChecker = ClientConfigs::trusting([]).unwrap().into();
        let script = "echo $EVENKEEL_NODE at $EVENKEEL_HOST:$EVENKEEL_PORT; exit $CODE";
        let program = |code: u8| Program {
            command: ["/bin/sh", "-c", script].map(str::to_owned).to_vec(),
            environment: [("CODE".to_owned(), code.to_string())].into(),
            timeout: Duration::from_secs(60),
        };
        checker.commands.set(
            (0..4)
                .map(|code| (format!("exit-{code}").parse().unwrap(), program(code)))
                .collect(),
        );
        let target = target();
        let output = || "web-1 at 192.0.2.1:81".to_owned();
        for (name, outcome) in [
            ("exit-0", Ok(ProbeSuccess::Well(output()))),
            ("exit-1", Ok(ProbeSuccess::Degraded(output()))),
            ("exit-2", Err(ProbeError::Unwell(output()))),
            ("exit-3", Err(ProbeError::Own(format!("exit status: 3: {}", output())))),
            (
                "none",
                Err(ProbeError::Own(
                    "this peer has no [[command]] named \"none\"".to_owned(),
                )),
            ),
        ] {
            let report = checker
                .run_command(&name.parse().unwrap(), &target, Duration::from_secs(60))
                .await;
            assert_eq!(report.outcome, outcome, "{name}");
        }
    }

    fn target() -> CheckTarget {
        CheckTarget {
            node: "web-1".parse().unwrap(),
            address: "192.0.2.1:81".parse().unwrap(),
            transport: evenkeel_core::model::Transport::Plain,
            proxy_protocol: None,
            host: evenkeel_core::model::Host::Ip("192.0.2.1".parse().unwrap()),
            authority: "192.0.2.1:81".into(),
        }
    }

    #[tokio::test]
    async fn the_state_of_the_container_decides_the_result() {
        let container_usage = |is_healthy, ip: &str| {
            let network = evenkeel_driver::NetworkAddress {
                ip: ip.parse().unwrap(),
                prefix: 24,
                gateway: None,
            };
            Ok(Some(evenkeel_driver::NodeUsage {
                node: "web-1".parse().unwrap(),
                cpu_percent: Some(7.0),
                memory_mb: None,
                is_healthy,
                location: Some(evenkeel_driver::ContainerAddresses {
                    networks: vec![network],
                    published: Vec::new(),
                }),
            }))
        };
        let moved = "its container is now at 192.0.2.7:81; another container may be at 192.0.2.1:81";
        for (usage, outcome) in [
            (
                container_usage(Some(true), "192.0.2.1"),
                Ok(ProbeSuccess::Well("healthy".into())),
            ),
            (
                container_usage(None, "192.0.2.1"),
                Ok(ProbeSuccess::Well("running".into())),
            ),
            (
                container_usage(Some(false), "192.0.2.1"),
                Err(ProbeError::Unwell("unhealthy, or not healthy yet".into())),
            ),
            (
                container_usage(Some(true), "192.0.2.7"),
                Err(ProbeError::Unwell(moved.into())),
            ),
            (Ok(None), Err(ProbeError::Unwell("its container is not running".into()))),
            (Err("no way".into()), Err(ProbeError::Own("no way".into()))),
        ] {
            let is_measured = matches!(usage, Ok(Some(_)));
            let checker = NodeChecker {
                containers: Arc::new(SimulatedEngine(usage)),
                ..ClientConfigs::trusting([]).unwrap().into()
            };
            let report = checker
                .check_container(&"vpn".parse().unwrap(), &target(), Duration::from_secs(1))
                .await;
            assert_eq!(report.outcome, outcome);
            assert_eq!(report.usage.cpu_percent.is_some(), is_measured);
        }
    }
}
