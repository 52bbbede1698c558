//! Compares the messages about limits, and the saved bans and lists, with those of released versions.

use evenkeel_cluster::wire::{read_record, write_record};
use evenkeel_testing::{Rewrite, Sample, check, rewrite};

use super::{ClientUpdate, LimitsRequest};

const USE: &str = r#"{"Use":{"rates":[{"gcra":{"interval_ns":1,"tolerance_ns":2},"requests":[[3,4]]}],
    "in_flight":[[5,6]],"places":{"7":{"in_use":8,"demand":9,"granted":10,"claimed":11}}}}"#;
const BANS: &str = r#"{"Clients":{"bans":[
    {"since_ms":1,"is_removed":true,"until_ms":2,"client":"198.51.100.0/24","reason":"scans"}]}}"#;
const LIST: &str = r#"{"Clients":{"list":
    {"name":"scanners","read_ms":1,"ranges":["2001:db8::/32"],"domains":["example.com"]}}}"#;

/// Returns the sample of a request in bincode. It is given as JSON, because its fields are private.
fn request(name: &str, json: &str) -> Sample {
    Sample::bytes(
        format!("request/{name}"),
        serde_json::from_str::<serde_json::Value>(json).unwrap(),
        |_| write_record::<1_024>(&serde_json::from_str::<LimitsRequest>(json).unwrap()),
        |bytes| read_record::<LimitsRequest, 1_024>(bytes).map(|read| serde_json::to_value(read).unwrap()),
    )
}

#[test]
fn released_messages_about_limits_keep_their_layout() {
    let json: [(&str, Rewrite); 1] = [("saved", rewrite::<ClientUpdate>)];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/limits/released"),
        &[request("use", USE), request("bans", BANS), request("list", LIST)],
        &json,
    );
}
