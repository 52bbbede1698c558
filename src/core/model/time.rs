//! Times of day and days of the week, with a time zone.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use jiff::civil::{self, Weekday};
use jiff::tz::TimeZone;

use super::bounds::ROUTE_VALUES_MAX;
use crate::settings::{OneOrMore, SettingType, Text, section};

/// A time of day in minutes, from 00:00 to 24:00.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct MinuteOfDay(u16);

/// The reason why a text is not a valid time, day or time zone.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TimeError {
    /// The text is not a time `hh:mm` from 00:00 to 24:00.
    #[error("it is not a time of day such as 09:00 or 17:30")]
    Minute,
    /// The text is not a day of the week.
    #[error("it is not one of mon, tue, wed, thu, fri, sat and sun")]
    Day,
    /// The text is not a time zone of the IANA database.
    #[error("it is not a known time zone; write a name from the IANA database: Europe/Berlin, America/New_York, UTC")]
    Zone,
}

impl MinuteOfDay {
    /// Setting type for a time of day.
    pub const SETTING: Text<Self> = Text::parsed("a time of day, \"00:00\" to \"24:00\"");

    /// The beginning of a day, 00:00.
    pub const MIDNIGHT: Self = Self(0);
    /// The end of a day, 24:00.
    pub const END: Self = Self(24 * 60);

    /// Returns the time of day in minutes since midnight: 0 to 1,440.
    pub fn get(self) -> u16 {
        self.0
    }
}

impl FromStr for MinuteOfDay {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        let (hours, minutes) = text.split_once(':').ok_or(TimeError::Minute)?;
        let number = |text: &str| {
            let is_number = matches!(text.len(), 1 | 2) && text.bytes().all(|b| b.is_ascii_digit());
            if is_number {
                text.parse::<u16>().map_err(|_| TimeError::Minute)
            } else {
                Err(TimeError::Minute)
            }
        };

        let hours = number(hours)?;
        let minutes = number(minutes)?;
        let minute = hours * 60 + minutes;
        if minutes < 60 && minute <= Self::END.0 {
            Ok(Self(minute))
        } else {
            Err(TimeError::Minute)
        }
    }
}

impl fmt::Display for MinuteOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0 / 60, self.0 % 60)
    }
}

/// A day of the week.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Day(pub Weekday);

impl Day {
    /// Setting type for a day of the week.
    pub const SETTING: Text<Self> = Text::parsed("mon, tue, wed, thu, fri, sat, sun");
}

const DAYS: [(&str, Weekday); 7] = [
    ("mon", Weekday::Monday),
    ("tue", Weekday::Tuesday),
    ("wed", Weekday::Wednesday),
    ("thu", Weekday::Thursday),
    ("fri", Weekday::Friday),
    ("sat", Weekday::Saturday),
    ("sun", Weekday::Sunday),
];

impl FromStr for Day {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        DAYS.iter()
            .find(|(name, _)| *name == text)
            .map(|(_, day)| Self(*day))
            .ok_or(TimeError::Day)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(DAYS.iter().find(|(_, day)| *day == self.0).map_or("", |(name, _)| name))
    }
}

/// A time zone of the IANA database. The database is part of the binary, so peers of one version use the same rules.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Zone(TimeZone);

impl Zone {
    /// Setting type for a time zone.
    pub const SETTING: Text<Self> = Text::parsed("a time zone of the IANA database, \"Europe/Berlin\"");

    /// Returns the time zone as a value of the library `jiff`.
    pub fn rules(&self) -> &TimeZone {
        &self.0
    }
}

impl Hash for Zone {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.iana_name().hash(state);
    }
}

impl Default for Zone {
    fn default() -> Self {
        Self(TimeZone::UTC)
    }
}

impl FromStr for Zone {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        jiff::tz::db().get(text).map(Self).map_err(|_| TimeError::Zone)
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.iana_name().unwrap_or("UTC"))
    }
}

section! {
    /// A period of the day on some days of the week, from `from` until just before `to`. If `to` is not after `from`,
    /// the period ends on the next day, and `days` are the days on which it begins.
    #[derive(Clone, Debug, Eq, Hash, PartialEq)]
    pub struct TimeWindow {
        /// Start of the period.
        from: MinuteOfDay = MinuteOfDay::SETTING.default_value(MinuteOfDay::MIDNIGHT),
        /// End of the period. If it is not after `from`, the period ends on the next day.
        to: MinuteOfDay = MinuteOfDay::SETTING.default_value(MinuteOfDay::END),
        /// Days on which the period begins.
        days: Vec<Day> = OneOrMore(Day::SETTING, ROUTE_VALUES_MAX).optional("any").map(Option::unwrap_or_default),
        /// Time zone of the times and days.
        zone: Zone = Zone::SETTING.default_value(Zone::default()),
    }
}

