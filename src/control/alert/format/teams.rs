//! Messages for Workflows webhooks of Microsoft Teams: an Adaptive Card. Teams accepts a body without a card with a
//! success status, and shows nothing.

use evenkeel_core::model::{AlertLevel, PoolName, RegionName};
use serde_json::{Value, json};

use super::super::notification::{Notice, NoticeState};
use super::common::truncate;

/// Maximum length of the text, in characters. Teams accepts messages of at most 28 KB.
const TEXT_CHARS_MAX: usize = 2_000;

pub(super) fn format_message(notice: &Notice) -> Value {
    let alert = &notice.alert;
    let subject = &alert.subject;
    let (title, color) = match (notice.state, alert.level) {
        (NoticeState::Cleared, _) => (notice.shown_level_or_resolution(), "Good"),
        (NoticeState::Raised, AlertLevel::Critical) => ("Critical".to_owned(), "Attention"),
        (NoticeState::Raised, AlertLevel::Warning) => ("Warning".to_owned(), "Warning"),
    };

    let facts = [
        ("Alert", Some(subject.condition.name())),
        ("Pool", subject.pool.as_ref().map(PoolName::as_str)),
        ("Region", subject.region.as_ref().map(RegionName::as_str)),
        ("Since", Some(notice.raised_at.as_str())),
        ("Until", notice.cleared_at.as_deref()),
    ];
    let facts = facts
        .into_iter()
        .filter_map(|(title, value)| Some(json!({ "title": title, "value": value? })));
    let summary = escape_markdown(&truncate(&notice.shown_summary(), TEXT_CHARS_MAX));

    json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                // Clients that do not support this version of cards show this text.
                "fallbackText": truncate(&notice.shown_text(), TEXT_CHARS_MAX),
                "body": [
                    { "type": "TextBlock", "text": title, "size": "Medium", "weight": "Bolder", "color": color },
                    { "type": "TextBlock", "text": summary, "wrap": true },
                    { "type": "FactSet", "facts": facts.collect::<Vec<_>>() },
                ],
            },
        }],
    })
}

/// Escapes a text for the Markdown of cards, so that names cannot add links or emphasis.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if matches!(character, '\\' | '*' | '[' | ']') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
