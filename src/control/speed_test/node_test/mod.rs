//! A complete speed test of one node: latency, reachability of endpoints through the node, download and upload speed.

mod container;
pub(super) mod context;
mod latency;
mod targets;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Instant;

use evenkeel_core::http_client::complete_url;
use evenkeel_core::model::{
    EndpointResult, Host, LatencyResult, Member, NodeAddress, RegionName, SpeedTarget, SpeedTestPath, SpeedTestResult,
    SpeedTestSettings, SpeedTestSize, SpeedTestSubject, Transport,
};
use evenkeel_core::sys::{self, NameResolver};

use self::context::NodeTestContext;
use self::targets::ResolvedTargets;
use super::address::{AddressOrigin, AllowedTargets};
use super::connect::{ConnectionPath, Proxy};
use super::progress::{ProgressSender, SpeedTestStage};
use super::statistics::{mean, missing_speed_reason};
use super::transfer::{TransferOutcome, TransferRequest, TransferStats, download, upload};

pub use context::{ContainerMeasurer, MeasurementFuture};

/// The plan for a speed test of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeTestPlan {
    /// Id of the test result.
    pub id: String,
    /// The peer that runs the test.
    pub own: Member,
    /// The node to measure.
    pub of: SpeedTestSubject,
    /// Region of the node to measure.
    pub region: RegionName,
    /// Address and protocol of the node.
    pub node: NodeEndpoint,
    /// Speed test settings of the node's pool.
    pub testing: SpeedTestSettings,
    /// Maximum amount of data to transfer in each direction.
    pub size: SpeedTestSize,
    /// Other usable nodes of the pool, which check if endpoints are reachable at all.
    pub other_nodes: Vec<NodeEndpoint>,
}

/// Address and protocol of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeEndpoint {
    /// Address of the node in the settings.
    pub address: NodeAddress,
    /// Resolved address to which the test connects.
    pub at: SocketAddr,
    /// Protocol for connections to the node.
    pub transport: Transport,
}

/// Results of a speed test so far.
#[derive(Debug, Default)]
struct NodeTestResults {
    endpoints: Vec<EndpointResult>,
    reaches: Option<bool>,
    down: TransferStats,
    up: TransferStats,
    failures: Vec<String>,
}

/// Runs a speed test of a node. It ends within the timeout of its plan, whatever the node does.
pub(super) async fn run_node_test(
    plan: &NodeTestPlan,
    context: &NodeTestContext,
    progress: &ProgressSender,
) -> SpeedTestResult {
    let began = sys::now();
    let at_ms = sys::wall_now_ms();
    let deadline = began + plan.testing.timeout.min(SpeedTestSettings::TIMEOUT_MAX);
    let mut measured = NodeTestResults::default();
    if let Err(why) = measured.run_stages(plan, context, progress, deadline).await {
        measured.failures.push(why);
    }

    let latencies: Vec<f64> = measured
        .endpoints
        .iter()
        .filter_map(|endpoint| match endpoint.found {
            LatencyResult::LatencyMs(ms) => Some(ms),
            LatencyResult::Failed(_) => None,
        })
        .collect();
    let took = sys::now().saturating_duration_since(began);
    let result = SpeedTestResult {
        id: plan.id.clone(),
        at_ms,
        peer: plan.own.id.clone(),
        peer_region: plan.own.region.clone(),
        of: plan.of.clone(),
        region: plan.region.clone(),
        way: plan.testing.way,
        size: plan.size,
        endpoints: measured.endpoints,
        latency_ms: mean(&latencies),
        download_mbps: measured.down.mbps,
        upload_mbps: measured.up.mbps,
        reaches_endpoints: measured.reaches,
        bytes: measured.down.bytes + measured.up.bytes,
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        failure: (!measured.failures.is_empty()).then(|| measured.failures.join("; ")),
    };
    result.truncated()
}

