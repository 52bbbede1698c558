//! Events for the Events API v2 of PagerDuty.

use serde_json::{Value, json};

use super::super::notification::{Notice, NoticeState};
use super::super::secret::Secret;
use super::common::{MessageContext, alert_key, truncate};

/// Maximum length of a summary at PagerDuty, in characters.
const SUMMARY_CHARS_MAX: usize = 1_024;

pub(super) fn format_event(notice: &Notice, routing_key: &Secret, context: MessageContext<'_>) -> Value {
    let alert = &notice.alert;
    let subject = &alert.subject;
    let dedup_key = alert_key(subject, context.cluster);
    let routing_key = routing_key.expose();
    if notice.state == NoticeState::Cleared {
        return json!({ "routing_key": routing_key, "event_action": "resolve", "dedup_key": dedup_key });
    }

    let mut payload = json!({
        "summary": truncate(&alert.summary, SUMMARY_CHARS_MAX),
        "source": context.cluster,
        "severity": alert.level.name(),
        "timestamp": notice.raised_at,
        "class": subject.condition.name(),
        "custom_details": { "of": alert.of, "count": alert.count, "value": alert.value, "peer": notice.peer },
    });
    if let Some(pool) = &subject.pool {
        payload["component"] = pool.as_str().into();
    }
    if let Some(region) = &subject.region {
        payload["group"] = region.as_str().into();
    }

    json!({
        "routing_key": routing_key,
        "event_action": "trigger",
        "dedup_key": dedup_key,
        "client": "Evenkeel",
        "payload": payload,
    })
}
