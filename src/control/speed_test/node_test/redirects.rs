//! Runs the download or the upload of a speed test, and follows redirects to the hosts that are allowed.

use std::time::Instant;

use evenkeel_core::http_client::complete_url;
use evenkeel_core::model::{SpeedTarget, SpeedTestSettings, Transport};

use super::NodeTestPlan;
use super::targets::ResolvedTargets;
use crate::speed_test::address::AllowedTargets;
use crate::speed_test::connect::ConnectionPath;
use crate::speed_test::progress::{ProgressSender, SpeedTestStage};
use crate::speed_test::transfer::{TransferOutcome, TransferRequest, TransferStats, download, upload};

/// Maximum number of redirects that the transfer of a speed test follows.
const REDIRECTS_MAX: usize = 3;

/// Runs the download or the upload of a speed test, and follows redirects.
pub(super) async fn run_transfer(
    plan: &NodeTestPlan,
    path: &ConnectionPath,
    targets: &mut ResolvedTargets<'_>,
    (target, stage): (&SpeedTarget, SpeedTestStage),
    deadline: Instant,
    progress: &ProgressSender,
) -> Result<(TransferStats, Option<String>), String> {
    let bytes = plan.size.bytes();
    let mut target = target.clone();
    for _ in 0..=REDIRECTS_MAX {
        let transfer = match &target.address {
            None => {
                let tls = targets.context.tls_for_host(&plan.node.transport, &plan.node.address.host)?;
                TransferRequest::new(target.path(bytes), &plan.node.address, plan.node.at, path, tls)
            }
            Some(address) => {
                let at = targets.allowed_address(address)?;
                let transport = if address.tls { Transport::Tls } else { Transport::Plain };
                let tls = targets.context.tls_for_host(&transport, &address.host)?;
                TransferRequest::new(target.path(bytes), address, at, path, tls)
            }
        };
        let opened = path.open_connection(transfer.at, deadline).await.map_err(|broken| broken.to_string())?;
        let got = match stage {
            SpeedTestStage::Upload => upload(opened, &transfer, bytes, deadline, progress).await,
            _ => download(opened, &transfer, bytes, deadline, progress).await,
        };
        match got.map_err(|broken| broken.to_string())? {
            TransferOutcome::Bytes(moved, why) => return Ok((moved, why)),
            TransferOutcome::Elsewhere(location) => {
                target = resolve_redirect(plan, &target, &location, &targets.context.allowed)?;
                targets.resolve_hosts(target.host().cloned().into_iter()).await;
            }
        }
    }
    Err(format!("more than {REDIRECTS_MAX} redirects"))
}

/// Returns the target to which a server redirects a transfer, if it is allowed.
fn resolve_redirect(
    plan: &NodeTestPlan,
    from: &SpeedTarget,
    location: &str,
    allowed: &AllowedTargets,
) -> Result<SpeedTarget, String> {
    let error_for = |why: &str| format!("cannot follow the redirect to {location:?}: {why}");
    let server = from.address.as_ref().unwrap_or(&plan.node.address);
    let mut path = from.clone();
    path.address = None;
    let to = complete_url(&path.to_string(), server.tls, location);
    let mut to: SpeedTarget = to.parse().map_err(|error| error_for(&format!("{error}")))?;
    let Some(address) = to.address.as_ref().filter(|address| *address != server) else {
        to.address.clone_from(&from.address);
        return Ok(to);
    };
    if server.tls && !address.tls {
        return Err(error_for("it leads from https to http"));
    }
    let SpeedTestSettings { endpoints, download, upload, .. } = &plan.testing;
    let named = endpoints.iter().chain(download).chain(upload).filter_map(SpeedTarget::host);
    let is_named = named.into_iter().any(|host| *host == address.host);
    if is_named || allowed.allows_redirect_to(&address.host) {
        Ok(to)
    } else {
        Err(error_for(
            "the host is neither in the speed test settings of the pool nor in speed_test.hosts of this peer's file",
        ))
    }
}
