//! The values of the cluster on the disk of this peer: the part fetches them from other peers, reads the committed
//! one, and removes old ones.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_core::model::{Electors, EntryHeader, PeerId, ValueHash};
use evenkeel_core::sys::spawn_blocking;
use tokio::sync::oneshot;

use super::tasks::ElectionTaskResult;
use super::{Elector, ElectorEvent, ElectorStep, send_reply};
use crate::election::completed_writes::ClusterValue;
use crate::election::event::ElectorsChange;
use crate::election::status::CommittedValue;
use crate::election::store::{ElectionStore, ValuePin};
use crate::link::{Link, PeerCall};
use crate::wire::{Query, QueryResponse};

/// Timeout for receiving a value from another peer. After it, the value is requested from the current leader at its
/// next heartbeat. A lost link and a new leader end the request earlier.
const FETCH_LIMIT: Duration = Duration::from_secs(30);
/// The same timeout toward a peer with the timers of `wan`, where a round trip may take 2 s.
const WAN_FETCH_LIMIT: Duration = Duration::from_secs(100);
/// Time until a failed read of the committed value is repeated.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// A request for the encoded value with this hash. The response is `None` if the peer does not have it.
struct ValueRequest(ValueHash);

impl PeerCall for ValueRequest {
    type Response = Option<Vec<u8>>;

    fn query(&self) -> serde_json::Result<Query> {
        Ok(Query::Value(self.0))
    }

    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        if let QueryResponse::Bytes(bytes) = response {
            Some(bytes)
        } else {
            None
        }
    }
}

/// The last fetch that was started.
#[derive(Default)]
pub(super) struct ValueFetch {
    pub(super) number: u64,
    /// Cancels the fetch when it is dropped.
    canceler: Option<oneshot::Sender<()>>,
}

/// The reason why a value was not fetched.
pub(super) enum ValueFetchError {
    /// The other peer did not send the value.
    Elsewhere(String),
    /// The value arrived but could not be written to this disk.
    Disk(String),
}

impl Elector {
    pub(super) fn start_fetch(&mut self, value: ValueHash, from: PeerId, step: &mut ElectorStep) {
        self.fetch.number += 1;
        let number = self.fetch.number;
        let store = Arc::clone(&self.store);
        let link = self.context.link.clone();
        let limit = if self.machine.wan_peers.contains(&from) {
            WAN_FETCH_LIMIT
        } else {
            FETCH_LIMIT
        };

        // Dropping the previous canceler ends the previous fetch.
        let (canceler, canceled) = oneshot::channel();
        self.fetch.canceler = Some(canceler);

        step.spawn(async move {
            let fetch = fetch_and_store(link, store, value, from, limit);
            tokio::select! {
                fetched = fetch => Some(ElectorEvent::Task(ElectionTaskResult::Fetched { number, value, fetched })),
                _ = canceled => None,
            }
        });
    }

    pub(super) fn start_read(&mut self, entry: EntryHeader, step: &mut ElectorStep) {
        self.reading = Some(entry.clone());
        let store = Arc::clone(&self.store);
        step.compute(move || {
            let value = store.read(entry.hash);
            ElectorEvent::Task(ElectionTaskResult::Read(entry, value))
        });
    }

    /// Publishes a committed value that was read from the disk, and replies to the change of electors that it
    /// completes. Schedules another read if this read failed.
    pub(super) fn on_value_read(
        &mut self,
        entry: EntryHeader,
        value: Result<Arc<ClusterValue>, String>,
        step: &mut ElectorStep,
    ) {
        let is_current_read = self.reading.as_ref() == Some(&entry);
        if !is_current_read {
            return;
        }
        self.reading = None;

        match value {
            Ok(value) => {
                self.is_unreadable = false;

                let finished_change = self.changing.take_if(|(change, _)| is_applied(change, &entry.electors));
                if let Some((change, reply)) = finished_change {
                    tracing::info!(?change, electors = ?entry.electors, "The electors have changed");
                    send_reply(reply, Ok(entry.electors.clone()));
                }

                if let Some(link) = &self.context.link {
                    link.set_cluster_id(Some(entry.cluster));
                }
                self.context
                    .state
                    .update(|state| state.committed = Some(CommittedValue { entry, value }));
            }
            Err(error) => {
                if !self.is_unreadable {
                    tracing::error!(
                        error,
                        "Cannot read the committed catalog from the disk. This peer keeps using the previous one, and \
                            tries again."
                    );
                }
                self.is_unreadable = true;
                self.read_again_later(entry, step);
            }
        }
    }

    fn read_again_later(&mut self, entry: EntryHeader, step: &mut ElectorStep) {
        self.reading = Some(entry.clone());
        let store = Arc::clone(&self.store);
        step.spawn(async move {
            tokio::time::sleep(READ_AGAIN_AFTER).await;
            let hash = entry.hash;
            let joined = spawn_blocking(move || store.read(hash)).await;
            let value = joined.unwrap_or_else(|error| Err(error.to_string()));
            ElectorEvent::Task(ElectionTaskResult::Read(entry, value))
        });
    }

    /// Removes values that are no longer needed, on a blocking thread.
    pub(super) fn clean_up_values(&mut self, step: &mut ElectorStep) {
        let values = self.machine.values_to_keep();
        let is_clean = values == self.kept_values && self.new_pins.is_empty();
        if self.is_cleaning || is_clean {
            return;
        }

        self.kept_values.clone_from(&values);
        self.new_pins.clear();
        self.is_cleaning = true;
        let store = Arc::clone(&self.store);
        step.write(move || {
            store.remove_other_values(&values);
            ElectorEvent::Task(ElectionTaskResult::Kept)
        });
    }
}

fn is_applied(change: &ElectorsChange, electors: &Electors) -> bool {
    match change {
        ElectorsChange::Add(peer) => electors.contains(peer),
        ElectorsChange::Remove(peer) => !electors.contains(peer),
    }
}

/// Requests a value from the peer `from`, checks it, and writes it to the disk.
async fn fetch_and_store(
    link: Option<Arc<dyn Link>>,
    store: Arc<ElectionStore>,
    hash: ValueHash,
    from: PeerId,
    limit: Duration,
) -> Result<ValuePin, ValueFetchError> {
    let failure = |reason: &str| ValueFetchError::Elsewhere(reason.to_owned());

    let link = link.ok_or_else(|| failure("this peer has no connections to other peers"))?;
    let bytes = link
        .call(&from, &ValueRequest(hash), limit)
        .await
        .map_err(|error| failure(&error.to_string()))?
        .ok_or_else(|| failure("it does not have this catalog"))?;
    if ValueHash::of(&bytes) != hash {
        return Err(failure("the catalog that it sent has a wrong checksum"));
    }

    spawn_blocking(move || store.write(hash, &bytes))
        .await
        .map_err(|error| failure(&error.to_string()))?
        .map_err(ValueFetchError::Disk)
}

#[cfg(test)]
mod tests {
    use evenkeel_core::model::bounds::VALUE_BYTES_MAX;

    use super::*;

    #[test]
    fn the_largest_value_arrives_from_another_continent_in_time() {
        // Per round trip, a link transfers 128 KiB of a message, and less at its beginning.
        let round_trips = u32::try_from(VALUE_BYTES_MAX.div_ceil(128 * 1024)).unwrap() + 6;
        assert!(round_trips * Duration::from_millis(600) < FETCH_LIMIT);
        assert!(round_trips * Duration::from_secs(2) < WAN_FETCH_LIMIT);
    }
}
