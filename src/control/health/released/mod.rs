//! Compares requests for checks between peers, and their results, with those of released versions.

use super::{ManualCheckReport, NodeFilter, SavedHostAddresses};
use evenkeel_testing::{Sample, check, rewrite};

#[test]
fn released_check_requests_keep_their_keys() {
    let all = NodeFilter {
        node: Some("web-1".parse().unwrap()),
        pool: Some("web".parse().unwrap()),
        region: Some("eu-west".parse().unwrap()),
        observed: true,
    };
    // Released peers reject a request with an unknown key, so the whole text is compared.
    let request = |name, filter: NodeFilter| {
        let written = serde_json::to_string(&filter).unwrap();
        Sample::text(name, filter, written, |text| {
            serde_json::from_str(text).map_err(|error| error.to_string())
        })
    };
    let names = r#"{"hosts":{"web.example":["10.0.0.1","2001:db8::1"]},"services":{"_http._tcp.web.example":[{"priority":1,"host":"a.example","port":80,"weight":2,"addresses":["10.0.0.2"]}]}}"#;
    let saved: SavedHostAddresses = serde_json::from_str(names).unwrap();
    let requests = [
        request("question/full", all),
        request("question/empty", NodeFilter::default()),
        Sample::json("names", saved),
    ];
    check(
        concat!(env!("CARGO_MANIFEST_DIR"), "/health/released"),
        &requests,
        &[("found", rewrite::<ManualCheckReport>)],
    );
}
