//! Checks that an operator requests. Each runs once, reports the duration of each phase, and changes no vote.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::wire::Query;
use evenkeel_core::model::{
    AdminState, Check, CheckKind, CheckName, CheckTarget, Health, Host, HttpCheck, Node, NodeId, Pool, PoolName,
    PostgresRole, RegionName, ReplicationState,
};
use evenkeel_core::probe::ProbeReport;
use evenkeel_core::sys::{self, NameResolver};
use evenkeel_core::view::View;
use evenkeel_core::view::observers::ObservedNode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use super::check_addresses::{CheckBackend, grade_report};
use super::replication_lag;
use super::vote::CheckFailure;

/// Number of checks that run at the same time.
const AT_ONCE_MAX: usize = 32;
/// Number of checks that one request runs; further ones are only counted.
const CHECKS_MAX: usize = 256;
/// Timeout for all checks of a request together.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(7);
/// Upper limit for the timeout of a single check, whatever its pool says: an operator is waiting.
const CHECK_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// Number of addresses of a host name that are checked.
const ADDRESSES_MAX: usize = 4;

/// Filter for the nodes to check. A node must match every field that is set.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NodeFilter {
    /// Id of the only node to check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// Pool of the nodes to check; `None`: any pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<PoolName>,
    /// Region of the nodes to check; `None`: any region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionName>,
    /// Selects only nodes that this peer observes regularly.
    #[serde(default)]
    pub observed: bool,
}

impl NodeFilter {
    /// Returns whether the filter selects a node that only other peers can check.
    pub fn selects_carried(&self, view: &View) -> bool {
        let selects = |pool: &Pool| {
            pool.nodes
                .iter()
                .any(|node| node.is_carried && self.selects(view, pool, node))
        };
        view.pools().any(|pool| selects(pool.settings()))
    }

    fn selects(&self, view: &View, pool: &Pool, node: &Node) -> bool {
        node.admin != AdminState::Disabled
            && self.node.as_ref().is_none_or(|id| *id == node.id)
            && self.pool.as_ref().is_none_or(|name| *name == pool.name)
            && self.region.as_ref().is_none_or(|region| view.region_of(node) == region)
            && (!self.observed || ObservedNode::new(node, pool.observe).is_observed_here(view.members()))
    }
}

impl PeerCall for NodeFilter {
    type Response = ManualCheckReport;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::Check)
    }
}

/// Results of the health checks that an operator requested.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ManualCheckReport {
    /// Results, one for each check and address, in the order of the catalog.
    pub items: Vec<ManualCheckResult>,
    /// Number of checks that did not run, because there were too many or the time was over.
    pub left_out: usize,
}

/// Result of one check at one address.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct ManualCheckResult {
    /// Pool of the checked node.
    pub pool: PoolName,
    /// Id of the checked node.
    pub node: NodeId,
    /// Name of the health check that was run.
    #[schemars(with = "String")]
    pub check: CheckName,
    /// Address that was checked; `None`: the host name does not resolve.
    pub address: Option<SocketAddr>,
    /// Health of the node according to this check alone; `None`: the check says nothing about the node.
    pub found: Option<Health>,
    /// Result of the check, as text for users.
    pub result: String,
    /// True if a failure of this check takes the node down.
    pub critical: bool,
    /// Duration of the DNS lookup; `None`: the address is literal.
    pub resolve_ms: Option<f64>,
    /// Duration of connecting; `None`: the connection failed.
    pub connect_ms: Option<f64>,
    /// Duration of the TLS handshake; `None`: it failed, or the check does not use TLS.
    pub tls_ms: Option<f64>,
    /// Time from the connection, or from the TLS handshake, to the result; `None`: the connection failed.
    pub answer_ms: Option<f64>,
    /// Total duration without the DNS lookup.
    pub total_ms: f64,
    /// CPU usage that the node reports, in percent.
    pub cpu_percent: Option<f64>,
    /// Memory usage that the node reports, in millions of bytes.
    pub memory_mb: Option<f64>,
    /// Replication role of a PostgreSQL server.
    pub role: Option<RoleReport>,
}

/// Replication role that a PostgreSQL server reports.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct RoleReport {
    /// True if the server accepts writes.
    pub primary: bool,
    /// Timeline that the server writes or follows.
    pub timeline: u32,
    /// Upper limit of a replica's lag.
    pub lag_ms: Option<u32>,
}

