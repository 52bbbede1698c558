//! Checks of nodes to which this peer does not connect by itself. They run only while its traffic suspects such a node,
//! and at a peer that reaches the node.

use std::time::Duration;

use evenkeel_cluster::context::PeerContext;
use evenkeel_core::model::{Check, Health, Verdict};
use evenkeel_core::sys;
use evenkeel_core::view::NodeView;

use super::check_addresses::CheckResult;
use super::machine::{CheckFailure, Finding};
use super::manual::{ManualCheckResult, NodeFilter};

/// Time for the way to the other peer and back, in addition to the timeout of the check.
const CALL_TIME: Duration = Duration::from_secs(3);

/// Lets the peer that would carry the next connection to a node run a check of it.
pub(super) async fn check_at_carrier(context: &PeerContext, node: &NodeView, check: &Check) -> CheckResult {
    let began = sys::now();
    let mut rows = Vec::new();
    // The peers of its region check a node that is down often, and report when it returns.
    if let Some(path) = node.live.best_path().filter(|_| node.state.verdict != Verdict::Down) {
        let filter = NodeFilter { node: Some(node.node.id.clone()), ..NodeFilter::default() };
        let report = context.call(path.peer(), filter, check.timeout + CALL_TIME).await;
        rows.extend(report.into_iter().flat_map(|report| report.items).filter(|row| row.check == check.name));
    }
    let best = rows.into_iter().filter(|row| row.found.is_some()).min_by_key(|row| row.found == Some(Health::Down));
    let finding = match best {
        Some(ManualCheckResult { found: Some(Health::Down), connect_ms, result, .. }) => {
            Finding::new(Err(if connect_ms.is_some() { CheckFailure::Soft } else { CheckFailure::Hard }), result)
        }
        Some(row) => Finding { connect: Some(Duration::ZERO), ..Finding::new(Ok(Health::Up), row.result) },
        None => Finding::new(Err(CheckFailure::Ours), "observed by other peers".to_owned()),
    };
    CheckResult { began, finding, responding: None }
}
