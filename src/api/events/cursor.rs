//! Position of a client in the event stream. The id of every event contains it, so that a client can resume at any
//! peer.
//!
//! Events can arrive late and out of order. So an id is not the position of its event in a list: it has the time from
//! which events may still be missing, and the events since that time that were already sent.

use std::fmt;
use std::str::FromStr;

use evenkeel_control::history::TimelinePosition;
use xxhash_rust::xxh3::xxh3_64;

/// Longest time from an event until the peer that observed it reports it.
pub(crate) const LATE_MAX_MS: u64 = 30_000;
/// Largest difference between the clocks of the peers in a healthy cluster.
const CLOCKS_APART_MS: u64 = 2_000;
/// Maximum number of sent events that one event id contains. If more were sent in the period, the earliest and all
/// before them count as sent.
const NAMED_MAX: usize = 32;

/// Set of events that a client has received.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct StreamPosition {
    /// All events before this time were sent, or happened before the stream began.
    from_ms: u64,
    /// Events since `from_ms` that were sent: the time and a hash of the id of each.
    delivered: Vec<(u64, u32)>,
}

/// Error for a text that is not the id of an event.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct StreamPositionError;

impl StreamPosition {
    /// Creates the position of a client whose event stream begins now.
    pub(crate) fn starting_at(now_ms: u64) -> Self {
        Self {
            from_ms: now_ms.saturating_sub(CLOCKS_APART_MS),
            delivered: Vec::new(),
        }
    }

    pub(crate) fn since_ms(&self) -> u64 {
        self.from_ms
    }

    pub(crate) fn was_delivered(&self, event: &TimelinePosition) -> bool {
        event.at_ms < self.from_ms || self.delivered.contains(&event_mark(event))
    }

    /// Adds an event that is being sent to the client.
    pub(crate) fn mark_delivered(&mut self, event: &TimelinePosition) {
        self.delivered.push(event_mark(event));
        self.delivered.sort_unstable();
        let newest = self.delivered.last().map_or(0, |(at_ms, _)| *at_ms);
        self.from_ms = self.from_ms.max(newest.saturating_sub(LATE_MAX_MS));
        if let Some(too_many) = self.delivered.len().checked_sub(NAMED_MAX + 1) {
            self.from_ms = self.from_ms.max(self.delivered[too_many].0 + 1);
        }
        self.delivered.retain(|(at_ms, _)| *at_ms >= self.from_ms);
    }
}

#[expect(clippy::cast_possible_truncation, reason = "half of a hash is one too")]
fn event_mark(event: &TimelinePosition) -> (u64, u32) {
    (event.at_ms, xxh3_64(event.name.as_bytes()) as u32)
}

impl fmt::Display for StreamPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.from_ms)?;
        self.delivered
            .iter()
            .try_for_each(|(at_ms, hash)| write!(f, "-{:x}.{hash:x}", at_ms - self.from_ms))
    }
}

impl FromStr for StreamPosition {
    type Err = StreamPositionError;

    /// Parses `FROM-OFFSET.HASH-OFFSET.HASH...`: a time in milliseconds, and one hexadecimal pair for each delivered
    /// event. For example, `1000-a.3f` has one event, at 1010 ms and with the hash `0x3f`.
    fn from_str(text: &str) -> Result<Self, StreamPositionError> {
        let mut parts = text.split('-');
        let from_ms: u64 = parts
            .next()
            .and_then(|from| from.parse().ok())
            .ok_or(StreamPositionError)?;

        let delivered = parts.map(|part| {
            let (offset_ms, hash) = part.split_once('.')?;
            let at_ms = from_ms.checked_add(u64::from_str_radix(offset_ms, 16).ok()?)?;
            Some((at_ms, u32::from_str_radix(hash, 16).ok()?))
        });
        let delivered: Vec<(u64, u32)> = delivered
            .take(NAMED_MAX + 1)
            .collect::<Option<_>>()
            .ok_or(StreamPositionError)?;

        if delivered.len() > NAMED_MAX {
            Err(StreamPositionError)
        } else {
            Ok(Self { from_ms, delivered })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: &str, at_ms: u64) -> TimelinePosition {
        TimelinePosition {
            at_ms,
            name: id.to_owned(),
        }
    }

    #[test]
    fn a_resumed_stream_sends_late_events_and_repeats_none() {
        let mut position = StreamPosition::starting_at(100_000);
        position.mark_delivered(&event("first", 101_000));
        position.mark_delivered(&event("second", 103_000));
        let resumed: StreamPosition = position.to_string().parse().unwrap();
        assert_eq!(resumed, position);
        for (id, at_ms, was_sent) in [
            ("first", 101_000, true),
            ("second", 103_000, true),
            ("late", 102_000, false),
            ("late too", 103_000, false),
            ("before it began", 97_000, true),
        ] {
            assert_eq!(resumed.was_delivered(&event(id, at_ms)), was_sent, "{id}");
        }
        position.mark_delivered(&event("much later", 200_000));
        assert_eq!(
            position.to_string().split('-').count(),
            2,
            "old events are no longer listed: {position}"
        );
    }

    #[test]
    fn positions_have_a_limited_length_and_invalid_ones_are_rejected() {
        let mut position = StreamPosition::starting_at(0);
        (0..1_000).for_each(|number| position.mark_delivered(&event(&number.to_string(), number)));
        assert!(position.to_string().len() < 600, "{position}");
        assert!(
            position.was_delivered(&event("999", 999))
                && position.was_delivered(&event("never told", 3))
                && !position.was_delivered(&event("new", 999))
        );
        let long = format!("1{}", "-1.1".repeat(NAMED_MAX + 1));
        for text in ["", "x", "-1", "1-", "1-2", "1-x.1", "18446744073709551615-1.1", &long] {
            assert_eq!(text.parse::<StreamPosition>(), Err(StreamPositionError), "{text}");
        }
    }
}
