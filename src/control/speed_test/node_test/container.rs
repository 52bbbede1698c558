//! Measures from inside the container of a node, with the programs that are installed there.
//!
//! Unlike in other tests, the latency is that of a single attempt, and the speed is that of the whole transfer.

use std::time::{Duration, Instant};

use evenkeel_core::model::{LatencyResult, SpeedTarget, SpeedTestSettings};
use evenkeel_core::sys;
use evenkeel_driver::{MeasurementKind, MeasurementRequest, MeasurementResult, NO_CONNECTION};
use tokio::task::JoinSet;

use super::context::{MeasurementFuture, NodeTestContext};
use super::latency::ENDPOINT_LIMIT;
use super::targets::ResolvedTargets;
use super::{NodeTestPlan, NodeTestResults, transfer_deadline};
use crate::speed_test::connect::ConnectionPath;
use crate::speed_test::progress::{ProgressSender, SpeedTestStage};
use crate::speed_test::statistics::{compute_mbps, to_ms};
use crate::speed_test::transfer::TransferStats;

impl NodeTestResults {
    /// Measures from inside the container of the node, with the programs that are installed there.
    pub(super) async fn measure_in_container(
        &mut self,
        plan: &NodeTestPlan,
        context: &NodeTestContext,
        targets: &ResolvedTargets<'_>,
        progress: &ProgressSender,
        deadline: Instant,
    ) -> Result<(), String> {
        let Some(node) = plan.of.node() else {
            return Err("only nodes can be tested from inside a container".to_owned());
        };
        let start_measurement = |kind: MeasurementKind, target: &SpeedTarget, bytes: u64, until: Instant| {
            measurement_request(kind, target, bytes, until, targets)
                .map(|request| (context.inside)(node.clone(), request))
        };

        self.measure_latencies_inside(plan, targets, &start_measurement, deadline)
            .await?;
        self.measure_transfers_inside(plan, &start_measurement, progress, deadline)
            .await;
        Ok(())
    }

    /// Measures the latency of all endpoints concurrently. Fails if endpoints were tried and none was reached.
    /// Endpoints without an allowed address are recorded as failed, but not tried.
    async fn measure_latencies_inside(
        &mut self,
        plan: &NodeTestPlan,
        targets: &ResolvedTargets<'_>,
        start_measurement: &impl Fn(MeasurementKind, &SpeedTarget, u64, Instant) -> Result<MeasurementFuture, String>,
        deadline: Instant,
    ) -> Result<(), String> {
        let mut measuring = JoinSet::new();
        let mut tried_addresses = Vec::new();
        for endpoint in &plan.testing.endpoints {
            let until = deadline.min(sys::now() + ENDPOINT_LIMIT);
            let measurement = match start_measurement(MeasurementKind::Latency, endpoint, 0, until) {
                Ok(measurement) => measurement,
                Err(why) => {
                    self.record_failed_endpoint(endpoint, why);
                    continue;
                }
            };
            if let Some(address) = &endpoint.address
                && let Ok(allowed) = targets.allowed_address(address)
            {
                tried_addresses.push(allowed);
            }
            let index = self.reserve_endpoint_result(endpoint);
            measuring.spawn(async move { (index, measurement.await) });
        }

        let outcomes = self.record_latencies_inside(measuring).await;
        if outcomes.iter().any(Result::is_ok) {
            self.reaches = Some(true);
            return Ok(());
        }
        if tried_addresses.is_empty() {
            return Ok(());
        }
        // `NO_CONNECTION` means that an endpoint is unreachable. Any other error means that the measurement itself
        // failed, for example because the container has no curl.
        let mut failures = outcomes.into_iter().filter_map(Result::err);
        if let Some(why) = failures.find(|why| why != NO_CONNECTION) {
            return Err(why);
        }
        self.explain_unreachable_endpoints(vec![ConnectionPath::Straight], &tried_addresses, deadline)
            .await
    }

    /// Waits for all measurements, and records each at its reserved index. Returns them in the order of completion.
    async fn record_latencies_inside(
        &mut self,
        mut measuring: JoinSet<(usize, Result<MeasurementResult, String>)>,
    ) -> Vec<Result<MeasurementResult, String>> {
        let mut outcomes = Vec::new();
        while let Some(joined) = measuring.join_next().await {
            let Ok((index, outcome)) = joined else { continue };
            self.endpoints[index].found = match &outcome {
                Ok(measured) => LatencyResult::LatencyMs(to_ms(duration_from_ms(measured.connect_ms))),
                Err(why) => LatencyResult::Failed(why.clone()),
            };
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Measures the download and the upload, which share the remaining time.
    async fn measure_transfers_inside(
        &mut self,
        plan: &NodeTestPlan,
        start_measurement: &impl Fn(MeasurementKind, &SpeedTarget, u64, Instant) -> Result<MeasurementFuture, String>,
        progress: &ProgressSender,
        deadline: Instant,
    ) {
        let SpeedTestSettings { download, upload, .. } = &plan.testing;
        for (target, kind, stage) in [
            (download, MeasurementKind::Download, SpeedTestStage::Download),
            (upload, MeasurementKind::Upload, SpeedTestStage::Upload),
        ] {
            let Some(target) = target else { continue };
            let planned_bytes = plan.size.bytes();
            progress.send_progress(stage, 0, planned_bytes);
            let until = transfer_deadline(&plan.testing, stage, deadline);

            let outcome = match start_measurement(kind, target, planned_bytes, until) {
                Ok(measurement) => measurement.await.and_then(check_transfer_status),
                Err(why) => Err(why),
            };
            match outcome {
                Ok(MeasurementResult {
                    bytes,
                    moved_ms,
                    is_cut,
                    ..
                }) => {
                    let mbps = compute_mbps(bytes, duration_from_ms(moved_ms));
                    let why = is_cut.then(|| "stopped at the timeout".to_owned());
                    self.record_transfer(stage, TransferStats { bytes, mbps }, why);
                    progress.send_progress(stage, bytes, bytes);
                }
                Err(why) => self.record_transfer(stage, TransferStats::default(), Some(why)),
            }
        }
    }
}

fn measurement_request(
    kind: MeasurementKind,
    target: &SpeedTarget,
    bytes: u64,
    until: Instant,
    targets: &ResolvedTargets<'_>,
) -> Result<MeasurementRequest, String> {
    let address = target
        .address
        .as_ref()
        .ok_or("it is only a path; write a URL with a host")?;
    let left = until.saturating_duration_since(sys::now());

    Ok(MeasurementRequest {
        what: kind,
        server: address.clone(),
        path: target.path(bytes),
        at: targets.allowed_address(address)?.ip(),
        bytes,
        within_s: u32::try_from(left.as_secs()).unwrap_or(u32::MAX).max(1),
    })
}

/// Returns the measurement of a transfer, or an error if its HTTP status shows that the transfer failed.
fn check_transfer_status(measured: MeasurementResult) -> Result<MeasurementResult, String> {
    match measured.status {
        200..=299 => Ok(measured),
        // A server responds only after it has received everything, so an upload that was cut off has no status.
        0 if measured.is_cut && measured.bytes > 0 => Ok(measured),
        status => Err(format!("the server responds with {status}")),
    }
}

/// Converts milliseconds that another machine reported. An invalid number becomes zero.
fn duration_from_ms(ms: f64) -> Duration {
    Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default()
}
