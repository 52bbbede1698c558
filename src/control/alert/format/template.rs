//! Message bodies written by users: JSON with placeholders in double braces.

use std::fmt;

use evenkeel_core::settings::find_nearest;

use super::super::notification::{Notice, NoticeState};
use super::common::{MessageContext, alert_key};

/// Maximum length of a template, in bytes.
const BYTES_MAX: usize = 64 * 1024;
/// Minimum length of a word that is treated as a possible secret, in bytes.
const SECRET_BYTES_MIN: usize = 8;

/// A message body with placeholders. It is valid JSON for every notice.
#[derive(Clone, PartialEq)]
pub struct BodyTemplate {
    parts: Vec<TemplatePart>,
}

#[derive(Clone, Debug, PartialEq)]
enum TemplatePart {
    Text(String),
    Value(Placeholder),
}

/// A placeholder: its name, and a function that returns its value for a notice.
#[derive(Clone, Copy)]
struct Placeholder {
    name: &'static str,
    value: fn(&Notice, MessageContext<'_>) -> String,
}

/// The reason why a text is not a valid template.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum BodyTemplateError {
    /// The template has an unknown placeholder.
    #[error("unknown placeholder {{{{{name}}}}}{}", nearest.map(|near| format!("; did you mean \
        {{{{{near}}}}}?")).unwrap_or_default())]
    UnknownPlaceholder {
        /// Name of the unknown placeholder.
        name: String,
        /// The placeholder with the most similar name.
        nearest: Option<&'static str>,
    },
    /// A placeholder has an opening `{{` and no closing `}}`.
    #[error("a placeholder that begins with {{{{ has no closing }}}}")]
    Unclosed,
    /// The template is too long.
    #[error("the template is longer than {BYTES_MAX} bytes")]
    TooLong,
    /// The body is not valid JSON for every notice.
    #[error(
        "the body is not valid JSON once its placeholders are replaced (line {line}, column {column}); put quotes \
            around all placeholders but {{{{count}}}}"
    )]
    NotJson {
        /// The line of the first error, after the placeholders were replaced.
        line: usize,
        /// The column of the first error.
        column: usize,
    },
}

const PLACEHOLDERS: [Placeholder; 16] = [
    Placeholder {
        name: "text",
        value: |notice, _| notice.shown_text(),
    },
    Placeholder {
        name: "summary",
        value: |notice, _| notice.shown_summary(),
    },
    Placeholder {
        name: "state",
        value: |notice, _| notice.state.name().to_owned(),
    },
    Placeholder {
        name: "status",
        value: |notice, _| status_name(notice.state).to_owned(),
    },
    Placeholder {
        name: "level",
        value: |notice, _| notice.alert.level.name().to_owned(),
    },
    Placeholder {
        name: "condition",
        value: |notice, _| notice.alert.subject.condition.name().to_owned(),
    },
    Placeholder {
        name: "pool",
        value: |notice, _| format_optional(notice.alert.subject.pool.as_ref()),
    },
    Placeholder {
        name: "region",
        value: |notice, _| format_optional(notice.alert.subject.region.as_ref()),
    },
    Placeholder {
        name: "of",
        value: |notice, _| notice.alert.of.join(", "),
    },
    Placeholder {
        name: "count",
        value: |notice, _| notice.alert.count.to_string(),
    },
    Placeholder {
        name: "value",
        value: |notice, _| format_optional(notice.alert.value.as_ref()),
    },
    Placeholder {
        name: "raised_at",
        value: |notice, _| notice.raised_at.clone(),
    },
    Placeholder {
        name: "cleared_at",
        value: |notice, _| notice.cleared_at.clone().unwrap_or_default(),
    },
    Placeholder {
        name: "key",
        value: |notice, context| alert_key(&notice.alert.subject, context.cluster),
    },
    Placeholder {
        name: "cluster",
        value: |_, context| context.cluster.to_owned(),
    },
    Placeholder {
        name: "peer",
        value: |notice, _| notice.peer.to_string(),
    },
];

