//! A timer for a connection, whose deadline moves far more often than it expires.
//!
//! Moving the deadline later costs nothing: the timer fires at the old time, compares, and is set again.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use evenkeel_core::sys;
use tokio::time::{Sleep, sleep_until};

/// A timer with a movable deadline.
#[derive(Debug)]
pub(crate) struct DeadlineTimer {
    sleep: Pin<Box<Sleep>>,
    rings_at: Instant,
    deadline: Instant,
}

impl DeadlineTimer {
    /// Creates a timer that expires at `deadline`.
    pub(crate) fn new(deadline: Instant) -> Self {
        Self {
            sleep: Box::pin(sleep_until(deadline.into())),
            rings_at: deadline,
            deadline,
        }
    }

    /// Sets another deadline for the timer.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
        if deadline < self.rings_at {
            self.rings_at = deadline;
            self.sleep.as_mut().reset(deadline.into());
        }
    }

    /// Moves the deadline of the timer to an earlier time. Does nothing if it is earlier already.
    pub(crate) fn set_deadline_if_earlier(&mut self, deadline: Instant) {
        if deadline < self.deadline {
            self.set_deadline(deadline);
        }
    }

    /// Returns ready once the deadline of the timer has passed.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(cx));
            if sys::now() >= self.deadline {
                return Poll::Ready(());
            }
            self.rings_at = self.deadline;
            self.sleep.as_mut().reset(self.deadline.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_timer_fires_at_the_most_recently_set_deadline() {
        let start = sys::now();
        let mut timer = DeadlineTimer::new(start + Duration::from_millis(10));
        timer.set_deadline(start + Duration::from_millis(40));
        poll_fn(|cx| timer.poll(cx)).await;
        assert!(sys::now() >= start + Duration::from_millis(40));
        let mut timer = DeadlineTimer::new(start + Duration::from_secs(3_600));
        timer.set_deadline(sys::now() + Duration::from_millis(1));
        poll_fn(|cx| timer.poll(cx)).await;
    }
}
