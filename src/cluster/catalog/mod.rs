//! The desired state of the cluster: the schema of its document, the changes by operators and the cluster on top of it,
//! and writes.
//!
//! [`CatalogBody`] is the document that the cluster agrees on; a write results in the next body, in pure code.
//! `part/` applies committed documents, and on the leader turns writes into proposed ones. [`CatalogHandle`]
//! is the interface for the other parts of a peer. `schema/` reads the document as a whole, by the sections in
//! `model/`. `managed/` has the changes of operators and of the leader, such as drains, plans, shifts and alerts.
//! `text.rs` has the text that people wrote, which is committed together with the desired state.
//!
//! The path of a write:
//!
//! 1. A handler in `api/` creates a [`CatalogChange`]. `api/operation/write.rs` adds the author, the idempotency id and
//!    `If-Match`.
//! 2. [`CatalogHandle::write`] finds the leader, or waits for one. It sends the write to the part of this peer, or as
//!    `Query::Write` to the leader, where `peer/rpc_server.rs` receives it.
//! 3. The part of the leader queues the write. If its id is known, the caller gets the earlier result. One write is
//!    undecided at a time, and at most 64 wait.
//! 4. `CatalogBody::apply_write` creates the next body, on a blocking thread: it checks `If-Match`, makes the change
//!    and validates the result. A change by a user also gets an entry in the history.
//! 5. If the write is invalid or changes nothing, the caller gets the result as soon as the elector has confirmed that
//!    this peer is still the leader and has read the newest value.
//! 6. Otherwise the value is proposed to the elector. It is written to the file `value-<hash>` first, and then to the
//!    ballot.
//! 7. Heartbeats announce the value. Each follower fetches it by its hash, writes it and its ballot to disk, and
//!    responds.
//! 8. The value is committed once a majority has it. The other peers learn that from the next heartbeat.
//! 9. At each peer, the elector publishes the committed value. The part reads it on a blocking thread, and publishes
//!    the new catalog for the health checks and the view. It also saves the desired state and the text for
//!    rollbacks (`versions.rs`).
//! 10. The leader responds. The peer that received the request waits up to one second until it applies the revision
//!     itself, and responds to its client.
//! 11. If the leader is lost meanwhile, that peer sends the write to the next leader, under the same id.

mod applied;
mod difference;
mod discovered;
mod elector_candidates;
mod elector_faults;
mod elector_planner;
mod file;
mod file_edit;
mod handle;
pub mod items;
mod json;
pub mod limit_counts;
mod managed;
pub mod merge;
mod outdated_peers;
mod part;
mod private_regions;
mod read;
#[cfg(test)]
mod released;
mod replicated_value;
mod resource;
pub mod schema;
mod secret;
pub mod site_checks;
mod text;
mod versions;
mod write;

pub use applied::{AppliedCatalog, CatalogSource, RejectedCatalog};
pub use difference::{CatalogDiff, DiffOperation, KeyDiff, NodeOverride, ResourceDiff, compare_documents};
pub use discovered::Discovered;
pub use elector_candidates::elector_candidates;
pub use elector_faults::{
    advise_more_electors, describe_leader_elsewhere, electors_without_votes, reason_to_keep_elector,
};
pub use file::CatalogFile;
pub use file_edit::{FileEdit, read_followed_file};
pub use handle::CatalogHandle;
pub use json::{Etag, EtagError, JsonError, JsonObject, encode_canonical, parse_object};
pub use managed::{
    AlertChange, ContainerAddressChange, DrillChange, DrillEnd, EarlierPlans, Evacuation, FailedMove, ManagedAlert,
    ManagedAlerts, ManagedDrill, ManagedNode, ManagedServer, ManagedShift, ManagedSilence, ManagedState, NodeContainer,
    NodeLoad, NodeMove, PlacementObstacle, Plan, PlanAttempt, PlanChange, SavedDrain, SavedRuntimeState,
    ScalingResults, ServerFailures, ServerSnapshot, ServerUsers, ShiftChange, SilenceChange, StartedNode,
    StrategySwitch, find_unclear_spares,
};
pub use outdated_peers::common_level;
pub use part::{CatalogSetup, UpcomingCatalog};
pub use read::{load_committed, load_with_file};
pub use replicated_value::{CatalogBody, CatalogHistoryEntry, ResolvedCatalog, WriteEffect};
pub use resource::{PutMode, ResourceError, ResourceKind, ResourceName, find_etag, find_resource, list_resources};
pub use secret::{KINDS_WITH_SECRETS, hide_resource_secrets, hide_secrets};
pub use text::{CatalogText, EditCondition, TEXT_BYTES_MAX, TEXT_NOT_STORED, TextChange, TextHash, TextTooLargeError};
pub use versions::{VERSIONS_FOLDER, VersionStore};
pub use write::{
    Author, CatalogChange, CatalogWrite, CatalogWriteError, ChangeElectorsError, InvalidSetting, KeyedWrite,
    WriteOutcome, WriteReceipt,
};
