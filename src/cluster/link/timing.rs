//! The timeouts of links, and how they grow on slow lines.

use std::time::Duration;

/// The round trip for which all fixed timeouts have room.
const USUAL_ROUND_TRIP: Duration = Duration::from_millis(250);
/// The longest round trip with which timeouts still grow.
pub(super) const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);

/// The timeouts after which a silent link is lost: after `idle` and up to one `keep_alive`. Lower values detect dead
/// peers sooner, but may mistake a long pause for a failure. `idle` leaves time to send a lost keep-alive again,
/// which QUIC does.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LinkTiming {
    pub(super) idle: Duration,
    pub(super) keep_alive: Duration,
}

impl LinkTiming {
    /// Timeouts for peers on one machine.
    pub const LOCAL: Self = Self {
        idle: Duration::from_millis(500),
        keep_alive: Duration::from_millis(150),
    };
    /// Timeouts for peers in one network.
    pub const LAN: Self = Self {
        idle: Duration::from_secs(1),
        keep_alive: Duration::from_millis(300),
    };
    /// Timeouts for peers that are far from each other. DNS answers avoid a region soon after its peers have become
    /// silent, long before their links are lost, so keep-alives are frequent.
    pub const WAN: Self = Self {
        idle: Duration::from_secs(5),
        keep_alive: Duration::from_millis(500),
    };
    /// Timeouts toward a quiet peer. Its gossip comes every second, and takes the place of keep-alives.
    pub(crate) const QUIET: Self = Self {
        idle: Self::WAN.idle,
        keep_alive: Duration::from_millis(1_500),
    };

    /// Timeouts of a link on whose loss nothing depends at once. Its keep-alives only hold it open through NAT, which
    /// forgets a flow after 30 s at the earliest.
    pub(crate) const SPARSE: Self = Self {
        idle: Duration::from_secs(25),
        keep_alive: Duration::from_secs(20),
    };

    /// Returns the time without received packets after which a link is lost.
    pub fn idle(self) -> Duration {
        self.idle
    }

    /// Returns the interval at which an idle link sends a packet.
    pub fn keep_alive(self) -> Duration {
        self.keep_alive
    }
}

/// Returns the time that is added to a timeout on a slow line: enough to send a lost packet again.
pub(crate) fn slow_line_allowance(round_trip: Duration) -> Duration {
    3 * round_trip.min(ROUND_TRIP_MAX).saturating_sub(USUAL_ROUND_TRIP)
}
