//! `evenkeel peers`: the peers of the cluster with their state, and why connections were rejected.

use super::{ListPeers, PeerResponse};
use crate::api::client::{
    CliError, Column, RequestArgs, format_count, format_ms, format_number, format_table, or_dash,
};

/// Runs `evenkeel peers`.
pub(crate) async fn peers(request: &RequestArgs, color: bool) -> Result<(), CliError> {
    request.show(&ListPeers {}, |list| peers_text(&list.items, color)).await
}

const COLUMNS: [Column<PeerResponse>; 8] = [
    ("PEER", |peer| or_dash(peer.id.as_ref())),
    ("REGION", |peer| or_dash(peer.region.as_ref())),
    ("STATE", format_state),
    ("ADDRESS", |peer| or_dash(peer.addresses.first())),
    ("~API", |peer| or_dash(peer.api.as_ref())),
    ("~>ROUND TRIP", |peer| {
        format_number(peer.link.as_ref().and_then(|link| link.rtt_ms), " ms")
    }),
    (">LAST SEEN", |peer| {
        if peer.this {
            "this peer".to_owned()
        } else {
            or_dash(peer.last_heard_ms.map(format_ms))
        }
    }),
    ("~SOFTWARE", |peer| or_dash(peer.software.as_ref())),
];

/// Formats the peers, with hints for refused connections and the paths for traffic below the table.
fn peers_text(peers: &[PeerResponse], color: bool) -> String {
    let hints = peers.iter().filter_map(refusal_text);
    format_table(&COLUMNS, peers, color) + &hints.chain(peers.iter().flat_map(path_lines)).collect::<String>()
}

/// Formats the paths for traffic between this peer and another one.
fn path_lines(peer: &PeerResponse) -> impl Iterator<Item = String> {
    peer.paths.iter().map(|path| {
        let id = or_dash(peer.id.as_ref());
        let way = if path.direction == "out" { "through" } else { "for" };
        let connections = format_count(path.connections as u64, "connection", "connections");
        let rtt = format_number(path.rtt_ms, " ms");
        let silence = path
            .silent_ms
            .map(|ms| format!(", silent for {:.0} s", ms / 1_000.0))
            .unwrap_or_default();
        format!("  Traffic {way} {id}: {connections}, round trip {rtt}{silence}\n")
    })
}

/// Formats the state of a peer, such as `alive, leaving`.
fn format_state(peer: &PeerResponse) -> String {
    let mut text = peer.state.to_string();
    if peer.transient {
        text += ", transient";
    }
    if peer.retired {
        text += ", retired";
    }
    if peer.leaving {
        text += ", leaving";
    }
    if peer.doubtful {
        text += ", doubtful";
    }
    text
}

/// Formats the reason why a connection between two peers was refused, and what to do.
fn refusal_text(peer: &PeerResponse) -> Option<String> {
    let refused = peer.refused.as_ref()?;
    let by = if refused.by == "this" {
        "refused by this peer"
    } else {
        "has refused this peer"
    };
    Some(format!(
        "  {}  {by}, {}: {}\n    {}\n",
        or_dash(peer.addresses.first()),
        format_count(refused.count, "time", "times"),
        refused.reason,
        refused.hint,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;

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
        let text = peers_text(
            &complete::<Vec<_>>(&json!([
                rejected,
                peer("ams-1", "alive"),
                peer("fra-1", "alive"),
                peer("waw-1", "dead")
            ])),
            false,
        );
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
        let text = refusal_text(&complete(&json!({"addresses": ["10.0.0.9:5000"], "refused": rejected})));
        assert_eq!(
            text.unwrap(),
            "  10.0.0.9:5000  refused by this peer, 1 time: wrong_key\n    give both the same file\n"
        );
    }
}
