//! The content of a notification about an alert.

use evenkeel_core::model::{Alert, AlertCondition, AlertSubject, PeerId};
use serde::{Deserialize, Serialize};

use super::summary::summarize_end;
use crate::problems::format_time;

/// The state of an alert in a notification.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeState {
    /// The alert begins.
    Raised,
    /// The alert has ended.
    Cleared,
}

impl NoticeState {
    /// Returns the name of the state in JSON and in environment variables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Raised => "raised",
            Self::Cleared => "cleared",
        }
    }
}

/// A notification, as it is posted to webhooks and passed to commands. When it is sent again, it has the same `id`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Notice {
    /// An id that stays the same when the notification is sent again.
    pub id: String,
    /// State of the alert: it begins, or has ended.
    pub state: NoticeState,
    /// The level and the summary in one line. The field is called `text`, because chat services show the field of that
    /// name.
    pub text: String,
    /// The alert that the notification is about.
    #[serde(flatten)]
    pub alert: Alert,
    /// The time at which the alert began (RFC 3339).
    pub raised_at: String,
    /// The time at which the alert ended (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleared_at: Option<String>,
    /// The peer that sends the notification.
    pub peer: PeerId,
}

impl Notice {
    /// Creates the notification for an alert. `at_ms` and `cleared_ms` are its begin and its end in milliseconds since
    /// 1970; `begun` distinguishes it from earlier alerts with the same subject.
    pub fn new(alert: &Alert, begun: &str, at_ms: u64, cleared_ms: Option<u64>, peer: &PeerId) -> Self {
        let state = if cleared_ms.is_some() {
            NoticeState::Cleared
        } else {
            NoticeState::Raised
        };
        let text = match cleared_ms {
            None => format!("{}: {}", alert.level.name(), alert.summary),
            Some(cleared_ms) => {
                let minutes = cleared_ms.saturating_sub(at_ms).div_ceil(60_000);
                format!("over after {minutes} min: {}", alert.summary)
            }
        };

        Self {
            id: format!("{}-{begun}-{}", alert.subject, state.name()),
            state,
            text,
            alert: alert.clone(),
            raised_at: format_time(at_ms),
            cleared_at: cleared_ms.map(format_time),
            peer: peer.clone(),
        }
    }

    /// Returns the description of the problem, or of its end.
    pub(super) fn shown_summary(&self) -> String {
        match self.state {
            NoticeState::Raised => self.alert.summary.clone(),
            NoticeState::Cleared => summarize_end(&self.alert),
        }
    }

    /// Returns the level of an active alert, and `Resolved after 5 min` for one that has ended.
    pub(super) fn shown_level_or_resolution(&self) -> String {
        if self.state == NoticeState::Raised {
            return self.alert.level.name().to_owned();
        }
        let parse = |time: &str| time.parse::<jiff::Timestamp>().ok();
        let ended = self.cleared_at.as_deref().and_then(parse);
        let seconds = parse(&self.raised_at)
            .zip(ended)
            .map(|(began, ended)| ended.duration_since(began).as_secs());
        match seconds {
            Some(seconds @ 1..) => format!("Resolved after {}", format_duration_to_minutes(seconds)),
            _ => "Resolved".to_owned(),
        }
    }

    /// Returns the whole message in one line, for services that show nothing else. It differs from `text`, which
    /// programs may parse.
    pub(super) fn shown_text(&self) -> String {
        format!("{}: {}", self.shown_level_or_resolution(), self.shown_summary())
    }

    /// Creates a test message, which only shows whether a receiver accepts messages. `cleared`: it ends the alert of
    /// the previous test message.
    pub fn new_test(peer: &PeerId, now_ms: u64, cleared: bool) -> Self {
        let subject = AlertSubject {
            condition: AlertCondition::Test,
            pool: None,
            region: None,
        };
        let alert = Alert {
            level: subject.condition.level(),
            of: Vec::new(),
            count: 0,
            value: None,
            summary: format!("This is a test: alerts of peer {peer} reach this receiver. No action is needed."),
            subject,
        };
        Self::new(&alert, &now_ms.to_string(), now_ms, cleared.then_some(now_ms), peer)
    }
}

/// Formats a length of time in its one or two largest units: `40 s`, `5 min`, `2 h 55 min`, `3 d`.
fn format_duration_to_minutes(seconds: i64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;

    let units = match (days, hours, minutes) {
        (0, 0, 0) => [(seconds, "s"), (0, "")],
        (0, 0, _) => [(minutes, "min"), (0, "")],
        (0, ..) => [(hours, "h"), (minutes % 60, "min")],
        _ => [(days, "d"), (hours % 24, "h")],
    };
    let units = units
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, unit)| format!("{count} {unit}"));
    units.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_an_alert_has_at_most_two_units() {
        for (seconds, expected) in [
            (1, "1 s"),
            (59, "59 s"),
            (60, "1 min"),
            (3_599, "59 min"),
            (3_600, "1 h"),
            (10_560, "2 h 56 min"),
            (86_400, "1 d"),
            (270_000, "3 d 3 h"),
        ] {
            assert_eq!(format_duration_to_minutes(seconds), expected);
        }
    }

    #[test]
    fn only_the_end_of_an_alert_is_called_resolved() {
        let alert =
            r#"{"condition":"peer_lost","level":"warning","of":["waw-1"],"count":1,"summary":"peer waw-1 is lost"}"#;
        let alert: Alert = serde_json::from_str(alert).unwrap();
        let text = |cleared_ms| Notice::new(&alert, "7", 10_000, cleared_ms, &"ams-1".parse().unwrap()).shown_text();
        assert_eq!(text(None), "warning: peer waw-1 is lost");
        let end = "peer waw-1 is back, or was removed from the cluster";
        assert_eq!(text(Some(190_000)), format!("Resolved after 3 min: {end}"));
        // The clocks of two leaders may differ.
        assert_eq!(text(Some(9_000)), format!("Resolved: {end}"));
    }
}
