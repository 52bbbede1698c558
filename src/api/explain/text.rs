//! The explanation of a routing decision in words, for `evenkeel explain` and for the dashboard.

use serde_json::Value;

use crate::api::client::format::{as_rows, format_value, join_values};

/// Describes the response of `/api/v1/explain`: the matching routes, their limits, and the result. The candidates are
/// not included.
pub(crate) fn describe_explanation(explanation: &Value) -> Vec<String> {
    let mut lines = vec![format!(
        "Peer {}, listener {}, client {} in region {}",
        format_value(&explanation["peer"]),
        format_value(&explanation["listener"]),
        format_value(&explanation["client"]),
        format_value(&explanation["client_region"]),
    )];
    lines.extend(as_rows(&explanation["warnings"]).iter().map(format_value));
    // Such a connection ends, or is only decrypted, before any route applies.
    if matches!(explanation["end"]["action"].as_str(), Some("close" | "decrypt" | "banned")) {
        lines.push(describe_result(explanation));
        return lines;
    }
    let routes = as_rows(&explanation["routes"]);
    let names: Vec<String> = routes.iter().map(|route| format_value(&route["name"])).collect();
    lines.push(if names.is_empty() {
        "No matching route".to_owned()
    } else {
        format!("Matching routes: {}", names.join(", "))
    });
    lines.extend(as_rows(&explanation["limits"]).iter().map(describe_limit));
    if !is_rejected_by_limit(explanation) {
        lines.extend(routes.iter().flat_map(describe_skipped_steps));
        lines.extend(describe_retry(&explanation["end"]));
        let version = explanation["proxy_protocol"].as_str();
        lines.extend(version.map(|version| format!("The node gets a PROXY header ({version}) that names the client")));
    }
    lines.push(describe_result(explanation));
    lines
}

/// Returns true if a limit rejects the request, so that it reaches no other pool and no node.
pub(crate) fn is_rejected_by_limit(explanation: &Value) -> bool {
    as_rows(&explanation["limits"]).iter().any(|limit| !limit["refuses"].is_null())
}

/// Describes the steps of a route that `explain` skips: a login, an authorization, or a copy.
fn describe_skipped_steps(route: &Value) -> Vec<String> {
    let name = format_value(&route["name"]);
    let check = &route["check"];
    let authorized = check.is_object().then(|| {
        let (pool, path) = (format_value(&check["pool"]), format_value(&check["path"]));
        format!("Route {name} sends an authorization request to pool {pool} at {path} first (`explain` does not)")
    });
    let mirrored = route["mirror"]
        .as_str()
        .map(|pool| format!("Route {name} mirrors requests to pool {pool} (`explain` does not)"));
    let login = (route["login"] == true).then(|| format!("Route {name} requires a login first (`explain` does not)"));
    login.into_iter().chain(authorized).chain(mirrored).collect()
}

/// Describes a limit that applies to a request, and how much of it the client has left.
fn describe_limit(limit: &Value) -> String {
    let description = match limit["limit"].as_str() {
        Some("rate") => {
            format!(
                "{} with a burst of {}, {} left",
                format_value(&limit["rate"]),
                format_value(&limit["burst"]),
                format_value(&limit["left"])
            )
        }
        _ => format!(
            "at most {} at the same time, {} in flight",
            format_value(&limit["max"]),
            format_value(&limit["in_flight"])
        ),
    };
    let refuses = if limit["refuses"].is_null() {
        String::new()
    } else {
        format!("; limit reached: HTTP status {}", format_value(&limit["refuses"]))
    };
    format!(
        "Limit of route {}, per {}: {description}{refuses}",
        format_value(&limit["route"]),
        format_value(&limit["per"])
    )
}

/// Describes what happens to a request if its node does not respond; `None` if no node gets it, or if it is not HTTP.
fn describe_retry(end: &Value) -> Option<String> {
    let node = end["node"].as_str()?;
    let outcome = match (end["retry_node"].as_str(), end["no_retry_because"].as_str()) {
        (Some(next), _) if next == node => "is retried on another address of this node".to_owned(),
        (Some(next), _) => format!("is retried on another one, such as {next}"),
        (None, Some("full")) => "is retried on another one as soon as one is not full".to_owned(),
        (None, reason) => {
            let cause = match reason? {
                "disabled" => "the pool has avoid_silent_nodes = false",
                "no_retries" => "the pool has retries = 0",
                "method" => "its method is not idempotent",
                "body" => "its body is longer than 64 KiB",
                _ => "no other node is available",
            };
            format!("is not retried, because {cause}")
        }
    };
    Some(format!("If node {node} does not respond, the request {outcome}"))
}

