//! Setting types for durations such as `"30s"` and sizes such as `"64KiB"`.

use std::time::Duration;

use super::document::ValueContent;
use super::error::ValueError;
use super::key::SettingType;
use super::text::Text;

const TIME_UNITS: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];
const SIZE_UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("B", 1),
    ("KB", 1_000),
    ("KiB", 1 << 10),
    ("MB", 1_000_000),
    ("MiB", 1 << 20),
    ("GB", 1_000_000_000),
    ("GiB", 1 << 30),
];

/// Parses a whole number followed by one of the units. The result is `None` if the text has another form, and
/// `Some(None)` if it is too large.
fn parse_quantity(text: &str, units: &[(&str, u64)]) -> Option<Option<u64>> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number = &text[..text.len() - unit.len()];
    if number.is_empty() {
        return None;
    }

    let (_, factor) = units.iter().find(|(name, _)| *name == unit.trim_start())?;
    Some(
        number
            .parse::<u64>()
            .ok()
            .and_then(|number| number.checked_mul(*factor)),
    )
}

/// Setting type for a number of bytes: a whole number, with or without a unit.
pub const BYTES: Text<u64> = Text::new(
    "a number of bytes, or a size with a unit: \"64KB\", \"64KiB\"",
    |text| match parse_quantity(text, &SIZE_UNITS) {
        Some(bytes) => bytes.ok_or_else(|| ValueError::new("it is too large")),
        None => Err(ValueError::new("it is not a size")
            .with_hint("use B, KB, KiB, MB, MiB, GB or GiB after a whole number; 10m of nginx is \"10MiB\"")),
    },
    u64::to_string,
)
.or_number();

/// Setting type for durations between a minimum and a maximum.
pub struct DurationRange(pub Duration, pub Duration);

/// Returns the setting type for durations from `min` to `max`, which are written as in the file.
pub fn duration(min: &str, max: &str) -> DurationRange {
    let parse = |text| Duration::from_millis(parse_quantity(text, &TIME_UNITS).flatten().expect("ranges are valid"));
    DurationRange(parse(min), parse(max))
}

/// Parses a duration such as `30s`, between `least` and `most`. The error is a message for users.
pub fn parse_duration(text: &str, least: Duration, most: Duration) -> Result<Duration, String> {
    DurationRange(least, most)
        .parse(text)
        .map_err(|error| match error.hint {
            Some(hint) => format!("{}; {hint}", error.why),
            None => error.why,
        })
}

/// Formats a duration as a user would write it, in the largest unit that needs no fraction. Days are not used: "24h"
/// reads better than "1d" beside "12h".
fn format_exact_duration(duration: Duration) -> String {
    let ms = duration.as_millis();
    let fitting = TIME_UNITS[..4]
        .iter()
        .rfind(|(_, factor)| ms > 0 && ms.is_multiple_of(u128::from(*factor)));
    let (unit, factor) = fitting.unwrap_or(&TIME_UNITS[1]);
    format!("{}{unit}", ms / u128::from(*factor))
}

/// Formats the limit of a range. A limit of several days also has their number: `168h (7 days)`.
fn format_bound(limit: Duration) -> String {
    const DAY_SECONDS: u64 = 24 * 60 * 60;
    let shown = format_exact_duration(limit);
    let days = limit.as_secs() / DAY_SECONDS;
    if days > 1 && limit == Duration::from_secs(days * DAY_SECONDS) {
        format!("{shown} ({days} days)")
    } else {
        shown
    }
}

impl DurationRange {
    /// Parses a duration such as `30s`, and checks that it is in this range.
    fn parse(&self, text: &str) -> Result<Duration, ValueError> {
        if let Ok(number) = text.parse::<u64>() {
            return Err(self.missing_unit_error(number));
        }

        let Some(ms) = parse_quantity(text, &TIME_UNITS) else {
            let hint = "write a whole number and one unit (ms, s, m, h or d): \"1500ms\", \"90m\"";
            return Err(ValueError::new("it is not a duration").with_hint(hint));
        };

        // `ms` is `None` if the number is too large for 64 bits.
        let duration = ms.map_or(Duration::MAX, Duration::from_millis);

        let Self(min, max) = *self;
        if duration < min {
            return Err(ValueError::new(format!("it is less than {}", format_bound(min))));
        }
        if duration > max {
            return Err(ValueError::new(format!("it is more than {}", format_bound(max))));
        }
        Ok(duration)
    }

    /// Returns the error for a number without a unit. Other programs take such a number for seconds or milliseconds, so
    /// the hint suggests each of these units with which the number is in range.
    fn missing_unit_error(&self, number: u64) -> ValueError {
        let mut suggestions = Vec::new();
        for (unit, unit_name) in [("s", "seconds"), ("ms", "milliseconds")] {
            let with_unit = format!("{number}{unit}");
            if self.parse(&with_unit).is_ok() {
                suggestions.push(format!("\"{with_unit}\" for {unit_name}"));
            }
        }

        ValueError {
            why: "the unit is missing".to_owned(),
            hint: (!suggestions.is_empty()).then(|| format!("write {}", suggestions.join(", or "))),
        }
    }
}

impl SettingType for DurationRange {
    type Out = Duration;

    fn allowed(&self) -> String {
        format!(
            "a duration from {} to {}",
            self.format_value(&self.0),
            self.format_value(&self.1)
        )
    }

    fn parse_value(&self, content: &ValueContent) -> Result<Duration, ValueError> {
        match content {
            ValueContent::Text(text) | ValueContent::Word(text) => self.parse(text),
            ValueContent::Integer(number) => self.parse(&number.to_string()),
            other => Err(ValueError::wrong_type(other, "a duration")),
        }
    }

    fn format_value(&self, value: &Duration) -> String {
        format!("\"{}\"", format_exact_duration(*value))
    }
}
