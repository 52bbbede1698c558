//! Copies of the events of other peers. They are among the events of the keeper's own store, and their keys have one
//! byte more.

use std::ops::ControlFlow;

use evenkeel_core::model::Event;

use crate::history::db::DbError;
use crate::history::encoding;
use crate::history::series::RecordSeries;
use crate::history::store::{HistoryRecord, HistoryStore, key, read_key};
use crate::history::timeline::{LATE_MS, select_new_events};

/// The last byte in the key of a copy.
const COPY_SUFFIX: u8 = b'c';
/// Maximum number of stored events with which others are compared at once. Beyond it, a few copies are needless, and
/// the timeline merges them.
const COMPARED_MAX: usize = 64 * 1_024;

/// Returns whether this key of an event is that of a copy.
pub(in crate::history) fn is_key_of_copy(key: &[u8]) -> bool {
    read_key(key).is_some_and(|(_, name)| name.len() > size_of::<u64>())
}

/// Stores those of the `offered` events that this peer has no report of. Otherwise a keeper would have each verdict
/// once from every peer. `recent` are its events in memory. Returns the time of the oldest copy. Blocks.
pub(super) fn store_copies(
    store: &HistoryStore,
    recent: Vec<Event>,
    offered: Vec<Event>,
) -> Result<Option<u64>, DbError> {
    let times = || offered.iter().map(|event| event.at_ms);
    let Some((first_ms, last_ms)) = times().min().zip(times().max()) else {
        return Ok(None);
    };
    let range = first_ms.saturating_sub(LATE_MS)..last_ms.saturating_add(LATE_MS);

    let mut known: Vec<Event> = recent
        .into_iter()
        .filter(|event| range.contains(&event.at_ms))
        .collect();
    let from = key(range.start, &[]);
    let until = key(range.end, &[]);
    store.scan(RecordSeries::Events, &from, &until, &mut |_, value| {
        known.extend(encoding::decode_json(value));
        if known.len() < COMPARED_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;

    let copies: Vec<HistoryRecord> = select_new_events(known, offered).iter().filter_map(to_copy).collect();
    store.put(&copies.iter().collect::<Vec<_>>())?;
    Ok(copies.first().map(|copy| copy.at_ms))
}

fn to_copy(event: &Event) -> Option<HistoryRecord> {
    let value = encoding::encode_json(event)?;
    let mut record = HistoryRecord::with_id(RecordSeries::Events, event.at_ms, &event.id, value);
    record.name.push(COPY_SUFFIX);
    Some(record)
}
