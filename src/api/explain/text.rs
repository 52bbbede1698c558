//! The explanation of a routing decision in words, for `evenkeel explain` and for the dashboard.

use evenkeel_core::model::RegionName;
use evenkeel_core::view::UnavailableError;
use evenkeel_proxy::explain::NoRetryReason;

use super::response::{
    AuthorizationCheck, CandidateResponse, ExplainResponse, Forwarding, LimitResponse, MatchedRouteResponse, RateUsage,
};
use crate::api::operation::values::or_dash;
use crate::api::operation::{Open, join_values};

/// Describes the matching routes, their limits, and the result. The candidates are not included.
pub(crate) fn describe_explanation(explanation: &ExplainResponse) -> Vec<String> {
    let ExplainResponse {
        peer,
        listener,
        client,
        client_region,
        routes,
        limits,
        end,
        ..
    } = explanation;
    let mut lines = vec![format!(
        "Peer {peer}, listener {listener}, client {client} in region {client_region}"
    )];
    lines.extend(explanation.warnings.iter().cloned());

    // Such a connection ends, or is only decrypted, before any route applies.
    if matches!(end.action.as_str(), "close" | "decrypt" | "banned") {
        lines.push(describe_result(explanation));
        return lines;
    }

    let names = join_values(routes.iter().map(|route| &route.name));
    lines.push(if names.is_empty() {
        "No matching route".to_owned()
    } else {
        format!("Matching routes: {names}")
    });
    lines.extend(limits.iter().map(describe_limit));

    if !is_rejected_by_limit(explanation) {
        lines.extend(routes.iter().flat_map(describe_skipped_steps));
        if let Some(retry) = end.forward.as_ref().and_then(describe_retry) {
            lines.push(retry);
        }
        if let Some(version) = &explanation.proxy_protocol {
            lines.push(format!(
                "The node gets a PROXY header ({version}) that names the client"
            ));
        }
    }

    if end.action == "file" {
        if let Some(reason) = &end.reason {
            lines.push(reason.clone());
        }
        if let Some(file) = &end.file {
            lines.push(format!("The client gets {file}"));
        }
    }

    lines.push(describe_result(explanation));
    lines
}

/// Returns true if a limit rejects the request, so that it reaches no other pool and no node.
pub(crate) fn is_rejected_by_limit(explanation: &ExplainResponse) -> bool {
    explanation.limits.iter().any(|limit| limit.refuses.is_some())
}

/// Describes the steps of a route that `explain` skips: a login, an authorization, the cache, or a copy.
fn describe_skipped_steps(route: &MatchedRouteResponse) -> impl Iterator<Item = String> {
    let mut steps = Vec::new();
    if route.login {
        steps.push("requires a login first".to_owned());
    }
    if let Some(AuthorizationCheck { pool, path }) = &route.check {
        steps.push(format!("sends an authorization request to pool {pool} at {path} first"));
    }
    if route.cache {
        steps.push("looks for a response in the cache first".to_owned());
    }
    if let Some(pool) = &route.mirror {
        steps.push(format!("mirrors requests to pool {pool}"));
    }

    steps
        .into_iter()
        .map(|step| format!("Route {} {step} (`explain` does not)", route.name))
}

/// Describes a limit that applies to a request, and how much of it the client has left.
fn describe_limit(
    LimitResponse {
        limit,
        route,
        per,
        rate,
        connections,
        refuses,
    }: &LimitResponse,
) -> String {
    let description = match (rate, connections) {
        (Some(RateUsage { rate, burst, left, .. }), _) => format!("{rate} with a burst of {burst}, {left} left"),
        (_, Some(usage)) => format!("at most {} at the same time, {} in flight", usage.max, usage.in_flight),
        (None, None) => limit.clone(),
    };
    let refuses = refuses.map_or_else(String::new, |status| format!("; limit reached: HTTP status {status}"));
    format!("Limit of route {route}, per {per}: {description}{refuses}")
}

