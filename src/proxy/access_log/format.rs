//! The formats of access log lines: a named format, or a template with placeholders in braces.

use std::fmt;
use std::str::FromStr;

use evenkeel_core::model::bounds::{LOG_FORMAT_BYTES_MAX, LOG_PLACEHOLDERS_MAX};

use super::fields::Field;

/// The format of an access log line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum AccessLogFormat {
    /// Each log line is a JSON object.
    Json,
    /// The Common Log Format of Apache and NCSA httpd.
    Common,
    /// The Common Log Format, followed by referer and user agent.
    Combined,
    /// A template that the user wrote.
    Own(LogTemplate),
}

/// A template for access log lines that the user wrote, with placeholders in braces.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LogTemplate {
    written: String,
    pub(super) pieces: Vec<LogTemplatePart>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum LogTemplatePart {
    Text(String),
    Field(Field),
}

/// The reason why a text is not a valid format for access log lines.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AccessLogFormatError {
    /// The text is neither the name of a format nor a template with placeholders.
    #[error("it is neither the name of a format nor a string with placeholders")]
    Unknown,
    /// A brace in the template has no counterpart.
    #[error("it has an unmatched brace; write a literal brace twice")]
    Brace,
    /// The template has an unknown placeholder.
    #[error("{{{0}}} is not a placeholder; use one of {known}", known = Field::placeholder_names())]
    Word(String),
    /// The template names a header field that contains credentials.
    #[error("{{{0}}} contains a secret of the client and cannot be logged")]
    Secret(String),
    /// The text contains a control character, which could end the line.
    #[error("it must not contain line ends or other control characters")]
    Control,
    /// The text is too long or has too many placeholders.
    #[error("it is longer than {LOG_FORMAT_BYTES_MAX} bytes, or has more than {LOG_PLACEHOLDERS_MAX} placeholders")]
    TooLong,
}

impl FromStr for AccessLogFormat {
    type Err = AccessLogFormatError;

    fn from_str(text: &str) -> Result<Self, AccessLogFormatError> {
        match text {
            "json" => Ok(Self::Json),
            "common" => Ok(Self::Common),
            "combined" => Ok(Self::Combined),
            own => own.parse().map(Self::Own),
        }
    }
}

impl FromStr for LogTemplate {
    type Err = AccessLogFormatError;

    fn from_str(text: &str) -> Result<Self, AccessLogFormatError> {
        if text.len() > LOG_FORMAT_BYTES_MAX {
            return Err(AccessLogFormatError::TooLong);
        }
        if text
            .chars()
            .any(|character| character.is_control() && character != '\t')
        {
            return Err(AccessLogFormatError::Control);
        }

        let pieces = split_template(text)?;
        let placeholders = pieces.iter().filter(|piece| matches!(piece, LogTemplatePart::Field(_)));
        match placeholders.count() {
            0 => Err(AccessLogFormatError::Unknown),
            1..=LOG_PLACEHOLDERS_MAX => Ok(Self {
                written: text.to_owned(),
                pieces,
            }),
            _ => Err(AccessLogFormatError::TooLong),
        }
    }
}

/// Splits a template into text and placeholders. A doubled brace is a literal one.
fn split_template(template: &str) -> Result<Vec<LogTemplatePart>, AccessLogFormatError> {
    let mut pieces = Vec::new();
    let mut plain = String::new();
    let mut rest = template;

    while let Some(index) = rest.find(['{', '}']) {
        plain.push_str(&rest[..index]);
        let brace = &rest[index..];
        if let Some(after) = brace.strip_prefix("{{").or_else(|| brace.strip_prefix("}}")) {
            plain.push_str(&brace[..1]);
            rest = after;
            continue;
        }

        let inside = brace.strip_prefix('{').ok_or(AccessLogFormatError::Brace)?;
        let (word, after) = inside.split_once('}').ok_or(AccessLogFormatError::Brace)?;
        if !plain.is_empty() {
            pieces.push(LogTemplatePart::Text(std::mem::take(&mut plain)));
        }
        pieces.push(LogTemplatePart::Field(Field::from_placeholder(word)?));
        rest = after;
    }

    plain.push_str(rest);
    if !plain.is_empty() {
        pieces.push(LogTemplatePart::Text(plain));
    }
    Ok(pieces)
}

impl fmt::Display for AccessLogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Json => "json",
            Self::Common => "common",
            Self::Combined => "combined",
            Self::Own(own) => &own.written,
        })
    }
}
