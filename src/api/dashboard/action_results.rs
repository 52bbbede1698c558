//! The results of actions in words, from the responses of the API. Pure.

use serde_json::Value;

use super::format::{format_measurement, replace_underscores};
use super::runs::ActionOutcome;
use crate::api::client::format::{as_rows, format_value};

/// Describes the response to a successful request. `action`: name of the action.
pub(crate) fn describe_reply(action: &str, body: &Value) -> ActionOutcome {
    let (message, details) = match action {
        "check" => describe_checks(body),
        "speed-test" => describe_speed_tests(body),
        "renew-certificate" => ("the page of the certificates shows the result of the order.".to_owned(), Vec::new()),
        "scale-up" | "scale-down" => {
            let node = format_value(&body["node"]);
            (
                format!(
                    "plan {} has begun for node {node}. The events show its progress.",
                    format_value(&body["intent"])
                ),
                Vec::new(),
            )
        }
        _ => describe_write_response(body),
    };
    let is_done = match action {
        "check" => !as_rows(&body["items"]).is_empty(),
        "speed-test" => !as_rows(&body["results"]).is_empty(),
        _ => true,
    };
    ActionOutcome { is_done, message, details }
}

fn describe_write_response(written: &Value) -> (String, Vec<String>) {
    let revision = format_value(&written["revision"]);
    let message = if written["changed"] == false {
        "nothing had to be changed.".to_owned()
    } else {
        format!("this is revision {revision} of the catalog.")
    };
    (message, as_rows(&written["warnings"]).iter().map(format_value).collect())
}

fn describe_checks(body: &Value) -> (String, Vec<String>) {
    let row = |check: &Value| {
        let [peer, name, result] = ["peer", "check", "result"].map(|key| format_value(&check[key]));
        let found = check["found"].as_str().map_or_else(String::new, |found| format!("{found}: "));
        format!("Peer {peer}, check {}: {found}{result}", replace_underscores(&name))
    };
    let [checks, missing] = ["items", "missing_peers"].map(|key| as_rows(&body[key]));
    let message = match (checks, missing) {
        ([], []) => "no peer checks the node.",
        ([], _) => "no peer that checks the node responded.",
        _ => "the results of each peer:",
    };
    let missing = missing.iter().map(|peer| format!("Peer {} did not respond.", format_value(peer)));
    (message.to_owned(), checks.iter().map(row).chain(missing).collect())
}

fn describe_speed_tests(body: &Value) -> (String, Vec<String>) {
    let row = |result: &Value| match result["failure"].as_str() {
        Some(failure) => format!("Measured by peer {}: failed, {failure}", format_value(&result["peer"])),
        None => format!(
            "Measured by peer {}: latency {}, download {}, upload {}",
            format_value(&result["peer"]),
            format_measurement(result["latency_ms"].as_f64(), "ms"),
            format_measurement(result["download_mbps"].as_f64(), "Mbit/s"),
            format_measurement(result["upload_mbps"].as_f64(), "Mbit/s"),
        ),
    };
    let [results, failures] = ["results", "not_done"].map(|key| as_rows(&body[key]));
    let message = if results.is_empty() { "no peer can test the node." } else { "the results:" };
    (message.to_owned(), results.iter().chain(failures).map(row).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_are_described_in_words() {
        let drained =
            describe_reply("drain", &json!({ "revision": 7, "changed": true, "warnings": ["Pool web is empty."] }));
        assert_eq!((drained.is_done, drained.message.as_str()), (true, "this is revision 7 of the catalog."));
        assert_eq!(drained.details, ["Pool web is empty."]);
        assert_eq!(describe_reply("undrain", &json!({ "changed": false })).message, "nothing had to be changed.");

        let item = json!({ "peer": "ams-1", "check": "http", "found": "down", "result": "connect: refused" });
        let checked = describe_reply("check", &json!({ "items": [item], "missing_peers": ["fra-1"] }));
        assert_eq!(checked.details, ["Peer ams-1, check http: down: connect: refused", "Peer fra-1 did not respond."]);
        assert!(!describe_reply("check", &json!({ "items": [] })).is_done);
        let unchecked = describe_reply("check", &json!({ "items": [], "missing_peers": ["fra-1"] }));
        assert_eq!((unchecked.is_done, unchecked.details.len()), (false, 1), "no check was run");

        let results = json!({
            "results": [{ "peer": "ams-1", "latency_ms": 1.5, "download_mbps": 900.0, "upload_mbps": null }],
            "not_done": [{ "peer": "fra-1", "failure": "timeout" }],
        });
        assert_eq!(
            describe_reply("speed-test", &results).details,
            [
                "Measured by peer ams-1: latency 1.5\u{a0}ms, download 900\u{a0}Mbit/s, upload \u{2013}",
                "Measured by peer fra-1: failed, timeout",
            ]
        );
        let failed = json!({ "results": [], "not_done": [{ "peer": "fra-1", "failure": "timeout" }] });
        assert!(!describe_reply("speed-test", &failed).is_done);
    }
}
