//! Compares message bodies with the request examples in the documentation of each service.

use std::collections::BTreeSet;

use evenkeel_core::model::AlertCondition;
use serde_json::{Value, json};

use super::*;
use crate::alert::NoticeState;

const CONTEXT: MessageContext<'static> = MessageContext {
    cluster: "shop",
    now_ms: 1_795_277_804_000,
};

fn notice(state: NoticeState, summary: &str) -> Notice {
    let alert = json!({
        "condition": "node_down", "pool": "web", "region": "eu", "level": "critical", "of": ["web-1", "web-2"], "count": 2, "value": 2.5,
        "summary": summary,
    });
    let raised_ms = 1_795_277_700_000;
    let cleared_ms = (state == NoticeState::Cleared).then_some(1_795_277_760_000);
    Notice::new(
        &serde_json::from_value(alert).unwrap(),
        "42-2",
        raised_ms,
        cleared_ms,
        &"ams-1".parse().unwrap(),
    )
}

fn body(format: &MessageFormat, notice: &Notice) -> Value {
    serde_json::from_slice(&format.body(notice, CONTEXT).unwrap()).unwrap()
}

/// Returns the path of every value, without list indexes.
fn fields(value: &Value) -> BTreeSet<String> {
    let nested = |path: &str, value: &Value| {
        let nested = fields(value).into_iter().map(|field| format!("{path}.{field}"));
        nested.chain([path.to_owned()]).collect::<Vec<_>>()
    };
    match value {
        Value::Object(object) => object.iter().flat_map(|(key, value)| nested(key, value)).collect(),
        Value::Array(list) => list.iter().flat_map(fields).collect(),
        _ => BTreeSet::new(),
    }
}

/// Checks that a body has all `required` fields, and no others except the `optional` ones.
#[track_caller]
fn assert_documented(body: &Value, required: &[&str], optional: &[&str]) {
    let fields = fields(body);
    let missing: Vec<_> = required.iter().filter(|field| !fields.contains(**field)).collect();
    let unknown: Vec<_> = fields
        .iter()
        .filter(|field| !required.iter().chain(optional).any(|documented| documented == field))
        .collect();
    assert!(
        missing.is_empty() && unknown.is_empty(),
        "missing: {missing:?}; unknown: {unknown:?}; {body:#}"
    );
}

/// Existing receivers parse this object, and may compare it byte by byte.
#[test]
fn the_default_body_never_changes() {
    let sent = MessageFormat::default()
        .body(&notice(NoticeState::Cleared, "2 nodes"), CONTEXT)
        .unwrap();
    let expected = r#"{"id":"node_down:web:eu-42-2-cleared","state":"cleared","text":"over after 1 min: 2 nodes","condition":"node_down","pool":"web","region":"eu","level":"critical","of":["web-1","web-2"],"count":2,"value":2.5,"summary":"2 nodes","raised_at":"2026-11-21T16:15:00Z","cleared_at":"2026-11-21T16:16:00Z","peer":"ams-1"}"#;
    assert_eq!(String::from_utf8(sent).unwrap(), expected);
}

/// <https://docs.slack.dev/messaging/sending-messages-using-incoming-webhooks> has the request, and
/// <https://docs.slack.dev/reference/block-kit/blocks> the fields of blocks.
#[test]
fn slack_messages_escape_markup_and_truncate_long_text() {
    let body = body(&MessageFormat::Slack, &notice(NoticeState::Raised, "<!channel> & more"));
    let block_fields = [
        "blocks.type",
        "blocks.text.type",
        "blocks.text.text",
        "blocks.elements.type",
        "blocks.elements.text",
    ];
    let optional = [
        "blocks",
        "blocks.text",
        "blocks.elements",
        "blocks.text.verbatim",
        "blocks.elements.verbatim",
    ];
    assert_documented(&body, &["text"], &[&block_fields[..], &optional].concat());
    assert_eq!(body["text"], "critical: &lt;!channel&gt; &amp; more");
    assert_eq!(
        body["blocks"][0]["text"]["text"],
        "*critical*\n&lt;!channel&gt; &amp; more"
    );
    assert_eq!(
        body["blocks"][1]["elements"][0]["text"],
        "node_down | pool web | region eu | since 2026-11-21T16:15:00Z"
    );
    let long = slack::format_message(&notice(NoticeState::Raised, &"&".repeat(9_000)));
    assert!(long["blocks"][0]["text"]["text"].as_str().unwrap().len() <= 3_000);
    assert!(
        long["blocks"][0]["text"]["text"]
            .as_str()
            .unwrap()
            .starts_with("*critical*\n&amp;")
    );
}

