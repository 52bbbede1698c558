//! Speed tests: latency, download and upload speed of nodes, directly or through them, and of the links between peers.
//!
//! A peer runs one test at a time (`queue.rs`), on a thread of its own. The leader ensures that no two
//! peers measure the same node at the same time (`slots.rs`).
//!
//! The catalog names the targets of tests, and the settings of each peer limit the addresses that tests may reach
//! (`address.rs`). A request for a test names nodes and never an address. Modules that make decisions do no I/O.
//!
//! `assignment.rs` lists the regular tests of this peer and plans how a node is measured, and `schedule.rs` determines
//! when the tests are due. `node_test/` tests a node with `connect.rs`, `transfer.rs` and `statistics.rs`.
//! `peer_link.rs` tests the link to a peer, at the rate that `congestion.rs` permits. `job.rs` runs the tests that an
//! operator requests. `messages.rs` has the messages between peers. Each peer publishes the latest results of its nodes
//! by gossip.

mod address;
mod assignment;
mod congestion;
mod connect;
mod handle;
mod job;
mod matrix;
mod messages;
mod node_test;
mod part;
mod peer_link;
mod progress;
mod queue;
#[cfg(test)]
mod released;
mod results;
mod schedule;
mod setup;
mod slots;
mod statistics;
mod transfer;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::link::ReceivedMessage;
use evenkeel_cluster::part::Inbox;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::bounds::OPERATIONS_WAITING_MAX;
use tokio::sync::mpsc;

pub use address::AllowedTargets;
pub use handle::SpeedHandle;
pub use job::{PeerSelection, SpeedTestEvent, SpeedTestJob};
pub use matrix::{RegionLink, compute_region_links, is_lower_bound};
pub use node_test::{ContainerMeasurer, MeasurementFuture};
pub use progress::{SpeedTestProgress, SpeedTestStage};
pub use results::select_latest_results;
pub use setup::{PeerSpeedSettings, SpeedSetup};
pub use slots::TestTarget;

/// Creates the speed tests of a peer: their handle, and the child that runs them. `messages` are those of other peers.
pub fn speed_test_child(
    catalog: &CatalogHandle,
    setup: SpeedSetup,
    messages: mpsc::Receiver<ReceivedMessage>,
) -> (SpeedHandle, ChildSpec) {
    setup.guard_measurements(catalog.context().state.clone());
    let inbox = Inbox::default().with(messages, part::SpeedEvent::Message);
    let handle = SpeedHandle::new(
        catalog.clone(),
        inbox.add_queue(OPERATIONS_WAITING_MAX, part::SpeedEvent::Request),
    );
    (
        handle.clone(),
        ChildSpec::part::<part::SpeedTests>(catalog.context(), (handle, setup), inbox),
    )
}
