//! Requests to other pools that a route causes: external authorization and mirroring.

use std::sync::Arc;
use std::time::Duration;

use super::field_changes::{is_forwarded_origin, parse_changeable_header};
use crate::model::bounds::EXTERNAL_CHECK_FIELDS_MAX;
use crate::model::{FieldName, PoolName, http_check};
use crate::settings::{CatalogLevel, ListOf, SettingType, Text, ValueError, duration, quote, section};

pub(super) const COPIED: Text<FieldName> = Text::new(FieldName::SETTING.allowed, parse_copied_header, quote);

/// Parses the name of a header that may be copied from the response of an external authorization to the request.
/// Headers that only the proxy writes are rejected, because they would be dropped again.
fn parse_copied_header(text: &str) -> Result<FieldName, ValueError> {
    let name = parse_changeable_header(text)?;
    let real = name.as_str().replace('_', "-");
    if matches!(
        &*real,
        "proxy-authenticate" | "proxy-authorization" | "via" | "x-real-ip"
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
        path: Arc<str> = http_check::PATH.required("/check").since_if(CatalogLevel::V0_2, |path| path.contains('?')),
        /// Timeout of the whole check. If a node fails, another one is asked within this time, as often as `retries` of
        /// the pool allows.
        timeout: Duration = duration("10ms", "1m").default("2s"),
        /// Headers to copy from the response of the check to the request. Values that the client sent in these headers
        /// are always removed.
        copy: Vec<FieldName> = ListOf(COPIED, EXTERNAL_CHECK_FIELDS_MAX).default_empty(),
    }
}

section! {
    /// Mirroring: a copy of each request is sent to another pool. Responses to the copies are ignored.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct Mirror {
        /// Pool whose nodes get the copies.
        pool: PoolName = PoolName::SETTING.required("staging").refers_to(&["pool"]),
    }
}
