//! Requests to other pools that a route causes: external authorization and mirroring.

use std::sync::Arc;
use std::time::Duration;

use super::field_changes::{FORWARDED_FOR, is_forwarded_origin, parse_changeable_header};
use super::template::Template;
use crate::model::bounds::EXTERNAL_CHECK_FIELDS_MAX;
use crate::model::{FieldName, PoolName, http_check};
use crate::settings::{
    Custom, ListOf, SectionReader, SettingType, Text, ValueError, duration, format_entries, parse_entries, quote,
    section,
};

pub(super) const COPIED: Text<FieldName> = Text::new(FieldName::SETTING.allowed, parse_copied_header, quote);

/// Parses the name of a header that may be copied from the response of an external authorization to the request.
/// Headers that only the proxy writes are rejected, because they would be dropped again.
fn parse_copied_header(text: &str) -> Result<FieldName, ValueError> {
    let name = parse_changeable_header(text)?;
    let real = name.as_str().replace('_', "-");
    if matches!(
        &*real,
        "proxy-authenticate" | "proxy-authorization" | "via" | FORWARDED_FOR | "x-real-ip"
    ) || is_forwarded_origin(&real)
        || parse_changeable_header(&real).is_err()
    {
        return Err(ValueError::new("the proxy sets this header itself"));
    }
    Ok(name)
}

section! {
    /// External authorization of requests, like `auth_request` of nginx.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct ExternalAuth {
        /// Pool whose nodes are asked.
        pool: PoolName = PoolName::SETTING.required("login").refers_to(&["pool"]),
        /// Path to request from them, optionally with a query.
        path: Arc<str> = http_check::PATH.required("/check"),
        /// Timeout of the whole check. If a node fails, another one is asked within this time, as often as `retries` of
        /// the pool allows.
        timeout: Duration = duration("10ms", "1m").default("2s"),
        /// Headers to copy from the response of the check to the request. Values that the client sent in these headers
        /// are always removed.
        copy: Vec<FieldName> = ListOf(COPIED, EXTERNAL_CHECK_FIELDS_MAX).default_empty(),
        /// Like `copy`, but the request gets each header under another name. The key is that name, and the value is the
        /// header of the check.
        copy_as: Vec<CopiedField> = RENAMED.default_empty(),
        /// URL to which clients are redirected if the check responds with 401, such as `/oauth2/sign_in?rd={url}`.
        sign_in: Option<Template> = Template::SETTING.optional("the client gets the 401"),
    }
    check: Self::check
}

impl ExternalAuth {
    fn check(&self, s: &mut SectionReader<'_>) {
        if let Some(url) = &self.sign_in {
            url.check_as_url(s, "sign_in");
            url.reject_captures(s, "sign_in");
        }
    }

    /// Returns the headers to copy, each with its name in the request and its name in the response of the check.
    pub fn copied_fields(&self) -> impl Iterator<Item = (&FieldName, &FieldName)> {
        let renamed = self.copy_as.iter().map(|field| (&field.name, &field.source));
        self.copy.iter().map(|name| (name, name)).chain(renamed)
    }
}

/// A header of the response of a check, which the request gets under another name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CopiedField {
    /// Name in the request.
    pub name: FieldName,
    /// Name in the response of the check.
    pub source: FieldName,
}

const RENAMED: Custom<Vec<CopiedField>> = Custom {
    allowed: || {
        format!("a table of at most {EXTERNAL_CHECK_FIELDS_MAX} headers, {{ X-User = \"X-Auth-Request-User\" }}")
    },
    parse: |content| {
        parse_entries(content, EXTERNAL_CHECK_FIELDS_MAX, |name, source| {
            Ok(CopiedField {
                name: parse_copied_header(name)?,
                source: FieldName::SETTING.parse_value(source)?,
            })
        })
    },
    show: |fields| {
        format_entries(
            fields
                .iter()
                .map(|field| format!("\"{}\" = \"{}\"", field.name, field.source)),
        )
    },
};

section! {
    /// Mirroring: a copy of each request is sent to another pool. Responses to the copies are ignored.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Mirror {
        /// Pool whose nodes get the copies.
        pool: PoolName = PoolName::SETTING.required("staging").refers_to(&["pool"]),
    }
}
