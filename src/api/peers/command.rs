//! `evenkeel peers`: the peers of the cluster with their state, and why connections were rejected.

use serde_json::Value;

use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::{as_rows, format_count, format_ms, format_number, format_value};
use crate::api::client::table::{Column, format_table};
use crate::api::client::transport::{block_on, get_all_pages};

/// Runs `evenkeel peers`.
pub(crate) fn peers(request: &RequestArgs, color: bool) -> Result<(), CliError> {
    let list = block_on(get_all_pages(&request.api, "/api/v1/peers", ""))?;
    print_result(request, &list, || peers_text(as_rows(&list["items"]), color))
}

const COLUMNS: [Column<Value>; 8] = [
    ("PEER", |peer| format_value(&peer["id"])),
    ("REGION", |peer| format_value(&peer["region"])),
    ("STATE", format_state),
    ("ADDRESS", |peer| format_value(&peer["addresses"][0])),
    ("~API", |peer| format_value(&peer["api"])),
    ("~>ROUND TRIP", |peer| format_number(&peer["link"]["rtt_ms"], " ms")),
    (">LAST SEEN", |peer| match peer["this"] == true {
        true => "this peer".to_owned(),
        false => format_ms(&peer["last_heard_ms"]),
    }),
    ("~SOFTWARE", |peer| format_value(&peer["software"])),
];

/// Formats the peers, with hints for refused connections and the paths for traffic below the table.
fn peers_text(peers: &[Value], color: bool) -> String {
    let hints = peers.iter().filter(|peer| peer["refused"].is_object()).map(refusal_text);
    format_table(&COLUMNS, peers, color) + &hints.chain(peers.iter().flat_map(path_lines)).collect::<String>()
}

/// Formats the paths for traffic between this peer and another one.
fn path_lines(peer: &Value) -> impl Iterator<Item = String> {
    as_rows(&peer["paths"]).iter().map(|path| {
        let (id, count) = (format_value(&peer["id"]), path["connections"].as_u64().unwrap_or(0));
        let way = if path["direction"] == "out" { "through" } else { "for" };
        let (connections, rtt) =
            (format_count(count, "connection", "connections"), format_number(&path["rtt_ms"], " ms"));
        format!("  Traffic {way} {id}: {connections}, round trip {rtt}\n")
    })
}

/// Formats the state of a peer, such as `alive, leaving`.
fn format_state(peer: &Value) -> String {
    let notes = ["leaving", "doubtful"].into_iter().filter(|note| peer[*note] == true);
    notes.fold(format_value(&peer["state"]), |state, note| format!("{state}, {note}"))
}

/// Formats the reason why a connection between two peers was refused, and what to do.
fn refusal_text(peer: &Value) -> String {
    let refused = &peer["refused"];
    let by = if refused["by"] == "this" { "refused by this peer" } else { "has refused this peer" };
    format!(
        "  {}  {by}, {}: {}\n    {}\n",
        format_value(&peer["addresses"][0]),
        format_count(refused["count"].as_u64().unwrap_or(0), "time", "times"),
        format_value(&refused["reason"]),
        format_value(&refused["hint"]),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hints_about_rejected_peers_follow_the_table_of_peers() {
        let peer = |id: &str, state: &str| {
            json!({
                "id": id, "region": "eu-west", "state": state, "this": id == "ams-1", "addresses": ["10.0.0.1:7940"],
                "api": "127.0.0.1:8080", "software": "evenkeel 0.1.0", "leaving": id == "fra-1",
                "doubtful": id == "fra-1",
                "last_heard_ms": match state {
                    _ if id == "ams-1" => Value::Null,
                    "dead" => json!(95_000),
                    _ => json!(40),
                },
                "link": if state == "dead" || id == "ams-1" { Value::Null } else { json!({"rtt_ms": 1.25}) }
            })
        };
        let rejected = json!({
            "id": null, "region": null, "state": "refused", "this": false, "addresses": ["10.0.0.9:5000"],
            "last_heard_ms": 5, "link": null,
            "refused": {"reason": "wrong_key", "hint": "give both the same file", "by": "this", "count": 3}
        });
        let text =
            peers_text(&[rejected, peer("ams-1", "alive"), peer("fra-1", "alive"), peer("waw-1", "dead")], false);
        let cells: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        let split_cells = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let expected = [
            "PEER REGION STATE ADDRESS API ROUND TRIP LAST SEEN SOFTWARE",
            "- - refused 10.0.0.9:5000 - - 5 ms -",
            "ams-1 eu-west alive 10.0.0.1:7940 127.0.0.1:8080 - this peer evenkeel 0.1.0",
            "fra-1 eu-west alive, leaving, doubtful 10.0.0.1:7940 127.0.0.1:8080 1.2 ms 40 ms evenkeel 0.1.0",
            "waw-1 eu-west dead 10.0.0.1:7940 127.0.0.1:8080 - 1 min 35 s evenkeel 0.1.0",
            "10.0.0.9:5000 refused by this peer, 3 times: wrong_key",
            "give both the same file",
        ];
        assert_eq!(cells, expected.map(split_cells), "\n{text}");
    }

    #[test]
    fn one_refusal_is_singular() {
        let rejected = json!({"reason": "wrong_key", "hint": "give both the same file", "by": "this", "count": 1});
        let text = refusal_text(&json!({"addresses": ["10.0.0.9:5000"], "refused": rejected}));
        assert_eq!(text, "  10.0.0.9:5000  refused by this peer, 1 time: wrong_key\n    give both the same file\n");
    }
}
