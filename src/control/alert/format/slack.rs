//! Messages for incoming webhooks of Slack.

use serde_json::{Value, json};

use super::super::notification::Notice;
use super::common::truncate;

/// Maximum length of the text of a block, in characters. Slack accepts 3,000 after escaping, and escaping makes at most
/// five characters of one.
const TEXT_CHARS_MAX: usize = 590;

pub(super) fn format_message(notice: &Notice) -> Value {
    let subject = &notice.alert.subject;
    let mut facts = vec![subject.condition.name().to_owned()];
    if let Some(pool) = &subject.pool {
        facts.push(format!("pool {pool}"));
    }
    if let Some(region) = &subject.region {
        facts.push(format!("region {region}"));
    }
    facts.push(format!("since {}", notice.raised_at));
    if let Some(cleared_at) = &notice.cleared_at {
        facts.push(format!("until {cleared_at}"));
    }

    let summary = escape_mrkdwn(&truncate(&notice.shown_summary(), TEXT_CHARS_MAX));
    json!({
        "text": escape_mrkdwn(&truncate(&notice.shown_text(), TEXT_CHARS_MAX)),
        "blocks": [
            { "type": "section", "text": mrkdwn(&format!("*{}*\n{summary}", notice.shown_level_or_resolution())) },
            { "type": "context", "elements": [mrkdwn(&escape_mrkdwn(&facts.join(" | ")))] },
        ],
    })
}

/// Creates a text object in Slack's mrkdwn, in which Slack makes no links of its own.
fn mrkdwn(text: &str) -> Value {
    json!({ "type": "mrkdwn", "text": text, "verbatim": true })
}

/// Escapes a text for Slack's mrkdwn. Without this, a name could mention everybody in a channel.
fn escape_mrkdwn(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
