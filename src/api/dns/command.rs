//! `evenkeel explain --dns`: which addresses a client gets for a name, and why.

use super::{DnsCandidateResponse, DnsExplanationResponse, ExplainDns, RegionResult};
use crate::api::client::{CliError, Column, RequestArgs, format_number, format_table, or_dash};
use crate::api::explain::response::describe_issues;
use crate::api::operation::join_values;

/// Runs `evenkeel explain --dns`.
pub(crate) async fn explain_dns(request: &RequestArgs, operation: &ExplainDns, color: bool) -> Result<(), CliError> {
    request
        .show(operation, |explanation| explanation_text(&explanation, color))
        .await
}

const COLUMNS: [Column<DnsCandidateResponse>; 6] = [
    ("CANDIDATE", |it| {
        format!("{}{}", it.id, if it.picked { " *" } else { "" })
    }),
    ("REGION", |it| it.region.to_string()),
    ("RANK", |it| it.rank.words()),
    (">WEIGHT", |it| format_number(it.weight, "")),
    ("ADDRESSES", |it| join_values(&it.addresses)),
    ("ISSUES", |it| or_dash(describe_issues(&it.excluded))),
];

fn explanation_text(explanation: &DnsExplanationResponse, color: bool) -> String {
    let subject = match &explanation.pool {
        Some(pool) => format!("nodes of pool {pool}"),
        None => "peers".to_owned(),
    };

    let describe = |tried: &RegionResult| format!("{} ({})", tried.region, tried.result.replace('_', " "));
    let regions: Vec<String> = explanation.regions.iter().map(describe).collect();
    let regions = if regions.is_empty() {
        "-".to_owned()
    } else {
        regions.join(", ")
    };

    let answer = match join_values(&explanation.addresses) {
        addresses if addresses.is_empty() => "no address of this type".to_owned(),
        addresses => format!("{addresses} this time, for {} s", explanation.ttl_s),
    };

    let lines = [
        format!(
            "Peer {}, client {} in region {}",
            explanation.peer, explanation.client, explanation.client_region,
        ),
        format!("Regions: {regions}"),
        format!("{} resolves to {subject}: {answer}", explanation.name),
    ];
    let text = lines.join("\n") + "\n";
    match &explanation.candidates[..] {
        [] => text,
        candidates => format!("{text}\n{}", format_table(&COLUMNS, candidates, color)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;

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
        let text = explanation_text(&complete(&explanation), false);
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
        let text = explanation_text(&complete(&explanation), false);
        assert!(
            text.contains("resolves to nodes of pool web: no address of this type\n"),
            "{text}"
        );
    }
}
