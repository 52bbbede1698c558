//! Limits the number of idle frames on a connection: frames that cost work but carry no part of a message, such as
//! PING, and those that make a stream fail.
//!
//! Ordinary programs send idle frames too, and the more data they receive, the more of them: gRPC sends PING to measure
//! the connection while data arrives. So each frame of a message that they get raises the limit. They also cancel
//! requests that take too long, which is no idle frame.

use std::time::{Duration, Instant};

use evenkeel_core::model::bounds::{H2_IDLE_FRAMES_MAX, H2_IDLE_FRAMES_PER_RESPONSE_FRAME, H2_IDLE_FRAMES_PER_S};

use super::frame::ErrorCode;

/// Time after which a client that cancels a request has waited for it. Together with the limit of streams, this bounds
/// the rate of such requests.
pub(super) const WAITED_AFTER: Duration = Duration::from_millis(20);

/// The number of idle frames that the other side may still send.
#[derive(Debug)]
pub(super) struct IdleFrameAllowance {
    left: u32,
    /// The time at which the allowance last grew with time.
    refilled: Option<Instant>,
}

impl IdleFrameAllowance {
    pub(super) fn new() -> Self {
        Self {
            left: H2_IDLE_FRAMES_MAX,
            refilled: None,
        }
    }

    /// Raises the allowance for a frame of a message that was sent. Received ones do not raise it, because a flood
    /// could contain them.
    pub(super) fn raise_for_sent_frame(&mut self) {
        self.raise(H2_IDLE_FRAMES_PER_RESPONSE_FRAME);
    }

    fn raise(&mut self, more: u32) {
        self.left = self.left.saturating_add(more).min(H2_IDLE_FRAMES_MAX);
    }

    /// Counts a received idle frame. Returns the error for the connection if it exceeds the limit.
    pub(super) fn count(&mut self, now: Instant) -> Result<(), ErrorCode> {
        let since = *self.refilled.get_or_insert(now);
        let earned = now
            .saturating_duration_since(since)
            .as_secs()
            .saturating_mul(H2_IDLE_FRAMES_PER_S.into());
        if earned > 0 {
            self.refilled = Some(now);
            self.raise(u32::try_from(earned).unwrap_or(u32::MAX));
        }
        self.left = self.left.checked_sub(1).ok_or(ErrorCode::EnhanceYourCalm)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_allowance_grows_with_time_and_with_sent_frames_up_to_its_maximum() {
        let (mut allowance, start) = (IdleFrameAllowance::new(), evenkeel_core::sys::now());
        for (seconds, sent, expected) in [(0, 0, 1_000), (0, 3, 12), (2, 0, 200), (2, 0, 0), (3_600, 9, 1_000)] {
            (0..sent).for_each(|_| allowance.raise_for_sent_frame());
            let now = start + Duration::from_secs(seconds);
            let permitted = (0..).take_while(|_| allowance.count(now).is_ok()).count();
            assert_eq!(permitted, expected, "after {seconds} s and {sent} frames");
        }
    }
}
