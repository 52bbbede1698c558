//! Metrics of a peer's history, for `/metrics`.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::time::{Duration, Instant};

use evenkeel_core::sys;

/// Time after which a write counts as failed. A disk that hangs reports no error.
const WRITE_TIME_MAX: Duration = Duration::from_secs(30);

/// Tells whether a peer can write its history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum State {
    /// Nothing was written yet.
    Opening,
    /// The last write succeeded.
    Fine,
    /// Writes fail; new records wait in memory.
    Failing,
}

/// Counters of a peer's history since the peer started.
#[derive(Debug, Default)]
pub struct HistoryCounters {
    /// Records that were written.
    pub written: AtomicU64,
    /// Records that were dropped because too many were waiting.
    pub dropped: AtomicU64,
    /// The number of times that a part of the history was found damaged.
    pub damaged: AtomicU64,
    /// The size on disk in bytes.
    pub bytes: AtomicU64,
    state: AtomicU8,
    /// Start of the current write; `None`: there is none.
    write_began: Mutex<Option<Instant>>,
}

impl HistoryCounters {
    /// Returns the state of the history.
    pub fn state(&self) -> State {
        let write_began = *sys::lock(&self.write_began);
        if write_began.is_some_and(|began| sys::now().saturating_duration_since(began) >= WRITE_TIME_MAX) {
            return State::Failing;
        }
        match self.state.load(Relaxed) {
            0 => State::Opening,
            1 => State::Fine,
            _ => State::Failing,
        }
    }

    pub(super) fn set_state(&self, state: State) {
        self.state.store(state as u8, Relaxed);
    }

    /// Sets the start of the current write, or `None` at its end.
    pub(super) fn set_write_began(&self, began: Option<Instant>) {
        *sys::lock(&self.write_began) = began;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_that_does_not_end_is_a_failure() {
        let counters = HistoryCounters::default();
        counters.set_state(State::Fine);
        counters.set_write_began(Some(sys::now()));
        sleep(WRITE_TIME_MAX / 2).await;
        assert_eq!(counters.state(), State::Fine);
        sleep(WRITE_TIME_MAX / 2).await;
        assert_eq!(counters.state(), State::Failing);
        counters.set_write_began(None);
        assert_eq!(counters.state(), State::Fine);
    }
}
