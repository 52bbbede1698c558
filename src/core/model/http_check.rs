//! Health checks of type `http`: the request to a node, and the responses that mean up.

use std::fmt;
use std::sync::Arc;

use serde_json::Value;

use super::address::NodeAddress;
use super::bounds::{CHECK_ANSWER_BYTES_MAX, TARGET_BYTES_MAX};
use super::check_headers::CheckHeaders;
use super::route::FieldName;
use crate::settings::{
    OneOf, SectionReader, SettingType, Text, ValueError, check_length, defaults, inline, parse_text, quote, section,
};

/// Setting type for the path and the query of a request that a peer sends.
pub(super) const PATH: Text<Arc<str>> = Text::new(
    "a path that begins with /, optionally with a query: \"/health?full=1\"",
    |text| parse_target(text, &['#']),
    quote,
);

/// Parses the target of a request, which must not contain the characters `forbidden`.
pub(super) fn parse_target(text: &str, forbidden: &[char]) -> Result<Arc<str>, ValueError> {
    if !text.starts_with('/') {
        return Err(ValueError::new("it does not begin with /").with_hint("write only the path, such as \"/health\""));
    }
    match text
        .chars()
        .find(|character| !character.is_ascii_graphic() || forbidden.contains(character))
    {
        Some(character) => {
            Err(ValueError::new(format!("{character:?} is not allowed in a path"))
                .with_hint("write it percent-encoded"))
        }
        None => Ok(check_length(text, 1, TARGET_BYTES_MAX)?.into()),
    }
}

const HOST: Text<Arc<str>> = Text::new(
    "a host name or address, optionally with a port",
    |text| {
        // An address has the same rules. The added scheme makes the port optional.
        let as_address = format!("http://{text}").parse::<NodeAddress>();
        match as_address {
            Ok(_) if !text.ends_with('/') => Ok(Arc::from(text)),
            Ok(_) => Err(ValueError::new("it contains a path; write only the host")),
            Err(error) => Err(ValueError::new(error.to_string())),
        }
    },
    quote,
);

const HEADER: Text<ExpectedField> = Text::new(
    "a header name, \"x-ready\", optionally with a value, \"x-ready: yes\"",
    |text| {
        let (name, value) = text
            .split_once(':')
            .map_or((text, None), |(name, value)| (name, Some(value.trim())));
        if value.is_some_and(|value| value.is_empty() || value.chars().any(char::is_control)) {
            return Err(ValueError::new("the value after the colon is missing or invalid")
                .with_hint("write \"x-ready: yes\", or \"x-ready\" for any value"));
        }
        Ok(ExpectedField {
            name: parse_text(name.trim())?,
            value: value.map(Arc::from),
        })
    },
    |field| match &field.value {
        Some(value) => quote(&format!("{}: {value}", field.name)),
        None => quote(&field.name),
    },
);

const TEXT: Text<Arc<[u8]>> = Text::new(
    "a string of 1 to 65536 bytes",
    |text| Ok(check_length(text, 1, CHECK_ANSWER_BYTES_MAX)?.as_bytes().into()),
    |bytes| format!("{:?}", String::from_utf8_lossy(bytes)),
);

const JSON_FIELD: Text<JsonField> = Text::parsed(
    "the name of a field, or up to eight names with dots between them: \"status\", \"checks.database.state\"",
);

section! {
    /// Settings of an HTTP health check.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct HttpCheck {
        /// Path to request with GET.
        path: Arc<str> = PATH.default("/"),
        /// Value of the `Host` header.
        host: Option<Arc<str>> = HOST.optional("the host of the node; in a `[[site]]`, its first host without a wildcard"),
        /// Value of the `X-Forwarded-Proto` header. Without it, many applications only redirect the check to HTTPS.
        forwarded_proto: Option<&'static str> = OneOf(&["http", "https"])
            .optional("none; in a `[[site]]`, the scheme of the site"),
        /// Further headers of the request. They replace `User-Agent` and `X-Forwarded-Proto`. Their values are
        /// secrets, which only admins can read.
        request_headers: CheckHeaders = CheckHeaders::SETTING.default_empty(),
        /// Response statuses that mean up.
        statuses: StatusRange = StatusRange::SETTING.default_value(StatusRange::SUCCESS),
        /// Header that the response must have. `{node}` in its value is replaced by the id of the node, as in
        /// `contains`.
        header: Option<ExpectedField> = HEADER.optional("none"),
        /// The condition for the response body.
        body: BodyCheck = inline(read_body),
        /// The fields of a JSON response body that contain the resource usage of the node.
        usage: UsageFields = inline(UsageFields::read),
    }
}

section! {
    /// The keys that say what the body of a response must contain.
    struct BodyKeys {
        /// Text that the response body must contain. `{node}` is replaced by the id of the node. If the response then
        /// lacks the text, another server has the address of the node, and the node is down at once.
        contains: Option<Arc<[u8]>> = TEXT.optional("any text"),
        /// Field of a JSON response body that contains the state of the node, in upper or lower case: `healthy`, `ok`,
        /// `up`, `pass`, `passing`, `alive`, `green` or `true` mean up; `degraded`, `warn`, `warning`, `impaired` or
        /// `yellow` mean degraded (half of its weight); any other value means down.
        json: Option<JsonField> = JSON_FIELD.optional("none"),
    }
}

