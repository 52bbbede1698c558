//! Timestamps in the API: RFC 3339 in UTC, with milliseconds.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use evenkeel_core::settings::parse_duration;

/// End of the year 9999, in milliseconds since 1970. Later times are shown as this one.
const MS_MAX: u64 = 253_402_300_799_999;

/// Formats a time, as in `2026-11-21T12:07:03.004Z`. Times before 1970 are shown as the start of 1970.
pub(crate) fn rfc3339(at: SystemTime) -> String {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (days, second) = (since.as_secs() / 86_400, since.as_secs() % 86_400);
    let (year, month, day) = date_from_days(days);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:03}Z",
        second / 3_600,
        second / 60 % 60,
        second % 60,
        since.subsec_millis()
    )
}

/// Formats a time in milliseconds since 1970.
pub(crate) fn rfc3339_from_ms(ms: u64) -> String {
    rfc3339(UNIX_EPOCH + Duration::from_millis(ms.min(MS_MAX)))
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
    let read = text.parse::<jiff::Timestamp>().or_else(|_| text.replace(' ', "+").parse::<jiff::Timestamp>());
    let at = read.map_err(|_| "it is not a time".to_owned())?;
    u64::try_from(at.as_millisecond()).map_err(|_| "it is before 1970".to_owned())
}

/// Converts days since 1970-01-01 to year, month and day (Gregorian). The calculation lets the year begin in March, so
/// that the leap day is the last day of a year, and a linear formula gives the lengths of the months before it.
fn date_from_days(days: u64) -> (u64, u64, u64) {
    const DAYS_OF_400_YEARS: u64 = 146_097;
    /// Days from 0000-03-01 to 1970-01-01.
    const DAYS_TO_1970: u64 = 719_468;
    let days = days + DAYS_TO_1970;
    let (era, day_of_era) = (days / DAYS_OF_400_YEARS, days % DAYS_OF_400_YEARS);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    (era * 400 + year_of_era + u64::from(month <= 2), month, day)
}

/// Converts a duration to milliseconds, rounded to the microsecond.
pub(crate) fn to_ms(time: Duration) -> f64 {
    round_to_thousandths(time.as_secs_f64() * 1_000.0)
}

pub(crate) fn round_to_thousandths(number: f64) -> f64 {
    (number * 1_000.0).round() / 1_000.0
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