/// Describes the result of routing the request.
fn describe_result(explanation: &Value) -> String {
    let end = &explanation["end"];
    let by = match explanation["ended_by"].as_str() {
        Some(route) => format!("Route {route}"),
        None => "The listener".to_owned(),
    };
    let status = format_value(&end["status"]);
    match end["action"].as_str().unwrap_or_default() {
        "malformed" => format!("The listener rejects the request with {status}: {}", format_value(&end["reason"])),
        "redirect" => format!("{by} redirects the client with {status} to {}", format_value(&end["location"])),
        "answer" => format!("{by} responds with {status} itself"),
        "health" => "The listener responds with the health of the peer (`health_path`)".to_owned(),
        "refuse" => format!("{by} rejects the request with {status}"),
        "reset" => format!("{by} resets the connection"),
        "direct" => format!("{by} connects the client directly, if the address is public or in `allow`"),
        "close" => format!("The listener closes the connection: {}", format_value(&end["reason"])),
        "banned" => "The client is banned; `evenkeel bans` shows why, and until when".to_owned(),
        "decrypt" => "The listener decrypts the connection; explain a URL to see where its requests go".to_owned(),
        "file" => format!("{by} serves a file from folder {}", end["folder"].as_str().unwrap_or_default()),
        _ => {
            let regions: Vec<String> = as_rows(&end["regions"]).iter().map(format_value).collect();
            let is_elsewhere =
                |node: &Value| node["picked"] == true && !regions.contains(&format_value(&node["region"]));
            let searched = if regions.is_empty() {
                String::new()
            } else if end["home"] != end["node"] && as_rows(&explanation["candidates"]).iter().any(is_elsewhere) {
                format!(", trying regions {}, then all others", regions.join(", then "))
            } else {
                format!(", trying regions {}", regions.join(", then "))
            };
            let fallback =
                end["fallback"].as_str().map_or(String::new(), |pool| format!("; on failure, fallback to pool {pool}"));
            let picked = as_rows(&explanation["candidates"]).iter().find(|node| node["picked"] == true);
            let through = picked.and_then(|node| node["through"].as_str());
            let through = through.map_or(String::new(), |peer| format!(", through peer {peer}"));
            let node = match (end["node"].as_str(), end["none_because"].as_str()) {
                (Some(node), _) if end["home"] == end["node"] => format!("node {node}, by session affinity"),
                (Some(node), _) => format!("node {node} this time"),
                (None, Some("full")) => "all nodes are full, so it waits".to_owned(),
                (None, Some("no_primary")) => "no node accepts writes, so it waits for one".to_owned(),
                (None, Some("over_capacity")) => "no region has free capacity (503 for HTTP clients)".to_owned(),
                (None, _) => "no node is available (503 for HTTP clients)".to_owned(),
            };
            let role = end["role"].as_str().map_or(String::new(), |role| format!(" (role {role})"));
            let how = if end["passthrough"] == true { " without decrypting" } else { "" };
            format!(
                "{by} forwards to pool {}{role}{how}{searched}: {node}{through}{fallback}",
                format_value(&end["pool"])
            )
        }
    }
}

/// Describes a reason why a node is not a first choice.
pub(crate) fn describe_issue(issue: &Value) -> String {
    let reason = format_value(&issue["reason"]).replace('_', " ");
    match join_values(&issue["by"]) {
        by if by.is_empty() => reason,
        by => format!("{reason} (reported by {by})"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_of_a_session_is_named_as_such() {
        let end = json!({"action": "forward", "pool": "web", "node": "web-1", "home": "web-1", "regions": []});
        let text = describe_result(&json!({ "ended_by": null, "end": end }));
        assert_eq!(text, "The listener forwards to pool web: node web-1, by session affinity");
    }

    #[test]
    fn a_node_outside_the_preferred_regions_is_explained() {
        for (region, home, expected) in [
            ("eu", Value::Null, "trying regions eu: node web-1 this time"),
            ("us", Value::Null, "trying regions eu, then all others: node web-1 this time"),
            ("us", json!("web-1"), "trying regions eu: node web-1, by session affinity"),
        ] {
            let end = json!({"action": "forward", "pool": "web", "node": "web-1", "home": home, "regions": ["eu"]});
            let candidates = json!([{"id": "web-1", "region": region, "picked": true}]);
            let text = describe_result(&json!({ "ended_by": null, "end": end, "candidates": candidates }));
            assert_eq!(text, format!("The listener forwards to pool web, {expected}"));
        }
    }

    #[test]
    fn the_retry_after_silence_is_described_with_the_reason_if_there_is_none() {
        for (next, reason, expected) in [
            (json!("web-2"), Value::Null, "is retried on another one, such as web-2"),
            (json!("web-1"), Value::Null, "is retried on another address of this node"),
            (Value::Null, json!("full"), "is retried on another one as soon as one is not full"),
            (Value::Null, json!("disabled"), "is not retried, because the pool has avoid_silent_nodes = false"),
            (Value::Null, json!("no_retries"), "is not retried, because the pool has retries = 0"),
            (Value::Null, json!("method"), "is not retried, because its method is not idempotent"),
            (Value::Null, json!("body"), "is not retried, because its body is longer than 64 KiB"),
            (Value::Null, json!("no_other_node"), "is not retried, because no other node is available"),
        ] {
            let text = describe_retry(&json!({"node": "web-1", "retry_node": next, "no_retry_because": reason}));
            assert_eq!(text, Some(format!("If node web-1 does not respond, the request {expected}")));
        }
        assert_eq!(describe_retry(&json!({"node": "db-1", "retry_node": null, "no_retry_because": null})), None);
        assert_eq!(describe_retry(&json!({"action": "reset"})), None);
    }
}
