//! `evenkeel explain --dns`: which addresses a client gets for a name, and why.

use serde_json::Value;

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_number, format_value, join_values};
use crate::api::client::table::{Column, format_table};
use crate::api::client::transport::{api_error, block_on, get, percent_encode};
use crate::api::explain::text::describe_issue;

/// Runs `evenkeel explain --dns`.
pub(crate) fn explain_dns(
    request: &RequestArgs,
    name: &str,
    from: Option<&str>,
    record_type: Option<&str>,
    color: bool,
) -> Result<(), CliError> {
    let parameters = [("name", Some(name)), ("from", from), ("type", record_type)];
    let query = parameters.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", percent_encode(value?))));
    let path = format!("/api/v1/explain/dns?{}", query.collect::<Vec<_>>().join("&"));
    let explanation = block_on(get(&request.api, &path))?.body;
    if explanation["addresses"].is_null() {
        return Err(api_error(&explanation));
    }
    print_result(request, &explanation, || explanation_text(&explanation, color))
}

const COLUMNS: [Column<Value>; 6] = [
    ("CANDIDATE", |it| format!("{}{}", format_value(&it["id"]), if it["picked"] == true { " *" } else { "" })),
    ("REGION", |it| format_value(&it["region"])),
    ("RANK", |it| format_value(&it["rank"]).replace('_', " ")),
    (">WEIGHT", |it| format_number(&it["weight"], "")),
    ("ADDRESSES", |it| join_values(&it["addresses"])),
    ("ISSUES", |it| match as_rows(&it["excluded"]) {
        [] => "-".to_owned(),
        issues => issues.iter().map(describe_issue).collect::<Vec<_>>().join("; "),
    }),
];

fn explanation_text(explanation: &Value, color: bool) -> String {
    let subject = match explanation["pool"].as_str() {
        Some(pool) => format!("nodes of pool {pool}"),
        None => "peers".to_owned(),
    };
    let regions: Vec<String> = as_rows(&explanation["regions"])
        .iter()
        .map(|region| {
            let result = format_value(&region["result"]).replace('_', " ");
            format!("{} ({result})", format_value(&region["region"]))
        })
        .collect();
    let answer = match join_values(&explanation["addresses"]) {
        addresses if addresses.is_empty() => "no address of this type".to_owned(),
        addresses => format!("{addresses} this time, for {} s", format_value(&explanation["ttl_s"])),
    };
    let lines = [
        format!(
            "Peer {}, client {} in region {}",
            format_value(&explanation["peer"]),
            format_value(&explanation["client"]),
            format_value(&explanation["client_region"]),
        ),
        format!("Regions: {}", if regions.is_empty() { "-".to_owned() } else { regions.join(", ") }),
        format!("{} resolves to {subject}: {answer}", format_value(&explanation["name"])),
    ];
    let text = lines.join("\n") + "\n";
    match as_rows(&explanation["candidates"]) {
        [] => text,
        candidates => format!("{text}\n{}", format_table(&COLUMNS, candidates, color)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_explanation_shows_regions_addresses_and_candidates() {
        let mut explanation = json!({
            "peer": "ams-1", "name": "www.example.com", "pool": null, "client": "203.0.113.7", "client_region": "us",
            "ttl_s": 20, "addresses": ["192.0.2.1"],
            "regions": [{"region": "us", "result": "lost"}, {"region": "eu", "result": "chosen"}],
            "candidates": [
                {"id": "ams-1", "region": "eu", "rank": "usable", "picked": true, "addresses": ["192.0.2.1"],
                 "weight": 1.0, "excluded": []},
                {"id": "nyc-1", "region": "us", "rank": "out_of_reach", "picked": false, "addresses": ["192.0.2.2"],
                 "weight": 1.0, "excluded": [{"reason": "silent", "by": []}]},
            ],
        });
        let text = explanation_text(&explanation, false);
        for part in [
            "Peer ams-1, client 203.0.113.7 in region us\n",
            "Regions: us (lost), eu (chosen)\n",
            "www.example.com resolves to peers: 192.0.2.1 this time, for 20 s\n",
            "ams-1 *",
            "out of reach",
            "silent",
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        (explanation["pool"], explanation["addresses"]) = (json!("web"), json!([]));
        let text = explanation_text(&explanation, false);
        assert!(text.contains("resolves to nodes of pool web: no address of this type\n"), "{text}");
    }
}