impl TimeWindow {
    /// Returns whether the moment `now` is in this period of the day.
    pub fn holds(&self, now: jiff::Timestamp) -> bool {
        let local = now.to_zoned(self.zone.0.clone());
        let minute = u16::try_from(i32::from(local.hour()) * 60 + i32::from(local.minute())).unwrap_or(0);
        let today = local.weekday();
        let begins_on = |day: Weekday| self.days.is_empty() || self.days.iter().any(|day_of_week| day_of_week.0 == day);

        let from = self.from.get();
        let to = self.to.get();
        if from < to {
            return (from..to).contains(&minute) && begins_on(today);
        }
        (minute >= from && begins_on(today)) || (minute < to && begins_on(today.previous()))
    }
}

section! {
    /// A time of day on some days of the week.
    #[derive(Clone, Debug, Eq, Hash, PartialEq)]
    pub struct DailyTime {
        /// Time at which the drill begins.
        at: MinuteOfDay = MinuteOfDay::SETTING.required("03:00"),
        /// Days on which the drill takes place.
        days: Vec<Day> = OneOrMore(Day::SETTING, 7).optional("every day").map(Option::unwrap_or_default),
        /// Time zone of `at` and `days`.
        zone: Zone = Zone::SETTING.default_value(Zone::default()),
    }
}

impl DailyTime {
    /// Returns the last moment up to `now` with this time of day, on one of its days; `None` only at the limits of the
    /// calendar.
    pub fn last(&self, now: jiff::Timestamp) -> Option<jiff::Timestamp> {
        self.find_occurrence(now, civil::Date::yesterday, |moment| moment <= now)
    }

    /// Returns the first moment after `now` with this time of day, on one of its days; `None` only at the limits of the
    /// calendar.
    pub fn next(&self, now: jiff::Timestamp) -> Option<jiff::Timestamp> {
        // The occurrence of yesterday at 24:00 may still be in the future if clocks were set back.
        let yesterday = now.checked_sub(jiff::SignedDuration::from_hours(24)).ok()?;
        self.find_occurrence(yesterday, civil::Date::tomorrow, |moment| moment > now)
    }

    /// Returns the first scheduled moment for which `fits` returns true. The search begins on the day of `from`, and
    /// `step` moves it one day forward or back.
    fn find_occurrence(
        &self,
        from: jiff::Timestamp,
        step: impl Fn(civil::Date) -> Result<civil::Date, jiff::Error>,
        fits: impl Fn(jiff::Timestamp) -> bool,
    ) -> Option<jiff::Timestamp> {
        let mut day = from.to_zoned(self.zone.0.clone()).date();
        // A week, and the days before and after it.
        for _ in 0..10 {
            let is_scheduled_day = self.days.is_empty() || self.days.iter().any(|weekday| weekday.0 == day.weekday());
            if is_scheduled_day
                && let Some(moment) = self.moment_on(day)
                && fits(moment)
            {
                return Some(moment);
            }
            day = step(day).ok()?;
        }
        None
    }

