//! Numbers that only increase: the terms of elections, and the revisions of the catalog.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, de};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident = $word:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
        pub struct $name(u64);

        impl $name {
            /// The number before the first election, or the first commit.
            pub const ZERO: Self = Self(0);
            /// The highest number. At a thousand steps per second, it would be reached after eight thousand years. So a
            /// peer that reports a higher one is faulty, and is ignored, because otherwise no next one would be left.
            pub const MAX: Self = Self(1 << 48);

            /// Creates it from its number; `None` above [`Self::MAX`].
            pub const fn new(number: u64) -> Option<Self> {
                if number <= Self::MAX.0 { Some(Self(number)) } else { None }
            }

            /// Returns its number.
            pub const fn get(self) -> u64 {
                self.0
            }

            /// Returns the next one; `None` after the last one.
            pub fn next(self) -> Option<Self> {
                Self::new(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let number = u64::deserialize(deserializer)?;
                Self::new(number).ok_or_else(|| de::Error::custom(format_args!("{number} is not a valid {}", $word)))
            }
        }
    )*};
}

counters! {
    /// A term: the number of an election. It only increases. Actions of a leader carry its term, and those of an
    /// earlier term are rejected.
    Term = "term";
    /// A revision: the version number of the catalog. It increases by one with each change, and begins with 1.
    Revision = "revision";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_increase_by_one_up_to_a_maximum() {
        assert_eq!(Term::ZERO.next().map(Term::get), Some(1));
        assert_eq!(Term::MAX.next(), None);
        assert_eq!(Term::new(u64::MAX), None);
    }
}
