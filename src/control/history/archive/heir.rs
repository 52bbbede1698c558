//! Fetches the samples of retired peers whose heir this one is, for as long as they run.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::gossip::PeerRow;
use evenkeel_cluster::link::PeerCall;
use evenkeel_cluster::state::State;
use evenkeel_cluster::wire::{Query, QueryResponse, read_record, write_record};
use evenkeel_core::model::bounds::QUERY_LIST_BYTES_MAX;
use evenkeel_core::model::{PeerId, PeerState};
use evenkeel_core::sys::{self, spawn_blocking};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::TRANSFER_TIMEOUT;
use super::directory::{DirectoryRequest, HandoverProgress, InheritedStore, StoreName, store_of};
use super::keeper::{Keeper, TransferError};
use crate::history::handle::{DiskHistory, History};
use crate::history::series::{RecordSeries, SampleInterval};
use crate::history::store::{HistoryStore, key};

/// Interval at which the new samples of a retired peer are fetched. Those of its last moments are lost.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);
/// Size of the records in one response, which a slow line carries within the timeout.
const PAGE_BYTES: usize = 256 * 1024;
/// The series that an heir takes. The coarse ones come first: if the peer goes meanwhile, they cover most time.
const INHERITED_SERIES: [RecordSeries; 4] = [
    RecordSeries::Samples(SampleInterval::Hour),
    RecordSeries::Samples(SampleInterval::FiveMinutes),
    RecordSeries::Samples(SampleInterval::Measured),
    RecordSeries::SpeedTests,
];

/// Keys and values as they are stored. They are a hundred times smaller than the samples in a response to a query.
pub(super) type RawRecords = Vec<(Vec<u8>, Vec<u8>)>;

/// A request for the next records of a store. An empty response says that there are no more.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RecordsRequest {
    pub(super) store: StoreName,
    pub(super) series: String,
    /// The first key that is wanted.
    pub(super) from: Vec<u8>,
}

impl PeerCall for RecordsRequest {
    type Response = RawRecords;

    fn query(&self) -> serde_json::Result<Query> {
        serde_json::to_vec(self).map(Query::HistoryRecords)
    }

    fn read_response(response: QueryResponse) -> Option<Self::Response> {
        let QueryResponse::Bytes(bytes) = response else {
            return None;
        };
        read_record::<_, QUERY_LIST_BYTES_MAX>(&bytes?).ok()
    }
}

impl History {
    /// Returns the encoded response to a request of an heir; `None` if the records cannot be read.
    pub async fn read_records(&self, request: RecordsRequest) -> Option<Vec<u8>> {
        let disk = Arc::clone(self.disk.as_ref()?);
        let is_own = request.store == self.name;

        let read = spawn_blocking(move || {
            let store = if is_own {
                Arc::clone(&disk.store)
            } else {
                disk.archive.inherited.find(&request.store).ok()?
            };
            let records = read_page(&store, RecordSeries::from_name(&request.series)?, &request.from)?;
            write_record::<QUERY_LIST_BYTES_MAX>(&records).ok()
        });
        read.await.ok()?
    }
}

pub(super) fn read_page(store: &HistoryStore, series: RecordSeries, from: &[u8]) -> Option<RawRecords> {
    let mut records = Vec::new();
    let mut bytes = 0;
    let scanned = store.scan(series, from, &key(u64::MAX, &[]), &mut |key, value| {
        records.push((key.to_vec(), value.to_vec()));
        bytes += key.len() + value.len();
        if bytes < PAGE_BYTES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });
    scanned.ok().map(|()| records)
}

/// The side of a peer that takes over from retired ones.
#[derive(Clone)]
pub(super) struct Heir {
    pub(super) keeper: Keeper,
    pub(super) catalog: CatalogHandle,
}