/// Returns the state in the terms of other alerting systems.
fn status_name(state: NoticeState) -> &'static str {
    match state {
        NoticeState::Raised => "firing",
        NoticeState::Cleared => "resolved",
    }
}

fn format_optional(value: Option<&impl fmt::Display>) -> String {
    value.map(ToString::to_string).unwrap_or_default()
}

impl BodyTemplate {
    /// Returns the body for a notice.
    pub(super) fn render(&self, notice: &Notice, context: MessageContext<'_>) -> String {
        self.render_with(|placeholder| (placeholder.value)(notice, context))
    }

    /// Replaces each placeholder with its value, escaped for a JSON string.
    fn render_with(&self, value: impl Fn(&Placeholder) -> String) -> String {
        let part = |part: &TemplatePart| match part {
            TemplatePart::Text(text) => text.clone(),
            TemplatePart::Value(placeholder) => escape_json(&value(placeholder)),
        };
        self.parts.iter().map(part).collect()
    }

    /// Returns the words of the template that may be a key or a password: long words with a digit.
    pub(super) fn possible_secrets(&self) -> impl Iterator<Item = &str> {
        let texts = self.parts.iter().filter_map(|part| match part {
            TemplatePart::Text(text) => Some(text.as_str()),
            TemplatePart::Value(_) => None,
        });
        let words = texts.flat_map(|text| text.split(|c: char| c.is_whitespace() || matches!(c, '"' | '\\')));
        words.filter(|word| word.len() >= SECRET_BYTES_MIN && word.contains(|c: char| c.is_ascii_digit()))
    }

    /// Renders the template twice, with sample values and with all optional values empty, and checks that both bodies
    /// are valid JSON. A text placeholder outside of quotes fails one of the two checks.
    fn check_json(&self) -> Result<(), BodyTemplateError> {
        let sample_value = |placeholder: &Placeholder| match placeholder.name {
            "count" | "value" => "1".to_owned(),
            _ => "a \"b\" \\".to_owned(),
        };
        let empty_if_optional = |placeholder: &Placeholder| {
            if placeholder.name == "count" {
                "1".to_owned()
            } else {
                String::new()
            }
        };

        for body in [self.render_with(sample_value), self.render_with(empty_if_optional)] {
            serde_json::from_str::<serde::de::IgnoredAny>(&body).map_err(|error| BodyTemplateError::NotJson {
                line: error.line(),
                column: error.column(),
            })?;
        }
        Ok(())
    }
}

impl std::str::FromStr for BodyTemplate {
    type Err = BodyTemplateError;

    fn from_str(text: &str) -> Result<Self, BodyTemplateError> {
        if text.len() > BYTES_MAX {
            return Err(BodyTemplateError::TooLong);
        }

        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("{{") {
            let (name, after) = after.split_once("}}").ok_or(BodyTemplateError::Unclosed)?;
            let name = name.trim();
            let placeholder = PLACEHOLDERS.iter().find(|placeholder| placeholder.name == name);
            let placeholder = placeholder.ok_or_else(|| BodyTemplateError::UnknownPlaceholder {
                name: evenkeel_core::settings::shorten(name),
                nearest: find_nearest(name, PLACEHOLDERS.iter().map(|placeholder| placeholder.name)),
            })?;
            parts.extend([TemplatePart::Text(before.to_owned()), TemplatePart::Value(*placeholder)]);
            rest = after;
        }
        parts.push(TemplatePart::Text(rest.to_owned()));

        let template = Self { parts };
        template.check_json()?;
        Ok(template)
    }
}

/// Prints the placeholders only, because the text may contain a password.
impl fmt::Debug for BodyTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = self.parts.iter().filter(|part| matches!(part, TemplatePart::Value(_)));
        f.debug_list().entries(values).finish()
    }
}

impl fmt::Debug for Placeholder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for Placeholder {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// Escapes a text for use inside a JSON string.
fn escape_json(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}