impl NodeTestResults {
    /// Measures and records the latency, the download and the upload. Returns an error if the test cannot proceed to
    /// the transfers. A failed transfer is only recorded.
    async fn run_stages(
        &mut self,
        plan: &NodeTestPlan,
        context: &NodeTestContext,
        progress: &ProgressSender,
        deadline: Instant,
    ) -> Result<(), String> {
        context.check_address(plan.node.at, AddressOrigin::Node)?;
        let path = connection_path(plan, &plan.node, context)?;
        let mut targets = ResolvedTargets {
            context,
            names: NameResolver::from_system_files(),
            addresses: HashMap::new(),
        };
        targets.resolve_hosts(configured_hosts(&plan.testing).cloned()).await;

        progress.send_progress(SpeedTestStage::Latency, 0, 0);
        if plan.testing.way == SpeedTestPath::Container {
            return self
                .measure_in_container(plan, context, &targets, progress, deadline)
                .await;
        }
        if plan.testing.way == SpeedTestPath::Direct {
            self.measure_node_latency(plan, &path, deadline).await?;
        } else {
            self.measure_endpoint_latencies(plan, context, &path, &targets, deadline)
                .await?;
        }

        let SpeedTestSettings { download, upload, .. } = &plan.testing;
        for (target, stage) in [(download, SpeedTestStage::Download), (upload, SpeedTestStage::Upload)] {
            let Some(target) = target else { continue };
            let until = transfer_deadline(&plan.testing, stage, deadline);
            match run_transfer(plan, &path, &mut targets, target, stage, until, progress).await {
                Ok((stats, interruption)) => self.record_transfer(stage, stats, interruption),
                Err(why) => self.record_transfer(stage, TransferStats::default(), Some(why)),
            }
        }
        Ok(())
    }

    /// Records the download or the upload of a speed test. `why`: the reason if it failed or is incomplete. A transfer
    /// without a speed always has a reason in the result.
    fn record_transfer(&mut self, stage: SpeedTestStage, moved: TransferStats, why: Option<String>) {
        let why = why.or_else(|| moved.mbps.is_none().then(|| missing_speed_reason(moved.bytes)));
        if let Some(why) = why {
            self.failures.push(format!("{}: {why}", stage_name(stage)));
        }

        if stage == SpeedTestStage::Download {
            self.down = moved;
        } else {
            self.up = moved;
        }
    }
}

/// Returns the hosts of the endpoints, the download and the upload in these settings.
fn configured_hosts(settings: &SpeedTestSettings) -> impl Iterator<Item = &Host> {
    settings
        .endpoints
        .iter()
        .chain(&settings.download)
        .chain(&settings.upload)
        .filter_map(SpeedTarget::host)
}

/// Returns the deadline for a transfer that starts now. A download leaves half of the remaining time to the upload, if
/// the test has an upload.
fn transfer_deadline(settings: &SpeedTestSettings, stage: SpeedTestStage, test_deadline: Instant) -> Instant {
    let time_left = test_deadline.saturating_duration_since(sys::now());
    let upload_follows = stage == SpeedTestStage::Download && settings.upload.is_some();
    let time_limit = if upload_follows { time_left / 2 } else { time_left };
    sys::now() + time_limit
}

fn stage_name(stage: SpeedTestStage) -> &'static str {
    if stage == SpeedTestStage::Download {
        "download"
    } else {
        "upload"
    }
}

/// Returns the way in which a speed test of this node connects to its targets: directly, or through the node as a
/// proxy. The settings of the pool define that.
fn connection_path(
    plan: &NodeTestPlan,
    node: &NodeEndpoint,
    context: &NodeTestContext,
) -> Result<ConnectionPath, String> {
    let proxy = || {
        let tls = context.tls_for_host(&node.transport, &node.address.host)?;
        Ok(Proxy {
            address: node.at,
            tls,
            login: plan.testing.login.clone(),
        })
    };
    match plan.testing.way {
        SpeedTestPath::HttpProxy => proxy().map(ConnectionPath::HttpProxy),
        SpeedTestPath::Socks5 => proxy().map(ConnectionPath::Socks5),
        SpeedTestPath::Direct | SpeedTestPath::Container | SpeedTestPath::Link => Ok(ConnectionPath::Straight),
    }
}

/// Maximum number of redirects that the transfer of a speed test follows.
const REDIRECTS_MAX: usize = 3;

