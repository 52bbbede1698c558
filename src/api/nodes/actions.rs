//! The actions of the dashboard for a node.

use evenkeel_cluster::catalog::Etag;
use evenkeel_core::model::{AdminState, CheckKind, Event, EventKind};
use evenkeel_core::sys;
use evenkeel_core::view::{NodeView, PoolView};
use maud::Markup;

use super::GetNode;
use super::checks::{CheckNodes, CheckNodesResponse, EVERY, NodeCheckResponse};
use super::drain::{DrainNode, UndrainNode};
use crate::api::catalog::resources::PutNode;
use crate::api::dashboard::{
    Action, ActionField, ActionInput, ActionOutcome, FieldKind, PageContext, PageError, SubjectKind,
    format_measurement, replace_underscores,
};
use crate::api::failover::actions::MOVE;
use crate::api::operation::{Open, Operation};
use crate::api::speed_tests::run::{RunSpeedTests, SpeedTestTargets, SpeedTestsResponse};

pub(crate) const ALL: [Action; 5] = [DRAIN, UNDRAIN, CHECK, SPEED_TEST, WEIGHT];

const DRAIN: Action = Action {
    name: "drain",
    title: "Drain",
    subject: SubjectKind::Node,
    effect: "No peer sends new requests to the node, and active ones can finish. This lasts until you undrain it.",
    fields: &[ActionField {
        name: "timeout",
        label: "Time for active requests",
        kind: FieldKind::Duration,
        if_empty: Some("no limit"),
    }],
    route: &DrainNode::ROUTE,
    perform: |input| {
        Box::pin(input.write(DrainNode {
            node: input.subject(),
            timeout: input.text("timeout"),
            deployment: false,
        }))
    },
};

const UNDRAIN: Action = Action {
    name: "undrain",
    title: "Undrain",
    subject: SubjectKind::Node,
    effect: "The node gets requests again.",
    fields: &[],
    route: &UndrainNode::ROUTE,
    perform: |input| Box::pin(input.write(UndrainNode { node: input.subject() })),
};

const CHECK: Action = Action {
    name: "check",
    title: "Check now",
    subject: SubjectKind::Node,
    effect: "Each peer that monitors the node checks it once. The results do not change the state of the node.",
    fields: &[],
    route: &CheckNodes::ROUTE,
    perform: |input| Box::pin(check(input)),
};

const SPEED_TEST: Action = Action {
    name: "speed-test",
    title: "Speed test",
    subject: SubjectKind::Node,
    effect: "A peer measures the latency and the speed of the node. This transfers some megabytes.",
    fields: &[],
    route: &RunSpeedTests::ROUTE,
    perform: |input| Box::pin(test_speed(input)),
};

const WEIGHT: Action = Action {
    name: "weight",
    title: "Change weight",
    subject: SubjectKind::Node,
    effect: "The node gets requests in proportion to its weight. This changes the catalog.",
    fields: &[ActionField {
        name: "weight",
        label: "Weight",
        kind: FieldKind::Number(1, 1_000),
        if_empty: None,
    }],
    route: &PutNode::ROUTE,
    perform: |input| Box::pin(change_weight(input)),
};

/// Returns the buttons for a node.
pub(super) fn node_action_buttons(page: &PageContext, pool: &PoolView, node: &NodeView) -> Markup {
    let id = &node.settings().id;
    let admin = node.settings().admin;
    let can_change = page.can_change();

    let can_drain = can_change && admin == AdminState::Enabled;
    let can_undrain = can_change && matches!(admin, AdminState::Draining { .. });
    let has_checks = pool.settings().checks.iter().any(|check| check.kind != CheckKind::None);
    // A node that scaling has started is not in the part of the catalog that users edit.
    let can_set_weight = can_change && !page.dashboard.handles.catalog.applied().is_started(id);

    let availability = [
        (DRAIN, can_drain),
        (UNDRAIN, can_undrain),
        (CHECK, has_checks),
        (SPEED_TEST, true),
        (MOVE, can_change && pool.settings().failover.is_some()),
        (WEIGHT, can_set_weight),
    ];
    page.action_buttons(&availability, id.as_str())
}

async fn check(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    record_test(input, "health check");
    let checks = CheckNodes {
        node: Some(input.subject()),
        from: Some(EVERY.to_owned()),
        ..CheckNodes::default()
    };
    Ok(describe_checks(&input.call(checks).await?))
}

fn describe_checks(response: &CheckNodesResponse) -> ActionOutcome {
    let CheckNodesResponse {
        items, missing_peers, ..
    } = response;
    let describe = |NodeCheckResponse { peer, row }: &NodeCheckResponse| {
        let found = row
            .found
            .map_or_else(String::new, |found| format!("{}: ", Open::from(found)));
        format!(
            "Peer {peer}, check {}: {found}{}",
            replace_underscores(&row.check.to_string()),
            row.result
        )
    };

    let message = match (items.is_empty(), missing_peers.is_empty()) {
        (true, true) => "no peer checks the node.",
        (true, false) => "no peer that checks the node responded.",
        (false, _) => "the results of each peer:",
    };
    let missing = missing_peers.iter().map(|peer| format!("Peer {peer} did not respond."));
    ActionOutcome {
        is_done: !items.is_empty(),
        ..ActionOutcome::done(message, items.iter().map(describe).chain(missing))
    }
}

