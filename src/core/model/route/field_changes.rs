//! Changes of headers by a route: `request_headers` and `answer_headers`.

use std::sync::Arc;

use super::template::Template;
use crate::model::FieldName;
use crate::model::bounds::FIELD_CHANGES_MAX;
use crate::settings::{
    Custom, ListOf, SectionReader, SettingType, Text, ValueError, format_entries, parse_entries, parse_text, quote,
    section,
};

/// Headers that only the proxy writes, because they control the length of a message, its destination or the
/// connection.
const OF_THE_PROXY: [&str; 14] = [
    "connection",
    "content-length",
    "date",
    "expect",
    "forwarded",
    "host",
    "http2-settings",
    "keep-alive",
    "max-forwards",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The header with the addresses of the client and of the proxies before this one.
pub(super) const FORWARDED_FOR: &str = "x-forwarded-for";

/// Parses the name of a header that a route may change.
pub fn parse_changeable_header(text: &str) -> Result<FieldName, ValueError> {
    let name: FieldName = parse_text(text)?;
    match name.as_str() {
        "host" => Err(ValueError::new("the proxy sets this header itself")
            .with_hint("to choose the value for nodes, set `host` of the pool")),
        "forwarded" => Err(ValueError::new("the proxy sets this header itself")
            .with_hint("to pass on the header of another proxy, add its address to `trusted_proxies` of the listener")),
        known if OF_THE_PROXY.contains(&known) => Err(ValueError::new(
            "the proxy sets this header itself, because it controls the connection or the length of a message",
        )),
        _ => Ok(name),
    }
}

/// The headers that a route removes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RemovedField {
    /// Those with this name.
    Named(FieldName),
    /// Those whose names begin with this text.
    Prefixed(FieldName),
}

impl RemovedField {
    const SETTING: Text<Self> = Text::new(
        "a header name, \"x-tier\", or its beginning with a *, \"x-b3-*\"",
        Self::parse,
        |removed| match removed {
            Self::Named(name) => quote(name),
            Self::Prefixed(prefix) => format!("\"{prefix}*\""),
        },
    );

    /// Parses the name of a header, or a pattern such as `x-b3-*`.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let Some(prefix) = text.strip_suffix('*') else {
            return parse_changeable_header(text).map(Self::Named);
        };

        let prefix: FieldName = parse_text(prefix)?;
        let with_hyphens = prefix.as_str().replace(['_', '.'], "-");
        if let Some(name) = OF_THE_PROXY.iter().find(|name| name.starts_with(&with_hyphens)) {
            let why = format!("it includes {name}, which the proxy sets itself");
            return Err(ValueError::new(why).with_hint("write more of the name before the *"));
        }
        Ok(Self::Prefixed(prefix))
    }
}

/// Setting type for a table with the names and values of headers.
const HEADERS: Custom<Vec<FieldValue>> = Custom {
    allowed: || {
        let example = "{ \"X-Frame-Options\" = \"DENY\" }";
        format!(
            "a table of at most {FIELD_CHANGES_MAX} headers, {example}, each {}",
            Template::SETTING.allowed
        )
    },
    parse: |content| {
        parse_entries(content, FIELD_CHANGES_MAX, |name, value| {
            parse_changeable_header(name)?;
            Ok(FieldValue {
                name: name.into(),
                value: Template::SETTING.parse_value(value)?,
            })
        })
    },
    show: |fields| {
        format_entries(
            fields
                .iter()
                .map(|field| format!("{:?} = {:?}", field.name, field.value.to_string())),
        )
    },
};

/// Returns true for the headers that name the host and the scheme that the client has used.
pub(super) fn is_forwarded_origin(name: &str) -> bool {
    ["x-forwarded-host", "x-forwarded-proto"]
        .iter()
        .any(|header| name.eq_ignore_ascii_case(header))
}

section! {
    /// Changes of the headers of a message: first removed, then set, then added.
    #[derive(Clone, Debug, Default, Eq, PartialEq)]
    pub struct FieldChanges {
        /// Headers to remove.
        remove: Vec<RemovedField> = ListOf(RemovedField::SETTING, FIELD_CHANGES_MAX).default_empty(),
        /// Headers to set. They replace all headers of the same name. If the request lacks a header or a certificate
        /// that a value names, that header is only removed.
        set: Vec<FieldValue> = HEADERS.default_empty(),
        /// Headers to add. Headers of the same name are kept.
        add: Vec<FieldValue> = HEADERS.default_empty(),
    }
    check: Self::check
}

impl FieldChanges {
    fn check(&self, s: &mut SectionReader<'_>) {
        for (key, fields) in [("set", &self.set), ("add", &self.add)] {
            for field in fields {
                field.value.warn_of_foreign_variable(s, key);
                field.value.reject_captures(s, key);
            }
        }

        if self.add.iter().any(FieldValue::is_forwarded_for) {
            let hint = "to send only the client, write set = { X-Forwarded-For = \"{client}\" }";
            s.error("add", "the proxy adds to X-Forwarded-For itself", hint);
        }
    }

    /// Returns whether no header is changed.
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty() && self.add.is_empty()
    }
}

/// A header to set or add.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FieldValue {
    /// Name of the header, in the case in which it is sent.
    pub name: Arc<str>,
    /// Value of the header, with placeholders.
    pub value: Template,
}

impl FieldValue {
    fn is_forwarded_for(&self) -> bool {
        self.name.eq_ignore_ascii_case(FORWARDED_FOR)
    }
}
