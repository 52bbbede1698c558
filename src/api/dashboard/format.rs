//! Numbers, durations and times as readers see them.

use maud::{Markup, html};

use crate::api::operation::{HOUR_MS, rfc3339_from_ms};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Parts of a time that a page shows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TimeStyle {
    /// Date and time.
    Full,
    /// Hours and minutes.
    Clock,
    /// Month and day.
    Date,
}

impl TimeStyle {
    /// Returns the name by which the script knows the style.
    fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Clock => "clock",
            Self::Date => "date",
        }
    }
}

/// Shows a time in UTC. The script replaces it by the time in the reader's zone.
pub(crate) fn time_element(at_ms: u64, style: TimeStyle) -> Markup {
    let exact = rfc3339_from_ms(at_ms);
    let date = exact.get(..10).unwrap_or_default();
    let clock = exact.get(11..16).unwrap_or_default();

    let text = match style {
        TimeStyle::Full => format!("{date} {clock} UTC"),
        TimeStyle::Clock => clock.to_owned(),
        TimeStyle::Date => date.get(5..).unwrap_or_default().to_owned(),
    };
    html! { time datetime=(exact) data-time=(style.name()) { (text) } }
}

/// Shows the time since an event, and its date and time: `12 min (2026-11-21 12:07 UTC)`.
pub(crate) fn elapsed_time(at_ms: u64, now_ms: u64) -> Markup {
    html! { (format_rough_duration(now_ms.saturating_sub(at_ms))) " (" (time_element(at_ms, TimeStyle::Full)) ")" }
}

/// Formats a duration in its largest unit, in milliseconds: `40 s`, `12 min`, `5 h`, `3 days`.
pub(crate) fn format_rough_duration(ms: u64) -> String {
    match ms {
        0..MINUTE_MS => format!("{} s", ms / 1_000),
        MINUTE_MS..HOUR_MS => format!("{} min", ms / MINUTE_MS),
        HOUR_MS..DAY_MS => match ms % HOUR_MS / MINUTE_MS {
            0 => format!("{} h", ms / HOUR_MS),
            minutes => format!("{} h {minutes} min", ms / HOUR_MS),
        },
        _ if ms < 2 * DAY_MS => "1 day".to_owned(),
        _ => format!("{} days", ms / DAY_MS),
    }
}

/// Formats a number with few digits: three significant ones below 100, and thousands separated by commas.
pub(crate) fn format_number(value: f64) -> String {
    // The limits are the values that round up to 10 and to 100.
    match value.abs() {
        magnitude if magnitude < 9.995 => trim_zeros(&format!("{value:.2}")).to_owned(),
        magnitude if magnitude < 99.95 => trim_zeros(&format!("{value:.1}")).to_owned(),
        _ => separate_thousands(&format!("{value:.0}")),
    }
}

/// Formats a size in the largest unit of the settings that needs no fraction: `23 MB`, `64 KiB`.
pub(crate) fn format_size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 6] = [
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("KB", 1_000),
    ];
    let fitting = UNITS
        .into_iter()
        .find(|(_, factor)| bytes > 0 && bytes.is_multiple_of(*factor));
    let (unit, factor) = fitting.unwrap_or(("bytes", 1));
    format!("{} {unit}", separate_thousands(&(bytes / factor).to_string()))
}

/// Inserts commas into an integer: `-1234567` becomes `-1,234,567`.
fn separate_thousands(integer: &str) -> String {
    let (sign, digits) = match integer.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", integer),
    };

    let mut text = sign.to_owned();
    for (index, digit) in digits.chars().enumerate() {
        let remaining_digits = digits.len() - index;
        if index > 0 && remaining_digits % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn trim_zeros(text: &str) -> &str {
    text.trim_end_matches('0').trim_end_matches('.')
}

/// Formats a measured value with its unit; a dash if it was not measured.
pub(crate) fn format_measurement(value: Option<f64>, unit: &str) -> String {
    match value {
        None => "\u{2013}".to_owned(),
        Some(value) if unit.is_empty() => format_number(value),
        Some(value) => format!("{}\u{a0}{unit}", format_number(value)),
    }
}

/// Formats a name that an API response writes with underscores: `last_resort` becomes `last resort`.
pub(crate) fn replace_underscores(name: &str) -> String {
    name.replace('_', " ")
}

/// Shows the parts of a message that are between backticks as code.
pub(crate) fn with_code(text: &str) -> Markup {
    let parts: Vec<&str> = text.split('`').collect();
    // A backtick without a partner may be part of a user's text.
    if parts.len().is_multiple_of(2) {
        return html! { (text) };
    }
    html! { @for (at, part) in parts.iter().enumerate() { @if at % 2 == 0 { (part) } @else { code { (part) } } } }
}

/// Begins a text with a capital letter.
pub(crate) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters
        .next()
        .map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// A column of a table: its title, and the class of its cells in the stylesheet. `number` aligns them to the right, and
/// `wide` hides them on narrow screens.
pub(crate) type Column = (&'static str, Option<&'static str>);

/// Returns the head of a table with these columns.
pub(crate) fn table_head(columns: &[Column]) -> Markup {
    html! {
        thead { tr { @for (title, class) in columns { th class=[*class] scope="col" { (title) } } } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_shown_in_their_largest_unit() {
        for (ms, text) in [
            (0, "0 s"),
            (59_999, "59 s"),
            (12 * MINUTE_MS, "12 min"),
            (3 * HOUR_MS, "3 h"),
            (3 * HOUR_MS + 7 * MINUTE_MS, "3 h 7 min"),
            (DAY_MS, "1 day"),
            (9 * DAY_MS + HOUR_MS, "9 days"),
        ] {
            assert_eq!(format_rough_duration(ms), text);
        }
    }

    #[test]
    fn numbers_have_few_digits() {
        for (value, text) in [
            (0.0, "0"),
            (0.126, "0.13"),
            (5.0, "5"),
            (9.999, "10"),
            (42.04, "42"),
            (42.06, "42.1"),
            (99.96, "100"),
            (1_234.5, "1,234"),
            (1_234_567.0, "1,234,567"),
            (-1_000.0, "-1,000"),
        ] {
            assert_eq!(format_number(value), text);
        }
        assert_eq!(
            (format_measurement(None, "ms"), format_measurement(Some(1.5), "ms")),
            ("\u{2013}".into(), "1.5\u{a0}ms".into())
        );
    }

    #[test]
    fn sizes_have_the_largest_exact_unit() {
        assert_eq!(
            [0, 1_500, 65_536, 23_000_000].map(format_size),
            ["0 bytes", "1,500 bytes", "64 KiB", "23 MB"]
        );
    }

    #[test]
    fn backticks_mark_code() {
        for (text, shown) in [
            ("Run `a <b>`.", "Run <code>a &lt;b&gt;</code>."),
            ("it`s", "it`s"),
            ("", ""),
        ] {
            assert_eq!(with_code(text).into_string(), shown);
        }
    }

    #[test]
    fn a_time_is_shown_in_utc_with_its_exact_value() {
        let shown = time_element(1_795_262_823_004, TimeStyle::Full).into_string();
        assert_eq!(
            shown,
            "<time datetime=\"2026-11-21T12:07:03.004Z\" data-time=\"full\">2026-11-21 12:07 UTC</time>"
        );
        assert!(
            time_element(1_795_262_823_004, TimeStyle::Date)
                .into_string()
                .contains(">11-21<")
        );
    }
}
