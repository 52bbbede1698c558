//! Compares messages between peers about alerts with those of released versions.

use super::handle::{NoticeOutcome, NoticeRequest};
use super::traffic::PeerStatusReport;
use evenkeel_testing::{check, rewrite};

#[test]
fn released_notices_and_traffic_reports_keep_their_keys() {
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/alert/released"),
        &[],
        &[
            ("notice", rewrite::<NoticeRequest>),
            ("told", rewrite::<NoticeOutcome>),
            ("traffic", rewrite::<PeerStatusReport>),
        ],
    );
}