/// PagerDuty needs no text: it marks the incident as resolved.
#[test]
fn messages_about_the_end_of_an_alert_do_not_describe_an_active_problem() {
    let notice = notice(NoticeState::Cleared, "2 nodes are down");
    let end = "nodes web-1, web-2 of pool web in eu are up again, or no longer in use";
    let slack = body(&MessageFormat::Slack, &notice);
    assert_eq!(slack["text"], format!("Resolved after 1 min: {end}"));
    assert_eq!(
        slack["blocks"][0]["text"]["text"],
        format!("*Resolved after 1 min*\n{end}")
    );
    let teams = body(&MessageFormat::Teams, &notice);
    let content = &teams["attachments"][0]["content"];
    assert_eq!(content["fallbackText"], format!("Resolved after 1 min: {end}"));
    assert_eq!(
        (&content["body"][0]["text"], &content["body"][1]["text"]),
        (&json!("Resolved after 1 min"), &json!(end))
    );
    let alertmanager = body(&MessageFormat::Alertmanager, &notice);
    assert_eq!(
        alertmanager[0]["annotations"]["summary"],
        format!("Resolved after 1 min: {end}")
    );
    let template = MessageFormat::Template(r#"["{{text}}", "{{summary}}"]"#.parse().unwrap());
    assert_eq!(
        body(&template, &notice),
        json!([format!("Resolved after 1 min: {end}"), end])
    );
}

/// <https://learn.microsoft.com/en-us/microsoftteams/platform/webhooks-and-connectors/how-to/connectors-using> has the
/// message with a card, and <https://adaptivecards.io/explorer/> the fields of its elements.
#[test]
fn teams_messages_are_adaptive_cards() {
    let body = body(&MessageFormat::Teams, &notice(NoticeState::Raised, "[a](b) *c*"));
    let required = [
        "type",
        "attachments",
        "attachments.contentType",
        "attachments.contentUrl",
        "attachments.content",
        "attachments.content.$schema",
        "attachments.content.type",
        "attachments.content.version",
        "attachments.content.body",
        "attachments.content.body.type",
        "attachments.content.body.text",
    ];
    let optional = [
        "fallbackText",
        "body.size",
        "body.weight",
        "body.color",
        "body.wrap",
        "body.facts",
        "body.facts.title",
        "body.facts.value",
    ];
    let optional = optional.map(|field| format!("attachments.content.{field}"));
    assert_documented(&body, &required, &optional.each_ref().map(String::as_str));
    let attachment = &body["attachments"][0];
    assert_eq!(
        (
            &body["type"],
            &attachment["contentType"],
            &attachment["content"]["type"]
        ),
        (
            &json!("message"),
            &json!("application/vnd.microsoft.card.adaptive"),
            &json!("AdaptiveCard")
        )
    );
    assert_eq!(
        attachment["content"]["body"][1]["text"], r"\[a\](b) \*c\*",
        "markup in a name is escaped"
    );
    assert_eq!(attachment["content"]["body"][0]["text"], "Critical");
    let facts: Vec<_> = attachment["content"]["body"][2]["facts"]
        .as_array()
        .unwrap()
        .iter()
        .map(|fact| &fact["value"])
        .collect();
    assert_eq!(facts, ["node_down", "web", "eu", "2026-11-21T16:15:00Z"]);
    assert!(
        MessageFormat::Teams
            .is_error_text("Webhook message delivery failed: Microsoft Teams endpoint returned HTTP error 429")
    );
}

/// <https://developer.pagerduty.com/docs/events-api-v2/trigger-events/>
#[test]
fn pagerduty_trigger_and_resolve_have_the_same_dedup_key() {
    let format = MessageFormat::PagerDuty {
        routing_key: "r0ut1ng".into(),
    };
    let trigger = body(&format, &notice(NoticeState::Raised, &"x".repeat(2_000)));
    let required = [
        "routing_key",
        "event_action",
        "payload",
        "payload.summary",
        "payload.source",
        "payload.severity",
    ];
    let optional = [
        "dedup_key",
        "client",
        "payload.timestamp",
        "payload.component",
        "payload.group",
        "payload.class",
    ];
    // `custom_details` may have any fields.
    let details = ["", ".of", ".count", ".value", ".peer"].map(|field| format!("payload.custom_details{field}"));
    let optional = [&optional[..], &details.each_ref().map(String::as_str)].concat();
    assert_documented(&trigger, &required, &optional);
    assert_eq!(trigger["payload"]["summary"].as_str().unwrap().chars().count(), 1_024);
    assert_eq!(
        (&trigger["event_action"], &trigger["payload"]["severity"]),
        (&json!("trigger"), &json!("critical"))
    );
    let resolve = body(&format, &notice(NoticeState::Cleared, "2 nodes"));
    let expected = json!({ "routing_key": "r0ut1ng", "event_action": "resolve", "dedup_key": "shop/node_down:web:eu" });
    assert_eq!(resolve, expected);
    assert_eq!(trigger["dedup_key"], resolve["dedup_key"]);
    // PagerDuty accepts keys of up to 255 characters.
    let name = "a".repeat(evenkeel_core::model::bounds::ID_BYTES_MAX);
    let longest = AlertCondition::ALL
        .map(AlertCondition::name)
        .into_iter()
        .max_by_key(|name| name.len())
        .unwrap();
    assert!(format!("{name}/{longest}:{name}:{name}").len() <= 255);
}

/// <https://prometheus.io/docs/alerting/latest/alerts_api/>
#[test]
fn alertmanager_alerts_keep_their_labels_until_they_end() {
    let raised = body(&MessageFormat::Alertmanager, &notice(NoticeState::Raised, "2 nodes"));
    assert_eq!(
        raised,
        json!([{
            "labels": { "alertname": "node_down", "severity": "critical", "cluster": "shop", "source": "evenkeel", "pool": "web", "region": "eu" },
            "annotations": { "summary": "2 nodes", "of": "web-1, web-2" },
            "startsAt": "2026-11-21T16:15:00Z",
            "endsAt": "2026-11-21T16:21:44Z",
        }]),
        "the alert expires in five minutes, unless it is sent again"
    );
    let notices = [
        notice(NoticeState::Cleared, "1 node"),
        notice(NoticeState::Raised, "2 nodes"),
    ];
    let repeated = MessageFormat::Alertmanager
        .body_of_repeated_alerts(&notices, CONTEXT)
        .unwrap();
    let repeated: Value = serde_json::from_slice(&repeated).unwrap();
    assert_eq!(
        (&repeated[0]["labels"], &repeated[1]),
        (&raised[0]["labels"], &raised[0])
    );
    assert_eq!(repeated[0]["endsAt"], "2026-11-21T16:16:00Z");
    assert_eq!(MessageFormat::Slack.body_of_repeated_alerts(&notices, CONTEXT), None);
}

/// Alertmanager rejects an alert whose `startsAt` is after its `endsAt`.
#[test]
fn alertmanager_alerts_never_begin_in_the_future() {
    let times = |state| {
        // The clock was two hours ahead when the alert began.
        let notice = Notice {
            raised_at: "2026-11-21T18:15:00Z".to_owned(),
            ..notice(state, "2 nodes")
        };
        let body = body(&MessageFormat::Alertmanager, &notice);
        [body[0]["startsAt"].clone(), body[0]["endsAt"].clone()]
    };
    assert_eq!(
        times(NoticeState::Raised),
        ["2026-11-21T16:16:44Z", "2026-11-21T16:21:44Z"]
    );
    assert_eq!(
        times(NoticeState::Cleared),
        ["2026-11-21T16:16:00Z", "2026-11-21T16:16:00Z"]
    );
}

#[test]
fn template_placeholders_are_replaced_and_escaped() {
    let template =
        r#"{"title": "{{ status }}: {{summary}}", "n": {{count}}, "key": "{{key}}", "at": "{{cleared_at}}"}"#;
    let format = MessageFormat::Template(template.parse().unwrap());
    let summary = "\"}, \\ \n {{peer}} ä";
    let raised = body(&format, &notice(NoticeState::Raised, summary));
    let title = format!("firing: {summary}");
    assert_eq!(
        raised,
        json!({ "title": title, "n": 2, "key": "shop/node_down:web:eu", "at": "" })
    );
    let cleared = body(&format, &notice(NoticeState::Cleared, summary));
    assert_eq!(
        (&cleared["key"], &cleared["at"]),
        (&raised["key"], &json!("2026-11-21T16:16:00Z"))
    );
}

#[test]
fn invalid_templates_are_rejected() {
    for (template, message) in [
        ("{{text", "a placeholder that begins with {{ has no closing }}"),
        (
            "{\"a\": \"{{sumary}}\"}",
            "unknown placeholder {{sumary}}; did you mean {{summary}}?",
        ),
        ("{\"a\": \"{{moon}}\"}", "unknown placeholder {{moon}}"),
    ] {
        assert_eq!(
            template.parse::<BodyTemplate>().unwrap_err().to_string(),
            message,
            "{template}"
        );
    }
    // The last one is rejected because not every alert has a value.
    for (template, column) in [
        ("text={{text}}", 2),
        ("{\"a\": {{pool}}}", 7),
        ("{\"a\": {{value}}}", 7),
    ] {
        let error = template.parse::<BodyTemplate>().unwrap_err();
        assert_eq!(error, BodyTemplateError::NotJson { line: 1, column }, "{template}");
        let expected =
            format!("not valid JSON once its placeholders are replaced (line 1, column {column}); put quotes");
        assert!(error.to_string().contains(&expected), "{error}");
    }
}

#[test]
fn tokens_and_passwords_in_a_body_are_secrets() {
    let template: BodyTemplate = r#"{"token": "a1b2c3d4e5", "priority": 5, "text": "{{text}}"}"#.parse().unwrap();
    assert!(!format!("{template:?}").contains("a1b2"));
    assert_eq!(MessageFormat::Template(template).secrets(), ["a1b2c3d4e5"]);
    let template: BodyTemplate = r#"{"text": "{{text}}", "password": "c0rrect-horse!"}"#.parse().unwrap();
    assert_eq!(MessageFormat::Template(template).secrets(), ["c0rrect-horse!"]);
    assert_eq!(
        MessageFormat::PagerDuty {
            routing_key: "r0ut1ng".into()
        }
        .secrets(),
        ["r0ut1ng"]
    );
}
