//! Failover: moves nodes to other servers, shifts traffic away from failed regions, and scales pools.
//!
//! Only the leader decides, with one [`Machine`] that does no IO: it gets facts, the time and results, and returns
//! [`Output`]s. A plan is committed to the catalog before anything is done for it, and each step is committed before
//! the next one begins, so that the next leader can continue where the last one stopped. Executors act outside of the
//! cluster (see [`evenkeel_driver`]). They reject orders of earlier terms, and do nothing twice. `part/` runs the
//! machine and carries out its outputs.
//!
//! `trigger.rs` has the reasons to move a node, and `constraint.rs` the constraints for plans, each as a row of a
//! table. `plan_preparation.rs` checks and writes a plan, `server_ranking.rs` ranks the servers for it, and
//! `plan_steps.rs` carries it out. `shift.rs` and `drill.rs` are about regions, and `scale.rs` about the number of
//! nodes. `part/` collects the facts (`facts.rs`), `effect_runner.rs` carries out the outputs, and `handle.rs`
//! forwards requests of operators to the leader. Everything that outlasts a leader is in the catalog
//! (`catalog/managed/`). `view/shifts.rs` keeps the traffic away from a shifted region.
//! `server_recovery.rs` probes the servers that failed nodes have left.

mod condition_timers;
mod constraint;
mod container_addresses;
mod copies;
mod down_nodes;
mod drill;
mod effect_runner;
mod events;
mod facts;
mod failed_probes;
mod handle;
mod lost_nodes;
mod machine;
mod operation;
mod operator_requests;
mod orphans;
mod output;
mod part;
mod pending_plan;
mod plan_preparation;
mod plan_results;
mod plan_steps;
mod pool_load;
#[cfg(test)]
mod released;
mod replacement;
mod report;
mod scale;
mod server_ranking;
mod server_recovery;
mod shift;
mod started_nodes;
mod surplus;
#[cfg(test)]
mod tests;
mod trigger;
mod wake;

use evenkeel_cluster::catalog::CatalogHandle;
use evenkeel_cluster::part::Inbox;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::model::bounds::OPERATIONS_WAITING_MAX;
use evenkeel_core::tls::NodeTlsCell;
use evenkeel_driver::Executor;

pub use effect_runner::AddressCheck;
pub use events::events_between;
pub use facts::{ExecutorFacts, Facts, NodeFacts, RegionFacts, RequestCounts};
pub use handle::{FailoverHandle, OrderRequest};
pub use machine::Machine;
pub use operation::{ManualOperation, OperationAction, OperationError, OperationResponse};
pub use output::{FailoverWrite, FailoverWriteError, Input, Output, ProbeMethod, ProbeResults, ServerProbe};
pub use part::wake_child;
pub use report::{PeerReport, ReportRequest};
pub use shift::can_shift;

/// Creates the failover of a peer: its handle, and the child that runs it.
pub fn failover_child(catalog: &CatalogHandle, executor: Executor, tls: NodeTlsCell) -> (FailoverHandle, ChildSpec) {
    let inbox = Inbox::default();
    let requests = inbox.add_queue(OPERATIONS_WAITING_MAX, part::FailoverEvent::Operate);
    let handle = FailoverHandle {
        catalog: catalog.clone(),
        executor,
        tls,
        requests,
    };
    let runner = effect_runner::EffectRunner { handle: handle.clone() };
    (
        handle,
        ChildSpec::part::<part::Failover>(catalog.context(), runner, inbox),
    )
}