/// Runs checks on request. Cheap to clone.
#[derive(Clone)]
pub struct ManualChecker {
    backend: CheckBackend,
    names: NameResolver,
}

/// One check of one node.
struct ManualCheck {
    pool: Arc<Pool>,
    node: Node,
    /// Addresses of the machine, if the host name of the node stands for several; otherwise the name is resolved.
    addresses: Vec<SocketAddr>,
    check: Arc<Check>,
}

impl ManualChecker {
    /// Creates a runner with the backend of the regular checks, and with a DNS cache of its own.
    pub fn new(backend: CheckBackend) -> Self {
        Self {
            backend,
            names: NameResolver::from_system_files(),
        }
    }

    /// Checks the matching nodes of the view from this peer.
    pub async fn check_nodes(&self, view: &View, filter: &NodeFilter) -> ManualCheckReport {
        self.run_checks(select_checks(view, filter, Pool::checks_of)).await
    }

    /// Sends one request to each matching node, at its port for requests, in place of its health checks.
    pub async fn request_page(&self, view: &View, filter: &NodeFilter, page: &HttpCheck) -> ManualCheckReport {
        let as_check = |pool: &Pool, _: &Node| {
            vec![Arc::new(Check {
                timeout: CHECK_TIMEOUT_MAX,
                http2: pool.http2,
                proxy_protocol: pool.proxy_protocol,
                ..Check::of(CheckKind::Http(page.clone()))
            })]
        };
        self.run_checks(select_checks(view, filter, as_check)).await
    }

    async fn run_checks(&self, jobs: Vec<ManualCheck>) -> ManualCheckReport {
        let mut left_out = jobs.len().saturating_sub(CHECKS_MAX);
        let mut waiting = jobs.into_iter().take(CHECKS_MAX).enumerate();
        let deadline = sys::now() + TOTAL_TIMEOUT;

        let mut running = JoinSet::new();
        let mut done = Vec::new();
        loop {
            while running.len() < AT_ONCE_MAX
                && let Some((position, job)) = waiting.next()
            {
                let checker = self.clone();
                running.spawn(async move { (position, checker.check_node(&job).await) });
            }

            let Ok(joined) = timeout_at(deadline.into(), running.join_next()).await else {
                left_out += running.len() + waiting.len();
                break;
            };
            let Some(task_result) = joined else {
                // All checks have ended.
                break;
            };
            match task_result {
                Ok((position, rows)) => done.push((position, rows)),
                Err(_panic) => left_out += 1,
            }
        }

        done.sort_unstable_by_key(|(position, _)| *position);
        ManualCheckReport {
            items: done.into_iter().flat_map(|(_, rows)| rows).collect(),
            left_out,
        }
    }

    /// Runs one check at each address of a node, after resolving its host name if necessary. Returns a row per address.
    async fn check_node(&self, job: &ManualCheck) -> Vec<ManualCheckResult> {
        let address = &job.node.address;
        let began = sys::now();
        if !job.addresses.is_empty() {
            let ips = job.addresses.iter().map(SocketAddr::ip).collect();
            return self.check_ips(job, ips, None).await;
        }
        if let Some(literal) = address.literal() {
            return self.check_ips(job, vec![literal.ip()], None).await;
        }
        let Host::Name(name) = &address.host else {
            return Vec::new();
        };

        let lookup = self.names.resolve(name).await;
        let resolve_ms = Some(to_ms(sys::now() - began));
        match lookup {
            Ok(resolved) => self.check_ips(job, resolved.addresses, resolve_ms).await,
            Err(error) => vec![job.unresolved_result(resolve_ms, &error.to_string())],
        }
    }

    /// Runs a check at each address in turn, and returns a row for each. `resolve_ms`: the duration of the DNS lookup.
    async fn check_ips(&self, job: &ManualCheck, ips: Vec<IpAddr>, resolve_ms: Option<f64>) -> Vec<ManualCheckResult> {
        let mut rows = Vec::new();
        for ip in ips.into_iter().take(ADDRESSES_MAX) {
            let target = job.check_target(ip);
            let check = Check {
                timeout: job.check.timeout.min(CHECK_TIMEOUT_MAX),
                ..Check::clone(&job.check)
            };
            let report = self.backend.run_check(&target, &check).await;
            rows.push(job.make_result(target.address, resolve_ms, &report));
        }
        rows
    }
}