fn read_body(s: &mut SectionReader<'_>) -> Option<BodyCheck> {
    match BodyKeys::read(s)? {
        BodyKeys { contains, json: None } => Some(contains.map_or(BodyCheck::Any, BodyCheck::Contains)),
        BodyKeys {
            contains: None,
            json: Some(field),
        } => {
            if let Some(rest) = field.to_string().strip_prefix("$.") {
                s.warn(
                    "json",
                    format!("it is no JSONPath, so $ is the name of a field; write \"{rest}\""),
                );
            }
            Some(BodyCheck::Json(field))
        }
        _ => s.reject("contains", "it cannot be combined with `json`", "remove one of them"),
    }
}

impl HttpCheck {
    /// Creates an HTTP health check that requests this path and looks only at the status.
    pub fn of(path: impl Into<Arc<str>>) -> Self {
        Self {
            path: path.into(),
            ..defaults(Self::read)
        }
    }

    /// Creates an HTTP health check that any response passes. It sends `OPTIONS *`, which requests no resource, or
    /// over HTTP/2 a PING.
    pub fn any_response() -> Self {
        Self::of("*")
    }

    /// Returns whether any response passes the health check.
    pub fn accepts_any_response(&self) -> bool {
        &*self.path == "*"
    }
}

/// A header that the response to an HTTP health check must have.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ExpectedField {
    /// Name of the header.
    pub name: FieldName,
    /// Expected value; `None`: any value.
    pub value: Option<Arc<str>>,
}

/// The condition that the response body of an HTTP health check must meet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum BodyCheck {
    /// Any body passes.
    Any,
    /// The body must contain these bytes.
    Contains(Arc<[u8]>),
    /// The body is JSON, and this field contains the state of the node.
    Json(JsonField),
}

section! {
    /// The fields of a JSON response body that contain the resource usage of a node.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct UsageFields {
        /// Field of a JSON response body that contains the CPU usage of the node in percent. If present, it counts
        /// towards the health score.
        cpu_percent: JsonField = JSON_FIELD.default("cpu_percent"),
        /// Field of a JSON response body that contains the memory usage of the node in MB (1,000,000 bytes). If
        /// present, it counts towards the health score.
        memory_mb: JsonField = JSON_FIELD.default("memory_mb"),
    }
}

impl Default for UsageFields {
    fn default() -> Self {
        defaults(Self::read)
    }
}

/// The path of a field in JSON: names of nested objects, such as `status` or `checks.database.state`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct JsonField(Box<[Arc<str>]>);

/// The error for a text that is not a valid [`JsonField`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("it is not a valid field; write one to eight names with dots between them")]
pub struct JsonFieldError;

impl JsonField {
    /// Maximum number of names in the path of a JSON field.
    const DEPTH_MAX: usize = 8;

    /// Returns the value of this field in `json`; `None`: the field does not exist.
    pub fn of<'j>(&self, json: &'j Value) -> Option<&'j Value> {
        self.0.iter().try_fold(json, |json, name| json.get(&**name))
    }
}

impl std::str::FromStr for JsonField {
    type Err = JsonFieldError;

    fn from_str(text: &str) -> Result<Self, JsonFieldError> {
        let names: Box<[Arc<str>]> = text.split('.').map(Arc::from).collect();
        let are_names = names
            .iter()
            .all(|name| !name.is_empty() && !name.chars().any(char::is_control));
        if are_names && names.len() <= Self::DEPTH_MAX {
            Ok(Self(names))
        } else {
            Err(JsonFieldError)
        }
    }
}

impl fmt::Display for JsonField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("."))
    }
}

/// A range of HTTP status codes within 100 to 599. `low` and `high` are included.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StatusRange {
    low: u16,
    high: u16,
}

impl StatusRange {
    /// Setting type for a status or a range of them.
    pub const SETTING: Text<Self> = Text::new(
        "a status or a range of statuses from 100 to 599: 200, \"200-399\"",
        |text| {
            let (low, high) = text.split_once('-').unwrap_or((text, text));
            match (low.trim().parse(), high.trim().parse()) {
                (Ok(low), Ok(high)) => {
                    Self::new(low, high).ok_or_else(|| ValueError::new("the range is empty, or not within 100 to 599"))
                }
                _ => Err(ValueError::new("it is neither a status nor a range of statuses")
                    .with_hint("write a range such as \"200-299\"")),
            }
        },
        |range| {
            if range.low == range.high {
                range.to_string()
            } else {
                quote(range)
            }
        },
    )
    .or_number();

    /// The status codes 200 to 399, which most load balancers treat as healthy.
    pub const SUCCESS: Self = Self { low: 200, high: 399 };

    /// Creates a range of status codes; `None` if it is empty or not within 100 to 599.
    pub fn new(low: u16, high: u16) -> Option<Self> {
        (100 <= low && low <= high && high <= 599).then_some(Self { low, high })
    }

    /// Returns whether `other` contains this whole range of status codes.
    pub fn is_within(self, other: Self) -> bool {
        other.contains(self.low) && other.contains(self.high)
    }

    /// Returns whether the range contains the status code `status`.
    pub fn contains(self, status: u16) -> bool {
        (self.low..=self.high).contains(&status)
    }
}

/// Writes the range as in settings: `200-399`, or `200` for a single status.
impl fmt::Display for StatusRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.low == self.high {
            write!(f, "{}", self.low)
        } else {
            write!(f, "{}-{}", self.low, self.high)
        }
    }
}
