//! The condition that matches a part of all clients or requests.

use crate::settings::{Choice, Decimal, SettingType, section};

/// Setting type for a percentage from 0 to 100.
const PERCENT: Decimal<Percent> = Decimal {
    allowed: "a number from 0 to 100 with at most two decimals",
    read: Percent::new,
    show: |percent| format!("{}", percent.get()),
};

const SHARE_OF: Choice<ShareBasis> =
    Choice::new(&[("clients", ShareBasis::Clients), ("requests", ShareBasis::Requests)]);

section! {
    /// A part of all clients or of all requests.
    #[derive(Clone, Copy, Debug, PartialEq)]
    pub struct TrafficShare {
        /// Percentage that matches.
        percent: Percent = PERCENT.required(10),
        /// `clients`: a part of the clients, by address. A client stays in this part, on every peer, and also when the
        /// percentage is increased. `requests`: a random part of the requests.
        of: ShareBasis = SHARE_OF.default("clients"),
    }
}

/// The basis of a [`TrafficShare`]: a part of all clients, or of all requests.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum ShareBasis {
    /// All clients, by address. A client in the part stays in it, on every peer, and also when the percentage is
    /// increased.
    #[default]
    Clients,
    /// All requests. The part is selected at random.
    Requests,
}

/// A percentage from 0 to 100, with two decimal places.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Percent(u16);

impl Percent {
    /// 100 percent.
    pub const ALL: Self = Self(10_000);

    /// Creates a percentage, rounded to two decimal places. Returns `None` if it is not within 0 to 100, or above 0 but
    /// rounded to 0.
    pub fn new(percent: f64) -> Option<Self> {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "0 to 10,000 by the range"
        )]
        let rounded = (0.0..=100.0)
            .contains(&percent)
            .then(|| Self((percent * 100.0).round() as u16))?;
        (rounded.0 > 0 || percent == 0.0).then_some(rounded)
    }

    /// Returns the percentage as a number.
    pub fn get(self) -> f64 {
        f64::from(self.0) / 100.0
    }

    /// Returns whether the part includes a client or request with this uniformly distributed random number or hash. A
    /// greater part includes everything that a smaller one includes.
    pub fn holds(self, number: u64) -> bool {
        // The upper 64 bits of the product are `number` scaled to 0 to 9,999.
        let place = (u128::from(number) * 10_000) >> 64;
        place < u128::from(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_share_contains_a_smaller_one() {
        let numbers = (0..10_000u64).map(|n| n * (u64::MAX / 10_000));
        for (percent, expected) in [(0.0, 0), (0.01, 1), (25.0, 2_500), (100.0, 10_000)] {
            let share = Percent::new(percent).unwrap();
            let count = numbers.clone().filter(|&number| share.holds(number)).count();
            assert!(count.abs_diff(expected) <= 1, "{percent}: {count}");
        }
        let (small, large) = (Percent::new(10.0).unwrap(), Percent::new(10.01).unwrap());
        assert!(
            numbers
                .clone()
                .all(|number| !small.holds(number) || large.holds(number))
        );
        for invalid in [-0.1, 100.1, f64::NAN] {
            assert_eq!(Percent::new(invalid), None);
        }
    }
}