    /// Returns the moment at which `day` has this time of day.
    fn moment_on(&self, day: civil::Date) -> Option<jiff::Timestamp> {
        let midnight = day.to_datetime(civil::Time::midnight());
        let local = midnight
            .checked_add(jiff::SignedDuration::from_mins(i64::from(self.at.get())))
            .ok()?;
        // A time that clocks skip is shifted by the skipped time. If a time occurs twice, the first one counts.
        Some(local.to_zoned(self.zone.0.clone()).ok()?.timestamp())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(from: &str, to: &str, days: &[&str], zone: &str) -> TimeWindow {
        TimeWindow {
            from: from.parse().unwrap(),
            to: to.parse().unwrap(),
            days: days.iter().map(|day| day.parse().unwrap()).collect(),
            zone: zone.parse().unwrap(),
        }
    }

    #[test]
    fn a_time_window_includes_its_start_but_not_its_end() {
        // 2026-03-27 was a Friday.
        for (from, to, days, zone, at, holds) in [
            ("09:00", "17:00", &[][..], "UTC", "2026-03-27T09:00:00Z", true),
            ("09:00", "17:00", &[], "UTC", "2026-03-27T16:59:59Z", true),
            ("09:00", "17:00", &[], "UTC", "2026-03-27T17:00:00Z", false),
            ("09:00", "17:00", &[], "UTC", "2026-03-27T08:59:59Z", false),
            ("09:00", "17:00", &["fri"], "UTC", "2026-03-27T09:00:00Z", true),
            ("09:00", "17:00", &["sat"], "UTC", "2026-03-27T09:00:00Z", false),
            ("00:00", "24:00", &["sat", "sun"], "UTC", "2026-03-28T23:59:59Z", true),
            ("22:00", "06:00", &["fri"], "UTC", "2026-03-27T23:00:00Z", true),
            ("22:00", "06:00", &["fri"], "UTC", "2026-03-28T05:59:00Z", true),
            ("22:00", "06:00", &["fri"], "UTC", "2026-03-27T05:59:00Z", false),
            ("22:00", "06:00", &["fri"], "UTC", "2026-03-28T06:00:00Z", false),
            ("08:00", "08:00", &[], "UTC", "2026-03-28T03:00:00Z", true),
            ("09:00", "10:00", &[], "Europe/Berlin", "2026-03-27T08:30:00Z", true),
            // Two days later, Berlin has daylight saving time.
            ("09:00", "10:00", &[], "Europe/Berlin", "2026-03-29T07:30:00Z", true),
            (
                "00:00",
                "01:00",
                &["sat"],
                "Pacific/Auckland",
                "2026-03-27T11:30:00Z",
                true,
            ),
        ] {
            let open = window(from, to, days, zone).holds(at.parse().unwrap());
            assert_eq!(open, holds, "{from}-{to} {days:?} {zone} at {at}");
        }
    }

    #[test]
    fn daily_times_respect_weekdays_and_daylight_saving_time() {
        for (at, days, zone, now, last, next) in [
            (
                "03:00",
                &[][..],
                "UTC",
                "2026-03-27T03:00:00Z",
                "2026-03-27T03:00:00Z",
                "2026-03-28T03:00:00Z",
            ),
            (
                "03:00",
                &[],
                "UTC",
                "2026-03-27T02:59:59Z",
                "2026-03-26T03:00:00Z",
                "2026-03-27T03:00:00Z",
            ),
            (
                "03:00",
                &["sun"],
                "UTC",
                "2026-03-27T12:00:00Z",
                "2026-03-22T03:00:00Z",
                "2026-03-29T03:00:00Z",
            ),
            (
                "24:00",
                &["fri"],
                "UTC",
                "2026-03-27T23:59:00Z",
                "2026-03-21T00:00:00Z",
                "2026-03-28T00:00:00Z",
            ),
            (
                "00:00",
                &["sat"],
                "UTC",
                "2026-03-28T00:00:00Z",
                "2026-03-28T00:00:00Z",
                "2026-04-04T00:00:00Z",
            ),
            // On 2026-03-29, clocks in Berlin skip from 2 to 3.
            (
                "02:30",
                &[],
                "Europe/Berlin",
                "2026-03-28T12:00:00Z",
                "2026-03-28T01:30:00Z",
                "2026-03-29T01:30:00Z",
            ),
            // On 2026-10-25 they are set back from 3 to 2.
            (
                "02:30",
                &[],
                "Europe/Berlin",
                "2026-10-25T00:00:00Z",
                "2026-10-24T00:30:00Z",
                "2026-10-25T00:30:00Z",
            ),
            (
                "02:30",
                &[],
                "Europe/Berlin",
                "2026-10-25T01:45:00Z",
                "2026-10-25T00:30:00Z",
                "2026-10-26T01:30:00Z",
            ),
        ] {
            let daily = DailyTime {
                at: at.parse().unwrap(),
                days: days.iter().map(|day| day.parse().unwrap()).collect(),
                zone: zone.parse().unwrap(),
            };
            let now: jiff::Timestamp = now.parse().unwrap();
            assert_eq!(
                daily.last(now),
                Some(last.parse().unwrap()),
                "last {at} {days:?} {zone} at {now}"
            );
            assert_eq!(
                daily.next(now),
                Some(next.parse().unwrap()),
                "next {at} {days:?} {zone} at {now}"
            );
        }
    }

    #[test]
    fn invalid_times_days_and_zones_are_rejected() {
        for text in ["", "9", "24:01", "09:60", "-1:00", "9:0:0", "09:000"] {
            assert_eq!(text.parse::<MinuteOfDay>(), Err(TimeError::Minute), "{text}");
        }
        assert_eq!("9:05".parse::<MinuteOfDay>().unwrap().to_string(), "09:05");
        assert_eq!("monday".parse::<Day>(), Err(TimeError::Day));
        assert_eq!("Europe/Atlantis".parse::<Zone>(), Err(TimeError::Zone));
        assert_eq!("Europe/Berlin".parse::<Zone>().unwrap().to_string(), "Europe/Berlin");
    }
}
