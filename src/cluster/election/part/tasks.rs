//! The tasks that write and read files and fetch values, and how the part handles their results.

use std::sync::Arc;
use std::time::{Duration, Instant};

use evenkeel_core::model::{EntryHeader, Revision, ValueHash};
use tokio::sync::oneshot;

use super::request::ElectionRequestError;
use super::values::ValueFetchError;
use super::{Elector, ElectorStep, send_reply};
use crate::election::completed_writes::ClusterValue;
use crate::election::event::Event;
use crate::election::store::ValuePin;

/// Time after which the disk counts as hanging. A change that takes longer has failed for whoever made it.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5);

/// Result of a task of the part.
pub(super) enum ElectionTaskResult {
    Persisted(u64, Result<(), String>),
    Stored {
        on: Revision,
        hash: ValueHash,
        reply: oneshot::Sender<Result<ValueHash, ElectionRequestError>>,
        stored: Result<ValuePin, String>,
    },
    Fetched {
        /// Number of the fetch.
        number: u64,
        value: ValueHash,
        fetched: Result<ValuePin, ValueFetchError>,
    },
    Read(EntryHeader, Result<Arc<ClusterValue>, String>),
    Kept,
}

impl Elector {
    pub(super) fn on_task_result(&mut self, done: ElectionTaskResult, step: &mut ElectorStep) {
        match done {
            ElectionTaskResult::Persisted(number, result) => self.on_ballot_persisted(number, result, step),
            ElectionTaskResult::Stored {
                on,
                hash,
                reply,
                stored,
            } => self.on_value_stored(on, hash, reply, stored, step),
            ElectionTaskResult::Fetched { number, value, fetched } => {
                self.on_value_fetched(number, value, fetched, step);
            }
            ElectionTaskResult::Read(entry, value) => self.on_value_read(entry, value, step),
            ElectionTaskResult::Kept => {
                self.is_cleaning = false;
                self.clean_up_values(step);
            }
        }
    }

    fn on_ballot_persisted(&mut self, number: u64, result: Result<(), String>, step: &mut ElectorStep) {
        self.ballot_write_began = None;
        self.is_writing_ballot = false;

        match result {
            Ok(()) => {
                self.clear_disk_error();
                self.written = number;
                self.handle_event(Event::Persisted(number), step);
                self.clean_up_values(step);
            }
            Err(error) => {
                self.record_disk_error(error);
                self.handle_event(Event::PersistFailed(number), step);
                // The ballot is written again and may still succeed, so neither result would be correct.
                self.forgetting = None;
            }
        }
    }

    /// Proposes a value that was made from the revision `on`, or resigns if the value could not be written.
    fn on_value_stored(
        &mut self,
        on: Revision,
        hash: ValueHash,
        reply: oneshot::Sender<Result<ValueHash, ElectionRequestError>>,
        stored: Result<ValuePin, String>,
        step: &mut ElectorStep,
    ) {
        self.value_write_began = None;

        match stored {
            Ok(pin) => {
                self.clear_disk_error();
                self.new_pins.push(pin);
                let proposed = self.try_handle_event(Event::Propose { on, value: hash }, step);
                send_reply(reply, proposed.map(|()| hash).map_err(ElectionRequestError::from));
                self.clean_up_values(step);
            }
            Err(error) => {
                self.record_disk_error(error.clone());
                send_reply(reply, Err(ElectionRequestError::Disk(error)));
                self.handle_event(Event::Resign, step);
            }
        }
    }

    fn on_value_fetched(
        &mut self,
        number: u64,
        value: ValueHash,
        fetched: Result<ValuePin, ValueFetchError>,
        step: &mut ElectorStep,
    ) {
        match fetched {
            Ok(pin) => {
                self.clear_disk_error();
                self.new_pins.push(pin);
                self.handle_event(Event::Fetched(value), step);
                self.clean_up_values(step);
            }
            // Another fetch has replaced this one.
            Err(_) if number != self.fetch.number => {}
            Err(ValueFetchError::Elsewhere(error)) => {
                tracing::debug!(?value, error, "Cannot fetch a catalog from another peer; trying again");
                self.handle_event(Event::FetchFailed(value), step);
            }
            Err(ValueFetchError::Disk(error)) => {
                self.record_disk_error(error);
                self.handle_event(Event::FetchUnwritten(value), step);
            }
        }
    }

    /// Returns the time at which the oldest active write counts as hanging.
    pub(super) fn write_deadline(&self) -> Option<Instant> {
        let began = self
            .ballot_write_began
            .into_iter()
            .chain(self.value_write_began)
            .min()?;
        Some(began + WRITE_TIME_MAX)
    }

    /// Resigns if a write does not end. A disk that hangs reports no error, and without it this leader can commit
    /// nothing.
    pub(super) fn resign_if_disk_hangs(&mut self, step: &mut ElectorStep) {
        let now = step.now;
        let is_late = |began: &mut Instant| now.saturating_duration_since(*began) >= WRITE_TIME_MAX;
        let late_ballot = self.ballot_write_began.take_if(is_late);
        let late_value = self.value_write_began.take_if(is_late);

        if late_ballot.is_some() || late_value.is_some() {
            self.record_disk_error(format!("a write has not ended after {} s", WRITE_TIME_MAX.as_secs()));
            self.handle_event(Event::Resign, step);
        }
    }

    /// Logs only the first error until the disk works again.
    pub(super) fn record_disk_error(&mut self, error: String) {
        if self.disk_error.is_none() {
            tracing::error!(
                error,
                "Cannot write to the disk. Until that works again, this peer does not vote and accepts no changes."
            );
        }
        self.disk_error = Some(error);
    }

    fn clear_disk_error(&mut self) {
        if self.disk_error.take().is_some() {
            tracing::info!("This peer can write to the disk again");
        }
    }
}
