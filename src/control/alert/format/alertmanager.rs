//! Alerts for the API v2 of Prometheus Alertmanager, which identifies an alert by its labels.

use serde_json::{Value, json};

use super::super::notification::{Notice, NoticeState};
use super::common::{ENDS_AFTER, MessageContext};
use crate::problems::format_time;

pub(super) fn format_alerts(notices: &[Notice], context: MessageContext<'_>) -> Value {
    notices.iter().map(|notice| format_alert(notice, context)).collect()
}

fn format_alert(notice: &Notice, MessageContext { cluster, now_ms }: MessageContext<'_>) -> Value {
    let alert = &notice.alert;
    let subject = &alert.subject;

    // Labels must not change while the alert is active: other labels make another alert.
    let mut labels = json!({
        "alertname": subject.condition.name(),
        "severity": alert.level.name(),
        "cluster": cluster,
        "source": "evenkeel",
    });
    if let Some(pool) = &subject.pool {
        labels["pool"] = pool.as_str().into();
    }
    if let Some(region) = &subject.region {
        labels["region"] = region.as_str().into();
    }

    // Alertmanager shows the annotations of an alert that has ended in the same place as those of an active one.
    let summary = match notice.state {
        NoticeState::Raised => notice.shown_summary(),
        NoticeState::Cleared => notice.shown_text(),
    };

    let ends_ms = now_ms.saturating_add(u64::try_from(ENDS_AFTER.as_millis()).unwrap_or(u64::MAX));

    json!({
        "labels": labels,
        "annotations": { "summary": summary, "of": alert.of.join(", ") },
        "startsAt": start_time(notice, now_ms),
        "endsAt": notice.cleared_at.clone().unwrap_or_else(|| format_time(ends_ms)),
    })
}

/// Returns the time at which the alert was raised, but no later than its end, or than now if it is active. The clock
/// may have been set back, and Alertmanager rejects an alert that ends before it starts.
fn start_time(notice: &Notice, now_ms: u64) -> String {
    let latest_start = notice.cleared_at.clone().unwrap_or_else(|| format_time(now_ms));
    let parse = |time: &str| time.parse::<jiff::Timestamp>().ok();
    match (parse(&notice.raised_at), parse(&latest_start)) {
        (Some(raised), Some(latest)) if raised <= latest => notice.raised_at.clone(),
        (Some(_), _) => latest_start,
        (None, _) => notice.raised_at.clone(),
    }
}
