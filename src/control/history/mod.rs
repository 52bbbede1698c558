//! The history of a peer: events, and metrics of its nodes, so that operators can find out what happened at three in
//! the morning.
//!
//! `sampler.rs` samples the view, and `writer/` writes the samples and the events on a thread of its own. `store/`
//! manages the files on disk, `db.rs` one of their databases, and `encoding.rs` the format of the records. `reader.rs`
//! responds to queries, `peer/history.rs` sends them to all peers, and `timeline.rs` merges the responses. `archive/`
//! lets the past outlive the machines. Nothing waits for the history: neither a start, nor a request, nor the thread that keeps time.
//!
//! All events pass through `telemetry/events.rs`, which keeps the latest ones and those that are not written yet. They
//! are recorded where they are detected:
//!
//! | events | recorded in |
//! | --- | --- |
//! | plans, shifts and drills | `failover/events.rs` |
//! | rejected plans and orders | `failover/machine.rs`, `failover/handle.rs` |
//! | alerts | `alert/notifier/` |
//! | verdicts about nodes | `view/change_log.rs` |
//! | roles of PostgreSQL servers | `health/role_changes.rs` |
//! | moves of floating addresses | `addresses/part.rs` |
//! | the leader, peers and the catalog | `cluster_events.rs` |
//! | errors of the history itself | `writer/` |
//!
//! An event that several peers record needs the same id at all of them, for example made of a revision, a term or an
//! incarnation. If each peer detects the event by itself, `EventKind::deduplication_key` returns its subject instead,
//! and reports of several peers within ten seconds are one event.

mod archive;
mod cluster_events;
mod db;
mod encoding;
mod handle;
mod merge_samples;
mod metrics;
mod query;
mod reader;
mod recorder;
#[cfg(test)]
mod released;
mod sampler;
mod series;
mod settings;
mod store;
mod timeline;
mod writer;

pub use archive::{
    DirectoryRequest, HandoverProgress, KNOWN_STORES, KnownStores, PastSources, RecordsRequest, StoreDirectory,
    StoreName, claim_folder, find_keepers, store_of,
};
pub use db::allocate_database_statics;
pub use encoding::RecordError;
pub use handle::History;
pub use metrics::{HistoryCounters, State};
pub use query::{
    HistoryFilter, HistoryKind, HistoryPage, HistoryQuery, HistoryResponse, RegionSample, Resolution, ScopedQuery,
    StoreScope, TimelineItem, TimelinePosition, TimelinePositionError,
};
pub use recorder::ClusterEventRecorder;
pub use series::{Retention, SampleInterval};
pub use settings::HistorySettings;
pub use timeline::{
    LATE_MS, NEAR_MS, TimelineEvent, merge_events, merge_region_samples, merge_samples, merge_speed_tests,
    widen_totals_query,
};