/// Returns the checks of all nodes that match the filter.
fn select_checks(
    view: &View,
    filter: &NodeFilter,
    checks_of: impl Fn(&Pool, &Node) -> Vec<Arc<Check>>,
) -> Vec<ManualCheck> {
    let fits = |pool: &Pool, node: &Node| !node.is_carried && filter.selects(view, pool, node);
    let mut jobs = Vec::new();
    for pool in view.pools() {
        for entry in pool
            .nodes
            .iter()
            .filter(|entry| fits(pool.settings(), entry.settings()))
        {
            for instance in pool.instances.of(entry) {
                // The host name of a node that is its own instance is resolved again.
                let addresses = instance
                    .to_instance()
                    .map(|instance| instance.addresses)
                    .unwrap_or_default();
                let node = instance.settings();
                for check in checks_of(pool.settings(), node) {
                    jobs.push(ManualCheck {
                        pool: Arc::clone(pool.settings()),
                        node: node.clone(),
                        addresses: addresses.clone(),
                        check,
                    });
                }
            }
        }
    }
    jobs
}

impl ManualCheck {
    fn check_target(&self, ip: IpAddr) -> CheckTarget {
        CheckTarget {
            node: self.node.id.clone(),
            address: self.check.target_address(SocketAddr::new(ip, self.node.address.port)),
            transport: self.pool.transport_of(&self.node, &self.check),
            proxy_protocol: self.check.proxy_protocol,
            host: self.node.address.host.clone(),
            authority: self.check.authority(&self.node.address).into(),
        }
    }

    fn make_result(&self, address: SocketAddr, resolve_ms: Option<f64>, report: &ProbeReport) -> ManualCheckResult {
        let before_answer = report.connect.unwrap_or_default() + report.tls.unwrap_or_default();
        let is_tcp = self.node.address.host.socket_path().is_none();
        ManualCheckResult {
            address: is_tcp.then_some(address),
            found: self.health_from_report(report),
            connect_ms: report.connect.map(to_ms),
            tls_ms: report.tls.map(to_ms),
            answer_ms: report
                .connect
                .map(|_| to_ms(report.total.saturating_sub(before_answer))),
            total_ms: to_ms(report.total),
            cpu_percent: report.usage.cpu_percent,
            memory_mb: report.usage.memory_mb,
            role: report.replication.map(RoleReport::from),
            ..self.unresolved_result(resolve_ms, &report.to_string())
        }
    }

    fn health_from_report(&self, report: &ProbeReport) -> Option<Health> {
        let is_behind = |most| {
            report
                .replication
                .is_some_and(|replication| replication_lag::exceeds_lag(replication, most))
        };
        match grade_report(report) {
            Ok(Health::Up) if self.check.lag_max().is_some_and(is_behind) => Some(Health::Degraded),
            Ok(condition) => Some(condition),
            Err(CheckFailure::Ours | CheckFailure::Forbidden) => None,
            Err(CheckFailure::Hard | CheckFailure::Soft | CheckFailure::OtherServer) => Some(Health::Down),
        }
    }

    fn unresolved_result(&self, resolve_ms: Option<f64>, result: &str) -> ManualCheckResult {
        ManualCheckResult {
            pool: self.pool.name.clone(),
            node: self.node.id.clone(),
            check: self.check.name.clone(),
            address: None,
            found: Some(Health::Down),
            result: result.to_owned(),
            critical: self.check.critical,
            resolve_ms,
            connect_ms: None,
            tls_ms: None,
            answer_ms: None,
            total_ms: 0.0,
            cpu_percent: None,
            memory_mb: None,
            role: None,
        }
    }
}

impl From<ReplicationState> for RoleReport {
    fn from(replication: ReplicationState) -> Self {
        let lag_ms = match replication.role {
            PostgresRole::Primary => None,
            PostgresRole::Replica { lag_ms } => lag_ms,
        };
        Self {
            primary: replication.is_primary(),
            timeline: replication.timeline,
            lag_ms,
        }
    }
}

/// Converts a duration to milliseconds, rounded to microseconds.
fn to_ms(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}
