//! Values in responses: times in RFC 3339, rounded measurements, and enums that later versions may extend.

use std::borrow::Cow;
use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use evenkeel_core::settings::parse_duration;
use evenkeel_core::sys;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// End of the year 9999, in milliseconds since 1970. Later times are shown as this one.
const MS_MAX: u64 = 253_402_300_799_999;

pub(crate) const HOUR_MS: u64 = 3_600_000;

/// Formats a time, as in `2026-11-21T12:07:03.004Z`. Times before 1970 are shown as the start of 1970.
pub(crate) fn rfc3339(at: SystemTime) -> String {
    rfc3339_from_ms(whole_ms(at.duration_since(UNIX_EPOCH).unwrap_or_default()))
}

/// Formats the current time.
pub(crate) fn now_rfc3339() -> String {
    rfc3339(sys::wall_now())
}

/// Formats a time in milliseconds since 1970.
pub(crate) fn rfc3339_from_ms(ms: u64) -> String {
    let since = jiff::SignedDuration::from_millis(i64::try_from(ms.min(MS_MAX)).unwrap_or_default());
    format!(
        "{:.3}Z",
        jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0).saturating_add(since)
    )
}

/// Returns a duration in whole milliseconds.
pub(crate) fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a time: RFC 3339, milliseconds since 1970, or relative to now, such as `-2h`. The error is a text for users.
pub(crate) fn parse_time(text: &str, now_ms: u64) -> Result<u64, String> {
    if let Some(ago) = text.strip_prefix('-') {
        let ago = parse_duration(ago, Duration::ZERO, Duration::MAX)?;
        return Ok(now_ms.saturating_sub(whole_ms(ago)));
    }

    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text
            .parse::<u64>()
            .ok()
            .filter(|ms| *ms <= MS_MAX)
            .ok_or_else(|| "it is after the year 9999".to_owned());
    }

    // The plus sign of an offset is decoded as a space in a query.
    let read = text
        .parse::<jiff::Timestamp>()
        .or_else(|_| text.replace(' ', "+").parse::<jiff::Timestamp>());
    let time = read.map_err(|_| "it is not a time".to_owned())?;
    u64::try_from(time.as_millisecond()).map_err(|_| "it is before 1970".to_owned())
}

/// Converts a duration to milliseconds, rounded to the microsecond.
pub(crate) fn to_ms(time: Duration) -> f64 {
    round_to_thousandths(time.as_secs_f64() * 1_000.0)
}

pub(crate) fn round_to_thousandths(number: f64) -> f64 {
    (number * 1_000.0).round() / 1_000.0
}

/// Joins values with commas.
pub(crate) fn join_values(values: impl IntoIterator<Item: Display>) -> String {
    values
        .into_iter()
        .map(|value| value.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// The name of a value of the enum `T`, or of a value that only a later version knows.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(bound = "", transparent)]
pub(crate) struct Open<T>(String, #[serde(skip)] PhantomData<T>);

impl<T> Open<T> {
    pub(crate) fn from_name(name: String) -> Self {
        Self(name, PhantomData)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the value; `None` if this version does not know it.
    pub(crate) fn known(&self) -> Option<T>
    where
        T: DeserializeOwned,
    {
        T::deserialize(&json!(self.0)).ok()
    }

    /// Returns the name with spaces in place of underscores, for people.
    pub(crate) fn words(&self) -> String {
        self.0.replace('_', " ")
    }
}

impl<T> Default for Open<T> {
    fn default() -> Self {
        Self::from_name(String::new())
    }
}

impl<T: Serialize> From<T> for Open<T> {
    fn from(value: T) -> Self {
        Self(json!(value).as_str().unwrap_or_default().to_owned(), PhantomData)
    }
}

impl<T: Serialize> PartialEq<T> for Open<T> {
    fn eq(&self, value: &T) -> bool {
        json!(value) == self.0
    }
}

impl<T> Display for Open<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: JsonSchema> JsonSchema for Open<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("Open<{}>", T::schema_id()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}

/// Formats a value; a dash if there is none.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_as_milliseconds_offset_or_rfc_3339() {
        let now_ms = 1_795_262_823_004;
        for (text, ms) in [
            ("1795262823004", Ok(now_ms)),
            ("-2h", Ok(now_ms - 7_200_000)),
            ("-0s", Ok(now_ms)),
            ("2026-11-21T12:07:03.004Z", Ok(now_ms)),
            ("2026-11-21T13:07:03.004+01:00", Ok(now_ms)),
            ("2026-11-21T13:07:03.004 01:00", Ok(now_ms)),
            ("2026-11-21 12:07:03.004Z", Ok(now_ms)),
            ("99999999999999999999", Err("it is after the year 9999")),
            ("1969-11-21T12:07:03Z", Err("it is before 1970")),
            ("3 a.m.", Err("it is not a time")),
            ("2h", Err("it is not a time")),
            ("", Err("it is not a time")),
        ] {
            assert_eq!(parse_time(text, now_ms), ms.map_err(str::to_owned), "{text}");
        }
        assert!(parse_time("-2", now_ms).unwrap_err().contains("unit"));
    }

    #[test]
    fn a_time_is_shown_in_utc_with_milliseconds() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_795_262_823_004, "2026-11-21T12:07:03.004Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(UNIX_EPOCH + Duration::from_millis(ms)), text);
        }
        assert_eq!(rfc3339(UNIX_EPOCH - Duration::from_secs(1)), "1970-01-01T00:00:00.000Z");
    }
}
