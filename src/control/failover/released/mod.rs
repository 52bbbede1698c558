//! Compares operators' requests to the leader and peers' reports to it with those of released versions.

use evenkeel_core::model::FailoverMode;
use evenkeel_testing::{Rewrite, Sample, check, rewrite};

use super::{ManualOperation, OperationAction, OperationResponse, PeerReport};

#[test]
fn released_operations_and_reports_keep_their_keys() {
    let what = OperationAction::Move {
        node: "web-1".parse().unwrap(),
        to: Some("rack-2".parse().unwrap()),
        mode: Some(FailoverMode::Graceful),
        ignores_limits: true,
    };
    let operation = Sample::json(
        "operation/move/graceful",
        ManualOperation {
            what,
            by: "ada".to_owned(),
            evidence: None,
        },
    );
    let json: &[(&str, Rewrite)] = &[
        ("operation", rewrite::<ManualOperation>),
        ("answer", rewrite::<OperationResponse>),
        ("report", rewrite::<PeerReport>),
    ];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/failover/released"),
        &[operation],
        json,
    );
}
