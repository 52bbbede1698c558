//! Values of JSON responses as text, for commands and for the dashboard.

use std::time::Duration;

use serde_json::Value;

/// Returns the items of a JSON array; empty for other values.
pub(crate) fn as_rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Formats a JSON value for readers; `null` becomes a dash.
pub(crate) fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        // Control characters are removed, because they could move the cursor of the terminal.
        Value::String(text) => text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect(),
        other => other.to_string(),
    }
}

/// Formats the items of a JSON array, separated by commas.
pub(crate) fn join_values(list: &Value) -> String {
    as_rows(list).iter().map(format_value).collect::<Vec<_>>().join(", ")
}

/// Formats a number with one decimal digit and its unit.
pub(crate) fn format_number(value: &Value, unit: &str) -> String {
    value.as_f64().map_or_else(|| "-".to_owned(), |number| format!("{number:.1}{unit}"))
}

/// Formats a number with the words that follow it, such as `1 check was` and `2 checks were`.
pub(crate) fn format_count(count: u64, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

/// Formats a duration in its one or two largest units: `40 ms`, `10 s`, `1 min 35 s`.
pub(crate) fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    if seconds == 0 {
        return if time.is_zero() { "0 s".to_owned() } else { format!("{} ms", time.as_millis()) };
    }
    let units = [(seconds / 86_400, "d"), (seconds / 3_600 % 24, "h"), (seconds / 60 % 60, "min"), (seconds % 60, "s")];
    let largest = units.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    largest.map(|(count, unit)| format!("{count} {unit}")).collect::<Vec<_>>().join(" ")
}

/// Formats a duration that is a JSON number of whole milliseconds.
pub(crate) fn format_ms(ms: &Value) -> String {
    ms.as_u64().map_or_else(|| "-".to_owned(), |ms| format_duration(Duration::from_millis(ms)))
}

/// Formats the list of peers that did not respond to a request; empty if all did.
pub(crate) fn missing_peers_text(body: &Value) -> String {
    match join_values(&body["missing_peers"]) {
        missing if missing.is_empty() => missing,
        missing => format!("\nIncomplete: no response from {missing}\n"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn control_characters_in_values_are_replaced() {
        assert_eq!(format_value(&json!("a\u{1b}[2Jb\n")), "a [2Jb ");
    }

    #[test]
    fn durations_have_one_style() {
        for (ms, text) in [
            (0, "0 s"),
            (40, "40 ms"),
            (4_353, "4 s"),
            (10_000, "10 s"),
            (95_000, "1 min 35 s"),
            (300_000, "5 min"),
            (3_725_000, "1 h 2 min"),
            (266_400_000, "3 d 2 h"),
        ] {
            assert_eq!(format_ms(&json!(ms)), text);
        }
        assert_eq!(format_ms(&Value::Null), "-");
    }
}