/// Describes what happens to a request if its node does not respond; `None` if no node gets it, or if it is not HTTP.
fn describe_retry(forward: &Forwarding) -> Option<String> {
    let node = forward.node.as_ref()?;
    let outcome = match &forward.retry_node {
        Some(next) if next == node => "is retried on another address of this node",
        Some(next) => &format!("is retried on another one, such as {next}"),
        None => match forward.no_retry_because.as_ref()?.known() {
            Some(NoRetryReason::Full) => "is retried on another one as soon as one is not full",
            Some(NoRetryReason::Disabled) => "is not retried, because the pool has avoid_silent_nodes = false",
            Some(NoRetryReason::NoRetries) => "is not retried, because the pool has retries = 0",
            Some(NoRetryReason::Method) => "is not retried, because it is a write that the node may still carry out",
            Some(NoRetryReason::Body) => "is not retried, because its body is longer than 64 KiB",
            Some(NoRetryReason::NoOtherNode) => "is not retried, because no other node is available",
            None => "is not retried",
        },
    };
    Some(format!("If node {node} does not respond, the request {outcome}"))
}

/// Describes the result of routing the request.
fn describe_result(explanation: &ExplainResponse) -> String {
    let end = &explanation.end;
    let by = explanation
        .ended_by
        .as_ref()
        .map_or_else(|| "The listener".to_owned(), |route| format!("Route {route}"));
    let status = or_dash(end.status);
    let reason = or_dash(end.reason.as_ref());

    match (end.action.as_str(), &end.forward) {
        ("malformed", _) => format!("The listener rejects the request with {status}: {reason}"),
        ("redirect", _) => format!(
            "{by} redirects the client with {status} to {}",
            or_dash(end.location.as_ref())
        ),
        ("answer", _) => format!("{by} responds with {status} itself"),
        ("health", _) => "The listener responds with the health of the peer (`health_path`)".to_owned(),
        ("refuse", _) if explanation.ended_by.is_none() && end.reason.is_some() => {
            format!("The listener rejects the request with {status}: {reason}")
        }
        ("refuse", _) => format!("{by} rejects the request with {status}"),
        ("reset", _) => format!("{by} resets the connection"),
        ("direct", _) => format!("{by} connects the client directly, if the address is public or in `allow`"),
        ("close", _) => format!("The listener closes the connection: {reason}"),
        ("banned", _) => "The client is banned; `evenkeel bans` shows why, and until when".to_owned(),
        ("maintenance", _) => "The host is in maintenance; `evenkeel maintenance` shows until when".to_owned(),
        ("dashboard", _) => "The peer shows the dashboard to users who have a role in it".to_owned(),
        ("api", _) => "The peer serves its API, only over HTTPS and for a token of `evenkeel tokens`".to_owned(),
        ("decrypt", _) => "The listener decrypts the connection; explain a URL to see where its requests go".to_owned(),
        ("file", _) if end.status.is_some_and(|status| status != 200) => {
            format!(
                "{by} looks for a file in folder {}, and responds with {status}",
                or_dash(end.folder.as_ref())
            )
        }
        ("file", _) if end.reason.is_some() && end.status.is_none() => {
            format!(
                "{by} finds no file in folder {}, and forwards to its fallback",
                or_dash(end.folder.as_ref())
            )
        }
        ("file", _) => format!("{by} serves a file from folder {}", or_dash(end.folder.as_ref())),
        (_, Some(forward)) => {
            let picked = explanation.candidates.iter().find(|candidate| candidate.picked);
            format!("{by} {}", describe_forwarding(forward, picked))
        }
        (action, None) => format!("{by} has the action {action}"),
    }
}

/// Describes where a request is forwarded, as a sentence without its subject. For example: "forwards to pool web,
/// trying regions eu, then us: node web-1 this time".
fn describe_forwarding(forward: &Forwarding, picked: Option<&CandidateResponse>) -> String {
    let Forwarding {
        pool, role, fallback, ..
    } = forward;
    let role = role.as_ref().map_or(String::new(), |role| format!(" (role {role})"));
    let passthrough = if forward.passthrough { " without decrypting" } else { "" };
    let regions = describe_tried_regions(forward, picked);
    let outcome = describe_node_choice(forward);

    let relay = picked.and_then(|node| node.through.as_ref());
    let through = relay.map_or(String::new(), |peer| format!(", through peer {peer}"));
    let fallback = fallback
        .as_ref()
        .map_or(String::new(), |pool| format!("; on failure, fallback to pool {pool}"));
    format!("forwards to pool {pool}{role}{passthrough}{regions}: {outcome}{through}{fallback}")
}

