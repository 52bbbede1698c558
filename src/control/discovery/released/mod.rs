//! Compares the reports of discovered instances with those of released versions.

use evenkeel_testing::{Rewrite, check, rewrite};

use super::DiscoveryRequest;

#[test]
fn released_reports_of_instances_keep_their_keys() {
    let json: [(&str, Rewrite); 1] = [("request", rewrite::<DiscoveryRequest>)];
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/discovery/released"), &[], &json);
}
