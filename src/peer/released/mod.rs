//! Compares the JSON of requests between peers, and of the peer's own files, with that of released versions.

use evenkeel_cluster::carry::{TrunkOutcome, TrunkRequest};
use evenkeel_control::failover::AddressCheck;
use evenkeel_core::telemetry::failed_requests::FailedRequest;
use evenkeel_testing::{Rewrite, check, rewrite};

use super::requests::{CounterSelection, RequestCounters, RequestFilter};
use super::saved_electors::SavedElectors;
use super::settings_query::{SettingsQuery, SettingsReport};

#[test]
fn released_requests_and_files_keep_their_keys() {
    let json: [(&str, Rewrite); 10] = [
        ("address_check", rewrite::<AddressCheck>),
        ("path_request", rewrite::<TrunkRequest>),
        ("path_outcome", rewrite::<TrunkOutcome>),
        ("request_filter", rewrite::<RequestFilter>),
        ("failed_request", rewrite::<FailedRequest>),
        ("counter_selection", rewrite::<CounterSelection>),
        ("counters", rewrite::<RequestCounters>),
        ("electors", rewrite::<SavedElectors>),
        ("settings_query", rewrite::<SettingsQuery>),
        ("settings_report", rewrite::<SettingsReport>),
    ];
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/src/peer/released"), &[], &json);
}