/// Returns a clause such as ", trying regions eu, then us", or an empty string if no regions are listed.
fn describe_tried_regions(forward: &Forwarding, picked: Option<&CandidateResponse>) -> String {
    let region_order = Vec::from_iter(forward.regions.iter().map(RegionName::as_str)).join(", then ");
    if region_order.is_empty() {
        return String::new();
    }

    let is_in_unlisted_region = picked.is_some_and(|picked| !forward.regions.contains(&picked.region));
    if is_in_unlisted_region && !is_by_affinity(forward) {
        format!(", trying regions {region_order}, then all others")
    } else {
        format!(", trying regions {region_order}")
    }
}

/// Says which node gets the request, or why no node does.
fn describe_node_choice(forward: &Forwarding) -> String {
    let unavailable_reason = forward.none_because.as_ref().and_then(Open::known);
    match (&forward.node, unavailable_reason) {
        (Some(id), _) if is_by_affinity(forward) => format!("node {id}, by session affinity"),
        (Some(id), _) => format!("node {id} this time"),
        (None, Some(UnavailableError::Full | UnavailableError::Busy)) => "all nodes are full, so it waits".into(),
        (None, Some(UnavailableError::NoPrimary)) => "no node accepts writes, so it waits for one".into(),
        (None, Some(UnavailableError::OverCapacity)) => "no region has free capacity (503 for HTTP clients)".into(),
        (None, _) => "no node is available (503 for HTTP clients)".into(),
    }
}

/// Returns true if the picked node is the node of the client's session.
fn is_by_affinity(forward: &Forwarding) -> bool {
    forward.node == forward.home
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use serde_json::Value;

    #[test]
    fn a_node_of_a_session_is_named_as_such() {
        let end = json!({"action": "forward", "pool": "web", "node": "web-1", "home": "web-1", "regions": []});
        let text = describe_result(&complete(&json!({ "ended_by": null, "end": end })));
        assert_eq!(
            text,
            "The listener forwards to pool web: node web-1, by session affinity"
        );
    }

    #[test]
    fn a_node_outside_the_preferred_regions_is_explained() {
        for (region, home, expected) in [
            ("eu", Value::Null, "trying regions eu: node web-1 this time"),
            (
                "us",
                Value::Null,
                "trying regions eu, then all others: node web-1 this time",
            ),
            (
                "us",
                json!("web-1"),
                "trying regions eu: node web-1, by session affinity",
            ),
        ] {
            let end = json!({"action": "forward", "pool": "web", "node": "web-1", "home": home, "regions": ["eu"]});
            let candidates = json!([{"id": "web-1", "region": region, "picked": true}]);
            let text = describe_result(&complete(
                &json!({ "ended_by": null, "end": end, "candidates": candidates }),
            ));
            assert_eq!(text, format!("The listener forwards to pool web, {expected}"));
        }
    }

    #[test]
    fn the_retry_after_silence_is_described_with_the_reason_if_there_is_none() {
        for (next, reason, expected) in [
            (json!("web-2"), Value::Null, "is retried on another one, such as web-2"),
            (
                json!("web-1"),
                Value::Null,
                "is retried on another address of this node",
            ),
            (
                Value::Null,
                json!("full"),
                "is retried on another one as soon as one is not full",
            ),
            (
                Value::Null,
                json!("disabled"),
                "is not retried, because the pool has avoid_silent_nodes = false",
            ),
            (
                Value::Null,
                json!("no_retries"),
                "is not retried, because the pool has retries = 0",
            ),
            (
                Value::Null,
                json!("method"),
                "is not retried, because it is a write that the node may still carry out",
            ),
            (
                Value::Null,
                json!("body"),
                "is not retried, because its body is longer than 64 KiB",
            ),
            (
                Value::Null,
                json!("no_other_node"),
                "is not retried, because no other node is available",
            ),
        ] {
            let text = describe_retry(&complete(
                &json!({"node": "web-1", "retry_node": next, "no_retry_because": reason}),
            ));
            assert_eq!(
                text,
                Some(format!("If node web-1 does not respond, the request {expected}"))
            );
        }
        assert_eq!(
            describe_retry(&complete(
                &json!({"node": "db-1", "retry_node": null, "no_retry_because": null})
            )),
            None
        );
    }
}