/// Runs the download or the upload of a speed test, and follows redirects. Returns the size and speed of the transfer,
/// with the reason if it was interrupted. Returns an error if nothing was measured.
async fn run_transfer(
    plan: &NodeTestPlan,
    path: &ConnectionPath,
    targets: &mut ResolvedTargets<'_>,
    target: &SpeedTarget,
    stage: SpeedTestStage,
    deadline: Instant,
    progress: &ProgressSender,
) -> Result<(TransferStats, Option<String>), String> {
    let bytes = plan.size.bytes();
    let mut target = target.clone();
    for _ in 0..=REDIRECTS_MAX {
        let transfer = transfer_request(plan, path, targets, &target)?;
        let connection = path
            .open_connection(transfer.at, deadline)
            .await
            .map_err(|error| error.to_string())?;
        let outcome = match stage {
            SpeedTestStage::Upload => upload(connection, &transfer, bytes, deadline, progress).await,
            _ => download(connection, &transfer, bytes, deadline, progress).await,
        };
        match outcome.map_err(|error| error.to_string())? {
            TransferOutcome::Bytes(stats, interruption) => return Ok((stats, interruption)),
            TransferOutcome::Elsewhere(location) => {
                target = resolve_redirect(plan, &target, &location, &targets.context.allowed)?;
                targets.resolve_hosts(target.host().cloned().into_iter()).await;
            }
        }
    }
    Err(format!("more than {REDIRECTS_MAX} redirects"))
}

/// Builds the request for a transfer from or to `target`. Fails if the target has no allowed address or TLS settings.
fn transfer_request(
    plan: &NodeTestPlan,
    path: &ConnectionPath,
    targets: &ResolvedTargets<'_>,
    target: &SpeedTarget,
) -> Result<TransferRequest, String> {
    let url_path = target.path(plan.size.bytes());
    let Some(address) = &target.address else {
        // A target that is only a path refers to the node itself.
        let node = &plan.node;
        let tls = targets.context.tls_for_host(&node.transport, &node.address.host)?;
        return Ok(TransferRequest::new(url_path, &node.address, node.at, path, tls));
    };

    let at = targets.allowed_address(address)?;
    let transport = if address.tls { Transport::Tls } else { Transport::Plain };
    let tls = targets.context.tls_for_host(&transport, &address.host)?;
    Ok(TransferRequest::new(url_path, address, at, path, tls))
}

/// Returns the target to which a server redirects a transfer, if it is allowed.
fn resolve_redirect(
    plan: &NodeTestPlan,
    from: &SpeedTarget,
    location: &str,
    allowed: &AllowedTargets,
) -> Result<SpeedTarget, String> {
    let error_for = |why: &str| format!("cannot follow the redirect to {location:?}: {why}");
    let current_server = from.address.as_ref().unwrap_or(&plan.node.address);

    // Without its address, a target prints as its path, which is the base for a relative location.
    let mut from_path = from.clone();
    from_path.address = None;
    let url = complete_url(&from_path.to_string(), current_server.tls, location);
    let mut to: SpeedTarget = url.parse().map_err(|error| error_for(&format!("{error}")))?;

    let different_server = to.address.as_ref().filter(|address| *address != current_server);
    let Some(new_server) = different_server else {
        // The redirect stays on the same server.
        to.address.clone_from(&from.address);
        return Ok(to);
    };

    if current_server.tls && !new_server.tls {
        return Err(error_for("it leads from https to http"));
    }
    let is_configured = configured_hosts(&plan.testing).any(|host| *host == new_server.host);
    if is_configured || allowed.allows_redirect_to(&new_server.host) {
        Ok(to)
    } else {
        Err(error_for(
            "the host is neither in the speed test settings of the pool nor in speed_test.hosts of this peer's file",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_without_a_speed_says_why() {
        let needed = "and at least 32 KiB are needed";
        for (bytes, mbps, failure, expected) in [
            (1_000_000, Some(80.0), None, None),
            (
                1_000_000,
                Some(80.0),
                Some("interrupted"),
                Some("download: interrupted".to_owned()),
            ),
            (0, None, Some("interrupted"), Some("download: interrupted".to_owned())),
            (
                1,
                None,
                None,
                Some(format!(
                    "download: too little data arrived to measure the speed: 1 byte, {needed}"
                )),
            ),
            (
                32_767,
                None,
                None,
                Some(format!(
                    "download: too little data arrived to measure the speed: 32767 bytes, {needed}"
                )),
            ),
            (
                32_768,
                None,
                None,
                Some("download: the transfer took no measurable time".to_owned()),
            ),
        ] {
            let (mut results, stats) = (NodeTestResults::default(), TransferStats { bytes, mbps });
            results.record_transfer(SpeedTestStage::Download, stats, failure.map(str::to_owned));
            assert_eq!((results.down, results.failures), (stats, Vec::from_iter(expected)));
        }
    }
}