async fn test_speed(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    record_test(input, "speed test");
    let body = SpeedTestTargets {
        nodes: vec![input.subject()],
        ..SpeedTestTargets::default()
    };
    Ok(describe_speed_tests(
        &input.call(RunSpeedTests { follow: false, body }).await?,
    ))
}

fn describe_speed_tests(SpeedTestsResponse { results, not_done }: &SpeedTestsResponse) -> ActionOutcome {
    let measured = results.iter().map(|result| match &result.failure {
        Some(failure) => format!("Measured by peer {}: failed, {failure}", result.peer),
        None => format!(
            "Measured by peer {}: latency {}, download {}, upload {}",
            result.peer,
            format_measurement(result.latency_ms, "ms"),
            format_measurement(result.download_mbps, "Mbit/s"),
            format_measurement(result.upload_mbps, "Mbit/s")
        ),
    });
    let failed = not_done
        .iter()
        .map(|skipped| format!("Measured by peer {}: failed, {}", skipped.test.peer, skipped.failure));

    let message = if results.is_empty() {
        "no peer can test the node."
    } else {
        "the results:"
    };
    ActionOutcome {
        is_done: !results.is_empty(),
        ..ActionOutcome::done(message, measured.chain(failed))
    }
}

/// Records a test as an event, so that every peer shows it. The history of the catalog has the other actions.
fn record_test(input: &ActionInput, test: &str) {
    // The page shows an error for an invalid id.
    let Ok(node) = input.subject().parse() else {
        return;
    };

    let happened = EventKind::NodeTested {
        node,
        test: test.to_owned(),
        by: input.visitor.name(),
    };
    let handles = &input.dashboard.handles;
    handles.context().events.push(Event {
        id: format!("test-{}", input.id),
        at_ms: sys::wall_now_ms(),
        peer: handles.id.clone(),
        happened,
    });
}

/// Replaces the whole node, with its other settings as they are.
async fn change_weight(input: &ActionInput) -> Result<ActionOutcome, PageError> {
    let weight: Option<u32> = input.number("weight")?;
    let Some(mut body) = input.call(GetNode { node: input.subject() }).await?.desired else {
        let message = "The node has no settings in the catalog, because it was started by scaling";
        return Err(PageError::bad_request(message, "Nothing was changed."));
    };

    let etag = Etag::of(&body);
    body.insert("weight".to_owned(), weight.into());
    let change = PutNode {
        node: input.subject(),
        pool: None,
        body,
    };
    Ok(input.dashboard.call(&input.visitor, change, Some(etag)).await?.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::tests::complete;
    use evenkeel_cluster::catalog::WriteReceipt;

    #[test]
    fn results_are_described_in_words() {
        let drained = ActionOutcome::from(complete::<WriteReceipt>(
            &json!({ "revision": 7, "changed": true, "warnings": ["Pool web is empty."] }),
        ));
        assert_eq!(
            (drained.is_done, drained.message.as_str()),
            (true, "this is revision 7 of the catalog.")
        );
        assert_eq!(drained.details, ["Pool web is empty."]);
        assert_eq!(
            ActionOutcome::from(complete::<WriteReceipt>(&json!({ "changed": false }))).message,
            "nothing had to be changed."
        );

        let item = json!({ "peer": "ams-1", "check": "http", "found": "down", "result": "connect: refused" });
        let checked = describe_checks(&complete(&json!({ "items": [item], "missing_peers": ["fra-1"] })));
        assert_eq!(
            checked.details,
            [
                "Peer ams-1, check http: down: connect: refused",
                "Peer fra-1 did not respond."
            ]
        );
        assert!(!describe_checks(&complete(&json!({ "items": [] }))).is_done);
        let unchecked = describe_checks(&complete(&json!({ "items": [], "missing_peers": ["fra-1"] })));
        assert_eq!(
            (unchecked.is_done, unchecked.details.len()),
            (false, 1),
            "no check was run"
        );

        let results = json!({
            "results": [{ "peer": "ams-1", "latency_ms": 1.5, "download_mbps": 900.0, "upload_mbps": null }],
            "not_done": [{ "peer": "fra-1", "failure": "timeout" }],
        });
        assert_eq!(
            describe_speed_tests(&complete(&results)).details,
            [
                "Measured by peer ams-1: latency 1.5\u{a0}ms, download 900\u{a0}Mbit/s, upload \u{2013}",
                "Measured by peer fra-1: failed, timeout",
            ]
        );
        let failed = json!({ "results": [], "not_done": [{ "peer": "fra-1", "failure": "timeout" }] });
        assert!(!describe_speed_tests(&complete(&failed)).is_done);
    }
}
