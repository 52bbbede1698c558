//! The share of requests that are logged or traced.

use evenkeel_core::settings::Decimal;

/// A sampling rate, above 0 and at most 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SamplingRate(f64);

impl SamplingRate {
    /// Setting type for a share of requests.
    pub const SETTING: Decimal<Self> = Decimal {
        allowed: "a number above 0, at most 1",
        read: Self::new,
        show: |share| share.get().to_string(),
    };

    /// The rate 1, which samples everything.
    pub const ALL: Self = Self(1.0);

    /// Creates a sampling rate. Returns `None` unless it is above 0 and at most 1.
    pub fn new(share: f64) -> Option<Self> {
        (share > 0.0 && share <= 1.0).then_some(Self(share))
    }

    /// Returns the sampling rate as a number.
    pub fn get(self) -> f64 {
        self.0
    }
}
