//! The headers that users add to the request of an HTTP health check. Their values are secrets.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde_json::{Value, json};

use super::route::FieldName;
use crate::settings::{
    NOT_SHOWN, SettingType, ValueContent, ValueError, check_printable, format_entries, parse_entries, parse_secret,
    parse_text,
};

const HEADERS_MAX: usize = 16;
/// Leaves room for a signed token.
const VALUE_BYTES_MAX: usize = 4_096;

/// Headers that control the connection or announce a body.
const RESERVED: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The further headers of a health check.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct CheckHeaders(BTreeMap<FieldName, Arc<[u8]>>);

impl CheckHeaders {
    pub(super) const SETTING: HeadersSetting = HeadersSetting;

    /// Returns the name of each header in lower case, with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().map(|(name, value)| (name.as_str(), &**value))
    }
}

impl fmt::Debug for CheckHeaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Setting type for [`CheckHeaders`].
pub(super) struct HeadersSetting;

impl SettingType for HeadersSetting {
    type Out = CheckHeaders;

    fn json_schema(&self) -> Value {
        json!({ "type": "object", "additionalProperties": { "type": "string" } })
    }

    fn allowed(&self) -> String {
        format!(
            "a table of at most {HEADERS_MAX} headers, {{ Authorization = \"Bearer 123\" }}, each of at most \
             {VALUE_BYTES_MAX} bytes"
        )
    }

    fn parse_value(&self, content: &ValueContent) -> Result<CheckHeaders, ValueError> {
        parse_entries(content, HEADERS_MAX, parse_header).map(CheckHeaders)
    }

    fn format_value(&self, headers: &CheckHeaders) -> String {
        format_entries(headers.iter().map(|(name, _)| format!("{name:?} = {NOT_SHOWN}")))
    }

    fn is_secret(&self, _: &ValueContent) -> bool {
        true
    }
}

fn parse_header(name: &str, value: &ValueContent) -> Result<(FieldName, Arc<[u8]>), ValueError> {
    let name: FieldName = parse_text(name)?;
    if name.as_str() == "host" {
        return Err(ValueError::new("this header has a key of its own").with_hint("write host = \"...\" in the check"));
    }
    if RESERVED.contains(&name.as_str()) {
        return Err(ValueError::new("it controls the connection or the length of a message").with_hint("remove it"));
    }

    let ValueContent::Text(text) = value else {
        return Err(ValueError::wrong_type(value, "a string").with_hint("write it in quotes"));
    };
    check_printable(text, 0, VALUE_BYTES_MAX)?;

    Ok((name, parse_secret(text, 0, VALUE_BYTES_MAX)?))
}