impl Heir {
    pub(super) async fn run(self) {
        let context = &self.keeper.context;
        let own = &context.own.id;
        loop {
            let has_work = |state: &State| find_retired_peers(own, state).next().is_some();
            let state = context.state.wait_for(has_work).await;
            sys::lock(&self.keeper.disk.archive.handovers).retain(|peer, _| state.is_retired(peer));

            for (row, incarnation) in find_retired_peers(own, &state) {
                self.update_handover(&row.id, |handover| {
                    if handover.incarnation != incarnation {
                        *handover = HandoverProgress {
                            incarnation,
                            ..HandoverProgress::default()
                        };
                    }
                });
                let outcome = self.take_over_from(row).await;
                self.update_handover(&row.id, |handover| {
                    handover.is_complete |= outcome.is_ok();
                    handover.error = outcome.err().map(|error| error.to_string());
                });
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    }

    fn update_handover<T>(&self, peer: &PeerId, change: impl FnOnce(&mut HandoverProgress) -> T) -> T {
        let mut handovers = sys::lock(&self.keeper.disk.archive.handovers);
        change(handovers.entry(peer.clone()).or_default())
    }

    /// Fetches all that a retired peer has, and this one lacks.
    async fn take_over_from(&self, row: &PeerRow) -> Result<(), TransferError> {
        let Keeper { context, history, .. } = &self.keeper;
        let Some(name) = store_of(row) else { return Ok(()) };
        let has_directory = row.history.is_some();

        // The keepers are likely to have these, but the machine is switched off on this peer's word.
        let has_had_everything = self.update_handover(&row.id, |handover| handover.is_complete);
        if !has_had_everything {
            self.keeper.copy_from(&name, row, 0, has_directory).await?;
            // A revision that stays missing is one that the retired peer lacks too.
            self.catalog.complete_revisions().await;
        }
        if !has_directory {
            return Ok(());
        }

        let own_store = InheritedStore::new(name, sys::wall_now_ms());
        let directory = context.call(&row.id, DirectoryRequest, TRANSFER_TIMEOUT).await;
        let directory = directory.ok_or_else(|| TransferError::NoResponse(row.id.clone()))?;
        let present = history.directory().await.inherited;

        for offered in directory.inherited.into_iter().chain([own_store]) {
            let is_covered = |had: &InheritedStore| had.name == offered.name && had.until_ms >= offered.until_ms;
            if offered.name != history.name && !present.iter().any(is_covered) {
                self.fetch_store(&row.id, offered).await?;
            }
        }
        Ok(())
    }

    /// Fetches the records of a store that follow those which this peer has. So it resumes after an interruption.
    async fn fetch_store(&self, peer: &PeerId, offered: InheritedStore) -> Result<(), TransferError> {
        let Keeper { context, disk, .. } = &self.keeper;

        for series in INHERITED_SERIES {
            let name = offered.name.clone();
            let find_start = move |disk: &DiskHistory| disk.archive.inherited.first_missing_key(&name, series);
            let mut request = RecordsRequest {
                store: offered.name.clone(),
                series: series.name().to_owned(),
                from: disk.write_aside(find_start).await?,
            };

            loop {
                let records = context.call(peer, request.clone(), TRANSFER_TIMEOUT).await;
                let records = records.ok_or_else(|| TransferError::NoResponse(peer.clone()))?;
                let Some((last_key, _)) = records.last() else { break };
                request.from = [last_key.as_slice(), &[0]].concat();

                let bytes: usize = records.iter().map(|(_, value)| value.len()).sum();
                let name = offered.name.clone();
                let store = move |disk: &DiskHistory| disk.archive.inherited.add(&name, series, records, &disk.counts);
                disk.write_aside(store).await?;
                self.update_handover(peer, |handover| handover.bytes += bytes as u64);
            }
        }

        let is_first = disk
            .write_aside(move |disk| disk.archive.inherited.confirm(&offered))
            .await?;
        if is_first {
            // The others learn by the next mark that this peer is worth asking.
            disk.archive.record_change(u64::MAX);
        }
        Ok(())
    }
}

/// Returns the living peers whose heir `own` is, each with the incarnation that is retired.
fn find_retired_peers<'s>(own: &'s PeerId, state: &'s State) -> impl Iterator<Item = (&'s PeerRow, u64)> {
    let living = state.peers.iter().filter(|row| row.state != PeerState::Dead);
    living.filter_map(move |row| {
        let retirement = state.retirement_of(&row.id)?;
        (retirement.heir.as_ref() == Some(own)).then_some((row, retirement.incarnation))
    })
}
