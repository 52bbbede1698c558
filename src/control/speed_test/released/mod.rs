//! Compares messages between peers about speed tests with those of released versions.

use super::messages::{SpeedTestRequest, SpeedTestResponse};
use evenkeel_testing::{check, rewrite};

#[test]
fn released_speed_test_messages_keep_their_keys() {
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/speed_test/released"),
        &[],
        &[
            ("ask", rewrite::<SpeedTestRequest>),
            ("answer", rewrite::<SpeedTestResponse>),
        ],
    );
}
