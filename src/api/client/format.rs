//! Formats values for the output of commands.

use std::time::Duration;

use evenkeel_cluster::catalog::WriteReceipt;
use evenkeel_core::model::PeerId;

use crate::api::operation::values::join_values;
pub(crate) use crate::api::operation::values::or_dash;

/// Formats a number with one decimal digit and its unit.
pub(crate) fn format_number(number: impl Into<Option<f64>>, unit: &str) -> String {
    or_dash(
        number
            .into()
            .filter(|number| !number.is_nan())
            .map(|number| format!("{number:.1}{unit}")),
    )
}

/// Formats a number with the words that follow it, such as `1 check was` and `2 checks were`.
pub(crate) fn format_count(count: u64, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

/// Formats a duration in its one or two largest units: `40 ms`, `10 s`, `1 min 35 s`.
pub(crate) fn format_duration(time: Duration) -> String {
    if time.is_zero() {
        return "0 s".to_owned();
    }
    let seconds = time.as_secs();
    if seconds == 0 {
        return format!("{} ms", time.as_millis());
    }

    let units = [
        (seconds / 86_400, "d"),
        (seconds / 3_600 % 24, "h"),
        (seconds / 60 % 60, "min"),
        (seconds % 60, "s"),
    ];
    let largest = units
        .iter()
        .skip_while(|(count, _)| *count == 0)
        .take(2)
        .filter(|(count, _)| *count > 0);
    largest
        .map(|(count, unit)| format!("{count} {unit}"))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Formats a duration in whole milliseconds.
pub(crate) fn format_ms(ms: u64) -> String {
    format_duration(Duration::from_millis(ms))
}

/// Formats the list of peers that did not respond to a request, or whose history is lost; empty if there are none.
pub(crate) fn missing_peers_text(peers: &[PeerId]) -> String {
    if peers.is_empty() {
        String::new()
    } else {
        format!("\nIncomplete: no data from {}\n", join_values(peers))
    }
}

/// Describes the catalog revision that a write has created, and whether the peer has applied it.
pub(crate) fn describe_revision(written: &WriteReceipt) -> String {
    let not_applied = if written.applied {
        ""
    } else {
        ", which the contacted peer has not applied yet"
    };
    format!("revision {}{not_applied}", written.revision)
}

/// Formats the result of a write, with a line for each warning.
pub(crate) fn with_warnings(written: &WriteReceipt, line: &str) -> String {
    format!("{line}\n{}", format_warnings(&written.warnings))
}

/// Formats warnings, one in each line.
pub(crate) fn format_warnings(warnings: &[String]) -> String {
    warnings
        .iter()
        .map(|warning| format!("warning: {}\n", warning.replace(char::is_control, " ")))
        .collect()
}

#[cfg(test)]
mod tests {

    use super::*;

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
            assert_eq!(format_ms(ms), text);
        }
    }
}
