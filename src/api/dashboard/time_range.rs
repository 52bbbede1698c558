//! The period that the plots and the events of a page cover. It is in the URL, so that links show the same period.

use std::ops::Range;

use super::query::PageQuery;
use crate::api::operation::HOUR_MS;

/// The length of a period.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum RangeLength {
    #[default]
    Hour,
    Day,
    Week,
    Month,
}

impl RangeLength {
    pub(crate) const ALL: [Self; 4] = [Self::Hour, Self::Day, Self::Week, Self::Month];

    /// Returns the name of the length, which is also its value in URLs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Week => "week",
            Self::Month => "month",
        }
    }

    fn ms(self) -> u64 {
        match self {
            Self::Hour => HOUR_MS,
            Self::Day => 24 * HOUR_MS,
            Self::Week => 7 * 24 * HOUR_MS,
            Self::Month => 30 * 24 * HOUR_MS,
        }
    }
}

/// A period: the last hour, day, week or month, or one that ended earlier.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct TimeRange {
    pub(crate) length: RangeLength,
    /// End of the period in milliseconds since 1970; `None`: now.
    pub(crate) until_ms: Option<u64>,
}

impl TimeRange {
    /// Reads the period from the parameters `range` and `until`. An end in the future is now.
    pub(crate) fn from_query(query: &PageQuery, now_ms: u64) -> Self {
        let length = RangeLength::ALL
            .into_iter()
            .find(|length| query.get("range") == Some(length.name()));
        let until_ms = query.get("until").and_then(|text| text.parse().ok());
        Self {
            length: length.unwrap_or_default(),
            until_ms: until_ms.filter(|until| *until < now_ms),
        }
    }

    /// Returns the begin and the end of the period, in milliseconds since 1970.
    pub(crate) fn bounds(self, now_ms: u64) -> Range<u64> {
        let until = self.until_ms.unwrap_or(now_ms);
        until.saturating_sub(self.length.ms())..until
    }

    /// Returns the value of `until` for the period before this one.
    pub(crate) fn previous_until_ms(self, now_ms: u64) -> u64 {
        self.bounds(now_ms).start
    }

    /// Returns the value of `until` for the period after this one: `None` if this one ends now, and an empty text if
    /// the next one does.
    pub(crate) fn next_until(self, now_ms: u64) -> Option<String> {
        let until = self.until_ms?.saturating_add(self.length.ms());
        Some(if until < now_ms {
            until.to_string()
        } else {
            String::new()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_795_262_823_004;

    fn range(query: &str) -> TimeRange {
        TimeRange::from_query(&PageQuery::from_uri(&format!("/ui/?{query}").parse().unwrap()), NOW_MS)
    }

    #[test]
    fn a_link_without_an_end_shows_the_latest_data() {
        let last_day = range("range=day");
        assert_eq!(last_day.bounds(NOW_MS), NOW_MS - 86_400_000..NOW_MS);
        assert_eq!(last_day.bounds(NOW_MS + 5), NOW_MS + 5 - 86_400_000..NOW_MS + 5);
        assert_eq!(
            (last_day.previous_until_ms(NOW_MS), last_day.next_until(NOW_MS)),
            (NOW_MS - 86_400_000, None)
        );
    }

    #[test]
    fn a_link_with_an_end_always_shows_the_same_data() {
        let until = NOW_MS - 5 * HOUR_MS / 2;
        let earlier = range(&format!("until={until}"));
        assert_eq!(earlier.bounds(NOW_MS + 99), until - HOUR_MS..until);
        assert_eq!(earlier.next_until(NOW_MS), Some((until + HOUR_MS).to_string()));
        let last = range(&format!("until={}", until + 2 * HOUR_MS));
        assert_eq!(last.next_until(NOW_MS), Some(String::new()), "the next period ends now");
    }

    #[test]
    fn invalid_values_show_the_last_hour() {
        for query in ["", "range=year", "until=x", &format!("until={}", NOW_MS + 1)] {
            assert_eq!(range(query), TimeRange::default(), "{query}");
        }
    }
}
