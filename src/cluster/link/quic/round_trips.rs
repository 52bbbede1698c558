//! The round-trip times to addresses whose handshake takes longer than the preset allows. Pure.
//!
//! A dial gives up early, because QUIC repeats its first packet ever more rarely, and a new dial finds a repaired
//! network sooner. So that a slow line still gets a link, one overdue handshake for each address goes on in the
//! background. It only measures the round trip, for which the next dial then allows.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::DIAL_ADDRESSES_MAX;

/// Time for which an overdue handshake goes on.
pub(super) const MEASURING_TIME: Duration = Duration::from_secs(8);
/// Time for which a measured round trip is used.
const VALID_FOR: Duration = Duration::from_secs(10);

/// For each address its round trip, which is zero while it is measured, and the time at which the entry expires.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(BTreeMap<SocketAddr, (Duration, Instant)>);

impl RoundTrips {
    /// Returns the round trip to an address, or zero if it is not known.
    pub(super) fn get(&self, address: SocketAddr, now: Instant) -> Duration {
        match self.0.get(&address) {
            Some(&(round_trip, expires_at)) if now < expires_at => round_trip,
            _ => Duration::ZERO,
        }
    }

    /// Returns true if an overdue handshake is to go on, because the address has no entry.
    pub(super) fn begin_measuring(&mut self, address: SocketAddr, now: Instant) -> bool {
        self.0.retain(|_, (_, expires_at)| now < *expires_at);
        if self.0.contains_key(&address) || self.0.len() >= DIAL_ADDRESSES_MAX {
            return false;
        }

        self.0.insert(address, (Duration::ZERO, now + MEASURING_TIME));
        true
    }

    /// Stores the result of a measurement.
    pub(super) fn record(&mut self, address: SocketAddr, round_trip: Duration, now: Instant) {
        self.0.insert(address, (round_trip, now + VALID_FOR));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_handshake_measures_an_address_and_its_result_expires() {
        let now = evenkeel_core::sys::now();
        let address = SocketAddr::from(([192, 0, 2, 1], 7_940));
        let mut round_trips = RoundTrips::default();
        assert!(round_trips.begin_measuring(address, now));
        assert!(!round_trips.begin_measuring(address, now));

        round_trips.record(address, Duration::from_secs(2), now);
        assert_eq!(round_trips.get(address, now), Duration::from_secs(2));
        assert_eq!(round_trips.get(address, now + VALID_FOR), Duration::ZERO);
    }
}
